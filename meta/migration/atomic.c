/*
 * Drives the servers' atomic slot migration (atomic.h, decision 21). Each POLL queries the source and then the target.
 * act_on_reports() decides from their reports, so a new leader resumes in the same way. The normal path is:
 *
 *   1. start_job() makes the module guard the window on both nodes, and starts the servers' job.
 *   2. supervise_job() renews a short permit on both nodes for as long as the target's replicas keep up.
 *   3. With those permits, the nodes hand over by themselves (module/migration/handover_guard.c). The source pauses its
 * writes, the target waits for its replicas, the source commits, and the target takes the slots.
 *   4. finish_job() waits until the source's shard has deleted the keys. SETTLE follows (claim.c).
 *
 * After a failure before the commit, cancel_job() ends the job on both nodes. The window is then tried again, and
 * eventually migrates key by key. If the source has committed and the target fails, the leader completes or revokes the
 * handover once the target's shard has a primary again. A window thus ends with its slots on the target, or with no job
 * left on either node.
 */
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/clock.h"
#include "base/log.h"
#include "base/safety_times.h"
#include "cluster/nodes/release.h"
#include "cluster/redis_reply.h"
#include "lua/scripts/event_markers.h"
#include "meta/failover/handover.h"
#include "meta/migration/internal.h"
#include "meta/state/operations.h"

enum {
    FAILURES_MAX = 5,
    BACKOFF_MS = 100, /* doubles with each failure */
    POLL_MIN_MS = 2,
    POLL_MAX_MS = 20,
    BLOCKED_US = 10000,       /* about as long as the fork and the handover block the source */
    REPLICA_LAG_MAX_MS = 400, /* for a permit; the nodes stall during the handover until the replicas catch up */
    TAKEOVER_MS = 500,        /* after the commit */
};

/* The reply of atomic.lua. */
enum { JOB_STATE, JOB_PEER, JOB_PROBLEM, JOB_MOVED, JOB_BUSY, JOB_ABLE, JOB_NODES, JOB_INFO, JOB_FIELDS };

static const char unreachable_reason[] = "a primary is unreachable";
static const char handover_reason[] = "some slots are unavailable until the target shard confirms their handover";
static const char replica_reason[] = "the target shard has no replica with the latest keys yet";

/* ---- commands and reports */

static bool is_reachable(const struct kw_migration *mig, const struct kw_migration_peer *peer) {
    if (!kw_migration_step_can_continue(mig, peer)) return false;
    return kw_control_link_is_up(peer->link) && kw_migration_probe(mig, peer)->health == KW_HEALTH_UP;
}

static struct kw_migration_peer *other_peer(struct kw_migration *mig, const struct kw_migration_peer *peer) {
    return peer == &mig->from ? &mig->to : &mig->from;
}

static struct kw_migration_atomic_report *report_of(struct kw_migration *mig, const struct kw_migration_peer *peer) {
    return peer == &mig->from ? &mig->atomic_state.window.source : &mig->atomic_state.window.target;
}

static bool either_job_is(const struct kw_migration_atomic_window *window, enum kw_migration_atomic_job_state state) {
    return window->source.state == state || window->target.state == state;
}

/* Keeps the first reason why the job has failed. */
static void note_problem(struct kw_migration_atomic_window *window, const char *problem) {
    if (!window->problem[0]) snprintf(window->problem, sizeof(window->problem), "%s", problem);
}

static void append_ranges(struct kw_node_command *call, const struct kw_slot_set *window) {
    for (unsigned slot = kw_slot_set_next(window, 0); slot < KW_SLOT_COUNT; slot = kw_slot_set_next(window, slot + 1)) {
        kw_node_command_number(call, slot);
        while (slot + 1 < KW_SLOT_COUNT && kw_slot_set_has(window, slot + 1)) slot++;
        kw_node_command_number(call, slot);
    }
}

static struct kw_node_command build_action(struct kw_migration *mig, struct kw_migration_peer *peer,
                                           const char *action) {
    bool is_source = peer == &mig->from;
    struct kw_node_command call = kw_migration_step_script(mig, peer, kw_lua_migration_atomic, 0);
    kw_node_command_text(&call, is_source ? "source" : "target");
    kw_node_command_text(&call, action);
    kw_node_command_text(&call, other_peer(mig, peer)->id);
    kw_node_command_number(&call, is_source ? KW_HANDOVER_SOURCE_PERMIT_MS : KW_HANDOVER_TARGET_PERMIT_MS);
    kw_node_command_number(&call, mig->atomic_state.window.replicas);
    kw_node_command_number(&call, mig->op.window_id);
    append_ranges(&call, &mig->op.window);
    return call;
}

