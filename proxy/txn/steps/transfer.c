/*
 * Sends the coordinators' calls to the nodes. Replies are queued on arrival and reported at the end of the loop
 * iteration, so that no coordinator runs inside a link's read handler and many steps share one write.
 */
#include "proxy/txn/steps/transfer.h"

#include <string.h>
#include <sys/param.h>

#include "base/alloc.h"
#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "cluster/catalog/client_user.h"
#include "cluster/discovery/size_limits.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/order/queue.h"
#include "proxy/request/durable/durable.h"
#include "proxy/tracking/tracking.h"
#include "proxy/txn/load/load.h"
#include "proxy/txn/load/saturation.h"
#include "proxy/txn/runs/clock.h"
#include "proxy/txn/steps/handover.h"
#include "proxy/txn/steps/in_flight.h"
#include "proxy/txn/steps/loss.h"
#include "proxy/txn/steps/replication.h"
#include "proxy/upstream/link.h"
#include "proxy/upstream/script_preload.h"
#include "proxy/upstream/script_seed.h"
#include "proxy/upstream/watch_set.h"

/* Records why a step that was queued on a link has no reply. */
static void note_loss(struct kw_txn_transfer *transfer) {
    const struct kw_link *link = transfer->link;
    transfer->was_refused = link->state == KW_LINK_FAILED;
    transfer->call->loss.node = kw_marks_loss_since(link, transfer->sent_us);
}

static void note_reply(struct kw_txn_transfer *transfer) {
    if (kw_txn_error_is_rejection(transfer->reply, transfer->reply_len))
        transfer->met_outage = kw_node_outage_record(transfer->link->node, transfer->reply, transfer->reply_len);
    kw_txn_loss_note_reply(transfer, &transfer->link->marks);
    kw_txn_run_time_step(transfer->run, transfer->sent_us, transfer->call->runs_commands);
}

static void on_reply(struct kw_internal_call *own, char *text, size_t len) {
    struct kw_txn_transfer *transfer = KW_CONTAINER_OF(own, struct kw_txn_transfer, node_call);
    KW_ASSERT(!transfer->reply);
    if (transfer->pings > 0 && --transfer->pings > 0) {
        kw_free(text);
        return;
    }
    transfer->reply = text;
    transfer->reply_len = len;
    transfer->was_refused = false;
    transfer->met_outage = false;
    if (transfer->link) { /* otherwise, this is the last of its pings */
        if (text) {
            note_reply(transfer);
        } else {
            note_loss(transfer);
        }
    }
    kw_txn_replication_finish(transfer);
}

static void on_watch_set(void *ctx, bool unchanged) {
    struct kw_txn_transfer *transfer = ctx;
    KW_ASSERT(transfer->state == KW_TRANSFER_VALIDATING);
    transfer->unchanged = unchanged;
    kw_txn_in_flight_complete(transfer);
}

/* ---- Sending */

/* Returns NULL if the run has no client of its own, or if that client has disconnected. */
static struct kw_pipeline *pipeline_of(const struct kw_txn_run *run) {
    return run->job.client ? run->job.client->pipeline : NULL;
}

static bool load_script(struct kw_link *link, const struct kw_txn_script *script) {
    /* Another worker may have loaded the library since. After any other error, the coordinator does without it. */
    if (script->function)
        return kw_internal_request_send(link, &kw_ignore_reply, "FUNCTION LOAD %.*s", KW_ARG(script->text)) == 0;
    return kw_internal_request_send(link, NULL, "SCRIPT LOAD %.*s", KW_ARG(script->text)) == 0;
}

/* Writes the first three arguments of a call without keys. */
static void append_script_call(struct kw_str *frame, const struct kw_txn_script *script) {
    kw_str_resp_text(frame, script->function ? "FCALL" : "EVALSHA");
    kw_str_resp_text(frame, script->function ? script->function : script->sha1);
    kw_str_resp_count(frame, 0);
}

/*
 * A journal or a part of a large value can exceed any limit, and a node closes the connection of an argument that is
 * too long. Rejecting the step would leave a committed transaction half done. Its request therefore travels in several
 * arguments, which the module or the script joins. A script gets the command's name after the first one.
 */
