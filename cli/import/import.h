/*
 * Copies the keys of running Redis servers by value, and follows their replication streams to learn which ones change.
 * `keyway-cli import` and `export` each run one job. They differ in where a key's copy goes, and in how they cut over.
 *
 * After an interruption, a stream resumes at the same offset. Its commands are not replayed. Instead, each changed key
 * is copied again with DUMP and RESTORE, including its TTL, so copying is idempotent and safe after any crash. Both
 * sides are equal once no changed keys remain. If the target cannot read the source's DUMP format, or a key is very
 * large, it is rebuilt with ordinary commands (rebuild.h). Main thread.
 */
#ifndef KW_CLI_IMPORT_IMPORT_H
#define KW_CLI_IMPORT_IMPORT_H

#include <hiredis/hiredis.h>
#include <limits.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/arg.h"
#include "base/str.h"
#include "base/table.h"
#include "cli/lib/credentials.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/topology/topology.h"

enum { KW_IMPORT_PAGE = 500, KW_IMPORT_REPLID = 40, KW_IMPORT_UNKNOWN = -1, KW_IMPORT_SHOWN = 200 };
enum { KW_IMPORT_BATCH_BYTES = 4 * 1024 * 1024 };       /* maximum size of one batch of keys */
enum { KW_IMPORT_REASON = 200 };                        /* size of a buffer for the reason why a key was rejected */
enum { KW_IMPORT_NO_TTL = -1, KW_IMPORT_MISSING = -2 }; /* replies to PEXPIRETIME and HPEXPIRETIME */
enum { KW_IMPORT_DEFAULT_SHARE = 30 };                  /* percent */

/* A key to copy or compare. */
struct kw_import_key {
    struct kw_table_node node; /* in kw_import_set.table */
    struct kw_import_key *next;
    char *reason;            /* owned; why the target rejected the key. NULL outside the set `rejected`. */
    redisContext *from, *to; /* borrowed; connected to the databases of the key and of its copy */
    unsigned database;       /* on the source */
    const char *name, *copy; /* the names on the source and on the target; both point into `bytes` */
    size_t len, copy_len;
    char bytes[]; /* the low byte of `database` and `name`, which identify the key; then `copy` */
};

/* A set of keys in insertion order. A zeroed struct is empty. */
struct kw_import_set {
    struct kw_table table;
    struct kw_import_key *first, *last; /* owned */
};

/* The phases of a source, in order. The first three scan keys page by page. */
enum kw_import_phase {
    KW_IMPORT_COPY,    /* copies every key of the source */
    KW_IMPORT_SWEEP,   /* deletes copies of keys that no longer exist */
    KW_IMPORT_COMPARE, /* compares every key of the source with its copy */
    KW_IMPORT_FOLLOW,  /* copies only changes */
};

struct kw_import_job;

/*
 * Maps a key to the other side: replaces `*database`, and appends the other name to `out`. Returns false if the key is
 * not part of the job.
 */
typedef bool kw_import_map_fn(struct kw_import_job *job, unsigned *database, struct kw_arg name, struct kw_str *out);

/* What a command asks of a job. Strings are borrowed. */
struct kw_import_options {
    const char *noun; /* for messages, such as "import" */
    struct kw_cli_login source_login, target_login;
    const char *target;         /* "host:port" */
    const char *not_empty_hint; /* how to proceed if a database of the target has keys */

    /* With `all_databases`, the mapping must keep the database. Otherwise, only `database` of the source is read. */
    bool all_databases;
    unsigned database;
    kw_import_map_fn *to_target, *to_source;

    /* Optional. Runs once the job is in sync, and again every `retry_ms` until it returns true or fails the job. */
    bool (*cut_over)(struct kw_import_job *job);
    unsigned retry_ms;
    bool no_follow; /* without `cut_over`: stop once the job is in sync */

    const char *state; /* path of the state file; NULL saves no progress */
    const char *scope; /* one word that identifies the mapping; a state file with another one is ignored */
    unsigned share;    /* percentage of a source's time to use */
    bool json;
    void *ctx; /* for the callbacks */
};

/* One source: a standalone server, or a primary of a cluster. */
struct kw_import {
    struct kw_import_job *job; /* borrowed */
    char address[KW_TOPO_ADDR_SIZE];
    redisContext *links[KW_DATABASES_MAX]; /* owned; by database, or only the first without `all_databases` */
    redisContext *source;                  /* links[0], for commands on the entire server */
    redisContext *feed;                    /* owned; the replication stream, or NULL while disconnected */
    bool expires_at;                       /* the source supports PEXPIRETIME (Redis 7) */
    bool has_field_ttls;                   /* the source supports HPEXPIRETIME */
    bool formats_differ;                   /* the target has rejected the source's DUMP format */

