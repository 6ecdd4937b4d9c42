/*
 * The calls of a leader client. Happy path: a call gets a tag, its bytes leave at the end of the loop turn, the reply
 * comes with the tag, `fn` runs, and the call is freed.
 *
 * What can fail: there is no leader, it is lost, or it says that it leads no more. Then all calls wait until another
 * leader is known and has answered a question that needs a majority; they are sent to it with their tags, by which the
 * service knows those that it has carried out. A call that takes too long is answered here.
 *
 * A caller that leaves may have been granted a lock at that moment. So its call stays until the service has said that
 * it knows of the leaving; a grant that came before that is asked for once more, and left at once: then it is taken
 * back.
 *
 * There is one connection to each metadata node:
 *
 *   AWAY --timer--> CONNECTING --open--> GREETING (KEYWAY TAGGED) --reply--> UP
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
    SOON_MS = 10,        /* between two looks while calls wait for a leader */
    TICK_MS = 250,       /* at other times */
    LEFT_MS = 30 * 1000, /* how long a lock that nobody holds is followed */
    PAUSE_MIN_MS = 10,
    PAUSE_MAX_MS = 1000,
    CONNECT_MS = 1000,
    SILENT_MS = 3500, /* many signs of life have not come by then */
    FORGETFUL_MS =
        3000, /* without a leader for so long, terms may count from the beginning: the service is a new one */
    NAME_SIZE = 33,
};

enum peer_state { PEER_AWAY, PEER_CONNECTING, PEER_GREETING, PEER_UP };

/* The connection to one node. */
struct peer {
    struct kw_leader_client *client;
    struct kw_meta_link *link; /* own; NULL: none */
    enum peer_state state;
    uint64_t id;     /* of the node, when it is up */
    uint64_t due_ms; /* AWAY: next attempt; CONNECTING, GREETING: deadline */
    uint64_t heard_ms;
    struct kw_backoff pause;
    unsigned attempts;
};

struct kw_leader_client {
    uv_loop_t *loop;
    uv_timer_t timer;
    uv_prepare_t flush;
    unsigned handles; /* open */
    bool closing;
    char *secret;         /* own; NULL: none */
    char name[NAME_SIZE]; /* of all connections; with a tag the id of a request */
    /* Connections */
    struct kw_meta_nodes nodes;
    struct peer peers[KW_META_CLIENT_NODES_MAX]; /* of the same row in `nodes` */
    uint64_t term, leader_id;                    /* the newest that was heard of; 0: none */
    struct peer *leader;                         /* it is connected; NULL: not, or none is known */
    uint64_t leaderless_ms;                      /* since when there is none */
    /* Calls */
    struct kw_table calls;              /* by tag */
    TAILQ_HEAD(, kw_leader_call) order; /* the same, in order */
    unsigned unsent;
    uint64_t tag;             /* the last one */
    uint64_t probe;           /* tag of the question whether the leader has a majority; 0: none is under way */
    uint64_t probe_ms;        /* when to ask again */
    bool ready;               /* it has */
    kw_leader_event_fn *hear; /* NULL: nobody wants events */
    void *hear_ctx;
    struct kw_str out; /* for the leader, at the end of the loop turn */
    uint64_t timer_due_ms;
};

struct kw_leader_call {
    struct kw_table_node node;
    TAILQ_ENTRY(kw_leader_call) entry;
    uint64_t tag;
    uint64_t due_ms;   /* then it is given up */
    uint64_t until_ms; /* until when the command may wait; 0: it does not */
    unsigned timeout_ms;
    int resp;
    bool grants, any_reply;
    bool sent;    /* to the leader of now */
    bool doubt;   /* an earlier leader may have carried it out */
    bool left;    /* the caller has gone; the service is to confirm that it knows */
    bool granted; /* and before it did, there was a grant */
    bool (*fn)(void *ctx, const char *reply, size_t len);
    void *ctx;
    size_t len, wait_at; /* where the argument that says how long it waits belongs; 0: there is none */
    char frame[];        /* the words in RESP, without that argument */
};