/* Sends an action of atomic.lua. */
static void send_action(struct kw_migration *mig, struct kw_migration_peer *peer, const char *action,
                        kw_migration_reply_fn *fn) {
    if (!kw_migration_step_require_peer(mig, peer)) return;
    struct kw_node_command call = build_action(mig, peer, action);
    kw_migration_step_send(mig, peer, &call, fn);
}

/* Deletes the window's keys. The node must neither own the window nor have a job, and another node must own it. */
static void purge(struct kw_migration *mig, struct kw_migration_peer *peer, kw_migration_reply_fn *fn) {
    if (!kw_migration_step_require_peer(mig, peer)) return;
    struct kw_node_command call = kw_migration_step_script(mig, peer, kw_lua_migration_purge, 0);
    append_ranges(&call, &mig->op.window);
    kw_migration_step_send(mig, peer, &call, fn);
}

/* A node that a failover has promoted may lack the module, so errors do not count. */
static void end_guards(struct kw_migration *mig) {
    if (kw_migration_step_require_peer(mig, &mig->from))
        kw_migration_step_command(mig, &mig->from, kw_migration_step_ignore_error, "KW.HANDOVER END");
    if (kw_migration_step_require_peer(mig, &mig->to))
        kw_migration_step_command(mig, &mig->to, kw_migration_step_ignore_error, "KW.HANDOVER END");
}

/* Returns false if the reply is invalid or not from a primary. */
static bool parse_report(struct kw_migration_atomic_report *report, const redisReply *reply, unsigned slot) {
    static const char *const states[KW_JOB_STATES] = {"none", "running", "committed", "failed"};
    struct kw_node_info info;
    if (!kw_redis_reply_is(reply, REDIS_REPLY_ARRAY) || reply->elements != JOB_FIELDS) return false;
    const char *nodes = kw_redis_reply_string(reply->element[JOB_NODES]),
               *info_text = kw_redis_reply_string(reply->element[JOB_INFO]);
    if (!kw_node_info_parse(&info, info_text, strlen(info_text))) return false;
    if (kw_node_info_is_replica(&info)) return false;
    struct kw_topology_view *view = kw_migration_step_parse_view(reply->element[JOB_NODES]);
    if (!view) return false;

    const char *owner = slot < KW_SLOT_COUNT ? kw_topology_view_owner(view, slot) : NULL;
    *report = (struct kw_migration_atomic_report){
        .received = true,
        .owns = owner && strcmp(owner, kw_topology_view_self_id(view)) == 0,
        .moved = reply->element[JOB_MOVED]->integer != 0,
        .busy = reply->element[JOB_BUSY]->integer != 0,
        .able = reply->element[JOB_ABLE]->integer != 0,
        .has_open_slot = strstr(nodes, "->-") || strstr(nodes, "-<-"),
        .full = kw_migration_is_full(&info),
        .replicas = info.replicas,
        .offset = info.offset,
        .highest_epoch = kw_topology_view_highest_epoch(view),
    };
    uint64_t epoch;
    kw_topology_view_self_claims(view, &report->slots, &epoch);
    for (unsigned state = 0; state < KW_JOB_STATES; state++) {
        if (kw_redis_reply_text_is(reply->element[JOB_STATE], states[state]))
            report->state = (enum kw_migration_atomic_job_state)state;
    }
    snprintf(report->owner, sizeof(report->owner), "%s", owner ? owner : "");
    snprintf(report->peer, sizeof(report->peer), "%s", kw_redis_reply_string(reply->element[JOB_PEER]));
    memcpy(report->replid, info.replid, sizeof(report->replid));
    kw_topology_view_free(view);
    return true;
}

/* Stores the report of the node that has replied. Returns false if the step has failed or no longer applies. */
static bool read_report(struct kw_migration *mig, const redisReply *reply) {
    struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    struct kw_migration_atomic_report *report = report_of(mig, mig->replying);
    if (!kw_migration_step_check_reply(mig, reply)) return false;
    if (mig->task.closing || mig->op.step != KW_MIGRATION_ATOMIC) return false;
    if (!parse_report(report, reply, kw_slot_set_next(&mig->op.window, 0))) return false;

    if (report == &window->source) {
        const char *info = kw_redis_reply_string(reply->element[JOB_INFO]);
        window->deleted_on = kw_node_info_replicas_at(kw_arg_of(info), (uint64_t)window->deletion.offset);
    }

    /* Valkey does not retry a failed job, so atomic.lua reports it as "none". */
    bool has_ended_on_valkey = report->state == KW_JOB_NONE && kw_migration_is_valkey(mig, mig->replying);
    bool may_have_failed = report->state == KW_JOB_FAILED || has_ended_on_valkey;
    if (window->started && may_have_failed) note_problem(window, kw_redis_reply_string(reply->element[JOB_PROBLEM]));
    return mig->step_ok;
}

