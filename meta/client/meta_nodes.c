/*
 * Keeps at most one connection to each metadata node. A connection dials, sends the greeting, and then splits its input
 * into pushes and replies. A reply carries its tag, or else belongs to the oldest command.
 *
 * A connection error, a wrong secret, an empty service or missing heartbeats close the connection, and the node is
 * retried with backoff. A value that arrives in one read is passed on in place, and others are buffered.
 */
#include "meta/client/meta_nodes.h"

#include <stdatomic.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "base/net/dial.h"
#include "base/net/stream.h"
#include "base/random.h"
#include "base/resp/command.h"
#include "base/resp/reply_scanner.h"
#include "base/resp/resp.h"
#include "base/safety_times.h"
#include "base/secret.h"

enum {
    BACKOFF_MIN_MS = 25,
    BACKOFF_MAX_MS = 1000,
    SEQUENTIAL_BACKOFF_MS = 50,
    CONNECT_TIMEOUT_MS = 1000,
    ALIVE_TIMEOUT_MS = 3000,
    RECHECK_MS = 10,        /* grace period to read buffered input, in case this process was paused */
    STABLE_MS = 1000,       /* a shorter connection counts as a failed attempt */
    STALLED_MS = 15 * 1000, /* how long one reply may hold up the later ones */
    READ_SIZE = 64 * 1024,
    KEEP_MAX = 256 * 1024, /* a larger buffer is freed after use */
    KEEPALIVE_S = 15,
};

struct kw_meta_connection {
    struct kw_meta_node *node; /* NULL once it is closing */
    struct kw_dial *dial;      /* set while connecting */
    struct kw_dial_history history;
    struct kw_stream stream;
    bool has_stream;    /* `stream` is initialized and must be closed */
    unsigned greetings; /* replies to the greeting that are still missing */
    bool guarded;       /* the second to last of them is that of KEYWAY INITIALIZED */
    bool rechecking;    /* the deadline has passed once; the next check is final */
    uint64_t up_ms, pushed_ms;
    struct kw_str out;   /* owned; written at the end of the loop iteration */
    struct kw_str tags;  /* owned; the uint64_t tags of untagged commands that await a reply, oldest first */
    uint64_t replied_ms; /* since when the oldest of them is next in line */
    uint64_t received, progress, reply_timeout_ms; /* see kw_meta_nodes_expect_reply() */
    struct kw_reply_scanner scan;
    struct kw_str partial; /* owned; an incomplete value, or only its start if it is `oversized` */
    bool oversized;
    char buffer[READ_SIZE];
};

static _Atomic enum kw_meta_guard guard_policy = KW_META_GUARD_OFF;

void kw_meta_nodes_set_guard(enum kw_meta_guard guard) {
    atomic_store(&guard_policy, guard);
}

enum kw_meta_guard kw_meta_nodes_guard(void) {
    return atomic_load(&guard_policy);
}

static bool is_sequential(const struct kw_meta_node *node) {
    return node->nodes->opts.mode == KW_META_SEQUENTIAL;
}

static void set_deadline(struct kw_meta_node *node, uint64_t due_ms) {
    node->due_ms = due_ms;
    node->connection->rechecking = false;
}

static void clear_buffer(struct kw_str *buffer) {
    kw_str_clear(buffer);
    if (buffer->cap > KEEP_MAX) kw_str_deinit(buffer);
}

/* ---- closing ---- */

static struct kw_meta_connection *connection_of(struct kw_stream *stream) {
    return KW_CONTAINER_OF(stream, struct kw_meta_connection, stream);
}

static void on_stream_closed(struct kw_stream *stream) {
    struct kw_meta_connection *connection = connection_of(stream);
    kw_str_deinit(&connection->out);
    kw_str_deinit(&connection->tags);
    kw_str_deinit(&connection->partial);
    kw_free(connection);
}

static void close_connection(struct kw_meta_node *node) {
    struct kw_meta_connection *connection = node->connection;
    if (!connection) return;
    node->connection = NULL;
    connection->node = NULL;
    if (connection->dial) kw_dial_cancel(connection->dial);
    if (connection->has_stream) {
        kw_stream_close(&connection->stream);
    } else {
        kw_free(connection);
    }
}

