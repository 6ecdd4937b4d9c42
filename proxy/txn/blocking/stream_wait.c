/*
 * A stream reader alternates between WAITING and READING. The rounds of a strict client are atomic. An XREAD starts in
 * BEHIND if earlier requests of its client are in progress.
 */
#include "proxy/txn/blocking/stream_wait.h"

#include "base/alloc.h"
#include "cluster/txn/blocking/xread.h"
#include "proxy/core/request.h"
#include "proxy/txn/blocking/stream_round.h"
#include "proxy/txn/runs/run.h"
#include "proxy/upstream/link.h"

enum { CLAIM_POLL_US = 100 * 1000, POLL_US_PER_STREAM = 10 };

void kw_stream_wait_await_earlier_requests(struct kw_waiter *wait) {
    const struct kw_pipeline *pipeline = wait->client->pipeline;
    if (pipeline && pipeline->queue_head != wait->client) return;
    struct kw_arg *argv;
    size_t count = wait->spec.key_count, argc = kw_request_args(wait->client, &argv);
    for (size_t i = 0; argc > count && i < count; i++) kw_xread_set_id(wait->spec.streams, i, argv[argc - count + i]);
    kw_free(argv);
    if (wait->spec.deadline_us != UINT64_MAX) wait->spec.deadline_us += kw_waiter_now_us(wait) - wait->client->start_us;
    wait->state = KW_WAITER_WAITING;
}

void kw_stream_wait_begin_round(struct kw_waiter *wait) {
    kw_waiter_require_new_answers(wait);
    for (size_t i = 0; i < wait->spec.source_count; i++) wait->sources[i].answered = wait->sources[i].key->answered;
    if (wait->tried) kw_xread_set_blocked(wait->spec.streams);
    wait->state = KW_WAITER_READING;
    wait->is_degraded = false;
    kw_stream_round_begin(&wait->round, kw_waiter_is_strict(wait), kw_waiter_now_us(wait) >= wait->spec.deadline_us);
    wait->scheduler->waits_due |= kw_stream_round_advance(&wait->round);
}

/* Notes which streams have kept the round from being atomic. Returns true if one of them stays unavailable. */
static bool record_obstructions(const struct kw_waiter *wait) {
    bool is_lasting = false;
    for (size_t i = 0; i < wait->spec.source_count; i++) {
        struct kw_tracked_key *key = wait->sources[i].key;
        if (!wait->round.is_obstructed || !kw_xread_is_unavailable(wait->spec.streams, i)) {
            key->obstructed_us = 0;
            continue;
        }
        if (!key->obstructed_us) key->obstructed_us = wait->round.started_us;
        key->kept_until_us =
            kw_waiter_now_us(wait) + KW_WAITER_KEEP_STREAMS_US; /* so that the client's next command need not wait */
        is_lasting |= kw_waiter_is_outage(wait, key, key->obstructed_us);
    }
    return is_lasting;
}

bool kw_stream_wait_advance_round(struct kw_waiter *wait) {
    if (!kw_stream_round_advance(&wait->round)) return false;
    if (!wait->round.is_atomic || !record_obstructions(wait)) return true;
    kw_stream_round_begin(&wait->round, false, false);
    return kw_stream_round_advance(&wait->round);
}

bool kw_stream_wait_end_round(struct kw_waiter *wait) {
    wait->state = KW_WAITER_WAITING;
    wait->is_degraded = !wait->round.is_atomic;
    if (wait->round.end == KW_XREAD_REPLY) {
        kw_waiter_finish(wait, &wait->round.reply);
        return true;
    }
    wait->failed = wait->round.end == KW_XREAD_INCOMPLETE;
    if (wait->failed) {
        wait->retry_us = wait->reread_us =
            kw_waiter_now_us(wait) + KW_WAITER_POLL_US + wait->spec.key_count * POLL_US_PER_STREAM;
    } else if (!kw_waiter_is_outdated(wait)) {
        wait->tried = true;
        wait->empty_us = wait->round.started_us;
        wait->reread_us =
            kw_waiter_now_us(wait) + (kw_xread_claims(wait->spec.streams) ? CLAIM_POLL_US : KW_TRACKED_RECHECK_US);
    }
    return false;
}

/*
 * A key is queried again after each change, and the node reports the next change from then on. A peek follows that
 * query on its connection. A transaction could overtake it and miss an entry in between, so it waits for the answer.
 */
static bool has_changed(const struct kw_waiter *wait, const struct kw_wait_source *source) {
    return wait->round.ran_transaction ? source->key->answered > source->answered : source->key->sent > wait->since;
}

void kw_stream_wait_drive(struct kw_waiter *wait) {
    bool is_due = kw_waiter_now_us(wait) >= wait->reread_us;
    for (size_t i = 0; i < wait->spec.source_count && !is_due; i++) is_due = has_changed(wait, &wait->sources[i]);
    if (is_due && kw_waiter_now_us(wait) >= wait->retry_us && !kw_waiter_poll_disconnected(wait))
        kw_stream_wait_begin_round(wait);
}
