/* A contended key is best on the home shard, where BEGIN can finish with it without a lock. */
#include "proxy/txn/load/hot_key.h"

#include <stdatomic.h>
#include <sys/param.h>

#include "proxy/core/contention.h"
#include "proxy/core/worker.h"

enum { OFTEN_CONTENDED = 3 * KW_CONTENDED }; /* more than the collisions of users by chance */
enum { DISPUTE_S = 2 };

/* Among similar keys, the lowest slot wins. Proxies that chose different homes would lock each other's. */
size_t kw_txn_hot_key_find(struct kw_worker *worker, const struct kw_txn_program *program) {
    uint32_t now_s = kw_worker_now_s(worker);
    unsigned highest = 0;
    size_t hottest = SIZE_MAX;
    for (size_t i = 0; i < program->key_count; i++)
        highest = MAX(kw_contention_of(program->keys[i]->slot, now_s), highest);
    for (size_t i = 0; i < program->key_count && highest >= KW_CONTENDED; i++) {
        bool is_lower = hottest == SIZE_MAX || program->keys[i]->slot < program->keys[hottest]->slot;
        if (is_lower && kw_contention_of(program->keys[i]->slot, now_s) > highest / 2) hottest = i;
    }
    return hottest;
}

/* ---- Disputes */

static _Atomic uint32_t disputed_until_s[KW_SLOT_COUNT]; /* shared by all workers */

void kw_txn_hot_key_note_disputes(struct kw_worker *worker, const struct kw_txn_program *program, unsigned home_slot) {
    const uint16_t *owner = worker->routes.owner;
    uint32_t now_s = kw_worker_now_s(worker);
    for (size_t i = 0; i < program->key_count; i++) {
        unsigned slot = program->keys[i]->slot;
        if (owner[slot] == owner[home_slot] || kw_contention_of(slot, now_s) < OFTEN_CONTENDED) continue;
        atomic_store_explicit(&disputed_until_s[slot], now_s + DISPUTE_S, memory_order_relaxed);
    }
}

bool kw_txn_hot_key_is_disputed(struct kw_worker *worker, const struct kw_txn_program *program) {
    uint32_t now_s = kw_worker_now_s(worker);
    for (size_t i = 0; i < program->key_count; i++) {
        if (now_s < atomic_load_explicit(&disputed_until_s[program->keys[i]->slot], memory_order_relaxed)) return true;
    }
    return false;
}
