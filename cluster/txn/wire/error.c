/* Tells the errors of steps that have not started from those that may follow partial work. */
#include "cluster/txn/wire/error.h"

#include <string.h>

#include "base/arg.h"
#include "base/base.h"

bool kw_txn_error_is_rejection(const char *reply, size_t len) {
    if (!kw_starts_with(reply, len, "-")) return false;
    if (memmem(reply, len, "script: ", 8)) return false; /* the server adds that to an error from inside a script */
    return !kw_starts_with(reply, len, "-ERR A step ");
}

bool kw_txn_error_is_transient(const char *reply, size_t len) {
    static const char *const prefixes[] = {"-BUSY ",       "-LOADING ",  "-READONLY ", "-CLUSTERDOWN ",
                                           "-MASTERDOWN ", "-TRYAGAIN ", "-MOVED ",    "-ASK "};
    for (size_t i = 0; i < KW_ARRAY_LEN(prefixes); i++) {
        if (kw_starts_with(reply, len, prefixes[i])) return true;
    }
    return false;
}

bool kw_txn_error_is_redirect(const char *reply, size_t len) {
    return kw_starts_with(reply, len, "-MOVED ") || kw_starts_with(reply, len, "-ASK ");
}
