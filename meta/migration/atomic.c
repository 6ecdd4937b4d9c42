/*
 * Drives the servers' atomic slot migration (atomic.h). Each POLL queries the source and then the
 * target, and acts on their reports alone, so a new leader resumes in the same way. A window ends with its slots on the
 * target, or with no job left on either node.
 *
 * The nodes hand the slots over only with permits, which the leader renews while the target's replicas keep up. The
 * module does the rest (module/handover_guard.c). If the source has committed and the target fails, the leader
 * completes or revokes the handover once the target's shard has a primary again.
 */
#include <limits.h>
#include <stdio.h>
#include <string.h>

#include "base/args.h"
#include "base/clock.h"
#include "base/log.h"
#include "cluster/nodes/release.h"
#include "cluster/redis_reply.h"
#include "lua/library/library.h"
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
    SOURCE_PERMIT_MS = 300,
    TARGET_PERMIT_MS = 1000, /* longer, so that a handover that has begun can finish */
};

/* The reply of atomic.lua. */
enum { JOB_STATE, JOB_PEER, JOB_PROBLEM, JOB_MOVED, JOB_BUSY, JOB_ABLE, JOB_NODES, JOB_INFO, JOB_FIELDS };

static const char unreachable_reason[] = "a primary is unreachable";
static const char handover_reason[] = "some slots are unavailable until the target shard confirms their handover";
static const char replica_reason[] = "the target shard has no replica with the latest keys yet";

/* ---- commands and reports */

static bool is_reachable(const struct kw_migration *mig, const struct kw_migration_peer *peer) {
    return kw_migration_step_can_continue(mig, peer) && kw_control_link_is_up(peer->link) &&
           kw_migration_probe(mig, peer)->health == KW_HEALTH_UP;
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
    kw_node_command_text(&call, is_source ? mig->to.id : mig->from.id);
    kw_node_command_number(&call, is_source ? SOURCE_PERMIT_MS : TARGET_PERMIT_MS);
    kw_node_command_number(&call, mig->atomic_state.window.replicas);
    kw_node_command_number(&call, mig->op.window_id);
    append_ranges(&call, &mig->op.window);
    return call;
}

/* Returns false, and fails the step, if the node is no longer known. */
static bool may_send(struct kw_migration *mig, const struct kw_migration_peer *peer) {
    if (!kw_migration_step_can_continue(mig, peer)) mig->step_ok = false;
    return kw_migration_step_can_continue(mig, peer);
}

/* Sends an action of atomic.lua. */
static void send_action(struct kw_migration *mig, struct kw_migration_peer *peer, const char *action,
                        kw_migration_reply_fn *fn) {
    if (!may_send(mig, peer)) return;
    struct kw_node_command call = build_action(mig, peer, action);
    kw_migration_step_send(mig, peer, &call, fn);
}

/* Deletes the window's keys. The node must neither own the window nor have a job, and another node must own it. */
static void purge(struct kw_migration *mig, struct kw_migration_peer *peer, kw_migration_reply_fn *fn) {
    if (!may_send(mig, peer)) return;
    struct kw_node_command call = kw_migration_step_script(mig, peer, kw_lua_migration_purge, 0);
    append_ranges(&call, &mig->op.window);
    kw_migration_step_send(mig, peer, &call, fn);
}

/* A node that a failover has promoted may lack the module, so errors do not count. */
static void end_guards(struct kw_migration *mig) {
    if (may_send(mig, &mig->from))
        kw_migration_step_command(mig, &mig->from, kw_migration_step_ignore_error, "KW.HANDOVER END");
    if (may_send(mig, &mig->to))
        kw_migration_step_command(mig, &mig->to, kw_migration_step_ignore_error, "KW.HANDOVER END");
}

