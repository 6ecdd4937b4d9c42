/*
 * Each Redis node runs one step at a time, and advance() selects the next one:
 *
 *   managed settings: INFO and CONFIG GET, then CONFIG SET, then CONFIG REWRITE if the file needs to be restored
 *   stored settings:  one CONFIG SET per setting, so that a rejected setting does not block the others
 *   probe:            a write that changes nothing, ACL DRYRUN for the proxies' users, and one EVAL
 *
 * Every step is idempotent. Repeating the stored settings would still overwrite values that an operator has set on the
 * node since, so the leader keeps a progress record for each node in the node-config table:
 *
 *     node:<node ID>  ->  <run ID> <1 if the managed settings are applied, otherwise 0> [<version> ...]
 *
 * The versions identify the stored settings that this process has not accepted yet. A new leader continues from the
 * record if the run ID still matches. Otherwise, the node has restarted or joined, and it gets all stored settings.
 */
#include "meta/failover/maintenance.h"

#include <hiredis/hiredis.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/log.h"
#include "base/secret.h"
#include "base/table.h"
#include "cluster/nodes/lock_module.h"
#include "cluster/nodes/node_config.h"
#include "cluster/redis_reply.h"
#include "lua/rewrite/probe.h"
#include "meta/state/proxy_record.h"
#include "meta/state/state.h"
#include "raft/node.h"

enum {
    COMMAND_TIMEOUT_MS = 2000,
    BUSY_RETRY_MS = 200,
    ERROR_RETRY_MS = 2000,
    MODE_CHECK_MS = 5000,
    PROBE_INTERVAL_MS = 5000,
    PROBE_RETRY_MS = 1000,
    PROBE_RECOVERY_MS = 250, /* while a primary rejects writes */
    RELEASE_TIMEOUT_MS = 3000,
    RELEASE_HOLD_MS = 5000,
    CATCH_UP_MS = 10000, /* for this long, a proxy's CONFIG SET may miss a node that has restarted or joined */
    SAVE_RETRY_MS = 1000,
    ERROR_SIZE = 256,
    PROGRESS_KEY_SIZE = sizeof(KW_NODE_PROGRESS_PREFIX) + KW_TOPO_ID_LEN,
};

enum mode { MODE_UNKNOWN, MODE_MANAGED, MODE_RESTORED };

/* A stored setting that a server process has not accepted yet. */
struct due_setting {
    uint64_t version;
    bool sent; /* its reply is outstanding */
};

/* The known state of one server process. A restart resets it. */
struct process_state {
    char run_id[KW_RUN_ID_LEN + 1];
    enum mode mode;
    bool rewrite_pending;
    bool configured;         /* this or an earlier leader has applied the managed settings */
    bool stored_applied;     /* the last step for the stored settings succeeded */
    bool aof_deferred;       /* see may_enable_aof() */
    uint64_t stored_version; /* stored settings up to this version are either applied or in `due` */
    struct due_setting *due; /* owned; in the order in which they are sent */
    size_t due_count;
    uint64_t mode_retry_ms, mode_check_ms, stored_retry_ms, probe_due_ms;
    uint64_t spread_version;                  /* see kw_failover_share_spread() */
    unsigned script_failures, write_failures; /* consecutive probes */
};

struct node {
    struct kw_table_node entry; /* by ID */
    struct kw_maintenance *maint;
    char id[KW_TOPO_ID_LEN + 1];
    char address[KW_TOPO_HOST_MAX + 16];
    int slot;                     /* any slot that it owns, or -1 */
    struct kw_control_link *link; /* owned; may be NULL */
    bool in_map, reconnect, closing;
    bool release_pending;
    uint64_t catch_up_until_ms, hold_until_ms, save_retry_ms;
    struct process_state process;
    struct kw_str problems[KW_PROBLEM_KINDS]; /* owned; the node's errors, empty if there is none */

    /* The running step. */
    void (*finish)(struct node *node); /* NULL: idle */
    unsigned pending;                  /* outstanding replies */
    bool interrupted;                  /* the connection failed or the node was busy */
    char error[ERROR_SIZE];            /* the first error reply */
    char write_error[ERROR_SIZE];      /* why the probe's write was rejected */
    char probed_user[ERROR_SIZE / 2];
    uint64_t probe_sent_ms;
    enum mode target_mode;
    struct kw_str info; /* owned */
};

struct kw_maintenance {
    uv_loop_t *loop;
    const struct kw_failover *failover;
    const struct kw_failover_options *options;
    struct kw_table nodes;
    kw_maintenance_released_fn *released; /* NULL: no release is running */
    void *released_ctx;
    bool release_waits; /* also for nodes that are not known to be running */
    uint64_t release_deadline_ms, sweep_ms;
    enum { STATE_STALE, STATE_AWAITED, STATE_CURRENT } state; /* whether the previous leader's writes are applied */
    bool freed;                                               /* while STATE_AWAITED; the callback frees the memory */
};

