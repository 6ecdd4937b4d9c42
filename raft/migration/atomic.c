/*
 * SURVEY: Valkey 9 moves slots by itself (CLUSTER MIGRATESLOTS). The source forks, sends the keys and then what has
 * changed, and gives the slots away in one step: no client is sent back and forth, and no large key blocks the source.
 *
 * Nothing is remembered of such a migration. The nodes are asked whether one runs and who owns the window, and a new
 * one begins where the source has it still. So a new leader, or a new primary, goes on like the old one.
 */
#include <hiredis/hiredis.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "cluster/redis_reply.h"
#include "raft/migration/internal.h"

enum { FIRST_VERSION = 9, TRIES = 5 };

static bool is_able(const struct kw_probe *probe) {
    return probe && strtol(probe->info.valkey, NULL, 10) >= FIRST_VERSION;
}

bool kw_moves_are_atomic(const struct kw_moves *moves) {
    return moves->survey.begun < TRIES && is_able(kw_moves_probe(moves, &moves->from)) &&
           is_able(kw_moves_probe(moves, &moves->to));
}

static void begin(struct kw_moves *moves) {
    const struct kw_slot_set *window = &moves->op.window;
    struct kw_move_call call = {0};
    if (!kw_moves_are_atomic(moves)) {
        kw_log(KW_LOG_NOTICE, "migration: Atomic slot migration failed, so keys are migrated individually instead. "
                              "Check `CLUSTER GETSLOTMIGRATIONS` and 'primaryauth' on the nodes.");
        moves->progress.unable = true;
        return;
    }
    moves->survey.begun++;
    kw_move_call_text(&call, "CLUSTER");
    kw_move_call_text(&call, "MIGRATESLOTS");
    kw_move_call_text(&call, "SLOTSRANGE");
    for (unsigned slot = kw_slot_set_next(window, 0); slot < KW_SLOT_COUNT; slot = kw_slot_set_next(window, slot + 1)) {
        kw_move_call_number(&call, slot);
        while (slot + 1 < KW_SLOT_COUNT && kw_slot_set_has(window, slot + 1)) slot++;
        kw_move_call_number(&call, slot);
    }
    kw_move_call_text(&call, "NODE");
    kw_move_call_text(&call, moves->to.id);
    kw_moves_say(moves, &moves->from, &call, kw_moves_expect_success);
}

/* Whether the node says that the window is its own. False: the reply does not tell. */
static bool read_owner(const struct kw_move_end *end, const redisReply *reply, bool *owns) {
    struct kw_topo_view *view = kw_moves_view(reply);
    if (!view) return false;
    const char *owner = kw_topo_view_owner(view, kw_slot_set_last(&end->moves->op.window));
    bool primary = kw_topo_view_self_primary(view);
    *owns = owner && strcmp(owner, end->id) == 0;
    kw_topo_view_free(view);
    return primary;
}

static void on_target(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    bool taken = false, good = moves->op.step == KW_MOVE_ATOMIC && read_owner(&moves->to, reply, &taken);
    if (good && !moves->survey.kept) {
        moves->survey.begun = 0;
        moves->progress.empty = true;
        moves->progress.claimed = moves->progress.told = taken;
    } else if (good && !taken) {
        begin(moves);
    }
    kw_moves_answered(moves, good);
}

static void on_source(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    bool good = moves->op.step == KW_MOVE_ATOMIC && read_owner(&moves->from, reply, &moves->survey.kept);
    if (good) kw_moves_command(moves, &moves->to, on_target, "CLUSTER NODES");
    kw_moves_answered(moves, good);
}

static bool runs(const redisReply *job) {
    const redisReply *state = kw_redis_map_get(job, "state");
    return !kw_redis_text_is(state, "success") && !kw_redis_text_is(state, "failed") &&
           !kw_redis_text_is(state, "cancelled");
}

/* An error is that of an older server, which has been promoted: none runs there. */
static void on_jobs(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    bool at_work = false;
    for (size_t i = 0; reply && i < reply->elements; i++) at_work |= runs(reply->element[i]);
    if (reply && !at_work) kw_moves_command(moves, &moves->from, on_source, "CLUSTER NODES");
    kw_moves_answered(moves, reply != NULL);
}

void kw_moves_survey(struct kw_moves *moves) {
    kw_moves_command(moves, &moves->from, on_jobs, "CLUSTER GETSLOTMIGRATIONS");
}