/* Returns false if the reply is invalid or not from a primary. */
static bool parse_report(struct kw_migration_atomic_report *report, const redisReply *reply, unsigned slot) {
    static const char *const states[KW_JOB_STATES] = {"none", "running", "committed", "failed"};
    struct kw_node_info info;
    if (!kw_redis_reply_is(reply, REDIS_REPLY_ARRAY) || reply->elements != JOB_FIELDS) return false;
    const char *nodes = kw_redis_reply_string(reply->element[JOB_NODES]),
               *info_text = kw_redis_reply_string(reply->element[JOB_INFO]);
    if (!kw_node_info_parse(&info, info_text, strlen(info_text)) || kw_node_info_is_replica(&info)) return false;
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
    struct kw_migration_atomic_report *report = mig->replying == &mig->from ? &window->source : &window->target;
    if (!kw_migration_step_check_reply(mig, reply) || mig->task.closing || mig->op.step != KW_MIGRATION_ATOMIC ||
        !parse_report(report, reply, kw_slot_set_next(&mig->op.window, 0)))
        return false;
    if (report == &window->source) {
        const char *info = kw_redis_reply_string(reply->element[JOB_INFO]);
        window->deleted_on =
            kw_node_info_replicas_at((struct kw_arg){info, strlen(info)}, (uint64_t)window->deletion.offset);
    }
    bool has_failed =
        report->state == KW_JOB_FAILED || (report->state == KW_JOB_NONE && kw_migration_is_valkey(mig, mig->replying));
    if (has_failed && window->started && !window->problem[0])
        snprintf(window->problem, sizeof(window->problem), "%s", kw_redis_reply_string(reply->element[JOB_PROBLEM]));
    return mig->step_ok;
}

static enum kw_migration_fallback obstacle_of(const struct kw_migration_atomic_report *report) {
    return !report->able ? KW_FALLBACK_UNABLE : report->has_open_slot ? KW_FALLBACK_OPEN_SLOT : KW_FALLBACK_NONE;
}

/* Keeps the first reason. */
static void fall_back(struct kw_migration *mig, enum kw_migration_fallback reason) {
    if (!mig->fallback) mig->fallback = reason;
}

/*
 * ---- function libraries
 * The snapshot of a Redis source includes its libraries, which replace those with the same names on the target. A job
 * therefore starts only if they are equal. A client can still replace or delete one between the fork and the arrival of
 * the snapshot, so they are compared again afterward. Keyway's own libraries may differ, because any shard's copy will
 * do (see kw_families_reload() in the module).
 *
 * A list of libraries is kept as NAME, CODE, NAME, CODE ...
 */

/* Returns the code of a library, or NULL. */
static const char *find_code(const struct kw_args *list, const char *name) {
    for (size_t i = 0; i < list->argc; i += 2) {
        if (kw_arg_equals(list->argv[i], name)) return list->argv[i + 1].data;
    }
    return NULL;
}

static void read_list(struct kw_args *list, const redisReply *reply) {
    kw_args_deinit(list);
    KW_REDIS_REPLY_FOREACH (library, reply) {
        kw_args_add_text(list, kw_redis_reply_map_string(library, "library_name"));
        kw_args_add_text(list, kw_redis_reply_map_string(library, "library_code"));
    }
}

/* ---- libraries for a new shard */

/* Errors do not count: the nodes may deny FUNCTION, and a proxy also copies the libraries that a call misses. */
static bool on_dump(struct kw_migration *mig, const redisReply *reply) {
    struct kw_node_command call = {0};
    if (kw_redis_reply_is(reply, REDIS_REPLY_STRING) && may_send(mig, &mig->to)) {
        kw_node_command_words(&call, "FUNCTION RESTORE");
        kw_node_command_arg(&call, reply->str, reply->len);
        kw_node_command_text(&call, "FLUSH");
        kw_migration_step_send(mig, &mig->to, &call, kw_migration_step_ignore_error);
    }
    return reply != NULL;
}

void kw_migration_atomic_copy_libraries(struct kw_migration *mig) {
    const struct kw_map *map = kw_migration_map(mig);
    if (!kw_map_owns_slots(map, kw_map_find(map, mig->to.id)) && may_send(mig, &mig->from))
        kw_migration_step_command(mig, &mig->from, on_dump, "FUNCTION DUMP");
}

/* ---- libraries before the job */