static enum kw_migration_fallback obstacle_of(const struct kw_migration_atomic_report *report) {
    if (!report->able) return KW_FALLBACK_UNABLE;
    if (report->has_open_slot) return KW_FALLBACK_OPEN_SLOT;
    return KW_FALLBACK_NONE;
}

/* ---- choosing atomic migration */

/* The replicas count too, because the job's own commands are replicated. */
const struct kw_probe *kw_migration_atomic_find_unsupported(struct kw_failover *failover, const struct kw_map *map,
                                                            const char *from, const char *to) {
    int source = kw_map_find(map, from), target = kw_map_find(map, to);
    for (unsigned i = 0; i < map->node_count; i++) {
        const struct kw_probe *probe = kw_failover_node_probe(failover, map->nodes[i].id);
        int primary = map->nodes[i].primary_index;
        if (primary != source && primary != target) continue;
        if (!probe || !probe->info_ms) continue;
        if (!kw_release_migrates_atomically(&probe->info)) return probe;
    }
    return NULL;
}

bool kw_migration_atomic_is_chosen(const struct kw_migration *mig) {
    return mig->op.atomic && !mig->fallback;
}

void kw_migration_atomic_fall_back(struct kw_migration *mig, enum kw_migration_fallback reason) {
    if (!mig->fallback) mig->fallback = reason;
}

void kw_migration_atomic_keep_imports(struct kw_migration *mig) {
    const struct kw_node_info *info = &kw_migration_probe(mig, &mig->to)->info;
    if (!info->has_module || info->valkey[0]) return;
    if (!kw_release_migrates_atomically(info)) return;
    kw_migration_step_command(mig, &mig->to, kw_migration_step_check_reply, "KW.IMPORT KEEP");
}

static bool on_ability(struct kw_migration *mig, const redisReply *reply) {
    struct kw_migration_atomic_report report;
    bool is_valid = parse_report(&report, reply, KW_SLOT_COUNT);
    kw_migration_atomic_fall_back(mig, is_valid ? obstacle_of(&report) : KW_FALLBACK_UNABLE);

    if (kw_redis_reply_is_error(reply, "NOPERM")) return true; /* the window can still migrate key by key */
    return kw_migration_step_check_reply(mig, reply);
}

/* Returns the value in a reply that consists of one name and its value, or NULL. */
static const redisReply *value_of(const redisReply *reply) {
    if (!reply || reply->elements != 2) return NULL;
    return reply->element[1];
}

static bool on_subscribers(struct kw_migration *mig, const redisReply *reply) {
    const redisReply *count = value_of(reply);
    mig->atomic_state.subscribed = count && count->integer > 0;
    return reply != NULL;
}

static bool on_event_classes(struct kw_migration *mig, const redisReply *reply) {
    const redisReply *classes = value_of(reply);
    if (!classes || classes->len == 0) mig->atomic_state.subscribed = false;
    return reply != NULL;
}

/* The target emits notifications for the imported writes, which the proxies must filter. */
static void check_subscribers(struct kw_migration *mig) {
    kw_migration_step_command(mig, &mig->to, on_subscribers, "PUBSUB NUMSUB %s", KW_EVENTS_CHANNEL);
    kw_migration_step_command(mig, &mig->to, on_event_classes, "CONFIG GET notify-keyspace-events");
}

void kw_migration_atomic_check(struct kw_migration *mig) {
    mig->fallback = KW_FALLBACK_NONE;
    if (!mig->op.atomic) return;
    if (kw_migration_atomic_find_unsupported(mig->options.failover, kw_migration_map(mig), mig->from.id, mig->to.id))
        kw_migration_atomic_fall_back(mig, KW_FALLBACK_RELEASE);
    if (mig->atomic_state.failures >= FAILURES_MAX) kw_migration_atomic_fall_back(mig, KW_FALLBACK_FAILURES);
    if (mig->fallback) return;
    send_action(mig, &mig->from, "status", on_ability);
    send_action(mig, &mig->to, "status", on_ability);
    check_subscribers(mig);
    kw_migration_libraries_compare(mig);
}

