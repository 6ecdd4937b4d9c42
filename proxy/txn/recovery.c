/*
 * Recovery after a proxy dies in a transaction. One worker on each proxy queries the module on every primary for slots
 * with long-held locks, samples those locks, and starts a recovery (kw_txn_recover) for each overdue holder. A node
 * that cannot be queried is skipped until the next sweep.
 */

#include "base/alloc.h"
#include "base/base.h"
#include "base/resp/reader.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/txn/engine_internal.h"
#include "proxy/upstream/upstream.h"

enum { SWEEP_US = 200 * 1000, IDLE_SWEEP_US = 5 * 1000 * 1000, MAX_SAMPLED_SLOTS = 64 };

struct sweep {
    struct kw_internal_call call;
    struct kw_txn_engine *engine;
    uint16_t slots[MAX_SAMPLED_SLOTS];
    size_t slot_count;
};

static void on_holders(struct kw_internal_call *own, char *text, size_t len) {
    struct sweep *sweep = KW_CONTAINER_OF(own, struct sweep, call);
    struct kw_resp_reader reply = kw_resp_reader_over(text ? text : "", len);
    struct kw_arg fields = kw_resp_take_string(&reply);
    struct kw_resp_reader reader = kw_resp_reader_over(fields.data, fields.len);
    (void)kw_resp_take_string(&reader);
    while (kw_resp_peek(&reader) && !sweep->engine->worker->draining) {
        struct kw_arg id = kw_resp_take_string(&reader);
        unsigned slot = (unsigned)kw_resp_take_integer(&reader) % KW_SLOT_COUNT;
        if (!reader.failed) kw_txn_engine_recover(sweep->engine, &id, slot);
    }
    kw_free(text);
    kw_free(sweep);
}

static void sample_locks(struct kw_worker *worker, void *ctx) {
    struct sweep *sweep = ctx;
    struct kw_node *node = kw_worker_owner(worker, sweep->slots[0]);
    struct kw_link *link = node && !node->failed && !worker->draining ? kw_link_pick(node, KW_LINK_SHARED, 0) : NULL;
    struct kw_txn_call call = {0};
    sweep->call.on_reply = on_holders;
    kw_txn_sample_call(&call, sweep->slots, sweep->slot_count);
    if (!link || !kw_txn_send_step(link, &call, &sweep->call)) kw_free(sweep);
    kw_str_deinit(&call.request);
}

/* If there are many slots, the sample starts at a different one each time. */
static void on_slots(struct kw_internal_call *own, char *text, size_t len) {
    struct sweep *sweep = KW_CONTAINER_OF(own, struct sweep, call);
    struct kw_resp_reader reader = kw_resp_reader_over(text ? text : "", len);
    size_t count = kw_resp_take_array(&reader);
    size_t first = count > MAX_SAMPLED_SLOTS ? sweep->engine->sweep_us % (count - MAX_SAMPLED_SLOTS + 1) : 0;
    for (size_t i = 0; i < count && sweep->slot_count < MAX_SAMPLED_SLOTS; i++) {
        uint16_t slot = (uint16_t)((unsigned)kw_resp_take_integer(&reader) % KW_SLOT_COUNT);
        if (i >= first) sweep->slots[sweep->slot_count++] = slot;
    }
    kw_free(text);
    if (sweep->slot_count == 0 || !kw_mailbox_call(&sweep->engine->worker->mailbox, sample_locks, sweep))
        kw_free(sweep);
}

/* Such a node would reply -BUSY, which 'script-kill-after' would mistake for progress. */
static bool runs_long_script(const struct kw_node *node) {
    for (const struct kw_link *link = node->all; link; link = link->next) {
        if (link->held) return true;
    }
    return false;
}

static void sweep_node(struct kw_txn_engine *engine, struct kw_node *node) {
    struct kw_link *link = kw_link_pick(node, KW_LINK_SHARED, 0);
    bool is_stalled = link && link->head && kw_link_stalled_us(link, kw_worker_now_us(engine->worker)) > SWEEP_US;
    if (!link || is_stalled || !kw_key_locks_enforced(&link->locks)) return;
    struct sweep *sweep = kw_malloc(sizeof(*sweep));
    *sweep = (struct sweep){.call = {on_slots}, .engine = engine};
    if (kw_link_call_command(link, &sweep->call, "KW.SLOTS 300")) kw_free(sweep);
}

/* Locks can outlive the setting that allowed them, so this continues at a low rate when locking is off. */
void kw_txn_recovery_sweep(struct kw_txn_engine *engine) {
    struct kw_worker *worker = engine->worker;
    uint64_t now_us = kw_worker_now_us(worker);
    if (now_us - engine->sweep_us < (worker->server->may_lock ? SWEEP_US : IDLE_SWEEP_US)) return;
    engine->sweep_us = now_us;
    for (struct kw_node *node = worker->nodes; node; node = node->next) {
        if (node->serves_slots && !node->failed && !runs_long_script(node)) sweep_node(engine, node);
    }
}
