/*
 * See wait.h. What nodes say only changes the state of a wait; kw_txn_waits_drive() acts on it at the end of the
 * loop turn.
 *
 *   ASLEEP -> LOOKING -> LOOKED -> ASLEEP            no key is there
 *                              \-> TAKING -> over    or ASLEEP, when somebody else was faster
 */
#include "proxy/txn/wait.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/slot.h"
#include "cluster/txn/streams.h"
#include "proxy/request/abandoned.h"
#include "proxy/request/visit.h"
#include "proxy/thread/pipeline.h"
#include "proxy/thread/request.h"
#include "proxy/thread/server.h"
#include "proxy/thread/worker.h"
#include "proxy/txn/engine_internal.h"
#include "proxy/upstream/key_locks.h"
#include "proxy/upstream/upstream.h"
#include "raft/client/meta_frame.h"

enum {
    SOON_US = 1000,             /* a node does not say whether a key is there: its slot is shut, or moves */
    PASS_US = 100 * 1000,       /* ... for so long that others need not wait for this one */
    LOOK_US = 5 * 1000 * 1000,  /* a link may be dead without anybody's notice */
    IDLE_US = 10 * 1000 * 1000, /* links for changes that nobody needs are closed */
};

struct wait {
    struct wait *next; /* has come later */
    struct kw_txn_engine *engine;
    struct kw_request *client;
    struct kw_txn_want want; /* its words are in `text` */
    char *text;              /* own */
    struct kw_arg *words;    /* own; the keys and the tail */
    enum { ASLEEP, LOOKING, LOOKED, TAKING } state;
    uint64_t look_us;  /* of ASLEEP: when it looks again */
    uint64_t doubt_us; /* since when nodes do not say what is there; 0: they do */
    unsigned open;     /* questions that are not answered */
    bool again;        /* a key has changed since it was asked for */
    bool unknown;      /* some node has not said whether a key is there */
    bool tried;        /* it has found nothing once, so its time may end */
    bool unblocked;    /* it is to end with the error of CLIENT UNBLOCK */
    size_t first;      /* the first key that is there; waited: none */
};

struct question {
    struct kw_own_call own;
    struct wait *wait;
    size_t key;
    bool reads; /* from its stream; else it asks whether the key is there */
};

/* A link by which a node tells of changed keys. */
struct tracker {
    struct tracker *next;
    struct kw_txn_engine *engine;
    struct kw_node *node;
    struct kw_link *link; /* borrowed until it is lost */
};

struct kw_txn_waits {
    struct wait *first, **last;
    struct tracker *trackers; /* own */
    uint64_t used_us;
};

/* ---- changes */

static bool wants(const struct wait *wait, const struct kw_arg *key) {
    for (size_t i = 0; i < wait->want.waited; i++) {
        const struct kw_arg *one = &wait->want.keys[i];
        if (one->len == key->len && memcmp(one->data, key->data, key->len) == 0) return true;
    }
    return false;
}

/* Looks soon, or once more. */
static void rouse(struct wait *wait) {
    wait->again = true;
    wait->look_us = 0;
    wait->engine->waits_due = true;
}

/* The key has changed: the first that waits for it looks, and wakes the next one when it ends. A stream is for all. */
static void wake(struct wait *wait, const struct kw_arg *key) {
    for (; wait; wait = wait->next) {
        if (!wants(wait, key)) continue;
        rouse(wait);
        if (!wait->want.streams) return;
    }
}

static void wake_all(struct kw_txn_engine *engine) {
    for (struct wait *wait = engine->waits->first; wait; wait = wait->next) rouse(wait);
}

/* ">2 invalidate", and the keys, or null after FLUSHALL. */
static void on_pushed(struct kw_link *link, struct kw_outq *frame) {
    static const char head[] = ">2\r\n$10\r\ninvalidate\r\n";
    struct tracker *tracker = link->owner_ref;
    size_t len = frame->bytes;
    char *text = kw_malloc(len + 1);
    len = kw_outq_peek(frame, text, len);
    const char *at = text + sizeof(head) - 1, *end = text + len;
    if (len > sizeof(head) && memcmp(text, head, sizeof(head) - 1) == 0) {
        if (*at != '*') wake_all(tracker->engine);
        while ((at = memchr(at, '$', (size_t)(end - at)))) {
            const char *lf = memchr(at, '\n', (size_t)(end - at));
            size_t size = lf ? kw_digits(at + 1, lf - 1) : SIZE_MAX;
            if (size == SIZE_MAX || (size_t)(end - lf) < size + 3) break;
            wake(tracker->engine->waits->first, &(struct kw_arg){lf + 1, size});
            at = lf + 1 + size;
        }
    }
    kw_free(text);
}

