/*
 * Each Redis node runs one step at a time, and advance() selects the next one:
 *
 *   failover settings: INFO and CONFIG GET, then CONFIG SET, then CONFIG REWRITE if the file needs to be restored
 *   stored settings:   one CONFIG SET per setting, so that a rejected setting does not block the others
 *   write probe:       a write that changes nothing, ACL DRYRUN for the proxies' users, and one EVAL
 *
 * Every step is idempotent.
 */
#include "meta/maintenance/maintenance.h"

#include <hiredis/hiredis.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/log.h"
#include "base/secret.h"
#include "base/table.h"
#include "cluster/nodes/server_module.h"
#include "cluster/redis_reply.h"
#include "meta/api/api.h"
#include "meta/api/list.h"
#include "meta/maintenance/internal.h"
#include "meta/state/state.h"
#include "raft/node.h"

enum {
    BUSY_RETRY_MS = 200,
    ERROR_RETRY_MS = 2000,
    RELEASE_TIMEOUT_MS = 3000,
    RELEASE_HOLD_MS = 5000,
    CATCH_UP_MS = 10000, /* for this long, a proxy's CONFIG SET may miss a node that has restarted or joined */
};

static void advance(struct kw_maintained_node *node);
static void check_release(struct kw_maintenance *maint);

struct kw_maintained_node *kw_maintenance_next_node(const struct kw_maintenance *maint,
                                                    const struct kw_maintained_node *node) {
    struct kw_table_node *entry = kw_table_next(&maint->nodes, node ? &node->entry : NULL);
    return entry ? KW_CONTAINER_OF(entry, struct kw_maintained_node, entry) : NULL;
}

struct kw_maintained_node *kw_maintenance_find_node(const struct kw_maintenance *maint, const char *id) {
    struct kw_table_node *entry = kw_table_find(&maint->nodes, id, strlen(id));
    return entry ? KW_CONTAINER_OF(entry, struct kw_maintained_node, entry) : NULL;
}

const struct kw_probe *kw_maintenance_running_probe(const struct kw_maintained_node *node) {
    struct kw_failure_detector *prober = *node->maint->options.prober;
    const struct kw_probe *probe = prober ? kw_failure_detector_find(prober, node->id) : NULL;
    return probe && probe->info_ms ? probe : NULL;
}

bool kw_maintenance_may_manage(const struct kw_maintenance *maint, const char *id) {
    const struct kw_maintained_node *node = kw_maintenance_find_node(maint, id);
    return !maint->released && (!node || kw_clock_ms() >= node->hold_until_ms);
}

/* ---- steps */

void kw_maintenance_begin_step(struct kw_maintained_node *node, void (*finish)(struct kw_maintained_node *node)) {
    KW_ASSERT(!node->finish);
    node->finish = finish;
    node->pending = 1; /* until the caller has sent its commands */
    node->interrupted = false;
    node->error[0] = '\0';
}

void kw_maintenance_complete_command(struct kw_maintained_node *node) {
    if (--node->pending > 0) return;
    void (*finish)(struct kw_maintained_node *) = node->finish;
    node->finish = NULL;
    if (!node->closing) finish(node);
}

void kw_maintenance_send_command(struct kw_maintained_node *node, kw_control_link_reply_fn *on_reply, int argc,
                                 const char **argv, const size_t *lens) {
    const struct kw_authority *authority = node->maint->options.authority;
    struct kw_node_route route = {.link = node->link};

    /* A late change could undo a newer setting, or turn off the lease of a cluster that has been attached again. */
    bool may_change_settings = strcmp(argv[0], "CONFIG") == 0 || strcmp(argv[0], KW_LEASE_COMMAND) == 0;
    if (may_change_settings) {
        const struct kw_probe *probe = kw_maintenance_running_probe(node);
        route.deadline_us = kw_authority_tag_deadline_us(authority, probe, KW_MAINTENANCE_TIMEOUT_MS);
    }

    if (kw_authority_send(authority, route, on_reply, node, argc, argv, lens) == 0) {
        node->pending++;
    } else {
        node->interrupted = true;
    }
}

bool kw_maintenance_check_reply(struct kw_maintained_node *node, const redisReply *reply) {
    if (reply && reply->type != REDIS_REPLY_ERROR) return true;
    if (kw_redis_reply_is_error(reply, "NOAUTH ")) node->reconnect = true; /* the password may have been corrected */
    bool is_busy = kw_redis_reply_error_has(reply, KW_NODE_ERROR_STALLED);
    if (!reply || is_busy || kw_redis_reply_is_error(reply, KW_TOO_LATE)) {
        node->interrupted = true;
    } else if (!node->error[0]) {
        snprintf(node->error, sizeof(node->error), "%.*s", (int)kw_secret_error_len(reply->str, reply->len),
                 reply->str);
    }
    return false;
}

void kw_maintenance_after_reply(struct kw_maintained_node *node) {
    kw_maintenance_complete_command(node);
    if (node->closing || node->finish) return;
    advance(node);
    check_release(node->maint);
}

