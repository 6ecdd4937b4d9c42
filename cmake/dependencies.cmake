# Finds the libraries, and reports all missing ones in a single error. Keep the versions in sync with
# tools/packages.sh and docs/getting-started/install.md.
find_package(Threads REQUIRED)
find_package(PkgConfig QUIET)

set(missing "")
if(NOT PKG_CONFIG_FOUND)
  string(APPEND missing "  pkg-config, which is needed to find the libraries below (Debian: pkg-config)\n")
endif()

# kw_require(PREFIX DESCRIPTION DEBIAN_PACKAGE MODULE...)
# Defines PkgConfig::PREFIX from the first pkg-config module that exists, or adds the library to `missing`.
macro(kw_require prefix description package)
  if(PKG_CONFIG_FOUND)
    pkg_search_module(${prefix} QUIET IMPORTED_TARGET ${ARGN})
  endif()
  if(NOT TARGET PkgConfig::${prefix})
    string(APPEND missing "  ${description} (Debian: ${package})\n")
  endif()
endmacro()

kw_require(UV "libuv 1.40 or later" libuv1-dev libuv>=1.40)
kw_require(HIREDIS "hiredis 0.14 or later" libhiredis-dev hiredis>=0.14)
kw_require(CRYPTO "OpenSSL 3.0 or later" libssl-dev openssl>=3.0)
kw_require(JANSSON "Jansson 2.13 or later" libjansson-dev jansson>=2.13)
kw_require(XXHASH "xxHash 0.8 or later" libxxhash-dev libxxhash>=0.8)
kw_require(ZSTD "Zstandard 1.4 or later" libzstd-dev libzstd>=1.4)
# Sanitizers provide their own allocator.
if(NOT KEYWAY_SANITIZE AND NOT KEYWAY_FUZZ)
  kw_require(JEMALLOC jemalloc libjemalloc-dev jemalloc)
endif()
if(KEYWAY_PORTABLE)
  kw_require(LZ4 "LZ4, for the static libraft" liblz4-dev liblz4)
endif()
if(KEYWAY_TESTS)
  kw_require(CMOCKA "cmocka, for the tests" libcmocka-dev cmocka)
endif()
# The tests run the generated scripts, so they need the same Lua version as Redis.
if(KEYWAY_TESTS OR KEYWAY_FUZZ)
  kw_require(LUA "Lua 5.1, for the tests" liblua5.1-0-dev lua5.1 lua-5.1 lua51)
endif()

# Versions of libraft before 0.22 can lose acknowledged entries (docs/internals/metadata.md).
string(TOUPPER "${KEYWAY_META}" meta)
if(KEYWAY_TESTS OR KEYWAY_FUZZ OR KEYWAY_PORTABLE)
  if(NOT meta)
    message(FATAL_ERROR "KEYWAY_TESTS, KEYWAY_FUZZ and KEYWAY_PORTABLE need keyway-meta. Set KEYWAY_META to ON or AUTO.")
  endif()
  set(meta ON)
endif()
if(meta STREQUAL "AUTO")
  if(PKG_CONFIG_FOUND)
    pkg_search_module(RAFT QUIET IMPORTED_TARGET raft>=0.22)
  endif()
elseif(meta)
  kw_require(RAFT "libraft 0.22 or later, for keyway-meta" "libraft-dev, from backports on Debian 12" raft>=0.22)
endif()

if(missing)
  message(FATAL_ERROR "The following dependencies are missing or too old:\n${missing}"
    "Install them, including their development files, then run CMake again. See docs/getting-started/install.md.")
endif()
if(meta STREQUAL "AUTO" AND NOT TARGET PkgConfig::RAFT)
  message(NOTICE "keyway-meta will not be built, because libraft 0.22 or later was not found.\n"
    "keyway-proxy and keyway-cli do not need it. See docs/getting-started/install.md.")
endif()
