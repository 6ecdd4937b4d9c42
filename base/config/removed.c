/* Rejects the directives that no longer exist. Ignoring one would change the behavior without the operator's knowledge.
 */
#include "base/config/removed.h"

#include "base/config/internal.h"
#include "base/error.h"

#define KEYWAY_MANAGES_FAILOVER                                                                                        \
    "The metadata service always manages the failover and the leases of an attached cluster. For maintenance, run "    \
    "`keyway-cli failover pause`. To use Redis Cluster's own failover, run `keyway-cli detach`"

static const struct {
    const char *name, *advice;
} removed[] = {
    {"failover", KEYWAY_MANAGES_FAILOVER},
    {KW_LOCK_PREFIX_SETTING, KW_LOCK_PREFIX_ADVICE},
    {"lock-prefix-user-quota", KW_LOCK_PREFIX_ADVICE},
    {"primary-lease", KEYWAY_MANAGES_FAILOVER},
};

const char *kw_config_removed_name(size_t nth) {
    return nth < KW_ARRAY_LEN(removed) ? removed[nth].name : NULL;
}

int kw_config_removed_reject(const char *where, const struct kw_arg *name, struct kw_config_error *err) {
    for (size_t i = 0; i < KW_ARRAY_LEN(removed); i++) {
        if (!kw_arg_is(name, removed[i].name)) continue;
        return kw_config_fail(err, KW_EUNKNOWN, "%s: the setting '%s' no longer exists. Remove it. %s", where,
                              removed[i].name, removed[i].advice);
    }
    return 0;
}
