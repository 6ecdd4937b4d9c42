unset(lto_compile_flags) # the proxy uses none of this
add_link_options(${no_lto_link_flags})
kw_library(kw_cli_core DEPENDS kw_cluster kw_lua kw_meta_client PkgConfig::ZSTD)
kw_program(keyway-cli kw_cli_core)
