/*
 * Moves subscribers to another process without losing or duplicating messages. Both processes subscribe to the same
 * topics, and the receiver then publishes a marker. A node sends its messages to all subscribers in the same order, so
 * the marker cuts both streams at the same point (as in a Chandy-Lamport snapshot). The sender delivers the messages
 * before it, and the receiver those after it. Each node's stream has its own cut. Worker thread only.
 */
#pragma once

#include "base/base.h"

struct kw_pubsub_cut;
struct kw_session;
struct kw_worker;

enum kw_cut_side { KW_CUT_SENDER, KW_CUT_RECEIVER };

/* Both processes use the same random `id`. */
struct kw_pubsub_cut *kw_pubsub_cut_new(struct kw_worker *worker, enum kw_cut_side side, uint64_t id);
/* Frees the cut, after which its remaining sessions get all messages. Accepts NULL. */
void kw_pubsub_cut_free(struct kw_pubsub_cut *cut);

/* Applies the cut to a subscriber's current subscriptions. A session leaves its cut when it closes. */
void kw_pubsub_cut_add(struct kw_pubsub_cut *cut, struct kw_session *session);
/* Returns true if the session is in any cut. It can be in only one. */
bool kw_pubsub_cut_includes(const struct kw_session *session);
/* Returns the session after `previous`, or the first if that is NULL. Returns NULL at the end. */
struct kw_session *kw_pubsub_cut_next(const struct kw_pubsub_cut *cut, const struct kw_session *previous);

/* Subscribes to the markers. Returns true once the nodes have confirmed that and every topic. Call it repeatedly. */
bool kw_pubsub_cut_prepare(struct kw_pubsub_cut *cut);
/* Publishes the marker on every node that the sessions use. Call it once both sides are prepared. */
void kw_pubsub_cut_publish(struct kw_pubsub_cut *cut);

/* Returns true if any node has sent the marker, so the sender may have dropped messages. */
bool kw_pubsub_cut_has_begun(const struct kw_pubsub_cut *cut);
/* Returns true if every node has sent the marker, and no earlier message is still queued. */
bool kw_pubsub_cut_is_complete(struct kw_pubsub_cut *cut);