static void append_split_command(struct kw_str *frame, const struct kw_txn_call *call, size_t limit) {
    const struct kw_str *request = &call->request;
    size_t pieces = (request->len + limit - 1) / limit;
    if (call->script) {
        kw_str_resp_array(frame, pieces + 5);
        append_script_call(frame, call->script);
    } else {
        kw_str_resp_array(frame, pieces + 1);
        kw_str_resp_text(frame, call->command);
    }
    for (size_t at = 0; at < request->len; at += limit) {
        kw_str_resp_bulk(frame, request->data + at, MIN(limit, request->len - at));
        if (call->script && at == 0) kw_str_resp_text(frame, call->command);
    }
    if (call->script) kw_str_resp_text(frame, kw_client_user_secret());
}

/* Writes the module's command, or the call of a script that passes the request on to that command. */
static void append_command(struct kw_str *frame, const struct kw_txn_call *call) {
    const char *secret = call->script ? kw_client_user_secret() : "";
    size_t limit = kw_size_limits_safe_argument();
    if (call->request.len + strlen(secret) > limit) {
        append_split_command(frame, call, limit);
        return;
    }
    if (!call->script) {
        kw_str_resp_array(frame, 2);
        kw_str_resp_text(frame, call->command);
        kw_str_resp_bulk(frame, call->request.data, call->request.len);
        return;
    }
    kw_str_resp_array(frame, 5);
    append_script_call(frame, call->script);
    kw_str_printf(frame, "$%zu\r\n", call->request.len + strlen(secret));
    kw_str_append(frame, call->request.data, call->request.len);
    kw_str_append_text(frame, secret);
    kw_str_append_text(frame, "\r\n");
    kw_str_resp_text(frame, call->command);
}

/* A node also limits the sum of the arguments after MULTI. Only BEGIN is sent that way, so nothing has been written. */
static bool exceeds_transaction_limit(const struct kw_txn_call *call, struct kw_str *error) {
    if (call->kind != KW_TXN_CALL_GUARDED_SCRIPT) return false;
    size_t limit = kw_size_limits_current().transaction;
    if (!limit || call->request.len <= limit) return false;
    kw_str_resp_error(
        error,
        "ERR the cross-slot transaction is too large for the Redis nodes (%zu bytes, limit: %zu). Nothing "
        "was changed. Send less data, or raise 'client-query-buffer-limit' on every node.",
        call->request.len, limit);
    return true;
}

/* Returns false if out of memory. */
static bool send_step(struct kw_link *link, const struct kw_txn_call *call, struct kw_internal_call *own) {
    bool guarded = call->kind == KW_TXN_CALL_GUARDED_SCRIPT;
    struct kw_str frame = {0};
    if (guarded && call->script && !load_script(link, call->script)) return false;
    if (guarded) kw_str_append_text(&frame, KW_RESP_MULTI);
    append_command(&frame, call);
    if (guarded) kw_str_append_text(&frame, KW_RESP_EXEC);
    bool sent = kw_internal_request_call_frame(link, frame.data, frame.len, own) == 0;
    if (sent && guarded) link->tail->attempt.skip = 2;
    /* so that a slow script does not block other clients */
    if (sent && call->script) link->tail->plan.flags |= KW_REQF_SCRIPT;
    kw_str_deinit(&frame);
    return sent;
}

static void watch_keys(struct kw_txn_run *run, const struct kw_txn_call *call) {
    struct kw_str lock_hash = {0};
    if (run->read_attempt != kw_txn_get_summary(run->txn)->attempts) {
        kw_watch_set_free(run->read_watches);
        run->read_watches = kw_watch_set_new(run->scheduler->worker, kw_txn_get_program(run->txn)->resp);
        run->read_attempt = kw_txn_get_summary(run->txn)->attempts;
    }
    for (size_t i = 0; i < call->watch_count; i++) {
        const struct kw_txn_key *key = call->watch[i];
        kw_str_clear(&lock_hash);
        kw_txn_step_append_lock_hash(&lock_hash, key->slot);
        kw_watch_set_add_read(run->read_watches, &key->name, &(struct kw_arg){lock_hash.data, lock_hash.len});
    }
    kw_str_deinit(&lock_hash);
}

