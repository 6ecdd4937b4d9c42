/*
 * The connections of the Sentinel port, their handover, and the timer that drives the health checks. Requests are small
 * and are served as they arrive. A client that sends a large request or does not read its replies is closed.
 */
#include "proxy/sentinel/sentinel.h"

#include <limits.h>
#include <stdio.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/clock.h"
#include "base/net/channel.h"
#include "base/record.h"
#include "proxy/admin/status.h"
#include "proxy/sentinel/internal.h"
#include "proxy/settings/settings.h"

enum {
    POLL_MS = 250,
    SETTLE_MS = 1000, /* how long queries wait at startup for the other proxies to reply */
    INPUT_MAX = 64 * 1024,
    OUTPUT_MAX = 1024 * 1024,
};

/* ---- Connections */

static struct kw_sentinel_client *client_of(struct kw_stream *stream) {
    return KW_CONTAINER_OF(stream, struct kw_sentinel_client, stream);
}

static void close_client(struct kw_sentinel_client *client) {
    if (!kw_stream_is_closing(&client->stream)) kw_stream_close(&client->stream);
}

static void flush(struct kw_sentinel_client *client) {
    if (client->out.len == 0) return;
    bool failed = kw_stream_is_closing(&client->stream) || kw_stream_unsent(&client->stream) > OUTPUT_MAX ||
                  kw_stream_write(&client->stream, client->out.data, client->out.len) != 0;
    kw_str_deinit(&client->out);
    if (failed || client->quitting) close_client(client);
}

/* Only logins wait, so that the health checks of a proxy with an outdated password do not time out. */
static bool is_throttled(const struct kw_sentinel_client *client, const struct kw_arg *command) {
    return kw_clock_ms() < client->throttled_until_ms && (kw_arg_is(command, "auth") || kw_arg_is(command, "hello"));
}

/* Runs the request that was just parsed at `base`. Returns false if it must wait. */
static bool run_request(struct kw_sentinel_client *client, const char *base) {
    const struct kw_request_parser *parse = &client->parse;
    struct kw_arg *argv = kw_calloc(parse->argc_seen, sizeof(*argv));
    if (parse->is_inline) base = parse->unquoted;
    for (uint32_t i = 0; i < parse->argc_seen; i++)
        argv[i] = (struct kw_arg){base + parse->args[i].off, parse->args[i].len};
    bool ran = !is_throttled(client, &argv[0]) && kw_sentinel_cmd_run(client, argv, parse->argc_seen);
    kw_free(argv);
    return ran;
}

/* Runs the buffered requests and sends the output. May close the connection. */
static void run_client(struct kw_sentinel_client *client) {
    static const struct kw_request_limits limits = {
        .max_bulk_len = INPUT_MAX, .max_multibulk = INT_MAX, .max_bulk_unauth = INPUT_MAX, .big_min = SIZE_MAX};
    struct kw_str *in = &client->in;
    size_t done = 0;
    while (done < in->len && !client->quitting) {
        enum kw_request_result result =
            kw_request_parser_feed(&client->parse, &limits, in->data + done, in->len - done);
        if (result == KW_REQUEST_MORE) break;
        if (result != KW_REQUEST_COMPLETE && result != KW_REQUEST_EMPTY) {
            kw_str_resp_error(&client->out, "ERR Protocol error: %s", client->parse.error);
            client->quitting = true;
            break;
        }
        bool ran = result == KW_REQUEST_EMPTY || run_request(client, in->data + done);
        if (ran) done += client->parse.frame_len;
        kw_request_parser_reset(&client->parse);
        client->sentinel->has_waiters |= !ran;
        if (!ran) break;
    }
    struct kw_str rest = {0};
    if (done < in->len) kw_str_append(&rest, in->data + done, in->len - done);
    kw_str_deinit(in);
    *in = rest;
    flush(client);
    if (in->len > INPUT_MAX) close_client(client);
}

static char *get_read_buffer(struct kw_stream *stream, size_t *size) {
    *size = KW_SENTINEL_READ_SIZE;
    return client_of(stream)->sentinel->read_buffer;
}

