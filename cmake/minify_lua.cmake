# minify_lua_line(VARIABLE) turns the Lua code in VARIABLE into one line with short variable names.
#
# Directives (--#if NAME, --#if not NAME, --#end) and PROXY_ names are kept on lines of their own that begin with "#", for
# the program that uses the result. The code must not have long strings, long comments, escaped quotes, or functions
# inside table constructors.

set(lua_reserved_names
  and break do else elseif end false for function if in local nil not or repeat return then true until while
  _G ARGV KEYS error ipairs load loadstring math next pairs pcall rawget rawset redis select server setmetatable string
  table tonumber tostring type unpack)

function(minify_lua_line variable)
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
  set(brackets "") # those that are open, the innermost last
  set(previous "")
  set(out "")
  foreach(token IN LISTS tokens)
    if(token MATCHES "^(--#|PROXY_)(.*)")
      set(token "#${CMAKE_MATCH_2}")
      string(APPEND out "\n${token}\n")
      set(previous "")
      continue()
    elseif(token MATCHES "^--")
      continue()
    elseif(token MATCHES "^[({]$")
      string(APPEND brackets "${token}")
    elseif(token MATCHES "^[)}]$")
      string(REGEX REPLACE ".$" "" brackets "${brackets}")
    elseif(token MATCHES "^function$" AND brackets MATCHES "{$")
      message(FATAL_ERROR "Cannot minify a function inside a table constructor")
    elseif(token MATCHES "^([A-Za-z_][A-Za-z0-9_]*)( = )?$")
      set(name "${CMAKE_MATCH_1}")
      string(STRIP "${CMAKE_MATCH_2}" assignment)
      if(NOT (name IN_LIST lua_reserved_names OR previous MATCHES "^[.:]$" OR (assignment AND brackets MATCHES "{$")))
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
  set(${variable} "${out}\n" PARENT_SCOPE)
endfunction()
