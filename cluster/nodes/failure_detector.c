/*
 * The failure detector. Each metadata node runs one, and votes with its results (meta/failover/votes.c). A failover
 * needs a majority of those votes (cluster/failover/plan.c).
 *
 * One timer sends PING and INFO to all nodes. When a reply is late or the link closes, a connect probe finds out why:
 *
 *   - The connection is refused. The process has exited, so the node is GONE at once.
 *   - The host does not respond. The node is UNRESPONSIVE after 'down-after', and may still be serving other clients.
 *   - The kernel responds, but the process does not. The node is UNRESPONSIVE too, but also busy, which delays its
 *     failover until 'busy-timeout'. That is how a slow command or a throttled container looks.
 *
 * health_of() and update_health() make these decisions. The other functions collect the evidence, and the INFO that the
 * failover planner needs.
 */
#include "cluster/nodes/failure_detector.h"

#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/net/dial.h"
#include "base/safety_times.h"
#include "base/table.h"
#include "cluster/nodes/progress_link.h"
#include "cluster/redis_reply.h"

enum {
    TICK_MS = 50,
    PING_MS = 100,
    INFO_MS = 1000,
    SAVE_POINTS_MS = 5000,
    ACCESS_MS = 2000,
    REJECTED_MS = 5000,   /* how long a rejection proves that a node is alive; longer than the reconnect backoff */
    LATE_MS = 150,        /* a reply slower than this triggers a connect probe */
    DIAL_MS = 250,        /* timeout of a connect probe */
    KEEPALIVE_S = 1,      /* the shortest interval that the kernel supports */
    DIAL_PAUSE_MS = 1000, /* between probes of a failed node; a frozen one queues each in its backlog */
    STALL_MS = 3 * TICK_MS,
    CONNECT_BATCH = 64, /* new nodes to connect to per tick */
    AOF_MARKS = 5,      /* one per INFO_MS; with appendfsync everysec, the oldest survives a power failure */
};

/* An append-only file of `size` bytes has every write up to `position`. */
struct aof_mark {
    struct kw_replication_position position;
    long long size;
};

struct monitor {
    struct kw_table_node node; /* keyed by node ID */
    struct kw_probe probe;
    struct kw_failure_detector *owner;
    struct kw_control_link *link;      /* owned; NULL until it starts connecting */
    struct kw_progress_link *progress; /* owned; NULL until the node has been a primary */
    struct kw_dial *dial;              /* connect probe in progress, or NULL */
    int host_fd;                       /* owned; shows whether the host of a silent node responds; or -1 */
    struct kw_dial_history memory;
    uint64_t started_ms, last_reply_ms; /* last_reply_ms is 0 before the first reply */
    uint64_t pending_ms;                /* send time of the pending PING or INFO; 0 if none */
    uint64_t pinged_ms, info_sent_ms, saves_queried_ms;
    uint64_t dialed_ms;
    uint64_t progress_ms; /* when the node last finished a slow command; 0 if never */
    uint64_t restarted_ms;
    uint64_t access_checked_ms;
    struct aof_mark marks[AOF_MARKS]; /* newest first; cleared when a restarted primary has been compared with them */
    uint64_t marked_ms;               /* when they were last shifted */
    bool checking_access;
    bool rejected;   /* the node rejected the last connection attempt, so it is alive */
    bool refused;    /* the last connect probe was refused, and the node has not replied since */
    bool identified; /* the node's ID has been checked on the current connection */
    bool displaced;  /* a node with another ID has responded at the address */
    bool wanted;     /* it is among the latest targets */
};

/* An INFO request in flight. */
struct info_request {
    struct monitor *monitor;
    uint64_t sent_ms;
    bool wanted; /* kw_failure_detector_query() has sent it, so its reply is always reported */
};

struct kw_failure_detector {
    uv_loop_t *loop;
    struct kw_failure_detector_options options;
    uv_timer_t timer;
    struct kw_table monitors;
    uint64_t ticked_ms;
    unsigned unconnected; /* monitors without a link */
    void (*closed)(void *ctx);
    void *closed_ctx;
};

static struct monitor *next_monitor(const struct kw_failure_detector *prober, const struct monitor *monitor) {
    struct kw_table_node *node = kw_table_next(&prober->monitors, monitor ? &monitor->node : NULL);
    return node ? KW_CONTAINER_OF(node, struct monitor, node) : NULL;
}

