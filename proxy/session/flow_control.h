/*
 * Backpressure: decides when to read from a client, run its requests, and read the links that carry its replies. The
 * proxy stops reading from a client only while waiting for nodes. It never stops because the client is not reading,
 * which could deadlock. See docs/internals/requests.md. Worker thread only.
 */
#pragma once

#include "base/base.h"

struct kw_session;
struct kw_worker;

/* Returns true if no more of the client's requests should run now. */
bool kw_flow_control_is_full(const struct kw_session *session);
/* Returns true if the client has too many unread replies. Its requests then wait and its private links pause. */
bool kw_flow_control_is_backlogged(const struct kw_session *session);
/* Returns true if the client has read enough to resume those links. */
bool kw_flow_control_caught_up(const struct kw_session *session);
/* Returns true if input should still be buffered while requests are held. */
bool kw_flow_control_keeps_reading(const struct kw_session *session);

/*
 * Returns true if the client is blocked in a command or by CLIENT PAUSE. It may itself end that wait from another
 * connection.
 */
bool kw_flow_control_is_blocked(const struct kw_session *session);

/* A departing client keeps running until its buffered input is smaller. Copying more would delay other clients. */
enum { KW_DEPARTING_BYTES_MAX = 64 * 1024 * 1024 };
/* Returns true if the client must continue in this process: it is in MULTI, sending a large value, or half-closed. */
bool kw_flow_control_is_mid_operation(const struct kw_session *session);

/* Tracks whether the client is reading. Call it about ten times per second. */
void kw_flow_control_tick(struct kw_session *session);
/* Returns the bytes of unread output, including replies that wait for earlier ones. */
size_t kw_flow_control_unread(const struct kw_session *session);
/* Returns true, after logging it, if client-output-buffer-limit is exceeded. The caller closes the client. */
bool kw_flow_control_over_limit(struct kw_session *session);

/* Returns true between WATCH or MULTI and the end of the transaction. */
bool kw_flow_control_is_in_transaction(const struct kw_session *session);

/* Returns true if the client may hold a KEEPALIVE CONNECTION lock. */
bool kw_flow_control_holds_locks(const struct kw_session *session);

/*
 * Returns true if the last command was PING, outside a transaction and without locks. Pools such as Jedis's test a
 * connection that way before they lend it. They replace a closed one silently then, but not at the next command.
 */
bool kw_flow_control_is_just_borrowed(const struct kw_session *session);

/*
 * Returns true if a drain lets the client start no further command. A client may first finish its WATCH or MULTI,
 * because some libraries would reconnect and commit the transaction without the WATCH. It may also release the locks
 * that depend on its connection, or use a connection that it has just borrowed.
 */
bool kw_flow_control_is_leaving(const struct kw_session *session);

/* ---- Eviction */

/*
 * Returns the bytes that the client holds: unread replies, buffered and running requests, its transaction, watched
 * keys, subscriptions, tracking prefixes and names.
 */
size_t kw_flow_control_memory(const struct kw_session *session);

/*
 * Enforces maxmemory-clients, the limit on the sum of that for all clients. As in Redis, the largest
 * client is closed unless it has set CLIENT NO-EVICT. Each worker counts its own clients and publishes the total and
 * the maximum. Worker thread only.
 */
struct kw_evict {
    size_t sum, largest_bytes;  /* of all clients, and of the largest one */
    struct kw_session *largest; /* borrowed until the tick ends */
};

/* On each tick, start with zeros, add each client, and then call kw_flow_control_evict_end(). */
void kw_flow_control_evict_add(struct kw_evict *evict, struct kw_session *session);
void kw_flow_control_evict_end(const struct kw_evict *evict, struct kw_worker *worker);
