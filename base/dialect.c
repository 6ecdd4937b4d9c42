/* The first version of each brand that has a dialect feature. See dialect.h. */
#include "base/dialect.h"

#include <limits.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>

#define VERSION(major, minor) ((major)*100L + (minor))
#define NEVER                 LONG_MAX

static const struct {
    long redis, valkey;
} since[KW_DIALECT_FEATURE_COUNT] = {
    [KW_DIALECT_REDIS_BRAND] = {0, NEVER},
    [KW_DIALECT_HELLO_AUTH_FIRST] = {VERSION(7, 2), 0},
    [KW_DIALECT_LOGLEVEL_NOTHING] = {VERSION(7, 2), 0},
    [KW_DIALECT_RESET_NO_EVICT] = {VERSION(7, 2), 0},
    [KW_DIALECT_WAIT_OWN_WRITES] = {VERSION(7, 2), 0},
    [KW_DIALECT_NOPERM_NAMES_USER] = {VERSION(7, 2), 0},
    [KW_DIALECT_UNSIGNED_CURSOR] = {VERSION(7, 4), VERSION(8, 0)},
    [KW_DIALECT_SHORT_UNKNOWN] = {VERSION(8, 8), NEVER},
    [KW_DIALECT_SHORT_NOSCRIPT] = {NEVER, VERSION(8, 0)},
    [KW_DIALECT_NOAUTH_FIRST] = {NEVER, VERSION(9, 0)},
    [KW_DIALECT_NESTED_MULTI_FATAL] = {NEVER, VERSION(8, 0)},
    [KW_DIALECT_ADJACENT_QUOTES] = {NEVER, VERSION(9, 0)},
    [KW_DIALECT_STRICT_CRLF] = {NEVER, VERSION(9, 0)},
    [KW_DIALECT_FLUSH_SUSPENDS] = {VERSION(7, 4), NEVER},
    [KW_DIALECT_EVICTS_LOADED] = {VERSION(7, 4), NEVER},
    [KW_DIALECT_FREEZES_TIME] = {VERSION(7, 2), 0},
};

static atomic_uint features;

void kw_dialect_select(const char *name, const char *version) {
    bool redis = strcmp(name, "redis") == 0, valkey = strcmp(name, "valkey") == 0;
    char *end;
    unsigned char major = (unsigned char)strtoul(version, &end, 10);
    unsigned char minor = *end == '.' ? (unsigned char)strtoul(end + 1, NULL, 10) : 0;
    unsigned selected = 0;
    for (unsigned i = 0; (redis || valkey) && i < KW_DIALECT_FEATURE_COUNT; i++) {
        if (VERSION(major, minor) >= (valkey ? since[i].valkey : since[i].redis)) selected |= 1U << i;
    }
    atomic_store_explicit(&features, selected, memory_order_relaxed);
}

bool kw_dialect_has(enum kw_dialect_feature feature) {
    return atomic_load_explicit(&features, memory_order_relaxed) >> feature & 1;
}
