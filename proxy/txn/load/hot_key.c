/* A contended key is best on the home shard, where BEGIN can finish with it without a lock. */
#include "proxy/txn/load/hot_key.h"

#include <stdatomic.h>
#include <sys/param.h>

#include "proxy/core/contention.h"
#include "proxy/core/worker.h"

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

/*
 * A hot slot's score rises if more than about one use in 16 takes a lock. A few always do, because some users' keys
 * share the slot of a leaderboard.
 */
enum { LOCK_SCORE = 16, DISPUTED_SCORE = 40, MAX_SCORE = 80 };

static atomic_uint scores[KW_SLOT_COUNT]; /* shared by all workers, whose concurrent updates may count as one */

static unsigned score_of(unsigned slot) {
    return atomic_load_explicit(&scores[slot], memory_order_relaxed);
}

/* Two users collide by chance now and then, which does not make their slot hot. */
static bool is_often_contended(struct kw_worker *worker, unsigned slot) {
    return kw_contention_of(slot, kw_worker_now_s(worker)) >= 3 * KW_CONTENDED;
}

void kw_txn_hot_key_note_disputes(struct kw_worker *worker, const struct kw_txn_program *program, unsigned home_slot) {
    const uint16_t *owner = worker->routes.owner;
    for (size_t i = 0; i < program->key_count; i++) {
        unsigned slot = program->keys[i]->slot, score = score_of(slot);
        if (owner[slot] != owner[home_slot] && is_often_contended(worker, slot))
            atomic_store_explicit(&scores[slot], MIN(score + LOCK_SCORE, MAX_SCORE), memory_order_relaxed);
        else if (score > 0)
            atomic_store_explicit(&scores[slot], score - 1, memory_order_relaxed);
    }
}

bool kw_txn_hot_key_is_disputed(struct kw_worker *worker, const struct kw_txn_program *program) {
    for (size_t i = 0; i < program->key_count; i++) {
        unsigned slot = program->keys[i]->slot;
        if (score_of(slot) >= DISPUTED_SCORE && is_often_contended(worker, slot)) return true;
    }
    return false;
}
