/*
 * The messages of a queued batch, which runs commands on several shards as if they were one atomic step.
 * docs/internals/batches.md has the design. Numbers are little-endian. No I/O or allocation.
 *
 *   KW.PREPARE piece...          queues one shard's part; the pieces, joined, are its record
 *   KW.PREPARE_RO piece...       the same for KW_BATCH_READ_ONLY, also on a node that rejects writes
 *   KW.PART step                 any later step
 *   KW.PART_RO step              AWAIT, LIST, and the steps of a read-only part; a pause does not postpone it
 *   KW.AGE scopes                returns four bytes for each scope: for how many microseconds it has been unchanged
 *
 * The first four return a bulk string: one byte with the status, followed by that status's payload. The large
 * reply of a read-only part is an array of bulk strings instead, which are the pieces of that one.
 */
#pragma once

#include "base/seal_wire.h"

/* The older of two batches goes first. No two have the same ID. */
struct kw_batch_id {
    uint64_t timestamp_us; /* about the wall clock */
    uint64_t origin;       /* random; names the coordinator */
};

static inline bool kw_batch_wire_is_older(struct kw_batch_id id, struct kw_batch_id other) {
    return id.timestamp_us != other.timestamp_us ? id.timestamp_us < other.timestamp_us : id.origin < other.origin;
}

static inline void kw_batch_wire_put32(char *bytes, uint32_t value) {
    value = htole32(value);
    memcpy(bytes, &value, sizeof(value));
}

static inline uint32_t kw_batch_wire_get32(const char *bytes) {
    return kw_seal_wire_scope_at(bytes, 0);
}

enum {
    KW_BATCH_STALL_MS = 250,          /* a part that has had its turn for this long refuses those that conflict */
    KW_BATCH_AWAIT_MS = 200,          /* how long AWAIT blocks */
    KW_BATCH_GRACE_MS = 250,          /* after its patience and this, LIST has a part, and a read-only one is dropped */
    KW_BATCH_OLD_MARKER_MS = 2000,    /* after this, LIST has a marker that does not expire */
    KW_BATCH_DECISION_MS = 20 * 1000, /* a coordinator trusts a missing record for this long after its prepare */
    KW_BATCH_LATE_MS = 25 * 1000,     /* a node refuses a prepare with KW_BATCH_AT_ONCE whose ID is this old */
    KW_BATCH_TOMBSTONE_MS = 30 * 1000, /* the lifetime of a tombstone, and of a marker after EXPIRE */
};

/* ---- A record: these fields of eight bytes, then four bytes for each participant's slot, and then the entries */

enum {
    KW_RECORD_FORMAT, /* KW_BATCH_FORMAT */
    KW_RECORD_TIMESTAMP,
    KW_RECORD_ORIGIN,
    KW_RECORD_FLAGS,        /* enum kw_batch_flag */
    KW_RECORD_REPLICAS,     /* how many must confirm each step, in addition to the in-sync set */
    KW_RECORD_PATIENCE_MS,  /* how long its coordinator waits for the turns */
    KW_RECORD_SINCE_MS,     /* on the wall clock; it ignores the reservations of younger requests */
    KW_RECORD_RESERVE_MS,   /* if it is refused, it reserves the slots of the refused entries for this long */
    KW_RECORD_SLOT,         /* this part's; one of its keys is there, and so are its record and its marker */
    KW_RECORD_PARTICIPANTS, /* including this one */
    KW_RECORD_FIELDS,
};

enum { KW_BATCH_FORMAT = 1 };

enum kw_batch_flag {
    /* The part has no record and no marker, and a node may forget it at any time. */
    KW_BATCH_READ_ONLY = 1 << 0,
    /* It is the only part, and has no script. If it has its turn, the prepare applies it, as attempt 1. */
    KW_BATCH_AT_ONCE = 1 << 1,
};

/* An entry is one byte with these flags, followed by a command in RESP. */
enum kw_batch_entry_flag {
    KW_ENTRY_RESP3 = 1 << 0,
    KW_ENTRY_JOINED = 1 << 1, /* it is atomic with the entry before it, so no blocked client is served in between */
    /*
     * It loads code for later entries: SCRIPT LOAD, or FUNCTION LOAD and FCALL_RO for the function runner. It has no
     * reply, and does not count in their positions.
     */
    KW_ENTRY_SOURCE = 1 << 2,
    KW_ENTRY_NEW_TIME = 1 << 3,  /* it starts a stage, because TIME must have advanced since the entries before it */
    KW_ENTRY_WHOLE_TAG = 1 << 4, /* its script may use any key with the hash tag of one of its own */
};

