/*
 * Keeps a control link to the Sentinel port of each proxy, including this one, which it recognizes by its run ID.
 *
 * A peer is down after a timeout, or after two connection failures in a row. The first failure alone proves nothing,
 * because a hot restart closes the connection too. A killed process refuses the second attempt about 50 ms later.
 */
#include "proxy/sentinel/peers.h"

#include <stdio.h>
#include <string.h>
#include <sys/queue.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "base/resp/reader.h"
#include "base/warning.h"
#include "cluster/redis_reply.h"
#include "cluster/topology/control_link.h"
#include "proxy/core/server.h"
#include "proxy/drain/drain.h"
#include "proxy/meta/sync.h"

enum { REGISTRY_MS = 1000, FAILURES_MAX = 2, REPLY_MAX = 16 * 1024 };

/* A draining proxy counts as closing from this long before its closing phase begins until this long after. */
enum { CLOSING_LEAD_MS = 100, CLOSING_MS = 250 };

/* The fields of SENTINEL PROXY for `ports` and `sentinel_ports`. */
static const char *const port_fields[2] = {"port", "tls-port"};
static const char *const sentinel_port_fields[2] = {"sentinel-port", "tls-sentinel-port"};

struct peer {
    TAILQ_ENTRY(peer) entry;
    struct kw_sentinel_peers *peers;
    struct kw_control_link *link;   /* owned */
    struct kw_seed address;         /* of its Sentinel port */
    struct kw_sentinel_proxy proxy; /* as it last described itself; `id` is "" until then */
    unsigned failures;              /* since its last reply */
    bool listed;                    /* the latest list has it */
    bool polling;
    bool reconnecting; /* it was reachable, and has failed once */
    bool tried;        /* it has replied or failed at least once */
};

struct kw_sentinel_peers {
    uv_loop_t *loop;
    struct kw_server *server;           /* borrowed */
    const struct kw_settings *settings; /* borrowed */
    TAILQ_HEAD(, peer) list;            /* owned */
    struct kw_sentinel_proxy self;      /* `host` is how the list names this proxy, or "" */
    struct kw_control_link_auth auth;
    char *password;   /* owned; the copy in `auth` */
    char *configured; /* owned; the value of sentinel-peers that was applied last */
    uint64_t registry_due_ms;
    bool reading_registry, has_list, closed;
    void (*on_change)(void *ctx);
    void *ctx;
};

/* ---- One peer */

static void mark_down(struct peer *peer, const char *why) {
    if ((peer->proxy.reachable || !peer->tried) && !peer->proxy.self) {
        kw_log(KW_LOG_WARNING,
               "The Sentinel port of proxy %s:%u is unreachable (%s). Sentinel clients are directed to other proxies. "
               "Start it if it should be running.",
               peer->address.host, peer->address.port, why);
    }
    peer->tried = true;
    peer->reconnecting = false;
    peer->proxy.reachable = peer->proxy.ready = false;
    peer->peers->on_change(peer->peers->ctx);
}

static unsigned port_in(const redisReply *map, const char *field) {
    long long port = kw_redis_map_int(map, field, 0);
    return port > 0 && port <= UINT16_MAX ? (unsigned)port : 0;
}

/* Parses a reply to SENTINEL PROXY. Returns false if it is anything else. */
static bool parse_proxy(const struct peer *peer, const redisReply *reply, struct kw_sentinel_proxy *out) {
    const char *id = kw_redis_text(kw_redis_map_get(reply, "id"));
    const char *host = kw_redis_text(kw_redis_map_get(reply, "announce-host"));
    if (!id || !id[0] || !host) return false;
    *out = (struct kw_sentinel_proxy){.self = strcmp(id, peer->peers->self.id) == 0, .reachable = true};
    out->ready = kw_redis_text_is(kw_redis_map_get(reply, "ready"), "yes");
    const redisReply *closes_in = kw_redis_map_get(reply, "closes-in-ms");
    if (kw_redis_is(closes_in, REDIS_REPLY_INTEGER)) out->closing_ms = kw_clock_ms() + (uint64_t)closes_in->integer;
    snprintf(out->id, sizeof(out->id), "%s", id);
    snprintf(out->host, sizeof(out->host), "%s", host[0] ? host : peer->address.host);
    for (int tls = 0; tls < 2; tls++) {
        out->ports[tls] = port_in(reply, port_fields[tls]);
        out->sentinel_ports[tls] = port_in(reply, sentinel_port_fields[tls]);
    }
    return out->ports[0] || out->ports[1];
}

