/*
 * The slot migration planner: a stateless function that maps the committed state and the window's progress to the next
 * action. Actions are idempotent and may be lost, because a new leader restarts the window and repeats what is missing.
 * tests/unit/cluster/test_migration_plan.c drops every message and crashes every participant.
 *
 * No clock or I/O. Times are in milliseconds on the leader's monotonic clock.
 */
#pragma once

#include "cluster/migration/op.h"

#define KW_MIGRATION_REPLICA_REASON "the source or target shard has no replica with the latest keys yet"

#define KW_MIGRATION_ATOMIC_REASON                                                                                     \
    "Keyway 0.2 has started an atomic migration, which this version cannot finish. Its two shards get no automatic "   \
    "failover. Run the metadata nodes with Keyway 0.2 until `keyway-cli ops` shows no migration"

/* How far the batch in flight has come. Its keys are locked on the source until it is NONE again. */
enum kw_migration_batch {
    KW_BATCH_NONE,
    KW_BATCH_LOCKED,    /* the source has the keys */
    KW_BATCH_INSTALLED, /* so does the target, which has renamed its copies */
    KW_BATCH_SENT,      /* the target has the keys, or an interrupted batch was repaired; the source has a backup */
    KW_BATCH_FORGOTTEN, /* the source has dropped the backup */
};

/* How far the copy of a slot's large keys has come. While it is not NONE, LOCK and SEND apply to those keys. */
enum kw_migration_copy {
    KW_COPY_NONE,
    KW_COPY_RUNNING,
    KW_COPY_READY, /* the target has acknowledged everything that the source has read */
};

/* This leader's knowledge of the committed step. Zeroed for a new leader and after an uncertain result. */
struct kw_migration_progress {
    uint64_t quiet_ms;                /* earlier commands may take effect until then; 0 if none */
    bool ready;                       /* READY: the target is serving clients */
    bool measured;                    /* the next window is chosen */
    bool begun;                       /* OPEN, and below: the keys that the target may have lost are known */
    bool marked;                      /* the source redirects clients to the target for missing keys */
    bool opened;                      /* the target is importing the window, and lost keys are restored */
    bool unconfirmed;                 /* the replicas may lack the last step */
    bool empty;                       /* the source has no keys left */
    bool cleared;                     /* the source has no backup copies left */
    bool claimed;                     /* CLAIM, and below: the target reports that it owns the window */
    bool notified;                    /* the source has assigned the window to the target */
    bool settled;                     /* no node has a higher epoch */
    bool staged, unstaged, discarded; /* STAGING: the actions of those names have run */
    bool discarding;                  /* DISCARD has begun. It must finish, even if it has already made room. */
    bool has_small_copies;            /* OPEN: batches rename the copies of small keys. This precedes `copy`. */
    enum kw_migration_batch batch;
    enum kw_migration_copy copy;
    /* OPEN: the key size to record before the next key may be sent; 0 if none */
    unsigned long long large_bytes;
};

struct kw_migration_input {
    uint64_t now_ms;
    const struct kw_migration_op *op; /* NULL if no migration is running */
    bool nodes_known;                 /* the slot map has both shards of the first transfer */
    bool source_up, target_up;        /* health of their primaries */
    bool target_full;                 /* the target is low on memory */
    bool families_pending;            /* keys of a family are moving, or the target lacks the current families */
    bool lacks_module;                /* one of the two primaries does, so a failure could lose or duplicate keys */
    bool formats_differ;              /* some transfer's target cannot read its source's DUMP format */
    const char *hold;                 /* borrowed; why either shard must keep its slots as they are, or NULL */
    bool risks_claim;                 /* a former primary could still claim the slots that it had (failover/ban.h) */
    bool owned;                       /* the slot map already assigns the window to the target */
    bool failover, target_failover;   /* a failover is running; it is for the target shard */
    unsigned pause_ms;                /* remaining throttle pause for the source (pace.h) */
    struct kw_migration_progress progress;
};

enum kw_migration_action {
    KW_MIGRATION_WAIT,    /* wait for a change, or for `wait_ms` */
    KW_MIGRATION_MEASURE, /* measure the number and size of the keys in the next slots */
    KW_MIGRATION_BEGIN,   /* query the source for keys that the target has not confirmed */
    KW_MIGRATION_MARK,    /* set the window to migrating on the source */
    KW_MIGRATION_ACCEPT,  /* set the window to importing on the target, and repair an interrupted batch */
    KW_MIGRATION_LOCK,    /* choose a batch of keys, and lock them on the source */
    KW_MIGRATION_INSTALL, /* rename the target's copies of the batch, if it has small copies */
    KW_MIGRATION_SEND,    /* move the batch */
    KW_MIGRATION_FORGET,  /* drop the source's backup of the batch */
    KW_MIGRATION_UNLOCK,  /* let clients use the batch's keys again */
    KW_MIGRATION_CONFIRM, /* wait until the replicas that could be promoted have the last step */
    KW_MIGRATION_CLEAR,   /* verify that the source is empty, and delete its backup */
    KW_MIGRATION_STAGE,   /* let the target store hidden copies in the window's slot */
    KW_MIGRATION_COPY,    /* copy the next part of the large keys, and their changes */
    KW_MIGRATION_UNSTAGE, /* close the slot on the target again, and keep the copies */
    KW_MIGRATION_DISCARD, /* close it, and delete them */
    KW_MIGRATION_TAKE,    /* assign the window to the target */
    KW_MIGRATION_NOTIFY,  /* tell the source the new owner; the other nodes learn it by gossip */
    KW_MIGRATION_SETTLE,  /* give the target the highest epoch */
    KW_MIGRATION_RECORD,  /* commit the next step: READY to OPEN to CLAIM to READY with the new map */
    KW_MIGRATION_FINISH,  /* commit the end of the migration; `why` is NULL on success */
};

struct kw_migration_next {
    enum kw_migration_action action;
    unsigned wait_ms;
    const char *why; /* static, or `hold`; reason shown for WAIT or a repeated CONFIRM; may be NULL */
};

void kw_migration_plan(struct kw_migration_next *next, const struct kw_migration_input *input);

/* Records that an action from BEGIN to CONFIRM has achieved its goal. The caller sets the fields that depend on
 * replies. */
void kw_migration_plan_advance(struct kw_migration_progress *progress, enum kw_migration_action action);

/* Records the outcome of COPY, or of LOCK or SEND for large keys. NONE means that the source has none of them left. */
void kw_migration_plan_advance_copy(struct kw_migration_progress *progress, enum kw_migration_action action,
                                    enum kw_migration_copy outcome);

/* Returns true if CONFIRM must wait for the target's replicas too. It always waits for those of the source. */
bool kw_migration_plan_confirms_target(const struct kw_migration_progress *progress);
