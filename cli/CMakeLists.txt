kw_library(kw_cli_core DEPENDS kw_cluster kw_lua)
kw_program(keyway-cli kw_cli_core)
