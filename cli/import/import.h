/*
 * `keyway-cli import`: the keys of a live Redis come to a cluster by value, and its replication stream tells which have
 * changed since.
 *
 * The stream loses no change and no place: after an interruption it goes on at the byte where it was. What it says is
 * not repeated at the cluster. Each key that it names is copied again (DUMP, RESTORE), whole and with its TTL, so that
 * a copy that is made twice does no harm, whatever dies when. Once no key is left that has changed, both sides are the
 * same. If the cluster cannot read the source's DUMP format, keys are rebuilt with ordinary commands instead (see
 * rebuild.h). Main thread.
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
enum { KW_IMPORT_BATCH_BYTES = 4 * 1024 * 1024 };       /* of the keys that are copied together */
enum { KW_IMPORT_REASON = 200 };                        /* size of a buffer for the reason why a key was rejected */
enum { KW_IMPORT_NO_TTL = -1, KW_IMPORT_MISSING = -2 }; /* replies to PEXPIRETIME and HPEXPIRETIME */

/* A key that is to be copied, or looked at again. */
struct kw_import_key {
    struct kw_table_node node; /* of a set */
    struct kw_import_key *next;
    char *reason; /* own; why the cluster rejected the key. NULL outside the set `rejected`. */
    size_t len;
    char name[];
};

/* Each key once, in the order in which they came. All zeros: empty. */
struct kw_import_set {
    struct kw_table table;
    struct kw_import_key *first, *last; /* own */
};

/* What the import is going over, page by page; after each phase comes the next. */
enum kw_import_phase {
    KW_IMPORT_COPY,    /* all keys of the source */
    KW_IMPORT_SWEEP,   /* all keys of the cluster: does the source still have them? */
    KW_IMPORT_COMPARE, /* all keys of the source: are they the same there? */
    KW_IMPORT_FOLLOW,  /* only changes */
};

struct kw_import_options {
    const char *source, *proxy; /* "host:port"; borrowed, as the next */
    /* The primaries of a Redis Cluster, of which `source` is one; none: a Redis without cluster mode. */
    const char *const *sources;
    unsigned source_count;
    const char *state;         /* path; NULL: by the name of the source */
    struct kw_cli_login login; /* at the source */
    unsigned database, into;   /* at the source, and at the proxy */
    unsigned share;            /* of the source's time, percent */
    bool cluster;              /* `source` is a node of a Redis Cluster */
    bool finish;               /* --switch */
    bool no_follow, json;
};

struct kw_import {
    const struct kw_import_options *options; /* ref */
    redisContext *source, *proxy;            /* own */
    redisContext *feed;                      /* own: the replication stream; NULL: it is interrupted */
    bool expires_at;                         /* the source knows PEXPIRETIME (Redis 7) */
    bool has_field_ttls;                     /* the source supports HPEXPIRETIME */
    bool formats_differ;                     /* a shard has rejected the source's DUMP format */
    char state[PATH_MAX];

    char run_id[KW_IMPORT_REPLID + 1]; /* of the source's process: another one gives keys in another order */
    char replid[KW_IMPORT_REPLID + 1]; /* the history that offsets count in; "": none yet */
    unsigned long long offset;         /* of the stream, as far as it was read */
    unsigned long long round_offset;   /* as it was when `round` was begun */
    unsigned long long safe_offset;    /* what changed before was copied: a new process goes on from here */
    int selected;                      /* database of the stream, or KW_IMPORT_UNKNOWN */
    uint64_t heard_ms;                 /* when the source was last told that somebody listens */

    struct kw_import_set changed;  /* to be copied in the next round */
    struct kw_import_set round;    /* to be copied now */
    struct kw_import_set suspects; /* were different when they were compared */
    struct kw_import_set rejected; /* their latest copy failed permanently, so they are missing from the cluster */
    /* Whether `changed`, or `round`, has keys that the stream will not name again: until they are copied no later place
     * is remembered. */
    bool owes, owes_round;
    unsigned long long goal; /* where the source was when the last phase ended */
    bool has_goal;
    long long min_replicas; /* setting of the source, before writes were refused by it */
    uint64_t waited_ms;     /* for so long writes had to wait at the end */
    unsigned looks, doubts; /* how often suspects were looked at; and how often in a row some were different */
    enum kw_import_phase phase;
    char cursor[24];
    bool again; /* the source was flushed, or changes were missed: all phases have to be gone through once more */

