/*
 * Times in a record use the monotonic clock, which both processes share. Any new state of a session needs a field here,
 * or a condition in kw_client_state_can_move() or kw_client_state_settle().
 */
#include "proxy/restart/client_state.h"

#include <string.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/log.h"
#include "cluster/slot.h"
#include "proxy/commands/monitor.h"
#include "proxy/commands/wait.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/locks/relay.h"
#include "proxy/order/queue.h"
#include "proxy/pubsub/cut.h"
#include "proxy/pubsub/pubsub.h"
#include "proxy/request/blocking/blocking.h"
#include "proxy/request/blocking/unblock.h"
#include "proxy/request/release.h"
#include "proxy/request/watch/watch.h"
#include "proxy/session/flow_control.h"
#include "proxy/session/intake.h"
#include "proxy/session/session.h"
#include "proxy/tracking/tracking.h"
#include "proxy/txn/blocking/wait.h"
#include "proxy/upstream/creation_check.h"
#include "proxy/upstream/link.h"

/* X(field, member of struct kw_session) */
#define FLAGS(X)                                                                                                       \
    X("resp3", pipeline.resp3)                                                                                         \
    X("reply-off", pipeline.reply_off)                                                                                 \
    X("reply-skip", reply_skip_next)                                                                                   \
    X("no-touch", pipeline.no_touch)                                                                                   \
    X("per-slot", pipeline.opts_out_of_order)                                                                          \
    X("no-evict", no_evict)                                                                                            \
    X("capa-redirect", capa_redirect)                                                                                  \
    X("cluster-port", by_cluster_port)                                                                                 \
    X("unix-socket", by_unix_socket)                                                                                   \
    X("has-watched", has_watched)                                                                                      \
    X("ever-authenticated", ever_authenticated)

/* X(field, member of struct kw_session_cold) */
#define TEXTS(X) X("name", name) X("lib-name", lib_name) X("lib-ver", lib_version)

/* X(field, member of struct kw_tracking_options) */
#define TRACKING_FLAGS(X) X("bcast", bcast) X("optin", optin) X("optout", optout) X("noloop", noloop)

static const char *const topic_fields[KW_TOPIC_KINDS] = {"channel", "pattern", "shard-channel"};

/* ---- waiting until a session can move */

bool kw_client_state_can_move(const struct kw_session *session) {
    /* The two ends of a REDIRECT cannot move at the same instant, and invalidations would be lost in between. */
    const struct kw_tracking_options *tracking = kw_tracking_options(session);
    if (session->stream.tls || session->drain_selected) return false;
    return !(tracking && tracking->redirect) && !kw_tracking_redirect_is_target(session);
}

/* Cancels the session's only request if it is blocked and has no result, and returns it to the input. */
static void rewind_blocked(struct kw_session *session, bool repeat_unblock) {
    struct kw_request *req = session->pipeline.queue_head;
    struct kw_str command = {0};
    bool silent = req->delivery.is_silent;
    if (!kw_blocking_can_rewind(req)) return;
    if (req->is_async) {
        if (!kw_txn_wait_rewind(session->worker, req, &command)) return;
    } else if (req->state == KW_REQ_PARKED) {
        kw_blocking_rewind(session->worker, req, &command);
        kw_request_release_last(&session->pipeline);
    } else {
        if (req->state == KW_REQ_INFLIGHT && (!req->blocking.unblocked_silently || repeat_unblock))
            kw_unblock_silently(req);
        return;
    }
    session->reply_skip_next = silent && !session->pipeline.reply_off;
    kw_intake_prepend(session, command.data, command.len);
    kw_session_resume(session);
    kw_str_deinit(&command);
}

bool kw_client_state_settle(struct kw_session *session, const struct kw_settle_options *options) {
    const struct kw_pipeline *pipeline = &session->pipeline;
    if (kw_stream_fd(&session->stream) < 0 || pipeline->close_after_reply || kw_flow_control_is_mid_operation(session))
        return false;
    if (session->wait_unpause || session->wait_script || session->throttled || kw_session_has_unconfirmed_pops(session))
        return false;
    /* A client with a WATCH keeps running commands, which a subscriber must not do while its streams are cut. */
    if (kw_watch_is_open(pipeline) && !kw_watch_is_lost(pipeline) && (session->subscribed || !options->impatient))
        return false;
    if (kw_flow_control_unread(session) > KW_DEPARTING_BYTES_MAX || kw_pubsub_cut_includes(session)) return false;
    if (!kw_lock_relay_rewind(session, options->impatient)) return false;
    if (pipeline->inflight == 1) rewind_blocked(session, options->repeat_unblock);
    return pipeline->inflight == 0 && !pipeline->closing;
}

