/*
 * Coalesces identical reads of hot keys: one request to the node serves all the clients that were waiting when it was
 * sent. No reply is stored, and no client joins a request that has been sent, so reads stay linearizable. See
 * docs/internals/requests.md. Worker thread only.
 *
 * A member is a client's request in the state KW_REQ_COALESCED. It is that client's only request, and is in neither
 * pipeline->order nor a link. Whenever something unusual happens, it leaves and is dispatched like any other request.
 */
#pragma once

#include <string.h>

#include "base/table.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"

enum { KW_COALESCE_FILTER_BITS = 12 };

/* A command that several clients have sent at the same time. A member's `context` points to it. */
struct kw_hot_read {
    struct kw_table_node node;      /* its key is `frame` */
    struct kw_hot_read *ready_next; /* in coalescer->ready while `ready` is set */
    struct kw_request *shared;      /* borrowed; the internal request in flight, or NULL */
    const struct kw_node *owner;    /* the slot's owner when `shared` was sent; may dangle, so only compare it */
    struct kw_request **members;    /* owned array of borrowed requests, by their part_index; NULL: it has left */
    uint32_t count, capacity;
    uint32_t sent;      /* the first `sent` members get the reply to `shared`; the others wait for the next request */
    uint32_t joined;    /* members since the last review */
    int32_t saved;      /* node requests saved since the last review */
    uint64_t oldest_us; /* start of the oldest member that `shared` was sent for */
    uint64_t used_us;   /* when the last member joined */
    int16_t slot;
    bool resp3;
    bool ready;     /* the next flush has work to do */
    bool canceled;  /* the next flush dispatches its members individually */
    bool oversized; /* canceled for the size of its reply; it stays in the table so that it is not tried again soon */
    char frame[];
};

/* Per-worker state. */
struct kw_coalescer {
    struct kw_hot_read *ready; /* list */
    struct kw_table reads[2];  /* owned; for RESP2 and RESP3 */
    unsigned searches;         /* since the last tick */
    /* A counting filter of `reads`, which spares other requests the table lookup. */
    uint8_t filter[1 << KW_COALESCE_FILTER_BITS];
};

/* Create and free worker->coalescer. Free it after all clients and links have been closed. */
void kw_coalesce_init(struct kw_worker *worker);
void kw_coalesce_deinit(struct kw_worker *worker);

/* Returns a frame's counter. The slot stands for the key, and the last 8 bytes for the other arguments. */
static inline uint8_t *kw_coalesce_filter(struct kw_coalescer *coalescer, int slot, const char *bytes, size_t len) {
    uint64_t end;
    memcpy(&end, bytes + len - sizeof(end), sizeof(end));
    return &coalescer->filter[(end + (uint64_t)slot) * 0x9e3779b97f4a7c15ULL >> (64 - KW_COALESCE_FILTER_BITS)];
}

/* For kw_coalesce_try only. */
bool kw_coalesce_join(struct kw_request *req, const char *bytes, size_t len);

/*
 * Makes a newly enqueued request a member if it is a hot read. `bytes` is its frame, which is copied, or NULL for a
 * large one. Returns false if the caller must dispatch the request.
 */
static KW_INLINE bool kw_coalesce_try(struct kw_worker *worker, struct kw_request *req, const char *bytes, size_t len) {
    if (KW_LIKELY(!worker->hot_keys.signals) || req->pipeline->queue_head != req || !bytes) return false;
    bool sampled = worker->hot_keys.signals & KW_HOT_SAMPLED;
    return (sampled || *kw_coalesce_filter(worker->coalescer, req->plan.slot, bytes, len)) &&
           kw_coalesce_join(req, bytes, len);
}

/* Removes a member whose client has disconnected. The caller frees it. */
void kw_coalesce_leave(struct kw_request *req);
/* Removes a member and dispatches it, so that the client's next request cannot overtake it. */
void kw_coalesce_send_alone(struct kw_request *req);

static inline bool kw_coalesce_has_work(const struct kw_worker *worker) {
    return worker->coalescer->ready != NULL;
}
/* Queues one request for each read that has members and none in flight. Call it before the links are flushed. */
void kw_coalesce_flush(struct kw_worker *worker);

/* Gives up on slow requests and forgets idle reads. Call it about ten times per second, before kw_link_pool_tick(). */
void kw_coalesce_tick(struct kw_worker *worker);