static void advance(struct node *node);
static void check_release(struct kw_maintenance *maint);

static struct node *next_node(const struct kw_maintenance *maint, const struct node *node) {
    struct kw_table_node *entry = kw_table_next(&maint->nodes, node ? &node->entry : NULL);
    return entry ? KW_CONTAINER_OF(entry, struct node, entry) : NULL;
}

static struct node *find_node(const struct kw_maintenance *maint, const char *id) {
    struct kw_table_node *entry = kw_table_find(&maint->nodes, id, strlen(id));
    return entry ? KW_CONTAINER_OF(entry, struct node, entry) : NULL;
}

/* Returns NULL if the node is not known to be running. */
static const struct kw_probe *running_probe(const struct node *node) {
    const struct kw_probe *probe = kw_failover_probe(node->maint->failover, node->id);
    return probe && probe->info_ms ? probe : NULL;
}

/* ---- problems */

static const struct {
    const char *what, *remedy;
} problem_texts[KW_PROBLEM_KINDS] = {
    [KW_PROBLEM_MANAGED_SETTINGS] = {"rejects a change to its failover settings",
                                     "Failover may not work correctly for its shard. Allow the 'cluster-username' "
                                     "user to run CONFIG, and check the node's log."},
    [KW_PROBLEM_STORED_SETTINGS] = {"rejects a stored setting",
                                    "Its configuration differs from that of the other nodes. Fix the error, or run "
                                    "`KEYWAY NODECONFIG DEL name` on a proxy to forget the setting."},
    [KW_PROBLEM_SCRIPTS] = {"cannot run scripts",
                            "Scripts, slot migration and cross-slot operations fail on its shard. If an ACL denies "
                            "the script, grant the permission. Otherwise, run `keyway-cli failover` for the shard, "
                            "then restart the node."},
    [KW_PROBLEM_LEASE] =
        {"rejects its lease",
         "A replaced or restarted primary could overwrite its shard's data. Allow the "
         "'cluster-username' user to run KW.LEASE, and check that the node can write to its data directory."},
    [KW_PROBLEM_REJOIN] = {"cannot rejoin its shard as a replica",
                           "The shard has one less replica. Fix the error, or replace the node."},
    [KW_PROBLEM_WRITES] = {"rejects writes", NULL},
};

static const char *remedy_for(enum kw_node_problem kind, const char *error) {
    return kind == KW_PROBLEM_WRITES ? kw_write_probe_explain(error) : problem_texts[kind].remedy;
}

static void set_problem(struct node *node, enum kw_node_problem kind, const char *error) {
    struct kw_str *problem = &node->problems[kind];
    if (error && !problem->len) {
        kw_log(KW_LOG_WARNING, "maintenance: Redis node %s %s (%s). %s", node->address, problem_texts[kind].what, error,
               remedy_for(kind, error));
    } else if (!error && problem->len) {
        kw_log(KW_LOG_NOTICE, "maintenance: Resolved: Redis node %s %s.", node->address, problem_texts[kind].what);
    }
    kw_str_clear(problem);
    if (error) kw_str_printf(problem, "%.*s", ERROR_SIZE, error);
}

void kw_maintenance_report(struct kw_maintenance *maint, const char *id, enum kw_node_problem kind, const char *error) {
    struct node *node = find_node(maint, id);
    if (node) set_problem(node, kind, error);
}

unsigned kw_maintenance_problem(const struct kw_maintenance *maint, enum kw_node_problem kind, struct kw_str *message) {
    const struct node *first = NULL;
    unsigned count = 0;
    for (const struct node *node = maint ? next_node(maint, NULL) : NULL; node; node = next_node(maint, node)) {
        if (node->problems[kind].len && count++ == 0) first = node;
    }
    if (!first || !message) return count;
    kw_str_printf(message, "Redis node %s %s (%s). %s", first->address, problem_texts[kind].what,
                  first->problems[kind].data, remedy_for(kind, first->problems[kind].data));
    if (count > 1) kw_str_printf(message, " %u nodes have this problem.", count);
    return count;
}

bool kw_maintenance_has_problem(const struct kw_maintenance *maint, const char *id, enum kw_node_problem kind) {
    const struct node *node = find_node(maint, id);
    return node && node->problems[kind].len > 0;
}

/* ---- progress records */

static const struct kw_ptable *stored_settings(const struct kw_maintenance *maint) {
    return kw_meta_state_table(kw_raft_node_state(maint->options->raft_node), KW_META_NODE_CONFIG);
}

