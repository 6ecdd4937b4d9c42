/*
 * A node's FUNCTION FLUSH would delete Keyway's state too, and restoring a copy of that could undo a concurrent change.
 * A flush therefore lists the libraries, and deletes those of the clients in one transaction per shard.
 *
 * RESTORE ... FLUSH adds the payload to that transaction. As in Redis, it must delete nothing if the payload is
 * invalid, so the nodes first try to append it.
 *
 * A node above maxmemory rejects transactions. A plain flush then deletes one library at a time.
 */
#include "proxy/scripting/libraries.h"

#include <ctype.h>
#include <string.h>
#include <sys/param.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "cluster/redis_reply.h"
#include "lua/client_scripts/library_state.h"
#include "lua/library/library.h"
#include "lua/library/reserved.h"
#include "proxy/core/worker.h"
#include "proxy/dispatch/admission.h"
#include "proxy/request/fan_out.h"
#include "proxy/request/reply/async.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/scripting/function_list.h"
#include "proxy/session/gather.h"
#include "proxy/session/session.h"
#include "proxy/upstream/key_locks.h"

/* ---- Replies that wait for the lease */

struct delayed_reply {
    uv_timer_t timer;
    struct kw_worker *worker;
    struct kw_request *req; /* asynchronous */
    struct kw_str text;     /* owned */
    uint64_t wait_us;
};

static void delayed_reply_free(uv_handle_t *timer) {
    struct delayed_reply *reply = timer->data;
    kw_str_deinit(&reply->text);
    kw_free(reply);
}

static void on_lease_expired(uv_timer_t *timer) {
    struct delayed_reply *reply = timer->data;
    kw_async_end(reply->worker, reply->req);
    reply->req->start_us += reply->wait_us; /* the wait is no reason to log it as slow */
    kw_request_reply_text(reply->worker, reply->req, reply->text.data, reply->text.len);
    kw_reply_queue_complete(reply->worker, reply->req);
    kw_worker_wake(reply->worker);
    uv_close((uv_handle_t *)timer, delayed_reply_free);
}

/*
 * Sends the request's reply once no proxy can use a list from before the libraries last changed, which was at least
 * `age_us` ago. Returns what a merge must return.
 */
static bool delay_reply(struct kw_worker *worker, struct kw_request *req, uint64_t age_us) {
    enum { MARGIN_US = 3000 }; /* for the timer's resolution, and for clocks that run at different rates */
    if (age_us >= KW_FUNCTION_LEASE_US + MARGIN_US) return true;
    struct delayed_reply *reply = kw_malloc(sizeof(*reply));
    *reply = (struct delayed_reply){.worker = worker, .req = req, .wait_us = KW_FUNCTION_LEASE_US + MARGIN_US - age_us};
    kw_outq_append_to(&req->reply, 0, &reply->text);
    kw_outq_clear(&req->reply, worker->pool);
    kw_async_begin(worker, req);
    uv_update_time(&worker->loop);
    uv_timer_init(&worker->loop, &reply->timer);
    reply->timer.data = reply;
    uv_timer_start(&reply->timer, on_lease_expired, howmany(reply->wait_us, 1000), 0);
    return false;
}

static bool merge_change(struct kw_worker *worker, struct kw_request *parent) {
    bool is_merged = kw_fan_out_merge_for(parent->plan.cmd, KW_SERVE_SHARDS)(worker, parent);
    KW_ASSERT(is_merged);
    return parent->reply_type == '-' || delay_reply(worker, parent, 0);
}

static void broadcast_change(const struct kw_call *call, const struct kw_str *frame) {
    struct kw_broadcast_options options = {.merge = merge_change};
    kw_fan_out_broadcast(&call->session->pipeline, call->cmd, frame->data, frame->len, &options);
}

/* ---- FUNCTION LOAD */

/*
 * Many applications load their library on every connection, and should not wait for the lease each time. If all shards
 * have this very code, nothing is replaced. Nor is its state checked, so an application whose library an upgrade or a
 * restore has kept can still start. A reply must still not be immediate:
 *
 *   1. Client A replaces version 1 with version 2 on every shard, and its reply waits.
 *   2. Client B loads version 2 too, and gets its reply.
 *   3. B calls a function through a proxy that still has a lease on version 1.
 *
 * So the reply waits until the shards' stamps have been the same for as long as a lease lasts.
 */
struct reload {
    struct kw_async_steps steps;
    /* CONFIRMING loads without REPLACE. That keeps the stamp, but fails like any write, as above maxmemory. */
    enum { COMPARING, LOADING, CONFIRMING, STAMPING } phase;
    struct kw_str code, name; /* owned */
    bool replaces;
};

static void reload_free(void *context) {
    struct reload *reload = context;
    kw_str_deinit(&reload->code);
    kw_str_deinit(&reload->name);
    kw_free(reload);
}

