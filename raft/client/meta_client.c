/*
 * The connection state machine of a metadata client:
 *
 *   WAITING --timer--> CONNECTING --open--> GREETING (HELLO 3, WATCH) --both OK--> FOLLOWING
 *
 * A connection error, a wrong secret, a heartbeat timeout or an invalid map leads back to WAITING for the next node,
 * with backoff from 50 ms to 1 s. One timer serves all deadlines.
 *
 * After a NOTLEADER reply, usually to a registration, the client switches to the leader once no replies are
 * outstanding. Switches are rate-limited and an unreachable address is avoided for a while, which prevents redirect
 * loops. The client also leaves a node that has no leader or whose heartbeats are overdue.
 *
 * The connection uses RESP3 to tell pushes from replies. Replies are converted for callers that want RESP2.
 */
#include "raft/client/meta_client.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "base/net/backoff.h"
#include "base/resp/reader.h"
#include "cluster/topology/lease.h"
#include "raft/client/meta_calls.h"
#include "raft/client/meta_link.h"

enum {
    BACKOFF_MIN_MS = 50,
    BACKOFF_MAX_MS = 1000,
    CONNECT_TIMEOUT_MS = 1000,
    ALIVE_TIMEOUT_MS = 3000,
    REGISTER_MS = 5000,
    REQUEST_TIMEOUT_MS = 5000,
    RETRY_REGISTER_MS = 1000,     /* after a failed registration */
    NEW_LEADER_REGISTER_MS = 100, /* delay before registering with a new leader */
    RECHECK_MS = 10,              /* grace period to read buffered input, in case this process was paused */
    STABLE_MS = 1000,             /* a shorter connection does not reset the backoff */
    SWITCH_INTERVAL_MS = 1000,    /* more frequent switches back off */
    SWITCH_DRAIN_MS = 1000,       /* wait for outstanding replies before a switch */
    LEADERLESS_MIN_MS = 2000,     /* time before leaving a node that has no leader */
    LEADERLESS_MAX_MS = 16000,    /* upper bound as that time doubles */
    STALLED_MS = 10 * 1000,       /* time past a deadline before disconnecting */
    LEAVE_MS = 300,
    REDIRECTS_MAX = 3, /* per command */
    ARG_OVERHEAD = 16, /* bytes that each argument counts toward the size limit */
};

enum state { WAITING, CONNECTING, GREETING, FOLLOWING, LEAVING, CLOSED };

struct kw_meta_client {
    uv_loop_t *loop;
    struct kw_meta_client_options opts;        /* its strings are not used */
    char *secret;                              /* owned; may be NULL */
    char *id, *address, *proxy_version, *user; /* owned; id is NULL if it does not register */
    unsigned workers, sentinel_port, durable;
    uint64_t client_id_base;
    char *settings; /* owned; report on cluster-wide settings, or NULL */
    struct kw_meta_nodes nodes;
    struct kw_meta_calls calls;
    uv_timer_t timer;
    struct kw_meta_link *link; /* owned; may be NULL */
    enum state state;
    uint64_t due_ms;      /* WAITING: next attempt; CONNECTING, GREETING, LEAVING: deadline */
    uint64_t up_since_ms; /* FOLLOWING */
    uint64_t pushed_ms;   /* FOLLOWING: time of the last push */
    bool idle;            /* idle_deadline_ms() has passed once; the next check is final */
    uint64_t register_due_ms;
    bool register_sent, status_sent, registered;
    bool draining, register_stale; /* a registration was due while one was in flight */
    uint64_t leaderless_due_ms;    /* 0 while the node has a leader */
    struct kw_backoff leaderless;
    int switch_to; /* node index; -1 if no switch is planned */
    uint64_t switch_due_ms, switched_ms;
    struct kw_backoff switch_backoff;
    bool switch_hinted, hinted; /* the planned switch, or the current attempt, follows a redirect */
    unsigned attempts, failures;
    struct kw_backoff rounds; /* advances once per round through all nodes */
    bool reported_down, was_followed;
    uint64_t rewatched_ms;
    struct kw_map *map; /* reference; NULL: none yet */
    struct kw_meta_client_status status;
    void (*closed)(void *ctx);
    void *closed_ctx;
};

static void fail_connection(struct kw_meta_client *c, int err, const char *why);
static void retry_later(struct kw_meta_client *c, int err, const char *why);
static void begin_attempt(struct kw_meta_client *c);
static void on_timer(uv_timer_t *timer);

