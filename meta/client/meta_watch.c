/*
 * Whenever the client changes nodes, sends WATCH, PROXY REGISTER and STATUS ahead of all other commands. A timer
 * repeats the last two. The node is disconnected if it rejects the watch or sends an invalid map.
 */
#include "meta/client/meta_watch.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "base/tls/tls.h"

enum {
    REGISTER_MS = 5000,
    RETRY_REGISTER_MS = 1000,     /* after a failed registration */
    NEW_LEADER_REGISTER_MS = 100, /* delay before registering with a new leader */
    REWATCH_MS = 1000,            /* a second diff that fails within this time closes the connection */
};

struct kw_meta_watch {
    struct kw_meta_client *client;     /* owned */
    struct kw_meta_watch_options opts; /* its strings and identity are not used */
    uv_timer_t timer;
    struct kw_meta_client_status status; /* as last reported */
    bool watching;                       /* the current node has accepted the watch */
    bool was_watching, reported_down;
    uint64_t rewatched_ms;
    struct kw_map *map; /* reference; NULL: none yet */
    /* Registration */
    char *id, *address, *version; /* owned; NULL if it does not register */
    unsigned workers, durable;
    struct kw_str identity, settings; /* owned; parts of the report */
    char virtual_ip[KW_META_ADDRESS_SIZE];
    bool draining, registered, has_opted_out;
    bool register_sent, status_sent;
    bool register_stale; /* a registration was due while one was in flight */
    void (*closed)(void *ctx);
    void *closed_ctx;
};

/* If the node changes first, `fn` gets KW_ELINKLOST. It must ignore that, because on_link() starts over. */
KW_PRINTF(3, 4)
static void send_internal(struct kw_meta_watch *watch, kw_meta_client_reply_fn *fn, const char *format, ...) {
    struct kw_meta_client_request request = {.resp = 3, .internal = true, .fn = fn, .ctx = watch};
    va_list values;
    va_start(values, format);
    kw_resp_command_vstart(&request.command, 0, format, values);
    va_end(values);
    int err = kw_meta_client_send(watch->client, &request);
    KW_ASSERT(err == 0); /* there is a current node */
}

/* ---- registration and members ---- */

static void on_timer(uv_timer_t *timer);

/* Registers within `ms`, with jitter so that proxies do not all register at once. */
static void register_soon(struct kw_meta_watch *watch, unsigned ms) {
    uint64_t delay_ms = kw_backoff_jitter(ms, kw_clock_us());
    if (uv_is_active((uv_handle_t *)&watch->timer) && delay_ms < uv_timer_get_due_in(&watch->timer))
        uv_timer_start(&watch->timer, on_timer, delay_ms, 0);
}

static void on_registered(void *ctx, int err, const char *reply, size_t len) {
    struct kw_meta_watch *watch = ctx;
    if (err == KW_ELINKLOST) return;
    watch->register_sent = false;
    watch->registered = !err && reply[0] != '-';
    if (!watch->registered || watch->register_stale) register_soon(watch, watch->registered ? 0 : RETRY_REGISTER_MS);
    if (watch->registered || err) return;
    struct kw_arg text = kw_meta_frame_error_text(reply, len);
    kw_log(KW_LOG_VERBOSE, "metadata node %s: Cannot register this proxy: %.*s", watch->status.node, (int)text.len,
           text.data);
}

/* Reads the expiry times for each registration, because a reload can replace the certificates. */
static void append_certificates(struct kw_str *report) {
    struct kw_tls_stats tls = kw_tls_stats();
    if (!tls.enabled) return;
    kw_str_printf(report, "certificates %lld,%lld,%lld;", (long long)tls.expiry.server_s,
                  (long long)tls.expiry.client_s, (long long)tls.expiry.ca_s);
}

static void send_register(struct kw_meta_watch *watch) {
    char address[KW_META_ADDRESS_SIZE + 16], host[64] = "";
    watch->register_stale = watch->register_sent;
    if (!watch->id || watch->register_sent) return;
    if (watch->address[0] == ':') kw_meta_nodes_local_host(kw_meta_client_node(watch->client), host, sizeof(host));
    snprintf(address, sizeof(address), strchr(host, ':') ? "[%s]%s" : "%s%s", host, watch->address);
    watch->register_sent = true;
    struct kw_str report = {0};
    if (watch->draining) kw_str_append_text(&report, "draining;");
    if (watch->durable) kw_str_printf(&report, "replicas %u;", watch->durable);
    kw_str_append_text(&report, watch->has_opted_out ? "writes async;" : "writes durable;");
    if (watch->identity.len) kw_str_append_text(&report, watch->identity.data);
    append_certificates(&report);
    if (watch->virtual_ip[0]) kw_str_printf(&report, "virtual-ip %s;", watch->virtual_ip);
    if (watch->settings.len) kw_str_append_text(&report, watch->settings.data);
    send_internal(watch, on_registered, "KEYWAY PROXY REGISTER %s %s %s %u %llu %s", watch->id, address, watch->version,
                  watch->workers, (unsigned long long)watch->status.map_version, report.data);
    kw_str_deinit(&report);
}