static void on_lost(struct kw_link *link) {
    struct tracker *tracker = link->owner_ref;
    struct tracker **at = &tracker->engine->waits->trackers;
    while (*at != tracker) at = &(*at)->next;
    *at = tracker->next;
    wake_all(tracker->engine);
    kw_free(tracker);
}

static const struct kw_link_owner owner = {.pushed = on_pushed, .lost = on_lost};

/* The link to the node; NULL: it cannot be reached. */
static struct kw_link *tracker_of(struct kw_txn_engine *engine, struct kw_node *node) {
    static const char on[] = "*3\r\n$6\r\nCLIENT\r\n$8\r\nTRACKING\r\n$2\r\non\r\n";
    struct tracker *tracker = engine->waits->trackers;
    while (tracker && tracker->node != node) tracker = tracker->next;
    if (tracker) return tracker->link;
    struct kw_link *link = kw_link_get_private(node, 3);
    if (!link) return NULL;
    tracker = kw_malloc(sizeof(*tracker));
    *tracker = (struct tracker){engine->waits->trackers, engine, node, link};
    engine->waits->trackers = tracker;
    link->owner = &owner;
    link->owner_ref = tracker;
    if (kw_link_send_internal(link, on, sizeof(on) - 1, KW_REQF_SETUP, NULL) == 0) return link;
    kw_link_close(link, "out of memory");
    return NULL;
}

/* ---- the end */

static bool is_gone(const struct wait *wait) {
    return !wait->client->pipeline || wait->client->pipeline->ended;
}

/* The same for sure, at the price of a system call. */
static bool has_left(const struct wait *wait) {
    return !wait->client->pipeline || kw_pipeline_client.has_left(wait->client->pipeline);
}

static void end(struct wait *wait, struct kw_str *reply) {
    struct kw_txn_engine *engine = wait->engine;
    struct wait **at = &engine->waits->first;
    while (*at != wait) at = &(*at)->next;
    *at = wait->next;
    if (!wait->next) engine->waits->last = at;
    if (wait->client->pipeline) wait->client->pipeline->blocked = false;
    kw_request_finish_async(engine->worker, wait->client, reply);
    /* What it was to take is for the next one. */
    for (size_t i = 0; i < wait->want.waited && !wait->want.streams; i++)
        wake(engine->waits->first, &wait->want.keys[i]);
    kw_streams_free(wait->want.streams);
    kw_free(wait->text);
    kw_free(wait->words);
    kw_free(wait);
}

static void end_empty(struct wait *wait) {
    struct kw_str reply = {0};
    if (wait->unblocked) {
        kw_str_resp_error(&reply, "UNBLOCKED client unblocked via CLIENT UNBLOCK");
    } else {
        kw_str_resp_null_array(&reply, kw_request_resp(wait->client));
    }
    end(wait, &reply);
    kw_str_deinit(&reply);
}

static void end_unreachable(struct wait *wait) {
    struct kw_str reply = {0};
    kw_str_resp_error(&reply, "TIMEOUT A shard that holds one of the keys did not respond within 'request-timeout'. No "
                              "elements were removed.");
    end(wait, &reply);
    kw_str_deinit(&reply);
}

/* ---- taking */

static bool is_nil(const struct kw_str *reply) {
    return reply->data[0] == '_' || strncmp(reply->data + 1, "-1\r\n", 4) == 0;
}

/* The key in "*2 key ...". False: the reply has another form. */
static bool key_of(const struct kw_str *reply, struct kw_arg *key) {
    const char *end = reply->data + reply->len, *lf = memchr(reply->data, '\n', reply->len);
    const char *name = lf && reply->data[0] == '*' ? memchr(lf + 1, '\n', (size_t)(end - lf - 1)) : NULL;
    size_t size = name ? kw_digits(lf + 2, name - 1) : SIZE_MAX;
    if (size == SIZE_MAX || (size_t)(end - name) < size + 3) return false;
    *key = (struct kw_arg){name + 1, size};
    return true;
}