/* Sets `key` to that of the node's record, and looks it up. */
static bool find_progress(const struct kw_maintenance *maint, const char *id, char *key, struct kw_ptable_item *item) {
    int len = snprintf(key, PROGRESS_KEY_SIZE, KW_NODE_PROGRESS_PREFIX "%s", id);
    return kw_ptable_get(stored_settings(maint), key, (size_t)len, item);
}

/* Appends what follows the run ID in the node's record. Returns false if there is no record for its current process. */
static bool read_progress(const struct kw_maintenance *maint, const struct kw_probe *probe, struct kw_str *out) {
    char key[PROGRESS_KEY_SIZE];
    struct kw_ptable_item item;
    size_t run_id_len = strlen(probe->info.run_id);
    if (run_id_len == 0 || !find_progress(maint, probe->id, key, &item)) return false;
    if (item.value_len <= run_id_len || memcmp(item.value, probe->info.run_id, run_id_len) != 0) return false;
    kw_str_append(out, (const char *)item.value + run_id_len, item.value_len - run_id_len);
    return true;
}

static void add_due(struct process_state *process, uint64_t version, bool sent) {
    process->due = kw_realloc(process->due, (process->due_count + 1) * sizeof(*process->due));
    process->due[process->due_count++] = (struct due_setting){.version = version, .sent = sent};
}

static void load_progress(struct node *node, const struct kw_probe *probe) {
    struct process_state *process = &node->process;
    struct kw_str text = {0};
    char *rest;
    if (!read_progress(node->maint, probe, &text)) return;
    process->configured = strtoull(text.data, &rest, 10) != 0;
    process->stored_version = kw_ptable_newest(stored_settings(node->maint));
    for (uint64_t version; (version = strtoull(rest, &rest, 10)) != 0;) add_due(process, version, false);
    kw_str_deinit(&text);
}

/* Writes the record if it is out of date. A write that fails is repeated later. */
static void save_progress(struct node *node) {
    const struct process_state *process = &node->process;
    char key[PROGRESS_KEY_SIZE];
    struct kw_str value = {0};
    struct kw_ptable_item item;
    bool attempted = process->stored_applied || process->stored_version > 0;
    if (!attempted || node->finish || kw_clock_ms() < node->save_retry_ms) return;
    kw_str_printf(&value, "%s %d", process->run_id, process->configured);
    for (size_t i = 0; i < process->due_count; i++) {
        kw_str_printf(&value, " %llu", (unsigned long long)process->due[i].version);
    }
    if (!find_progress(node->maint, node->id, key, &item) ||
        !kw_arg_same((struct kw_arg){item.value, item.value_len}, (struct kw_arg){value.data, value.len})) {
        struct kw_record record = kw_record_set(KW_META_NODE_CONFIG, key, value.data, value.len, KW_EXPECT_ANY);
        node->save_retry_ms = kw_clock_ms() + SAVE_RETRY_MS;
        (void)kw_raft_node_submit(node->maint->options->raft_node, &record, NULL, NULL);
    }
    kw_str_deinit(&value);
}

/* Deletes the records of nodes that have left the map. */
static void sweep_progress(struct kw_maintenance *maint) {
    const size_t prefix_len = strlen(KW_NODE_PROGRESS_PREFIX);
    struct kw_ptable_item item;
    if (kw_clock_ms() < maint->sweep_ms) return;
    maint->sweep_ms = kw_clock_ms() + SAVE_RETRY_MS;
    for (uint64_t cursor = 0; kw_ptable_next(stored_settings(maint), &cursor, &item);) {
        struct kw_arg key = {item.key, item.key_len};
        if (!kw_node_config_is_progress_key(key.data, key.len)) continue;
        if (kw_table_find(&maint->nodes, key.data + prefix_len, key.len - prefix_len)) continue;
        struct kw_record record = kw_record_write(KW_META_NODE_CONFIG, key, NULL, item.version);
        (void)kw_raft_node_submit(maint->options->raft_node, &record, NULL, NULL);
    }
}

static void on_state_current(void *ctx, int code, const struct kw_record_result *result KW_UNUSED) {
    struct kw_maintenance *maint = ctx;
    if (maint->freed) {
        kw_free(maint);
        return;
    }
    maint->state = !code && next_node(maint, NULL) ? STATE_CURRENT : STATE_STALE;
    if (maint->state == STATE_CURRENT) kw_maintenance_tick(maint);
}

/* A new leader may not have applied the latest progress records yet. Returns true once it has. */
static bool await_state(struct kw_maintenance *maint) {
    if (maint->state == STATE_STALE && next_node(maint, NULL) &&
        kw_raft_node_read(maint->options->raft_node, on_state_current, maint) == 0) {
        maint->state = STATE_AWAITED;
    }
    return maint->state == STATE_CURRENT;
}

