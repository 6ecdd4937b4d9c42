# The three .deb packages: `./dev package`. One build serves Debian 12 and 13 (KEYWAY_PORTABLE).
set(KEYWAY_PACKAGE_FILES ${PROJECT_SOURCE_DIR}/cmake/package)

install(TARGETS keyway-proxy RUNTIME DESTINATION bin COMPONENT keyway-proxy)
install(TARGETS keyway-meta RUNTIME DESTINATION bin COMPONENT keyway-meta)
install(TARGETS keyway-cli RUNTIME DESTINATION bin COMPONENT keyway-cli)
foreach(name keyway-proxy keyway-meta)
  install(DIRECTORY ${KEYWAY_PACKAGE_FILES}/monitoring/ DESTINATION share/${name} COMPONENT ${name})
endforeach()
# The program writes its own completion, so that both are of one version.
install(CODE [[
  set(folder "$ENV{DESTDIR}${CMAKE_INSTALL_PREFIX}/share/bash-completion/completions")
  file(MAKE_DIRECTORY "${folder}")
  execute_process(
    COMMAND "$ENV{DESTDIR}${CMAKE_INSTALL_PREFIX}/bin/keyway-cli" completion bash
    OUTPUT_FILE "${folder}/keyway-cli" COMMAND_ERROR_IS_FATAL ANY)
]] COMPONENT keyway-cli)

if(NOT KEYWAY_PORTABLE)
  return()
endif()

add_custom_command(OUTPUT ${CMAKE_BINARY_DIR}/man/made
  COMMAND ${KEYWAY_PACKAGE_FILES}/man.sh ${CMAKE_RUNTIME_OUTPUT_DIRECTORY} ${CMAKE_BINARY_DIR}/man
  COMMAND ${CMAKE_COMMAND} -E touch ${CMAKE_BINARY_DIR}/man/made
  DEPENDS keyway-proxy keyway-meta keyway-cli ${KEYWAY_PACKAGE_FILES}/man.sh)
add_custom_target(manual ALL DEPENDS ${CMAKE_BINARY_DIR}/man/made)
install(FILES ${CMAKE_BINARY_DIR}/man/man1/keyway-cli.1.gz DESTINATION share/man/man1 COMPONENT keyway-cli)

# kw_service(name conf state): a package with a service: its unit, configuration and maintainer scripts.
function(kw_service NAME CONF STATE)
  install(FILES ${KEYWAY_PACKAGE_FILES}/${NAME}.service DESTINATION /lib/systemd/system COMPONENT ${NAME})
  install(FILES ${KEYWAY_PACKAGE_FILES}/${CONF} DESTINATION /etc/keyway COMPONENT ${NAME})
  install(FILES ${CMAKE_BINARY_DIR}/man/man8/${NAME}.8.gz DESTINATION share/man/man8 COMPONENT ${NAME})
  set(control ${CMAKE_BINARY_DIR}/control/${NAME})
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

kw_service(keyway-proxy proxy.conf "")
kw_service(keyway-meta meta.conf /var/lib/keyway)

foreach(name keyway-proxy keyway-meta keyway-cli)
  install(FILES ${PROJECT_SOURCE_DIR}/CHANGELOG.md DESTINATION share/doc/${name} COMPONENT ${name})
endforeach()

set(CPACK_GENERATOR DEB)
set(CPACK_DEB_COMPONENT_INSTALL ON)
set(CPACK_COMPONENTS_ALL keyway-proxy keyway-meta keyway-cli)
set(CPACK_PACKAGING_INSTALL_PREFIX /usr)
set(CPACK_PACKAGE_CONTACT "Keyway <keyway@localhost>")
set(CPACK_STRIP_FILES ON)
set(CPACK_DEBIAN_FILE_NAME DEB-DEFAULT)
set(CPACK_DEBIAN_PACKAGE_SECTION database)
set(CPACK_DEBIAN_PACKAGE_SHLIBDEPS ON)
set(CPACK_DEBIAN_PACKAGE_CONTROL_STRICT_PERMISSION ON)
set(CPACK_DEBIAN_DEBUGINFO_PACKAGE OFF)
foreach(name proxy meta cli)
  string(TOUPPER ${name} upper)
  set(CPACK_DEBIAN_KEYWAY-${upper}_PACKAGE_NAME keyway-${name})
endforeach()
set(CPACK_COMPONENT_KEYWAY-PROXY_DESCRIPTION "One Redis endpoint in front of many shards
Applications keep their ordinary client; the proxy routes each key to the
stock Redis or Valkey node that has it.")
set(CPACK_COMPONENT_KEYWAY-META_DESCRIPTION "Metadata service of Keyway
Three or five of these nodes agree by Raft on who owns which slot, replace a
dead primary within 0.3 s, and grant locks.")
set(CPACK_COMPONENT_KEYWAY-CLI_DESCRIPTION "Runs a Keyway cluster and looks into it
Adds and removes shards, moves slots, imports a live Redis, and says what is
wrong and what to type.")
include(CPack)
