/* A contended key is best on the home shard, where BEGIN can finish with it without a lock. */
#include "proxy/txn/load/hot_key.h"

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
