/*
 * Tracks the calls of a leader client. Normally a call gets a tag and is written at the end of the loop iteration. When
 * the reply with that tag arrives, `fn` runs and the call is freed.
 *
 * If the leader is unknown, lost or deposed, all calls wait until a leader has passed a probe that needs a quorum. They
 * are resent with the same tags, which the service uses to deduplicate them. A call that times out fails locally.
 *
 * Cancellation can race with a grant, so a canceled call is kept until the service acknowledges the cancellation. If
 * the lock was granted first, the call is resent and canceled immediately, which releases the lock.
 *
 * There is one connection to each metadata node:
 *
 *   DOWN --timer--> CONNECTING --open--> GREETING (KEYWAY TAGGED) --reply--> UP
 *
 * Every node that is up reports the leader in its heartbeats. The highest term wins, because a frozen or partitioned
 * leader does not know its successor. A node that is down, unresponsive or rejects the secret is retried with backoff.
 */
#include "raft/client/leader_client.h"

#include <stdio.h>
#include <string.h>
#include <sys/queue.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/log.h"
#include "base/net/backoff.h"
#include "base/random.h"
#include "base/resp/command.h"
#include "base/resp/reader.h"
#include "base/table.h"
#include "raft/client/meta_link.h"

enum {
    RETRY_MS = 10,                 /* timer interval while calls wait for a leader */
    TICK_MS = 250,                 /* timer interval otherwise */
    CANCEL_TIMEOUT_MS = 30 * 1000, /* how long a canceled call is tracked */
    BACKOFF_MIN_MS = 10,
    BACKOFF_MAX_MS = 1000,
    CONNECT_MS = 1000,
    ALIVE_TIMEOUT_MS = 3500, /* covers several missed heartbeats */
    TERM_RESET_MS = 3000, /* leaderless time after which a lower term is accepted, in case the service was recreated */
    NAME_SIZE = 33,
};

enum peer_state { PEER_DOWN, PEER_CONNECTING, PEER_GREETING, PEER_UP };

/* The connection to one node. */
struct peer {
    struct kw_leader_client *client;
    struct kw_meta_link *link; /* owned; may be NULL */
    enum peer_state state;
    uint64_t id;     /* node ID, valid when up */
    uint64_t due_ms; /* DOWN: next attempt; CONNECTING, GREETING: deadline */
    uint64_t last_seen_ms;
    struct kw_backoff backoff;
    unsigned attempts;
};

struct kw_leader_client {
    uv_loop_t *loop;
    uv_timer_t timer;
    uv_prepare_t flush;
    unsigned handles; /* open libuv handles */
    bool closing;
    char *secret;         /* owned; may be NULL */
    char name[NAME_SIZE]; /* shared by all connections; name and tag form a request ID */
    /* Connections */
    struct kw_meta_nodes nodes;
    struct peer peers[KW_META_CLIENT_NODES_MAX]; /* parallel to `nodes` */
    uint64_t term, leader_id;                    /* newest reported; 0: none */
    struct peer *leader;                         /* NULL if unknown or not connected */
    uint64_t leaderless_ms;                      /* when the leader was lost */
    /* Calls */
    struct kw_table calls;              /* by tag */
    TAILQ_HEAD(, kw_leader_call) order; /* in submission order */
    unsigned unsent, canceled;
    uint64_t tag;                 /* last tag assigned */
    uint64_t probe;               /* tag of the quorum probe in flight; 0: none */
    uint64_t probe_ms;            /* time of the next probe */
    bool ready;                   /* the leader has passed the probe */
    kw_leader_event_fn *on_event; /* NULL: not subscribed */
    void *event_ctx;
    struct kw_str out; /* written to the leader at the end of the loop iteration */
    uint64_t timer_due_ms;
};

