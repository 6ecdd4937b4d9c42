/*
 * Drives the control channel of restart/format.h. A timer polls the workers' progress and the deadlines. A new process
 * that is given up is killed before its clients are taken back, so that no socket ever has two readers.
 */
#include "proxy/restart/restart.h"

#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <sys/auxv.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/arg.h"
#include "base/args.h"
#include "base/clock.h"
#include "base/log.h"
#include "base/net/channel.h"
#include "base/net/listening.h"
#include "base/resp/command.h"
#include "base/sm.h"
#include "base/systemd.h"
#include "lua/registry/script_registry.h"
#include "proxy/acl/user_store.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/drain/drain.h"
#include "proxy/meta/sync.h"
#include "proxy/request/reply/async.h"
#include "proxy/restart/format.h"
#include "proxy/restart/transfer.h"
#include "proxy/restart/trigger.h"

enum { POLL_MS = 5, STALL_US = 5 * 1000 * 1000, WORKERS_MAX = 1024, ERRORS_BYTES = 4096 };
enum { SKIPPED_CLIENT_IDS = 1 << 24 }; /* after a failure: more than the new process can have assigned */

enum state { IDLE, STARTING, MOVING, COMMITTING, COMMITTED, RETIRED, ABORTING };

/* Who waits for the result. After a plain SIGUSR2, nobody does. */
struct requester {
    struct kw_async_job *job; /* owned until it is returned; NULL: none */
    int fd;                   /* owned; see trigger.h; -1: none */
};

/* The new process. */
struct successor {
    uv_process_t *launched;     /* owned; its parent, until that exits */
    struct kw_channel *control; /* owned */
    int errors_fd;              /* owned; its standard error while it starts; -1: closed */
    pid_t pid;                  /* 0 until HELLO */
    char version[64];
    char unready[160]; /* why it is not ready yet */
};

struct kw_restart {
    struct kw_server *server;           /* borrowed */
    const struct kw_settings *settings; /* borrowed */
    struct kw_restart_hooks hooks;
    uv_signal_t signal;
    uv_timer_t poll;
    enum state state;
    struct kw_running_clock clock; /* a pause of this process is not the fault of the new one */
    uint64_t deadline_us;          /* of STARTING or COMMITTING, on that clock */
    struct requester requester;
    struct successor successor;
    struct kw_str sent_settings; /* SETTING messages, in RESP */
    struct kw_client_transfer handover;
    struct kw_str failure; /* the result to report at the end of ABORTING */
};

static void check_state(const void *object) {
    const struct kw_restart *restart = object;
    enum state state = restart->state;
    KW_ASSERT(state == STARTING || (restart->successor.control != NULL) == (state == MOVING || state == COMMITTING));
    KW_ASSERT((restart->failure.len > 0) == (state == ABORTING));
    KW_ASSERT(state != IDLE || !restart->requester.job);
}

static void move(struct kw_restart *restart, enum state to) {
    static const struct kw_sm sm = {
        .next[IDLE] = KW_SM_BIT(STARTING),
        .next[STARTING] = KW_SM_BIT(MOVING) | KW_SM_BIT(ABORTING),
        .next[MOVING] = KW_SM_BIT(COMMITTING) | KW_SM_BIT(ABORTING),
        .next[COMMITTING] = KW_SM_BIT(COMMITTED) | KW_SM_BIT(ABORTING),
        .next[COMMITTED] = KW_SM_BIT(RETIRED),
        .next[ABORTING] = KW_SM_BIT(IDLE),
        .invariant = check_state,
    };
    KW_SM_MOVE(&sm, restart, state, to);
}

/* ---- results */

static void reply_failure(struct requester *requester, const char *text) {
    kw_log(KW_LOG_WARNING, "Hot restart failed: %s", text);
    if (requester->fd >= 0) kw_restart_trigger_reply(requester->fd, false, text);
    if (requester->job) {
        kw_str_resp_error(&requester->job->out, "ERR Hot restart failed: %s", text);
        kw_async_job_return(requester->job);
    }
    *requester = (struct requester){.fd = -1};
}

