/*
 * DBSIZE, RANDOMKEY and KEYWAY DATABASES. A node keeps all keys in one database, so scripts separate them
 * (lua/rewrite/db_script.h).
 */
#include "proxy/core/reply_element.h"
#include "proxy/keyspace/keyspace.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/database_selector.h"
#include "cluster/keyspace/namespace.h"
#include "lua/rewrite/db_script.h"
#include "lua/scripts/embedded.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/request/fan_out.h"
#include "proxy/request/reply/async.h"
#include "proxy/request/reply/reply_names.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/upstream/key_locks.h"
#include "proxy/upstream/link.h"

static void start_node_call(struct kw_str *frame, struct kw_worker *worker, const char *script, unsigned database,
                            size_t more) {
    kw_db_script_start_node_call(frame, script, kw_server_limits(worker->server)->databases, database, more);
}

void kw_keyspace_database_put_selector(struct kw_str *out, const struct kw_worker *worker, unsigned database) {
    if (!kw_key_locks_have_module(worker) || kw_server_limits(worker->server)->databases <= 1) return;
    struct kw_str selector = {0};
    kw_str_append_text(&selector, database ? KW_DATABASE_SELECTOR : KW_DATABASE_SELECTOR "!");
    for (unsigned other = 1; other < KW_DATABASES_MAX; other++)
        if (database == 0 || other == database) kw_str_append_text(&selector, kw_namespace_get(other)->tag);
    kw_str_resp_bulk(out, selector.data, selector.len);
    kw_str_deinit(&selector);
}

bool kw_keyspace_database_take_cursor(struct kw_worker *worker, struct kw_outq *reply, char cursor[KW_CURSOR_SIZE]) {
    long long len = kw_reply_element_take_header(worker, reply, '$');
    if (len <= 0 || len >= KW_CURSOR_SIZE) return false;
    cursor[kw_outq_peek(reply, cursor, (size_t)len)] = '\0';
    return true;
}

/* ---- RANDOMKEY */

/* A search for any key of the database, one page at a time, shard by shard. */
struct walk {
    struct kw_async_steps steps;
    unsigned database, shard;
    char cursor[KW_CURSOR_SIZE]; /* "" until the walk starts */
};

static void send_step(struct kw_worker *worker, struct kw_request *parent) {
    struct walk *walk = parent->group->context;
    bool more;
    struct kw_broadcast_options options = {.only = kw_keyspace_scan_nth_shard(worker, walk->shard, &more),
                                           .needs_run_id = true};
    struct kw_str frame = {0};
    start_node_call(&frame, worker, kw_lua_database_randomkey, walk->database, 1);
    kw_str_resp_text(&frame, walk->cursor);
    if (options.only) {
        kw_fan_out_broadcast_again(parent, frame.data, frame.len, &options);
    } else {
        kw_request_reply_error(worker, parent, "CLUSTERDOWN A shard left the cluster during RANDOMKEY. Try again.");
        kw_reply_queue_complete(worker, parent);
    }
    kw_str_deinit(&frame);
}

/* Handles the reply to a step, which is the next cursor. After the last step, the client gets `last_reply`. */
static bool continue_walk(struct kw_worker *worker, struct kw_request *parent, const char *last_reply) {
    KW_ASSERT(parent->group->part_count == 1);
    struct walk *walk = parent->group->context;
    bool more = false;
    if (!kw_keyspace_database_take_cursor(worker, &parent->group->parts[0]->reply, walk->cursor)) {
        kw_request_reply_error(worker, parent, "ERR Unexpected reply from a node to RANDOMKEY");
        return true;
    }
    if (strcmp(walk->cursor, "0") != 0) return kw_async_steps_continue(worker, parent);
    if (kw_keyspace_scan_nth_shard(worker, walk->shard, &more) && more) {
        walk->shard++;
        return kw_async_steps_continue(worker, parent);
    }
    kw_request_reply_text(worker, parent, last_reply, strlen(last_reply));
    return true;
}

/*
 * Each shard has replied "*2 :size $key". Chooses one key; a shard's chance is proportional to its size. If there is
 * none, but a size was only estimated, a walk searches for one.
 */
static bool merge_random(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_request_group *group = parent->group;
    struct walk *walk = group->context;
    const char *null = kw_request_resp(parent) == 3 ? "_\r\n" : "$-1\r\n";
    struct kw_outq *chosen = NULL;
    long long total = 0;
    bool may_have_keys = false;
    if (walk->cursor[0] && group->parts[0]->reply_type == '$') return continue_walk(worker, parent, null);
    for (uint32_t i = 0; i < group->part_count; i++) {
        struct kw_outq *reply = &group->parts[i]->reply;
        char head[48];
        head[kw_outq_peek(reply, head, sizeof(head) - 1)] = '\0';
        long long size;
        int header = 0;
        if (sscanf(head, "*2\r\n:%lld\r\n%n", &size, &header) != 1 || header == 0) {
            kw_request_reply_error(worker, parent, "ERR Unexpected reply from a node to RANDOMKEY");
            return true;
        }
        kw_outq_consume(reply, worker->pool, (size_t)header);
        may_have_keys |= size < 0;
        /* All keys on this shard may have expired. */
        if (size <= 0 || head[header] != '$' || head[header + 1] == '-') continue;
        total += size;
        /* Reservoir sampling: this shard is chosen with probability size / total so far. */
        if (((long long)random() << 31 | random()) % total < size) chosen = reply;
    }
    if (!chosen && may_have_keys && !walk->cursor[0]) {
        walk->cursor[0] = '0';
        return kw_async_steps_continue(worker, parent);
    }
    /* If the key is hidden from this client, a retry is not worth the round trip. */
    if (!chosen ||
        !kw_reply_names_filter_list(worker, chosen, 1, &(struct kw_reply_names_filter){.ns = walk->database})) {
        kw_request_reply_text(worker, parent, null, strlen(null));
        return true;
    }
    kw_outq_splice(&parent->reply, chosen);
    parent->reply_type = '$';
    return true;
}