/* Adds jitter so that clients do not all connect at once. */
static uint64_t jittered(unsigned ms) {
    return kw_backoff_jitter(ms, kw_clock_us());
}

static void notify_status(struct kw_meta_client *c) {
    if (c->opts.on_status && c->state != LEAVING) c->opts.on_status(c->opts.ctx, &c->status);
}

/* ---- timer ---- */

static uint64_t earlier(uint64_t a, uint64_t b) {
    return a < b ? a : b;
}

/* Returns when the node becomes overdue or, if it already is, when it is considered dead. */
static uint64_t idle_deadline_ms(const struct kw_meta_client *c) {
    return c->pushed_ms + (c->status.overdue ? c->opts.alive_timeout_ms : c->opts.overdue_ms);
}

static uint64_t next_due(const struct kw_meta_client *c) {
    uint64_t due = kw_meta_calls_due_ms(&c->calls);
    if (c->state != FOLLOWING) return earlier(due, c->due_ms);
    due = earlier(due, idle_deadline_ms(c) + (c->idle ? RECHECK_MS : 0));
    due = earlier(due, c->register_due_ms);
    const struct kw_meta_call *oldest = TAILQ_FIRST(&c->calls.sent);
    if (oldest) due = earlier(due, oldest->deadline_ms + STALLED_MS);
    if (c->leaderless_due_ms) due = earlier(due, c->leaderless_due_ms);
    if (c->switch_to >= 0) {
        uint64_t now = kw_clock_ms();
        due = earlier(due, now < c->switch_due_ms ? c->switch_due_ms : c->switch_due_ms + SWITCH_DRAIN_MS);
    }
    return due;
}

static void arm_timer(struct kw_meta_client *c) {
    if (c->state == CLOSED) return;
    uint64_t now = kw_clock_ms(), due = next_due(c);
    uv_update_time(c->loop);
    uv_timer_start(&c->timer, on_timer, due > now ? due - now : 0, 0);
}

/* ---- sending ---- */

/* The caller appends the command to `frame`. */
static struct kw_meta_call *new_call(const struct kw_meta_client *c, enum kw_meta_call_kind kind) {
    struct kw_meta_call *call = kw_calloc(1, sizeof(*call));
    call->kind = kind;
    call->deadline_ms = kw_clock_ms() + c->opts.request_timeout_ms;
    return call;
}

static int send_call(struct kw_meta_client *c, struct kw_meta_call *call) {
    int err = kw_meta_link_send(c->link, call->frame.data, call->frame.len);
    if (err == 0) TAILQ_INSERT_TAIL(&c->calls.sent, call, entry);
    return err;
}

/* Sends an internal command. Errors are ignored, because the heartbeat timeout detects a stalled node. */
KW_PRINTF(3, 4)
static void send_internal(struct kw_meta_client *c, enum kw_meta_call_kind kind, const char *format, ...) {
    struct kw_meta_call *call = new_call(c, kind);
    va_list values;
    va_start(values, format);
    kw_resp_command_vstart(&call->frame, 0, format, values);
    va_end(values);
    if (send_call(c, call) != 0) kw_meta_call_finish(&c->calls, call, KW_ELIMIT, NULL, 0);
}

static void send_watch(struct kw_meta_client *c, bool full_map) {
    /* After an outage, versions may not be comparable: the service may have been restored from a backup. */
    unsigned long long held = !full_map && !c->reported_down && c->map ? c->map->version : 0;
    send_internal(c, KW_META_CALL_WATCH, held ? "KEYWAY WATCH VERSION %llu" : "KEYWAY WATCH", held);
}

