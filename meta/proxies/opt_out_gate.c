/* The format level rules out older metadata nodes and a rollback. Older proxies are found by their registrations. */
#include "meta/proxies/opt_out_gate.h"

#include "cluster/acl/user_change.h"
#include "meta/state/format_level.h"

static bool has_older_proxy(const struct kw_api *api) {
    struct kw_pages_table_item proxy;
    for (uint64_t cursor = 0; kw_pages_table_next(kw_api_table(api, KW_META_PROXIES), &cursor, &proxy);) {
        struct kw_arg rest = {proxy.value, proxy.value_len};
        (void)kw_arg_cut(&rest, ' '); /* the address, which the version follows */
        if (kw_starts_with(rest.data, rest.len, "0.2.")) return true;
    }
    return false;
}

static const char *check_readers(const struct kw_api *api) {
    if (kw_meta_state_level(kw_api_state(api)) < KW_FORMAT_LEVEL_OPT_OUTS) {
        return "a user or a family can have 'durable' off or auto, or 'consistency' per-slot, only after the upgrade. "
               "Upgrade all proxies, and run `keyway-cli meta finalize`";
    }
    if (has_older_proxy(api)) {
        return "a proxy of Keyway 0.2 is registered, which cannot read 'durable' off or auto, or 'consistency' "
               "per-slot. Upgrade it";
    }
    return NULL;
}

static bool is_new_rule(const struct kw_arg *rule) {
    return kw_arg_is(rule, "durable=off") || kw_arg_is(rule, "durable=auto") || kw_arg_is(rule, "consistency=per-slot");
}

const char *kw_opt_out_gate_check_users(const struct kw_api *api, struct kw_arg lines) {
    while (lines.len > 0) {
        struct kw_user_change_line line = kw_user_change_next(&lines);
        for (struct kw_arg rules = line.text; rules.len > 0;) {
            struct kw_arg rule = kw_arg_cut(&rules, ' ');
            if (rule.data == line.name.data) continue;
            if (is_new_rule(&rule)) return check_readers(api);
        }
    }
    return NULL;
}

const char *kw_opt_out_gate_check_families(const struct kw_api *api, const struct kw_families *families) {
    for (size_t i = 0; i < kw_families_count(families); i++) {
        struct kw_durability durable = kw_families_rules(families, i)->durable;
        if (durable.is_off || durable.is_auto) return check_readers(api);
    }
    return NULL;
}