    char run_id[KW_IMPORT_REPLID + 1]; /* of the source; a restart invalidates the SCAN cursor */
    char replid[KW_IMPORT_REPLID + 1]; /* replication ID that the offsets refer to, or "" */
    unsigned long long offset;         /* how far the stream has been read */
    unsigned long long round_offset;   /* `offset` at the start of `round` */
    unsigned long long safe_offset;    /* checkpoint: all earlier changes have been copied */
    int selected;                      /* the stream's current database, or KW_IMPORT_UNKNOWN */
    uint64_t acked_ms;                 /* time of the last REPLCONF ACK */

    struct kw_import_set changed;  /* to copy in the next round */
    struct kw_import_set round;    /* to copy in this round */
    struct kw_import_set suspects; /* may differ from their copies */
    struct kw_import_set rejected; /* their latest copy failed permanently, so they are missing from the target */
    /* True if `changed` or `round` has keys that the stream will not report again. Both hold back the checkpoint. */
    bool has_requeued, round_has_requeued;
    unsigned rounds_due;              /* rounds that must begin before all keys from other sources have been copied */
    unsigned long long target_offset; /* the source's offset when the last phase finished, or the cutover began */
    bool has_target_offset;
    long long min_replicas;             /* the source's 'min-replicas-to-write' when the cutover began */
    bool lag_was_zero;                  /* likewise, its 'min-replicas-max-lag' was 0 */
    unsigned rechecks, failed_rechecks; /* rechecks of `suspects`: total, and consecutive failures */
    enum kw_import_phase phase;
    unsigned scanned; /* the phase's position: an index into `links` or the job's `targets`, and a cursor */
    char cursor[24];

    unsigned long long keys, seen, copied; /* `keys` includes those that the job skips; `seen` counts this phase only */
};

struct kw_import_job {
    const struct kw_import_options *options; /* borrowed */
    struct kw_import *sources;               /* owned */
    unsigned count;
    uint16_t *owners; /* owned; by slot, the index of its source when the job began. NULL for a standalone server. */
    redisContext *targets[KW_DATABASES_MAX]; /* owned; by database, opened on first use */
    unsigned claimed;                        /* bit mask of the target's databases that belong to the job */
    struct kw_str checkpoint;                /* the sources' lines in the state file */
    struct kw_str scratch;
    bool started;      /* copying has begun, so a state file is needed */
    bool needs_rescan; /* a source was flushed or changes were missed, so all phases must run again */
    bool in_sync, switched;
    bool found_locks;   /* the last cutover was postponed because of a cross-slot transaction */
    uint64_t paused_ms; /* how long the last cutover paused clients */
    char error[768];    /* fatal error, or "" */
};

/* ---- Jobs (job.c) */

/*
 * Loads the state file, and connects to the primaries of `topology`, or to the standalone server at `address` if that
 * is NULL. `options` is borrowed. Returns false after reporting an error. Call kw_import_job_close either way.
 */
bool kw_import_job_open(struct kw_import_job *job, const struct kw_import_options *options,
                        const struct kw_topology *topology, const char *address);
void kw_import_job_close(struct kw_import_job *job);

/* Copies and shows progress until the job cuts over, fails, is interrupted, or is in sync with `no_follow`. */
void kw_import_job_run(struct kw_import_job *job);

/* Reports the job's error and its rejected keys. Returns true if there are any. */
bool kw_import_job_report_errors(const struct kw_import_job *job);
/* Reports the outcome of an import or export of `keys` keys. `done` follows a cutover. Returns an enum kw_exit. */
int kw_import_job_report(const struct kw_import_job *job, unsigned long long keys, const char *done);

/* ---- Connections and keys (keys.c) */

/* Sets the job's `error`, unless it has one. Returns false. */
bool kw_import_fail(struct kw_import_job *job, const char *fmt, ...) KW_PRINTF(2, 3);

static inline bool kw_import_failed(const struct kw_import_job *job) {
    return job->error[0] != '\0';
}

/* These return a borrowed connection, or NULL after failing the job. */
redisContext *kw_import_source_link(struct kw_import *import, unsigned database);
/* Claims the database on first use, which requires it to be empty. */
redisContext *kw_import_target_link(struct kw_import_job *job, unsigned database);

/* Returns the source that owned the key's slot when the job began. */
struct kw_import *kw_import_owner(const struct kw_import_job *job, struct kw_arg name);

/* Returns the bit mask of a source's databases below 16 that have keys. `*highest` may be a higher one, or is 0. */
unsigned kw_import_read_databases(struct kw_import *import, unsigned *highest);
/* Refreshes the source's `keys`. With `all_databases`, also claims each database that has keys. */
void kw_import_refresh_databases(struct kw_import *import);

