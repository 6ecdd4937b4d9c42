/*
 * Works out where Keyway would put the keys of each operation, and adds up the load. The advice on cross-slot
 * operations comes from the learner that serves `keyway-cli advice`. It assumes the default settings. No I/O. Main
 * thread.
 */
#pragma once

#include "cli/assess/operation.h"
#include "cli/assess/tally.h"
#include "cluster/family_learning/learner.h"

/* A unit is a set of keys that are always on one shard. Its name is one of these bytes, followed by a text. */
enum kw_unit_kind { KW_UNIT_KEY = 'k', KW_UNIT_TAG = 't', KW_UNIT_QUEUE = 'q', KW_UNIT_DATABASE = 'd' };

enum { KW_WORKLOAD_SAMPLERS = 16 }; /* the learner has room for the samples of this many updates */

/* Zero-initialize it on the heap, because it is large. Operations without keys do not count. */
struct kw_workload {
    uint64_t operations;
    uint64_t cross_slot;  /* operations that are atomic across slots */
    uint64_t in_queues;   /* those of them that learned families would keep in one slot */
    uint64_t split;       /* commands that the proxy would split by slot */
    uint64_t load;        /* the commands of all operations */
    uint64_t coordinated; /* the part of the load that would remain cross-slot */

    struct kw_tally keys;   /* operations by key ID; marked if they write the key */
    struct kw_tally stems;  /* operations by stem; marked if they are cross-slot */
    struct kw_tally queues; /* operations by the prefix of a job queue */
    struct kw_tally units;  /* load by unit; marked if it writes the unit */

    struct kw_sampler samplers[KW_WORKLOAD_SAMPLERS];
    struct kw_str unit; /* scratch space */
};

void kw_workload_deinit(struct kw_workload *workload);

void kw_workload_add(struct kw_workload *workload, const struct kw_operation *operation);

/*
 * Returns a new learner with the advice, which the caller frees. Call it once, after the last operation. The rows of
 * job queues have the verdict KW_VERDICT_ADVISED.
 */
struct kw_learner *kw_workload_advise(struct kw_workload *workload);

enum { KW_SCALING_SHARDS = 12 };

struct kw_scaling {
    /* Whether more shards add throughput. */
    enum { KW_SCALING_UNKNOWN, KW_SCALING_NO, KW_SCALING_LIMITED, KW_SCALING_YES } verdict;
    double capacity; /* the throughput of KW_SCALING_SHARDS shards, as a multiple of one plain server's */
    const struct kw_tally_entry *bottleneck; /* borrowed: the unit that limits the capacity, or NULL */
};

struct kw_scaling kw_workload_estimate_scaling(const struct kw_workload *workload);
