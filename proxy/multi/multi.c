/*
 * Builds a transaction's frames as its commands are queued. EXEC sends them to one node, starts a cross-slot
 * transaction, or runs them in steps. A queue-time error aborts the transaction at EXEC.
 */
#include "proxy/multi/multi.h"

#include "base/alloc.h"
#include "base/dialect.h"
#include "base/resp/command.h"
#include "base/str.h"
#include "cluster/catalog/client_user.h"
#include "cluster/keyspace/multi_rule.h"
#include "cluster/keyspace/name_rule.h"
#include "lua/client_scripts/function_runner.h"
#include "lua/client_scripts/script_facts.h"
#include "lua/registry/script_calls.h"
#include "lua/scripts/embedded.h"
#include "proxy/acl/permission.h"
#include "proxy/batch/record.h"
#include "proxy/clients/pause.h"
#include "proxy/commands/monitor.h"
#include "proxy/core/client_command.h"
#include "proxy/core/consistency.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/dispatch/admission.h"
#include "proxy/dispatch/dispatch.h"
#include "proxy/dispatch/key_mapping.h"
#include "proxy/dispatch/quirk.h"
#include "proxy/dispatch/request_size.h"
#include "proxy/dispatch/reserved_keys.h"
#include "proxy/keyspace/keyspace.h"
#include "proxy/locks/fenced_command.h"
#include "proxy/multi/non_atomic.h"
#include "proxy/order/push.h"
#include "proxy/order/queue.h"
#include "proxy/order/retry.h"
#include "proxy/pubsub/publish_count.h"
#include "proxy/request/durable/durable.h"
#include "proxy/request/enqueue.h"
#include "proxy/request/reply/reply_names.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/request/watch/watch.h"
#include "proxy/scripting/function_list.h"
#include "proxy/session/flush_event.h"
#include "proxy/session/intake.h"
#include "proxy/session/transaction.h"
#include "proxy/txn/cross_slot.h"

/* Starts a transaction. Returns false if one is already open. */
static bool begin(struct kw_session *session) {
    if (session->transaction) return false;
    session->permissions_changed = false;
    session->transaction = kw_calloc(1, sizeof(*session->transaction));
    session->transaction->exit_database = session->pipeline.database;
    session->transaction->slot = kw_watch_slot(&session->pipeline);
    kw_str_append_text(&session->transaction->frames, KW_RESP_MULTI);
    return true;
}

/* Writes the error for a command that is not allowed inside a transaction. */
static void write_not_allowed(const struct kw_session *session, const struct kw_command *cmd, struct kw_str *out) {
    if (kw_topology_generation(session->worker->topology) >= KW_VALKEY_9_0) {
        kw_str_resp_error(out, "ERR Command '%s' not allowed inside a transaction", cmd->name);
    } else {
        kw_str_resp_error(out, "ERR Command not allowed inside a transaction");
    }
}

/* Rejects MULTI or WATCH inside a transaction. `text` is Redis's error. Valkey uses its own and also aborts EXEC. */
static void reject_nested(struct kw_session *session, const struct kw_command *cmd, const char *text,
                          struct kw_str *out) {
    if (!kw_dialect_has(KW_DIALECT_NESTED_MULTI_FATAL)) {
        kw_str_resp_error(out, "ERR %s", text);
        return;
    }
    kw_transaction_mark_dirty(session);
    write_not_allowed(session, cmd, out);
}

static bool is_current_database(const struct kw_session *session, const struct kw_arg *number) {
    long long database;
    return kw_arg_int(number, &database) && database == session->pipeline.database;
}

/* Switches to the database for the commands that are queued next. EXEC reports an invalid number. */
static void queue_select(struct kw_session *session, const struct kw_arg *number) {
    struct kw_str error = {0};
    unsigned database;
    if (kw_handler_database_arg(session, number, &database, &error)) {
        session->transaction->spans_databases = true;
        kw_session_select(session, database);
    }
    kw_str_deinit(&error);
}

