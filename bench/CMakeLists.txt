add_link_options(${no_lto_link_flags})

# The load generator, and the baseline server that proxies are compared with.
add_executable(bench_floor floor.c)
target_link_libraries(bench_floor PRIVATE kw_base)
file(GLOB load_sources CONFIGURE_DEPENDS load/*.c)
add_executable(bench_load ${load_sources})
target_link_libraries(bench_load PRIVATE kw_cluster)
add_dependencies(bench_load bench_floor)

# The load generator for metadata services. It needs HTTP/2 for etcd.
pkg_check_modules(NGHTTP2 IMPORTED_TARGET libnghttp2)
if(NGHTTP2_FOUND)
  file(GLOB load_meta_sources CONFIGURE_DEPENDS load_meta/*.c)
  add_executable(bench_meta ${load_meta_sources} load/histogram.c)
  target_link_libraries(bench_meta PRIVATE kw_cluster PkgConfig::NGHTTP2)
  add_dependencies(bench_load bench_meta)
endif()
