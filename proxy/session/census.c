/* Counts a worker's clients, requests and links for INFO and the metrics. */
#include "proxy/core/worker.h"
#include "proxy/session/session.h"
#include "proxy/txn/watch.h"
#include "proxy/upstream/upstream.h"

void kw_census_add(struct kw_stats *sum, const struct kw_worker *worker) {
    kw_stats_add(sum, &worker->stats);
    sum->clients += worker->clients.count;
    sum->pool_bytes += kw_pool_bytes(worker->pool);
    for (struct kw_session *s = worker->sessions; s; s = s->next) {
        sum->inflight += s->pipeline.inflight;
        sum->parked += s->pipeline.parked;
        sum->blocked += s->pipeline.hold || s->pipeline.blocked || s->wait_unpause;
        sum->tracking += s->pipeline.tracking;
        sum->subscribed += s->subscribed;
        sum->watching += kw_watch_is_active(&s->pipeline);
    }
    for (const struct kw_node *node = worker->nodes; node; node = node->next) {
        for (const struct kw_link *link = node->all; link; link = link->next) sum->links++;
    }
}