/* "*2 key *1 element" and "*2 key *1 *2 member score" lose the inner headers. */
static void reshape(const struct wait *wait, struct kw_str *reply) {
    static const size_t inner[] = {
        [KW_SHAPE_ELEMENT] = sizeof("*1\r\n") - 1, [KW_SHAPE_MEMBER] = sizeof("*1\r\n*2\r\n") - 1};
    struct kw_arg key;
    struct kw_str out = {0};
    if (wait->want.shape == KW_SHAPE_SAME || !key_of(reply, &key)) return;
    const char *rest = key.data + key.len + 2 + inner[wait->want.shape];
    if (rest > reply->data + reply->len) return;
    kw_str_resp_array(&out, wait->want.shape == KW_SHAPE_MEMBER ? 3 : 2);
    kw_str_resp_bulk(&out, key.data, key.len);
    kw_str_append(&out, rest, (size_t)(reply->data + reply->len - rest));
    kw_str_deinit(reply);
    *reply = out;
}

/* The client left while its elements were taken. */
static void give_back(const struct wait *wait, const struct kw_str *reply) {
    struct kw_request *client = wait->client;
    struct kw_worker *worker = wait->engine->worker;
    struct kw_arg key;
    if (!kw_abandoned_takes(client) || !key_of(reply, &key)) return;
    client->slot = (int16_t)kw_slot_of_key(key.data, key.len);
    kw_request_reply_text(worker, client, reply->data, reply->len);
    kw_abandoned_return(worker, client);
    kw_outq_clear(&client->reply, worker->pool);
}

static void on_taken(void *ctx, struct kw_str *reply) {
    struct wait *wait = ctx;
    bool nothing = is_nil(reply);
    wait->tried = true;
    if (!nothing) {
        reshape(wait, reply);
        if (has_left(wait)) give_back(wait, reply);
        end(wait, reply);
        return;
    }
    /* Where no key was there, all are watched already. */
    bool look = wait->again || wait->first < wait->want.waited;
    wait->state = ASLEEP;
    wait->look_us = look ? 0 : kw_worker_now_us(wait->engine->worker) + LOOK_US;
    wait->engine->waits_due = true;
}

static void take(struct wait *wait) {
    const struct kw_txn_want *want = &wait->want;
    struct kw_worker *worker = wait->engine->worker;
    bool some = want->counted && wait->first < want->waited;
    size_t keys = some ? wait->first + 1 : want->key_count, argc = 0;
    struct kw_arg *argv = kw_calloc(2 + keys + want->tail_count, sizeof(*argv));
    struct kw_txn_job job = {
        .program.resp = kw_request_resp(wait->client), .client = wait->client, .on_reply = on_taken, .ctx = wait};
    char count[24];
    argv[argc++] = (struct kw_arg){want->name, strlen(want->name)};
    if (want->counted) argv[argc++] = (struct kw_arg){count, (size_t)snprintf(count, sizeof(count), "%zu", keys)};
    for (size_t i = 0; i < keys; i++) argv[argc++] = want->keys[i];
    for (size_t i = 0; i < want->tail_count; i++) argv[argc++] = want->tail[i];
    kw_txn_program_add_command(&job.program, kw_command_resolve(argv, argc), argv, argc);
    kw_free(argv);
    wait->state = TAKING;
    kw_txn_engine_start(worker, &job);
}

/* ---- looking */

static void looked(struct wait *wait) {
    if (--wait->open > 0) return;
    wait->state = LOOKED;
    wait->engine->waits_due = true;
}

static void on_answer(struct kw_own_call *own, char *text, size_t len) {
    struct question *question = KW_CONTAINER_OF(own, struct question, own);
    struct wait *wait = question->wait;
    bool locked = text && kw_reply_is_lock_rejection(text, len);
    if (question->reads) {
        wait->unknown |= locked || !kw_streams_take(wait->want.streams, question->key, text, len);
    } else if (locked ? wait->want.streams != NULL : !text || text[0] != ':') {
        wait->unknown = true;
    } else if ((locked || text[1] != '0') && question->key < wait->first) { /* a locked key may have elements */
        wait->first = question->key;
    }
    kw_free(text);
    kw_free(question);
    looked(wait);
}