/* Marks the transaction as cross-slot. Returns false after writing an error if it may not be. */
static bool try_cross_slot(struct kw_session *session, const struct kw_command *cmd, struct kw_str *error) {
    struct kw_transaction *txn = session->transaction;
    if (!kw_cross_slot_accepts(cmd, error)) return false;
    kw_str_append(error, txn->cross_slot_error.data, txn->cross_slot_error.len);
    txn->cross_slot = !txn->cross_slot_error.len;
    return txn->cross_slot;
}

/*
 * Finds the command's slot, or -1 for any. Returns false after writing an error. Only commands with keys or
 * KW_TRAIT_MULTI_NODE are sent to a node, because other clients share the link.
 */
static bool slot_of(const struct kw_call *call, int *slot, struct kw_str *error) {
    struct kw_session *session = call->session;
    const struct kw_command *cmd = call->cmd;
    struct kw_plan plan;
    *slot = -1;
    if (cmd->traits & KW_TRAIT_MULTI_NODE) return true;
    if (cmd->flags & KW_CMD_NO_MULTI) {
        write_not_allowed(session, cmd, error);
        return false;
    }
    kw_planner_plan(session->worker->planner, cmd, call->argv, call->argc, &plan);
    kw_hot_keys_observe(&session->worker->hot_keys, &plan, call->argv);
    if (kw_reserved_keys_reject(session, cmd, call->argv, call->argc, &plan, error)) return false;
    switch (plan.kind) {
    case KW_PLAN_FORWARD:
    case KW_PLAN_EXCLUSIVE:
        *slot = plan.slot;
        if (cmd->flags & KW_CMD_MOVABLEKEYS && kw_cross_slot_may_leave_slot(call)) {
            session->transaction->may_leave_slot = true;
            session->transaction->needs_guard |= call->plan.flags & KW_SCRIPT_NODE_WIDE;
        }
        if (kw_client_user_allows(cmd)) return true;
        break;
    case KW_PLAN_ERROR:
        if (plan.cross_slot && kw_reserved_keys_reject_unplanned(session, cmd, call->argv, call->argc, error))
            return false;
        /* An MSET that lacks its last value is reported at EXEC, and so is an unknown option of a stream read. */
        if (plan.cross_slot || plan.serve == KW_SERVE_SPLIT_SET || cmd->extractor == KW_EXTRACT_XREAD)
            return try_cross_slot(session, cmd, error);
        kw_reply_names_clean(session->pipeline.ns, plan.error, error);
        return false;
    case KW_PLAN_SPLIT: return try_cross_slot(session, cmd, error);
    default: break;
    }
    kw_str_resp_error(error, "ERR '%s' is not supported through Keyway inside MULTI", cmd->name);
    return false;
}

/*
 * Like slot_of(), for MOVE and COPY to another database. Writes the replacement script call to `call`, or the error
 * that EXEC returns for it to `exec_error`.
 */
static bool slot_of_copy(struct kw_session *session, const struct kw_arg *argv, size_t argc, int *slot,
                         struct kw_str *call, struct kw_str *exec_error, struct kw_str *error) {
    unsigned slots[2];
    if (!kw_keyspace_copy_as_script(session, argv, argc, call, slots, exec_error)) return true;
    session->transaction->spans_databases = true;
    *slot = (int)slots[0];
    return slots[0] == slots[1] || try_cross_slot(session, kw_command_lookup("eval", 4), error);
}

static void append_frame(struct kw_str *to, const struct kw_call *call) {
    const struct kw_frame_source *frame = call->frame;
    if (KW_UNLIKELY(kw_quirk_script_wrap_wanted(call->cmd))) {
        kw_quirk_script_wrap_encode(to, call->cmd, call->argv, call->argc);
        return;
    }
    if (frame->parse->is_inline) {
        kw_resp_command_argv(to, call->argv, call->argc);
        return;
    }
    size_t done = 0;
    for (unsigned i = 0; i < frame->big_count; i++) {
        kw_str_append(to, frame->base + done, frame->bigs[i].at - done);
        done = frame->bigs[i].at;
        kw_outq_append_to(&frame->bigs[i].data, 0, to);
    }
    kw_str_append(to, frame->base + done, frame->len - done);
}

/* Returns an error reply without "-" and CRLF. */
static struct kw_arg error_text(const struct kw_str *error) {
    return (struct kw_arg){error->data + 1, error->len - 3};
}