/* Returns true if the step must use a link with CLIENT TRACKING, so that the node tracks its reads. */
static bool is_tracked(const struct kw_txn_transfer *transfer) {
    return transfer->call->runs_commands && kw_tracking_reads_covers_steps(transfer->run->job.client);
}

static struct kw_link *choose_link(const struct kw_txn_transfer *transfer, struct kw_node *node) {
    const struct kw_txn_run *run = transfer->run;
    if (transfer->call->kind == KW_TXN_CALL_GUARDED_SCRIPT) return kw_watch_set_link(run->job.watches, node);
    if (is_tracked(transfer)) return kw_tracking_reads_step_link(run->job.client, node);
    struct kw_link *watching = transfer->call->watch ? kw_watch_set_link(run->read_watches, node) : NULL;
    if (watching) return watching;
    int resp = kw_txn_get_program(run->txn)->resp;
    return kw_link_pool_pick(node, resp == 3 ? KW_LINK_SHARED3 : KW_LINK_SHARED, 0);
}

/* Returns true if the node has the replicas that a durable step needs. Otherwise, may append an error. */
static bool ensure_durable(const struct kw_txn_transfer *transfer, struct kw_node *node, struct kw_str *error) {
    struct kw_durability durability = transfer->run->durability;
    if (kw_durable_may_send(node, durability)) return true;
    if (kw_node_outage_explain(node->worker, node, transfer->call->slot, error)) return false;
    if (!kw_durable_must_reject(node, durability)) return false;

    struct kw_str text = {0};
    if (kw_durable_explain(node, durability, "Nothing was changed.", &text)) kw_str_resp_error(error, "%s", text.data);
    kw_str_deinit(&text);
    return false;
}

static void explain_missing_link(const struct kw_txn_transfer *transfer, struct kw_node *node, struct kw_str *error) {
    const char *refusal = kw_link_login_refusal(node, false);
    if (refusal) {
        kw_str_resp_error(error, "%s", refusal);
    } else {
        (void)kw_node_outage_explain(transfer->run->scheduler->worker, node, transfer->call->slot, error);
    }
}

/* Queues the commands that must precede the step on its link. Returns false if out of memory. */
static bool prepare_link(const struct kw_txn_transfer *transfer, struct kw_link *link) {
    const struct kw_txn_run *run = transfer->run;
    const struct kw_request *client = run->job.client;
    if (transfer->call->runs_commands && kw_txn_get_program(run->txn)->source_count > 0)
        kw_script_seed_prepare(link, client && client->plan.flags & KW_REQF_SETS_SEED);
    const struct kw_pipeline *pipeline = pipeline_of(run);
    if (kw_link_set_no_touch(link, pipeline && pipeline->no_touch)) return false;
    const struct kw_txn_script *runner = transfer->call->forgets;
    if (runner &&
        kw_internal_request_send(link, &kw_ignore_reply, "FCALL %s 0 %s", runner->function, kw_txn_get_id(run->txn)))
        return false;
    return !transfer->loads_script || load_script(link, transfer->call->script);
}

/* Returns the node that can take the step now, or NULL. `error` then has the reason, if the client should get one. */
static struct kw_node *choose_node(const struct kw_txn_transfer *transfer, struct kw_str *error) {
    struct kw_worker *worker = transfer->run->scheduler->worker;
    struct kw_node *node = kw_worker_owner(worker, transfer->call->slot);
    if (!node || node->failed) {
        (void)kw_node_outage_explain(worker, node, transfer->call->slot, error);
        return NULL;
    }
    if (!transfer->call->replicate) return node;
    if (kw_durability_is_set(transfer->run->durability) && !ensure_durable(transfer, node, error)) return NULL;
    return node;
}

