/* Polls a list of proxies, and reports their replies and failures. Runs on the event loop's thread. */
#pragma once

#include <sys/queue.h>
#include <uv.h>

#include "cluster/nodes/control_link.h"
#include "cluster/proxies/proxies.h"

/* One proxy. It is the first member of the owner's struct, which the check allocates, zeroes and frees. */
struct kw_checked_proxy {
    TAILQ_ENTRY(kw_checked_proxy) entry;
    struct kw_proxy_check *check;
    struct kw_control_link *link; /* owned */
    struct kw_seed address;
    unsigned failures; /* since its last accepted reply */
    bool listed;       /* it was added since kw_proxy_check_begin_list() */
    bool polling;
};

struct kw_proxy_check_ops {
    size_t size; /* of the owner's struct */
    enum kw_tls_peer tls;
    const char *query[2];
    const char *client_name; /* for the connections; may be NULL */
    /* Gets any reply to the query, even an error. Returns true if the earlier failures no longer count. */
    bool (*on_reply)(struct kw_checked_proxy *proxy, const struct redisReply *reply);
    /*
     * A proxy is down after a timeout, or after two connection failures in a row. The first failure alone proves
     * nothing, because a hot restart closes the connection too. A killed process refuses the second attempt about 50 ms
     * later.
     */
    void (*on_failure)(struct kw_checked_proxy *proxy, const char *why, bool was_up, bool is_down);
};

struct kw_proxy_check {
    uv_loop_t *loop;
    const struct kw_proxy_check_ops *ops;
    TAILQ_HEAD(, kw_checked_proxy) list; /* owned */
    struct kw_control_link_auth auth;
    char *password; /* owned; the copy in `auth` */
};

/* `ops` and `user`, which may be NULL, are borrowed. No callback runs after kw_proxy_check_deinit(). */
void kw_proxy_check_init(struct kw_proxy_check *check, uv_loop_t *loop, const struct kw_proxy_check_ops *ops,
                         const char *user);
void kw_proxy_check_deinit(struct kw_proxy_check *check);

/* Copies the password, which is "" for none. Returns true if it has changed. */
bool kw_proxy_check_set_password(struct kw_proxy_check *check, const char *password);

/*
 * These replace the list, and keep the connections of the proxies that are in both. `timeout_ms` applies to a new
 * connection; 0 selects the defaults of a control link.
 */
void kw_proxy_check_begin_list(struct kw_proxy_check *check);
void kw_proxy_check_add(struct kw_proxy_check *check, const char *host, unsigned port, unsigned timeout_ms);
void kw_proxy_check_end_list(struct kw_proxy_check *check);

/* Sends the query to each connected proxy that has answered the previous one. A new connection sends it at once. */
void kw_proxy_check_poll(struct kw_proxy_check *check);

/* Returns the listed proxy with this address, or NULL. */
struct kw_checked_proxy *kw_proxy_check_find(const struct kw_proxy_check *check, const char *host, unsigned port);

/* Removes all proxies, and closes their connections. */
void kw_proxy_check_clear_list(struct kw_proxy_check *check);
