/*
 * See tend.h. A node runs one step at a time, and advance() selects the next one:
 *
 *   managed settings: INFO and CONFIG GET, then CONFIG SET, then CONFIG REWRITE if the file needs to be restored
 *   stored settings:  one CONFIG SET per setting, so that a rejected setting does not block the others
 *   script probe:     one EVAL
 *
 * Nothing here is replicated. Every step is idempotent, and a new leader repeats it.
 */
#include "raft/leader/tend.h"

#include <hiredis/hiredis.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/log.h"
#include "base/secret.h"
#include "base/table.h"
#include "cluster/topology/node_config.h"
#include "lua/script_probe.h"
#include "raft/store/replica.h"

enum {
    COMMAND_TIMEOUT_MS = 2000,
    BUSY_RETRY_MS = 200,
    ERROR_RETRY_MS = 2000,
    MODE_CHECK_MS = 5000,
    PROBE_INTERVAL_MS = 5000,
    PROBE_RETRY_MS = 1000,
    RELEASE_TIMEOUT_MS = 3000,
    RELEASE_HOLD_MS = 5000,
    CATCH_UP_MS = 10000, /* for this long, a proxy's CONFIG SET may miss a node that has restarted or joined */
    ERROR_SIZE = 256,
};

enum mode { MODE_UNKNOWN, MODE_MANAGED, MODE_RESTORED };

/* What is known about one server process. A restart resets it. */
struct process_state {
    char run_id[KW_RUN_ID_LEN + 1];
    enum mode mode;
    bool rewrite_pending;
    bool stored_applied;
    bool aof_deferred;       /* see apply_stored_setting() */
    uint64_t stored_version; /* of the newest stored setting that was applied */
    uint64_t mode_retry_ms, mode_check_ms, stored_retry_ms, probe_due_ms;
    unsigned probe_failures; /* consecutive */
};

struct node {
    struct kw_table_node entry; /* by ID */
    struct kw_tender *tender;
    char id[KW_TOPO_ID_LEN + 1];
    char address[KW_TOPO_HOST_MAX + 16];
    int slot;                     /* one that it owns; -1: none */
    struct kw_control_link *link; /* own; NULL: none */
    bool in_map, reconnect, closing;
    bool release_pending;
    uint64_t catch_up_until_ms;
    struct process_state process;
    struct kw_str problems[KW_PROBLEM_KINDS]; /* own; the node's errors, empty if there is none */

    /* The running step. */
    void (*finish)(struct node *node); /* NULL: idle */
    unsigned pending;                  /* replies */
    bool interrupted;                  /* the connection failed or the node was busy */
    char error[ERROR_SIZE];            /* the first error reply */
    enum mode target_mode;
    uint64_t target_version;
    bool aof_sent;      /* the step includes a deferred 'appendonly' */
    struct kw_str info; /* own */
};

struct kw_tender {
    uv_loop_t *loop;
    const struct kw_failover *failover;
    const struct kw_failover_options *options;
    struct kw_table nodes;
    kw_tender_released_fn *released; /* NULL: no release is running */
    void *released_ctx;
    uint64_t release_deadline_ms, hold_until_ms;
};

static void advance(struct node *node);
static void check_release(struct kw_tender *tender);

static struct node *next_node(const struct kw_tender *tender, const struct node *node) {
    struct kw_table_node *entry = kw_table_next(&tender->nodes, node ? &node->entry : NULL);
    return entry ? KW_CONTAINER_OF(entry, struct node, entry) : NULL;
}

static struct node *find_node(const struct kw_tender *tender, const char *id) {
    struct kw_table_node *entry = kw_table_find(&tender->nodes, id, strlen(id));
    return entry ? KW_CONTAINER_OF(entry, struct node, entry) : NULL;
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
    [KW_PROBLEM_REJOIN] = {"cannot rejoin its shard as a replica",
                           "The shard has one less replica. Fix the error, or run `FLUSHALL` and `CLUSTER REPLICATE` "
                           "on the node."},
};

static void set_problem(struct node *node, enum kw_node_problem kind, const char *error) {
    struct kw_str *problem = &node->problems[kind];
    if (error && !problem->len) {
        kw_log(KW_LOG_WARNING, "maintenance: Redis node %s %s (%s). %s", node->address, problem_texts[kind].what, error,
               problem_texts[kind].remedy);
    } else if (!error && problem->len) {
        kw_log(KW_LOG_NOTICE, "maintenance: Resolved: Redis node %s %s.", node->address, problem_texts[kind].what);
    }
    kw_str_clear(problem);
    if (error) kw_str_printf(problem, "%.*s", ERROR_SIZE, error);
}

