/*
 * Drives the servers' atomic slot migration (atomic.h). Each POLL queries the source and then the target, and acts on
 * their reports alone, so a new leader resumes in the same way. A window ends with its slots on the target, or with no
 * job left on either node.
 *
 * A source that has committed the handover cannot know whether the target will take the slots. Left alone, it resumes
 * its writes after a timeout, and loses them when a frozen target wakes up. So the timeout is disabled during a job,
 * and only the leader ends the pause: once the target has no job, or once it is fenced.
 *
 * The source deletes its keys at the handover, so a job runs only while a replica of the target keeps up.
 */
#include <hiredis/hiredis.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/base.h"
#include "base/clock.h"
#include "base/log.h"
#include "cluster/redis_reply.h"
#include "cluster/topology/lock_module.h"
#include "lua/rewrite/events.h"
#include "raft/leader/handover.h"
#include "raft/migration/internal.h"

enum {
    FIRST_REDIS = 804, /* major * 100 + minor */
    FIRST_VALKEY = 900,
    FAILURES_MAX = 5,
    BACKOFF_MS = 100, /* doubles with each failure */
    POLL_MIN_MS = 2,
    POLL_MAX_MS = 20,
    BLOCKED_US = 10000, /* about as long as the fork and the handover block the source */
    REPLICA_LAG_MAX_MS = 2000,
    EMPTY_TARGET_GRACE_MS = 30000, /* before fencing a target that no failover will replace, because it has no slots */
    FORGET_MS = 200,               /* for all nodes to close their links to a fenced node */
    FENCE_BUMPS = 8,               /* see outbid_fenced() */
    HOLD_MS = 1000000000,          /* added to the pause timeout, so that any leader can restore the original value */
};

/* The reply of KW_SCRIPT_ATOMIC. */
enum { JOB_STATE, JOB_PEER, JOB_PROBLEM, JOB_BUSY, JOB_ABLE, JOB_NODES, JOB_INFO, JOB_FIELDS };

static const char unreachable_reason[] = "a primary is unreachable";
static const char handover_reason[] = "the source primary has paused writes until the target takes over the slots";
static const char replica_reason[] = "the target shard has no replica with the latest keys yet";

/* ---- commands and reports */

static bool is_reachable(const struct kw_migration *mig, const struct kw_migration_peer *peer) {
    return kw_migration_can_continue(mig, peer) && kw_control_link_is_up(peer->link) &&
           kw_migration_probe(mig, peer)->health == KW_HEALTH_UP;
}

static void build_action(struct kw_migration *mig, struct kw_migration_peer *peer, struct kw_migration_call *call,
                         const char *action, const char *id) {
    const struct kw_slot_set *window = &mig->op.window;
    kw_migration_start_script(mig, peer, call, KW_SCRIPT_ATOMIC);
    kw_migration_call_text(call, peer == &mig->from ? "source" : "target");
    kw_migration_call_text(call, action);
    kw_migration_call_text(call, id);
    for (unsigned slot = kw_slot_set_next(window, 0); slot < KW_SLOT_COUNT; slot = kw_slot_set_next(window, slot + 1)) {
        kw_migration_call_number(call, slot);
        while (slot + 1 < KW_SLOT_COUNT && kw_slot_set_has(window, slot + 1)) slot++;
        kw_migration_call_number(call, slot);
    }
}

/* Sends an action of KW_SCRIPT_ATOMIC, or fails the step if the node is no longer known. */
static void send_action(struct kw_migration *mig, struct kw_migration_peer *peer, const char *action, const char *id,
                        kw_control_link_reply_fn *fn) {
    struct kw_migration_call call = {0};
    if (!kw_migration_can_continue(mig, peer)) {
        mig->step_ok = false;
        return;
    }
    build_action(mig, peer, &call, action, id);
    kw_migration_send_call(mig, peer, &call, fn);
}

static const char *field_text(const redisReply *reply, unsigned field) {
    const char *text = kw_redis_text(reply->element[field]);
    return text ? text : "";
}