/* ---- the list ---- */

static void drop(struct kw_leader_client *client, struct kw_leader_call *call) {
    kw_table_remove(&client->calls, &call->node);
    TAILQ_REMOVE(&client->order, call, entry);
    if (!call->sent) client->unsent--;
    kw_free(call);
}

/* ---- the timer ---- */

static void on_timer(uv_timer_t *timer);

static void arm(struct kw_leader_client *client) {
    uint64_t now = kw_clock_ms(), due = now + (client->unsent ? SOON_MS : TICK_MS);
    if (client->closing || (client->timer_due_ms && client->timer_due_ms <= due)) return;
    client->timer_due_ms = due;
    uv_update_time(client->loop);
    uv_timer_start(&client->timer, on_timer, due - now, 0);
}

/* ---- sending ---- */

static void put_leave(struct kw_leader_client *client, const struct kw_leader_call *call) {
    kw_str_resp_array(&client->out, 1);
    kw_str_resp_count(&client->out, call->tag);
}

static void put_words(struct kw_leader_client *client, const struct kw_leader_call *call, uint64_t now) {
    size_t head = call->wait_at ? call->wait_at : call->len;
    kw_str_append(&client->out, call->frame, head);
    if (!call->wait_at) return;
    /* Never 0, by which the command would only look. */
    kw_str_resp_count(&client->out, call->until_ms > now ? call->until_ms - now : 1);
    kw_str_append(&client->out, call->frame + head, call->len - head);
}

static void send_call(struct kw_leader_client *client, struct kw_leader_call *call) {
    uint64_t now = kw_clock_ms();
    put_words(client, call, now);
    if (call->left) put_leave(client, call);
    call->sent = true;
    client->unsent--;
    if (!call->left) call->due_ms = (call->until_ms > now ? call->until_ms : now) + call->timeout_ms;
}

static void send_all(struct kw_leader_client *client) {
    for (struct kw_leader_call *call = TAILQ_FIRST(&client->order); call && client->unsent;
         call = TAILQ_NEXT(call, entry)) {
        if (!call->sent) send_call(client, call);
    }
}

static void unsend(struct kw_leader_client *client, struct kw_leader_call *call, bool doubt) {
    uint64_t due = kw_clock_ms() + call->timeout_ms;
    if (!call->sent) return;
    call->sent = false;
    client->unsent++;
    call->doubt = call->doubt || doubt;
    if (!call->left && due < call->due_ms) call->due_ms = due;
}

/* ---- the leader ---- */

/* Asks whether it has a majority: a single question, however many calls wait. */
static void probe(struct kw_leader_client *client) {
    client->probe = ++client->tag;
    kw_resp_command(&client->out, "%llu LOCK CHECK - OWNER -", (unsigned long long)client->probe);
}

static void say_hear(struct kw_leader_client *client) {
    if (client->hear) kw_resp_command(&client->out, "%llu KEYWAY EVENTS", (unsigned long long)++client->tag);
}

void kw_leader_hear(struct kw_leader_client *client, kw_leader_event_fn *fn, void *ctx) {
    bool hears = client->hear != NULL;
    client->hear = fn;
    client->hear_ctx = ctx;
    if (!hears && client->ready) say_hear(client);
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
        unsend(client, call, true);
    if (client->leader) probe(client);
    arm(client);
}

/* The leader could not do it. It is asked again soon, unless another one appears. */
static void refused(struct kw_leader_client *client) {
    client->ready = false;
    if (client->probe) return;
    client->probe_ms = kw_clock_ms() + SOON_MS;
    arm(client);
}

/* ---- replies ---- */

/* A token, or whatever says yes in the reply to a lock library. */
static bool is_grant(const struct kw_leader_call *call, const char *reply) {
    return call->grants && (call->any_reply ? reply[0] != '-' : reply[0] == ':' && reply[1] != '0');
}