struct kw_leader_call {
    struct kw_table_node node;
    TAILQ_ENTRY(kw_leader_call) entry;
    uint64_t tag;
    uint64_t due_ms;   /* deadline */
    uint64_t until_ms; /* end of the command's wait; 0: it does not wait */
    unsigned timeout_ms;
    int resp;
    bool grants, any_reply, at_most_once;
    bool sent;     /* to the current leader */
    bool in_doubt; /* an earlier leader may have run it */
    bool canceled; /* waiting for the service to acknowledge the cancellation */
    bool granted;  /* the lock was granted before that acknowledgment */
    bool (*fn)(void *ctx, const char *reply, size_t len);
    void *ctx;
    size_t len, wait_at; /* wait_at: offset of the wait argument; 0: none */
    char frame[];        /* the command in RESP, without the wait argument */
};

/* ---- call list ---- */

static void remove_call(struct kw_leader_client *client, struct kw_leader_call *call) {
    kw_table_remove(&client->calls, &call->node);
    TAILQ_REMOVE(&client->order, call, entry);
    if (!call->sent) client->unsent--;
    if (call->canceled) client->canceled--;
    kw_free(call);
}

/* ---- timer ---- */

static void on_timer(uv_timer_t *timer);

static void arm_timer(struct kw_leader_client *client) {
    uint64_t now = kw_clock_ms(), due = now + (client->unsent ? RETRY_MS : TICK_MS);
    if (client->closing || (client->timer_due_ms && client->timer_due_ms <= due)) return;
    client->timer_due_ms = due;
    uv_update_time(client->loop);
    uv_timer_start(&client->timer, on_timer, due - now, 0);
}

/* ---- sending ---- */

static void append_cancel(struct kw_leader_client *client, const struct kw_leader_call *call) {
    kw_str_resp_array(&client->out, 1);
    kw_str_resp_count(&client->out, call->tag);
}

static void append_command(struct kw_leader_client *client, const struct kw_leader_call *call, uint64_t now) {
    size_t head = call->wait_at ? call->wait_at : call->len;
    kw_str_append(&client->out, call->frame, head);
    if (!call->wait_at) return;
    /* Send at least 1, because 0 would make the command nonblocking. */
    kw_str_resp_count(&client->out, call->until_ms > now ? call->until_ms - now : 1);
    kw_str_append(&client->out, call->frame + head, call->len - head);
}

static void send_call(struct kw_leader_client *client, struct kw_leader_call *call) {
    uint64_t now = kw_clock_ms();
    if (call->at_most_once && call->in_doubt) {
        call->due_ms = now; /* the timer fails it */
        return;
    }
    append_command(client, call, now);
    if (call->canceled) append_cancel(client, call);
    call->sent = true;
    client->unsent--;
    if (!call->canceled) call->due_ms = (call->until_ms > now ? call->until_ms : now) + call->timeout_ms;
}

static void send_all(struct kw_leader_client *client) {
    for (struct kw_leader_call *call = TAILQ_FIRST(&client->order); call && client->unsent;
         call = TAILQ_NEXT(call, entry)) {
        if (!call->sent) send_call(client, call);
    }
}

static void requeue(struct kw_leader_client *client, struct kw_leader_call *call, bool doubt) {
    uint64_t due = kw_clock_ms() + call->timeout_ms;
    if (!call->sent) return;
    call->sent = false;
    client->unsent++;
    call->in_doubt = call->in_doubt || doubt;
    if (!call->canceled && due < call->due_ms) call->due_ms = due;
}

/* ---- leader state ---- */

/* Checks that the leader has a quorum. One probe serves all waiting calls. */
static void probe(struct kw_leader_client *client) {
    client->probe = ++client->tag;
    kw_resp_command(&client->out, "%llu LOCK CHECK - OWNER -", (unsigned long long)client->probe);
}

static void send_subscribe(struct kw_leader_client *client) {
    if (client->on_event) kw_resp_command(&client->out, "%llu KEYWAY EVENTS", (unsigned long long)++client->tag);
}

void kw_leader_subscribe(struct kw_leader_client *client, kw_leader_event_fn *fn, void *ctx) {
    bool subscribed = client->on_event != NULL;
    client->on_event = fn;
    client->event_ctx = ctx;
    if (!subscribed && client->ready) send_subscribe(client);
}

