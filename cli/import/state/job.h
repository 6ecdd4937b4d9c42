/*
 * The state that all parts of an import or export share: the job, its sources and their keys. cli/import/runner.c has
 * an overview. Main thread.
 */
#pragma once

#include <hiredis/hiredis.h>
#include <limits.h>
#include <stdio.h>

#include "base/arg.h"
#include "base/args.h"
#include "base/str.h"
#include "base/table.h"
#include "cli/command/command.h"
#include "cli/import/state/estimate.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/topology/topology.h"

enum { KW_IMPORT_PAGE = 500, KW_IMPORT_REPLID = 40, KW_IMPORT_UNKNOWN = -1, KW_IMPORT_SHOWN = 200 };
enum { KW_IMPORT_BATCH_BYTES = 4 * 1024 * 1024 };       /* maximum size of one batch of keys */
enum { KW_IMPORT_LARGE_BYTES = 32 * 1024 * 1024 };      /* a key of this size is copied in parts */
enum { KW_IMPORT_SAMPLED_BYTES = 128 };                 /* MEMORY USAGE sees all elements of a smaller key */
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

/* The elements at the ends of a list that its copy lacks; see cli/import/rebuild/gaps.h. */
struct kw_import_gaps {
    long long head, tail;
    bool are_open; /* until a repair has checked the length, even if pops have emptied both */
};

/* A key to copy, track or compare. */
struct kw_import_key {
    struct kw_table_node node; /* in kw_import_set.table */
    struct kw_import_key *previous, *next;
    struct kw_import_source *source; /* borrowed */
    char *reason;                    /* owned; why the key could not be written, or NULL */
    redisContext *from, *to;         /* borrowed; connected to the databases of the key and of its copy */
    unsigned database, into;         /* on the source and on the target */
    unsigned writes;                 /* in flight; each keeps the key allocated */
    bool is_late;                    /* it was queued only for changes after the source's `target_offset` */

    /* For a tracked key. */
    unsigned lagging;                /* the commands that named it while the stream was behind */
    bool is_volatile;                /* it may have a TTL */
    bool was_changed;                /* set by every replayed command */
    bool is_blocked;                 /* one of its writes is held, so later ones must be too */
    enum kw_import_copy_state state; /* of a list without its gaps */
    struct kw_import_gaps gaps;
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
     * kw_import_tracking_remap(). Returns false if copying must wait.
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
struct kw_import_source {
    struct kw_import_job *job; /* borrowed */
    char address[KW_TOPO_ADDR_SIZE];
    redisContext *links[KW_DATABASES_MAX]; /* owned; by database, or only the first without `all_databases` */
    redisContext *control;                 /* links[0], for commands on the entire server */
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

    struct kw_import_set changed;      /* queued for copying. A tracked key is only repaired (see kw_rebuild). */
    struct kw_import_set rejected;     /* their latest copy failed permanently, so they are missing from the target */
    struct kw_import_set postponed;    /* streams whose copies lack records of XADD IDMPAUTO */
    struct kw_import_set suspects;     /* they did not match their copies, and will be compared again */
    struct kw_import_set busy;         /* they changed during every comparison, so they need a pause of writes */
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
    uint64_t page_ms, reported_ms;      /* when the last page was scanned, and when progress was last shown */
    struct kw_import_estimate estimate; /* for `phase` */
    uint64_t measured_bytes;            /* of all keys that were copied or compared so far */
    uint64_t total_bytes;               /* on the sources when `phase` began; 0 if unknown */
    char status[400];                   /* a sentence about what is taking long */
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
    struct kw_import_source *sources;        /* owned */
    unsigned count;
    uint16_t *owners; /* owned; by slot, the index of its source when the job began. NULL for a standalone server. */
    struct kw_topology *topology;            /* a reference to the latest one; likewise */
    unsigned queries;                        /* for it */
    redisContext *targets[KW_DATABASES_MAX]; /* owned; by database, opened on first use */
    redisContext *control;                   /* owned; likewise, for commands on the entire target */
    unsigned claimed;                        /* bit mask of the target's databases that belong to the job */
    unsigned long long history, evicted;     /* sums of the history IDs and evictions of the target's primaries */
    unsigned long long mapping;              /* see kw_import_tracking_remap() */
    struct kw_import_writer writers[KW_DATABASES_MAX]; /* of `targets` */
    struct kw_import_reconnects reconnects;            /* to the target */
    char offline[KW_TOPO_ADDR_SIZE];                   /* the offline replica that was last reported, or "" */
    struct kw_args target_ids; /* owned; the IDs that the target has last reported; see identity.c */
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
    redisReply *reply;       /* owned; see kw_import_link_ask() */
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
static inline bool kw_import_job_is_unattended(const struct kw_import_job *job) {
    return job->options->no_follow || (job->options->switches && !job->began_on_terminal);
}

struct kw_import_source *kw_import_job_find_source(struct kw_import_job *job, const char *address); /* or NULL */

/* Sets the job's `error`, unless it has one. Returns false. */
bool kw_import_job_fail(struct kw_import_job *job, const char *fmt, ...) KW_PRINTF(2, 3);

static inline bool kw_import_job_failed(const struct kw_import_job *job) {
    return job->error[0] != '\0';
}

/* Sets `request_error`, unless the job has one. The copy is still valid, so the job can continue. Returns false. */
bool kw_import_job_fail_request(struct kw_import_job *job, const char *fmt, ...) KW_PRINTF(2, 3);

static inline bool kw_import_job_request_failed(const struct kw_import_job *job) {
    return job->request_error[0] != '\0';
}

/* Sets `needs_rescan` and `rescan_reason`. Fails a job that writes nothing instead. */
void kw_import_job_rescan(struct kw_import_job *job, const char *fmt, ...) KW_PRINTF(2, 3);

/* Returns false if the job must not start another read. */
bool kw_import_job_may_continue(const struct kw_import_job *job);

/* Ends a comparison that cannot succeed. The request must have failed. */
void kw_import_job_abandon_verification(struct kw_import_job *job);
