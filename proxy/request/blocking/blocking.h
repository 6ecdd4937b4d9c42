/*
 * Timeouts of blocking commands. On a node, the command's own timeout applies. While the node is unavailable,
 * request-timeout applies, as for any command. A resent command gets the remainder of its own timeout.
 */
#pragma once

#include "base/str.h"
#include "proxy/core/request.h"

/* A command without a reply for this long may be blocked. */
enum { KW_BLOCKED_US = 100 * 1000 };

/* Starts the command's timeout before it is sent, or rewrites it to the remaining time for a retry. */
void kw_blocking_begin(struct kw_worker *worker, struct kw_request *req);

/* Replaces argument `at` in the request's frame with a copy of `value`. */
void kw_blocking_replace_arg(struct kw_worker *worker, struct kw_request *req, size_t at, struct kw_arg value);

/* Returns true for a blocking command that kw_blocking_rewind() supports. */
bool kw_blocking_can_rewind(const struct kw_request *req);
/* Appends the command that its client could send instead of waiting: with its own key names and the remaining time. */
void kw_blocking_rewind(struct kw_worker *worker, struct kw_request *req, struct kw_str *command);

/* Excludes the time spent blocked on a node from request-timeout, before the command is resent. */
void kw_blocking_prepare_retry(struct kw_request *req, uint64_t now_us, uint64_t timeout_us);

/* Returns a 64-bit Bloom filter of the command's keys. */
uint64_t kw_blocking_key_filter(const struct kw_request *req);

enum { KW_BLOCKING_NAME_LEN = 24 };

/*
 * Writes a digest of what the command waits for, without a NUL. While one command blocks, any other with the same name
 * would block too. Returns false if the command is invalid, or has options or a size that the proxy cannot judge.
 */
bool kw_blocking_name(const struct kw_request *req, char name[KW_BLOCKING_NAME_LEN]);
/* Appends the keys from which a command with a name pops, as bulk strings. Returns their number, or 0 for streams. */
size_t kw_blocking_popped_keys(const struct kw_request *req, struct kw_str *out);
/*
 * Returns the class of a pop for KW.AWAIT (module/marks/pop_waiters.h), and sets the number of leading keys that it
 * pops from. A server serves the pops of one type on a key in order. For streams, that holds only for equal commands.
 */
uint64_t kw_blocking_class(const struct kw_request *req, const struct kw_request_keys *parsed, size_t *sources);

/*
 * An XREAD that is sent again must not read from `$` again, or it would miss the entries added since. This queues a
 * lookup of the last ID for each `$`, to go right before the command. Returns their number, or -1 if memory runs out.
 */
int kw_blocking_look_up_ids(struct kw_link *link, const struct kw_request *req);
/* Queues such lookups with another handler and its context, and adds their number to *count. Returns 0 or KW_ENOMEM. */
int kw_blocking_send_lookups(struct kw_link *link, const struct kw_request *req, const struct kw_reply_handler *handler,
                             void *context, unsigned *count);
/* Replaces the `$` with the ID in a lookup's reply. Returns false if that is an error. */
bool kw_blocking_apply_lookup(struct kw_request *req, const struct kw_request *lookup, const char *text, size_t len);

/* Makes a silent XREVRANGE in a client's pipeline the lookup for this argument of the XREAD that follows it. */
void kw_blocking_mark_lookup(struct kw_request *lookup, size_t id_position);
/* Call when such a lookup leaves the pipeline with its reply. */
void kw_blocking_finish_lookup(const struct kw_request *lookup);
