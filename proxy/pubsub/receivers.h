/*
 * Process-wide subscriber counts, for INFO and for the replies of nodes that do not know a channel's subscribers: those
 * without the module, and those that lack a report (census.c). A mutex protects the counts. Message delivery does not
 * use them.
 */
#pragma once

#include "base/arg.h"

enum kw_topic_kind { KW_TOPIC_CHANNEL, KW_TOPIC_PATTERN, KW_TOPIC_SHARD, KW_TOPIC_KINDS };

struct kw_receivers;

struct kw_receivers *kw_receivers_new(void);
void kw_receivers_free(struct kw_receivers *receivers);

/* Adds to the number of subscribed clients, and to the number of workers that subscribe for them. Any thread. */
void kw_receivers_add(struct kw_receivers *receivers, enum kw_topic_kind kind, struct kw_arg name, int clients,
                      int workers);

/* What a reply counts: NUMSUB, NUMPAT, SHARDNUMSUB or SPUBLISH, and PUBLISH. The first three match the topic kinds. */
enum kw_count_kind { KW_COUNT_CHANNEL, KW_COUNT_PATTERNS, KW_COUNT_SHARD, KW_COUNT_MESSAGE };
extern const char *const kw_count_names[]; /* in KW.PUBSUB */

struct kw_count {
    long long correction; /* to add to the node's count */
    long long minimum;    /* the count of this process alone */
};

/* Returns this process's part of a count. KW_COUNT_PATTERNS ignores the name. Any thread. */
struct kw_count kw_receivers_of(struct kw_receivers *receivers, enum kw_count_kind kind, struct kw_arg name);

/*
 * Calls `visit` with the client count of each subscribed channel and pattern. The work is bounded by
 * KW_RECEIVERS_SAMPLE: with more channels than that, only that many `candidates` are checked, and at most that many
 * patterns are visited. `visit` runs under the lock. Any thread.
 */
enum { KW_RECEIVERS_SAMPLE = 64 };
void kw_receivers_sample(struct kw_receivers *receivers, const struct kw_arg *candidates, size_t count,
                         void (*visit)(void *ctx, enum kw_topic_kind kind, const struct kw_arg *name, long clients),
                         void *ctx);

/* Returns the number of names of that kind that this proxy's clients are subscribed to. Any thread. */
size_t kw_receivers_count(struct kw_receivers *receivers, enum kw_topic_kind kind);
