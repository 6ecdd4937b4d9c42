/*
 * Keeps a control link to each announced proxy. A timer sends CLUSTER INFO while the link is up, and measures the
 * downtime otherwise. Any reply counts, even an authentication error. A closed peer is freed with its link.
 */
#include "cluster/topology/proxy_watch.h"

#include <hiredis/hiredis.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/log.h"
#include "cluster/topology/control_link.h"

enum { PING_MS = 1000, ABSENT_MS = 3000 };

struct peer {
    struct kw_control_link *link; /* owned */
    struct kw_control_link_auth auth;
    char *password; /* owned */
    char host[KW_SEED_HOST_MAX + 1];
    unsigned port;
    uint64_t seen_ms;             /* time of the last reply, or when the watch started */
    bool absent;                  /* it is unreachable */
    bool draining;                /* according to its last reply */
    struct kw_proxy_watch *watch; /* borrowed */
    char why[160];
};

struct kw_proxy_watch {
    uv_loop_t *loop;
    uv_timer_t timer;
    struct peer **peers; /* owned */
    unsigned count;
    bool all_down; /* no proxy responds, so their state is unknown */
    void (*on_change)(void *ctx);
    void *ctx;
};

/* ---- one proxy ---- */

static void on_up(void *ctx) {
    static const char *name[] = {"CLIENT", "SETNAME", KW_PROXY_WATCH_CLIENT};
    struct peer *peer = ctx;
    (void)kw_control_link_command(peer->link, NULL, NULL, KW_ARRAY_LEN(name), name, NULL);
}

static void on_down(void *ctx, int err KW_UNUSED, const char *why, bool was_up) {
    struct peer *peer = ctx;
    if (was_up) peer->seen_ms = kw_clock_ms();
    snprintf(peer->why, sizeof(peer->why), "%s", why);
}

/* There is no reply once the link is closed, so the watch is never used after it is freed. */
static void on_info(void *ctx, const struct redisReply *reply) {
    struct peer *peer = ctx;
    if (!reply) return;
    bool draining = reply->str && strstr(reply->str, KW_PROXY_WATCH_DRAINING);
    if (draining == peer->draining) return;
    peer->draining = draining;
    peer->watch->on_change(peer->watch->ctx);
}

static struct peer *peer_new(struct kw_proxy_watch *watch, const struct kw_proxy *proxy, const char *password) {
    struct peer *peer = kw_calloc(1, sizeof(*peer));
    peer->watch = watch;
    peer->password = kw_strdup(password);
    peer->auth.password = peer->password;
    peer->port = proxy->port;
    peer->seen_ms = kw_clock_ms();
    snprintf(peer->host, sizeof(peer->host), "%s", proxy->host);
    struct kw_control_link_options options = {
        .host = peer->host,
        .port = peer->port,
        .peer = KW_TLS_PROXIES,
        .auth = &peer->auth,
        .any_reply = true,
        .on_up = on_up,
        .on_down = on_down,
        .ctx = peer,
    };
    peer->link = kw_control_link_new(watch->loop, &options);
    return peer;
}

static void on_link_closed(void *ctx) {
    struct peer *peer = ctx;
    explicit_bzero(peer->password, strlen(peer->password));
    kw_free(peer->password);
    kw_free(peer);
}

static void close_peers(struct kw_proxy_watch *watch) {
    for (unsigned i = 0; i < watch->count; i++)
        kw_control_link_close(watch->peers[i]->link, on_link_closed, watch->peers[i]);
    kw_free((void *)watch->peers);
    watch->peers = NULL;
    watch->count = 0;
}

/* ---- all proxies ---- */

static void log_state(const struct kw_proxy_watch *watch, const struct peer *peer) {
    if (watch->all_down) return;
    if (peer->absent) {
        kw_log(KW_LOG_WARNING,
               "Announced proxy %s:%u is unreachable (%s). Cluster clients are not directed to it. Start it, or remove "
               "it from 'cluster-announce-proxies'.",
               peer->host, peer->port, peer->why);
    } else {
        kw_log(KW_LOG_NOTICE, "Announced proxy %s:%u is reachable again.", peer->host, peer->port);
    }
}

static void on_timer(uv_timer_t *timer) {
    static const char *info[] = {"CLUSTER", "INFO"};
    struct kw_proxy_watch *watch = timer->data;
    uint64_t now = kw_clock_ms();
    bool all_down = true;
    for (unsigned i = 0; i < watch->count; i++) all_down = all_down && !kw_control_link_is_up(watch->peers[i]->link);
    bool changed = all_down != watch->all_down, recovered = watch->all_down && !all_down;
    watch->all_down = all_down;
    for (unsigned i = 0; i < watch->count; i++) {
        struct peer *peer = watch->peers[i];
        bool up = kw_control_link_is_up(peer->link);
        bool absent = !up && now - peer->seen_ms > ABSENT_MS;
        if (up) {
            peer->seen_ms = now;
            (void)kw_control_link_command(peer->link, on_info, peer, KW_ARRAY_LEN(info), info, NULL);
        }
        if (absent == peer->absent && !(absent && recovered)) continue;
        peer->absent = absent;
        changed = true;
        log_state(watch, peer);
    }
    if (changed) watch->on_change(watch->ctx);
}

struct kw_proxy_watch *kw_proxy_watch_new(uv_loop_t *loop, void (*on_change)(void *ctx), void *ctx) {
    struct kw_proxy_watch *watch = kw_calloc(1, sizeof(*watch));
    watch->loop = loop;
    watch->on_change = on_change;
    watch->ctx = ctx;
    int rc = uv_timer_init(loop, &watch->timer);
    KW_ASSERT(rc == 0);
    watch->timer.data = watch;
    return watch;
}

static bool is_watched(const struct kw_proxy_watch *watch, const struct kw_proxies *proxies, const char *password) {
    if (watch->count != proxies->count) return false;
    for (unsigned i = 0; i < watch->count; i++) {
        const struct peer *peer = watch->peers[i];
        if (peer->port != proxies->list[i].port || strcmp(peer->host, proxies->list[i].host) != 0 ||
            strcmp(peer->password, password) != 0) {
            return false;
        }
    }
    return true;
}

void kw_proxy_watch_set(struct kw_proxy_watch *watch, const struct kw_proxies *proxies, const char *password) {
    static const struct kw_proxies none;
    if (proxies->count < 2) proxies = &none;
    if (is_watched(watch, proxies, password)) return;
    close_peers(watch);
    uv_timer_stop(&watch->timer);
    if (proxies->count == 0) return;
    watch->peers = kw_calloc(proxies->count, sizeof(struct peer *));
    for (; watch->count < proxies->count; watch->count++) {
        watch->peers[watch->count] = peer_new(watch, &proxies->list[watch->count], password);
    }
    watch->all_down = true;
    uv_timer_start(&watch->timer, on_timer, PING_MS, PING_MS);
}

bool kw_proxy_watch_absent(const struct kw_proxy_watch *watch, const struct kw_proxy *proxy) {
    for (unsigned i = 0; i < watch->count && !watch->all_down; i++) {
        const struct peer *peer = watch->peers[i];
        if (peer->port == proxy->port && strcmp(peer->host, proxy->host) == 0) return peer->absent || peer->draining;
    }
    return false;
}

static void on_closed(uv_handle_t *handle) {
    kw_free(handle->data);
}

void kw_proxy_watch_close(struct kw_proxy_watch *watch) {
    close_peers(watch);
    uv_close((uv_handle_t *)&watch->timer, on_closed);
}
