/*
 * Groups the last minute's samples of cross-slot operations by key prefix, and decides for each prefix whether a key
 * family should put it in one slot. The metadata leader acts on the result (raft/commands/learning.c). KEYWAY ADVICE,
 * the status page, `top` and `doctor` show it. A proxy without a metadata service has its own learner.
 *
 * A prefix qualifies if its operations keep using the same few keys, as those of a job queue do. They already take
 * turns on these keys, so one slot costs them no parallelism. The most popular keys among many similar ones do not
 * count. A family also takes all other keys with its prefix, so a prefix with signs of a data set does not qualify,
 * such as a bank whose transfers share a ledger.
 *
 * No I/O. Not thread-safe. Times are monotonic milliseconds.
 */
#ifndef KW_CLUSTER_TXN_LEARNER_H
#define KW_CLUSTER_TXN_LEARNER_H

#include "cluster/keyspace/family.h"
#include "cluster/txn/samples.h"

#define KW_LEARNING_SETTING "family-learning"

/* The values of 'family-learning', from the most cautious one. */
enum kw_learning { KW_LEARNING_OFF, KW_LEARNING_ADVISE, KW_LEARNING_AUTO };

enum kw_verdict {
    KW_VERDICT_NO_PREFIX,
    KW_VERDICT_OBSERVING,   /* too few windows so far */
    KW_VERDICT_PARALLEL,    /* its operations do not keep using the same keys */
    KW_VERDICT_DATA_SET,    /* it has many other keys, which may outgrow one shard */
    KW_VERDICT_BUSY,        /* its other traffic would overload one shard */
    KW_VERDICT_MANY_GROUPS, /* each operation stays within one of many longer prefixes, such as a user's */
    KW_VERDICT_DENIED,
    KW_VERDICT_DELETED,   /* the operator has deleted its family */
    KW_VERDICT_OVERLAPS,  /* with other families */
    KW_VERDICT_ADVISED,   /* it qualifies, but the policy does not allow moves */
    KW_VERDICT_TOO_LARGE, /* this one and the next come from kw_learner_postpone() */
    KW_VERDICT_POSTPONED,
    KW_VERDICT_MOVE, /* the caller should create the family */
    KW_VERDICT_COLOCATED,
};

struct kw_learner_policy {
    const struct kw_families *families; /* borrowed, like the other fields */
    const char *deny;                   /* key prefixes, separated by spaces */
    const char *obstacle;               /* a sentence that says why no keys may move, or NULL */
};

enum { KW_LEARNER_TEXT_SIZE = KW_SAMPLE_PREFIX_MAX + 8, KW_LEARNER_REASON_SIZE = 256 };

/* The result for one prefix. */
struct kw_prefix_row {
    enum kw_verdict verdict;
    char keys[KW_LEARNER_TEXT_SIZE];                                /* a glob pattern */
    char name[KW_LEARNER_TEXT_SIZE], pattern[KW_LEARNER_TEXT_SIZE]; /* of the family that would co-locate them */
    char reason[KW_LEARNER_REASON_SIZE];                            /* sentences that explain the verdict */
    struct kw_sample example;
    uint64_t operations, rejected, attempts, us; /* estimated totals */
    uint64_t per_second;                         /* operations, in the last few seconds */
};

/* Returns true for a learned pattern such as {rq}:*, and false for one such as bull:{*}:*. */
bool kw_learner_uses_one_slot(const char *pattern);

struct kw_learner;

struct kw_learner *kw_learner_new(void);
void kw_learner_free(struct kw_learner *learner); /* accepts NULL */

/* Takes the samples out of `sampler`, and recomputes the rows. Call it about once per second. */
void kw_learner_update(struct kw_learner *learner, struct kw_sampler *sampler, const struct kw_learner_policy *policy,
                       uint64_t now_ms);

/* Returns a row, which is borrowed until the next update, or NULL after the last one. The busiest come first. */
const struct kw_prefix_row *kw_learner_row(const struct kw_learner *learner, size_t index);

/* Records that the move to a pattern did not happen. Until `until_ms`, its row gets `verdict` instead of MOVE. */
void kw_learner_postpone(struct kw_learner *learner, const char *pattern, enum kw_verdict verdict, const char *reason,
                         uint64_t until_ms);

/* Appends the reply to KEYWAY ADVICE: one map per row. */
void kw_learner_print(const struct kw_learner *learner, int resp, struct kw_str *out);

#endif
