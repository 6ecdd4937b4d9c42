/*
 * Sets server->is_restoring, which dispatch/admission.c enforces. Requests that were admitted earlier get a moment to
 * finish. The clients that still wait then, such as blocked ones, are closed, or they would pop the restored elements.
 */
#include "proxy/meta/restore_gate.h"

#include "base/alloc.h"
#include "base/clock.h"
#include "base/log.h"
#include "cluster/nodes/primaries.h"
#include "cluster/redis_reply.h"
#include "cluster/restore.h"
#include "cluster/topology/topology.h"
#include "lua/library/library.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/meta/family_sync.h"
#include "proxy/session/session.h"

enum { DRAIN_POLL_MS = 10, FIRST_READ_MS = 200 };
/* The service lists a silent proxy for longer than LONG_STALL_MS, and a restore waits for it until then. */
enum { LONG_STALL_MS = 5000, RECHECK_MS = 3000 };

struct kw_restore_gate {
    struct kw_server *server;           /* borrowed */
    const struct kw_settings *settings; /* borrowed */
    void (*on_known)(void *ctx);        /* NULL once it has run */
    void *ctx;
    uint64_t version; /* of the record; 0: none */
    unsigned references;
    bool is_closed;

    /* The requests that were admitted before the restore. */
    uv_timer_t drain_timer;
    uint64_t grace_ends_ms;
    unsigned barriers; /* in flight; only the last one counts */
    bool is_drained;

    /* The marker. */
    uv_timer_t read_timer;
    struct kw_topology *topology; /* owned reference; NULL until a shard is known */
    struct kw_primaries *round;   /* owned; NULL between reads */
    bool has_reply, has_marker;
    uint64_t recheck_until_ms; /* when the workers stop waiting for the read that follows a stall; 0: none */
};

static void release(struct kw_restore_gate *gate) {
    KW_ASSERT(gate->references > 0);
    if (--gate->references == 0) kw_free(gate);
}

/* ---- Worker threads */

void kw_restore_gate_update_worker(struct kw_worker *worker, void *ctx KW_UNUSED) {
    for (struct kw_session *session = worker->sessions; session; session = session->next)
        kw_session_user_set(session, session->user);
}

static bool awaits_data(const struct kw_session *session) {
    for (const struct kw_request *req = session->pipeline.queue_head; req; req = req->queue_next) {
        const struct kw_command *cmd = req->plan.cmd;
        bool uses_data = cmd && (!(cmd->flags & KW_CMD_LOADING) || cmd->traits & KW_TRAIT_EXEC);
        if (uses_data && req->state != KW_REQ_DONE) return true;
    }
    return false;
}

static bool is_drained(const struct kw_worker *worker) {
    for (const struct kw_session *session = worker->sessions; session; session = session->next)
        if (awaits_data(session)) return false;
    return true;
}

static void close_waiting_sessions(struct kw_worker *worker, void *ctx KW_UNUSED) {
    for (struct kw_session *session = worker->sessions, *next; session; session = next) {
        next = session->next;
        if (worker->server->is_restoring && awaits_data(session)) kw_session_close(session);
    }
}

/* ---- Closing and opening */

static void drain(uv_timer_t *timer);

static void on_barrier(void *ctx, bool passed) {
    struct kw_restore_gate *gate = ctx;
    KW_ASSERT(gate->barriers > 0);
    if (--gate->barriers == 0 && !gate->is_closed && gate->server->is_restoring) {
        gate->is_drained = passed;
        if (!passed) uv_timer_start(&gate->drain_timer, drain, DRAIN_POLL_MS, 0);
    }
    release(gate);
}

static void drain(uv_timer_t *timer) {
    struct kw_restore_gate *gate = timer->data;
    if (kw_clock_ms() >= gate->grace_ends_ms) kw_server_broadcast(gate->server, close_waiting_sessions, NULL);
    gate->barriers++;
    gate->references++;
    kw_server_barrier(gate->server, is_drained, on_barrier, gate);
}

static void set_restoring(struct kw_restore_gate *gate, bool is_restoring) {
    if (atomic_exchange(&gate->server->is_restoring, is_restoring) != is_restoring) {
        gate->is_drained = false;
        gate->grace_ends_ms = kw_clock_ms() + KW_RESTORE_GRACE_MS;
        kw_server_broadcast(gate->server, kw_restore_gate_update_worker, NULL);
        if (is_restoring) {
            kw_log(KW_LOG_WARNING, "A restore has not finished, so clients get LOADING. Run `keyway-cli status`.");
            drain(&gate->drain_timer);
        } else {
            kw_log(KW_LOG_NOTICE, "The restore has ended. Serving the data again.");
            uv_timer_stop(&gate->drain_timer);
        }
    }
    void (*on_known)(void *ctx) = gate->on_known;
    gate->on_known = NULL;
    if (on_known) on_known(gate->ctx);
}