static bool tell(struct kw_leader_call *call, const char *reply, size_t len) {
    struct kw_str text = {0};
    bool told;
    if (call->resp == 2 && kw_meta_to_resp2(&text, reply, len) == 0)
        told = call->fn(call->ctx, text.data, text.len);
    else
        told = call->fn(call->ctx, reply, len);
    kw_str_deinit(&text);
    return told;
}

/* Nobody waits for the reply any more. What is granted all the same is followed until it is given back. */
void kw_leader_leave(struct kw_leader_client *client, struct kw_leader_call *call) {
    if (!call->grants || (!call->sent && !call->doubt)) {
        drop(client, call);
        return;
    }
    call->left = true;
    call->due_ms = kw_clock_ms() + LEFT_MS;
    if (call->sent) put_leave(client, call);
}

/* The service has said something of a call whose caller has gone. */
static void settle(struct kw_leader_client *client, struct kw_leader_call *call, const char *reply, size_t len) {
    static const char left[] = "+LEFT\r\n";
    if (len != sizeof(left) - 1 || memcmp(reply, left, len) != 0) {
        call->granted = is_grant(call, reply);
    } else if (call->granted) {
        call->granted = false;
        unsend(client, call, true);
        if (client->ready) send_call(client, call);
    } else {
        drop(client, call);
    }
}

static void answer(struct kw_leader_client *client, struct kw_leader_call *call, const char *reply, size_t len) {
    bool granted = is_grant(call, reply);
    if (tell(call, reply, len) || !granted) {
        drop(client, call);
        return;
    }
    call->left = true;
    call->due_ms = kw_clock_ms() + LEFT_MS;
    unsend(client, call, true);
    if (client->ready) send_call(client, call);
}

static void on_tagged_reply(struct kw_leader_client *client, uint64_t tag, const char *reply, size_t len) {
    bool refusal = kw_meta_is_unavailable(reply, len) || kw_resp_is_error(reply, len, "NOQUORUM");
    bool doubt = kw_resp_is_error(reply, len, "INDOUBT");
    if (tag == client->probe) {
        client->probe = 0;
        client->ready = !refusal;
        if (refusal) {
            refused(client);
        } else {
            say_hear(client);
            send_all(client);
        }
        return;
    }
    struct kw_table_node *node = kw_table_find(&client->calls, &tag, sizeof(tag));
    struct kw_leader_call *call = node ? KW_CONTAINER_OF(node, struct kw_leader_call, node) : NULL;
    if (!call || !call->sent) return;
    if (refusal || doubt) {
        unsend(client, call, doubt);
        refused(client);
    } else if (call->left) {
        settle(client, call, reply, len);
    } else {
        answer(client, call, reply, len);
    }
}

/* ---- connections ---- */

static void lose_peer(struct peer *peer, const char *why) {
    struct kw_leader_client *client = peer->client;
    char address[KW_META_CLIENT_ADDRESS_SIZE];
    kw_meta_node_print(&client->nodes.list[peer - client->peers], address);
    kw_log(KW_LOG_VERBOSE, "metadata node %s: Closed the connection for locks: %s.", address, why);
    if (peer->link) kw_meta_link_close(peer->link);
    peer->link = NULL;
    peer->state = PEER_AWAY;
    peer->due_ms = kw_clock_ms() + kw_backoff_next(&peer->pause, kw_clock_us());
    if (client->leader == peer) set_leader(client, NULL);
}

/* ---- who leads ---- */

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
    client->peers[index].pause = (struct kw_backoff){.first_ms = PAUSE_MIN_MS, .last_ms = PAUSE_MAX_MS};
    open_peer(&client->peers[index]);
}

/* A leader that is not connected: it may have joined lately, under an address that nobody has configured. */
static void learn(struct kw_leader_client *client, const struct kw_arg *address) {
    unsigned before = client->nodes.count;
    int index = kw_meta_nodes_learn(&client->nodes, address->data, address->len);
    if (index >= 0 && (unsigned)index >= before) add_peer(client, (unsigned)index);
}

