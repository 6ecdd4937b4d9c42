/* Groups a link's durable writes into batches, and repeats rounds until each is safe. A failed round closes the link.
 */
#include "proxy/upstream/replica_acks.h"

#include <stdio.h>
#include <sys/param.h>

#include "base/resp/resp.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link_internal.h"

enum {
    MIN_TIMEOUT_DIVISOR = 10, /* a batch gets the remainder of request-timeout, but at least a tenth of it */
    STUCK_US = 200 * 1000,
    ERROR_SHOWN_MAX = 160,
};

void kw_replica_acks_schedule(struct kw_link *link, uint64_t since_us, struct kw_durability durability) {
    if (!link->confirm.due_us) link->confirm.due_us = since_us;
    link->confirm.due = kw_durability_combine(link->confirm.due, durability);
    kw_link_mark_dirty(link);
}

/* ---- Batches */

/* Adds the writes that are due to a batch. They all precede the round that is being sent or evaluated. */
static void batch_due_writes(struct kw_replica_acks *confirm, uint64_t now_us) {
    if (kw_durability_is_set(confirm->due)) {
        struct kw_replica_batch *batch = confirm->oldest.sent_us ? &confirm->later : &confirm->oldest;
        if (!batch->sent_us) *batch = (struct kw_replica_batch){.start_us = confirm->due_us, .sent_us = now_us};
        batch->durability = kw_durability_combine(batch->durability, confirm->due);
        batch->offset = UINT64_MAX;
    }
    confirm->due = (struct kw_durability){0};
    confirm->due_us = 0;
}

static void drop_oldest(struct kw_replica_acks *confirm) {
    confirm->oldest = confirm->later;
    confirm->later = (struct kw_replica_batch){0};
    confirm->round.poll_ms = 0;
    confirm->round.is_repeated = confirm->oldest.sent_us != 0;
}

static void drop_batches(struct kw_replica_acks *confirm) {
    confirm->later = (struct kw_replica_batch){0};
    drop_oldest(confirm);
}

static bool has_expired(const struct kw_link *link, const struct kw_replica_batch *batch) {
    uint64_t now_us = kw_worker_now_us(link->worker), timeout_us = kw_request_timeout_us(link->worker);
    return now_us >= batch->start_us + timeout_us && now_us >= batch->sent_us + timeout_us / MIN_TIMEOUT_DIVISOR;
}

/* Notes which requirements the oldest batch has met, and which have kept it waiting. */
static void track_lack(struct kw_link *link, const struct kw_acks *acks) {
    struct kw_replica_acks *confirm = &link->confirm;
    const struct kw_replica_batch *batch = &confirm->oldest;
    bool is_late = kw_worker_now_us(link->worker) - batch->sent_us >= STUCK_US || has_expired(link, batch);

    unsigned count = kw_acks_count(acks, batch->offset);
    link->node->acks.online = kw_acks_count(acks, 1);
    for (unsigned i = 0; i < count; i++)
        link->node->acks.confirmed_us[i] = MAX(link->node->acks.confirmed_us[i], batch->sent_us);
    if (count >= confirm->lacking.replicas) {
        confirm->lacking.replicas = 0;
        confirm->has_timed_out = false;
    }
    if (is_late && count < batch->durability.replicas) {
        confirm->lacking.replicas = kw_durability_of_index(count + 1).replicas;
        confirm->has_timed_out |= has_expired(link, batch);
    }

    if (kw_acks_satisfy(acks, batch->offset, (struct kw_durability){.in_sync = true})) {
        confirm->lacking.in_sync = false;
    } else if (is_late && batch->durability.in_sync) {
        confirm->lacking.in_sync = true;
    }
}

/* Drops the batches that are safe or out of time. Returns the offset of the last one that is out of time, or 0. */
static uint64_t settle_batches(struct kw_link *link, const struct kw_acks *acks) {
    struct kw_replica_acks *confirm = &link->confirm;
    uint64_t expired_offset = 0;
    kw_acks_locate(acks, &confirm->oldest.offset);
    kw_acks_locate(acks, &confirm->later.offset);
    while (confirm->oldest.sent_us) {
        const struct kw_replica_batch *batch = &confirm->oldest;
        track_lack(link, acks);
        if (!kw_acks_satisfy(acks, batch->offset, batch->durability)) {
            if (!has_expired(link, batch)) break;
            expired_offset = batch->offset;
        }
        drop_oldest(confirm);
    }
    return expired_offset;
}

/* ---- Rounds */

/* `doubt` is why the writes cannot be confirmed. */
static void fail_round(struct kw_link *link, const char *doubt) {
    link->confirm.sent_us = 0;
    drop_batches(&link->confirm);
    kw_link_user.confirmed(link, &(struct kw_replica_acks_result){.doubt = doubt});
    /* The node may have become a replica. Close the link, so that unsent requests are rerouted. */
    if (!kw_link_is_closing(link))
        kw_link_close(link, "the node did not report the replication status of recent writes");
}

