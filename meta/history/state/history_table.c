/*
 * Derives events from the writes to the tables, by comparing a record's old and new value. The value of the users
 * table, which has password hashes, is never copied. The API keeps secrets out of the two tables of settings.
 */
#include "base/alloc.h"
#include "cluster/keyspace/families.h"
#include "cluster/migration/op.h"
#include "cluster/nodes/node_config.h"
#include "meta/history/state/history_internal.h"
#include "meta/state/drained_hosts.h"

/* `before` and `after` are empty if the record does not exist. */
struct change {
    struct kw_arg key, before, after;
    bool existed, exists;
};

static void append_type(struct kw_meta_state *state, enum kw_event_type type, uint64_t number) {
    kw_history_append(state, &(struct kw_event){.type = type, .numbers = {number}});
}

static void append_change(struct kw_meta_state *state, enum kw_event_type type, const struct change *change) {
    kw_history_append(state, &(struct kw_event){.type = type,
                                                .numbers = {change->existed, change->exists},
                                                .subject = change->key,
                                                .before = change->before,
                                                .after = change->after});
}

/* ---- operations */

static void on_failover(struct kw_meta_state *state, const struct change *change) {
    struct kw_failover_op before, after;
    kw_history_map_on_failover(state,
                               kw_failover_op_parse(&before, change->before.data, change->before.len) ? &before : NULL,
                               kw_failover_op_parse(&after, change->after.data, change->after.len) ? &after : NULL);
}

/* Appends the IDs of the source or target shards in ascending order. A target without slots gets its ID later. */
static void list_shards(struct kw_str *out, const struct kw_meta_state *state, const struct kw_migration_op *op,
                        bool targets) {
    unsigned *ids = kw_history_map_shard_ids(state);
    bool has_new_shard = false;
    for (unsigned last = 0, next = 0;; last = next, next = 0) {
        for (unsigned i = 0; i < op->transfer_count; i++) {
            int node = kw_map_find(state->map, targets ? op->transfers[i].to : op->transfers[i].from);
            unsigned shard = node >= 0 ? ids[node] : 0;
            has_new_shard |= shard == 0;
            if (shard > last && (next == 0 || shard < next)) next = shard;
        }
        if (next == 0) break;
        kw_str_printf(out, "%s%u", out->len ? " " : "", next);
    }
    if (has_new_shard) kw_str_append_text(out, out->len ? " new" : "new");
    kw_free(ids);
}

static void on_migration_started(struct kw_meta_state *state, const struct kw_migration_op *op) {
    struct kw_str sources = {0}, targets = {0};
    list_shards(&sources, state, op, false);
    list_shards(&targets, state, op, true);
    kw_history_append(state, &(struct kw_event){.type = KW_EVENT_MIGRATION_STARTED,
                                                .numbers = {op->total, op->auto_reason},
                                                .before = {sources.data, sources.len},
                                                .after = {targets.data, targets.len}});
    kw_str_deinit(&sources);
    kw_str_deinit(&targets);
}

/* Why Keyway 0.2 did not migrate atomically. Replaying its log must give the events that it had stored. */
static const char *fallback_text(unsigned fallback) {
    static const char *const texts[] = {
        "",
        "atomic migration is not supported on a node's server release",
        "a primary lacks the module, or denies a command that atomic migration needs",
        "a primary has a partly migrated slot",
        "the shards have different code for a function library",
        "atomic migration failed repeatedly (see the metadata leader's log)",
    };
    return fallback < KW_ARRAY_LEN(texts) ? texts[fallback] : "";
}

static void on_migration_changed(struct kw_meta_state *state, const struct kw_migration_op *before,
                                 const struct kw_migration_op *after) {
    struct kw_event event = {.numbers = {after->total, after->moved, after->keys}};
    if (after->step == KW_MIGRATION_ENDED) {
        event.type = KW_EVENT_MIGRATION_FINISHED;
        event.after = kw_arg_of(after->why);
        event.before = kw_arg_of(fallback_text(after->fallback));
    } else if (after->cancelled && !before->cancelled) {
        event.type = KW_EVENT_MIGRATION_CANCELED;
    } else if (after->paused != before->paused) {
        event.type = after->paused ? KW_EVENT_MIGRATION_PAUSED : KW_EVENT_MIGRATION_RESUMED;
    } else {
        return;
    }
    kw_history_append(state, &event);
}

