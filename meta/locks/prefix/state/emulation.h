/*
 * Lock emulation (docs/develop/locks.md). The commands and scripts that lock libraries use to acquire, renew and
 * release locks run in the replicated state machine, on keys that match `lock-prefix`. Replies match Redis 7.0.
 *
 * Each record carries the leader's time. The state's clock follows it, is monotonic, and pauses while there is no
 * leader, so no lease expires early. It starts at the wall-clock time of the first record, so TIME looks realistic.
 *
 * A script that raises an error keeps its writes, as in Redis. A script that uses an unsupported feature or exceeds its
 * budget is rejected and rolled back.
 *
 * No I/O, and deterministic. The behavior of a command or script must never change within a format level, or members
 * that run different versions would diverge.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"
#include "meta/state/state.h"

enum {
    KW_EMULATION_ARGS_MAX = 1024,        /* arguments per command */
    KW_EMULATION_BYTES_MAX = 128 * 1024, /* total size of a request */
    KW_EMULATION_NAME_MAX = 1024,        /* key name, in bytes */
    KW_EMULATION_VALUE_MAX = 64 * 1024,  /* value or script, in bytes */
    KW_EMULATION_REPLY_MAX = 128 * 1024, /* bytes */
    KW_EMULATION_CACHE_MAX = 65536,      /* cached replies */
    KW_EMULATION_SCRIPTS_MAX = 512,      /* cached scripts; evicted in LRU order */
    KW_EMULATION_DATABASES = 16,
    KW_EMULATION_WORK_MAX = 4000000,   /* work units of one command (emulation_meter.c) */
    KW_EMULATION_BATCH_WORK = 2000000, /* work units after which a log entry starts no more commands */
    KW_EMULATION_USER_MAX = 255,       /* bytes of a user name that identify it for quotas */
    KW_EMULATION_RESERVE_DIVISOR = 8,  /* a command that releases a lock may exceed a quota by this fraction */
};

#define KW_EMULATION_CACHE_BYTES_MAX (UINT64_C(64) << 20) /* of all cached replies */

/* Storage on the lock prefix, either used or allowed. */
struct kw_emulation_usage {
    uint64_t total_bytes, user_bytes;
};

/* ---- requests: the value of an emulation record ---- */

enum kw_emulation_op {
    KW_EMULATION_RUN = 1, /* runs a client command; the result's `version` identifies the cached reply */
    /*
     * undoes the undelivered grant of request `id`, unless another command has since read or changed one of its keys;
     * `version` is the number of keys restored
     */
    KW_EMULATION_ROLLBACK = 2,
    KW_EMULATION_TICK = 3 /* advances the clock and expires keys */
};

struct kw_emulation_request {
    enum kw_emulation_op op;
    uint64_t now_ms; /* the leader's time */
    unsigned db;     /* below KW_EMULATION_DATABASES */
    unsigned char id[KW_REQUEST_ID_SIZE];
    unsigned argc;
    struct kw_arg argv[KW_EMULATION_ARGS_MAX];
    /* RUN: the ACL user to charge (borrowed; empty for none) and the quotas. */
    struct kw_arg user;
    struct kw_emulation_usage quota;
};

/* Appends the encoded request. */
void kw_emulation_request_write(struct kw_str *out, const struct kw_emulation_request *request);
/* Decodes a request, whose arguments then point into `bytes`. Returns false if it is malformed or invalid. */
bool kw_emulation_request_read(struct kw_emulation_request *request, const void *bytes, size_t len);

/*
 * Runs the command without writing. If it would change nothing (such as polling a held lock), appends the reply to
 * `out` and returns true, so it can bypass the log. The caller must ensure that the state is current. Always sets
 * `work` to the work units used.
 */
bool kw_emulation_dry_run(const struct kw_meta_state *state, const struct kw_emulation_request *request,
                          struct kw_str *out, uint64_t *work);

/* Returns the bytes that count against the total quota. */
uint64_t kw_emulation_stored_bytes(const struct kw_meta_state *state);
/* Returns the bytes of the user who stores the most, or 0. `user` is borrowed until the next change. */
uint64_t kw_emulation_store_largest_user(const struct kw_meta_state *state, struct kw_arg *user);

/* ---- cached replies ---- */

struct kw_emulation_reply {
    struct kw_arg reply;    /* RESP2; borrowed until the next change, like `messages` */
    struct kw_arg messages; /* published messages: alternating channel and payload bulk strings */
    unsigned message_count;
    bool revocable;     /* KW_EMULATION_ROLLBACK can undo the grant */
    struct kw_arg undo; /* the undo log for that (emulation_store.c) */
    uint64_t version;   /* of the keys that the command wrote */
};

/* Looks up a cached reply by the `version` of its result. Returns false if it was evicted. */
bool kw_emulation_reply(const struct kw_meta_state *state, uint64_t number, struct kw_emulation_reply *cached);

/* ---- time ---- */

/* Returns the state's clock, or 0 if it has not started. */
uint64_t kw_emulation_clock(const struct kw_meta_state *state);
/* Returns true if any key has an expiry time, in which case the leader must keep advancing the clock. */
bool kw_emulation_needs_time(const struct kw_meta_state *state);

/* ---- key names ---- */

/*
 * Returns true if `name` matches `prefixes`, the space-separated value of `lock-prefix`. An entry with *, ? or [ is a
 * glob pattern for the entire name. Any other entry matches at the start of the name or after any character except a
 * letter, digit or _, because libraries wrap names: `lock:` matches lock:a, mutex:lock:a and latch:{lock:a}, but not
 * block:a.
 */
bool kw_emulation_name_matches(const struct kw_arg *prefixes, const struct kw_arg *name);
#define KW_EMULATION_PREFIX_SETTING "lock-prefix" /* key in the cluster-wide settings table */

/* Returns true if only emulation records may write to the table. */
bool kw_emulation_owns_table(unsigned table);

/* ---- for the state machine ---- */

/* Applies an emulation record. */
void kw_emulation_apply(struct kw_meta_state *state, const struct kw_meta_record *record,
                        struct kw_meta_record_result *result);
/* Returns true if an emulation record must be skipped because the current entry has reached its work limit. */
bool kw_emulation_must_wait(const struct kw_meta_state *state, const struct kw_meta_record *record);
/* Validates the emulation tables of a loaded snapshot, and fills its empty `emulation_usage`. */
bool kw_emulation_state_adopt(struct kw_meta_state *state);