/* ---- saving */

static void put_topic(void *record, enum kw_topic_kind kind, struct kw_arg name) {
    kw_record_put(record, topic_fields[kind], name);
}

/* The layout of an IP socket address is fixed by the kernel, so it is the same in every version. */
static void put_address(struct kw_args *record, const char *field, const union kw_address *address) {
    kw_record_put(record, field, (struct kw_arg){(const char *)&address->in6, sizeof(address->in6)});
}

void kw_client_state_save(const struct kw_session *session, struct kw_args *record) {
    kw_record_put_number(record, "id", session->pipeline.id);
    kw_record_put_number(record, "db", session->pipeline.database);
    kw_record_put_number(record, "created", session->created_s);
    if (session->authenticated) kw_record_put_text(record, "user", session->user->name);
    if (session->last_command)
        kw_record_put_text(record, "command", kw_command_by_id(session->last_command - 1U)->name);
#define X(field, member) kw_record_put_flag(record, field, session->member);
    FLAGS(X)
#undef X
    if (!session->cold) return;
#define X(field, member) kw_record_put_text(record, field, session->cold->member);
    TEXTS(X)
#undef X
    kw_record_put_number(record, "failed-logins", session->cold->failed_logins);
    kw_record_put_number(record, "keepalive-locks", session->cold->keepalive_locks);
    const struct kw_origin *origin = session->cold->origin;
    if (origin) {
        put_address(record, "peer", &origin->peer);
        put_address(record, "local", &origin->local);
    }
    kw_pubsub_each(session, put_topic, record);
}

static void put_tracking(struct kw_args *record, const struct kw_session *session) {
    const struct kw_tracking_options *options = kw_tracking_options(session);
    if (!options) return;
    kw_record_put_number(record, "tracking", kw_tracking_pending_caching(session));
#define X(field, member) kw_record_put_flag(record, field, options->member);
    TRACKING_FLAGS(X)
#undef X
    kw_record_put_number(record, "prefix-databases", options->databases);
    for (size_t i = 0; i < options->prefixes.argc; i++) kw_record_put(record, "prefix", options->prefixes.argv[i]);
}

/* The value is "id ttl-ms user", where the user may be empty. */
static void put_lease(void *record, const struct kw_lock_session *lease) {
    struct kw_str text = {0};
    kw_str_printf(&text, "%llu %llu %s", lease->id, lease->ttl_ms, lease->user ? lease->user : "");
    kw_record_put_bytes(record, "lease", &text);
}

/* WAIT must cover the shards that are importing their first slot, which the new process may not know yet. */
static void put_writes(struct kw_args *record, const struct kw_pipeline *pipeline) {
    kw_record_put_number(record, "written", pipeline->written.ranges);
    kw_record_put_flag(record, "writes-lost", kw_wait_may_have_lost(pipeline));
    kw_record_put_flag(record, "loss-reported", pipeline->written.loss_reported);
    for (const struct kw_node *node = pipeline->worker->nodes; node && pipeline->written.ranges; node = node->next) {
        if (!node->serves_slots && kw_node_may_have_keys(node)) kw_record_put_text(record, "importer", node->addr);
    }
}

static void put_watch(struct kw_args *record, const struct kw_pipeline *pipeline) {
    struct kw_str names = {0};
    int slot = kw_watch_slot(pipeline);
    kw_record_put_number(record, "lost-watch", slot < 0 ? 0 : (unsigned)slot);
    kw_record_put_flag(record, "watched-missing", kw_watch_append_names(pipeline, &names));
    uint64_t since_us = pipeline->cold->watch_since_us; /* both processes use the host's monotonic clock */
    if (kw_creation_check_covers(pipeline->worker, since_us)) kw_record_put_number(record, "watched-since", since_us);
    kw_record_put(record, "watched", (struct kw_arg){names.data, names.len});
    kw_str_deinit(&names);
}

