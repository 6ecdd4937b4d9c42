kw_library(kw_cluster DEPENDS kw_base PkgConfig::UV PkgConfig::HIREDIS)

# Embed each file of the status page as a string (see status/page.h).
file(GLOB page CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/status/page/*)
foreach(file ${page})
  get_filename_component(name ${file} NAME)
  string(MAKE_C_IDENTIFIER ${name} name)
  kw_embed(kw_cluster kw_page_${name} cluster/status/page.h ${file})
endforeach()

# Embed each part of the scripts for cross-slot transactions as a string (see txn/scripts.h).
file(GLOB_RECURSE scripts CONFIGURE_DEPENDS ${PROJECT_SOURCE_DIR}/lua/scripts/*.lua)
foreach(file ${scripts})
  get_filename_component(name ${file} NAME_WE)
  kw_embed(kw_cluster kw_lua_${name} cluster/txn/scripts.h ${file})
endforeach()
