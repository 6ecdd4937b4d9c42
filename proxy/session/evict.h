/*
 * maxmemory-clients limits what all clients together make the process hold:
 * unread replies, and requests being received or waiting. Beyond it the client
 * that holds most is closed, as in Redis; CLIENT NO-EVICT spares one. Each
 * worker counts its own clients and publishes two numbers. Worker's thread.
 */
#ifndef KW_PROXY_SESSION_EVICT_H
#define KW_PROXY_SESSION_EVICT_H

struct kw_session;
struct kw_worker;

/* In each tick, about ten times a second: begin, add each client that holds anything, end. */
void kw_evict_begin(struct kw_worker *worker);
void kw_evict_add(struct kw_session *session);
void kw_evict_end(struct kw_worker *worker);

#endif