static void send_register(struct kw_meta_client *c) {
    char address[KW_META_CLIENT_ADDRESS_SIZE + 16], host[64] = "";
    c->register_stale = c->register_sent;
    if (!c->id || c->register_sent) return;
    if (c->address[0] == ':') kw_meta_link_local_host(c->link, host, sizeof(host));
    snprintf(address, sizeof(address), strchr(host, ':') ? "[%s]%s" : "%s%s", host, c->address);
    c->register_sent = true;
    struct kw_str report = {0};
    if (c->draining) kw_str_append_text(&report, "draining;");
    if (c->sentinel_port) kw_str_printf(&report, "sentinel %u;", c->sentinel_port);
    if (c->durable) kw_str_printf(&report, "replicas %u;", c->durable);
    if (c->user) kw_str_printf(&report, "user %s;", c->user);
    if (c->client_id_base) kw_str_printf(&report, "clients %llu;", (unsigned long long)c->client_id_base);
    if (c->settings) kw_str_append_text(&report, c->settings);
    send_internal(c, KW_META_CALL_REGISTER,
                  report.len ? "KEYWAY PROXY REGISTER %s %s %s %u %llu %s" : "KEYWAY PROXY REGISTER %s %s %s %u %llu",
                  c->id, address, c->proxy_version, c->workers, (unsigned long long)c->status.map_version, report.data);
    kw_str_deinit(&report);
}

static void send_heartbeat(struct kw_meta_client *c) {
    c->register_due_ms = kw_clock_ms() + c->opts.register_ms;
    send_register(c);
    if (!c->status_sent) send_internal(c, KW_META_CALL_STATUS, "KEYWAY STATUS");
    c->status_sent = true;
}

/* Sends the queued calls, unless a switch is planned. */
static void flush(struct kw_meta_client *c) {
    struct kw_meta_call *call;
    while (c->state == FOLLOWING && c->switch_to < 0 && (call = kw_meta_calls_pop(&c->calls.waiting))) {
        int err = send_call(c, call);
        if (err != 0) kw_meta_call_finish(&c->calls, call, err, NULL, 0);
    }
}

/* ---- switching to the leader ---- */

/* Plans a switch to the node at `index`. Returns true if a switch will happen. */
static bool plan_switch(struct kw_meta_client *c, int index, bool hinted) {
    uint64_t now = kw_clock_ms();
    if (index < 0 || (unsigned)index == c->nodes.current || kw_meta_nodes_avoided(&c->nodes, (unsigned)index, now)) {
        return false;
    }
    if (c->switch_to >= 0) return true; /* if that is the wrong node, it will redirect again */
    c->switch_to = index;
    c->switch_hinted = hinted;
    c->switch_due_ms = now;
    if (now - c->switched_ms < SWITCH_INTERVAL_MS) {
        c->switch_due_ms = now + kw_backoff_next(&c->switch_backoff, kw_clock_us());
    } else {
        kw_backoff_reset(&c->switch_backoff);
    }
    return true;
}

static bool plan_redirect(struct kw_meta_client *c, const struct kw_arg *address) {
    return plan_switch(c, kw_meta_nodes_learn(&c->nodes, address->data, address->len), true);
}

static void drop_link(struct kw_meta_client *c) {
    if (c->link) kw_meta_link_close(c->link);
    c->link = NULL;
    c->status.up = false;
    c->register_sent = c->status_sent = c->registered = false;
    c->switch_to = -1;
    kw_meta_calls_lost(&c->calls);
}

static void switch_if_due(struct kw_meta_client *c) {
    if (c->state != FOLLOWING || c->switch_to < 0) return;
    uint64_t now = kw_clock_ms();
    if (now < c->switch_due_ms) return;
    if (kw_meta_calls_awaited(&c->calls) && now < c->switch_due_ms + SWITCH_DRAIN_MS) return;
    unsigned to = (unsigned)c->switch_to;
    c->switched_ms = now;
    c->state = WAITING;
    drop_link(c);
    c->nodes.current = to;
    c->hinted = c->switch_hinted;
    c->failures = 0;
    begin_attempt(c);
}

/* ---- input ---- */

static void install_map(struct kw_meta_client *c, struct kw_map *map) {
    kw_map_unref(c->map);
    c->map = map;
    c->status.map_version = map->version;
    notify_status(c);
    c->opts.on_map(c->opts.ctx, map);
}

/* Requests the full map after a diff failed to apply. Disconnects if that happens repeatedly. */
static void request_full_map(struct kw_meta_client *c) {
    uint64_t now = kw_clock_ms();
    if (c->rewatched_ms != 0 && now - c->rewatched_ms < STABLE_MS) {
        fail_connection(c, KW_EPROTOCOL, "received slot map updates that cannot be applied");
        return;
    }
    c->rewatched_ms = now;
    send_watch(c, true);
}