void kw_tender_report(struct kw_tender *tender, const char *id, enum kw_node_problem kind, const char *error) {
    struct node *node = find_node(tender, id);
    if (node) set_problem(node, kind, error);
}

unsigned kw_tender_problem(const struct kw_tender *tender, enum kw_node_problem kind, struct kw_str *message) {
    const struct node *first = NULL;
    unsigned count = 0;
    for (const struct node *node = tender ? next_node(tender, NULL) : NULL; node; node = next_node(tender, node)) {
        if (node->problems[kind].len && count++ == 0) first = node;
    }
    if (!first || !message) return count;
    kw_str_printf(message, "Redis node %s %s (%s). %s", first->address, problem_texts[kind].what,
                  first->problems[kind].data, problem_texts[kind].remedy);
    if (count > 1) kw_str_printf(message, " %u nodes have this problem.", count);
    return count;
}

bool kw_tender_has_problem(const struct kw_tender *tender, const char *id, enum kw_node_problem kind) {
    const struct node *node = find_node(tender, id);
    return node && node->problems[kind].len > 0;
}

bool kw_tender_has_configured(const struct kw_tender *tender, const struct kw_probe *probe) {
    const struct node *node = find_node(tender, probe->id);
    return node && node->process.mode == MODE_MANAGED && strcmp(node->process.run_id, probe->info.run_id) == 0;
}

/* ---- steps */

