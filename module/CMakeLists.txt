# keyway.so runs inside Redis or Valkey. It shares a few source files with the rest of Keyway, and uses no library except libc.
file(GLOB_RECURSE sources CONFIGURE_DEPENDS *.c)
list(APPEND sources ${PROJECT_SOURCE_DIR}/base/family_patterns.c ${PROJECT_SOURCE_DIR}/base/glob.c
  ${PROJECT_SOURCE_DIR}/base/arg.c ${PROJECT_SOURCE_DIR}/cluster/slot.c ${PROJECT_SOURCE_DIR}/cluster/node_list.c)

# kw_module(TARGET FILE_NAME)
# Does not use kw_flags, because a server cannot load code that is built with -fPIE or that needs a sanitizer runtime.
function(kw_module target name)
  add_library(${target} MODULE ${sources})
  set_target_properties(${target} PROPERTIES PREFIX "" OUTPUT_NAME ${name} C_VISIBILITY_PRESET hidden
    LIBRARY_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR}/bin)
  target_include_directories(${target} PRIVATE ${PROJECT_SOURCE_DIR})
  target_compile_definitions(${target} PRIVATE _GNU_SOURCE)
  if(CMAKE_BUILD_TYPE STREQUAL "Dev" OR KEYWAY_SANITIZE)
    target_compile_definitions(${target} PRIVATE KW_MODULE_SLOW_ASSERTIONS=1)
  endif()
  get_target_property(options kw_flags INTERFACE_COMPILE_OPTIONS)
  list(FILTER options EXCLUDE REGEX "^-fPIE$|sanitize")
  target_compile_options(${target} PRIVATE ${options})
  target_link_options(${target} PRIVATE -Wl,--build-id,-z,relro,-z,now,-z,noexecstack)
endfunction()

kw_module(keyway-module keyway)
if(lto_link_flags)
  target_compile_options(keyway-module PRIVATE ${lto_link_flags})
  target_link_options(keyway-module PRIVATE ${lto_link_flags})
endif()

# The module's own tests load an instrumented copy, and preload the sanitizer runtime into the server.
if(KEYWAY_TESTS AND KEYWAY_SANITIZE MATCHES "address")
  kw_module(keyway-module-asan keyway-asan)
  target_compile_options(keyway-module-asan PRIVATE -fsanitize=${KEYWAY_SANITIZE} -fno-sanitize-recover=all)
  target_link_options(keyway-module-asan PRIVATE -fsanitize=${KEYWAY_SANITIZE})
  set(runtime libasan.so)
  if(CMAKE_C_COMPILER_ID STREQUAL "Clang")
    set(runtime libclang_rt.asan-${CMAKE_SYSTEM_PROCESSOR}.so)
    target_link_options(keyway-module-asan PRIVATE -shared-libasan)
  endif()
  execute_process(COMMAND ${CMAKE_C_COMPILER} -print-file-name=${runtime}
    OUTPUT_VARIABLE runtime OUTPUT_STRIP_TRAILING_WHITESPACE)
  file(MAKE_DIRECTORY ${CMAKE_BINARY_DIR}/bin)
  file(CREATE_LINK ${runtime} ${CMAKE_BINARY_DIR}/bin/asan-runtime.so SYMBOLIC)
endif()
