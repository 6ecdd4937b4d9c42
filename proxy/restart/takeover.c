/* Follows the control channel of restart/format.h. If the old process disappears before ACCEPT, this one exits. */
#include "proxy/restart/takeover.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/resource.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/config/config.h"
#include "base/error.h"
#include "base/log.h"
#include "base/net/channel.h"
#include "base/net/listening.h"
#include "base/systemd.h"
#include "base/version.h"
#include "cluster/proxies/proxies.h"
#include "lua/registry/script_registry.h"
#include "proxy/acl/user_store.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/restart/format.h"
#include "proxy/restart/transfer.h"

enum { POLL_MS = 5, SPARE_DESCRIPTORS = 256 };

struct kw_takeover {
    struct kw_channel *control; /* owned; NULL once the takeover has ended */
    struct kw_server *server;   /* borrowed */
    struct kw_takeover_hooks hooks;
    uv_timer_t poll;     /* checks for readiness */
    const char *unready; /* the reason that was last reported */
    char stable_id[KW_PROXY_ID_LEN + 1];
    uint64_t served_slots;  /* by the old process */
    bool has_safe_defaults; /* the old process does, so it is newer than 0.2 */
    bool accepting;
    unsigned transfers;
};

struct kw_takeover *kw_takeover_new(void) {
    if (!getenv(KW_RESTART_VARIABLE)) return NULL;
    /* The orphan becomes a child of the service manager, which notices only the exits of its own children. */
    pid_t child = fork();
    if (child < 0) fprintf(stderr, "keyway-proxy: Cannot fork: %s\n", strerror(errno));
    if (child != 0) _exit(child < 0);
    struct kw_takeover *takeover = kw_calloc(1, sizeof(*takeover));
    fcntl(KW_RESTART_CONTROL_FD, F_SETFD, FD_CLOEXEC);
    takeover->control = kw_channel_new(KW_RESTART_CONTROL_FD);
    kw_channel_command(takeover->control, -1, "HELLO %d %s", (int)getpid(), kw_version);
    kw_listening_set_handed_over(true);
    kw_systemd_mute(true);
    return takeover;
}

/* ---- before the event loop */

static int check_format(const struct kw_channel_message *message) {
    uint64_t format = 0;
    if (message && message->argc > 1 && kw_arg_equals(message->argv[0], "FORMAT"))
        (void)kw_arg_uint(message->argv[1], UINT32_MAX, &format);
    if (format >= KW_RESTART_FORMAT_OLDEST && format <= KW_RESTART_FORMAT) return 0;
    fprintf(stderr,
            "keyway-proxy: Version %s does not support the running proxy's handover format (%u). Restart the proxy "
            "instead.\n",
            kw_version, (unsigned)format);
    return KW_EPROTOCOL;
}

/*
 * Grows the descriptor table now. Once threads exist, the kernel blocks them for an RCU grace period each time the
 * table doubles, which would pause the clients that have already moved. A failure only loses this optimization.
 */
static void reserve_descriptors(struct kw_arg clients) {
    uint64_t count;
    struct rlimit limit;
    if (!kw_arg_uint(clients, INT_MAX / 4, &count) || getrlimit(RLIMIT_NOFILE, &limit) != 0) return;
    count = 2 * count + SPARE_DESCRIPTORS; /* a blocked client also has a backend connection */
    int fd = fcntl(KW_RESTART_CONTROL_FD, F_DUPFD, (int)(count < limit.rlim_cur ? count : limit.rlim_cur - 1));
    if (fd >= 0) close(fd);
}

/*
 * Version 0.2 also passes a value that was set back to its default, as when a cluster-wide setting is deleted. For
 * `durable`, that would turn the new default off although nothing asks for it.
 */
static bool is_former_default(const struct kw_takeover *takeover, const struct kw_channel_message *setting) {
    return !takeover->has_safe_defaults && setting->argc == 3 && kw_arg_equals(setting->argv[1], "durable") &&
           kw_arg_equals(setting->argv[2], "0");
}

int kw_takeover_inherit(struct kw_takeover *takeover, struct kw_config *cfg) {
    KW_ASSERT(!takeover->server);
    if (check_format(kw_channel_wait(takeover->control))) return KW_EPROTOCOL;
    for (struct kw_channel_message *message; (message = kw_channel_wait(takeover->control));) {
        const struct kw_arg *argv = message->argv;
        struct kw_config_error err;
        if (kw_arg_equals(argv[0], "START")) return 0;
        if (kw_arg_equals(argv[0], "LISTENER") && message->fd >= 0) {
            kw_listening_inherit(message->fd);
            message->fd = -1;
        } else if (kw_arg_equals(argv[0], "PREDECESSOR") && message->argc > 3) {
            snprintf(takeover->stable_id, sizeof(takeover->stable_id), "%.*s", (int)argv[1].len, argv[1].data);
            reserve_descriptors(argv[2]);
            (void)kw_arg_uint(argv[3], UINT_MAX, &takeover->served_slots); /* otherwise any shard will do */
            takeover->has_safe_defaults = message->argc > 4;
        } else if (kw_arg_equals(argv[0], "SETTING") && message->argc > 2 && !is_former_default(takeover, message) &&
                   kw_config_runtime_restore(cfg, &argv[1], &argv[2], message->argc > 3 ? &argv[3] : NULL, &err)) {
            fprintf(stderr, "keyway-proxy: Cannot keep a setting of the running proxy: %s\n", err.text);
            return KW_EINVALID;
        }
    }
    fprintf(stderr, "keyway-proxy: The running proxy canceled the hot restart.\n");
    return KW_ECLOSED;
}