static void on_map_push(struct kw_meta_client *c, const struct kw_meta_push *push) {
    struct kw_map *map = NULL;
    int err;
    if (push->kind == KW_META_PUSH_MAP) {
        err = kw_map_decode(&map, push->bytes.data, push->bytes.len);
    } else {
        err = c->map ? kw_map_patch(&map, c->map, push->bytes.data, push->bytes.len) : KW_EINVALID;
        if (err != 0) {
            kw_log(KW_LOG_VERBOSE, "metadata node %s: Cannot apply the slot map update to version %llu: %s.",
                   c->status.node, (unsigned long long)push->number, kw_error_text(err));
            request_full_map(c);
            return;
        }
    }
    if (err != 0) {
        fail_connection(c, err, "received an invalid slot map");
        return;
    }
    install_map(c, map);
}

static void update_leader(struct kw_meta_client *c, const struct kw_meta_push *push) {
    uint64_t now = kw_clock_ms();
    struct kw_meta_client_status *status = &c->status;
    if (status->overdue && !c->switch_hinted) c->switch_to = -1; /* the heartbeat was only late */
    status->overdue = false;
    status->applied_index = push->number;
    if (push->leader_id != status->leader_id && push->leader_id != 0) {
        /* Register with the new leader soon, with jitter. */
        c->register_due_ms = earlier(c->register_due_ms, now + jittered(NEW_LEADER_REGISTER_MS));
    }
    status->leader_id = push->leader_id;
    size_t len = push->leader.len < sizeof(status->leader) ? push->leader.len : 0;
    memcpy(status->leader, push->leader.data, len);
    status->leader[len] = '\0';
    if (push->leader_id != 0) {
        if (len > 0) kw_meta_nodes_learn(&c->nodes, status->leader, len);
        c->leaderless_due_ms = 0;
        kw_backoff_reset(&c->leaderless);
    } else if (c->leaderless_due_ms == 0) {
        c->leaderless_due_ms = now + jittered(kw_backoff_ms(&c->leaderless));
    }
}

/* Acts on whatever the latest input has made possible. */
static void after_input(struct kw_meta_client *c) {
    switch_if_due(c);
    flush(c);
    arm_timer(c);
}

static void on_push(void *ctx, const struct kw_meta_push *push) {
    struct kw_meta_client *c = ctx;
    if (c->state == LEAVING) return;
    c->idle = false;
    c->pushed_ms = c->status.last_seen_ms = kw_clock_ms();
    if (push->kind == KW_META_PUSH_MAP || push->kind == KW_META_PUSH_DIFF) {
        on_map_push(c, push);
    } else if (push->kind == KW_META_PUSH_ALIVE) {
        update_leader(c, push);
        notify_status(c);
    } else if (c->opts.on_push) {
        c->opts.on_push(c->opts.ctx, push);
    }
    after_input(c);
}

static void on_member(void *ctx, const char *address, size_t len) {
    kw_meta_nodes_member(ctx, address, len);
}

static void on_status(struct kw_meta_client *c, const char *bytes, size_t len) {
    c->status_sent = false;
    /* Updating the list changes node indexes, so skip it while a switch is planned. */
    if (c->switch_to >= 0 || bytes[0] != '%') return;
    kw_meta_nodes_members_begin(&c->nodes);
    kw_meta_members_each(bytes, len, on_member, &c->nodes);
    kw_meta_nodes_members_end(&c->nodes);
}

/* Returns the text of an error reply, truncated for logging. */
static struct kw_arg error_text(const char *bytes, size_t len) {
    struct kw_arg text = {bytes + 1, 0};
    while (text.len < 150 && text.len + 1 < len && text.data[text.len] >= ' ') text.len++;
    return text;
}

static void on_registered(struct kw_meta_client *c, const char *bytes, size_t len) {
    struct kw_arg leader;
    c->register_sent = false;
    c->registered = bytes[0] != '-';
    if (c->registered && c->register_stale) send_register(c);
    if (c->registered) return;
    c->register_due_ms = earlier(c->register_due_ms, kw_clock_ms() + jittered(RETRY_REGISTER_MS));
    if (kw_meta_is_notleader(bytes, len, &leader)) {
        plan_redirect(c, &leader);
    } else {
        struct kw_arg text = error_text(bytes, len);
        kw_log(KW_LOG_VERBOSE, "metadata node %s: Cannot register this proxy: %.*s", c->status.node, (int)text.len,
               text.data);
    }
}

