# The settings of `cpack -G RPM`. The RPMs have the same files and descriptions as the Debian packages. rpmbuild derives their
# dependencies from the programs' symbols, so they do not name any distribution's packages.
set(CPACK_RPM_COMPONENT_INSTALL ON)
set(CPACK_RPM_FILE_NAME RPM-DEFAULT)
set(CPACK_RPM_PACKAGE_ARCHITECTURE ${CMAKE_SYSTEM_PROCESSOR})
set(CPACK_RPM_PACKAGE_GROUP Applications/Databases)
set(CPACK_RPM_PACKAGE_VENDOR "${KEYWAY_MAINTAINER}")
# The field is mandatory, and the project has no license yet.
set(CPACK_RPM_PACKAGE_LICENSE Unspecified)
set(CPACK_PACKAGE_RELOCATABLE OFF)
# CPack has stripped the programs, and the host's tools cannot process those of another architecture.
set(CPACK_RPM_SPEC_MORE_DEFINE "%define __os_install_post %{nil}
%define _build_id_links none
%define _buildhost localhost")
# These directories belong to the system's packages.
set(CPACK_RPM_EXCLUDE_FROM_AUTO_FILELIST_ADDITION /usr/lib/systemd /usr/lib/systemd/system /usr/share/licenses
  /usr/share/bash-completion /usr/share/bash-completion/completions /usr/share/man /usr/share/man/man1 /usr/share/man/man8)

foreach(name ${CPACK_COMPONENTS_ALL})
  string(TOUPPER ${name} upper)
  string(REGEX MATCH "^([^\n]*)\n(.*)" description "${CPACK_DEBIAN_${upper}_DESCRIPTION}")
  set(CPACK_RPM_${upper}_PACKAGE_NAME ${name})
  set(CPACK_RPM_${upper}_PACKAGE_SUMMARY "${CMAKE_MATCH_1}")
  set(CPACK_RPM_${upper}_PACKAGE_DESCRIPTION "${CMAKE_MATCH_2}")
endforeach()

foreach(service proxy meta)
  set(NAME keyway-${service})
  string(TOUPPER ${NAME} upper)
  set(scripts ${PROJECT_BINARY_DIR}/rpm/${NAME})
  foreach(script pre post preun)
    configure_file(${KEYWAY_PACKAGE_FILES}/rpm-${script}.in ${scripts}/${script} @ONLY)
  endforeach()
  set(CPACK_RPM_${upper}_PRE_INSTALL_SCRIPT_FILE ${scripts}/pre)
  set(CPACK_RPM_${upper}_POST_INSTALL_SCRIPT_FILE ${scripts}/post)
  set(CPACK_RPM_${upper}_PRE_UNINSTALL_SCRIPT_FILE ${scripts}/preun)
  set(CPACK_RPM_${upper}_PACKAGE_REQUIRES_PRE "/usr/sbin/useradd, /usr/sbin/groupadd")
  # The service updates its file (CONFIG REWRITE), and the file may contain passwords.
  set(CPACK_RPM_${upper}_USER_FILELIST
    "%dir %attr(750,keyway,keyway) /etc/keyway"
    "%config(noreplace) %attr(640,keyway,keyway) /etc/keyway/${service}.conf")
endforeach()
set(CPACK_RPM_KEYWAY-MODULE_POST_INSTALL_SCRIPT_FILE ${KEYWAY_PACKAGE_FILES}/rpm-module-post)
set(CPACK_RPM_KEYWAY-MODULE_POST_UNINSTALL_SCRIPT_FILE ${KEYWAY_PACKAGE_FILES}/rpm-module-postun)