/* A peer that rejects the password is alive and keeps its last state, so that a rotation does not move clients. */
static void on_polled(void *ctx, const redisReply *reply) {
    struct peer *peer = ctx;
    struct kw_sentinel_proxy proxy;
    peer->polling = false;
    if (!reply) return;
    peer->reconnecting = false;
    bool valid = parse_proxy(peer, reply, &proxy);
    if (valid || kw_redis_is_error(reply, "NOAUTH")) peer->failures = 0;
    if (!valid) {
        kw_warning("sentinel", 1,
                   "Cannot get the state of proxy %s:%u (%.60s). Make sure that this is a Sentinel port of Keyway, and "
                   "that every proxy has the same 'sentinel-username' and 'sentinel-password'.",
                   peer->address.host, peer->address.port, kw_redis_error(reply, "unexpected reply"));
    } else {
        if (peer->tried && !peer->proxy.reachable && !proxy.self) {
            kw_log(KW_LOG_NOTICE, "The Sentinel port of proxy %s:%u is reachable.", peer->address.host,
                   peer->address.port);
        }
        peer->proxy = proxy;
        if (proxy.self && !peer->peers->self.host[0]) memcpy(peer->peers->self.host, proxy.host, sizeof(proxy.host));
    }
    peer->tried = true;
    peer->peers->on_change(peer->peers->ctx);
}

static void poll_peer(void *ctx) {
    static const char *argv[] = {"SENTINEL", "PROXY"};
    struct peer *peer = ctx;
    if (peer->polling) return;
    peer->polling = kw_control_link_command(peer->link, on_polled, peer, KW_ARRAY_LEN(argv), argv, NULL) == 0;
}

static void on_down(void *ctx, int err, const char *why, bool was_up KW_UNUSED) {
    struct peer *peer = ctx;
    peer->reconnecting = peer->proxy.reachable && !peer->proxy.self;
    if (++peer->failures >= FAILURES_MAX || err == KW_ETIMEOUT) mark_down(peer, why);
}

static void remove_peer(struct kw_sentinel_peers *peers, struct peer *peer) {
    TAILQ_REMOVE(&peers->list, peer, entry);
    kw_control_link_close(peer->link, NULL, NULL);
    kw_free(peer);
}

/* ---- The list */

static void begin_list(struct kw_sentinel_peers *peers) {
    struct peer *peer;
    TAILQ_FOREACH(peer, &peers->list, entry) peer->listed = false;
}

static void add_to_list(struct kw_sentinel_peers *peers, const char *host, unsigned port) {
    struct peer *peer;
    TAILQ_FOREACH(peer, &peers->list, entry) {
        if (peer->address.port != port || strcmp(peer->address.host, host) != 0) continue;
        peer->listed = true;
        return;
    }
    peer = kw_calloc(1, sizeof(*peer));
    peer->peers = peers;
    peer->listed = true;
    peer->address.port = port;
    snprintf(peer->address.host, sizeof(peer->address.host), "%s", host);
    struct kw_control_link_options options = {
        .host = host,
        .port = port,
        .peer = KW_TLS_SENTINELS,
        .auth = &peers->auth,
        .connect_timeout_ms = (unsigned)peers->settings->sentinel.down_after_ms,
        .command_timeout_ms = (unsigned)peers->settings->sentinel.down_after_ms,
        .any_reply = true,
        .reply_max = REPLY_MAX,
        .on_up = poll_peer,
        .on_down = on_down,
        .ctx = peer,
    };
    peer->link = kw_control_link_new(peers->loop, &options);
    TAILQ_INSERT_TAIL(&peers->list, peer, entry);
}

