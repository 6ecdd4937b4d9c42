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

/* ---- Replies that wait for the lease */

struct delayed_reply {
    uv_timer_t timer;
    struct kw_worker *worker;
    struct kw_request *req; /* asynchronous */
    struct kw_str text;     /* owned */
};

static void delayed_reply_free(uv_handle_t *timer) {
    struct delayed_reply *reply = timer->data;
    kw_str_deinit(&reply->text);
    kw_free(reply);
}

static void on_lease_expired(uv_timer_t *timer) {
    struct delayed_reply *reply = timer->data;
    kw_async_end(reply->worker, reply->req);
    reply->req->start_us += KW_FUNCTION_LEASE_US; /* the wait is no reason to log it as slow */
    kw_request_reply_text(reply->worker, reply->req, reply->text.data, reply->text.len);
    kw_reply_queue_complete(reply->worker, reply->req);
    kw_worker_wake(reply->worker);
    uv_close((uv_handle_t *)timer, delayed_reply_free);
}

/* Sends the request's reply once no proxy can use a list from before now. Returns false, for a merge to return. */
static bool delay_reply(struct kw_worker *worker, struct kw_request *req) {
    enum { MARGIN_MS = 3 }; /* for the timer's resolution, and for clocks that run at different rates */
    struct delayed_reply *reply = kw_malloc(sizeof(*reply));
    *reply = (struct delayed_reply){.worker = worker, .req = req};
    kw_outq_append_to(&req->reply, 0, &reply->text);
    kw_outq_clear(&req->reply, worker->pool);
    kw_async_begin(worker, req);
    uv_update_time(&worker->loop);
    uv_timer_init(&worker->loop, &reply->timer);
    reply->timer.data = reply;
    uv_timer_start(&reply->timer, on_lease_expired, KW_FUNCTION_LEASE_US / 1000 + MARGIN_MS, 0);
    return false;
}

static bool merge_change(struct kw_worker *worker, struct kw_request *parent) {
    bool is_merged = kw_fan_out_merge_for(parent->plan.cmd, KW_SERVE_SHARDS)(worker, parent);
    KW_ASSERT(is_merged);
    return parent->reply_type == '-' || delay_reply(worker, parent);
}

static void broadcast_change(const struct kw_call *call, const struct kw_str *frame) {
    struct kw_broadcast_options options = {.merge = merge_change};
    kw_fan_out_broadcast(&call->session->pipeline, call->cmd, frame->data, frame->len, &options);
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
        return delay_reply(worker, parent);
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

/* FUNCTION RESTORE does not check this, so that a backup or an import keeps every library. */
static void reject_state(const struct kw_call *call, const struct kw_library_state *state) {
    enum { NAME_MAX_BYTES = 100 };
    struct kw_arg name = {state->variable.data, MIN(state->variable.len, NAME_MAX_BYTES)};
    struct kw_str error = {0};
    if (state->is_unknown) {
        kw_str_append_text(&error, KW_LIBRARY_STATE_ERROR
                           ": it is too complex to check whether its calls change its "
                           "variables. Split it, or add the line '" KW_LIBRARY_STATE_CACHE_COMMENT " *' if no result "
                           "depends on an earlier call's variables.");
    } else {
        kw_str_printf(
            &error,
            KW_LIBRARY_STATE_ERROR
            ": line %u changes the variable '%.*s', which later calls can read. Each "
            "shard has its own value, and calls can reset it. Keep the value in a key. If it is only a cache, "
            "add the line '" KW_LIBRARY_STATE_CACHE_COMMENT " %.*s'.",
            state->line, KW_ARG(name), KW_ARG(name));
    }
    (void)kw_admission_fail(call->session, call->cmd, error.data);
    kw_str_deinit(&error);
}

static void load(const struct kw_call *call) {
    struct kw_arg code = call->argv[call->argc - 1];
    if (kw_library_reserved_matches_code(code)) {
        (void)reject(call);
        return;
    }
    struct kw_library_state state = kw_library_state_find(code);
    if (kw_library_state_exists(&state))
        reject_state(call, &state);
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
