/*
 * Process-wide subscriber counts: the clients of all workers, and the workers' subscriptions on the nodes. A node
 * counts each worker as one subscriber, so these are needed to compute the true number of receivers. A mutex protects
 * the counts. Message delivery does not use them.
 */
#ifndef KW_PROXY_PUBSUB_RECEIVERS_H
#define KW_PROXY_PUBSUB_RECEIVERS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/arg.h"

enum kw_topic_kind { KW_TOPIC_CHANNEL, KW_TOPIC_PATTERN, KW_TOPIC_SHARD, KW_TOPIC_KINDS };

struct kw_receivers;

struct kw_receivers *kw_receivers_new(void);
void kw_receivers_free(struct kw_receivers *receivers);

/* Adds `change` to the number of subscribed clients. Any thread. */
void kw_receivers_add_clients(struct kw_receivers *receivers, enum kw_topic_kind kind, const char *name, size_t len,
                              int change);

/* Adds `change` to the number of this proxy's subscriptions on the node with this address. Any thread. */
void kw_receivers_add_upstream(struct kw_receivers *receivers, enum kw_topic_kind kind, const char *name, size_t len,
                               const char *node, int change);

/* Returns a wrapping change counter for kw_receivers_of(). Lock-free. Any thread. */
uint32_t kw_receivers_version(struct kw_receivers *receivers);

/*
 * Returns the number of receivers of a message for which the node counted `at_node`: this proxy's clients plus the
 * node's other subscribers. `kind` is CHANNEL, which includes patterns, or SHARD. `since` is the value of
 * kw_receivers_version() before the message was sent.
 *
 * Clients are counted as of `since`, because they can receive the message and leave before the node's reply is read. A
 * subscription that was canceled since then may have been in the node's count, so it still counts as this proxy's. Any
 * thread.
 */
long long kw_receivers_of(struct kw_receivers *receivers, enum kw_topic_kind kind, const char *name, size_t len,
                          const char *node, long long at_node, uint32_t since);

/* Returns a channel's subscriber count for PUBSUB NUMSUB, given the nodes' total `at_nodes`. Any thread. */
long long kw_receivers_subscribers(struct kw_receivers *receivers, enum kw_topic_kind kind, const char *name,
                                   size_t len, long long at_nodes);

/* Returns false if this proxy is still subscribed to the name although none of its clients is. Any thread. */
bool kw_receivers_may_show(struct kw_receivers *receivers, enum kw_topic_kind kind, const char *name, size_t len);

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

#endif