static size_t count_clients(const struct kw_server *server) {
    size_t count = 0;
    for (unsigned i = 0; i < server->worker_count; i++) count += server->workers[i].clients.load;
    return count;
}

static void reply_success(struct kw_restart *restart) {
    const struct successor *successor = &restart->successor;
    struct kw_async_job *job = restart->requester.job;
    size_t moved = restart->handover.moved, remaining = count_clients(restart->server);
    char text[256];
    if (job && remaining) remaining--; /* the client that waits for this reply */
    snprintf(text, sizeof(text), "Process %d (version %s) has taken over. Clients handed over: %zu. Remaining: %zu.",
             (int)successor->pid, successor->version, moved, remaining);
    kw_log(KW_LOG_NOTICE, "Hot restart: %s", text);
    if (restart->requester.fd >= 0) kw_restart_trigger_reply(restart->requester.fd, true, text);
    if (job) {
        kw_str_resp_map(&job->out, job->resp, 4);
        kw_str_resp_named_int(&job->out, "pid", successor->pid);
        kw_str_resp_named_text(&job->out, "version", successor->version);
        kw_str_resp_named_int(&job->out, "moved", (long long)moved);
        kw_str_resp_named_int(&job->out, "remaining", (long long)remaining);
        kw_async_job_return(job);
    }
    restart->requester = (struct requester){.fd = -1};
}

/* ---- the new process */

static void on_launched_closed(uv_handle_t *handle) {
    kw_free(handle);
}

static void close_launched(struct successor *successor) {
    if (successor->launched) uv_close((uv_handle_t *)successor->launched, on_launched_closed);
    successor->launched = NULL;
}

/* The exit status says nothing about the forked child. The end of the control channel reports a failure. */
static void on_launched_exit(uv_process_t *launched, int64_t status KW_UNUSED, int signal KW_UNUSED) {
    close_launched(launched->data);
}

/* Copies the new process's startup errors to standard error, and appends the last line to `out` unless it is NULL. */
static void relay_errors(struct successor *successor, struct kw_str *out) {
    static const char prefix[] = "keyway-proxy: ";
    char text[ERRORS_BYTES];
    if (successor->errors_fd < 0) return;
    ssize_t len = pread(successor->errors_fd, text, sizeof(text) - 1, 0);
    close(successor->errors_fd);
    successor->errors_fd = -1;
    while (len > 0 && text[len - 1] == '\n') len--;
    if (len <= 0) return;
    text[len] = '\0';
    fprintf(stderr, "%s\n", text);
    const char *newline = strrchr(text, '\n'), *line = newline ? newline + 1 : text;
    if (kw_starts_with(line, strlen(line), prefix)) line += strlen(prefix);
    if (out) kw_str_printf(out, " It reported: %s", line);
}

static void close_control(struct successor *successor) {
    kw_channel_close(successor->control);
    successor->control = NULL;
}

/* Gives up the new process, and sends it `signum` unless that is 0. The workers then take their clients back. */
KW_PRINTF(3, 4) static void abort_restart(struct kw_restart *restart, int signum, const char *format, ...) {
    struct successor *successor = &restart->successor;
    va_list values;
    if (signum && successor->pid) kill(successor->pid, signum);
    if (successor->launched) uv_process_kill(successor->launched, SIGKILL);
    close_control(successor);
    va_start(values, format);
    kw_str_vprintf(&restart->failure, format, values);
    va_end(values);
    relay_errors(successor, &restart->failure);
    if (restart->state == STARTING) restart->handover.finished = restart->server->worker_count;
    restart->server->next_client_id += SKIPPED_CLIENT_IDS;
    restart->handover.canceled = true;
    move(restart, ABORTING);
    restart->hooks.set_accepting(restart->hooks.ctx, true);
}

static void finish_abort(struct kw_restart *restart) {
    size_t lost = restart->handover.moved;
    if (lost) kw_str_printf(&restart->failure, " Clients that it had already taken over: %zu.", lost);
    reply_failure(&restart->requester, restart->failure.data);
    kw_str_deinit(&restart->failure);
    move(restart, IDLE);
}