/* Returns false if the reply is invalid or not from a primary. */
static bool parse_report(struct kw_atomic_report *report, const redisReply *reply, unsigned slot) {
    static const char *const states[KW_JOB_STATES] = {"none", "running", "committed", "failed"};
    struct kw_node_info info;
    if (!kw_redis_is(reply, REDIS_REPLY_ARRAY) || reply->elements != JOB_FIELDS) return false;
    const char *nodes = field_text(reply, JOB_NODES), *info_text = field_text(reply, JOB_INFO);
    if (!kw_node_info_parse(&info, info_text, strlen(info_text)) || kw_node_info_is_replica(&info)) return false;
    struct kw_topo_view *view = kw_migration_parse_view(reply->element[JOB_NODES]);
    if (!view) return false;
    const char *owner = slot < KW_SLOT_COUNT ? kw_topo_view_owner(view, slot) : NULL;
    *report = (struct kw_atomic_report){
        .received = true,
        .owns = owner && strcmp(owner, kw_topo_view_self_id(view)) == 0,
        .busy = reply->element[JOB_BUSY]->integer != 0,
        .able = reply->element[JOB_ABLE]->integer != 0 && !strstr(nodes, "->-") && !strstr(nodes, "-<-"),
        .full = kw_migration_is_full(&info),
        .replicas = info.replicas,
        .offset = info.offset,
    };
    for (unsigned state = 0; state < KW_JOB_STATES; state++) {
        if (kw_redis_text_is(reply->element[JOB_STATE], states[state])) report->state = (enum kw_atomic_job_state)state;
    }
    snprintf(report->owner, sizeof(report->owner), "%s", owner ? owner : "");
    snprintf(report->peer, sizeof(report->peer), "%s", field_text(reply, JOB_PEER));
    kw_topo_view_free(view);
    return true;
}

/* Stores the report of the node that has replied. Returns false if the step has failed or no longer applies. */
static bool read_report(struct kw_migration *mig, const redisReply *reply) {
    struct kw_atomic_window *window = &mig->atomic_state.window;
    struct kw_atomic_report *report = mig->replying == &mig->from ? &window->source : &window->target;
    if (!kw_migration_check_reply(mig, reply) || mig->task.closing || !mig->is_leader ||
        mig->op.step != KW_MIGRATION_ATOMIC || !parse_report(report, reply, kw_slot_set_next(&mig->op.window, 0)))
        return false;
    bool has_failed = report->state == (kw_migration_is_valkey(mig, mig->replying) ? KW_JOB_NONE : KW_JOB_FAILED);
    if (has_failed && window->started && !window->problem[0])
        snprintf(window->problem, sizeof(window->problem), "%s", field_text(reply, JOB_PROBLEM));
    return mig->step_ok;
}

static void on_report(void *ctx, const redisReply *reply) {
    kw_migration_reply_done(ctx, read_report(ctx, reply));
}

/* ---- the source's pause timeout */

static const char *timeout_setting(const struct kw_migration *mig) {
    return kw_migration_is_valkey(mig, &mig->from) ? "cluster-manual-failover-timeout"
                                                   : "cluster-slot-migration-write-pause-timeout";
}

static void on_timeout(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    const char *value = kw_redis_text(kw_redis_map_get(reply, timeout_setting(mig)));
    mig->atomic_state.window.pause_timeout_ms = value ? strtoll(value, NULL, 10) : -1;
    if (!value) mig->atomic = false;
    kw_migration_reply_done(mig, reply != NULL);
}

static void query_timeout(struct kw_migration *mig) {
    kw_migration_command(mig, &mig->from, on_timeout, "CONFIG GET %s", timeout_setting(mig));
}

static bool is_held(const struct kw_migration *mig) {
    return mig->atomic_state.window.pause_timeout_ms >= HOLD_MS;
}

static void set_hold(struct kw_migration *mig, bool hold, kw_control_link_reply_fn *fn) {
    long long original_ms = mig->atomic_state.window.pause_timeout_ms - (is_held(mig) ? HOLD_MS : 0);
    kw_migration_command(mig, &mig->from, fn, "CONFIG SET %s %lld", timeout_setting(mig),
                         original_ms + (hold ? HOLD_MS : 0));
}