/* Disconnects after an error reply to the greeting, and records the reason. */
static void on_greeting_error(struct kw_meta_client *c, const char *bytes, size_t len) {
    char why[KW_META_CLIENT_WHY_SIZE];
    struct kw_arg text = error_text(bytes, len);
    bool wrong = kw_resp_is_error(bytes, len, "WRONGPASS"), none = kw_resp_is_error(bytes, len, "NOAUTH");
    snprintf(why, sizeof(why), "%s%.*s",
             wrong  ? "the secret was rejected: "
             : none ? "a secret is required: "
                    : "",
             (int)text.len, text.data);
    c->status.auth_failed = wrong || none;
    fail_connection(c, KW_EUNREACHABLE, why);
}

/* While the guard is undecided, the service may turn out to be acceptable, so its rejection is not an outage. */
static void on_rejected(void *ctx, const char *bytes, size_t len, bool by_guard) {
    struct kw_meta_client *c = ctx;
    c->status.last_seen_ms = kw_clock_ms();
    if (by_guard && kw_meta_guard_get() == KW_META_GUARD_UNDECIDED) {
        retry_later(c, KW_EUNREACHABLE, "waiting for the Redis nodes to confirm that the cluster is not attached");
    } else {
        c->status.empty |= by_guard && kw_resp_is_error(bytes, len, "EMPTY");
        on_greeting_error(c, bytes, len);
    }
    arm_timer(c);
}

static void on_following(struct kw_meta_client *c) {
    uint64_t now = kw_clock_ms();
    c->state = FOLLOWING;
    c->up_since_ms = now;
    c->idle = false;
    c->pushed_ms = now;
    c->leaderless_due_ms = 0;
    c->hinted = false;
    kw_meta_nodes_trust(&c->nodes, c->nodes.current);
    c->status.up = true;
    c->status.auth_failed = false;
    c->status.empty = c->status.timed_out = false;
    c->status.why[0] = '\0';
    c->status.reconnects += c->was_followed;
    c->was_followed = true;
    c->reported_down = false;
    send_heartbeat(c);
    flush(c);
    notify_status(c);
    c->opts.on_link(c->opts.ctx, true, &c->status);
}

/* ---- replies ---- */

/* Returns true if the node rejected the command without running it. */
static bool is_rejection(const char *bytes, size_t len) {
    return kw_meta_is_unavailable(bytes, len) || kw_resp_is_error(bytes, len, "BUSY");
}

static void deliver(struct kw_meta_client *c, struct kw_meta_call *call, const char *bytes, size_t len) {
    struct kw_str text = {0};
    struct kw_arg leader;
    if (call->fn && call->redirects < REDIRECTS_MAX && kw_meta_is_notleader(bytes, len, &leader) &&
        plan_redirect(c, &leader)) {
        call->redirects++;
        TAILQ_INSERT_TAIL(&c->calls.waiting, call, entry);
        return;
    }
    if (call->may_have_run && is_rejection(bytes, len)) {
        /* Only this attempt was rejected. An earlier one, whose reply was lost, may have run. */
        kw_meta_call_finish(&c->calls, call, KW_ELINKLOST, NULL, 0);
        return;
    }
    int err = 0;
    if (call->resp == 2 && call->fn) {
        err = kw_meta_to_resp2(&text, bytes, len);
        bytes = text.data;
        len = text.len;
    }
    kw_meta_call_finish(&c->calls, call, err, bytes, len);
    kw_str_deinit(&text);
}

static void close_now(struct kw_meta_client *c);

static void handle_reply(struct kw_meta_client *c, const char *bytes, size_t len) {
    struct kw_meta_call *call = kw_meta_calls_pop(&c->calls.sent);
    if (!call) {
        fail_connection(c, KW_EPROTOCOL, "received an unexpected reply");
        return;
    }
    if (call->kind == KW_META_CALL_REQUEST) {
        if (bytes) {
            deliver(c, call, bytes, len);
        } else {
            kw_meta_call_finish(&c->calls, call, KW_ELIMIT, NULL, 0);
        }
        return;
    }
    enum kw_meta_call_kind kind = call->kind;
    kw_meta_call_finish(&c->calls, call, 0, NULL, 0);
    if (kind == KW_META_CALL_LEAVE) {
        close_now(c);
    } else if (c->state == LEAVING) {
        return;
    } else if (!bytes) {
        fail_connection(c, KW_ELIMIT, "received an oversized reply");
    } else if (kind == KW_META_CALL_WATCH && bytes[0] == '-') {
        on_greeting_error(c, bytes, len);
    } else if (kind == KW_META_CALL_WATCH && c->state == GREETING) {
        on_following(c);
    } else if (kind == KW_META_CALL_STATUS) {
        on_status(c, bytes, len);
    } else if (kind == KW_META_CALL_REGISTER) {
        on_registered(c, bytes, len);
    }
}