/*
 * ---- the target's replicas
 *
 * The source's writes are paused while the handover waits for these replicas, so a permit requires that they keep up.
 * A checkpoint is a recent offset of the target. It advances whenever all of them have reached it.
 */

static bool poll_checkpoint(struct kw_migration *mig, const struct kw_probe *replica) {
    const struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    if (replica->info_ms < window->checkpoint_ms) return false;
    if (strcmp(replica->info.link, "up") != 0) return false;
    return kw_failover_node_poll_position(mig->options.failover, replica->id, &window->checkpoint);
}

/*
 * Returns true if every replica that is in sync, reachable or connected has reached the checkpoint. Otherwise queries
 * them for the next POLL.
 */
static bool is_checkpoint_replicated(struct kw_migration *mig) {
    struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    const struct kw_map *map = kw_migration_map(mig);
    int target = kw_map_find(map, mig->to.id);
    bool all_have_it = target >= 0;
    window->replicas = 0;

    for (const struct kw_map_node *node = map->nodes; node < map->nodes + map->node_count; node++) {
        if (node->primary || node->primary_index != target) continue;
        const struct kw_probe *probe = kw_failover_node_probe(mig->options.failover, node->id);
        if (!probe) continue;

        bool has_it = poll_checkpoint(mig, probe);
        if (has_it) {
            window->replicas++;
            continue;
        }
        bool is_required = probe->health == KW_HEALTH_UP || node->sync != KW_SYNC_OUT;
        if (is_required) all_have_it = false;
        kw_failover_node_query(mig->options.failover, probe->id);
    }
    return all_have_it && window->replicas >= window->target.replicas;
}

static void set_checkpoint(struct kw_migration_atomic_window *window) {
    memcpy(window->checkpoint.replid, window->target.replid, sizeof(window->checkpoint.replid));
    window->checkpoint.offset = window->target.offset;
    window->checkpoint_ms = kw_clock_ms();
}

/* Returns true if the target's replicas have just been seen to keep up. Reports a stall if they do not. */
static bool check_replicas(struct kw_migration *mig) {
    struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    /* After a restart, the target counts from 0 under a new replication ID. */
    if (strcmp(window->checkpoint.replid, window->target.replid) != 0) set_checkpoint(window);
    bool is_recent = kw_clock_ms() - window->checkpoint_ms < REPLICA_LAG_MAX_MS;
    bool replicated = is_checkpoint_replicated(mig);
    if (replicated) set_checkpoint(window);
    if (!is_recent) kw_migration_step_record_stall(mig, false, replica_reason);
    return replicated && is_recent;
}

/* ---- ending a window without moving it */

static bool is_interrupted(const struct kw_migration *mig) {
    return mig->op.cancelled || kw_migration_is_replaced(mig, &mig->from) || kw_migration_is_replaced(mig, &mig->to);
}

/* Returns true if the source says that a running node outside both shards owns the window. */
static bool has_third_owner(const struct kw_migration *mig) {
    const struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    const struct kw_map *map = kw_migration_map(mig);
    const char *owner = window->source.owner;
    if (window->source.owns || window->target.owns) return false;

    const struct kw_probe *probe = kw_failover_node_probe(mig->options.failover, owner);
    if (!probe || probe->health != KW_HEALTH_UP) return false;

    bool is_recorded_target = strcmp(owner, mig->op.transfers[0].to) == 0;
    if (is_recorded_target) return false;
    return kw_handover_primary(map, owner) != kw_map_find(map, mig->to.id);
}

static void count_failure(struct kw_migration *mig) {
    struct kw_migration_atomic_state *state = &mig->atomic_state;
    state->failures++;
    bool is_last = state->failures >= FAILURES_MAX;
    kw_log(KW_LOG_NOTICE, "migration: Atomic slot migration failed (%s). %s.",
           state->window.problem[0] ? state->window.problem : "a node has lost the job",
           is_last ? "Keys are migrated individually instead" : "Trying again");
    if (!is_last) mig->progress.quiet_ms = kw_clock_ms() + ((uint64_t)BACKOFF_MS << state->failures);
}