static void on_migration(struct kw_meta_state *state, const struct change *change) {
    struct kw_migration_op before, after;
    bool was_running =
        kw_migration_op_parse(&before, change->before.data, change->before.len) && before.step != KW_MIGRATION_ENDED;
    if (kw_migration_op_parse(&after, change->after.data, change->after.len)) {
        if (was_running) on_migration_changed(state, &before, &after);
        if (!was_running && after.step != KW_MIGRATION_ENDED) on_migration_started(state, &after);
    }
    kw_migration_op_deinit(&before);
    kw_migration_op_deinit(&after);
}

/* ---- the table "cluster" */

static uint64_t parse_pause(struct kw_arg value) {
    uint64_t until_ms;
    return kw_arg_uint(value, INT64_MAX, &until_ms) ? until_ms : 0;
}

bool kw_history_table_failover_pause(const struct kw_meta_state *state, uint64_t *until_ms) {
    struct kw_pages_table_item item;
    bool paused = kw_meta_state_get(state, KW_META_CLUSTER, KW_FAILOVER_PAUSE_KEY, &item);
    *until_ms = parse_pause((struct kw_arg){item.value, item.value_len});
    return paused;
}

static void on_pause(struct kw_meta_state *state, const struct change *change) {
    uint64_t until_ms = parse_pause(change->exists ? change->after : change->before);
    bool expired = until_ms != 0 && until_ms <= state->entry_ms;
    if (!change->exists) {
        append_type(state, KW_EVENT_FAILOVER_RESUMED, expired);
    } else {
        append_type(state, KW_EVENT_FAILOVER_PAUSED, expired ? 1 : until_ms ? until_ms - state->entry_ms : 0);
    }
}

static void on_drained_hosts(struct kw_meta_state *state, const struct change *change) {
    struct kw_arg rest = change->after, host;
    for (enum kw_drained_by cause; (cause = kw_drained_hosts_next(&rest, &host));) {
        enum kw_drained_by added = cause & ~kw_drained_hosts_find(change->before, host);
        struct kw_event event = {
            .type = KW_EVENT_HOST_DRAINED, .subject = host, .after = kw_arg_of(kw_drained_hosts_cause_name(added))};
        if (added) kw_history_append(state, &event);
    }
    for (rest = change->before; kw_drained_hosts_next(&rest, &host);) {
        if (!kw_drained_hosts_find(change->after, host))
            kw_history_append(state, &(struct kw_event){.type = KW_EVENT_HOST_RESUMED, .subject = host});
    }
}

/* The first leader and members that are recorded are not a change. */
static void on_cluster_record(struct kw_meta_state *state, const struct change *change) {
    if (kw_arg_equals(change->key, KW_FAILOVER_PAUSE_KEY)) on_pause(state, change);
    if (kw_arg_equals(change->key, KW_DRAINED_HOSTS_KEY)) on_drained_hosts(state, change);
    if (!change->existed || !change->exists) return;
    if (kw_arg_equals(change->key, KW_META_LEADER_KEY)) append_change(state, KW_EVENT_META_LEADER_CHANGED, change);
    if (kw_arg_equals(change->key, KW_META_MEMBERS_KEY)) append_change(state, KW_EVENT_META_MEMBERS_CHANGED, change);
}

/* ---- other tables */