/* ---- state that the new process inherits */

struct collector {
    const struct kw_server *server;
    struct kw_str *messages;
    struct kw_channel *control; /* also gets each message, unless it is NULL */
};

/* The new process reads cluster-wide settings itself. As its own, they would outlast their removal. */
static void collect_setting(void *ctx, const char *name, const char *value, const char *in_file) {
    const struct collector *collector = ctx;
    struct kw_str message = {0};
    if (collector->server->meta_sync && kw_meta_sync_overrides(collector->server->meta_sync, name)) return;
    kw_resp_command_start(&message, in_file != NULL, "SETTING %s %s", name, value);
    if (in_file) kw_str_resp_text(&message, in_file);
    kw_str_append(collector->messages, message.data, message.len);
    if (collector->control) kw_channel_send(collector->control, &message, -1);
    kw_str_deinit(&message);
}

static bool settings_have_changed(const struct kw_restart *restart) {
    struct kw_str now = {0}, sent = restart->sent_settings;
    kw_config_runtime_each_changed(restart->server->cfg, collect_setting,
                                   &(struct collector){restart->server, &now, NULL});
    bool same = kw_arg_same((struct kw_arg){now.data, now.len}, (struct kw_arg){sent.data, sent.len});
    kw_str_deinit(&now);
    return !same;
}

static void send_listener(void *control, int fd) {
    kw_channel_command(control, fd, "LISTENER");
}

static void send_startup_state(struct kw_restart *restart) {
    struct kw_channel *control = restart->successor.control;
    struct collector settings = {restart->server, &restart->sent_settings, control};
    kw_channel_command(control, -1, "FORMAT %d", KW_RESTART_FORMAT);
    kw_listening_each(send_listener, control);
    kw_channel_command(control, -1, "PREDECESSOR %s %zu %u protected-mode", restart->server->info.stable_id,
                       count_clients(restart->server), restart->hooks.served_slots(restart->hooks.ctx));
    kw_str_clear(settings.messages);
    kw_config_runtime_each_changed(restart->server->cfg, collect_setting, &settings);
    kw_channel_command(control, -1, "START");
}

static void send_script(void *control, const char *text, size_t len) {
    kw_channel_command(control, -1, "SCRIPT %.*s", (int)len, text);
}

static void send_users_and_scripts(struct kw_restart *restart) {
    struct kw_channel *control = restart->successor.control;
    struct kw_str configured = {0}, current = {0};
    if (kw_user_store_describe(restart->server->user_store, &configured, &current))
        kw_channel_command(control, -1, "USERS %s %s", configured.len ? configured.data : "", current.data);
    kw_str_deinit(&configured);
    kw_str_deinit(&current);
    kw_script_registry_each(restart->server->scripts, send_script, control);
}

/* ---- moving the clients */

static uint64_t timeout_us(const struct kw_restart *restart) {
    return (uint64_t)restart->settings->hot_restart_timeout_s * 1000000;
}

/* Opens `count` transfer channels and stores this process's ends in `fds`. Returns false, with errno set, if that
 * fails. */
static bool open_transfers(struct kw_restart *restart, int *fds, size_t count) {
    for (size_t i = 0; i < count; i++) {
        int pair[2];
        if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, pair) != 0) {
            while (i > 0) close(fds[--i]);
            return false;
        }
        kw_channel_command(restart->successor.control, pair[1], "LANE");
        close(pair[1]);
        fds[i] = pair[0];
    }
    return true;
}

/* Every worker of both processes gets a transfer channel, so that the clients spread evenly if the number of workers
 * changes. */
