/*
 * Copies the keys of running Redis servers, and follows their replication streams. `keyway-cli import` and `export`
 * each run one job. They differ in where a key's copy goes, and in how they cut over.
 *
 * A key is *tracked* while its copy is known to equal the original at the offset up to which the stream has been read.
 * The stream's commands are replayed only on tracked keys. Any other key that it names is queued and copied again,
 * which is idempotent. So is a tracked key as soon as anything about it is in doubt. See
 * docs/decisions/0028-import-replay.md.
 *
 * A job keeps its state only in memory. It starts with an empty target, and cannot be resumed once it has stopped. It
 * therefore outlives a lost connection and a failed request. Main thread.
 */
#pragma once

#include <hiredis/hiredis.h>
#include <limits.h>
#include <stdio.h>

#include "base/arg.h"
#include "base/str.h"
#include "base/table.h"
#include "cli/command/command.h"
#include "cluster/family_learning/queue_libraries.h"
#include "cluster/keyspace/numbered_databases.h"
#include "cluster/topology/topology.h"

enum { KW_IMPORT_PAGE = 500, KW_IMPORT_REPLID = 40, KW_IMPORT_UNKNOWN = -1, KW_IMPORT_SHOWN = 200 };
enum { KW_IMPORT_BATCH_BYTES = 4 * 1024 * 1024 };       /* maximum size of one batch of keys */
enum { KW_IMPORT_LARGE_BYTES = 32 * 1024 * 1024 };      /* a key of this size is copied in parts */
enum { KW_IMPORT_PIPELINE = 1024 };                     /* maximum number of writes in flight */
enum { KW_IMPORT_READ_ONLY = 1000000 };                 /* a cutover adds this to 'min-replicas-to-write' */
enum { KW_IMPORT_NO_TTL = -1, KW_IMPORT_MISSING = -2 }; /* replies to PEXPIRETIME and HPEXPIRETIME */
enum { KW_IMPORT_BACKLOG_MB = 64 };                     /* the smallest backlog to recommend */
enum { KW_IMPORT_DEFAULT_SHARE = 30 };                  /* percent */

/* How much of a tracked key has been written to the target. */
enum kw_import_copy_state {
    KW_IMPORT_UNWRITTEN, /* no command can be replayed */
    KW_IMPORT_PARTIAL,   /* `rebuild` follows commands, or those that name their elements are replayed */
    KW_IMPORT_EXACT,
};

/* Why a mismatch between a key and its copy may not be a difference. A later value overrides an earlier one. */
enum kw_import_doubt {
    KW_IMPORT_CERTAIN,
    KW_IMPORT_CHANGING,    /* it changed or expired while it was read, or is queued */
    KW_IMPORT_UNAVAILABLE, /* a read failed temporarily */
    KW_IMPORT_REDIRECTED,  /* it is on another source */
};

/* A key to copy, track or compare. */
struct kw_import_key {
    struct kw_table_node node; /* in kw_import_set.table */
    struct kw_import_key *previous, *next;
    struct kw_import *source; /* borrowed */
    char *reason;             /* owned; why the key could not be written, or NULL */
    redisContext *from, *to;  /* borrowed; connected to the databases of the key and of its copy */
    unsigned database, into;  /* on the source and on the target */
    unsigned writes;          /* in flight; each keeps the key allocated */
    bool is_late;             /* it was queued only for changes after the source's `target_offset` */

    /* For a tracked key. */
    unsigned lagging; /* the commands that named it while the stream was behind */
    bool is_volatile; /* it may have a TTL */
    bool was_changed; /* set by every replayed command */
    bool is_blocked;  /* one of its writes is held, so later ones must be too */
    enum kw_import_copy_state state;
    struct kw_rebuild *rebuild; /* borrowed; the copy in progress if it follows commands itself, or NULL */
    size_t size;                /* bytes: its memory usage when it was copied, plus the commands since */
    size_t added;               /* at least as many as the elements that those commands have added to a list */

    /* For a key that is being compared. */
    const char *mismatch; /* static; the result of the last comparison, or NULL if both sides were equal */
    enum kw_import_doubt doubt;
    uint8_t mismatches, changes; /* comparisons that ended as KW_IMPORT_CERTAIN and as KW_IMPORT_CHANGING */
    bool is_vector_set;
    long long insertions; /* into that vector set on the source before its last comparison, or 0 */
    uint64_t recheck_ms;

