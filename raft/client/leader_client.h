/*
 * Multiplexes commands to the leader of the metadata service. Replies arrive in any order. A command that did not run,
 * or is in doubt, is resent to the next leader, and the service deduplicates it (raft/api/pending.c).
 *
 * The client connects to all metadata nodes and each reports the leader, so it finds a new leader within milliseconds.
 * Locks use this client; maps and settings use meta_client.h. Loop thread only.
 */
#ifndef KW_RAFT_CLIENT_LEADER_CLIENT_H
#define KW_RAFT_CLIENT_LEADER_CLIENT_H

#include <stdbool.h>
#include <stddef.h>
#include <uv.h>

#include "base/arg.h"

struct kw_leader_client;
struct kw_leader_call;

/* Connects to `nodes` (cluster/topology/seeds.h). `secret` may be "". Returns 0 or KW_EINVALID. */
int kw_leader_client_new(struct kw_leader_client **out, uv_loop_t *loop, const char *nodes, const char *secret);

struct kw_leader_request {
    const struct kw_arg *argv; /* borrowed for the call */
    size_t argc;
    const char *user; /* borrowed for the call; the ACL user to act as; NULL: an administrator */
    int resp;         /* protocol of the reply: 2 or 3 */
    /* After this time without a reply, the call fails with -NOQUORUM (it did not run) or -INDOUBT. */
    unsigned timeout_ms;
    size_t wait_at;    /* index of the argument with an additional wait in ms; 0: none */
    bool grants;       /* acquires a lock, which is released if the reply cannot be delivered */
    bool any_reply;    /* any non-error reply may be a grant, not only an integer */
    bool at_most_once; /* the service does not deduplicate it, so it fails with -INDOUBT instead of being resent */
    /*
     * Runs once, asynchronously, with the borrowed RESP reply. Returns false if it could not deliver the reply. Never
     * runs after kw_leader_cancel().
     */
    bool (*fn)(void *ctx, const char *reply, size_t len);
    void *ctx;
};

/* Sends a command as soon as there is a leader. The call is valid until `fn` runs or kw_leader_cancel(). */
struct kw_leader_call *kw_leader_send(struct kw_leader_client *client, const struct kw_leader_request *request);

/* Cancels a call. Stops its wait, and releases the lock if it was granted concurrently. */
void kw_leader_cancel(struct kw_leader_client *client, struct kw_leader_call *call);
/* Returns true until the service has acknowledged every cancellation. */
bool kw_leader_is_canceling(const struct kw_leader_client *client);

/*
 * Subscribes to the events of all locks. `fn` gets the lock's name and "<event> <token> <owner>", where the event is
 * granted, released, expired or lost. Events during a leader change may be missed.
 */
typedef void kw_leader_event_fn(void *ctx, const struct kw_arg *name, const struct kw_arg *text);
void kw_leader_subscribe(struct kw_leader_client *client, kw_leader_event_fn *fn, void *ctx);

/* Closes the client. No more callbacks run, and the memory is freed from the loop. */
void kw_leader_client_close(struct kw_leader_client *client);

#endif