static void on_reply(void *ctx, const char *bytes, size_t len) {
    struct kw_meta_client *c = ctx;
    c->status.last_seen_ms = kw_clock_ms();
    handle_reply(c, bytes, len);
    after_input(c);
}

/* ---- connection ---- */

static void on_open(void *ctx) {
    struct kw_meta_client *c = ctx;
    c->state = GREETING;
    send_watch(c, false);
}

static void on_end(void *ctx, int err, const char *why) {
    struct kw_meta_client *c = ctx;
    if (c->state == LEAVING) {
        close_now(c);
        return;
    }
    fail_connection(c, err, why);
    arm_timer(c);
}

static void begin_attempt(struct kw_meta_client *c) {
    const struct kw_meta_node *node = kw_meta_nodes_current(&c->nodes);
    static const struct kw_meta_link_hooks hooks = {on_open, on_rejected, on_reply, on_push, on_end};
    kw_meta_node_print(node, c->status.node);
    c->state = CONNECTING;
    c->due_ms = kw_clock_ms() + c->opts.connect_timeout_ms;
    c->link = kw_meta_link_open(c->loop, node, c->secret, c->attempts++, &hooks, c);
}

/* Returns the delay before the next attempt. It grows with each round through all nodes. */
static uint64_t next_retry_delay_ms(struct kw_meta_client *c) {
    if (c->failures <= 1) return jittered(BACKOFF_MIN_MS / 2);
    if (c->failures % c->nodes.count != 0) return jittered(kw_backoff_ms(&c->rounds));
    return kw_backoff_next(&c->rounds, kw_clock_us());
}

/* Closes the link and schedules an attempt on the next node. */
static void retry_later(struct kw_meta_client *c, int err, const char *why) {
    uint64_t now = kw_clock_ms();
    if (c->state == FOLLOWING && now - c->up_since_ms >= STABLE_MS) {
        c->failures = 0;
        kw_backoff_reset(&c->rounds);
    }
    if (c->hinted) kw_meta_nodes_avoid(&c->nodes, c->nodes.current, now);
    c->hinted = false;
    c->state = WAITING;
    c->failures++;
    c->status.timed_out |= err == KW_ETIMEOUT;
    c->due_ms = now + next_retry_delay_ms(c);
    snprintf(c->status.why, sizeof(c->status.why), "%s", why);
    kw_log(KW_LOG_VERBOSE, "metadata node %s: Connection failed: %s (%s).", c->status.node, why, kw_error_text(err));
    drop_link(c);
    kw_meta_nodes_advance(&c->nodes);
    notify_status(c);
}

/* As retry_later(), but reports an outage once every node has failed. */
static void fail_connection(struct kw_meta_client *c, int err, const char *why) {
    retry_later(c, err, why);
    if (c->failures < c->nodes.count) return;
    kw_meta_calls_fail_waiting(&c->calls);
    if (c->reported_down) return;
    c->reported_down = true;
    c->opts.on_link(c->opts.ctx, false, &c->status);
}

/* ---- deadlines ---- */

static void plan_switch_to_next(struct kw_meta_client *c) {
    plan_switch(c, (int)((c->nodes.current + 1) % c->nodes.count), false);
}

static void check_following(struct kw_meta_client *c, uint64_t now) {
    const struct kw_meta_call *oldest = TAILQ_FIRST(&c->calls.sent);
    if (!c->idle || now < idle_deadline_ms(c) + RECHECK_MS) {
        c->idle = now >= idle_deadline_ms(c);
    } else if (c->status.overdue) {
        fail_connection(c, KW_ETIMEOUT, "the node stopped responding");
        return;
    } else { /* Its host may be down along with a primary. Switch nodes to learn of the fence. */
        c->idle = false;
        c->status.overdue = true;
        plan_switch_to_next(c);
        notify_status(c);
    }
    if (oldest && now >= oldest->deadline_ms + STALLED_MS) {
        fail_connection(c, KW_ETIMEOUT, "the node is not replying to commands");
        return;
    }
    if (now >= c->register_due_ms) send_heartbeat(c);
    if (c->leaderless_due_ms && now >= c->leaderless_due_ms) {
        c->leaderless_due_ms = now + kw_backoff_next(&c->leaderless, kw_clock_us());
        plan_switch_to_next(c);
    }
    switch_if_due(c);
}

