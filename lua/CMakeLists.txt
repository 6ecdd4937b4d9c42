kw_library(kw_lua DEPENDS kw_cluster)

# Embed the function library as one string. The other files depend on base.lua, which sorts first.
file(GLOB library CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/library/*.lua)
kw_embed(kw_lua kw_library_text lua/library.h ${library})

kw_embed(kw_lua kw_rights_text lua/rights.h ${CMAKE_CURRENT_SOURCE_DIR}/rights.lua)
kw_embed(kw_lua kw_seed_text lua/seed.h ${CMAKE_CURRENT_SOURCE_DIR}/seed.lua)

# Embed the line that translates key names in scripts (see mapped_line.h).
file(GLOB parts CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/scripts/names/*.lua)
set(assembler ${PROJECT_SOURCE_DIR}/cmake/assemble_lua.cmake)
set(template ${CMAKE_CURRENT_BINARY_DIR}/mapped_line.txt)
add_custom_command(OUTPUT ${template}
  COMMAND ${CMAKE_COMMAND} -DIN=${CMAKE_CURRENT_SOURCE_DIR}/scripts/names/line.lua -DOUT=${template} -DMINIFY=LINE
          -P ${assembler}
  DEPENDS ${parts} ${assembler} ${PROJECT_SOURCE_DIR}/cmake/minify_lua.cmake VERBATIM)
kw_embed(kw_lua kw_mapped_line_template lua/mapped_line.h ${template})

kw_embed(kw_lua kw_events_text lua/events.h ${CMAKE_CURRENT_SOURCE_DIR}/events.lua)

# Embed the parts of the scripts for FENCED (see fence.h).
foreach(name check gate record)
  kw_embed(kw_lua kw_fence_${name}_text lua/fence.h ${CMAKE_CURRENT_SOURCE_DIR}/fence/${name}.lua)
endforeach()

# Embed the scripts that serve commands on numbered databases (see served.h).
set(database ${CMAKE_CURRENT_SOURCE_DIR}/database)
foreach(name dbsize keys randomkey scan)
  kw_embed(kw_lua kw_served_${name} lua/served.h ${database}/slot.lua ${database}/${name}.lua)
endforeach()
set(events ${CMAKE_CURRENT_SOURCE_DIR}/events.lua)
kw_embed(kw_lua kw_served_flushdb lua/served.h ${database}/slot.lua ${events} ${database}/flushdb.lua)
foreach(name copy_step flush_shard)
  kw_embed(kw_lua kw_served_${name} lua/served.h ${events} ${database}/${name}.lua)
endforeach()
foreach(name copy info)
  kw_embed(kw_lua kw_served_${name} lua/served.h ${database}/${name}.lua)
endforeach()

# Embed the node guard without its comments (see node_guard.h).
set(node_guard ${CMAKE_CURRENT_BINARY_DIR}/node_guard.lua)
add_custom_command(OUTPUT ${node_guard}
  COMMAND ${CMAKE_COMMAND} -DIN=${CMAKE_CURRENT_SOURCE_DIR}/node_guard.lua -DOUT=${node_guard} -DMINIFY=ON
          -P ${PROJECT_SOURCE_DIR}/cmake/assemble_lua.cmake
  DEPENDS node_guard.lua ${PROJECT_SOURCE_DIR}/cmake/assemble_lua.cmake VERBATIM)
kw_embed(kw_lua kw_node_guard_text lua/node_guard.h ${node_guard})