static void on_alive(struct kw_leader_client *client, const struct kw_meta_push *push) {
    if (push->leader_id == 0 || push->term < client->term) return;
    client->term = push->term;
    client->leader_id = push->leader_id;
    struct peer *leader = find_up(client, push->leader_id);
    if (!leader) learn(client, &push->leader);
    set_leader(client, leader);
}

/* ---- what a node says ---- */

static void on_push(void *ctx, const struct kw_meta_push *push) {
    struct peer *peer = ctx;
    struct kw_leader_client *client = peer->client;
    peer->heard_ms = kw_clock_ms();
    if (push->kind == KW_META_PUSH_ALIVE) {
        on_alive(client, push);
    } else if (push->kind == KW_META_PUSH_LOCK && peer == client->leader && client->hear) {
        client->hear(client->hear_ctx, &push->bytes, &push->text);
    }
}

static void on_rejected(void *ctx, const char *bytes, size_t len, bool by_guard KW_UNUSED) {
    char why[KW_META_CLIENT_WHY_SIZE];
    snprintf(why, sizeof(why), "%.*s", (int)(len < 3 ? 0 : len - 3), bytes + 1);
    lose_peer(ctx, why);
}

/* KEYWAY TAGGED returns the node's ID. */
static void on_greeting(struct peer *peer, const char *bytes, size_t len) {
    if (bytes[0] == '-') {
        on_rejected(peer, bytes, len, false);
    } else if (bytes[0] == ':') {
        peer->id = kw_digits(bytes + 1, bytes + len - 2);
        peer->state = PEER_UP;
        kw_backoff_reset(&peer->pause);
        if (peer->id == peer->client->leader_id && !peer->client->leader) set_leader(peer->client, peer);
    }
}

/* [tag, reply] */
static bool split(const char *bytes, size_t len, uint64_t *tag, size_t *at) {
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
    peer->heard_ms = kw_clock_ms();
    if (!bytes) {
        lose_peer(peer, "received an oversized reply");
    } else if (peer->state == PEER_GREETING) {
        on_greeting(peer, bytes, len);
    } else if (!split(bytes, len, &tag, &at)) {
        lose_peer(peer, "received a reply without a tag");
    } else if (peer == peer->client->leader) {
        /* Another node answers what it was asked when it led: the leader of today is asked, too. */
        on_tagged_reply(peer->client, tag, bytes + at, len - at);
    }
}

/* ---- connecting ---- */

static void on_open(void *ctx) {
    struct peer *peer = ctx;
    struct kw_str out = {0};
    kw_resp_command(&out, "KEYWAY TAGGED %s", peer->client->name);
    peer->state = PEER_GREETING;
    if (kw_meta_link_send(peer->link, out.data, out.len) != 0) lose_peer(peer, "the node is not reading requests");
    kw_str_deinit(&out);
}

static void on_end(void *ctx, int err KW_UNUSED, const char *why) {
    lose_peer(ctx, why);
}

static void open_peer(struct peer *peer) {
    struct kw_leader_client *client = peer->client;
    const struct kw_meta_node *node = &client->nodes.list[peer - client->peers];
    static const struct kw_meta_link_hooks hooks = {on_open, on_rejected, on_reply, on_push, on_end};
    peer->state = PEER_CONNECTING;
    peer->heard_ms = kw_clock_ms();
    peer->due_ms = peer->heard_ms + CONNECT_MS;
    peer->link = kw_meta_link_open(client->loop, node, client->secret, peer->attempts++, &hooks, peer);
}

static void check_peers(struct kw_leader_client *client, uint64_t now_ms) {
    if (!client->leader && now_ms >= client->leaderless_ms + FORGETFUL_MS) client->term = 0;
    for (unsigned i = 0; i < client->nodes.count; i++) {
        struct peer *peer = &client->peers[i];
        if (peer->state == PEER_UP) {
            if (now_ms >= peer->heard_ms + SILENT_MS) lose_peer(peer, "the node stopped responding");
        } else if (now_ms < peer->due_ms) {
            continue;
        } else if (peer->state == PEER_AWAY) {
            open_peer(peer);
        } else {
            lose_peer(peer, "the node did not respond");
        }
    }
}