static bool ask(struct wait *wait, size_t key, bool reads) {
    const struct kw_arg *name = &wait->want.keys[key];
    struct kw_node *node = kw_worker_owner(wait->engine->worker, kw_slot_of_key(name->data, name->len));
    struct kw_link *link = node && !node->failed ? tracker_of(wait->engine, node) : NULL;
    struct kw_str frame = {0};
    if (!link) return false;
    struct question *question = kw_malloc(sizeof(*question));
    *question = (struct question){{on_answer}, wait, key, reads};
    if (reads) {
        kw_streams_ask(wait->want.streams, key, &frame);
    } else {
        kw_str_resp_array(&frame, 2);
        kw_str_resp_text(&frame, "EXISTS");
        kw_str_resp_bulk(&frame, name->data, name->len);
    }
    int err = kw_link_send_call(link, frame.data, frame.len, &question->own);
    kw_str_deinit(&frame);
    if (err) kw_free(question);
    wait->open += !err;
    return !err;
}

static void look(struct wait *wait) {
    wait->state = LOOKING;
    wait->open = 1; /* until all are asked */
    wait->again = wait->unknown = false;
    wait->first = wait->want.waited;
    for (size_t i = 0; i < wait->want.waited; i++) {
        if (!ask(wait, i, false) || (wait->want.streams && !ask(wait, i, true))) wait->unknown = true;
    }
    looked(wait);
}

/* One that has waited longer for the key that is there, and can take it; NULL: none. */
static struct wait *senior_of(const struct wait *wait, uint64_t now_us) {
    if (wait->first == wait->want.waited) return NULL;
    for (struct wait *other = wait->engine->waits->first; other != wait; other = other->next) {
        bool stuck = other->doubt_us && now_us - other->doubt_us > PASS_US;
        if (!stuck && !other->want.streams && wants(other, &wait->want.keys[wait->first])) return other;
    }
    return NULL;
}

/* Whether it has words that only a node can judge. */
static bool may_be_wrong(const struct wait *wait) {
    return !wait->tried && wait->want.shape == KW_SHAPE_SAME && wait->want.tail_count > 0;
}

/* True: the wait has ended. */
static bool ends_with_entries(struct wait *wait) {
    struct kw_str reply = {0}, plain = {0};
    int resp = kw_request_resp(wait->client);
    enum kw_streams_end round = kw_streams_end(wait->want.streams, resp, &reply);
    wait->first = wait->want.waited;
    wait->again |= round == KW_STREAMS_AGAIN;
    wait->tried |= round == KW_STREAMS_EMPTY && !wait->unknown;
    if (round != KW_STREAMS_REPLY) return false;
    end(wait, resp == 2 && kw_meta_to_resp2(&plain, reply.data, reply.len) == 0 ? &plain : &reply);
    kw_str_deinit(&reply);
    kw_str_deinit(&plain);
    return true;
}

static void decide(struct wait *wait) {
    struct kw_worker *worker = wait->engine->worker;
    uint64_t now_us = kw_worker_now_us(worker);
    if (!wait->unknown) wait->doubt_us = 0;
    wait->state = ASLEEP;
    if (wait->want.streams && ends_with_entries(wait)) return;
    struct wait *senior = senior_of(wait, now_us);
    if (has_left(wait)) {
        end_empty(wait);
    } else if (wait->unknown) {
        if (!wait->doubt_us) wait->doubt_us = now_us;
        wait->look_us = now_us + SOON_US;
        if (now_us - wait->doubt_us > PASS_US && wait->first < wait->want.waited)
            wake(wait->next, &wait->want.keys[wait->first]);
        if (now_us - wait->doubt_us > kw_server_limits(worker->server)->request_timeout_us) end_unreachable(wait);
    } else if (senior) {
        rouse(senior);
        wait->look_us = now_us + PASS_US;
    } else if (wait->first < wait->want.waited || may_be_wrong(wait)) {
        take(wait);
    } else {
        wait->tried |= !wait->want.streams;
        wait->look_us = wait->again ? 0 : now_us + LOOK_US;
        wait->engine->waits_due |= wait->again;
    }
}

