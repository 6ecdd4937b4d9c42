/*
 * Keeps math.random independent between nodes. A node has one generator for all scripts and functions, and starts it
 * with the same seed every time. Each backend connection therefore sends a random seed before its first script.
 *
 * A seed that a script sets stays in effect for later scripts, as on a single server. Two nodes with the same seed
 * would produce the same values, so only the node that was seeded last keeps it. The previous one gets a random seed.
 * Another proxy may have seeded any of the others, so they get one too, though not for every such script.
 *
 * Each worker has its own node objects, so nodes are identified by an address hash.
 */
#include "proxy/upstream/script_seed.h"

#include <stdatomic.h>

#include "base/clock.h"
#include "base/random.h"
#include "lua/scripts/embedded.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link.h"
#include "proxy/upstream/script_preload.h"

enum { RESEED_ALL_MS = 100 };

/* If the node rejects the command, kw_internal_request_check_reply() clears link->scripts.seeded. */
static void send_seed(struct kw_link *link) {
    int seed = (int)(kw_random_u64() & INT32_MAX);
    link->scripts.seeded = kw_internal_request_send(link, NULL, "EVAL_RO %s 0 %d", kw_lua_seed, seed) == 0;
}

/*
 * Reseeds the node with the hash `previous`, or with `is_for_all` every primary but `seeded`. Their links then send one
 * more seed before their next script, in case another proxy has set the same seed in the meantime.
 */
static void reseed_others(const struct kw_node *seeded, uint64_t previous, bool is_for_all) {
    for (struct kw_node *node = seeded->worker->nodes; node; node = node->next) {
        if (node == seeded || node->failed) continue;
        if (!(is_for_all && node->serves_slots) && kw_node_hash(node) != previous) continue;

        struct kw_link *shared = kw_link_pool_pick(node, KW_LINK_SHARED, 0);
        if (shared) send_seed(shared);
        for (struct kw_link *link = node->all; link && is_for_all; link = link->next) link->scripts.seeded = false;
    }
}

static bool is_due_for_all(void) {
    static thread_local uint64_t last_ms;
    uint64_t now_ms = kw_clock_ms();
    if (now_ms - last_ms < RESEED_ALL_MS) return false;
    last_ms = now_ms;
    return true;
}

void kw_script_seed_prepare(struct kw_link *link, bool sets_seed) {
    if (KW_LIKELY(link->scripts.seeded && !sets_seed)) return;
    _Atomic uint64_t *seeded_node = &link->worker->server->seeded_node;
    uint64_t hash = kw_node_hash(link->node);
    uint64_t previous = sets_seed ? atomic_exchange(seeded_node, hash) : atomic_load(seeded_node);
    if (previous != hash && !link->scripts.seeded) send_seed(link);
    if (sets_seed) reseed_others(link->node, previous, is_due_for_all());
}