const char *kw_takeover_stable_id(const struct kw_takeover *takeover) {
    return takeover && takeover->stable_id[0] ? takeover->stable_id : NULL;
}

bool kw_takeover_introduces_protected_mode(const struct kw_takeover *takeover) {
    return !takeover->has_safe_defaults;
}

/* ---- on the event loop */

static void on_poll(uv_timer_t *timer) {
    struct kw_takeover *takeover = timer->data;
    const char *unready = takeover->hooks.unready(takeover->hooks.ctx, (unsigned)takeover->served_slots);
    if (unready && unready != takeover->unready) kw_channel_command(takeover->control, -1, "WAITING %s", unready);
    takeover->unready = unready;
    if (unready) return;
    uv_timer_stop(timer);
    dup2(KW_RESTART_STDERR_FD, STDERR_FILENO);
    close(KW_RESTART_STDERR_FD);
    kw_channel_command(takeover->control, -1, "READY %u", takeover->server->worker_count);
}

void kw_takeover_stop(struct kw_takeover *takeover) {
    if (!takeover || !takeover->control) return;
    kw_channel_close(takeover->control);
    takeover->control = NULL;
    uv_close((uv_handle_t *)&takeover->poll, NULL);
}

static void commit(struct kw_takeover *takeover) {
    kw_listening_set_handed_over(false);
    kw_systemd_mute(false);
    takeover->hooks.commit(takeover->hooks.ctx);
    kw_channel_command(takeover->control, -1, "COMMITTED");
    (void)kw_channel_flush(takeover->control); /* it fails only if the old process is gone */
    kw_takeover_stop(takeover);
}

static void on_message(void *ctx, struct kw_channel_message *message) {
    struct kw_takeover *takeover = ctx;
    struct kw_server *server = takeover->server;
    const struct kw_arg *argv = message->argv;
    uint64_t next_id;
    if (kw_arg_equals(argv[0], "USERS") && message->argc > 2) {
        if (!kw_user_store_inherit(server->user_store, &argv[1], &argv[2])) _exit(EXIT_FAILURE);
    } else if (kw_arg_equals(argv[0], "SCRIPT") && message->argc > 1) {
        kw_script_registry_register(server->scripts, argv[1].data, argv[1].len);
    } else if (kw_arg_equals(argv[0], "ACCEPT") && message->argc > 1 && kw_arg_uint(argv[1], UINT64_MAX, &next_id)) {
        server->next_client_id = next_id;
        takeover->accepting = true;
        takeover->hooks.accept(takeover->hooks.ctx);
    } else if (kw_arg_equals(argv[0], "LANE") && message->fd >= 0) {
        kw_transfer_receiver_start(&server->workers[takeover->transfers++ % server->worker_count], message->fd);
        message->fd = -1;
    } else if (kw_arg_equals(argv[0], "COMMIT")) {
        commit(takeover);
    } else {
        takeover->hooks.receive_connection(takeover->hooks.ctx, message);
    }
}

/* The old process has died. It would have killed this one if it had given up. */
static void on_end(void *ctx) {
    struct kw_takeover *takeover = ctx;
    if (!takeover->accepting) {
        kw_log(KW_LOG_NOTICE, "Exiting, because the proxy that started this one has exited.");
        _exit(EXIT_FAILURE);
    }
    commit(takeover);
}

void kw_takeover_start(struct kw_takeover *takeover, uv_loop_t *loop, struct kw_server *server,
                       const struct kw_takeover_hooks *hooks) {
    KW_ASSERT(!takeover->server);
    static const struct kw_channel_ops ops = {on_message, on_end};
    takeover->server = server;
    takeover->hooks = *hooks;
    kw_listening_close_unused();
    kw_channel_start(takeover->control, loop, &ops, takeover);
    uv_timer_init(loop, &takeover->poll);
    takeover->poll.data = takeover;
    uv_timer_start(&takeover->poll, on_poll, 0, POLL_MS);
}

void kw_takeover_free(struct kw_takeover *takeover) {
    if (takeover) kw_channel_close(takeover->control);
    kw_free(takeover);
}
