/* While the limit is exceeded, the worker with the largest client overall closes it, one client per tick. */
#include "proxy/session/evict.h"

#include "base/log.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/session/flow.h"
#include "proxy/session/session.h"

void kw_evict_begin(struct kw_worker *worker) {
    worker->clients.evict.sum = worker->clients.evict.largest_bytes = 0;
    worker->clients.evict.largest = NULL;
}

void kw_evict_add(struct kw_session *session) {
    struct kw_evict *evict = &session->worker->clients.evict;
    size_t bytes = kw_flow_unread(session) + kw_intake_bytes_held(session);
    evict->sum += bytes;
    if (bytes <= evict->largest_bytes || session->no_evict) return;
    evict->largest_bytes = bytes;
    evict->largest = session;
}

void kw_evict_end(struct kw_worker *worker) {
    struct kw_evict *evict = &worker->clients.evict;
    atomic_store_explicit(&evict->total, evict->sum, memory_order_relaxed);
    atomic_store_explicit(&evict->top, evict->largest_bytes, memory_order_relaxed);
    size_t max = kw_server_limits(worker->server)->clients_memory_max;
    if (!max || !evict->largest || evict->largest->pipeline.closing) return;
    size_t total = 0;
    for (unsigned i = 0; i < worker->server->worker_count; i++) {
        struct kw_evict *other = &worker->server->workers[i].clients.evict;
        total += atomic_load_explicit(&other->total, memory_order_relaxed);
        if (atomic_load_explicit(&other->top, memory_order_relaxed) > evict->largest_bytes) return;
    }
    if (total <= max) return;
    static struct kw_log_limit lines;
    kw_log_limited(
        &lines, KW_LOG_WARNING,
        "Closed %s: 'maxmemory-clients' exceeded. All clients use %zu bytes, the limit is %zu, and this client used "
        "the most (%zu). Make it read replies faster or request less data, or raise 'maxmemory-clients'.",
        kw_session_describe(evict->largest), total, max, evict->largest_bytes);
    worker->stats.output_limit_closed++;
    kw_session_close(evict->largest);
}
