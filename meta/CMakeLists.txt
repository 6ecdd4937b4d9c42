# The proxy links the state machine, the client and the watch, and keyway-cli only the client.
# Only keyway-meta itself needs libraft.
kw_library(kw_meta_state SOURCES machine/*.c state/*.c */state/*.c DEPENDS kw_raft_pages kw_cluster)
kw_library(kw_meta_client SOURCES client/meta_client.c client/meta_frame.c client/meta_nodes.c DEPENDS kw_cluster)
kw_library(kw_meta_watch SOURCES client/meta_watch.c DEPENDS kw_meta_client kw_meta_state)

if(TARGET PkgConfig::RAFT)
  unset(lto_compile_flags) # the proxy uses none of this
  add_link_options(${no_lto_link_flags})
  kw_library(kw_meta SOURCES *.c api/*.c commands/*.c failover/*.c families/*.c history/*.c hosts/*.c leader/*.c
    locks/*.c maintenance/*.c migration/*.c proxies/*.c settings/*.c status/*.c topology/*.c
    DEPENDS kw_raft kw_meta_state kw_lua PkgConfig::RAFT)
  kw_program(keyway-meta kw_meta)
endif()