/* Returns false if nothing was sent. `error` is then as for choose_node(). */
static bool send_call(struct kw_txn_transfer *transfer, struct kw_str *error) {
    struct kw_txn_run *run = transfer->run;
    if (exceeds_transaction_limit(transfer->call, error)) return false;
    kw_txn_load_note_slot(run, transfer->call->slot);
    struct kw_node *node = choose_node(transfer, error);
    if (!node) return false;

    struct kw_link *link = choose_link(transfer, node);
    if (!link) {
        explain_missing_link(transfer, node, error);
        return false;
    }
    if (!kw_txn_loss_find_fate(transfer, link) || !prepare_link(transfer, link)) return false;
    if (!send_step(link, transfer->call, &transfer->node_call)) return false;

    run->used_watch_link |= transfer->call->kind == KW_TXN_CALL_GUARDED_SCRIPT;
    transfer->state = KW_TRANSFER_SENT;
    transfer->link = link;
    transfer->sent_us = kw_worker_now_us(run->scheduler->worker);
    kw_txn_loss_mark_step(transfer->call, link, kw_txn_replication_begin(transfer));
    return true;
}

/* Makes the client's WAIT cover the step. */
static void record_write(const struct kw_txn_transfer *transfer) {
    if (!transfer->call->runs_commands || transfer->call->read_only) return;
    struct kw_pipeline *pipeline = pipeline_of(transfer->run);
    if (!pipeline) return;
    pipeline->written.ranges |= kw_slot_range_bit(transfer->call->slot);
    kw_written_add_slot(&pipeline->written, transfer->call->slot);
}

static void finish(struct kw_txn_transfer *transfer, enum kw_txn_outcome outcome, const struct kw_arg *reply) {
    struct kw_txn_run *run = transfer->run;
    if (outcome != KW_TXN_NOT_SENT) record_write(transfer);
    struct kw_txn_time time = kw_txn_clock_now(run->scheduler->worker);
    if (transfer->state == KW_TRANSFER_VALIDATING) outcome = transfer->unchanged ? KW_TXN_UNCHANGED : KW_TXN_CHANGED;
    bool is_replicated = outcome == KW_TXN_REPLIED && transfer->call->replicate && transfer->call->runs_commands;
    unsigned slot = transfer->call->slot;
    kw_txn_on_outcome(run->txn, transfer->call, outcome, reply, &time);
    /* A step that was turned away has no writes to wait for. */
    if (is_replicated && kw_txn_is_committed(run->txn) && !kw_txn_get_summary(run->txn)->blocked_us)
        kw_txn_saturation_record_step(run, slot, transfer->sent_us);
    if (kw_txn_get_summary(run->txn)->stale_topology) kw_server_refresh_topology(run->scheduler->worker->server);
    kw_txn_run_wake(run);
    kw_free(transfer->reply);
    kw_free(transfer);
}

static void send_or_finish(struct kw_txn_transfer *transfer) {
    struct kw_str error = {0};
    if (kw_txn_handover_hold(transfer)) return;
    if (!send_call(transfer, &error))
        finish(transfer, KW_TXN_NOT_SENT, error.len ? &(struct kw_arg){error.data, error.len} : NULL);
    kw_str_deinit(&error);
}

void kw_txn_transfer_start(struct kw_txn_run *run, struct kw_txn_call *call) {
    struct kw_txn_transfer *transfer = kw_malloc(sizeof(*transfer));
    *transfer = (struct kw_txn_transfer){.node_call = {.on_reply = on_reply}, .run = run, .call = call};
    if (call->kind == KW_TXN_CALL_VALIDATE_READS || call->kind == KW_TXN_CALL_VALIDATE_CLIENT) {
        transfer->state = KW_TRANSFER_VALIDATING;
        kw_watch_set_validate(call->kind == KW_TXN_CALL_VALIDATE_READS ? run->read_watches : run->job.watches,
                              on_watch_set, transfer);
        return;
    }
    if (call->kind == KW_TXN_CALL_GUARDED_SCRIPT && kw_watch_set_has_changed(run->job.watches)) {
        finish(transfer, KW_TXN_REPLIED, &(struct kw_arg){"_\r\n", 3});
        return;
    }
    if (call->watch) watch_keys(run, call);
    struct kw_node *node = kw_worker_owner(run->scheduler->worker, call->slot);
    if (call->watch_count) {
        /* The step must wait until WATCH has taken effect on the links other than its own. */
        const struct kw_link *own = is_tracked(transfer) ? NULL : kw_watch_set_link(run->read_watches, node);
        transfer->pings = kw_watch_set_ping(run->read_watches, node, own, &transfer->node_call);
    }
    if (!transfer->pings) send_or_finish(transfer);
}