/* ---- A step, of eight bytes for each field */

enum { KW_STEP_VERB, KW_STEP_SLOT, KW_STEP_TIMESTAMP, KW_STEP_ORIGIN, KW_STEP_ATTEMPT, KW_STEP_FIELDS };

/* Each can also return UNAVAILABLE. A step that finds a marker returns APPLIED, unless its comment says otherwise. */
enum kw_batch_verb {
    KW_BATCH_PREPARE, /* not a step, but KW.PREPARE: TURN, QUEUED, APPLIED, OVERTAKEN or REFUSED */
    KW_BATCH_AWAIT,   /* blocks until the part has its turn: TURN, ABORTED, or REFUSED with KW_REFUSAL_STALLED */
    KW_BATCH_APPLY,   /* runs a part that has its turn, and leaves a marker: APPLIED, AGAIN, QUEUED or ABORTED */
    KW_BATCH_ABORT,   /* deletes the record, or leaves a tombstone: ABORTED, or TAKEN if a recovery has the part */
    KW_BATCH_RESOLVE, /* takes over a part that has its turn, and aborts any other: TAKEN or ABORTED */
    KW_BATCH_PURGE,   /* deletes the record, even if it is taken over, and lets a marker expire: DONE */
    KW_BATCH_FORGET,  /* deletes the marker: DONE */
    KW_BATCH_EXPIRE,  /* gives the marker a tombstone's lifetime: DONE */
    KW_BATCH_LIST, /* ignores the other fields: DONE, with the start of each old record or marker, up to its entries */
    KW_BATCH_VERBS,
};

/* The attempt of a recovery's APPLY. A coordinator counts its own from 1. */
enum { KW_BATCH_RECOVERY_ATTEMPT = 0 };

/* ---- Replies */

enum kw_batch_status {
    KW_BATCH_TURN = 'T',   /* no older part conflicts with it, and none ever will */
    KW_BATCH_QUEUED = 'Q', /* it is stored, and waits for its turn */
    /*
     * The payload is the attempt that has applied it, in eight bytes. After APPLY or a prepare, each entry's reply
     * follows, after its length in four bytes. The length 0 means that the reply is lost. A marker keeps the replies
     * only if they are small, or a recovery has applied the part. Otherwise, a repeated step returns none.
     */
    KW_BATCH_APPLIED = 'A',
    KW_BATCH_OVERTAKEN = 'O', /* nothing is stored; a new ID needs a later timestamp than these eight bytes */
    /*
     * After a prepare, nothing is stored. The payload is a byte with the kw_batch_refusal of the first cause. Then come
     * the positions of the entries that cannot run now, from 0, in four bytes each. None means all.
     */
    KW_BATCH_REFUSED = 'R',
    KW_BATCH_ABORTED = 'X',     /* the node has neither the part nor its marker */
    KW_BATCH_TAKEN = 'K',       /* a recovery has taken it over, so only PURGE can delete it */
    KW_BATCH_AGAIN = 'G',       /* the node has recorded that it tries the scripts; repeat it once that is confirmed */
    KW_BATCH_UNAVAILABLE = 'U', /* it has done nothing, because it cannot serve the slot or write now */
    KW_BATCH_DONE = 'D',
};

enum kw_batch_refusal {
    KW_REFUSAL_LOCKED = 'l',      /* a transaction, a reservation, a flush or a pause is in the way */
    KW_REFUSAL_STALLED = 's',     /* another part is, for longer than usual */
    KW_REFUSAL_MOVING = 'm',      /* the node does not have the entire slot */
    KW_REFUSAL_FAMILIES = 'f',    /* the key's name is outdated, or its family is changing */
    KW_REFUSAL_MEMORY = 'o',      /* the command is not allowed above maxmemory */
    KW_REFUSAL_AWAITED = 'a',     /* it could remove an element for which a client waits in a proxy */
    KW_REFUSAL_UNSUPPORTED = 'u', /* the node cannot tell or lock its keys, or has no such command */
};
