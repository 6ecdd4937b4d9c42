# Assembles a Lua script from its parts: cmake -DIN=FILE -DOUT=FILE [-DMINIFY=ON|LINE] -P assemble_lua.cmake
#
# A line "--#include NAME" is replaced by NAME.lua from the directory of IN. MINIFY drops indentation, blank lines and
# comment lines, so the files must not have multiline strings. MINIFY=LINE writes one line: see minify_lua.cmake.

cmake_minimum_required(VERSION 3.22)
include(${CMAKE_CURRENT_LIST_DIR}/minify_lua.cmake)

get_filename_component(directory ${IN} DIRECTORY)
file(READ ${IN} text)
while(text MATCHES "\n *--#include ([^\n]+)\n")
  set(directive "${CMAKE_MATCH_0}")
  file(READ ${directory}/${CMAKE_MATCH_1}.lua part)
  string(REPLACE "${directive}" "\n${part}" text "${text}")
endwhile()
if(MINIFY STREQUAL "LINE")
  minify_lua_line(text)
elseif(MINIFY)
  string(REGEX REPLACE "\n *--[^\n]*" "" text "\n${text}")
  string(REGEX REPLACE "\n[ \n]+" "\n" text "${text}")
endif()
file(WRITE ${OUT} "${text}")