static bool lacks_script(const struct kw_txn_transfer *transfer) {
    if (!transfer->reply || !transfer->call->script || transfer->loads_script) return false;
    const char *error = transfer->call->script->function ? "-ERR Function not found" : "-NOSCRIPT ";
    return kw_starts_with(transfer->reply, transfer->reply_len, error);
}

/* Returns true if the step is certain not to have run, and can be sent without asking its coordinator. */
static bool awaits_sending(const struct kw_txn_transfer *transfer) {
    if (transfer->state == KW_TRANSFER_WATCHING || transfer->state == KW_TRANSFER_HELD) return true;
    return transfer->was_refused || lacks_script(transfer);
}

/* Returns the step's own reply if EXEC has run it. Otherwise, returns EXEC's null or error. */
static struct kw_arg unwrap_exec(struct kw_watch_set *watches, struct kw_arg reply) {
    if (reply.data && strncmp(reply.data, "*1\r\n", 4) == 0) {
        kw_watch_set_note_exec(watches, false);
        return (struct kw_arg){reply.data + 4, reply.len - 4};
    }
    bool is_nil = reply.data && reply.data[0] != '-';
    kw_watch_set_note_exec(watches, is_nil);
    return reply;
}

static enum kw_txn_outcome outcome_of(const struct kw_txn_transfer *transfer) {
    if (!transfer->reply) return transfer->node_call.was_sent ? KW_TXN_UNANSWERED : KW_TXN_NOT_SENT;
    bool is_error = transfer->reply[0] == '-'; /* which needs no confirmation */
    return transfer->is_unconfirmed && !is_error ? KW_TXN_UNCONFIRMED : KW_TXN_REPLIED;
}

static void collect(struct kw_txn_transfer *transfer) {
    if (awaits_sending(transfer)) {
        transfer->loads_script = lacks_script(transfer);
        kw_free(transfer->reply);
        transfer->reply = NULL;
        transfer->node_call.was_sent = false;
        transfer->is_unconfirmed = false;
        send_or_finish(transfer);
        return;
    }
    struct kw_arg reply = {transfer->reply, transfer->reply_len};
    if (transfer->call->kind == KW_TXN_CALL_GUARDED_SCRIPT) reply = unwrap_exec(transfer->run->job.watches, reply);
    struct kw_worker *worker = transfer->run->scheduler->worker;
    unsigned slot = transfer->call->slot;
    struct kw_str outage = {0};
    if (transfer->met_outage && kw_node_outage_explain(worker, kw_worker_owner(worker, slot), (int)slot, &outage))
        reply = (struct kw_arg){outage.data, outage.len};
    enum kw_txn_outcome outcome = outcome_of(transfer);
    if (outcome == KW_TXN_UNANSWERED && transfer->call->runs_commands)
        transfer->call->loss.risk = kw_txn_loss_risk(worker, &transfer->run->job);
    finish(transfer, outcome, reply.data ? &reply : NULL);
    kw_str_deinit(&outage);
}

void kw_txn_transfer_drop_held(struct kw_txn_scheduler *scheduler) {
    for (struct kw_txn_transfer *transfer; (transfer = kw_txn_handover_take(scheduler));)
        finish(transfer, KW_TXN_NOT_SENT, NULL);
}

void kw_txn_transfer_collect(struct kw_txn_scheduler *scheduler) {
    for (struct kw_txn_transfer *transfer; (transfer = kw_txn_in_flight_take_completed(scheduler));) collect(transfer);
}
