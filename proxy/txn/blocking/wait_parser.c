/* Parses blocking pops and XREAD across slots (also XREADGROUP), and passes them to wait.h. */
#include <math.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/alloc.h"
#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "cluster/txn/blocking/xread.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/dispatch/dispatch.h"
#include "proxy/dispatch/last_ids.h"
#include "proxy/order/gate.h"
#include "proxy/order/retry.h"
#include "proxy/request/blocking/blocking.h"
#include "proxy/request/blocking/blocking_order.h"
#include "proxy/request/blocking/wait_queue.h"
#include "proxy/request/enqueue.h"
#include "proxy/request/private/private_link.h"
#include "proxy/request/reply/async.h"
#include "proxy/request/reply/reply_names.h"
#include "proxy/session/handler.h"
#include "proxy/txn/blocking/wait.h"
#include "proxy/upstream/key_locks.h"
#include "proxy/upstream/link.h"

static const struct form {
    const char *name, *nonblocking;
    const char *where; /* the end to pop from; NULL if an argument specifies it */
    enum kw_txn_reply_shape shape;
} forms[] = {
    {"blpop", "LMPOP", "LEFT", KW_SHAPE_ELEMENT},  {"brpop", "LMPOP", "RIGHT", KW_SHAPE_ELEMENT},
    {"bzpopmin", "ZMPOP", "MIN", KW_SHAPE_MEMBER}, {"bzpopmax", "ZMPOP", "MAX", KW_SHAPE_MEMBER},
    {"blmpop", "LMPOP", NULL, KW_SHAPE_SAME},      {"bzmpop", "ZMPOP", NULL, KW_SHAPE_SAME},
    {"blmove", "LMOVE", NULL, KW_SHAPE_SAME},      {"brpoplpush", "RPOPLPUSH", NULL, KW_SHAPE_SAME},
};

static const struct form *find_form(const struct kw_command *cmd) {
    for (size_t i = 0; i < KW_ARRAY_LEN(forms); i++) {
        if (strcmp(cmd->name, forms[i].name) == 0) return &forms[i];
    }
    return NULL;
}

/* Appends the same error as Redis if the timeout is invalid. */
static void parse_timeout(const struct kw_arg *arg, uint64_t now_us, uint64_t *deadline_us, struct kw_str *error) {
    char text[64], *end = text;
    size_t len = arg->len < sizeof(text) ? arg->len : 0;
    if (len) memcpy(text, arg->data, len);
    text[len] = '\0';
    double seconds = strtod(text, &end);
    if (!len || end != text + len || text[0] == ' ' || isnan(seconds)) {
        kw_str_resp_error(error, "ERR timeout is not a float or out of range");
    } else if (seconds > 9e15) {
        kw_str_resp_error(error, "ERR timeout is out of range");
    } else if (seconds < 0) {
        kw_str_resp_error(error, "ERR timeout is negative");
    } else {
        *deadline_us = seconds > 0 && seconds < 1e10 ? now_us + (uint64_t)(seconds * 1e6) : UINT64_MAX;
    }
}

/* BLPOP key [key ...] timeout, and similar commands. Their name says which end to pop from. */
static void parse_simple_pop(const struct kw_arg *argv, size_t argc, const struct kw_arg *where,
                             struct kw_txn_wait_spec *spec) {
    spec->has_numkeys = true;
    spec->keys = argv + 1;
    spec->key_count = spec->source_count = argc - 2;
    spec->tail = where;
    spec->tail_count = 1;
}

