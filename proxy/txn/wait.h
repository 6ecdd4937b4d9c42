/*
 * Commands that block on keys of several shards (BLPOP a b). No node can wait for all of them, so the proxy does: it
 * asks which keys are there, on links by which the nodes tell of changes (CLIENT TRACKING). The first key that is
 * there, in the order of the command, is taken from by work over several slots, together with those in front of it:
 * they are locked, and still missing. So nothing is taken that nobody gets, and no list travels.
 *
 * Of the clients of a worker that wait for a key the one goes first that has waited longest. Worker's thread.
 */
#ifndef KW_PROXY_TXN_WAIT_H
#define KW_PROXY_TXN_WAIT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/arg.h"

struct kw_txn_engine;
struct kw_request;
struct kw_worker;

/* How the reply of the command that does not block becomes that of the one that does. */
enum kw_txn_shape {
    KW_SHAPE_SAME,
    KW_SHAPE_ELEMENT, /* key, one element */
    KW_SHAPE_MEMBER,  /* key, member, score */
};

struct kw_txn_want {
    const char *name; /* static; the command that does the same and does not block */
    bool counted;     /* it is told how many keys follow, and may get the first ones only */
    const struct kw_arg *keys, *tail;
    size_t key_count, tail_count;
    size_t waited;     /* it waits for so many of the keys */
    uint64_t until_us; /* UINT64_MAX: for ever */
    enum kw_txn_shape shape;
    struct kw_streams *streams; /* moves to the wait; the keys are read, and nothing is taken. NULL: not so */
};

/*
 * Completes `client` (KW_REQF_ASYNC, with its frame) when there is something to take, or the time is over. All in
 * `want` is copied.
 */
void kw_txn_wait(struct kw_worker *worker, struct kw_request *client, const struct kw_txn_want *want);

/* CLIENT UNBLOCK. False: the client does not wait here, or something is being taken for it. */
bool kw_txn_unblock(struct kw_worker *worker, uint64_t client_id, bool error);

/* For the engine: does what is due; returns when there is more to do, or UINT64_MAX. */
uint64_t kw_txn_waits_drive(struct kw_txn_engine *engine);
/* About ten times a second. */
void kw_txn_waits_tick(struct kw_txn_engine *engine);
/* The loop has ended. */
void kw_txn_waits_deinit(struct kw_txn_engine *engine);

#endif
