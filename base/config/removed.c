/*
 * Rejects the directives that this release has removed. Ignoring one would change the behavior without the operator's
 * knowledge. The upgrade playbook and the Helm chart check for the same names.
 */
#include "base/config/removed.h"

#include "base/config/internal.h"
#include "base/error.h"

/* clang-format off */
static const struct {
    const char *name, *advice;
} removed[] = {
    {"cross-slot-max-hops", "Scripts no longer have a hop limit. To end an endless one, run `keyway-cli transactions abort`"},
    {"move-together-for", "Slots no longer move automatically. To keep related keys on one shard, use a hash tag, a key family or a numbered database"},
    {"mset-atomic", "MSET and MGET are now atomic by default. If it was 'yes', set 'consistency strict' instead while proxies of 0.2 remain, or if the cluster is not attached"},
    {"secret", "Use 'meta-secret' instead"},
    {"secret-also", "Use 'meta-secret-also' instead"},
};
/* clang-format on */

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