static void on_members(void *ctx, int err, const char *reply, size_t len) {
    struct kw_meta_watch *watch = ctx;
    if (err != KW_ELINKLOST) watch->status_sent = false;
    if (!err) kw_meta_nodes_set_members(kw_meta_client_node(watch->client), reply, len);
}

static void on_timer(uv_timer_t *timer) {
    struct kw_meta_watch *watch = timer->data;
    if (!kw_meta_client_node(watch->client)) return; /* on_link() restarts the timer */
    uv_timer_start(timer, on_timer, watch->opts.register_ms, 0);
    send_register(watch);
    if (!watch->status_sent) send_internal(watch, on_members, "KEYWAY STATUS");
    watch->status_sent = true;
}

void kw_meta_watch_report(struct kw_meta_watch *watch, const char *settings) {
    if (strcmp(watch->settings.len ? watch->settings.data : "", settings ? settings : "") == 0) return;
    kw_str_clear(&watch->settings);
    if (settings) kw_str_append_text(&watch->settings, settings);
    register_soon(watch, 0);
}

void kw_meta_watch_set_draining(struct kw_meta_watch *watch, bool draining) {
    if (watch->draining != draining) register_soon(watch, 0);
    watch->draining = draining;
}

void kw_meta_watch_set_virtual_ip(struct kw_meta_watch *watch, const char *ip) {
    if (strcmp(watch->virtual_ip, ip) != 0) register_soon(watch, 0);
    snprintf(watch->virtual_ip, sizeof(watch->virtual_ip), "%s", ip);
}

void kw_meta_watch_set_durable(struct kw_meta_watch *watch, unsigned replicas, bool has_opted_out) {
    if (watch->has_opted_out != has_opted_out) register_soon(watch, 0);
    watch->has_opted_out = has_opted_out;
    watch->durable = replicas;
}

/* ---- the watch ---- */

static void on_status(void *ctx, const struct kw_meta_client_status *status) {
    struct kw_meta_watch *watch = ctx;
    struct kw_meta_client_status before = watch->status;
    if (status->up && !watch->watching) {
        if (!before.up) return;
        watch->status.overdue = true; /* no updates arrive until the next node accepts the watch, if it ever does */
    } else {
        if (status->leader_id && status->leader_id != before.leader_id) register_soon(watch, NEW_LEADER_REGISTER_MS);
        watch->status = *status;
        watch->status.map_version = before.map_version;
        watch->status.reconnects = before.reconnects;
    }
    watch->opts.client.on_status(watch->opts.client.ctx, &watch->status);
}

static void disconnect(struct kw_meta_watch *watch, const char *why) {
    struct kw_meta_node *node = kw_meta_client_node(watch->client);
    if (node) kw_meta_nodes_fail(node, KW_EPROTOCOL, why);
}

static void on_watching(void *ctx, int err, const char *reply, size_t len) {
    struct kw_meta_watch *watch = ctx;
    if (err == KW_ELINKLOST) return;
    if (err || reply[0] == '-') {
        char why[KW_META_WHY_SIZE];
        struct kw_arg text = err ? kw_arg_of(kw_error_text(err)) : kw_meta_frame_error_text(reply, len);
        snprintf(why, sizeof(why), "%.*s", (int)text.len, text.data);
        disconnect(watch, why);
    } else if (!watch->watching) {
        watch->status.reconnects += watch->was_watching;
        watch->watching = watch->was_watching = true;
        watch->reported_down = false;
        on_status(watch, kw_meta_client_status(watch->client));
        watch->opts.client.on_link(watch->opts.client.ctx, true, &watch->status);
    }
}

static void on_link(void *ctx, bool up, const struct kw_meta_client_status *status KW_UNUSED) {
    struct kw_meta_watch *watch = ctx;
    watch->watching = watch->registered = watch->register_sent = watch->status_sent = false;
    if (up) {
        /* After an outage, versions may not be comparable: the service may have been restored from a backup. */
        unsigned long long held = !watch->reported_down && watch->map ? watch->map->version : 0;
        send_internal(watch, on_watching, held ? "KEYWAY WATCH VERSION %llu" : "KEYWAY WATCH", held);
        on_timer(&watch->timer);
    } else if (!watch->reported_down) {
        watch->reported_down = true;
        watch->opts.client.on_link(watch->opts.client.ctx, false, &watch->status);
    }
}

