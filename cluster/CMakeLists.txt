kw_library(kw_cluster DEPENDS kw_base PkgConfig::UV PkgConfig::HIREDIS)
kw_embed(kw_cluster kw_node_access_script cluster/nodes/node_access.h ${CMAKE_CURRENT_SOURCE_DIR}/nodes/access.lua)
kw_embed(kw_cluster kw_probe_script cluster/nodes/write_probe.h ${CMAKE_CURRENT_SOURCE_DIR}/nodes/script_probe.lua)
