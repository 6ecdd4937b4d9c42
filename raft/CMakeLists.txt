# The proxy links the state machine and the client. Only keyway-meta itself needs libraft.
kw_library(kw_meta_state SOURCES state/*.c state/emulation/*.c state/history/*.c DEPENDS kw_lua PkgConfig::LUA)
kw_library(kw_meta_client SOURCES client/*.c DEPENDS kw_meta_state)

if(TARGET PkgConfig::RAFT)
  unset(lto_compile_flags) # the proxy uses none of this
  add_link_options(${no_lto_link_flags})
  kw_library(kw_meta SOURCES store/*.c leader/*.c failover/*.c migration/*.c api/*.c commands/*.c admin/*.c *.c
    DEPENDS kw_meta_state kw_lua PkgConfig::RAFT)
  kw_program(keyway-meta kw_meta)
endif()