static bool on_target_before(struct kw_migration *mig, const redisReply *reply) {
    static struct kw_log_limit limit;
    if (!kw_redis_reply_is(reply, REDIS_REPLY_ARRAY)) fall_back(mig, KW_FALLBACK_UNABLE);
    for (size_t i = 0; reply && !mig->fallback && i < reply->elements; i++) {
        const char *name = kw_redis_reply_map_string(reply->element[i], "library_name");
        const char *code = find_code(&mig->atomic_state.libraries, name);
        if (!code || kw_library_is_internal(name)) continue;
        if (strcmp(code, kw_redis_reply_map_string(reply->element[i], "library_code")) == 0) continue;
        fall_back(mig, KW_FALLBACK_LIBRARY);
        kw_log_limited(&limit, KW_LOG_NOTICE,
                       "migration: The shards have different versions of function library '%.60s', so keys are "
                       "migrated individually. Load it again with FUNCTION LOAD REPLACE.",
                       name);
    }
    return reply != NULL;
}

static bool on_source_before(struct kw_migration *mig, const redisReply *reply) {
    bool ok = reply && kw_migration_step_can_continue(mig, &mig->to);
    if (!kw_redis_reply_is(reply, REDIS_REPLY_ARRAY)) fall_back(mig, KW_FALLBACK_UNABLE);
    read_list(&mig->atomic_state.libraries, reply);
    if (ok && mig->atomic_state.libraries.argc)
        kw_migration_step_command(mig, &mig->to, on_target_before, "FUNCTION LIST WITHCODE");
    return ok;
}

/* Falls back if a job would overwrite a function library on the target with different code. */
static void compare_libraries(struct kw_migration *mig) {
    kw_args_deinit(&mig->atomic_state.libraries);
    if (!kw_migration_is_valkey(mig, &mig->from))
        kw_migration_step_command(mig, &mig->from, on_source_before, "FUNCTION LIST WITHCODE");
}

/* ---- libraries after the job */

/* Loads the code on the target, or deletes the library if `code` is NULL. */
static void repair_library(struct kw_migration *mig, const char *name, const char *code) {
    struct kw_node_command call = {0};
    kw_node_command_words(&call, code ? "FUNCTION LOAD REPLACE" : "FUNCTION DELETE");
    kw_node_command_text(&call, code ? code : name);
    kw_migration_step_send(mig, &mig->to, &call, kw_migration_step_check_reply);
}

static bool on_target_after(struct kw_migration *mig, const redisReply *reply) {
    bool ok = kw_migration_step_check_reply(mig, reply) && kw_migration_step_can_continue(mig, &mig->to);
    for (size_t i = 0; ok && i < reply->elements; i++) {
        const char *name = kw_redis_reply_map_string(reply->element[i], "library_name");
        const char *before = find_code(&mig->atomic_state.libraries, name);
        const char *latest = find_code(&mig->atomic_state.latest, name);
        bool changed = before && (!latest || strcmp(latest, before) != 0);
        if (changed && strcmp(before, kw_redis_reply_map_string(reply->element[i], "library_code")) == 0)
            repair_library(mig, name, latest);
    }
    return ok;
}

static bool on_source_after(struct kw_migration *mig, const redisReply *reply) {
    bool ok = kw_migration_step_check_reply(mig, reply) && kw_migration_step_can_continue(mig, &mig->to);
    read_list(&mig->atomic_state.latest, reply);
    if (ok) kw_migration_step_command(mig, &mig->to, on_target_after, "FUNCTION LIST WITHCODE");
    return ok;
}

/* Repeats changes to the libraries that the job's snapshot has undone on the target. */
static void repair_libraries(struct kw_migration *mig) {
    if (mig->atomic_state.libraries.argc)
        kw_migration_step_command(mig, &mig->from, on_source_after, "FUNCTION LIST WITHCODE");
}

/* ---- choosing atomic migration */

/* The replicas count too, because the job's own commands are replicated. */
const struct kw_probe *kw_migration_atomic_find_unsupported(struct kw_failover *failover, const struct kw_map *map,
                                                            const char *from, const char *to) {
    int source = kw_map_find(map, from), target = kw_map_find(map, to);
    for (unsigned i = 0; i < map->node_count; i++) {
        const struct kw_probe *probe = kw_failover_node_probe(failover, map->nodes[i].id);
        int primary = map->nodes[i].primary_index;
        if ((primary != source && primary != target) || !probe || !probe->info_ms) continue;
        if (!kw_release_migrates_atomically(&probe->info)) return probe;
    }
    return NULL;
}

