/*
 * A run drives a set of clients with requests from a source. Filling, warm-up and measurement are each a phase.
 *
 * Closed loop: each client sends a batch of `pipeline` requests and waits for all replies before it sends the next
 * batch. Latency is measured from when the batch is passed to the kernel.
 *
 * Open loop: request k is due k / rate seconds into the phase, on client k modulo the client count. A client with a
 * full pipeline delays the request, but latency is still measured from the due time. This avoids coordinated omission.
 */
#pragma once

#include <stdint.h>

#include "bench/load/conn.h"
#include "bench/load/frame.h"
#include "bench/load/histogram.h"
#include "bench/load/nodes.h"
#include "bench/load/progress.h"

enum { LOAD_READ_BYTES = 256 * 1024 };

struct load_request {
    uint64_t start_ns; /* 0 means the start of its batch */
    uint32_t parts;    /* outstanding replies */
    uint32_t next;     /* free list link */
};

struct load_client {
    struct load_conn *conns;       /* owned; one, or one per node in cluster mode */
    struct load_request *requests; /* owned; `pipeline` entries */
    uint32_t free;
    uint32_t in_flight;
    uint32_t index;
    uint32_t late;     /* open loop: requests that are due but unsent */
    uint64_t next_due; /* open loop: the number of its next request */
    uint64_t batch_ns;
};

struct load_run;

/* Generates requests. One source serves all clients of a run. */
struct load_source {
    /* Queues one request by calling load_client_send() for each of its commands. */
    void (*request)(struct load_source *source, struct load_run *run, struct load_client *client, uint32_t request);
    /* Inspects a complete reply. If NULL, replies are not buffered. */
    void (*reply)(struct load_source *source, struct load_client *client, const struct load_reply *reply);
    /* Reads from a connection that has no client. */
    void (*read)(struct load_source *source, struct load_run *run, struct load_conn *conn);
    void (*free)(struct load_source *source);
    size_t bytes; /* approximate request size */
};

/* The statistics of one phase. */
struct load_stats {
    uint64_t requests, errors, nils, bytes_in;
    uint64_t begin_ns, end_ns;
    struct kw_str first_error; /* owned */
    struct load_histogram latency;
};

struct load_run_options {
    uint32_t clients;
    uint32_t pipeline;
    bool is_shared;                 /* closed loop: send more as soon as some replies have arrived */
    double rate;                    /* requests per second; 0 selects a closed loop */
    uint32_t poll_us;               /* 0 blocks until a reply arrives */
    struct load_progress *progress; /* borrowed, or NULL */
};

struct load_run {
    struct load_run_options options;
    const struct load_nodes *nodes;   /* borrowed */
    struct load_source *source;       /* borrowed */
    struct load_generator *generator; /* borrowed */
    struct kw_pool *pool;             /* borrowed */
    struct load_client *clients;      /* owned */
    unsigned conns_per_client;
    char *buffer; /* owned; the read buffer, LOAD_READ_BYTES plus a NUL */
    int epoll;
    size_t chunk_bytes; /* size of an output chunk */
    uint64_t limit;     /* maximum requests in this phase */
    uint64_t stop_ns;   /* deadline for new requests; 0 disables it */
    uint64_t issued;
    uint64_t last_read_ns; /* when data last arrived */
    double interval_ns;
    unsigned next_node; /* round-robin counter for keyless commands */
    struct load_stats stats;
};

/* Initializes the run and connects all clients. */
void load_run_init(struct load_run *run, const struct load_run_options *options, const struct load_nodes *nodes,
                   struct load_source *source, struct load_generator *generator, struct kw_pool *pool);
void load_run_deinit(struct load_run *run);

/* Resets `stats`, sends `requests` requests (or runs for `seconds` if that is 0), and waits for the replies. */
void load_run_phase(struct load_run *run, uint64_t requests, double seconds);

/* ---- For sources. */

/* Queues the filled frame as one command of `request`, on the connection to the node that owns its key. */
void load_client_send(struct load_run *run, struct load_client *client, const struct load_frame *frame,
                      uint32_t request);

/* For commands built from several frames: select the connection, append to it, then register the expected reply. */
struct load_conn *load_client_conn(struct load_run *run, struct load_client *client, const struct load_frame *frame);
void load_client_expect(struct load_client *client, struct load_conn *conn, uint32_t request);

/* Returns the time from which the request's latency is measured. */
static inline uint64_t load_request_start(const struct load_client *client, uint32_t request) {
    uint64_t start_ns = client->requests[request].start_ns;
    return start_ns > 0 ? start_ns : client->batch_ns;
}

/* Records one reply or delivery. The last one completes the request. */
void load_request_part_done(struct load_run *run, struct load_client *client, uint32_t request, uint64_t now);

/* Sends the client's next requests, if its pipeline allows. */
void load_client_resume(struct load_run *run, struct load_client *client, uint64_t now);