static void release_hold(struct kw_migration *mig) {
    if (is_held(mig)) set_hold(mig, false, kw_migration_expect_success);
}

/* ---- choosing atomic migration */

static bool has_atomic_migration(const struct kw_node_info *info) {
    char *end;
    long release = 100 * strtol(info->valkey[0] ? info->valkey : info->redis, &end, 10);
    if (*end == '.') release += strtol(end + 1, NULL, 10);
    return release >= (info->valkey[0] ? FIRST_VALKEY : FIRST_REDIS);
}

/* The replicas count too, because the job's own commands are replicated. */
static bool servers_support_it(const struct kw_migration *mig) {
    const struct kw_map *map = kw_migration_map(mig);
    int source = kw_map_find(map, mig->from.id), target = kw_map_find(map, mig->to.id);
    for (unsigned i = 0; i < map->node_count; i++) {
        const struct kw_probe *probe = kw_failover_probe(mig->options.failover, map->nodes[i].id);
        int primary = map->nodes[i].primary_index;
        if ((primary != source && primary != target) || !probe || !probe->info_ms) continue;
        bool same_product = (probe->info.valkey[0] != '\0') == kw_migration_is_valkey(mig, &mig->from);
        if (!same_product || !has_atomic_migration(&probe->info)) return false;
    }
    return true;
}

static bool has_durable_writes(const struct kw_migration *mig) {
    return kw_durability_weakest(kw_raft_node_state(mig->options.raft_node)) != 0;
}

static void on_ability(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    struct kw_atomic_report report;
    bool parsed = parse_report(&report, reply, KW_SLOT_COUNT), denied = kw_redis_is_error(reply, "NOPERM");
    if (!parsed || !report.able) mig->atomic = false;
    kw_migration_reply_done(mig, denied || kw_migration_check_reply(mig, reply));
}

static void on_subscribers(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    mig->atomic_state.subscribed = reply && reply->elements == 2 && reply->element[1]->integer > 0;
    kw_migration_reply_done(mig, reply != NULL);
}

static void on_event_classes(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    const struct kw_probe *target = mig->task.closing ? NULL : kw_migration_probe(mig, &mig->to);
    mig->atomic_state.subscribed &= reply && reply->elements == 2 && reply->element[1]->len > 0;
    if (mig->atomic_state.subscribed && (!target || target->info.module_version < KW_MODULE_MARKS_IMPORTS))
        mig->atomic = false;
    kw_migration_reply_done(mig, reply != NULL);
}

/*
 * The target emits notifications for the imported writes, and only the module can show where they end and the clients'
 * writes begin. Without it, keys are migrated individually while clients receive notifications.
 */
static void check_subscribers(struct kw_migration *mig) {
    kw_migration_command(mig, &mig->to, on_subscribers, "PUBSUB NUMSUB %s", KW_EVENTS_CHANNEL);
    kw_migration_command(mig, &mig->to, on_event_classes, "CONFIG GET notify-keyspace-events");
}

/*
 * The handover does not wait for the target's replicas, so it cannot keep the promise of durable writes. The few keys
 * of an automatic migration are not worth a fork.
 */
void kw_atomic_check(struct kw_migration *mig) {
    mig->atomic = mig->atomic_state.failures < FAILURES_MAX && servers_support_it(mig) && !has_durable_writes(mig) &&
                  kw_slot_set_count(&mig->automatic) == 0;
    if (!mig->atomic) return;
    query_timeout(mig);
    send_action(mig, &mig->from, "status", mig->to.id, on_ability);
    send_action(mig, &mig->to, "status", mig->to.id, on_ability);
    check_subscribers(mig);
    kw_atomic_compare_libraries(mig);
}

/* ---- the target's replicas */

