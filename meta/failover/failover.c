/*
 * The failover task. It follows the committed map and this node's role, and runs the work of the other files.
 * cluster/failover/plan.c makes the decisions of a failover, and this directory carries them out.
 *
 * While a shard is healthy, the leader maintains three things (in_sync.c and lease.c):
 *
 * - The in-sync set lists the replicas that may be promoted automatically. They are called members.
 * - The lease lets the primary serve only while every member keeps promising not to take over.
 * - The order names the shard's primary for a term. A node obeys the latest term, whatever the cluster's gossip says.
 *
 * This is how replica R replaces primary P, which has stopped responding. loop.c asks the planner for each step, and
 * step.c executes it.
 *
 *   1. A majority of the metadata nodes vote that P is down (health.c).
 *   2. The leader commits the failover's record, at step FENCE. The proxies see it, and hold new requests for P.
 *   3. REVOKE makes a member stop promising. Once its last promise has run out, P has no lease and rejects clients,
 *      even if it is running and merely cut off.
 *   4. The leader queries the replicas' offsets, which are now final. It commits its choice of R, at step PROMOTE, and
 *      the proxies disconnect from P.
 *   5. VIEW (CLUSTER NODES) shows that R is still a replica, and REVOKE that P still has no lease.
 *   6. A quorum confirms the leadership. The leader gives R the next term and its first lease (lease.c), and sends the
 *      script that runs CLUSTER FAILOVER TAKEOVER (takeover.c).
 *   7. VIEW shows that R is a primary. One Raft entry records that in the map and deletes the failover's record. The
 *      proxies now send to R, and a grant removes P from R's lease.
 *   8. When P returns, the leader reports any writes that only P had (loss_report.c). P becomes R's replica (roles.c).
 *
 * If P refuses connections, its process is taken to have exited, so there is no FENCE and no REVOKE. In both cases,
 * R has every durable write. It can lack up to two seconds of the writes that have opted out.
 *
 * A planned failover (manual.c) loses nothing. Instead of ending the lease, it pauses P's writes until R has caught up
 * and P has become its replica. A forced one waits neither for the lease nor for R.
 *
 * What can fail:
 *
 * - A command or its reply is lost. Every step is safe to repeat, and the planner chooses it again.
 * - The leader fails. Its successor loads the record (tracker.c), and asks R whether it has been promoted.
 * - The leader is paused and replaced. It can then send nothing, and its scripts expire (meta/leader/authority.h).
 * - R fails during its promotion. The leader skips R's term, and chooses again or cancels the failover (step.c).
 * - No replica qualifies. The shard stays down, and the leader raises an alarm (loop.c).
 * - P resumes and claims its slots. R wins them back (claims.c). If those slots have changed, the nodes ignore P
 *   (membership.c).
 */

#include "base/alloc.h"
#include "base/clock.h"
#include "meta/failover/failback.h"
#include "meta/failover/internal.h"

/* ---- the Redis nodes of the committed map */

/* Schedules the next step after a probe has changed. `ctx` is the failover. */
static void on_probe(void *ctx, const struct kw_probe *probe KW_UNUSED) {
    kw_task_schedule(&((struct kw_failover *)ctx)->task, 0);
}

/*
 * The observer can record a primary whose last INFO still shows a replica of its predecessor. The planner would
 * conclude that it has stepped down, and return the shard to that predecessor. `ended_ms` marks such INFO as out of
 * date.
 */
static void on_became_primary(struct kw_failover *failover, struct kw_failover_node_state *node_state, const char *id) {
    failover->ended_ms = kw_clock_ms();
    node_state->watch = (struct kw_in_sync_watch){0};
    node_state->writes = (struct kw_write_history){0};
    kw_failover_node_query(failover, id); /* writes wait for its first grant */
}

