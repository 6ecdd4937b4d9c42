/*
 * The life of a Raft node: startup, the work of each loop iteration, and shutdown. Startup opens the data directory,
 * the state, the transport, libraft's I/O backend, the guard, libraft and the loop handles, in that order. Shutdown
 * closes libraft, which closes the transport, and frees the rest once all handles are closed.
 *
 * Startup fails if the directory is rejected, libraft cannot open it, or the node cannot listen. Once libraft is
 * initialized, the cleanup must run the loop until libraft has closed.
 */
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "base/safety_times.h"
#include "raft/aio.h"
#include "raft/node_internal.h"

enum {
    ELECTION_MS = 300,
    DISK_TIMEOUT_MS = 5000,
    DISK_RETRY_MS = 24 * 3600 * 1000, /* in effect never: libraft's retry dereferences NULL */
    CONNECT_RETRY_MS = 150,
    INSTALL_TIMEOUT_MS = 5000,
    CATCH_UP_MS = 30000, /* per round; the first may include a snapshot */
    SEGMENT_BYTES = 8 * 1024 * 1024,
    SNAPSHOT_ENTRIES = 8192,
    SNAPSHOT_BYTES_PER_S = 1024 * 1024, /* a slower write has failed */
    QUEUE_MAX = 16384,
    QUEUE_BYTES_MAX = 64 * 1024 * 1024,
};

void kw_raft_node_fail(struct kw_raft_node *node, unsigned delay_ms, const char *fmt, ...) {
    if (node->failed) return;
    va_list args;
    va_start(args, fmt);
    vsnprintf(node->fatal.text, sizeof(node->fatal.text), fmt, args);
    va_end(args);
    node->failed = true;
    node->fatal.due = true;
    node->fatal.code = KW_EIO;
    node->fatal.at_ms = kw_clock_ms() + delay_ms;
    kw_log(KW_LOG_WARNING, "raft: Node %llu is stopping. %s", (unsigned long long)node->options.id, node->fatal.text);
    if (node->handles_up) kw_raft_node_wake(node);
}

/* Exits immediately. libraft would continue, and nothing may be acknowledged after a failed write. */
static void on_disk_error(void *ctx, const char *operation, int code) {
    struct kw_raft_node *node = ctx;
    kw_log(KW_LOG_WARNING, "raft: Disk error while %s in %s: %s. Exiting. Fix the disk, then restart this node.",
           operation, node->options.dir, raft_strerror(code));
    _exit(KW_RAFT_NODE_EXIT_DISK);
}

/* Tracks append latency as a moving average. Appends overlap, so each is measured from the most recent start. */
static void on_append(void *ctx, bool started) {
    struct kw_raft_node *node = ctx;
    KW_ASSERT(started || node->appends.open > 0);
    uint64_t now = kw_clock_us();
    kw_disk_append(node->disk, started);
    if (!started || node->appends.open == 0) node->appends.since_us = now;
    node->appends.open = started ? node->appends.open + 1 : node->appends.open - 1;
    if (started)
        node->appends.start_us = now;
    else
        node->appends.average_us += ((int64_t)(now - node->appends.start_us) - node->appends.average_us) / 8;
}

static void on_snapshot_write(void *ctx, bool started, size_t bytes) {
    struct kw_raft_node *node = ctx;
    node->snapshot_left_s = started ? 2 + node->options.disk_timeout_ms / 500 + bytes / SNAPSHOT_BYTES_PER_S : 0;
}

/*
 * Exits if a snapshot write is overdue. Call it once per second, so that a pause of the process does not count. libraft
 * would retry the write, but cannot (DISK_RETRY_MS). The node would then never compact its log again, or never finish
 * installing the leader's snapshot, and neither vote nor acknowledge entries.
 */
static void snapshot_check(struct kw_raft_node *node) {
    if (node->snapshot_left_s && --node->snapshot_left_s == 0) on_disk_error(node, "writing a snapshot", RAFT_IOERR);
}

