/* The state and functions that the files for learned families share. */
#pragma once

#include "cluster/family_learning/learner.h"
#include "cluster/nodes/node_info.h"
#include "meta/families/commands.h"
#include "meta/families/learning.h"

enum {
    KW_LEARNING_PAUSE_MS = 500,
    KW_LEARNED_MAX = 200,       /* all families share one record */
    KW_LEARNING_BATCH_MAX = 64, /* families in one change, because each change scans all keys */
};

/* A change of the families. An undo takes several. */
struct kw_learning_job {
    struct kw_api *api;
    struct kw_api_pending *pending; /* the request of a client, or NULL */
    struct kw_queue queues[KW_LEARNING_BATCH_MAX];
    size_t count;
    bool has_narrowed;
    char tags[KW_LEARNING_BATCH_MAX][KW_LEARNED_TAG_LEN]; /* that the families take from others, or zeros */
    const char *requested_tag; /* static; where a new family goes, or NULL to choose a shard */
    unsigned slot;             /* that FAMILY RELOCATE empties */
    unsigned share, step;      /* an undo takes `step` from the family's share, and deletes it if that is smaller */
};

struct kw_learning_state {
    struct kw_learner *learner; /* owned; NULL until it is needed */
    struct kw_sampler sampler;
    uint64_t auto_until_ms, advise_until_ms; /* a proxy has recently reported this mode */
    struct kw_str deny, next_deny;           /* owned; the prefixes of the last two periods, and of the current one */
    uint64_t deny_until_ms;                  /* the end of the current period */
    unsigned jobs;                           /* in progress */
    unsigned halvings;                       /* of the batch size, to find the family that made a batch fail */
};

/* ---- learning.c */

struct kw_learning_state *kw_learning_state(const struct kw_api *api);
/* Creates the learner if there is none. */
struct kw_learner *kw_learning_learner(const struct kw_api *api);

/* ---- learning_policy.c */

/* Records the settings that a proxy has reported. */
void kw_learning_policy_record(struct kw_api *api, const struct kw_arg *mode, const struct kw_arg *deny);
bool kw_learning_policy_is_automatic(const struct kw_api *api);
struct kw_learner_policy kw_learning_policy(struct kw_api *api);

/* ---- learning_placement.c */

/* Returns the INFO fields of a responsive primary that has slots, and otherwise NULL. */
const struct kw_node_info *kw_learning_placement_primary_info(const struct kw_api *api, unsigned node);
/* Returns true for a learned family that may have keys on this primary. With `alone`, it has none on others. */
bool kw_learning_placement_is_on_node(const struct kw_map *map, const struct kw_families *families, size_t family,
                                      unsigned node, bool alone);
/* Returns the tag of `slot`, or of another slot if this primary does not own that one. */
const char *kw_learning_placement_tag_on_node(const struct kw_map *map, int node, unsigned slot);
/* Returns the tag of a slot on the primary with the fewest learned families, among those that are at most half full. */
const char *kw_learning_placement_choose_tag(const struct kw_api *api, const struct kw_families *families,
                                             const char *prefix);
/* Returns true if a primary is filling up, and uses far more memory than the others. */
bool kw_learning_placement_is_outgrown(const struct kw_api *api, unsigned node);
/* Returns the percentage of maxmemory up to which a new family leaves its shard short of being outgrown. */
unsigned kw_learning_placement_memory_limit_percent(const struct kw_api *api);

/* ---- learning_job.c */

struct kw_learning_job *kw_learning_job_new(struct kw_api *api, struct kw_api_pending *pending);
void kw_learning_job_free(struct kw_learning_job *job);
/* Returns true if one family has made a batch fail, in which case smaller batches follow. */
bool kw_learning_job_splits(const struct kw_learning_job *job, const struct kw_family_outcome *outcome);
/* The `done` of a job: updates its queues, replies to the client if there is one, and frees the job. */
void kw_learning_job_end(void *ctx, const struct kw_family_outcome *outcome);
/* Replaces `*families`, which is owned or NULL, with a list that follows it or `from`. */
void kw_learning_job_set_family(struct kw_families **families, const struct kw_families *from, const char *name,
                                const char *pattern, const struct kw_learned *learned);
void kw_learning_job_describe(const struct kw_learning_job *job, const char *verb, struct kw_str *out);

/* ---- learning_eviction.c */

/* Returns how many more families may be learned. That includes the places of those that can be evicted afterward. */
size_t kw_learning_eviction_room(struct kw_api *api);
/* Returns true if it has started a job, because there are more than KW_LEARNED_MAX families. */
bool kw_learning_eviction_start(struct kw_api *api);

/* ---- learning_undo.c */

/* Returns true if it has started a job. */
bool kw_learning_undo_next(struct kw_api *api);
