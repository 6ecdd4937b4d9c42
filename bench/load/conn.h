/*
 * A load generator connection. It queues output, finds reply boundaries, and matches replies to requests in FIFO order.
 * It buffers only errors, unless the source inspects replies.
 */
#pragma once

#include <stdint.h>

#include "base/outq.h"
#include "base/resp/reply_scanner.h"
#include "base/str.h"
#include "bench/load/nodes.h"

struct load_client;

struct load_conn {
    int fd;
    bool writing;                 /* EPOLLOUT is enabled */
    bool keep_replies;            /* buffer complete replies in `reply` */
    struct load_client *client;   /* borrowed; NULL for a subscriber */
    const struct load_node *node; /* borrowed */
    struct kw_outq out;
    struct kw_reply_scanner scan;
    size_t reply_bytes;  /* received bytes of the current reply */
    struct kw_str reply; /* the partial reply, if it is an error or `keep_replies` is set */
    uint32_t *pending;   /* owned; ring buffer of requests that await a reply */
    uint32_t pending_head, pending_count, pending_cap;
};

/* Connects and registers with `epoll`, using `conn` as the event data. `expect` is the usual pipeline depth. */
void load_conn_open(struct load_conn *conn, const struct load_node *node, int epoll, uint32_t expect);
void load_conn_close(struct load_conn *conn, struct kw_pool *pool);

/* Records that `request` expects one more reply. */
void load_conn_expect(struct load_conn *conn, uint32_t request);

/* Sends as much queued output as the socket accepts, and enables EPOLLOUT for the rest. */
void load_conn_flush(struct load_conn *conn, int epoll, struct kw_pool *pool);

/* Reads once. Returns 0 if no data is available. Exits the process if the connection is closed. */
size_t load_conn_read(const struct load_conn *conn, char *buf, size_t size);

/* The result of load_conn_parse(). */
struct load_reply {
    uint32_t request;
    size_t used; /* bytes consumed from the buffer */
    bool done;   /* false if the reply continues beyond the buffer */
    bool error;
    bool nil;          /* a RESP2 null bulk string or null array */
    const char *bytes; /* complete for errors and with `keep_replies`; valid until the next call */
    size_t len;
};

/* Parses the next reply, or part of it, from `buf`. Exits the process on invalid RESP or an unsolicited reply. */
void load_conn_parse(struct load_conn *conn, const char *buf, size_t len, struct load_reply *reply);
