/* See key_locks.h. */
#include "proxy/upstream/key_locks.h"

#include <ctype.h>
#include <string.h>

static const char locked[] = "-LOCKED ";
static const char locked_command[] = "-ERR unknown command 'KW.LOCKED:";
static const char locked_exec[] = "-EXECABORT Transaction discarded because of: wrong number of arguments for 'exec'";

static bool starts_with(const char *text, size_t len, const char *prefix) {
    return len > strlen(prefix) && memcmp(text, prefix, strlen(prefix)) == 0;
}

bool kw_reply_is_lock_rejection(const char *text, size_t len) {
    if (!starts_with(text, len, locked))
        return starts_with(text, len, locked_command) || starts_with(text, len, locked_exec);
    const char *end = memchr(text, '\r', len);
    return isdigit((unsigned char)text[strlen(locked)]) &&
           !memmem(text, end ? (size_t)(end - text) : len, " script: ", 9);
}