static void notify(const struct monitor *monitor) {
    const struct kw_failure_detector_options *options = &monitor->owner->options;
    options->on_update(options->ctx, &monitor->probe);
}

/* ---- health */

static uint64_t silent_ms(const struct monitor *monitor, uint64_t now) {
    return now - (monitor->last_reply_ms ? monitor->last_reply_ms : monitor->started_ms);
}

static enum kw_health health_of(const struct monitor *monitor, uint64_t now) {
    if (monitor->refused || monitor->displaced) return KW_HEALTH_GONE;

    /* A primary can restart between two probes. If it stayed UP, its replicas would copy it and lose writes. */
    bool has_just_restarted = monitor->restarted_ms && now - monitor->restarted_ms < KW_FAILOVER_RESTARTED_MS;
    if (has_just_restarted) return KW_HEALTH_GONE;

    /* A wrong password or certificate must not make a running node look failed between the attempts to connect. */
    bool has_just_rejected = monitor->rejected && now - monitor->last_reply_ms < REJECTED_MS;
    if (has_just_rejected) return KW_HEALTH_UP;

    uint64_t down_after_ms = (uint64_t)*monitor->owner->options.down_after_ms;
    if (silent_ms(monitor, now) >= down_after_ms) return KW_HEALTH_UNRESPONSIVE;
    if (!monitor->last_reply_ms) return KW_HEALTH_UNKNOWN;
    return KW_HEALTH_UP;
}

static void close_host_connection(struct monitor *monitor) {
    if (monitor->host_fd >= 0) close(monitor->host_fd);
    monitor->host_fd = -1;
}

static bool read_tcp_info(int fd, struct tcp_info *tcp) {
    socklen_t len = sizeof(*tcp);
    return getsockopt(fd, IPPROTO_TCP, TCP_INFO, tcp, &len) == 0;
}

/*
 * Returns true if the node's kernel acknowledges the keepalive probes, which go on while this process stalls.
 * Otherwise, closes the connection.
 */
static bool check_host_connection(struct monitor *monitor) {
    if (monitor->host_fd < 0) return false;

    struct tcp_info tcp;
    bool has_state = read_tcp_info(monitor->host_fd, &tcp);
    if (!has_state || tcp.tcpi_state != TCP_ESTABLISHED) {
        monitor->dialed_ms = 0; /* the process may have exited, so probe again at once */
        close_host_connection(monitor);
        return false;
    }

    bool responds = tcp.tcpi_last_ack_recv < KEEPALIVE_S * 1000 + *monitor->owner->options.down_after_ms;
    if (!responds) close_host_connection(monitor);
    return responds;
}

/* A busy node's backlog may fill up before a connect probe gets in, so the link's own socket is kept open instead. */
static void keep_link_socket(struct monitor *monitor) {
    if (monitor->host_fd >= 0) return;
    int fd = kw_control_link_fd(monitor->link);
    if (fd < 0) return;

    struct tcp_info tcp;
    if (!read_tcp_info(fd, &tcp)) return;
    if (tcp.tcpi_unacked > 0) return; /* the host has not acknowledged the last request */

    kw_dial_set_keepalive(fd, KEEPALIVE_S);
    monitor->host_fd = fcntl(fd, F_DUPFD_CLOEXEC, 0);
}

/* The timeout starts over whenever a slow command has ended. */
static bool is_within_busy_timeout(const struct monitor *monitor, uint64_t now) {
    uint64_t blocked_ms = silent_ms(monitor, now);
    if (monitor->progress_ms) blocked_ms = MIN(blocked_ms, now - monitor->progress_ms);
    return blocked_ms < (uint64_t)*monitor->owner->options.busy_timeout_ms;
}

static void update_health(struct monitor *monitor) {
    uint64_t now = kw_clock_ms();
    enum kw_health health = health_of(monitor, now);
    bool busy = false;
    if (health == KW_HEALTH_UNRESPONSIVE && is_within_busy_timeout(monitor, now)) busy = check_host_connection(monitor);

    if (health == monitor->probe.health && busy == monitor->probe.busy) return;
    monitor->probe.health = health;
    monitor->probe.busy = busy;
    notify(monitor);
}

static void record_reply(struct monitor *monitor) {
    monitor->last_reply_ms = kw_clock_ms();
    monitor->pending_ms = 0;
    monitor->refused = false;
    monitor->probe.never_replied = false;
    close_host_connection(monitor);
}

