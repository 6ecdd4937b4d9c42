# Assembles, minifies and embeds the Lua scripts that lua/scripts/table.cmake lists. lua/README.md describes the formats
# and the directives.
#
#   kw_embed_lua(LIBRARY)                   adds the scripts to LIBRARY as the constants of lua/scripts/embedded.h
#   cmake -DC_FILE=FILE -P lua.cmake        writes those constants; this is the build step
#   cmake -DLINT_DIR=DIR -P lua.cmake       writes each script to DIR, assembled but not minified
#
# Both commands fail if a .lua file under lua/ is not part of any script.

get_filename_component(lua_dir ${CMAKE_CURRENT_LIST_DIR}/../lua ABSOLUTE)

if(NOT CMAKE_SCRIPT_MODE_FILE)
  function(kw_embed_lua library)
    set(source ${CMAKE_CURRENT_BINARY_DIR}/embedded_lua.c)
    file(GLOB_RECURSE files CONFIGURE_DEPENDS ${lua_dir}/*.lua)
    add_custom_command(OUTPUT ${source}
      COMMAND ${CMAKE_COMMAND} -DC_FILE=${source} -P ${CMAKE_CURRENT_FUNCTION_LIST_FILE}
      DEPENDS ${files} ${lua_dir}/scripts/table.cmake ${CMAKE_CURRENT_FUNCTION_LIST_FILE} VERBATIM)
    target_sources(${library} PRIVATE ${source})
  endfunction()
  return()
endif()

cmake_minimum_required(VERSION 4.4)

# Keywords, and the globals of Lua and the server. Minifying renames every other variable.
set(reserved_names
  and break do else elseif end false for function if in local nil not or repeat return then true until while
  _G ARGV KEYS assert bit cjson cmsgpack collectgarbage coroutine error gcinfo getfenv ipairs load loadstring math next os pairs pcall
  rawget rawset redis select server setfenv setmetatable string struct table tonumber tostring type unpack xpcall)

# Sets VARIABLE to the text of the file, with its --#include lines expanded.
function(assemble variable path)
  get_filename_component(path ${path} ABSOLUTE)
  get_filename_component(directory ${path} DIRECTORY)
  set_property(GLOBAL APPEND PROPERTY assembled_files ${path})
  file(READ ${path} text)
  string(PREPEND text "\n")
  while(text MATCHES "\n *--#include ([^\n]+)\n")
    set(directive "${CMAKE_MATCH_0}")
    assemble(part ${directory}/${CMAKE_MATCH_1}.lua)
    string(REPLACE "${directive}" "\n${part}" text "${text}")
  endwhile()
  string(SUBSTRING "${text}" 1 -1 text)
  set(${variable} "${text}" PARENT_SCOPE)
endfunction()

# Removes indentation, blank lines and comment lines from the code in VARIABLE.
function(compact variable)
  string(REGEX REPLACE "\n *--[^\n]*" "" text "\n${${variable}}")
  string(REGEX REPLACE "\n[ \n]+" "\n" text "${text}")
  string(SUBSTRING "${text}" 1 -1 text)
  set(${variable} "${text}" PARENT_SCOPE)
endfunction()

# Turns the code in VARIABLE into one line with short variable names. With HAS_SECTIONS, each --#if, --#end and PROXY_
# name becomes a line of its own that begins with "#".
function(minify variable has_sections)
  # These characters have a meaning in CMake lists.
  string(ASCII 1 semicolon)
  string(ASCII 2 open)
  string(ASCII 3 close)
  string(ASCII 4 backslash)
  string(REPLACE ";" "${semicolon}" text "${${variable}}")
  string(REPLACE "[" "${open}" text "${text}")
  string(REPLACE "]" "${close}" text "${text}")
  string(REPLACE "\\" "${backslash}" text "${text}")
  string(REGEX MATCHALL "--[^\n]*|'[^'\n]*'|\"[^\"\n]*\"|[A-Za-z0-9_]+( = )?|\\.+|[^ \n]" tokens "${text}")

  set(letters abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ)
  set(name_count 0)
  set(nesting "") # "{" for each open table constructor and "(" for each other bracket or block, the innermost last
  set(previous "")
  set(out "")
  foreach(token IN LISTS tokens)
    if(token MATCHES "^--#keep (.*)")
      string(REPLACE " " ";" names "${CMAKE_MATCH_1}")
      list(APPEND reserved_names ${names})
      continue()
    elseif(has_sections AND token MATCHES "^(--#|PROXY_)(.*)")
      string(APPEND out "\n#${CMAKE_MATCH_2}\n")
      set(previous "")
      continue()
    elseif(token MATCHES "^--")
      continue()
    elseif(token MATCHES "^{$")
      string(APPEND nesting "{")
    elseif(token MATCHES "^(\\(|function|do|if|repeat)$")
      string(APPEND nesting "(")
    elseif(token MATCHES "^([)}]|end|until)$")
      string(REGEX REPLACE ".$" "" nesting "${nesting}")
    elseif(token MATCHES "^([A-Za-z_][A-Za-z0-9_]*)( = )?$")
      set(name "${CMAKE_MATCH_1}")
      string(STRIP "${CMAKE_MATCH_2}" assignment)
      if(NOT (name IN_LIST reserved_names OR name MATCHES "^PROXY_" OR previous MATCHES "^[.:]$"
          OR (assignment AND nesting MATCHES "{$")))
        if(NOT DEFINED short_${name})
          math(EXPR letter "${name_count} % 52")
          math(EXPR round "${name_count} / 52")
          math(EXPR name_count "${name_count} + 1")
          string(SUBSTRING ${letters} ${letter} 1 letter)
          string(REGEX REPLACE "^(.)0$" "\\1" short_${name} "${letter}${round}")
        endif()
        set(name "${short_${name}}")
      endif()
      set(token "${name}${assignment}")
    endif()
    if("${previous}\n${token}" MATCHES "[A-Za-z0-9_]\n[A-Za-z0-9_]|[0-9.]\n\\.\\.|-\n-")
      string(APPEND out " ")
    endif()
    string(APPEND out "${token}")
    set(previous "${token}")
  endforeach()

  string(REPLACE "${semicolon}" ";" out "${out}")
  string(REPLACE "${open}" "[" out "${out}")
  string(REPLACE "${close}" "]" out "${out}")
  string(REPLACE "${backslash}" "\\" out "${out}")
  set(${variable} "${out}" PARENT_SCOPE)
endfunction()

# Converts the script in VARIABLE to FORMAT. A first line that the server or the proxy interprets stays as it is.
function(convert variable format)
  set(text "${${variable}}")
  set(first_line "")
  if(text MATCHES "^(#![^\n]*\n|--keyway\n)(.*)")
    set(first_line "${CMAKE_MATCH_1}")
    set(text "${CMAKE_MATCH_2}")
  endif()
  if(format STREQUAL "COMPACT")
    compact(text)
  elseif(format STREQUAL "LINE")
    minify(text FALSE)
  elseif(format STREQUAL "SECTIONS")
    minify(text TRUE)
  elseif(NOT format STREQUAL "VERBATIM")
    message(FATAL_ERROR "Unknown format ${format} in lua/scripts/table.cmake")
  endif()
  set(${variable} "${first_line}${text}" PARENT_SCOPE)
endfunction()

# One row of the table.
function(lua_script format path)
  string(REGEX REPLACE "^\\.\\./.*/" "" name ${path})
  string(REPLACE "/" "_" name ${name})
  assemble(text ${lua_dir}/scripts/${path}.lua)
  if(LINT_DIR)
    file(WRITE ${LINT_DIR}/${name}.lua "${text}")
    return()
  endif()
  convert(text ${format})
  string(REPLACE "\\" "\\\\" text "${text}")
  string(REPLACE "\"" "\\\"" text "${text}")
  string(REPLACE "\n" "\\n\"\n    \"" text "${text}")
  set(constants "${constants}\nconst char kw_lua_${name}[] =\n    \"${text}\";\n" PARENT_SCOPE)
  if(path MATCHES "^(checks|failover|migration)/")
    set(maintenance_scripts "${maintenance_scripts}kw_lua_${name}, " PARENT_SCOPE)
  endif()
endfunction()

include(${lua_dir}/scripts/table.cmake)

file(GLOB_RECURSE unused_files ${lua_dir}/*.lua)
get_property(assembled_files GLOBAL PROPERTY assembled_files)
list(REMOVE_ITEM unused_files ${assembled_files})
if(unused_files)
  message(FATAL_ERROR "No script uses ${unused_files}. Include it, or add it to lua/scripts/table.cmake.")
endif()
if(C_FILE)
  string(APPEND constants "\nconst char *const kw_lua_maintenance_scripts[] = {${maintenance_scripts}NULL};\n")
  file(WRITE ${C_FILE} "#include \"lua/scripts/embedded.h\"\n${constants}")
endif()
