/*
 * What to do next about slots on their way to another shard. One function looks at what was committed and at how far
 * the window has come, and names one step. Each step may be done twice, or be lost: whoever leads begins the window
 * anew and is told what is missing (tests/unit/cluster/test_migration_plan.c loses every message and lets every actor
 * die).
 *
 * Pure: no clock, no socket. Times are monotonic milliseconds of the leader.
 */
#ifndef KW_CLUSTER_MIGRATION_PLAN_H
#define KW_CLUSTER_MIGRATION_PLAN_H

#include "cluster/migration/operation.h"

enum {
    /* What reaches a node later than this has no effect. So after this time nothing is under way any more. */
    KW_MOVE_EXPIRE_MS = 300,
};

/* How far the committed step has come, as far as this leader knows. All false for a new leader, and after a doubt. */
struct kw_move_progress {
    uint64_t quiet_ms; /* until then something may still take effect that was sent before; 0: nothing */
    bool ready;        /* READY: the target serves clients */
    bool measured;     /* ... and the next window is chosen */
    bool begun;        /* OPEN, from here on: what the target may have lost is known */
    bool opened;       /* the target takes the window's keys, and has again what it had lost */
    bool marked;       /* the source sends clients there for keys that it lacks */
    bool unconfirmed;  /* keys were moved that no replica of the target is known to have */
    bool empty;        /* the source has none left */
    bool cleared;      /* nor copies for the worst case */
    bool unable;       /* ATOMIC: the nodes have failed again and again; the window is where it was */
    bool claimed;      /* CLAIM, from here on: the target says that it owns the window */
    bool told;         /* the source knows it, and the other primaries */
    bool settled;      /* no node has a higher epoch */
};

struct kw_move_world {
    uint64_t now_ms;
    const struct kw_move_op *op; /* NULL: none */
    bool nodes_known;            /* the map has both shards of the first leg */
    bool source_up, target_up;   /* their primaries */
    bool target_full;            /* it has hardly any memory left */
    bool target_lacks_module;    /* it would ignore the locks of cross-slot writes */
    bool formats_differ;         /* the target of some leg cannot read its source's DUMP format */
    bool owned;                  /* by the map the target has the window already: somebody else did it */
    bool failover, of_target;    /* one runs; it is the target's */
    unsigned break_ms;           /* for so long the source is left to its clients (pace.h) */
    struct kw_move_progress progress;
};

enum kw_move_action {
    KW_MOVE_WAIT,    /* until something changes, or `wait_ms` have passed */
    KW_MOVE_MEASURE, /* how many keys the next slots have, and how large they are */
    KW_MOVE_BEGIN,   /* ask the source what the target has not confirmed */
    KW_MOVE_ACCEPT,  /* the target imports the window; give it back what it has lost */
    KW_MOVE_MARK,    /* the source migrates it */
    KW_MOVE_SEND,    /* some of its keys */
    KW_MOVE_CONFIRM, /* wait until a replica of the target has them */
    KW_MOVE_CLEAR,   /* see that the source has none left, and drop its copies */
    KW_MOVE_SURVEY,  /* ask how far an atomic migration is, and begin it where there is none */
    KW_MOVE_TAKE,    /* the target owns the window */
    KW_MOVE_TELL,    /* tell the others */
    KW_MOVE_SETTLE,  /* the target's epoch must be the highest */
    KW_MOVE_RECORD,  /* commit the next step: READY becomes OPEN, OPEN CLAIM, and CLAIM READY with the new map */
    KW_MOVE_FINISH,  /* commit the end, because of `why` (NULL: all is done) */
};

struct kw_move_next {
    enum kw_move_action action;
    unsigned wait_ms;
    const char *why; /* static; what it waits for, for people: of WAIT, and of CONFIRM, if it has to be done again;
                        NULL: for nothing that concerns them */
};

void kw_move_plan(struct kw_move_next *next, const struct kw_move_world *world);

#endif
