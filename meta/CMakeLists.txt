# The proxy links the state machine, the client and the watch, and keyway-cli only the client.
# Only keyway-meta itself needs libraft.
set(lock_state locks/lock.c locks/queue.c locks/store.c locks/prefix/[a-p]*.c locks/prefix/s*.c)
kw_library(kw_meta_state SOURCES state/*.c state/history/*.c ${lock_state} DEPENDS kw_raft_pages kw_lua PkgConfig::LUA)
kw_library(kw_meta_client SOURCES client/meta_client.c client/meta_frame.c client/meta_nodes.c DEPENDS kw_cluster)
kw_library(kw_meta_watch SOURCES client/meta_watch.c DEPENDS kw_meta_client kw_meta_state)

if(TARGET PkgConfig::RAFT)
  unset(lto_compile_flags) # the proxy uses none of this
  add_link_options(${no_lto_link_flags})
  kw_library(kw_meta SOURCES leader/*.c failover/*.c migration/*.c families/*.c api/*.c commands/*.c admin/*.c *.c
    locks/args.c locks/commands.c locks/info.c locks/leases.c locks/prefix/recipe.c
    DEPENDS kw_raft kw_meta_state kw_lua PkgConfig::RAFT)
  kw_program(keyway-meta kw_meta)
endif()
