/* Declares the keys of a step to its batch, and gives the step a waiter when its reply arrives. */
#include "proxy/txn/steps/replication.h"

#include "base/alloc.h"
#include "cluster/txn/steps/outcome.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link.h"

enum { KEY_SCOPES_MAX = 256 };

/* ---- Sending */

/* Returns true if the step may use other keys than those of its program. A recovery does not know them all. */
static bool has_unknown_keys(const struct kw_txn_run *run) {
    const struct kw_txn_program *program = kw_txn_get_program(run->txn);
    return program->has_undeclared || run->job.is_node_wide || program->key_count == 0 ||
           program->key_count > KEY_SCOPES_MAX;
}

/* Adds a scope to the batch of the step's link. Returns its mark if the step writes. */
static uint64_t add_scope(struct kw_txn_transfer *transfer, uint32_t scope) {
    if (transfer->state == KW_TRANSFER_REPLICATING) return kw_link_batch_add_write(transfer->link, scope);
    transfer->last_read = kw_link_batch_add_read(transfer->link, scope);
    if (!transfer->read) transfer->read = transfer->last_read;
    return 0;
}

/* Does that for each of its node's keys. The step's own records need none, because no client reads them. */
static uint64_t add_scopes(struct kw_txn_transfer *transfer) {
    const struct kw_txn_program *program = kw_txn_get_program(transfer->run->txn);
    const struct kw_link *link = transfer->link;
    size_t count = has_unknown_keys(transfer->run) ? 0 : program->key_count;
    uint64_t mark = 0;
    for (size_t i = 0; i < count; i++) {
        const struct kw_txn_key *key = program->keys[i];
        if (kw_worker_owner(link->worker, key->slot) == link->node)
            mark = add_scope(transfer, kw_seal_wire_key_scope(key->slot, key->name.data, key->name.len));
    }
    return mark || transfer->read ? mark : add_scope(transfer, KW_SCOPE_NODE);
}

/* Without the metadata service, there is no in-sync set, and only a transaction on one shard can write. */
static struct kw_durability level_of(const struct kw_txn_transfer *transfer) {
    if (!transfer->call->replicate) return (struct kw_durability){.is_auto = true};
    struct kw_durability members = {.is_auto = true, .in_sync = transfer->link->worker->server->may_lock};
    return kw_durability_combine(transfer->run->durability, members);
}

uint64_t kw_txn_replication_begin(struct kw_txn_transfer *transfer) {
    const struct kw_txn_call *call = transfer->call;
    struct kw_link *link = transfer->link;
    transfer->read = transfer->last_read = 0;
    if (call->replicate && kw_link_batch_has_seals(link, level_of(transfer))) {
        transfer->state = KW_TRANSFER_REPLICATING;
        link->node->seals.steps++;
        return add_scopes(transfer);
    }
    bool is_checked = call->runs_commands && kw_durability_is_set(transfer->run->durability);
    if (is_checked && kw_link_batch_has_seals(link, level_of(transfer))) (void)add_scopes(transfer);
    return call->needs_mark ? kw_link_batch_add_plain_write(link) : 0;
}

/* ---- Waiting */

static void complete(struct kw_txn_transfer *transfer) {
    if (transfer->state == KW_TRANSFER_REPLICATING) transfer->link->node->seals.steps--;
    kw_txn_in_flight_complete(transfer);
}

static void on_confirmed(struct kw_link *link KW_UNUSED, struct kw_request *waiter, const char *text KW_UNUSED,
                         size_t len KW_UNUSED) {
    complete(waiter->internal.context);
}

/* A step that was only checked counts as one whose reply is lost. */
static void on_doubt(struct kw_link *link, struct kw_request *waiter, bool sent KW_UNUSED) {
    struct kw_txn_transfer *transfer = waiter->internal.context;
    transfer->is_unconfirmed = true;
    if (transfer->read) {
        kw_free(transfer->reply);
        transfer->reply = NULL;
        transfer->node_call.was_sent = true;
        transfer->call->loss.node = KW_NODE_LOSS_NONE; /* it has run to its end */
    }
    complete(transfer);
    kw_worker_wake(link->worker);
}

/* Such a step has no result for the client, and the node may have no replica that would confirm it. */
static bool has_left_nothing(const struct kw_txn_transfer *transfer) {
    if (kw_txn_error_is_rejection(transfer->reply, transfer->reply_len)) return true;
    return transfer->call->script && kw_txn_outcome_is_restart(&(struct kw_arg){transfer->reply, transfer->reply_len});
}

void kw_txn_replication_finish(struct kw_txn_transfer *transfer) {
    static const struct kw_reply_handler handler = {.reply = on_confirmed, .lost = on_doubt};
    bool is_sealed = transfer->state == KW_TRANSFER_REPLICATING || transfer->read;
    if (!is_sealed || !transfer->reply || has_left_nothing(transfer)) {
        complete(transfer);
        return;
    }
    struct kw_request *waiter =
        kw_link_seals_await(transfer->link, transfer->read, level_of(transfer), &handler, transfer);
    waiter->internal.number = transfer->last_read - transfer->read;
}

bool kw_txn_replication_is_stalled(const struct kw_node *node) {
    return node->seals.steps > 0 && kw_order_confirm_lag_us(&node->seals.shard, 0) >= KW_UNRESPONSIVE_US;
}
