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
 */
#include "raft/client/leader_client.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/random.h"
#include "raft/client/leader_internal.h"
#include "raft/client/meta_frame.h"
#include "raft/client/meta_link.h"

enum {
    SOON_MS = 10,        /* between two looks while calls wait for a leader */
    TICK_MS = 250,       /* at other times */
    LEFT_MS = 30 * 1000, /* how long a lock that nobody holds is followed */
};

struct kw_leader_call {
    struct kw_table_node node;
    struct kw_leader_call *prev, *next;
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

static void add(struct kw_leader_client *client, struct kw_leader_call *call) {
    call->tag = ++client->tag;
    kw_table_add(&client->calls, &call->node, &call->tag, sizeof(call->tag));
    call->prev = client->tail;
    if (client->tail)
        client->tail->next = call;
    else
        client->head = call;
    client->tail = call;
    client->unsent++;
}

static void drop(struct kw_leader_client *client, struct kw_leader_call *call) {
    kw_table_remove(&client->calls, &call->node);
    if (call->prev)
        call->prev->next = call->next;
    else
        client->head = call->next;
    if (call->next)
        call->next->prev = call->prev;
    else
        client->tail = call->prev;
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
    char text[24];
    snprintf(text, sizeof(text), "%llu", (unsigned long long)call->tag);
    kw_str_resp_array(&client->out, 1);
    kw_str_resp_text(&client->out, text);
}

static void put_words(struct kw_leader_client *client, const struct kw_leader_call *call, uint64_t now) {
    char text[24];
    size_t head = call->wait_at ? call->wait_at : call->len;
    kw_str_append(&client->out, call->frame, head);
    if (!call->wait_at) return;
    /* Never 0, by which the command would only look. */
    snprintf(text, sizeof(text), "%llu", (unsigned long long)(call->until_ms > now ? call->until_ms - now : 1));
    kw_str_resp_text(&client->out, text);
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
    for (struct kw_leader_call *call = client->head; call && client->unsent; call = call->next) {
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

static void on_flush(uv_prepare_t *handle) {
    struct kw_leader_client *client = handle->data;
    if (client->out.len == 0) return;
    int err = client->leader ? kw_meta_link_send(client->leader->link, client->out.data, client->out.len) : 0;
    kw_str_clear(&client->out);
    if (err) kw_leader_peer_lose(client->leader, "the node is not reading requests");
}

/* ---- the leader ---- */

/* A command of the client's own. Returns its tag. */
static uint64_t say(struct kw_leader_client *client, const char *const *words, size_t count) {
    char tag[24];
    client->tag++;
    snprintf(tag, sizeof(tag), "%llu", (unsigned long long)client->tag);
    kw_str_resp_array(&client->out, count + 1);
    kw_str_resp_text(&client->out, tag);
    for (size_t i = 0; i < count; i++) kw_str_resp_text(&client->out, words[i]);
    return client->tag;
}

/* Asks whether it has a majority: a single question, however many calls wait. */
static void probe(struct kw_leader_client *client) {
    static const char *const words[] = {"LOCK", "CHECK", "-", "OWNER", "-"};
    client->probe = say(client, words, KW_ARRAY_LEN(words));
}

static void say_hear(struct kw_leader_client *client) {
    static const char *const words[] = {"KEYWAY", "EVENTS"};
    if (client->hear) say(client, words, KW_ARRAY_LEN(words));
}

void kw_leader_hear(struct kw_leader_client *client, kw_leader_event_fn *fn, void *ctx) {
    bool hears = client->hear != NULL;
    client->hear = fn;
    client->hear_ctx = ctx;
    if (!hears && client->ready) say_hear(client);
}

void kw_leader_changed(struct kw_leader_client *client) {
    kw_str_clear(&client->out);
    client->ready = false;
    client->probe = 0;
    for (struct kw_leader_call *call = client->head; call; call = call->next) unsend(client, call, true);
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

static bool is_refusal(const char *reply, size_t len) {
    static const char *const codes[] = {"NOTLEADER", "NOLEADER", "NOQUORUM", "LOADING"};
    for (size_t i = 0; i < KW_ARRAY_LEN(codes); i++) {
        if (kw_meta_is_error(reply, len, codes[i])) return true;
    }
    return false;
}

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
static void begin_leaving(struct kw_leader_client *client, struct kw_leader_call *call) {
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

void kw_leader_replied(struct kw_leader_client *client, uint64_t tag, const char *reply, size_t len) {
    bool refusal = is_refusal(reply, len), doubt = kw_meta_is_error(reply, len, "INDOUBT");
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
        begin_leaving(client, call);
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
    kw_leader_peers_tick(client, now);
    if (client->leader && !client->ready && !client->probe && now >= client->probe_ms) probe(client);
    for (struct kw_leader_call *call = client->head; call; call = next) {
        next = call->next;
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
    char tag[24];
    uint64_t now = kw_clock_ms(), wait_ms = wait_of(ask), next = client->tag + 1;
    size_t wait_at = 0;
    snprintf(tag, sizeof(tag), "%llu", (unsigned long long)next);
    kw_str_resp_array(&frame, ask->argc + (ask->user ? 4 : 1));
    kw_str_resp_text(&frame, tag);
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
    add(client, call);
    if (client->ready) send_call(client, call);
    arm(client);
    return call;
}

void kw_leader_leave(struct kw_leader_client *client, struct kw_leader_call *call) {
    begin_leaving(client, call);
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
    kw_leader_peers_open(client);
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
    kw_leader_peers_close(client);
    while (client->head) drop(client, client->head);
    uv_close((uv_handle_t *)&client->timer, on_closed);
    uv_close((uv_handle_t *)&client->flush, on_closed);
}