/* A registration starts with the proxy's address and version. After a restart, the old one ends last. */
static void on_proxy(struct kw_meta_state *state, const struct change *change) {
    if (change->existed && change->exists) return;
    struct kw_arg rest = change->exists ? change->after : change->before;
    struct kw_event event = {.type = change->exists ? KW_EVENT_PROXY_ADDED : KW_EVENT_PROXY_REMOVED};
    event.subject = kw_arg_cut(&rest, ' ');
    event.after = kw_arg_cut(&rest, ' ');
    struct kw_pages_table_item other;
    uint64_t newest = 0; /* the order of the table can differ between nodes */
    for (uint64_t cursor = 0;
         !change->exists && kw_pages_table_next(state->tables[KW_META_PROXIES], &cursor, &other);) {
        rest = (struct kw_arg){other.value, other.value_len};
        if (other.version < newest || kw_arg_same(change->key, (struct kw_arg){other.key, other.key_len}) ||
            !kw_arg_same(event.subject, kw_arg_cut(&rest, ' ')))
            continue;
        if (event.type == KW_EVENT_PROXY_REMOVED) event.before = event.after;
        event.type = KW_EVENT_PROXY_RESTARTED;
        event.after = kw_arg_cut(&rest, ' ');
        newest = other.version;
    }
    kw_history_append(state, &event);
}

void kw_history_table_on_write(struct kw_meta_state *state, const struct kw_meta_record *record) {
    struct kw_pages_table_item old;
    struct change change = {
        {record->key, record->key_len}, {"", 0}, {"", 0}, .exists = record->type == KW_META_RECORD_PUT};
    change.existed = kw_pages_table_get(state->tables[record->table], record->key, record->key_len, &old);
    if (change.existed) change.before = (struct kw_arg){old.value, old.value_len};
    if (change.exists) change.after = (struct kw_arg){record->value, record->value_len};
    if (record->table == KW_META_CLUSTER && kw_arg_equals(change.key, KW_FAILBACK_KEY)) /* even for the same reason */
        kw_history_append(state, &(struct kw_event){.type = KW_EVENT_FAILBACK, .after = change.after});
    if (change.existed == change.exists && kw_arg_same(change.before, change.after)) return;
    switch (record->table) {
    case KW_META_CLUSTER: on_cluster_record(state, &change); break;
    case KW_META_PROXIES: on_proxy(state, &change); break;
    case KW_META_CONFIG: append_change(state, KW_EVENT_SETTING_CHANGED, &change); break;
    case KW_META_NODE_CONFIG:
        if (!kw_node_config_is_progress_key(record->key, record->key_len))
            append_change(state, KW_EVENT_NODE_SETTING_CHANGED, &change);
        break;
    case KW_META_USERS: append_type(state, KW_EVENT_USERS_CHANGED, 0); break;
    case KW_META_FAMILIES:
        if (kw_arg_equals(change.key, KW_FAMILIES_EVENT) && change.exists)
            kw_history_append(state, &(struct kw_event){.type = KW_EVENT_FAMILIES_CHANGED, .after = change.after});
        break;
    case KW_META_OPERATIONS:
        if (kw_arg_equals(change.key, KW_FAILOVER_KEY)) on_failover(state, &change);
        if (kw_arg_equals(change.key, KW_MIGRATION_KEY)) on_migration(state, &change);
        break;
    default: break;
    }
}

/* ---- the service */

/* A new service raises its level too, which is not an upgrade. */
void kw_history_table_on_level(struct kw_meta_state *state) {
    if (state->touched) append_type(state, KW_EVENT_META_UPGRADED, state->level);
}

/* The maintenance of a saved pause or drain is long over, and the leader and members belong to another service. */
void kw_history_table_on_restore(struct kw_meta_state *state) {
    static const char *const outdated[] = {KW_FAILOVER_PAUSE_KEY, KW_DRAINED_HOSTS_KEY, KW_META_LEADER_KEY,
                                           KW_META_MEMBERS_KEY};
    for (size_t i = 0; i < KW_ARRAY_LEN(outdated); i++)
        kw_pages_table_delete(state->tables[KW_META_CLUSTER], outdated[i], strlen(outdated[i]));
    append_type(state, KW_EVENT_META_RESTORED, state->recovery_epoch);
}
