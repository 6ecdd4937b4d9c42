kw_library(kw_base DEPENDS Threads::Threads PkgConfig::CRYPTO PkgConfig::UV PkgConfig::JANSSON PkgConfig::XXHASH m)
if(TARGET PkgConfig::JEMALLOC)
  target_compile_definitions(kw_base PRIVATE KW_HAVE_JEMALLOC)
  target_link_libraries(kw_base PUBLIC PkgConfig::JEMALLOC)
endif()

# Embed each file of the status page as a string (see status/page.h).
file(GLOB page CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/status/page/*)
foreach(file ${page})
  get_filename_component(name ${file} NAME)
  string(MAKE_C_IDENTIFIER ${name} name)
  kw_embed(kw_base kw_page_${name} base/status/page.h ${file})
endforeach()