/* Switches to `map`, and moves each node's state to its new index. */
static void remap_node_states(struct kw_failover *failover, struct kw_map *map) {
    KW_ASSERT(failover->map);
    struct kw_failover_node_state *fresh = kw_calloc(map->node_count + 1, sizeof(*fresh));
    for (unsigned i = 0; i < failover->map->node_count; i++) {
        const struct kw_map_node *before = &failover->map->nodes[i];
        int at = kw_map_find(map, before->id);
        if (at < 0) continue;

        fresh[at] = failover->node_states[i];
        if (map->nodes[at].primary && !before->primary) on_became_primary(failover, &fresh[at], map->nodes[at].id);
    }

    unsigned *slots = kw_map_slot_counts(map);
    for (unsigned i = 0; i < map->node_count; i++) fresh[i].slots = slots[i];
    kw_free(slots);

    kw_free(failover->node_states);
    kw_map_unref(failover->map);
    failover->node_states = fresh;
    failover->map = kw_map_ref(map);
}

static void update_probe_targets(struct kw_failover *failover) {
    const struct kw_map *map = failover->map;
    struct kw_probe_target *targets = kw_calloc(map->node_count + 1, sizeof(*targets));
    for (unsigned i = 0; i < map->node_count; i++) {
        targets[i] = (struct kw_probe_target){map->nodes[i].id, map->nodes[i].host, map->nodes[i].port};
    }
    kw_failure_detector_set_targets(failover->prober, targets, map->node_count);
    kw_free(targets);
}

static void start_prober(struct kw_failover *failover) {
    if (failover->prober) return;

    struct kw_failure_detector_options options = {
        .auth = failover->options.auth,
        .down_after_ms = &failover->options.settings->down_after_ms,
        .busy_timeout_ms = &failover->options.settings->busy_timeout_ms,
        .gate = kw_authority_gate(failover->authority),
        .on_update = on_probe,
        .ctx = failover,
    };
    failover->prober = kw_failure_detector_new(failover->loop, &options);
}

static void stop_prober(struct kw_failover *failover) {
    if (!failover->prober) return;

    failover->task.refs++;
    kw_failure_detector_close(failover->prober, kw_task_unref, &failover->task);
    failover->prober = NULL;
}

/* Starts monitoring the nodes of the committed map, if it has changed. */
static void load_map(struct kw_failover *failover) {
    struct kw_map *map = kw_meta_state_map(kw_failover_state(failover));
    if (map == failover->map) return;

    remap_node_states(failover, map);
    kw_failover_loss_report_prune(failover, map);
    if (map->node_count > 0) {
        start_prober(failover);
        update_probe_targets(failover);
    } else {
        stop_prober(failover);
    }
    if (failover->is_leader) kw_maintenance_set_map(failover->maintenance, map);
}

/* ---- events */

static void on_task_timer(uv_timer_t *timer) {
    struct kw_failover *failover = timer->data;
    kw_failover_data_age_track_writes(failover);
    if (failover->is_leader) {
        kw_failover_health_check_reachability(failover);
        kw_failover_access_mark_delegated(failover);
        kw_maintenance_tick(failover->maintenance);
        kw_failover_tracker_report_stuck_step(failover);
        kw_failover_roles_restore(failover, kw_clock_ms());
        kw_failover_loop_evaluate(failover);
        kw_failover_membership_review(failover, kw_clock_ms());
        kw_failover_in_sync_review(failover);
    } else {
        kw_failover_health_send_vote(failover);
    }
}

static void on_tick(uv_timer_t *timer) {
    kw_failover_data_age_track_serving(timer->data);
    kw_failover_disk_track(timer->data);
    kw_failover_access_log(timer->data);
    kw_failover_in_sync_poll(timer->data);
    if (kw_failover_is_leader(timer->data)) kw_failover_promises_copy(timer->data);
    kw_failback_tick(timer->data);
    on_probe(timer->data, NULL);
}

/*
 * Forgets what this node has done and decided as a leader. Before it leads again, another leader may have resumed a
 * primary that this one paused, or replaced a lease that this one granted.
 */
