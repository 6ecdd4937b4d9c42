# cmake -DOUT=FILE.c -DNAME=variable -DHEADER=header -DPARTS="a b" -P embed_text.cmake: the files, one behind the other, as a
# string in C.
separate_arguments(PARTS)
set(text "")
foreach(part ${PARTS})
  file(READ ${part} one)
  string(APPEND text "${one}")
endforeach()
string(REPLACE "\\" "\\\\" text "${text}")
string(REPLACE "\"" "\\\"" text "${text}")
string(REPLACE "\n" "\\n\"\n    \"" text "${text}")
file(WRITE ${OUT} "#include \"${HEADER}\"\n\nconst char ${NAME}[] =\n    \"${text}\";\n")