bool kw_migration_atomic_is_chosen(const struct kw_migration *mig) {
    return mig->op.atomic && !mig->fallback;
}

void kw_migration_atomic_keep_imports(struct kw_migration *mig) {
    const struct kw_node_info *info = &kw_migration_probe(mig, &mig->to)->info;
    if (info->has_module && !info->valkey[0] && kw_release_migrates_atomically(info))
        kw_migration_step_command(mig, &mig->to, kw_migration_step_check_reply, "KW.IMPORT KEEP");
}

static bool on_ability(struct kw_migration *mig, const redisReply *reply) {
    struct kw_migration_atomic_report report;
    bool parsed = parse_report(&report, reply, KW_SLOT_COUNT), denied = kw_redis_reply_is_error(reply, "NOPERM");
    fall_back(mig, parsed ? obstacle_of(&report) : KW_FALLBACK_UNABLE);
    return denied || kw_migration_step_check_reply(mig, reply);
}

static bool on_subscribers(struct kw_migration *mig, const redisReply *reply) {
    mig->atomic_state.subscribed = reply && reply->elements == 2 && reply->element[1]->integer > 0;
    return reply != NULL;
}

static bool on_event_classes(struct kw_migration *mig, const redisReply *reply) {
    mig->atomic_state.subscribed &= reply && reply->elements == 2 && reply->element[1]->len > 0;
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
        fall_back(mig, KW_FALLBACK_RELEASE);
    if (mig->atomic_state.failures >= FAILURES_MAX) fall_back(mig, KW_FALLBACK_FAILURES);
    if (mig->fallback) return;
    send_action(mig, &mig->from, "status", on_ability);
    send_action(mig, &mig->to, "status", on_ability);
    check_subscribers(mig);
    compare_libraries(mig);
}

/* ---- the target's replicas */

/*
 * Returns true if every replica that is in sync, reachable or connected has reached the checkpoint. Otherwise queries
 * them for the next POLL.
 */
static bool is_checkpoint_replicated(struct kw_migration *mig) {
    struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    const struct kw_map *map = kw_migration_map(mig);
    int target = kw_map_find(map, mig->to.id);
    bool all = target >= 0;
    window->replicas = 0;
    for (unsigned i = 0; i < map->node_count; i++) {
        const struct kw_probe *probe = kw_failover_node_probe(mig->options.failover, map->nodes[i].id);
        if (map->nodes[i].primary_index != target || map->nodes[i].primary || !probe) continue;
        if (probe->info_ms >= window->checkpoint_ms && strcmp(probe->info.link, "up") == 0 &&
            kw_failover_node_poll_position(mig->options.failover, probe->id, &window->checkpoint)) {
            window->replicas++;
        } else {
            all = all && probe->health != KW_HEALTH_UP && map->nodes[i].sync == KW_SYNC_OUT;
            kw_failover_node_query(mig->options.failover, probe->id);
        }
    }
    return all && window->replicas >= window->target.replicas;
}

static void set_checkpoint(struct kw_migration_atomic_window *window) {
    memcpy(window->checkpoint.replid, window->target.replid, sizeof(window->checkpoint.replid));
    window->checkpoint.offset = window->target.offset;
    window->checkpoint_ms = kw_clock_ms();
}

/* Returns true if the target's replicas have just been seen to keep up. Reports a stall if they do not. */
static bool replicas_keep_up(struct kw_migration *mig) {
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
    const struct kw_probe *probe = kw_failover_node_probe(mig->options.failover, owner);
    return !window->source.owns && !window->target.owns && probe && probe->health == KW_HEALTH_UP &&
           strcmp(owner, mig->op.transfers[0].to) != 0 &&
           kw_handover_primary(map, owner) != kw_map_find(map, mig->to.id);
}

