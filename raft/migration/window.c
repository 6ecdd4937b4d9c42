/*
 * MEASURE: which slots move together next. They are looked at in pieces, since a node does nothing else meanwhile. The
 * larger the window, the fewer records; but clients take a detour to the keys that have moved until it is done.
 */
#include <hiredis/hiredis.h>
#include <stdio.h>
#include <string.h>

#include "cluster/keyspace/namespace.h"
#include "lua/rewrite/events.h"
#include "raft/migration/internal.h"

enum {
    SLOTS_MOST = 256,
    SLOTS_VALKEY = 64, /* it waits for its replicas at each SETSLOT */
    KEYS_MOST = 5000,
    SLOTS_ATOMIC = 1024, /* each window costs a fork, and in the end the source deletes all its keys at once */
    KEYS_ATOMIC = 20000,
    DATABASE_KEYS_MOST = 50000,
    UNASKED_KEYS_MOST = 10000, /* more cost more than the meetings that they are moved for */
    PIECE_SLOTS = 128,
    PIECE_KEYS = 400,
    WEIGHED_EACH_MS = 500, /* keys; those of a slot can be listed only from the first one on, so all in one piece */
};

/* Whether the window is large enough, or has all slots that are left. */
static bool is_whole(const struct kw_moves *moves) {
    unsigned most = moves->atomic ? SLOTS_ATOMIC : kw_moves_is_valkey(moves, &moves->to) ? SLOTS_VALKEY : SLOTS_MOST;
    return kw_slot_set_count(&moves->fit) >= most || moves->fit_keys >= (moves->atomic ? KEYS_ATOMIC : KEYS_MOST) ||
           kw_slot_set_next(&moves->op.legs[0].slots, moves->looked) == KW_SLOT_COUNT;
}

/*
 * Slots with a key that would block the nodes for too long stay where they are. So do large numbered databases, whose
 * scripts wait while they move. `row`: as KW_SCRIPT_MEASURE has it.
 */
static void judge_slot(struct kw_moves *moves, unsigned slot, redisReply *const *row) {
    long long keys = row[1]->integer, bytes = row[2]->integer;
    unsigned database = kw_space_owner(row[4]->str, row[4]->len);
    bool crowded = database && keys > DATABASE_KEYS_MOST;
    if (kw_slot_set_has(&moves->unasked, slot) && (database || keys > UNASKED_KEYS_MOST)) {
        kw_slot_set_add(&moves->refused, slot);
        snprintf(moves->why, sizeof(moves->why), "slot %u holds too much data to be migrated automatically", slot);
        return;
    }
    if (moves->op.large || moves->atomic || (bytes <= kw_moves_bytes_most(moves) && !crowded)) {
        kw_slot_set_add(&moves->fit, slot);
        return;
    }
    kw_slot_set_add(&moves->refused, slot);
    if (crowded)
        snprintf(moves->why, sizeof(moves->why),
                 "slot %u was skipped because it holds database %u with %lld keys, and migrating it would delay "
                 "scripts for seconds",
                 slot, database, keys);
    else
        snprintf(moves->why, sizeof(moves->why),
                 "slot %u was skipped because its key '%.100s' (%lld KB) would block a node for too long", slot,
                 row[3]->str, bytes / 1024);
}

static void on_measured(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    bool good = kw_moves_is_good(moves, reply) && reply->type == REDIS_REPLY_ARRAY;
    for (size_t i = 0; good && i + 4 < reply->elements; i += 5) {
        redisReply *const *row = reply->element + i;
        moves->looked = (unsigned)row[0]->integer % KW_SLOT_COUNT + 1;
        moves->fit_keys += (unsigned)row[1]->integer;
        judge_slot(moves, moves->looked - 1, row);
    }
    if (good) kw_moves_worked(moves, 0);
    moves->progress.measured = good && moves->op.leg_count > 0 && is_whole(moves);
    kw_moves_answered(moves, good);
}

/* A node that has just joined serves nobody for some seconds: keys that come too early would be refused. */
static void on_state(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    bool good = kw_moves_is_good(moves, reply) && reply->type == REDIS_REPLY_STRING;
    moves->progress.ready = good && strstr(reply->str, "cluster_state:ok");
    kw_moves_answered(moves, good);
}

static void on_subscribers(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    moves->survey.subscribed = reply && reply->elements == 2 && reply->element[1]->integer > 0;
    kw_moves_answered(moves, reply != NULL);
}

static void on_event_classes(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    if (moves->survey.subscribed && reply && reply->elements == 2 && reply->element[1]->len > 0) moves->atomic = false;
    kw_moves_answered(moves, reply != NULL);
}

/*
 * The target of an atomic migration emits notifications for the imported writes, and nothing in its stream shows where
 * they end and the clients' writes begin. So keys are migrated individually while clients receive notifications.
 */
static void check_subscribers(struct kw_moves *moves) {
    kw_moves_command(moves, &moves->to, on_subscribers, "PUBSUB NUMSUB %s", KW_EVENTS_CHANNEL);
    kw_moves_command(moves, &moves->to, on_event_classes, "CONFIG GET notify-keyspace-events");
}

static void begin(struct kw_moves *moves) {
    moves->fit = moves->refused = (struct kw_slot_set){0};
    moves->looked = moves->fit_keys = 0;
    moves->atomic = kw_moves_are_atomic(moves);
    if (moves->atomic) check_subscribers(moves);
    kw_moves_command(moves, &moves->to, on_state, "CLUSTER INFO");
}

/* Adds slots to the window. Those that somebody else has moved meanwhile are none of ours. */
static void add_slots(struct kw_moves *moves) {
    struct kw_move_call call = {0};
    const struct kw_map *map = kw_moves_map(moves);
    const struct kw_slot_set *slots = &moves->op.legs[0].slots;
    int from = kw_map_find(map, moves->from.id);
    unsigned asked = 0;
    kw_moves_script(moves, &moves->from, &call, KW_SCRIPT_MEASURE);
    kw_move_call_number(&call, PIECE_KEYS);
    kw_move_call_number(&call, moves->atomic ? 1 : moves->options.limits->max_block_ms * WEIGHED_EACH_MS);
    for (unsigned slot = moves->looked; asked < PIECE_SLOTS && (slot = kw_slot_set_next(slots, slot)) < KW_SLOT_COUNT;
         slot++) {
        if (map->owner[slot] == from) {
            kw_move_call_number(&call, slot);
            asked++;
        } else {
            kw_slot_set_add(&moves->refused, slot);
            snprintf(moves->why, sizeof(moves->why), "slot %u now belongs to a different shard", slot);
        }
    }
    if (asked) {
        kw_moves_say(moves, &moves->from, &call, on_measured);
    } else {
        kw_move_call_deinit(&call);
        moves->looked = KW_SLOT_COUNT;
        moves->progress.measured = true;
    }
}

void kw_moves_measure(struct kw_moves *moves) {
    if (moves->progress.ready) {
        add_slots(moves);
    } else {
        begin(moves);
    }
}
