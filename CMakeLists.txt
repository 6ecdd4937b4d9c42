cmake_minimum_required(VERSION 3.22)
project(keyway VERSION 0.1.0 LANGUAGES C)

# One library a folder: the link graph is the include graph (base <- cluster <- lua <- raft <- proxy).

set(CMAKE_C_STANDARD 11)
set(CMAKE_C_STANDARD_REQUIRED ON)
set(CMAKE_C_EXTENSIONS ON)
set(CMAKE_EXPORT_COMPILE_COMMANDS ON)
if(NOT CMAKE_BUILD_TYPE)
  set(CMAKE_BUILD_TYPE Release)
endif()
set(CMAKE_RUNTIME_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR}/bin)

option(KEYWAY_WERROR "Warnings are errors" OFF)
option(KEYWAY_TESTS "Build the unit tests" ON)
option(KEYWAY_LTO "Optimise the programs as wholes; OFF: they are linked in a second, and slower" ON)
option(KEYWAY_PORTABLE "For packages: carry the libraries whose versions differ between Debian's releases" OFF)
option(KEYWAY_FUZZ "Build the fuzz targets (clang, libFuzzer)" OFF)
set(KEYWAY_SANITIZE "" CACHE STRING "Sanitizers: '', 'address,undefined' or 'thread'")

include(cmake/compile.cmake)
include(cmake/dependencies.cmake)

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
