/* The timeouts, predicates and actions that the files of the failover planner share. plan.c has the overview. */
#pragma once

#include <string.h>

#include "cluster/failover/plan.h"

enum {
    SETTLE_MS = 50,      /* gap between failovers, so that all nodes learn of the first */
    REPLY_WAIT_MS = 100, /* how long to wait for a replica's offset before ignoring it */
    OFFSET_POLL_MS = 2,  /* between polls of a node that is catching up */
    GOSSIP_MS = 500,     /* for the last failover to propagate to all nodes */
};

#define HANDOVER_UNKNOWN "it was handing slots over to another shard, which has not reported the outcome"

/* ---- the input */

static inline uint64_t age_ms(const struct kw_failover_input *input, uint64_t at_ms) {
    return input->now_ms - at_ms;
}

/* Returns true if an event has happened less than `limit_ms` ago. `at_ms` is 0 if it has never happened. */
static inline bool is_recent(const struct kw_failover_input *input, uint64_t at_ms, uint64_t limit_ms) {
    return at_ms && age_ms(input, at_ms) < limit_ms;
}

/* Returns how long this leader has worked on the current step. */
static inline uint64_t step_age_ms(const struct kw_failover_input *input) {
    return age_ms(input, input->progress.since_ms);
}

static inline bool is_forced(const struct kw_failover_input *input) {
    return input->op && input->op->reason == KW_FAILOVER_FORCED;
}

static inline bool is_planned(const struct kw_failover_input *input) {
    return input->op && input->op->reason == KW_FAILOVER_PLANNED;
}

/* Returns true if the slot map lists the node as a primary, and it has slots or is receiving its first ones. */
static inline bool is_primary(const struct kw_failover_input *input, unsigned index) {
    const struct kw_failover_node *node = &input->nodes[index];
    if (node->primary_index != (int)index) return false;
    return node->slots > 0 || node->importing;
}

static inline bool is_replica_of(const struct kw_failover_input *input, unsigned index, unsigned primary) {
    return index != primary && input->nodes[index].primary_index == (int)primary;
}

static inline const struct kw_failover_node *primary_of(const struct kw_failover_input *input,
                                                        const struct kw_failover_node *node) {
    KW_ASSERT(node->primary_index >= 0);
    return &input->nodes[node->primary_index];
}

static inline bool is_up(const struct kw_failover_node *node) {
    return node->health == KW_HEALTH_UP;
}

/* Returns true if the replica is in its shard's in-sync set. */
static inline bool is_member(const struct kw_failover_node *node) {
    return node->sync == KW_SYNC_IN;
}

/* Returns true if the node has replied to an INFO that was sent at `since_ms` or later. */
static inline bool has_info_since(const struct kw_failover_node *node, uint64_t since_ms) {
    return node->info && node->info_ms >= since_ms;
}

/* Returns true if a member lacks writes for which the leader has extended its primary's lease (in_sync.h). */
static inline bool lacks_owed_writes(const struct kw_failover_node *member) {
    return member->info->offset + 1 < member->owed_offset;
}

/* ---- the append-only file that a restarted node has loaded (module/lease/aof.c) */

/* Returns true if the file has every write that the node had confirmed. It may be neither complete nor short. */
static inline bool has_complete_file(const struct kw_node_info *info) {
    return info->aof_offset > 0;
}

/* Returns true if the file is known to lack writes that the node had confirmed. */
static inline bool has_short_file(const struct kw_node_info *info) {
    return info->aof_offset < 0;
}

/* Returns the replication offset that the file reaches. It is 0 or 1 if that is unknown. */
static inline long long file_offset(const struct kw_node_info *info) {
    return has_short_file(info) ? -info->aof_offset : info->aof_offset;
}

static inline bool knows_file_offset(const struct kw_node_info *info) {
    return file_offset(info) > 1;
}

/* ---- the next action */

static inline void set_action(struct kw_failover_next *next, enum kw_failover_action action, unsigned node,
                              const char *why) {
    next->action = action;
    next->node = node;
    next->why = why;
}

static inline void raise_alarm(struct kw_failover_next *next, unsigned node, const char *why) {
    KW_ASSERT(why);
    set_action(next, KW_DO_ALARM, node, why);
    next->wait_ms = REPLY_WAIT_MS;
}

/* Cancels the failover for the reason of the alarm in `next`. */
static inline void cancel_for_alarm(struct kw_failover_next *next) {
    KW_ASSERT(next->action == KW_DO_ALARM);
    next->action = KW_DO_CANCEL;
}

static inline void wait_for(struct kw_failover_next *next, unsigned ms) {
    next->action = KW_DO_NOTHING;
    next->wait_ms = ms;
}

/* Requests INFO from the node, unless a request is pending or has just been sent. */
static inline void query_node(struct kw_failover_next *next, const struct kw_failover_input *input, unsigned node) {
    KW_ASSERT(node < input->count);
    if (input->nodes[node].queried_ms) {
        wait_for(next, REPLY_WAIT_MS);
    } else if (age_ms(input, input->nodes[node].info_ms) < OFFSET_POLL_MS) {
        wait_for(next, OFFSET_POLL_MS);
    } else {
        set_action(next, KW_DO_QUERY, node, NULL);
    }
}

static inline void record(struct kw_failover_next *next, const struct kw_failover_op *op) {
    next->action = KW_DO_RECORD;
    next->op = *op;
}

/* Records `op` in step PROMOTE, with the node `id` as its candidate. */
static inline void record_candidate(struct kw_failover_next *next, const struct kw_failover_op *op, const char *id) {
    record(next, op);
    next->op.step = KW_FAILOVER_PROMOTE;
    memcpy(next->op.to, id, KW_TOPO_ID_LEN);

    bool replaces_candidate = op->step == KW_FAILOVER_PROMOTE && strcmp(op->to, id) != 0;
    if (!replaces_candidate) return;
    next->op.prior_candidates++;
    next->op.may_elect = false;
}
