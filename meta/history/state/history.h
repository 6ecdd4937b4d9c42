/*
 * What the state machine derives from its writes: the event history, the failover counts and the shard IDs. An event is
 * stored by the log entry that causes it, so it is neither lost nor repeated when the leader changes. Events hold
 * facts, not sentences, because every member must store the same bytes (meta/history/commands.c words them).
 *
 * Not thread-safe. See docs/internals/metadata.md.
 */
#pragma once

#include "base/arg.h"
#include "cluster/failover/op.h"
#include "meta/state/state.h"

enum {
    KW_HISTORY_MAX = 5000,   /* events kept */
    KW_EVENT_TEXT_MAX = 400, /* bytes; longer texts are truncated */
};

/* Keys in the table "cluster", besides KW_SHARD_REGISTRY_KEY. The leader writes them. */
#define KW_FAILOVER_PAUSE_KEY "failover-pause" /* when the pause ends, in Unix milliseconds; 0 for never */
#define KW_META_LEADER_KEY    "leader"         /* "ID TERM" */
#define KW_META_MEMBERS_KEY   "members"        /* "ID=ADDRESS" for each voter, separated by spaces */
#define KW_FAILBACK_KEY       "failback"       /* the reason for the latest failback */

/*
 * Format level 1 has no rules for the following events, but stores any value of KW_FAILBACK_KEY as an event. Do not add
 * more of these: a new event gets a rule at a new level. A value that starts with this text, followed by
 * "SHARD OLD NEW", is therefore stored as KW_EVENT_FAILBACK, and read as KW_EVENT_WRITES_LOST.
 */
#define KW_WRITES_LOST_TEXT "writes-lost "
/* A value with this prefix, followed by "SHARD PRIMARY", is read as KW_EVENT_DISK_FAILED. */
#define KW_DISK_FAILED_TEXT "node-disk-failed "
/* Values with these prefixes, followed by "0 HOST", are read as KW_EVENT_HOST_DOWN and KW_EVENT_HOST_UP. */
#define KW_HOST_DOWN_TEXT "host-down "
#define KW_HOST_UP_TEXT   "host-up "
/* A value with this prefix, followed by a report (cluster/flush_report.h), is read as KW_EVENT_FLUSH. */
#define KW_FLUSH_TEXT "flush "