static void change_role(struct kw_failover *failover, bool is_leader) {
    failover->is_leader = is_leader;
    failover->leader_since_ms = kw_clock_ms();
    failover->unanswered_resume_ms = failover->leader_since_ms;
    failover->better_peer_ms = 0;
    failover->transfer_ms = 0;
    failover->ended_ms = kw_clock_ms();
    failover->op_version = 0; /* the tracker reloads the record, and resets the progress */
    failover->op_unsupported = false;

    for (unsigned i = 0; i < failover->map->node_count; i++) {
        struct kw_failover_node_state *node_state = &failover->node_states[i];
        *node_state = (struct kw_failover_node_state){
            .slots = node_state->slots, .served_ms = node_state->served_ms, .writes = node_state->writes};
    }

    if (is_leader) {
        kw_maintenance_set_map(failover->maintenance, failover->map);
    } else {
        kw_maintenance_set_map(failover->maintenance, NULL);
        kw_failover_loss_report_prune(failover, NULL);
        kw_failover_manual_complete(failover, NULL, 0,
                                    "this node is no longer the leader. Check KEYWAY OPS on the new leader");
    }
}

void kw_failover_update(struct kw_failover *failover) {
    if (!failover || failover->task.closing) return;

    bool is_leader = kw_raft_node_role(failover->options.raft_node) == KW_ROLE_LEADER;
    kw_authority_update(failover->authority);
    load_map(failover);
    if (is_leader != failover->is_leader) change_role(failover, is_leader);

    kw_vote_sender_follow(failover->vote_sender);
    kw_failover_tracker_load_op(failover);
    kw_task_schedule(&failover->task, 0);
}

/* Repeats the steps that were refused. A new leader's first confirmation can also bring its state up to date. */
static void on_authority_gained(void *ctx) {
    kw_failover_update(ctx);
}

/* ---- lifecycle */

static void destroy(void *owner) {
    struct kw_failover *failover = owner;
    kw_votes_clear(&failover->votes);
    kw_str_deinit(&failover->alarm);
    kw_str_deinit(&failover->step_error);
    kw_str_deinit(&failover->membership.banned);
    kw_str_deinit(&failover->membership.returned);
    kw_map_unref(failover->map);
    kw_free(failover->node_states);
    kw_free(failover);
}

struct kw_failover *kw_failover_new(uv_loop_t *loop, const struct kw_failover_options *options) {
    KW_ASSERT(options->fenced && options->settings);
    struct kw_failover *failover = kw_calloc(1, sizeof(*failover));
    failover->loop = loop;
    failover->options = *options;
    failover->vote_sender = kw_vote_sender_new(loop, options->raft_node, options->settings->secret);
    struct kw_authority_options authority = {.raft_node = options->raft_node,
                                             .election_ms = (unsigned)options->settings->election_timeout_ms,
                                             .on_gained = on_authority_gained,
                                             .ctx = failover};
    failover->authority = kw_authority_new(loop, &authority);
    struct kw_maintenance_options maintenance = {.raft_node = options->raft_node,
                                                 .authority = failover->authority,
                                                 .auth = options->auth,
                                                 .prober = &failover->prober,
                                                 .wanted_mode = kw_failover_access_wanted_mode,
                                                 .ctx = failover};
    failover->maintenance = kw_maintenance_new(loop, &maintenance);
    failover->map = kw_map_empty();
    failover->node_states = kw_calloc(1, sizeof(*failover->node_states));
    uv_timer_init(loop, &failover->tick);
    failover->tick.data = failover;
    kw_task_init(&failover->task, loop, options->raft_node, on_task_timer, destroy, failover);
    uv_timer_start(&failover->tick, on_tick, KW_FAILOVER_TICK_MS, KW_FAILOVER_TICK_MS);
    return failover;
}

static void on_timer_closed(uv_handle_t *handle) {
    kw_task_unref(&((struct kw_failover *)handle->data)->task);
}

void kw_failover_close(struct kw_failover *failover) {
    failover->task.refs++; /* for `tick` */
    kw_task_close(&failover->task);
    kw_failover_manual_complete(failover, NULL, 0,
                                "this metadata node is stopping. Check KEYWAY OPS on the new leader");
    stop_prober(failover);
    kw_maintenance_free(failover->maintenance);
    failover->maintenance = NULL;
    kw_vote_sender_free(failover->vote_sender);
    kw_failover_loss_report_prune(failover, NULL);
    kw_authority_close(failover->authority);
    failover->authority = NULL;
    uv_close((uv_handle_t *)&failover->tick, on_timer_closed);
}