/* BLMPOP or BZMPOP timeout numkeys key [key ...] where [COUNT count]. Returns false if numkeys is invalid. */
static bool parse_multi_pop(const struct kw_arg *argv, size_t argc, struct kw_txn_wait_spec *spec) {
    long long numkeys = 0, count = 0;
    if (!kw_arg_int(&argv[2], &numkeys) || (size_t)numkeys >= argc - 3) return false;
    spec->has_numkeys = true;
    spec->keys = argv + 3;
    spec->key_count = spec->source_count = (size_t)numkeys;
    spec->tail = spec->keys + spec->key_count;
    spec->tail_count = argc - 3 - spec->key_count;
    bool has_count = spec->tail_count == 3 && kw_arg_int(&spec->tail[2], &count);
    if (has_count && count > 0) spec->wanted = (uint32_t)MIN(count, (long long)UINT32_MAX);
    return true;
}

/* BLMOVE source destination from to timeout, or BRPOPLPUSH source destination timeout. */
static void parse_move(const struct kw_arg *argv, size_t argc, struct kw_txn_wait_spec *spec) {
    spec->has_numkeys = false;
    spec->keys = argv + 1;
    spec->key_count = 2;
    spec->source_count = 1;
    spec->tail = argv + 3;
    spec->tail_count = argc - 4;
}

/* Fills in `spec` from the arguments of a pop. Returns false if its key count is invalid. */
static bool parse_pop_args(const struct form *form, const struct kw_arg *argv, size_t argc, const struct kw_arg *where,
                           struct kw_txn_wait_spec *spec) {
    spec->name = form->nonblocking;
    spec->shape = form->shape;
    spec->wanted = 1;
    if (form->where) {
        parse_simple_pop(argv, argc, where, spec);
        return true;
    }
    if (strcmp(form->nonblocking, "LMPOP") == 0 || strcmp(form->nonblocking, "ZMPOP") == 0)
        return parse_multi_pop(argv, argc, spec);
    parse_move(argv, argc, spec);
    return true;
}

/* Appends an error if the timeout is invalid. */
static void parse_stream_args(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc, uint64_t now_us,
                              struct kw_txn_wait_spec *spec, struct kw_str *error) {
    struct kw_key_positions keys;
    long long ms = 0;
    kw_command_keys_init(&keys);
    (void)kw_command_keys(cmd, argv, argc, &keys); /* already validated */
    spec->key_count = spec->source_count = keys.count;
    kw_command_keys_deinit(&keys);
    spec->keys = argv + argc - 2 * spec->key_count;
    spec->streams = kw_xread_new(argv, argc, spec->key_count, &ms, error);
    spec->deadline_us = ms > 0 && ms < INT64_MAX / 1000 ? now_us + (uint64_t)ms * 1000 : UINT64_MAX;
}

/* Fills in `spec`, which may point to `where`, or appends an error. Returns false if a node must report the error. */
static bool parse(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc, uint64_t now_us,
                  struct kw_arg *where, struct kw_txn_wait_spec *spec, struct kw_str *error) {
    const struct form *form = find_form(cmd);
    if (form) {
        const struct kw_arg *timeout = cmd->serving->timeout == KW_TIMEOUT_FIRST ? &argv[1] : &argv[argc - 1];
        *where = kw_arg_of(form->where ? form->where : "");
        if (!parse_pop_args(form, argv, argc, where, spec)) return false;
        parse_timeout(timeout, now_us, &spec->deadline_us, error);
    } else if (cmd->serving->timeout == KW_TIMEOUT_AFTER_BLOCK) {
        parse_stream_args(cmd, argv, argc, now_us, spec, error);
    } else {
        kw_str_resp_error(error, "CROSSSLOT Cannot run '%s' across slots. Give the keys a common hash tag.", cmd->name);
    }
    return true;
}

/* Returns true if a stream read without BLOCK peeks first. A peek ignores CLIENT TRACKING and CLIENT NO-TOUCH. */
static bool skips_idle_streams(const struct kw_call *call) {
    const struct kw_pipeline *pipeline = &call->session->pipeline;
    if (kw_xread_command_streams(call->cmd, call->argv, call->argc) < KW_WAIT_MANY_STREAMS) return false;
    if (pipeline->tracking || pipeline->no_touch) return false;
    /* Whether a write is rejected must not depend on the streams that have entries. */
    if (call->cmd->flags & KW_CMD_WRITE) return pipeline->worker->server->may_lock;
    return kw_key_locks_have_module(pipeline->worker);
}

