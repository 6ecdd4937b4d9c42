# The state machine is pure and linked by whoever reads maps; the client is for proxies; only keyway-meta itself needs
# libraft.
function(kw_meta_library name depends)
  set(patterns ${ARGN})
  list(TRANSFORM patterns PREPEND ${CMAKE_CURRENT_SOURCE_DIR}/)
  file(GLOB sources CONFIGURE_DEPENDS ${patterns})
  list(FILTER sources EXCLUDE REGEX "/raft/main\\.c$")
  add_library(${name} STATIC ${sources})
  target_link_libraries(${name} PUBLIC kw_flags ${depends})
endfunction()

kw_meta_library(kw_meta_state "kw_cluster;PkgConfig::LUA" state/*.c state/recipe/*.c)
kw_meta_library(kw_meta_client kw_meta_state client/*.c)
kw_meta_library(kw_meta "kw_meta_state;kw_lua;PkgConfig::RAFT" store/*.c leader/*.c api/*.c api/status/*.c *.c)

add_executable(keyway-meta main.c)
target_link_libraries(keyway-meta PRIVATE kw_meta)
target_link_options(keyway-meta PRIVATE ${KEYWAY_LINK_WHOLE})