/* Abandons the window if no job is left, and the slots have an owner. Otherwise, the next POLL tries again. */
static bool on_source_canceled(struct kw_migration *mig, const redisReply *reply) {
    const struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    if (!read_report(mig, reply)) return false;
    if (window->source.state != KW_JOB_NONE || window->target.state != KW_JOB_NONE) return true;
    if (!window->source.owns && !has_third_owner(mig)) return true;

    if (!is_interrupted(mig)) count_failure(mig);

    /* A replica of the target that was promoted during the handover has kept the imported keys. */
    if (window->source.owns) purge(mig, &mig->to, kw_migration_step_check_reply);
    end_guards(mig);
    mig->progress.atomic_failed = true;
    return true;
}

/*
 * Returns true if the target's shard has not taken the slots and never will, so that a committed source may take them
 * back. If it did so any earlier, the target could have accepted writes, and would delete them on losing the slots.
 */
static bool may_revoke(const struct kw_migration *mig) {
    const struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    const struct kw_map *map = kw_migration_map(mig);
    if (mig->failover) return false;
    if (window->target.state != KW_JOB_NONE) return false;

    const char *owner = window->target.owner;
    bool target_sees_new_owner = owner[0] && strcmp(owner, mig->from.id) != 0;
    if (target_sees_new_owner) return false;

    bool map_has_takeover = map->owner[kw_slot_set_next(&mig->op.window, 0)] == kw_map_find(map, mig->to.id);
    if (map_has_takeover) return false;

    /* A replaced target may have sent a claim before it failed. The source can outbid only epochs that it knows. */
    return window->source.highest_epoch >= window->target.highest_epoch;
}

static bool on_target_canceled(struct kw_migration *mig, const redisReply *reply) {
    const struct kw_migration_atomic_report *target = &mig->atomic_state.window.target;
    if (!read_report(mig, reply)) return false;
    if (target->owns) return true; /* the handover came first, so a later POLL finishes the window */

    bool is_deferred = target->state == KW_JOB_RUNNING && kw_migration_is_valkey(mig, &mig->to);
    if (is_deferred) return true; /* the next POLL repeats the cancellation */

    send_action(mig, &mig->from, may_revoke(mig) ? "revoke" : "cancel", on_source_canceled);
    return true;
}

/* The target goes first, because Redis would retry there, and because only the target knows the handover's outcome. */
static void cancel_job(struct kw_migration *mig, const char *problem) {
    if (problem) note_problem(&mig->atomic_state.window, problem);
    send_action(mig, &mig->to, "cancel", on_target_canceled);
}

/*
 * Cancels the target's job as soon as the source is being replaced. A Redis target would otherwise restart the job with
 * the source's successor and pause that node's writes, while POLL still waits for a reply from the failed source.
 */
bool kw_migration_atomic_on_failover(struct kw_migration *mig) {
    if (mig->op.step != KW_MIGRATION_ATOMIC) return false;
    if (!kw_migration_is_replaced(mig, &mig->from)) return false;
    if (!kw_migration_step_can_continue(mig, &mig->to)) return false;

    struct kw_node_command call = build_action(mig, &mig->to, "cancel");
    (void)kw_node_command_send(&call, kw_migration_authority(mig), mig->to.link, NULL, NULL); /* POLL repeats it */
    return mig->busy && mig->step.action == KW_MIGRATION_POLL;
}

/* ---- starting, watching and finishing a job */

static bool on_started(struct kw_migration *mig, const redisReply *reply) {
    struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    if (!read_report(mig, reply)) return false;
    if (report_of(mig, mig->replying)->busy) return true; /* the script has not started a job */

    window->started = true;
    snprintf(window->problem, sizeof(window->problem), "%s", kw_redis_reply_string(reply->element[JOB_PROBLEM]));
    return true;
}

static bool on_guarded(struct kw_migration *mig, const redisReply *reply) {
    if (!read_report(mig, reply)) return false;
    send_action(mig, other_peer(mig, mig->replying), "start", on_started);
    return true;
}

static bool nodes_allow_job(const struct kw_migration *mig) {
    const struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    if (obstacle_of(&window->source) || obstacle_of(&window->target)) return false;
    return !kw_migration_atomic_find_unsupported(mig->options.failover, kw_migration_map(mig), mig->from.id,
                                                 mig->to.id);
}

