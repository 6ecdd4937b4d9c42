/*
 * Records where each node's stream was cut. A position is the number of markers that the worker had received. A
 * notification keeps the position of its arrival, because the event filter may deliver it after the marker.
 */
#include "proxy/pubsub/cut.h"

#include "base/alloc.h"
#include "lua/scripts/event_markers.h"
#include "proxy/core/worker.h"
#include "proxy/pubsub/pubsub_internal.h"
#include "proxy/session/session.h"
#include "proxy/upstream/link.h"

struct kw_pubsub_cut {
    LIST_ENTRY(kw_pubsub_cut) entry;
    struct kw_pubsub *pubsub;
    enum kw_cut_side side;
    uint64_t id;
    LIST_HEAD(, kw_subscriber) subscribers; /* borrowed */
    struct kw_stream_position *marks;       /* owned; at most one per node */
    size_t mark_count;
};

struct kw_pubsub_cut *kw_pubsub_cut_new(struct kw_worker *worker, enum kw_cut_side side, uint64_t id) {
    struct kw_pubsub_cut *cut = kw_malloc(sizeof(*cut));
    *cut = (struct kw_pubsub_cut){.pubsub = worker->pubsub, .side = side, .id = id};
    LIST_INSERT_HEAD(&worker->pubsub->cuts, cut, entry);
    return cut;
}

/* Returns true if `test` holds for all memberships of the cut's sessions. Calls it for each in any case. */
static bool all_members(struct kw_pubsub_cut *cut, bool (*test)(struct kw_membership *member, void *ctx), void *ctx) {
    bool all = true;
    for (struct kw_session *session = NULL; (session = kw_pubsub_cut_next(cut, session));) {
        for (struct kw_membership *member = NULL; (member = kw_pubsub_next_membership(session, member));) {
            for (struct kw_membership *part = member; part; part = part->companion) all &= test(part, ctx);
        }
    }
    return all;
}

static void assign(const struct kw_session *session, struct kw_pubsub_cut *cut) {
    for (struct kw_membership *member = NULL; (member = kw_pubsub_next_membership(session, member));) {
        for (struct kw_membership *part = member; part; part = part->companion) part->cut = cut;
    }
}

void kw_pubsub_cut_add(struct kw_pubsub_cut *cut, struct kw_session *session) {
    struct kw_subscriber *sub = session->cold->sub;
    KW_ASSERT(!sub->cut_session);
    sub->cut_session = session;
    LIST_INSERT_HEAD(&cut->subscribers, sub, cut_entry);
    assign(session, cut);
}

bool kw_pubsub_cut_includes(const struct kw_session *session) {
    return session->cold && session->cold->sub && session->cold->sub->cut_session;
}

void kw_pubsub_cut_leave(struct kw_subscriber *sub) {
    if (!sub->cut_session) return;
    assign(sub->cut_session, NULL);
    sub->cut_session = NULL;
    LIST_REMOVE(sub, cut_entry);
}

void kw_pubsub_cut_free(struct kw_pubsub_cut *cut) {
    if (!cut) return;
    while (!LIST_EMPTY(&cut->subscribers)) kw_pubsub_cut_leave(LIST_FIRST(&cut->subscribers));
    LIST_REMOVE(cut, entry);
    kw_free(cut->marks);
    kw_free(cut);
}

struct kw_session *kw_pubsub_cut_next(const struct kw_pubsub_cut *cut, const struct kw_session *previous) {
    struct kw_subscriber *sub = previous ? LIST_NEXT(previous->cold->sub, cut_entry) : LIST_FIRST(&cut->subscribers);
    return sub ? sub->cut_session : NULL;
}

/* ---- the marker */

/* A replica that only stands by for notifications must not hold up the cut. */
static bool is_spare(const struct kw_pubsub_topic *topic, const struct kw_pubsub_feed *feed) {
    return kw_pubsub_feed_node(feed)->role.is_replica && !kw_pubsub_topic_delivers_from(topic, feed);
}

