/*
 * DBSIZE, FLUSHDB and KEYWAY DATABASES with numbered databases. A node keeps all keys in one database, so scripts
 * separate them (lua/rewrite/database_scripts.h). FLUSHDB deletes in batches so that it does not block the node. Keys
 * that are written between two batches may survive.
 */
#include "proxy/keyspace/database.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/resp/command.h"
#include "cluster/keyspace/namespace.h"
#include "lua/rewrite/database_scripts.h"
#include "lua/scripts/embedded.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/keyspace/handlers.h"
#include "proxy/request/complete.h"
#include "proxy/request/group.h"
#include "proxy/request/visit.h"
#include "proxy/settings.h"
#include "proxy/upstream/upstream.h"

/* ---- FLUSHDB */

struct flush {
    struct kw_steps steps;
    const struct kw_namespace *ns; /* NULL for database 0 */
    unsigned shard;
    char cursor[24];
};

static bool is_single_slot(const struct flush *flush) {
    return flush->ns && kw_namespace_is_single_slot(flush->ns);
}

static void build_batch(struct flush *flush, struct kw_worker *worker, struct kw_str *frame,
                        struct kw_broadcast_options *options) {
    const struct kw_namespace *ns = flush->ns;
    bool more;
    if (!is_single_slot(flush)) {
        struct kw_arg cursor = {flush->cursor, strlen(flush->cursor)};
        kw_db_script_put_shard_call(frame, kw_lua_shard_flushdb, ns, &cursor, 1);
        options->only = kw_nth_shard(worker, flush->shard, &more);
        return;
    }
    kw_resp_command(frame, "EVAL %s 1 %.*s", kw_lua_database_flushdb, (int)ns->tag_len, ns->tag);
    options->by_slot = true;
    options->slot = (uint16_t)ns->slot;
}

static void send_next_batch(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_broadcast_options options = {0};
    struct kw_str frame = {0};
    build_batch(parent->group->context, worker, &frame, &options);
    if (options.only || options.by_slot) {
        kw_broadcast_more(parent, frame.data, frame.len, &options);
    } else {
        kw_request_reply_error(worker, parent,
                               "CLUSTERDOWN A shard left the cluster during FLUSHDB. Only part of the database was "
                               "deleted. Run FLUSHDB again.");
        kw_request_complete(worker, parent);
    }
    kw_str_deinit(&frame);
}

/* Handles the reply to one batch, which is the next cursor. */
static bool on_batch_reply(struct kw_worker *worker, struct kw_request *parent) {
    struct flush *flush = parent->group->context;
    struct kw_outq *reply = &parent->group->parts[0]->reply;
    bool more = false;
    char text[40] = "";
    size_t len = kw_take_header(worker, reply, '$') > 0 ? kw_outq_peek(reply, text, sizeof(text) - 1) : 0;
    text[len] = '\0';
    text[strcspn(text, "\r")] = '\0';
    if (len == 0 || strlen(text) >= sizeof(flush->cursor)) {
        kw_request_reply_error(worker, parent, "ERR Unexpected reply from a node to FLUSHDB");
        return true;
    }
    memcpy(flush->cursor, text, strlen(text) + 1);
    if (strcmp(text, "0") != 0) return kw_steps_continue(worker, parent);
    if (!is_single_slot(flush) && kw_nth_shard(worker, flush->shard, &more) && more) {
        flush->shard++;
        return kw_steps_continue(worker, parent);
    }
    kw_request_reply_text(worker, parent, "+OK\r\n", 5);
    return true;
}

static void flush_database(struct kw_session *session, const struct kw_command *cmd) {
    struct flush *flush = kw_calloc(1, sizeof(*flush));
    flush->steps.next = send_next_batch;
    flush->ns = kw_namespace_get(session->pipeline.database);
    flush->cursor[0] = '0';
    struct kw_broadcast_options options = {.merge = on_batch_reply, .context = flush, .free_context = kw_free};
    struct kw_str frame = {0};
    build_batch(flush, session->worker, &frame, &options);
    kw_broadcast(&session->pipeline, cmd, frame.data, frame.len, &options);
    session->pipeline.wait_idle = session->pipeline.queue_head != NULL; /* later commands must see an empty database */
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
    struct kw_group *group = parent->group;
    struct usage *usage = kw_calloc(1, sizeof(*usage));
    for (uint32_t i = 0; i < group->part_count; i++) {
        struct kw_outq *reply = &group->parts[i]->reply;
        if (kw_take_header(worker, reply, '*') != KW_DATABASES_MAX) continue;
        long long shard_total = kw_take_header(worker, reply, ':');
        usage->rows[0].keys += shard_total;
        usage->rows[0].shard_keys += shard_total;
        for (unsigned n = 1; n < KW_DATABASES_MAX; n++) {
            long long size = kw_take_header(worker, reply, ':');
            const struct kw_node *owner = kw_worker_owner(worker, kw_namespace_get(n)->slot);
            usage->rows[0].keys -= size;
            usage->rows[n].keys += size;
            if (!owner || owner != group->parts[i]->target) continue;
            usage->rows[n].shard_keys = shard_total;
            snprintf(usage->rows[n].shard, sizeof(usage->rows[n].shard), "%s", owner->addr);
        }
    }
    kw_visit_start(worker, parent, &(struct kw_visit){count_commands, print_usage, kw_free, usage});
    return false;
}

void kw_cmd_keyway_databases(struct kw_command_call *call) {
    struct kw_broadcast_options options = {.merge = merge_sizes, .plain = true};
    struct kw_str frame = {0};
    kw_db_script_put_shard_call(&frame, kw_lua_shard_sizes, NULL, NULL, 0);
    kw_broadcast(&call->session->pipeline, call->cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

/* ---- Dispatch */

bool kw_database_try_run(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                         size_t argc) {
    if (kw_server_limits(session->worker->server)->databases <= 1) return false;
    if (strcmp(cmd->name, "flushdb") == 0) {
        if (!kw_db_script_flush_is_valid(argv, argc)) return false; /* the nodes report the error */
        flush_database(session, cmd);
        return true;
    }
    if (strcmp(cmd->name, "dbsize") != 0) return false;
    struct kw_broadcast_options options = {.merge = kw_merge_for(cmd, KW_SERVE_SHARDS)};
    struct kw_str frame = {0};
    kw_db_script_put_shard_call(&frame, kw_lua_shard_dbsize, kw_namespace_get(session->pipeline.ns), NULL, 0);
    kw_broadcast(&session->pipeline, cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
    return true;
}