static void start_job(struct kw_migration *mig) {
    const struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    if (!nodes_allow_job(mig)) {
        cancel_job(mig, "a node does not allow it");
        return;
    }
    if (window->source.busy || window->target.busy) {
        kw_migration_step_record_stall(mig, false, "a primary is saving a snapshot or migrating other slots");
        return;
    }
    if (strcmp(window->target.owner, mig->from.id) != 0) {
        kw_migration_step_record_stall(mig, false, "the target primary has not heard who owns the slots");
        return;
    }
    bool replicas_keep_up = check_replicas(mig);
    if (!replicas_keep_up || mig->failover) return;

    /* Valkey starts a job on the source, and Redis on the target. The other node must be guarded before that. */
    if (kw_migration_is_valkey(mig, &mig->from)) {
        purge(mig, &mig->to, kw_migration_step_check_reply); /* Redis does this by itself */
        send_action(mig, &mig->to, "permit", on_guarded);
    } else {
        send_action(mig, &mig->from, "permit", on_guarded);
    }
}

static bool has_other_peer(const struct kw_migration_atomic_report *report, const struct kw_migration_peer *expected) {
    return report->state != KW_JOB_NONE && strcmp(report->peer, expected->id) != 0;
}

/* Renews the permits of a running job, or cancels it. Redis restarts a job after a source's failover. */
static void supervise_job(struct kw_migration *mig) {
    const struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    if (has_other_peer(&window->source, &mig->to) || has_other_peer(&window->target, &mig->from)) {
        cancel_job(mig, "a primary was replaced");
        return;
    }
    if (window->target.full) {
        cancel_job(mig, "the target primary is low on memory");
        return;
    }
    bool replicas_keep_up = check_replicas(mig);
    if (!replicas_keep_up) return;

    mig->stall = (struct kw_migration_stall){0};
    send_action(mig, &mig->to, "permit", read_report);
    send_action(mig, &mig->from, "permit", read_report);
}

/* Both nodes are reachable, and agree that the source owns the window. */
static void watch_job(struct kw_migration *mig) {
    const struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    KW_ASSERT(window->source.owns && !window->target.owns);
    if (is_interrupted(mig) || either_job_is(window, KW_JOB_FAILED)) {
        cancel_job(mig, NULL);
    } else if (either_job_is(window, KW_JOB_RUNNING)) {
        supervise_job(mig);
    } else if (window->started) {
        cancel_job(mig, NULL); /* the job has ended without moving the slots */
    } else {
        start_job(mig);
    }
}

/*
 * KW.TAKEN precedes the deletion in the replication stream. Otherwise, a replica of the source could lose the keys, be
 * promoted without knowing of the takeover, and win the slots back. The target would then delete the only copies.
 */
static void purge_source(struct kw_migration *mig, kw_migration_reply_fn *fn) {
    if (!kw_migration_step_require_peer(mig, &mig->from)) return;
    kw_migration_step_command(mig, &mig->from, kw_migration_step_ignore_error, "KW.TAKEN %u",
                              (unsigned)mig->op.window_id);
    purge(mig, &mig->from, fn);
}

static bool on_source_purged(struct kw_migration *mig, const redisReply *reply) {
    bool ok = kw_migration_step_check_reply(mig, reply);
    if (ok) end_guards(mig);
    return ok;
}

/*
 * Finds an offset of the source that includes the deletion of the window's keys. The first report of each source
 * process can predate the deletion, so the offset is unreachably high until the second one.
 */
static void update_deletion_offset(struct kw_migration_atomic_window *window) {
    struct kw_replication_position *deletion = &window->deletion;
    bool is_first_report = strcmp(deletion->replid, window->source.replid) != 0;
    if (is_first_report) {
        memcpy(deletion->replid, window->source.replid, sizeof(deletion->replid));
        deletion->offset = LLONG_MAX;
        window->deleted_on = 0;
    } else if (deletion->offset == LLONG_MAX) {
        deletion->offset = window->source.offset;
    }
}

/*
 * Returns true once the source's in-sync replicas have deleted the window's keys too. If the window ended earlier:
 *
 *   1. The source fails, and its successor still has the keys, in slots that it does not own.
 *   2. A client deletes one of those keys on the target.
 *   3. The slot later migrates back, and the deleted key returns.
 */
static bool is_deletion_replicated(struct kw_migration *mig) {
    const struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    const struct kw_map *map = kw_migration_map(mig);
    int source = kw_map_find(map, mig->from.id);
    unsigned replicas = 0;
    bool all_have_it = true;
    for (unsigned i = 0; i < map->node_count; i++) {
        if (map->nodes[i].primary_index != source || (int)i == source) continue;
        replicas++;
        if (map->nodes[i].sync == KW_SYNC_OUT) continue;
        all_have_it &= kw_failover_node_poll_position(mig->options.failover, map->nodes[i].id, &window->deletion);
    }
    if (all_have_it) return true;

    /* The leader may be unable to reach a replica. The source's own count suffices if it covers all of them. */
    return window->deleted_on >= replicas;
}

