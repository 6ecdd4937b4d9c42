/*
 * Counts who meets whom: by names for KEYWAY ADVICE, and by slots, so that those which keep meeting come to one shard.
 *
 * Each command has an anchor: the slot of its large value, or else its lowest one. Every other slot remembers one
 * anchor and a score, which grows when it meets that one and falls faster when it meets another (the majority vote of
 * Boyer and Moore). So an account that meets ever new partners never gets far. The leader of the metadata service hears
 * of the others, also when they are together already, and decides (raft/leader/together.h).
 */
#include <stdio.h>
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
    TELL_MS = 1000,
};

static bool on_told(void *ctx KW_UNUSED, const char *reply KW_UNUSED, size_t len KW_UNUSED) {
    return true; /* if it has not heard, it does in the next round */
}

static void tell(struct kw_worker *worker, unsigned slot, unsigned anchor) {
    char words[2][8];
    struct kw_leader_client *leader = worker->draining ? NULL : kw_worker_leader(worker);
    const struct kw_arg argv[] = {{"KEYWAY", 6},
                                  {"TOGETHER", 8},
                                  {words[0], (size_t)snprintf(words[0], sizeof(words[0]), "%u", slot)},
                                  {words[1], (size_t)snprintf(words[1], sizeof(words[1]), "%u", anchor)}};
    struct kw_leader_ask ask = {
        .argv = argv, .argc = KW_ARRAY_LEN(argv), .resp = 2, .timeout_ms = TELL_MS, .fn = on_told};
    if (leader) kw_leader_ask(leader, &ask);
}

static void vote(struct kw_across_engine *engine, uint16_t slot, uint16_t anchor) {
    struct kw_across_partner *partner = &engine->partners[slot];
    if (partner->score == ENOUGH) return;
    if (partner->anchor == anchor) {
        if (++partner->score == ENOUGH) tell(engine->worker, slot, anchor);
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
