/*
 * Slots on their way to other shards, as it is recorded in the metadata service (table OPERATIONS): one such operation
 * at a time. It has legs, each from one shard to another. Some slots of the first leg are moved together: the window.
 * Each step is committed before its work begins, so whoever leads next goes on there. People read the text in KEYWAY
 * OPS. Pure.
 */
#ifndef KW_CLUSTER_MIGRATION_OPERATION_H
#define KW_CLUSTER_MIGRATION_OPERATION_H

#include <stdbool.h>
#include <stddef.h>

#include "base/str.h"
#include "cluster/migration/slot_set.h"
#include "cluster/topology/topology.h"

/* The key of its record. */
#define KW_MOVE_KEY "move"

enum kw_move_step {
    KW_MOVE_READY,  /* no slot is open: it may end here */
    KW_MOVE_OPEN,   /* the window's keys are on their way: it must go on */
    KW_MOVE_CLAIM,  /* the target has all keys of the window, and becomes its owner */
    KW_MOVE_ATOMIC, /* in place of these two: the nodes move the window themselves, and all at once */
    KW_MOVE_ENDED,  /* what came of it: kept until the next one */
    KW_MOVE_STEPS,
};

enum { KW_MOVE_WHY_SIZE = 256 };

struct kw_move_leg {
    char from[KW_TOPO_ID_LEN + 1], to[KW_TOPO_ID_LEN + 1]; /* nodes of the two shards; as a rule their primaries */
    struct kw_slot_set slots;                              /* that are still to be moved */
};

struct kw_move_op {
    enum kw_move_step step;
    bool cancelled;              /* somebody wants no more: it ends when the window is done */
    bool paused;                 /* no further slots, until somebody wants them to go on */
    bool large;                  /* keys of any size are moved, however long that blocks a node */
    unsigned total, moved, left; /* slots: in all, done, and given up */
    unsigned long long keys;     /* that were moved */
    struct kw_slot_set window;
    struct kw_move_leg *legs; /* own */
    unsigned leg_count;
    char why[KW_MOVE_WHY_SIZE]; /* the last slot was given up, or the whole ended; "": nothing to tell */
};

static inline bool kw_move_op_has_window(const struct kw_move_op *op) {
    return op->step != KW_MOVE_READY && op->step != KW_MOVE_ENDED;
}

void kw_move_op_deinit(struct kw_move_op *op);
void kw_move_op_copy(struct kw_move_op *to, const struct kw_move_op *from);

void kw_move_op_print(struct kw_str *out, const struct kw_move_op *op);
/* False when the text is no operation that this version can go on with; `op` is empty then. */
bool kw_move_op_parse(struct kw_move_op *op, const char *text, size_t len);

/*
 * Changes the step, and asserts that the transition is allowed and that the invariants hold. Every change of step goes
 * through here. Set the window before entering OPEN or ATOMIC. READY and ENDED clear it.
 */
void kw_move_op_transition(struct kw_move_op *op, enum kw_move_step step);

/* A further leg, without slots. Borrowed until the next one. */
struct kw_move_leg *kw_move_op_add(struct kw_move_op *op, const char *from, const char *to);
/* Slots of the first leg stay where they are. `why` is cut where it is long. */
void kw_move_op_refuse(struct kw_move_op *op, const struct kw_slot_set *slots, const char *why);
/* The window has moved, with so many keys: READY. */
void kw_move_op_done(struct kw_move_op *op, unsigned long long keys);
/* ENDED. `why` NULL: as planned. */
void kw_move_op_end(struct kw_move_op *op, const char *why);

#endif
