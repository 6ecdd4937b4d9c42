/*
 * Plans and dispatches a command that admission.c has let through, or passes it to a feature's stage
 * (core/features.h). The run_*() functions return false if it must wait.
 */
#include "proxy/dispatch/dispatch.h"

#include <string.h>

#include "base/alloc.h"
#include "base/dialect.h"
#include "base/resp/command.h"
#include "cluster/catalog/client_user.h"
#include "cluster/keyspace/name_rule.h"
#include "cluster/slot.h"
#include "lua/client_scripts/function_runner.h"
#include "lua/client_scripts/script.h"
#include "lua/registry/script_calls.h"
#include "lua/registry/script_registry.h"
#include "proxy/core/alert.h"
#include "proxy/core/client_command.h"
#include "proxy/core/consistency.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/slowlog.h"
#include "proxy/core/worker.h"
#include "proxy/dispatch/admission.h"
#include "proxy/dispatch/key_mapping.h"
#include "proxy/dispatch/keyless.h"
#include "proxy/dispatch/last_ids.h"
#include "proxy/dispatch/quirk.h"
#include "proxy/dispatch/request_size.h"
#include "proxy/dispatch/reserved_keys.h"
#include "proxy/dispatch/script_broadcast.h"
#include "proxy/order/batch.h"
#include "proxy/order/bundle.h"
#include "proxy/order/gate.h"
#include "proxy/order/push.h"
#include "proxy/request/enqueue.h"
#include "proxy/request/fan_out.h"
#include "proxy/request/reply/reply_names.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/request/retry/repeat_risk.h"
#include "proxy/request/route/routing_table.h"
#include "proxy/request/send/coalesce.h"
#include "proxy/request/send/send.h"
#include "proxy/session/flush_event.h"
#include "proxy/session/intake.h"
#include "proxy/session/session.h"
#include "proxy/session/transaction.h"

/* Fills worker->argv from the parsed request. Returns false if out of memory. */
static KW_INLINE bool fill_argv(struct kw_worker *worker, const struct kw_request_parser *parse, const char *base,
                                unsigned big_count) {
    size_t count = parse->argc_seen;
    if (!kw_worker_argv_reserve(worker, count)) return false;
    if (KW_UNLIKELY(parse->is_inline)) base = parse->unquoted;
    struct kw_arg *argv = worker->argv;
    const struct kw_request_arg *args = parse->args;
    if (KW_LIKELY(big_count == 0)) {
        for (; count > 0; count--, args++) *argv++ = (struct kw_arg){base + args->off, args->len};
    } else {
        for (; count > 0; count--, args++) *argv++ = (struct kw_arg){args->big ? NULL : base + args->off, args->len};
    }
    return true;
}

KW_INLINE struct kw_request *kw_dispatch_enqueue(struct kw_session *session, const struct kw_command *cmd, int slot) {
    struct kw_request *req = kw_request_new(session->worker);
    req->plan.cmd = cmd;
    req->plan.slot = (int16_t)slot;
    req->start_us = kw_worker_now_us(session->worker);
    req->plan.flags = kw_request_flags_of(cmd);
    kw_request_enqueue(&session->pipeline, req);
    return req;
}

static KW_NOINLINE void keep_command(const struct kw_call *call, struct kw_request *req) {
    req->replay.database = call->session->pipeline.database;
    kw_intake_keep_client_frame(call->frame, call->session->worker, &req->replay.command);
}

KW_INLINE void kw_dispatch_keep_if_rewritten(const struct kw_call *call, struct kw_request *req) {
    if (KW_UNLIKELY(call->frame->original != NULL)) keep_command(call, req);
}

/* Takes the request's bytes by reference, with large arguments in their places. */
static int take_frame(struct kw_worker *worker, struct kw_request *req, const struct kw_frame_source *frame) {
    if (frame->big_count == 0) {
        req->frame = (struct kw_frame){.chunk = kw_chunk_ref(frame->chunk), .off = frame->off, .len = frame->len};
        return 0;
    }
    size_t done = 0;
    for (unsigned i = 0; i <= frame->big_count; i++) {
        size_t upto = i < frame->big_count ? frame->bigs[i].at : frame->len;
        int err = kw_outq_ref_try(&req->frame.rest, worker->pool, frame->chunk, frame->off + done, upto - done);
        if (err) return err;
        if (i < frame->big_count) kw_outq_splice(&req->frame.rest, &frame->bigs[i].data);
        done = upto;
    }
    return 0;
}