    unsigned long long keys, seen, copied; /* seen: of this phase */
    char trouble[512];                     /* "" none; why it cannot go on */
};

/* ---- one source */

/* `options` is borrowed. */
struct kw_import *kw_import_new(const struct kw_import_options *options);
void kw_import_free(struct kw_import *import);

/* Connects to both ends. `fresh`: the database of the cluster must be empty. False, and reported: not to be had. */
bool kw_import_open(struct kw_import *import, bool fresh);
/* Begins, or goes on where it was. False: `trouble` says why not. */
bool kw_import_begin(struct kw_import *import);
/* One page of changes, and one of the phase. Waits for changes for `idle_ms` at most when there is nothing else to do.
 */
void kw_import_step(struct kw_import *import, unsigned idle_ms);
/* Whether all that was written before the last phase ended is in the cluster; more may have changed since. */
bool kw_import_is_complete(struct kw_import *import);
/* Has `keys` brought up to date. */
void kw_import_keys_count(struct kw_import *import);

/* ---- sets of keys */

struct kw_import_key *kw_import_key_new(const char *name, size_t len); /* kw_free ends it */
void kw_import_set_add(struct kw_import_set *set, const char *name, size_t len);
bool kw_import_set_has(const struct kw_import_set *set, const struct kw_import_key *key);
void kw_import_set_clear(struct kw_import_set *set);
/* Takes up to KW_IMPORT_PAGE keys out, which the caller frees. */
unsigned kw_import_set_take(struct kw_import_set *set, struct kw_import_key *page[KW_IMPORT_PAGE]);

/* The key's name for a message. Returns `out`. */
const char *kw_import_key_show(const struct kw_import_key *key, char out[KW_IMPORT_SHOWN]);

/* Has a key copied (again) that the stream does not name. */
void kw_import_owe(struct kw_import *import, const struct kw_import_key *key);

/* ---- the stream */

/* Connects, where it was or, if the source no longer has that, now: then `again` is set. False: not to be had now. */
bool kw_import_feed_open(struct kw_import *import);
/* Takes what has come, after at most `wait_ms`. */
void kw_import_feed_read(struct kw_import *import, unsigned wait_ms);

/* ---- copying and comparing; keys are borrowed */

/* At most KW_IMPORT_PAGE at once. Copies them. What cannot be copied now goes to `changed`. False: `trouble` says why
 * it makes no sense to go on. */
bool kw_import_copy(struct kw_import *import, struct kw_import_key *const *keys, unsigned count);

/* Returns the next reply on `link`, which the caller frees. Sets `trouble` and returns NULL if the connection is lost.
 */
redisReply *kw_import_next_reply(struct kw_import *import, redisContext *link);

/* Handles an error reply from the source: queues the key again if the error is temporary, or sets `trouble`. */
void kw_import_record_read_error(struct kw_import *import, const struct kw_import_key *key, const redisReply *error);

/* Records the outcome of writing a key to the cluster. `error` is an error reply or another reason; NULL is success. */
void kw_import_record_result(struct kw_import *import, const struct kw_import_key *key, const char *error);

/* Sets `same` for each key that has the same type, length and TTL on both sides, and the same stream state. */
void kw_import_compare(struct kw_import *import, struct kw_import_key *const *keys, unsigned count, bool *same);

/* Adds those that the source no longer has to `changed`, by which they are removed. */
void kw_import_sweep(struct kw_import *import, struct kw_import_key *const *keys, unsigned count);

/* ---- where it was: a file, written about once a second */

/* False: it begins anew. */
bool kw_import_state_load(struct kw_import *import);
/* Does nothing while a key is owed. */
void kw_import_state_save(struct kw_import *import);

#endif
