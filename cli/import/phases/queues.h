/* Finds the applications' job queues in the sources. Main thread. */
#pragma once

#include "cli/import/state/job.h"
#include "cluster/family_learning/queue.h"

struct kw_import_queue {
    struct kw_queue queue;
    unsigned long long bytes; /* an estimate */
    bool fits;                /* on one shard */
};

/* Searches the keys that go to database 0. Returns the number of queues, and points `*queues` at them. */
unsigned kw_import_queues_find(struct kw_import_job *job, const struct kw_import_queue **queues);
/* Does the same unless all keys have been copied, and creates the queues' key families. */
void kw_import_queues_learn(struct kw_import_job *job);
