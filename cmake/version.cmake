# Sets KEYWAY_VERSION, which increases with each commit in the order of dpkg:
#
#   0.1.0~20260301120000.1.g1a2b3c4   while CHANGELOG.md has no release date for 0.1.0
#   0.1.0                             once it has one, in the build of `./dev release`
#   0.1.0+20260402090000.1.g5d6e7f8   once it has one, in any other build
#   0.1.0~0.unknown                   neither a clone nor the output of `git archive`
#
# No tag is involved, so every copy of a commit gets the same version.
#
# The suffix is the commit time in UTC, because a shallow clone or an archive cannot count commits. The next number orders
# the commits that a rebase creates within one second.

# kw_git(VARIABLE ARGUMENT...)
# Sets VARIABLE to the output of git, which is empty if git fails or is not installed.
function(kw_git variable)
  execute_process(COMMAND git -c log.showSignature=false ${ARGN} WORKING_DIRECTORY ${PROJECT_SOURCE_DIR}
    OUTPUT_VARIABLE output OUTPUT_STRIP_TRAILING_WHITESPACE ERROR_QUIET)
  set(${variable} "${output}" PARENT_SCOPE)
endfunction()

function(kw_find_version)
  set(commit "$Format:%ct %H$") # `git archive` fills this in (see .gitattributes).
  set(rank 1)
  if(EXISTS ${PROJECT_SOURCE_DIR}/.git)
    kw_git(commit log -1 "--format=%ct %H")
    string(REGEX MATCH "^[0-9]+" seconds "${commit} ")
    kw_git(rank rev-list --count --max-age=${seconds} HEAD)
    # Run CMake again after a commit or a checkout.
    foreach(name HEAD logs/HEAD)
      kw_git(path rev-parse --path-format=absolute --git-path ${name})
      if(EXISTS "${path}")
        set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS "${path}")
      endif()
    endforeach()
  endif()

  set(build 0.unknown)
  if(commit MATCHES "^([0-9]+) (.......)")
    set(hash ${CMAKE_MATCH_2})
    execute_process(COMMAND date -u -d @${CMAKE_MATCH_1} +%Y%m%d%H%M%S
      OUTPUT_VARIABLE time OUTPUT_STRIP_TRAILING_WHITESPACE COMMAND_ERROR_IS_FATAL ANY)
    set(build ${time}.${rank}.g${hash})
  endif()

  file(STRINGS ${PROJECT_SOURCE_DIR}/CHANGELOG.md dated REGEX "^## ${PROJECT_VERSION} \\([0-9]+-[0-9]+-[0-9]+\\)$")
  if(NOT dated)
    set(KEYWAY_VERSION ${PROJECT_VERSION}~${build} PARENT_SCOPE)
  elseif(KEYWAY_RELEASE)
    set(KEYWAY_VERSION ${PROJECT_VERSION} PARENT_SCOPE)
  else()
    set(KEYWAY_VERSION ${PROJECT_VERSION}+${build} PARENT_SCOPE)
  endif()
endfunction()

kw_find_version()