static void count_failure(struct kw_migration *mig) {
    struct kw_migration_atomic_state *state = &mig->atomic_state;
    bool is_last = ++state->failures >= FAILURES_MAX;
    kw_log(KW_LOG_NOTICE, "migration: Atomic slot migration failed (%s). %s.",
           state->window.problem[0] ? state->window.problem : "a node has lost the job",
           is_last ? "Keys are migrated individually instead" : "Trying again");
    if (!is_last) mig->progress.quiet_ms = kw_clock_ms() + ((uint64_t)BACKOFF_MS << state->failures);
}

static bool on_source_canceled(struct kw_migration *mig, const redisReply *reply) {
    const struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    bool ok = read_report(mig, reply);
    if (ok && window->source.state == KW_JOB_NONE && window->target.state == KW_JOB_NONE &&
        (window->source.owns || has_third_owner(mig))) {
        if (!is_interrupted(mig)) count_failure(mig);
        /* A replica that was promoted during the handover has kept the keys. */
        if (window->source.owns) purge(mig, &mig->to, kw_migration_step_check_reply);
        end_guards(mig);
        mig->progress.atomic_failed = true;
    }
    return ok;
}

/*
 * Returns true if the target's shard has not taken the slots and never will. The source must also have heard of its
 * latest epoch, so that it can outbid a primary that the shard has replaced.
 */
static bool may_revoke(const struct kw_migration *mig) {
    const struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    const struct kw_map *map = kw_migration_map(mig);
    const char *owner = window->target.owner;
    return !mig->failover && window->target.state == KW_JOB_NONE && (!owner[0] || strcmp(owner, mig->from.id) == 0) &&
           map->owner[kw_slot_set_next(&mig->op.window, 0)] != kw_map_find(map, mig->to.id) &&
           window->source.highest_epoch >= window->target.highest_epoch;
}

static bool on_target_canceled(struct kw_migration *mig, const redisReply *reply) {
    bool ok = read_report(mig, reply);
    const struct kw_migration_atomic_report *target = &mig->atomic_state.window.target;
    bool is_deferred = target->state == KW_JOB_RUNNING && kw_migration_is_valkey(mig, &mig->to); /* POLL repeats it */
    if (ok && !target->owns && !is_deferred)
        send_action(mig, &mig->from, may_revoke(mig) ? "revoke" : "cancel", on_source_canceled);
    return ok;
}

/* The target goes first, because Redis would retry there, and because only the target knows the handover's outcome. */
static void cancel_job(struct kw_migration *mig, const char *problem) {
    struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    if (problem && !window->problem[0]) snprintf(window->problem, sizeof(window->problem), "%s", problem);
    send_action(mig, &mig->to, "cancel", on_target_canceled);
}

/* Redis would restart the job with the source's successor and pause it, while POLL may still wait for the source. */
bool kw_migration_atomic_on_failover(struct kw_migration *mig) {
    if (mig->op.step != KW_MIGRATION_ATOMIC || !kw_migration_is_replaced(mig, &mig->from) ||
        !kw_migration_step_can_continue(mig, &mig->to))
        return false;
    struct kw_node_command call = build_action(mig, &mig->to, "cancel");
    (void)kw_node_command_send(&call, kw_migration_authority(mig), mig->to.link, NULL, NULL); /* POLL repeats it */
    return mig->busy && mig->step.action == KW_MIGRATION_POLL;
}

/* ---- starting, watching and finishing a job */

static bool on_started(struct kw_migration *mig, const redisReply *reply) {
    struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    bool ok = read_report(mig, reply);
    if (ok && !(mig->replying == &mig->from ? window->source : window->target).busy) {
        window->started = true;
        snprintf(window->problem, sizeof(window->problem), "%s", kw_redis_reply_string(reply->element[JOB_PROBLEM]));
    }
    return ok;
}

static bool on_guarded(struct kw_migration *mig, const redisReply *reply) {
    bool ok = read_report(mig, reply);
    if (ok) send_action(mig, mig->replying == &mig->from ? &mig->to : &mig->from, "start", on_started);
    return ok;
}