    const char *name, *copy; /* the names on the source and on the target; both point into `bytes` */
    size_t len, copy_len;
    char bytes[]; /* the low byte of `database` and `name`, which identify the key; then `copy` */
};

/* A set of keys in insertion order. A zeroed struct is empty. */
struct kw_import_set {
    struct kw_table table;
    struct kw_import_key *first, *last; /* owned */
};

/* The phases of a source, in order. Changes are copied in all of them. */
enum kw_import_phase {
    KW_IMPORT_COPY,          /* copies every key of the source */
    KW_IMPORT_SWEEP,         /* deletes copies of keys that no longer exist */
    KW_IMPORT_FOLLOW,        /* copies only changes */
    KW_IMPORT_COMPARE,       /* compares every key of the source */
    KW_IMPORT_COMPARE_SWEEP, /* looks for keys that only the target has */
    KW_IMPORT_COMPARED,
};

static inline bool kw_import_phase_scans(enum kw_import_phase phase) {
    return phase != KW_IMPORT_FOLLOW && phase != KW_IMPORT_COMPARED;
}

static inline bool kw_import_phase_sweeps(enum kw_import_phase phase) {
    return phase == KW_IMPORT_SWEEP || phase == KW_IMPORT_COMPARE_SWEEP;
}

struct kw_import_job;

/*
 * Maps a key to the other side: replaces `*database`, and appends the other name to `out`. Returns false if the key is
 * not part of the job. `to_target` also accepts a name that the key had earlier, or has under a newer mapping.
 */
typedef bool kw_import_map_fn(unsigned *database, struct kw_arg name, struct kw_str *out);

/* What a command asks of a job. Strings are borrowed. */
struct kw_import_options {
    const char *noun;        /* for messages, such as "import" */
    const char *source_name; /* what messages call the sources */
    struct kw_cli_login source_login, target_login;
    const char *target; /* "host:port" */
    bool target_is_proxy;
    const char *not_empty_hint; /* how to proceed if a database of the target has keys; must not destroy them */
    bool skips_offline;         /* do not wait for an offline replica */
    bool overwrites;            /* the target is an outdated copy, whose keys and functions are replaced */
    bool flushes_target;        /* the operator has asked to empty the job's databases on the target first */

    /* With `all_databases`, the mapping must keep the database. Otherwise, only `database` of the source is read. */
    bool all_databases;
    unsigned database;
    kw_import_map_fn *to_target, *to_source;
    /*
     * Optional. Brings the mapping up to date after the sources' key families may have changed, and calls
     * kw_import_remap(). Returns false if copying must wait.
     */
    bool (*reload_mapping)(struct kw_import_job *job);

    /* Optional. Receives each page of keys instead of copying it. The job then writes nothing. */
    void (*inspect)(struct kw_import_key *const *keys, unsigned count);
    /* Optional. Runs before the first key is copied. */
    void (*prepare)(struct kw_import_job *job);
    /* Runs on request once the copy is verified, and every 10 seconds until it succeeds or fails the request. */
    bool (*cut_over)(struct kw_import_job *job);
    bool switches;     /* the operator has agreed in advance */
    bool no_follow;    /* without `switches`: stop once the copy is verified */
    bool skips_verify; /* cut over without a comparison */

    const char *scope; /* one word that tells the job from others with the same addresses */
    unsigned share;    /* percentage of a source's time to use */
    bool dry_run;
};

/* The recent reconnects to one server. */
struct kw_import_reconnects {
    unsigned count;
    uint64_t last_ms;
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
    bool has_xdelex;                       /* it can remove pending entries without replicating that */
    bool formats_differ;                   /* the target has rejected the source's DUMP format */

    bool is_primary;
    struct kw_import_reconnects reconnects;

    char run_id[KW_IMPORT_REPLID + 1]; /* of the source; a restart invalidates the SCAN cursor */
    char replid[KW_IMPORT_REPLID + 1]; /* replication ID that the offsets refer to, or "" */
    unsigned long long offset;         /* how far the stream has been read */
    unsigned long long end_offset;     /* the source's own offset when it was last queried */
    unsigned long long target_offset;  /* the source's offset when the last phase finished */
    bool has_target_offset;
    int selected;          /* the stream's current database, or KW_IMPORT_UNKNOWN */
    uint64_t caught_up_ms; /* when the stream was last read to its end */
    bool is_behind;        /* that was a while ago */
    uint64_t acked_ms;     /* time of the last REPLCONF ACK */
    uint64_t watched_ms;   /* when the source was last checked for harm */
    uint64_t resume_us;    /* when --share allows the next read */

