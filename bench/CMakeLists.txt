add_link_options(${no_lto_link_flags})

# The load generator, and the baseline server that proxies are compared with.
add_executable(bench_floor floor.c)
target_link_libraries(bench_floor PRIVATE kw_base)
file(GLOB load_sources CONFIGURE_DEPENDS load/*.c)
add_executable(bench_load ${load_sources})
target_link_libraries(bench_load PRIVATE kw_cluster)
add_dependencies(bench_load bench_floor)

# The emulated cores of `./dev bench capacity`. Stock servers load this library, so it must not get kw_flags' sanitizers.
add_library(bench_emulated_core MODULE emulated_core.c)
target_compile_definitions(bench_emulated_core PRIVATE _GNU_SOURCE)
target_compile_options(bench_emulated_core PRIVATE -Wall -Wextra -Wshadow -Wconversion)
set_target_properties(bench_emulated_core PROPERTIES PREFIX "" LIBRARY_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR}/bin)
add_dependencies(bench_load bench_emulated_core)

# The load generator for metadata services. It needs HTTP/2 for etcd.
pkg_check_modules(NGHTTP2 IMPORTED_TARGET libnghttp2)
if(NGHTTP2_FOUND)
  file(GLOB load_meta_sources CONFIGURE_DEPENDS load_meta/*.c)
  add_executable(bench_meta ${load_meta_sources} load/histogram.c)
  target_link_libraries(bench_meta PRIVATE kw_cluster PkgConfig::NGHTTP2)
  add_dependencies(bench_load bench_meta)
endif()
