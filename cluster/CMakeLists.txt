kw_library(kw_cluster DEPENDS kw_base PkgConfig::UV PkgConfig::HIREDIS)

# Embed each file of the status page as a string (see status/page.h).
file(GLOB page CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/status/page/*)
foreach(file ${page})
  get_filename_component(name ${file} NAME)
  string(MAKE_C_IDENTIFIER ${name} name)
  kw_embed(kw_cluster kw_page_${name} cluster/status/page.h ${file})
endforeach()
