/*
 * See plan.h. The order of the steps is that of the sequences that were found to be safe on real servers:
 *
 *   dead:    ask the replicas - RECORD promote - TAKEOVER - VIEW - FINISH
 *   silent:  RECORD fence - proxies stop - ask the replicas - RECORD promote - TAKEOVER - VIEW - FINISH
 *   planned: RECORD promote - proxies hold durable writes - PAUSE the old primary - the replica catches up -
 *            TAKEOVER - VIEW - RESUME - FINISH
 *
 * TAKEOVER has no vote and no check of its own: two replicas of a shard that get it both acknowledge writes for
 * seconds, and the loser's are dropped. So it is sent to one committed replica, and to another only when that one has
 * died, or has been silent until it is certain that it was not promoted. A TAKEOVER that was sent may still arrive: an
 * operation is given up only when that cannot be any more.
 */
#include "cluster/failover/plan.h"

#include <string.h>

#include "cluster/failover/witness.h"

enum {
    SETTLE_MS = 50,        /* between two failovers: until all nodes know the first */
    ANSWER_MS = 100,       /* replicas that have not said by then how far they are do not delay the others */
    TOGETHER_MS = 150,     /* shards that fall silent together are noticed within this time */
    AT_ONCE_MS = 5000,     /* what lies further apart has not one cause */
    RETRY_MS = 200,        /* a TAKEOVER without effect is sent again */
    HEAR_AGAIN_MS = 20,    /* between two looks at what a replica has heard */
    DOUBT_MS = 600,        /* the votes about a node that this leader does not hear have come by then */
    AGAIN_MS = 2,          /* between two questions to a node that is still on its way */
    CATCH_UP_MS = 1500,    /* a planned failover is given up when the replica has not caught up by then */
    CONFIRM_MS = 100,      /* proxies whose last durable writes are not confirmed by then do not delay the others */
    HEAR_MS = 500,         /* by then all nodes should have heard of the last failover */
    PAUSE_MS = 1000,       /* then PAUSE is renewed: it must outlast a TAKEOVER that is sent now */
    GIVE_UP_MS = 5000,     /* a fence is taken back when no replica can be promoted; so is a replica that is silent */
    STAY_SILENT_MS = 10000 /* how much more time a primary gets that has replaced a silent one */
};

static void say(struct kw_failover_next *next, enum kw_failover_action action, int node, const char *why) {
    next->action = action;
    next->node = node < 0 ? 0 : (unsigned)node;
    next->why = why;
}

static void alarm_about(struct kw_failover_next *next, unsigned node, const char *why) {
    say(next, KW_DO_ALARM, (int)node, why);
    next->wait_ms = ANSWER_MS;
}

static void wait_for(struct kw_failover_next *next, unsigned ms) {
    next->action = KW_DO_NOTHING;
    next->wait_ms = ms;
}

static bool is_primary(const struct kw_failover_world *world, unsigned index) {
    return world->nodes[index].primary_index == (int)index && world->nodes[index].slots > 0;
}

static int find(const struct kw_failover_world *world, const char *id) {
    for (unsigned i = 0; i < world->count; i++) {
        if (strcmp(world->nodes[i].id, id) == 0) return (int)i;
    }
    return -1;
}

/* ---- which replica */

/* Why the replica must not be promoted; NULL: it may. */
static const char *unfit(const struct kw_failover_node *node) {
    const struct kw_node_info *info = node->info;
    if (!info || !kw_node_info_is_replica(info)) return "its replicas do not report the replica role";
    if (node->restricted) return "its nodes deny commands that a safe failover needs";
    if (node->needs_module && !info->has_module) {
        return "its replicas have not loaded the Keyway module and would ignore cross-slot locks (add 'loadmodule' for "
               "keyway.so to their configuration and restart them)";
    }
    if (info->priority == 0) return "its replicas have replica-priority 0";
    if (info->syncing || info->loading) return "its replicas are still loading data";
    if (strcmp(info->link, "up") != 0 && info->link_down_s < 0) return "its replicas have never been in sync";
    if (info->maxmemory && info->used_memory > info->maxmemory) {
        return "its replicas exceed their maxmemory and would evict keys if promoted";
    }
    return NULL;
}

static bool is_better(const struct kw_failover_node *primary, const struct kw_node_info *one,
                      const struct kw_node_info *than) {
    bool covers = kw_witness_covers(primary, one, than);
    if (covers != kw_witness_covers(primary, than, one)) return covers;
    if (one->offset != than->offset) return one->offset > than->offset;
    if (one->aof_rewriting != than->aof_rewriting) return than->aof_rewriting;
    return one->priority < than->priority;
}

