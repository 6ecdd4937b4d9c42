/*
 * Outbound connections: connects to each resolved address in turn, and runs the handshake until one succeeds. Failures
 * are routine, and the caller retries.
 */
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/warning.h"
#include "raft/store/transport_internal.h"

static void dial_begin(struct kw_meta_dial *dial);

static void dial_finish(struct kw_meta_dial *dial, uv_tcp_t *tcp) {
    struct kw_meta_transport *transport = dial->transport;
    LIST_REMOVE(dial, entry);
    dial->done(dial->ctx, tcp, dial->canceled);
    kw_free(dial);
    kw_transport_unref(transport);
}

enum { UNREACHABLE_MS = 2000 }; /* longer than a normal restart */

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

static void on_link_done(struct kw_meta_link *link, uv_tcp_t *tcp) {
    struct kw_meta_dial *dial = KW_CONTAINER_OF(link, struct kw_meta_dial, link);
    if (!tcp && !dial->canceled && ++dial->failed_handshakes < dial->memory.address_count) {
        dial->memory.next_index++;
        dial_begin(dial);
    } else {
        dial_finish(dial, tcp);
    }
}

/* Starts the handshake on a connected socket. Returns 0, or a libuv error if no link was created. */
static int open_link(struct kw_meta_dial *dial, int fd) {
    int err = kw_link_open(&dial->link, dial->transport, on_link_done);
    if (err) {
        close(fd);
        return err;
    }
    if (uv_tcp_open(dial->link.tcp, fd) == 0) {
        kw_link_dial(&dial->link, dial->address.host, dial->id, dial->purpose);
    } else {
        close(fd);
        kw_link_fail(&dial->link, KW_LINK_DISCONNECTED);
    }
    return 0;
}

static void on_connected(void *ctx, int fd, int err) {
    struct kw_meta_dial *dial = ctx;
    dial->connecting = NULL;
    if (fd >= 0) {
        report_reachable(dial);
        err = open_link(dial, fd);
    }
    if (err == 0) return;
    report_unreachable(dial, err);
    dial_finish(dial, NULL);
}

static void dial_begin(struct kw_meta_dial *dial) {
    struct kw_meta_transport *transport = dial->transport;
    struct kw_dial_options options = {.host = dial->address.host,
                                      .port = dial->address.raft_port,
                                      .address_timeout_ms = transport->options.handshake_timeout_ms,
                                      .history = &dial->memory};
    dial->connecting = kw_dial_start(transport->loop, &options, on_connected, dial);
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
    dial_begin(dial);
    transport->objects++;
    LIST_INSERT_HEAD(&transport->dials, dial, entry);
    return dial;
}

static void on_canceled(uv_handle_t *handle) {
    dial_finish(KW_CONTAINER_OF(handle, struct kw_meta_dial, cancel), NULL);
}

void kw_meta_dial_cancel(struct kw_meta_dial *dial) {
    if (dial->canceled) return;
    dial->canceled = true;
    if (!dial->connecting) {
        kw_link_fail(&dial->link, KW_LINK_CANCELED);
        return;
    }
    kw_dial_cancel(dial->connecting);
    uv_timer_init(dial->transport->loop, &dial->cancel);
    uv_close((uv_handle_t *)&dial->cancel, on_canceled);
}
