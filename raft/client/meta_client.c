/*
 * Following one node. Happy path:
 *
 *   WAITING --timer--> CONNECTING --open--> GREETING (HELLO 3, WATCH) --both OK--> FOLLOWING
 *
 * and back to WAITING for the next node when anything fails: connection, secret, silence (no push for alive_timeout),
 * bytes that are no map. A round through all nodes takes 50 ms a step at first, later up to 1 s. One timer serves all
 * deadlines. Registering finds the leader: after a NOTLEADER the client moves its link there, once no reply is awaited
 * on the old one. It moves at most about once a second and avoids for a while an address that did not answer, so that
 * two nodes that name each other, or an address that cannot be reached from here, do no harm. It also moves on from a
 * node that knows no leader, or whose signs of life are overdue.
 *
 * HELLO 3 marks pushes with ">"; for callers that want RESP2 replies are
 * converted.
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
    ASK_TIMEOUT_MS = 5000,
    RETRY_REGISTER_MS = 1000, /* after one that did not succeed */
    LEADER_NEWS_MS = 100,     /* how soon all are to tell a new leader of themselves */
    SECOND_LOOK_MS =
        10, /* a second look before the node counts as silent: if this process was stopped, bytes may lie unread */
    SETTLED_MS = 1000,         /* a link that ends sooner was none */
    MOVE_PAUSE_MS = 1000,      /* moves follow each other at once only if further apart */
    MOVE_PATIENCE_MS = 1000,   /* for replies that are awaited on the old link */
    LEADERLESS_MIN_MS = 2000,  /* a node that knows no leader is left after so long, if there are others ... */
    LEADERLESS_MAX_MS = 16000, /* ... and after twice as long the next time */
    UNANSWERED_MS = 10 * 1000, /* beyond its time a command may stay unanswered before the link is given up */
    LEAVE_MS = 300,
    MOVES_MAX = 3,     /* of one command */
    ARG_OVERHEAD = 16, /* bytes that each argument counts toward the size limit */
};

enum state { WAITING, CONNECTING, GREETING, FOLLOWING, LEAVING, CLOSED };

struct kw_meta_client {
    uv_loop_t *loop;
    struct kw_meta_client_options opts; /* its texts are not used */
    char *secret;                       /* own; NULL: none */
    char *id, *address, *proxy_version; /* own; id NULL: does not register */
    unsigned workers;
    char *settings; /* own; its report on cluster-wide settings; NULL: none */
    struct kw_meta_nodes nodes;
    struct kw_meta_calls calls;
    uv_timer_t timer;
    struct kw_meta_link *link; /* own; NULL: none */
    enum state state;
    uint64_t due_ms;      /* WAITING: next attempt; CONNECTING, GREETING, LEAVING: deadline */
    uint64_t up_since_ms; /* FOLLOWING */
    uint64_t pushed_ms;   /* FOLLOWING: the last sign of life */
    bool silent;          /* silent_due_ms() has passed once; the next look is final */
    uint64_t register_due_ms;
    bool register_sent, status_sent, registered;
    uint64_t leaderless_due_ms; /* 0: it knows a leader */
    struct kw_backoff leaderless;
    int move_to; /* index of a node; -1: no move is planned */
    uint64_t move_due_ms, moved_ms;
    struct kw_backoff moves;
    bool move_hinted, hinted; /* whether the planned move, the present attempt, follows a node's hint to the leader */
    unsigned attempts, failures;
    struct kw_backoff rounds; /* through all nodes */
    bool told_down, was_followed;
    uint64_t rewatched_ms;
    struct kw_map *map; /* reference; NULL: none yet */
    struct kw_meta_client_facts facts;
    void (*closed)(void *ctx);
    void *closed_ctx;
};

static void lose(struct kw_meta_client *c, int err, const char *why);
static void retry_later(struct kw_meta_client *c, int err, const char *why);
static void begin_attempt(struct kw_meta_client *c);
static void on_timer(uv_timer_t *timer);

/* So that many clients do not connect at the same moment. */
static uint64_t jittered(unsigned ms) {
    return kw_backoff_jitter(ms, kw_clock_us());
}

static void tell_facts(struct kw_meta_client *c) {
    if (c->opts.on_facts && c->state != LEAVING) c->opts.on_facts(c->opts.ctx, &c->facts);
}

/* ---- the timer ---- */

static uint64_t earlier(uint64_t a, uint64_t b) {
    return a < b ? a : b;
}