/* A planned failover waits for the replica to catch up, and a forced one accepts the loss. */
static bool needs_quorum(const struct kw_failover_world *world) {
    const struct kw_failover_op *op = world->op;
    if (op && op->reason == KW_FAILOVER_FORCED) return false;
    return world->durable && !(op && op->reason == KW_FAILOVER_PLANNED && op->step == KW_FAILOVER_FENCE);
}

/*
 * Finds the replica to promote: of those that answer and have a whole copy the one that has got furthest. What a
 * replica said before `since_ms` does not count. -1: `next` says what has to be done first, or why there is none.
 */
static int choose(struct kw_failover_next *next, const struct kw_failover_world *world, unsigned primary,
                  uint64_t since_ms) {
    const char *why = "it has no replica";
    int best = -1;
    for (unsigned i = 0; i < world->count; i++) {
        const struct kw_failover_node *node = &world->nodes[i];
        if (node->primary_index != (int)primary || i == primary) continue;
        const char *fault = node->health == KW_HEALTH_UP ? NULL : "its replicas are unreachable";
        if (!fault && node->info_ms < since_ms) {
            if (!node->asked_ms) {
                say(next, KW_DO_ASK_ALL, (int)primary, NULL);
                return -1;
            }
            if (world->now_ms - node->asked_ms < ANSWER_MS) {
                wait_for(next, ANSWER_MS);
                return -1;
            }
            fault = "its replicas have not reported their replication offsets";
        }
        if (!fault) fault = unfit(node);
        if (fault) {
            why = fault;
        } else if (best < 0 || is_better(&world->nodes[primary], node->info, world->nodes[best].info)) {
            best = (int)i;
        }
    }
    if (best >= 0 && needs_quorum(world) && !kw_witness_has_quorum(world, primary, (unsigned)best, since_ms)) {
        why = "a replica that is unreachable, has restarted or cannot be promoted may have durable writes that the "
              "others lack, and a forced failover would lose them";
        best = -1;
    }
    if (best < 0) alarm_about(next, primary, why);
    return best;
}

/* Asks the node, unless its answer is still to come. */
static void ask(struct kw_failover_next *next, const struct kw_failover_world *world, unsigned node) {
    if (world->nodes[node].asked_ms) {
        wait_for(next, ANSWER_MS);
    } else if (world->now_ms - world->nodes[node].info_ms < AGAIN_MS) {
        wait_for(next, AGAIN_MS);
    } else {
        say(next, KW_DO_ASK, (int)node, NULL);
    }
}

static void record(struct kw_failover_next *next, const struct kw_failover_op *op, const char *to) {
    next->action = KW_DO_RECORD;
    next->op = *op;
    if (!to) return;
    next->op.before += op->step == KW_FAILOVER_PROMOTE && strcmp(op->to, to) != 0;
    next->op.step = KW_FAILOVER_PROMOTE;
    memcpy(next->op.to, to, KW_TOPO_ID_LEN);
}

/* ---- no failover runs */

static bool relieved_another_lately(const struct kw_failover_world *world, const struct kw_failover_node *node) {
    return node->relieved_ms && world->now_ms - node->relieved_ms < STAY_SILENT_MS;
}

/* Another primary may have fallen silent, too. */
static bool another_in_doubt(const struct kw_failover_world *world) {
    for (unsigned i = 0; i < world->count; i++) {
        bool unknown = is_primary(world, i) && world->nodes[i].health == KW_HEALTH_UNKNOWN;
        if (unknown && world->now_ms - world->nodes[i].health_ms < DOUBT_MS) return true;
    }
    return false;
}

/*
 * A silent primary is fenced before its replicas are asked; here they only show that it is worth a try. One that has
 * just taken the place of another silent one gets more time, or two slow nodes would take turns for ever.
 */
static void begin(struct kw_failover_next *next, const struct kw_failover_world *world, unsigned primary) {
    const struct kw_failover_node *node = &world->nodes[primary];
    bool gone = node->health == KW_HEALTH_GONE;
    if (!gone && relieved_another_lately(world, node)) {
        alarm_about(
            next, primary,
            "it is unresponsive, but it recently replaced another unresponsive primary and gets more time to recover");
        return;
    }
    if (!gone && (world->now_ms - node->health_ms < TOGETHER_MS || another_in_doubt(world))) {
        wait_for(next, TOGETHER_MS);
        return;
    }
    int to = choose(next, world, primary, gone ? node->health_ms : 1);
    if (to < 0) return;
    struct kw_failover_op op = {.reason = gone ? KW_FAILOVER_DEAD : KW_FAILOVER_SILENT, .step = KW_FAILOVER_FENCE};
    memcpy(op.from, node->id, KW_TOPO_ID_LEN);
    record(next, &op, gone ? world->nodes[to].id : NULL);
}

