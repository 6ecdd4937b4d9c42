add_link_options(${no_lto_link_flags})

# Redirects calls to FUNCTION to __wrap_FUNCTION if `source` defines it, so that a test can mock a dependency.
function(kw_wrap target source)
  file(STRINGS ${source} wrapped REGEX "^[A-Za-z].*__wrap_[a-z0-9_]+\\(.*[{,]$")
  foreach(line ${wrapped})
    string(REGEX REPLACE ".*__wrap_([a-z0-9_]+).*" "\\1" function "${line}")
    target_link_options(${target} PRIVATE -Wl,--wrap=${function})
  endforeach()
endfunction()

# Unit tests: every unit/DIR/test_NAME.c is one cmocka program, which ctest runs as unit.NAME. DIR is the source directory
# under test. Additional source files go in unit/DIR/NAME/.
if(KEYWAY_TESTS)
  file(GLOB unit_sources CONFIGURE_DEPENDS unit/*/test_*.c)
  add_custom_target(threaded_tests)
  foreach(source ${unit_sources})
    get_filename_component(name ${source} NAME_WE)
    string(REPLACE "test_" "" short ${name})
    get_filename_component(directory ${source} DIRECTORY)
    file(GLOB parts CONFIGURE_DEPENDS ${directory}/${short}/*.c)
    add_executable(${name} ${source} ${parts})
    target_link_libraries(${name} PRIVATE kw_proxy_core kw_meta kw_meta_client kw_cli_core PkgConfig::CMOCKA)
    foreach(part ${source} ${parts})
      kw_wrap(${name} ${part})
    endforeach()
    add_test(NAME unit.${short} COMMAND ${name} WORKING_DIRECTORY ${PROJECT_SOURCE_DIR})
    set_tests_properties(unit.${short} PROPERTIES LABELS unit)
    # Only these run under TSan. An event loop can start libuv's thread pool.
    file(STRINGS ${source} threads REGEX "pthread_create|uv_thread_create|uv_run|kw_disk_watch\\(")
    if(threads)
      set_property(TEST unit.${short} APPEND PROPERTY LABELS threads)
      add_dependencies(threaded_tests ${name})
    endif()
  endforeach()
  foreach(name test_failover_plan test_lease_rule)
    target_sources(${name} PRIVATE ${PROJECT_SOURCE_DIR}/module/lease/rule.c)
  endforeach()
  file(GLOB parts_sources CONFIGURE_DEPENDS ../module/parts/*.c ../module/lib/*.c)
  target_sources(test_list_parts PRIVATE ${parts_sources})
  # The failover simulator loads one copy of the lease for each node, from the directory of its own program.
  set(entry unit/cluster/failover_plan/module/entry.c)
  file(GLOB lease_sources CONFIGURE_DEPENDS ../module/lease/*.c ../module/server/*.c ../module/lib/*.c)
  add_library(simulated_lease MODULE ${entry} ${lease_sources} ${PROJECT_SOURCE_DIR}/cluster/slot.c)
  set_target_properties(simulated_lease PROPERTIES PREFIX "" C_VISIBILITY_PRESET hidden
    LIBRARY_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR}/bin)
  target_include_directories(simulated_lease PRIVATE ${PROJECT_SOURCE_DIR})
  target_compile_definitions(simulated_lease PRIVATE _GNU_SOURCE)
  # _FORTIFY_SOURCE would rename the functions that the entry point wraps.
  get_target_property(options kw_flags INTERFACE_COMPILE_OPTIONS)
  list(FILTER options EXCLUDE REGEX "^-fPIE$|FORTIFY")
  target_compile_options(simulated_lease PRIVATE ${options} -U_FORTIFY_SOURCE)
  target_link_options(simulated_lease PRIVATE $<TARGET_PROPERTY:kw_flags,INTERFACE_LINK_OPTIONS>)
  kw_wrap(simulated_lease ${entry})
  add_dependencies(test_failover_plan simulated_lease)
  target_link_libraries(test_failover_plan PRIVATE ${CMAKE_DL_LIBS})
  # `./dev test` leaves the longest ones to CI. Elsewhere, they start first.
  set(long_tests unit.buffer unit.disk unit.disk_scan unit.failover_plan unit.keyspace_preamble unit.learner unit.machine
      unit.migration_plan unit.raft_node unit.script_analysis unit.txn_sim)
  set_property(TEST ${long_tests} APPEND PROPERTY LABELS long)
  set_tests_properties(${long_tests} PROPERTIES COST 100)
  foreach(name txn/steps txn/crash_parking txn/hops txn/script_replay txn/loop_prefetch txn/cross_slot_commands txn/cross_slot_copies
      txn/point_commands txn/predictions txn/merged_scripts txn/eviction_guard
      txn/database_commands txn/key_copies txn/large_values parts/apply parts/collections parts/read parts/sequences parts/streams
      lib/text lib/arena lib/resp lib/slots)
    target_sources(test_txn_sim PRIVATE ${PROJECT_SOURCE_DIR}/module/${name}.c)
  endforeach()
endif()

# The Raft simulator. It links libraft statically because it calls a function that the shared library does not export.
if(KEYWAY_TESTS)
  find_library(RAFT_STATIC NAMES libraft.a HINTS ${RAFT_LIBDIR} REQUIRED)
  file(GLOB sim_sources CONFIGURE_DEPENDS sim/*.c)
  add_executable(sim_raft ${sim_sources} ${PROJECT_SOURCE_DIR}/raft/libraft_workarounds.c)
  target_link_libraries(sim_raft PRIVATE kw_base ${RAFT_STATIC})
  add_test(NAME sim.raft COMMAND sim_raft --seeds 100)
  set_tests_properties(sim.raft PROPERTIES LABELS sim)
endif()

# Protocol models. models/check.sh exits with status 77 if spin is not installed.
if(KEYWAY_TESTS)
  foreach(name lease orders)
    add_test(NAME model.${name} COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/models/check.sh ${CMAKE_CURRENT_SOURCE_DIR}/models/${name}.pml)
    set_tests_properties(model.${name} PROPERTIES LABELS model SKIP_RETURN_CODE 77)
  endforeach()
endif()

# LD_PRELOAD libraries that inject disk faults, clock jumps and DNS failures.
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
  add_library(old_module MODULE tools/old_module.c)
  target_include_directories(old_module PRIVATE ${PROJECT_SOURCE_DIR})
  set_target_properties(old_module PROPERTIES PREFIX "" LIBRARY_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR}/bin)
  add_executable(discovery_probe tools/discovery_probe.c)
  target_link_libraries(discovery_probe PRIVATE kw_cluster)
endif()

# The generator of the reference pages, for `./dev docs` and the tests that check that the pages are current.
if(KEYWAY_TESTS)
  add_library(kw_reference STATIC tools/reference/commands.c tools/reference/directives.c)
  target_link_libraries(kw_reference PUBLIC kw_cluster)
  add_executable(reference_page tools/reference/main.c)
  foreach(target reference_page test_command_reference test_config)
    target_link_libraries(${target} PRIVATE kw_reference kw_proxy_core kw_meta)
  endforeach()
endif()

# A proxy with a deliberate bug, which a consistency checker must find.
if(KEYWAY_TESTS AND NOT KEYWAY_SANITIZE)
  add_executable(stale_proxy tools/stale_proxy.c ${PROJECT_SOURCE_DIR}/proxy/main.c)
  target_link_libraries(stale_proxy PRIVATE kw_proxy_core)
  kw_wrap(stale_proxy tools/stale_proxy.c)
endif()

# A module with a deliberate bug, which the random comparison of loops must find. It reuses the real module's objects.
if(KEYWAY_TESTS AND NOT KEYWAY_SANITIZE)
  add_library(stale_module MODULE tools/stale_module.c $<TARGET_OBJECTS:keyway-module>)
  add_dependencies(stale_module keyway-module)
  target_include_directories(stale_module PRIVATE ${PROJECT_SOURCE_DIR})
  target_compile_definitions(stale_module PRIVATE _GNU_SOURCE)
  set_target_properties(stale_module PROPERTIES PREFIX "" LIBRARY_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR}/bin)
  kw_wrap(stale_module tools/stale_module.c)
endif()

# Everything that the end-to-end tests run, without the unit tests.
if(KEYWAY_TESTS)
  add_custom_target(end_to_end)
  foreach(target keyway-proxy keyway-meta keyway-cli keyway-module keyway-module-asan discovery_probe bench_load stale_proxy
      disk_shim clock_shim names_shim old_module stale_module reference_page)
    if(TARGET ${target})
      add_dependencies(end_to_end ${target})
    endif()
  endforeach()
endif()

# The module's assertions are on wherever a test compiles its files.
file(GLOB_RECURSE module_sources CONFIGURE_DEPENDS ${PROJECT_SOURCE_DIR}/module/*.c)
set_source_files_properties(${module_sources} PROPERTIES COMPILE_DEFINITIONS KW_MODULE_ASSERTIONS=1)

# Fuzz targets: every fuzz/fuzz_NAME.c defines LLVMFuzzerTestOneInput. Test builds also link it with a driver that
# replays the committed corpus, which turns every past crash into a regression test.
file(GLOB fuzz_sources CONFIGURE_DEPENDS fuzz/fuzz_*.c)
foreach(source ${fuzz_sources})
  get_filename_component(name ${source} NAME_WE)
  string(REPLACE "fuzz_" "" short ${name})
  set(parts "")
  if(short STREQUAL "module")
    set(parts ${module_sources})
  endif()
  if(KEYWAY_FUZZ)
    add_executable(${name} ${source} ${parts})
    target_link_libraries(${name} PRIVATE kw_proxy_core kw_meta kw_meta_client kw_cli_core -fsanitize=fuzzer)
    target_compile_options(${name} PRIVATE -fsanitize=fuzzer)
    kw_wrap(${name} ${source})
  endif()
  if(KEYWAY_TESTS)
    add_executable(replay_${short} ${source} ${parts} fuzz/replay.c)
    target_link_libraries(replay_${short} PRIVATE kw_proxy_core kw_meta kw_meta_client kw_cli_core)
    kw_wrap(replay_${short} ${source})
    add_test(NAME fuzzcases.${short} COMMAND replay_${short} ${CMAKE_CURRENT_SOURCE_DIR}/fuzz/cases/${short})
    set_tests_properties(fuzzcases.${short} PROPERTIES LABELS corpus)
  endif()
endforeach()

# Static checks. tools/check.sh exits with status 77 if the tool that a check needs is not installed.
if(KEYWAY_TESTS)
  foreach(check layering structure docs format lua shell ansible)
    add_test(NAME check.${check} COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/tools/check.sh ${check})
    set_tests_properties(check.${check} PROPERTIES LABELS check SKIP_RETURN_CODE 77)
  endforeach()
  set_tests_properties(check.lua check.shell check.ansible PROPERTIES LABELS linters)
endif()