    struct kw_import_set changed;   /* queued for copying. For a tracked key, only its groups' counters are copied. */
    struct kw_import_set rejected;  /* their latest copy failed permanently, so they are missing from the target */
    struct kw_import_set postponed; /* streams whose copies lack records of XADD IDMPAUTO */
    struct kw_import_set suspects;  /* they did not match their copies, and will be compared again */
    struct kw_import_set busy;      /* they changed during every comparison, so they need a pause of writes */
    struct kw_import_set unreplicated; /* streams and vector sets, which can change without replication */
    uint64_t functions;                /* hash of the libraries that were last copied, or 0 */
    long long min_replicas;            /* the source's 'min-replicas-to-write' when the cutover began */
    bool lag_was_zero;                 /* likewise, its 'min-replicas-max-lag' was 0 */
    enum kw_import_phase phase;
    unsigned scanned; /* the phase's position: an index into `links` or the job's `targets`, and a cursor */
    char cursor[24];

    unsigned databases, highest; /* that have keys: a bit mask of those below 16, and the highest of all, or 0 */
    unsigned long long keys, seen, copied; /* `keys` includes those that the job skips; `seen` counts this phase only */
};

enum kw_import_write_kind {
    KW_IMPORT_WRITE_COPY,   /* an error becomes the key's `reason` */
    KW_IMPORT_WRITE_REPLAY, /* an error queues the key */
    KW_IMPORT_WRITE_PROBE,  /* PTTL. The replayed command that must follow fails if the key may have expired. */
    KW_IMPORT_WRITE_POP,    /* a replayed pop, which a push must follow */
    KW_IMPORT_WRITE_PUSH,   /* a replayed push without its last argument, which is the reply to the pop */
};

struct kw_import_write {
    struct kw_import_key *key; /* NULL once the write has finished */
    enum kw_import_write_kind kind;
    struct kw_str held; /* the command until it is sent; empty afterwards */
    long long ttl_ms;   /* the reply to its probe, or KW_IMPORT_NO_TTL */
    bool lacks_element, is_late;
};

/* The commands whose replies the target still owes. */
struct kw_import_pipeline {
    struct kw_import_write writes[KW_IMPORT_PIPELINE];
    unsigned count;
    size_t bytes;
    uint64_t begun_ms;
};

struct kw_import_progress {
    enum kw_import_phase phase;
    uint64_t phase_ms, reported_ms; /* when the phase began, and when progress was last shown */
    unsigned long long phase_seen;
    char status[400]; /* a sentence about what is taking long */
    uint64_t status_ms;
    bool showed_status;
};

/* Identifies a connection in the target's CLIENT LIST. A restarted server uses the same IDs again. */
struct kw_import_writer {
    long long id; /* 0 if unknown */
    char address[KW_TOPO_ADDR_SIZE];
};

enum kw_import_verdict {
    KW_IMPORT_UNVERIFIED,
    KW_IMPORT_VERIFYING,
    KW_IMPORT_EQUAL,
    KW_IMPORT_DIFFERENT,
    KW_IMPORT_ABANDONED, /* the comparison cannot succeed, so only a new request starts another one */
};

struct kw_import_verification {
    enum kw_import_verdict verdict;
    bool repairs; /* keys that differ are copied again instead of counted */
    uint64_t begun_ms, took_ms;
    unsigned pauses; /* of the sources, to compare busy keys */
    uint64_t next_pause_ms;
    unsigned long long different;
    struct kw_str findings; /* a line for each of the first differences */
};

enum kw_import_action {
    KW_IMPORT_NO_ACTION,
    KW_IMPORT_VERIFY,
    KW_IMPORT_SWITCH,
    KW_IMPORT_FINISH, /* --no-follow */
};

/* What the operator has asked of a running job. Another process sends these bytes. */
struct kw_import_request {
    uint8_t action; /* enum kw_import_action */
    uint8_t json, force, skips_offline, skips_verify;
};