/* Ends the job of a window that the source has given up. This can take several POLLs. */
static void finish_job(struct kw_migration *mig) {
    struct kw_migration_atomic_window *window = &mig->atomic_state.window;

    /* If TAKE followed, that owner would lose the slots and delete their keys. */
    if (has_third_owner(mig)) {
        cancel_job(mig, "another shard owns the slots");
        return;
    }

    /* Such a source has heard of the takeover too late to delete its keys by itself. */
    if (window->source.state == KW_JOB_COMMITTED) {
        purge_source(mig, on_source_purged);
        return;
    }

    /* A successor of the source has not run the job, and so may not have deleted them either. */
    bool may_have_keys = !window->source.moved && !window->source.owns;
    if (may_have_keys) purge_source(mig, kw_migration_step_check_reply);

    update_deletion_offset(window);
    if (!is_deletion_replicated(mig)) {
        kw_migration_step_record_stall(mig, false,
                                       "an in-sync replica of the source has not confirmed that it deleted its keys");
        return;
    }

    end_guards(mig);
    kw_migration_libraries_repair(mig);
    kw_migration_libraries_copy(mig);
    kw_pace_record_batch(&mig->pace, &mig->options.settings->migration, 0, kw_clock_us() - BLOCKED_US, kw_clock_us());
    mig->atomic_state.failures = 0;
    mig->progress.empty = true;

    /* A successor of the target may not know that its shard has taken the window. TAKE and NOTIFY then follow. */
    mig->progress.claimed = mig->progress.notified = window->target.owns;
}

/* ---- deciding from the reports */

/* Returns true if the source knows that the window has left its shard. */
static bool has_given_up(const struct kw_migration *mig) {
    const struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    const struct kw_migration_atomic_report *source = &window->source;
    const struct kw_map *map = kw_migration_map(mig);
    if (strcmp(mig->from.id, mig->to.id) == 0) return true; /* it gave its only slot to an empty shard, and joined it */
    if (source->owns) return false;
    if (source->owner[0]) return kw_handover_primary(map, source->owner) != kw_map_find(map, mig->from.id);

    /*
     * The window has no owner in the source's view. That alone proves nothing, because a source also unassigns it while
     * the outcome of its commit is unknown, and unassigns all of its slots while it lacks a lease.
     */
    if (!source->moved) return false;
    return source->slots > 0 || window->target.owns;
}

/* Returns true if the node has run or replicated KW.TAKEN for this window. */
static bool knows_of_takeover(const struct kw_migration *mig, const char *id) {
    const struct kw_probe *probe = kw_failover_node_probe(mig->options.failover, id);
    if (!probe || !probe->info.taken_window) return false;
    return probe->info.taken_window == mig->op.window_id;
}

/*
 * Returns true if the target took the window, but no longer owns it:
 *
 *   1. The target takes the window and freezes. The source restarts with its old claim.
 *   2. The target wakes up without a lease, and so unassigns its slots.
 *   3. It receives the old claim, and accepts it for those unassigned slots, although it has the latest keys.
 */
static bool is_orphaned(const struct kw_migration *mig) {
    const struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    if (window->source.slots == 0) return false; /* the source may be unreachable, or lack its lease */
    if (!window->target.moved) return false;
    if (has_third_owner(mig)) return false;
    return knows_of_takeover(mig, mig->to.id);
}

static bool on_bumped(struct kw_migration *mig, const redisReply *reply) {
    if (!kw_migration_step_check_reply(mig, reply)) return false;
    if (kw_migration_step_require_peer(mig, &mig->to)) kw_migration_claim_take(mig);
    return true;
}

/*
 * Returns an orphaned window to the target. The source's successor may have inherited the old claim with a new epoch,
 * and a target that lost to it would delete the keys. So the target must hear of that epoch and exceed it first.
 */
static void reclaim(struct kw_migration *mig) {
    const struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    if (window->target.highest_epoch < window->source.highest_epoch) {
        kw_migration_step_record_stall(mig, false, "the target primary has not heard who owns the slots");
        return;
    }
    struct kw_node_command bump = kw_migration_step_script(mig, &mig->to, kw_lua_failover_bump_epoch, 0);
    kw_migration_step_send(mig, &mig->to, &bump, on_bumped);
}

/*
 * Returns true if the source's successor knows of the takeover only from KW.TAKEN. It may have deleted the keys. Other
 * replicas do not count, because a successor that has missed KW.TAKEN still has the keys, and may serve them.
 */
