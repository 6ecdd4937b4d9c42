/*
 * How long commands that block may take. At a node they wait as long as their
 * own timeout says. Without a node (it is down, failing over, silent) they wait
 * for request-timeout, like all commands. When they are sent again, they get
 * what is left of their own timeout.
 */
#ifndef KW_PROXY_REQUEST_BLOCKING_H
#define KW_PROXY_REQUEST_BLOCKING_H

#include <stdbool.h>
#include <stdint.h>

struct kw_link;
struct kw_request;
struct kw_worker;

/* Whether `req` is a command that may block as long as its own timeout says. */
bool kw_blocking_is(const struct kw_request *req);

/* The command is about to be sent: its timeout begins, or is reduced to what is left of it. */
void kw_blocking_begin(struct kw_worker *worker, struct kw_request *req);

/* The command was at a node and has to be sent again: the time there does not count for request-timeout. */
void kw_blocking_left_node(struct kw_request *req, uint64_t now_us, uint64_t timeout_us);

/*
 * Whether the node should have ended the command by now. The node gets half of request-timeout on top of the
 * command's own timeout, and at least request-timeout in all.
 */
bool kw_blocking_is_owed(const struct kw_request *req, uint64_t now_us, uint64_t timeout_us);

/* Returns a 64-bit Bloom filter of the command's keys. */
uint64_t kw_blocking_key_filter(const struct kw_request *req);

/*
 * An XREAD that is sent again must not read from `$` again, or it would miss the entries added since. This queues a
 * lookup of the last ID for each `$`, to go right before the command. Returns their number, or -1 if memory runs out.
 */
int kw_blocking_look_up_ids(struct kw_link *link, const struct kw_request *req);

#endif
