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

#include "base/alloc.h"
#include "base/args.h"
#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "cluster/redis_reply.h"
#include "lua/library/library.h"
#include "lua/library/reserved.h"
#include "proxy/dispatch/admission.h"
#include "proxy/request/fan_out.h"
#include "proxy/request/reply/async.h"
#include "proxy/session/gather.h"
#include "proxy/session/session.h"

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
        return true;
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
        struct kw_broadcast_options options = {.merge = kw_fan_out_merge_for(call->cmd, KW_SERVE_SHARDS)};
        kw_resp_command_start(&frame, call->argc - 3, "FUNCTION %.*s %.*s", KW_ARG(call->argv[1]), KW_ARG(payload));
        kw_resp_command_append_args(&frame, call->argv + 3, call->argc - 3);
        kw_fan_out_broadcast(&call->session->pipeline, call->cmd, frame.data, frame.len, &options);
    }
    kw_str_deinit(&frame);
    kw_str_deinit(&payload);
}

static bool is_valid_flush(const struct kw_call *call) {
    if (call->argc != 3) return call->argc == 2;
    return kw_arg_is_option(&call->argv[2], "sync") || kw_arg_is_option(&call->argv[2], "async");
}

bool kw_scripting_libraries_try_run(const struct kw_call *call) {
    const char *name = call->cmd->name;
    if (strcmp(name, "function|load") == 0)
        return kw_library_reserved_matches_code(call->argv[call->argc - 1]) && reject(call);
    if (strcmp(name, "function|delete") == 0) return kw_library_reserved_matches_name(call->argv[2]) && reject(call);
    if (strcmp(name, "function|restore") == 0) {
        restore(call);
        return true;
    }
    if (strcmp(name, "function|flush") != 0 || !is_valid_flush(call)) return false;
    start_flush(call, (struct kw_str){0});
    return true;
}