bool kw_maintenance_may_manage(const struct kw_maintenance *maint, const char *id) {
    const struct node *node = find_node(maint, id);
    return !maint->released && (!node || kw_clock_ms() >= node->hold_until_ms);
}

bool kw_maintenance_has_configured(const struct kw_maintenance *maint, const struct kw_probe *probe) {
    const struct node *node = find_node(maint, probe->id);
    struct kw_str text = {0};
    if (node && strcmp(node->process.run_id, probe->info.run_id) == 0) return node->process.configured;
    bool configured = read_progress(maint, probe, &text) && strtoull(text.data, NULL, 10) != 0;
    kw_str_deinit(&text);
    return configured;
}

/* ---- steps */

static void begin_step(struct node *node, void (*finish)(struct node *node)) {
    KW_ASSERT(!node->finish);
    node->finish = finish;
    node->pending = 1; /* until the caller has sent its commands and calls complete_command() */
    node->interrupted = false;
    node->error[0] = '\0';
}

static void complete_command(struct node *node) {
    if (--node->pending > 0) return;
    void (*finish)(struct node *) = node->finish;
    node->finish = NULL;
    if (!node->closing) finish(node);
}

static void send_command(struct node *node, kw_control_link_reply_fn *on_reply, int argc, const char **argv,
                         const size_t *lens) {
    if (kw_control_link_command(node->link, on_reply, node, argc, argv, lens) == 0) {
        node->pending++;
    } else {
        node->interrupted = true;
    }
}

/* Records a failure in the running step. Returns true if the command succeeded. */
static bool check_reply(struct node *node, const redisReply *reply) {
    if (reply && reply->type != REDIS_REPLY_ERROR) return true;
    if (kw_redis_is_error(reply, "NOAUTH ")) node->reconnect = true; /* the password may have been corrected */
    if (!reply || kw_redis_is_error(reply, "BUSY ") || kw_redis_is_error(reply, "LOADING ")) {
        node->interrupted = true;
    } else if (!node->error[0]) {
        snprintf(node->error, sizeof(node->error), "%.*s", (int)kw_secret_error_len(reply->str, reply->len),
                 reply->str);
    }
    return false;
}

/* Handles the end of a command. If the step ends with it, the next one starts. */
static void after_reply(struct node *node) {
    complete_command(node);
    if (node->closing || node->finish) return;
    advance(node);
    check_release(node->maint);
}

static void on_plain_reply(void *ctx, const redisReply *reply) {
    (void)check_reply(ctx, reply);
    after_reply(ctx);
}

/* Updates the problem and the retry time from the step that has ended. Returns true if the step succeeded. */
static bool record_outcome(struct node *node, enum kw_node_problem kind, uint64_t *retry_ms) {
    bool failed = node->error[0] != '\0';
    if (failed || !node->interrupted) set_problem(node, kind, failed ? node->error : NULL);
    if (!failed && !node->interrupted) return true;
    *retry_ms = kw_clock_ms() + (failed ? ERROR_RETRY_MS : BUSY_RETRY_MS);
    return false;
}

/* ---- managed settings */

static void finish_mode_change(struct node *node) {
    struct process_state *process = &node->process;
    bool restoring = node->target_mode == MODE_RESTORED;
    /* With 'failover no', the service does not need CONFIG on a node that it has never changed. */
    if (restoring && process->mode == MODE_UNKNOWN && !process->rewrite_pending && !*node->maint->options->enabled)
        node->error[0] = '\0';
    if (record_outcome(node, KW_PROBLEM_MANAGED_SETTINGS, &process->mode_retry_ms)) {
        process->mode = node->target_mode;
        process->configured = !restoring;
        process->mode_check_ms = kw_clock_ms() + MODE_CHECK_MS;
        process->rewrite_pending = false;
    }
    if (restoring && (node->error[0] || !node->interrupted)) node->release_pending = false;
}

static void on_rewritten(void *ctx, const redisReply *reply) {
    struct node *node = ctx;
    if (!check_reply(node, reply) && reply && node->error[0]) {
        snprintf(node->error, sizeof(node->error), "CONFIG REWRITE failed: %.200s", reply->str);
    }
    after_reply(node);
}

static void rewrite_if_pending(struct node *node) {
    const char *argv[] = {"CONFIG", "REWRITE"};
    if (node->process.rewrite_pending) send_command(node, on_rewritten, KW_ARRAY_LEN(argv), argv, NULL);
}

static void on_mode_set(void *ctx, const redisReply *reply) {
    if (check_reply(ctx, reply)) rewrite_if_pending(ctx);
    after_reply(ctx);
}

