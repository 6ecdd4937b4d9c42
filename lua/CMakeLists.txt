include(${PROJECT_SOURCE_DIR}/cmake/lua.cmake)

kw_library(kw_lua DEPENDS kw_cluster)
kw_embed_lua(kw_lua)