void kw_restore_gate_set_record(struct kw_restore_gate *gate, uint64_t version) {
    gate->version = version;
    set_restoring(gate, version != 0);
}

bool kw_restore_gate_is_known(const struct kw_restore_gate *gate) {
    return !gate->on_known;
}

bool kw_restore_gate_lacks_record(const struct kw_restore_gate *gate) {
    return gate->server->is_restoring && gate->version == 0;
}

uint64_t kw_restore_gate_closed_version(const struct kw_restore_gate *gate) {
    return gate->is_drained ? gate->version : 0;
}

/* ---- The marker */

static void read_marker(uv_timer_t *timer);

static bool follows_service(const struct kw_restore_gate *gate) {
    return kw_restore_gate_is_known(gate) && kw_family_sync_is_confirmed(gate->server);
}

static void on_listed(void *ctx, const redisReply *reply) {
    struct kw_restore_gate *gate = ctx;
    /* A busy or loading node says nothing. One that forbids functions cannot have been restored. */
    gate->has_reply |= kw_redis_reply_is(reply, REDIS_REPLY_ARRAY) || kw_redis_reply_is_error(reply, "NOPERM") ||
                       kw_redis_reply_is_error(reply, "ERR");
    gate->has_marker |= kw_redis_reply_len(reply) > 0;
}

static void on_read(void *ctx) {
    struct kw_restore_gate *gate = ctx;
    kw_primaries_free(gate->round);
    gate->round = NULL;
    /* Just after a stall, a reply from the service may be older than the restore. */
    bool overrides_service = gate->recheck_until_ms && gate->has_marker;
    if (gate->has_reply && (overrides_service || !follows_service(gate))) set_restoring(gate, gate->has_marker);
    gate->recheck_until_ms = 0;
    uv_timer_start(&gate->read_timer, read_marker, gate->on_known ? FIRST_READ_MS : KW_RESTORE_POLL_MS, 0);
}

static void read_marker(uv_timer_t *timer) {
    struct kw_restore_gate *gate = timer->data;
    KW_ASSERT(gate->topology && !gate->round);
    if (!gate->recheck_until_ms && follows_service(gate)) {
        uv_timer_start(timer, read_marker, KW_RESTORE_POLL_MS, 0);
        return;
    }
    const struct kw_control_link_auth auth = {gate->settings->cluster_username, gate->settings->cluster_password, 0};
    const struct kw_primaries_command command = {on_listed, {"FUNCTION", "LIST", "LIBRARYNAME", KW_RESTORE_LIBRARY}};
    gate->has_reply = gate->has_marker = false;
    gate->round = kw_primaries_new(timer->loop, gate->topology, &auth, 0, on_read, gate);
    kw_primaries_send(gate->round, &command, 1);
}

void kw_restore_gate_on_stall(struct kw_restore_gate *gate, uint64_t stalled_ms) {
    if (!gate || !gate->topology || stalled_ms < LONG_STALL_MS) return;
    kw_primaries_free(gate->round); /* its replies are old */
    gate->round = NULL;
    gate->recheck_until_ms = kw_clock_ms() + RECHECK_MS;
    uv_timer_start(&gate->read_timer, read_marker, 0, 0);
}

bool kw_restore_gate_is_rechecking(const struct kw_restore_gate *gate) {
    return gate && kw_clock_ms() < gate->recheck_until_ms;
}

void kw_restore_gate_set_topology(struct kw_restore_gate *gate, struct kw_topology *topology) {
    if (topology->primary_count == 0) return;
    if (!gate->topology) uv_timer_start(&gate->read_timer, read_marker, 0, 0);
    kw_topology_unref(gate->topology);
    gate->topology = kw_topology_ref(topology);
}

/* ---- Lifecycle */

static void init_timer(struct kw_restore_gate *gate, uv_loop_t *loop, uv_timer_t *timer) {
    uv_timer_init(loop, timer);
    timer->data = gate;
    gate->references++;
}

struct kw_restore_gate *kw_restore_gate_new(uv_loop_t *loop, struct kw_server *server,
                                            const struct kw_settings *settings, void (*on_known)(void *ctx),
                                            void *ctx) {
    KW_ASSERT(on_known);
    struct kw_restore_gate *gate = kw_malloc(sizeof(*gate));
    *gate = (struct kw_restore_gate){.server = server, .settings = settings, .on_known = on_known, .ctx = ctx};
    init_timer(gate, loop, &gate->drain_timer);
    init_timer(gate, loop, &gate->read_timer);
    return gate;
}

static void on_timer_closed(uv_handle_t *timer) {
    release(timer->data);
}

void kw_restore_gate_close(struct kw_restore_gate *gate) {
    gate->is_closed = true;
    kw_primaries_free(gate->round);
    kw_topology_unref(gate->topology);
    uv_close((uv_handle_t *)&gate->drain_timer, on_timer_closed);
    uv_close((uv_handle_t *)&gate->read_timer, on_timer_closed);
}
