/*
 * The connections of a leader client, one to each metadata node:
 *
 *   AWAY --timer--> CONNECTING --open--> GREETING (HELLO 3, KEYWAY TAGGED) --both answered--> UP
 *
 * Every node that is up says who leads, as a sign of life and when that changes. The highest term is right: a leader
 * that is frozen or cut off does not know of the next one. What can fail: a node is down, silent, or refuses the
 * secret; it is tried again after a pause that grows. Everything else is the business of leader_client.c.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/log.h"
#include "raft/client/leader_internal.h"
#include "raft/client/meta_frame.h"
#include "raft/client/meta_guard.h"
#include "raft/client/meta_link.h"

enum {
    PAUSE_MIN_MS = 10,
    PAUSE_MAX_MS = 1000,
    CONNECT_MS = 1000,
    SILENT_MS = 3500, /* many signs of life have not come by then */
    FORGETFUL_MS =
        3000, /* without a leader for so long, terms may count from the beginning: the service is a new one */
};

static void set_leader(struct kw_leader_client *client, struct kw_leader_peer *peer) {
    if (client->leader == peer) return;
    client->leader = peer;
    if (!peer) client->leaderless_ms = kw_clock_ms();
    kw_leader_changed(client);
}

void kw_leader_peer_lose(struct kw_leader_peer *peer, const char *why) {
    struct kw_leader_client *client = peer->client;
    char address[KW_META_CLIENT_ADDRESS_SIZE];
    kw_meta_node_print(&client->nodes.list[peer - client->peers], address);
    kw_log(KW_LOG_VERBOSE, "metadata node %s: Closed the connection for locks: %s.", address, why);
    if (peer->link) kw_meta_link_close(peer->link);
    peer->link = NULL;
    peer->state = KW_PEER_AWAY;
    peer->due_ms = kw_clock_ms() + kw_backoff_next(&peer->pause, kw_clock_us());
    if (client->leader == peer) set_leader(client, NULL);
}

/* ---- who leads ---- */

static struct kw_leader_peer *find_up(struct kw_leader_client *client, uint64_t id) {
    for (unsigned i = 0; i < client->nodes.count; i++) {
        struct kw_leader_peer *peer = &client->peers[i];
        if (peer->state == KW_PEER_UP && peer->id == id) return peer;
    }
    return NULL;
}

static void open_peer(struct kw_leader_peer *peer);

/* A leader that is not connected: it may have joined lately, under an address that nobody has configured. */
static void learn(struct kw_leader_client *client, const struct kw_arg *address) {
    unsigned before = client->nodes.count;
    int index = kw_meta_nodes_learn(&client->nodes, address->data, address->len);
    if (index >= 0 && (unsigned)index >= before) open_peer(&client->peers[index]);
}

static void on_alive(struct kw_leader_client *client, const struct kw_meta_push *push) {
    if (push->leader_id == 0 || push->term < client->term) return;
    client->term = push->term;
    client->leader_id = push->leader_id;
    struct kw_leader_peer *leader = find_up(client, push->leader_id);
    if (!leader) learn(client, &push->leader);
    set_leader(client, leader);
}

/* ---- what a node says ---- */

static void on_push(struct kw_leader_peer *peer, const char *bytes, size_t len) {
    struct kw_meta_push push;
    if (kw_meta_push_parse(&push, bytes, len) != 0) {
        kw_leader_peer_lose(peer, "received a malformed push message");
    } else if (push.kind == KW_META_PUSH_ALIVE) {
        on_alive(peer->client, &push);
    } else if (push.kind == KW_META_PUSH_LOCK && peer == peer->client->leader && peer->client->hear) {
        peer->client->hear(peer->client->hear_ctx, &push.bytes, &push.text);
    }
}