/* Removes the peers that are no longer listed. With `keep_reachable`, those that still respond stay. */
static void end_list(struct kw_sentinel_peers *peers, bool keep_reachable) {
    for (struct peer *peer = TAILQ_FIRST(&peers->list), *next; peer; peer = next) {
        next = TAILQ_NEXT(peer, entry);
        if (!peer->listed && !(keep_reachable && peer->proxy.reachable)) remove_peer(peers, peer);
    }
    peers->has_list = true;
    peers->on_change(peers->ctx);
}

static void apply_configured(struct kw_sentinel_peers *peers) {
    const char *text = peers->settings->sentinel.peers;
    if (peers->configured && strcmp(peers->configured, text) == 0) return;
    kw_free(peers->configured);
    peers->configured = kw_strdup(text);
    if (!text[0] && peers->server->meta_sync) return;
    struct kw_proxies parsed;
    int err = kw_proxies_parse(&parsed, text);
    KW_ASSERT(err == 0); /* validated when it was set */
    begin_list(peers);
    for (unsigned i = 0; i < parsed.count; i++) add_to_list(peers, parsed.list[i].host, parsed.list[i].port);
    kw_proxies_deinit(&parsed);
    end_list(peers, false);
}

/* Reads one entry of KEYWAY PROXIES, and adds the proxy if it has a Sentinel port. */
static void add_registered(struct kw_sentinel_peers *peers, struct kw_resp_reader *reader) {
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
    if (port > 0 && port <= UINT16_MAX && kw_seed_parse(address.data, address.len, &seed))
        add_to_list(peers, seed.host, (unsigned)port);
}

static void peers_free(struct kw_sentinel_peers *peers) {
    explicit_bzero(peers->password, strlen(peers->password));
    kw_free(peers->password);
    kw_free(peers->configured);
    kw_free(peers);
}

/* While the service is unavailable, the last list stays in use. */
static void on_registry(void *ctx, int err, const char *reply, size_t len) {
    struct kw_sentinel_peers *peers = ctx;
    peers->reading_registry = false;
    if (peers->closed) {
        peers_free(peers);
        return;
    }
    if (err || reply[0] != '*' || peers->configured[0]) return;
    struct kw_resp_reader reader = kw_resp_reader_over(reply, len);
    begin_list(peers);
    for (size_t left = kw_resp_take_array(&reader); left > 0; left--) add_registered(peers, &reader);
    end_list(peers, true);
}

static void read_registry(struct kw_sentinel_peers *peers) {
    struct kw_meta_sync *sync = peers->server->meta_sync;
    if (!sync || peers->configured[0] || peers->reading_registry || kw_clock_ms() < peers->registry_due_ms) return;
    peers->registry_due_ms = kw_clock_ms() + REGISTRY_MS;
    peers->reading_registry =
        kw_meta_client_command(kw_meta_sync_client(sync), on_registry, peers, "KEYWAY PROXIES") == 0;
}

static void apply_password(struct kw_sentinel_peers *peers) {
    const char *password = peers->settings->sentinel.password;
    if (strcmp(peers->password, password) == 0) return;
    explicit_bzero(peers->password, strlen(peers->password));
    kw_free(peers->password);
    peers->auth.password = peers->password = kw_strdup(password);
    peers->auth.generation++;
}

/* ---- Public functions */

struct kw_sentinel_peers *kw_sentinel_peers_new(uv_loop_t *loop, struct kw_server *server,
                                                const struct kw_settings *settings, void (*on_change)(void *ctx),
                                                void *ctx) {
    struct kw_sentinel_peers *peers = kw_calloc(1, sizeof(*peers));
    peers->loop = loop;
    peers->server = server;
    peers->settings = settings;
    peers->on_change = on_change;
    peers->ctx = ctx;
    peers->auth.user = settings->sentinel.username;
    peers->auth.password = peers->password = kw_strdup("");
    TAILQ_INIT(&peers->list);
    peers->self = (struct kw_sentinel_proxy){
        .ports = {(unsigned)settings->port, (unsigned)settings->tls.port},
        .sentinel_ports = {(unsigned)settings->sentinel.port, (unsigned)settings->sentinel.tls_port},
        .self = true,
        .reachable = true,
    };
    snprintf(peers->self.id, sizeof(peers->self.id), "%s", server->info.stable_id);
    snprintf(peers->self.host, sizeof(peers->self.host), "%s", settings->sentinel.announce_host);
    return peers;
}