/*
 * A leader with a stalled disk could send heartbeats forever without committing. Suppressing them triggers an election,
 * and the leader steps down when it loses contact with a quorum. The process exits only after disk_timeout_ms, because
 * shared storage can stall for all nodes at once.
 */
static bool is_disk_stalled(void *ctx) {
    const struct kw_raft_node *node = ctx;
    if (node->appends.open == 0) return false;
    return kw_clock_us() - node->appends.since_us > (uint64_t)node->options.election_ms * 1000;
}

static void on_peer(void *ctx, uint64_t id, bool up) {
    kw_raft_node_keepalive_peer(ctx, id);
    kw_raft_node_requests_retry_rounds(ctx);
    if (up) {
        kw_raft_node_level_peer(ctx, id);
        return;
    }
    kw_raft_node_campaign_on_peer(ctx, id);
    kw_raft_node_members_on_peer_gone(ctx, id);
}

static uint64_t current_term(void *ctx) {
    const struct kw_raft_node *node = ctx;
    return node->failed ? 0 : node->raft.current_term;
}

static enum kw_handshake_reason check_incarnation(void *ctx, uint64_t id, uint64_t incarnation, bool proved) {
    struct kw_raft_node *node = ctx;
    int code =
        proved ? kw_disk_peer_record(node->disk, id, incarnation) : kw_disk_peer_check(node->disk, id, incarnation);
    if (code == 0 || code == KW_EUNKNOWN) return KW_REASON_NONE;
    return code == KW_EINVALID ? KW_REASON_INCARNATION : KW_REASON_RECORD;
}

/* One peer's report is enough: it recorded a different incarnation, so this node has lost its votes. */
static void on_stale_incarnation(void *ctx, uint64_t by) {
    struct kw_raft_node *node = ctx;
    if (node->failed || node->closing) return;
    unsigned long long id = (unsigned long long)node->options.id;
    kw_raft_node_fail(
        node, 0,
        "Node %llu previously used a different data directory, according to node %llu. Start with an empty "
        "data directory, a new 'id' and 'join yes'. Then run `keyway-cli meta remove %llu` and `keyway-cli "
        "meta add NEW HOST:PORT`. Data directory: %s",
        id, (unsigned long long)by, id, node->options.dir);
    node->fatal.code = KW_EINVALID;
}

/*
 * ---- free disk space
 * The node checks it once per second. When it is low, the node deletes the reserve so that pending writes fit, and
 * transfers leadership. If that space runs out too, the node exits before a write fails. The reserve is recreated once
 * there is enough space.
 */

#define MIB ((uint64_t)1024 * 1024)

enum {
    LOW_MIB = 32,        /* a few 8 MiB segments */
    FATAL_MIB = 16,      /* applies after the reserve is released */
    RECOVERED_MIB = 128, /* the reserve plus a margin */
};

void kw_raft_node_space_check(struct kw_raft_node *node) {
    static struct kw_log_limit limit;
    uint64_t free_bytes = kw_disk_free_bytes(node->disk);
    node->stats.disk_free_bytes = free_bytes;
    if (node->failed) return;
    if (free_bytes >= RECOVERED_MIB * MIB && node->low_on_space) {
        node->low_on_space = kw_disk_reserve_create(node->disk) != 0;
    } else if (free_bytes < LOW_MIB * MIB && !node->low_on_space) {
        node->low_on_space = true;
        bool released = kw_disk_reserve_drop(node->disk);
        kw_log_limited(&limit, KW_LOG_WARNING,
                       "The disk is nearly full at %s (%llu MiB free).%s This node will exit if the disk fills up. "
                       "Free some space.",
                       node->options.dir, (unsigned long long)(free_bytes / MIB),
                       released ? " Released the reserved space." : "");
        if (kw_raft_node_is_leader(node)) kw_raft_node_members_transfer_leadership(node, 0, NULL, NULL);
    } else if (free_bytes < FATAL_MIB * MIB && node->low_on_space) {
        kw_raft_node_fail(node, 0, "The disk is full at %s (%llu MiB free). Free some space, then restart this node.",
                          node->options.dir, (unsigned long long)(free_bytes / MIB));
    }
}

