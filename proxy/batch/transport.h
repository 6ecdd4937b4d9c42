/*
 * Sends the calls of a batch's coordinator to the nodes. A step that has ended waits in scheduler->ended_steps, so that
 * no coordinator runs inside a link's handler.
 */
#pragma once

#include "proxy/batch/batch.h"
#include "proxy/upstream/internal_request.h"

struct kw_batch_step {
    STAILQ_ENTRY(kw_batch_step) entry;
    struct kw_batch *batch;
    struct kw_batch_call call;
    enum kw_batch_delivery delivery;
    struct kw_batch_reply reply; /* with KW_DELIVERY_LOST: one that the replicas have not confirmed, if any */
    bool has_lost_node;

    /* Private. */
    struct kw_internal_call node_call;
    struct kw_link *link;
    uint64_t sent_us;
    uint32_t first_read, last_read; /* its positions in the seal, or 0 */
};

/* Sends a call. One of KW_PHASE_CLEANING gets no step, and FORGET waits for the next function. */
void kw_batch_transport_send(struct kw_batch *batch, const struct kw_batch_call *call);
void kw_batch_transport_send_forgets(struct kw_batch_scheduler *scheduler);

/* Frees a step that the caller has taken from scheduler->ended_steps. */
void kw_batch_transport_free(struct kw_batch_step *step);

/* Sends LIST. Returns 0 or KW_ENOMEM. */
int kw_batch_transport_send_list(struct kw_link *link, struct kw_internal_call *call);
/* Takes ownership of a node's entire reply. */
struct kw_batch_reply kw_batch_transport_parse_reply(char *text, size_t len);
