/*
 * Finds the other proxies and checks their health. Their Sentinel ports come from `sentinel-peers`, or else from the
 * registry of the metadata service. Each is polled with SENTINEL PROXY, whose reply has its ports and readiness. That
 * includes this proxy, which recognizes itself by its run ID.
 */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/log.h"
#include "base/resp/resp.h"
#include "base/warning.h"
#include "cluster/proxies/proxy_check.h"
#include "cluster/proxies/proxy_watch.h"
#include "cluster/redis_reply.h"
#include "proxy/core/server.h"
#include "proxy/drain/drain.h"
#include "proxy/meta/sync.h"
#include "proxy/sentinel/internal.h"

enum { REGISTRY_MS = 1000 };

/* A draining proxy counts as closing from this long before its closing phase begins until this long after. */
enum { CLOSING_LEAD_MS = 100, CLOSING_MS = 250 };

/* The fields of SENTINEL PROXY for `ports` and `sentinel_ports`. */
static const char *const port_fields[2] = {"port", "tls-port"};
static const char *const sentinel_port_fields[2] = {"sentinel-port", "tls-sentinel-port"};

struct peer {
    struct kw_checked_proxy checked; /* its Sentinel port */
    struct kw_sentinel_proxy proxy;  /* as it last described itself; `id` is "" until then */
    bool reconnecting;               /* it was reachable, and has failed once */
    bool tried;                      /* it has replied or failed at least once */
};

/* ---- One peer */

static struct peer *peer_of(struct kw_checked_proxy *checked) {
    return KW_CONTAINER_OF(checked, struct peer, checked);
}

static struct kw_sentinel *owner_of(const struct peer *peer) {
    return KW_CONTAINER_OF(peer->checked.check, struct kw_sentinel, check);
}

static void on_failure(struct kw_checked_proxy *checked, const char *why, bool was_up KW_UNUSED, bool is_down) {
    struct peer *peer = peer_of(checked);
    peer->reconnecting = !is_down && peer->proxy.reachable && !peer->proxy.self;
    if (!is_down) return;
    if ((peer->proxy.reachable || !peer->tried) && !peer->proxy.self) {
        kw_log(KW_LOG_WARNING,
               "The Sentinel port of proxy %s:%u is unreachable (%s). Sentinel clients are directed to other proxies. "
               "Start it if it should be running.",
               checked->address.host, checked->address.port, why);
    }
    peer->tried = true;
    peer->proxy.reachable = peer->proxy.ready = false;
    kw_sentinel_refresh(owner_of(peer));
}

static unsigned port_in(const redisReply *map, const char *field) {
    long long port = kw_redis_reply_map_int(map, field, 0);
    return port > 0 && port <= UINT16_MAX ? (unsigned)port : 0;
}

/* Parses a reply to SENTINEL PROXY. Returns false if it is anything else. */
static bool parse_proxy(const struct peer *peer, const redisReply *reply, struct kw_sentinel_proxy *out) {
    const char *id = kw_redis_reply_text(kw_redis_reply_map_get(reply, "id"));
    const char *host = kw_redis_reply_text(kw_redis_reply_map_get(reply, "announce-host"));
    if (!id || !id[0] || !host) return false;
    *out = (struct kw_sentinel_proxy){.self = strcmp(id, owner_of(peer)->self.id) == 0, .reachable = true};
    out->ready = kw_redis_reply_text_is(kw_redis_reply_map_get(reply, "ready"), "yes");
    const redisReply *closes_in = kw_redis_reply_map_get(reply, "closes-in-ms");
    if (kw_redis_reply_is(closes_in, REDIS_REPLY_INTEGER))
        out->closing_ms = kw_clock_ms() + (uint64_t)closes_in->integer;
    snprintf(out->id, sizeof(out->id), "%s", id);
    snprintf(out->host, sizeof(out->host), "%s", host[0] ? host : peer->checked.address.host);
    for (int tls = 0; tls < 2; tls++) {
        out->ports[tls] = port_in(reply, port_fields[tls]);
        out->sentinel_ports[tls] = port_in(reply, sentinel_port_fields[tls]);
    }
    return out->ports[0] || out->ports[1];
}