/* Appends a script that returns this error when the transaction runs. CLUSTER must fail at EXEC and not earlier. */
static void append_error(struct kw_str *to, const struct kw_str *error) {
    struct kw_arg text = error_text(error);
    kw_resp_command(to, "EVAL %s 0 %.*s", kw_lua_wrappers_error, KW_ARG(text));
}

static void record_command(struct kw_transaction *txn, const struct kw_command *cmd, int slot) {
    if (slot >= 0) txn->slot = slot;
    txn->calls_scripts |= (cmd->traits & KW_TRAIT_SCRIPT_DIGEST) != 0;
    txn->has_script_source |= (cmd->traits & KW_TRAIT_SCRIPT_TEXT) != 0;
    txn->calls_functions |= kw_name_rule(cmd) == KW_NAMES_FUNCTION;
    txn->publishes |= cmd->serving->how == KW_SERVE_PUBLISH;
    if (txn->count == txn->commands_cap) {
        txn->commands_cap = txn->commands_cap ? txn->commands_cap * 2 : 8;
        txn->commands = kw_realloc(txn->commands, txn->commands_cap * sizeof(*txn->commands));
    }
    txn->commands[txn->count++] = (uint16_t)cmd->id;
}

static void record_call(struct kw_transaction *txn, const struct kw_call *call, int slot) {
    record_command(txn, call->cmd, slot);
    txn->may_use_missing_key |= call->plan.flags & KW_SCRIPT_USE_AFTER_DELETE;
    txn->push_flags |= kw_order_push_flags(call->cmd, call->plan.flags);
    txn->sets_seed |= call->plan.flags & KW_SCRIPT_RANDOMSEED;
    txn->durability = txn->count == 1 ? call->durability : kw_durability_combine(txn->durability, call->durability);
}

/* Call before a command is added to the frames. `is_replaced` is true if they get another command instead. */
static void keep_call(const struct kw_call *call, bool is_replaced) {
    struct kw_session *session = call->session;
    bool is_rewritten = is_replaced || call->frame->original || kw_quirk_script_wrap_wanted(call->cmd) ||
                        kw_name_rule(call->cmd) == KW_NAMES_FUNCTION;
    if (is_rewritten || session->pipeline.database || session->transaction->kept.bytes > 0)
        kw_intake_keep_client_frame(call->frame, session->worker, kw_transaction_keep_next(session));
}

/* A fenced transaction cannot have non-atomic commands, so a no-op SELECT runs on the node. */
static void queue_noop_select(struct kw_transaction *txn) {
    record_command(txn, kw_command_lookup("select", 6), -1);
    kw_resp_command(&txn->frames, "SELECT 0");
}

/* Does the same for the SELECTs before the first FENCED, if nothing else has been queued. */
static void requeue_noop_selects(struct kw_session *session) {
    struct kw_transaction *txn = session->transaction;
    if (txn->count > 0 || txn->noop_selects != txn->non_atomic_count) return;
    for (unsigned i = 0; i < txn->noop_selects; i++) {
        struct kw_str select = {0};
        kw_resp_command(&select, "SELECT %u", (unsigned)session->pipeline.database);
        kw_client_command_append(kw_transaction_keep_next(session), session->worker, select.data, select.len);
        kw_str_deinit(&select);
        queue_noop_select(txn);
    }
    kw_non_atomic_free(txn->non_atomic);
    txn->non_atomic = NULL;
    txn->spans_databases = false;
}

static void queue_implicit(const struct kw_call *call) {
    struct kw_transaction *txn = call->session->transaction;
    KW_ASSERT(txn->count == 0);
    struct kw_str error = {0};
    int slot = kw_fenced_command_slot(call, &error);
    if (slot < 0) {
        kw_admission_reject(call->session, call->cmd, &error);
    } else {
        record_call(txn, call, slot);
        keep_call(call, false);
        append_frame(&txn->frames, call);
    }
    kw_str_deinit(&error);
}