void kw_sentinel_peers_poll(struct kw_sentinel_peers *peers) {
    struct peer *peer;
    apply_password(peers);
    apply_configured(peers);
    read_registry(peers);
    TAILQ_FOREACH(peer, &peers->list, entry) poll_peer(peer);
}

bool kw_sentinel_peers_are_known(const struct kw_sentinel_peers *peers) {
    const struct peer *peer;
    TAILQ_FOREACH(peer, &peers->list, entry) {
        if (!peer->tried) return false;
    }
    return peers->has_list;
}

bool kw_sentinel_peers_are_in_doubt(const struct kw_sentinel_peers *peers) {
    const struct peer *peer;
    TAILQ_FOREACH(peer, &peers->list, entry) {
        if (peer->reconnecting) return true;
    }
    return false;
}

static uint64_t closing_ms(const struct kw_sentinel_peers *peers) {
    return peers->server->drain ? kw_drain_closing_ms(peers->server->drain) : 0;
}

/* A proxy that shuts down closes its Sentinel port first, so it may be unreachable while it is closing. */
static void set_drain_state(struct kw_sentinel_proxy *proxy, uint64_t now_ms) {
    bool pending = proxy->closing_ms && now_ms < proxy->closing_ms + CLOSING_MS;
    proxy->closing = pending && now_ms + CLOSING_LEAD_MS >= proxy->closing_ms;
    proxy->finishing = proxy->closing || (pending && proxy->reachable);
}

struct kw_sentinel_proxy *kw_sentinel_peers_list(const struct kw_sentinel_peers *peers, bool ready, size_t *count) {
    const struct peer *peer;
    size_t capacity = 1;
    TAILQ_FOREACH(peer, &peers->list, entry) capacity++;
    struct kw_sentinel_proxy *list = kw_calloc(capacity, sizeof(*list));
    list[0] = peers->self;
    list[0].ready = ready;
    list[0].closing_ms = closing_ms(peers);
    *count = 1;
    TAILQ_FOREACH(peer, &peers->list, entry) {
        if (peer->proxy.id[0] && !peer->proxy.self) list[(*count)++] = peer->proxy;
    }
    for (size_t i = 0; i < *count; i++) set_drain_state(&list[i], kw_clock_ms());
    return list;
}

void kw_sentinel_peers_describe_self(const struct kw_sentinel_peers *peers, bool ready, int resp, struct kw_str *out) {
    kw_str_resp_map(out, resp, closing_ms(peers) ? 8 : 7);
    kw_str_resp_named_text(out, "id", peers->self.id);
    kw_str_resp_named_text(out, "ready", ready ? "yes" : "no");
    kw_str_resp_named_text(out, "announce-host", peers->settings->sentinel.announce_host);
    for (int tls = 0; tls < 2; tls++) {
        kw_str_resp_named_int(out, port_fields[tls], peers->self.ports[tls]);
        kw_str_resp_named_int(out, sentinel_port_fields[tls], peers->self.sentinel_ports[tls]);
    }
    if (closing_ms(peers))
        kw_str_resp_named_int(out, "closes-in-ms", (long long)closing_ms(peers) - (long long)kw_clock_ms());
}

void kw_sentinel_peers_close(struct kw_sentinel_peers *peers) {
    for (struct peer *peer = TAILQ_FIRST(&peers->list), *next; peer; peer = next) {
        next = TAILQ_NEXT(peer, entry);
        remove_peer(peers, peer);
    }
    peers->closed = true;
    if (!peers->reading_registry) peers_free(peers);
}