static void begin_moving(struct kw_restart *restart, size_t new_workers) {
    KW_ASSERT(restart->state == STARTING && restart->successor.pid);
    struct kw_server *server = restart->server;
    struct kw_client_transfer *handover = &restart->handover;
    size_t workers = server->worker_count, count = workers > new_workers ? workers : new_workers;
    relay_errors(&restart->successor, NULL);
    send_users_and_scripts(restart);
    restart->hooks.set_accepting(restart->hooks.ctx, false);
    kw_channel_command(restart->successor.control, -1, "ACCEPT %llu", (unsigned long long)server->next_client_id);
    int *fds = kw_calloc(count, sizeof(*fds));
    if (open_transfers(restart, fds, count)) {
        move(restart, MOVING);
        handover->timeout_us = timeout_us(restart);
        handover->stall_us = timeout_us(restart) < STALL_US ? timeout_us(restart) : STALL_US;
        for (size_t i = 0; i < workers; i++) {
            size_t first = i * count / workers, end = (i + 1) * count / workers;
            kw_transfer_sender_start(&server->workers[i], handover, fds + first, end - first);
        }
    } else {
        abort_restart(restart, SIGKILL, "Cannot create a socket: %s. The old process keeps serving.", strerror(errno));
    }
    kw_free(fds);
}

/* Returns a static reason why the process cannot be restarted now, or NULL. */
static const char *current_obstacle(struct kw_server *server) {
    if (kw_drain_is_final(server->drain)) return "The proxy is shutting down.";
    if (server->taking_over) return "Another hot restart is in progress.";
    if (server->drain_phase != KW_DRAIN_OFF) return "The proxy is draining. Cancel the drain first.";
    if (kw_clock_us() < server->alert.pause_end_us)
        return "CLIENT PAUSE is in effect, and the new process would not honor it. Try again when it has ended.";
    return NULL;
}

static void on_ready(struct kw_restart *restart, size_t new_workers) {
    const char *obstacle = current_obstacle(restart->server);
    if (!obstacle && settings_have_changed(restart)) obstacle = "A setting changed during the restart. Try again.";
    if (obstacle) {
        abort_restart(restart, SIGKILL, "%s", obstacle);
    } else {
        begin_moving(restart, new_workers);
    }
}

/* systemd must know the new main process before the reload command exits. */
static void on_committed(struct kw_restart *restart) {
    char text[48];
    close_control(&restart->successor);
    move(restart, COMMITTED);
    snprintf(text, sizeof(text), "MAINPID=%d", (int)restart->successor.pid);
    kw_systemd_notify(text);
    kw_systemd_mute(true);
    kw_listening_set_handed_over(true);
    restart->hooks.commit(restart->hooks.ctx);
    reply_success(restart);
}

static void on_message(void *ctx, struct kw_channel_message *message) {
    struct kw_restart *restart = ctx;
    struct successor *successor = &restart->successor;
    const struct kw_arg *argv = message->argv;
    uint64_t number;
    if (kw_arg_equals(argv[0], "COMMITTED") && restart->state == COMMITTING) on_committed(restart);
    if (restart->state != STARTING || message->argc < 2) return;
    if (kw_arg_equals(argv[0], "HELLO") && message->argc > 2 && kw_arg_uint(argv[1], INT_MAX, &number)) {
        successor->pid = (pid_t)number;
        snprintf(successor->version, sizeof(successor->version), "%.*s", (int)argv[2].len, argv[2].data);
    } else if (kw_arg_equals(argv[0], "WAITING")) {
        snprintf(successor->unready, sizeof(successor->unready), "%.*s", (int)argv[1].len, argv[1].data);
    } else if (kw_arg_equals(argv[0], "READY") && successor->pid && kw_arg_uint(argv[1], WORKERS_MAX, &number)) {
        on_ready(restart, (size_t)number);
    }
}

static void on_end(void *ctx) {
    struct kw_restart *restart = ctx;
    abort_restart(restart, 0, "The new process exited %s. The old process keeps serving.",
                  restart->state == STARTING ? "before it was ready" : "during the handover");
}