static void change_mode(struct node *node, const redisReply *config) {
    struct kw_node_config_plan plan;
    if (node->target_mode == MODE_MANAGED) {
        kw_node_config_plan_manage(&plan, node->info.data, config);
        node->process.rewrite_pending = false;
        /* `keyway-cli node remove` restores a node, and deletes its marker, before the node leaves the map. */
        if (node->process.mode == MODE_MANAGED && plan.marker.len) plan.argc = 0;
    } else {
        kw_node_config_plan_restore(&plan, node->info.data, config);
        if (plan.argc > 0 && plan.file_affected) node->process.rewrite_pending = true;
    }
    if (plan.argc > 0) {
        node->process.mode = MODE_UNKNOWN;
        node->process.configured = false;
        send_command(node, on_mode_set, plan.argc, plan.argv, NULL);
    } else {
        rewrite_if_pending(node);
    }
    kw_node_config_plan_deinit(&plan);
}

static void on_config(void *ctx, const redisReply *reply) {
    struct node *node = ctx;
    if (check_reply(node, reply) && node->info.len) change_mode(node, reply);
    kw_str_deinit(&node->info);
    after_reply(node);
}

static void on_info(void *ctx, const redisReply *reply) {
    struct node *node = ctx;
    kw_str_clear(&node->info);
    if (check_reply(node, reply) && reply->str) kw_str_append(&node->info, reply->str, reply->len);
    after_reply(node);
}

static void begin_mode_change(struct node *node, enum mode mode) {
    const char *info[] = {"INFO", "server", "commandstats"}, *query[KW_NODE_CONFIG_QUERY_ARGS];
    const char *lease_off[] = {KW_LEASE_COMMAND, "OFF"};
    kw_node_config_query(query);
    begin_step(node, finish_mode_change);
    node->target_mode = mode;
    if (mode == MODE_RESTORED && running_probe(node)->info.has_module)
        send_command(node, on_plain_reply, KW_ARRAY_LEN(lease_off), lease_off, NULL);
    send_command(node, on_info, KW_ARRAY_LEN(info), info, NULL);
    send_command(node, on_config, KW_ARRAY_LEN(query), query, NULL);
    complete_command(node);
}

/* ---- stored settings */

static void finish_stored(struct node *node) {
    struct process_state *process = &node->process;
    process->stored_applied = record_outcome(node, KW_PROBLEM_STORED_SETTINGS, &process->stored_retry_ms);
}

/* Replies arrive in order, so this one is for the first setting that is still outstanding. */
static void on_stored_reply(void *ctx, const redisReply *reply) {
    struct node *node = ctx;
    struct process_state *process = &node->process;
    bool accepted = check_reply(node, reply);
    for (size_t i = 0; i < process->due_count; i++) {
        if (!process->due[i].sent) continue;
        process->due[i].sent = false;
        if (accepted)
            memmove(&process->due[i], &process->due[i + 1], (--process->due_count - i) * sizeof(*process->due));
        break;
    }
    after_reply(node);
}

/*
 * A primary that restarts without 'appendonly' has not loaded its AOF. Enabling it would overwrite that file, which may
 * be the only copy of the data. So this setting waits until the node is a replica that has its primary's data.
 */
static bool may_enable_aof(const struct kw_probe *probe) {
    return kw_node_info_is_replica(&probe->info) && strcmp(probe->info.link, "up") == 0;
}

static bool is_due(const struct process_state *process, const struct kw_ptable_item *item) {
    bool due = item->version > process->stored_version;
    for (size_t i = 0; !due && i < process->due_count; i++) due = process->due[i].version == item->version;
    return due && kw_node_config_is_storable(&(struct kw_arg){item->key, item->key_len});
}

static void apply_stored_setting(struct node *node, const struct kw_probe *probe, const struct kw_ptable_item *item) {
    const char *argv[] = {"CONFIG", "SET", item->key, item->value_len ? item->value : ""};
    const size_t lens[] = {strlen(argv[0]), strlen(argv[1]), item->key_len, item->value_len};
    unsigned pending = node->pending;
    if (kw_arg_is(&(struct kw_arg){item->key, item->key_len}, "appendonly") && !may_enable_aof(probe)) {
        node->process.aof_deferred = true;
    } else {
        send_command(node, on_stored_reply, KW_ARRAY_LEN(argv), argv, lens);
    }
    add_due(&node->process, item->version, node->pending > pending);
}

/* Rebuilds the list of due settings, which drops those that were changed or deleted in the meantime. */
static void begin_stored(struct node *node, const struct kw_probe *probe) {
    const struct kw_ptable *table = stored_settings(node->maint);
    struct process_state *process = &node->process, before = *process;
    struct kw_ptable_item item;
    begin_step(node, finish_stored);
    process->due = NULL;
    process->due_count = 0;
    process->aof_deferred = false;
    process->stored_version = kw_ptable_newest(table);
    for (uint64_t cursor = 0; kw_ptable_next(table, &cursor, &item);) {
        if (is_due(&before, &item)) apply_stored_setting(node, probe, &item);
    }
    kw_free(before.due);
    complete_command(node);
}