static void on_read(struct kw_stream *stream, size_t len) {
    struct kw_sentinel_client *client = client_of(stream);
    struct kw_sentinel *sentinel = client->sentinel;
    kw_str_append(&client->in, sentinel->read_buffer, len);
    /* The answer for a client that moves late also depends on the time. */
    if (client->placement->moves_late || kw_admin_status_is_ready(sentinel->status) != sentinel->proxies[0].ready)
        kw_sentinel_refresh(sentinel);
    run_client(client);
}

static void on_end(struct kw_stream *stream, int err KW_UNUSED) {
    close_client(client_of(stream));
}

void kw_sentinel_free_if_closed(struct kw_sentinel *sentinel) {
    if (!sentinel->timer_closed || sentinel->client_count > 0 || sentinel->reading_registry) return;
    kw_free(sentinel->configured);
    kw_table_deinit(&sentinel->placements);
    kw_free(sentinel->proxies);
    kw_free(sentinel);
}

static void on_closed(struct kw_stream *stream) {
    struct kw_sentinel_client *client = client_of(stream);
    struct kw_sentinel *sentinel = client->sentinel;
    KW_ASSERT(sentinel->client_count > 0);
    kw_sentinel_placement_leave(client);
    LIST_REMOVE(client, entry);
    for (int kind = 0; kind < KW_SENTINEL_TOPIC_KINDS; kind++) kw_args_deinit(&client->topics[kind]);
    kw_request_parser_deinit(&client->parse);
    kw_str_deinit(&client->in);
    kw_str_deinit(&client->out);
    kw_free(client->name);
    kw_free(client);
    sentinel->client_count--;
    kw_sentinel_free_if_closed(sentinel);
}

/* Writes the IP address, or "" if it is unknown. */
static void print_ip(struct sockaddr_storage address, char out[INET6_ADDRSTRLEN]) {
    if (uv_ip_name((const struct sockaddr *)&address, out, INET6_ADDRSTRLEN) != 0) out[0] = '\0';
}

/* Takes ownership of the socket, and starts reading. Returns the connection, borrowed, or NULL if it has failed. */
static struct kw_sentinel_client *open_client(struct kw_sentinel *sentinel, int fd, bool tls) {
    static const struct kw_stream_ops ops = {
        .alloc = get_read_buffer, .on_read = on_read, .on_end = on_end, .on_closed = on_closed};
    KW_ASSERT(!sentinel->closed && fd >= 0);
    struct kw_sentinel_client *client = kw_calloc(1, sizeof(*client));
    char ip[INET6_ADDRSTRLEN];
    client->sentinel = sentinel;
    client->id = ++sentinel->last_client_id;
    client->resp = 2;
    client->tls = tls;
    kw_request_parser_init(&client->parse);
    LIST_INSERT_HEAD(&sentinel->clients, client, entry);
    sentinel->client_count++;
    kw_stream_init(&client->stream, sentinel->timer.loop, &ops);
    bool failed =
        kw_stream_open(&client->stream, fd) || (tls && kw_stream_tls_start(&client->stream, KW_TLS_SERVER, NULL));
    print_ip(kw_stream_local(&client->stream), client->local_host);
    print_ip(kw_stream_peer(&client->stream), ip);
    kw_sentinel_placement_join(client, ip, false);
    if (failed) {
        close_client(client);
        return NULL;
    }
    unsigned keepalive_s = (unsigned)sentinel->settings->tcp_keepalive_s;
    uv_tcp_nodelay(&client->stream.tcp, 1);
    if (keepalive_s) uv_tcp_keepalive(&client->stream.tcp, 1, keepalive_s);
    kw_stream_read(&client->stream, true);
    return client;
}

void kw_sentinel_accept(struct kw_sentinel *sentinel, int fd, bool tls) {
    open_client(sentinel, fd, tls);
}

size_t kw_sentinel_client_count(const struct kw_sentinel *sentinel) {
    return sentinel ? sentinel->client_count : 0;
}

/* ---- Health checks */

void kw_sentinel_refresh(struct kw_sentinel *sentinel) {
    if (!sentinel || !sentinel->started_ms) return;
    size_t count;
    struct kw_sentinel_proxy *proxies =
        kw_sentinel_peers_list(sentinel, kw_admin_status_is_ready(sentinel->status), &count);
    bool changed = kw_sentinel_placement_set_proxies(sentinel, proxies, count);
    sentinel->settled |= kw_sentinel_peers_are_known(sentinel) || kw_clock_ms() - sentinel->started_ms >= SETTLE_MS;
    if (!changed && !sentinel->has_waiters) return;
    sentinel->has_waiters = false;
    struct kw_sentinel_client *client;
    LIST_FOREACH(client, &sentinel->clients, entry) run_client(client); /* also sends the events */
}

