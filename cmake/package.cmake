# The archive and the Debian packages that `./dev package` builds. If built on Debian 12, they need glibc 2.34 and OpenSSL 3.

# The default is a placeholder in a reserved domain, because the project has no contact address yet.
set(KEYWAY_MAINTAINER "Keyway developers <keyway@example.org>" CACHE STRING "Maintainer of the packages")

add_custom_target(archive VERBATIM
  COMMAND sh ${KEYWAY_PACKAGE_FILES}/archive.sh ${PROJECT_BINARY_DIR} keyway-${KEYWAY_VERSION}-linux-${CMAKE_SYSTEM_PROCESSOR})
install(FILES ${KEYWAY_PACKAGE_FILES}/sysusers.conf DESTINATION lib/sysusers.d RENAME keyway.conf COMPONENT archive)

# kw_package_service(NAME CONFIG_FILE STATE_DIR)
# Adds the maintainer scripts for a service. Purging the package removes STATE_DIR.
function(kw_package_service NAME CONF STATE)
  set(control ${PROJECT_BINARY_DIR}/control/${NAME})
  foreach(script postinst prerm postrm)
    configure_file(${KEYWAY_PACKAGE_FILES}/${script}.in ${control}/${script} @ONLY
      FILE_PERMISSIONS OWNER_READ OWNER_WRITE OWNER_EXECUTE GROUP_READ GROUP_EXECUTE WORLD_READ WORLD_EXECUTE)
    list(APPEND scripts ${control}/${script})
  endforeach()
  file(WRITE ${control}/conffiles "/etc/keyway/${CONF}\n")
  string(TOUPPER ${NAME} upper)
  set(CPACK_DEBIAN_${upper}_PACKAGE_CONTROL_EXTRA "${scripts};${control}/conffiles" PARENT_SCOPE)
  set(CPACK_DEBIAN_${upper}_PACKAGE_DEPENDS "adduser" PARENT_SCOPE)
endfunction()

kw_package_service(keyway-proxy proxy.conf "")
kw_package_service(keyway-meta meta.conf /var/lib/keyway)

# Without scripts of its own, the module's package would get ones from CPack that call ldconfig needlessly.
foreach(script postinst postrm)
  set(copy ${PROJECT_BINARY_DIR}/control/keyway-module/${script})
  configure_file(${KEYWAY_PACKAGE_FILES}/module-${script} ${copy} COPYONLY
    FILE_PERMISSIONS OWNER_READ OWNER_WRITE OWNER_EXECUTE GROUP_READ GROUP_EXECUTE WORLD_READ WORLD_EXECUTE)
  list(APPEND CPACK_DEBIAN_KEYWAY-MODULE_PACKAGE_CONTROL_EXTRA ${copy})
endforeach()

# Debian requires a changelog in its own format. string(TIMESTAMP) honors SOURCE_DATE_EPOCH.
string(TIMESTAMP DATE "%a, %d %b %Y %H:%M:%S +0000" UTC)
set(CPACK_COMPONENTS_ALL keyway-proxy keyway-meta keyway-cli keyway-module)
foreach(NAME ${CPACK_COMPONENTS_ALL})
  set(changelog ${PROJECT_BINARY_DIR}/doc/${NAME}/changelog)
  configure_file(${KEYWAY_PACKAGE_FILES}/changelog.in ${changelog} @ONLY)
  execute_process(COMMAND gzip -9nf ${changelog} COMMAND_ERROR_IS_FATAL ANY)
  install(FILES ${changelog}.gz ${PROJECT_SOURCE_DIR}/CHANGELOG.md DESTINATION share/doc/${NAME} COMPONENT ${NAME})
  string(TOUPPER ${NAME} upper)
  set(CPACK_DEBIAN_${upper}_PACKAGE_NAME ${NAME})
endforeach()

# The module contains no library. Container images often omit share/doc, which must not remove the notices.
foreach(name keyway-proxy keyway-meta keyway-cli)
  install(FILES ${PROJECT_BINARY_DIR}/THIRD-PARTY-NOTICES ${PROJECT_BINARY_DIR}/components.cdx.json
    DESTINATION share/licenses/${name} COMPONENT ${name})
endforeach()

if(CMAKE_CROSSCOMPILING)
  # dpkg-shlibdeps knows only the host's libraries. tests/tools/check_symbols.py verifies these versions.
  string(REPLACE aarch64 arm64 CPACK_DEBIAN_PACKAGE_ARCHITECTURE ${CMAKE_SYSTEM_PROCESSOR})
  set(libc "libc6 (>= 2.34)")
  set(libssl "libssl3 (>= 3.0.0)")
  set(CPACK_DEBIAN_KEYWAY-MODULE_PACKAGE_DEPENDS "${libc}")
  set(CPACK_DEBIAN_KEYWAY-CLI_PACKAGE_DEPENDS "${libc}, ${libssl}")
  string(APPEND CPACK_DEBIAN_KEYWAY-PROXY_PACKAGE_DEPENDS ", ${libc}, ${libssl}")
  string(APPEND CPACK_DEBIAN_KEYWAY-META_PACKAGE_DEPENDS ", ${libc}, ${libssl}")
else()
  set(CPACK_DEBIAN_PACKAGE_SHLIBDEPS ON)
endif()

set(CPACK_GENERATOR DEB)
set(CPACK_PACKAGE_VERSION ${KEYWAY_VERSION})
set(CPACK_DEB_COMPONENT_INSTALL ON)
set(CPACK_PACKAGING_INSTALL_PREFIX /usr)
set(CPACK_PACKAGE_CONTACT "${KEYWAY_MAINTAINER}")
set(CPACK_STRIP_FILES ON)
set(CPACK_DEBIAN_FILE_NAME DEB-DEFAULT)
set(CPACK_DEBIAN_PACKAGE_SECTION database)
set(CPACK_DEBIAN_PACKAGE_CONTROL_STRICT_PERMISSION ON)
set(CPACK_DEBIAN_DEBUGINFO_PACKAGE OFF)
# The first line of each description is the synopsis. An empty summary keeps CPack from inserting its own.
set(CPACK_PACKAGE_DESCRIPTION_SUMMARY "")
set(CPACK_DEBIAN_KEYWAY-PROXY_DESCRIPTION "proxy that presents a Redis Cluster as a single server
Applications connect to Keyway with a standalone Redis client. The proxy
routes each command to the Redis or Valkey shard that stores its keys.")
set(CPACK_DEBIAN_KEYWAY-META_DESCRIPTION "metadata service for Keyway clusters
Three or five metadata nodes use Raft to agree on slot ownership. They handle
failover, resharding and distributed locks.")
set(CPACK_DEBIAN_KEYWAY-CLI_DESCRIPTION "command-line tool to manage Keyway clusters
Adds and removes shards, migrates slots, imports data from a running Redis
server, and diagnoses problems.")
set(CPACK_DEBIAN_KEYWAY-MODULE_DESCRIPTION "Redis and Valkey module for Keyway's cross-slot transactions
Enforces the key locks that let a transaction or script write to several
shards atomically. Load it on every node of the cluster.")
include(${CMAKE_CURRENT_LIST_DIR}/rpm.cmake)
include(CPack)