static bool is_down(const struct kw_failover_world *world, unsigned index) {
    enum kw_health health = world->nodes[index].health;
    return is_primary(world, index) && (health == KW_HEALTH_GONE || health == KW_HEALTH_SILENT);
}

/*
 * More than a third of the shards went down together with this one. A shard that nobody could help for longer says
 * nothing about the observers.
 */
static bool fell_with_many(const struct kw_failover_world *world, unsigned primary) {
    uint64_t when = world->nodes[primary].health_ms;
    unsigned shards = 0, down = 0;
    for (unsigned i = 0; i < world->count; i++) {
        uint64_t then = world->nodes[i].health_ms;
        shards += is_primary(world, i);
        down += is_down(world, i) && then < when + AT_ONCE_MS && when < then + AT_ONCE_MS;
    }
    return down > 1 && down * 3 > shards;
}

/*
 * Shards that cannot be helped do not keep the others waiting. With durable writes, a mass failure is not waited out:
 * after a power failure, the primaries would return without their last writes and overwrite their replicas. A needless
 * failover, by contrast, loses no durable write.
 */
static void begin_any(struct kw_failover_next *next, const struct kw_failover_world *world, enum kw_health health) {
    for (unsigned i = 0; i < world->count; i++) {
        if (!is_primary(world, i) || world->nodes[i].health != health) continue;
        if (!world->durable && fell_with_many(world, i)) {
            alarm_about(next, i,
                        "more than a third of the primaries appear to be down, so the metadata nodes may be "
                        "partitioned from them");
        } else {
            begin(next, world, i);
        }
        if (next->action != KW_DO_ALARM) return;
    }
}

/* A restarted primary that cannot be replaced yet must not serve its incomplete data in the meantime. */
static void fence_restarted(struct kw_failover_next *next, const struct kw_failover_world *world) {
    for (unsigned i = 0; i < world->count; i++) {
        if (!is_down(world, i) || !world->nodes[i].restarted) continue;
        struct kw_failover_op op = {.reason = KW_FAILOVER_DEAD, .step = KW_FAILOVER_FENCE};
        memcpy(op.from, world->nodes[i].id, KW_TOPO_ID_LEN);
        record(next, &op, NULL);
        return;
    }
}

static unsigned count_down(const struct kw_failover_world *world) {
    unsigned down = 0;
    for (unsigned i = 0; i < world->count; i++) down += is_down(world, i);
    return down;
}

static void detect(struct kw_failover_next *next, const struct kw_failover_world *world) {
    if (count_down(world) == 0) return;
    if (world->ended_ms && world->now_ms - world->ended_ms < SETTLE_MS) {
        wait_for(next, SETTLE_MS);
    } else {
        begin_any(next, world, KW_HEALTH_GONE);
        if (next->action == KW_DO_NOTHING || next->action == KW_DO_ALARM) begin_any(next, world, KW_HEALTH_SILENT);
        if (next->action == KW_DO_ALARM) fence_restarted(next, world);
    }
}

/* ---- step FENCE */

/* Somebody asked for a failover, and may have named the replica. */
static void begin_asked(struct kw_failover_next *next, const struct kw_failover_world *world, unsigned from) {
    const struct kw_failover_op *op = world->op;
    int to = find(world, op->to);
    if (world->nodes[from].health != KW_HEALTH_UP && op->reason == KW_FAILOVER_PLANNED) {
        say(next, KW_DO_CANCEL, (int)from,
            "the primary is unreachable, and a failover without FORCE must not lose writes");
        return;
    }
    if (world->move_first) {
        wait_for(next, ANSWER_MS);
        if (world->now_ms - world->progress.since_ms >= GIVE_UP_MS)
            say(next, KW_DO_CANCEL, (int)from, "some of its slots are still being migrated");
        return;
    }
    if (to >= 0 && world->nodes[to].health == KW_HEALTH_UP && world->nodes[to].info_ms < world->progress.since_ms) {
        ask(next, world, (unsigned)to); /* what it said before may be of the time when it was the primary */
        return;
    }
    if (to < 0) to = choose(next, world, from, world->progress.since_ms);
    if (to >= 0) {
        const char *fault =
            world->nodes[to].health == KW_HEALTH_UP ? unfit(&world->nodes[to]) : "the chosen replica is unreachable";
        if (fault) {
            say(next, KW_DO_CANCEL, (int)from, fault);
        } else {
            record(next, op, world->nodes[to].id);
        }
    } else if (next->action == KW_DO_ALARM && world->now_ms - world->progress.since_ms >= HEAR_MS) {
        next->action = KW_DO_CANCEL;
    } else if (next->action == KW_DO_ALARM) {
        wait_for(next, ANSWER_MS); /* right after another failover the map may not show yet who follows whom */
    }
}