static void on_timer(uv_timer_t *timer) {
    struct kw_sentinel *sentinel = timer->data;
    kw_sentinel_peers_poll(sentinel);
    kw_sentinel_refresh(sentinel);
}

/* ---- Lifecycle */

struct kw_sentinel *kw_sentinel_new(uv_loop_t *loop, struct kw_server *server, const struct kw_settings *settings,
                                    const struct kw_admin_status *status) {
    if (!settings->sentinel.port && !settings->sentinel.tls_port) return NULL;
    struct kw_sentinel *sentinel = kw_calloc(1, sizeof(*sentinel));
    sentinel->server = server;
    sentinel->settings = settings;
    sentinel->status = status;
    kw_sentinel_peers_init(sentinel, loop);
    sentinel->proxies = kw_sentinel_peers_list(sentinel, false, &sentinel->proxy_count);
    uv_timer_init(loop, &sentinel->timer);
    sentinel->timer.data = sentinel;
    return sentinel;
}

void kw_sentinel_start(struct kw_sentinel *sentinel) {
    if (!sentinel || sentinel->started_ms) return;
    sentinel->started_ms = kw_clock_ms();
    uv_timer_start(&sentinel->timer, on_timer, 0, POLL_MS);
}

static void on_timer_closed(uv_handle_t *timer) {
    struct kw_sentinel *sentinel = timer->data;
    sentinel->timer_closed = true;
    kw_sentinel_free_if_closed(sentinel);
}

void kw_sentinel_close(struct kw_sentinel *sentinel) {
    if (!sentinel) return;
    struct kw_sentinel_client *client;
    LIST_FOREACH(client, &sentinel->clients, entry) close_client(client);
    KW_ASSERT(!sentinel->closed);
    sentinel->closed = true;
    kw_proxy_check_deinit(&sentinel->check);
    uv_close((uv_handle_t *)&sentinel->timer, on_timer_closed);
}

/* ---- Hot restart */

/*
 * Moves the connections of the Sentinel port to the new process of a hot restart (restart/format.h). Each keeps the
 * proxy that it was told, so the restart causes no events. A connection that cannot move stays until this process
 * exits.
 */

static const char *const topic_fields[KW_SENTINEL_TOPIC_KINDS] = {"channel", "pattern"};
static const struct proxy_fields {
    const char *id, *host, *ports[2], *self, *ready;
} own_fields = {"own-id", "own-host", {"own-port", "own-tls-port"}, "own-self", "own-ready"},
  shared_fields = {"shared-id", "shared-host", {"shared-port", "shared-tls-port"}, "shared-self", "shared-ready"};

bool kw_sentinel_is_settled(const struct kw_sentinel *sentinel) {
    return !sentinel || sentinel->settled;
}

static void save_proxy(struct kw_args *record, const struct proxy_fields *fields,
                       const struct kw_sentinel_proxy *proxy) {
    if (!proxy || !proxy->id[0]) return;
    kw_record_put_text(record, fields->id, proxy->id);
    kw_record_put_text(record, fields->host, proxy->host);
    for (int tls = 0; tls < 2; tls++) kw_record_put_number(record, fields->ports[tls], proxy->ports[tls]);
    kw_record_put_flag(record, fields->self, proxy->self);
    kw_record_put_flag(record, fields->ready, proxy->ready);
}

static void save(struct kw_sentinel_client *client, struct kw_args *record) {
    kw_record_put_number(record, "id", client->id);
    kw_record_put_text(record, "name", client->name);
    kw_record_put_flag(record, "resp3", client->resp == 3);
    kw_record_put_flag(record, "authenticated", client->authenticated);
    kw_record_put_flag(record, "queried", client->queried);
    kw_record_put_flag(record, "shares", client->shares);
    kw_record_put_flag(record, "listed-peers", client->listed_peers);
    for (int kind = 0; kind < KW_SENTINEL_TOPIC_KINDS; kind++) {
        const struct kw_args *topics = &client->topics[kind];
        for (size_t i = 0; i < topics->argc; i++) kw_record_put(record, topic_fields[kind], topics->argv[i]);
    }
    kw_record_put_bytes(record, "input", &client->in);
    kw_record_put_number(record, "turn", client->turn);
    kw_record_put_flag(record, "pooled", client->placement->pooled);
    kw_record_put_flag(record, "moves-late", client->placement->moves_late);
    save_proxy(record, &own_fields, client->own);
    save_proxy(record, &shared_fields, &client->placement->proxy);
}

