/*
 * MONITOR. A batch of lines is immutable and reference-counted. Each worker copies it once into a chunk that all its
 * monitors share. A monitor that stops reading is closed at its output limit and never delays other clients. Secrets in
 * arguments are redacted.
 */
#include "proxy/commands/monitor.h"

#include <stdatomic.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/resp/request_parser.h"
#include "base/secret.h"
#include "cluster/keyspace/name_rule.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/core/alert.h"
#include "proxy/core/client_command.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/dispatch/dispatch.h"
#include "proxy/session/flow_control.h"
#include "proxy/session/handler.h"
#include "proxy/session/intake.h"
#include "proxy/session/transaction.h"

enum { BATCH_MAX = 64 * 1024 };

struct batch {
    _Atomic unsigned refs;
    struct kw_str lines;
};

void kw_monitor_start(struct kw_session *session) {
    KW_ASSERT(!session->monitor);
    struct kw_worker *worker = session->worker;
    kw_monitor_flush(worker); /* commands before this one are not shown to the new monitor */
    session->monitor = true;
    kw_session_cold(session)->monitor_next = worker->monitor->sessions;
    worker->monitor->sessions = session;
    atomic_fetch_add(&worker->monitor->count, 1);
    atomic_fetch_add(&worker->alert->flags, KW_ALERT_MONITOR);
}

void kw_monitor_stop(struct kw_session *session) {
    struct kw_worker *worker = session->worker;
    if (!session->monitor) return;
    KW_ASSERT(atomic_load(&worker->monitor->count) > 0);
    session->monitor = false;
    struct kw_session **at = &worker->monitor->sessions;
    while (*at != session) at = &(*at)->cold->monitor_next;
    *at = session->cold->monitor_next;
    atomic_fetch_sub(&worker->monitor->count, 1);
    atomic_fetch_sub(&worker->alert->flags, KW_ALERT_MONITOR);
}

bool kw_monitor_rejects(const struct kw_session *session, const struct kw_command *cmd) {
    return session->monitor && cmd->flags & (KW_CMD_READONLY | KW_CMD_WRITE | KW_CMD_MAY_REPLICATE);
}

static void quote_bytes(struct kw_str *line, const char *bytes, size_t len) {
    static const char escaped[] = "\\\"\n\r\t\a\b", letters[] = "\\\"nrtab";
    size_t plain = 0;
    for (size_t i = 0; i < len; i++) {
        unsigned char c = (unsigned char)bytes[i];
        const char *at = c ? strchr(escaped, c) : NULL;
        if (!at && c >= ' ' && c <= '~') continue;
        kw_str_append(line, bytes + plain, i - plain);
        plain = i + 1;
        if (at) {
            const char pair[2] = {'\\', letters[at - escaped]};
            kw_str_append(line, pair, 2);
        } else {
            kw_str_printf(line, "\\x%02x", c);
        }
    }
    kw_str_append(line, bytes + plain, len - plain);
}

static void print_arg(struct kw_str *line, const struct kw_arg *arg, const struct kw_big *big) {
    kw_str_append(line, " \"", 2);
    if (arg->data) {
        quote_bytes(line, arg->data, arg->len);
    } else if (big) {
        for (const struct kw_seg *seg = big->data.head; seg; seg = seg->next) {
            quote_bytes(line, seg->chunk->data + seg->off, seg->len);
        }
    } else {
        kw_str_printf(line, "... (%zu more bytes)", arg->len);
    }
    kw_str_append(line, "\"", 1);
}

static void print_args(struct kw_str *line, const struct kw_command *cmd, const struct kw_arg *argv,
                       const struct kw_request_parser *parse, const struct kw_big *bigs) {
    size_t secret = 0, first = kw_name_rule_skip_fenced(&cmd, argv, parse->argc_seen);
    size_t next_big = 0;
    for (uint32_t i = 0; i < parse->argc_seen; i++) {
        if (secret == 0 && i > first) secret = kw_secret_args(cmd->name, &argv[i - 1], i - first);
        const struct kw_big *big = bigs && parse->args[i].big ? &bigs[next_big++] : NULL;
        if (secret > 0) {
            secret--;
            kw_str_append_text(line, " \"" KW_SECRET_REDACTED "\"");
        } else {
            print_arg(line, &argv[i], big);
        }
    }
    if (parse->argc > parse->argc_seen) {
        kw_str_printf(line, " \"... (%u more arguments)\"", parse->argc - parse->argc_seen);
    }
    kw_str_append(line, "\r\n", 2);
}

void kw_monitor_format_line(const struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                            const struct kw_request_parser *parse, const struct kw_big *bigs, struct kw_str *line) {
    if (kw_alert_flags(session->worker->alert) < KW_ALERT_MONITOR || cmd->flags & KW_CMD_ADMIN) return;
    char peer[KW_ADDRESS_TEXT_SIZE];
    if (session->by_unix_socket) {
        snprintf(peer, sizeof(peer), "unix:%s", session->worker->server->info.unix_socket);
    } else {
        kw_session_peer(session, peer, sizeof(peer));
    }
    uint64_t now_us = kw_clock_wall_us();
    kw_str_printf(line, "+%llu.%06llu [%u %s]", (unsigned long long)(now_us / 1000000),
                  (unsigned long long)(now_us % 1000000), (unsigned)session->pipeline.database, peer);
    print_args(line, cmd, argv, parse, bigs);
}

