/*
 * Sends commands of many callers to the leader of the metadata service, and calls each back as soon as its own reply
 * is there, in whatever order. A command that was not carried out, or of which that is not known, is sent again to the
 * next leader: the service carries it out once (raft/api/tagged.c).
 *
 * It is connected to all metadata nodes at once, and each tells it who leads: so it knows a new leader within
 * milliseconds. Locks go this way; maps and settings come by meta_client.h. Everything runs on the thread of the loop.
 */
#ifndef KW_RAFT_CLIENT_LEADER_CLIENT_H
#define KW_RAFT_CLIENT_LEADER_CLIENT_H

#include <stdbool.h>
#include <stddef.h>
#include <uv.h>

#include "base/arg.h"

struct kw_leader_client;
struct kw_leader_call;

/* Connects to `nodes` (cluster/topology/seeds.h). `secret`: "" for none. 0, or KW_EINVALID. */
int kw_leader_client_new(struct kw_leader_client **out, uv_loop_t *loop, const char *nodes, const char *secret);

struct kw_leader_ask {
    const struct kw_arg *argv; /* borrowed for the call */
    size_t argc;
    const char *user; /* borrowed for the call; the ACL user to act as; NULL: an administrator */
    int resp;         /* of the reply: 2 or 3 */
    /* How long it may be without an answer. Then the reply is -NOQUORUM (it was not carried out) or -INDOUBT. */
    unsigned timeout_ms;
    size_t wait_at; /* the argument that says how many ms the command may wait beyond that; 0: none */
    bool grants;    /* it takes a lock, which is given back when nobody can be told */
    bool any_reply; /* what says so is not only a number: any reply that is no error may */
    /*
     * Runs once, later, with the reply in RESP, borrowed. False: the caller could not be told. It never runs after
     * kw_leader_leave().
     */
    bool (*fn)(void *ctx, const char *reply, size_t len);
    void *ctx;
};

/* Sends a command, now or when there is a leader. The call is valid until `fn` runs or kw_leader_leave(). */
struct kw_leader_call *kw_leader_ask(struct kw_leader_client *client, const struct kw_leader_ask *ask);

/* The caller has gone: a wait ends, and a lock that was granted meanwhile is given back. */
void kw_leader_leave(struct kw_leader_client *client, struct kw_leader_call *call);

/*
 * From soon on calls `fn` for what becomes of any lock: its name, and "granted 812 ann", "released", "expired" or
 * "lost" with token and owner. What happens while leaders change may be missing.
 */
typedef void kw_leader_event_fn(void *ctx, const struct kw_arg *name, const struct kw_arg *text);
void kw_leader_hear(struct kw_leader_client *client, kw_leader_event_fn *fn, void *ctx);

/* No callback runs any more. The memory is freed from the loop. */
void kw_leader_client_close(struct kw_leader_client *client);

#endif