static void on_poll(uv_timer_t *timer) {
    struct kw_restart *restart = timer->data;
    const struct kw_client_transfer *handover = &restart->handover;
    unsigned workers = restart->server->worker_count;
    bool overdue = kw_clock_running_us(&restart->clock) >= restart->deadline_us;
    bool settled = handover->settled == workers;
    if (restart->state == STARTING && overdue) {
        abort_restart(restart, SIGKILL,
                      "The new process was not ready within 'hot-restart-timeout' (%s). The old process keeps serving.",
                      restart->successor.unready);
    } else if ((restart->state == MOVING && handover->broken) || (restart->state == COMMITTING && overdue)) {
        abort_restart(restart, SIGKILL,
                      "The new process stopped responding during the handover. The old process keeps serving.");
    } else if (restart->state == MOVING && settled) {
        move(restart, COMMITTING);
        restart->deadline_us = kw_clock_running_us(&restart->clock) + handover->stall_us;
        restart->hooks.send_connections(restart->hooks.ctx, restart->successor.control);
        kw_channel_command(restart->successor.control, -1, "COMMIT");
    } else if (restart->state == ABORTING && handover->finished == workers) {
        uv_timer_stop(timer);
        finish_abort(restart);
    } else if (restart->state == COMMITTED && handover->finished == workers &&
               restart->hooks.retire(restart->hooks.ctx)) {
        uv_timer_stop(timer);
        move(restart, RETIRED);
    }
}

/* ---- starting */

static struct kw_args arguments, environment; /* as this process was started */

void kw_restart_remember_launch(int argc, char **argv) {
    KW_ASSERT(arguments.argc == 0);
    for (int i = 0; i < argc; i++) kw_args_add_text(&arguments, argv[i]);
    for (char **entry = environ; *entry; entry++) {
        if (!kw_starts_with(*entry, strlen(*entry), KW_RESTART_VARIABLE "=")) kw_args_add_text(&environment, *entry);
    }
    kw_args_add_text(&environment, KW_RESTART_VARIABLE "=1");
}

void kw_restart_forget_launch(void) {
    kw_args_deinit(&arguments);
    kw_args_deinit(&environment);
}

/* Returns the path that started this process. Symbolic links are not resolved, because an upgrade may change them. */
static const char *program_path(void) {
    return (const char *)getauxval(AT_EXECFN); /* NOLINT(performance-no-int-to-ptr) */
}

/* Returns a NULL-terminated array that borrows the strings. The caller frees it. */
static char **as_vector(const struct kw_args *list) {
    char **vector = (char **)kw_calloc(list->argc + 1, sizeof(*vector));
    for (size_t i = 0; i < list->argc; i++) vector[i] = (char *)list->argv[i].data;
    return vector;
}

/*
 * Starts the program with the descriptors of restart/format.h, which stay open in the caller. Returns 0 or a libuv
 * error. In either case, the caller must close `child`. `on_exit` is for the launched process, which exits after a
 * fork.
 */
static int spawn(uv_loop_t *loop, uv_process_t *child, uv_exit_cb on_exit, int control_fd, int errors_fd) {
    uv_stdio_container_t fds[] = {
        [STDIN_FILENO] = {.flags = UV_IGNORE},
        [STDOUT_FILENO] = {.flags = UV_INHERIT_FD, .data.fd = STDOUT_FILENO},
        [STDERR_FILENO] = {.flags = UV_INHERIT_FD, .data.fd = errors_fd},
        [KW_RESTART_CONTROL_FD] = {.flags = UV_INHERIT_FD, .data.fd = control_fd},
        [KW_RESTART_STDERR_FD] = {.flags = UV_INHERIT_FD, .data.fd = STDERR_FILENO},
    };
    uv_process_options_t options = {
        .exit_cb = on_exit,
        .file = program_path(),
        .args = as_vector(&arguments),
        .env = as_vector(&environment),
        .stdio_count = KW_ARRAY_LEN(fds),
        .stdio = fds,
    };
    int err = uv_spawn(loop, child, &options);
    kw_free((void *)options.args);
    kw_free((void *)options.env);
    return err;
}

