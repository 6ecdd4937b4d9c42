/*
 * Elements that a node took from a list or a sorted set for a client that had
 * left. They are put back, even if nodes fail or slots move meanwhile.
 */
#ifndef KW_PROXY_REQUEST_REQUEUE_H
#define KW_PROXY_REQUEST_REQUEUE_H

#include <stdbool.h>

#include "base/arg.h"

struct kw_str;
struct kw_worker;

/*
 * `frame` (RESP, moved) adds the elements to `key` again. It is sent until a node has accepted it, but not again once
 * a node was lost that may have run it. Worker's thread.
 */
void kw_put_back(struct kw_worker *worker, int slot, const struct kw_arg *key, struct kw_str *frame);

/* Tries again what was refused; called about ten times a second. */
void kw_put_back_tick(struct kw_worker *worker);
/* The process ends: logs which elements are lost. */
void kw_put_back_give_up(struct kw_worker *worker);

/* Resends the commands whose backoff after a lock rejection has expired. Returns true if any are still waiting. */
bool kw_put_back_retry(struct kw_worker *worker);

#endif
