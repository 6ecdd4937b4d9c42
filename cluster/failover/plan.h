/*
 * The failover planner: a stateless function that maps the committed state and the observed nodes to the next action.
 * Actions are idempotent and may be lost, because the leader plans again until the failover completes. A new leader can
 * therefore resume at any point, and tests can drop any message (tests/unit/cluster/test_failover_plan.c).
 * plan.c describes the steps of a failover.
 *
 * No clock or I/O. Times are in milliseconds on the leader's monotonic clock.
 */
#pragma once

#include "cluster/failover/op.h"
#include "cluster/nodes/node_info.h"

/* A node's failures to write to disk. */
struct kw_failover_saves {
    uint64_t failing_since_ms; /* 0 if it reports no failure now */
    uint64_t last_failed_ms;   /* when it last reported one, even in an earlier process; 0 if never */
    bool block_writes;         /* it rejects writes with MISCONF */
};

/* A node in the committed slot map. */
struct kw_failover_node {
    const char *id;                  /* borrowed */
    int primary_index;               /* its own index for a primary; -1 if unknown */
    long long term;                  /* of a primary; see kw_map_node */
    unsigned slots;                  /* number of slots owned */
    bool importing;                  /* it owns none yet, but may have the only copy of migrated keys */
    enum kw_health health;           /* majority vote of the metadata nodes */
    uint64_t health_ms;              /* time of the last health change */
    bool busy;                       /* it is unresponsive, but its host is not, so it may yet resume */
    bool was_busy;                   /* that was so at some time since `health_ms` */
    const struct kw_node_info *info; /* borrowed; latest INFO; NULL if there is none or the process exited */
    uint64_t info_ms;                /* when that INFO was requested */
    uint64_t queried_ms;             /* send time of the pending INFO request; 0 if none */
    enum kw_sync sync;               /* a replica's place in the in-sync set */
    uint64_t history;                /* of a member; see kw_map_node */
    long long owed_offset;           /* of a member that lags; see kw_map_node */
    uint64_t extended_ms;            /* no leader has extended the lease for such a member after this time */
    long long behind_ms;             /* it lacks the writes of about this long before its primary failed; -1: unknown */
    bool restarted;                  /* a primary whose new process has no lease yet; its health is GONE */
    bool replaced;                   /* see kw_map_node */
    bool kept;                       /* the leader has already decided that this process stays the primary */
    bool volatile_only;              /* when it last reported, it saved nothing to disk */
    bool was_empty;                  /* when it last reported, it had no keys, and its primary has not written since */
    bool restricted;                 /* a replica that must not be promoted, because needed commands are denied */
    bool needs_module;               /* a replica that may be promoted only if it has loaded the module */
    struct kw_replication_position recovered; /* a restarted primary has every write up to here */
    /* Borrowed; the primary to which this one is handing slots over, or NULL. */
    const struct kw_failover_node *handover_target;
    uint64_t aborted_ms; /* when its last failover was canceled; 0 if none */
    struct kw_failover_saves saves;
};

/* This leader's knowledge of the committed failover. Zeroed for a new leader or a new step. */
struct kw_failover_progress {
    uint64_t since_ms;             /* when this leader saw the step committed */
    uint64_t paused_ms;            /* send time of the PAUSE that `from` confirmed; 0 if not paused */
    uint64_t pause_confirmed_ms;   /* when the confirmation arrived; writes are blocked from then on */
    bool resumed;                  /* RESUME was sent */
    uint64_t takeover_ms;          /* when TAKEOVER was last sent to `to`; 0 if never */
    bool has_durable_writes;       /* `to` was then a member that had all of them */
    bool needs_election;           /* `to` has replied that only an election can give it a new epoch */
    uint64_t view_ms;              /* when `to` was queried for the fields below; reset by TAKEOVER and BUMP */
    uint64_t first_view_ms;        /* when `to` first replied */
    bool primary;                  /* `to` reports that role */
    unsigned slots;                /* how many it reports as its own */
    uint64_t epoch, highest_epoch; /* its own epoch, and the highest that it has seen */
    uint64_t bumped_ms;            /* when BUMP was sent to `to` or another node */
    uint64_t fenced_ms;            /* when the proxies stopped sending to `from` (if planned: durable writes); or 0 */
    bool handover_known;           /* `to` has heard that the target has taken the slots */
    bool handover_waived;          /* an operator has forced the failover without waiting for the outcome */
    uint64_t revoke_ms;            /* send time of the last REVOKE that got a reply; 0 if none */
    long long revoke_serial;       /* of that replica's lease; a restart or another primary changes it */
    uint64_t unleased_ms;          /* since when `from` has had no lease, as of that reply; 0 if it may have one */
};

struct kw_failover_input {
    uint64_t now_ms;
    uint64_t ended_ms; /* when the last failover finished; 0 if none */
    uint64_t highest_epoch;
    const struct kw_failover_node *nodes;
    unsigned count;
    unsigned durable;                /* lowest number for "durable" that any proxy uses; 0 if none */
    const struct kw_failover_op *op; /* NULL if no failover is running */
    bool awaits_migration;           /* a planned failover is waiting for a slot migration */
    bool paused;                     /* an operator has paused automatic failover */
    long long max_loss_s;            /* 'failover-max-loss'; negative if there is no limit */
    struct kw_failover_progress progress;
};

enum kw_failover_action {
    KW_DO_NOTHING,        /* wait for a change, or for `wait_ms` */
    KW_DO_ALARM,          /* report `why` `node` cannot be failed over */
    KW_DO_QUERY,          /* request INFO from `node` */
    KW_DO_QUERY_REPLICAS, /* request INFO from all replicas of `node` */
    KW_DO_RECORD,         /* commit `op`, replacing the current record */
    KW_DO_PAUSE,          /* block client writes on `node` */
    KW_DO_RESUME,         /* unblock them; blocked writes are redirected to the new primary */
    KW_DO_REVOKE,         /* stop the replica `node` from renewing its primary's lease */
    KW_DO_TAKEOVER,       /* promote `node` */
    KW_DO_VIEW,           /* query the role, slots and epoch of `node` */
    KW_DO_BUMP,           /* raise the epoch of `node` */
    KW_DO_FINISH,         /* commit the slot map with `node` as primary, and delete the record */
    KW_DO_ACCEPT_ORDER,   /* commit the slot map with `node` as the primary of `term` */
    KW_DO_CANCEL,         /* delete the record because of `why` */
};

struct kw_failover_next {
    enum kw_failover_action action;
    unsigned node; /* index */
    unsigned wait_ms;
    struct kw_failover_op op;
    const char *why; /* static */
    long long term;
    bool is_own_order; /* the running failover has issued it */
    bool is_for_disk;  /* `op` starts a failover because `node` cannot write to disk */
};

void kw_failover_plan(struct kw_failover_next *next, const struct kw_failover_input *input);

/* Returns why no replica could replace the primary at that index now, as a static string, or NULL if one could. */
const char *kw_failover_plan_check_replicas(const struct kw_failover_input *input, unsigned primary);
