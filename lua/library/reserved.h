/*
 * Recognizes a client's attempts to use the names of Keyway's own libraries (library.h). Each of those has one function
 * of the same name, which it could not register if a client's library had taken it. All input is untrusted.
 * Thread-safe.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"

/* Returns true for a name that a server may take for a reserved one. */
bool kw_library_reserved_matches_name(struct kw_arg name);

/* Returns true if the library may have a reserved name, or names a function with one. */
bool kw_library_reserved_matches_code(struct kw_arg code);

enum kw_library_dump {
    KW_LIBRARY_DUMP_VALID,
    KW_LIBRARY_DUMP_CORRUPT,  /* its checksum or its structure is wrong */
    KW_LIBRARY_DUMP_RESERVED, /* one of the other libraries has a function with a reserved name */
};

/* Appends a payload of FUNCTION DUMP without Keyway's own libraries. `out` is meaningful only for a valid one. */
enum kw_library_dump kw_library_reserved_filter_dump(struct kw_arg payload, struct kw_str *out);

/* Appends a payload of FUNCTION DUMP without the runners. Returns false if it is corrupt. */
bool kw_library_reserved_omit_runners(struct kw_arg payload, struct kw_str *out);