void kw_client_state_save_connection(const struct kw_session *session, struct kw_args *record) {
    struct kw_str bytes = {0};
    if (session->moving_endpoint) kw_record_put_number(record, "moving-endpoint", session->moving_endpoint);
    kw_record_put_number(record, "active", session->last_s);
    kw_record_put_flag(record, "monitor", session->monitor);
    if (kw_watch_is_open(&session->pipeline)) put_watch(record, &session->pipeline);
    put_writes(record, &session->pipeline);
    put_tracking(record, session);
    kw_lock_relay_each_session(session, put_lease, record);
    kw_intake_copy(session, &bytes);
    kw_record_put_bytes(record, "input", &bytes);
    kw_stream_copy_unsent(&session->stream, &bytes);
    kw_outq_append_to(&session->pipeline.out, 0, &bytes);
    kw_record_put_bytes(record, "output", &bytes);
}

/* ---- restoring */

static union kw_address address_of(const struct kw_arg *value) {
    struct sockaddr_storage address = {0};
    if (value && value->len <= sizeof(address)) memcpy(&address, value->data, value->len);
    return kw_address_of(&address);
}

static void restore_origin(struct kw_session *session, struct kw_record record) {
    const struct kw_arg *peer = kw_record_find(record, "peer");
    if (!peer) return;
    struct kw_origin *origin = kw_session_cold(session)->origin = kw_malloc(sizeof(*origin));
    *origin = (struct kw_origin){address_of(peer), address_of(kw_record_find(record, "local"))};
}

static void restore_details(struct kw_session *session, struct kw_record record) {
    const struct kw_arg *value = kw_record_find(record, "command");
    const struct kw_command *cmd = value ? kw_command_by_full_name(value->data, value->len) : NULL;
    unsigned failed_logins = (unsigned)kw_record_number(record, "failed-logins");
    unsigned keepalive_locks = (unsigned)kw_record_number(record, "keepalive-locks");
    if (keepalive_locks) kw_session_cold(session)->keepalive_locks = keepalive_locks;
    if (cmd) session->last_command = (uint16_t)(cmd->id + 1);
    if (failed_logins) kw_session_cold(session)->failed_logins = failed_logins;
    session->created_s = (uint32_t)kw_record_number(record, "created");
#define X(field, member) session->member = kw_record_find(record, field) != NULL;
    FLAGS(X)
#undef X
#define X(field, member)                                                                                               \
    value = kw_record_find(record, field);                                                                             \
    if (value) kw_session_cold(session)->member = kw_strndup(value->data, value->len);
    TEXTS(X)
#undef X
}

/* Returns the reason why the session cannot continue, or NULL. */
static const char *restore_access(struct kw_session *session, struct kw_record record) {
    const struct kw_arg *user = kw_record_find(record, "user");
    uint64_t database = kw_record_number(record, "db");
    kw_session_user_logout(session);
    if (user && !kw_session_user_restore(session, user)) return "its user no longer exists";
    if (database && database >= kw_server_limits(session->worker->server)->databases)
        return "its database no longer exists";
    kw_session_select(session, (unsigned)database);
    for (int kind = 0; kind < KW_TOPIC_KINDS; kind++) {
        struct kw_record rest = record;
        for (const struct kw_arg *name; (name = kw_record_next(&rest, topic_fields[kind]));)
            kw_pubsub_restore(session, (enum kw_topic_kind)kind, name);
    }
    return kw_pubsub_is_allowed(session, session->user) ? NULL : "its user may no longer use one of its channels";
}

struct kw_session *kw_client_state_restore(struct kw_worker *worker, struct kw_record record) {
    static struct kw_log_limit limit;
    atomic_fetch_add_explicit(&worker->clients.load, 1, memory_order_relaxed);
    struct kw_session *session = kw_session_new(worker, kw_record_number(record, "id"));
    restore_details(session, record);
    restore_origin(session, record);
    const char *why = restore_access(session, record);
    if (!why) return session;
    kw_log_limited(&limit, KW_LOG_NOTICE, "Closed client id=%llu during the hot restart, because %s.",
                   (unsigned long long)session->pipeline.id, why);
    kw_session_close(session);
    return NULL;
}

