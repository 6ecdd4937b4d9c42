/*
 * Outbound connections: connects to each resolved address in turn, and runs the handshake until one succeeds. Failures
 * are routine, and the caller retries.
 *
 * DNS can lag behind a node that restarts at a new address. If a name fails or is slow, the dial therefore also tries
 * the source address of that node's authenticated inbound connection. The port, the handshake and the name that TLS
 * verifies are the same, so a wrong address, as behind NAT, only costs an attempt.
 */
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/warning.h"
#include "raft/store/transport_internal.h"

enum {
    UNREACHABLE_MS = 2000, /* longer than a normal restart */
    SOURCE_DELAY_MS = 100, /* the head start of the name, and the interval of checks for a new source address */
};

static void connect_by_name(struct kw_meta_dial *dial);
static void connect_by_source(struct kw_meta_dial *dial);

static void on_timer_closed(uv_handle_t *handle) {
    struct kw_meta_dial *dial = handle->data;
    struct kw_meta_transport *transport = dial->transport;
    kw_free(dial);
    kw_transport_unref(transport);
}

static void dial_finish(struct kw_meta_dial *dial, uv_tcp_t *tcp) {
    LIST_REMOVE(dial, entry);
    uv_close((uv_handle_t *)&dial->timer, on_timer_closed);
    dial->done(dial->ctx, tcp, dial->canceled);
}

static void stop_connecting(struct kw_meta_dial *dial) {
    if (dial->by_name) kw_dial_cancel(dial->by_name);
    if (dial->by_source) kw_dial_cancel(dial->by_source);
    dial->by_name = dial->by_source = NULL;
}

static const char *subject_of(const struct kw_meta_dial *dial, char out[48]) {
    snprintf(out, 48, "metadata node %llu", (unsigned long long)dial->id);
    return out;
}

static void report_unreachable(struct kw_meta_dial *dial, int err) {
    char subject[48];
    kw_warning_ongoing(subject_of(dial, subject), UNREACHABLE_MS,
                       "Cannot connect to %s port %u: %s. Start that node, or check the network and DNS. If it is "
                       "permanently gone, run `keyway-cli meta remove`.",
                       dial->address.host, dial->address.raft_port, uv_strerror(err));
}

static void report_reachable(struct kw_meta_dial *dial) {
    char subject[48];
    uint64_t lasted_ms = kw_warning_clear(subject_of(dial, subject));
    if (lasted_ms) kw_log(KW_LOG_NOTICE, "%s: Reachable again after %.1fs.", subject, (double)lasted_ms / 1000);
}

/* Follows a failed attempt. Ends the dial if no other attempt is in progress or possible. */
static void attempt_failed(struct kw_meta_dial *dial) {
    connect_by_source(dial);
    if (dial->by_name || dial->by_source) return;
    if (dial->err) report_unreachable(dial, dial->err);
    dial_finish(dial, NULL);
}

static void on_link_done(struct kw_meta_link *link, uv_tcp_t *tcp) {
    struct kw_meta_dial *dial = KW_CONTAINER_OF(link, struct kw_meta_dial, link);
    dial->linked = false;
    if (tcp || dial->canceled) {
        dial_finish(dial, tcp);
    } else if (dial->linked_by_source) {
        /* Otherwise, a wrong address could outrun a slow name forever. */
        kw_hints_forget_source(dial->transport, dial->id, dial->source);
        attempt_failed(dial);
    } else if (++dial->failed_handshakes < dial->memory.address_count) {
        dial->memory.next_index++;
        connect_by_name(dial);
    } else {
        attempt_failed(dial);
    }
}

/* Starts the handshake on the first socket that connects. */
static void open_link(struct kw_meta_dial *dial, int fd, bool by_source) {
    if (dial->by_source) dial->source[0] = '\0'; /* interrupted, so it may be tried again */
    stop_connecting(dial);
    report_reachable(dial);
    dial->err = kw_link_open(&dial->link, dial->transport, on_link_done);
    if (dial->err) {
        close(fd);
        attempt_failed(dial);
        return;
    }
    dial->linked = true;
    dial->linked_by_source = by_source;
    if (uv_tcp_open(dial->link.tcp, fd) == 0) {
        kw_link_dial(&dial->link, dial->address.host, dial->id, dial->purpose);
    } else {
        close(fd);
        kw_link_fail(&dial->link, KW_LINK_DISCONNECTED);
    }
}