struct kw_import_job {
    const struct kw_import_options *options; /* borrowed */
    struct kw_import *sources;               /* owned */
    unsigned count;
    uint16_t *owners; /* owned; by slot, the index of its source when the job began. NULL for a standalone server. */
    struct kw_topology *topology;            /* a reference to the latest one; likewise */
    unsigned queries;                        /* for it */
    redisContext *targets[KW_DATABASES_MAX]; /* owned; by database, opened on first use */
    redisContext *control;                   /* owned; likewise, for commands on the entire target */
    unsigned claimed;                        /* bit mask of the target's databases that belong to the job */
    unsigned long long history, evicted;     /* sums of the history IDs and evictions of the target's primaries */
    unsigned long long mapping;              /* see kw_import_remap() */
    struct kw_import_writer writers[KW_DATABASES_MAX]; /* of `targets` */
    struct kw_import_reconnects reconnects;            /* to the target */
    char offline[KW_TOPO_ADDR_SIZE];                   /* the offline replica that was last reported, or "" */
    struct kw_args target_ids; /* owned; the IDs that the target has last reported; see target_identity.c */
    struct kw_import_set tracked;
    size_t tracked_kept; /* how many of them were too large to drop when the set was last full */
    struct kw_import_pipeline pipeline;
    struct kw_import_progress progress;
    struct kw_import_verification verification;
    struct kw_import_request request;
    bool has_differed; /* the last verdict was KW_IMPORT_DIFFERENT, so no cutover may skip the comparison */
    bool was_verified; /* since all keys were last copied. Only a cutover repairs the differences that appear later. */
    bool is_ready;     /* only the operator's request is missing for a cutover */
    bool began_on_terminal;
    bool is_prompting; /* the operator may be typing, so the terminal shows no counts */
    struct kw_str scratch, current_name;
    struct kw_str libraries; /* the names of the function libraries that the job may have loaded; see functions.c */
    redisReply *reply;       /* owned; see kw_import_ask() */
    bool checked_target;     /* a database that is claimed from now on must be empty */
    bool started;            /* the job may have written to the target */
    bool needs_rescan;       /* changes were missed or writes may be lost, so all phases must run again */
    bool complete;           /* the target and its replicas have every write that preceded the end of the last phase */
    bool in_doubt;           /* a write that got no reply from its node may still run, so no key may be copied */
    bool is_unreachable;     /* a connection to the target could not be opened */
    bool switched;
    bool needs_mapping;         /* the sources' key families may have changed since `reload_mapping` last succeeded */
    bool found_locks;           /* the last cutover was postponed because of a cross-slot transaction */
    uint64_t deadline_ms;       /* while clients are paused: when to stop copying. Otherwise 0. */
    uint64_t paused_ms;         /* how long the last cutover paused clients */
    unsigned long long keys;    /* for the final report */
    char rescan_reason[512];    /* follows "because"; "" for the first scan */
    size_t reported_rejections; /* the number of rejected keys when they were last listed */
    char request_error[1024];   /* why the operator's request has failed, or "" */
    char error[1024];           /* stops the job unless it can reconnect, or "" */
};

/*
 * Returns true if the job accepts no other request than that of its command line, and stops if that fails. A script
 * that runs --switch needs the exit code, while an operator on a terminal can fix the cause and try again.
 */
static inline bool kw_import_is_unattended(const struct kw_import_job *job) {
    return job->options->no_follow || (job->options->switches && !job->began_on_terminal);
}

/* ---- Jobs (job.c) */

/*
 * Connects to the primaries of `topology`, or to the standalone server at `address` if that is NULL, and calls `run`.
 * Returns an enum kw_exit.
 */
int kw_import_job_execute(const struct kw_import_options *options, struct kw_topology *topology, const char *address,
                          int (*run)(struct kw_import_job *job));
/* Validates the command line, and completes the `login` for the server outside the cluster. False after an error. */
bool kw_import_check_options(const struct kw_import_options *options, struct kw_cli_login *login);

/* Copies and shows progress until the job cuts over, fails, is interrupted, or is complete with `no_follow`. */
void kw_import_job_run(struct kw_import_job *job);

/* Continues an import as `export --reverse` (export.c), to its source, which accepts `login`. Returns an exit code. */
int kw_cli_export_reverse(struct kw_cli_context *cli, const struct kw_cli_login *login, unsigned share);

/* ---- Output (output.c and outcome.c) */

/* Prints a line of progress, unless it has just done so. */
void kw_import_show_progress(struct kw_import_job *job);
/* Does the same, and adds a sentence about what is taking long to the lines of the next few seconds. */
void kw_import_show_status(struct kw_import_job *job, const char *fmt, ...) KW_PRINTF(2, 3);
void kw_import_clear_progress(void);
/* Reports the outcome of an import or export. Set the job's `keys` first. Returns an enum kw_exit. */
int kw_import_job_report(struct kw_import_job *job);
/* Lists the keys that cannot be copied. */
void kw_import_report_rejected(const struct kw_import_job *job);
/* Reports `request_error` of a job that keeps running, also to the process that made the request. */
void kw_import_report_failed_request(struct kw_import_job *job);

