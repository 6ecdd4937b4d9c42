/*
 * Copies the keys of a running Redis server by value, and follows its replication stream to learn which ones change.
 *
 * After an interruption, the stream resumes at the same offset. Its commands are not replayed. Instead, each changed
 * key is copied again with DUMP and RESTORE, including its TTL, so copying is idempotent and safe after any crash. Both
 * sides are equal once no changed keys remain. If the cluster cannot read the source's DUMP format, keys are rebuilt
 * with ordinary commands (rebuild.h). Main thread.
 */
#ifndef KW_CLI_IMPORT_IMPORT_H
#define KW_CLI_IMPORT_IMPORT_H

#include <hiredis/hiredis.h>
#include <limits.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/table.h"
#include "cli/lib/credentials.h"

enum { KW_IMPORT_PAGE = 500, KW_IMPORT_REPLID = 40, KW_IMPORT_UNKNOWN = -1, KW_IMPORT_SHOWN = 200 };
enum { KW_IMPORT_BATCH_BYTES = 4 * 1024 * 1024 };       /* maximum size of one batch of keys */
enum { KW_IMPORT_REASON = 200 };                        /* size of a buffer for the reason why a key was rejected */
enum { KW_IMPORT_NO_TTL = -1, KW_IMPORT_MISSING = -2 }; /* replies to PEXPIRETIME and HPEXPIRETIME */

/* A key to copy or compare. */
struct kw_import_key {
    struct kw_table_node node; /* in kw_import_set.table */
    struct kw_import_key *next;
    char *reason; /* owned; why the cluster rejected the key. NULL outside the set `rejected`. */
    size_t len;
    char name[];
};

/* A set of keys in insertion order. A zeroed struct is empty. */
struct kw_import_set {
    struct kw_table table;
    struct kw_import_key *first, *last; /* owned */
};

/* The phases of an import, in order. The first three scan keys page by page. */
enum kw_import_phase {
    KW_IMPORT_COPY,    /* copies every key of the source */
    KW_IMPORT_SWEEP,   /* deletes keys that the source no longer has */
    KW_IMPORT_COMPARE, /* compares every key of the source with its copy */
    KW_IMPORT_FOLLOW,  /* copies only changes */
};

struct kw_import_options {
    const char *source, *proxy; /* "host:port"; borrowed */
    /* Borrowed. The primaries of the source cluster, including `source`. Empty for a standalone server. */
    const char *const *sources;
    unsigned source_count;
    const char *state;         /* path of the state file; NULL derives it from `source` */
    struct kw_cli_login login; /* for the source */
    unsigned database, into;   /* on the source and on the proxy */
    unsigned share;            /* percentage of the source's time to use */
    bool cluster;              /* `source` is a node of a Redis Cluster */
    bool cut_over;             /* --switch */
    bool no_follow, json;
};

struct kw_import {
    const struct kw_import_options *options; /* borrowed */
    redisContext *source, *proxy;            /* owned */
    redisContext *feed;                      /* owned; the replication stream, or NULL while disconnected */
    bool expires_at;                         /* the source supports PEXPIRETIME (Redis 7) */
    bool has_field_ttls;                     /* the source supports HPEXPIRETIME */
    bool formats_differ;                     /* a shard has rejected the source's DUMP format */
    char state[PATH_MAX];

    char run_id[KW_IMPORT_REPLID + 1]; /* of the source; a restart invalidates the SCAN cursor */
    char replid[KW_IMPORT_REPLID + 1]; /* replication ID that the offsets refer to, or "" */
    unsigned long long offset;         /* how far the stream has been read */
    unsigned long long round_offset;   /* `offset` at the start of `round` */
    unsigned long long safe_offset;    /* checkpoint: all earlier changes have been copied */
    int selected;                      /* the stream's current database, or KW_IMPORT_UNKNOWN */
    uint64_t acked_ms;                 /* time of the last REPLCONF ACK */