/*
 * ---- the work of each loop iteration
 * Records from the poll phase are submitted in the check phase, and records from timers in the prepare phase, before
 * the loop blocks. Batching therefore adds no delay. libraft's prepare and check handles were started later, so they
 * run first and their results are available.
 *
 * An idle handle keeps the loop from blocking until a submission is sent. It also forces one more iteration after
 * callbacks in the prepare phase, so that callers can flush their output.
 *
 * The duration of an iteration is the elapsed time minus libuv's idle time.
 */

enum { SECOND_MS = 1000 };

static void on_idle(uv_idle_t *idle) {
    uv_idle_stop(idle);
}

void kw_raft_node_wake(struct kw_raft_node *node) {
    if (!node->closing) uv_idle_start(&node->idle, on_idle);
}

void kw_raft_node_call(struct kw_raft_node *node, kw_raft_node_done *done, void *ctx, int code,
                       const struct kw_meta_record_result *result) {
    node->callback_ran = true;
    if (done) done(ctx, code, result);
}

static void notify_applied(struct kw_raft_node *node) {
    if (!node->applied || node->failed || node->closing) return;
    node->applied = false;
    node->callback_ran = true;
    if (node->options.on_applied) node->options.on_applied(node->options.ctx);
}

static void notify_fatal(struct kw_raft_node *node) {
    if (!node->fatal.due || node->closing || kw_clock_ms() < node->fatal.at_ms) return;
    node->fatal.due = false;
    node->callback_ran = true;
    if (node->options.on_fatal) node->options.on_fatal(node->options.ctx, node->fatal.code, node->fatal.text);
}

static void finish_iteration(struct kw_raft_node *node) {
    if (node->closing) return;
    uv_idle_stop(&node->idle);
    kw_raft_node_role_poll(node);
    notify_applied(node);
    if (!node->closing && !kw_raft_node_is_leader(node)) kw_raft_node_requests_fail(node, KW_ENOTLEADER);
    kw_raft_node_requests_flush(node);
    notify_fatal(node);
}

static void measure_iteration(struct kw_raft_node *node) {
    uint64_t now = kw_clock_us();
    uint64_t cpu = kw_clock_thread_us();
    uint64_t blocked = uv_metrics_idle_time(node->loop) / 1000;
    if (node->iteration_start_us) {
        uint64_t elapsed = now - node->iteration_start_us, idle = blocked - node->iteration_idle_us;
        uint64_t busy = elapsed > idle ? elapsed - idle : 0;
        if (busy > node->stats.longest_iteration_us) node->stats.longest_iteration_us = busy;
        if (cpu - node->iteration_cpu_us > node->stats.longest_iteration_cpu_us) {
            node->stats.longest_iteration_cpu_us = cpu - node->iteration_cpu_us;
        }
    }
    node->iteration_cpu_us = cpu;
    node->iteration_start_us = now;
    node->iteration_idle_us = blocked;
}

static void on_check(uv_check_t *check) {
    struct kw_raft_node *node = check->data;
    kw_raft_node_campaign_poll(node);
    finish_iteration(node);
    node->callback_ran = false; /* a prepare phase follows anyway */
}

static void on_prepare(uv_prepare_t *prepare) {
    struct kw_raft_node *node = prepare->data;
    finish_iteration(node);
    if (node->callback_ran || node->hint.due) kw_raft_node_wake(node);
    node->callback_ran = false;
    measure_iteration(node);
}

static void on_second(uv_timer_t *timer) {
    struct kw_raft_node *node = timer->data;
    kw_raft_node_space_check(node);
    snapshot_check(node);
    kw_raft_node_members_check_change(node);
    kw_raft_node_requests_check_rounds(node);
    kw_raft_node_keepalive_all(node);
}

void kw_raft_node_loop_stats_reset(struct kw_raft_node *node) {
    node->stats.longest_iteration_us = node->stats.longest_iteration_cpu_us = 0;
}

/* ---- startup and shutdown */