/* `peer` is NULL if no leader is known or connected. Calls that were sent to the previous leader are in doubt. */
static void set_leader(struct kw_leader_client *client, struct peer *peer) {
    if (client->leader == peer) return;
    client->leader = peer;
    if (!peer) client->leaderless_ms = kw_clock_ms();
    kw_str_clear(&client->out);
    client->ready = false;
    client->probe = 0;
    for (struct kw_leader_call *call = TAILQ_FIRST(&client->order); call; call = TAILQ_NEXT(call, entry))
        requeue(client, call, true);
    if (client->leader) probe(client);
    arm_timer(client);
}

/* Schedules another probe after the leader rejected a command. */
static void schedule_probe(struct kw_leader_client *client) {
    client->ready = false;
    if (client->probe) return;
    client->probe_ms = kw_clock_ms() + RETRY_MS;
    arm_timer(client);
}

/* ---- replies ---- */

/* Returns true if the reply may grant a lock: a token, or any success reply to a lock library. */
static bool is_grant(const struct kw_leader_call *call, const char *reply) {
    return call->grants && (call->any_reply ? reply[0] != '-' : reply[0] == ':' && reply[1] != '0');
}

static bool invoke_callback(struct kw_leader_call *call, const char *reply, size_t len) {
    struct kw_str text = {0};
    bool delivered;
    if (call->resp == 2 && kw_meta_to_resp2(&text, reply, len) == 0)
        delivered = call->fn(call->ctx, text.data, text.len);
    else
        delivered = call->fn(call->ctx, reply, len);
    kw_str_deinit(&text);
    return delivered;
}

static void mark_canceled(struct kw_leader_client *client, struct kw_leader_call *call) {
    client->canceled += !call->canceled;
    call->canceled = true;
    call->due_ms = kw_clock_ms() + CANCEL_TIMEOUT_MS;
}

bool kw_leader_is_canceling(const struct kw_leader_client *client) {
    return client->canceled > 0;
}

/* A call that may still be granted a lock is tracked until the lock is released. */
void kw_leader_cancel(struct kw_leader_client *client, struct kw_leader_call *call) {
    if (!call->grants || (!call->sent && !call->in_doubt)) {
        remove_call(client, call);
        return;
    }
    mark_canceled(client, call);
    if (call->sent) append_cancel(client, call);
}

/* Handles a reply to a canceled call. */
static void on_canceled_reply(struct kw_leader_client *client, struct kw_leader_call *call, const char *reply,
                              size_t len) {
    static const char left[] = "+LEFT\r\n";
    if (len != sizeof(left) - 1 || memcmp(reply, left, len) != 0) {
        call->granted = is_grant(call, reply);
    } else if (call->granted) {
        call->granted = false;
        requeue(client, call, true);
        if (client->ready) send_call(client, call);
    } else {
        remove_call(client, call);
    }
}

static void complete_call(struct kw_leader_client *client, struct kw_leader_call *call, const char *reply, size_t len) {
    bool granted = is_grant(call, reply);
    if (invoke_callback(call, reply, len) || !granted) {
        remove_call(client, call);
        return;
    }
    mark_canceled(client, call);
    requeue(client, call, true);
    if (client->ready) send_call(client, call);
}

static void on_tagged_reply(struct kw_leader_client *client, uint64_t tag, const char *reply, size_t len) {
    bool rejected = kw_meta_is_unavailable(reply, len) || kw_resp_is_error(reply, len, "NOQUORUM");
    bool doubt = kw_resp_is_error(reply, len, "INDOUBT");
    if (tag == client->probe) {
        client->probe = 0;
        client->ready = !rejected;
        if (rejected) {
            schedule_probe(client);
        } else {
            send_subscribe(client);
            send_all(client);
        }
        return;
    }
    struct kw_table_node *node = kw_table_find(&client->calls, &tag, sizeof(tag));
    struct kw_leader_call *call = node ? KW_CONTAINER_OF(node, struct kw_leader_call, node) : NULL;
    if (!call || !call->sent) return;
    if (rejected || doubt) {
        requeue(client, call, doubt);
        schedule_probe(client);
    } else if (call->canceled) {
        on_canceled_reply(client, call, reply, len);
    } else {
        complete_call(client, call, reply, len);
    }
}

/* ---- connections ---- */

