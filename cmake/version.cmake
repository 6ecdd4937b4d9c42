# Sets KEYWAY_VERSION, which increases with each commit in the order of dpkg:
#
#   0.1.0~20260301120000.1.g1a2b3c4   before the tag v0.1.0, or in a clone that lacks it
#   0.1.0                             at the tag
#   0.1.0+20260402090000.1.g5d6e7f8   after the tag
#   0.1.0~0.unknown                   neither a clone nor the output of `git archive`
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
  set(tag v${PROJECT_VERSION})
  # `git archive` fills in these two (see .gitattributes).
  set(commit "$Format:%ct %H$")
  set(described "$Format:%(describe:tags,match=v[0-9]*)$")
  set(rank 1)
  if(EXISTS ${PROJECT_SOURCE_DIR}/.git)
    kw_git(commit log -1 "--format=%ct %H")
    kw_git(described describe --tags --match ${tag})
    string(REGEX MATCH "^[0-9]+" seconds "${commit} ")
    kw_git(rank rev-list --count --max-age=${seconds} HEAD)
    # Run CMake again after a commit, a checkout or a new tag.
    foreach(name HEAD logs/HEAD refs/tags)
      kw_git(path rev-parse --path-format=absolute --git-path ${name})
      if(EXISTS "${path}")
        set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS "${path}")
      endif()
    endforeach()
  endif()

  if(described STREQUAL tag)
    set(suffix "")
  elseif(commit MATCHES "^([0-9]+) (.......)")
    set(hash ${CMAKE_MATCH_2})
    execute_process(COMMAND date -u -d @${CMAKE_MATCH_1} +%Y%m%d%H%M%S
      OUTPUT_VARIABLE time OUTPUT_STRIP_TRAILING_WHITESPACE COMMAND_ERROR_IS_FATAL ANY)
    if(described MATCHES "^${tag}-[0-9]+-g")
      set(suffix +${time}.${rank}.g${hash})
    else()
      set(suffix ~${time}.${rank}.g${hash})
    endif()
  else()
    set(suffix ~0.unknown)
  endif()
  set(KEYWAY_VERSION ${PROJECT_VERSION}${suffix} PARENT_SCOPE)
endfunction()

kw_find_version()