/* Sends the line to the monitors. Call once `session` has started the command. */
static void show_line(struct kw_session *session, const struct kw_str *line) {
    struct kw_worker *worker = session->worker;
    if (!line->len) return;
    kw_str_append(&worker->monitor->lines, line->data, line->len);
    /* A monitor sees its own commands between its replies. */
    if (session->monitor || worker->monitor->lines.len >= BATCH_MAX) kw_monitor_flush(worker);
}

/* Shows a command whose large arguments, if it has any, are missing. */
static void show_command(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                         const struct kw_request_parser *parse) {
    struct kw_str line = {0};
    kw_monitor_format_line(session, cmd, argv, parse, NULL, &line);
    show_line(session, &line);
    kw_str_deinit(&line);
}

void kw_monitor_show_queued(struct kw_session *session) {
    if (kw_alert_flags(session->worker->alert) < KW_ALERT_MONITOR) return;
    const struct kw_transaction *txn = session->transaction;
    struct kw_str joined = {0};
    struct kw_arg rest = {txn->frames.data, txn->frames.len}, *argv = NULL;
    if (txn->kept.bytes > 0) rest = kw_client_command_bytes(&txn->kept, &joined);
    unsigned selected = session->pipeline.database, database = 0;
    (void)kw_client_command_next(&rest, &database, &argv); /* MULTI */
    for (size_t argc; (argc = kw_client_command_next(&rest, &database, &argv));) {
        const struct kw_command *cmd = kw_command_resolve(argv, argc);
        if (!cmd) continue;
        size_t first = kw_name_rule_skip_fenced(&cmd, argv, argc);
        const struct kw_request_parser parse = {.argc = (uint32_t)(argc - first),
                                                .argc_seen = (uint32_t)(argc - first)};
        kw_session_select(session, database);
        show_command(session, cmd, argv + first, &parse);
    }
    kw_session_select(session, selected);
    kw_free(argv);
    kw_str_deinit(&joined);
}

/* Sends the lines to every monitor of the worker, by reference to one chunk. */
static void deliver(struct kw_worker *worker, const struct kw_str *lines) {
    if (!worker->monitor->sessions) return;
    struct kw_chunk *chunk = kw_chunk_new_try(worker->pool, lines->len);
    struct kw_session *next;
    if (chunk) memcpy(chunk->data, lines->data, chunk->len = lines->len);
    for (struct kw_session *session = worker->monitor->sessions; session; session = next) {
        next = session->cold->monitor_next;
        if (session->pipeline.reply_off || session->pipeline.close_after_reply) continue;
        struct kw_outq frame = {0};
        if (!chunk || kw_outq_ref_try(&frame, worker->pool, chunk, 0, chunk->len)) {
            kw_session_close(session);
            continue;
        }
        kw_session_push(session, &frame);
        if (kw_flow_control_over_limit(session)) kw_session_close(session);
    }
    if (chunk) kw_chunk_unref(chunk);
}

static void on_batch(struct kw_worker *worker, void *ctx) {
    struct batch *batch = ctx;
    deliver(worker, &batch->lines);
    if (atomic_fetch_sub(&batch->refs, 1) > 1) return;
    kw_str_deinit(&batch->lines);
    kw_free(batch);
}

void kw_monitor_flush(struct kw_worker *worker) {
    if (!worker->monitor->lines.len) return;
    struct batch *batch = kw_calloc(1, sizeof(*batch));
    atomic_init(&batch->refs, 1);
    batch->lines = worker->monitor->lines;
    worker->monitor->lines = (struct kw_str){0};
    for (unsigned i = 0; i < worker->server->worker_count; i++) {
        struct kw_worker *other = &worker->server->workers[i];
        if (other == worker || atomic_load(&other->monitor->count) == 0) continue;
        atomic_fetch_add(&batch->refs, 1);
        if (!kw_mailbox_call(&other->mailbox, on_batch, batch)) atomic_fetch_sub(&batch->refs, 1);
    }
    on_batch(worker, batch);
}

/* ---- Command handler ---- */

/* Runs when nothing is in flight, so that OK comes before the first line. A second MONITOR gets no reply. */
void kw_monitor_cmd(struct kw_command_call *call) {
    if (call->session->monitor) return;
    kw_str_resp_simple(call->out, "OK");
    kw_monitor_start(call->session);
}

/* ---- Stages of dispatch */

bool kw_monitor_run(struct kw_call *call) {
    struct kw_str line = {0};
    kw_monitor_format_line(call->session, call->cmd, call->argv, call->frame->parse, call->frame->bigs, &line);
    bool taken = kw_dispatch_continue(call);
    if (taken && !call->is_queued && !call->session->is_replaying) show_line(call->session, &line);
    kw_str_deinit(&line);
    return taken;
}

void kw_monitor_show_streamed(struct kw_session *session, const struct kw_command *cmd,
                              const struct kw_request_parser *parse) {
    const struct kw_namespace *ns = kw_namespace_get(session->pipeline.ns);
    for (uint32_t i = 0; ns && i < parse->argc_seen; i++) {
        struct kw_arg *arg = &session->worker->argv[i];
        struct kw_arg name = arg->data ? kw_namespace_restore(ns, arg->data, arg->len, NULL) : *arg;
        if (name.data) *arg = name;
    }
    show_command(session, cmd, session->worker->argv, parse);
}