/* When the node is overdue; if it is, when it counts as dead. */
static uint64_t silent_due_ms(const struct kw_meta_client *c) {
    return c->pushed_ms + (c->facts.overdue ? c->opts.alive_timeout_ms : c->opts.overdue_ms);
}

static uint64_t next_due(const struct kw_meta_client *c) {
    uint64_t due = kw_meta_calls_due_ms(&c->calls);
    if (c->state != FOLLOWING) return earlier(due, c->due_ms);
    due = earlier(due, silent_due_ms(c) + (c->silent ? SECOND_LOOK_MS : 0));
    due = earlier(due, c->register_due_ms);
    const struct kw_meta_call *oldest = TAILQ_FIRST(&c->calls.sent);
    if (oldest) due = earlier(due, oldest->deadline_ms + UNANSWERED_MS);
    if (c->leaderless_due_ms) due = earlier(due, c->leaderless_due_ms);
    if (c->move_to >= 0) {
        uint64_t now = kw_clock_ms();
        due = earlier(due, now < c->move_due_ms ? c->move_due_ms : c->move_due_ms + MOVE_PATIENCE_MS);
    }
    return due;
}

static void arm(struct kw_meta_client *c) {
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
    call->deadline_ms = kw_clock_ms() + c->opts.ask_timeout_ms;
    return call;
}

static int send_call(struct kw_meta_client *c, struct kw_meta_call *call) {
    int err = kw_meta_link_send(c->link, call->frame.data, call->frame.len);
    if (err == 0) TAILQ_INSERT_TAIL(&c->calls.sent, call, entry);
    return err;
}

/* Sends a command of the client itself. A node that does not read it will be noticed by its silence. */
KW_PRINTF(3, 4) static void say(struct kw_meta_client *c, enum kw_meta_call_kind kind, const char *format, ...) {
    struct kw_meta_call *call = new_call(c, kind);
    va_list values;
    va_start(values, format);
    kw_resp_command_vstart(&call->frame, 0, format, values);
    va_end(values);
    if (send_call(c, call) != 0) kw_meta_call_finish(&c->calls, call, KW_ELIMIT, NULL, 0);
}

static void say_watch(struct kw_meta_client *c, bool anew) {
    /* After a long absence the service may have been restored from a backup: its versions are not comparable then. */
    unsigned long long held = !anew && !c->told_down && c->map ? c->map->version : 0;
    say(c, KW_META_CALL_WATCH, held ? "KEYWAY WATCH VERSION %llu" : "KEYWAY WATCH", held);
}

static void say_register(struct kw_meta_client *c) {
    char address[KW_META_CLIENT_ADDRESS_SIZE + 16], host[64] = "";
    if (!c->id || c->register_sent) return;
    if (c->address[0] == ':') kw_meta_link_local_host(c->link, host, sizeof(host));
    snprintf(address, sizeof(address), strchr(host, ':') ? "[%s]%s" : "%s%s", host, c->address);
    c->register_sent = true;
    say(c, KW_META_CALL_REGISTER,
        c->settings ? "KEYWAY PROXY REGISTER %s %s %s %u %llu %s" : "KEYWAY PROXY REGISTER %s %s %s %u %llu", c->id,
        address, c->proxy_version, c->workers, (unsigned long long)c->facts.map_version, c->settings);
}

static void sign_of_life(struct kw_meta_client *c) {
    c->register_due_ms = kw_clock_ms() + c->opts.register_ms;
    say_register(c);
    if (!c->status_sent) say(c, KW_META_CALL_STATUS, "KEYWAY STATUS");
    c->status_sent = true;
}

/* Sends what waits, unless the link is about to move. */
static void flush(struct kw_meta_client *c) {
    struct kw_meta_call *call;
    while (c->state == FOLLOWING && c->move_to < 0 && (call = kw_meta_calls_take(&c->calls.waiting))) {
        int err = send_call(c, call);
        if (err != 0) kw_meta_call_finish(&c->calls, call, err, NULL, 0);
    }
}

/* ---- moving to the leader ---- */

/* Whether the link will move to that node. */
static bool plan_move(struct kw_meta_client *c, int index, bool hinted) {
    uint64_t now = kw_clock_ms();
    if (index < 0 || (unsigned)index == c->nodes.at || kw_meta_nodes_avoided(&c->nodes, (unsigned)index, now)) {
        return false;
    }
    if (c->move_to >= 0) return true; /* elsewhere, perhaps: the node there will say */
    c->move_to = index;
    c->move_hinted = hinted;
    c->move_due_ms = now;
    if (now - c->moved_ms < MOVE_PAUSE_MS) {
        c->move_due_ms = now + kw_backoff_next(&c->moves, kw_clock_us());
    } else {
        kw_backoff_reset(&c->moves);
    }
    return true;
}

