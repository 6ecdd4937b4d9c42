/* KEYWAY OVERVIEW: returns the service's data for the status page in one reply, from this node's local state. */
#include "raft/commands/history.h"
#include "raft/commands/locks.h"
#include "raft/commands/proxies.h"
#include "raft/commands/status.h"

enum {
    EVENTS_SHOWN = 12,
    LOCKS_SHOWN = 10,
    LOCKS_SEARCHED = 4096, /* bounds the scan: there may be millions, and this thread grants them */
};

struct named_lock {
    struct kw_arg name; /* borrowed from the state */
    struct kw_lock lock;
};

/* Fills `top` with the locks that have the most waiters, in descending order. Returns their count. */
static size_t find_most_contended(const struct kw_meta_state *state, struct named_lock top[LOCKS_SHOWN]) {
    struct named_lock entry;
    uint64_t cursor = 0;
    size_t count = 0;
    for (unsigned seen = 0; seen < LOCKS_SEARCHED && kw_lock_next(state, &cursor, &entry.name, &entry.lock); seen++) {
        if (count == LOCKS_SHOWN && entry.lock.waiters <= top[count - 1].lock.waiters) continue;
        size_t at = count < LOCKS_SHOWN ? count++ : count - 1;
        for (; at > 0 && top[at - 1].lock.waiters < entry.lock.waiters; at--) top[at] = top[at - 1];
        top[at] = entry;
    }
    return count;
}

static void put_locks(struct kw_api_call *call) {
    const struct kw_meta_state *state = kw_api_state(call->api);
    struct named_lock top[LOCKS_SHOWN];
    size_t count = find_most_contended(state, top);
    kw_str_resp_map(call->out, call->resp, 3);
    kw_str_resp_named_int(call->out, "count", (long long)kw_ptable_count(kw_meta_state_table(state, KW_META_LOCKS)));
    kw_str_resp_named_int(call->out, "library_keys",
                          (long long)kw_ptable_count(kw_meta_state_table(state, KW_META_EMULATION_KEYS)));
    kw_str_resp_text(call->out, "first");
    kw_str_resp_array(call->out, count);
    for (size_t i = 0; i < count; i++) kw_api_lock_row(call, call->out, &top[i].name, &top[i].lock);
}

static void put_events(struct kw_api_call *call) {
    kw_api_recent_events(call, EVENTS_SHOWN);
}

void kw_api_overview(struct kw_api_call *call) {
    static const struct {
        const char *name;
        kw_api_handler *put;
    } parts[] = {{"status", kw_api_status},   {"shards", kw_api_shards}, {"operations", kw_api_ops},
                 {"proxies", kw_api_proxies}, {"locks", put_locks},      {"events", put_events}};
    kw_str_resp_map(call->out, call->resp, KW_ARRAY_LEN(parts));
    for (size_t i = 0; i < KW_ARRAY_LEN(parts); i++) {
        kw_str_resp_text(call->out, parts[i].name);
        parts[i].put(call);
    }
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|overview", 2, KW_API_LOCAL, 0, kw_api_overview, 0, "", "Return this node's data for the status page: STATUS, SHARDS, OPS, PROXIES, the locks with the most waiters and the latest events."},
};
/* clang-format on */
const struct kw_api_feature kw_overview_feature = {commands, KW_ARRAY_LEN(commands), 0, {0}};