static void on_flush(uv_prepare_t *handle) {
    struct kw_leader_client *client = handle->data;
    if (client->out.len == 0) return;
    int err = client->leader ? kw_meta_link_send(client->leader->link, client->out.data, client->out.len) : 0;
    kw_str_clear(&client->out);
    if (err) lose_peer(client->leader, "the node is not reading requests");
}

/* ---- deadlines ---- */

static void give_up(struct kw_leader_client *client, struct kw_leader_call *call) {
    static const char doubt[] = "-INDOUBT the metadata service did not respond in time, so the command may or may not "
                                "have been applied. It is safe to retry with the same REQ\r\n";
    static const char none[] =
        "-NOQUORUM the metadata service has no reachable leader. No changes were made. Try again later\r\n";
    if (call->left) {
        drop(client, call);
    } else if (call->sent || call->doubt) {
        tell(call, doubt, sizeof(doubt) - 1);
        kw_leader_leave(client, call);
    } else {
        tell(call, none, sizeof(none) - 1);
        drop(client, call);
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
        if (now >= call->due_ms) give_up(client, call);
    }
    arm(client);
}

/* ---- public ---- */

/* The number behind the word that it belongs to; words that are none are left to the service to refuse. */
static uint64_t wait_of(const struct kw_leader_ask *ask) {
    const struct kw_arg *arg = &ask->argv[ask->wait_at];
    size_t ms = ask->wait_at ? kw_digits(arg->data, arg->data + arg->len) : SIZE_MAX;
    return ms != SIZE_MAX && ms < UINT32_MAX ? ms : 0;
}

struct kw_leader_call *kw_leader_ask(struct kw_leader_client *client, const struct kw_leader_ask *ask) {
    struct kw_str frame = {0};
    uint64_t now = kw_clock_ms(), wait_ms = wait_of(ask);
    size_t wait_at = 0;
    kw_str_resp_array(&frame, ask->argc + (ask->user ? 4 : 1));
    kw_str_resp_count(&frame, client->tag + 1);
    if (ask->user) {
        kw_str_resp_text(&frame, "KEYWAY");
        kw_str_resp_text(&frame, "AS");
        kw_str_resp_text(&frame, ask->user);
    }
    for (size_t i = 0; i < ask->argc; i++) {
        if (wait_ms && i == ask->wait_at)
            wait_at = frame.len;
        else
            kw_str_resp_bulk(&frame, ask->argv[i].data, ask->argv[i].len);
    }
    struct kw_leader_call *call = kw_calloc(1, sizeof(*call) + frame.len);
    memcpy(call->frame, frame.data, frame.len);
    call->len = frame.len;
    call->wait_at = wait_at;
    call->until_ms = wait_ms ? now + wait_ms : 0;
    call->timeout_ms = ask->timeout_ms;
    call->due_ms = now + ask->timeout_ms;
    call->resp = ask->resp;
    call->grants = ask->grants;
    call->any_reply = ask->any_reply;
    call->fn = ask->fn;
    call->ctx = ask->ctx;
    kw_str_deinit(&frame);
    call->tag = ++client->tag;
    kw_table_add(&client->calls, &call->node, &call->tag, sizeof(call->tag));
    TAILQ_INSERT_TAIL(&client->order, call, entry);
    client->unsent++;
    if (client->ready) send_call(client, call);
    arm(client);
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
    arm(client);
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
    on_flush(&client->flush); /* who has left */
    client->closing = true;
    client->leader = NULL;
    for (unsigned i = 0; i < client->nodes.count; i++) {
        if (client->peers[i].link) kw_meta_link_close(client->peers[i].link);
    }
    while (!TAILQ_EMPTY(&client->order)) drop(client, TAILQ_FIRST(&client->order));
    uv_close((uv_handle_t *)&client->timer, on_closed);
    uv_close((uv_handle_t *)&client->flush, on_closed);
}
