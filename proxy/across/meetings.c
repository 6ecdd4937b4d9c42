/*
 * Counts who meets whom: by names for KEYWAY ADVICE, and by slots, so that those which keep meeting come to one shard.
 *
 * Each command has an anchor: the slot of its large value, or else its lowest one. Every other slot remembers one
 * anchor and a score, which grows when it meets that one and falls faster when it meets another (the majority vote of
 * Boyer and Moore). So an account that meets ever new partners never gets far. The leader of the metadata service hears
 * of the others, also when they are together already, and decides (raft/leader/together.h).
 */
#include <string.h>

#include "base/base.h"
#include "lua/across/advice.h"
#include "proxy/across/engine_internal.h"
#include "proxy/thread/leader.h"
#include "proxy/thread/server.h"
#include "proxy/thread/worker.h"

enum {
    ROUND_US = 10 * 1000 * 1000, /* then all scores begin anew */
    ENOUGH = 200,                /* meetings cost as much as the move of a slot with 10,000 small keys */
    STRANGER = 4,                /* one meeting with another anchor undoes so many */
};

static void vote(struct kw_across_engine *engine, uint16_t slot, uint16_t anchor) {
    struct kw_across_partner *partner = &engine->partners[slot];
    if (partner->score == ENOUGH) return;
    if (partner->anchor == anchor) {
        if (++partner->score == ENOUGH)
            kw_worker_leader_tell(engine->worker, "TOGETHER", (const unsigned[]){slot, anchor}, 2);
    } else if (partner->score > STRANGER) {
        partner->score -= STRANGER;
    } else {
        *partner = (struct kw_across_partner){anchor, 1};
    }
}

void kw_across_count(struct kw_across_engine *engine, const struct kw_across *plan, uint64_t start_us) {
    uint64_t now_us = kw_worker_now_us(engine->worker);
    struct kw_meeting meeting = {.runs = plan->attempts, .us = now_us - start_us};
    uint16_t anchor = plan->home_slot;
    if (now_us - engine->round_us > ROUND_US) {
        memset(engine->partners, 0, sizeof(engine->partners));
        engine->round_us = now_us;
    }
    for (size_t i = 0; i < plan->key_count; i++) {
        kw_meeting_add(&meeting, &plan->keys[i].name);
        if (!plan->home_bytes && plan->keys[i].slot < anchor) anchor = plan->keys[i].slot;
    }
    kw_advice_note(engine->worker->server->advice, &meeting);
    for (size_t i = 0; i < plan->key_count; i++) {
        if (plan->keys[i].slot != anchor) vote(engine, plan->keys[i].slot, anchor);
    }
}