static bool plan_move_to(struct kw_meta_client *c, const struct kw_arg *address) {
    return plan_move(c, kw_meta_nodes_learn(&c->nodes, address->data, address->len), true);
}

static void drop_link(struct kw_meta_client *c) {
    if (c->link) kw_meta_link_close(c->link);
    c->link = NULL;
    c->facts.up = false;
    c->register_sent = c->status_sent = c->registered = false;
    c->move_to = -1;
    kw_meta_calls_lost(&c->calls);
}

static void move_if_due(struct kw_meta_client *c) {
    if (c->state != FOLLOWING || c->move_to < 0) return;
    uint64_t now = kw_clock_ms();
    if (now < c->move_due_ms) return;
    if (kw_meta_calls_awaited(&c->calls) && now < c->move_due_ms + MOVE_PATIENCE_MS) return;
    unsigned to = (unsigned)c->move_to;
    c->moved_ms = now;
    c->state = WAITING;
    drop_link(c);
    c->nodes.at = to;
    c->hinted = c->move_hinted;
    c->failures = 0;
    begin_attempt(c);
}

/* ---- what the node says ---- */

static void take_map(struct kw_meta_client *c, struct kw_map *map) {
    kw_map_unref(c->map);
    c->map = map;
    c->facts.map_version = map->version;
    tell_facts(c);
    c->opts.on_map(c->opts.ctx, map);
}

/* The difference starts from another map than ours: asks for the whole map, but not again and again. */
static void watch_anew(struct kw_meta_client *c) {
    uint64_t now = kw_clock_ms();
    if (c->rewatched_ms != 0 && now - c->rewatched_ms < SETTLED_MS) {
        lose(c, KW_EPROTOCOL, "received slot map updates that cannot be applied");
        return;
    }
    c->rewatched_ms = now;
    say_watch(c, true);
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
                   c->facts.node, (unsigned long long)push->number, kw_error_text(err));
            watch_anew(c);
            return;
        }
    }
    if (err != 0) {
        lose(c, err, "received an invalid slot map");
        return;
    }
    take_map(c, map);
}

static void note_leader(struct kw_meta_client *c, const struct kw_meta_push *push) {
    uint64_t now = kw_clock_ms();
    struct kw_meta_client_facts *facts = &c->facts;
    if (facts->overdue && !c->move_hinted) c->move_to = -1; /* it was only late */
    facts->overdue = false;
    facts->applied_index = push->number;
    if (push->leader_id != facts->leader_id && push->leader_id != 0) {
        /* The new leader does not know this client yet: it registers soon, but not all clients at once. */
        c->register_due_ms = earlier(c->register_due_ms, now + jittered(LEADER_NEWS_MS));
    }
    facts->leader_id = push->leader_id;
    size_t len = push->leader.len < sizeof(facts->leader) ? push->leader.len : 0;
    memcpy(facts->leader, push->leader.data, len);
    facts->leader[len] = '\0';
    if (push->leader_id != 0) {
        if (len > 0) kw_meta_nodes_learn(&c->nodes, facts->leader, len);
        c->leaderless_due_ms = 0;
        kw_backoff_reset(&c->leaderless);
    } else if (c->leaderless_due_ms == 0) {
        c->leaderless_due_ms = now + jittered(kw_backoff_ms(&c->leaderless));
    }
}

/* Acts on whatever the latest input has made possible. */
static void after_input(struct kw_meta_client *c) {
    move_if_due(c);
    flush(c);
    arm(c);
}