void kw_sentinel_send_clients(struct kw_sentinel *sentinel, struct kw_channel *channel) {
    struct kw_sentinel_client *client;
    if (!sentinel) return;
    LIST_FOREACH(client, &sentinel->clients, entry) {
        struct kw_args record = {0};
        if (client->tls || kw_stream_is_closing(&client->stream) || kw_stream_unsent(&client->stream) > 0) continue;
        kw_record_put_number(&record, "last-id", sentinel->last_client_id);
        save(client, &record);
        kw_channel_record(channel, kw_stream_fd(&client->stream), "SENTINEL", &record);
        kw_stream_close(&client->stream);
        kw_args_deinit(&record);
    }
}

/* Returns `proxy`, or NULL if the record has none. */
static const struct kw_sentinel_proxy *read_proxy(struct kw_record record, const struct proxy_fields *fields,
                                                  struct kw_sentinel_proxy *proxy) {
    const struct kw_arg *id = kw_record_find(record, fields->id), *host = kw_record_find(record, fields->host);
    if (!id || !host) return NULL;
    snprintf(proxy->id, sizeof(proxy->id), "%.*s", (int)id->len, id->data);
    snprintf(proxy->host, sizeof(proxy->host), "%.*s", (int)host->len, host->data);
    for (int tls = 0; tls < 2; tls++) proxy->ports[tls] = (unsigned)kw_record_number(record, fields->ports[tls]);
    proxy->self = kw_record_find(record, fields->self) != NULL;
    proxy->ready = kw_record_find(record, fields->ready) != NULL;
    return proxy;
}

static void restore_placement(struct kw_sentinel_client *client, struct kw_record record) {
    struct kw_sentinel_proxy own = {0}, shared = {0};
    if (kw_record_find(record, "moves-late")) kw_sentinel_placement_note_library(client, kw_arg_of("go-redis"));
    client->turn = (unsigned)kw_record_number(record, "turn");
    client->placement->pooled |= kw_record_find(record, "pooled") != NULL;
    kw_sentinel_placement_restore(client, read_proxy(record, &own_fields, &own),
                                  read_proxy(record, &shared_fields, &shared));
}

void kw_sentinel_receive_client(struct kw_sentinel *sentinel, struct kw_channel_message *message) {
    struct kw_record record = {message->argv + 1, message->argv + message->argc};
    if (!sentinel || !kw_arg_equals(message->argv[0], "SENTINEL") || message->fd < 0) return;
    struct kw_sentinel_client *client = open_client(sentinel, message->fd, false);
    message->fd = -1;
    if (!client) return;
    const struct kw_arg *name = kw_record_find(record, "name"), *input = kw_record_find(record, "input");
    uint64_t last_id = kw_record_number(record, "last-id");
    if (last_id > sentinel->last_client_id) sentinel->last_client_id = last_id;
    client->id = kw_record_number(record, "id");
    client->resp = kw_record_find(record, "resp3") ? 3 : 2;
    client->authenticated = kw_record_find(record, "authenticated") != NULL;
    client->queried = kw_record_find(record, "queried") != NULL;
    client->shares = kw_record_find(record, "shares") != NULL;
    client->listed_peers = kw_record_find(record, "listed-peers") != NULL;
    if (name) client->name = kw_strndup(name->data, name->len);
    if (input) kw_str_append(&client->in, input->data, input->len);
    for (int kind = 0; kind < KW_SENTINEL_TOPIC_KINDS; kind++) {
        struct kw_record rest = record;
        for (const struct kw_arg *topic; (topic = kw_record_next(&rest, topic_fields[kind]));)
            kw_args_add(&client->topics[kind], topic, 1);
    }
    restore_placement(client, record);
    run_client(client);
}
