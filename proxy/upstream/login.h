/*
 * Authenticates a link. Links for client traffic log in as the restricted user (cluster/catalog/client_user.h), which
 * is created on nodes that lack it. Admin links log in as cluster-username. Requests are held until the login
 * completes.
 */
#ifndef KW_PROXY_UPSTREAM_LOGIN_H
#define KW_PROXY_UPSTREAM_LOGIN_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct kw_link;

/* The state of the restricted user on a node. */
enum kw_client_user {
    KW_CLIENT_USER_UNKNOWN,
    KW_CLIENT_USER_CREATED,
    KW_CLIENT_USER_DENIED, /* it cannot be created, so all links use cluster-username */
};

/* Sets link->login for a new link, unless it needs no login. Free it with kw_free(). */
void kw_login_new(struct kw_link *link);

/* Starts the login on a connected link. Returns 0 or a libuv error. */
int kw_login_start(struct kw_link *link);
/* Processes the node's replies while link->login is set. */
void kw_login_bytes(struct kw_link *link, const char *bytes, size_t len);
/* Retries a login that a busy node deferred. Call it about ten times per second. */
void kw_login_tick(struct kw_link *link);

#endif
