include(${PROJECT_SOURCE_DIR}/cmake/lua.cmake)

kw_library(kw_lua_scripts SOURCES scripts/*.c DEPENDS kw_base)
kw_embed_lua(kw_lua_scripts)

kw_library(kw_lua SOURCES library/*.c registry/*.c rewrite/*.c script/*.c DEPENDS kw_cluster kw_lua_scripts)