/* Returns true if a replica has reached the checkpoint, or there is none. Otherwise queries them for the next POLL. */
static bool is_checkpoint_replicated(const struct kw_migration *mig) {
    const struct kw_atomic_window *window = &mig->atomic_state.window;
    const struct kw_map *map = kw_migration_map(mig);
    const struct kw_probe *primary = kw_migration_probe(mig, &mig->to);
    int target = kw_map_find(map, mig->to.id);
    bool has_replica = window->target.replicas > 0;
    for (unsigned i = 0; primary && i < map->node_count; i++) {
        const struct kw_probe *probe = kw_failover_probe(mig->options.failover, map->nodes[i].id);
        if (map->nodes[i].primary_index != target || map->nodes[i].primary || !probe) continue;
        if (probe->info_ms >= window->checkpoint_ms && strcmp(probe->info.link, "up") == 0 &&
            strcmp(probe->info.replid, primary->info.replid) == 0 && probe->info.offset >= window->checkpoint)
            return true;
        has_replica |= probe->health == KW_HEALTH_UP; /* a failover could promote it, even if it is disconnected */
        kw_failover_query(mig->options.failover, probe->id);
    }
    return !has_replica;
}

static void set_checkpoint(struct kw_atomic_window *window) {
    window->checkpoint = window->target.offset;
    window->checkpoint_ms = kw_clock_ms();
}

static void track_replicas(struct kw_migration *mig) {
    struct kw_atomic_window *window = &mig->atomic_state.window;
    if (!window->checkpoint_ms) set_checkpoint(window);
    window->replicated = is_checkpoint_replicated(mig);
    if (window->replicated) set_checkpoint(window);
}

/* ---- ending a window without moving it */

static bool is_being_replaced(const struct kw_migration *mig, const struct kw_migration_peer *peer) {
    struct kw_failover_op op;
    struct kw_ptable_item item;
    return kw_meta_state_get(kw_raft_node_state(mig->options.raft_node), KW_META_OPERATIONS, KW_FAILOVER_KEY, &item) &&
           kw_failover_op_parse(&op, item.value, item.value_len) && strcmp(op.from, peer->id) == 0;
}

static bool is_interrupted(const struct kw_migration *mig) {
    return mig->op.cancelled || is_being_replaced(mig, &mig->from) || is_being_replaced(mig, &mig->to);
}

static void count_failure(struct kw_migration *mig) {
    struct kw_atomic_state *state = &mig->atomic_state;
    bool is_last = ++state->failures >= FAILURES_MAX;
    kw_log(KW_LOG_NOTICE, "migration: Atomic slot migration failed (%s). %s.",
           state->window.problem[0] ? state->window.problem : "a node has lost the job",
           is_last ? "Keys are migrated individually instead" : "Trying again");
    if (!is_last) mig->progress.quiet_ms = kw_clock_ms() + ((uint64_t)BACKOFF_MS << state->failures);
}

static void abandon(struct kw_migration *mig) {
    release_hold(mig);
    mig->progress.atomic_failed = true;
}

static void on_source_canceled(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    const struct kw_atomic_window *window = &mig->atomic_state.window;
    bool ok = read_report(mig, reply);
    if (ok && window->source.state == KW_JOB_NONE && window->target.state == KW_JOB_NONE &&
        strcmp(window->source.owner, mig->to.id) != 0) {
        if (!is_interrupted(mig)) count_failure(mig);
        abandon(mig);
    }
    kw_migration_reply_done(mig, ok);
}

static void on_target_canceled(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    const struct kw_atomic_report *target = &mig->atomic_state.window.target;
    bool ok = read_report(mig, reply);
    if (ok && !target->owns)
        send_action(mig, &mig->from, target->state == KW_JOB_NONE ? "revoke" : "cancel", mig->to.id,
                    on_source_canceled);
    kw_migration_reply_done(mig, ok);
}

/* The target goes first, because Redis would retry there, and because only the target knows the handover's outcome. */
static void cancel_job(struct kw_migration *mig, const char *problem) {
    struct kw_atomic_window *window = &mig->atomic_state.window;
    if (problem && !window->problem[0]) snprintf(window->problem, sizeof(window->problem), "%s", problem);
    send_action(mig, &mig->to, "cancel", mig->to.id, on_target_canceled);
}