void kw_maintenance_on_plain_reply(void *ctx, const redisReply *reply) {
    (void)kw_maintenance_check_reply(ctx, reply);
    kw_maintenance_after_reply(ctx);
}

bool kw_maintenance_record_outcome(struct kw_maintained_node *node, enum kw_node_problem kind, uint64_t *retry_ms) {
    bool failed = node->error[0] != '\0';
    if (failed || !node->interrupted) kw_maintenance_problem_set(node, kind, failed ? node->error : NULL);
    if (!failed && !node->interrupted) return true;
    *retry_ms = kw_clock_ms() + (failed ? ERROR_RETRY_MS : BUSY_RETRY_MS);
    return false;
}

/* ---- choosing the next step */

/* Tells the node's module the cluster-wide 'channels-spread', or none if `clears`, for the proxies that cannot reach
 * the service. */
static void share_spread(struct kw_maintained_node *node, const struct kw_probe *probe, bool clears) {
    const struct kw_maintenance_options *options = &node->maint->options;
    struct kw_pages_table_item item = {.value = ""};
    if (!clears)
        (void)kw_meta_state_get(kw_raft_node_state(options->raft_node), KW_META_CONFIG, "channels-spread", &item);
    if (item.version == node->process.spread_version || !probe->info.has_module) return;
    char *value = kw_strndup(item.value_len ? item.value : "", item.value_len);
    const char *argv[] = {"KW.PUBSUB", "SPREAD", value};
    struct kw_node_route route = {.prober = *options->prober, .id = probe->id};
    if (kw_authority_send(options->authority, route, NULL, NULL, KW_ARRAY_LEN(argv), argv, NULL) == 0)
        node->process.spread_version = item.version;
    kw_free(value);
}

static void advance(struct kw_maintained_node *node) {
    const struct kw_maintenance *maint = node->maint;
    const struct kw_probe *probe = kw_maintenance_running_probe(node);
    if (!probe || node->finish || node->reconnect || !node->link || !kw_control_link_is_up(node->link)) return;
    uint64_t now_ms = kw_clock_ms();
    bool releasing = !kw_maintenance_may_manage(maint, node->id);
    share_spread(node, probe, releasing);
    enum kw_failover_mode wanted =
        releasing ? KW_FAILOVER_BY_REDIS : maint->options.wanted_mode(maint->options.ctx, probe);
    enum kw_settings_mode mode = wanted == KW_FAILOVER_BY_KEYWAY ? KW_SETTINGS_MANAGED : KW_SETTINGS_RESTORED;
    /* Anyone with CONFIG SET can undo a managed setting, even through a proxy. */
    bool recheck = mode == KW_SETTINGS_MANAGED && now_ms >= node->process.mode_check_ms;
    bool change = wanted != KW_FAILOVER_UNDECIDED && (node->process.mode != mode || node->release_pending || recheck);
    if (change && now_ms >= node->process.mode_retry_ms) {
        kw_maintenance_mode_begin_change(node, mode);
    } else if (kw_maintenance_settings_are_due(node, probe, now_ms)) {
        kw_maintenance_settings_begin(node, probe);
    } else if (node->slot >= 0 && !probe->info.loading && now_ms >= node->process.probe_due_ms) {
        kw_maintenance_write_probe_begin(node);
    }
}

static void on_link_up(void *ctx) {
    advance(ctx);
}

static void disconnect(struct kw_maintained_node *node) {
    node->closing = true;
    if (node->link) kw_control_link_close(node->link, NULL, NULL);
    node->link = NULL;
    node->closing = node->reconnect = false;
}

static void connect_to(struct kw_maintained_node *node, const struct kw_probe *probe) {
    struct kw_control_link_options options = {
        .host = probe->host,
        .port = probe->port,
        .auth = node->maint->options.auth,
        .command_timeout_ms = KW_MAINTENANCE_TIMEOUT_MS,
        .any_reply = true, /* a node that is loading its data already accepts CONFIG */
        .on_up = on_link_up,
        .ctx = node,
    };
    disconnect(node);
    node->link = kw_control_link_new(node->maint->loop, &options);
}

static void on_new_process(struct kw_maintained_node *node, const struct kw_probe *probe) {
    if (node->process.run_id[0]) node->catch_up_until_ms = kw_clock_ms() + CATCH_UP_MS;
    kw_free(node->process.due);
    kw_maintenance_problem_set(node, KW_PROBLEM_WRITES, NULL);
    node->process = (struct kw_maintained_process){.probe_due_ms = kw_clock_ms() + KW_MAINTENANCE_PROBE_MS};
    memcpy(node->process.run_id, probe->info.run_id, sizeof(node->process.run_id));
    kw_maintenance_settings_load_progress(node, probe);
    node->reconnect = true; /* without waiting for the old connection's backoff */
}