/* ---- connect probes */

/* Prefers an earlier connection. The node's backlog may be full by now, so that only this side has the new one. */
static void keep_probe_socket(struct monitor *monitor, int fd) {
    bool has_connection = check_host_connection(monitor);
    if (has_connection) {
        close(fd);
        return;
    }
    KW_ASSERT(monitor->host_fd < 0);
    monitor->host_fd = fd;
}

static void on_dialed(void *ctx, int fd, int err) {
    struct monitor *monitor = ctx;
    KW_ASSERT(monitor->dial);
    monitor->dial = NULL;
    if (fd >= 0) keep_probe_socket(monitor, fd);

    monitor->refused = err == UV_ECONNREFUSED;
    if (monitor->refused) monitor->probe.info_ms = 0;
    update_health(monitor);
}

static void dial_node(struct monitor *monitor) {
    if (monitor->dial) return;
    struct kw_dial_options options = {.host = monitor->probe.host,
                                      .port = monitor->probe.port,
                                      .keepalive_s = KEEPALIVE_S,
                                      .address_timeout_ms = DIAL_MS,
                                      .history = &monitor->memory};
    monitor->dialed_ms = kw_clock_ms();
    monitor->dial = kw_dial_start(monitor->owner->loop, &options, on_dialed, monitor);
}

/* ---- queries */

static void on_pong(void *ctx, const redisReply *reply) {
    struct monitor *monitor = ctx;
    if (!reply) return;
    record_reply(monitor);
    update_health(monitor);
}

/* Detects a restart, which loses the data that the old process had not saved. A node with a lease reports it itself. */
static void detect_restart(struct monitor *monitor, const struct kw_node_info *info) {
    const char *before = monitor->probe.info.run_id;
    if (before[0] && strcmp(before, info->run_id) != 0) monitor->restarted_ms = kw_clock_ms();
    if (kw_node_info_is_replica(info) || info->lease != KW_LEASE_OFF) monitor->restarted_ms = 0;
}

static void add_aof_mark(struct monitor *monitor, const struct kw_node_info *info, uint64_t sent_ms) {
    struct aof_mark *marks = monitor->marks;
    if (sent_ms - monitor->marked_ms >= INFO_MS) {
        memmove(marks + 1, marks, (AOF_MARKS - 1) * sizeof(*marks));
        monitor->marked_ms = sent_ms;
    }
    marks[0] =
        (struct aof_mark){.position.offset = info->offset, .size = info->aof_bytes.total + info->aof_bytes.buffered};
    memcpy(marks[0].position.replid, info->replid, sizeof(info->replid));
}

/* Returns the newest mark that a file of this size has reached, or NULL. */
static const struct aof_mark *find_aof_mark(const struct monitor *monitor, long long size) {
    for (int i = 0; i < AOF_MARKS; i++) {
        const struct aof_mark *mark = &monitor->marks[i];
        if (mark->size && mark->size <= size) return mark;
    }
    return NULL;
}

static void clear_aof_marks(struct monitor *monitor) {
    memset(monitor->marks, 0, sizeof(monitor->marks));
}

/*
 * An append-only file stores no offset, so this relates its size to the offsets that the primary reports. After a
 * restart, the size then shows that a stale replica has nothing that the primary lacks (cluster/failover/lead.c).
 */
static void track_aof(struct monitor *monitor, const struct kw_node_info *info, uint64_t sent_ms) {
    bool is_restarted_primary = info->lease == KW_LEASE_WAITING;
    bool is_new_process = strcmp(monitor->probe.info.run_id, info->run_id) != 0;
    if (!is_restarted_primary || is_new_process) monitor->probe.recovered = (struct kw_replication_position){0};
    if (info->loading) return;

    if (is_restarted_primary) {
        const struct aof_mark *mark = find_aof_mark(monitor, info->aof_bytes.total);
        if (mark) monitor->probe.recovered = mark->position;
        clear_aof_marks(monitor); /* the file can grow from now on, for example when keys expire */
    } else if (!info->aof_enabled || kw_node_info_is_replica(info)) {
        clear_aof_marks(monitor);
    } else if (!info->aof_rewriting) {
        add_aof_mark(monitor, info, sent_ms);
    }
}

