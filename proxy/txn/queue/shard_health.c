/* A shard is unresponsive if its primary rejects commands or does not reply, or if its replicas do not confirm. */
#include "proxy/txn/queue/shard_health.h"

#include "proxy/core/worker.h"
#include "proxy/txn/steps/replication.h"
#include "proxy/upstream/link.h"
#include "proxy/upstream/watch_set.h"

static bool is_unresponsive(const struct kw_txn_scheduler *scheduler, const struct kw_node *node) {
    uint64_t now_us = kw_worker_now_us(scheduler->worker);
    bool rejects = node->outage.cause && now_us - node->outage.seen_us < KW_UNRESPONSIVE_US;
    return rejects || !kw_node_is_responsive(node) || kw_txn_replication_is_stalled(node);
}

/* A read has links of its own, so the node's shared links may show nothing. */
static bool delays_read(const struct kw_txn_run *run, const struct kw_node *node) {
    const struct kw_link *link = run->read_watches ? kw_watch_set_link(run->read_watches, node) : NULL;
    return link && link->head && kw_link_stalled_us(link, kw_worker_now_us(node->worker)) >= KW_UNRESPONSIVE_US;
}

void kw_txn_shard_health_check(const struct kw_txn_run *run) {
    struct kw_txn_scheduler *scheduler = run->scheduler;
    for (const struct kw_node *node = scheduler->worker->nodes; node; node = node->next) {
        uint64_t bit = 1ULL << node->index % 64;
        if (!node->serves_slots || !(run->shards.bits & ~scheduler->unresponsive_shards & bit)) continue;
        if (is_unresponsive(scheduler, node) || delays_read(run, node)) scheduler->unresponsive_shards |= bit;
    }
}

void kw_txn_shard_health_tick(struct kw_txn_scheduler *scheduler) {
    scheduler->unresponsive_shards = 0;
    for (const struct kw_node *node = scheduler->worker->nodes; node; node = node->next) {
        if (node->serves_slots && is_unresponsive(scheduler, node))
            scheduler->unresponsive_shards |= 1ULL << node->index % 64;
    }
    for (const struct kw_txn_run *run = LIST_FIRST(&scheduler->runs); run; run = LIST_NEXT(run, entry)) {
        uint64_t stalled_us = kw_txn_run_stalled_us(run);
        if (run->read_watches && stalled_us >= KW_UNRESPONSIVE_US) kw_txn_shard_health_check(run);
        if (run->load && stalled_us >= KW_TXN_STALL_US) scheduler->stalled_shards |= run->shards.bits;
    }
    scheduler->stalled_shards &= scheduler->unresponsive_shards;
}
