/*
 * Counts subscribers in the whole process: clients of all workers, and the workers' own subscriptions at the nodes. A
 * node counts each worker as one subscriber; with these numbers the true number of receivers can be calculated. There
 * is one for the process, behind a lock. The delivery of messages does not use it.
 */
#ifndef KW_PROXY_PUBSUB_RECEIVERS_H
#define KW_PROXY_PUBSUB_RECEIVERS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/arg.h"

/* The kinds of topics. */
enum kw_topic_kind { KW_TOPIC_CHANNEL, KW_TOPIC_PATTERN, KW_TOPIC_SHARD, KW_TOPIC_KINDS };

struct kw_receivers;

struct kw_receivers *kw_receivers_new(void);
void kw_receivers_free(struct kw_receivers *receivers);

/* Adds `change` to the number of subscribed clients. Any thread. */
void kw_receivers_add_clients(struct kw_receivers *receivers, enum kw_topic_kind kind, const char *name, size_t len,
                              int change);

/* Adds `change` to the number of our subscriptions at the node with this address. Any thread. */
void kw_receivers_add_upstream(struct kw_receivers *receivers, enum kw_topic_kind kind, const char *name, size_t len,
                               const char *node, int change);

/* A counter of changes, for kw_receivers_of. It may overflow. Takes no lock. Any thread. */
uint32_t kw_receivers_moment(struct kw_receivers *receivers);

/*
 * How many subscribers received a message, when the node where it was published counted `at_node`: our clients, and
 * others that are subscribed at that node. `kind` is CHANNEL, which includes patterns, or SHARD. `since` is
 * kw_receivers_moment() before the message was sent.
 *
 * A change after that moment may have reached the node before or after the message. So clients that subscribed since
 * are not counted, and subscriptions that ended since are still taken for ours. The result never includes a subscriber
 * that did not get the message. Any thread.
 */
long long kw_receivers_of(struct kw_receivers *receivers, enum kw_topic_kind kind, const char *name, size_t len,
                          const char *node, long long at_node, uint32_t since);

/* How many subscribers a channel has, when all nodes together report `at_nodes` (PUBSUB NUMSUB). Any thread. */
long long kw_receivers_subscribers(struct kw_receivers *receivers, enum kw_topic_kind kind, const char *name,
                                   size_t len, long long at_nodes);

/*
 * False when the nodes have only subscriptions of ours for this name, and no client is subscribed any more, as far as
 * this process knows. Any thread.
 */
bool kw_receivers_may_show(struct kw_receivers *receivers, enum kw_topic_kind kind, const char *name, size_t len);

/*
 * Calls `visit` for the channels and patterns that our clients are subscribed to, with the number of clients. The work
 * is bounded: of more than KW_RECEIVERS_SAMPLE channels, it visits only those among the first so many `candidates`, and
 * it visits at most that many patterns. `visit` runs under the lock. Any thread.
 */
enum { KW_RECEIVERS_SAMPLE = 64 };
void kw_receivers_sample(struct kw_receivers *receivers, const struct kw_arg *candidates, size_t count,
                         void (*visit)(void *ctx, enum kw_topic_kind kind, const struct kw_arg *name, long clients),
                         void *ctx);

/* How many names of that kind our clients are subscribed to. Any thread. */
size_t kw_receivers_count(struct kw_receivers *receivers, enum kw_topic_kind kind);

#endif