static void on_name_connected(void *ctx, int fd, int err) {
    struct kw_meta_dial *dial = ctx;
    dial->by_name = NULL;
    dial->err = err;
    if (fd >= 0) {
        open_link(dial, fd, false);
    } else {
        attempt_failed(dial);
    }
}

static void on_source_connected(void *ctx, int fd, int err KW_UNUSED) {
    struct kw_meta_dial *dial = ctx;
    dial->by_source = NULL;
    if (fd >= 0) {
        open_link(dial, fd, true);
    } else {
        attempt_failed(dial);
    }
}

static struct kw_dial *connect_to(struct kw_meta_dial *dial, const char *host, struct kw_dial_history *history,
                                  kw_dial_fn *fn) {
    struct kw_dial_options options = {.host = host,
                                      .port = dial->address.raft_port,
                                      .address_timeout_ms = dial->transport->options.handshake_timeout_ms,
                                      .history = history};
    return kw_dial_start(dial->transport->loop, &options, fn, dial);
}

static void connect_by_name(struct kw_meta_dial *dial) {
    dial->by_name = connect_to(dial, dial->address.host, &dial->memory, on_name_connected);
}

static bool is_numeric(const char *host) {
    struct in6_addr any;
    return uv_inet_pton(AF_INET, host, &any) == 0 || uv_inet_pton(AF_INET6, host, &any) == 0;
}

/* Tries each source address once. A member that is configured by IP address is never looked for elsewhere. */
static void connect_by_source(struct kw_meta_dial *dial) {
    const char *source = kw_hints_source(dial->transport, dial->id);
    if (!source || strcmp(source, dial->source) == 0 || is_numeric(dial->address.host)) return;
    if (dial->by_source) kw_dial_cancel(dial->by_source);
    snprintf(dial->source, sizeof(dial->source), "%s", source);
    dial->by_source = connect_to(dial, source, NULL, on_source_connected);
}

static void on_timer(uv_timer_t *timer) {
    struct kw_meta_dial *dial = timer->data;
    if (dial->linked) return;
    if (dial->canceled) {
        dial_finish(dial, NULL);
    } else {
        connect_by_source(dial);
    }
}

struct kw_meta_dial *kw_meta_dial_start(struct kw_meta_transport *transport, uint64_t id, const char *address,
                                        enum kw_handshake_purpose purpose,
                                        void (*done)(void *ctx, uv_tcp_t *tcp, bool canceled), void *ctx) {
    struct kw_meta_dial *dial = kw_malloc(sizeof(*dial));
    char *why = transport->raft.errmsg;
    *dial = (struct kw_meta_dial){.transport = transport, .id = id, .purpose = purpose, .done = done, .ctx = ctx};
    if (kw_meta_address_parse(&dial->address, address, strlen(address), why, sizeof(transport->raft.errmsg)) != 0) {
        kw_free(dial);
        return NULL;
    }
    uv_timer_init(transport->loop, &dial->timer);
    dial->timer.data = dial;
    uv_timer_start(&dial->timer, on_timer, SOURCE_DELAY_MS, SOURCE_DELAY_MS);
    connect_by_name(dial);
    transport->objects++;
    LIST_INSERT_HEAD(&transport->dials, dial, entry);
    return dial;
}

void kw_meta_dial_cancel(struct kw_meta_dial *dial) {
    if (dial->canceled) return;
    dial->canceled = true;
    if (dial->linked) {
        kw_link_fail(&dial->link, KW_LINK_CANCELED);
        return;
    }
    stop_connecting(dial);
    uv_timer_start(&dial->timer, on_timer, 0, 0);
}
