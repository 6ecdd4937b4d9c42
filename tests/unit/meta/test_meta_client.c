/*
 * Tests the metadata client against scripted fake nodes that listen on the same loop: map updates, failover, redirects,
 * timeouts, malformed input and requests. Also covers the parsing helpers and the use of a pushed map as a discovery
 * hint.
 */
#include <ctype.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include <cmocka.h>
#include <uv.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "base/resp/request_parser.h"
#include "cluster/discovery/internal.h"
#include "meta/client/meta_watch.h"

#define ID_A "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"
#define ID_B "bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb"
#define ID_C "cccccccccccccccccccccccccccccccccccccccc"
#define ID_D "dddddddddddddddddddddddddddddddddddddddd"

enum {
    NODES = 3,
    WAIT_MS = 10 * 1000,
    ALIVE_MS = 20,
};

static uv_loop_t loop;

/* ---- maps ---- */

static struct kw_topology_view *view_of(const char *text) {
    struct kw_topology_view *view;
    assert_int_equal(kw_topology_view_parse(&view, text, strlen(text), "10.0.0.1"), 0);
    return view;
}

static struct kw_topology *merged(const struct kw_topology_view *view) {
    return kw_topology_merge(&view, 1, NULL);
}

/* Returns a map of two shards. The first owns the slots below `border`. */
static struct kw_map *new_map(uint64_t version, unsigned border) {
    char text[512];
    snprintf(text, sizeof(text),
             ID_A " 10.0.0.1:7000@17000 myself,master - 0 0 1 connected 0-%u\n" ID_B
                  " 10.0.0.2:7000@17000 master - 0 0 2 connected %u-16383\n",
             border - 1, border);
    struct kw_topology_view *view = view_of(text);
    struct kw_topology *topo = merged(view);
    struct kw_map *map = kw_map_from_topology(topo);
    map->version = version;
    kw_topology_unref(topo);
    kw_topology_view_free(view);
    return map;
}

/* ---- fake metadata node ---- */

struct conn;

struct node {
    uv_tcp_t server;
    uv_timer_t alive;
    unsigned port;
    bool listening;
    char address[64];
    struct conn *conns;
    /* Behavior. */
    const char *secret;       /* NULL if none is required */
    const char *leader;       /* redirect target; NULL if this node is the leader */
    const char *members;      /* RESP reply to STATUS; NULL for an empty one */
    const char *reply;        /* RESP reply to requests; NULL echoes argv[1], "" never replies */
    const char *tagged_reply; /* RESP reply to tagged requests other than the probe; "" never replies */
    const char *greeting;     /* replaces the reply to WATCH */
    const char *pong;         /* replaces the reply to PING */
    uint64_t leader_id;       /* reported in heartbeats */
    bool mute;                /* accepts connections but never responds */
    bool no_heartbeat;        /* sends no heartbeats */
    struct kw_map *map;       /* owned; pushed on WATCH */
    /* Observations. */
    unsigned connects, hellos, watches, registers, removes, requests, statuses;
    uint64_t watched_version;  /* from the last WATCH; 0 if absent */
    struct kw_str registered;  /* owned; arguments of the last registration */
    struct kw_str request_log; /* owned; arguments of all requests, separated by "|" */
};

struct conn {
    uv_tcp_t tcp;
    struct node *node;
    struct conn *next;
    struct kw_request_parser parse;
    struct kw_str in;
    bool watching;
    bool stuck;                /* a withheld reply blocks later ones */
    unsigned pending_statuses; /* pending STATUS replies */
    char buffer[65536];
};

static struct node nodes[NODES];

static void on_conn_closed(uv_handle_t *handle) {
    struct conn *conn = handle->data;
    kw_request_parser_deinit(&conn->parse);
    kw_str_deinit(&conn->in);
    kw_free(conn);
}

static void conn_close(struct conn *conn) {
    for (struct conn **at = &conn->node->conns; *at; at = &(*at)->next) {
        if (*at != conn) continue;
        *at = conn->next;
        uv_close((uv_handle_t *)&conn->tcp, on_conn_closed);
        return;
    }
}

static void on_sent(uv_write_t *req, int status KW_UNUSED) {
    kw_free(req->data);
    kw_free(req);
}

static void conn_send(struct conn *conn, const void *bytes, size_t len) {
    if (len == 0) return;
    uv_write_t *req = kw_malloc(sizeof(*req));
    char *copy = kw_malloc(len + 1);
    memcpy(copy, bytes, len);
    req->data = copy;
    uv_buf_t buf = uv_buf_init(copy, (unsigned)len);
    assert_int_equal(uv_write(req, (uv_stream_t *)&conn->tcp, &buf, 1, on_sent), 0);
}

static void conn_send_text(struct conn *conn, const char *text) {
    conn_send(conn, text, strlen(text));
}

static void push_map_bytes(struct conn *conn, uint64_t version, const char *how, const void *bytes, size_t len) {
    struct kw_str out = {0};
    kw_str_append_text(&out, ">5\r\n");
    kw_str_resp_text(&out, "keyway");
    kw_str_resp_text(&out, "map");
    kw_str_resp_int(&out, (long long)version);
    kw_str_resp_text(&out, how);
    kw_str_resp_bulk(&out, bytes, len);
    conn_send(conn, out.data, out.len);
    kw_str_deinit(&out);
}

static void push_map(struct conn *conn, const struct kw_map *map) {
    struct kw_str bytes = {0};
    kw_map_codec_encode(&bytes, map);
    push_map_bytes(conn, map->version, "full", bytes.data, bytes.len);
    kw_str_deinit(&bytes);
}

static void push_diff(struct node *node, const struct kw_map *from, const struct kw_map *to) {
    struct kw_str bytes = {0};
    assert_true(kw_map_codec_diff(&bytes, from, to));
    for (struct conn *conn = node->conns; conn; conn = conn->next) {
        push_map_bytes(conn, to->version, "diff", bytes.data, bytes.len);
    }
    kw_str_deinit(&bytes);
}

static void push_alive(struct conn *conn) {
    struct kw_str out = {0};
    kw_str_append_text(&out, ">6\r\n");
    kw_str_resp_text(&out, "keyway");
    kw_str_resp_text(&out, "alive");
    kw_str_resp_int(&out, 42);
    kw_str_resp_int(&out, (long long)conn->node->leader_id);
    kw_str_resp_text(&out, conn->node->leader_id == 0 ? ""
                           : conn->node->leader       ? conn->node->leader
                                                      : conn->node->address);
    kw_str_resp_int(&out, 1); /* the term */
    conn_send(conn, out.data, out.len);
    kw_str_deinit(&out);
}

static bool arg_is(const struct conn *conn, unsigned nth, const char *value) {
    const struct kw_request_arg *arg = &conn->parse.args[nth];
    return nth < conn->parse.argc && arg->len == strlen(value) &&
           strncasecmp(conn->in.data + arg->off, value, arg->len) == 0;
}

static void append_args(struct conn *conn, struct kw_str *to, unsigned from) {
    for (unsigned i = from; i < conn->parse.argc; i++) {
        const struct kw_request_arg *arg = &conn->parse.args[i];
        kw_str_printf(to, "%s%.*s", i > from ? " " : "", (int)arg->len, conn->in.data + arg->off);
    }
}

static void send_notleader(struct conn *conn) {
    char text[100];
    snprintf(text, sizeof(text), "-NOTLEADER %s\r\n", conn->node->leader);
    conn_send_text(conn, text);
}

static void on_watch(struct conn *conn) {
    struct node *node = conn->node;
    node->watches++;
    node->watched_version = 0;
    if (arg_is(conn, 2, "version")) node->watched_version = strtoull(conn->in.data + conn->parse.args[3].off, NULL, 10);
    if (node->greeting) {
        conn_send_text(conn, node->greeting);
        return;
    }
    conn_send_text(conn, "+OK\r\n");
    if (node->map && node->watched_version != node->map->version) push_map(conn, node->map);
    if (!node->no_heartbeat) push_alive(conn);
}

static void on_command(struct conn *conn) {
    struct node *node = conn->node;
    node->requests++;
    if (node->request_log.len) kw_str_append_text(&node->request_log, "|");
    append_args(conn, &node->request_log, 1);
    if (node->leader) {
        send_notleader(conn);
    } else if (node->reply) {
        conn->stuck = conn->stuck || node->reply[0] == '\0';
        conn_send_text(conn, node->reply);
    } else {
        struct kw_str out = {0};
        const struct kw_request_arg *arg = &conn->parse.args[1];
        kw_str_resp_bulk(&out, conn->in.data + arg->off, arg->len);
        conn_send(conn, out.data, out.len);
        kw_str_deinit(&out);
    }
}

