/*
 * Which node serves which slot, as a worker knows it: from the topology, as corrected by redirects; and which slots are
 * being moved. Worker's thread.
 */
#ifndef KW_PROXY_REQUEST_SLOTS_H
#define KW_PROXY_REQUEST_SLOTS_H

#include "proxy/core/worker.h"

/* What is to be called when slots or nodes have changed. The table is in proxy/callbacks.c. */
struct kw_topology_listener {
    void (*slots_moved)(struct kw_worker *worker); /* at least one has another owner now */
    void (*changed)(struct kw_worker *worker);     /* the worker has a new topology */
};
extern const struct kw_topology_listener kw_topology_listener;

/* Takes a new topology: owners, slots being moved, links to failed nodes. */
void kw_slots_topology(struct kw_worker *worker, struct kw_topology *topology);

/* Take what a redirect has told: another owner, or that the slot is being moved (open). */
void kw_slots_moved(struct kw_worker *worker, unsigned slot, struct kw_node *node);
void kw_slots_open(struct kw_worker *worker, unsigned slot);
/* Forgets marks of open slots that no topology has confirmed for a while. */
void kw_slots_expire_open(struct kw_worker *worker);

static inline bool kw_slots_is_open(const struct kw_worker *worker, unsigned slot) {
    return (worker->routes.open_slots[slot / 64] >> (slot % 64)) & 1U;
}

#endif
