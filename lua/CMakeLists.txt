kw_library(kw_lua DEPENDS kw_cluster)

# Embed the function library as one string. The other files depend on base.lua, which sorts first.
file(GLOB library CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/library/*.lua)
kw_embed(kw_lua kw_library_text lua/library.h ${library})

kw_embed(kw_lua kw_rights_text lua/rights.h ${CMAKE_CURRENT_SOURCE_DIR}/rights.lua)

# Embed the parts of the scripts for FENCED (see fence.h).
foreach(name check gate record)
  kw_embed(kw_lua kw_fence_${name}_text lua/fence.h ${CMAKE_CURRENT_SOURCE_DIR}/fence/${name}.lua)
endforeach()
