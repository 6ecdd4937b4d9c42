/*
 * Slots on their way to other shards. The leader does what cluster/migration/plan.h says is next, and records the
 * steps, so that the next leader goes on where it stopped. A failover comes first; the move goes on after it. An
 * operation begins when its record is written (raft/commands/migration.c).
 *
 * Thread of the loop.
 */
#ifndef KW_RAFT_MIGRATION_MIGRATION_H
#define KW_RAFT_MIGRATION_MIGRATION_H

#include <uv.h>

#include "cluster/migration/pace.h"
#include "cluster/migration/slot_set.h"
#include "cluster/topology/control_link.h"

struct kw_failover;
struct kw_moves;
struct kw_raft_node;

struct kw_moves_options {
    struct kw_raft_node *raft_node;          /* borrowed, as all others */
    struct kw_failover *failover;            /* it watches the nodes; closed after the moves, or in the same turn */
    const struct kw_control_link_auth *auth; /* towards the Redis nodes */
    const long long *together_s;             /* the setting move-together-for; read each time */
    const struct kw_pace_limits *limits;     /* read each time */
};

struct kw_moves *kw_moves_new(uv_loop_t *loop, const struct kw_moves_options *options);
/* To be called after entries were applied or the role changed. `moves` may be NULL. */
void kw_moves_update(struct kw_moves *moves);

/* What the operation waits for, for people; NULL: it goes on, or this node does not lead. Borrowed until the next turn.
 */
const char *kw_moves_alarm(const struct kw_moves *moves);
/* Returns true if the alarm is about a step that a node keeps rejecting. */
bool kw_moves_is_failing(const struct kw_moves *moves);
/* Keys of the window under way that have moved; the record has those before it. */
unsigned long long kw_moves_keys(const struct kw_moves *moves);

/* Nothing but `closed` runs afterwards: from the loop, when all memory is freed. */
void kw_moves_close(struct kw_moves *moves, void (*closed)(void *ctx), void *ctx);

/* A proxy says that these slots keep meeting: see affinity.h. `moves` may be NULL, here and below. */
void kw_moves_hear_meeting(struct kw_moves *moves, unsigned slot, unsigned anchor);
/* A proxy reports its latency: see kw_pace_observe. */
void kw_moves_hear_latency(struct kw_moves *moves, const struct kw_pace_report *report);
/* Percent of the full pace. */
unsigned kw_moves_pace(const struct kw_moves *moves);
/* Adds the slots that are kept together to `slots`. */
void kw_moves_kept_together(const struct kw_moves *moves, struct kw_slot_set *slots);

#endif