/* Requests the full map after a diff failed to apply. Disconnects if that happens repeatedly. */
static void request_full_map(struct kw_meta_watch *watch) {
    uint64_t now = kw_clock_ms();
    if (watch->rewatched_ms != 0 && now - watch->rewatched_ms < REWATCH_MS) {
        disconnect(watch, "received slot map updates that cannot be applied");
        return;
    }
    watch->rewatched_ms = now;
    send_internal(watch, on_watching, "KEYWAY WATCH");
}

static void on_map_push(struct kw_meta_watch *watch, const struct kw_meta_push *push) {
    struct kw_map *map = NULL;
    if (push->kind == KW_META_PUSH_DIFF) {
        int err = watch->map ? kw_map_codec_patch(&map, watch->map, push->bytes.data, push->bytes.len) : KW_EINVALID;
        if (err != 0) {
            kw_log(KW_LOG_VERBOSE, "metadata node %s: Cannot apply the slot map update to version %llu: %s.",
                   watch->status.node, (unsigned long long)push->number, kw_error_text(err));
            request_full_map(watch);
            return;
        }
    } else if (kw_map_codec_decode(&map, push->bytes.data, push->bytes.len) != 0) {
        disconnect(watch, "received an invalid slot map");
        return;
    }
    kw_map_unref(watch->map);
    watch->map = map;
    watch->status.map_version = map->version;
    on_status(watch, kw_meta_client_status(watch->client));
    watch->opts.on_map(watch->opts.client.ctx, map);
}

static void on_push(void *ctx, const struct kw_meta_push *push) {
    struct kw_meta_watch *watch = ctx;
    if (!watch->watching) return; /* it belongs to an earlier watch on this node */
    if (push->kind == KW_META_PUSH_MAP || push->kind == KW_META_PUSH_DIFF) {
        on_map_push(watch, push);
    } else if (watch->opts.client.on_push) {
        watch->opts.client.on_push(watch->opts.client.ctx, push);
    }
}

/* ---- lifecycle ---- */

int kw_meta_watch_new(struct kw_meta_watch **out, uv_loop_t *loop, const struct kw_meta_watch_options *opts) {
    KW_ASSERT(opts->on_map && opts->client.on_link && opts->client.on_status);
    KW_ASSERT(opts->client.connection.mode == KW_META_ANY_NODE);
    struct kw_meta_watch *watch = kw_calloc(1, sizeof(*watch));
    struct kw_meta_client_options client = opts->client;
    client.on_link = on_link;
    client.on_status = on_status;
    client.on_push = on_push;
    client.ctx = watch;
    int err = kw_meta_client_new(&watch->client, loop, &client);
    if (err != 0) {
        kw_free(watch);
        return err;
    }
    watch->opts = *opts;
    if (!opts->register_ms) watch->opts.register_ms = REGISTER_MS;
    const struct kw_meta_registration *identity = opts->identity;
    if (identity) {
        watch->id = kw_strdup(identity->id);
        watch->address = kw_strdup(identity->address);
        watch->version = kw_strdup(identity->version);
        watch->workers = identity->workers;
        if (identity->sentinel_port) kw_str_printf(&watch->identity, "sentinel %u;", identity->sentinel_port);
        if (identity->user) kw_str_printf(&watch->identity, "user %s;", identity->user);
        if (identity->client_id_base)
            kw_str_printf(&watch->identity, "clients %llu;", (unsigned long long)identity->client_id_base);
    }
    uv_timer_init(loop, &watch->timer);
    watch->timer.data = watch;
    *out = watch;
    return 0;
}

struct kw_meta_client *kw_meta_watch_client(const struct kw_meta_watch *watch) {
    return watch->client;
}

static void on_timer_closed(uv_handle_t *handle) {
    struct kw_meta_watch *watch = handle->data;
    void (*closed)(void *ctx) = watch->closed;
    void *ctx = watch->closed_ctx;
    kw_map_unref(watch->map);
    kw_free(watch->id);
    kw_free(watch->address);
    kw_free(watch->version);
    kw_str_deinit(&watch->identity);
    kw_str_deinit(&watch->settings);
    kw_free(watch);
    if (closed) closed(ctx);
}

static void on_client_closed(void *ctx) {
    struct kw_meta_watch *watch = ctx;
    uv_close((uv_handle_t *)&watch->timer, on_timer_closed);
}

void kw_meta_watch_close(struct kw_meta_watch *watch, void (*closed)(void *ctx), void *ctx) {
    struct kw_str farewell = {0};
    watch->closed = closed;
    watch->closed_ctx = ctx;
    uv_timer_stop(&watch->timer);
    if (watch->registered && kw_meta_client_node(watch->client))
        kw_resp_command(&farewell, "KEYWAY PROXY REMOVE %s", watch->id);
    kw_meta_client_close(watch->client, farewell.len ? &farewell : NULL, on_client_closed, watch);
}