static void fence(struct kw_failover_next *next, const struct kw_failover_world *world, unsigned from) {
    const struct kw_failover_node *old = &world->nodes[from];
    const struct kw_failover_progress *progress = &world->progress;
    if (world->op->reason == KW_FAILOVER_PLANNED || world->op->reason == KW_FAILOVER_FORCED) {
        begin_asked(next, world, from);
        return;
    }
    if (old->health == KW_HEALTH_UP) {
        say(next, KW_DO_CANCEL, (int)from, "the primary is reachable again");
        return;
    }
    bool gone = old->health == KW_HEALTH_GONE;
    if (!gone && !progress->fenced_ms) {
        wait_for(next, ANSWER_MS);
        return;
    }
    int to = choose(next, world, from, gone ? old->health_ms : progress->fenced_ms);
    if (to >= 0) {
        record(next, world->op, world->nodes[to].id);
    } else if (next->action == KW_DO_ALARM && world->now_ms - progress->since_ms >= GIVE_UP_MS) {
        /* A restarted primary stays fenced, unless another shard needs the only failover slot. */
        if (!old->restarted || count_down(world) > 1) next->action = KW_DO_CANCEL;
    }
}

/* ---- step PROMOTE */

/* The old primary stays. Should it hold writes, it goes on first. */
static void leave(struct kw_failover_next *next, const struct kw_failover_world *world, unsigned from,
                  const char *why) {
    bool holds = world->op->reason == KW_FAILOVER_PLANNED && !world->progress.resumed;
    bool up = world->nodes[from].health == KW_HEALTH_UP;
    say(next, holds && up ? KW_DO_RESUME : KW_DO_CANCEL, (int)from, why);
}

/* When the last TAKEOVER was sent to `to`, by this leader or the one before, at the latest. */
static uint64_t tried_last_ms(const struct kw_failover_world *world) {
    const struct kw_failover_progress *progress = &world->progress;
    return progress->tried_ms ? progress->tried_ms : progress->since_ms;
}

/*
 * Gives the operation up, once it is certain that `to` was not promoted and will not be: whoever sent it a TAKEOVER,
 * this leader or the one before, that has expired.
 */
static void give_up(struct kw_failover_next *next, const struct kw_failover_world *world, unsigned from, unsigned to,
                    const char *why) {
    const struct kw_failover_progress *progress = &world->progress;
    uint64_t certain_ms = tried_last_ms(world) + KW_FAILOVER_EXPIRE_MS;
    if (progress->view_ms > certain_ms) {
        leave(next, world, from, why);
    } else if (world->now_ms > certain_ms) {
        say(next, KW_DO_VIEW, (int)to, NULL);
    } else {
        wait_for(next, (unsigned)(certain_ms + 1 - world->now_ms));
    }
}

/* The old primary says that it has become a replica. */
static bool has_given_way(const struct kw_failover_world *world, const struct kw_failover_node *old) {
    return old->info && old->info_ms >= world->progress.since_ms && kw_node_info_is_replica(old->info);
}

/*
 * Whether no client can get an answer from the old primary any more. One that does not know of the new primary would
 * run the writes that it holds, and those that wait in its sockets. So where a planned failover finds it silent, the
 * proxies have to leave it first, as in a failover for its silence.
 */
