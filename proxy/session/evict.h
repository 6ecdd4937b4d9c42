/*
 * Enforces maxmemory-clients, the limit on all clients' unread replies and buffered requests. As in Redis, the largest
 * client is closed unless it has set CLIENT NO-EVICT. Each worker counts its own clients and publishes the total and
 * the maximum. Worker thread only.
 */
#ifndef KW_PROXY_SESSION_EVICT_H
#define KW_PROXY_SESSION_EVICT_H

struct kw_session;
struct kw_worker;

/* On each tick, call begin, then add for each client that holds memory, then end. */
void kw_evict_begin(struct kw_worker *worker);
void kw_evict_add(struct kw_session *session);
void kw_evict_end(struct kw_worker *worker);

#endif