static void options_copy(struct kw_raft_node_options *out, const struct kw_raft_node_options *in) {
    *out = *in;
    out->peers = NULL;
    if (!out->heartbeat_ms) out->heartbeat_ms = KW_RAFT_HEARTBEAT_MS;
    if (!out->election_ms) out->election_ms = ELECTION_MS;
    if (!out->disk_timeout_ms) out->disk_timeout_ms = DISK_TIMEOUT_MS;
    if (!out->snapshot_entries) out->snapshot_entries = SNAPSHOT_ENTRIES;
    if (!out->queue_max) out->queue_max = QUEUE_MAX;
    if (!out->queue_bytes_max) out->queue_bytes_max = QUEUE_BYTES_MAX;
}

/* Frees everything that does not need the loop. Accepts a partially initialized node. */
static void node_free(struct kw_raft_node *node) {
    KW_ASSERT(!node->raft_up && !node->handles_up && node->handles == 0);
    if (node->uv_up) raft_uv_close(node->io);
    kw_raft_guard_free(node->guard);
    kw_raft_transport_free(node->transport);
    kw_disk_close(node->disk);
    if (node->image) node->options.machine->free_image(node->image);
    node->options.machine->destroy(node->state);
    kw_free(node);
}

static int transport_open(struct kw_raft_node *node, char *why, size_t why_size) {
    struct kw_raft_transport_options options = {
        .bind = node->options.bind,
        .raft_port = node->options.address.raft_port,
        .secret = node->options.secret ? node->options.secret : "",
        .alternate_secret = node->options.alternate_secret,
        .cluster = node->options.cluster,
        .level = node->options.machine->supported_level(),
        .on_peer = on_peer,
        .term = current_term,
        .on_term = kw_raft_node_requests_on_term,
        .incarnation = kw_disk_incarnation(node->disk),
        .check_peer = check_incarnation,
        .on_stale_incarnation = on_stale_incarnation,
        .ctx = node,
    };
    int code = kw_raft_transport_new(&node->transport, node->loop, &options);
    if (code) {
        snprintf(why, why_size,
                 "Cannot create the Raft transport on '%s' port %u. The cluster name must be 1 to %d bytes long, the "
                 "secret must be empty or at least %d bytes long, and the port must be between 1 and 65535.",
                 options.bind, options.raft_port, KW_HANDSHAKE_CLUSTER_MAX, KW_RAFT_SECRET_MIN);
    }
    return code;
}

static int raft_error(struct kw_raft_node *node, const char *what, int code, char *why, size_t why_size) {
    const char *detail = node->raft_up ? raft_errmsg(&node->raft) : node->io->errmsg;
    if (!detail[0]) detail = kw_raft_transport_uv(node->transport)->errmsg;
    if (node->failed) return kw_error_explain(KW_EPROTOCOL, why, why_size, "%s", node->fatal.text);
    return kw_error_explain(KW_EIO, why, why_size, "%s: %s%s%s.", what, raft_strerror(code), detail[0] ? ": " : "",
                            detail);
}

/* Initializes libraft's I/O backend and wraps it with the guard. */
static int io_open(struct kw_raft_node *node, char *why, size_t why_size) {
    struct kw_raft_guard_options options = {
        .raft = &node->raft,
        .rules = KW_GUARD_ALL,
        .on_disk_error = on_disk_error,
        .suppress_appends = is_disk_stalled,
        .is_leader_down = kw_raft_node_campaign_is_leader_down,
        .on_append = on_append,
        .on_snapshot_write = on_snapshot_write,
        .ctx = node,
    };
    node->guard = kw_raft_guard_new(&options);
    node->io = kw_raft_guard_io(node->guard);
    int code = raft_uv_init(node->io, node->loop, node->options.dir, kw_raft_transport_uv(node->transport));
    if (code) return raft_error(node, "Cannot open the data directory", code, why, why_size);
    node->uv_up = true;
    raft_uv_set_segment_size(node->io, SEGMENT_BYTES);
    raft_uv_set_connect_retry_delay(node->io, CONNECT_RETRY_MS);
    raft_uv_set_disk_retry(node->io, DISK_RETRY_MS);
    raft_uv_set_auto_recovery(node->io, false); /* it can discard acknowledged entries */
    kw_raft_guard_wrap(node->guard);
    return 0;
}