void kw_meta_nodes_retry(struct kw_meta_node *node) {
    if (node->connection) return;
    node->failed = false;
    node->due_ms = 0;
}

void kw_meta_nodes_fail(struct kw_meta_node *node, int err, const char *why) {
    struct kw_meta_nodes *nodes = node->nodes;
    KW_ASSERT(node->connection && err != 0);
    uint64_t now = kw_clock_ms();
    char reason[KW_META_WHY_SIZE]; /* `why` may belong to the stream */
    snprintf(reason, sizeof(reason), "%s", why);
    kw_log(KW_LOG_VERBOSE, "metadata node %s: Connection failed: %s.", node->address, reason);
    node->failed = !node->up || now - node->connection->up_ms < STABLE_MS;
    node->up = node->overdue = false;
    node->id = node->leader_id = node->term = 0;
    close_connection(node);
    /* Losing a good connection is not an outage until every node has failed a new attempt. */
    for (unsigned i = 0; i < nodes->count && !node->failed; i++) kw_meta_nodes_retry(nodes->list[i]);
    if (!node->failed) kw_backoff_reset(&node->backoff);
    node->due_ms = now + kw_backoff_next(&node->backoff, kw_clock_us());
    nodes->hooks->on_down(node, err, reason);
}

/* ---- greeting ---- */

/* In TLS 1.3, only a reply shows that the client certificate was accepted, so there is always a greeting. */
static void append_greeting(struct kw_meta_connection *connection, const struct kw_meta_nodes *nodes) {
    const struct kw_meta_nodes_options *opts = &nodes->opts;
    struct kw_str *out = &connection->out;
    if (opts->mode == KW_META_SEQUENTIAL) {
        connection->greetings = 1;
        if (opts->secret && opts->user) {
            kw_resp_command(out, "AUTH %s %s", opts->user, opts->secret);
        } else {
            kw_resp_command(out, opts->secret ? "AUTH %s" : "PING", opts->secret);
        }
        return;
    }
    connection->guarded = kw_meta_nodes_guard() != KW_META_GUARD_OFF;
    connection->greetings = connection->guarded ? 3 : 2;
    kw_resp_command(out, opts->secret ? "HELLO 3 AUTH default %s" : "HELLO 3", opts->secret);
    if (connection->guarded) kw_resp_command(out, "KEYWAY INITIALIZED");
    /* Both return the node's ID and start the heartbeats. */
    kw_resp_command(out, opts->mode == KW_META_LEADER ? "KEYWAY TAGGED %s" : "KEYWAY WATCH LEADER", nodes->name);
}

static void on_greeting_error(struct kw_meta_node *node, const char *reply, size_t len) {
    char why[KW_META_WHY_SIZE];
    bool wrong = kw_resp_is_error(reply, len, "WRONGPASS"), missing = kw_resp_is_error(reply, len, "NOAUTH");
    int err = kw_resp_is_error(reply, len, "EMPTY") ? KW_EUNKNOWN : KW_EUNREACHABLE;
    const char *summary = wrong ? "the secret was rejected: " : "a secret is required: ";
    struct kw_arg text = kw_meta_frame_error_text(reply, len);
    snprintf(why, sizeof(why), "%s%.*s", wrong || missing ? summary : "", (int)kw_secret_error_len(text.data, text.len),
             text.data);
    kw_meta_nodes_fail(node, wrong || missing ? KW_EINVALID : err, why);
}

static bool is_too_old(const struct kw_meta_node *node, const char *hello, size_t len) {
    static const char field[] = "\ninterface\r\n:";
    const char *at = memmem(hello, len, field, strlen(field));
    return (at ? kw_arg_digits(at + strlen(field), hello + len) : 0) < node->nodes->opts.min_interface;
}