/* A frozen source that wakes up after its failover could hand over stale keys, and POLL may be waiting for it. */
void kw_atomic_on_failover(struct kw_migration *mig) {
    struct kw_migration_call call = {0};
    if (!mig->is_leader || mig->op.step != KW_MIGRATION_ATOMIC || !is_being_replaced(mig, &mig->from) ||
        !kw_migration_can_continue(mig, &mig->to))
        return;
    build_action(mig, &mig->to, &call, "cancel", mig->to.id);
    (void)kw_migration_call_send(&call, mig->to.link, NULL, NULL); /* POLL repeats it */
}

/* ---- a handover whose outcome is unknown */

/* Makes every other node forget `id`. Nodes that miss the command learn of the ban through gossip. */
static void forget_everywhere(const struct kw_migration *mig, const char *id) {
    const struct kw_map *map = kw_migration_map(mig);
    const char *argv[] = {"CLUSTER", "FORGET", id};
    for (unsigned i = 0; i < map->node_count; i++) {
        if (strcmp(map->nodes[i].id, id) != 0)
            (void)kw_failover_command(mig->options.failover, map->nodes[i].id, NULL, NULL, KW_ARRAY_LEN(argv), argv);
    }
}

/* The source has forgotten the target. A replica cannot forget its primary, so any replicas have to leave with it. */
static void on_fenced(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    const struct kw_atomic_report *source = &mig->atomic_state.window.source;
    const struct kw_map *map = kw_migration_map(mig);
    bool ok = read_report(mig, reply), fenced = ok && source->owns && source->state == KW_JOB_NONE;
    int target = fenced ? kw_map_find(map, source->peer) : -1;
    for (unsigned i = 0; target >= 0 && i < map->node_count; i++) {
        const struct kw_map_node *node = &map->nodes[i];
        if ((int)i != target && node->primary_index != target) continue;
        forget_everywhere(mig, node->id);
        kw_log(KW_LOG_WARNING,
               "migration: Removed node %s:%u from the cluster, because its shard failed during a slot handover and "
               "could still claim the slots. Restart it with an empty data directory, and add it again.",
               node->host, node->port);
    }
    if (fenced && strcmp(source->peer, mig->to.id) != 0) {
        mig->atomic_state.window.bumps_left = FENCE_BUMPS;
        mig->progress.quiet_ms = kw_clock_ms() + FORGET_MS;
    } else if (fenced) {
        abandon(mig);
    }
    kw_migration_reply_done(mig, ok);
}

static void on_bumped(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    struct kw_atomic_window *window = &mig->atomic_state.window;
    const char *status = kw_redis_text(reply);
    bool ok = kw_migration_check_reply(mig, reply);
    if (ok && status && strncmp(status, "BUMPED", 6) == 0 && window->bumps_left > 0 && --window->bumps_left == 0 &&
        kw_migration_can_continue(mig, &mig->from))
        abandon(mig);
    kw_migration_reply_done(mig, ok);
}

/*
 * A forgotten Valkey node joins the cluster again by itself, so its claims must also lose. It has heard no epoch since
 * it was forgotten, and raises its own by one for the takeover and by one for a collision. The source and the successor
 * therefore raise theirs further. They take turns, because a node cannot raise an epoch that is already the highest.
 */
static void outbid_fenced(struct kw_migration *mig) {
    struct kw_migration_call call = {0};
    struct kw_migration_peer *peer = mig->atomic_state.window.bumps_left % 2 ? &mig->to : &mig->from;
    if (mig->failover || !is_reachable(mig, peer)) {
        kw_migration_record_stall(mig, false, unreachable_reason);
        return;
    }
    kw_migration_start_script(mig, peer, &call, KW_SCRIPT_BUMP);
    kw_migration_send_call(mig, peer, &call, on_bumped);
}

/*
 * A target that takes the slots late raises its epoch, and so also outbids the replica that has replaced it. Nothing
 * can be revoked on a frozen node, so it is fenced by making the other nodes ignore it.
 */
