/*
 * Blocking commands with keys in several slots: BLPOP a b and other pops, and XREAD across slots (also XREADGROUP). No
 * single node can wait for all the keys, so the proxy does (tracked_keys.h). When one exists, it runs the nonblocking
 * form of the command on that key. Such pops run concurrently, and take no locks unless a strict client skips
 * a key.
 *
 * A read of many streams without BLOCK runs here too. It has no sources and the deadline 0, and takes one round.
 *
 * While elements are scarce, the clients that have waited longest get them. Call these functions on the worker's
 * thread.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"

struct kw_call;
struct kw_link;
struct kw_txn_scheduler;
struct kw_request;
struct kw_worker;

/* A read without BLOCK of fewer streams is an ordinary transaction, which is atomic and costs little more. */
enum { KW_WAIT_MANY_STREAMS = 17 };

/* How to convert the reply of the nonblocking command to that of the blocking one. */
enum kw_txn_reply_shape {
    KW_SHAPE_SAME,
    KW_SHAPE_ELEMENT, /* [key, element] */
    KW_SHAPE_MEMBER,  /* [key, member, score] */
};

struct kw_txn_wait_spec {
    const char *name;                 /* static; the equivalent nonblocking command */
    bool has_numkeys;                 /* the command takes a key count, so it can run on a prefix of the keys */
    const struct kw_arg *keys, *tail; /* `tail` holds the arguments after the keys */
    size_t key_count, tail_count;
    size_t source_count;  /* the client waits for this many leading keys; the rest are destinations */
    uint32_t wanted;      /* the most elements that it pops */
    uint64_t deadline_us; /* monotonic; UINT64_MAX for no timeout */
    enum kw_txn_reply_shape shape;
    struct kw_xread *streams; /* for XREAD and XREADGROUP, otherwise NULL; the wait takes ownership */
};

/* Starts a cross-slot command if it blocks or reads many streams (wait_parser.c). Otherwise, returns false. */
bool kw_txn_wait_parser_try_start(const struct kw_call *call);

/*
 * A client stays blocked when its key gets another type, but a node rejects the same command with WRONGTYPE if the
 * proxy sends it late or again. If `error` is such a reply on `link`, continues the wait here and returns true.
 */
bool kw_txn_wait_parser_resume(struct kw_link *link, struct kw_request *req, const char *error, size_t len);

/* Completes `client`, which has `is_async` and a frame, when there is data or on timeout. Copies `spec`. */
void kw_txn_wait_start(struct kw_worker *worker, struct kw_request *client, const struct kw_txn_wait_spec *spec);

/* Implements CLIENT UNBLOCK. Returns false if the client is not waiting here, or if its pop is in progress. */
bool kw_txn_wait_unblock(struct kw_worker *worker, uint64_t client_id, bool error);

/*
 * Completes `client` without a reply, and appends the command that continues its wait (see kw_blocking_rewind()).
 * Returns false if it is not waiting here, or is waiting for a node.
 */
bool kw_txn_wait_rewind(struct kw_worker *worker, struct kw_request *client, struct kw_str *command);

/* Advances all waiters. Returns the monotonic time of the next deadline in microseconds, or UINT64_MAX. */
uint64_t kw_txn_wait_drive(struct kw_txn_scheduler *scheduler);
/* Call about 10 times per second. */
void kw_txn_wait_tick(struct kw_txn_scheduler *scheduler);
/* Call after the event loop has stopped. */
void kw_txn_wait_deinit(struct kw_txn_scheduler *scheduler);
