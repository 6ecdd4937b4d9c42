kw_library(kw_cluster DEPENDS kw_base kw_lua_scripts PkgConfig::UV PkgConfig::HIREDIS)
