/*
 * The leader's authority to change the Redis nodes. A leader that is paused keeps its role until it reads its sockets,
 * and its successor may have changed the cluster by then. Every command that changes a node therefore goes through
 * kw_authority_send(), which requires a recent confirmation by a quorum (confirmation.h). The leader of an attached
 * cluster renews that continuously. tests/tools/check_structure.py forbids any other way to send from meta/.
 *
 * A command can also be delayed after that check: by a pause just before the write, in the network, or in the socket of
 * a frozen node. Where the servers allow it, the command is therefore a script that checks kw_authority_deadline_us()
 * against the node's clock (lua/scripts/deadline.lua). Other commands carry that deadline in a tag for the module.
 *
 * Loop thread only.
 */
#pragma once

#include <uv.h>

#include "cluster/nodes/failure_detector.h"
#include "raft/node.h"

struct kw_authority;

struct kw_authority_options {
    struct kw_raft_node *raft_node; /* borrowed */
    unsigned election_ms;           /* the setting 'election-timeout' */
    void (*on_gained)(void *ctx);   /* called when commands are no longer refused */
    void *ctx;
};

struct kw_authority *kw_authority_new(uv_loop_t *loop, const struct kw_authority_options *options);
/* Call this after entries were applied or the role changed. */
void kw_authority_update(struct kw_authority *authority);
/* Close the links that it has sent on first. The memory is freed from the loop. */
void kw_authority_close(struct kw_authority *authority);

/*
 * Returns true if kw_authority_send() would accept a command now. The state then includes all writes of earlier
 * leaders. Use it to postpone work that would be refused. It makes nothing safe, because a pause can follow it.
 */
bool kw_authority_is_held(const struct kw_authority *authority);

/* Makes a quorum read as kw_raft_node_requests_read() does. Success renews the confirmation before `done` runs. */
int kw_authority_confirm(struct kw_authority *authority, kw_raft_node_done *done, void *ctx);

/* The connection for a command: `link`, or else the prober's connection to node `id`. All are borrowed. */
struct kw_node_route {
    struct kw_control_link *link;
    /* NULL if no cluster is attached. It must have been created with kw_authority_gate(). */
    struct kw_failure_detector *prober;
    const char *id;
    long long deadline_us; /* from kw_authority_tag_deadline_us(); 0: none */
};

/*
 * Sends a command that may change a node. Returns KW_ENOTLEADER if there is no recent confirmation, and otherwise as
 * kw_control_link_command() does. A stall of this process or of its quorum has that effect too, so the caller must try
 * again later. Within one callback, every command after a refused one is refused as well.
 *
 * If the authority ends while the command is still in this process, the connection is dropped.
 */
int kw_authority_send(const struct kw_authority *authority, struct kw_node_route route, kw_control_link_reply_fn *fn,
                      void *ctx, int argc, const char **argv, const size_t *argv_len);

/* Sends one of the few commands that are known to change nothing on a node, which needs no authority. */
int kw_authority_query(struct kw_node_route route, kw_control_link_reply_fn *fn, void *ctx, int argc,
                       const char **argv);

/* Returns the gate for a link's output, which is open while the authority is held. */
struct kw_control_link_gate kw_authority_gate(const struct kw_authority *authority);

/*
 * Returns the time `ms` after the latest confirmation on the node's clock, in microseconds. Errs early if the node's
 * replies are slow, and is in the past if its clock is unknown.
 */
long long kw_authority_deadline_us(const struct kw_authority *authority, const struct kw_probe *probe, unsigned ms);
/*
 * Returns the same for a command that cannot be a script. If it arrives later, it fails with KW_TOO_LATE. Returns 0 if
 * `probe` is NULL, or if the node lacks the module, which checks the deadline.
 */
long long kw_authority_tag_deadline_us(const struct kw_authority *authority, const struct kw_probe *probe, unsigned ms);
