# Usage: cmake -DOUT=FILE.c -DNAME=VARIABLE -DHEADER=HEADER -DPARTS="FILE..." -P embed_text.cmake
# Writes a C file that defines the concatenated files as one string constant.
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