static void on_push(void *ctx, const struct kw_meta_push *push) {
    struct kw_meta_client *c = ctx;
    if (c->state == LEAVING) return;
    c->silent = false;
    c->pushed_ms = c->facts.last_seen_ms = kw_clock_ms();
    if (push->kind == KW_META_PUSH_MAP || push->kind == KW_META_PUSH_DIFF) {
        on_map_push(c, push);
    } else if (push->kind == KW_META_PUSH_ALIVE) {
        note_leader(c, push);
        tell_facts(c);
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
    /* The list may become shorter, and places in it others. */
    if (c->move_to >= 0 || bytes[0] != '%') return;
    kw_meta_nodes_members_begin(&c->nodes);
    kw_meta_members_each(bytes, len, on_member, &c->nodes);
    kw_meta_nodes_members_end(&c->nodes);
}

/* The text of an error reply, shortened for people. */
static struct kw_arg error_text(const char *bytes, size_t len) {
    struct kw_arg text = {bytes + 1, 0};
    while (text.len < 150 && text.len + 1 < len && text.data[text.len] >= ' ') text.len++;
    return text;
}

static void on_registered(struct kw_meta_client *c, const char *bytes, size_t len) {
    struct kw_arg leader;
    c->register_sent = false;
    c->registered = bytes[0] != '-';
    if (c->registered) return;
    c->register_due_ms = earlier(c->register_due_ms, kw_clock_ms() + jittered(RETRY_REGISTER_MS));
    if (kw_meta_is_notleader(bytes, len, &leader)) {
        plan_move_to(c, &leader);
    } else {
        struct kw_arg text = error_text(bytes, len);
        kw_log(KW_LOG_VERBOSE, "metadata node %s: Cannot register this proxy: %.*s", c->facts.node, (int)text.len,
               text.data);
    }
}

/* The error that a node gave in its greeting, for people. */
static void refused(struct kw_meta_client *c, const char *bytes, size_t len) {
    char why[KW_META_CLIENT_WHY_SIZE];
    struct kw_arg text = error_text(bytes, len);
    bool wrong = kw_resp_is_error(bytes, len, "WRONGPASS"), none = kw_resp_is_error(bytes, len, "NOAUTH");
    snprintf(why, sizeof(why), "%s%.*s",
             wrong  ? "the secret was rejected: "
             : none ? "a secret is required: "
                    : "",
             (int)text.len, text.data);
    c->facts.refused = wrong || none;
    lose(c, KW_EUNREACHABLE, why);
}

/* While the guard is undecided, the service may turn out to be acceptable, so its rejection is not an outage. */
static void on_rejected(void *ctx, const char *bytes, size_t len, bool by_guard) {
    struct kw_meta_client *c = ctx;
    c->facts.last_seen_ms = kw_clock_ms();
    if (by_guard && kw_meta_guard_get() == KW_META_GUARD_UNDECIDED) {
        retry_later(c, KW_EUNREACHABLE, "waiting for the Redis nodes to confirm that the cluster is not attached");
    } else {
        c->facts.empty |= by_guard && kw_resp_is_error(bytes, len, "EMPTY");
        refused(c, bytes, len);
    }
    arm(c);
}

static void on_following(struct kw_meta_client *c) {
    uint64_t now = kw_clock_ms();
    c->state = FOLLOWING;
    c->up_since_ms = now;
    c->silent = false;
    c->pushed_ms = now;
    c->leaderless_due_ms = 0;
    c->hinted = false;
    kw_meta_nodes_trust(&c->nodes, c->nodes.at);
    c->facts.up = true;
    c->facts.refused = false;
    c->facts.empty = false;
    c->facts.why[0] = '\0';
    c->facts.reconnects += c->was_followed;
    c->was_followed = true;
    c->told_down = false;
    sign_of_life(c);
    flush(c);
    tell_facts(c);
    c->opts.on_link(c->opts.ctx, true, &c->facts);
}

/* ---- replies ---- */

/* The node did nothing of what it was asked. */
static bool is_refusal(const char *bytes, size_t len) {
    return kw_meta_is_unavailable(bytes, len) || kw_resp_is_error(bytes, len, "BUSY");
}

static void deliver(struct kw_meta_client *c, struct kw_meta_call *call, const char *bytes, size_t len) {
    struct kw_str text = {0};
    struct kw_arg leader;
    if (call->fn && call->moves < MOVES_MAX && kw_meta_is_notleader(bytes, len, &leader) && plan_move_to(c, &leader)) {
        call->moves++;
        TAILQ_INSERT_TAIL(&c->calls.waiting, call, entry);
        return;
    }
    if (call->may_have_run && is_refusal(bytes, len)) {
        /* The refusal concerns this attempt only: an earlier one, whose reply was lost, may have run. */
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
    struct kw_meta_call *call = kw_meta_calls_take(&c->calls.sent);
    if (!call) {
        lose(c, KW_EPROTOCOL, "received an unexpected reply");
        return;
    }
    if (call->kind == KW_META_CALL_ASK) {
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
        lose(c, KW_ELIMIT, "received an oversized reply");
    } else if (kind == KW_META_CALL_WATCH && bytes[0] == '-') {
        refused(c, bytes, len);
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
    c->facts.last_seen_ms = kw_clock_ms();
    handle_reply(c, bytes, len);
    after_input(c);
}

/* ---- the link ---- */

static void on_open(void *ctx) {
    struct kw_meta_client *c = ctx;
    c->state = GREETING;
    say_watch(c, false);
}

static void on_end(void *ctx, int err, const char *why) {
    struct kw_meta_client *c = ctx;
    if (c->state == LEAVING) {
        close_now(c);
        return;
    }
    lose(c, err, why);
    arm(c);
}

static void begin_attempt(struct kw_meta_client *c) {
    const struct kw_meta_node *node = kw_meta_nodes_current(&c->nodes);
    static const struct kw_meta_link_hooks hooks = {on_open, on_rejected, on_reply, on_push, on_end};
    kw_meta_node_print(node, c->facts.node);
    c->state = CONNECTING;
    c->due_ms = kw_clock_ms() + c->opts.connect_timeout_ms;
    c->link = kw_meta_link_open(c->loop, node, c->secret, c->attempts++, &hooks, c);
}

/* Until the first round is through, the next node follows quickly; then ever more slowly. */
static uint64_t pause_before_next(struct kw_meta_client *c) {
    if (c->failures <= 1) return jittered(BACKOFF_MIN_MS / 2);
    if (c->failures % c->nodes.count != 0) return jittered(kw_backoff_ms(&c->rounds));
    return kw_backoff_next(&c->rounds, kw_clock_us());
}

/* Closes the link and schedules an attempt on the next node. */
static void retry_later(struct kw_meta_client *c, int err, const char *why) {
    uint64_t now = kw_clock_ms();
    if (c->state == FOLLOWING && now - c->up_since_ms >= SETTLED_MS) {
        c->failures = 0;
        kw_backoff_reset(&c->rounds);
    }
    if (c->hinted) kw_meta_nodes_avoid(&c->nodes, c->nodes.at, now);
    c->hinted = false;
    c->state = WAITING;
    c->failures++;
    c->due_ms = now + pause_before_next(c);
    snprintf(c->facts.why, sizeof(c->facts.why), "%s", why);
    kw_log(KW_LOG_VERBOSE, "metadata node %s: Connection failed: %s (%s).", c->facts.node, why, kw_error_text(err));
    drop_link(c);
    kw_meta_nodes_advance(&c->nodes);
    tell_facts(c);
}

/* As retry_later(), but reports an outage once every node has failed. */
static void lose(struct kw_meta_client *c, int err, const char *why) {
    retry_later(c, err, why);
    if (c->failures < c->nodes.count) return;
    kw_meta_calls_give_up(&c->calls);
    if (c->told_down) return;
    c->told_down = true;
    c->opts.on_link(c->opts.ctx, false, &c->facts);
}

/* ---- deadlines ---- */

static void plan_move_on(struct kw_meta_client *c) {
    plan_move(c, (int)((c->nodes.at + 1) % c->nodes.count), false);
}

static void check_following(struct kw_meta_client *c, uint64_t now) {
    const struct kw_meta_call *oldest = TAILQ_FIRST(&c->calls.sent);
    if (!c->silent || now < silent_due_ms(c) + SECOND_LOOK_MS) {
        c->silent = now >= silent_due_ms(c);
    } else if (c->facts.overdue) {
        lose(c, KW_ETIMEOUT, "the node stopped responding");
        return;
    } else { /* its machine may be gone, and a primary with it: another node will tell of the fence */
        c->silent = false;
        c->facts.overdue = true;
        plan_move_on(c);
        tell_facts(c);
    }
    if (oldest && now >= oldest->deadline_ms + UNANSWERED_MS) {
        lose(c, KW_ETIMEOUT, "the node is not replying to commands");
        return;
    }
    if (now >= c->register_due_ms) sign_of_life(c);
    if (c->leaderless_due_ms && now >= c->leaderless_due_ms) {
        c->leaderless_due_ms = now + kw_backoff_next(&c->leaderless, kw_clock_us());
        plan_move_on(c);
    }
    move_if_due(c);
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
        if (now >= c->due_ms) lose(c, KW_ETIMEOUT, "the node did not respond");
        break;
    case FOLLOWING: check_following(c, now); break;
    case LEAVING:
        if (now >= c->due_ms) close_now(c);
        break;
    case CLOSED: return;
    }
    arm(c);
}

/* ---- public ---- */

static void or_default(unsigned *value, unsigned standard) {
    if (*value == 0) *value = standard;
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
        c->workers = opts->identity->workers;
    }
    if (opts->secret && opts->secret[0]) c->secret = kw_strdup(opts->secret);
    or_default(&c->opts.connect_timeout_ms, CONNECT_TIMEOUT_MS);
    or_default(&c->opts.overdue_ms, KW_LEASE_OVERDUE_MS);
    or_default(&c->opts.alive_timeout_ms, ALIVE_TIMEOUT_MS);
    or_default(&c->opts.register_ms, REGISTER_MS);
    or_default(&c->opts.ask_timeout_ms, ASK_TIMEOUT_MS);
    TAILQ_INIT(&c->calls.sent);
    TAILQ_INIT(&c->calls.waiting);
    c->nodes.at = (unsigned)(kw_clock_us() % c->nodes.count); /* not all clients at the first node */
    c->rounds = c->moves = (struct kw_backoff){.first_ms = BACKOFF_MIN_MS, .last_ms = BACKOFF_MAX_MS};
    c->leaderless = (struct kw_backoff){.first_ms = LEADERLESS_MIN_MS, .last_ms = LEADERLESS_MAX_MS};
    c->move_to = -1;
    int rc = uv_timer_init(loop, &c->timer);
    KW_ASSERT(rc == 0);
    c->timer.data = c;
    c->state = WAITING;
    c->due_ms = kw_clock_ms();
    arm(c);
    *out = c;
    return 0;
}

static bool is_too_large(const struct kw_str *command) {
    struct kw_resp_reader reader = kw_resp_reader_over(command->data, command->len);
    size_t bytes = 0;
    for (size_t argc = kw_resp_take_array(&reader); argc > 0; argc--)
        bytes += ARG_OVERHEAD + kw_resp_take_string(&reader).len;
    return bytes > KW_META_CLIENT_ASK_BYTES_MAX;
}

int kw_meta_client_ask(struct kw_meta_client *c, const struct kw_meta_client_ask *ask) {
    KW_ASSERT(ask->fn && ask->command.len > 0 && (ask->resp == 2 || ask->resp == 3));
    struct kw_meta_call *call = new_call(c, KW_META_CALL_ASK);
    call->frame = ask->command;
    bool now = c->state == FOLLOWING && c->move_to < 0 && TAILQ_EMPTY(&c->calls.waiting);
    int err = c->calls.asks >= KW_META_CLIENT_ASKS_MAX || is_too_large(&call->frame) ? KW_ELIMIT : 0;
    if (c->state == LEAVING || c->state == CLOSED || c->told_down) err = KW_EUNREACHABLE;
    if (!err && now) err = send_call(c, call);
    if (err) {
        kw_meta_call_finish(&c->calls, call, err, NULL, 0); /* it has no callback yet */
        return err;
    }
    call->fn = ask->fn;
    call->ctx = ask->ctx;
    call->resp = ask->resp;
    call->repeatable = ask->repeatable;
    if (!now) TAILQ_INSERT_TAIL(&c->calls.waiting, call, entry);
    c->calls.asks++;
    arm(c);
    return 0;
}

static void ignore_reply(void *ctx KW_UNUSED, int err KW_UNUSED, const char *reply KW_UNUSED, size_t len KW_UNUSED) {
}

int kw_meta_client_command(struct kw_meta_client *c, kw_meta_client_reply_fn *fn, void *ctx, const char *format, ...) {
    struct kw_meta_client_ask ask = {.resp = 2, .repeatable = true, .fn = fn ? fn : ignore_reply, .ctx = ctx};
    va_list values;
    va_start(values, format);
    kw_resp_command_vstart(&ask.command, 0, format, values);
    va_end(values);
    return kw_meta_client_ask(c, &ask);
}

void kw_meta_client_report(struct kw_meta_client *c, const char *settings) {
    if (strcmp(c->settings ? c->settings : "", settings ? settings : "") == 0) return;
    kw_free(c->settings);
    c->settings = settings ? kw_strdup(settings) : NULL;
    c->register_due_ms = kw_clock_ms();
    arm(c);
}

void kw_meta_client_facts(const struct kw_meta_client *c, struct kw_meta_client_facts *facts) {
    *facts = c->facts;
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
    say(c, KW_META_CALL_LEAVE, "KEYWAY PROXY REMOVE %s", c->id);
    arm(c);
}
