cmake_minimum_required(VERSION 3.22)
# CMake reads CFLAGS and LDFLAGS from the environment, but not CPPFLAGS.
set(CMAKE_C_FLAGS_INIT "$ENV{CPPFLAGS}")
project(keyway VERSION 0.1.0 LANGUAGES C)

set(CMAKE_C_STANDARD 11)
set(CMAKE_C_STANDARD_REQUIRED ON)
set(CMAKE_C_EXTENSIONS ON)
set(CMAKE_EXPORT_COMPILE_COMMANDS ON)
if(NOT CMAKE_BUILD_TYPE)
  set(CMAKE_BUILD_TYPE Release)
endif()
set(CMAKE_RUNTIME_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR}/bin)

option(KEYWAY_WERROR "Treat compiler warnings as errors" OFF)
option(KEYWAY_TESTS "Build the unit tests" ON)
option(KEYWAY_LTO "Use link-time optimization with GCC (faster programs, slower link)" ON)
option(KEYWAY_PORTABLE "Build for Debian packages: link hiredis and libraft statically" OFF)
option(KEYWAY_FUZZ "Build the fuzz targets (clang, libFuzzer)" OFF)
set(KEYWAY_SANITIZE "" CACHE STRING "Sanitizers: '', 'address,undefined' or 'thread'")

include(cmake/compile.cmake)
include(cmake/dependencies.cmake)

# Each directory is a library, and may depend only on the directories listed before it.
add_subdirectory(base)
add_subdirectory(cluster)
add_subdirectory(lua)
add_subdirectory(raft)
add_subdirectory(proxy)
add_subdirectory(cli)
if(KEYWAY_TESTS OR KEYWAY_FUZZ)
  enable_testing()
  add_subdirectory(tests)
endif()

include(cmake/package.cmake)