/* A peer that rejects the password is alive and keeps its last state, so that a rotation does not move clients. */
static bool on_polled(struct kw_checked_proxy *checked, const redisReply *reply) {
    struct peer *peer = peer_of(checked);
    struct kw_sentinel_proxy proxy;
    peer->reconnecting = false;
    bool valid = parse_proxy(peer, reply, &proxy);
    if (!valid) {
        kw_warning("sentinel", 1,
                   "Cannot get the state of proxy %s:%u (%.60s). Make sure that this is a Sentinel port of Keyway, and "
                   "that every proxy has the same 'sentinel-username' and 'sentinel-password'.",
                   checked->address.host, checked->address.port, kw_redis_reply_error(reply, "unexpected reply"));
    } else {
        if (peer->tried && !peer->proxy.reachable && !proxy.self) {
            kw_log(KW_LOG_NOTICE, "The Sentinel port of proxy %s:%u is reachable.", checked->address.host,
                   checked->address.port);
        }
        peer->proxy = proxy;
        if (proxy.self && !owner_of(peer)->self.host[0])
            memcpy(owner_of(peer)->self.host, proxy.host, sizeof(proxy.host));
    }
    peer->tried = true;
    kw_sentinel_refresh(owner_of(peer));
    return valid || kw_redis_reply_is_error(reply, "NOAUTH");
}

/* ---- The list */

static void add_to_list(struct kw_sentinel *sentinel, const char *host, unsigned port) {
    kw_proxy_check_add(&sentinel->check, host, port, (unsigned)sentinel->settings->sentinel.down_after_ms);
}

/* Removes the peers that are no longer listed. With `keep_reachable`, those that still respond stay. */
static void end_list(struct kw_sentinel *sentinel, bool keep_reachable) {
    struct kw_checked_proxy *checked;
    TAILQ_FOREACH(checked, &sentinel->check.list, entry)
    checked->listed |= keep_reachable && peer_of(checked)->proxy.reachable;
    kw_proxy_check_end_list(&sentinel->check);
    sentinel->has_list = true;
    kw_sentinel_refresh(sentinel);
}

static void apply_configured(struct kw_sentinel *sentinel) {
    const char *text = sentinel->settings->sentinel.peers;
    if (sentinel->configured && strcmp(sentinel->configured, text) == 0) return;
    kw_free(sentinel->configured);
    sentinel->configured = kw_strdup(text);
    if (!text[0] && sentinel->server->meta_sync) return;
    struct kw_proxies parsed;
    int err = kw_proxies_parse(&parsed, text);
    KW_ASSERT(err == 0); /* validated when it was set */
    kw_proxy_check_begin_list(&sentinel->check);
    for (unsigned i = 0; i < parsed.count; i++) add_to_list(sentinel, parsed.list[i].host, parsed.list[i].port);
    kw_proxies_deinit(&parsed);
    end_list(sentinel, false);
}

/* Reads one entry of KEYWAY PROXIES, and adds the proxy if it has a Sentinel port. */
static void add_registered(struct kw_sentinel *sentinel, struct kw_resp_reader *reader) {
    struct kw_arg address = {"", 0};
    long long port = 0;
    for (size_t pairs = kw_resp_take_array(reader) / 2; pairs > 0; pairs--) {
        struct kw_arg field = kw_resp_take_string(reader);
        if (kw_arg_equals(field, "address"))
            address = kw_resp_take_string(reader);
        else if (kw_arg_equals(field, "sentinel_port"))
            port = kw_resp_take_integer(reader);
        else
            (void)kw_resp_take_raw(reader);
    }
    struct kw_seed seed;
    if (port > 0 && port <= UINT16_MAX && kw_seeds_parse_one(address.data, address.len, &seed))
        add_to_list(sentinel, seed.host, (unsigned)port);
}

/* While the service is unavailable, the last list stays in use. */
static void on_registry(void *ctx, int err, const char *reply, size_t len) {
    struct kw_sentinel *sentinel = ctx;
    sentinel->reading_registry = false;
    if (sentinel->closed) {
        kw_sentinel_free_if_closed(sentinel);
        return;
    }
    if (err || reply[0] != '*' || sentinel->configured[0]) return;
    struct kw_resp_reader reader = kw_resp_reader_over(reply, len);
    kw_proxy_check_begin_list(&sentinel->check);
    for (size_t left = kw_resp_take_array(&reader); left > 0; left--) add_registered(sentinel, &reader);
    end_list(sentinel, true);
}

static void read_registry(struct kw_sentinel *sentinel) {
    struct kw_meta_sync *sync = sentinel->server->meta_sync;
    if (!sync || sentinel->configured[0] || sentinel->reading_registry || kw_clock_ms() < sentinel->registry_due_ms)
        return;
    sentinel->registry_due_ms = kw_clock_ms() + REGISTRY_MS;
    sentinel->reading_registry =
        kw_meta_client_command(kw_meta_sync_client(sync), on_registry, sentinel, "KEYWAY PROXIES") == 0;
}