uint64_t kw_txn_waits_drive(struct kw_txn_engine *engine) {
    uint64_t now_us = kw_worker_now_us(engine->worker), due_us = UINT64_MAX;
    struct wait *next;
    engine->waits_due = false;
    if (!engine->waits) return due_us;
    for (struct wait *wait = engine->waits->first; wait; wait = next) {
        next = wait->next;
        if (wait->state == LOOKED) {
            decide(wait);
        } else if (wait->state == ASLEEP && (is_gone(wait) || (wait->tried && now_us >= wait->want.until_us))) {
            end_empty(wait);
        } else if (wait->state == ASLEEP && now_us >= wait->look_us) {
            look(wait);
        }
    }
    for (const struct wait *wait = engine->waits->first; wait; wait = wait->next) {
        if (wait->state != ASLEEP) continue;
        if (wait->tried && wait->client->pipeline) wait->client->pipeline->blocked = true;
        if (wait->look_us < due_us) due_us = wait->look_us;
        if (wait->tried && wait->want.until_us < due_us) due_us = wait->want.until_us;
    }
    return due_us;
}

bool kw_txn_unblock(struct kw_worker *worker, uint64_t client_id, bool error) {
    struct wait *wait = worker->txn && worker->txn->waits ? worker->txn->waits->first : NULL;
    while (wait && !(wait->client->pipeline && wait->client->pipeline->id == client_id)) wait = wait->next;
    if (!wait || wait->state == TAKING) return false;
    wait->want.until_us = 0;
    wait->unblocked = error;
    wait->engine->waits_due = true;
    return true;
}

void kw_txn_waits_tick(struct kw_txn_engine *engine) {
    struct kw_txn_waits *waits = engine->waits;
    uint64_t now_us = kw_worker_now_us(engine->worker);
    if (!waits) return;
    for (struct wait *wait = waits->first; wait; wait = wait->next) {
        bool leaves = engine->worker->draining && wait->state == ASLEEP && wait->client->pipeline;
        if (leaves) kw_pipeline_client.close(wait->client->pipeline);
    }
    if (waits->first) {
        waits->used_us = now_us;
        engine->waits_due = true; /* clients that have left */
    } else if (now_us - waits->used_us > IDLE_US) {
        while (waits->trackers) kw_link_close(waits->trackers->link, "no longer needed");
    }
}

/* ---- life */

static void copy(struct wait *wait, const struct kw_txn_want *want) {
    size_t count = want->key_count + want->tail_count, bytes = 1;
    for (size_t i = 0; i < count; i++) {
        bytes += (i < want->key_count ? &want->keys[i] : &want->tail[i - want->key_count])->len;
    }
    char *at = wait->text = kw_malloc(bytes);
    wait->words = kw_calloc(count + 1, sizeof(*wait->words));
    for (size_t i = 0; i < count; i++) {
        const struct kw_arg *word = i < want->key_count ? &want->keys[i] : &want->tail[i - want->key_count];
        if (word->len) memcpy(at, word->data, word->len);
        wait->words[i] = (struct kw_arg){at, word->len};
        at += word->len;
    }
    wait->want = *want;
    wait->want.keys = wait->words;
    wait->want.tail = wait->words + want->key_count;
}

void kw_txn_wait(struct kw_worker *worker, struct kw_request *client, const struct kw_txn_want *want) {
    struct kw_txn_engine *engine = kw_txn_engine_of(worker);
    struct wait *wait = kw_calloc(1, sizeof(*wait));
    if (!engine->waits) {
        engine->waits = kw_calloc(1, sizeof(*engine->waits));
        engine->waits->last = &engine->waits->first;
    }
    wait->engine = engine;
    wait->client = client;
    copy(wait, want);
    *engine->waits->last = wait;
    engine->waits->last = &wait->next;
    engine->waits_due = true;
    worker->async_requests++;
}

void kw_txn_waits_deinit(struct kw_txn_engine *engine) {
    if (!engine->waits) return;
    KW_ASSERT(!engine->waits->first && !engine->waits->trackers);
    kw_free(engine->waits);
}