bool kw_txn_wait_parser_try_start(const struct kw_call *call) {
    struct kw_session *session = call->session;
    const struct kw_command *cmd = call->cmd;
    const struct kw_arg *argv = call->argv;
    size_t argc = call->argc;
    bool blocks = kw_xread_command_blocks(cmd, argv, argc);
    if (!blocks && !skips_idle_streams(call)) return false;
    /* A write that cannot run is rejected at once, instead of when an element arrives. */
    if (cmd->flags & KW_CMD_WRITE && kw_key_locks_lack_module(session->worker)) return false;
    struct kw_pipeline *pipeline = &session->pipeline;
    struct kw_txn_wait_spec spec = {0};
    struct kw_str frame = {0};
    struct kw_arg where;
    if (!parse(cmd, argv, argc, kw_worker_now_us(session->worker), &where, &spec, &frame)) return false;
    if (!blocks) spec.source_count = spec.deadline_us = 0;
    if (frame.len == 0) {
        kw_last_ids_look_up(call);
        struct kw_request *req = kw_request_enqueue_async(pipeline, cmd);
        kw_dispatch_keep_if_rewritten(call, req);
        req->plan.durability = call->durability;
        if (pipeline->ns) kw_reply_names_mark(req, pipeline->ns);
        kw_resp_command_argv(&frame, argv, argc);
        (void)kw_request_copy_frame(session->worker, req, frame.data, frame.len); /* needed to push elements back */
        kw_request_enqueue_add_flags(req, KW_REQF_STEPS);
        kw_txn_wait_start(session->worker, req, &spec);
    } else {
        kw_handler_send_reply(session, &frame);
    }
    kw_str_deinit(&frame);
    return true;
}

/* Takes a request that a node has rejected off its link, and makes it like one of kw_txn_wait_parser_try_start(). */
static void make_async(struct kw_link *link, struct kw_request *req) {
    struct kw_pipeline *pipeline = req->pipeline;
    kw_request_clear_reply(pipeline->worker, req);
    kw_private_link_finished(link, req);
    kw_order_retry_deactivate(req);
    kw_wait_queue_leave(pipeline, req);
    if (req->blocking.place) kw_blocking_order_free(req);

    req->plan.flags &= ~(uint32_t)(KW_REQF_EXCLUSIVE | KW_REQF_UNBOUNDED | KW_REQF_DURABLE);
    kw_order_gate_note_exclusive_end(pipeline);
    kw_request_enqueue_add_flags(req, KW_REQF_LOCAL | KW_REQF_STEPS);
    req->attempt.target = NULL;
    kw_async_begin(pipeline->worker, req);
}

bool kw_txn_wait_parser_resume(struct kw_link *link, struct kw_request *req, const char *error, size_t len) {
    struct kw_worker *worker = link->worker;
    if (!kw_resp_is_error(error, len, "WRONGTYPE") || !kw_blocking_can_rewind(req)) return false;
    if (!kw_key_locks_enforced(&link->locks) || req->blocking.unblocked_by_proxy) return false;

    struct kw_txn_wait_spec spec = {0};
    struct kw_str invalid = {0};
    struct kw_arg where, *argv;
    size_t argc = kw_request_args(req, &argv);
    bool is_valid = parse(req->plan.cmd, argv, argc, kw_worker_now_us(worker), &where, &spec, &invalid) && !invalid.len;
    if (is_valid) {
        if (req->blocking.until_us) spec.deadline_us = req->blocking.until_us;
        make_async(link, req);
        kw_txn_wait_start(worker, req, &spec);
    }
    kw_str_deinit(&invalid);
    kw_free(argv);
    return is_valid;
}