/* ---- Public functions */

void kw_sentinel_peers_init(struct kw_sentinel *sentinel, uv_loop_t *loop) {
    static const struct kw_proxy_check_ops ops = {sizeof(struct peer), KW_TLS_SENTINELS, {"SENTINEL", "PROXY"}, NULL,
                                                  on_polled,           on_failure};
    const struct kw_settings *settings = sentinel->settings;
    kw_proxy_check_init(&sentinel->check, loop, &ops, settings->sentinel.username);
    sentinel->self = (struct kw_sentinel_proxy){
        .ports = {(unsigned)settings->port, (unsigned)settings->tls.port},
        .sentinel_ports = {(unsigned)settings->sentinel.port, (unsigned)settings->sentinel.tls_port},
        .self = true,
        .reachable = true,
    };
    snprintf(sentinel->self.id, sizeof(sentinel->self.id), "%s", sentinel->server->info.stable_id);
    snprintf(sentinel->self.host, sizeof(sentinel->self.host), "%s", settings->sentinel.announce_host);
}

void kw_sentinel_peers_poll(struct kw_sentinel *sentinel) {
    kw_proxy_check_set_password(&sentinel->check, sentinel->settings->sentinel.password);
    apply_configured(sentinel);
    read_registry(sentinel);
    kw_proxy_check_poll(&sentinel->check);
}

bool kw_sentinel_peers_are_known(const struct kw_sentinel *sentinel) {
    struct kw_checked_proxy *checked;
    TAILQ_FOREACH(checked, &sentinel->check.list, entry) {
        if (!peer_of(checked)->tried) return false;
    }
    return sentinel->has_list;
}

bool kw_sentinel_peers_are_in_doubt(const struct kw_sentinel *sentinel) {
    struct kw_checked_proxy *checked;
    TAILQ_FOREACH(checked, &sentinel->check.list, entry) {
        if (peer_of(checked)->reconnecting) return true;
    }
    return false;
}

static uint64_t closing_ms(const struct kw_sentinel *sentinel) {
    return sentinel->server->drain ? kw_drain_closing_ms(sentinel->server->drain) : 0;
}

/* A proxy that shuts down closes its Sentinel port first, so it may be unreachable while it is closing. */
static void set_drain_state(struct kw_sentinel_proxy *proxy, uint64_t now_ms) {
    bool pending = proxy->closing_ms && now_ms < proxy->closing_ms + CLOSING_MS;
    proxy->closing = pending && now_ms + CLOSING_LEAD_MS >= proxy->closing_ms;
    proxy->finishing = proxy->closing || (pending && proxy->reachable);
}

struct kw_sentinel_proxy *kw_sentinel_peers_list(const struct kw_sentinel *sentinel, bool ready, size_t *count) {
    struct kw_checked_proxy *checked;
    size_t capacity = 1;
    TAILQ_FOREACH(checked, &sentinel->check.list, entry) capacity++;
    struct kw_sentinel_proxy *list = kw_calloc(capacity, sizeof(*list));
    list[0] = sentinel->self;
    list[0].ready = ready;
    list[0].closing_ms = closing_ms(sentinel);
    *count = 1;
    TAILQ_FOREACH(checked, &sentinel->check.list, entry) {
        const struct peer *peer = peer_of(checked);
        if (peer->proxy.id[0] && !peer->proxy.self) list[(*count)++] = peer->proxy;
    }
    for (size_t i = 0; i < *count; i++) set_drain_state(&list[i], kw_clock_ms());
    return list;
}

void kw_sentinel_peers_describe_self(const struct kw_sentinel *sentinel, int resp, struct kw_str *out) {
    kw_str_resp_map(out, resp, closing_ms(sentinel) ? 8 : 7);
    kw_str_resp_named_text(out, "id", sentinel->self.id);
    kw_str_resp_named_text(out, "ready", sentinel->proxies[0].ready ? "yes" : "no");
    kw_str_resp_named_text(out, "announce-host", sentinel->settings->sentinel.announce_host);
    for (int tls = 0; tls < 2; tls++) {
        kw_str_resp_named_int(out, port_fields[tls], sentinel->self.ports[tls]);
        kw_str_resp_named_int(out, sentinel_port_fields[tls], sentinel->self.sentinel_ports[tls]);
    }
    if (closing_ms(sentinel))
        kw_str_resp_named_int(out, "closes-in-ms", (long long)closing_ms(sentinel) - (long long)kw_clock_ms());
}
