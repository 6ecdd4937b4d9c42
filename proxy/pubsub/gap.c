/*
 * Closes the subscribers that may have missed a message. A single server never skips one on an open connection, so
 * applications reload their state after a reconnect, and only then. docs/internals/clients.md lists the causes.
 *
 * A gap is often found while the topics are being iterated, so nothing here frees a membership except the tick.
 */
#include "base/log.h"
#include "proxy/core/worker.h"
#include "proxy/pubsub/pubsub_internal.h"
#include "proxy/session/session.h"

void kw_pubsub_gap_close_session(struct kw_session *session, const char *why) {
    static struct kw_log_limit limit;
    if (session->cold->sub->has_gap) return;
    session->cold->sub->has_gap = session->worker->pubsub->has_gaps = true;
    kw_log_limited(&limit, KW_LOG_NOTICE, "Closing %s, which may have missed messages: %s.",
                   kw_session_describe(session), why);
    kw_session_close_after_reply(session);
}

void kw_pubsub_gap_close_topic(struct kw_pubsub_topic *topic, const char *why) {
    topic->is_established = false;
    for (struct kw_membership *member = LIST_FIRST(&topic->members); member; member = LIST_NEXT(member, entry)) {
        struct kw_subscribe_wait *wait = member->session->cold->sub->wait;
        if (!member->pending) {
            kw_pubsub_gap_close_session(member->session, why);
        } else if (wait) {
            /* Its subscription can still start with the reply. */
            wait->drops_early = true;
            kw_outq_clear(&wait->early, topic->pubsub->worker->pool);
        }
    }
}

void kw_pubsub_gap_close_lane(struct kw_pubsub *pubsub, unsigned index, const char *why) {
    for (struct kw_pubsub_topic *topic = NULL; (topic = kw_pubsub_topic_next_in_lane(pubsub, index, topic));) {
        if (!topic->is_local) kw_pubsub_gap_close_topic(topic, why);
    }
}

void kw_pubsub_gap_close_notifications(struct kw_pubsub *pubsub, const struct kw_pubsub_feed *spared, const char *why) {
    for (struct kw_pubsub_topic *topic = NULL; (topic = kw_pubsub_topic_next(pubsub, topic));) {
        if (topic->everywhere && !kw_pubsub_topic_is_active(topic, spared)) kw_pubsub_gap_close_topic(topic, why);
    }
}

/* A subscriber that reads slowly, or waits for a reply, is still open. */
void kw_pubsub_gap_tick(struct kw_pubsub *pubsub) {
    if (!pubsub->has_gaps) return;
    pubsub->has_gaps = false;
    for (struct kw_session *session = pubsub->worker->sessions, *next; session; session = next) {
        next = session->next;
        if (session->cold && session->cold->sub && session->cold->sub->has_gap) kw_session_close(session);
    }
}
