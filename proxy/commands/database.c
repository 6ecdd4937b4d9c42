/*
 * DBSIZE and FLUSHDB where there are several databases. A node has one only, so it cannot tell them apart: scripts do
 * (see lua/served.h). FLUSHDB takes many short steps, for a node does nothing else while it deletes. What is written
 * meanwhile may stay.
 */
#include "proxy/commands/database.h"

#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/names/space.h"
#include "lua/served.h"
#include "proxy/commands/handlers.h"
#include "proxy/request/complete.h"
#include "proxy/request/elements.h"
#include "proxy/request/group.h"
#include "proxy/request/steps.h"
#include "proxy/session/session.h"
#include "proxy/settings.h"
#include "proxy/thread/server.h"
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
        kw_served_put_0(frame, kw_served_flush_0, space, &cursor, 1);
        options->only = kw_nth_shard(worker, flush->shard, &more);
        return;
    }
    kw_str_resp_array(frame, 4);
    kw_str_resp_text(frame, "EVAL");
    kw_str_resp_text(frame, kw_served_flush);
    kw_str_resp_text(frame, "1");
    kw_str_resp_bulk(frame, space->tag, space->tag_len);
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
        kw_request_reply_error(worker, parent, "CLUSTERDOWN The shard is gone; part of the database is deleted");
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
        kw_request_reply_error(worker, parent, "ERR a node answered FLUSHDB in an unexpected shape");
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

struct sizes {
    unsigned databases;
    int resp;
};

static void print_database(struct kw_str *out, int resp, unsigned database, long long keys, const char *shard,
                           long long of_shard) {
    const struct kw_space *space = kw_space_of(database);
    kw_str_resp_map(out, resp, 5);
    kw_str_resp_text(out, "database");
    kw_str_resp_int(out, database);
    kw_str_resp_text(out, "keys");
    kw_str_resp_int(out, keys);
    kw_str_resp_text(out, "slot");
    kw_str_resp_int(out, space && !space->spread ? (long long)space->slot : -1);
    kw_str_resp_text(out, "shard");
    kw_str_resp_text(out, shard);
    kw_str_resp_text(out, "share-percent");
    kw_str_resp_int(out, of_shard > 0 ? keys * 100 / of_shard : 0);
}

/* Each shard has replied with the number of its keys, and of those in each numbered database. */
static bool sized(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_group *group = parent->group;
    const struct sizes *wanted = group->context;
    long long all = 0, others = 0, keys[KW_DATABASES_MAX] = {0}, of_shard[KW_DATABASES_MAX] = {0};
    const char *shards[KW_DATABASES_MAX] = {0};
    for (uint32_t i = 0; i < group->part_count; i++) {
        struct kw_outq *reply = &group->parts[i]->reply;
        if (kw_take_header(worker, reply, '*') != KW_DATABASES_MAX) continue;
        long long here = kw_take_header(worker, reply, ':');
        all += here;
        for (unsigned n = 1; n < KW_DATABASES_MAX; n++) {
            long long size = kw_take_header(worker, reply, ':');
            const struct kw_space *space = kw_space_of(n);
            const struct kw_node *owner = space->spread ? NULL : kw_worker_owner(worker, space->slot);
            others += size;
            keys[n] += size;
            if (owner && owner == group->parts[i]->target) of_shard[n] = here;
            if (owner) shards[n] = owner->addr;
        }
    }
    struct kw_str out = {0};
    kw_str_resp_array(&out, wanted->databases);
    print_database(&out, wanted->resp, 0, all > others ? all - others : 0, "all", all);
    for (unsigned n = 1; n < wanted->databases; n++) {
        bool spread = kw_space_of(n)->spread;
        const char *shard = spread ? "all" : shards[n] ? shards[n] : "";
        print_database(&out, wanted->resp, n, keys[n], shard, spread ? all : of_shard[n]);
    }
    kw_request_reply_text(worker, parent, out.data, out.len);
    kw_str_deinit(&out);
    return true;
}

void kw_cmd_keyway_databases(struct kw_command_call *call) {
    struct sizes *sizes = kw_calloc(1, sizeof(*sizes));
    sizes->databases = kw_server_limits(call->session->worker->server)->databases;
    sizes->resp = call->resp;
    struct kw_broadcast_options options = {.merge = sized, .plain = true, .context = sizes, .free_context = kw_free};
    struct kw_str frame = {0};
    kw_served_put_0(&frame, kw_served_sizes_0, NULL, NULL, 0);
    kw_broadcast(&call->session->pipeline, call->cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

/* ---- Which command it is. */

static bool flush_is_valid(const struct kw_arg *argv, size_t argc) {
    return argc == 1 || (argc == 2 && (kw_arg_is(&argv[1], "async") || kw_arg_is(&argv[1], "sync")));
}

bool kw_database_serves(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                        size_t argc) {
    if (kw_server_limits(session->worker->server)->databases <= 1) return false;
    if (strcmp(cmd->name, "flushdb") == 0) {
        if (!flush_is_valid(argv, argc)) return false; /* the nodes will say so */
        flush_database(session, cmd);
        return true;
    }
    if (strcmp(cmd->name, "dbsize") != 0) return false;
    struct kw_broadcast_options options = {.merge = kw_merge_for(cmd, KW_SERVE_SHARDS)};
    struct kw_str frame = {0};
    kw_served_put_0(&frame, kw_served_dbsize_0, kw_space_of(session->pipeline.space), NULL, 0);
    kw_broadcast(&session->pipeline, cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
    return true;
}
