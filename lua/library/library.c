/* Recognizes the names of Keyway's own libraries. */
#include "lua/library/library.h"

#include <string.h>

bool kw_library_is_runner(struct kw_arg name) {
    size_t len = strlen(KW_RUNNER_PREFIX);
    return name.len >= len && strncasecmp(name.data, KW_RUNNER_PREFIX, len) == 0;
}

bool kw_library_is_internal(const char *name) {
    if (kw_library_is_runner(kw_arg_of(name))) return true;
    return strcmp(name, KW_USERS_LIBRARY) == 0 || strcmp(name, KW_NAMES_LIBRARY) == 0 ||
           strcmp(name, KW_FAMILIES_LIBRARY) == 0 || strcmp(name, KW_RESTORE_LIBRARY) == 0;
}