/* HELLO returns a map, KEYWAY INITIALIZED returns OK, and KEYWAY TAGGED returns the node's ID. */
static void on_greeting(struct kw_leader_peer *peer, const char *bytes, size_t len) {
    bool guard_reply = peer->guarded && peer->greeting_replies == 1;
    peer->greeting_replies++;
    if (guard_reply ? kw_meta_guard_rejects(bytes, len) : bytes[0] == '-') {
        char why[KW_META_CLIENT_WHY_SIZE];
        snprintf(why, sizeof(why), "%.*s", (int)(len < 3 ? 0 : len - 3), bytes + 1);
        kw_leader_peer_lose(peer, why);
    } else if (bytes[0] == ':') {
        peer->id = kw_digits(bytes + 1, bytes + len - 2);
        peer->state = KW_PEER_UP;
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

static void on_value(void *ctx, char type, const char *bytes, size_t len) {
    struct kw_leader_peer *peer = ctx;
    uint64_t tag;
    size_t at;
    peer->heard_ms = kw_clock_ms();
    if (!bytes) {
        kw_leader_peer_lose(peer, "received an oversized reply");
    } else if (type == '>') {
        on_push(peer, bytes, len);
    } else if (peer->state == KW_PEER_GREETING) {
        on_greeting(peer, bytes, len);
    } else if (!split(bytes, len, &tag, &at)) {
        kw_leader_peer_lose(peer, "received a reply without a tag");
    } else if (peer == peer->client->leader) {
        /* Another node answers what it was asked when it led: the leader of today is asked, too. */
        kw_leader_replied(peer->client, tag, bytes + at, len - at);
    }
}

/* ---- connecting ---- */

static void put_text(struct kw_str *out, const char *text) {
    kw_str_resp_text(out, text);
}

static void on_open(void *ctx) {
    struct kw_leader_peer *peer = ctx;
    struct kw_leader_client *client = peer->client;
    struct kw_str out = {0};
    kw_str_resp_array(&out, client->secret ? 5 : 2);
    put_text(&out, "HELLO");
    put_text(&out, "3");
    if (client->secret) {
        put_text(&out, "AUTH");
        put_text(&out, "default");
        put_text(&out, client->secret);
    }
    peer->greeting_replies = 0;
    peer->guarded = kw_meta_guard_get() != KW_META_GUARD_OFF;
    if (peer->guarded) {
        kw_str_resp_array(&out, 2);
        put_text(&out, "KEYWAY");
        put_text(&out, "INITIALIZED");
    }
    kw_str_resp_array(&out, 3);
    put_text(&out, "KEYWAY");
    put_text(&out, "TAGGED");
    put_text(&out, client->name);
    peer->state = KW_PEER_GREETING;
    if (kw_meta_link_send(peer->link, out.data, out.len) != 0)
        kw_leader_peer_lose(peer, "the node is not reading requests");
    kw_str_deinit(&out);
}

static void on_end(void *ctx, int err, const char *why) {
    (void)err;
    kw_leader_peer_lose(ctx, why);
}

static void open_peer(struct kw_leader_peer *peer) {
    struct kw_leader_client *client = peer->client;
    const struct kw_meta_node *node = &client->nodes.list[peer - client->peers];
    struct kw_meta_link_hooks hooks = {on_open, on_value, on_end, peer};
    peer->state = KW_PEER_CONNECTING;
    peer->heard_ms = kw_clock_ms();
    peer->due_ms = peer->heard_ms + CONNECT_MS;
    peer->link = kw_meta_link_open(client->loop, node->host, node->port, peer->attempts++, &hooks);
}

void kw_leader_peers_open(struct kw_leader_client *client) {
    for (unsigned i = 0; i < KW_META_CLIENT_NODES_MAX; i++) {
        client->peers[i].client = client;
        client->peers[i].pause = (struct kw_backoff){.first_ms = PAUSE_MIN_MS, .last_ms = PAUSE_MAX_MS};
    }
    for (unsigned i = 0; i < client->nodes.count; i++) open_peer(&client->peers[i]);
}

void kw_leader_peers_tick(struct kw_leader_client *client, uint64_t now_ms) {
    if (!client->leader && now_ms >= client->leaderless_ms + FORGETFUL_MS) client->term = 0;
    for (unsigned i = 0; i < client->nodes.count; i++) {
        struct kw_leader_peer *peer = &client->peers[i];
        if (peer->state == KW_PEER_UP) {
            if (now_ms >= peer->heard_ms + SILENT_MS) kw_leader_peer_lose(peer, "the node stopped responding");
        } else if (now_ms < peer->due_ms) {
            continue;
        } else if (peer->state == KW_PEER_AWAY) {
            open_peer(peer);
        } else {
            kw_leader_peer_lose(peer, "the node did not respond");
        }
    }
}

void kw_leader_peers_close(struct kw_leader_client *client) {
    client->leader = NULL;
    for (unsigned i = 0; i < client->nodes.count; i++) {
        if (client->peers[i].link) kw_meta_link_close(client->peers[i].link);
        client->peers[i].link = NULL;
    }
}
