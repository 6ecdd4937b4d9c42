/*
 * Keeps math.random independent between nodes. A node has one generator for all scripts and functions, and starts it
 * with the same seed every time. Each backend connection therefore sends a random seed before its first script.
 *
 * A seed that a script sets stays in effect for later scripts, as on a single server. Two nodes with the same seed
 * would produce the same values, so only the node that was seeded last keeps it. The previous one gets a random seed.
 *
 * Each worker has its own node objects, so nodes are identified by an address hash.
 */
#include "proxy/upstream/script_seed.h"

#include <stdatomic.h>

#include "base/random.h"
#include "lua/scripts/embedded.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link.h"
#include "proxy/upstream/script_preload.h"

/* If the node rejects the command, kw_internal_request_check_reply() clears link->scripts.seeded. */
static void send_seed(struct kw_link *link) {
    int seed = (int)(kw_random_u64() & INT32_MAX);
    link->scripts.seeded = kw_internal_request_send(link, NULL, "EVAL_RO %s 0 %d", kw_lua_seed, seed) == 0;
}

static void reseed_node(struct kw_worker *worker, uint64_t hash) {
    struct kw_node *node = worker->nodes;
    while (node && kw_node_hash(node) != hash) node = node->next;
    struct kw_link *link = node && !node->failed ? kw_link_pool_pick(node, KW_LINK_SHARED, 0) : NULL;
    if (link) send_seed(link);
}

void kw_script_seed_prepare(struct kw_link *link, bool sets_seed) {
    if (KW_LIKELY(link->scripts.seeded && !sets_seed)) return;
    _Atomic uint64_t *seeded_node = &link->worker->server->seeded_node;
    uint64_t hash = kw_node_hash(link->node);
    uint64_t previous = sets_seed ? atomic_exchange(seeded_node, hash) : atomic_load(seeded_node);
    if (previous == hash) return;
    if (!link->scripts.seeded) send_seed(link);
    if (sets_seed && previous) reseed_node(link->worker, previous);
}
