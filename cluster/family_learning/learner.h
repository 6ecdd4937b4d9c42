/*
 * Groups the last minute's samples of cross-slot operations by key prefix, and gives one answer for each prefix. Only
 * the queues of known libraries (cluster/family_learning/queue.h) get a key family, which the metadata leader
 * creates (meta/families/learning.c). Other prefixes get advice. A proxy without a metadata service has its own
 * learner.
 *
 * No I/O. Not thread-safe. Times are monotonic milliseconds.
 */
#pragma once

#include "cluster/family_learning/sampler.h"
#include "cluster/keyspace/families.h"

#define KW_LEARNING_SETTING "family-learning"

/* The values of 'family-learning', from the most cautious one. */
enum kw_learning { KW_LEARNING_OFF, KW_LEARNING_ADVISE, KW_LEARNING_AUTO };

enum kw_verdict {
    KW_VERDICT_OBSERVING,
    KW_VERDICT_MOVE, /* the caller should create the queue's family */
    KW_VERDICT_COLOCATED,
    KW_VERDICT_NO_PREFIX,
    KW_VERDICT_FEW_KEYS,       /* their slots are on one shard, which is enough */
    KW_VERDICT_NEEDS_DATABASE, /* one slot would help, but no family can provide it */
    KW_VERDICT_SHARED_KEYS,    /* it may be the queue of an unknown library */
    KW_VERDICT_PARALLEL,
    KW_VERDICT_FAN_IN,      /* many keys are each used with one of a few, such as users with a leaderboard */
    KW_VERDICT_MANY_GROUPS, /* each operation stays within one ID, such as a user's */
    KW_VERDICT_LONG_SCRIPT,
    KW_VERDICT_DENIED, /* from here on, a queue that will not be learned soon */
    KW_VERDICT_DELETED,
    KW_VERDICT_OVERLAPS,
    KW_VERDICT_ADVISED,    /* the policy does not allow moves */
    KW_VERDICT_LONG_PAUSE, /* this one and the next two are refusals */
    KW_VERDICT_TOO_LARGE,
    KW_VERDICT_FAILED,
};

struct kw_learner_policy {
    const struct kw_families *families; /* borrowed, like the next two fields */
    const char *deny;                   /* key prefixes, separated by spaces */
    const char *obstacle;               /* a sentence that says why no keys may move, or NULL */
    bool has_service;
    long long keys; /* in the cluster */
};

enum { KW_LEARNER_REASON_SIZE = 448, KW_LEARNER_FIX_SIZE = 320, KW_LEARNER_QUEUES = 512 };

/* The result for one prefix. */
struct kw_prefix_row {
    enum kw_verdict verdict;
    char keys[KW_QUEUE_PATTERN_SIZE];    /* a glob pattern, or several with spaces between them */
    char reason[KW_LEARNER_REASON_SIZE]; /* sentences that explain the verdict */
    char fix[KW_LEARNER_FIX_SIZE];       /* a keyway-cli command that is safe to run by itself, or "" */
    char script[KW_SHA1_HEX + 1];        /* the digest of a script that is too slow across shards, or "" */
    struct kw_sample example;
    uint64_t operations, rejected, attempts, us; /* estimated totals */
    uint64_t recent;                             /* operations in the last few seconds */
};

/* A queue that was sampled or has a learned family. It is forgotten when a newer one needs its place. */
struct kw_queue_state {
    struct kw_queue queue; /* only the prefix is known until it is sampled; "" if this entry is unused */
    struct kw_prefix_row row;
    uint64_t first_ms, last_ms; /* of its samples */
    bool is_due;                /* the caller should try to create its family now */
    int partner;                /* index of the family whose hash tag it should take, or -1 */

    /* The caller sets these. */
    struct kw_refusal {
        enum kw_verdict verdict; /* MOVE after a transient failure; OBSERVING if there is no refusal */
        char reason[KW_LEARNER_REASON_SIZE];
        uint64_t delay_ms, until_ms;
        long long keys; /* in the cluster; it also ends when many of them are gone */
    } refusal;
    uint64_t used_ms; /* the last use of its family, or the last attempt to change it */
};

struct kw_learner;

struct kw_learner *kw_learner_new(void);
void kw_learner_free(struct kw_learner *learner); /* accepts NULL */

/* Takes the samples out of `sampler`, and recomputes the rows. Call it about once per second. */
void kw_learner_update(struct kw_learner *learner, struct kw_sampler *sampler, const struct kw_learner_policy *policy,
                       uint64_t now_ms);

/* Returns all KW_LEARNER_QUEUES entries, borrowed. */
struct kw_queue_state *kw_learner_queues(struct kw_learner *learner);
/* Returns the entry with this prefix, which it adds if necessary. */
struct kw_queue_state *kw_learner_queue(struct kw_learner *learner, const char *prefix);
/*
 * Copies up to `max` queues whose learned families may be evicted to `out`, and returns their number. The least
 * recently used comes first. The time is that of the last update.
 */
size_t kw_learner_find_evictable(const struct kw_learner *learner, const struct kw_families *families,
                                 struct kw_queue *out, size_t max);
/* Returns MOVE if the policy allows a family for the queue. Otherwise, also fills in the row's reason. */
enum kw_verdict kw_learner_check(const struct kw_learner_policy *policy, const struct kw_queue *queue,
                                 struct kw_prefix_row *row);

/* Returns a row, which is borrowed until the next update, or NULL after the last one. The costliest come first. */
const struct kw_prefix_row *kw_learner_row(const struct kw_learner *learner, size_t index);

/* Appends the reply to KEYWAY ADVICE: one map per row. */
void kw_learner_print(const struct kw_learner *learner, int resp, struct kw_str *out);