static bool prepare_member(struct kw_membership *member, void *ctx KW_UNUSED) {
    const struct kw_pubsub_topic *topic = member->topic;
    bool ready = kw_pubsub_topic_ready(topic);
    for (unsigned i = 0; i < topic->source_count; i++) {
        const struct kw_source *source = &topic->sources[i];
        bool is_watching = kw_pubsub_feed_watch_markers(source->feed);
        ready &= (is_watching && source->active) || is_spare(topic, source->feed);
    }
    return ready;
}

bool kw_pubsub_cut_prepare(struct kw_pubsub_cut *cut) {
    return all_members(cut, prepare_member, NULL);
}

/* Returns false if the membership gets messages from this node. */
static bool avoids_node(struct kw_membership *member, void *node) {
    for (unsigned i = 0; i < member->topic->source_count; i++) {
        if (kw_pubsub_feed_node(member->topic->sources[i].feed) == node) return false;
    }
    return true;
}

/* The cluster bus also carries the marker to the other nodes, but may drop it. The first copy on each node counts. */
void kw_pubsub_cut_publish(struct kw_pubsub_cut *cut) {
    KW_ASSERT(cut->side == KW_CUT_RECEIVER);
    for (struct kw_node *node = cut->pubsub->worker->nodes; node; node = node->next) {
        if (all_members(cut, avoids_node, node)) continue;
        struct kw_link *link = kw_link_pool_pick(node, KW_LINK_SHARED, 0);
        if (!link) continue; /* the sender times out */
        kw_internal_request_send(link, NULL, "PUBLISH %s %s%llu", KW_EVENTS_CHANNEL, KW_CUT_MARKER,
                                 (unsigned long long)cut->id);
    }
}

static const struct kw_stream_position *find_mark(const struct kw_pubsub_cut *cut, const struct kw_node *node) {
    for (size_t i = 0; i < cut->mark_count; i++) {
        if (cut->marks[i].node == node) return &cut->marks[i];
    }
    return NULL;
}

void kw_pubsub_cut_on_marker(struct kw_pubsub *pubsub, const struct kw_node *node, struct kw_arg id) {
    uint64_t number;
    if (!kw_arg_uint(id, UINT64_MAX, &number)) return;
    for (struct kw_pubsub_cut *cut = LIST_FIRST(&pubsub->cuts); cut; cut = LIST_NEXT(cut, entry)) {
        if (cut->id != number || find_mark(cut, node)) continue;
        cut->marks = kw_realloc(cut->marks, (cut->mark_count + 1) * sizeof(*cut->marks));
        cut->marks[cut->mark_count++] = (struct kw_stream_position){node, ++pubsub->markers};
    }
}

bool kw_pubsub_cut_has_begun(const struct kw_pubsub_cut *cut) {
    return cut->mark_count > 0;
}

static bool is_member_cut(struct kw_membership *member, void *cut) {
    if (member->session->cold->sub->has_gap) return false;
    for (unsigned i = 0; member->cut == cut && i < member->topic->source_count; i++) {
        const struct kw_pubsub_feed *feed = member->topic->sources[i].feed;
        const struct kw_stream_position *mark = find_mark(cut, kw_pubsub_feed_node(feed));
        if (is_spare(member->topic, feed)) continue;
        if (!mark || kw_pubsub_feed_holds_before(feed, mark->markers)) return false;
    }
    return true;
}

bool kw_pubsub_cut_is_complete(struct kw_pubsub_cut *cut) {
    return LIST_EMPTY(&cut->subscribers) || (kw_pubsub_cut_has_begun(cut) && all_members(cut, is_member_cut, cut));
}

struct kw_outq *kw_pubsub_cut_route(const struct kw_pubsub_cut *cut, struct kw_session *session) {
    KW_ASSERT(session->cold->sub->cut_session == session);
    const struct kw_stream_position *at = &cut->pubsub->delivering, *mark = find_mark(cut, at->node);
    bool attached = kw_stream_fd(&session->stream) >= 0;
    if (!at->node) {
        /* A message that the proxy generated is in no node's stream, so both processes or neither might deliver it. */
        kw_pubsub_gap_close_session(session, "a lock event arrived during a hot restart");
        return NULL;
    }
    bool is_after_cut = mark && at->markers >= mark->markers;
    if (is_after_cut != (cut->side == KW_CUT_RECEIVER)) return NULL;
    return attached ? kw_session_push_queue(session) : &session->cold->pipeline.pushes;
}