static void fail_with_reply(struct kw_link *link, const char *text, size_t len) {
    char doubt[ERROR_SHOWN_MAX + 100];
    snprintf(doubt, sizeof(doubt), "its node did not report the replication status (%.*s)",
             (int)kw_resp_line_len(text, len < ERROR_SHOWN_MAX ? len : ERROR_SHOWN_MAX), text);
    fail_round(link, doubt);
}

static void finish_round(struct kw_link *link, const struct kw_acks *acks) {
    struct kw_replica_acks *confirm = &link->confirm;
    uint64_t now_us = kw_worker_now_us(link->worker);
    bool is_shared = link->kind < KW_LINK_SHARED_KINDS;
    confirm->sent_us = 0;
    /* On other links, a write is due once it has its reply. If that arrived before INFO, it also ran before WAIT. */
    if (!is_shared) batch_due_writes(confirm, now_us);

    struct kw_replica_acks_result result = {.acks = *acks, .expired_offset = settle_batches(link, acks)};
    kw_link_user.confirmed(link, &result);
    if (kw_link_is_closing(link)) return;

    if (!is_shared && !confirm->unconfirmed) drop_batches(confirm); /* another client may need the link */
    if (confirm->oldest.sent_us && !confirm->due_us) confirm->due_us = now_us;
    if (link->out.bytes || confirm->due_us) kw_link_mark_dirty(link); /* the next batch may have been sent already */
}

static void on_count(struct kw_link *link, struct kw_request *req, const char *text, size_t len) {
    if (!kw_replica_round_take_count(&link->confirm.round, link, req, text, len)) fail_with_reply(link, text, len);
}

static void on_status(struct kw_link *link, struct kw_request *req, const char *head, size_t len) {
    struct kw_acks acks;
    switch (kw_replica_round_take_status(&link->confirm.round, link, req, &acks)) {
    case KW_ROUND_VALID: finish_round(link, &acks); break;
    case KW_ROUND_DEMOTED: fail_round(link, "its node was demoted before its replicas confirmed it"); break;
    case KW_ROUND_UNREADABLE: fail_with_reply(link, head, len); break;
    }
}

static int send_round(struct kw_link *link) {
    static const struct kw_reply_handler count = {.reply = on_count};
    static const struct kw_reply_handler status = {.reply = on_status, .keeps_reply = true};
    struct kw_replica_acks *confirm = &link->confirm;
    const struct kw_replica_round_request request = {
        .durability = kw_durability_combine(confirm->oldest.durability, confirm->later.durability),
        .needs_barrier = true,
        .count = &count,
        .status = &status,
    };
    int err = kw_marks_seal(link);
    return err ? err : kw_replica_round_send(&confirm->round, link, &request);
}

bool kw_replica_acks_flush(struct kw_link *link) {
    KW_ASSERT(link->state == KW_LINK_READY);
    struct kw_replica_acks *confirm = &link->confirm;
    KW_ASSERT(confirm->due_us || confirm->sent_us);
    if (confirm->sent_us) return kw_link_sent_offset(link) < confirm->sent_end;

    uint64_t now_us = kw_worker_now_us(link->worker);
    batch_due_writes(confirm, now_us);
    if (kw_key_locks_clear_blocking(link) || send_round(link)) {
        kw_link_close(link, "out of memory");
        return false;
    }
    confirm->sent_us = now_us;
    confirm->sent_end = link->enqueued;
    return true;
}

/* ---- Admitting writes */

void kw_replica_acks_probe(struct kw_link *link, struct kw_durability durability) {
    const struct kw_replica_acks *confirm = &link->confirm;
    struct kw_durability checked = kw_durability_combine(confirm->due, confirm->oldest.durability);
    checked = kw_durability_combine(checked, confirm->later.durability);
    if (kw_durability_equals(kw_durability_combine(checked, durability), checked)) return;
    kw_replica_acks_schedule(link, kw_worker_now_us(link->worker), durability);
}

bool kw_replica_acks_is_stuck(struct kw_link *link, struct kw_durability durability) {
    const struct kw_replica_acks *confirm = &link->confirm;
    bool lacks_replicas = confirm->lacking.replicas > 0 && durability.replicas >= confirm->lacking.replicas;
    bool lacks_members = confirm->lacking.in_sync && durability.in_sync;
    if (lacks_replicas || lacks_members) {
        kw_replica_acks_probe(link, durability);
        return true;
    }
    return confirm->sent_us && kw_worker_now_us(link->worker) - confirm->sent_us > STUCK_US;
}