void kw_dispatch_send(struct kw_session *session, struct kw_request *req, const struct kw_str *frame) {
    if (frame->len < KW_REF_MIN) {
        kw_request_send(&session->pipeline, req, frame->data, frame->len);
    } else if (kw_request_copy_frame(session->worker, req, frame->data, frame->len)) {
        kw_reply_queue_fail_out_of_memory(session->worker, req);
    } else {
        kw_request_send(&session->pipeline, req, NULL, 0);
    }
}

/* A batch locks only the declared keys or their tags. It cannot kill a script, or count its messages' subscribers. */
static bool is_batchable_script(const struct kw_call *call, const struct kw_request *req) {
    const unsigned excluded = KW_SCRIPT_NODE_WIDE | KW_SCRIPT_COMPUTED_CALLS | KW_SCRIPT_HIDDEN_CALLS |
                              KW_SCRIPT_NAMES_PUBLISH | KW_SCRIPT_NAMES_SPUBLISH | KW_SCRIPT_RANDOMSEED |
                              KW_SCRIPT_CALLS_UNROUTED;
    const struct kw_script *script = req->plan.script;
    if (!call->variant || !script || req->plan.slot < 0) return false;
    if (call->plan.flags & KW_SCRIPT_UNDECLARED_KEYS && !call->plan.stays_in_tags) return false;
    if (call->plan.flags & excluded || call->plan.names > KW_SCRIPT_NAMES_KEYS || call->plan.moved_keys) return false;
    struct kw_worker *worker = call->session->worker;
    if (!(req->plan.flags & KW_REQF_STRICT) || call->frame->original_cmd) return false;
    return !kw_server_limits(worker->server)->script_kill_us &&
           kw_repeat_risk_of_request(worker, req) != KW_RISK_UNPROVEN;
}

/* Prepares a script call. An EVALSHA records which scripts are known now; see lua/registry/script_registry.h. */
static void prepare_script_call(const struct kw_call *call, struct kw_request *req) {
    const struct kw_worker *worker = call->session->worker;
    req->plan.script = kw_script_retain(call->script);
    unsigned effects = req->plan.script ? call->plan.flags : KW_SCRIPT_ANY_KEY;
    req->plan.flags |= kw_order_push_flags(call->cmd, effects);
    if (effects & KW_SCRIPT_RANDOMSEED) req->plan.flags |= KW_REQF_SETS_SEED;
    if (effects & KW_SCRIPT_NAMES_TIME) req->plan.flags |= KW_REQF_READS_TIME;
    bool needs_guard =
        effects & KW_SCRIPT_USE_AFTER_DELETE && req->plan.slot >= 0 && kw_routing_table_may_migrate(worker);
    bool needs_multi = call->plan.needs_bundle && !kw_request_is_read(req);
    if (needs_guard || needs_multi) {
        req->plan.flags |= KW_REQF_MULTIKEY;
        kw_order_bundle_require(req, needs_guard, needs_multi);
    }
    if (!needs_guard && !needs_multi && is_batchable_script(call, req)) req->plan.flags |= KW_REQF_BATCHABLE;
    if (call->plan.stays_in_tags) req->plan.flags |= KW_REQF_WHOLE_TAG;
    if (!(req->plan.cmd->traits & KW_TRAIT_SCRIPT_DIGEST)) return;
    req->plan.flags |= KW_REQF_EVALSHA;
    req->plan.script_sequence = kw_script_registry_sequence(worker->server->scripts);
}

static KW_NOINLINE void forward_function(const struct kw_call *call, struct kw_request *req) {
    struct kw_session *session = call->session;
    struct kw_worker *worker = session->worker;
    if (!kw_client_command_is_kept(req)) keep_command(call, req);
    req->plan.flags |= KW_REQF_FCALL;
    kw_session_cold(session)->pipeline.restricted_scripts = true;
    kw_str_clear(&worker->scratch);
    kw_function_runner_append_call(worker->scripts.cache, call->variant, call->argv, call->argc, true,
                                   &worker->scratch);
    kw_dispatch_send(session, req, &worker->scratch);
}