static void start_job(struct kw_migration *mig) {
    const struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    if (obstacle_of(&window->source) || obstacle_of(&window->target) ||
        kw_migration_atomic_find_unsupported(mig->options.failover, kw_migration_map(mig), mig->from.id, mig->to.id)) {
        cancel_job(mig, "a node does not allow it");
    } else if (window->source.busy || window->target.busy) {
        kw_migration_step_record_stall(mig, false, "a primary is saving a snapshot or migrating other slots");
    } else if (strcmp(window->target.owner, mig->from.id) != 0) {
        kw_migration_step_record_stall(mig, false, "the target primary has not heard who owns the slots");
    } else if (replicas_keep_up(mig) && !mig->failover) {
        bool is_valkey = kw_migration_is_valkey(mig, &mig->from);
        if (is_valkey) purge(mig, &mig->to, kw_migration_step_check_reply); /* Redis does this by itself */
        send_action(mig, is_valkey ? &mig->to : &mig->from, "permit", on_guarded);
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
    } else if (window->target.full) {
        cancel_job(mig, "the target primary is low on memory");
    } else if (replicas_keep_up(mig)) {
        mig->stall = (struct kw_migration_stall){0};
        send_action(mig, &mig->to, "permit", read_report);
        send_action(mig, &mig->from, "permit", read_report);
    }
}

/* Both nodes are reachable, and agree that the source owns the window. */
static void watch_job(struct kw_migration *mig) {
    struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    enum kw_migration_atomic_job_state source = window->source.state, target = window->target.state;
    bool runs = source == KW_JOB_RUNNING || target == KW_JOB_RUNNING;
    if (is_interrupted(mig) || source == KW_JOB_FAILED || target == KW_JOB_FAILED || (window->started && !runs)) {
        cancel_job(mig, NULL);
    } else if (runs) {
        supervise_job(mig);
    } else {
        start_job(mig);
    }
}

/* The source's replicas must know of the takeover before they lose the keys. */
static void purge_source(struct kw_migration *mig, kw_migration_reply_fn *fn) {
    if (!may_send(mig, &mig->from)) return;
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
 * Returns true once the source's in-sync replicas have deleted the window's keys too. A successor would otherwise keep
 * them, and they would return with the slots. The first report of each source process can predate the deletion.
 */
static bool is_deletion_replicated(struct kw_migration *mig) {
    struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    struct kw_replication_position *deletion = &window->deletion;
    const struct kw_map *map = kw_migration_map(mig);
    int source = kw_map_find(map, mig->from.id);
    unsigned replicas = 0;
    bool all = true;
    if (strcmp(deletion->replid, window->source.replid) != 0) {
        memcpy(deletion->replid, window->source.replid, sizeof(deletion->replid));
        deletion->offset = LLONG_MAX;
        window->deleted_on = 0;
    } else if (deletion->offset == LLONG_MAX) {
        deletion->offset = window->source.offset;
    }
    for (unsigned i = 0; i < map->node_count; i++) {
        if (map->nodes[i].primary_index != source || (int)i == source) continue;
        replicas++;
        if (map->nodes[i].sync != KW_SYNC_OUT)
            all &= kw_failover_node_poll_position(mig->options.failover, map->nodes[i].id, deletion);
    }
    if (all || window->deleted_on >= replicas) return true; /* the leader may be unable to reach a member */
    kw_migration_step_record_stall(mig, false,
                                   "an in-sync replica of the source has not confirmed that it deleted its keys");
    return false;
}

/*
 * The source has given up the window. A successor of the target may not know that its shard has taken it, and then
 * claims it like a window that was migrated key by key. That would destroy the keys if their owner were alive.
 */
static void finish_job(struct kw_migration *mig) {
    const struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    if (has_third_owner(mig)) {
        cancel_job(mig, "another shard owns the slots");
    } else if (window->source.state == KW_JOB_COMMITTED) {
        purge_source(mig, on_source_purged); /* it heard of the takeover too late to delete its keys */
    } else {
        if (!window->source.moved && !window->source.owns)
            purge_source(mig, kw_migration_step_check_reply); /* a successor may still have the keys */
        if (!is_deletion_replicated(mig)) return;
        end_guards(mig);
        repair_libraries(mig);
        kw_migration_atomic_copy_libraries(mig);
        kw_pace_record_batch(&mig->pace, &mig->options.settings->migration, 0, kw_clock_us() - BLOCKED_US,
                             kw_clock_us());
        mig->atomic_state.failures = 0;
        mig->progress.empty = true;
        mig->progress.claimed = mig->progress.notified = window->target.owns;
    }
}

/* A source also has no owner for the window while it lacks a lease, or while the outcome of its commit is unknown. */
static bool has_given_up(const struct kw_migration *mig) {
    const struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    const struct kw_migration_atomic_report *source = &window->source;
    const struct kw_map *map = kw_migration_map(mig);
    if (strcmp(mig->from.id, mig->to.id) == 0) return true; /* it gave its only slot to an empty shard, and joined it */
    if (!source->owner[0]) return source->moved && (source->slots > 0 || window->target.owns);
    return !source->owns && kw_handover_primary(map, source->owner) != kw_map_find(map, mig->from.id);
}

static bool knows_of_takeover(const struct kw_migration *mig, const char *id) {
    const struct kw_probe *probe = kw_failover_node_probe(mig->options.failover, id);
    return probe && probe->info.taken_window && probe->info.taken_window == mig->op.window_id;
}

/*
 * Returns true if the target took the window, but no longer owns it. That happens if it drops its slots for lack of
 * a lease, and then hears an old claim from the source's shard.
 */
static bool is_orphaned(const struct kw_migration *mig) {
    const struct kw_migration_atomic_window *window = &mig->atomic_state.window;
    return window->source.slots > 0 && window->target.moved && !has_third_owner(mig) &&
           knows_of_takeover(mig, mig->to.id);
}

static bool on_bumped(struct kw_migration *mig, const redisReply *reply) {
    bool ok = kw_migration_step_check_reply(mig, reply);
    if (ok && may_send(mig, &mig->to)) kw_migration_step_claim_slots(mig);
    return ok;
}

/* The source's successor may have inherited the old claim. A target that loses to its epoch would delete the keys. */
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
    struct kw_failover_op op;
    const char *id = kw_operations_read_failover(kw_migration_state(mig), mig->from.id, &op) ? op.to : mig->from.id;
    return !mig->atomic_state.window.source.owner[0] && knows_of_takeover(mig, id);
}