static void on_tagged(struct conn *conn) {
    struct node *node = conn->node;
    struct kw_str out = {0};
    bool is_probe = arg_is(conn, 2, "check");
    node->requests += !is_probe;
    if (!is_probe && !node->tagged_reply[0]) return;
    kw_str_printf(&out, "*2\r\n:%.*s\r\n%s", (int)conn->parse.args[0].len, conn->in.data + conn->parse.args[0].off,
                  is_probe ? "_\r\n" : node->tagged_reply);
    conn_send(conn, out.data, out.len);
    kw_str_deinit(&out);
}

static void on_request(struct conn *conn) {
    struct node *node = conn->node;
    if (node->mute) return;
    if (arg_is(conn, 0, "ping")) {
        conn_send_text(conn, node->pong ? node->pong : "+PONG\r\n");
    } else if (node->tagged_reply && isdigit((unsigned char)conn->in.data[conn->parse.args[0].off])) {
        on_tagged(conn);
    } else if (arg_is(conn, 0, "hello")) {
        node->hellos++;
        bool right = !node->secret || arg_is(conn, 4, node->secret);
        conn_send_text(conn, right ? "%1\r\n+proto\r\n:3\r\n"
                             : node->secret && conn->parse.argc < 5
                                 ? "-NOAUTH Authentication required.\r\n"
                                 : "-WRONGPASS invalid username-password pair or user is disabled.\r\n");
    } else if (arg_is(conn, 1, "tagged") || (arg_is(conn, 1, "watch") && arg_is(conn, 2, "leader"))) {
        conn_send_text(conn, node->leader ? ":2\r\n" : ":1\r\n"); /* the leader's ID is 1 */
        conn->watching = true;
        if (!node->no_heartbeat) push_alive(conn);
    } else if (arg_is(conn, 1, "watch")) {
        on_watch(conn);
    } else if (arg_is(conn, 1, "status")) {
        node->statuses++;
        conn->pending_statuses += conn->stuck;
        if (!conn->stuck) conn_send_text(conn, node->members ? node->members : "%0\r\n");
    } else if (arg_is(conn, 2, "register")) {
        node->registers++;
        kw_str_clear(&node->registered);
        append_args(conn, &node->registered, 3);
        if (node->leader) {
            send_notleader(conn);
        } else {
            conn_send_text(conn, "+OK\r\n");
        }
    } else if (arg_is(conn, 2, "remove")) {
        node->removes++;
        conn_send_text(conn, ":1\r\n");
    } else {
        on_command(conn);
    }
}

/* Sends the withheld reply and the replies queued after it. */
static void reply_late(struct conn *conn, const char *reply) {
    conn_send_text(conn, reply);
    conn->stuck = false;
    for (; conn->pending_statuses > 0; conn->pending_statuses--) conn_send_text(conn, "%0\r\n");
}

static void on_conn_alloc(uv_handle_t *handle, size_t suggested KW_UNUSED, uv_buf_t *buf) {
    struct conn *conn = handle->data;
    *buf = uv_buf_init(conn->buffer, sizeof(conn->buffer));
}

static void on_conn_read(uv_stream_t *stream, ssize_t nread, const uv_buf_t *buf) {
    struct conn *conn = stream->data;
    if (nread < 0) {
        conn_close(conn);
        return;
    }
    kw_str_append(&conn->in, buf->base, (size_t)nread);
    while (conn->in.len > 0 && kw_request_parser_feed(&conn->parse, &kw_request_unlimited, conn->in.data,
                                                      conn->in.len) == KW_REQUEST_COMPLETE) {
        size_t used = conn->parse.frame_len;
        on_request(conn);
        kw_request_parser_reset(&conn->parse);
        memmove(conn->in.data, conn->in.data + used, conn->in.len - used);
        conn->in.len -= used;
    }
}

static void on_connection(uv_stream_t *server, int status) {
    struct node *node = server->data;
    struct conn *conn = kw_calloc(1, sizeof(*conn));
    assert_int_equal(status, 0);
    conn->node = node;
    conn->tcp.data = conn;
    kw_request_parser_init(&conn->parse);
    uv_tcp_init(&loop, &conn->tcp);
    assert_int_equal(uv_accept(server, (uv_stream_t *)&conn->tcp), 0);
    uv_tcp_nodelay(&conn->tcp, 1);
    uv_read_start((uv_stream_t *)&conn->tcp, on_conn_alloc, on_conn_read);
    conn->next = node->conns;
    node->conns = conn;
    node->connects++;
}

static void on_alive(uv_timer_t *timer) {
    struct node *node = timer->data;
    if (node->no_heartbeat || node->mute) return;
    for (struct conn *conn = node->conns; conn; conn = conn->next) {
        if (conn->watching) push_alive(conn);
    }
}

/* Starts listening. Reuses the previous port after node_stop(). */
static void node_start(struct node *node) {
    struct sockaddr_in address;
    int len = sizeof(address);
    uv_tcp_init(&loop, &node->server);
    node->server.data = node->alive.data = node;
    uv_ip4_addr("127.0.0.1", (int)node->port, &address);
    assert_int_equal(uv_tcp_bind(&node->server, (const struct sockaddr *)&address, 0), 0);
    assert_int_equal(uv_listen((uv_stream_t *)&node->server, 64, on_connection), 0);
    uv_tcp_getsockname(&node->server, (struct sockaddr *)&address, &len);
    node->port = ntohs(address.sin_port);
    snprintf(node->address, sizeof(node->address), "127.0.0.1:%u", node->port);
    uv_timer_init(&loop, &node->alive);
    node->alive.data = node;
    uv_timer_start(&node->alive, on_alive, ALIVE_MS, ALIVE_MS);
    node->listening = true;
}

static void node_drop_conns(struct node *node) {
    while (node->conns) conn_close(node->conns);
}

static void node_stop(struct node *node) {
    if (!node->listening) return;
    node->listening = false;
    node_drop_conns(node);
    uv_close((uv_handle_t *)&node->alive, NULL);
    uv_close((uv_handle_t *)&node->server, NULL);
}

/* ---- client under test ---- */

static struct kw_meta_watch *watch;
static struct kw_meta_client *client;
static bool request_test;   /* disables periodic requests, whose replies would queue after a withheld one */
static bool short_timeouts; /* only for tests of timeouts, because a stalled host looks like an unresponsive node */
static struct {
    unsigned maps, ups, downs, updates, closed;
    struct kw_map *map; /* holds a reference */
    struct kw_meta_client_status last;
} seen;

static void on_map(void *ctx KW_UNUSED, struct kw_map *map) {
    seen.maps++;
    kw_map_unref(seen.map);
    seen.map = kw_map_ref(map);
}

static void on_link(void *ctx KW_UNUSED, bool up, const struct kw_meta_client_status *status) {
    seen.ups += up;
    seen.downs += !up;
    seen.last = *status;
}

static void on_status(void *ctx KW_UNUSED, const struct kw_meta_client_status *status) {
    seen.updates++;
    seen.last = *status;
}

static void on_closed(void *ctx KW_UNUSED) {
    seen.closed++;
}

static uv_timer_t guard; /* open from set_up to tear_down */
static bool timed_out;
static uint64_t stalled_ms; /* time lost to host stalls, since heartbeats keep the loop busy */

static void on_wait_timeout(uv_timer_t *timer KW_UNUSED) {
    timed_out = true;
}

static void run_once(void) {
    uint64_t start_ms = kw_clock_ms();
    uv_run(&loop, UV_RUN_ONCE);
    uint64_t elapsed_ms = kw_clock_ms() - start_ms;
    if (elapsed_ms > 5 * ALIVE_MS) stalled_ms += elapsed_ms;
}

