kw_library(kw_cli_core DEPENDS kw_cluster kw_lua EXCEPT main.c)

add_executable(keyway-cli main.c)
target_link_libraries(keyway-cli PRIVATE kw_cli_core)
target_link_options(keyway-cli PRIVATE ${KEYWAY_LINK_WHOLE})