/* Returns a key that the caller frees with kw_free, or NULL if it is not part of the job or the job has failed. */
struct kw_import_key *kw_import_key_new(struct kw_import *import, unsigned database, struct kw_arg name);
/* Like kw_import_key_new, for the original of a key on the target. Sets `*owner` to its source. */
struct kw_import_key *kw_import_key_of_copy(struct kw_import_job *job, unsigned database, struct kw_arg copy,
                                            struct kw_import **owner);
/* Formats the key's name for a message. Returns `out`. */
const char *kw_import_key_format(const struct kw_import_key *key, char out[KW_IMPORT_SHOWN]);

/* Adds a duplicate of `key`, unless the set has it. */
void kw_import_set_add(struct kw_import_set *set, const struct kw_import_key *key);
bool kw_import_set_has(const struct kw_import_set *set, const struct kw_import_key *key);
void kw_import_set_remove(struct kw_import_set *set, const struct kw_import_key *key);
void kw_import_set_clear(struct kw_import_set *set);
/* Removes up to KW_IMPORT_PAGE keys, which the caller frees. Returns their number. */
unsigned kw_import_set_take(struct kw_import_set *set, struct kw_import_key *page[KW_IMPORT_PAGE]);

/* Queues a key that the stream will not report again, and holds back the checkpoint until it is copied. */
void kw_import_requeue(struct kw_import *import, const struct kw_import_key *key);
/* Like kw_import_requeue, for a key that another source has found. */
void kw_import_hand_over(struct kw_import *import, const struct kw_import_key *key);

/* ---- The phases of one source (import.c) */

/* Connects to the source. Returns false after reporting an error, or failing the job. */
bool kw_import_open(struct kw_import *import);
void kw_import_close(struct kw_import *import);
/* Starts all phases again. */
void kw_import_restart(struct kw_import *import);
/* Processes one page of changes and one page of the current phase. */
void kw_import_step(struct kw_import *import);
/* Copies a page of changed keys. Starts a new round if the previous one has finished. */
void kw_import_changes_copy(struct kw_import *import);
/* Compares a page of `suspects` again and requeues those that differ. Returns their number, less any just changed. */
unsigned kw_import_recheck_suspects(struct kw_import *import);
/* Returns true if all phases have finished and no known change is pending. */
bool kw_import_is_in_sync(const struct kw_import *import);
/* Returns true if the target has every write that was made before the last phase finished. */
bool kw_import_is_complete(struct kw_import *import);
/* Sets `target_offset` to the source's offset. Fails the job if the source does not respond. */
bool kw_import_read_offset(struct kw_import *import, bool *primary);

/* ---- Replication stream (feed.c) */

/* Resumes the stream. If the offset is gone, starts from the current one and sets `needs_rescan`. False on failure. */
bool kw_import_feed_open(struct kw_import *import);
/* Consumes the available commands, waiting up to `wait_ms` for the first. No connection may have replies pending. */
void kw_import_feed_read(struct kw_import *import, unsigned wait_ms);
/*
 * Reads every stream to its current end, because a server drops a replica that falls behind. Call it after copying
 * megabytes.
 */
void kw_import_feed_keep_up(struct kw_import_job *job);

/* ---- Copying and comparing (copy.c). Keys are borrowed, and there are at most KW_IMPORT_PAGE. */

/* Copies the keys, and requeues those that fail temporarily. */
void kw_import_copy(struct kw_import *import, struct kw_import_key *const *keys, unsigned count);

/* These return the next reply from the key's source or target, which the caller frees, or NULL after failing the job.
 */
redisReply *kw_import_source_reply(struct kw_import *import, const struct kw_import_key *key);
redisReply *kw_import_target_reply(struct kw_import *import, const struct kw_import_key *key);

/* Handles an error reply from the source: requeues the key if the error is temporary, or fails the job. */
void kw_import_record_read_error(struct kw_import *import, const struct kw_import_key *key, const redisReply *error);

/* Records the outcome of writing a key to the target. `error` is an error reply or another reason; NULL is success. */
void kw_import_record_result(struct kw_import *import, const struct kw_import_key *key, const char *error);

/* Sets `same` for each key that has the same type, length and TTL on both sides, and the same stream state. */
void kw_import_compare(struct kw_import *import, struct kw_import_key *const *keys, unsigned count, bool *same);

/* Queues the keys that their sources, `owners`, may no longer have. Copying such a key deletes its copy. */
void kw_import_sweep(struct kw_import *const *owners, struct kw_import_key *const *keys, unsigned count);

/* ---- State file (state.c), saved about once per second */

/* Does nothing if there is no valid state file with the job's scope. */
void kw_import_state_load(struct kw_import_job *job);
/* Keeps the previous checkpoint while a key from kw_import_requeue is pending. */
void kw_import_state_save(struct kw_import_job *job);

#endif