    struct kw_import_set changed;  /* to copy in the next round */
    struct kw_import_set round;    /* to copy in this round */
    struct kw_import_set suspects; /* differed when they were compared */
    struct kw_import_set rejected; /* their latest copy failed permanently, so they are missing from the cluster */
    /* True if `changed` or `round` has keys that the stream will not report again. Both hold back the checkpoint. */
    bool has_requeued, round_has_requeued;
    unsigned long long target_offset; /* the source's offset when the last phase finished */
    bool has_target_offset;
    long long min_replicas;             /* the source's 'min-replicas-to-write' before the cutover */
    uint64_t paused_ms;                 /* how long the cutover paused writes */
    unsigned rechecks, failed_rechecks; /* rechecks of `suspects`: total, and consecutive failures */
    enum kw_import_phase phase;
    char cursor[24];
    bool needs_rescan; /* the source was flushed or changes were missed, so all phases must run again */

    unsigned long long keys, seen, copied; /* `seen` counts the current phase only */
    char error[512];                       /* fatal error, or "" */
};

/* ---- One source */

/* `options` is borrowed. */
struct kw_import *kw_import_new(const struct kw_import_options *options);
void kw_import_free(struct kw_import *import);

/* Connects to both sides. `fresh` requires an empty destination. Returns false after reporting an error. */
bool kw_import_open(struct kw_import *import, bool fresh);
/* Starts or resumes the import. Returns false and sets `error` on failure. */
bool kw_import_begin(struct kw_import *import);
/* Processes one page of changes and one page of the current phase. When idle, waits up to `idle_ms` for changes. */
void kw_import_step(struct kw_import *import, unsigned idle_ms);
/* Returns true if the cluster has every write that was made before the last phase finished. */
bool kw_import_is_complete(struct kw_import *import);
/* Refreshes `keys` with DBSIZE. */
void kw_import_keys_count(struct kw_import *import);

/* ---- Key sets */

struct kw_import_key *kw_import_key_new(const char *name, size_t len); /* free with kw_free */
void kw_import_set_add(struct kw_import_set *set, const char *name, size_t len);
bool kw_import_set_has(const struct kw_import_set *set, const struct kw_import_key *key);
void kw_import_set_clear(struct kw_import_set *set);
/* Removes up to KW_IMPORT_PAGE keys, which the caller frees. Returns their number. */
unsigned kw_import_set_take(struct kw_import_set *set, struct kw_import_key *page[KW_IMPORT_PAGE]);

/* Formats the key's name for a message. Returns `out`. */
const char *kw_import_key_format(const struct kw_import_key *key, char out[KW_IMPORT_SHOWN]);

/* Queues a key that the stream will not report again, and holds back the checkpoint until it is copied. */
void kw_import_requeue(struct kw_import *import, const struct kw_import_key *key);

/* ---- Replication stream */

/* Resumes the stream. If the offset is gone, starts from the current one and sets `needs_rescan`. False on failure. */
bool kw_import_feed_open(struct kw_import *import);
/* Consumes the available commands, waiting up to `wait_ms` for the first. */
void kw_import_feed_read(struct kw_import *import, unsigned wait_ms);

/* ---- Copying and comparing. Keys are borrowed. */

/* Copies up to KW_IMPORT_PAGE keys, and requeues those that fail temporarily. Returns false if `error` is set. */
bool kw_import_copy(struct kw_import *import, struct kw_import_key *const *keys, unsigned count);

/* Returns the next reply on `link`, which the caller frees. Sets `error` and returns NULL if the connection is lost. */
redisReply *kw_import_next_reply(struct kw_import *import, redisContext *link);

/* Handles an error reply from the source: requeues the key if the error is temporary, or sets `import->error`. */
void kw_import_record_read_error(struct kw_import *import, const struct kw_import_key *key, const redisReply *error);

/* Records the outcome of writing a key to the cluster. `error` is an error reply or another reason; NULL is success. */
void kw_import_record_result(struct kw_import *import, const struct kw_import_key *key, const char *error);

/* Sets `same` for each key that has the same type, length and TTL on both sides, and the same stream state. */
void kw_import_compare(struct kw_import *import, struct kw_import_key *const *keys, unsigned count, bool *same);

/* Queues the keys that the source no longer has. Copying such a key deletes it. */
void kw_import_sweep(struct kw_import *import, struct kw_import_key *const *keys, unsigned count);

/* ---- State file, saved about once per second */

/* Returns false if there is no valid state file. */
bool kw_import_state_load(struct kw_import *import);
/* Does nothing while a key from kw_import_requeue is pending. */
void kw_import_state_save(struct kw_import *import);

#endif