/* ---- The operator's requests (requests.c). A process has one running job at a time. */

/*
 * If the same job is running in another process, passes a verification or cutover to it, or refuses to start a second
 * copy. Returns false if the caller must run the command itself.
 */
bool kw_import_delegate(const struct kw_import_options *options, int *exit_code);
/* Sets the job's first `request` from its options, and listens for later ones. */
void kw_import_requests_open(struct kw_import_job *job);
void kw_import_requests_close(void);
/* Updates the job's `request` from the terminal and from other processes. Returns true if there is a new one. */
bool kw_import_requests_poll(struct kw_import_job *job);
/* Tells the operator how to cut over. */
void kw_import_prompt(struct kw_import_job *job);
/* If another process made the request, sends it what `report` prints and returns, and clears the request. */
void kw_import_respond(struct kw_import_job *job, int (*report)(const struct kw_import_job *job, bool json));
/* Waits until the operator types `word`. Returns false after Ctrl-C, or without a terminal. */
bool kw_import_await_word(const char *word);

/* ---- Comparing (compare.c). These set `mismatch` and `doubt` of keys that have the same `from`. */

typedef void kw_import_compare_fn(struct kw_import_key *const *keys, unsigned count);
kw_import_compare_fn kw_import_compare;
/* Looks only for unreplicated changes. Adds the equal keys that can still have those to `unreplicated`. */
kw_import_compare_fn kw_import_compare_unreplicated;

/* ---- Verifying a running job (verify.c) */

/* Starts the phases that compare. All sources must have reached KW_IMPORT_FOLLOW. */
void kw_import_verify_begin(struct kw_import_job *job, bool repairs);
/* Compares suspects again. Returns true once it has set the verdict. */
bool kw_import_verify_step(struct kw_import_job *job);
/* Prints the verdict. Returns an enum kw_exit. */
int kw_import_verify_report(const struct kw_import_job *job, bool json);
/* These compare `busy` and `unreplicated`, and queue keys that differ. They return true if all are equal. */
bool kw_import_verify_busy(struct kw_import_job *job);
bool kw_import_verify_unreplicated(struct kw_import_job *job);

/* ---- Jobs that write nothing (verify.c, dry_run.c). The second of each pair returns an enum kw_exit. */

/* Set `inspect` to the first, and call the second in the job's `run`. */
void kw_import_verify_page(struct kw_import_key *const *keys, unsigned count);
int kw_import_verify(struct kw_import_job *job);
void kw_import_preview_page(struct kw_import_key *const *keys, unsigned count);
int kw_import_preview(struct kw_import_job *job);
/* Runs the checks that need no scan, and prints a warning for each problem. */
void kw_import_check(struct kw_import_job *job);

/* ---- Job queues (job_queues.c) */

struct kw_import_queue {
    struct kw_queue queue;
    unsigned long long bytes; /* an estimate */
    bool fits;                /* on one shard */
};

/* Returns the memory that the data of all sources uses. */
long long kw_import_source_bytes(struct kw_import_job *job);
/* Searches the keys that go to database 0. Returns the number of queues, and points `*queues` at them. */
unsigned kw_import_find_queues(struct kw_import_job *job, const struct kw_import_queue **queues);
/* Does the same unless all keys have been copied, and creates the queues' key families. */
void kw_import_learn_queues(struct kw_import_job *job);

/* ---- Connections (connections.c) */

struct kw_import *kw_import_find_source(struct kw_import_job *job, const char *address); /* or NULL */
/* Returns the primary of the source's shard until the next call, or NULL if the other sources have all its slots. */
const struct kw_topo_node *kw_import_find_primary(struct kw_import *import);

/* Sets the job's `error`, unless it has one. Returns false. */
bool kw_import_fail(struct kw_import_job *job, const char *fmt, ...) KW_PRINTF(2, 3);

static inline bool kw_import_failed(const struct kw_import_job *job) {
    return job->error[0] != '\0';
}

/* Sets `request_error`, unless the job has one. The copy is still valid, so the job can continue. Returns false. */
bool kw_import_fail_request(struct kw_import_job *job, const char *fmt, ...) KW_PRINTF(2, 3);

static inline bool kw_import_request_failed(const struct kw_import_job *job) {
    return job->request_error[0] != '\0';
}

