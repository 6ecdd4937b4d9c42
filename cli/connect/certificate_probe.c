/*
 * Each probe opens a new connection, because an existing one still has the certificate from before a renewal. It waits
 * for the reply to PING, so that the server does not log an aborted handshake.
 */
#include "cli/connect/certificate_probe.h"

#include <string.h>

#include "base/alloc.h"
#include "base/net/dial.h"
#include "base/net/stream.h"
#include "cli/connect/tls.h"

enum { TIMEOUT_MS = 2000 };

struct attempt {
    struct kw_cli_certificate_probe *probe; /* borrowed */
    struct kw_seed server;
    struct kw_dial *dial; /* NULL once it has completed */
    struct kw_stream stream;
    uv_timer_t deadline;
    char reply[128];
};

static struct attempt *attempt_of(struct kw_stream *stream) {
    return KW_CONTAINER_OF(stream, struct attempt, stream);
}

static void finish(struct attempt *attempt) {
    if (kw_stream_is_closing(&attempt->stream)) return;
    attempt->probe->expiry = kw_stream_tls_server_expiry(&attempt->stream);
    if (attempt->dial != NULL) kw_dial_cancel(attempt->dial);
    kw_stream_close(&attempt->stream);
    uv_close((uv_handle_t *)&attempt->deadline, NULL);
}

static char *alloc_read_buffer(struct kw_stream *stream, size_t *size) {
    struct attempt *attempt = attempt_of(stream);
    *size = sizeof(attempt->reply);
    return attempt->reply;
}

static void on_read(struct kw_stream *stream, size_t len KW_UNUSED) {
    finish(attempt_of(stream));
}

static void on_end(struct kw_stream *stream, int err KW_UNUSED) {
    finish(attempt_of(stream));
}

/* The attempts are freed together, after the loop. */
static void on_closed(struct kw_stream *stream KW_UNUSED) {
}

static void on_deadline(uv_timer_t *timer) {
    finish(KW_CONTAINER_OF(timer, struct attempt, deadline));
}

static void on_dialed(void *ctx, int fd, int err) {
    static const char ping[] = "PING\r\n";
    struct attempt *attempt = ctx;
    const char *name = attempt->server.host;
    attempt->dial = NULL;
    (void)kw_cli_tls_select(attempt->probe->peer, &name); /* only an import or an export loads other settings */
    if (fd >= 0) err = kw_stream_open_to(&attempt->stream, fd, attempt->probe->peer, name);
    if (err == 0) err = kw_stream_write(&attempt->stream, ping, strlen(ping));
    if (err != 0) finish(attempt);
}

static void start(struct attempt *attempt, uv_loop_t *loop, struct kw_cli_certificate_probe *probe) {
    static const struct kw_stream_ops ops = {
        .alloc = alloc_read_buffer, .on_read = on_read, .on_end = on_end, .on_closed = on_closed};
    if (!kw_seeds_parse_one(probe->address, strlen(probe->address), &attempt->server)) return;
    attempt->probe = probe;
    kw_stream_init(&attempt->stream, loop, &ops);
    (void)uv_timer_init(loop, &attempt->deadline);
    (void)uv_timer_start(&attempt->deadline, on_deadline, TIMEOUT_MS, 0);
    struct kw_dial_options options = {.host = attempt->server.host, .port = attempt->server.port};
    attempt->dial = kw_dial_start(loop, &options, on_dialed, attempt);
}

bool kw_cli_certificate_probe_is_unknown(const struct kw_cli_certificate_probe *probe) {
    bool is_known = probe->expiry.server_s != 0 || probe->expiry.client_s != 0;
    return !is_known && kw_tls_enabled_for(probe->peer);
}

void kw_cli_certificate_probe_all(struct kw_cli_certificate_probe *probes, size_t count) {
    uv_loop_t loop;
    if (count == 0 || uv_loop_init(&loop) != 0) return;
    struct attempt *attempts = kw_calloc(count, sizeof(*attempts));
    for (size_t i = 0; i < count; i++) {
        if (kw_cli_certificate_probe_is_unknown(&probes[i])) start(&attempts[i], &loop, &probes[i]);
    }
    (void)uv_run(&loop, UV_RUN_DEFAULT);
    (void)uv_loop_close(&loop);
    kw_free(attempts);
}