static void track_replication_link(struct kw_probe *probe, const struct kw_node_info *info, uint64_t sent_ms) {
    bool unlinked = kw_node_info_is_replica(info) && strcmp(info->link, "up") != 0;
    if (!unlinked) {
        probe->unlinked_ms = 0;
    } else if (!probe->unlinked_ms) {
        probe->unlinked_ms = sent_ms;
    }
}

/*
 * The node has read its clock between the request and the reply, which bounds the difference between the clocks. An
 * estimate within those bounds stays, so that a slow exchange does not spoil it. Otherwise, the lower bound replaces
 * it, because a command's deadline may come early, but not late.
 */
static void track_clock(struct kw_probe *probe, const struct kw_node_info *info, uint64_t sent_ms) {
    long long lowest_us = info->time_us - (long long)kw_clock_us();
    long long highest_us = info->time_us - (long long)sent_ms * 1000;
    if (probe->clock_ahead_us < lowest_us || probe->clock_ahead_us > highest_us) probe->clock_ahead_us = lowest_us;
}

static void store_info(struct monitor *monitor, const struct kw_node_info *info, uint64_t sent_ms) {
    struct kw_probe *probe = &monitor->probe;
    detect_restart(monitor, info);
    track_aof(monitor, info, sent_ms);
    if (!monitor->progress && !kw_node_info_is_replica(info)) {
        const struct kw_failure_detector *prober = monitor->owner;
        monitor->progress = kw_progress_link_new(prober->loop, probe->host, probe->port, prober->options.auth);
    }
    track_replication_link(probe, info, sent_ms);
    track_clock(probe, info, sent_ms);
    kw_headroom_sample_cpu(&probe->cpu, info);

    probe->info = *info;
    probe->info_ms = sent_ms;
}

static void check_id(struct monitor *monitor, const char *id) {
    monitor->identified = true;
    monitor->displaced = id && strncmp(id, monitor->probe.id, KW_RUN_ID_LEN) != 0;
    if (monitor->displaced) monitor->probe.info_ms = 0;
}

/* A loading node rejects CLUSTER MYID, but would accept another node's lease grant. So INFO reports the ID too. */
static void check_id_in_info(struct monitor *monitor, const redisReply *reply) {
    if (monitor->identified) return;
    const char *id = kw_redis_reply_info_find(kw_redis_reply_string(reply), "keyway_node_id");
    if (id) check_id(monitor, id);
}

static bool parse_info(struct kw_node_info *info, const struct monitor *monitor, const redisReply *reply) {
    if (monitor->displaced) return false; /* it describes another node */
    if (reply->type != REDIS_REPLY_STRING) return false;
    return kw_node_info_parse(info, reply->str, reply->len);
}

static void handle_info(const struct info_request *request, const redisReply *reply) {
    struct monitor *monitor = request->monitor;
    record_reply(monitor);
    check_id_in_info(monitor, reply);

    struct kw_node_info info;
    if (!parse_info(&info, monitor, reply)) {
        update_health(monitor); /* even an error shows that the process runs */
        return;
    }

    bool has_lease_changed = info.lease != monitor->probe.info.lease;
    store_info(monitor, &info, request->sent_ms);
    update_health(monitor);
    if (request->wanted || has_lease_changed) notify(monitor);
}

static void on_info(void *ctx, const redisReply *reply) {
    struct info_request *request = ctx;
    if (request->wanted) request->monitor->probe.queried_ms = 0;
    if (reply) handle_info(request, reply);
    kw_free(request);
}

/* A loading or busy node is queried again. One that denies the command is assumed to have the expected ID. */
static void on_id(void *ctx, const redisReply *reply) {
    if (!reply) return;
    if (kw_redis_reply_error_has(reply, KW_NODE_ERROR_STALLED)) return;
    check_id(ctx, reply->type == REDIS_REPLY_STRING ? reply->str : NULL);
}

static void send_info(struct monitor *monitor, bool wanted) {
    const char *argv[] = {KW_NODE_INFO_COMMAND};
    const char *id_argv[] = {"CLUSTER", "MYID"};
    if (!monitor->identified) (void)kw_control_link_command(monitor->link, on_id, monitor, 2, id_argv, NULL);

    struct info_request *info_request = kw_calloc(1, sizeof(*info_request));
    *info_request = (struct info_request){monitor, kw_clock_ms(), wanted};
    int err = kw_control_link_command(monitor->link, on_info, info_request, KW_ARRAY_LEN(argv), argv, NULL);
    if (err) {
        kw_free(info_request);
        return;
    }

    monitor->info_sent_ms = info_request->sent_ms;
    if (wanted) monitor->probe.queried_ms = info_request->sent_ms;
    if (!monitor->pending_ms) monitor->pending_ms = info_request->sent_ms;
}