static bool successor_saw_takeover(const struct kw_migration *mig) {
    if (mig->atomic_state.window.source.owner[0]) return false;

    struct kw_failover_op op;
    bool is_being_replaced = kw_operations_read_failover(kw_migration_state(mig), mig->from.id, &op);
    return knows_of_takeover(mig, is_being_replaced ? op.to : mig->from.id);
}

/* A target without a lease unassigns all of its slots, so its report does not show whether it has taken the window. */
static bool has_usable_target_report(const struct kw_migration *mig) {
    const struct kw_migration_atomic_report *target = &mig->atomic_state.window.target;
    const struct kw_map *map = kw_migration_map(mig);
    if (!target->received) return false;
    if (target->slots > 0) return true;
    return !kw_map_owns_slots(map, kw_map_find(map, mig->to.id)); /* a new shard has none anyway */
}

/* Cancels the job on each node that has reported one. A commit stays in force until both nodes report again. */
static void await_both_reports(struct kw_migration *mig) {
    const struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    bool is_committed = window->source.state == KW_JOB_COMMITTED;
    kw_migration_step_record_stall(mig, false, is_committed ? handover_reason : unreachable_reason);
    if (window->source.state != KW_JOB_NONE) send_action(mig, &mig->from, "cancel", read_report);
    if (window->target.state != KW_JOB_NONE) send_action(mig, &mig->to, "cancel", read_report);
}

/* The source has committed, so no node serves the window until the target takes it or the commit is revoked. */
static void await_takeover(struct kw_migration *mig) {
    kw_migration_step_record_stall(mig, false, handover_reason);
    bool can_take_over = mig->atomic_state.window.target.state == KW_JOB_RUNNING;
    bool is_overdue = kw_clock_ms() - mig->stall.first_ms >= TAKEOVER_MS;
    if (!can_take_over || is_overdue) cancel_job(mig, NULL);
}

static void act_on_reports(struct kw_migration *mig) {
    const struct kw_migration_atomic_report *source = &mig->atomic_state.window.source;
    const struct kw_migration_atomic_report *target = &mig->atomic_state.window.target;
    if (!has_usable_target_report(mig)) {
        await_both_reports(mig);
        return;
    }

    /* A target with neither a job nor the slots will not take them by itself. Its shard may have done so earlier. */
    if (target->state == KW_JOB_NONE && !target->owns) {
        if (is_orphaned(mig)) {
            reclaim(mig);
            return;
        }
        if (successor_saw_takeover(mig)) {
            kw_migration_claim_take(mig);
            return;
        }
        kw_failover_loop_report_canceled_handover(mig->options.failover, mig->from.id);
    }

    if (!source->received) {
        await_both_reports(mig);
    } else if (has_given_up(mig)) {
        finish_job(mig);
    } else if (source->state == KW_JOB_COMMITTED && !target->owns) {
        await_takeover(mig);
    } else if (source->owns && !target->owns) {
        watch_job(mig);
    } else {
        kw_migration_step_record_stall(mig, false, "the nodes do not agree on the new owner of some slots");
    }
}

static bool on_target_status(struct kw_migration *mig, const redisReply *reply) {
    bool ok = read_report(mig, reply);
    if (ok) act_on_reports(mig);
    return ok;
}

static void query_target(struct kw_migration *mig) {
    if (is_reachable(mig, &mig->to)) {
        send_action(mig, &mig->to, "status", on_target_status);
    } else {
        act_on_reports(mig);
    }
}

static bool on_source_status(struct kw_migration *mig, const redisReply *reply) {
    bool ok = read_report(mig, reply);
    if (ok) query_target(mig);
    return ok;
}

void kw_migration_atomic_poll(struct kw_migration *mig) {
    mig->atomic_state.window.source = mig->atomic_state.window.target = (struct kw_migration_atomic_report){0};
    if (is_reachable(mig, &mig->from)) {
        send_action(mig, &mig->from, "status", on_source_status);
    } else {
        query_target(mig);
    }
}

/* Waiting a fraction of the time so far bounds both the time that is wasted and the load on the nodes. */
unsigned kw_migration_atomic_poll_delay_ms(const struct kw_migration *mig) {
    uint64_t delay_ms = POLL_MIN_MS + (kw_clock_ms() - mig->phase_started_ms) / 16;
    if (mig->progress.empty || mig->progress.atomic_failed) return 0;
    return (unsigned)MIN(delay_ms, POLL_MAX_MS);
}
