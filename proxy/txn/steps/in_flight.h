/* A worker's steps, from their start until their outcomes are reported. Worker thread only. */
#pragma once

#include "proxy/txn/runs/run.h"
#include "proxy/upstream/internal_request.h"

/* A step in flight to a node. */
struct kw_txn_transfer {
    struct kw_internal_call node_call;
    struct kw_txn_transfer *next;
    STAILQ_ENTRY(kw_txn_transfer) held_entry;
    struct kw_txn_run *run;
    struct kw_txn_call *call; /* borrowed from the coordinator */
    char *reply;              /* owned; NULL if pending or lost */
    size_t reply_len;
    uint64_t sent_us;
    struct kw_link *link; /* borrowed until the reply */
    bool was_refused;     /* that link never connected, or the node had no room for it: the step has not run */
    bool met_outage;      /* the node serves no keys, and has rejected the step */
    bool is_unconfirmed;  /* its wait for the replicas has failed */
    enum {
        KW_TRANSFER_WATCHING,
        KW_TRANSFER_HELD,
        KW_TRANSFER_SENT,
        KW_TRANSFER_REPLICATING,
        KW_TRANSFER_VALIDATING
    } state;
    uint32_t read, last_read; /* the positions of its reads in its seal; 0: it is not checked */
    unsigned pings;           /* the replies that it still needs while it is watching */
    bool unchanged;           /* the outcome of a validation */
    bool loads_script;        /* this is a retry after NOSCRIPT */
};

struct kw_txn_in_flight {
    struct kw_txn_transfer *completed, **completed_tail; /* owned list, oldest first */

    /* handover.c */
    STAILQ_HEAD(, kw_txn_transfer) held; /* oldest first */
};

/* Creates and frees scheduler->in_flight. */
void kw_txn_in_flight_init(struct kw_txn_scheduler *scheduler);
void kw_txn_in_flight_deinit(struct kw_txn_scheduler *scheduler);

/* Queues the transfer's outcome for kw_txn_transfer_collect(). */
void kw_txn_in_flight_complete(struct kw_txn_transfer *transfer);

/* Removes and returns the oldest completed transfer, or returns NULL. */
struct kw_txn_transfer *kw_txn_in_flight_take_completed(struct kw_txn_scheduler *scheduler);

/* Returns true if there are outcomes to report. */
bool kw_txn_in_flight_has_work(const struct kw_txn_scheduler *scheduler);
