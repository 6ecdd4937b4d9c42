/*
 * Matches a link's replies to its requests, and handles timeouts and lost links. upstream/ calls these functions
 * through struct kw_link_user. Worker thread only.
 */
#ifndef KW_PROXY_REQUEST_REPLY_H
#define KW_PROXY_REQUEST_REPLY_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct kw_chunk;
struct kw_link;

/* Processes bytes from the node. Returns false on a protocol error. */
bool kw_reply_received(struct kw_link *link, struct kw_chunk *chunk, size_t len);

/* Retries or fails each request in flight on a lost link. */
void kw_reply_link_lost(struct kw_link *link, const char *why);

/* Fails requests that have timed out; their late replies are dropped. Call it about ten times per second. */
void kw_reply_tick(struct kw_link *link, uint64_t now_us, uint64_t timeout_us);

#endif