/* INFO does not report whether save points are configured. */
static void on_save_points(void *ctx, const redisReply *reply) {
    struct monitor *monitor = ctx;
    if (!reply) return;
    if (reply->type != REDIS_REPLY_ARRAY || reply->elements != 2) return;

    const redisReply *value = reply->element[1];
    if (value->type != REDIS_REPLY_STRING) return;
    monitor->probe.save_points = value->len ? 1 : -1;
}

static void query_save_points(struct monitor *monitor, uint64_t now) {
    const char *argv[] = {"CONFIG", "GET", "save"};
    monitor->saves_queried_ms = now;
    (void)kw_control_link_command(monitor->link, on_save_points, monitor, 3, argv, NULL);
}

static void send_ping(struct monitor *monitor) {
    const char *argv[] = {"PING"};
    int err = kw_control_link_command(monitor->link, on_pong, monitor, 1, argv, NULL);
    if (err) return;

    monitor->pinged_ms = kw_clock_ms();
    monitor->pending_ms = monitor->pinged_ms;
}

static bool is_same_access(const struct kw_node_access *one, const struct kw_node_access *other) {
    return one->denied == other->denied && strcmp(one->login_error, other->login_error) == 0;
}

static void on_access_checked(void *ctx, const struct kw_node_access *access) {
    struct monitor *monitor = ctx;
    struct kw_probe *probe = &monitor->probe;
    KW_ASSERT(monitor->checking_access);
    monitor->checking_access = false;
    if (!access) return;

    bool changed = probe->access_pending || !is_same_access(access, &probe->access);
    probe->access = *access;
    probe->access_pending = false;
    if (kw_node_access_denies(access, KW_CAN_MONITOR)) probe->info_ms = 0;
    if (changed) notify(monitor);
}

static void check_access(struct monitor *monitor, uint64_t now) {
    if (monitor->checking_access) return;
    monitor->access_checked_ms = now;
    monitor->checking_access =
        kw_node_access_check(monitor->link, monitor->owner->options.auth, on_access_checked, monitor) == 0;
}

static void on_up(void *ctx) {
    struct monitor *monitor = ctx;
    monitor->rejected = monitor->identified = false;
    monitor->probe.access.login_error[0] = '\0';
    monitor->probe.access_pending = true;
    record_reply(monitor);
    check_access(monitor, kw_clock_ms());
    send_info(monitor, false);
    update_health(monitor);
}

/* A lost connection is the first sign of a crash. A refused connect probe confirms it. */
static void on_down(void *ctx, int err, const char *why, bool was_up KW_UNUSED) {
    struct monitor *monitor = ctx;
    struct kw_probe *probe = &monitor->probe;
    enum kw_control_link_failure failure = kw_control_link_failure(monitor->link);
    if (failure == KW_LINK_REJECTED) {
        record_reply(monitor);
        monitor->rejected = true;
        probe->info_ms = 0;
        snprintf(probe->access.login_error, sizeof(probe->access.login_error), "%s", why);
    } else if (failure == KW_LINK_LOST || err == KW_ETIMEOUT) {
        /* Any other failure is a connection reset, which may have discarded the node's error reply. */
        monitor->rejected = false;
    }
    probe->never_replied = failure == KW_LINK_NO_REPLY && !monitor->last_reply_ms;
    monitor->pending_ms = 0;
    dial_node(monitor);
}

/* ---- initial connection */

static void connect_node(struct monitor *monitor) {
    KW_ASSERT(!monitor->link);
    struct kw_failure_detector *prober = monitor->owner;
    struct kw_control_link_options options = {
        .host = monitor->probe.host,
        .port = monitor->probe.port,
        .auth = prober->options.auth,
        .command_timeout_ms = 2 * (unsigned)*prober->options.down_after_ms,
        .redial_ms = PING_MS, /* a shard may have no failover until the leader sees its replica again */
        .on_up = on_up,
        .on_down = on_down,
        .ctx = monitor,
    };
    monitor->started_ms = kw_clock_ms();
    monitor->link = kw_control_link_new(prober->loop, &options);
    kw_control_link_set_gate(monitor->link, prober->options.gate);
}

