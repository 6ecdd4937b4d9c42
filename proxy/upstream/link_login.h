/*
 * Authenticates a link. Links for client traffic log in as the restricted user
 * (cluster/catalog/client_user.h), which is created on nodes that lack it. Admin links log in as
 * cluster-username. Requests are held until the login completes.
 *
 * The login also enforces the node's connection limits. The last tenth of its `maxclients` is reserved for links that
 * serve many clients. A link for one client counts the node's connections, which include those of all proxies, and
 * closes if it is in the reserve. Worker thread only.
 */
#pragma once

#include "proxy/core/request.h"

/* The state of the restricted user on a node. */
enum kw_client_user {
    KW_CLIENT_USER_UNKNOWN,
    KW_CLIENT_USER_CREATED,
    KW_CLIENT_USER_DENIED, /* it cannot be created, so all links use cluster-username */
};

/* The last time that a node had no room for a link, or too old a module. Zero-initialize it. */
struct kw_refusal {
    uint64_t counted_us; /* when its connections were last counted */
    bool has_plenty;     /* it then used at most half of `maxclients` */
    uint64_t until_us;   /* no such link is opened before this time */
    bool is_total;       /* it applies to all links, not only to dedicated ones */
    bool has_checked_module;
    char error[500];
};

/* Returns the error for a request that needs a new link (borrowed, without "-"), or NULL if the node may have room. */
const char *kw_link_login_refusal(const struct kw_node *node, bool is_dedicated);
/* Takes the first bytes from the node. Closes the link and returns true if the node has reached `maxclients`. */
bool kw_link_login_is_refused(struct kw_link *link, const char *bytes, size_t len);

/* Updates `has_plenty` from the node's reply to INFO clients. */
void kw_link_login_note_room(struct kw_node *node, const char *info);

/* Sets link->login for a new link, unless it needs no login. Free it with kw_free(). */
void kw_link_login_new(struct kw_link *link);

/* Starts the login on a connected link. A failure closes the link. */
void kw_link_login_start(struct kw_link *link);
/* Processes the node's replies while link->login is set. */
void kw_link_login_bytes(struct kw_link *link, const char *bytes, size_t len);
/* Retries a login that a busy node deferred. Call it about ten times per second. */
void kw_link_login_tick(struct kw_link *link);
