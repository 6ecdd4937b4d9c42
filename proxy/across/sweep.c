/*
 * Looks for what nobody has finished: some slots at a time, and first the one that a client waits for. A plan is made
 * for each lock that is older than its deadline, and for each commit record.
 *
 * A slot may also be shut although nothing is locked there, since FLUSHALL has deleted the lock. Or it is moving: then
 * the node that it is shut towards imports it, and serves who comes with ASKING. So that node is asked when the slot
 * has been seen so for a while; if it does not import, the slot is opened.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "lua/across/calls.h"
#include "proxy/across/engine_internal.h"
#include "proxy/thread/request.h"
#include "proxy/thread/server.h"
#include "proxy/thread/worker.h"
#include "proxy/upstream/upstream.h"

enum { SWEPT = 256 /* slots at once */, SHUT_US = 500 * 1000 };

struct sweep {
    struct kw_own_call own;
    struct kw_across_engine *engine;
    unsigned from, to;
    bool opens; /* it is to open slot `from` */
    bool whole;
};

/* An EXISTS behind ASKING, at the node that a slot is shut towards. */
struct question {
    struct kw_own_call own;
    struct kw_across_engine *engine;
    unsigned slot;
};

/* To the owner of `from`. False: nothing was sent. */
static bool send_sweep(struct sweep *sweep) {
    struct kw_worker *worker = sweep->engine->worker;
    struct kw_node *node = kw_worker_owner(worker, sweep->from);
    struct kw_link *link = node && !node->failed ? kw_link_pick(node, KW_LINK_ACROSS, 0) : NULL;
    struct kw_str frame = {0};
    if (!link) return false;
    if (sweep->opens) {
        kw_across_write_open(sweep->from, kw_across_other(worker, node), sweep->whole, &frame);
    } else {
        kw_across_write_sweep(sweep->from, sweep->to, kw_across_other(worker, node), sweep->whole, &frame);
    }
    int err = kw_link_send_call(link, frame.data, frame.len, &sweep->own);
    kw_str_deinit(&frame);
    return err == 0;
}

static void on_old(void *ctx, const struct kw_across_old *old) {
    struct kw_across_engine *engine = ctx;
    /* A record has no time. Its transaction may be about to finish, but to finish it twice does no harm. */
    if (kw_across_now(engine->worker).wall_ms > old->deadline_ms) kw_across_help(engine, old);
}

static void on_swept(struct kw_own_call *own, char *text, size_t len);

static void begin(struct kw_across_engine *engine, unsigned from, unsigned to, bool opens) {
    struct sweep *sweep = kw_calloc(1, sizeof(*sweep));
    *sweep = (struct sweep){{on_swept}, engine, from, to, opens, false};
    if (!send_sweep(sweep)) {
        kw_free(sweep);
    } else if (!opens) {
        engine->sweeping = true;
    }
}

static void on_asked(struct kw_own_call *own, char *text, size_t len) {
    struct question *question = KW_CONTAINER_OF(own, struct question, own);
    if (text && len > 7 && memcmp(text, "-MOVED ", 7) == 0) {
        begin(question->engine, question->slot, question->slot, true);
    }
    kw_free(text);
    kw_free(question);
}

/* Whether the slot was first seen shut long enough ago. */
static bool stays_shut(struct kw_across_engine *engine, unsigned slot) {
    uint64_t now_us = kw_worker_now_us(engine->worker);
    unsigned oldest = 0;
    for (unsigned i = 0; i < KW_ACROSS_SHUT_MAX; i++) {
        if (engine->shut[i].seen_us < engine->shut[oldest].seen_us) oldest = i;
        if (!engine->shut[i].seen_us || engine->shut[i].slot != slot) continue;
        if (now_us - engine->shut[i].seen_us < SHUT_US) return false;
        engine->shut[i].seen_us = 0;
        return true;
    }
    engine->shut[oldest].slot = slot;
    engine->shut[oldest].seen_us = now_us;
    return false;
}

static void on_shut(void *ctx, unsigned slot, const struct kw_arg *id) {
    struct kw_across_engine *engine = ctx;
    const struct kw_topology *topology = engine->worker->topology;
    char text[KW_TOPO_ID_LEN + 1] = "";
    if (id->len != KW_TOPO_ID_LEN || !stays_shut(engine, slot)) return;
    memcpy(text, id->data, id->len);
    int at = topology ? kw_topology_find_id(topology, text) : -1;
    struct kw_node *node =
        at >= 0 ? kw_node_find(engine->worker, topology->nodes[at].addr, strlen(topology->nodes[at].addr)) : NULL;
    struct kw_link *link = node && !node->failed ? kw_link_pick(node, KW_LINK_ACROSS, 0) : NULL;
    struct kw_str frame = {0};
    if (!link) return;
    struct question *question = kw_malloc(sizeof(*question));
    *question = (struct question){{on_asked}, engine, slot};
    kw_str_resp_array(&frame, 2);
    kw_str_resp_text(&frame, "EXISTS");
    kw_str_printf(&frame, "$%zu\r\n" KW_ACROSS_PREFIX "%.3s}l\r\n", sizeof(KW_ACROSS_PREFIX) - 1 + KW_ACROSS_TAG + 2,
                  kw_across_tag(slot));
    if (kw_link_send_internal(link, "*1\r\n$6\r\nASKING\r\n", 16, 0, NULL) ||
        kw_link_send_call(link, frame.data, frame.len, &question->own)) {
        kw_free(question);
    }
    kw_str_deinit(&frame);
}

static void on_evicts(void *ctx) {
    struct kw_worker *worker = ((struct kw_across_engine *)ctx)->worker;
    atomic_store_explicit(&worker->server->evicts_us, kw_worker_now_us(worker), memory_order_relaxed);
}

static void on_swept(struct kw_own_call *own, char *text, size_t len) {
    struct sweep *sweep = KW_CONTAINER_OF(own, struct sweep, own);
    struct kw_across_found found = {on_evicts, on_old, on_shut, sweep->engine};
    bool again = text && !sweep->whole && kw_across_lacks_script(text, len);
    if (text && !again && !sweep->opens) kw_across_read_sweep(text, len, &found);
    kw_free(text);
    sweep->whole = true;
    if (again && send_sweep(sweep)) return;
    if (!sweep->opens) sweep->engine->sweeping = false;
    kw_free(sweep);
}

void kw_across_sweep_on(struct kw_across_engine *engine) {
    struct kw_worker *worker = engine->worker;
    if (engine->sweeping || !worker->topology) return;
    if (worker->index == 0) {
        unsigned from = engine->swept, to = from;
        while (to + 1 < KW_SLOT_COUNT && to - from + 1 < SWEPT && worker->owner[to + 1] == worker->owner[from]) to++;
        engine->swept = (to + 1) % KW_SLOT_COUNT;
        begin(engine, from, to, false);
    }
}