/* The proxy applies a change to the running nodes itself. Repeating it here could undo the client's next change. */
static bool needs_stored(const struct node *node, const struct kw_probe *probe, uint64_t now_ms) {
    const struct process_state *process = &node->process;
    if (now_ms < process->stored_retry_ms) return false;
    if (!process->stored_applied || (process->aof_deferred && may_enable_aof(probe))) return true;
    return now_ms < node->catch_up_until_ms && kw_ptable_newest(stored_settings(node->maint)) > process->stored_version;
}

/* ---- probe */

/* One failure can be a race with a change of roles or slots, so only the second one counts. */
static void record_probe(struct node *node, enum kw_node_problem kind, unsigned *failures, const char *error) {
    *failures = error[0] ? *failures + 1 : 0;
    if (*failures == 1) {
        node->process.probe_due_ms = kw_clock_ms() + PROBE_RETRY_MS;
    } else {
        set_problem(node, kind, error[0] ? error : NULL);
    }
}

static void finish_probe(struct node *node) {
    struct process_state *process = &node->process;
    process->probe_due_ms = kw_clock_ms() + PROBE_INTERVAL_MS;
    if (!node->interrupted && !kw_script_probe_is_inconclusive(node->error))
        record_probe(node, KW_PROBLEM_SCRIPTS, &process->script_failures, node->error);
    if (!node->interrupted || node->write_error[0])
        record_probe(node, KW_PROBLEM_WRITES, &process->write_failures, node->write_error);
    if (node->problems[KW_PROBLEM_WRITES].len) process->probe_due_ms = kw_clock_ms() + PROBE_RECOVERY_MS;
}

static void on_write_probed(void *ctx, const redisReply *reply) {
    struct node *node = ctx;
    if (reply && reply->type == REDIS_REPLY_ERROR && kw_write_probe_explain(reply->str)) {
        snprintf(node->write_error, sizeof(node->write_error), "%s", reply->str);
    } else if (!reply && kw_clock_ms() - node->probe_sent_ms >= COMMAND_TIMEOUT_MS / 2) {
        snprintf(node->write_error, sizeof(node->write_error), KW_WRITE_PROBE_TIMEOUT);
    }
    after_reply(node);
}

/* An error means that no proxy has created the user yet, or that the access check reports ACL DRYRUN as denied. */
static void on_user_probed(void *ctx, const redisReply *reply) {
    struct node *node = ctx;
    if (reply && reply->type == REDIS_REPLY_STRING && !node->write_error[0]) {
        snprintf(node->write_error, sizeof(node->write_error), KW_USER_PROBE_DENIED "%.90s", node->probed_user,
                 reply->str);
    }
    after_reply(node);
}

/* Selects the next user in alphabetical order, in case the proxies differ. A user that is denied stays selected. */
static void select_user(struct node *node) {
    const struct kw_meta_state *state = kw_raft_node_state(node->maint->options->raft_node);
    char user[sizeof(node->probed_user)], first[sizeof(user)] = "", next[sizeof(user)] = "";
    struct kw_ptable_item proxy;
    for (uint64_t cursor = 0; kw_ptable_next(kw_meta_state_table(state, KW_META_PROXIES), &cursor, &proxy);) {
        struct kw_arg name = kw_proxy_record_item(&proxy, "user");
        if (name.len == 0) continue;
        snprintf(user, sizeof(user), "%.*s", (int)name.len, name.data);
        int order = strcmp(user, node->probed_user);
        if (order == 0 && node->process.write_failures > 0) return;
        if (!first[0] || strcmp(user, first) < 0) memcpy(first, user, sizeof(user));
        if (order > 0 && (!next[0] || strcmp(user, next) < 0)) memcpy(next, user, sizeof(user));
    }
    memcpy(node->probed_user, next[0] ? next : first, sizeof(user));
}

static void begin_probe(struct node *node) {
    struct kw_script_probe probe;
    select_user(node);
    kw_script_probe_init(&probe, (unsigned)node->slot, node->probed_user);
    begin_step(node, finish_probe);
    snprintf(node->write_error, sizeof(node->write_error), "%s",
             running_probe(node)->info.lease_unsaved ? KW_WRITE_PROBE_UNSAVED : "");
    node->probe_sent_ms = kw_clock_ms();
    send_command(node, on_write_probed, KW_WRITE_PROBE_ARGS, probe.write_argv, NULL);
    if (node->probed_user[0]) send_command(node, on_user_probed, KW_USER_PROBE_ARGS, probe.user_argv, NULL);
    send_command(node, on_plain_reply, KW_SCRIPT_PROBE_ARGS, probe.argv, NULL);
    complete_command(node);
}

