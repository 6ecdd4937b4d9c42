# Compiler and linker flags, and the functions that define Keyway's libraries and programs.
include(CheckCCompilerFlag)

# Flags that every Keyway target needs, whatever CFLAGS contains.
add_library(kw_flags INTERFACE)
target_include_directories(kw_flags INTERFACE ${PROJECT_SOURCE_DIR})
target_compile_definitions(kw_flags INTERFACE _GNU_SOURCE)
target_compile_options(kw_flags INTERFACE
  -Wall -Wextra -Wshadow -Wconversion -Wstrict-prototypes -Wpointer-arith -Wvla
  -fno-omit-frame-pointer -fno-strict-aliasing)
# The sources define their integer constants as unnamed enums.
target_compile_options(kw_flags INTERFACE $<$<C_COMPILER_ID:Clang>:-Wno-enum-float-conversion>)
if(KEYWAY_WERROR)
  target_compile_options(kw_flags INTERFACE -Werror)
endif()

# Defaults go in front of CFLAGS and LDFLAGS so that the user can override them. CMake also passes CMAKE_C_FLAGS to the
# link step, which is where LTO generates the code.
set(default_flags -fstack-protector-strong)
foreach(flag -fstack-clash-protection -fcf-protection)
  string(MAKE_C_IDENTIFIER "KW_HAVE${flag}" supported)
  check_c_compiler_flag(${flag} ${supported})
  if(${supported})
    list(APPEND default_flags ${flag})
  endif()
endforeach()
# CMake's stock release flags come after CFLAGS, where they would override the user's -O level.
if(CMAKE_BUILD_TYPE STREQUAL "Release" AND CMAKE_C_FLAGS_RELEASE STREQUAL "-O3 -DNDEBUG")
  set(CMAKE_C_FLAGS_RELEASE "")
  list(PREPEND default_flags -O3 -g)
endif()
# The build type of `./dev up` and `./dev test`. It compiles several times as fast, and keeps line numbers for backtraces.
if(CMAKE_BUILD_TYPE STREQUAL "Dev")
  list(PREPEND default_flags -O1 -g1)
  set(KEYWAY_LTO OFF)
endif()
list(JOIN default_flags " " default_flags)
string(PREPEND CMAKE_C_FLAGS "${default_flags} ")
string(PREPEND CMAKE_EXE_LINKER_FLAGS "-pie -Wl,--build-id,-z,relro,-z,now,-z,noexecstack ")
# CMAKE_POSITION_INDEPENDENT_CODE would compile the static libraries with -fPIC, which generates slower code.
target_compile_options(kw_flags INTERFACE -fPIE)

# _FORTIFY_SOURCE requires optimization, and its checked functions bypass the sanitizers' interceptors. The -U is for
# compilers that predefine it.
string(TOUPPER "${CMAKE_BUILD_TYPE}" build_type)
set(effective_flags " ${CMAKE_C_FLAGS} ${CMAKE_C_FLAGS_${build_type}}")
string(REGEX MATCHALL " -O[^ ]*" levels " -O0${effective_flags}")
list(GET levels -1 level)
if(NOT level STREQUAL " -O0" AND NOT KEYWAY_SANITIZE AND NOT KEYWAY_FUZZ
    AND NOT effective_flags MATCHES "_FORTIFY_SOURCE|-fsanitize=")
  target_compile_options(kw_flags INTERFACE -U_FORTIFY_SOURCE -D_FORTIFY_SOURCE=2)
endif()

# Link-time optimization (LTO) saves up to 28% of the proxy's instructions per request. It is slow and cannot be cached,
# so the other programs link without it. So do the tests, because --wrap has no effect on calls that LTO resolves. The
# libraries that they share with the proxy therefore have fat objects, which also contain machine code.
if(KEYWAY_LTO AND CMAKE_C_COMPILER_ID STREQUAL "GNU" AND NOT KEYWAY_SANITIZE AND NOT KEYWAY_FUZZ)
  set(lto_compile_flags -flto=auto -ffat-lto-objects)
  set(lto_link_flags -flto=auto)
  set(no_lto_link_flags -fno-lto)
endif()

if(KEYWAY_SANITIZE)
  target_compile_options(kw_flags INTERFACE -fsanitize=${KEYWAY_SANITIZE} -g1 -O1)
  target_link_options(kw_flags INTERFACE -fsanitize=${KEYWAY_SANITIZE})
  if(KEYWAY_SANITIZE MATCHES "undefined")
    target_compile_options(kw_flags INTERFACE -fno-sanitize-recover=undefined)
  endif()
endif()

# libFuzzer needs coverage instrumentation in the libraries as well as in the fuzz targets.
if(KEYWAY_FUZZ)
  string(APPEND CMAKE_C_FLAGS " -fsanitize=fuzzer-no-link")
endif()

# kw_library(NAME [SOURCES pattern...] [DEPENDS library...])
# Defines a static library from the files that match the patterns, by default every C file under the current directory.
# main.c is always left out.
function(kw_library name)
  cmake_parse_arguments(ARG "" "" "SOURCES;DEPENDS" ${ARGN})
  if(ARG_SOURCES)
    file(GLOB sources CONFIGURE_DEPENDS ${ARG_SOURCES})
  else()
    file(GLOB_RECURSE sources CONFIGURE_DEPENDS *.c)
  endif()
  list(REMOVE_ITEM sources ${CMAKE_CURRENT_SOURCE_DIR}/main.c)
  add_library(${name} STATIC ${sources})
  target_compile_options(${name} PRIVATE ${lto_compile_flags})
  target_link_libraries(${name} PUBLIC kw_flags ${ARG_DEPENDS})
endfunction()

add_library(kw_version OBJECT base/version.c)
target_compile_definitions(kw_version PRIVATE KW_BUILD_VERSION="${KEYWAY_VERSION}")
target_link_libraries(kw_version PRIVATE kw_flags)

# kw_program(NAME LIBRARY)
# Defines a program from main.c in the current directory and LIBRARY.
function(kw_program name library)
  add_executable(${name} main.c)
  target_compile_options(${name} PRIVATE ${lto_compile_flags})
  target_link_libraries(${name} PRIVATE kw_version ${library})
endfunction()