static void forward(const struct kw_call *call, const struct kw_plan *plan) {
    struct kw_session *session = call->session;
    const struct kw_command *cmd = call->cmd;
    const struct kw_frame_source *frame = call->frame;
    struct kw_worker *worker = session->worker;
    struct kw_request *req = kw_dispatch_enqueue(session, cmd, plan->slot);
    const char *bytes = frame->base;
    size_t len = frame->len;
    bool guarded = kw_quirk_script_wrap_wanted(cmd);
    if (KW_UNLIKELY(frame->original || guarded)) keep_command(call, req);
    req->plan.durability = call->durability;
    if (plan->key_count > 1) req->plan.flags |= KW_REQF_MULTIKEY;
    if (KW_UNLIKELY(plan->serve == KW_SERVE_ANY)) req->plan.flags |= KW_REQF_READONLY;
    if (plan->slot < 0 && !kw_client_user_allows(cmd)) req->plan.flags |= KW_REQF_ADMIN;
    if (KW_UNLIKELY(req->plan.flags & KW_REQF_SCRIPT)) prepare_script_call(call, req);
    if (KW_UNLIKELY(session->pipeline.ns)) {
        kw_reply_names_mark(req, session->pipeline.ns);
        if (frame->original_cmd) {
            req->plan.cmd = frame->original_cmd;
            /* A migrating slot rejects a listing such as KEYS, but would run a later write that changes its result. */
            if (kw_name_rule(req->plan.cmd) == KW_NAMES_DATABASE && req->plan.slot >= 0)
                req->plan.flags |= KW_REQF_MULTIKEY;
        }
    }
    if (KW_UNLIKELY(call->variant && call->variant->is_function)) {
        forward_function(call, req);
        return;
    }
    if (KW_UNLIKELY(cmd->traits & KW_TRAIT_CURSOR)) req->plan.flags |= KW_REQF_RUN;
    if (KW_UNLIKELY(plan->serve == KW_SERVE_PUBLISH)) {
        req->plan.flags |= KW_REQF_PUBLISH;
        if (plan->slot < 0 && kw_features.route_publish(worker, req, call->argv, &worker->scratch)) {
            kw_dispatch_send(session, req, &worker->scratch);
            return;
        }
    }
    if (KW_UNLIKELY(plan->kind == KW_PLAN_EXCLUSIVE)) {
        if (plan->serve == KW_SERVE_WATCH) kw_session_cold(session); /* the state of WATCH is kept there */
        /* WATCH is idempotent, so it can be retried. */
        uint32_t kind = plan->serve == KW_SERVE_WATCH ? KW_REQF_WATCH | KW_REQF_READONLY : KW_REQF_UNBOUNDED;
        kw_request_enqueue_add_flags(req, KW_REQF_EXCLUSIVE | kind);
    }
    if (KW_UNLIKELY(frame->parse->is_inline || guarded)) {
        kw_str_clear(&worker->scratch);
        if (guarded) {
            kw_quirk_script_wrap_encode(&worker->scratch, cmd, call->argv, call->argc);
        } else {
            kw_resp_command_argv(&worker->scratch, call->argv, call->argc); /* nodes do not get inline commands */
        }
        bytes = worker->scratch.data;
        len = worker->scratch.len;
        if (len >= KW_REF_MIN) {
            kw_dispatch_send(session, req, &worker->scratch);
            return;
        }
    } else if (KW_UNLIKELY(len >= KW_REF_MIN || frame->big_count > 0)) {
        if (take_frame(worker, req, frame)) {
            kw_reply_queue_fail_out_of_memory(session->worker, req);
            return;
        }
        bytes = NULL;
    }
    if (!kw_coalesce_try(worker, req, bytes, len)) kw_request_send(&session->pipeline, req, bytes, len);
}

/* Makes a large argument contiguous, because it must be read. */
static bool flatten(struct kw_worker *worker, const struct kw_outq *data, uint32_t arg, struct kw_outq *keep) {
    struct kw_chunk *chunk = kw_chunk_new_try(worker->pool, data->bytes);
    if (!chunk) return false;
    chunk->len = kw_outq_peek(data, chunk->data, data->bytes);
    int err = kw_outq_ref_try(keep, worker->pool, chunk, 0, chunk->len);
    worker->argv[arg].data = chunk->data;
    kw_chunk_unref(chunk);
    return err == 0;
}

/* Returns true if planning or running the command needs the argument to be contiguous. */
static bool needs_contiguous(const struct kw_command *cmd, uint32_t arg, size_t argc) {
    enum kw_serve serve = cmd->serving->how;
    if (serve == KW_SERVE_LOCAL || serve == KW_SERVE_SHARDS || cmd->traits & KW_TRAIT_CAS) return true;
    if (serve == KW_SERVE_SPLIT_SET) return arg % 2 == 1;
    if (cmd->flags & KW_CMD_MOVABLEKEYS || !cmd->keys_simple) return true; /* any argument may be a key */
    int last = cmd->last_key < 0 ? (int)argc + cmd->last_key : cmd->last_key;
    return cmd->first_key > 0 && (int)arg >= cmd->first_key && (int)arg <= last &&
           ((int)arg - cmd->first_key) % cmd->key_step == 0;
}

