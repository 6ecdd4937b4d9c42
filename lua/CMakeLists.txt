kw_library(kw_lua DEPENDS kw_cluster)

# The bundled library is part of keyway-cli, as one text. base.lua is the first by its name: the others use what it has.
file(GLOB library CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/library/*.lua)
list(JOIN library " " library_words)
set(library_text ${CMAKE_CURRENT_BINARY_DIR}/library_text.c)
add_custom_command(OUTPUT ${library_text}
  COMMAND ${CMAKE_COMMAND} -DOUT=${library_text} -DNAME=kw_library_text -DHEADER=lua/library.h
          "-DPARTS=${library_words}" -P ${PROJECT_SOURCE_DIR}/cmake/embed_text.cmake
  DEPENDS ${library} ${PROJECT_SOURCE_DIR}/cmake/embed_text.cmake VERBATIM)
target_sources(kw_lua PRIVATE ${library_text})

# The steps of work over several slots: each file as a string, see across/texts.h.
file(GLOB steps CONFIGURE_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/across/*.lua)
foreach(step ${steps})
  get_filename_component(name ${step} NAME_WE)
  set(step_text ${CMAKE_CURRENT_BINARY_DIR}/across_${name}.c)
  add_custom_command(OUTPUT ${step_text}
    COMMAND ${CMAKE_COMMAND} -DOUT=${step_text} -DNAME=kw_across_${name} -DHEADER=lua/across/texts.h
            -DPARTS=${step} -P ${PROJECT_SOURCE_DIR}/cmake/embed_text.cmake
    DEPENDS ${step} ${PROJECT_SOURCE_DIR}/cmake/embed_text.cmake VERBATIM)
  target_sources(kw_lua PRIVATE ${step_text})
endforeach()