/* Returns 0 or a libuv error. */
static int launch(struct kw_restart *restart) {
    static const struct kw_channel_ops ops = {on_message, on_end};
    struct successor *successor = &restart->successor;
    int pair[2];
    close_launched(successor);
    *successor = (struct successor){.errors_fd = memfd_create("errors", MFD_CLOEXEC), .unready = "it is not running"};
    if (successor->errors_fd < 0 || socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, pair) != 0) return -errno;
    successor->control = kw_channel_new(pair[0]);
    kw_channel_start(successor->control, restart->poll.loop, &ops, restart);
    successor->launched = kw_calloc(1, sizeof(*successor->launched));
    int err = spawn(restart->poll.loop, successor->launched, on_launched_exit, pair[1], successor->errors_fd);
    successor->launched->data = successor;
    if (err) close_launched(successor);
    close(pair[1]);
    return err;
}

static const char *find_obstacle(const struct kw_restart *restart) {
    if (restart->state == COMMITTED || restart->state == RETIRED) return "This process has already been replaced.";
    if (restart->state != IDLE) return "Another hot restart is in progress.";
    if (restart->settings->hot_restart_timeout_s == 0)
        return "It is disabled, because 'hot-restart-timeout' is 0. Restart the proxy, or replace its container.";
    if (getpid() == 1) return "The proxy is process 1, so its container would stop. Replace the container instead.";
    if (!kw_config_runtime_is_repeatable(restart->server->cfg))
        return "The configuration came from a pipe, and cannot be read again. Restart the proxy.";
    return current_obstacle(restart->server);
}

static void begin(struct kw_restart *restart, struct requester requester) {
    const char *obstacle = find_obstacle(restart);
    if (obstacle) {
        reply_failure(&requester, obstacle);
        return;
    }
    kw_log(KW_LOG_NOTICE, "Hot restart: Starting %s.", program_path());
    move(restart, STARTING);
    restart->requester = requester;
    restart->handover = (struct kw_client_transfer){0};
    restart->deadline_us = kw_clock_running_us(&restart->clock) + timeout_us(restart);
    uv_timer_start(&restart->poll, on_poll, POLL_MS, POLL_MS);
    int err = launch(restart);
    if (err) {
        abort_restart(restart, 0, "Cannot run %s: %s. The old process keeps serving.", program_path(),
                      uv_strerror(err));
    } else {
        send_startup_state(restart);
    }
}

static void on_signal(uv_signal_t *handle, int signum KW_UNUSED) {
    begin(handle->data, (struct requester){.fd = kw_restart_trigger_connect()});
}

static void on_command(struct kw_worker *worker, void *ctx) {
    KW_ASSERT(!worker);
    struct kw_async_job *job = ctx;
    begin(job->home->server->restart, (struct requester){.job = job, .fd = -1});
}

/* ---- lifecycle */

struct kw_restart *kw_restart_new(uv_loop_t *loop, struct kw_server *server, const struct kw_settings *settings,
                                  const struct kw_restart_hooks *hooks) {
    struct kw_restart *restart = kw_calloc(1, sizeof(*restart));
    restart->server = server;
    restart->settings = settings;
    restart->hooks = *hooks;
    server->jobs.upgrade = on_command;
    uv_timer_init(loop, &restart->poll);
    uv_signal_init(loop, &restart->signal);
    restart->poll.data = restart->signal.data = restart;
    uv_signal_start(&restart->signal, on_signal, SIGUSR2);
    return restart;
}

void kw_restart_cancel(struct kw_restart *restart) {
    if (restart->state == STARTING || restart->state == MOVING || restart->state == COMMITTING)
        abort_restart(restart, restart->state == STARTING ? SIGKILL : SIGTERM, "The proxy is shutting down.");
    if (restart->state == COMMITTED) {
        restart->handover.canceled = true;
        move(restart, RETIRED);
        uv_timer_stop(&restart->poll);
    }
}

void kw_restart_close(struct kw_restart *restart) {
    KW_ASSERT(!restart->successor.control);
    if (restart->state == ABORTING) finish_abort(restart);
    close_launched(&restart->successor);
    uv_close((uv_handle_t *)&restart->signal, NULL);
    uv_close((uv_handle_t *)&restart->poll, NULL);
}

void kw_restart_free(struct kw_restart *restart) {
    kw_str_deinit(&restart->sent_settings);
    kw_free(restart);
}