/* ---- choosing the next step */

static void advance(struct node *node) {
    const struct kw_maintenance *maint = node->maint;
    const struct kw_probe *probe = running_probe(node);
    if (!probe || node->finish || node->reconnect || !node->link || !kw_control_link_is_up(node->link)) return;
    uint64_t now_ms = kw_clock_ms();
    bool releasing = !kw_maintenance_may_manage(maint, node->id);
    kw_failover_share_spread(maint->failover, probe, releasing, &node->process.spread_version);
    enum kw_failover_mode wanted = releasing ? KW_FAILOVER_BY_REDIS : kw_failover_wanted_mode(maint->failover, probe);
    enum mode mode = wanted == KW_FAILOVER_BY_KEYWAY ? MODE_MANAGED : MODE_RESTORED;
    /* Anyone with CONFIG SET can undo a managed setting, even through a proxy. */
    bool recheck = mode == MODE_MANAGED && now_ms >= node->process.mode_check_ms;
    bool change = wanted != KW_FAILOVER_UNDECIDED && (node->process.mode != mode || node->release_pending || recheck);
    if (change && now_ms >= node->process.mode_retry_ms) {
        begin_mode_change(node, mode);
    } else if (needs_stored(node, probe, now_ms)) {
        begin_stored(node, probe);
    } else if (node->slot >= 0 && now_ms >= node->process.probe_due_ms) {
        begin_probe(node);
    }
}

static void on_link_up(void *ctx) {
    advance(ctx);
}

static void disconnect(struct node *node) {
    node->closing = true;
    if (node->link) kw_control_link_close(node->link, NULL, NULL);
    node->link = NULL;
    node->closing = node->reconnect = false;
}

static void connect_to(struct node *node, const struct kw_probe *probe) {
    struct kw_control_link_options options = {
        .host = probe->host,
        .port = probe->port,
        .auth = node->maint->options->auth,
        .command_timeout_ms = COMMAND_TIMEOUT_MS,
        .any_reply = true, /* a node that is loading its data already accepts CONFIG */
        .on_up = on_link_up,
        .ctx = node,
    };
    disconnect(node);
    node->link = kw_control_link_new(node->maint->loop, &options);
}

static void on_new_process(struct node *node, const struct kw_probe *probe) {
    if (node->process.run_id[0]) node->catch_up_until_ms = kw_clock_ms() + CATCH_UP_MS;
    kw_free(node->process.due);
    set_problem(node, KW_PROBLEM_WRITES, NULL);
    node->process = (struct process_state){.probe_due_ms = kw_clock_ms() + PROBE_INTERVAL_MS};
    memcpy(node->process.run_id, probe->info.run_id, sizeof(node->process.run_id));
    load_progress(node, probe);
    node->reconnect = true; /* without waiting for the old connection's backoff */
}

void kw_maintenance_tick(struct kw_maintenance *maint) {
    bool current = await_state(maint);
    for (struct node *node = next_node(maint, NULL); node && current; node = next_node(maint, node)) {
        const struct kw_probe *probe = running_probe(node);
        if (!probe) continue;
        if (strcmp(node->process.run_id, probe->info.run_id) != 0) on_new_process(node, probe);
        if (node->reconnect || !node->link) connect_to(node, probe);
        save_progress(node);
        advance(node);
    }
    if (current) sweep_progress(maint);
    check_release(maint);
}

/* ---- release */

static void end_release(struct kw_maintenance *maint, const struct kw_str *failures) {
    kw_maintenance_released_fn *released = maint->released;
    maint->released = NULL;
    for (struct node *node = next_node(maint, NULL); node; node = next_node(maint, node)) {
        node->release_pending = false;
        node->hold_until_ms = kw_clock_ms() + RELEASE_HOLD_MS;
    }
    if (released) released(maint->released_ctx, failures);
}

static void list_unrestored(const struct kw_maintenance *maint, struct kw_str *out) {
    struct kw_str items = {0}, text = {0};
    size_t count = 0;
    for (const struct node *node = next_node(maint, NULL); node; node = next_node(maint, node)) {
        const struct kw_str *problem = &node->problems[KW_PROBLEM_MANAGED_SETTINGS];
        if (!node->release_pending && !problem->len) continue;
        kw_str_clear(&text);
        kw_str_printf(&text, "%s (%s)", node->address,
                      node->release_pending ? "the leader cannot connect or authenticate" : problem->data);
        kw_log(KW_LOG_WARNING,
               "maintenance: Cannot restore the settings of Redis node %s. Its automatic failover may stay disabled. "
               "Run `keyway-cli detach --nodes HOST:PORT`.",
               text.data);
        kw_str_resp_text(&items, text.data);
        count++;
    }
    kw_str_resp_array(out, count);
    if (count > 0) kw_str_append(out, items.data, items.len);
    kw_str_deinit(&items);
    kw_str_deinit(&text);
}