/* The comments list the fields that each type sets. The values are stored, so add new types at the end. */
enum kw_event_type {
    KW_EVENT_CLUSTER_ATTACHED, /* numbers: shards, nodes */
    KW_EVENT_CLUSTER_DETACHED,
    KW_EVENT_SHARD_ADDED,   /* shard; subject: its primary */
    KW_EVENT_SHARD_REMOVED, /* shard */
    KW_EVENT_NODE_ADDED,    /* shard, if any; subject: the node's address, as for the next five */
    KW_EVENT_NODE_REMOVED,
    KW_EVENT_NODE_FAILED,
    KW_EVENT_NODE_RECOVERED,
    KW_EVENT_NODE_MOVED, /* before: its old address */
    KW_EVENT_REPLICA_ADDED,
    KW_EVENT_FAILOVER_STARTED,   /* shard; subject: the primary; numbers: enum kw_failover_reason, kw_drained_by */
    KW_EVENT_FAILOVER_COMPLETED, /* shard; subject: the new primary; before: the old one; numbers: the outcome */
    KW_EVENT_FAILOVER_ABORTED,   /* as for KW_EVENT_FAILOVER_STARTED */
    KW_EVENT_FAILOVER_PAUSED,    /* numbers: the duration in milliseconds, or 0 */
    KW_EVENT_FAILOVER_RESUMED,   /* numbers: 1 if the pause expired */
    KW_EVENT_MIGRATION_STARTED,  /* numbers: slots, enum kw_migration_reason; before, after: the shards */
    KW_EVENT_MIGRATION_PAUSED,   /* numbers: slots, slots migrated, keys migrated; as for the next three */
    KW_EVENT_MIGRATION_RESUMED,
    KW_EVENT_MIGRATION_CANCELED,
    KW_EVENT_MIGRATION_FINISHED,   /* before: why keys moved individually; after: why slots were skipped */
    KW_EVENT_SETTING_CHANGED,      /* subject: the name; before, after: the values; numbers: whether each exists */
    KW_EVENT_NODE_SETTING_CHANGED, /* the same */
    KW_EVENT_USERS_CHANGED,
    KW_EVENT_FAMILIES_CHANGED,     /* after: the value of KW_FAMILIES_EVENT */
    KW_EVENT_PROXY_ADDED,          /* subject: its address; after: its version */
    KW_EVENT_PROXY_REMOVED,        /* the same */
    KW_EVENT_META_LEADER_CHANGED,  /* after: the value of KW_META_LEADER_KEY */
    KW_EVENT_META_MEMBERS_CHANGED, /* before, after: the values of KW_META_MEMBERS_KEY */
    KW_EVENT_META_UPGRADED,        /* numbers: the format level */
    KW_EVENT_META_RESTORED,        /* numbers: the recovery epoch */
    KW_EVENT_FAILBACK,             /* after: the value of KW_FAILBACK_KEY */
    KW_EVENT_PROXY_RESTARTED,      /* subject: its address; before, after: its versions */
    KW_EVENT_HOST_DRAINED,         /* subject: the host; after: kw_drained_hosts_cause_name() */
    KW_EVENT_HOST_RESUMED,         /* subject: the host */
    KW_EVENT_STORED_TYPES,
    KW_EVENT_WRITES_LOST = KW_EVENT_STORED_TYPES, /* shard, if known; subject: the old primary; after: the new one */
    KW_EVENT_DISK_FAILED,                         /* shard; subject: its primary */
    KW_EVENT_HOST_DOWN,                           /* subject: the host */
    KW_EVENT_HOST_UP,                             /* the same */
    KW_EVENT_FLUSH,                               /* subject: the client's address; after: a valid report */
    KW_EVENT_TYPES,
};

struct kw_event {
    uint64_t position;        /* counts from 1, without gaps; it falls when an older event is folded away */
    uint64_t id;              /* rises with each occurrence, and never changes */
    uint64_t time_ms;         /* of the last occurrence, as Unix time on the leader */
    uint64_t count, first_ms; /* the occurrences that it stands for, and the time of the first */
    enum kw_event_type type;
    unsigned shard; /* 0: none */
    uint64_t numbers[3];
    struct kw_arg subject, before, after; /* borrowed until the next apply */
};

/* Returns the position of the newest event, or 0. */
uint64_t kw_history_last_position(const struct kw_meta_state *state);
/* Returns the position of the oldest retained event whose ID is above `id`, or the one after the last. */
uint64_t kw_history_position_after(const struct kw_meta_state *state, uint64_t id);
/* Returns false if the event was dropped or does not exist yet. */
bool kw_history_get(const struct kw_meta_state *state, uint64_t position, struct kw_event *event);

/* A failover's outcome is its enum kw_failover_reason if Keyway completed it, and otherwise one of these. */
enum { KW_FAILOVER_EXTERNAL = KW_FAILOVER_REASONS, KW_FAILOVER_ABORTED, KW_FAILOVER_OUTCOMES };
uint64_t kw_history_failover_count(const struct kw_meta_state *state, unsigned shard, unsigned outcome);

/* Returns the shard ID of each node in the slot map, or 0, by node index. The caller frees the array. */
unsigned *kw_history_map_shard_ids(const struct kw_meta_state *state);

/*
 * Returns true if an operator has paused automatic failover, even if the pause has expired. Sets `*until_ms` to its end
 * as a Unix time, or to 0 if it has none.
 */
bool kw_history_table_failover_pause(const struct kw_meta_state *state, uint64_t *until_ms);