/*
 * Returns false if a command such as MSET must run as a transaction when its keys are in several slots. The parts of a
 * strict one need batches, or the news that the cluster has none and that its client is not strict after all.
 */
static bool may_split(const struct kw_session *session) {
    const struct kw_server *server = session->worker->server;
    if (!kw_consistency_is_explicit(&session->pipeline) || kw_order_batch_is_available(session->worker)) return true;
    return server->meta_sync && !server->may_lock_known;
}

static bool flatten_large_args(struct kw_session *session, const struct kw_command *cmd,
                               const struct kw_frame_source *frame, struct kw_outq *keep) {
    const struct kw_request_parser *parse = frame->parse;
    /* For a restricted user, any argument may be a channel or a privileged option. */
    bool all = session->user->restricted || !session->authenticated;
    /* It may become a cross-slot transaction. */
    bool is_split = cmd->serving->how == KW_SERVE_SPLIT_SET && may_split(session);
    all |= !(cmd->keys_simple && cmd->last_key == 1) && !is_split;
    all |= session->worker->routes.channel_mode == KW_CHANNELS_SPREAD && cmd->serving->how == KW_SERVE_PUBLISH;
    for (uint32_t i = 0, nth = 0; i < parse->argc_seen; nth += parse->args[i++].big) {
        if (!parse->args[i].big || (!all && !needs_contiguous(cmd, i, parse->argc_seen))) continue;
        KW_ASSERT(nth < frame->big_count);
        if (!flatten(session->worker, &frame->bigs[nth].data, i, keep)) return false;
    }
    return true;
}

/* The main thread can change the settings after flatten_large_args(), which has then already decided for a split. */
static bool has_scattered_arg(const struct kw_call *call) {
    for (size_t i = 0; call->frame->big_count > 0 && i < call->argc; i++) {
        if (!call->argv[i].data) return true;
    }
    return false;
}

/* Splits the command. Large values are passed by the index of their argument. */
static void split(const struct kw_call *call, const struct kw_plan *plan) {
    const struct kw_frame_source *frame = call->frame;
    struct kw_outq *by_arg = frame->big_count ? kw_calloc(call->argc, sizeof(*by_arg)) : NULL;
    for (size_t i = 0, nth = 0; by_arg && i < call->argc; i++) {
        if (frame->parse->args[i].big) kw_outq_splice(&by_arg[i], &frame->bigs[nth++].data);
    }
    kw_fan_out_split(&call->session->pipeline, call->cmd, plan, call->argv, by_arg, call->durability);
    if (!by_arg) return;
    for (size_t i = 0; i < call->argc; i++) kw_outq_clear(&by_arg[i], call->session->worker->pool);
    kw_free(by_arg);
}