static void raft_settings(struct kw_raft_node *node) {
    struct raft *raft = &node->raft;
    raft_set_election_timeout(raft, node->options.election_ms);
    raft_set_heartbeat_timeout(raft, node->options.heartbeat_ms);
    raft_set_install_snapshot_timeout(raft, INSTALL_TIMEOUT_MS);
    raft_set_max_catch_up_round_duration(raft, CATCH_UP_MS);
    /*
     * Delay the first snapshot by an amount that depends on the node ID. This staggers all later snapshots, so that
     * nodes do not write them at the same time, possibly to shared storage.
     */
    unsigned stagger = (unsigned)(node->options.id % 3) * (node->options.snapshot_entries / 3);
    raft_set_snapshot_threshold(raft, node->options.snapshot_entries + stagger);
    raft_set_pre_vote(raft, true); /* needs the guard's rules 12 and 13 */
}

static int raft_open(struct kw_raft_node *node, char *why, size_t why_size) {
    char address[KW_RAFT_ADDRESS_SIZE];
    kw_raft_node_fsm_init(node);
    kw_raft_address_print(&node->options.address, address);
    node->raft.data = node;
    int code = raft_init(&node->raft, node->io, &node->fsm, node->options.id, address);
    if (code) return raft_error(node, "Cannot open the data directory", code, why, why_size);
    node->raft_up = true;
    /* libraft seeds with the time in ms, so nodes that start together would get the same election timeouts. */
    uint64_t seed = (kw_clock_wall_us() + node->options.id) * 0x9e3779b97f4a7c15U;
    raft_seed(&node->raft, (unsigned)(seed >> 32));
    raft_settings(node);
    return 0;
}

/* Writes the initial configuration, sorted by ID, because every initial member must write the same first entry. */
static int bootstrap(struct kw_raft_node *node, const struct kw_raft_node_options *options, char *why,
                     size_t why_size) {
    struct raft_configuration conf;
    char address[KW_RAFT_ADDRESS_SIZE];
    int code = 0;
    raft_configuration_init(&conf);
    for (uint64_t last = 0; code == 0;) {
        const struct kw_raft_peer *next = NULL;
        for (unsigned i = 0; i < options->peer_count; i++) {
            const struct kw_raft_peer *peer = &options->peers[i];
            if (peer->id > last && (!next || peer->id < next->id)) next = peer;
        }
        if (!next) break;
        kw_raft_address_print(&next->address, address);
        code = raft_configuration_add(&conf, next->id, address, RAFT_VOTER);
        last = next->id;
    }
    if (code == 0) code = raft_bootstrap(&node->raft, &conf);
    raft_configuration_close(&conf);
    return code ? raft_error(node, "Cannot write the first log entry", code, why, why_size) : 0;
}

static void handles_open(struct kw_raft_node *node) {
    uv_loop_t *loop = node->loop;
    uv_prepare_init(loop, &node->prepare);
    uv_check_init(loop, &node->check);
    uv_idle_init(loop, &node->idle);
    uv_timer_init(loop, &node->periodic_timer);
    uv_timer_init(loop, &node->keepalive_timer);
    uv_timer_init(loop, &node->hint.timer);
    uv_timer_init(loop, &node->change.timer);
    node->prepare.data = node->check.data = node->idle.data = node;
    node->periodic_timer.data = node->keepalive_timer.data = node->hint.timer.data = node->change.timer.data = node;
    node->handles_up = true;
}

void kw_raft_node_maybe_closed(struct kw_raft_node *node) {
    if (!node->closing || node->handles > 0 || node->raft_up) return;
    void (*closed)(void *ctx) = node->closed;
    void *ctx = node->closed_ctx;
    node_free(node);
    if (closed) closed(ctx);
}

