# For KEYWAY_PORTABLE: links every library except glibc and OpenSSL statically. The same rows generate the license notices
# and the list of components (CycloneDX), from the Debian packages that provide the libraries.

set(notices "")
set(components "")

# kw_link_statically(PREFIX NAME LICENSE DEBIAN_PACKAGE ARCHIVE...)
# Makes PkgConfig::PREFIX link the first archive that exists, and adds the library to `notices` and `components`.
macro(kw_link_statically prefix name license package)
  find_library(${prefix}_ARCHIVE NAMES ${ARGN} REQUIRED)
  set_target_properties(PkgConfig::${prefix} PROPERTIES INTERFACE_LINK_LIBRARIES ${${prefix}_ARCHIVE})

  execute_process(COMMAND dpkg-query --admindir=${CMAKE_SYSROOT}/var/lib/dpkg --show --showformat=${debian_source_format} ${package}
    OUTPUT_VARIABLE debian_source COMMAND_ERROR_IS_FATAL ANY)
  file(READ ${CMAKE_SYSROOT}/usr/share/doc/${package}/copyright copyright)
  string(APPEND notices "\n======== ${name} ${${prefix}_VERSION} (Debian source package ${debian_source})\n\n${copyright}")

  string(REPLACE "+" "%2B" purl "pkg:deb/debian/${debian_source}?arch=source")
  list(APPEND components "    {
      \"type\": \"library\",
      \"name\": \"${name}\",
      \"version\": \"${${prefix}_VERSION}\",
      \"licenses\": [{\"expression\": \"${license}\"}],
      \"purl\": \"${purl}\"
    }")
endmacro()
set(debian_source_format [[${source:Package}@${source:Version}]])

kw_link_statically(HIREDIS hiredis BSD-3-Clause libhiredis-dev libhiredis.a)
kw_link_statically(JANSSON Jansson MIT libjansson-dev libjansson.a)
# jemalloc aborts if the kernel's pages are larger than it was built for. Debian builds it for 64 KB on arm64.
kw_link_statically(JEMALLOC jemalloc BSD-2-Clause libjemalloc-dev libjemalloc_pic.a)
kw_link_statically(RAFT libraft "LGPL-3.0-only WITH LGPL-3.0-linking-exception" libraft-dev libraft.a)
kw_link_statically(UV libuv MIT libuv1-dev libuv.a libuv_a.a)
kw_link_statically(LZ4 LZ4 BSD-2-Clause liblz4-dev liblz4.a)
kw_link_statically(XXHASH xxHash BSD-2-Clause libxxhash-dev libxxhash.a)
kw_link_statically(ZSTD Zstandard BSD-3-Clause libzstd-dev libzstd.a)

target_link_libraries(PkgConfig::RAFT INTERFACE PkgConfig::LZ4 PkgConfig::UV)
# In Debian 13, liblz4.a no longer contains xxHash, which must therefore follow it on the linker's command line.
target_link_libraries(PkgConfig::LZ4 INTERFACE PkgConfig::XXHASH)
add_library(kw_no_unwinder STATIC ${CMAKE_CURRENT_LIST_DIR}/package/no_unwinder.c)
target_link_libraries(kw_no_unwinder PRIVATE kw_flags)
target_link_libraries(PkgConfig::JEMALLOC INTERFACE kw_no_unwinder m)

# libraft's exception waives the means to relink, but not the notice or the copies of these two licenses (LGPL 4a and 4b).
foreach(license LGPL-3 GPL-3)
  file(READ /usr/share/common-licenses/${license} text)
  string(APPEND notices "\n======== ${license}\n\n${text}")
endforeach()

list(JOIN components ",\n" components)
configure_file(${CMAKE_CURRENT_LIST_DIR}/package/notices.in THIRD-PARTY-NOTICES @ONLY)
configure_file(${CMAKE_CURRENT_LIST_DIR}/package/components.in components.cdx.json @ONLY)
