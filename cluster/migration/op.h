/*
 * The record of a slot migration in the metadata service (table OPERATIONS). Only one migration runs at a time. It
 * consists of transfers, each from one shard to another. A window is the batch of a transfer's slots that is being
 * migrated. Each step is committed before it starts, so a new leader can resume it. KEYWAY OPS shows the text form.
 *
 * Several transfers can have a window at once. The operation's own step and window are those of the first transfer, and
 * most functions work on that one. kw_migration_op_focus() brings another to the front. No I/O.
 */
#pragma once

#include "base/str.h"
#include "cluster/slot_set.h"
#include "cluster/topology/topology.h"

/* Key of the record. */
#define KW_MIGRATION_KEY "move"

enum kw_migration_step {
    KW_MIGRATION_READY,   /* no slot is open; the migration can stop here */
    KW_MIGRATION_STAGING, /* the window's one slot is not open yet, and its large keys are being copied in parts */
    KW_MIGRATION_OPEN,    /* the window's keys are being moved; must run to completion */
    KW_MIGRATION_CLAIM,   /* the target has all of the window's keys, and takes ownership */
    KW_MIGRATION_ATOMIC,  /* only in records of Keyway 0.2, which alone can finish such a window */
    KW_MIGRATION_ENDED,   /* the result, kept until the next migration */
    KW_MIGRATION_STEPS,
};

enum {
    KW_MIGRATION_WHY_SIZE = 256,
    KW_MIGRATION_BACKUP_KEY_SIZE = 40,
    KW_MIGRATION_BYTES_PER_MS = 25 * 1024, /* the speed of MIGRATE, with compression and two writes */
    KW_MIGRATION_SOURCES_MAX = 8,          /* transfers that may have a window at once */
};

struct kw_migration_transfer {
    char from[KW_TOPO_ID_LEN + 1], to[KW_TOPO_ID_LEN + 1]; /* one node of each shard, usually the primary */
    struct kw_slot_set slots;                              /* still to be migrated */
    enum kw_migration_step step; /* this and the next two as in the operation; zero in the first transfer */
    struct kw_slot_set window;
    unsigned long long large_bytes;
};

struct kw_migration_op {
    enum kw_migration_step step;
    unsigned auto_reason, fallback; /* only in records of Keyway 0.2, from which the history is built; otherwise 0 */
    bool cancelled;                 /* stop after the current window */
    bool paused;                    /* start no new window until resumed */
    unsigned total, moved, skipped; /* slots: total, migrated and skipped */
    unsigned long long keys;        /* keys moved */
    struct kw_slot_set window;
    unsigned long long large_bytes; /* the window may send keys up to this size, which block the nodes; 0: none */
    uint32_t id;                    /* kw_migration_op_id() from before the transfers were reordered; or 0 */
    struct kw_migration_transfer *transfers; /* owned */
    unsigned transfer_count;
    char why[KW_MIGRATION_WHY_SIZE]; /* why the last slot was skipped or the migration stopped; or "" */
};

static inline bool kw_migration_op_has_window(const struct kw_migration_op *op) {
    return op->step != KW_MIGRATION_READY && op->step != KW_MIGRATION_ENDED;
}

/* Returns the step of the transfer with this index. */
static inline enum kw_migration_step kw_migration_op_step(const struct kw_migration_op *op, unsigned index) {
    return index == 0 ? op->step : op->transfers[index].step;
}

/*
 * Returns how long the key size `large_bytes` may block a node, in milliseconds. A node needs about a sixth of the part
 * that depends on the size. The rest is for busy hosts.
 */
static inline unsigned kw_migration_block_ms(unsigned long long large_bytes) {
    enum { BASE_MS = 5000, BYTES_PER_MS = 4096, LIMIT_MS = 3600 * 1000 };
    unsigned long long ms = large_bytes ? BASE_MS + large_bytes / BYTES_PER_MS : 0;
    return ms < LIMIT_MS ? (unsigned)ms : LIMIT_MS;
}

/* Returns an ID that is stable during a migration, and never 0. The operation must have a transfer. */
uint32_t kw_migration_op_id(const struct kw_migration_op *op);
/* Moves a transfer to the front, so that the operation has its step and window. */
void kw_migration_op_focus(struct kw_migration_op *op, unsigned index);
/* Focuses a transfer that has a window, if there is one. A record is READY only if no slot at all is open. */
void kw_migration_op_normalize(struct kw_migration_op *op);

void kw_migration_op_deinit(struct kw_migration_op *op);
void kw_migration_op_copy(struct kw_migration_op *to, const struct kw_migration_op *from);

/* Formats the name of a window's backup key (meta/migration/batch.c). */
void kw_migration_op_backup_key(char out[KW_MIGRATION_BACKUP_KEY_SIZE], unsigned first_slot);

void kw_migration_op_print(struct kw_str *out, const struct kw_migration_op *op);
/* Returns false, leaving `op` empty, if the text is not a migration that this version can resume. */
bool kw_migration_op_parse(struct kw_migration_op *op, const char *text, size_t len);

/*
 * Changes the step, and asserts that the transition is allowed and that the invariants hold. Every change of step goes
 * through here. Set the window before entering OPEN. READY and ENDED clear it.
 */
void kw_migration_op_transition(struct kw_migration_op *op, enum kw_migration_step step);

/* Appends an empty transfer. The pointer is valid until the next call. */
struct kw_migration_transfer *kw_migration_op_add(struct kw_migration_op *op, const char *from, const char *to);
/* Skips these slots of the first transfer. `why` is truncated if needed. */
void kw_migration_op_skip(struct kw_migration_op *op, const struct kw_slot_set *slots, const char *why);
/* Records that the window was migrated, and enters READY. */
void kw_migration_op_finish_window(struct kw_migration_op *op);
/* Enters ENDED. `why` is NULL for normal completion. */
void kw_migration_op_finish(struct kw_migration_op *op, const char *why);