void kw_maintenance_tick(struct kw_maintenance *maint) {
    /* Until its first confirmation, a new leader may not have applied the latest progress records. */
    bool current = maint->nodes.count > 0 && kw_authority_is_held(maint->options.authority);
    for (struct kw_maintained_node *node = NULL; current && (node = kw_maintenance_next_node(maint, node));) {
        const struct kw_probe *probe = kw_maintenance_running_probe(node);
        if (!probe) continue;
        if (strcmp(node->process.run_id, probe->info.run_id) != 0) on_new_process(node, probe);
        if (node->reconnect || !node->link) connect_to(node, probe);
        kw_maintenance_settings_save_progress(node);
        advance(node);
    }
    if (current) kw_maintenance_settings_sweep_progress(maint);
    check_release(maint);
}

/* ---- release */

static void end_release(struct kw_maintenance *maint, const struct kw_str *failures) {
    kw_maintenance_released_fn *released = maint->released;
    maint->released = NULL;
    for (struct kw_maintained_node *node = NULL; (node = kw_maintenance_next_node(maint, node));) {
        node->release_pending = false;
        node->hold_until_ms = kw_clock_ms() + RELEASE_HOLD_MS;
    }
    if (released) released(maint->released_ctx, failures);
}

static void list_unrestored(const struct kw_maintenance *maint, struct kw_str *out) {
    struct kw_api_list list = {0};
    struct kw_str text = {0};
    for (const struct kw_maintained_node *node = NULL; (node = kw_maintenance_next_node(maint, node));) {
        const struct kw_str *problem = &node->problems[KW_PROBLEM_MANAGED_SETTINGS];
        if (!node->release_pending && !problem->len) continue;
        kw_str_clear(&text);
        kw_str_printf(&text, "%s (%s)", node->address,
                      node->release_pending ? "the leader cannot connect or authenticate" : problem->data);
        kw_log(KW_LOG_WARNING,
               "maintenance: Cannot restore the settings of Redis node %s. Its automatic failover may stay disabled. "
               "Run `keyway-cli detach --nodes HOST:PORT`.",
               text.data);
        kw_api_list_add(&list, text.data, text.len);
    }
    kw_api_list_write(&list, out);
    kw_str_deinit(&text);
}

static void check_release(struct kw_maintenance *maint) {
    struct kw_str failures = {0};
    if (!maint->released) return;
    for (const struct kw_maintained_node *node = NULL; (node = kw_maintenance_next_node(maint, node));) {
        bool awaited = node->release_pending && (maint->release_waits || kw_maintenance_running_probe(node));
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
    for (struct kw_maintained_node *node = NULL; (node = kw_maintenance_next_node(maint, node));) {
        node->release_pending = true;
        node->process.mode_retry_ms = 0;
    }
    kw_maintenance_tick(maint);
}

/* ---- the set of nodes */

static void remove_node(struct kw_maintained_node *node) {
    kw_table_remove(&node->maint->nodes, &node->entry);
    disconnect(node);
    for (size_t i = 0; i < KW_PROBLEM_KINDS; i++) kw_str_deinit(&node->problems[i]);
    kw_str_deinit(&node->info);
    kw_free(node->process.due);
    kw_free(node);
}

static struct kw_maintained_node *sync_node(struct kw_maintenance *maint, const struct kw_map_node *entry,
                                            bool joined) {
    struct kw_maintained_node *node = kw_maintenance_find_node(maint, entry->id);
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
    node->slot = -1;
    return node;
}

static void sync_nodes(struct kw_maintenance *maint, const struct kw_map *map) {
    bool joined = maint->nodes.count > 0;
    struct kw_maintained_node **nodes =
        (struct kw_maintained_node **)kw_calloc(map->node_count + 1, sizeof(struct kw_maintained_node *));
    for (unsigned i = 0; i < map->node_count; i++) nodes[i] = sync_node(maint, &map->nodes[i], joined);
    for (int slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (map->owner[slot] >= 0) nodes[map->owner[slot]]->slot = slot;
    }
    for (unsigned i = 0; i < map->node_count; i++) {
        if (nodes[i]->slot >= 0) continue;
        kw_maintenance_problem_set(nodes[i], KW_PROBLEM_SCRIPTS, NULL);
        kw_maintenance_problem_set(nodes[i], KW_PROBLEM_WRITES, NULL);
    }
    kw_free((void *)nodes);
}

void kw_maintenance_set_map(struct kw_maintenance *maint, const struct kw_map *map) {
    struct kw_maintained_node *next;
    if (map) sync_nodes(maint, map);
    for (struct kw_maintained_node *node = kw_maintenance_next_node(maint, NULL); node; node = next) {
        next = kw_maintenance_next_node(maint, node);
        if (!map || kw_map_find(map, node->id) < 0) remove_node(node);
    }
    if (maint->nodes.count == 0) end_release(maint, NULL);
}

struct kw_maintenance *kw_maintenance_new(uv_loop_t *loop, const struct kw_maintenance_options *options) {
    struct kw_maintenance *maint = kw_calloc(1, sizeof(*maint));
    maint->loop = loop;
    maint->options = *options;
    return maint;
}

void kw_maintenance_free(struct kw_maintenance *maint) {
    kw_maintenance_set_map(maint, NULL);
    kw_table_deinit(&maint->nodes);
    kw_free(maint);
}
