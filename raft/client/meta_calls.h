/*
 * The call queues of a metadata client: commands that await a reply, and commands that wait for a connection. Each
 * caller's callback runs exactly once.
 */
#ifndef KW_RAFT_CLIENT_META_CALLS_H
#define KW_RAFT_CLIENT_META_CALLS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/queue.h>

#include "raft/client/meta_client.h"

enum kw_meta_call_kind {
    KW_META_CALL_WATCH,
    KW_META_CALL_STATUS,
    KW_META_CALL_REGISTER,
    KW_META_CALL_LEAVE,
    KW_META_CALL_REQUEST, /* sent for a caller, with a callback */
};

struct kw_meta_call {
    TAILQ_ENTRY(kw_meta_call) entry;
    enum kw_meta_call_kind kind;
    struct kw_str frame;         /* owned; RESP */
    kw_meta_client_reply_fn *fn; /* NULL once it has run */
    void *ctx;
    uint64_t deadline_ms;
    int resp;
    bool idempotent;
    bool periodic;      /* see kw_meta_client_poll() */
    bool may_have_run;  /* was sent on a connection that was lost */
    unsigned redirects; /* NOTLEADER replies so far */
};

TAILQ_HEAD(kw_meta_call_list, kw_meta_call);

struct kw_meta_calls {
    struct kw_meta_call_list sent, waiting;
    unsigned outstanding; /* calls in either list whose callback has not run */
};

struct kw_meta_call *kw_meta_calls_pop(struct kw_meta_call_list *list); /* pops the head, or NULL */

/* Runs the callback and frees the call, which must not be in a list. */
void kw_meta_call_finish(struct kw_meta_calls *calls, struct kw_meta_call *call, int err, const char *reply,
                         size_t len);

/* Handles a lost connection: requeues idempotent calls and fails the rest with KW_ELINKLOST. */
void kw_meta_calls_lost(struct kw_meta_calls *calls);
/* Fails all calls that wait for a connection. */
void kw_meta_calls_fail_waiting(struct kw_meta_calls *calls);
/* Fails all calls. Sent calls stay queued to preserve the reply order. */
void kw_meta_calls_abandon(struct kw_meta_calls *calls);
/* Fails the calls that have timed out. Sent calls stay queued to preserve the reply order. */
void kw_meta_calls_expire(struct kw_meta_calls *calls, uint64_t now_ms);
/* Returns the earliest deadline, or UINT64_MAX. */
uint64_t kw_meta_calls_due_ms(const struct kw_meta_calls *calls);
/* Returns true if a caller is waiting for the reply to a sent command, other than a periodic one. */
bool kw_meta_calls_awaited(const struct kw_meta_calls *calls);

#endif