/* Sets `needs_rescan` and `rescan_reason`. Fails a job that writes nothing instead. */
void kw_import_start_again(struct kw_import_job *job, const char *fmt, ...) KW_PRINTF(2, 3);

/* These return a borrowed connection, or NULL after failing the job. */
redisContext *kw_import_source_link(struct kw_import *import, unsigned database);
/* Claims the database on first use. */
redisContext *kw_import_target_link(struct kw_import_job *job, unsigned database);
redisContext *kw_import_control_link(struct kw_import_job *job);
/* These take a database that is open in `targets`. After failing the job, they return 0 and false. */
long long kw_import_count_keys(struct kw_import_job *job, unsigned database);
bool kw_import_check_empty(struct kw_import_job *job, unsigned database);
/* Closes all connections to the target. The `to` of all keys becomes invalid. */
void kw_import_disconnect_target(struct kw_import_job *job);

/* Waits until `link` is readable, and shows that if it takes long. Returns false after failing the job. */
bool kw_import_wait(struct kw_import_job *job, redisContext *link, const char *address);

/* These return a reply that the caller frees, or NULL after failing the job. Formats are those of hiredis. */
redisReply *kw_import_reply(struct kw_import_job *job, redisContext *link, const char *address);
redisReply *kw_import_source_reply(const struct kw_import_key *key);
redisReply *kw_import_target_reply(const struct kw_import_key *key);

/*
 * These run a command, and repeat it while a lock or an outage rejects it. `link` may be NULL, and has no replies
 * pending. The reply belongs to the job, and is valid until its next command.
 */
const redisReply *kw_import_ask(struct kw_import_job *job, redisContext *link, const char *address, const char *format,
                                ...);
#define kw_import_ask_source(import, link, ...) kw_import_ask((import)->job, link, (import)->address, __VA_ARGS__)
#define kw_import_ask_target(job, link, ...)    kw_import_ask(job, link, (job)->options->target, __VA_ARGS__)
#define kw_import_ask_control(job, ...)         kw_import_ask_target(job, kw_import_control_link(job), __VA_ARGS__)
const char *kw_import_source_info(struct kw_import *import, const char *section); /* "" after an error */
/* Takes that reply from the job, so that it outlives the next command. The caller frees it. */
redisReply *kw_import_keep(struct kw_import_job *job, const redisReply *reply);

/* Returns the bit mask of the databases below 16 that have keys, from the reply to INFO keyspace. */
unsigned kw_import_parse_databases(const char *info);
/* Refreshes the source's `keys`, `databases` and `highest`. */
void kw_import_read_databases(struct kw_import *import);
/* Refreshes the source's `keys`. With `all_databases`, also claims each database that has keys. */
void kw_import_refresh_databases(struct kw_import *import);

/* ---- Keys (key_sets.c) */

/*
 * Returns a key that the caller frees, or NULL if it is not part of the job or the job has failed. For an outdated
 * name, the key has the current one, and the source of that.
 */
struct kw_import_key *kw_import_key_new(struct kw_import *import, unsigned database, struct kw_arg name);
/* Like kw_import_key_new, for the original of a key on the target. */
struct kw_import_key *kw_import_key_of_copy(struct kw_import_job *job, unsigned database, struct kw_arg copy);
void kw_import_key_free(struct kw_import_key *key); /* NULL is allowed */

static inline bool kw_import_key_is(const struct kw_import_key *key, struct kw_arg name) {
    return kw_arg_same((struct kw_arg){key->name, key->len}, name);
}

/* Formats the key's name for a message. Returns `out`. */
const char *kw_import_key_format(const struct kw_import_key *key, char out[KW_IMPORT_SHOWN]);

/* Adds a duplicate of `key`, unless the set has it. Returns the set's own key. */
struct kw_import_key *kw_import_set_add(struct kw_import_set *set, const struct kw_import_key *key);
struct kw_import_key *kw_import_set_find(const struct kw_import_set *set, const struct kw_import_key *key);
void kw_import_set_remove(struct kw_import_set *set, const struct kw_import_key *key);
void kw_import_set_clear(struct kw_import_set *set);
/* Removes up to KW_IMPORT_PAGE keys, which the caller frees. Returns their number. */
unsigned kw_import_set_take(struct kw_import_set *set, struct kw_import_key *page[KW_IMPORT_PAGE]);

/* Returns true if the command that was last read from the stream follows the source's `target_offset`. */
static inline bool kw_import_is_late(const struct kw_import *import) {
    return import->has_target_offset && import->offset > import->target_offset;
}