static void on_handle_closed(uv_handle_t *handle) {
    struct kw_raft_node *node = handle->data;
    KW_ASSERT(node->handles > 0);
    node->handles--;
    kw_raft_node_maybe_closed(node);
}

static void on_raft_closed(struct raft *raft) {
    struct kw_raft_node *node = raft->data;
    node->raft_up = false;
    kw_raft_node_maybe_closed(node);
}

static void handles_close(struct kw_raft_node *node) {
    uv_handle_t *const handles[] = {
        (uv_handle_t *)&node->prepare,        (uv_handle_t *)&node->check,           (uv_handle_t *)&node->idle,
        (uv_handle_t *)&node->periodic_timer, (uv_handle_t *)&node->keepalive_timer, (uv_handle_t *)&node->hint.timer,
        (uv_handle_t *)&node->change.timer,
    };
    if (!node->handles_up) return;
    node->handles_up = false;
    node->handles += KW_ARRAY_LEN(handles);
    for (unsigned i = 0; i < KW_ARRAY_LEN(handles); i++) uv_close(handles[i], on_handle_closed);
}

void kw_raft_node_close(struct kw_raft_node *node, void (*closed)(void *ctx), void *ctx) {
    KW_ASSERT(!node->closing);
    node->closing = true;
    node->closed = closed;
    node->closed_ctx = ctx;
    kw_raft_node_requests_fail(node, KW_ECLOSED);
    handles_close(node);
    raft_close(&node->raft, on_raft_closed); /* completes in-flight requests */
}

static void on_aborted(void *ctx) {
    *(bool *)ctx = true;
}

/* Cleans up after a failed start. */
static void abort_start(struct kw_raft_node *node) {
    bool closed = false;
    uv_loop_t *loop = node->loop;
    if (!node->raft_up) {
        node_free(node);
        return;
    }
    kw_raft_node_close(node, on_aborted, &closed);
    while (!closed) uv_run(loop, UV_RUN_ONCE);
}

static int start(struct kw_raft_node *node, char *why, size_t why_size) {
    handles_open(node);
    /* libuv runs the most recently started handle first, so starting these now makes libraft's run before them. */
    uv_prepare_start(&node->prepare, on_prepare);
    uv_check_start(&node->check, on_check);
    uv_timer_start(&node->periodic_timer, on_second, SECOND_MS, SECOND_MS);
    uv_loop_configure(node->loop, UV_METRICS_IDLE_TIME);
    int code = raft_start(&node->raft);
    if (code) return raft_error(node, "Cannot start Raft", code, why, why_size);
    if (kw_disk_watchdog_start(node->disk, node->options.disk_timeout_ms))
        return kw_error_explain(KW_EIO, why, why_size, "Cannot start the disk watchdog thread.");
    kw_raft_node_space_check(node);
    return 0;
}

static int open_all(struct kw_raft_node *node, const struct kw_raft_node_options *options, char *why, size_t why_size) {
    enum kw_disk_found found = KW_DISK_EMPTY;
    int code = kw_disk_open(&node->disk, options->dir, options->id, options->cluster, &found, why, why_size);
    if (code) return code;
    if (kw_disk_reserve_create(node->disk) != 0) {
        kw_log(KW_LOG_WARNING,
               "Cannot reserve %d MiB of disk space in %s. This node will exit if the disk fills up. Free some space.",
               KW_DISK_RESERVE_BYTES / (1024 * 1024), options->dir);
        node->low_on_space = true;
    }
    node->state = options->machine->create();
    code = transport_open(node, why, why_size);
    if (!code) code = io_open(node, why, why_size);
    if (!code) code = raft_open(node, why, why_size);
    if (!code && found == KW_DISK_EMPTY && options->peer_count > 0 && !options->join) {
        code = bootstrap(node, options, why, why_size);
    }
    return code ? code : start(node, why, why_size);
}