static void disconnect_peer(struct peer *peer, const char *why) {
    struct kw_leader_client *client = peer->client;
    char address[KW_META_CLIENT_ADDRESS_SIZE];
    kw_meta_node_print(&client->nodes.list[peer - client->peers], address);
    kw_log(KW_LOG_VERBOSE, "metadata node %s: Closed the connection for locks: %s.", address, why);
    if (peer->link) kw_meta_link_close(peer->link);
    peer->link = NULL;
    peer->state = PEER_DOWN;
    peer->due_ms = kw_clock_ms() + kw_backoff_next(&peer->backoff, kw_clock_us());
    if (client->leader == peer) set_leader(client, NULL);
}

/* ---- leader discovery ---- */

static struct peer *find_up(struct kw_leader_client *client, uint64_t id) {
    for (unsigned i = 0; i < client->nodes.count; i++) {
        struct peer *peer = &client->peers[i];
        if (peer->state == PEER_UP && peer->id == id) return peer;
    }
    return NULL;
}

static void open_peer(struct peer *peer);

static void add_peer(struct kw_leader_client *client, unsigned index) {
    client->peers[index].client = client;
    client->peers[index].backoff = (struct kw_backoff){.min_ms = BACKOFF_MIN_MS, .max_ms = BACKOFF_MAX_MS};
    open_peer(&client->peers[index]);
}

/* Connects to a leader at an unknown address, such as a member that joined recently. */
static void add_leader_address(struct kw_leader_client *client, const struct kw_arg *address) {
    unsigned before = client->nodes.count;
    int index = kw_meta_nodes_learn(&client->nodes, address->data, address->len);
    if (index >= 0 && (unsigned)index >= before) add_peer(client, (unsigned)index);
}

static void on_alive(struct kw_leader_client *client, const struct kw_meta_push *push) {
    if (push->leader_id == 0 || push->term < client->term) return;
    client->term = push->term;
    client->leader_id = push->leader_id;
    struct peer *leader = find_up(client, push->leader_id);
    if (!leader) add_leader_address(client, &push->leader);
    set_leader(client, leader);
}

/* ---- input ---- */

static void on_push(void *ctx, const struct kw_meta_push *push) {
    struct peer *peer = ctx;
    struct kw_leader_client *client = peer->client;
    peer->last_seen_ms = kw_clock_ms();
    if (push->kind == KW_META_PUSH_ALIVE) {
        on_alive(client, push);
    } else if (push->kind == KW_META_PUSH_LOCK && peer == client->leader && client->on_event) {
        client->on_event(client->event_ctx, &push->bytes, &push->text);
    }
}

static void on_rejected(void *ctx, const char *bytes, size_t len, bool by_guard KW_UNUSED) {
    char why[KW_META_CLIENT_WHY_SIZE];
    snprintf(why, sizeof(why), "%.*s", (int)(len < 3 ? 0 : len - 3), bytes + 1);
    disconnect_peer(ctx, why);
}

/* KEYWAY TAGGED returns the node's ID. */
static void on_greeting(struct peer *peer, const char *bytes, size_t len) {
    if (bytes[0] == '-') {
        on_rejected(peer, bytes, len, false);
    } else if (bytes[0] == ':') {
        peer->id = kw_digits(bytes + 1, bytes + len - 2);
        peer->state = PEER_UP;
        kw_backoff_reset(&peer->backoff);
        if (peer->id == peer->client->leader_id && !peer->client->leader) set_leader(peer->client, peer);
    }
}

/* Parses [tag, reply] and sets `at` to the offset of the reply. */
static bool parse_tagged_reply(const char *bytes, size_t len, uint64_t *tag, size_t *at) {
    static const char head[] = "*2\r\n:";
    size_t head_len = sizeof(head) - 1;
    if (len < head_len || memcmp(bytes, head, head_len) != 0) return false;
    const char *end = memchr(bytes + head_len, '\r', len - head_len);
    size_t number = end ? kw_digits(bytes + head_len, end) : SIZE_MAX;
    *tag = number;
    *at = end ? (size_t)(end - bytes) + 2 : 0;
    return number != SIZE_MAX && *at < len;
}

