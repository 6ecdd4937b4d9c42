/*
 * Commands to the metadata service: two queues, one of commands that were sent
 * and await their replies, one of commands that wait for a link. Every command
 * of a caller is answered exactly once.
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
    KW_META_CALL_ASK, /* a caller waits for the answer */
};

struct kw_meta_call {
    TAILQ_ENTRY(kw_meta_call) entry;
    enum kw_meta_call_kind kind;
    struct kw_str frame;         /* own; RESP */
    kw_meta_client_reply_fn *fn; /* NULL: the caller was answered already */
    void *ctx;
    uint64_t deadline_ms;
    int resp;
    bool repeatable;
    bool may_have_run; /* it was on a link that was lost */
    unsigned moves;    /* how often it was answered NOTLEADER */
};

TAILQ_HEAD(kw_meta_call_list, kw_meta_call);

struct kw_meta_calls {
    struct kw_meta_call_list sent, waiting;
    unsigned asks; /* of both that have not been answered */
};

struct kw_meta_call *kw_meta_calls_take(struct kw_meta_call_list *list); /* the first; NULL: none */

/* Answers the call and frees it; it is in no list. */
void kw_meta_call_finish(struct kw_meta_calls *calls, struct kw_meta_call *call, int err, const char *reply,
                         size_t len);

/* The link is gone: what may be repeated waits again, the rest is answered KW_ELINKLOST. */
void kw_meta_calls_lost(struct kw_meta_calls *calls);
/* Answers all that wait. */
void kw_meta_calls_give_up(struct kw_meta_calls *calls);
/* Answers all; those that were sent keep their places in the order of replies. */
void kw_meta_calls_abandon(struct kw_meta_calls *calls);
/* Answers those whose time is over; one that was sent keeps its place in the order of replies. */
void kw_meta_calls_expire(struct kw_meta_calls *calls, uint64_t now_ms);
/* When the next one's time is over; UINT64_MAX: never. */
uint64_t kw_meta_calls_due_ms(const struct kw_meta_calls *calls);
/* Whether a caller waits for the reply to a command that was sent. */
bool kw_meta_calls_awaited(const struct kw_meta_calls *calls);

#endif