static void connect_batch(struct kw_failure_detector *prober) {
    unsigned left = MIN(prober->unconnected, CONNECT_BATCH);
    prober->unconnected -= left;
    for (struct monitor *monitor = next_monitor(prober, NULL); monitor && left > 0;
         monitor = next_monitor(prober, monitor)) {
        if (monitor->link) continue;
        connect_node(monitor);
        left--;
    }
    KW_ASSERT(left == 0);
}

/* ---- the timer */

static void send_heartbeat(struct monitor *monitor, uint64_t now) {
    if (monitor->pending_ms) return;
    if (now - monitor->info_sent_ms >= INFO_MS) {
        send_info(monitor, false);
        monitor->pinged_ms = monitor->info_sent_ms; /* its reply proves as much as that of a PING */
    } else if (now - monitor->pinged_ms >= PING_MS) {
        send_ping(monitor);
    }
}

static void send_due_queries(struct monitor *monitor, uint64_t now) {
    send_heartbeat(monitor, now);
    if (now - monitor->saves_queried_ms >= SAVE_POINTS_MS) query_save_points(monitor, now);

    uint64_t access_ms = monitor->probe.access_pending ? INFO_MS : ACCESS_MS;
    if (now - monitor->access_checked_ms >= access_ms) check_access(monitor, now);
}

/* Backs off, because an overloaded node has to accept every probe, and logs each one if it uses TLS. */
static uint64_t dial_pause_ms(const struct monitor *monitor, uint64_t now) {
    bool has_failed = monitor->probe.health == KW_HEALTH_UNRESPONSIVE || monitor->probe.health == KW_HEALTH_GONE;
    if (has_failed || monitor->rejected) return DIAL_PAUSE_MS;
    return MIN(silent_ms(monitor, now) / 3, DIAL_PAUSE_MS);
}

static void tick_monitor(struct monitor *monitor, uint64_t now) {
    bool is_connected = kw_control_link_is_up(monitor->link);
    if (is_connected) send_due_queries(monitor, now);
    if (monitor->progress && kw_progress_link_poll(monitor->progress, silent_ms(monitor, now)))
        monitor->progress_ms = now;

    /* A request of this tick can be newer than `now`, so a subtraction would wrap around. */
    bool is_late = monitor->pending_ms && now >= monitor->pending_ms + LATE_MS;
    if (!is_connected || is_late) {
        keep_link_socket(monitor);
        if (now - monitor->dialed_ms >= dial_pause_ms(monitor, now)) dial_node(monitor);
    }
    update_health(monitor);
}

/*
 * Does not count a stall of this process against the node. After one, the timer runs before the replies are read, so
 * every node would seem to have been silent, and this process would vote to replace healthy primaries.
 */
static void discount_stall(struct monitor *monitor, uint64_t stall_ms, uint64_t now) {
    if (monitor->last_reply_ms) monitor->last_reply_ms = MIN(monitor->last_reply_ms + stall_ms, now);
    if (monitor->pending_ms) monitor->pending_ms = MIN(monitor->pending_ms + stall_ms, now);
    if (monitor->progress_ms) monitor->progress_ms = MIN(monitor->progress_ms + stall_ms, now);
    monitor->started_ms = MIN(monitor->started_ms + stall_ms, now);
}

static void on_timer(uv_timer_t *timer) {
    struct kw_failure_detector *prober = timer->data;
    uint64_t now = kw_clock_ms();
    uint64_t elapsed_ms = now - prober->ticked_ms;

    connect_batch(prober);
    for (struct monitor *monitor = next_monitor(prober, NULL); monitor; monitor = next_monitor(prober, monitor)) {
        if (elapsed_ms >= STALL_MS) discount_stall(monitor, elapsed_ms, now);
        if (monitor->link) tick_monitor(monitor, now);
    }
    prober->ticked_ms = now;
}

/* ---- monitored nodes */

static struct monitor *find_monitor(const struct kw_failure_detector *prober, const char *id) {
    struct kw_table_node *node = kw_table_find(&prober->monitors, id, strlen(id));
    return node ? KW_CONTAINER_OF(node, struct monitor, node) : NULL;
}

