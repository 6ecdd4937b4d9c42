kw_library(kw_cluster DEPENDS kw_base PkgConfig::UV PkgConfig::HIREDIS)

# Assemble and embed the scripts for cross-slot transactions (see txn/scripts.h).
file(GLOB_RECURSE parts CONFIGURE_DEPENDS ${PROJECT_SOURCE_DIR}/lua/scripts/*.lua)
set(assembler ${PROJECT_SOURCE_DIR}/cmake/assemble_lua.cmake)
foreach(path resp3 txn/control txn/batch txn/hops)
  get_filename_component(name ${path} NAME)
  set(script ${CMAKE_CURRENT_BINARY_DIR}/${name}.lua)
  add_custom_command(OUTPUT ${script}
    COMMAND ${CMAKE_COMMAND} -DIN=${PROJECT_SOURCE_DIR}/lua/scripts/${path}.lua -DOUT=${script} -DMINIFY=ON -P ${assembler}
    DEPENDS ${parts} ${PROJECT_SOURCE_DIR}/lua/scripts/events.lua ${assembler} VERBATIM)
  kw_embed(kw_cluster kw_lua_${name} cluster/txn/scripts.h ${script})
endforeach()
