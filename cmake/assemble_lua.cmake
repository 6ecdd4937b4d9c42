# Assembles a Lua script from its parts: cmake -DIN=FILE -DOUT=FILE [-DMINIFY=ON] -P assemble_lua.cmake
#
# A line "--#include NAME" is replaced by NAME.lua from the directory of IN. MINIFY drops indentation, blank lines and
# comment lines, so the files must not have multiline strings.

get_filename_component(directory ${IN} DIRECTORY)
file(READ ${IN} text)
while(text MATCHES "\n *--#include ([^\n]+)\n")
  set(directive "${CMAKE_MATCH_0}")
  file(READ ${directory}/${CMAKE_MATCH_1}.lua part)
  string(REPLACE "${directive}" "\n${part}" text "${text}")
endwhile()
if(MINIFY)
  string(REGEX REPLACE "\n *--[^\n]*" "" text "\n${text}")
  string(REGEX REPLACE "\n[ \n]+" "\n" text "${text}")
endif()
file(WRITE ${OUT} "${text}")
