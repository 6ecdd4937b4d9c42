/*
 * Slot migration. The leader executes the steps that cluster/migration/plan.h chooses, and records them so that
 * a new leader can resume. A failover takes priority, and the migration continues afterward. An operation starts when
 * its record is written (commands.c). migration.c has the overview.
 *
 * Loop thread only.
 */
#pragma once

#include <uv.h>

#include "cluster/migration/op.h"
#include "cluster/migration/pace.h"
#include "cluster/nodes/control_link.h"
#include "meta/settings/settings.h"

struct kw_failover;
struct kw_map;
struct kw_migration;
struct kw_migration_next;
struct kw_migrator;
struct kw_raft_node;

struct kw_migration_options {
    struct kw_raft_node *raft_node;          /* borrowed, like all other fields */
    struct kw_failover *failover;            /* monitors the nodes; must not be closed earlier */
    const struct kw_control_link_auth *auth; /* for the Redis nodes */
    const struct kw_meta_settings *settings; /* read on each use */
};

struct kw_migrator *kw_migrator_new(uv_loop_t *loop, const struct kw_migration_options *options);
/* Call this after entries were applied or the role changed. `migrator` may be NULL. */
void kw_migrator_update(struct kw_migrator *migrator);

/* Returns why the migration is stalled, or NULL if it is not or this node is a follower. Valid for this iteration. */
const char *kw_migrator_alarm(const struct kw_migrator *migrator);
/* Returns true if the alarm is about a step that a node keeps rejecting, or about an absent former primary. */
bool kw_migrator_is_failing(const struct kw_migrator *migrator);
/* Returns the keys migrated in the open windows. The record counts those of earlier windows. */
unsigned long long kw_migrator_keys(const struct kw_migrator *migrator);
/* Estimates how much of the current windows' large keys is copied, in bytes of memory. It drops if a copy restarts. */
unsigned long long kw_migrator_copied_bytes(const struct kw_migrator *migrator);

enum { KW_MIGRATION_HOLD_SIZE = 2 * KW_TOPO_ADDR_SIZE + 256 };
/* Returns NULL if the transfer may open a window. Otherwise, returns `out` with the reason and the fix. */
const char *kw_migrator_find_hold(char out[KW_MIGRATION_HOLD_SIZE], const struct kw_map *map,
                                  const struct kw_migration_transfer *transfer);

/* Turns `next` into a wait if it would conflict with what another source is doing. */
void kw_migrator_admit(struct kw_migration *mig, struct kw_migration_next *next);

/* Closes the migration. The memory is freed from the loop. */
void kw_migrator_close(struct kw_migrator *migrator);

/* Records a proxy's latency report. See kw_pace_observe(). `migrator` may be NULL, here and below. */
void kw_migrator_report_latency(struct kw_migrator *migrator, const struct kw_pace_report *report);
/* Returns the current speed as a percentage of full speed. */
unsigned kw_migrator_pace(const struct kw_migrator *migrator);