static void on_reply(void *ctx, const char *bytes, size_t len) {
    struct peer *peer = ctx;
    uint64_t tag;
    size_t at;
    peer->last_seen_ms = kw_clock_ms();
    if (!bytes) {
        disconnect_peer(peer, "received an oversized reply");
    } else if (peer->state == PEER_GREETING) {
        on_greeting(peer, bytes, len);
    } else if (!parse_tagged_reply(bytes, len, &tag, &at)) {
        disconnect_peer(peer, "received a reply without a tag");
    } else if (peer == peer->client->leader) {
        /* Replies from a former leader are ignored, because its calls are resent to the current one. */
        on_tagged_reply(peer->client, tag, bytes + at, len - at);
    }
}

/* ---- connecting ---- */

static void on_open(void *ctx) {
    struct peer *peer = ctx;
    struct kw_str out = {0};
    kw_resp_command(&out, "KEYWAY TAGGED %s", peer->client->name);
    peer->state = PEER_GREETING;
    if (kw_meta_link_send(peer->link, out.data, out.len) != 0)
        disconnect_peer(peer, "the node is not reading requests");
    kw_str_deinit(&out);
}

static void on_end(void *ctx, int err KW_UNUSED, const char *why) {
    disconnect_peer(ctx, why);
}

static void open_peer(struct peer *peer) {
    struct kw_leader_client *client = peer->client;
    const struct kw_meta_node *node = &client->nodes.list[peer - client->peers];
    static const struct kw_meta_link_hooks hooks = {on_open, on_rejected, on_reply, on_push, on_end};
    peer->state = PEER_CONNECTING;
    peer->last_seen_ms = kw_clock_ms();
    peer->due_ms = peer->last_seen_ms + CONNECT_MS;
    peer->link = kw_meta_link_open(client->loop, node, client->secret, peer->attempts++, &hooks, peer);
}

static void check_peers(struct kw_leader_client *client, uint64_t now_ms) {
    if (!client->leader && now_ms >= client->leaderless_ms + TERM_RESET_MS) client->term = 0;
    for (unsigned i = 0; i < client->nodes.count; i++) {
        struct peer *peer = &client->peers[i];
        if (peer->state == PEER_UP) {
            if (now_ms >= peer->last_seen_ms + ALIVE_TIMEOUT_MS) disconnect_peer(peer, "the node stopped responding");
        } else if (now_ms < peer->due_ms) {
            continue;
        } else if (peer->state == PEER_DOWN) {
            open_peer(peer);
        } else {
            disconnect_peer(peer, "the node did not respond");
        }
    }
}

static void on_flush(uv_prepare_t *handle) {
    struct kw_leader_client *client = handle->data;
    if (client->out.len == 0) return;
    int err = client->leader ? kw_meta_link_send(client->leader->link, client->out.data, client->out.len) : 0;
    kw_str_clear(&client->out);
    if (err) disconnect_peer(client->leader, "the node is not reading requests");
}

/* ---- deadlines ---- */

static void expire_call(struct kw_leader_client *client, struct kw_leader_call *call) {
    static const char doubt[] = "-INDOUBT the metadata service did not respond in time, so the command may or may not "
                                "have been applied. It is safe to retry with the same REQ\r\n";
    static const char none[] =
        "-NOQUORUM the metadata service has no reachable leader. No changes were made. Try again later\r\n";
    if (call->canceled) {
        remove_call(client, call);
    } else if (call->sent || call->in_doubt) {
        invoke_callback(call, doubt, sizeof(doubt) - 1);
        kw_leader_cancel(client, call);
    } else {
        invoke_callback(call, none, sizeof(none) - 1);
        remove_call(client, call);
    }
}

static void on_timer(uv_timer_t *timer) {
    struct kw_leader_client *client = timer->data;
    uint64_t now = kw_clock_ms();
    struct kw_leader_call *next;
    client->timer_due_ms = 0;
    check_peers(client, now);
    if (client->leader && !client->ready && !client->probe && now >= client->probe_ms) probe(client);
    for (struct kw_leader_call *call = TAILQ_FIRST(&client->order); call; call = next) {
        next = TAILQ_NEXT(call, entry);
        if (now >= call->due_ms) expire_call(client, call);
    }
    arm_timer(client);
}

