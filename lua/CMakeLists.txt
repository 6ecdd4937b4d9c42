kw_library(kw_lua DEPENDS kw_cluster)

# Embed the function library as one string. The other files depend on base.lua, which sorts first.
file(GLOB library CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/library/*.lua)
kw_embed(kw_lua kw_library_text lua/library/library.h ${library})

kw_embed(kw_lua kw_rights_text lua/rewrite/acl_preamble.h ${CMAKE_CURRENT_SOURCE_DIR}/scripts/acl_preamble.lua)
kw_embed(kw_lua kw_seed_text lua/rewrite/seed.h ${CMAKE_CURRENT_SOURCE_DIR}/scripts/seed.lua)

# Embed the line that translates key names in scripts (see keyspace_preamble.h).
file(GLOB parts CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/scripts/keyspace/*.lua)
set(assembler ${PROJECT_SOURCE_DIR}/cmake/assemble_lua.cmake)
set(template ${CMAKE_CURRENT_BINARY_DIR}/mapped_line.txt)
add_custom_command(OUTPUT ${template}
  COMMAND ${CMAKE_COMMAND} -DIN=${CMAKE_CURRENT_SOURCE_DIR}/scripts/keyspace/preamble.lua -DOUT=${template} -DMINIFY=LINE
          -P ${assembler}
  DEPENDS ${parts} ${assembler} ${PROJECT_SOURCE_DIR}/cmake/minify_lua.cmake VERBATIM)
kw_embed(kw_lua kw_mapped_line_template lua/rewrite/keyspace_preamble.h ${template})

kw_embed(kw_lua kw_events_text lua/rewrite/events.h ${CMAKE_CURRENT_SOURCE_DIR}/scripts/events.lua)

# Embed the parts of the scripts for FENCED (see fence.h).
foreach(name check gate record)
  kw_embed(kw_lua kw_fence_${name}_text lua/rewrite/fence.h ${CMAKE_CURRENT_SOURCE_DIR}/scripts/fence/${name}.lua)
endforeach()

# Embed the scripts that serve commands on numbered databases (see database_scripts.h).
set(database ${CMAKE_CURRENT_SOURCE_DIR}/scripts/database)
foreach(name dbsize keys randomkey scan)
  kw_embed(kw_lua kw_served_${name} lua/rewrite/database_scripts.h ${database}/slot.lua ${database}/${name}.lua)
endforeach()
set(events ${CMAKE_CURRENT_SOURCE_DIR}/scripts/events.lua)
kw_embed(kw_lua kw_served_flushdb lua/rewrite/database_scripts.h ${database}/slot.lua ${events} ${database}/flushdb.lua)
foreach(name copy_step flush_shard)
  kw_embed(kw_lua kw_served_${name} lua/rewrite/database_scripts.h ${events} ${database}/${name}.lua)
endforeach()
foreach(name copy info)
  kw_embed(kw_lua kw_served_${name} lua/rewrite/database_scripts.h ${database}/${name}.lua)
endforeach()

# Embed the node guard without its comments (see node_guard.h).
set(node_guard ${CMAKE_CURRENT_BINARY_DIR}/node_guard.lua)
add_custom_command(OUTPUT ${node_guard}
  COMMAND ${CMAKE_COMMAND} -DIN=${CMAKE_CURRENT_SOURCE_DIR}/scripts/node_guard.lua -DOUT=${node_guard} -DMINIFY=ON
          -P ${PROJECT_SOURCE_DIR}/cmake/assemble_lua.cmake
  DEPENDS scripts/node_guard.lua ${PROJECT_SOURCE_DIR}/cmake/assemble_lua.cmake VERBATIM)
kw_embed(kw_lua kw_node_guard_text lua/rewrite/node_guard.h ${node_guard})
