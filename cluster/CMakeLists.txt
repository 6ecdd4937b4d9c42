kw_library(kw_cluster DEPENDS kw_base PkgConfig::UV PkgConfig::HIREDIS)