static void on_greeting_reply(struct kw_meta_node *node, const char *reply, size_t len) {
    struct kw_meta_connection *connection = node->connection;
    bool is_hello = !is_sequential(node) && connection->greetings == (connection->guarded ? 3 : 2);
    bool by_guard = --connection->greetings == 1 && connection->guarded;
    enum kw_meta_guard guard = kw_meta_nodes_guard();
    bool any_reply = by_guard ? guard == KW_META_GUARD_OFF : is_sequential(node) && !node->nodes->opts.secret;
    bool rejected = reply[0] == '-' && (!any_reply || kw_resp_is_error(reply, len, "ERR max number of clients"));
    if (rejected && by_guard && guard == KW_META_GUARD_UNDECIDED) {
        kw_meta_nodes_fail(node, KW_EUNREACHABLE,
                           "waiting for the Redis nodes to confirm that the cluster is not attached");
        node->failed = false; /* the service may turn out to be acceptable */
    } else if (rejected) {
        on_greeting_error(node, reply, len);
    } else if (is_hello && is_too_old(node, reply, len)) {
        kw_meta_nodes_fail(node, KW_ERANGE, "it is older than this proxy");
    } else if (connection->greetings == 0) {
        struct kw_resp_reader reader = kw_resp_reader_over(reply, len);
        node->id = (uint64_t)kw_resp_take_integer(&reader);
        node->up = true;
        node->failed = false;
        connection->up_ms = connection->pushed_ms = kw_clock_ms();
        set_deadline(node, is_sequential(node) ? UINT64_MAX : connection->up_ms + node->nodes->opts.overdue_ms);
        node->nodes->hooks->on_change(node);
    }
}

/* ---- reading ---- */

static void on_push(struct kw_meta_node *node, const struct kw_meta_push *push) {
    struct kw_meta_connection *connection = node->connection;
    uint64_t now = kw_clock_ms();
    if (connection->tags.len > 0 && now - connection->replied_ms >= STALLED_MS) {
        kw_meta_nodes_fail(node, KW_ETIMEOUT, "the node is not replying to commands");
        return;
    }
    node->overdue = false;
    connection->pushed_ms = now;
    set_deadline(node, now + node->nodes->opts.overdue_ms);
    if (push->kind != KW_META_PUSH_ALIVE) {
        node->nodes->hooks->on_push(node, push);
        return;
    }
    node->leader_id = push->leader_id;
    node->term = push->term;
    node->applied_index = push->number;
    size_t len = push->leader.len < sizeof(node->leader) ? push->leader.len : 0;
    snprintf(node->leader, sizeof(node->leader), "%.*s", (int)len, push->leader.data);
    node->nodes->hooks->on_change(node);
}

/* Finds the tag of a reply, and removes it from `reply` if it is [tag, reply]. Returns false if there is none. */
static bool take_tag(struct kw_meta_connection *connection, struct kw_arg *reply, uint64_t *tag) {
    struct kw_str *tags = &connection->tags;
    if (connection->node->nodes->opts.mode == KW_META_LEADER) {
        struct kw_resp_reader reader = kw_resp_reader_over(reply->data, reply->len);
        bool is_pair = kw_resp_take_array(&reader) == 2;
        *tag = (uint64_t)kw_resp_take_integer(&reader);
        *reply = (struct kw_arg){reader.cursor.at, (size_t)(reader.cursor.end - reader.cursor.at)};
        return is_pair && !reader.failed && reply->len > 0;
    }
    if (tags->len == 0) return false;
    memcpy(tag, tags->data, sizeof(*tag));
    tags->len -= sizeof(*tag);
    memmove(tags->data, tags->data + sizeof(*tag), tags->len);
    connection->replied_ms = kw_clock_ms();
    return true;
}

static void on_value(struct kw_meta_connection *connection, struct kw_arg value) {
    struct kw_meta_node *node = connection->node;
    struct kw_meta_push push;
    uint64_t tag;
    bool is_push = connection->scan.first == '>';
    if (connection->oversized && (is_push || !node->up)) {
        kw_meta_nodes_fail(node, KW_EPROTOCOL, "received an oversized message");
    } else if (is_push && (!node->up || kw_meta_frame_parse_push(&push, value.data, value.len) != 0)) {
        kw_meta_nodes_fail(node, KW_EPROTOCOL, "received a malformed push message");
    } else if (is_push) {
        on_push(node, &push);
    } else if (!node->up) {
        on_greeting_reply(node, value.data, value.len);
    } else if (!take_tag(connection, &value, &tag)) {
        kw_meta_nodes_fail(node, KW_EPROTOCOL, "received an unexpected reply");
    } else {
        if (is_sequential(node)) set_deadline(node, UINT64_MAX);
        node->nodes->hooks->on_reply(node, tag, connection->oversized ? NULL : value.data, value.len);
    }
}