/* Runs the loop until `cond` holds. Fails the test on timeout. */
#define RUN_UNTIL(cond)                                                                                                \
    do {                                                                                                               \
        timed_out = false;                                                                                             \
        uv_update_time(&loop);                                                                                         \
        uv_timer_start(&guard, on_wait_timeout, WAIT_MS, 0);                                                           \
        while (!(cond) && !timed_out) run_once();                                                                      \
        uv_timer_stop(&guard);                                                                                         \
        if (timed_out) fail_msg("line %d: timed out waiting for %s", __LINE__, #cond);                                 \
    } while (0)

static void on_time(uv_timer_t *timer) {
    *(bool *)timer->data = true;
}

/* Runs the loop for `ms`, to check that something does not happen. */
static void run_for(unsigned ms) {
    static bool expired;
    static uv_timer_t timer;
    expired = false;
    uv_timer_init(&loop, &timer);
    timer.data = &expired;
    uv_timer_start(&timer, on_time, ms, 0);
    RUN_UNTIL(expired);
    uv_close((uv_handle_t *)&timer, NULL);
    uv_run(&loop, UV_RUN_NOWAIT);
}

struct start_options {
    const char *nodes, *secret;
    const struct kw_meta_registration *identity;
    unsigned overdue_ms, request_timeout_ms;
};

static void client_start(const struct start_options *opts) {
    unsigned timeout_ms = short_timeouts ? 300 : WAIT_MS * 10;
    struct kw_meta_watch_options options = {
        .client = {.nodes = opts->nodes,
                   .connection = {.secret = opts->secret,
                                  .connect_timeout_ms = timeout_ms,
                                  .overdue_ms = opts->overdue_ms ? opts->overdue_ms : timeout_ms,
                                  .alive_timeout_ms = timeout_ms + 100},
                   .request_timeout_ms = opts->request_timeout_ms ? opts->request_timeout_ms : WAIT_MS * 10,
                   .on_link = on_link,
                   .on_status = on_status},
        .identity = opts->identity,
        .register_ms = request_test ? WAIT_MS * 10 : 100,
        .on_map = on_map,
    };
    assert_int_equal(kw_meta_watch_new(&watch, &loop, &options), 0);
    client = kw_meta_watch_client(watch);
}

static const struct kw_meta_registration identity = {"proxy-1", ":7379", "0.1.0", 4, 0, NULL, 0};

/* Starts the client with the addresses of the first `count` nodes. */
static void client_start_with(unsigned count, const char *secret, bool registers) {
    char list[256] = "";
    for (unsigned i = 0; i < count; i++) {
        int len = snprintf(list + strlen(list), sizeof(list) - strlen(list), "%s ", nodes[i].address);
        assert_in_range(len, 1, sizeof(list) - 1);
    }
    client_start(&(struct start_options){.nodes = list, .secret = secret, .identity = registers ? &identity : NULL});
}

static int set_up(void **state KW_UNUSED) {
    kw_log_set_level(KW_LOG_WARNING);
    request_test = short_timeouts = false;
    memset(&seen, 0, sizeof(seen));
    memset(nodes, 0, sizeof(nodes));
    uv_loop_init(&loop);
    uv_timer_init(&loop, &guard);
    for (unsigned i = 0; i < NODES; i++) {
        nodes[i].leader_id = 1;
        node_start(&nodes[i]);
    }
    return 0;
}

static int tear_down(void **state KW_UNUSED) {
    if (client) {
        kw_meta_watch_close(watch, on_closed, NULL);
        client = NULL;
        RUN_UNTIL(seen.closed);
    }
    kw_map_unref(seen.map);
    for (unsigned i = 0; i < NODES; i++) {
        node_stop(&nodes[i]);
        kw_map_unref(nodes[i].map);
        kw_str_deinit(&nodes[i].registered);
        kw_str_deinit(&nodes[i].request_log);
    }
    uv_close((uv_handle_t *)&guard, NULL);
    uv_run(&loop, UV_RUN_DEFAULT); /* only closing handles remain */
    assert_int_equal(uv_loop_close(&loop), 0);
    return 0;
}

static struct node *node_named(const char *address) {
    for (unsigned i = 0; i < NODES; i++) {
        if (strcmp(nodes[i].address, address) == 0) return &nodes[i];
    }
    return NULL;
}

static struct node *current_node(void) {
    return seen.last.up ? node_named(seen.last.node) : NULL;
}

/* ---- watching ---- */

static void test_watches_and_registers(void **state KW_UNUSED) {
    nodes[0].map = new_map(7, 8192);
    client_start_with(1, NULL, true);
    RUN_UNTIL(seen.ups == 1 && seen.maps == 1 && nodes[0].registers >= 2 && seen.last.leader_id == 1);
    assert_true(seen.last.up);
    assert_string_equal(seen.last.node, nodes[0].address);
    assert_string_equal(seen.last.leader, nodes[0].address);
    assert_int_equal(seen.last.applied_index, 42);
    assert_int_equal(seen.last.map_version, 7);
    assert_int_equal(seen.last.reconnects, 0);
    assert_true(kw_map_equal(seen.map, nodes[0].map));
    /* The second registration includes the map version. The host is the connection's local address. */
    assert_string_equal(nodes[0].registered.data, "proxy-1 127.0.0.1:7379 0.1.0 4 7 writes durable;");
    assert_int_equal(nodes[0].watched_version, 0);
}

static void test_does_not_register_without_identity(void **state KW_UNUSED) {
    client_start_with(1, NULL, false);
    RUN_UNTIL(nodes[0].statuses >= 3);
    assert_int_equal(nodes[0].registers, 0);
}

static void test_applies_consecutive_diffs(void **state KW_UNUSED) {
    struct kw_map *second = new_map(8, 8191), *third = new_map(9, 8190);
    nodes[0].map = new_map(7, 8192);
    client_start_with(1, NULL, false);
    RUN_UNTIL(seen.maps == 1);
    push_diff(&nodes[0], nodes[0].map, second);
    push_diff(&nodes[0], second, third);
    RUN_UNTIL(seen.maps == 3);
    assert_int_equal(seen.map->version, 9);
    assert_true(kw_map_equal(seen.map, third));
    assert_int_equal(nodes[0].watches, 1);
    kw_map_unref(second);
    kw_map_unref(third);
}

static void test_mismatched_diff_requests_full_map(void **state KW_UNUSED) {
    struct kw_map *second = new_map(8, 8191), *third = new_map(9, 8190);
    nodes[0].map = new_map(7, 8192);
    client_start_with(1, NULL, false);
    RUN_UNTIL(seen.maps == 1);
    kw_map_unref(nodes[0].map);
    nodes[0].map = third;
    push_diff(&nodes[0], second, third);
    RUN_UNTIL(seen.maps == 2);
    assert_int_equal(nodes[0].watches, 2);
    assert_int_equal(nodes[0].watched_version, 0);
    assert_int_equal(nodes[0].connects, 1);
    assert_true(kw_map_equal(seen.map, third));
    kw_map_unref(second);
}

static void test_fails_over_to_next_node(void **state KW_UNUSED) {
    for (unsigned i = 0; i < 2; i++) nodes[i].map = new_map(7, 8192);
    client_start_with(2, NULL, true);
    RUN_UNTIL(seen.ups == 1 && seen.maps == 1);
    struct node *first = current_node(), *second = first == &nodes[0] ? &nodes[1] : &nodes[0];
    node_stop(first);
    RUN_UNTIL(current_node() == second); /* fails before any of the client's timeouts can expire */
    assert_int_equal(second->watched_version, 7);
    assert_int_equal(seen.downs, 0);
    assert_int_equal(seen.last.reconnects, 1);
    /* The client already had this map. */
    RUN_UNTIL(second->registers > 0);
    assert_int_equal(seen.maps, 1);
}

static void test_reports_outage_and_recovery_once(void **state KW_UNUSED) {
    client_start_with(2, NULL, false);
    RUN_UNTIL(seen.ups == 1);
    node_stop(&nodes[0]);
    node_stop(&nodes[1]);
    RUN_UNTIL(seen.downs == 1);
    assert_false(seen.last.up);
    assert_true(seen.last.why[0] != '\0');
    run_for(300);
    assert_int_equal(seen.downs, 1);
    node_start(&nodes[1]);
    RUN_UNTIL(seen.ups == 2);
    assert_ptr_equal(current_node(), &nodes[1]);
    assert_int_equal(seen.downs, 1);
}

/* After an outage, the service may have been restored from a backup, so map versions are not comparable. */
static void test_requests_full_map_after_outage(void **state KW_UNUSED) {
    nodes[0].map = new_map(7, 8192);
    nodes[1].map = new_map(7, 8000); /* same version, different map */
    node_stop(&nodes[1]);
    client_start_with(2, NULL, false);
    RUN_UNTIL(seen.ups == 1 && seen.maps == 1);
    node_stop(&nodes[0]);
    RUN_UNTIL(seen.downs == 1);
    node_start(&nodes[1]);
    RUN_UNTIL(seen.ups == 2 && seen.maps == 2);
    assert_int_equal(nodes[1].watches, 1);
    assert_int_equal(nodes[1].watched_version, 0);
    assert_true(kw_map_equal(seen.map, nodes[1].map));
}

static void test_reconnects_with_backoff(void **state KW_UNUSED) {
    nodes[0].greeting = "-ERR not today\r\n";
    client_start_with(1, NULL, false);
    RUN_UNTIL(seen.downs == 1);
    run_for(1500);
    /* The backoff is 50 + 100 + 200 + 400 + 800 ms, and jitter can halve it. */
    assert_in_range(nodes[0].connects, 1, 9);
    RUN_UNTIL(nodes[0].connects >= 3);
    assert_non_null(strstr(seen.last.why, "not today"));
}

static void test_heartbeat_timeout_closes_connection(void **state KW_UNUSED) {
    unsigned connects = 0;
    short_timeouts = true;
    nodes[0].no_heartbeat = true;
    client_start_with(1, NULL, false);
    RUN_UNTIL(seen.ups >= 2);
    assert_int_equal(seen.downs, 1);
    nodes[0].no_heartbeat = false;
    for (unsigned attempt = 0; attempt < 10; attempt++) {
        RUN_UNTIL(seen.last.up && seen.last.leader_id == 1);
        connects = nodes[0].connects;
        stalled_ms = 0;
        run_for(900);
        if (stalled_ms < 200) break; /* a host stall also causes a timeout, so retry */
    }
    assert_int_equal(nodes[0].connects, connects);
}

/* The client switches long before the connection times out. */
static void test_leaves_overdue_node(void **state KW_UNUSED) {
    char both[160];
    snprintf(both, sizeof(both), "%s %s", nodes[0].address, nodes[1].address);
    client_start(&(struct start_options){.nodes = both, .overdue_ms = 200});
    RUN_UNTIL(current_node() && seen.last.leader_id == 1);
    struct node *first = current_node();
    first->no_heartbeat = true;
    RUN_UNTIL(seen.last.up && !seen.last.overdue && current_node() != first);
    assert_int_equal(first->connects, 1);
    assert_int_equal(seen.downs, 0);
}

/* In a partition, the client leaves the first node that is overdue for one that it cannot reach either. */
static void test_is_overdue_until_next_node_is_watched(void **state KW_UNUSED) {
    char list[160];
    snprintf(list, sizeof(list), "%s %s", nodes[0].address, nodes[1].address);
    nodes[1].leader = nodes[0].address;
    client_start(&(struct start_options){.nodes = list, .overdue_ms = 300});
    RUN_UNTIL(seen.last.up && !seen.last.overdue && strcmp(seen.last.node, nodes[0].address) == 0);
    unsigned watches = nodes[1].watches;
    nodes[1].greeting = "";
    nodes[1].members = "";
    nodes[0].mute = true;
    RUN_UNTIL(nodes[1].watches > watches);
    assert_true(seen.last.overdue);
}

static void test_keeps_only_node_while_overdue(void **state KW_UNUSED) {
    client_start(&(struct start_options){.nodes = nodes[0].address, .overdue_ms = 200});
    RUN_UNTIL(seen.last.up && seen.last.leader_id == 1);
    nodes[0].no_heartbeat = true;
    RUN_UNTIL(seen.last.overdue);
    nodes[0].no_heartbeat = false;
    RUN_UNTIL(!seen.last.overdue);
    assert_int_equal(nodes[0].connects, 1);
}

static void test_skips_unresponsive_node(void **state KW_UNUSED) {
    short_timeouts = true;
    nodes[0].mute = true;
    client_start_with(2, NULL, false);
    RUN_UNTIL(current_node() == &nodes[1]);
    unsigned downs = seen.downs;
    node_stop(&nodes[1]);
    RUN_UNTIL(seen.downs == downs + 1 && nodes[0].connects >= 1);
}

/* ---- authentication ---- */

static void test_authenticates_with_secret(void **state KW_UNUSED) {
    nodes[0].secret = "s3cret";
    client_start_with(1, "s3cret", false);
    RUN_UNTIL(seen.ups == 1);
    assert_int_equal(seen.last.err, 0);
}

static void test_reports_wrong_secret(void **state KW_UNUSED) {
    nodes[0].secret = "s3cret";
    client_start_with(1, "other", false);
    RUN_UNTIL(seen.downs == 1);
    assert_int_equal(seen.last.err, KW_EINVALID);
    assert_non_null(strstr(seen.last.why, "WRONGPASS"));
    assert_null(strstr(seen.last.why, "other"));
}

static void test_reports_missing_secret(void **state KW_UNUSED) {
    nodes[0].secret = "s3cret";
    client_start_with(1, NULL, false);
    RUN_UNTIL(seen.downs == 1);
    assert_int_equal(seen.last.err, KW_EINVALID);
    assert_non_null(strstr(seen.last.why, "NOAUTH"));
}

/* ---- redirects ---- */

static void test_reconnects_to_leader(void **state KW_UNUSED) {
    nodes[0].leader = nodes[1].address; /* not a configured node */
    client_start_with(1, NULL, true);
    RUN_UNTIL(nodes[1].registers > 0 && current_node() == &nodes[1]);
    assert_int_equal(nodes[0].connects, 1);
    assert_int_equal(seen.downs, 0);
}

static void test_redirect_loop_is_rate_limited(void **state KW_UNUSED) {
    nodes[0].leader = nodes[1].address;
    nodes[1].leader = nodes[0].address;
    client_start_with(2, NULL, true);
    RUN_UNTIL(nodes[0].connects > 0 && nodes[1].connects > 0);
    run_for(1500);
    assert_in_range(nodes[0].connects + nodes[1].connects, 2, 12);
    assert_int_equal(seen.downs, 0);
}

static void test_avoids_unreachable_leader(void **state KW_UNUSED) {
    nodes[0].leader = nodes[2].address;
    node_stop(&nodes[2]);
    client_start_with(1, NULL, true);
    RUN_UNTIL(nodes[0].registers > 3);
    assert_ptr_equal(current_node(), &nodes[0]);
    assert_int_equal(nodes[0].connects, 1);
}

/* Returns a STATUS reply that lists the first two nodes as members. */
static const char *two_members(void) {
    static char text[400];
    snprintf(text, sizeof(text),
             "%%2\r\n+role\r\n+leader\r\n$7\r\nmembers\r\n*2\r\n%%2\r\n+id\r\n:1\r\n+address\r\n+%s\r\n"
             "%%2\r\n+address\r\n$%zu\r\n%s\r\n+voter\r\n:1\r\n",
             nodes[0].address, strlen(nodes[1].address), nodes[1].address);
    return text;
}

static void test_leaves_node_without_leader(void **state KW_UNUSED) {
    nodes[0].leader_id = 0;
    nodes[0].members = two_members();
    client_start_with(1, NULL, false);
    RUN_UNTIL(current_node() == &nodes[0]);
    RUN_UNTIL(current_node() == &nodes[1] && seen.last.leader_id == 1);
    assert_int_equal(seen.downs, 0);
}

static void test_discovers_members(void **state KW_UNUSED) {
    nodes[0].members = two_members();
    client_start_with(1, NULL, false);
    RUN_UNTIL(nodes[0].statuses >= 2);
    node_stop(&nodes[0]);
    RUN_UNTIL(current_node() == &nodes[1]);
    assert_int_equal(nodes[2].connects, 0);
}

/* ---- malformed input ---- */

static void test_malformed_input_closes_connection(void **state KW_UNUSED) {
    static const char *const bytes[] = {
        "HTTP/1.1 400 Bad Request\r\n\r\n",
        "+OK\r\n+OK\r\n+OK\r\n+OK\r\n+OK\r\n",                                           /* unsolicited */
        "+OK\r\n>1\r\n$6\r\nkeyway\r\n",                                                 /* too short */
        "+OK\r\n>5\r\n$6\r\nkeyway\r\n$3\r\nmap\r\n:1\r\n$4\r\nfull\r\n$3\r\nabc\r\n",   /* invalid map */
        "+OK\r\n>5\r\n$6\r\nkeyway\r\n$3\r\nmap\r\n:1\r\n$5\r\nother\r\n$3\r\nabc\r\n",  /* unknown kind */
        "+OK\r\n>6\r\n$6\r\nkeyway\r\n$5\r\nalive\r\n$1\r\nx\r\n:1\r\n$0\r\n\r\n:1\r\n", /* not a number */
        "+OK\r\n>2\r\n$6\r\nkeyway\r\n*-1\r\n",
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(bytes); i++) {
        nodes[0].greeting = bytes[i];
        nodes[0].no_heartbeat = true;
        client_start_with(1, NULL, false);
        RUN_UNTIL(seen.downs == 1);
        assert_int_equal(seen.maps, 0);
        assert_null(strstr(seen.last.why, "stopped responding")); /* detected without a timeout */
        kw_meta_watch_close(watch, on_closed, NULL);
        RUN_UNTIL(seen.closed == 1);
        memset(&seen, 0, sizeof(seen));
    }
    client = NULL;
}

static void test_ignores_unknown_pushes(void **state KW_UNUSED) {
    client_start_with(1, NULL, false);
    RUN_UNTIL(seen.ups == 1);
    conn_send_text(nodes[0].conns, ">2\r\n+invalidate\r\n_\r\n>3\r\n+keyway\r\n+weather\r\n:7\r\n");
    unsigned statuses = nodes[0].statuses;
    RUN_UNTIL(nodes[0].statuses > statuses + 1);
    assert_int_equal(nodes[0].connects, 1);
}

/* ---- requests ---- */

static struct {
    unsigned count;
    int err;
    struct kw_str text; /* owned; all replies, concatenated */
} replies;

static void on_reply(void *ctx KW_UNUSED, int err, const char *reply, size_t len) {
    replies.count++;
    replies.err = err;
    if (err == 0) kw_str_append(&replies.text, reply, len);
}

static int send_request(const char *subcommand, int resp, bool repeatable) {
    struct kw_meta_client_request request = {.resp = resp, .idempotent = repeatable, .fn = on_reply};
    kw_resp_command(&request.command, "KEYWAY %s", subcommand);
    return kw_meta_client_send(client, &request);
}

static int set_up_requests(void **state) {
    memset(&replies, 0, sizeof(replies));
    int rc = set_up(state);
    request_test = true;
    return rc;
}

static int tear_down_requests(void **state) {
    int rc = tear_down(state);
    kw_str_deinit(&replies.text);
    return rc;
}

static void test_replies_arrive_in_order(void **state KW_UNUSED) {
    client_start_with(1, NULL, false);
    /* The first request waits for the connection. */
    assert_int_equal(send_request("ONE", 2, false), 0);
    RUN_UNTIL(replies.count == 1);
    assert_int_equal(send_request("TWO", 2, false), 0);
    assert_int_equal(send_request("THREE", 3, true), 0);
    assert_int_equal(replies.count, 1);
    RUN_UNTIL(replies.count == 3);
    assert_int_equal(replies.err, 0);
    assert_string_equal(replies.text.data, "$3\r\nONE\r\n$3\r\nTWO\r\n$5\r\nTHREE\r\n");
}

static void test_replies_use_requested_protocol(void **state KW_UNUSED) {
    nodes[0].reply = "%1\r\n+a\r\n*2\r\n_\r\n#t\r\n";
    client_start_with(1, NULL, false);
    assert_int_equal(send_request("X", 3, false), 0);
    assert_int_equal(send_request("X", 2, false), 0);
    RUN_UNTIL(replies.count == 2);
    assert_string_equal(replies.text.data, "%1\r\n+a\r\n*2\r\n_\r\n#t\r\n*2\r\n+a\r\n*2\r\n$-1\r\n:1\r\n");
}

static void test_fails_if_no_node_is_reachable(void **state KW_UNUSED) {
    for (unsigned i = 0; i < NODES; i++) node_stop(&nodes[i]);
    char list[160];
    snprintf(list, sizeof(list), "%s %s", nodes[0].address, nodes[1].address);
    client_start(&(struct start_options){.nodes = list, .request_timeout_ms = WAIT_MS * 2});
    assert_int_equal(send_request("X", 2, true), 0); /* may yet succeed */
    /* This fails before request_timeout_ms expires, so the client must report the error after trying every node. */
    RUN_UNTIL(replies.count == 1);
    assert_int_equal(replies.err, KW_EUNREACHABLE);
    assert_int_equal(send_request("X", 2, true), KW_EUNREACHABLE);
    assert_int_equal(replies.count, 1);
}

static void test_request_times_out(void **state KW_UNUSED) {
    nodes[0].reply = "";
    client_start(&(struct start_options){.nodes = nodes[0].address, .request_timeout_ms = 2000});
    RUN_UNTIL(seen.ups == 1);
    assert_int_equal(send_request("X", 2, false), 0);
    RUN_UNTIL(nodes[0].requests == 1 && replies.count == 1);
    assert_int_equal(replies.err, KW_ETIMEOUT);
    /* The late reply is discarded and must not be matched with the next request. */
    nodes[0].reply = NULL;
    reply_late(nodes[0].conns, "+late\r\n");
    assert_int_equal(send_request("Y", 2, false), 0);
    RUN_UNTIL(replies.count == 2);
    assert_string_equal(replies.text.data, "$1\r\nY\r\n");
}

static void test_retries_only_repeatable_requests(void **state KW_UNUSED) {
    nodes[0].reply = nodes[1].reply = "";
    client_start_with(2, NULL, false);
    RUN_UNTIL(seen.ups == 1);
    struct node *first = current_node(), *second = first == &nodes[0] ? &nodes[1] : &nodes[0];
    second->reply = NULL;
    assert_int_equal(send_request("ONCE", 2, false), 0);
    assert_int_equal(send_request("AGAIN", 2, true), 0);
    RUN_UNTIL(first->requests == 2);
    node_stop(first);
    RUN_UNTIL(replies.count == 1);
    assert_int_equal(replies.err, KW_ELINKLOST);
    RUN_UNTIL(replies.count == 2);
    assert_string_equal(replies.text.data, "$5\r\nAGAIN\r\n");
    assert_int_equal(second->requests, 1);
}

/* Errors that mean the request was not executed. None contains a usable leader address. */
static const char *const rejections[] = {
    "-NOLEADER no leader is known\r\n", "-NOTLEADER \r\n",      "-NOTLEADER nonsense\r\n",
    "-BUSY too much at once\r\n",       "-LOADING not yet\r\n", "-BUSY\r\n",
};

static void test_first_rejection_is_passed_through(void **state KW_UNUSED) {
    client_start_with(1, NULL, false);
    RUN_UNTIL(seen.ups == 1);
    for (unsigned i = 0; i < KW_ARRAY_LEN(rejections); i++) {
        nodes[0].reply = rejections[i];
        for (unsigned repeatable = 0; repeatable < 2; repeatable++) {
            kw_str_clear(&replies.text);
            replies.count = 0;
            assert_int_equal(send_request("X", 2, repeatable), 0);
            RUN_UNTIL(replies.count == 1);
            assert_int_equal(replies.err, 0);
            assert_string_equal(replies.text.data, rejections[i]);
        }
    }
    assert_int_equal(nodes[0].requests, 2 * KW_ARRAY_LEN(rejections));
    assert_int_equal(nodes[0].connects, 1);
}

/* Drops the connection during the first attempt. Another node answers the retry with `reply`. */
static void send_with_retry(const char *reply) {
    nodes[0].reply = nodes[1].reply = "";
    nodes[0].requests = nodes[1].requests = 0;
    seen.closed = 0;
    seen.last.up = false;
    kw_str_clear(&replies.text);
    replies.count = 0;
    client_start_with(2, NULL, false);
    RUN_UNTIL(current_node());
    struct node *first = current_node(), *second = first == &nodes[0] ? &nodes[1] : &nodes[0];
    RUN_UNTIL(second->conns && second->conns->watching);
    run_for(2 * ALIVE_MS); /* the client reads that greeting */
    second->reply = reply;
    assert_int_equal(send_request("X", 2, true), 0);
    RUN_UNTIL(first->requests == 1);
    node_drop_conns(first);
    RUN_UNTIL(replies.count == 1);
    assert_int_equal(second->requests, 1);
    kw_meta_watch_close(watch, on_closed, NULL);
    client = NULL;
    RUN_UNTIL(seen.closed == 1);
}

static void test_rejected_retry_is_in_doubt(void **state KW_UNUSED) {
    for (unsigned i = 0; i < KW_ARRAY_LEN(rejections); i++) {
        send_with_retry(rejections[i]);
        assert_int_equal(replies.err, KW_ELINKLOST);
        assert_int_equal(replies.text.len, 0);
    }
    /* A definitive result is passed through. */
    static const char *const decided[] = {"+OK\r\n", "-CONFLICT it has version 4\r\n", "-BUSYKEY it is there\r\n"};
    for (unsigned i = 0; i < KW_ARRAY_LEN(decided); i++) {
        send_with_retry(decided[i]);
        assert_int_equal(replies.err, 0);
        assert_string_equal(replies.text.data, decided[i]);
    }
}

static void test_request_follows_redirect(void **state KW_UNUSED) {
    nodes[0].leader = nodes[1].address;
    client_start_with(1, NULL, false);
    assert_int_equal(send_request("X", 2, false), 0);
    RUN_UNTIL(replies.count == 1);
    assert_string_equal(replies.text.data, "$1\r\nX\r\n");
    assert_int_equal(nodes[0].requests, 1);
    assert_int_equal(nodes[1].requests, 1);
}

static void test_request_reaches_leader_that_has_just_restarted(void **state KW_UNUSED) {
    nodes[0].leader = nodes[1].address;
    nodes[0].leader_id = 0;
    node_stop(&nodes[1]);
    client_start_with(2, NULL, false);
    RUN_UNTIL(seen.ups == 1);
    struct kw_meta_node *restarted = kw_meta_client_node(client)->nodes->list[1];
    RUN_UNTIL(restarted->failed && !restarted->connection);
    restarted->due_ms = UINT64_MAX; /* a long backoff */
    node_start(&nodes[1]);
    nodes[0].leader_id = 1;
    RUN_UNTIL(seen.last.leader_id == 1);
    assert_int_equal(send_request("X", 2, true), 0);
    RUN_UNTIL(replies.count == 1);
    assert_string_equal(replies.text.data, "$1\r\nX\r\n");
}

static void test_request_redirects_are_bounded(void **state KW_UNUSED) {
    nodes[0].leader = nodes[1].address;
    nodes[1].leader = nodes[0].address;
    client_start_with(1, NULL, false);
    assert_int_equal(send_request("X", 2, false), 0);
    RUN_UNTIL(replies.count == 1);
    assert_int_equal(replies.err, 0);
    assert_int_equal(strncmp(replies.text.data, "-NOTLEADER ", 11), 0);
    assert_in_range(nodes[0].requests + nodes[1].requests, 2, 5);
}

static void test_enforces_request_limits(void **state KW_UNUSED) {
    nodes[0].reply = "";
    client_start_with(1, NULL, false);
    char *large = kw_malloc(KW_META_CLIENT_REQUEST_BYTES_MAX + 1);
    memset(large, 'x', KW_META_CLIENT_REQUEST_BYTES_MAX);
    large[KW_META_CLIENT_REQUEST_BYTES_MAX] = '\0';
    assert_int_equal(send_request(large, 2, true), KW_ELIMIT);
    kw_free(large);
    for (unsigned i = 0; i < KW_META_CLIENT_REQUESTS_MAX; i++) assert_int_equal(send_request("X", 2, true), 0);
    assert_int_equal(send_request("X", 2, true), KW_ELIMIT);
    RUN_UNTIL(nodes[0].requests == KW_META_CLIENT_REQUESTS_MAX);
    kw_meta_watch_close(watch, on_closed, NULL);
    client = NULL;
    assert_int_equal(replies.count, KW_META_CLIENT_REQUESTS_MAX);
    assert_int_equal(replies.err, KW_ELINKLOST);
    RUN_UNTIL(seen.closed);
}

static void test_rejects_oversized_reply(void **state KW_UNUSED) {
    size_t len = KW_META_REPLY_MAX + 1;
    client_start_with(1, NULL, false);
    RUN_UNTIL(seen.ups == 1);
    nodes[0].reply = "";
    assert_int_equal(send_request("X", 2, true), 0);
    RUN_UNTIL(nodes[0].requests == 1);
    char *large = kw_malloc(len + 32);
    int head = snprintf(large, 32, "$%zu\r\n", len);
    memset(large + head, 'x', len);
    memcpy(large + head + len, "\r\n", 3);
    reply_late(nodes[0].conns, large);
    kw_free(large);
    RUN_UNTIL(replies.count == 1);
    assert_int_equal(replies.err, KW_ELIMIT);
    nodes[0].reply = NULL;
    assert_int_equal(send_request("Y", 2, true), 0);
    RUN_UNTIL(replies.count == 2);
    assert_string_equal(replies.text.data, "$1\r\nY\r\n");
    assert_int_equal(nodes[0].connects, 1);
}

static void test_reassembles_fragmented_reply(void **state KW_UNUSED) {
    static const char expected[] = "*2\r\n$5\r\nhello\r\n:12\r\n";
    nodes[0].reply = "";
    client_start_with(1, NULL, false);
    RUN_UNTIL(seen.ups == 1);
    assert_int_equal(send_request("X", 2, false), 0);
    RUN_UNTIL(nodes[0].requests == 1);
    nodes[0].no_heartbeat = true; /* no pushes within the reply */
    for (size_t i = 0; i < sizeof(expected) - 2; i++) {
        conn_send(nodes[0].conns, expected + i, 1);
        uv_run(&loop, UV_RUN_NOWAIT);
    }
    reply_late(nodes[0].conns, "\n");
    nodes[0].no_heartbeat = false;
    RUN_UNTIL(replies.count == 1);
    assert_string_equal(replies.text.data, expected);
}

/* ---- the other modes ---- */

static struct kw_meta_client *start_in_mode(enum kw_meta_mode mode, unsigned count) {
    char list[160];
    struct kw_meta_client *started;
    snprintf(list, sizeof(list), "%s %s", nodes[0].address, count > 1 ? nodes[1].address : "");
    struct kw_meta_client_options options = {
        .nodes = list, .connection = {.mode = mode, .alive_timeout_ms = WAIT_MS}, .request_timeout_ms = WAIT_MS * 10};
    assert_int_equal(kw_meta_client_new(&started, &loop, &options), 0);
    return started;
}

static void close_client(struct kw_meta_client *started) {
    seen.closed = 0;
    kw_meta_client_close(started, NULL, on_closed, NULL);
    client = NULL;
    RUN_UNTIL(seen.closed);
}

static bool on_leader_reply(void *ctx, const char *reply, size_t len) {
    on_reply(ctx, 0, reply, len);
    return true;
}

static void test_busy_leader_does_not_hide_an_earlier_attempt(void **state KW_UNUSED) {
    const struct kw_arg argv[] = {{"LOCK", 4}, {"RELEASE", 7}};
    struct kw_meta_client_call_request request = {
        .argv = argv, .argc = 2, .resp = 2, .timeout_ms = WAIT_MS * 10, .fn = on_leader_reply};
    struct kw_meta_client *leader = start_in_mode(KW_META_LEADER, 1);
    nodes[0].tagged_reply = "";
    kw_meta_client_call(leader, &request);
    RUN_UNTIL(nodes[0].requests == 1);
    nodes[0].tagged_reply = "-BUSY nothing was written\r\n";
    node_drop_conns(&nodes[0]);
    RUN_UNTIL(replies.count == 1);
    assert_int_equal(strncmp(replies.text.data, "-INDOUBT ", 9), 0);
    kw_str_clear(&replies.text);
    kw_meta_client_call(leader, &request);
    RUN_UNTIL(replies.count == 2);
    assert_string_equal(replies.text.data, nodes[0].tagged_reply);
    close_client(leader);
}

static void test_sequential_client_skips_a_full_node(void **state KW_UNUSED) {
    client = start_in_mode(KW_META_SEQUENTIAL, 2);
    nodes[0].pong = "-ERR max number of clients reached\r\n";
    assert_int_equal(send_request("X", 2, false), 0);
    RUN_UNTIL(replies.count == 1);
    close_client(client);
    assert_int_equal(nodes[0].requests, 0);
    assert_int_equal(nodes[1].requests, 1);
}

static void test_sequential_client_waits_for_a_leader(void **state KW_UNUSED) {
    client = start_in_mode(KW_META_SEQUENTIAL, 2);
    nodes[0].reply = nodes[1].reply = "-NOLEADER not yet\r\n";
    assert_int_equal(send_request("X", 2, false), 0);
    RUN_UNTIL(nodes[0].requests >= 2 && nodes[1].requests >= 2);
    nodes[0].leader = nodes[2].address;
    RUN_UNTIL(replies.count == 1);
    assert_string_equal(replies.text.data, "$1\r\nX\r\n");
    assert_int_equal(nodes[2].requests, 1);
    close_client(client);
}

static void test_sequential_client_retries_only_repeatable_requests(void **state KW_UNUSED) {
    for (unsigned repeatable = 0; repeatable < 2; repeatable++) {
        client = start_in_mode(KW_META_SEQUENTIAL, 2);
        nodes[0].reply = "";
        assert_int_equal(send_request("X", 2, repeatable), 0);
        RUN_UNTIL(nodes[0].requests == repeatable + 1);
        node_drop_conns(&nodes[0]);
        RUN_UNTIL(replies.count == repeatable + 1);
        assert_int_equal(replies.err, repeatable ? 0 : KW_ELINKLOST);
        assert_int_equal(nodes[1].requests, repeatable);
        close_client(client);
    }
}

/* ---- closing ---- */

static void test_close_deregisters_proxy(void **state KW_UNUSED) {
    client_start_with(1, NULL, true);
    RUN_UNTIL(nodes[0].registers >= 2);
    kw_meta_watch_close(watch, on_closed, NULL);
    client = NULL;
    RUN_UNTIL(seen.closed && nodes[0].removes > 0); /* the client may close before the node reads the request */
    assert_int_equal(nodes[0].removes, 1);
}

static void test_close_fails_pending_requests(void **state KW_UNUSED) {
    client_start_with(1, NULL, false);
    assert_int_equal(send_request("X", 2, true), 0);
    kw_meta_watch_close(watch, on_closed, NULL);
    client = NULL;
    assert_int_equal(replies.count, 1);
    assert_int_equal(replies.err, KW_EUNREACHABLE);
    RUN_UNTIL(seen.closed);
}

static void test_closing_in_every_state(void **state KW_UNUSED) {
    for (unsigned iterations = 0; iterations < 40; iterations++) {
        seen.closed = 0;
        nodes[2].mute = iterations % 2;
        client_start(
            &(struct start_options){.nodes = iterations % 3 ? nodes[2].address : "localhost:1", .identity = &identity});
        for (unsigned i = 0; i < iterations / 2; i++) uv_run(&loop, UV_RUN_NOWAIT);
        kw_meta_watch_close(watch, on_closed, NULL);
        assert_int_equal(seen.closed, 0);
        RUN_UNTIL(seen.closed == 1);
    }
    client = NULL;
}

static void test_rejects_invalid_addresses(void **state KW_UNUSED) {
    struct kw_meta_client *none;
    kw_log_set_level(KW_LOG_WARNING + 1);
    struct kw_meta_client_options opts = {.nodes = "nocolon"};
    assert_int_equal(kw_meta_client_new(&none, &loop, &opts), KW_EINVALID);
    opts.nodes = "";
    assert_int_equal(kw_meta_client_new(&none, &loop, &opts), KW_EINVALID);
}

/* ---- parsing and node list ---- */

static void test_resp2_of_every_type(void **state KW_UNUSED) {
    static const struct {
        const char *from, *to;
    } cases[] = {
        {"+OK\r\n", "+OK\r\n"},
        {"-ERR x\r\n", "-ERR x\r\n"},
        {":12\r\n", ":12\r\n"},
        {"$3\r\na\nb\r\n", "$3\r\na\nb\r\n"},
        {"$-1\r\n", "$-1\r\n"},
        {"*-1\r\n", "*-1\r\n"},
        {"_\r\n", "$-1\r\n"},
        {"#t\r\n", ":1\r\n"},
        {"#f\r\n", ":0\r\n"},
        {",1.5\r\n", "$3\r\n1.5\r\n"},
        {"(123\r\n", "$3\r\n123\r\n"},
        {"=6\r\ntxt:hi\r\n", "$2\r\nhi\r\n"},
        {"!5\r\nERR x\r\n", "-ERR x\r\n"},
        {"%1\r\n+a\r\n~1\r\n:1\r\n", "*2\r\n+a\r\n*1\r\n:1\r\n"},
        {"|1\r\n+ttl\r\n*1\r\n:1\r\n+OK\r\n", "+OK\r\n"},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        struct kw_str out = {0};
        size_t len = strlen(cases[i].from);
        assert_int_equal(kw_meta_frame_to_resp2(&out, cases[i].from, len), 0);
        assert_string_equal(out.data, cases[i].to);
        /* Truncated input must not cause an overread. */
        for (size_t cut = 0; cut < len; cut++) {
            kw_str_clear(&out);
            char *piece = kw_malloc(cut + 1);
            memcpy(piece, cases[i].from, cut);
            (void)kw_meta_frame_to_resp2(&out, piece, cut);
            kw_free(piece);
        }
        kw_str_deinit(&out);
    }
}

static void test_parses_notleader_address(void **state KW_UNUSED) {
    struct kw_arg address;
    static const char named[] = "-NOTLEADER [::1]:7380\r\n", unnamed[] = "-NOTLEADER \r\n",
                      other[] = "-NOTLEADERX a:1\r\n";
    assert_true(kw_meta_frame_is_notleader(named, sizeof(named) - 1, &address));
    assert_int_equal(address.len, 10);
    assert_memory_equal(address.data, "[::1]:7380", 10);
    assert_true(kw_meta_frame_is_notleader(unnamed, sizeof(unnamed) - 1, &address));
    assert_int_equal(address.len, 0);
    assert_false(kw_meta_frame_is_notleader(other, sizeof(other) - 1, &address));
}

static struct kw_meta_node *learn(struct kw_meta_nodes *list, const char *address) {
    return kw_meta_nodes_learn(list, kw_arg_of(address));
}

static void test_addresses_are_kept_and_dropped(void **state KW_UNUSED) {
    static const char members[] = "%1\r\n+members\r\n*1\r\n%1\r\n+address\r\n+10.0.0.5:5\r\n";
    struct kw_meta_nodes list = {0};
    char text[KW_META_ADDRESS_SIZE];
    assert_int_equal(kw_meta_nodes_init(&list, "10.0.0.1:1, [::1]:2", &(struct kw_meta_nodes_options){0}), 0);
    assert_int_equal(list.count, 2);
    assert_string_equal(list.list[1]->address, "[::1]:2");
    assert_ptr_equal(learn(&list, "10.0.0.1:1"), list.list[0]);
    assert_ptr_equal(learn(&list, "[::1]:2"), list.list[1]);
    assert_non_null(learn(&list, "10.0.0.3:3"));
    struct kw_meta_node *current = learn(&list, "10.0.0.4:4");
    assert_null(learn(&list, "nonsense"));
    assert_null(learn(&list, "a:1 b:2"));
    assert_null(learn(&list, ""));
    assert_int_equal(list.count, 4);
    kw_meta_nodes_set_members(current, members, sizeof(members) - 1);
    /* Keeps the configured nodes, the current node and the reported member. */
    assert_int_equal(list.count, 4);
    assert_ptr_equal(list.list[2], current);
    assert_string_equal(list.list[3]->address, "10.0.0.5:5");
    for (unsigned i = 0; i < 2 * KW_META_NODES_MAX; i++) {
        snprintf(text, sizeof(text), "10.1.0.%u:9", i);
        assert_int_equal(learn(&list, text) != NULL, i < KW_META_NODES_MAX - 4);
    }
    assert_int_equal(list.count, KW_META_NODES_MAX);
    kw_meta_nodes_deinit(&list);
}

/* ---- discovery hints ---- */

/* Merges a hint with the NULL-terminated node views and the current topology (both optional). */
static struct kw_topology *merge_with_hint(const char *hint_text, const char *const *texts,
                                           const struct kw_topology *current) {
    const struct kw_topology_view *all[8];
    struct kw_topology_view *hint = view_of(hint_text);
    unsigned count = 1;
    for (; texts && *texts; texts++) all[count++] = view_of(*texts);
    size_t kept = kw_discovery_hint_drop_removed(hint, all + 1, count - 1);
    all[0] = kw_discovery_hint_source(hint, true, all + 1, kept);
    struct kw_topology *topo = kw_topology_merge(all, 1 + kept, current);
    for (unsigned i = 0; i < count; i++) kw_topology_view_free((struct kw_topology_view *)all[i]);
    kw_topology_view_free(hint);
    return topo;
}

#define NODE_A(flags, epoch, slots) ID_A " 10.0.0.1:7000@17000 " flags " - 0 0 " epoch " connected" slots "\n"
#define NODE_B(flags, epoch, slots) ID_B " 10.0.0.2:7000@17000 " flags " - 0 0 " epoch " connected" slots "\n"
#define REPLICA_C(of, epoch)        ID_C " 10.0.0.3:7000@17000 slave " of " 0 0 " epoch " connected\n"

static const char *owner_of(const struct kw_topology *topo, unsigned slot) {
    return topo->owner[slot] < 0 ? "unowned" : topo->nodes[topo->owner[slot]].id;
}

static const char both_shards[] =
    NODE_A("myself,master", "1", " 0-8191") NODE_B("master", "2", " 8192-16383") REPLICA_C(ID_A, "1");

static void test_hint_alone_yields_topology(void **state KW_UNUSED) {
    struct kw_topology *topo = merge_with_hint(both_shards, NULL, NULL);
    assert_int_equal(topo->node_count, 3);
    assert_int_equal(topo->owned_slots, KW_SLOT_COUNT);
    assert_int_equal(topo->primary_count, 2);
    assert_string_equal(owner_of(topo, 0), ID_A);
    assert_string_equal(owner_of(topo, 16383), ID_B);
    for (unsigned i = 0; i < 3; i++) assert_false(topo->nodes[i].reachable || topo->nodes[i].failed);
    assert_int_equal(topo->nodes[2].primary_index, 0);
    kw_topology_unref(topo);
}

static void test_newer_view_overrides_hint(void **state KW_UNUSED) {
    static const char *const views[] = {NODE_A("master,fail", "1", "") NODE_B("master", "2", " 8192-16383") ID_C
                                        " 10.0.0.3:7000@17000 myself,master - 0 0 3 connected 0-8191\n",
                                        NODE_A("master,fail", "1", "") NODE_B("myself,master", "2", " 8192-16383") ID_C
                                        " 10.0.0.3:7000@17000 master - 0 0 3 connected 0-8191\n",
                                        NULL};
    struct kw_topology *topo = merge_with_hint(both_shards, views, NULL);
    assert_string_equal(owner_of(topo, 0), ID_C);
    assert_int_equal(topo->node_count, 3);
    assert_true(topo->nodes[0].failed);
    assert_true(topo->nodes[2].reachable && topo->nodes[2].primary);
    kw_topology_unref(topo);
}

static void test_newer_hint_overrides_views(void **state KW_UNUSED) {
    static const char hint[] = NODE_A("myself,master,fail", "1", "") NODE_B("master", "2", " 8192-16383") ID_C
        " 10.0.0.3:7000@17000 master - 0 0 3 connected 0-8191\n";
    static const char *const views[] = {
        NODE_A("master", "1", " 0-8191") NODE_B("myself,master", "2", " 8192-16383") REPLICA_C(ID_A, "1"), NULL};
    struct kw_topology *topo = merge_with_hint(hint, views, NULL);
    assert_string_equal(owner_of(topo, 0), ID_C);
    assert_string_equal(owner_of(topo, 16383), ID_B);
    kw_topology_unref(topo);
}

static void test_self_report_overrides_hint(void **state KW_UNUSED) {
    /* The node gave up slots without a new epoch. */
    static const char *const views[] = {
        NODE_A("myself,master", "1", " 0-99") NODE_B("master", "0", " 200-16383") REPLICA_C(ID_A, "1"), NULL};
    struct kw_topology *topo = merge_with_hint(both_shards, views, NULL);
    assert_string_equal(owner_of(topo, 99), ID_A);
    assert_string_equal(owner_of(topo, 100), "unowned");
    assert_string_equal(owner_of(topo, 200), ID_B);
    kw_topology_unref(topo);
}

static void test_hint_does_not_revive_removed_node(void **state KW_UNUSED) {
    static const char *const views[] = {NODE_A("myself,master", "1", " 0-8191") NODE_B("master", "2", " 8192-16383"),
                                        NULL};
    struct kw_topology *topo = merge_with_hint(both_shards, views, NULL);
    assert_int_equal(topo->node_count, 2);
    kw_topology_unref(topo);
    /* Without any views, the hint's nodes are kept. */
    topo = merge_with_hint(both_shards, NULL, NULL);
    assert_int_equal(topo->node_count, 3);
    kw_topology_unref(topo);
}

static void test_stale_hint_does_not_revert_topology(void **state KW_UNUSED) {
    static const char now[] = NODE_A("myself,master", "1", "") NODE_B("master", "5", " 0-16383");
    struct kw_topology_view *view = view_of(now);
    struct kw_topology *current = merged(view);
    struct kw_topology *topo = merge_with_hint(both_shards, NULL, current);
    assert_string_equal(owner_of(topo, 0), ID_B);
    kw_topology_unref(topo);
    kw_topology_unref(current);
    kw_topology_view_free(view);
}

/* A was replaced by C and then forgotten. It wakes up, raises its epoch and claims its former slots. */
static void test_hint_does_not_bring_back_a_removed_node(void **state KW_UNUSED) {
#define PRIMARY_C(flags) ID_C " 10.0.0.3:7000@17000 " flags " - 0 0 3 connected 0-8191\n"
    static const char replaced[] =
        NODE_A("master", "1", "") NODE_B("myself,master", "2", " 8192-16383") PRIMARY_C("master");
    const char *const hints[] = {replaced, both_shards};
    const char *const views[] = {NODE_A("myself,master", "4", " 0-8191") NODE_B("master", "2", " 8192-16383")
                                     REPLICA_C(ID_A, "1"),
                                 NODE_B("myself,master", "2", " 8192-16383") PRIMARY_C("master"),
                                 NODE_B("master", "2", " 8192-16383") PRIMARY_C("myself,master"), NULL};
    for (unsigned i = 0; i < 2; i++) {
        struct kw_topology *topo = merge_with_hint(hints[i], views, NULL);
        assert_string_equal(owner_of(topo, 0), ID_C);
        kw_topology_unref(topo);
    }
}

static void test_detects_hint_from_other_cluster(void **state KW_UNUSED) {
    static const char other[] = ID_D " 10.0.9.1:7000@17000 myself,master - 0 0 1 connected 0-16383\n";
    struct kw_topology_view *view = view_of(other), *of_a = view_of(both_shards);
    struct kw_topology *topo = merged(view);
    struct kw_topology_view *hint = view_of(both_shards);
    const struct kw_topology_view *views[] = {view, of_a};
    assert_true(kw_discovery_hint_is_foreign(hint, topo));
    assert_false(kw_discovery_hint_is_confirmed(hint, views, 1));
    assert_true(kw_discovery_hint_is_confirmed(hint, views, 2));
    kw_topology_unref(topo);
    topo = merged(of_a);
    assert_false(kw_discovery_hint_is_foreign(hint, topo));
    kw_topology_unref(topo);
    kw_topology_view_free(hint);
    kw_topology_view_free(view);
    kw_topology_view_free(of_a);
    /* Without a current topology, the hint identifies the cluster. */
    const char *const texts[] = {other, NULL};
    topo = merge_with_hint(both_shards, texts, NULL);
    assert_string_equal(owner_of(topo, 0), ID_A);
    assert_int_equal(topo->node_count, 3);
    kw_topology_unref(topo);
}

#define CASE(test)         cmocka_unit_test_setup_teardown(test, set_up, tear_down)
#define REQUEST_CASE(test) cmocka_unit_test_setup_teardown(test, set_up_requests, tear_down_requests)

int main(void) {
    const struct CMUnitTest tests[] = {
        CASE(test_watches_and_registers),
        CASE(test_does_not_register_without_identity),
        CASE(test_applies_consecutive_diffs),
        CASE(test_mismatched_diff_requests_full_map),
        CASE(test_fails_over_to_next_node),
        CASE(test_reports_outage_and_recovery_once),
        CASE(test_requests_full_map_after_outage),
        CASE(test_reconnects_with_backoff),
        CASE(test_heartbeat_timeout_closes_connection),
        CASE(test_leaves_overdue_node),
        CASE(test_is_overdue_until_next_node_is_watched),
        CASE(test_keeps_only_node_while_overdue),
        CASE(test_skips_unresponsive_node),
        CASE(test_authenticates_with_secret),
        CASE(test_reports_wrong_secret),
        CASE(test_reports_missing_secret),
        CASE(test_reconnects_to_leader),
        CASE(test_redirect_loop_is_rate_limited),
        CASE(test_avoids_unreachable_leader),
        CASE(test_leaves_node_without_leader),
        CASE(test_discovers_members),
        CASE(test_malformed_input_closes_connection),
        CASE(test_ignores_unknown_pushes),
        REQUEST_CASE(test_replies_arrive_in_order),
        REQUEST_CASE(test_replies_use_requested_protocol),
        REQUEST_CASE(test_fails_if_no_node_is_reachable),
        REQUEST_CASE(test_request_times_out),
        REQUEST_CASE(test_retries_only_repeatable_requests),
        REQUEST_CASE(test_first_rejection_is_passed_through),
        REQUEST_CASE(test_rejected_retry_is_in_doubt),
        REQUEST_CASE(test_request_follows_redirect),
        REQUEST_CASE(test_request_reaches_leader_that_has_just_restarted),
        REQUEST_CASE(test_request_redirects_are_bounded),
        REQUEST_CASE(test_enforces_request_limits),
        REQUEST_CASE(test_rejects_oversized_reply),
        REQUEST_CASE(test_reassembles_fragmented_reply),
        REQUEST_CASE(test_busy_leader_does_not_hide_an_earlier_attempt),
        REQUEST_CASE(test_sequential_client_skips_a_full_node),
        REQUEST_CASE(test_sequential_client_waits_for_a_leader),
        REQUEST_CASE(test_sequential_client_retries_only_repeatable_requests),
        CASE(test_close_deregisters_proxy),
        REQUEST_CASE(test_close_fails_pending_requests),
        CASE(test_closing_in_every_state),
        CASE(test_rejects_invalid_addresses),
        cmocka_unit_test(test_resp2_of_every_type),
        cmocka_unit_test(test_parses_notleader_address),
        cmocka_unit_test(test_addresses_are_kept_and_dropped),
        cmocka_unit_test(test_hint_alone_yields_topology),
        cmocka_unit_test(test_newer_view_overrides_hint),
        cmocka_unit_test(test_newer_hint_overrides_views),
        cmocka_unit_test(test_self_report_overrides_hint),
        cmocka_unit_test(test_hint_does_not_revive_removed_node),
        cmocka_unit_test(test_stale_hint_does_not_revert_topology),
        cmocka_unit_test(test_hint_does_not_bring_back_a_removed_node),
        cmocka_unit_test(test_detects_hint_from_other_cluster),
    };
    signal(SIGPIPE, SIG_IGN);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
