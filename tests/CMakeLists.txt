add_link_options(${KEYWAY_LINK_PARTS})

# A test or target that defines __wrap_FUNCTION has it called wherever FUNCTION is, so that a part can be tried without
# the process that it asks.
function(kw_wrap target source)
  file(STRINGS ${source} wrapped REGEX "^[a-z].*__wrap_[a-z0-9_]+\\(.*[{,]$")
  foreach(line ${wrapped})
    string(REGEX REPLACE ".*__wrap_([a-z0-9_]+).*" "\\1" function "${line}")
    target_link_options(${target} PRIVATE -Wl,--wrap=${function})
  endforeach()
endfunction()

# Unit tests: every unit/test_NAME.c is one cmocka program, run by ctest as unit.NAME. Where it needs more files, they
# are in the folder unit/NAME.
if(KEYWAY_TESTS)
  file(GLOB unit_sources CONFIGURE_DEPENDS unit/test_*.c)
  foreach(source ${unit_sources})
    get_filename_component(name ${source} NAME_WE)
    string(REPLACE "test_" "" short ${name})
    file(GLOB parts CONFIGURE_DEPENDS unit/${short}/*.c)
    add_executable(${name} ${source} ${parts})
    target_link_libraries(${name} PRIVATE kw_proxy_core kw_meta kw_meta_client kw_cli_core PkgConfig::CMOCKA)
    target_include_directories(${name} PRIVATE unit)
    foreach(part ${source} ${parts})
      kw_wrap(${name} ${part})
    endforeach()
    add_test(NAME unit.${short} COMMAND ${name} WORKING_DIRECTORY ${PROJECT_SOURCE_DIR})
  endforeach()
endif()

# The simulator of libraft behind its guard. Static: it calls what the shared library does not export.
if(KEYWAY_TESTS)
  find_library(RAFT_STATIC NAMES libraft.a HINTS ${RAFT_LIBDIR} REQUIRED)
  file(GLOB sim_sources CONFIGURE_DEPENDS sim/*.c ${PROJECT_SOURCE_DIR}/raft/store/guard*.c)
  add_executable(sim_raft ${sim_sources})
  target_link_libraries(sim_raft PRIVATE kw_base ${RAFT_STATIC})
endif()

# Preloaded by tests: disks that fail or stall, clocks that jump, names that are not resolved.
if(KEYWAY_TESTS AND NOT KEYWAY_SANITIZE)
  foreach(shim disk_shim clock_shim names_shim)
    add_library(${shim} SHARED tools/${shim}.c)
    target_compile_definitions(${shim} PRIVATE _GNU_SOURCE)
    target_compile_options(${shim} PRIVATE -Wall -Wextra -Wshadow -Wconversion)
    target_link_libraries(${shim} PRIVATE ${CMAKE_DL_LIBS} Threads::Threads)
    set_target_properties(${shim} PROPERTIES LIBRARY_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR}/bin)
  endforeach()
endif()

if(KEYWAY_TESTS)
  add_executable(discovery_probe tools/discovery_probe.c)
  target_link_libraries(discovery_probe PRIVATE kw_cluster)
endif()

# The load generator of the benchmark, and what it measures beside the proxies.
if(KEYWAY_TESTS)
  add_executable(bench_floor bench/floor.c)
  target_link_libraries(bench_floor PRIVATE kw_base)
  file(GLOB load_sources CONFIGURE_DEPENDS bench/load/*.c)
  add_executable(bench_load ${load_sources})
  target_link_libraries(bench_load PRIVATE kw_cluster)
  add_dependencies(bench_load bench_floor)
endif()

# The load generator for metadata services; HTTP/2 is for etcd.
if(KEYWAY_TESTS)
  pkg_check_modules(NGHTTP2 IMPORTED_TARGET libnghttp2)
endif()
if(KEYWAY_TESTS AND NGHTTP2_FOUND)
  file(GLOB load_meta_sources CONFIGURE_DEPENDS bench/load_meta/*.c)
  add_executable(bench_meta ${load_meta_sources} bench/load/histogram.c)
  target_link_libraries(bench_meta PRIVATE kw_cluster PkgConfig::NGHTTP2)
  add_dependencies(bench_load bench_meta)
endif()

# Fuzz targets: every fuzz/fuzz_NAME.c defines LLVMFuzzerTestOneInput. With the tests the same file is linked once more,
# with a driver that replays the committed cases, so that each crash once found is an ordinary test.
file(GLOB fuzz_sources CONFIGURE_DEPENDS fuzz/fuzz_*.c)
foreach(source ${fuzz_sources})
  get_filename_component(name ${source} NAME_WE)
  string(REPLACE "fuzz_" "" short ${name})
  if(KEYWAY_FUZZ)
    add_executable(${name} ${source})
    target_link_libraries(${name} PRIVATE kw_proxy_core kw_meta kw_meta_client -fsanitize=fuzzer)
    target_compile_options(${name} PRIVATE -fsanitize=fuzzer)
    kw_wrap(${name} ${source})
  endif()
  if(KEYWAY_TESTS)
    add_executable(replay_${short} ${source} fuzz/replay.c)
    target_link_libraries(replay_${short} PRIVATE kw_proxy_core kw_meta kw_meta_client)
    kw_wrap(replay_${short} ${source})
    add_test(NAME fuzzcases.${short} COMMAND replay_${short} ${CMAKE_CURRENT_SOURCE_DIR}/fuzz/cases/${short})
  endif()
endforeach()