static void buffer_piece(struct kw_meta_connection *connection, const char *piece, size_t len) {
    connection->oversized |= connection->partial.len + len > KW_META_REPLY_MAX && !is_sequential(connection->node);
    if (!connection->oversized) kw_str_append(&connection->partial, piece, len);
}

static void on_read(struct kw_stream *stream, size_t len) {
    struct kw_meta_connection *connection = connection_of(stream);
    struct kw_str *partial = &connection->partial;
    connection->received += len;
    for (const char *at = connection->buffer, *end = at + len; at < end && connection->node;) {
        size_t used = 0;
        switch (kw_reply_scanner_feed(&connection->scan, at, (size_t)(end - at), &used)) {
        case KW_REPLY_MORE: buffer_piece(connection, at, (size_t)(end - at)); return;
        case KW_REPLY_ERROR:
            kw_meta_nodes_fail(connection->node, KW_EPROTOCOL, "received data that is not valid RESP");
            return;
        case KW_REPLY_DONE: break;
        }
        if (partial->len > 0) buffer_piece(connection, at, used);
        on_value(connection, partial->len ? (struct kw_arg){partial->data, partial->len} : (struct kw_arg){at, used});
        connection->oversized = false;
        clear_buffer(partial);
        at += used;
    }
}

static char *read_buffer(struct kw_stream *stream, size_t *size) {
    *size = READ_SIZE;
    return connection_of(stream)->buffer;
}

static void on_stream_end(struct kw_stream *stream, int err) {
    struct kw_meta_node *node = connection_of(stream)->node;
    const char *why = err == UV_EOF ? "connection closed by the node" : kw_stream_tls_strerror(stream, err);
    if (node) kw_meta_nodes_fail(node, KW_EUNREACHABLE, why);
}

/* ---- writing ---- */

struct kw_str *kw_meta_nodes_command(struct kw_meta_node *node, uint64_t tag, size_t argc) {
    struct kw_meta_connection *connection = node->connection;
    bool tagged = node->nodes->opts.mode == KW_META_LEADER;
    KW_ASSERT(node->up && (argc > 0 || tagged));
    kw_str_resp_array(&connection->out, tagged ? argc + 1 : argc);
    if (tagged) {
        kw_str_resp_count(&connection->out, tag);
    } else {
        if (connection->tags.len == 0) connection->replied_ms = kw_clock_ms();
        kw_str_append(&connection->tags, (const char *)&tag, sizeof(tag));
    }
    node->nodes->has_output = true;
    return &connection->out;
}

/* Returns a number that changes whenever bytes arrive or the kernel accepts more. */
static uint64_t progress_of(const struct kw_meta_connection *connection) {
    return connection->received - kw_stream_unsent(&connection->stream);
}

size_t kw_meta_nodes_unsent(const struct kw_meta_node *node) {
    return kw_stream_unsent(&node->connection->stream) + node->connection->out.len;
}

void kw_meta_nodes_flush(struct kw_meta_nodes *nodes) {
    while (nodes->has_output) { /* after a failure, the client resends its commands to another node */
        nodes->has_output = false;
        for (unsigned i = 0; i < nodes->count; i++) {
            struct kw_meta_node *node = nodes->list[i];
            struct kw_meta_connection *connection = node->connection;
            if (!connection || connection->out.len == 0) continue;
            int err = kw_meta_nodes_unsent(node) > KW_META_UNSENT_MAX && !is_sequential(node)
                          ? UV_ENOBUFS
                          : kw_stream_write(&connection->stream, connection->out.data, connection->out.len);
            clear_buffer(&connection->out);
            connection->progress = progress_of(connection);
            if (err) kw_meta_nodes_fail(node, KW_EUNREACHABLE, kw_stream_tls_strerror(&connection->stream, err));
        }
    }
}

void kw_meta_nodes_expect_reply(struct kw_meta_node *node, uint64_t timeout_ms) {
    KW_ASSERT(node->up && is_sequential(node));
    node->connection->reply_timeout_ms = timeout_ms;
    set_deadline(node, kw_clock_ms() + timeout_ms);
}