static void run_on_all_shards(const struct kw_call *call) {
    const struct kw_command *cmd = call->cmd;
    if (kw_features.try_broadcast(call)) return;
    if (cmd->traits & KW_TRAIT_SCRIPT_LOAD) {
        kw_script_broadcast_load(call);
        return;
    }
    struct kw_str frame = {0};
    kw_resp_command_argv(&frame, call->argv, call->argc);
    struct kw_broadcast_options options = {.merge = kw_fan_out_merge_for(cmd, KW_SERVE_SHARDS),
                                           .needs_run_id = (cmd->acl_categories & KW_ACL_KEYSPACE) != 0};
    if (cmd->origin == KW_COMMAND_LEARNED && cmd->request_policy == KW_REQ_ALL_NODES) options.to = KW_TO_LIVE_NODES;
    kw_fan_out_broadcast(&call->session->pipeline, cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

/* Updates the stored scripts after SCRIPT LOAD and SCRIPT FLUSH. scripting/registry.h handles EVAL. */
static void update_script_cache(struct kw_session *session, const struct kw_command *cmd, size_t argc) {
    struct kw_worker *worker = session->worker;
    struct kw_script_registry *scripts = worker->server->scripts;
    const struct kw_arg *argv = worker->argv;
    if (session->transaction) return;
    if (cmd->traits & KW_TRAIT_SCRIPT_LOAD && argc == 3) {
        kw_script_registry_register(scripts, argv[2].data, argv[2].len);
    } else if (kw_script_calls_is_flush(cmd, argv, argc)) {
        kw_script_registry_clear(scripts);
    }
}

/* Sends and frees the error. Returns true, because the command is done. */
static KW_NOINLINE bool reject(struct kw_session *session, const struct kw_command *cmd, struct kw_str *error) {
    kw_admission_reject(session, cmd, error);
    kw_str_deinit(error);
    return true;
}

static KW_NOINLINE bool rejects_reserved_key(struct kw_session *session, const struct kw_command *cmd) {
    struct kw_str error = {0};
    return kw_reserved_keys_reject_name(session, &session->worker->argv[1], &error) && reject(session, cmd, &error);
}

/* Moves the client to links of its own. Returns false if it must first wait for its requests on shared links. */
static KW_NOINLINE bool begin_borrowing(struct kw_session *session, const struct kw_command *cmd) {
    if (!(cmd->flags & KW_CMD_MODULE) && !kw_dialect_has(KW_DIALECT_FLUSH_SUSPENDS)) return true;
    if (!session->pipeline.borrows && kw_order_gate_awaits_earlier(&session->pipeline)) return false;
    session->pipeline.borrows = true;
    return true;
}

/* Continues with the command that `rewrite` makes of the call, or sends its error. */
static KW_INLINE bool run_rewritten(struct kw_call *call,
                                    bool (*rewrite)(struct kw_call *, struct kw_mapped_command *, struct kw_str *),
                                    bool (*next)(struct kw_call *)) {
    struct kw_mapped_command mapped;
    struct kw_str error = {0};
    if (!rewrite(call, &mapped, &error)) return reject(call->session, call->cmd, &error);
    if (mapped.chunk) mapped.frame.original = kw_intake_client_frame(call->frame);
    struct kw_call rewritten = *call;
    rewritten.cmd = mapped.cmd;
    rewritten.frame = &mapped.frame;
    rewritten.argv = call->session->worker->argv;
    rewritten.argc = mapped.argc;
    bool taken = next(&rewritten);
    call->is_queued = rewritten.is_queued;
    kw_key_mapping_end(&mapped);
    return taken;
}

KW_NOINLINE bool kw_dispatch_run_named(struct kw_call *call) {
    struct kw_session *session = call->session;
    const struct kw_command *cmd = call->cmd;
    size_t argc = call->argc;
    struct kw_worker *worker = session->worker;
    struct kw_plan plan;
    struct kw_str error = {0};
    bool is_large = call->frame->big_count > 0 || call->frame->len >= KW_REF_MIN;
    if (KW_UNLIKELY(is_large) && kw_request_size_rejects_call(call, &error)) return reject(session, cmd, &error);
    if (KW_UNLIKELY(cmd->flags & KW_CMD_NOSCRIPT)) {
        if (kw_request_size_rejects_script(call, &error)) return reject(session, cmd, &error);
        if (cmd->serving->handler == KW_HANDLER_fenced) return kw_features.run_fenced(call);
        update_script_cache(session, cmd, argc);
        if (KW_UNLIKELY(call->plan.may_flush)) kw_flush_event_report_or_queue(session, KW_FLUSH_SCRIPT);
    }
    if (KW_UNLIKELY(cmd->traits & KW_TRAIT_CAS) && kw_quirk_vadd_has_cas(call))
        return run_rewritten(call, kw_quirk_vadd_drop_cas, kw_dispatch_run_named);
    if (KW_UNLIKELY(cmd->serving->how == KW_SERVE_PUBLISH) && kw_reserved_keys_is_events_channel(&call->argv[1]))
        return kw_admission_fail(session, cmd, KW_RESERVED_CHANNEL_ERROR);
    enum kw_command_routing routing = KW_ROUTING_UNSET;
    if (KW_UNLIKELY(cmd->traits & KW_TRAIT_UNROUTED)) {
        routing = kw_keyless_route(worker, cmd, session->transaction != NULL, &error);
        if (routing == KW_ROUTING_UNSET) return reject(session, cmd, &error);
    }
    if (KW_UNLIKELY(session->transaction != NULL) && kw_features.queue(call)) return true;
    if (KW_UNLIKELY(cmd->traits & KW_TRAIT_SUSPENDS) && !begin_borrowing(session, cmd)) return false;
    kw_planner_plan(worker->planner, cmd, worker->argv, argc, &plan);
    if (KW_UNLIKELY(routing == KW_ROUTING_ALL_SHARDS)) plan.kind = KW_PLAN_SHARDS;
    kw_hot_keys_observe(&worker->hot_keys, &plan, worker->argv);
    if (KW_UNLIKELY(plan.serve == KW_SERVE_WATCH)) {
        if (kw_features.rejects_state(session, &error)) return reject(session, cmd, &error);
        session->has_watched = true;
        if (kw_features.widens_watch(session, worker->argv, argc, &plan)) return kw_features.run_watch(call);
    }
    switch (plan.kind) {
    case KW_PLAN_FORWARD:
    case KW_PLAN_EXCLUSIVE:
        if (kw_reserved_keys_reject(session, cmd, worker->argv, argc, &plan, &error))
            return reject(session, cmd, &error);
        if (KW_UNLIKELY(cmd->flags & KW_CMD_MOVABLEKEYS) && kw_features.may_leave_slot(call))
            return kw_features.run_leaving_slot(call, plan.slot);
        if (KW_UNLIKELY(plan.serve == KW_SERVE_SLOT) && kw_handler_rejects_cluster_command(session, cmd, &error))
            return reject(session, cmd, &error);
        if (KW_UNLIKELY(plan.kind == KW_PLAN_EXCLUSIVE)) kw_last_ids_look_up(call);
        forward(call, &plan);
        break;
    case KW_PLAN_SPLIT:
        if (!may_split(session) && !has_scattered_arg(call)) return kw_features.run_unplannable(call, &plan);
        if (kw_reserved_keys_reject(session, cmd, worker->argv, argc, &plan, &error))
            return reject(session, cmd, &error);
        split(call, &plan);
        break;
    case KW_PLAN_LOCAL:
        if (kw_order_gate_must_wait(&session->pipeline, cmd, KW_GATE_LOCAL)) return false;
        if (cmd->traits & KW_TRAIT_EXEC && kw_transaction_runs_alone(session) &&
            kw_order_gate_awaits_earlier(&session->pipeline))
            return false;
        if (cmd->traits & KW_TRAIT_STATE && kw_features.rejects_state(session, &error))
            return reject(session, cmd, &error);
        if (cmd->traits & KW_TRAIT_EXEC && kw_transaction_has_non_atomic(session))
            return kw_features.run_exec_in_steps(call);
        kw_dispatch_local_run(call);
        kw_order_gate_note_started(&session->pipeline, cmd, KW_GATE_LOCAL);
        return !kw_handler_awaits_shards(session);
    case KW_PLAN_SHARDS:
        if (kw_order_gate_must_wait(&session->pipeline, cmd, KW_GATE_BROADCAST)) return false;
        const struct kw_request *previous = session->pipeline.queue_tail;
        run_on_all_shards(call);
        kw_slowlog_attach_call(&session->pipeline, previous, worker->argv, argc);
        kw_order_gate_note_started(&session->pipeline, cmd, KW_GATE_BROADCAST);
        return !kw_handler_awaits_shards(session);
    case KW_PLAN_ERROR: return kw_features.run_unplannable(call, &plan);
    }
    return true;
}

static bool run_mapped(struct kw_call *call) {
    uint64_t *count = &call->session->worker->stats.in_database[call->session->pipeline.database];
    bool taken = kw_dispatch_run_named(call);
    *count += taken;
    return taken;
}

KW_NOINLINE bool kw_dispatch_run_renamed(struct kw_call *call) {
    return run_rewritten(call, kw_key_mapping_begin, run_mapped);
}

/* Selects name mapping or direct execution. */
static inline bool run_plan(struct kw_call *call) {
    if (KW_LIKELY(!call->session->pipeline.ns)) return kw_dispatch_run_named(call);
    return call->cmd->traits & KW_TRAIT_DATABASE ? kw_features.run_copy(call) : kw_dispatch_run_renamed(call);
}

KW_NOINLINE bool kw_dispatch_continue(struct kw_call *call) {
    return call->plan.is_replaced ? run_rewritten(call, kw_features.replace_script, run_plan) : run_plan(call);
}

/*
 * Does what run_plan() would do with a `single_key` command, which needs no planning. Returns false, without any
 * effect, if the session or the frame needs more than that.
 */
static KW_INLINE bool try_single_key(struct kw_session *session, const struct kw_command *cmd,
                                     const struct kw_frame_source *frame) {
    struct kw_worker *worker = session->worker;
    const struct kw_arg *argv = worker->argv;
    struct kw_arg bytes = {frame->base, frame->len};
    if (KW_UNLIKELY(session->transaction || frame->parse->is_inline || frame->big_count || bytes.len >= KW_REF_MIN))
        return false;
    int slot;
    if (KW_UNLIKELY(session->pipeline.ns)) {
        if ((slot = kw_key_mapping_map_single(session, &bytes)) < 0) return false;
        worker->stats.in_database[session->pipeline.database]++;
    } else {
        slot = (int)kw_slot_of_key(argv[1].data, argv[1].len);
    }
    kw_hot_keys_observe_one(&worker->hot_keys, slot, argv);
    if (KW_UNLIKELY(!session->pipeline.database && kw_reserved_keys_may_match_name(&argv[1], slot)) &&
        rejects_reserved_key(session, cmd))
        return true;
    struct kw_request *req = kw_dispatch_enqueue(session, cmd, slot);
    req->plan.ns = session->pipeline.ns;
    if (!kw_coalesce_try(worker, req, bytes.data, bytes.len))
        kw_request_send_inline(&session->pipeline, req, bytes.data, bytes.len);
    return true;
}

static KW_NOINLINE bool run_any(struct kw_session *session, const struct kw_command *cmd,
                                const struct kw_frame_source *frame, size_t argc) {
    struct kw_call call = {.session = session, .cmd = cmd, .frame = frame, .argv = session->worker->argv, .argc = argc};
    return KW_UNLIKELY(kw_alert_flags(session->worker->alert)) ? kw_features.run_alert(&call) : run_plan(&call);
}

/* Returns true for a SET with enough arguments for both GET and a digest. */
static KW_INLINE bool may_reply_twice(const struct kw_command *cmd, size_t argc) {
    return KW_UNLIKELY(argc >= 6) && strcmp(cmd->name, "set") == 0;
}

static KW_INLINE bool run(struct kw_session *session, const struct kw_command *cmd, const struct kw_frame_source *frame,
                          size_t argc) {
    if (may_reply_twice(cmd, argc) && kw_quirk_rejects_digest(session, cmd, argc)) return true;
    bool is_plain = cmd->single_key && !kw_alert_flags(session->worker->alert);
    return KW_LIKELY(is_plain && try_single_key(session, cmd, frame)) || run_any(session, cmd, frame, argc);
}

static KW_NOINLINE bool run_script(struct kw_session *session, const struct kw_command *cmd,
                                   const struct kw_frame_source *frame, size_t argc) {
    struct kw_call call = {.session = session, .cmd = cmd, .frame = frame, .argv = session->worker->argv, .argc = argc};
    return kw_features.run_script(&call);
}

KW_NOINLINE bool kw_dispatch_run_wrapped(struct kw_session *session, const struct kw_command *cmd,
                                         const struct kw_frame_source *frame, size_t argc) {
    return cmd->flags & KW_CMD_NOSCRIPT ? run_script(session, cmd, frame, argc) : run(session, cmd, frame, argc);
}

/* Runs a command, and charges it to the user's quotas. */
static KW_NOINLINE bool run_charged(struct kw_session *session, const struct kw_command *cmd,
                                    const struct kw_frame_source *frame, size_t argc) {
    size_t bytes = frame->len;
    for (unsigned i = 0; i < frame->big_count; i++) bytes += frame->bigs[i].data.bytes;
    if (!kw_dispatch_run_wrapped(session, cmd, frame, argc)) return false;
    kw_session_user_charge(session, KW_QUOTA_REQUESTS, 1);
    kw_session_user_charge(session, KW_QUOTA_BYTES, bytes);
    return true;
}

/* Admits and runs a command that has large arguments. The user's permissions may depend on them. */
static KW_NOINLINE bool run_large(struct kw_session *session, const struct kw_frame_source *frame, size_t argc) {
    struct kw_pool *pool = session->worker->pool;
    struct kw_outq flattened = {0};
    const struct kw_command *cmd = kw_command_resolve(session->worker->argv, argc);
    bool taken = true;
    if (cmd && !flatten_large_args(session, cmd, frame, &flattened)) {
        kw_session_close(session);
    } else if ((cmd = kw_admission_check(session, frame->parse, false))) {
        taken = (session->checked ? run_charged : kw_dispatch_run_wrapped)(session, cmd, frame, argc);
    }
    kw_outq_clear(&flattened, pool);
    return taken;
}

bool kw_dispatch_command(struct kw_session *session, const struct kw_frame_source *frame) {
    size_t argc = frame->parse->argc_seen;
    if (KW_UNLIKELY(session->pipeline.reply_skip) || KW_UNLIKELY(session->reply_skip_next)) {
        session->pipeline.reply_skip = session->reply_skip_next;
        session->reply_skip_next = false;
    }
    if (KW_UNLIKELY(!fill_argv(session->worker, frame->parse, frame->base, frame->big_count))) {
        kw_session_close(session);
        return true;
    }
    bool taken;
    kw_str_clear(&session->worker->scratch);
    if (KW_UNLIKELY(frame->big_count > 0)) {
        taken = run_large(session, frame, argc);
    } else {
        const struct kw_command *cmd = kw_admission_check(session, frame->parse, false);
        if (KW_UNLIKELY(!cmd)) return true;
        taken = KW_UNLIKELY(session->checked)               ? run_charged(session, cmd, frame, argc)
                : KW_UNLIKELY(cmd->flags & KW_CMD_NOSCRIPT) ? run_script(session, cmd, frame, argc)
                                                            : run(session, cmd, frame, argc);
    }
    if (KW_UNLIKELY(!taken)) {
        /* CLIENT REPLY SKIP and CLIENT CACHING must still apply when the command is retried. */
        session->reply_skip_next = session->pipeline.reply_skip;
        if (session->pipeline.tracking) kw_features.keep_caching(session, session->pipeline.caching);
    }
    return taken;
}

/* Tries to stream a command whose large value is still arriving. Returns true if the upload has started or failed. */
static bool run_streamed(struct kw_session *session, struct kw_intake *intake) {
    KW_ASSERT(!intake->streaming && !intake->upload.request);
    struct kw_worker *worker = session->worker;
    const struct kw_request_parser *parse = &intake->parse;
    uint32_t argc_seen = parse->argc_seen;
    if (intake->big_count > 1 || !fill_argv(worker, parse, intake->partial->data, intake->big_count)) return false;
    const struct kw_command *cmd = kw_admission_check(session, parse, true);
    int slot;
    /* Unusual commands are handled by kw_dispatch_command, which reports errors. */
    if (!cmd || session->transaction || cmd->container || cmd->parent || cmd->flags & KW_CMD_NOSCRIPT ||
        kw_quirk_script_wrap_wanted(cmd) || cmd->traits & KW_TRAIT_CAS || may_reply_twice(cmd, parse->argc) ||
        session->monitor)
        return false;
    /* The node would close the link in mid-upload, and its error could be lost. The buffered path rejects the value. */
    if (!kw_request_size_fits_argument(session, (size_t)parse->bulk_len)) return false;
    struct kw_arg received = {intake->partial->data, intake->partial->len}; /* the caller keeps these bytes alive */
    if (session->pipeline.ns) {
        if (!kw_key_mapping_map_streamed(session, cmd, intake)) return false;
        (void)fill_argv(worker, parse, intake->partial->data, intake->big_count); /* argv is already large enough */
    }
    if (!kw_planner_plan_early(worker->planner, cmd, worker->argv, parse->argc, argc_seen, &slot)) return false;
    struct kw_key_positions keys;
    kw_command_keys_init(&keys);
    bool known = kw_command_keys_early(cmd, worker->argv, parse->argc, argc_seen, &keys) > 0;
    const struct kw_arg *key = known ? &worker->argv[keys.pos[0]] : NULL;
    for (unsigned i = 0; key && !session->pipeline.database && i < keys.count; i++) {
        const struct kw_arg *name = &worker->argv[keys.pos[i]];
        /* A name that may be reserved takes the buffered path, which reports the error. */
        if (!name->data || kw_namespace_database_of(name->data, name->len) || kw_namespace_is_reserved(*name))
            key = NULL;
    }
    uint32_t last_key = known ? keys.pos[keys.count - 1] : 0;
    kw_command_keys_deinit(&keys);
    if (!key || key->len >= KW_REF_MIN) return false;
    session->pipeline.reply_skip = session->reply_skip_next;
    session->reply_skip_next = false;
    kw_admission_begin(session, cmd);
    struct kw_request *req = kw_dispatch_enqueue(session, cmd, slot);
    if (session->pipeline.ns) {
        kw_reply_names_mark(req, session->pipeline.ns);
        kw_client_command_begin_upload(worker, req, received, last_key);
    }
    req->attempt.is_streamed = true;
    if (kw_request_copy_frame(worker, req, key->data, key->len)) {
        kw_reply_queue_fail_out_of_memory(session->worker, req);
        return true; /* an upload without a request is discarded; buffering it would produce a second reply */
    }
    kw_request_enqueue_add_flags(req, KW_REQF_EXCLUSIVE);
    kw_session_user_charge(session, KW_QUOTA_REQUESTS, 1);
    intake->upload.request = req;
    if (KW_UNLIKELY(kw_alert_flags(worker->alert)) &&
        kw_features.defers_stream(&(struct kw_call){.session = session, .cmd = cmd}, parse))
        return true;
    kw_request_send(&session->pipeline, req, NULL, 0);
    return true;
}

const struct kw_session_reader kw_session_reader = {.frame = kw_dispatch_command, .stream = run_streamed};