static bool queue(const struct kw_call *call) {
    struct kw_session *session = call->session;
    const struct kw_command *cmd = call->cmd;
    struct kw_transaction *txn = session->transaction;
    if (txn->implicit) {
        queue_implicit(call);
        return true;
    }
    /* Where a nested MULTI is fatal, it is rejected like WATCH, before monitors see it. */
    bool nested = cmd->serving->handler == KW_HANDLER_multi && kw_dialect_has(KW_DIALECT_NESTED_MULTI_FATAL);
    if (cmd->traits & KW_TRAIT_MULTI_NOW && !nested) return false;
    struct kw_str reply = {0};
    if (nested || cmd->serving->how == KW_SERVE_WATCH) {
        reject_nested(session, cmd, "WATCH inside MULTI is not allowed", &reply);
        kw_handler_send_reply(session, &reply);
        kw_str_deinit(&reply);
        return true;
    }
    int slot = -1;
    struct kw_str exec_error = {0}, copy = {0};
    bool selects = cmd->serving->handler == KW_HANDLER_select;
    bool non_atomic = selects || kw_multi_rule_is_non_atomic(cmd);
    bool copies = kw_keyspace_copy_leaves_database(session, cmd, call->argv, call->argc);
    const struct kw_command *sent = copies ? kw_command_lookup("eval", 4) : cmd;
    bool ok = copies ? slot_of_copy(session, call->argv, call->argc, &slot, &copy, &exec_error, &reply)
                     : non_atomic || kw_handler_rejects_cluster_command(session, cmd, &exec_error) ||
                           slot_of(call, &slot, &reply);
    if (ok && !non_atomic && txn->non_atomic) ok = kw_non_atomic_check_order(txn->non_atomic, cmd, &reply);
    bool crosses = slot >= 0 && txn->slot >= 0 && slot != txn->slot;
    if (ok && !non_atomic && (crosses || txn->cross_slot || kw_watch_spans_slots(&session->pipeline)))
        ok = try_cross_slot(session, sent, &reply);
    bool noop_select = selects && is_current_database(session, &call->argv[1]);
    if (noop_select && kw_transaction_is_fenced(session)) {
        keep_call(call, true);
        queue_noop_select(txn);
    } else if (non_atomic) {
        kw_non_atomic_add(&txn->non_atomic, session, txn->count, call->argv, call->argc);
        txn->non_atomic_count++;
        txn->noop_selects += noop_select;
        if (selects) queue_select(session, &call->argv[1]);
    } else if (ok) {
        if (!txn->cross_slot_error.len) (void)kw_cross_slot_accepts(sent, &txn->cross_slot_error);
        if (session->pipeline.database) txn->mapped_database = session->pipeline.database;
        record_call(txn, call, slot);
        if (!txn->dirty) keep_call(call, exec_error.len || copy.len);
        if (!txn->dirty && exec_error.len) append_error(&txn->frames, &exec_error);
        if (!txn->dirty && copy.len) kw_str_append(&txn->frames, copy.data, copy.len);
        if (!txn->dirty && !exec_error.len && !copy.len) append_frame(&txn->frames, call);
        ok = txn->dirty || !kw_request_size_rejects_transaction(session, &reply);
    }
    if (!ok) {
        txn->dirty = true;
        kw_worker_count_error(session->worker, &session->pipeline, cmd, (struct kw_arg){reply.data, reply.len});
        kw_stats_rejected(&session->worker->stats, cmd);
    }
    if (ok) kw_str_resp_simple(&reply, "QUEUED");
    kw_handler_send_reply(session, &reply);
    kw_str_deinit(&reply);
    kw_str_deinit(&exec_error);
    kw_str_deinit(&copy);
    /* Queued commands count towards the limit for incoming requests. */
    if (txn->frames.len + kw_non_atomic_bytes(txn->non_atomic) >
        kw_server_limits(session->worker->server)->query_buffer_max)
        kw_session_close(session);
    return true;
}

bool kw_multi_queue(struct kw_call *call) {
    struct kw_session *session = call->session;
    if (!queue(call)) return false;
    /* CLIENT PAUSE WRITE delays the EXEC of a transaction that writes. */
    session->queued_write =
        (kw_transaction_length(session) > 1 && session->queued_write) || kw_client_pause_may_write(call);
    call->is_queued = true;
    return true;
}