/* Adds the key to its source's `changed`. */
void kw_import_queue(const struct kw_import_key *key, bool is_late);
/* Does the same, and stops tracking the key, so that all of it is copied. That frees `key` if it is the tracked one. */
void kw_import_invalidate(const struct kw_import_key *key, bool is_late);
/* Invalidates the keys in `postponed`. The job must do so before it can finish. */
void kw_import_queue_postponed(struct kw_import_job *job);
/* Starts to track a key as KW_IMPORT_UNWRITTEN, and returns the tracked one. May stop tracking small keys. */
struct kw_import_key *kw_import_track(const struct kw_import_key *key);
/* Returns the key if it is tracked for this source. It is valid until the next write, flush or read of a stream. */
struct kw_import_key *kw_import_find_tracked(struct kw_import *import, unsigned database, struct kw_arg name);

static inline struct kw_import_key *kw_import_tracked(const struct kw_import_key *key) {
    return kw_import_find_tracked(key->source, key->database, (struct kw_arg){key->name, key->len});
}

/*
 * Gives the job's keys their names under a new mapping. No write may be in flight. `mapping` identifies the part whose
 * changes can give a name another meaning. If that differs, all keys are copied again.
 */
void kw_import_remap(struct kw_import_job *job, unsigned long long mapping);

/* ---- The phases of one source (phases.c) */

/* Connects to the source. Returns false after reporting an error, or failing the job. */
bool kw_import_open(struct kw_import *import);
void kw_import_disconnect(struct kw_import *import); /* the `from` of its keys becomes invalid */
void kw_import_close(struct kw_import *import);
void kw_import_phase_begin(struct kw_import *import, enum kw_import_phase phase);
/* Starts all phases again. */
void kw_import_restart(struct kw_import *import);
/* Processes one page of the current phase, which must be one that scans. */
void kw_import_scan(struct kw_import *import);
/* Instead of running the job, passes the keys of each phase up to `last` to `inspect`. False after failing it. */
bool kw_import_inspect_all(struct kw_import_job *job, enum kw_import_phase last);
/* Copies a page of `changed`. */
void kw_import_copy_changes(struct kw_import *import);
/* Returns true if every write that was made before the last phase finished has been sent to the target. */
bool kw_import_is_in_sync(struct kw_import *import);

/* ---- The target's identity (target_identity.c) */

enum kw_import_identity { KW_IMPORT_SAME_TARGET, KW_IMPORT_OTHER_TARGET, KW_IMPORT_UNKNOWN_TARGET };

/* Returns the INFO command whose reply describes every primary of the target. */
const char *kw_import_identity_command(const struct kw_import_job *job);
/* Compares that reply with the previous ones. For another target, it replaces the job's error. */
enum kw_import_identity kw_import_identity_check(struct kw_import_job *job, const char *info);
/* Sends the command on a new connection, and does the same. */
enum kw_import_identity kw_import_identity_query(struct kw_import_job *job, redisContext *link);

/* ---- Lost connections and failovers (reconnect.c) */

/* If the job has failed and lost its target or a source, waits for that server or its successor. Clears the error. */
void kw_import_reconnect(struct kw_import_job *job);

/* ---- Replication stream (psync_stream.c). No connection to a source may have replies pending. */

/* Resumes the stream. If the offset is gone, starts from the current one and sets `needs_rescan`. False on failure. */
bool kw_import_feed_open(struct kw_import *import);
/* Returns true if another job, or a similar tool, reads the source's stream. Call it before opening the feed. */
bool kw_import_is_followed(struct kw_import *import);
/* Applies the commands of all streams for `ms` milliseconds, or only those that have arrived if that is 0. */
void kw_import_follow(struct kw_import_job *job, unsigned ms);
/* Applies the stream up to exactly `offset`. Returns false if the job has failed, or needs a rescan. */
bool kw_import_feed_advance(struct kw_import *import, unsigned long long offset);
/* Does that for every source, up to its current offset. */
bool kw_import_catch_up(struct kw_import_job *job);
/* Sends a heartbeat if one is due, so that the source keeps the connection open. */
void kw_import_feed_acknowledge(struct kw_import *import);
/* Sends all heartbeats during a long wait. Fails the job and closes a stream that its source would wait for. */
void kw_import_watch_sources(struct kw_import_job *job);
/* Sets `end_offset` and `is_primary` from INFO replication. Returns false after failing the job. */
bool kw_import_read_offset(struct kw_import *import);
/* Does the same with the next reply of a pipeline on the key's `from`. Returns the offset. */
unsigned long long kw_import_receive_offset(const struct kw_import_key *key);