static void check_release(struct kw_maintenance *maint) {
    struct kw_str failures = {0};
    if (!maint->released) return;
    for (const struct node *node = next_node(maint, NULL); node; node = next_node(maint, node)) {
        bool awaited = node->release_pending && (maint->release_waits || running_probe(node));
        if (awaited && kw_clock_ms() < maint->release_deadline_ms) return;
    }
    list_unrestored(maint, &failures);
    end_release(maint, &failures);
    kw_str_deinit(&failures);
}

void kw_maintenance_release(struct kw_maintenance *maint, bool wait_for_all, kw_maintenance_released_fn *done,
                            void *ctx) {
    if (!maint || maint->released) {
        done(ctx, NULL);
        return;
    }
    maint->released = done;
    maint->released_ctx = ctx;
    maint->release_waits = wait_for_all;
    maint->release_deadline_ms = kw_clock_ms() + RELEASE_TIMEOUT_MS;
    for (struct node *node = next_node(maint, NULL); node; node = next_node(maint, node)) {
        node->release_pending = true;
        node->process.mode_retry_ms = 0;
    }
    kw_maintenance_tick(maint);
}

/* ---- the set of nodes */

static void remove_node(struct node *node) {
    kw_table_remove(&node->maint->nodes, &node->entry);
    disconnect(node);
    for (size_t i = 0; i < KW_PROBLEM_KINDS; i++) kw_str_deinit(&node->problems[i]);
    kw_str_deinit(&node->info);
    kw_free(node->process.due);
    kw_free(node);
}

static struct node *sync_node(struct kw_maintenance *maint, const struct kw_map_node *entry, bool joined) {
    struct node *node = find_node(maint, entry->id);
    char address[sizeof(node->address)];
    if (!node) {
        node = kw_calloc(1, sizeof(*node));
        node->maint = maint;
        node->catch_up_until_ms = joined ? kw_clock_ms() + CATCH_UP_MS : 0;
        node->release_pending = maint->released != NULL;
        snprintf(node->id, sizeof(node->id), "%s", entry->id);
        kw_table_add(&maint->nodes, &node->entry, node->id, strlen(node->id));
    }
    snprintf(address, sizeof(address), "%s:%u", entry->host, entry->port);
    if (strcmp(address, node->address) != 0) node->reconnect = true;
    memcpy(node->address, address, sizeof(address));
    node->in_map = true;
    node->slot = -1;
    return node;
}

static void sync_nodes(struct kw_maintenance *maint, const struct kw_map *map) {
    bool joined = next_node(maint, NULL) != NULL;
    struct node **nodes = (struct node **)kw_calloc(map->node_count + 1, sizeof(struct node *));
    for (unsigned i = 0; i < map->node_count; i++) nodes[i] = sync_node(maint, &map->nodes[i], joined);
    for (int slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (map->owner[slot] >= 0) nodes[map->owner[slot]]->slot = slot;
    }
    for (unsigned i = 0; i < map->node_count; i++) {
        if (nodes[i]->slot >= 0) continue;
        set_problem(nodes[i], KW_PROBLEM_SCRIPTS, NULL);
        set_problem(nodes[i], KW_PROBLEM_WRITES, NULL);
    }
    kw_free((void *)nodes);
}

void kw_maintenance_set_map(struct kw_maintenance *maint, const struct kw_map *map) {
    struct node *next;
    for (struct node *node = next_node(maint, NULL); node; node = next_node(maint, node)) node->in_map = false;
    if (!map && maint->state == STATE_CURRENT) maint->state = STATE_STALE;
    if (map && !map->standalone) sync_nodes(maint, map);
    for (struct node *node = next_node(maint, NULL); node; node = next) {
        next = next_node(maint, node);
        if (!node->in_map) remove_node(node);
    }
    if (!next_node(maint, NULL)) end_release(maint, NULL);
}

struct kw_maintenance *kw_maintenance_new(uv_loop_t *loop, const struct kw_failover *failover,
                                          const struct kw_failover_options *options) {
    struct kw_maintenance *maint = kw_calloc(1, sizeof(*maint));
    maint->loop = loop;
    maint->failover = failover;
    maint->options = options;
    return maint;
}

void kw_maintenance_free(struct kw_maintenance *maint) {
    kw_maintenance_set_map(maint, NULL);
    kw_table_deinit(&maint->nodes);
    maint->freed = true;
    if (maint->state != STATE_AWAITED) kw_free(maint);
}