void kw_meta_nodes_local_host(const struct kw_meta_node *node, char *out, size_t size) {
    KW_ASSERT(node->up && size > 0);
    struct sockaddr_storage address = kw_stream_local(&node->connection->stream);
    out[0] = '\0';
    if (address.ss_family) uv_ip_name((const struct sockaddr *)&address, out, size);
}

/* ---- connecting, deadlines ---- */

static void on_dialed(void *ctx, int fd, int err) {
    static const struct kw_stream_ops ops = {
        .alloc = read_buffer, .on_read = on_read, .on_end = on_stream_end, .on_closed = on_stream_closed};
    struct kw_meta_node *node = ctx;
    struct kw_meta_nodes *nodes = node->nodes;
    struct kw_meta_connection *connection = node->connection;
    connection->dial = NULL;
    if (fd >= 0) {
        kw_stream_init(&connection->stream, nodes->loop, &ops);
        connection->has_stream = true;
        err = kw_stream_open_to(&connection->stream, fd, nodes->opts.proxies ? KW_TLS_PROXIES : KW_TLS_META,
                                nodes->opts.tls_name ? nodes->opts.tls_name : node->seed.host);
    }
    if (err != 0) {
        const char *why = connection->history.unresolved ? "cannot resolve the hostname" : uv_strerror(err);
        kw_meta_nodes_fail(node, KW_EUNREACHABLE, why);
        return;
    }
    append_greeting(connection, nodes);
    nodes->has_output = true;
}

static void dial(struct kw_meta_node *node, uint64_t now_ms) {
    struct kw_meta_connection *connection = node->connection = kw_calloc(1, sizeof(*connection));
    struct kw_dial_options options = {
        .host = node->seed.host, .port = node->seed.port, .keepalive_s = KEEPALIVE_S, .history = &connection->history};
    connection->node = node;
    connection->history.next_index = node->attempts++; /* rotates through the addresses of a hostname */
    connection->dial = kw_dial_start(node->nodes->loop, &options, on_dialed, node);
    set_deadline(node, now_ms + node->nodes->opts.connect_timeout_ms);
}

static void on_deadline(struct kw_meta_node *node, uint64_t now_ms) {
    struct kw_meta_connection *connection = node->connection;
    if (!connection->rechecking) {
        connection->rechecking = true;
        node->due_ms = now_ms + RECHECK_MS;
    } else if (node->up && is_sequential(node) && connection->progress != progress_of(connection)) {
        connection->progress = progress_of(connection);
        set_deadline(node, now_ms + connection->reply_timeout_ms);
    } else if (node->up && !is_sequential(node) && !node->overdue) {
        node->overdue = true;
        set_deadline(node, connection->pushed_ms + node->nodes->opts.alive_timeout_ms);
        node->nodes->hooks->on_change(node);
    } else {
        kw_meta_nodes_fail(node, KW_ETIMEOUT, node->up ? "the node stopped responding" : "the node did not respond");
    }
}

static uint64_t due_ms_of(const struct kw_meta_node *node) {
    return node->connection || !is_sequential(node) || node == node->nodes->wanted ? node->due_ms : UINT64_MAX;
}

void kw_meta_nodes_check(struct kw_meta_nodes *nodes, uint64_t now_ms) {
    for (unsigned i = 0; i < nodes->count; i++) {
        struct kw_meta_node *node = nodes->list[i];
        if (now_ms >= due_ms_of(node)) (node->connection ? on_deadline : dial)(node, now_ms);
    }
}

uint64_t kw_meta_nodes_due_ms(const struct kw_meta_nodes *nodes) {
    uint64_t due = UINT64_MAX;
    for (unsigned i = 0; i < nodes->count; i++) {
        if (due_ms_of(nodes->list[i]) < due) due = due_ms_of(nodes->list[i]);
    }
    return due;
}

/* ---- the list ---- */

