/*
 * A link's login at its node. Links that carry client traffic log in as the
 * restricted user (cluster/catalog/client_user.h), which is made where a node
 * does not have it. Administrative links log in as the configured user
 * (cluster-username). Requests leave only after the node has accepted the
 * login.
 */
#ifndef KW_PROXY_UPSTREAM_LOGIN_H
#define KW_PROXY_UPSTREAM_LOGIN_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct kw_link;

/* What is known of the restricted user at a node. */
enum kw_client_user {
    KW_CLIENT_USER_UNKNOWN,
    KW_CLIENT_USER_MADE,
    KW_CLIENT_USER_DENIED, /* the configured user may not make it, so all links log in as the configured user */
};

/* Sets link->login for a new link, unless it needs no login. Free it with kw_free(). */
void kw_login_new(struct kw_link *link);

/* Begins the login of a link that has connected. 0, or a libuv error. */
int kw_login_start(struct kw_link *link);
/* Takes what the node sends as long as link->login is set: all of it answers the login. */
void kw_login_bytes(struct kw_link *link, const char *bytes, size_t len);
/* Tries again where a node was busy; called about ten times a second. */
void kw_login_tick(struct kw_link *link);

#endif