/* Replays a command of the stream, or queues the keys that it changes (replay_changes.c). Arguments end with NUL. */
void kw_import_apply(struct kw_import *import, const struct kw_arg *argv, size_t argc);

/* ---- Copying (copy_keys.c) */

/* Returns true for an error that a retry can fix, such as one caused by a failover, slot migration or slow script. */
bool kw_import_is_transient(const char *error);
/* Returns false if the job must not start another read. */
bool kw_import_may_continue(const struct kw_import_job *job);
/* Applies the streams until --share allows a read. The limit is lifted while clients are paused or changes pile up. */
void kw_import_throttle(struct kw_import *import);
/* Counts a read that has just finished toward --share. */
void kw_import_charge(struct kw_import *import, uint64_t begun_us);

/* Copies up to KW_IMPORT_PAGE borrowed keys and tracks them. Queues those that fail temporarily. */
void kw_import_copy(struct kw_import *import, struct kw_import_key *const *keys, unsigned count);

/* ---- The keys that the target has before the job (existing_keys.c). These may fail the job. */

/* Returns false if the job must not write to its claimed databases. Changes nothing, except for `checked_target`. */
bool kw_import_check_existing(struct kw_import_job *job);
/* With `flushes_target`, lists what would be deleted. Unless it is a dry run, also asks for a confirmation. */
bool kw_import_confirm_deletion(struct kw_import_job *job);
/* With `flushes_target`, empties the claimed databases. */
void kw_import_delete_existing(struct kw_import_job *job);
/* Warns of the other databases with keys, if the job would have copied them. */
void kw_import_report_unclaimed(struct kw_import_job *job);

/* ---- Writing to the target (write_to_target.c) */

/* Queues one command in RESP for the key's copy. It may flush, unless another write must follow this `kind`. */
void kw_import_write(struct kw_import_key *key, enum kw_import_write_kind kind, const char *command, size_t len);
/* Waits for the replies to all writes. Call it before sending anything else on one of the job's `targets`. */
void kw_import_flush(struct kw_import_job *job);

/* Waits until every primary of the target responds. Returns false after failing the job. */
bool kw_import_await_target(struct kw_import_job *job);
/* Sets `needs_rescan` if the target may have lost writes. Returns false if that, or its state, is unknown. */
bool kw_import_check_history(struct kw_import_job *job);
/* Waits up to `ms` until the target's replicas have every write, but not for an offline one. True if they all do. */
bool kw_import_is_replicated(struct kw_import_job *job, unsigned ms);
/* Does the same after copying the functions. */
bool kw_import_confirm(struct kw_import_job *job, unsigned ms);

/* Checks once whether writes without a reply can still run, and shows what to wait for. True if none can. */
bool kw_import_resolve_doubt(struct kw_import_job *job);

/* ---- Function libraries (functions.c) */

/* Loads the sources' function libraries on the target if they have changed, and deletes those that they have lost. */
void kw_import_copy_functions(struct kw_import_job *job);
/* Appends the name of a library that has other code on the target or, with `or_missing`, is missing. True if found. */
bool kw_import_find_different_library(struct kw_import_job *job, bool or_missing, struct kw_str *name);

/* ---- The cutover, which finishes a job with no data missing, and its steps (cutover.c) */

/*
 * Pauses writes on all sources, copies the remaining changes, and makes the sources read-only. The optional `check`
 * runs during the pause, and prevents the cutover by failing the request. Returns false if the sources are as writable
 * as before. The request has then failed if a retry cannot help.
 */
bool kw_import_switch(struct kw_import_job *job, void (*check)(struct kw_import_job *job));
/* After a cutover, prints that the sources are read-only, and how to undo that. */
void kw_import_switch_report(const struct kw_import_job *job);

/* Returns the server's 'min-replicas-to-write' if a cutover has made it read-only, or else 0. */
long long kw_import_read_only_value(redisContext *link);
/* Appends the command that makes a source with that value writable again. */
void kw_import_format_undo(const struct kw_import *import, long long read_only_value, struct kw_str *out);
/* Undoes an earlier cutover from the job's target, if there was one. May fail the job. */
void kw_import_make_target_writable(struct kw_import_job *job);

/* Returns true if a cross-slot transaction has locks on a source. */
bool kw_import_has_locks(struct kw_import_job *job);

/* Fails the request unless the job's sources still own all slots. */
bool kw_import_check_slots(struct kw_import_job *job);