/* Rewrites the frames of a fenced transaction. If that is impossible, sends the error and returns false. */
static bool add_token_checks(struct kw_session *session) {
    struct kw_transaction *txn = session->transaction;
    struct kw_str reason = {0}, error = {0};
    if (txn->slot < 0) {
        kw_str_append_text(&reason, "a fenced transaction must have a key");
    } else if (!txn->implicit && kw_transaction_is_cross_slot(session)) {
        kw_str_append_text(&reason,
                           "the keys of a fenced transaction must be in one slot. Give them a common hash tag.");
    } else if (txn->non_atomic) {
        kw_str_append_text(&reason, "commands that run on the proxy or on all shards cannot be fenced");
    } else if (kw_fenced_command_rewrite(session, &txn->fencing_token, (unsigned)txn->slot, &txn->frames, &reason)) {
        return true;
    }
    kw_str_resp_error(&error, "%s %s",
                      txn->implicit ? "ERR" : "EXECABORT Transaction discarded because of:", reason.data);
    kw_worker_count_error(session->worker, &session->pipeline, NULL, (struct kw_arg){error.data, error.len});
    if (!txn->implicit) kw_watch_release(&session->pipeline);
    kw_handler_send_reply(session, &error);
    kw_str_deinit(&error);
    kw_str_deinit(&reason);
    return false;
}

/* A transaction that is alone in its pipeline and has one slot needs no batch, so its commands are not inspected. */
static bool is_batchable(const struct kw_session *session) {
    const struct kw_transaction *txn = session->transaction;
    const struct kw_pipeline *pipeline = &session->pipeline;
    if (!kw_consistency_is_strict(pipeline) || txn->non_atomic || kw_watch_is_open(pipeline)) return false;
    if (!txn->cross_slot && !pipeline->order.head && !pipeline->has_more_input) return false;
    return !kw_transaction_is_fenced(session) &&
           kw_batch_record_accepts((struct kw_arg){txn->frames.data, txn->frames.len});
}

static void send_transaction(struct kw_session *session, const struct kw_command *cmd) {
    struct kw_transaction *txn = session->transaction;
    struct kw_worker *worker = session->worker;
    if (txn->has_script_source) {
        kw_script_calls_register(worker->server->scripts, txn->frames.data, txn->frames.len);
    }
    bool fenced = kw_transaction_is_fenced(session);
    if (fenced && !add_token_checks(session)) return;
    if (txn->calls_scripts && !fenced) kw_script_calls_inline(worker->server->scripts, &txn->frames);
    if (txn->calls_functions) {
        kw_function_runner_convert(worker->scripts.cache, &txn->frames);
        kw_session_cold(session)->pipeline.restricted_scripts = true;
    }
    bool watches = kw_watch_is_active(&session->pipeline) && !txn->implicit;
    if (watches) kw_cross_slot_await_watched(session, &txn->frames);
    struct kw_request *req = kw_request_new(worker);
    if (is_batchable(session)) req->plan.flags |= KW_REQF_BATCHABLE;
    kw_str_append_text(&txn->frames, KW_RESP_EXEC);
    req->plan.cmd = cmd;
    req->plan.slot = (int16_t)txn->slot;
    req->start_us = kw_worker_now_us(worker);
    req->plan.flags |= KW_REQF_MULTIKEY | txn->push_flags;
    req->plan.skipped_replies = txn->count + 1 + fenced;
    if (fenced) req->fence.kind = txn->implicit ? KW_FENCED_COMMAND : KW_FENCED_TRANSACTION;
    if (session->pipeline.ns) kw_reply_names_mark(req, session->pipeline.ns);
    if (txn->calls_scripts || txn->has_script_source || txn->calls_functions) {
        req->plan.flags |= KW_REQF_EVALSHA;
        if (txn->sets_seed) req->plan.flags |= KW_REQF_SETS_SEED;
    }
    bool rewrites_reply = txn->non_atomic || (session->cold && session->pipeline.cold->restricted_scripts &&
                                              (txn->calls_scripts || txn->has_script_source || txn->calls_functions));
    if (rewrites_reply || fenced) req->plan.flags |= KW_REQF_NAMES; /* buffer the entire reply */
    if (txn->calls_functions) req->plan.flags |= KW_REQF_FCALL;
    if (txn->publishes) req->plan.flags |= KW_REQF_PUBLISH;
    /* The channel's own node keeps the messages in order with those of a plain PUBLISH. */
    if (txn->publishes && req->plan.slot < 0 && !watches)
        req->plan.slot = (int16_t)kw_publish_count_first_slot(worker, req, &txn->frames);
    req->plan.durability = txn->durability;
    if (watches) req->plan.flags |= KW_REQF_EXCLUSIVE | KW_REQF_WATCH;
    kw_transaction_move_kept(session, req);
    kw_request_enqueue(&session->pipeline, req);
    /* The gate may write. A message needs a seal too, or later ones could overtake it. */
    if (session->queued_write || fenced || txn->publishes) kw_durable_mark(worker, req);
    kw_dispatch_send(session, req, &txn->frames);
}

