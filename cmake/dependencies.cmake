# Debian packages; `./dev build` installs what is missing.
find_package(PkgConfig REQUIRED)
find_package(Threads REQUIRED)
pkg_check_modules(UV REQUIRED IMPORTED_TARGET libuv>=1.40)
pkg_check_modules(HIREDIS REQUIRED IMPORTED_TARGET hiredis>=0.14)
# TLS and digests; 3.0 is that of Debian 12.
pkg_check_modules(CRYPTO REQUIRED IMPORTED_TARGET libssl>=3.0 libcrypto>=3.0)
# Scripts of lock libraries, in the metadata service: the version that Redis has.
pkg_check_modules(LUA REQUIRED IMPORTED_TARGET lua5.1)
# Older ones lose acknowledged entries (docs/decisions/0007).
pkg_check_modules(RAFT REQUIRED IMPORTED_TARGET raft>=0.22)

# jemalloc under everything, but not beside a sanitizer's own allocator.
if(NOT KEYWAY_SANITIZE AND NOT KEYWAY_FUZZ)
  pkg_check_modules(JEMALLOC REQUIRED IMPORTED_TARGET jemalloc)
endif()
if(KEYWAY_TESTS)
  pkg_check_modules(CMOCKA REQUIRED IMPORTED_TARGET cmocka)
endif()

# Only the libraries that are no shared ones of one name in all releases; liblz4 is what libraft needs.
if(KEYWAY_PORTABLE)
  set_target_properties(PkgConfig::HIREDIS PROPERTIES INTERFACE_LINK_LIBRARIES "-l:libhiredis.a")
  set_target_properties(PkgConfig::RAFT PROPERTIES INTERFACE_LINK_LIBRARIES "-l:libraft.a;-l:liblz4.so.1;PkgConfig::UV")
endif()