void kw_keyspace_database_cmd_randomkey(struct kw_command_call *call) {
    struct kw_pipeline *pipeline = &call->session->pipeline;
    struct walk *walk = kw_malloc(sizeof(*walk));
    *walk = (struct walk){.steps.next = send_step, .database = pipeline->database};
    struct kw_broadcast_options options = {
        .merge = merge_random, .needs_run_id = true, .context = walk, .free_context = kw_free};
    options.has_steps = kw_namespace_any_spread(); /* a walk may follow */
    struct kw_str frame = {0};
    start_node_call(&frame, pipeline->worker, kw_lua_database_randomkey, walk->database, 0);
    kw_fan_out_broadcast(pipeline, call->cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

/* ---- KEYWAY DATABASES */

struct usage {
    struct {
        long long keys, shard_keys; /* keys in the database, and on its shard */
        char shard[KW_TOPO_ADDR_SIZE];
        long long commands;
    } rows[KW_DATABASES_MAX];
};

static void print_usage(struct kw_worker *worker, void *context, int resp, struct kw_str *out) {
    const struct usage *usage = context;
    unsigned databases = kw_server_limits(worker->server)->databases;
    kw_str_resp_array(out, databases);
    for (unsigned n = 0; n < databases; n++) {
        bool single_slot = n > 0 && kw_namespace_is_single_slot(kw_namespace_get(n));
        long long keys = usage->rows[n].keys > 0 ? usage->rows[n].keys : 0;
        long long total = usage->rows[single_slot ? n : 0].shard_keys;
        kw_str_resp_map(out, resp, 6);
        kw_str_resp_named_int(out, "database", n);
        kw_str_resp_named_int(out, "keys", keys);
        kw_str_resp_named_int(out, "slot", single_slot ? (long long)kw_namespace_get(n)->slot : -1);
        kw_str_resp_named_text(out, "shard", single_slot ? usage->rows[n].shard : "all");
        kw_str_resp_named_int(out, "share-percent", total > 0 ? keys * 100 / total : 0);
        kw_str_resp_named_int(out, "commands", usage->rows[n].commands > 0 ? usage->rows[n].commands : 0);
    }
}

static void count_commands(struct kw_worker *worker, void *context) {
    struct usage *usage = context;
    usage->rows[0].commands += (long long)worker->stats.requests;
    for (unsigned n = 1; n < KW_DATABASES_MAX; n++) {
        usage->rows[n].commands += (long long)worker->stats.in_database[n];
        usage->rows[0].commands -= (long long)worker->stats.in_database[n];
    }
}

/* Merges the shards' replies. Each has the total key count, then the count for each numbered database. */
static bool merge_sizes(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_request_group *group = parent->group;
    struct usage *usage = kw_calloc(1, sizeof(*usage));
    for (uint32_t i = 0; i < group->part_count; i++) {
        struct kw_outq *reply = &group->parts[i]->reply;
        if (kw_reply_element_take_header(worker, reply, '*') != KW_DATABASES_MAX) continue;
        long long shard_total = kw_reply_element_take_header(worker, reply, ':');
        usage->rows[0].keys += shard_total;
        usage->rows[0].shard_keys += shard_total;
        for (unsigned n = 1; n < KW_DATABASES_MAX; n++) {
            long long size = kw_reply_element_take_header(worker, reply, ':');
            const struct kw_node *owner = kw_worker_owner(worker, kw_namespace_get(n)->slot);
            usage->rows[0].keys -= size;
            usage->rows[n].keys += size;
            if (!owner || owner != group->parts[i]->attempt.target) continue;
            usage->rows[n].shard_keys = shard_total;
            snprintf(usage->rows[n].shard, sizeof(usage->rows[n].shard), "%s", owner->addr);
        }
    }
    kw_async_visit_start(worker, parent, &(struct kw_async_visit){count_commands, print_usage, kw_free, usage});
    return false;
}

void kw_keyspace_database_cmd_list(struct kw_command_call *call) {
    struct kw_broadcast_options options = {.merge = merge_sizes, .plain = true};
    struct kw_str frame = {0};
    kw_db_script_start_node_call(&frame, kw_lua_database_sizes, KW_DATABASES_MAX, 0, 0);
    kw_fan_out_broadcast(&call->session->pipeline, call->cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

/* ---- Dispatch */

bool kw_keyspace_database_try_run(const struct kw_call *call) {
    struct kw_session *session = call->session;
    const struct kw_command *cmd = call->cmd;
    if (strcmp(cmd->name, "keys") == 0) {
        kw_keyspace_keys_run(session, cmd, &call->argv[1]);
        return true;
    }
    if (strcmp(cmd->name, "flushall") == 0 || strcmp(cmd->name, "flushdb") == 0) {
        if (!kw_db_script_flush_is_valid(call->argv, call->argc)) return false; /* the nodes report the error */
        kw_keyspace_flush_run(session, cmd, call->argv, call->argc);
        return true;
    }
    if (strcmp(cmd->name, "dbsize") != 0) return false;
    struct kw_broadcast_options options = {.merge = kw_fan_out_merge_for(cmd, KW_SERVE_SHARDS), .needs_run_id = true};
    struct kw_str frame = {0};
    start_node_call(&frame, session->worker, kw_lua_database_dbsize, session->pipeline.database, 0);
    kw_fan_out_broadcast(&session->pipeline, cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
    return true;
}