static void restore_tracking(struct kw_session *session, struct kw_record record) {
    struct kw_tracking_options options = {0};
    uint64_t caching = kw_record_number(record, "tracking");
    if (!kw_record_find(record, "tracking")) return;
#define X(field, member) options.member = kw_record_find(record, field) != NULL;
    TRACKING_FLAGS(X)
#undef X
    options.databases = (unsigned)kw_record_number(record, "prefix-databases");
    for (const struct kw_arg *prefix; (prefix = kw_record_next(&record, "prefix"));)
        kw_args_add(&options.prefixes, prefix, 1);
    kw_tracking_restore(session, &options, caching <= KW_CACHING_NO ? (enum kw_caching)caching : KW_CACHING_UNSET);
}

static void restore_writes(struct kw_pipeline *pipeline, struct kw_record record) {
    pipeline->written.ranges = kw_record_number(record, "written");
    if (pipeline->written.ranges) kw_written_add_slot(&pipeline->written, -1);
    pipeline->writes_lost = kw_record_find(record, "writes-lost") != NULL;
    pipeline->written.loss_reported = kw_record_find(record, "loss-reported") != NULL;
    for (const struct kw_arg *addr; (addr = kw_record_next(&record, "importer"));) {
        struct kw_node *node = kw_node_find(pipeline->worker, addr->data, addr->len);
        if (node) node->redirected_us = kw_worker_now_us(pipeline->worker);
    }
    kw_wait_watch_primaries(pipeline);
}

static void restore_lease(struct kw_session *session, struct kw_arg text) {
    uint64_t id, ttl_ms;
    if (!kw_arg_uint(kw_arg_cut(&text, ' '), UINT64_MAX, &id)) return;
    if (!kw_arg_uint(kw_arg_cut(&text, ' '), UINT64_MAX, &ttl_ms)) return;
    char *user = text.len ? kw_strndup(text.data, text.len) : NULL;
    kw_lock_relay_restore_session(session, &(struct kw_lock_session){id, ttl_ms, user});
    kw_free(user);
}

/* Queues the unsent output, and then the messages that arrived after the cut. Returns false if out of memory. */
static bool restore_output(struct kw_session *session, const struct kw_arg *output) {
    struct kw_outq *out = &session->pipeline.out;
    if (output && !kw_outq_copy_try(out, session->worker->pool, output->data, output->len, output->len)) return false;
    if (session->cold) kw_outq_splice(out, &session->cold->pipeline.pushes);
    return true;
}

void kw_client_state_attach(struct kw_session *session, int fd, struct kw_record record) {
    struct kw_record rest = record;
    const struct kw_arg *input = kw_record_find(record, "input");
    if (!kw_session_open(session, fd, false)) return;
    if (!restore_output(session, kw_record_find(record, "output"))) {
        kw_session_close(session);
        return;
    }
    session->last_s = (uint32_t)kw_record_number(record, "active");
    session->moving_endpoint = kw_record_number(record, "moving-endpoint") & 3;
    restore_writes(&session->pipeline, record);
    if (kw_record_find(record, "monitor")) kw_monitor_start(session);
    if (kw_record_find(record, "lost-watch")) {
        struct kw_pipeline_cold *cold = &kw_session_cold(session)->pipeline;
        cold->watch_slot = (int)(kw_record_number(record, "lost-watch") % KW_SLOT_COUNT);
        const struct kw_arg *names = kw_record_find(record, "watched");
        cold->watch_lost = true;
        cold->watch_since_us = kw_record_number(record, "watched-since");
        cold->watched_may_exist = !names || !kw_record_find(record, "watched-missing");
        if (names)
            kw_str_append(&cold->watched, names->data, names->len);
        else
            kw_str_resp_text(&cold->watched, ""); /* a lost watch needs a key */
    }
    for (const struct kw_arg *lease; (lease = kw_record_next(&rest, "lease"));) restore_lease(session, *lease);
    restore_tracking(session, record);
    if (input && !session->pipeline.closing) kw_intake_prepend(session, input->data, input->len);
    kw_session_mark_dirty(session);
}
