# The proxy links the pages, as a part of the state machine. Only keyway-meta needs libraft.
kw_library(kw_raft_pages SOURCES pages/*.c DEPENDS kw_base)

if(TARGET PkgConfig::RAFT)
  unset(lto_compile_flags) # the proxy uses none of this
  kw_library(kw_raft SOURCES *.c DEPENDS kw_raft_pages PkgConfig::RAFT)
endif()