static void resolve_handover(struct kw_migration *mig) {
    struct kw_atomic_window *window = &mig->atomic_state.window;
    const struct kw_map *map = kw_migration_map(mig);
    const char *peer = window->source.peer;
    const struct kw_probe *probe = kw_failover_probe(mig->options.failover, peer);
    bool replaced = strcmp(peer, mig->to.id) != 0;
    if (!window->doubt_ms) window->doubt_ms = kw_clock_ms();
    kw_migration_record_stall(mig, false, handover_reason);
    if (mig->failover || window->target.owns) return;
    if (!window->target.received) {
        /* Without a successor, nothing could outbid a Valkey node. */
        if (!replaced && !kw_migration_is_valkey(mig, &mig->from) && !kw_map_owns_slots(map, kw_map_find(map, peer)) &&
            kw_clock_ms() - window->doubt_ms >= EMPTY_TARGET_GRACE_MS)
            send_action(mig, &mig->from, "forget", peer, on_fenced);
    } else if (!replaced) {
        if (window->target.state != KW_JOB_RUNNING) cancel_job(mig, NULL);
    } else if (probe && probe->health == KW_HEALTH_UP && probe->info_ms && kw_node_info_is_replica(&probe->info)) {
        send_action(mig, &mig->from, "revoke", peer, on_report);
    } else if (!kw_map_owns_slots(map, kw_map_find(map, peer))) {
        send_action(mig, &mig->from, "forget", peer, on_fenced);
    }
}

/* ---- starting, watching and finishing a job */

static void on_started(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    struct kw_atomic_window *window = &mig->atomic_state.window;
    bool ok = read_report(mig, reply);
    if (ok && !(mig->replying == &mig->from ? window->source : window->target).busy) {
        window->started = true;
        snprintf(window->problem, sizeof(window->problem), "%s", field_text(reply, JOB_PROBLEM));
    }
    kw_migration_reply_done(mig, ok);
}

static void on_held(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    bool ok = kw_migration_check_reply(mig, reply) && mig->is_leader && mig->op.step == KW_MIGRATION_ATOMIC;
    if (ok)
        send_action(mig, kw_migration_is_valkey(mig, &mig->from) ? &mig->from : &mig->to, "start", mig->to.id,
                    on_started);
    kw_migration_reply_done(mig, ok);
}

static void start_job(struct kw_migration *mig) {
    const struct kw_atomic_window *window = &mig->atomic_state.window;
    if (!window->source.able || !window->target.able || window->pause_timeout_ms < 0) {
        cancel_job(mig, "a node does not allow it");
    } else if (!window->replicated) {
        kw_migration_record_stall(mig, false, replica_reason);
    } else if (window->source.busy || window->target.busy) {
        kw_migration_record_stall(mig, false, "a primary is saving a snapshot or migrating other slots");
    } else if (!mig->failover) {
        set_hold(mig, true, on_held);
    }
}

static bool has_other_peer(const struct kw_atomic_report *report, const struct kw_migration_peer *expected) {
    return report->state != KW_JOB_NONE && strcmp(report->peer, expected->id) != 0;
}

/* Returns why a running job must not reach the handover, or NULL. Redis restarts a job after a source's failover. */
static const char *find_hazard(const struct kw_migration *mig) {
    const struct kw_atomic_window *window = &mig->atomic_state.window;
    if (!is_held(mig) || has_other_peer(&window->source, &mig->to) || has_other_peer(&window->target, &mig->from))
        return "a primary was replaced";
    if (has_durable_writes(mig)) return "durable writes were enabled";
    if (window->target.full) return "the target primary is low on memory";
    if (kw_clock_ms() - window->checkpoint_ms >= REPLICA_LAG_MAX_MS) return "the target's replicas do not keep up";
    return NULL;
}

/* Both nodes are reachable, and agree that the source owns the window. */
static void watch_job(struct kw_migration *mig) {
    struct kw_atomic_window *window = &mig->atomic_state.window;
    enum kw_atomic_job_state source = window->source.state, target = window->target.state;
    track_replicas(mig);
    if (is_interrupted(mig) || source == KW_JOB_FAILED || target == KW_JOB_FAILED) {
        cancel_job(mig, NULL);
    } else if (source == KW_JOB_RUNNING || target == KW_JOB_RUNNING) {
        mig->stall = (struct kw_migration_stall){0};
        if (find_hazard(mig)) cancel_job(mig, find_hazard(mig));
    } else if (window->started) {
        cancel_job(mig, NULL);
    } else {
        start_job(mig);
    }
}

