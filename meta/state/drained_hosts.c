/* Reads and rewrites the record of the drained hosts. An unknown cause counts as an operator's drain. */
#include "meta/state/drained_hosts.h"

const char *kw_drained_hosts_cause_name(enum kw_drained_by cause) {
    static const char *const names[] = {"", "operator", "shutdown", "operator+shutdown"};
    KW_ASSERT(cause < KW_ARRAY_LEN(names));
    return names[cause];
}

struct kw_arg kw_drained_hosts_record(const struct kw_meta_state *state) {
    return kw_meta_state_value(state, KW_META_CLUSTER, KW_DRAINED_HOSTS_KEY);
}

enum kw_drained_by kw_drained_hosts_next(struct kw_arg *rest, struct kw_arg *host) {
    if (rest->len == 0) return KW_DRAINED_BY_NONE;
    *host = kw_arg_cut(rest, ' ');
    struct kw_arg name = kw_arg_cut(rest, ' ');
    if (kw_arg_equals(name, kw_drained_hosts_cause_name(KW_DRAINED_BY_SHUTDOWN))) return KW_DRAINED_BY_SHUTDOWN;
    if (kw_arg_equals(name, kw_drained_hosts_cause_name(KW_DRAINED_BY_BOTH))) return KW_DRAINED_BY_BOTH;
    return KW_DRAINED_BY_OPERATOR;
}

enum kw_drained_by kw_drained_hosts_find(struct kw_arg record, struct kw_arg host) {
    struct kw_arg other;
    for (enum kw_drained_by cause; (cause = kw_drained_hosts_next(&record, &other));) {
        if (kw_arg_same(other, host)) return cause;
    }
    return KW_DRAINED_BY_NONE;
}

enum kw_drained_by kw_drained_hosts_cause(const struct kw_meta_state *state, const char *host) {
    return kw_drained_hosts_find(kw_drained_hosts_record(state), kw_arg_of(host));
}

static void append_entry(struct kw_str *out, struct kw_arg host, enum kw_drained_by cause) {
    kw_str_printf(out, "%.*s %s ", (int)host.len, host.data, kw_drained_hosts_cause_name(cause));
}

void kw_drained_hosts_set(struct kw_str *out, struct kw_arg record, struct kw_arg host, enum kw_drained_by cause) {
    KW_ASSERT(host.len > 0 && kw_arg_is_visible(&host));
    struct kw_arg other;
    for (enum kw_drained_by other_cause; (other_cause = kw_drained_hosts_next(&record, &other));) {
        if (!kw_arg_same(other, host)) append_entry(out, other, other_cause);
    }
    if (cause) append_entry(out, host, cause);
}
