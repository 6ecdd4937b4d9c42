/*
 * The link subscribes to the reports of the node's module (module/health/progress.c). If the module is missing or too
 * old, it keeps a request waiting on the silent node instead. That shows only the end of each batch of commands.
 */
#include "cluster/nodes/progress_link.h"

#include <errno.h>
#include <sys/socket.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cluster/nodes/server_module.h"
#include "cluster/redis_reply.h"

enum {
    ECHO_AFTER_MS = 500, /* of silence; each request adds to the node's error statistics */
    RETRY_MS = 1000,     /* between requests that get a prompt error */
    LATE_MS = 750,
    TIMEOUT_MS = 3600 * 1000, /* the highest 'busy-timeout' */
};

enum mode { UNSUBSCRIBED, SUBSCRIBED, UNSUPPORTED };

struct kw_progress_link {
    uv_loop_t *loop;
    struct kw_control_link_options options;
    struct kw_control_link *link; /* owned */
    enum mode mode;               /* of the current connection */
    uint64_t sent_ms;             /* of the latest request */
    bool is_pending;
    bool has_late_reply; /* since the last poll */
};

/*
 * Only a late reply counts. A node that replies here at once, but not on the main link, is not running a slow command.
 * It ignores new connections, so it cannot get a lease, and its failover must not be delayed forever.
 */
static void on_reply(void *ctx, const redisReply *reply) {
    struct kw_progress_link *progress = ctx;
    KW_ASSERT(progress->is_pending);
    progress->is_pending = false;
    if (reply && kw_clock_ms() - progress->sent_ms >= LATE_MS) progress->has_late_reply = true;
}

static void on_subscribed(void *ctx, const redisReply *reply) {
    struct kw_progress_link *progress = ctx;
    on_reply(progress, reply);
    if (!reply || kw_redis_reply_is_error(reply, "TRYAGAIN")) return;

    progress->mode = reply->type == REDIS_REPLY_ERROR ? UNSUPPORTED : SUBSCRIBED;
    if (progress->mode == SUBSCRIBED) kw_control_link_stop_reading(progress->link);
}

static void send_request(struct kw_progress_link *progress, kw_control_link_reply_fn *fn, int argc, const char **argv) {
    if (progress->is_pending || kw_clock_ms() - progress->sent_ms < RETRY_MS) return;
    progress->is_pending = kw_control_link_command(progress->link, fn, progress, argc, argv, NULL) == 0;
    progress->sent_ms = kw_clock_ms();
}

static void subscribe(struct kw_progress_link *progress) {
    const char *argv[] = {KW_LEASE_COMMAND, "PROGRESS"};
    send_request(progress, on_subscribed, KW_ARRAY_LEN(argv), argv);
}

/*
 * A slow command outlasts the lease, so the module pauses all clients. That would postpone a PING until the next slow
 * command has run too. A paused server still checks the number of arguments at once, so this omits the argument.
 */
static void send_echo(struct kw_progress_link *progress) {
    const char *argv[] = {"ECHO"};
    send_request(progress, on_reply, KW_ARRAY_LEN(argv), argv);
}

static void on_up(void *ctx) {
    struct kw_progress_link *progress = ctx;
    progress->mode = UNSUBSCRIBED;
    progress->sent_ms = 0;
    subscribe(progress);
}

/* Returns true if a report has arrived. Replaces a connection that is lost. */
static bool read_reports(struct kw_progress_link *progress) {
    char reports[4096];
    ssize_t len = recv(kw_control_link_fd(progress->link), reports, sizeof(reports), MSG_DONTWAIT);
    if (len > 0) return true;
    if (len < 0 && (errno == EAGAIN || errno == EINTR)) return false;

    kw_control_link_drop(&progress->link);
    progress->link = kw_control_link_new(progress->loop, &progress->options);
    return false;
}

bool kw_progress_link_poll(struct kw_progress_link *progress, uint64_t silent_ms) {
    bool has_advanced = progress->has_late_reply;
    progress->has_late_reply = false;
    if (!kw_control_link_is_up(progress->link)) return has_advanced;

    if (progress->mode == SUBSCRIBED) {
        has_advanced |= read_reports(progress);
    } else if (progress->mode == UNSUBSCRIBED) {
        subscribe(progress);
    } else if (silent_ms >= ECHO_AFTER_MS) {
        send_echo(progress);
    }
    return has_advanced;
}

struct kw_progress_link *kw_progress_link_new(uv_loop_t *loop, const char *host, unsigned port,
                                              const struct kw_control_link_auth *auth) {
    struct kw_progress_link *progress = kw_calloc(1, sizeof(*progress));
    progress->loop = loop;
    progress->options = (struct kw_control_link_options){
        .host = host, .port = port, .auth = auth, .command_timeout_ms = TIMEOUT_MS, .on_up = on_up, .ctx = progress};
    progress->link = kw_control_link_new(loop, &progress->options);
    return progress;
}

void kw_progress_link_free(struct kw_progress_link *progress) {
    if (!progress) return;
    kw_control_link_drop(&progress->link);
    kw_free(progress);
}