static void begin_step(struct node *node, void (*finish)(struct node *node)) {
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

static bool has_code(const redisReply *error, const char *code) {
    return strncmp(error->str, code, strlen(code)) == 0;
}

/* Records a failure in the running step. Returns true if the command succeeded. */
static bool check_reply(struct node *node, const redisReply *reply) {
    if (reply && reply->type != REDIS_REPLY_ERROR) return true;
    if (reply && has_code(reply, "NOAUTH ")) node->reconnect = true; /* the password may have been corrected */
    if (!reply || has_code(reply, "BUSY ") || has_code(reply, "LOADING ")) {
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
    check_release(node->tender);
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
    if (restoring && process->mode == MODE_UNKNOWN && !process->rewrite_pending && !*node->tender->options->enabled)
        node->error[0] = '\0';
    if (record_outcome(node, KW_PROBLEM_MANAGED_SETTINGS, &process->mode_retry_ms)) {
        process->mode = node->target_mode;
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
    kw_node_config_query(query);
    begin_step(node, finish_mode_change);
    node->target_mode = mode;
    send_command(node, on_info, KW_ARRAY_LEN(info), info, NULL);
    send_command(node, on_config, KW_ARRAY_LEN(query), query, NULL);
    complete_command(node);
}

/* ---- stored settings */

static const struct kw_ptable *stored_settings(const struct node *node) {
    return kw_meta_state_table(kw_replica_state(node->tender->options->replica), KW_META_NODE_CONFIG);
}

static void finish_stored(struct node *node) {
    struct process_state *process = &node->process;
    process->stored_applied = record_outcome(node, KW_PROBLEM_STORED_SETTINGS, &process->stored_retry_ms);
    if (!process->stored_applied) return;
    process->stored_version = node->target_version;
    if (node->aof_sent) process->aof_deferred = false;
}

/*
 * A primary that restarts without 'appendonly' has not loaded its AOF. Enabling it would overwrite that file, which may
 * be the only copy of the data. So this setting waits until the node is a replica that has its primary's data.
 */
static bool may_enable_aof(const struct kw_probe *probe) {
    return kw_node_info_is_replica(&probe->info) && strcmp(probe->info.link, "up") == 0;
}

static void apply_stored_setting(struct node *node, const struct kw_probe *probe, const struct kw_ptable_item *item) {
    const struct kw_arg name = {item->key, item->key_len};
    const char *argv[] = {"CONFIG", "SET", item->key, item->value_len ? item->value : ""};
    const size_t lens[] = {strlen(argv[0]), strlen(argv[1]), item->key_len, item->value_len};
    bool is_aof = kw_arg_is(&name, "appendonly");
    bool due = item->version > node->process.stored_version || (is_aof && node->process.aof_deferred);
    if (!due || !kw_node_config_is_storable(&name)) return;
    if (is_aof && !may_enable_aof(probe)) {
        node->process.aof_deferred = true;
    } else {
        send_command(node, on_plain_reply, KW_ARRAY_LEN(argv), argv, lens);
    }
}

static void begin_stored(struct node *node, const struct kw_probe *probe) {
    struct kw_ptable_item item;
    begin_step(node, finish_stored);
    node->target_version = kw_ptable_newest(stored_settings(node));
    for (uint64_t cursor = 0; kw_ptable_next(stored_settings(node), &cursor, &item);) {
        apply_stored_setting(node, probe, &item);
    }
    node->aof_sent = may_enable_aof(probe);
    complete_command(node);
}

/* The proxy applies a change to the running nodes itself. Repeating it here could undo the client's next change. */
static bool needs_stored(const struct node *node, const struct kw_probe *probe, uint64_t now_ms) {
    const struct process_state *process = &node->process;
    if (now_ms < process->stored_retry_ms) return false;
    if (!process->stored_applied || (process->aof_deferred && may_enable_aof(probe))) return true;
    return now_ms < node->catch_up_until_ms && kw_ptable_newest(stored_settings(node)) > process->stored_version;
}

/* ---- script probe */

/* One failure can be a race with a change of roles or slots, so only the second one counts. */
static void finish_probe(struct node *node) {
    struct process_state *process = &node->process;
    process->probe_due_ms = kw_clock_ms() + PROBE_INTERVAL_MS;
    if (node->interrupted || kw_script_probe_is_inconclusive(node->error)) return;
    process->probe_failures = node->error[0] ? process->probe_failures + 1 : 0;
    if (process->probe_failures == 1) {
        process->probe_due_ms = kw_clock_ms() + PROBE_RETRY_MS;
    } else {
        set_problem(node, KW_PROBLEM_SCRIPTS, node->error[0] ? node->error : NULL);
    }
}

static void begin_probe(struct node *node) {
    struct kw_script_probe probe;
    kw_script_probe_init(&probe, (unsigned)node->slot);
    begin_step(node, finish_probe);
    send_command(node, on_plain_reply, KW_SCRIPT_PROBE_ARGS, probe.argv, NULL);
    complete_command(node);
}

/* ---- choosing the next step */

/* Returns NULL if the node is not known to be running. */
static const struct kw_probe *running_probe(const struct node *node) {
    const struct kw_probe *probe = kw_failover_probe(node->tender->failover, node->id);
    return probe && probe->info_ms ? probe : NULL;
}

static void advance(struct node *node) {
    const struct kw_tender *tender = node->tender;
    const struct kw_probe *probe = running_probe(node);
    if (!probe || node->finish || node->reconnect || !node->link || !kw_control_link_is_up(node->link)) return;
    uint64_t now_ms = kw_clock_ms();
    bool releasing = tender->released || now_ms < tender->hold_until_ms;
    enum kw_failover_mode wanted = releasing ? KW_FAILOVER_BY_REDIS : kw_failover_wanted_mode(tender->failover, probe);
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

static void on_link_down(void *ctx KW_UNUSED, int err KW_UNUSED, const char *why KW_UNUSED, bool was_up KW_UNUSED) {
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
        .auth = node->tender->options->auth,
        .command_timeout_ms = COMMAND_TIMEOUT_MS,
        .any_reply = true, /* a node that is loading its data already accepts CONFIG */
        .on_up = on_link_up,
        .on_down = on_link_down,
        .ctx = node,
    };
    disconnect(node);
    node->link = kw_control_link_new(node->tender->loop, &options);
}

static void note_new_process(struct node *node, const struct kw_probe *probe) {
    if (node->process.run_id[0]) node->catch_up_until_ms = kw_clock_ms() + CATCH_UP_MS;
    node->process = (struct process_state){.probe_due_ms = kw_clock_ms() + PROBE_INTERVAL_MS};
    memcpy(node->process.run_id, probe->info.run_id, sizeof(node->process.run_id));
    node->reconnect = true; /* without waiting for the old connection's backoff */
}

void kw_tender_tick(struct kw_tender *tender) {
    for (struct node *node = next_node(tender, NULL); node; node = next_node(tender, node)) {
        const struct kw_probe *probe = running_probe(node);
        if (!probe) continue;
        if (strcmp(node->process.run_id, probe->info.run_id) != 0) note_new_process(node, probe);
        if (node->reconnect || !node->link) connect_to(node, probe);
        advance(node);
    }
    check_release(tender);
}

/* ---- release */

static void end_release(struct kw_tender *tender, const struct kw_str *failures) {
    kw_tender_released_fn *released = tender->released;
    tender->released = NULL;
    tender->hold_until_ms = next_node(tender, NULL) ? kw_clock_ms() + RELEASE_HOLD_MS : 0;
    for (struct node *node = next_node(tender, NULL); node; node = next_node(tender, node)) {
        node->release_pending = false;
    }
    if (released) released(tender->released_ctx, failures);
}

static void list_unrestored(const struct kw_tender *tender, struct kw_str *out) {
    struct kw_str items = {0}, text = {0};
    size_t count = 0;
    for (const struct node *node = next_node(tender, NULL); node; node = next_node(tender, node)) {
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

static void check_release(struct kw_tender *tender) {
    struct kw_str failures = {0};
    if (!tender->released) return;
    for (const struct node *node = next_node(tender, NULL); node; node = next_node(tender, node)) {
        if (node->release_pending && kw_clock_ms() < tender->release_deadline_ms) return;
    }
    list_unrestored(tender, &failures);
    end_release(tender, &failures);
    kw_str_deinit(&failures);
}

void kw_tender_release(struct kw_tender *tender, kw_tender_released_fn *done, void *ctx) {
    if (!tender || tender->released) {
        done(ctx, NULL);
        return;
    }
    tender->released = done;
    tender->released_ctx = ctx;
    tender->release_deadline_ms = kw_clock_ms() + RELEASE_TIMEOUT_MS;
    for (struct node *node = next_node(tender, NULL); node; node = next_node(tender, node)) {
        node->release_pending = true;
        node->process.mode_retry_ms = 0;
    }
    kw_tender_tick(tender);
}

/* ---- the set of nodes */

static void remove_node(struct node *node) {
    kw_table_remove(&node->tender->nodes, &node->entry);
    disconnect(node);
    for (size_t i = 0; i < KW_PROBLEM_KINDS; i++) kw_str_deinit(&node->problems[i]);
    kw_str_deinit(&node->info);
    kw_free(node);
}

static struct node *follow_node(struct kw_tender *tender, const struct kw_map_node *entry, bool joined) {
    struct node *node = find_node(tender, entry->id);
    char address[sizeof(node->address)];
    if (!node) {
        node = kw_calloc(1, sizeof(*node));
        node->tender = tender;
        node->catch_up_until_ms = joined ? kw_clock_ms() + CATCH_UP_MS : 0;
        node->release_pending = tender->released != NULL;
        snprintf(node->id, sizeof(node->id), "%s", entry->id);
        kw_table_add(&tender->nodes, &node->entry, node->id, strlen(node->id));
    }
    snprintf(address, sizeof(address), "%s:%u", entry->host, entry->port);
    if (strcmp(address, node->address) != 0) node->reconnect = true;
    memcpy(node->address, address, sizeof(address));
    node->in_map = true;
    node->slot = -1;
    return node;
}

static void follow_map(struct kw_tender *tender, const struct kw_map *map) {
    bool joined = next_node(tender, NULL) != NULL;
    struct node **nodes = (struct node **)kw_calloc(map->node_count + 1, sizeof(struct node *));
    for (unsigned i = 0; i < map->node_count; i++) nodes[i] = follow_node(tender, &map->nodes[i], joined);
    for (int slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (map->owner[slot] >= 0) nodes[map->owner[slot]]->slot = slot;
    }
    for (unsigned i = 0; i < map->node_count; i++) {
        if (nodes[i]->slot < 0) set_problem(nodes[i], KW_PROBLEM_SCRIPTS, NULL);
    }
    kw_free((void *)nodes);
}

void kw_tender_follow(struct kw_tender *tender, const struct kw_map *map) {
    struct node *next;
    for (struct node *node = next_node(tender, NULL); node; node = next_node(tender, node)) node->in_map = false;
    if (map && !map->standalone) follow_map(tender, map);
    for (struct node *node = next_node(tender, NULL); node; node = next) {
        next = next_node(tender, node);
        if (!node->in_map) remove_node(node);
    }
    if (!next_node(tender, NULL)) end_release(tender, NULL);
}

struct kw_tender *kw_tender_new(uv_loop_t *loop, const struct kw_failover *failover,
                                const struct kw_failover_options *options) {
    struct kw_tender *tender = kw_calloc(1, sizeof(*tender));
    tender->loop = loop;
    tender->failover = failover;
    tender->options = options;
    return tender;
}

void kw_tender_free(struct kw_tender *tender) {
    kw_tender_follow(tender, NULL);
    kw_table_deinit(&tender->nodes);
    kw_free(tender);
}
