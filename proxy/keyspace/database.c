/*
 * DBSIZE and FLUSHDB where there are several databases. A node has one only, so it cannot tell them apart: scripts do
 * (see lua/rewrite/database_scripts.h). FLUSHDB deletes a large database in batches, so that it does not block the
 * node. Keys that are written between two batches may remain.
 */
#include "proxy/keyspace/database.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/resp/command.h"
#include "cluster/keyspace/namespace.h"
#include "lua/rewrite/database_scripts.h"
#include "lua/scripts/embedded.h"
#include "proxy/core/server.h"
#include "proxy/keyspace/handlers.h"
#include "proxy/request/complete.h"
#include "proxy/request/elements.h"
#include "proxy/request/group.h"
#include "proxy/request/steps.h"
#include "proxy/request/visit.h"
#include "proxy/settings.h"
#include "proxy/upstream/upstream.h"

/* ---- FLUSHDB */

struct flush {
    struct kw_steps steps;
    const struct kw_space *space; /* NULL: database 0. It and spread ones: one shard after the other */
    unsigned shard;
    char cursor[24];
};

static bool is_whole(const struct flush *flush) {
    return flush->space && kw_space_is_whole(flush->space);
}

static void put_call(struct flush *flush, struct kw_worker *worker, struct kw_str *frame,
                     struct kw_broadcast_options *options) {
    const struct kw_space *space = flush->space;
    bool more;
    if (!is_whole(flush)) {
        struct kw_arg cursor = {flush->cursor, strlen(flush->cursor)};
        kw_served_put_0(frame, kw_lua_shard_flushdb, space, &cursor, 1);
        options->only = kw_nth_shard(worker, flush->shard, &more);
        return;
    }
    kw_resp_command(frame, "EVAL %s 1 %.*s", kw_lua_database_flushdb, (int)space->tag_len, space->tag);
    options->by_slot = true;
    options->slot = (uint16_t)space->slot;
}

static void flush_on(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_broadcast_options options = {0};
    struct kw_str frame = {0};
    put_call(parent->group->context, worker, &frame, &options);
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

/* The reply is a cursor. */
static bool flushed(struct kw_worker *worker, struct kw_request *parent) {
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
    if (strcmp(text, "0") != 0) return kw_steps_go_on(worker, parent);
    if (!is_whole(flush) && kw_nth_shard(worker, flush->shard, &more) && more) {
        flush->shard++;
        return kw_steps_go_on(worker, parent);
    }
    kw_request_reply_text(worker, parent, "+OK\r\n", 5);
    return true;
}

static void flush_database(struct kw_session *session, const struct kw_command *cmd) {
    struct flush *flush = kw_calloc(1, sizeof(*flush));
    flush->steps.next = flush_on;
    flush->space = kw_space_of(session->pipeline.database);
    flush->cursor[0] = '0';
    struct kw_broadcast_options options = {.merge = flushed, .context = flush, .free_context = kw_free};
    struct kw_str frame = {0};
    put_call(flush, session->worker, &frame, &options);
    kw_broadcast(&session->pipeline, cmd, frame.data, frame.len, &options);
    session->pipeline.wait_idle = session->pipeline.queue_head != NULL; /* later commands find the database empty */
    kw_str_deinit(&frame);
}

/* ---- KEYWAY DATABASES */

struct census {
    struct {
        long long keys, of_shard; /* its own, and all of its shard */
        char shard[KW_TOPO_ADDR_SIZE];
        long long commands;
    } rows[KW_DATABASES_MAX];
};

static void print_census(struct kw_worker *worker, void *context, int resp, struct kw_str *out) {
    const struct census *census = context;
    unsigned databases = kw_server_limits(worker->server)->databases;
    kw_str_resp_array(out, databases);
    for (unsigned n = 0; n < databases; n++) {
        bool whole = n > 0 && kw_space_is_whole(kw_space_of(n));
        long long keys = census->rows[n].keys > 0 ? census->rows[n].keys : 0;
        long long among = census->rows[whole ? n : 0].of_shard;
        kw_str_resp_map(out, resp, 6);
        kw_str_resp_named_int(out, "database", n);
        kw_str_resp_named_int(out, "keys", keys);
        kw_str_resp_named_int(out, "slot", whole ? (long long)kw_space_of(n)->slot : -1);
        kw_str_resp_named_text(out, "shard", whole ? census->rows[n].shard : "all");
        kw_str_resp_named_int(out, "share-percent", among > 0 ? keys * 100 / among : 0);
        kw_str_resp_named_int(out, "commands", census->rows[n].commands > 0 ? census->rows[n].commands : 0);
    }
}

static void count_commands(struct kw_worker *worker, void *context) {
    struct census *census = context;
    census->rows[0].commands += (long long)worker->stats.requests;
    for (unsigned n = 1; n < KW_DATABASES_MAX; n++) {
        census->rows[n].commands += (long long)worker->stats.in_database[n];
        census->rows[0].commands -= (long long)worker->stats.in_database[n];
    }
}

/* Each shard has replied with the number of its keys, and of those in each numbered database. */
static bool sized(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_group *group = parent->group;
    struct census *census = kw_calloc(1, sizeof(*census));
    for (uint32_t i = 0; i < group->part_count; i++) {
        struct kw_outq *reply = &group->parts[i]->reply;
        if (kw_take_header(worker, reply, '*') != KW_DATABASES_MAX) continue;
        long long here = kw_take_header(worker, reply, ':');
        census->rows[0].keys += here;
        census->rows[0].of_shard += here;
        for (unsigned n = 1; n < KW_DATABASES_MAX; n++) {
            long long size = kw_take_header(worker, reply, ':');
            const struct kw_node *owner = kw_worker_owner(worker, kw_space_of(n)->slot);
            census->rows[0].keys -= size;
            census->rows[n].keys += size;
            if (!owner || owner != group->parts[i]->target) continue;
            census->rows[n].of_shard = here;
            snprintf(census->rows[n].shard, sizeof(census->rows[n].shard), "%s", owner->addr);
        }
    }
    kw_visit_start(worker, parent, &(struct kw_visit){count_commands, print_census, kw_free, census});
    return false;
}

void kw_cmd_keyway_databases(struct kw_command_call *call) {
    struct kw_broadcast_options options = {.merge = sized, .plain = true};
    struct kw_str frame = {0};
    kw_served_put_0(&frame, kw_lua_shard_sizes, NULL, NULL, 0);
    kw_broadcast(&call->session->pipeline, call->cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

/* ---- Which command it is. */

bool kw_database_serves(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                        size_t argc) {
    if (kw_server_limits(session->worker->server)->databases <= 1) return false;
    if (strcmp(cmd->name, "flushdb") == 0) {
        if (!kw_served_flush_is_valid(argv, argc)) return false; /* the nodes will say so */
        flush_database(session, cmd);
        return true;
    }
    if (strcmp(cmd->name, "dbsize") != 0) return false;
    struct kw_broadcast_options options = {.merge = kw_merge_for(cmd, KW_SERVE_SHARDS)};
    struct kw_str frame = {0};
    kw_served_put_0(&frame, kw_lua_shard_dbsize, kw_space_of(session->pipeline.space), NULL, 0);
    kw_broadcast(&session->pipeline, cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
    return true;
}