static void add_monitor(struct kw_failure_detector *prober, const struct kw_probe_target *target) {
    struct monitor *monitor = kw_malloc(sizeof(*monitor));
    *monitor = (struct monitor){.probe.port = target->port, .owner = prober, .host_fd = -1, .wanted = true};
    memcpy(monitor->probe.id, target->id, strnlen(target->id, KW_TOPO_ID_LEN));
    memcpy(monitor->probe.host, target->host, strnlen(target->host, KW_TOPO_HOST_MAX));
    kw_table_add(&prober->monitors, &monitor->node, monitor->probe.id, strlen(monitor->probe.id));
    prober->unconnected++;
}

static void remove_monitor(struct monitor *monitor) {
    kw_table_remove(&monitor->owner->monitors, &monitor->node);
    if (monitor->dial) kw_dial_cancel(monitor->dial);
    close_host_connection(monitor);
    kw_progress_link_free(monitor->progress);
    if (monitor->link) {
        kw_control_link_close(monitor->link, kw_free, monitor);
    } else {
        KW_ASSERT(monitor->owner->unconnected > 0);
        monitor->owner->unconnected--;
        kw_free(monitor);
    }
}

static bool has_address_of(const struct kw_probe *probe, const struct kw_probe_target *target) {
    return probe->port == target->port && strcmp(probe->host, target->host) == 0;
}

static void want_target(struct kw_failure_detector *prober, const struct kw_probe_target *target) {
    struct monitor *known = find_monitor(prober, target->id);
    if (known && has_address_of(&known->probe, target)) {
        known->wanted = true;
        return;
    }
    if (!target->port || !target->host[0]) return;

    if (known) remove_monitor(known); /* its address changed */
    add_monitor(prober, target);
}

void kw_failure_detector_set_targets(struct kw_failure_detector *prober, const struct kw_probe_target *targets,
                                     unsigned count) {
    for (struct monitor *monitor = next_monitor(prober, NULL); monitor; monitor = next_monitor(prober, monitor)) {
        monitor->wanted = false;
    }
    for (unsigned i = 0; i < count; i++) want_target(prober, &targets[i]);

    struct monitor *next;
    for (struct monitor *monitor = next_monitor(prober, NULL); monitor; monitor = next) {
        next = next_monitor(prober, monitor);
        if (!monitor->wanted) remove_monitor(monitor);
    }
    connect_batch(prober);
}

/* ---- public */

const struct kw_probe *kw_failure_detector_find(const struct kw_failure_detector *prober, const char *id) {
    const struct monitor *monitor = find_monitor(prober, id);
    return monitor ? &monitor->probe : NULL;
}

void kw_failure_detector_query(struct kw_failure_detector *prober, const char *id) {
    struct monitor *monitor = find_monitor(prober, id);
    if (monitor && monitor->link) send_info(monitor, true);
}

int kw_failure_detector_command(struct kw_failure_detector *prober, const char *id, kw_control_link_reply_fn *fn,
                                void *ctx, int argc, const char **argv, const size_t *argv_len) {
    struct monitor *monitor = find_monitor(prober, id);
    if (!monitor || !monitor->link) return KW_EUNREACHABLE;
    if (monitor->displaced) return KW_EUNREACHABLE; /* the command would change another node */
    return kw_control_link_command(monitor->link, fn, ctx, argc, argv, argv_len);
}

struct kw_failure_detector *kw_failure_detector_new(uv_loop_t *loop,
                                                    const struct kw_failure_detector_options *options) {
    KW_ASSERT(options->on_update && options->down_after_ms && options->busy_timeout_ms);
    struct kw_failure_detector *prober = kw_malloc(sizeof(*prober));
    *prober = (struct kw_failure_detector){.loop = loop, .options = *options, .ticked_ms = kw_clock_ms()};
    uv_timer_init(loop, &prober->timer);
    prober->timer.data = prober;
    uv_timer_start(&prober->timer, on_timer, TICK_MS, TICK_MS);
    return prober;
}

static void on_timer_closed(uv_handle_t *handle) {
    struct kw_failure_detector *prober = handle->data;
    KW_ASSERT(prober->monitors.count == 0 && prober->unconnected == 0);
    kw_table_deinit(&prober->monitors);
    if (prober->closed) prober->closed(prober->closed_ctx);
    kw_free(prober);
}

void kw_failure_detector_close(struct kw_failure_detector *prober, void (*closed)(void *ctx), void *ctx) {
    prober->closed = closed;
    prober->closed_ctx = ctx;
    kw_failure_detector_set_targets(prober, NULL, 0);
    uv_close((uv_handle_t *)&prober->timer, on_timer_closed);
}