static void on_timer(uv_timer_t *timer) {
    struct kw_meta_client *c = timer->data;
    uint64_t now = kw_clock_ms();
    kw_meta_calls_expire(&c->calls, now);
    switch (c->state) {
    case WAITING:
        if (now >= c->due_ms) begin_attempt(c);
        break;
    case CONNECTING:
    case GREETING:
        if (now >= c->due_ms) fail_connection(c, KW_ETIMEOUT, "the node did not respond");
        break;
    case FOLLOWING: check_following(c, now); break;
    case LEAVING:
        if (now >= c->due_ms) close_now(c);
        break;
    case CLOSED: return;
    }
    arm_timer(c);
}

/* ---- public ---- */

static void or_default(unsigned *value, unsigned fallback) {
    if (*value == 0) *value = fallback;
}

int kw_meta_client_new(struct kw_meta_client **out, uv_loop_t *loop, const struct kw_meta_client_options *opts) {
    KW_ASSERT(opts->on_map && opts->on_link);
    struct kw_meta_client *c = kw_calloc(1, sizeof(*c));
    int err = kw_meta_nodes_init(&c->nodes, opts->nodes);
    if (err != 0) {
        kw_free(c);
        return err;
    }
    c->loop = loop;
    c->opts = *opts;
    c->opts.nodes = c->opts.secret = NULL;
    c->opts.identity = NULL;
    if (opts->identity) {
        c->id = kw_strdup(opts->identity->id);
        c->address = kw_strdup(opts->identity->address);
        c->proxy_version = kw_strdup(opts->identity->version);
        if (opts->identity->user) c->user = kw_strdup(opts->identity->user);
        c->workers = opts->identity->workers;
        c->sentinel_port = opts->identity->sentinel_port;
        c->client_id_base = opts->identity->client_id_base;
    }
    if (opts->secret && opts->secret[0]) c->secret = kw_strdup(opts->secret);
    or_default(&c->opts.connect_timeout_ms, CONNECT_TIMEOUT_MS);
    or_default(&c->opts.overdue_ms, KW_HEARTBEAT_OVERDUE_MS);
    or_default(&c->opts.alive_timeout_ms, ALIVE_TIMEOUT_MS);
    or_default(&c->opts.register_ms, REGISTER_MS);
    or_default(&c->opts.request_timeout_ms, REQUEST_TIMEOUT_MS);
    TAILQ_INIT(&c->calls.sent);
    TAILQ_INIT(&c->calls.waiting);
    c->nodes.current = (unsigned)(kw_clock_us() % c->nodes.count); /* spread clients across the nodes */
    c->rounds = c->switch_backoff = (struct kw_backoff){.min_ms = BACKOFF_MIN_MS, .max_ms = BACKOFF_MAX_MS};
    c->leaderless = (struct kw_backoff){.min_ms = LEADERLESS_MIN_MS, .max_ms = LEADERLESS_MAX_MS};
    c->switch_to = -1;
    int rc = uv_timer_init(loop, &c->timer);
    KW_ASSERT(rc == 0);
    c->timer.data = c;
    c->state = WAITING;
    c->due_ms = kw_clock_ms();
    arm_timer(c);
    *out = c;
    return 0;
}

static bool is_too_large(const struct kw_str *command) {
    struct kw_resp_reader reader = kw_resp_reader_over(command->data, command->len);
    size_t bytes = 0;
    for (size_t argc = kw_resp_take_array(&reader); argc > 0; argc--)
        bytes += ARG_OVERHEAD + kw_resp_take_string(&reader).len;
    return bytes > KW_META_CLIENT_REQUEST_BYTES_MAX;
}