static void act_on_reports(struct kw_migration *mig) {
    const struct kw_migration_atomic_report *source = &mig->atomic_state.window.source,
                                            *target = &mig->atomic_state.window.target;
    const struct kw_map *map = kw_migration_map(mig);
    bool target_has_lease = target->slots > 0 || !kw_map_owns_slots(map, kw_map_find(map, mig->to.id));
    if (target->received && target_has_lease && target->state == KW_JOB_NONE && !target->owns) {
        if (is_orphaned(mig)) {
            reclaim(mig);
            return;
        }
        if (successor_saw_takeover(mig)) {
            kw_migration_step_claim_slots(mig);
            return;
        }
        kw_failover_loop_report_canceled_handover(mig->options.failover, mig->from.id);
    }
    if (!source->received || !target->received || !target_has_lease) {
        kw_migration_step_record_stall(mig, false,
                                       source->state == KW_JOB_COMMITTED ? handover_reason : unreachable_reason);
        if (source->state != KW_JOB_NONE) send_action(mig, &mig->from, "cancel", read_report);
        if (target->state != KW_JOB_NONE) send_action(mig, &mig->to, "cancel", read_report);
    } else if (has_given_up(mig)) {
        finish_job(mig);
    } else if (source->state == KW_JOB_COMMITTED && !target->owns) {
        kw_migration_step_record_stall(mig, false, handover_reason);
        if (target->state != KW_JOB_RUNNING || kw_clock_ms() - mig->stall.first_ms >= TAKEOVER_MS)
            cancel_job(mig, NULL);
    } else if (target->owns || !source->owns) {
        kw_migration_step_record_stall(mig, false, "the nodes do not agree on the new owner of some slots");
    } else {
        watch_job(mig);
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
    return delay_ms < POLL_MAX_MS ? (unsigned)delay_ms : POLL_MAX_MS;
}