/*
 * The source has given up the window. A successor of the target may not know that its shard has taken it, and then
 * claims it like a window that was migrated key by key. That would destroy the keys if their owner were alive.
 */
static void finish_job(struct kw_migration *mig) {
    struct kw_atomic_window *window = &mig->atomic_state.window;
    const char *owner = window->source.owner;
    const struct kw_probe *probe = kw_failover_probe(mig->options.failover, owner);
    if (!window->target.owns && strcmp(owner, mig->to.id) != 0 && probe && probe->health == KW_HEALTH_UP) {
        cancel_job(mig, "another shard owns the slots");
        return;
    }
    release_hold(mig);
    if (!window->moved) window->checkpoint_ms = 0;
    window->moved = true;
    track_replicas(mig);
    if (window->target.owns && !window->replicated && !mig->op.cancelled) {
        kw_migration_record_stall(mig, false, replica_reason);
        return;
    }
    kw_atomic_repair_libraries(mig);
    kw_pace_record_batch(&mig->pace, mig->options.limits, 0, kw_clock_us() - BLOCKED_US, kw_clock_us());
    mig->atomic_state.failures = 0;
    mig->progress.empty = true;
    mig->progress.claimed = mig->progress.notified = window->target.owns;
}

static void act_on_reports(struct kw_migration *mig) {
    const struct kw_atomic_report *source = &mig->atomic_state.window.source,
                                  *target = &mig->atomic_state.window.target;
    if (source->owns && source->state == KW_JOB_COMMITTED) {
        resolve_handover(mig);
    } else if (!source->received || !target->received) {
        kw_migration_record_stall(mig, false, unreachable_reason);
        if (source->state != KW_JOB_NONE) send_action(mig, &mig->from, "cancel", mig->to.id, on_report);
        if (target->state != KW_JOB_NONE) send_action(mig, &mig->to, "cancel", mig->to.id, on_report);
    } else if (!source->owns || strcmp(mig->from.id, mig->to.id) == 0) {
        finish_job(mig); /* a source that gives its only slot to an empty shard becomes a replica there */
    } else if (target->owns) {
        kw_migration_record_stall(mig, false, "the nodes do not agree on the new owner of some slots");
    } else {
        watch_job(mig);
    }
}

static void on_target_status(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    bool ok = read_report(mig, reply);
    if (ok) act_on_reports(mig);
    kw_migration_reply_done(mig, ok);
}

static void query_target(struct kw_migration *mig) {
    if (is_reachable(mig, &mig->to)) {
        send_action(mig, &mig->to, "status", mig->to.id, on_target_status);
    } else {
        act_on_reports(mig);
    }
}

static void on_source_status(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    bool ok = read_report(mig, reply);
    if (ok) query_target(mig);
    kw_migration_reply_done(mig, ok);
}

void kw_atomic_poll(struct kw_migration *mig) {
    mig->atomic_state.window.source = mig->atomic_state.window.target = (struct kw_atomic_report){0};
    if (mig->atomic_state.window.bumps_left) {
        outbid_fenced(mig);
    } else if (is_reachable(mig, &mig->from)) {
        query_timeout(mig);
        send_action(mig, &mig->from, "status", mig->to.id, on_source_status);
    } else {
        query_target(mig);
    }
}

/* Waiting a fraction of the time so far bounds both the time that is wasted and the load on the nodes. */
unsigned kw_atomic_poll_delay_ms(const struct kw_migration *mig) {
    uint64_t delay_ms = POLL_MIN_MS + (kw_clock_ms() - mig->phase_started_ms) / 16;
    if (mig->progress.empty || mig->progress.atomic_failed) return 0;
    return delay_ms < POLL_MAX_MS ? (unsigned)delay_ms : POLL_MAX_MS;
}