static int send_request(struct kw_meta_client *c, const struct kw_meta_client_request *request, bool periodic) {
    KW_ASSERT(request->fn && request->command.len > 0 && (request->resp == 2 || request->resp == 3));
    struct kw_meta_call *call = new_call(c, KW_META_CALL_REQUEST);
    call->frame = request->command;
    bool now = c->state == FOLLOWING && c->switch_to < 0 && TAILQ_EMPTY(&c->calls.waiting);
    int err = c->calls.outstanding >= KW_META_CLIENT_REQUESTS_MAX || is_too_large(&call->frame) ? KW_ELIMIT : 0;
    if (c->state == LEAVING || c->state == CLOSED || c->reported_down) err = KW_EUNREACHABLE;
    if (!err && now) err = send_call(c, call);
    if (err) {
        kw_meta_call_finish(&c->calls, call, err, NULL, 0); /* it has no callback yet */
        return err;
    }
    call->fn = request->fn;
    call->ctx = request->ctx;
    call->resp = request->resp;
    call->idempotent = request->idempotent;
    call->periodic = periodic;
    if (!now) TAILQ_INSERT_TAIL(&c->calls.waiting, call, entry);
    c->calls.outstanding++;
    arm_timer(c);
    return 0;
}

int kw_meta_client_send(struct kw_meta_client *c, const struct kw_meta_client_request *request) {
    return send_request(c, request, false);
}

static void ignore_reply(void *ctx KW_UNUSED, int err KW_UNUSED, const char *reply KW_UNUSED, size_t len KW_UNUSED) {
}

int kw_meta_client_command(struct kw_meta_client *c, kw_meta_client_reply_fn *fn, void *ctx, const char *format, ...) {
    struct kw_meta_client_request request = {.resp = 2, .idempotent = true, .fn = fn ? fn : ignore_reply, .ctx = ctx};
    va_list values;
    va_start(values, format);
    kw_resp_command_vstart(&request.command, 0, format, values);
    va_end(values);
    return kw_meta_client_send(c, &request);
}

int kw_meta_client_poll(struct kw_meta_client *c, kw_meta_client_reply_fn *fn, void *ctx, const char *format, ...) {
    struct kw_meta_client_request request = {.resp = 2, .idempotent = true, .fn = fn, .ctx = ctx};
    va_list values;
    va_start(values, format);
    kw_resp_command_vstart(&request.command, 0, format, values);
    va_end(values);
    return send_request(c, &request, true);
}

void kw_meta_client_report(struct kw_meta_client *c, const char *settings) {
    if (strcmp(c->settings ? c->settings : "", settings ? settings : "") == 0) return;
    kw_free(c->settings);
    c->settings = settings ? kw_strdup(settings) : NULL;
    c->register_due_ms = kw_clock_ms();
    arm_timer(c);
}

void kw_meta_client_set_draining(struct kw_meta_client *c, bool draining) {
    if (c->draining == draining) return;
    c->draining = draining;
    c->register_due_ms = kw_clock_ms();
    arm_timer(c);
}

void kw_meta_client_set_durable(struct kw_meta_client *c, unsigned replicas) {
    c->durable = replicas;
}

void kw_meta_client_status(const struct kw_meta_client *c, struct kw_meta_client_status *status) {
    *status = c->status;
}

static void on_timer_closed(uv_handle_t *handle) {
    struct kw_meta_client *c = handle->data;
    void (*closed)(void *ctx) = c->closed;
    void *ctx = c->closed_ctx;
    kw_map_unref(c->map);
    kw_free(c->secret);
    kw_free(c->id);
    kw_free(c->address);
    kw_free(c->proxy_version);
    kw_free(c->user);
    kw_free(c->settings);
    kw_free(c);
    if (closed) closed(ctx);
}

static void close_now(struct kw_meta_client *c) {
    c->state = CLOSED;
    drop_link(c);
    uv_close((uv_handle_t *)&c->timer, on_timer_closed);
}

void kw_meta_client_close(struct kw_meta_client *c, void (*closed)(void *ctx), void *ctx) {
    KW_ASSERT(c->state != LEAVING && c->state != CLOSED);
    bool leave = c->state == FOLLOWING && c->registered;
    c->closed = closed;
    c->closed_ctx = ctx;
    c->state = LEAVING;
    kw_meta_calls_abandon(&c->calls);
    if (!leave) {
        close_now(c);
        return;
    }
    c->due_ms = kw_clock_ms() + LEAVE_MS;
    send_internal(c, KW_META_CALL_LEAVE, "KEYWAY PROXY REMOVE %s", c->id);
    arm_timer(c);
}