/*
 * Appends what a replay queues instead of a denied command. A replay checks no permissions, so it must not get the
 * client's command. That may have been the only one with FENCED, and the others would then run without the token.
 */
static void append_kept_denial(const struct kw_fencing_token *token, const struct kw_str *error, struct kw_str *to) {
    if (!token->lock.len) {
        append_error(to, error);
        return;
    }
    struct kw_arg text = error_text(error);
    kw_resp_command(to, "FENCED %.*s %.*s EVAL %s 0 %.*s", KW_ARG(token->lock), KW_ARG(token->number),
                    kw_lua_wrappers_error, KW_ARG(text));
}

/* Replaces the kept commands that are denied. `errors` has an element for each command, which is empty if it may run.
 */
static void deny_kept(struct kw_session *session, const struct kw_str *errors) {
    struct kw_transaction *txn = session->transaction;
    struct kw_worker *worker = session->worker;
    struct kw_outq kept = {0};
    struct kw_str joined = {0}, command = {0};
    struct kw_arg rest = kw_client_command_bytes(&txn->kept, &joined), *argv = NULL;
    unsigned database = 0, previous = 0;
    for (size_t argc; (argc = kw_client_command_next(&rest, &database, &argv)); errors++, previous = database) {
        kw_str_clear(&command);
        if (errors->len) {
            append_kept_denial(&txn->fencing_token, errors, &command);
        } else {
            kw_resp_command_argv(&command, argv, argc);
        }
        if (database != previous) kw_client_command_select(&kept, worker, database);
        kw_client_command_append(&kept, worker, command.data, command.len);
    }
    kw_outq_clear(&txn->kept, worker->pool);
    txn->kept = kept;
    kw_free(argv);
    kw_str_deinit(&command);
    kw_str_deinit(&joined);
}

/* Rechecks permissions. As in Redis, a command that is now denied fails individually and the rest run. */
static void recheck_permissions(struct kw_session *session) {
    struct kw_transaction *txn = session->transaction;
    struct kw_str queued = txn->frames;
    struct kw_str *errors = kw_calloc(txn->count + 1, sizeof(*errors)); /* the first is that of MULTI */
    struct kw_arg rest = {queued.data, queued.len}, *argv = NULL;
    txn->frames = (struct kw_str){0};
    for (unsigned i = 0; i <= txn->count; i++) {
        const char *from = rest.data;
        size_t argc = kw_request_parser_next_argv(&rest, &argv);
        if (i == 0 || kw_permission_allows_queued(session, argv, argc, &errors[i])) {
            kw_str_append(&txn->frames, from, (size_t)(rest.data - from));
        } else {
            append_error(&txn->frames, &errors[i]);
        }
    }
    if (txn->kept.bytes > 0) deny_kept(session, errors);
    for (unsigned i = 0; i <= txn->count; i++) kw_str_deinit(&errors[i]);
    kw_free(errors);
    kw_free(argv);
    kw_str_deinit(&queued);
}

/* A renewal of the watch needs a request, and a fenced transaction with several slots gets none. */
static bool has_failed_watch(const struct kw_session *session) {
    if (!kw_watch_is_lost(&session->pipeline)) return false;
    return !kw_watch_may_renew(&session->pipeline) ||
           (kw_transaction_is_fenced(session) && kw_transaction_is_cross_slot(session));
}