static struct kw_meta_node *find_or_add(struct kw_meta_nodes *nodes, const struct kw_seed *seed) {
    for (unsigned i = 0; i < nodes->count; i++) {
        const struct kw_seed *known = &nodes->list[i]->seed;
        if (known->port == seed->port && strcmp(known->host, seed->host) == 0) return nodes->list[i];
    }
    if (nodes->count == KW_META_NODES_MAX) return NULL;
    struct kw_meta_node *node = nodes->list[nodes->count++] = kw_calloc(1, sizeof(*node));
    node->nodes = nodes;
    node->seed = *seed;
    node->backoff.min_ms = is_sequential(node) ? SEQUENTIAL_BACKOFF_MS : BACKOFF_MIN_MS;
    node->backoff.max_ms = is_sequential(node) ? SEQUENTIAL_BACKOFF_MS : BACKOFF_MAX_MS;
    bool is_ipv6 = strchr(seed->host, ':') != NULL;
    snprintf(node->address, sizeof(node->address), is_ipv6 ? "[%s]:%u" : "%s:%u", seed->host, seed->port);
    return node;
}

static void free_node(struct kw_meta_node *node) {
    close_connection(node);
    kw_free(node);
}

struct kw_meta_node *kw_meta_nodes_learn(struct kw_meta_nodes *nodes, struct kw_arg address) {
    struct kw_seed seed;
    return address.len > 0 && kw_seeds_parse_one(address.data, address.len, &seed) ? find_or_add(nodes, &seed) : NULL;
}

static void on_member(void *ctx, const char *address, size_t len) {
    struct kw_meta_node *node = kw_meta_nodes_learn(ctx, (struct kw_arg){address, len});
    if (node) node->listed = true;
}

void kw_meta_nodes_set_members(struct kw_meta_node *from, const char *reply, size_t len) {
    struct kw_meta_nodes *nodes = from->nodes;
    KW_ASSERT(!is_sequential(from)); /* `wanted` could dangle */
    bool any = false;
    unsigned kept = 0;
    kw_meta_frame_each_member(reply, len, on_member, nodes);
    for (unsigned i = 0; i < nodes->count; i++) any = any || nodes->list[i]->listed;
    if (!any) return; /* ignore a reply without members */
    for (unsigned i = 0; i < nodes->count; i++) {
        struct kw_meta_node *node = nodes->list[i];
        if (node->listed || node->configured || node == from) {
            node->listed = false;
            nodes->list[kept++] = node;
        } else {
            free_node(node);
        }
    }
    nodes->count = kept;
}

static char *copy_unless_empty(const char *text) {
    return text && text[0] ? kw_strdup(text) : NULL;
}

int kw_meta_nodes_init(struct kw_meta_nodes *nodes, const char *addresses, const struct kw_meta_nodes_options *opts) {
    KW_ASSERT(nodes->count == 0 && (opts->mode == KW_META_SEQUENTIAL || (!opts->proxies && !opts->user)));
    char why[160];
    struct kw_seed *seeds;
    int count = kw_seeds_parse(&seeds, addresses, why, sizeof(why));
    if (count < 0) {
        kw_log(KW_LOG_WARNING, "Invalid metadata node addresses: %s.", why);
        return count;
    }
    nodes->opts = *opts;
    nodes->opts.secret = copy_unless_empty(opts->secret);
    nodes->opts.user = copy_unless_empty(opts->user);
    nodes->opts.tls_name = copy_unless_empty(opts->tls_name);
    if (!opts->connect_timeout_ms) nodes->opts.connect_timeout_ms = CONNECT_TIMEOUT_MS;
    if (!opts->overdue_ms) nodes->opts.overdue_ms = KW_HEARTBEAT_OVERDUE_MS;
    if (!opts->alive_timeout_ms) nodes->opts.alive_timeout_ms = ALIVE_TIMEOUT_MS;
    kw_random_hex(nodes->name, sizeof(nodes->name));
    for (int i = 0; i < count; i++) find_or_add(nodes, &seeds[i]);
    for (unsigned i = 0; i < nodes->count; i++) nodes->list[i]->configured = true;
    kw_free(seeds);
    return 0;
}

void kw_meta_nodes_deinit(struct kw_meta_nodes *nodes) {
    while (nodes->count > 0) free_node(nodes->list[--nodes->count]);
    kw_free((char *)nodes->opts.secret);
    kw_free((char *)nodes->opts.user);
    kw_free((char *)nodes->opts.tls_name);
}