static bool is_out(struct kw_failover_next *next, const struct kw_failover_world *world, unsigned from) {
    const struct kw_failover_progress *progress = &world->progress;
    const struct kw_failover_node *old = &world->nodes[from];
    bool planned = world->op->reason == KW_FAILOVER_PLANNED;
    if (old->health == KW_HEALTH_GONE && !old->info) return true;
    if (has_given_way(world, old)) {
        /* The leader before this one may have paused it. */
        bool holds = planned && !progress->resumed && world->now_ms - progress->since_ms < KW_FAILOVER_HOLD_MS;
        if (!holds || old->health != KW_HEALTH_UP) return true;
        say(next, KW_DO_RESUME, (int)from, NULL);
    } else if (!planned && progress->fenced_ms) {
        return true;
    } else if (planned && (old->health == KW_HEALTH_SILENT || world->now_ms - progress->since_ms >= CATCH_UP_MS)) {
        record(next, world->op, world->op->to);
        next->op.reason = KW_FAILOVER_SILENT;
    } else if (old->health == KW_HEALTH_UP) {
        ask(next, world, from);
    } else {
        wait_for(next, ANSWER_MS);
    }
    return false;
}

/*
 * The highest epoch that any node may have. A replica that was chosen before `to` may have taken one and told only
 * some: they would not follow another primary with the same.
 */
static uint64_t highest_epoch(const struct kw_failover_world *world) {
    return world->highest_epoch + world->op->before;
}

/* `to` says that it is the primary. */
static void conclude(struct kw_failover_next *next, const struct kw_failover_world *world, unsigned from, unsigned to) {
    const struct kw_failover_progress *progress = &world->progress;
    if (!is_out(next, world, from)) return;
    bool low = progress->epoch <= highest_epoch(world) && !is_primary(world, to);
    if (!low || world->now_ms - progress->since_ms >= HEAR_MS) {
        say(next, KW_DO_FINISH, (int)to, NULL);
    } else if (progress->bumped_ms && world->now_ms - progress->bumped_ms < SETTLE_MS) {
        wait_for(next, SETTLE_MS);
    } else {
        say(next, KW_DO_BUMP, (int)to, NULL);
    }
}

/* A planned failover: the replica must have all that the old primary acknowledged. True when it has. */
static bool caught_up(struct kw_failover_next *next, const struct kw_failover_world *world, unsigned from,
                      unsigned to) {
    const struct kw_failover_progress *progress = &world->progress;
    const struct kw_failover_node *old = &world->nodes[from], *fresh = &world->nodes[to];
    if (old->health != KW_HEALTH_UP) {
        give_up(next, world, from, to, "the primary became unreachable");
    } else if (progress->resumed || world->now_ms - progress->since_ms >= CATCH_UP_MS) {
        give_up(next, world, from, to, "the replica did not catch up in time");
    } else if (world->move_first) {
        wait_for(next, ANSWER_MS); /* that was recorded in the same moment as this */
    } else if (!progress->fenced_ms && !progress->paused_ms && world->now_ms - progress->since_ms < CONFIRM_MS) {
        wait_for(next, CONFIRM_MS); /* while it is paused it does not ask its replicas what they have */
    } else if (!progress->paused_ms || world->now_ms - progress->paused_ms >= PAUSE_MS) {
        say(next, KW_DO_PAUSE, (int)from, NULL);
    } else if (!old->info || old->info_ms <= progress->held_ms) { /* in the same millisecond it may have been before */
        ask(next, world, from);
    } else if (!fresh->info || strcmp(fresh->info->link, "up") != 0 || fresh->info->offset < old->info->offset) {
        ask(next, world, to);
    } else {
        return true;
    }
    return false;
}

/*
 * Whether the chosen replica is out of the question. One that is only silent may have been promoted before: then all
 * have heard of it after a while, and the map names it. Later it can not be promoted any more, since a TAKEOVER that
 * waits in its socket has expired.
 */
static bool is_lost(const struct kw_failover_world *world, unsigned to) {
    if (world->nodes[to].health != KW_HEALTH_SILENT) return world->nodes[to].health == KW_HEALTH_GONE;
    return is_primary(world, to) || world->now_ms - tried_last_ms(world) >= GIVE_UP_MS;
}

/*
 * The chosen replica has died, or is silent for good. Had it been promoted already, the old primary follows it, and
 * comes back as a replica that serves nothing: then only the dead one has the newest writes. A shard that nobody can
 * help does not keep the others waiting.
 */