static void report_queued(struct kw_session *session) {
    const struct kw_transaction *txn = session->transaction;
    for (unsigned i = 0; i < txn->count; i++) /* their own times are not known */
        kw_stats_command(&session->worker->stats, kw_command_by_id(txn->commands[i]), 0, false);
    kw_monitor_show_queued(session);
    kw_flush_event_report_queued(session);
}

static void run_across_slots(struct kw_session *session, const struct kw_command *cmd) {
    struct kw_transaction *txn = session->transaction;
    const struct kw_request *previous = session->pipeline.order.tail;
    bool may_join_batch = is_batchable(session);
    kw_cross_slot_exec(session, cmd, &txn->frames, txn->count, txn->durability);
    struct kw_request *req = session->pipeline.order.tail;
    if (may_join_batch && req && req != previous && req->order.txn) req->plan.flags |= KW_REQF_BATCHABLE;
}

/* Has the client's commands queued and run again (families/replay.h), so that their calls get the current libraries. */
static void replay_later(struct kw_session *session, const struct kw_command *cmd) {
    struct kw_request *req = kw_request_new(session->worker);
    req->plan.cmd = cmd;
    req->plan.flags |= KW_REQF_LOCAL;
    req->plan.skipped_replies = session->transaction->count + 1;
    req->start_us = kw_worker_now_us(session->worker);
    kw_transaction_move_kept(session, req);
    KW_ASSERT(kw_client_command_is_kept(req));
    kw_request_enqueue(&session->pipeline, req);
    kw_order_retry_plan_again(req);
}

static void run_queued(struct kw_session *session, const struct kw_command *cmd) {
    struct kw_transaction *txn = session->transaction;
    struct kw_str reply = {0};
    if (txn->dirty) {
        kw_str_resp_error(&reply, "EXECABORT Transaction discarded because of previous errors.");
        kw_worker_count_error(session->worker, &session->pipeline, cmd, (struct kw_arg){reply.data, reply.len});
        kw_watch_release(&session->pipeline);
    } else if (has_failed_watch(session)) {
        kw_str_resp_null_array(&reply, kw_session_resp(session));
        kw_watch_release(&session->pipeline);
    } else if (txn->count == 0 && !kw_transaction_is_fenced(session) && !kw_watch_is_active(&session->pipeline) &&
               !kw_watch_spans_slots(&session->pipeline)) {
        kw_str_resp_array(&reply, 0);
    } else {
        if (session->permissions_changed) recheck_permissions(session);
        if (!session->is_replaying) report_queued(session);
        if (kw_scripting_function_list_outdates(session)) {
            replay_later(session, cmd);
        } else if (kw_transaction_is_cross_slot(session) && !kw_transaction_is_fenced(session)) {
            if (txn->has_script_source) {
                kw_script_calls_register(session->worker->server->scripts, txn->frames.data, txn->frames.len);
            }
            run_across_slots(session, cmd);
        } else {
            send_transaction(session, cmd);
        }
        if (txn->is_outdated) kw_order_queue_mark_outdated(&session->pipeline);
    }
    kw_handler_send_reply(session, &reply);
    kw_str_deinit(&reply);
}

bool kw_multi_exec_in_steps(struct kw_call *call) {
    struct kw_session *session = call->session;
    struct kw_transaction *txn = session->transaction;
    KW_ASSERT(txn->non_atomic);
    if (!txn->executing) kw_session_select(session, txn->exit_database); /* each SELECT now runs in order */
    txn->executing = true;
    enum kw_non_atomic_status step;
    while ((step = kw_non_atomic_resume(txn->non_atomic)) == KW_NON_ATOMIC_RUN_ATOMIC) {
        /* The request needs a database with mapped names if any of its commands has one. */
        unsigned database = session->pipeline.database;
        kw_session_select(session, txn->mapped_database);
        run_queued(session, call->cmd);
        kw_session_select(session, database);
    }
    if (step == KW_NON_ATOMIC_WAIT) return false;
    if (step == KW_NON_ATOMIC_DONE) txn->exit_database = session->pipeline.database;
    kw_transaction_discard(session);
    return true;
}