static void send_reload_step(struct kw_worker *worker KW_UNUSED, struct kw_request *parent) {
    const struct reload *reload = parent->group->context;
    bool is_query = reload->phase == STAMPING;
    struct kw_broadcast_options options = {.tolerant = reload->phase != LOADING, .admin = is_query, .reads = is_query};
    struct kw_str frame = {0};
    KW_ASSERT(reload->phase != COMPARING);
    if (is_query)
        kw_resp_command(&frame, "KW.LIBRARIES");
    else if (reload->phase == LOADING && reload->replaces)
        kw_resp_command(&frame, "FUNCTION LOAD REPLACE %.*s", KW_ARG(reload->code));
    else
        kw_resp_command(&frame, "FUNCTION LOAD %.*s", KW_ARG(reload->code));
    kw_fan_out_broadcast_again(parent, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

static bool lists_library(const redisReply *libraries, const struct reload *reload) {
    for (size_t i = 0; i < kw_redis_reply_len(libraries); i++) {
        const redisReply *code = kw_redis_reply_map_get(libraries->element[i], "library_code");
        if (kw_redis_reply_is(code, REDIS_REPLY_STRING) &&
            kw_arg_same((struct kw_arg){code->str, code->len}, (struct kw_arg){reload->code.data, reload->code.len}))
            return true;
    }
    return false;
}

static bool keeps_state(struct kw_arg code) {
    struct kw_library_state state = kw_library_state_find(code);
    return kw_library_state_exists(&state);
}

/* Returns true after setting the reply. FUNCTION RESTORE has no such check, so that a backup keeps every library. */
static bool rejects_state(struct kw_worker *worker, struct kw_request *req, const struct kw_str *code) {
    enum { NAME_MAX_BYTES = 100 };
    struct kw_library_state state = kw_library_state_find((struct kw_arg){code->data, code->len});
    struct kw_arg name = {state.variable.data, MIN(state.variable.len, NAME_MAX_BYTES)};
    if (state.is_unknown) {
        kw_request_reply_error(worker, req,
                               KW_LIBRARY_STATE_ERROR
                               ": it is too complex to check whether its calls change its variables. Split it, or add "
                               "the line '" KW_LIBRARY_STATE_CACHE_COMMENT " *' if no result depends on an earlier "
                               "call's variables.");
    } else if (kw_library_state_exists(&state)) {
        kw_request_reply_error(worker, req,
                               KW_LIBRARY_STATE_ERROR
                               ": line %u changes the variable '%.*s', which later calls can read. Each shard has its "
                               "own value, and calls can reset it. Keep the value in a key. If it is only a cache, "
                               "add the line '" KW_LIBRARY_STATE_CACHE_COMMENT " %.*s'.",
                               state.line, KW_ARG(name), KW_ARG(name));
    }
    return kw_library_state_exists(&state);
}

static bool merge_reload_step(struct kw_worker *worker, struct kw_request *parent) {
    struct reload *reload = parent->group->context;
    if (reload->phase == LOADING) return merge_change(worker, parent);
    bool is_same = true, has_failed = false;
    uint64_t stamps = 0;
    for (uint32_t i = 0; i < parent->group->part_count && is_same && !has_failed; i++) {
        redisReply *reply = kw_gather_parse_reply(&parent->group->parts[i]->reply);
        if (reload->phase == COMPARING) {
            is_same = lists_library(reply, reload);
        } else if (reload->phase == CONFIRMING) {
            has_failed = kw_redis_reply_is(reply, REDIS_REPLY_ERROR) && !strstr(reply->str, " already exists");
            if (has_failed) kw_request_reply_error(worker, parent, "%s", reply->str);
        } else {
            is_same = kw_redis_reply_is(reply, REDIS_REPLY_INTEGER);
            if (is_same) stamps += (uint64_t)reply->integer;
        }
        if (reply) freeReplyObject(reply);
    }
    if (has_failed) return true;
    if (reload->phase == COMPARING) {
        if (!is_same && rejects_state(worker, parent, &reload->code)) return true;
        reload->phase = is_same && reload->replaces ? CONFIRMING : LOADING;
        return kw_async_steps_continue(worker, parent);
    }
    if (reload->phase == CONFIRMING && kw_key_locks_have_module(worker)) {
        reload->phase = STAMPING;
        return kw_async_steps_continue(worker, parent);
    }
    struct kw_str text = {0};
    kw_str_resp_bulk(&text, reload->name.data, reload->name.len);
    kw_request_reply_text(worker, parent, text.data, text.len);
    kw_str_deinit(&text);
    bool has_stamps = reload->phase == STAMPING && is_same;
    return delay_reply(worker, parent, has_stamps ? kw_scripting_function_list_age_us(worker, stamps) : 0);
}

/* Returns the name in the first line. A name in quotes is returned with them, so that it matches no library. */
static struct kw_arg library_name(struct kw_arg code) {
    static const char option[] = " name=";
    struct kw_arg line = kw_arg_cut(&code, '\n');
    const char *end = line.data + line.len, *start = memmem(line.data, line.len, option, strlen(option));
    struct kw_arg name = {start ? start + strlen(option) : end, 0};
    while (name.data + name.len < end && !isspace((unsigned char)name.data[name.len])) name.len++;
    return name;
}

static void start_reload(const struct kw_call *call, struct kw_arg code, bool replaces) {
    struct reload *reload = kw_malloc(sizeof(*reload));
    *reload = (struct reload){.steps.next = send_reload_step, .phase = COMPARING, .replaces = replaces};
    struct kw_arg name = library_name(code);
    kw_str_set(&reload->code, code.data, code.len);
    kw_str_set(&reload->name, name.data, name.len);
    struct kw_broadcast_options options = {.merge = merge_reload_step,
                                           .plain = true,
                                           .reads = true,
                                           .has_steps = true,
                                           .context = reload,
                                           .free_context = reload_free};
    struct kw_str frame = {0};
    kw_resp_command(&frame, "FUNCTION LIST WITHCODE LIBRARYNAME %.*s", KW_ARG(name));
    kw_fan_out_broadcast(&call->session->pipeline, call->cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

/* ---- FUNCTION FLUSH */

struct flush {
    struct kw_async_steps steps;
    enum { LISTING, TRYING, DELETING, DELETING_SINGLY } phase;
    struct kw_args names;  /* owned; of the clients' libraries on any shard */
    size_t deleted;        /* how many of them, if that happens singly */
    struct kw_str payload; /* owned; to restore afterward, or empty */
};

static void flush_free(void *context) {
    struct flush *flush = context;
    kw_args_deinit(&flush->names);
    kw_str_deinit(&flush->payload);
    kw_free(flush);
}

static void send_step(struct kw_worker *worker KW_UNUSED, struct kw_request *parent) {
    const struct flush *flush = parent->group->context;
    struct kw_broadcast_options options = {.plain = true, .tolerant = true};
    struct kw_str frame = {0};
    KW_ASSERT(flush->phase != LISTING);
    if (flush->phase == TRYING) {
        kw_resp_command(&frame, "FUNCTION RESTORE %.*s APPEND", KW_ARG(flush->payload));
    } else if (flush->phase == DELETING_SINGLY) {
        kw_resp_command(&frame, "FUNCTION DELETE %.*s", KW_ARG(flush->names.argv[flush->deleted]));
    } else {
        kw_resp_command(&frame, "MULTI");
        for (size_t i = 0; i < flush->names.argc; i++)
            kw_resp_command(&frame, "FUNCTION DELETE %.*s", KW_ARG(flush->names.argv[i]));
        if (flush->payload.len) kw_resp_command(&frame, "FUNCTION RESTORE %.*s REPLACE", KW_ARG(flush->payload));
        kw_resp_command(&frame, "EXEC");
        options.skip = 1 + (uint32_t)flush->names.argc + (flush->payload.len > 0);
    }
    kw_fan_out_broadcast_again(parent, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

static void add_names(struct flush *flush, const redisReply *libraries) {
    for (size_t i = 0; i < kw_redis_reply_len(libraries); i++) {
        struct kw_arg name = kw_arg_of(kw_redis_reply_map_string(libraries->element[i], "library_name"));
        if (!kw_library_reserved_matches_name(name) && !kw_args_contain(&flush->names, name))
            kw_args_add(&flush->names, &name, 1);
    }
}

/* Returns the error in a node's reply that fails the command, or NULL. */
static const char *find_error(const struct flush *flush, const redisReply *reply) {
    if (!reply || reply->type == REDIS_REPLY_NIL) return "ERR Unexpected reply from a node";
    if (reply->type == REDIS_REPLY_ERROR)
        return strstr(reply->str, flush->phase == TRYING ? " already exists" : "Library not found") ? NULL : reply->str;
    for (size_t i = 0; flush->phase == DELETING && i < kw_redis_reply_len(reply); i++) {
        const redisReply *result = reply->element[i];
        if (result->type == REDIS_REPLY_ERROR && !strstr(result->str, "Library not found")) return result->str;
    }
    return NULL;
}

static bool merge_step(struct kw_worker *worker, struct kw_request *parent) {
    struct flush *flush = parent->group->context;
    bool has_failed = false, is_full = false;
    for (uint32_t i = 0; i < parent->group->part_count && !has_failed; i++) {
        redisReply *reply = kw_gather_parse_reply(&parent->group->parts[i]->reply);
        const char *error = find_error(flush, reply);
        if (error && flush->phase == DELETING && !flush->payload.len && strstr(error, "OOM ")) {
            is_full = true;
            error = NULL;
        }
        has_failed = error != NULL;
        if (error) kw_request_reply_error(worker, parent, "%s", error);
        if (!error && flush->phase == LISTING) add_names(flush, reply);
        if (reply) freeReplyObject(reply);
    }
    if (has_failed) return true;
    if (flush->phase == DELETING_SINGLY) flush->deleted++;
    if (is_full) flush->phase = DELETING_SINGLY;
    if (flush->phase == DELETING || (flush->phase == DELETING_SINGLY && flush->deleted == flush->names.argc)) {
        kw_request_reply_text(worker, parent, "+OK\r\n", 5);
        return delay_reply(worker, parent, 0);
    }
    if (flush->phase != DELETING_SINGLY)
        flush->phase = flush->phase == LISTING && flush->payload.len ? TRYING : DELETING;
    return kw_async_steps_continue(worker, parent);
}

/* Takes ownership of `payload`. */
static void start_flush(const struct kw_call *call, struct kw_str payload) {
    struct flush *flush = kw_malloc(sizeof(*flush));
    *flush = (struct flush){.steps.next = send_step, .phase = LISTING, .payload = payload};
    struct kw_broadcast_options options = {.merge = merge_step,
                                           .plain = true,
                                           .reads = true,
                                           .has_steps = true,
                                           .context = flush,
                                           .free_context = flush_free};
    struct kw_pipeline *pipeline = &call->session->pipeline;
    struct kw_str frame = {0};
    kw_resp_command(&frame, "FUNCTION LIST");
    kw_fan_out_broadcast(pipeline, call->cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

/* ---- Commands */

static bool reject(const struct kw_call *call) {
    return kw_admission_fail(call->session, call->cmd,
                             "ERR The library and function names keyway_families, keyway_names, keyway_restore, "
                             "keyway_users and " KW_RUNNER_PREFIX "* are reserved for Keyway");
}

/* The nodes reject an invalid policy, and word the error for a corrupt payload. They get none that is unchecked. */
static void restore(const struct kw_call *call) {
    struct kw_str payload = {0}, frame = {0};
    enum kw_library_dump verdict = kw_library_reserved_filter_dump(call->argv[2], &payload);
    if (verdict == KW_LIBRARY_DUMP_CORRUPT) kw_str_set(&payload, "?", 1);
    if (verdict == KW_LIBRARY_DUMP_RESERVED) {
        (void)reject(call);
    } else if (call->argc == 4 && kw_arg_is_option(&call->argv[3], "flush")) {
        start_flush(call, payload);
        return;
    } else {
        kw_resp_command_start(&frame, call->argc - 3, "FUNCTION %.*s %.*s", KW_ARG(call->argv[1]), KW_ARG(payload));
        kw_resp_command_append_args(&frame, call->argv + 3, call->argc - 3);
        broadcast_change(call, &frame);
    }
    kw_str_deinit(&frame);
    kw_str_deinit(&payload);
}

static bool is_valid_flush(const struct kw_call *call) {
    if (call->argc != 3) return call->argc == 2;
    return kw_arg_is_option(&call->argv[2], "sync") || kw_arg_is_option(&call->argv[2], "async");
}

static void forward(const struct kw_call *call) {
    struct kw_str frame = {0};
    kw_resp_command_argv(&frame, call->argv, call->argc);
    broadcast_change(call, &frame);
    kw_str_deinit(&frame);
}

static void load(const struct kw_call *call) {
    struct kw_arg code = call->argv[call->argc - 1];
    if (kw_library_reserved_matches_code(code)) {
        (void)reject(call);
        return;
    }
    bool replaces = call->argc > 3, is_valid = true;
    for (size_t i = 2; i < call->argc - 1; i++) is_valid &= kw_arg_is_option(&call->argv[i], "replace");
    if (is_valid && (replaces || keeps_state(code)))
        start_reload(call, code, replaces);
    else
        forward(call);
}

bool kw_scripting_libraries_try_run(const struct kw_call *call) {
    const char *name = call->cmd->name;
    if (strcmp(name, "function|load") == 0) {
        load(call);
    } else if (strcmp(name, "function|delete") == 0) {
        if (kw_library_reserved_matches_name(call->argv[2])) return reject(call);
        forward(call);
    } else if (strcmp(name, "function|restore") == 0) {
        restore(call);
    } else if (strcmp(name, "function|flush") == 0 && is_valid_flush(call)) {
        start_flush(call, (struct kw_str){0});
    } else {
        return false;
    }
    kw_scripting_function_list_note_change(call->session);
    return true;
}