static void choose_again(struct kw_failover_next *next, const struct kw_failover_world *world, unsigned from,
                         unsigned dead) {
    const struct kw_failover_node *old = &world->nodes[from];
    uint64_t heard_ms = world->nodes[dead].health_ms + SETTLE_MS; /* by then the old primary knows of the new one */
    if (old->health == KW_HEALTH_UP && is_primary(world, from) && (!old->info || old->info_ms < heard_ms)) {
        if (world->now_ms < heard_ms) {
            wait_for(next, (unsigned)(heard_ms - world->now_ms));
        } else {
            ask(next, world, from);
        }
        return;
    }
    if (old->health == KW_HEALTH_UP && old->info && old->info_ms >= world->progress.since_ms &&
        !kw_node_info_is_replica(old->info)) {
        leave(next, world, from, "the chosen replica is unreachable and the primary is reachable");
        return;
    }
    if (!is_primary(world, from)) {
        if (!is_out(next, world, from)) return;
        say(next, KW_DO_CANCEL, (int)from,
            "the chosen replica is unreachable and the slot map lists a different primary");
        return;
    }
    int to = choose(next, world, from, world->nodes[dead].health_ms);
    if (to >= 0) {
        record(next, world->op, world->nodes[to].id);
    } else if (next->action == KW_DO_ALARM && world->now_ms - world->progress.since_ms >= GIVE_UP_MS) {
        next->action = KW_DO_CANCEL;
    }
}

/*
 * The new primary needs a higher epoch than every one before, or the old one may take its slots back. It finds one when
 * it knows of all the others. Where it has missed the last failover another primary rises, of which it will hear.
 */
static bool has_heard(struct kw_failover_next *next, const struct kw_failover_world *world, unsigned from,
                      unsigned to) {
    const struct kw_failover_progress *progress = &world->progress;
    if (progress->highest_epoch >= highest_epoch(world)) return true;
    /* A replica that was stalled has not processed the cluster bus either, so count from its first answer. */
    if (world->now_ms - progress->first_view_ms >= HEAR_MS) return true;
    if (world->now_ms - progress->view_ms < HEAR_AGAIN_MS) {
        wait_for(next, HEAR_AGAIN_MS);
        return false;
    }
    say(next, KW_DO_VIEW, (int)to, NULL);
    for (unsigned i = 0; !progress->bumped_ms && i < world->count; i++) {
        bool other = i != from && i != to && is_primary(world, i) && world->nodes[i].health == KW_HEALTH_UP;
        if (other) say(next, KW_DO_BUMP, (int)i, NULL);
    }
    return false;
}

/* `to` says that it is a replica. It may have been started anew since it was chosen, and have lost its data. */
static void take_over(struct kw_failover_next *next, const struct kw_failover_world *world, unsigned from,
                      unsigned to) {
    const struct kw_failover_node *fresh = &world->nodes[to];
    const char *fault = unfit(fresh);
    if (!fresh->info) {
        ask(next, world, to);
    } else if (fault) {
        give_up(next, world, from, to, fault);
    } else if (has_heard(next, world, from, to) &&
               (world->op->reason != KW_FAILOVER_PLANNED || caught_up(next, world, from, to))) {
        say(next, KW_DO_TAKEOVER, (int)to, NULL);
    }
}

static void promote(struct kw_failover_next *next, const struct kw_failover_world *world, unsigned from, unsigned to) {
    const struct kw_failover_progress *progress = &world->progress;
    enum kw_health health = world->nodes[to].health;
    if (progress->view_ms && progress->primary && progress->slots) {
        conclude(next, world, from, to);
    } else if (is_lost(world, to)) {
        choose_again(next, world, from, to);
    } else if (health == KW_HEALTH_SILENT) {
        alarm_about(
            next, to,
            "this replica became unreachable during its promotion, and it is not yet safe to promote another one");
    } else if (!progress->view_ms) {
        say(next, KW_DO_VIEW, (int)to, NULL);
    } else if (!is_primary(world, from)) {
        give_up(next, world, from, to, "the node owns no slots, or the slot map lists a different primary");
    } else if (progress->tried_ms && world->now_ms - progress->tried_ms < RETRY_MS) {
        wait_for(next, RETRY_MS);
    } else {
        take_over(next, world, from, to);
    }
}

void kw_failover_plan(struct kw_failover_next *next, const struct kw_failover_world *world) {
    *next = (struct kw_failover_next){.action = KW_DO_NOTHING};
    if (!world->op) {
        detect(next, world);
        return;
    }
    int from = find(world, world->op->from), to = find(world, world->op->to);
    if (from < 0 || (to < 0 && world->op->step == KW_FAILOVER_PROMOTE)) {
        say(next, KW_DO_CANCEL, from, "the shard's nodes are no longer in the slot map");
    } else if (world->op->step == KW_FAILOVER_FENCE) {
        fence(next, world, (unsigned)from);
    } else {
        promote(next, world, (unsigned)from, (unsigned)to);
    }
}
