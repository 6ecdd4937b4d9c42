/*
 * A connection to one node of a metadata service, using RESP for keyway-meta or gRPC for etcd. Requests are batched
 * into one write per loop iteration, and each reply carries the tag of its request. A lost connection calls `on_close`,
 * or exits the process if that callback is NULL.
 */
#pragma once

#include <stddef.h>
#include <stdint.h>

#include "base/str.h"
#include "cluster/topology/seeds.h"

/* etcd attaches locks to a LEASE. UNLOCK takes the text of the reply to LOCK. */
enum meta_request { META_PUT, META_GET, META_PING, META_LEASE, META_LOCK, META_UNLOCK };

enum { META_LEASE_S = 600 }; /* longer than any run */

struct meta_link;

/* A reply. `text` is the value, the acquired lock, or the error message. It is valid only during the callback. */
struct meta_link_reply {
    uint64_t tag;
    bool failed;
    bool missing; /* a read that found nothing */
    const char *text;
    size_t len;
};

struct meta_callbacks {
    void (*on_reply)(struct meta_link *link, const struct meta_link_reply *reply);
    void (*on_push)(struct meta_link *link, const char *bytes, size_t len); /* NULL ignores pushes */
    void (*on_close)(struct meta_link *link);                               /* NULL exits the process */
};

/* The encoder and decoder of a protocol. `open` allocates `link->state`. */
struct meta_protocol {
    const char *name;
    void (*open)(struct meta_link *link);
    void (*close)(struct meta_link *link);
    void (*request)(struct meta_link *link, enum meta_request request, const struct kw_str *key,
                    const struct kw_str *value, uint64_t tag);
    void (*feed)(struct meta_link *link, const char *bytes, size_t len);
};

extern const struct meta_protocol meta_protocol_resp, meta_protocol_grpc;

struct meta_link {
    const struct meta_protocol *protocol;
    const struct meta_callbacks *callbacks;
    void *ctx;
    void *state;        /* owned; protocol state */
    const char *secret; /* borrowed; the keyway-meta secret, or "" for none */
    const char *table;  /* borrowed; the keyway-meta table */
    const struct kw_seed *address;
    uint64_t number; /* identifies the lock owner; starts at 1 */
    int epoll, fd;
    bool writing; /* EPOLLOUT is enabled */
    bool dead;
    struct kw_str out;
    size_t out_done;
    unsigned pending; /* requests that await a reply */
};

/* Connects, registers with `epoll` using `link` as the event data, and sends the protocol handshake. */
void meta_link_open(struct meta_link *link, int epoll);
void meta_link_close(struct meta_link *link);
void meta_link_request(struct meta_link *link, enum meta_request request, const struct kw_str *key,
                       const struct kw_str *value, uint64_t tag);
/* Queues an arbitrary RESP command. Its reply is delivered like that of any other request. */
void meta_link_command(struct meta_link *link, const char *const *argv, const size_t *lens, size_t count, uint64_t tag);
void meta_link_flush(struct meta_link *link);

/*
 * Waits up to `timeout_ns` for events, dispatches replies, and flushes output. Returns false if there were no events.
 */
bool meta_poll(int epoll, uint64_t timeout_ns);
