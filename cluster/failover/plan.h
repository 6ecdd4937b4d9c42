/*
 * What to do next about the shards' primaries. One function looks at what was committed and at what is known of the
 * nodes, and names one step. Each step may be done twice, or be lost: whoever leads looks again and is told what is
 * still missing. So a new leader goes on from any point, and tests can lose every message
 * (tests/unit/cluster/test_failover_plan.c).
 *
 * Pure: no clock, no socket. Times are monotonic milliseconds of the leader.
 */
#ifndef KW_CLUSTER_FAILOVER_PLAN_H
#define KW_CLUSTER_FAILOVER_PLAN_H

#include <stdbool.h>
#include <stdint.h>

#include "cluster/failover/operation.h"
#include "cluster/topology/node_info.h"

/* A node of the committed map. */
struct kw_failover_node {
    const char *id;        /* borrowed */
    int primary_index;     /* its own for a primary; -1: not known */
    unsigned slots;        /* that it owns */
    enum kw_health health; /* by the majority of the metadata nodes */
    uint64_t health_ms;    /* since when */
    uint64_t relieved_ms;  /* when it took the place of a silent primary, as far as this leader knows; 0: never */
    const struct kw_node_info *info; /* borrowed; what this process said last; NULL: nothing, or it has ended */
    uint64_t info_ms;                /* when it was asked for that */
    uint64_t asked_ms;               /* since when a question for INFO is under way; 0: none is */
    const char *history; /* borrowed; a primary's replication ID, from before the restart if any; NULL: not known */
    bool restarted;      /* a primary whose new process may lack writes that its replicas have */
    bool restricted;     /* a replica that must not be promoted, because needed commands are denied */
    bool needs_module;   /* a replica that may be promoted only if it has loaded the module */
};

enum {
    /*
     * `from` holds writes for so long after a PAUSE, unless it is told to go on. Should it freeze meanwhile, that is
     * noticed, and the proxies have left it, before it could answer them.
     */
    KW_FAILOVER_HOLD_MS = 7000,
    /* A TAKEOVER that reaches its node later than this has no effect. */
    KW_FAILOVER_EXPIRE_MS = 300,
};

/* How far the committed failover has come, as far as this leader knows. All 0 for a new leader, or a new step. */
struct kw_failover_progress {
    uint64_t since_ms;      /* when this leader saw the step committed */
    uint64_t paused_ms;     /* when the PAUSE was sent that `from` has confirmed; 0: it holds nothing */
    uint64_t held_ms;       /* when the confirmation came: from then on it did hold the writes */
    bool resumed;           /* it was told to go on */
    uint64_t tried_ms;      /* when TAKEOVER was sent to `to` last; 0: never */
    uint64_t view_ms;       /* when `to` was asked for what follows; 0: not since the last TAKEOVER or BUMP */
    uint64_t first_view_ms; /* when `to` first answered */
    bool primary;
    unsigned slots;
    uint64_t epoch, highest_epoch; /* its own, and the highest that it knows of */
    uint64_t bumped_ms;            /* when `to`, or another, was told to take a higher epoch */
    uint64_t fenced_ms; /* since when no proxy sends to `from` (planned: durable writes) any more; 0: some may */
};

struct kw_failover_world {
    uint64_t now_ms;
    uint64_t ended_ms; /* when the last failover ended; 0: none */
    uint64_t highest_epoch;
    const struct kw_failover_node *nodes;
    unsigned count;
    unsigned durable;                /* the weakest level of "durable" that any proxy has promised; 0: none */
    const struct kw_failover_op *op; /* NULL: none runs */
    bool move_first;                 /* it is planned, and waits for slots that are changing their owner */
    struct kw_failover_progress progress;
};

enum kw_failover_action {
    KW_DO_NOTHING,  /* until something changes, or `wait_ms` have passed */
    KW_DO_ALARM,    /* tell people `why` nothing can be done about `node` */
    KW_DO_ASK,      /* ask `node` for INFO */
    KW_DO_ASK_ALL,  /* ask all replicas of `node` */
    KW_DO_RECORD,   /* commit `op`, in place of the present one */
    KW_DO_PAUSE,    /* have `node` hold its clients' writes */
    KW_DO_RESUME,   /* have it go on: writes that were held are redirected to the new primary */
    KW_DO_TAKEOVER, /* promote `node` */
    KW_DO_VIEW,     /* ask `node` for its role, slots and epoch */
    KW_DO_BUMP,     /* have `node` take a higher epoch */
    KW_DO_FINISH,   /* commit the map in which `node` is the primary, and forget the operation */
    KW_DO_CANCEL,   /* forget the operation, because of `why` */
};

struct kw_failover_next {
    enum kw_failover_action action;
    unsigned node; /* index */
    unsigned wait_ms;
    struct kw_failover_op op;
    const char *why; /* static */
};

void kw_failover_plan(struct kw_failover_next *next, const struct kw_failover_world *world);

#endif
