/* Indexes the bundled library's function names at startup by scanning its source for define('...') calls. */
#include "lua/library/library.h"

#include <string.h>
#include <strings.h>

#include "lua/scripts/embedded.h"

enum { FUNCTIONS_MAX = 128 };

/* These point into the library source, and are constant after startup. */
static struct kw_arg names[FUNCTIONS_MAX];
static size_t name_count;

__attribute__((constructor)) static void index_names(void) {
    static const char define[] = "\ndefine('";
    for (const char *at = kw_lua_library; (at = strstr(at, define));) {
        at += sizeof(define) - 1;
        KW_ASSERT(name_count < FUNCTIONS_MAX);
        names[name_count++] = (struct kw_arg){at, strcspn(at, "'")};
    }
}

bool kw_library_is_runner(struct kw_arg name) {
    size_t len = strlen(KW_RUNNER_PREFIX);
    return name.len >= len && strncasecmp(name.data, KW_RUNNER_PREFIX, len) == 0;
}

bool kw_library_is_internal(const char *name) {
    if (kw_library_is_runner(kw_arg_of(name))) return true;
    return strcmp(name, KW_USERS_LIBRARY) == 0 || strcmp(name, KW_NAMES_LIBRARY) == 0 ||
           strcmp(name, KW_FAMILIES_LIBRARY) == 0 || strcmp(name, KW_RESTORE_LIBRARY) == 0;
}

bool kw_library_has(const struct kw_arg *name) {
    for (size_t i = 0; name->data && i < name_count; i++) {
        if (names[i].len == name->len && strncasecmp(names[i].data, name->data, name->len) == 0) return true;
    }
    return false;
}