/* ---- public ---- */

/* Returns the command's wait in ms, or 0. Invalid values are left for the service to reject. */
static uint64_t parse_wait_ms(const struct kw_leader_request *request) {
    const struct kw_arg *arg = &request->argv[request->wait_at];
    size_t ms = request->wait_at ? kw_digits(arg->data, arg->data + arg->len) : SIZE_MAX;
    return ms != SIZE_MAX && ms < UINT32_MAX ? ms : 0;
}

struct kw_leader_call *kw_leader_send(struct kw_leader_client *client, const struct kw_leader_request *request) {
    struct kw_str frame = {0};
    uint64_t now = kw_clock_ms(), wait_ms = parse_wait_ms(request);
    size_t wait_at = 0;
    kw_str_resp_array(&frame, request->argc + (request->user ? 4 : 1));
    kw_str_resp_count(&frame, client->tag + 1);
    if (request->user) {
        kw_str_resp_text(&frame, "KEYWAY");
        kw_str_resp_text(&frame, "AS");
        kw_str_resp_text(&frame, request->user);
    }
    for (size_t i = 0; i < request->argc; i++) {
        if (wait_ms && i == request->wait_at)
            wait_at = frame.len;
        else
            kw_str_resp_bulk(&frame, request->argv[i].data, request->argv[i].len);
    }
    struct kw_leader_call *call = kw_calloc(1, sizeof(*call) + frame.len);
    memcpy(call->frame, frame.data, frame.len);
    call->len = frame.len;
    call->wait_at = wait_at;
    call->until_ms = wait_ms ? now + wait_ms : 0;
    call->timeout_ms = request->timeout_ms;
    call->due_ms = now + request->timeout_ms;
    call->resp = request->resp;
    call->grants = request->grants;
    call->any_reply = request->any_reply;
    call->at_most_once = request->at_most_once;
    call->fn = request->fn;
    call->ctx = request->ctx;
    kw_str_deinit(&frame);
    call->tag = ++client->tag;
    kw_table_add(&client->calls, &call->node, &call->tag, sizeof(call->tag));
    TAILQ_INSERT_TAIL(&client->order, call, entry);
    client->unsent++;
    if (client->ready) send_call(client, call);
    arm_timer(client);
    return call;
}

int kw_leader_client_new(struct kw_leader_client **out, uv_loop_t *loop, const char *nodes, const char *secret) {
    struct kw_leader_client *client = kw_calloc(1, sizeof(*client));
    int err = kw_meta_nodes_init(&client->nodes, nodes);
    if (err) {
        kw_free(client);
        return err;
    }
    kw_random_hex(client->name, sizeof(client->name));
    client->loop = loop;
    if (secret[0]) client->secret = kw_strdup(secret);
    uv_timer_init(loop, &client->timer);
    uv_prepare_init(loop, &client->flush);
    client->handles = 2;
    client->timer.data = client->flush.data = client;
    uv_prepare_start(&client->flush, on_flush);
    client->leaderless_ms = kw_clock_ms();
    TAILQ_INIT(&client->order);
    for (unsigned i = 0; i < client->nodes.count; i++) add_peer(client, i);
    arm_timer(client);
    *out = client;
    return 0;
}

static void on_closed(uv_handle_t *handle) {
    struct kw_leader_client *client = handle->data;
    if (--client->handles > 0) return;
    kw_table_deinit(&client->calls);
    kw_str_deinit(&client->out);
    kw_free(client->secret);
    kw_free(client);
}

void kw_leader_client_close(struct kw_leader_client *client) {
    on_flush(&client->flush); /* send pending cancellations */
    client->closing = true;
    client->leader = NULL;
    for (unsigned i = 0; i < client->nodes.count; i++) {
        if (client->peers[i].link) kw_meta_link_close(client->peers[i].link);
    }
    while (!TAILQ_EMPTY(&client->order)) remove_call(client, TAILQ_FIRST(&client->order));
    uv_close((uv_handle_t *)&client->timer, on_closed);
    uv_close((uv_handle_t *)&client->flush, on_closed);
}
