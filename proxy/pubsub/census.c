/*
 * Tells the other primaries how many clients a channel or pattern has here. A script or transaction publishes on the
 * shard of its keys, and needs the count there and then. Like a weight, a report ends with its feed.
 *
 * The reports only improve a count, so a node that is slow or down delays a SUBSCRIBE just briefly.
 */
#include <string.h>

#include "base/alloc.h"
#include "proxy/core/worker.h"
#include "proxy/pubsub/pubsub_internal.h"
#include "proxy/upstream/link.h"

enum { MAX_REPORTS = 200000 }; /* per worker, for all nodes together; further topics are not reported */

/* What a topic has last reported to a node. */
struct kw_census_report {
    uint64_t feed_id; /* it is void unless the node's feed still has this ID */
    long long clients;
};

static size_t count_topics(const struct kw_pubsub *pubsub) {
    return pubsub->topics[KW_TOPIC_CHANNEL].count + pubsub->topics[KW_TOPIC_PATTERN].count;
}

static struct kw_census_report *report_for(struct kw_pubsub_topic *topic, const struct kw_pubsub_feed *feed) {
    size_t index = kw_pubsub_feed_node(feed)->index;
    if (index >= topic->report_count) {
        topic->reports = kw_realloc(topic->reports, (index + 1) * sizeof(*topic->reports));
        memset(topic->reports + topic->report_count, 0, (index + 1 - topic->report_count) * sizeof(*topic->reports));
        topic->report_count = index + 1;
    }
    struct kw_census_report *report = &topic->reports[index];
    uint64_t id = kw_pubsub_feed_census_id(feed);
    if (report->feed_id != id) *report = (struct kw_census_report){.feed_id = id};
    return report;
}

static void send_report(struct kw_pubsub_topic *topic, struct kw_pubsub_feed *feed, long long clients) {
    struct kw_census_report *report = report_for(topic, feed);
    if (clients != report->clients) kw_pubsub_feed_report(feed, topic, clients);
    report->clients = clients;
}

static void report_to(struct kw_pubsub_topic *topic, struct kw_pubsub_feed *feed) {
    send_report(topic, feed, (long long)topic->weight - kw_pubsub_topic_counted(topic, feed));
}

/* The primary that has the channels needs no reports at first, but it gets them too, because the channels can move. */
static void enroll_primaries(struct kw_pubsub *pubsub) {
    pubsub->census_nodes = 0;
    for (struct kw_node *node = pubsub->worker->nodes; node; node = node->next) {
        if (!node->serves_slots || node->failed || node->module == KW_MODULE_ABSENT) continue;
        pubsub->census_nodes++;
        struct kw_pubsub_feed *feed = kw_pubsub_feed_get(pubsub, node);
        if (!feed || !kw_pubsub_feed_enroll(feed)) continue;
        for (struct kw_pubsub_topic *topic = NULL; (topic = kw_pubsub_topic_next(pubsub, topic));)
            if (topic->is_in_census) report_to(topic, feed);
    }
}

void kw_pubsub_census_add(struct kw_pubsub_topic *topic) {
    struct kw_pubsub *pubsub = topic->pubsub;
    if (topic->kind == KW_TOPIC_SHARD || topic->is_local) return;
    if (pubsub->census_topics == 0) enroll_primaries(pubsub);
    topic->is_in_census = count_topics(pubsub) * pubsub->census_nodes <= MAX_REPORTS;
    pubsub->census_topics += topic->is_in_census;
}

void kw_pubsub_census_update(struct kw_pubsub_topic *topic) {
    if (!topic->is_in_census) return;
    for (struct kw_pubsub_feed *feed = NULL; (feed = kw_pubsub_feed_next_enrolled(topic->pubsub, feed));)
        report_to(topic, feed);
}

void kw_pubsub_census_remove(struct kw_pubsub_topic *topic) {
    KW_ASSERT(topic->weight == 0 && topic->source_count == 0);
    kw_pubsub_census_update(topic);
    topic->pubsub->census_topics -= topic->is_in_census;
    kw_free(topic->reports);
}

bool kw_pubsub_census_has_arrived(const struct kw_pubsub *pubsub, uint64_t serial) {
    for (struct kw_pubsub_feed *feed = NULL; (feed = kw_pubsub_feed_next_enrolled(pubsub, feed));) {
        if (kw_pubsub_feed_is_worth_awaiting(feed, serial)) return false;
    }
    return true;
}

/* A former primary must lose its feed, because its removal waits until no worker listens there. */
static void dismiss(struct kw_pubsub *pubsub, struct kw_pubsub_feed *feed) {
    for (struct kw_pubsub_topic *topic = NULL; (topic = kw_pubsub_topic_next(pubsub, topic));)
        if (topic->is_in_census) send_report(topic, feed, 0);
    kw_pubsub_feed_dismiss(feed);
}

void kw_pubsub_census_tick(struct kw_pubsub *pubsub) {
    for (struct kw_pubsub_feed *feed = NULL; (feed = kw_pubsub_feed_next_enrolled(pubsub, feed));) {
        if (pubsub->census_topics == 0 || !kw_pubsub_feed_node(feed)->serves_slots) dismiss(pubsub, feed);
    }
    if (pubsub->census_topics > 0) enroll_primaries(pubsub);
}