/* ---- FENCED ---- */

/*
 * Protects the whole transaction with a fencing token (see locks/fenced_command.h). Outside MULTI, this begins an
 * implicit transaction for one command. Writes `error` and returns false if the transaction has a different lock or
 * token.
 */
static bool set_token(struct kw_session *session, const struct kw_arg *lock, long long token, struct kw_str *error) {
    if (begin(session)) session->transaction->implicit = true;
    struct kw_fencing_token *fencing_token = &session->transaction->fencing_token;
    if (!fencing_token->lock.len && session->transaction->calls_functions) {
        /* A fenced function runs as a script, and its code is fetched when it is queued. */
        kw_str_resp_error(error, "ERR FENCED cannot follow an unfenced FCALL in a transaction. Put FENCED in front of "
                                 "the first FCALL.");
        return false;
    }
    if (!fencing_token->lock.len && session->transaction->needs_guard) {
        /* A fenced transaction stays on one node, and a script gets the node guard when it is queued. */
        kw_str_resp_error(error, "ERR FENCED cannot follow an unfenced script that may need all shards. Put FENCED in "
                                 "front of the first script.");
        return false;
    }
    if (!fencing_token->lock.len) {
        requeue_noop_selects(session);
        kw_str_append(&fencing_token->lock, lock->data, lock->len);
        kw_str_printf(&fencing_token->number, "%lld", token);
        return true;
    }
    long long earlier =
        kw_arg_signed_digits(fencing_token->number.data, fencing_token->number.data + fencing_token->number.len);
    if (earlier == token && kw_arg_same(*lock, (struct kw_arg){fencing_token->lock.data, fencing_token->lock.len}))
        return true;
    kw_str_resp_error(error, "ERR All FENCED commands in a transaction must have the same lock and token");
    return false;
}

bool kw_multi_run_fenced(struct kw_call *call) {
    KW_ASSERT(call->cmd->serving->handler == KW_HANDLER_fenced);
    struct kw_session *session = call->session;
    struct kw_worker *worker = session->worker;
    struct kw_mapped_command unwrapped;
    struct kw_str error = {0};
    long long token = 0;
    bool taken = true, implicit = !session->transaction;
    call->is_queued = !implicit;
    const struct kw_command *inner = kw_fenced_command_parse(worker, call->argc, &token, &error);
    if (inner && set_token(session, &worker->argv[1], token, &error) &&
        kw_fenced_command_unwrap(worker, inner, call->frame, call->argc, &unwrapped, &error)) {
        unwrapped.frame.original = kw_intake_client_frame(call->frame);
        taken = kw_dispatch_run_wrapped(session, inner, &unwrapped.frame, unwrapped.argc);
        kw_key_mapping_end(&unwrapped);
    } else {
        kw_admission_reject(session, call->cmd, &error);
    }
    if (implicit && session->transaction && session->transaction->count > 0) send_transaction(session, call->cmd);
    if (implicit) kw_transaction_discard(session);
    kw_str_deinit(&error);
    return taken;
}

/* ---- Command handlers */

void kw_multi_cmd_exec(struct kw_command_call *call) {
    if (!call->session->transaction) {
        kw_str_resp_error(call->out, "ERR EXEC without MULTI");
        return;
    }
    run_queued(call->session, call->cmd);
    kw_transaction_discard(call->session);
}

void kw_multi_cmd(struct kw_command_call *call) {
    if (begin(call->session)) {
        kw_str_resp_simple(call->out, "OK");
    } else {
        reject_nested(call->session, call->cmd, "MULTI calls can not be nested", call->out);
    }
}

void kw_multi_cmd_discard(struct kw_command_call *call) {
    if (!call->session->transaction) {
        kw_str_resp_error(call->out, "ERR DISCARD without MULTI");
        return;
    }
    kw_transaction_discard(call->session);
    kw_watch_release(&call->session->pipeline);
    kw_str_resp_simple(call->out, "OK");
}

void kw_multi_cmd_unwatch(struct kw_command_call *call) {
    kw_watch_release(&call->session->pipeline);
    kw_str_resp_simple(call->out, "OK");
}