int kw_raft_node_new(struct kw_raft_node **out, uv_loop_t *loop, const struct kw_raft_node_options *options, char *why,
                     size_t why_size) {
    KW_ASSERT(options->id != 0 && why_size > 0);
    KW_ASSERT(options->peer_count <= KW_RAFT_PEERS_MAX && (options->peer_count == 0 || options->peers));
    struct kw_raft_node *node = kw_calloc(1, sizeof(*node));
    options_copy(&node->options, options);
    node->loop = loop;
    TAILQ_INIT(&node->queue);
    TAILQ_INIT(&node->sent);
    kw_aio_offload();
    node->seen.state = RAFT_FOLLOWER;
    why[0] = '\0';
    int code = open_all(node, options, why, why_size);
    if (code) {
        abort_start(node);
        return code;
    }
    *out = node;
    return 0;
}

/* ---- accessors, and the statistics for INFO and STATUS */

static_assert((int)KW_RAFT_NODE_GUARD_RULES == (int)KW_GUARD_RULE_COUNT, "each rule is shown");

bool kw_raft_node_applying_local(const struct kw_raft_node *node) {
    return node->applying_local;
}

void *kw_raft_node_state(const struct kw_raft_node *node) {
    return node->state;
}

static void fill_members(struct kw_raft_node *node, struct kw_raft_node_stats *out) {
    const struct raft_configuration *conf = &node->raft.configuration;
    char why[128];
    for (unsigned i = 0; i < conf->n && out->member_count < KW_RAFT_PEERS_MAX; i++) {
        const struct raft_server *server = &conf->servers[i];
        struct kw_raft_node_member *member = &out->members[out->member_count];
        if (kw_raft_address_parse(&member->peer.address, server->address, strlen(server->address), why, sizeof(why))) {
            continue;
        }
        member->peer.id = server->id;
        member->voter = server->role == RAFT_VOTER;
        raft_index match = 0;
        if (node->raft.state == RAFT_LEADER && raft_match_index(&node->raft, server->id, &match) == 0)
            member->match_index = match;
        member->level = kw_raft_node_level_of(node, server->id);
        out->member_count++;
    }
}

void kw_raft_node_stats(struct kw_raft_node *node, struct kw_raft_node_stats *out) {
    *out = node->stats;
    out->id = node->options.id;
    out->role = kw_raft_node_role(node);
    out->queue_records = node->records;
    out->queue_bytes = node->bytes;
    out->rejected_peers = kw_raft_transport_stats(node->transport).rejected;
    if (node->closing) return; /* libraft is shutting down */
    out->leader_id = kw_raft_node_leader(node, &out->leader);
    struct raft *raft = &node->raft;
    out->term = raft_current_term(raft);
    out->commit_index = raft_commit_index(raft);
    out->applied_index = raft_last_applied(raft);
    out->last_index = raft_last_index(raft);
    out->snapshot_index = raft->trail.snapshot.index;
    for (unsigned rule = 0; rule < KW_ARRAY_LEN(out->guard); rule++) {
        out->guard[rule] = kw_raft_guard_count(node->guard, rule);
    }
    fill_members(node, out);
}

unsigned kw_raft_node_voters(const struct kw_raft_node *node) {
    const struct raft_configuration *conf = &node->raft.configuration;
    unsigned count = 0;
    for (unsigned i = 0; i < conf->n; i++) count += conf->servers[i].role == RAFT_VOTER;
    return count;
}

uint64_t kw_raft_node_leader(const struct kw_raft_node *node, struct kw_raft_address *out) {
    const char *address = NULL;
    char why[128];
    raft_id id = 0;
    if (kw_raft_node_role(node) != KW_ROLE_STOPPED) raft_leader((struct raft *)(uintptr_t)&node->raft, &id, &address);
    if (!out || id == 0) return id;
    if (!address || kw_raft_address_parse(out, address, strlen(address), why, sizeof(why)) != 0) {
        *out = (struct kw_raft_address){0};
    }
    return id;
}

bool kw_raft_node_is_leader(const struct kw_raft_node *node) {
    return !node->closing && !node->failed && node->raft.state == RAFT_LEADER;
}

bool kw_raft_node_is_transferring(const struct kw_raft_node *node) {
    return node->raft.state == RAFT_LEADER && node->raft.leader_state.transferee != 0;
}
