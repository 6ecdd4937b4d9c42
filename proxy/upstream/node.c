/* Creates a node when it is first named, and frees it once it has left the topology and nothing refers to it. */
#include "proxy/upstream/node.h"

#include <stdatomic.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/hash.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link.h"

enum { TOPOLOGY_LAG_US = 10 * 1000 * 1000 };

struct kw_node *kw_node_find(struct kw_worker *worker, const char *addr, size_t len) {
    struct kw_table_node *entry = kw_table_find(&worker->routes.nodes_by_addr, addr, len);
    if (entry) return KW_CONTAINER_OF(entry, struct kw_node, entry);
    for (struct kw_node *node = worker->nodes; node; node = node->next) {
        if (node->alias[0] && kw_arg_equals((struct kw_arg){addr, len}, node->alias)) return node;
    }
    return NULL;
}

/* Gives the node the lowest free row of the worker's table. Row 0 is never used. */
static void assign_index(struct kw_worker *worker, struct kw_node *node) {
    unsigned at = 1;
    while (at < worker->routes.node_table_size && worker->routes.node_table[at]) at++;
    if (at >= worker->routes.node_table_size) {
        unsigned size = worker->routes.node_table_size * 2;
        KW_ASSERT(size <= UINT16_MAX + 1U);
        worker->routes.node_table = kw_realloc(worker->routes.node_table, size * sizeof(struct kw_node *));
        memset(worker->routes.node_table + worker->routes.node_table_size, 0,
               (size - worker->routes.node_table_size) * sizeof(struct kw_node *));
        worker->routes.node_table_size = size;
    }
    worker->routes.node_table[at] = node;
    node->index = (uint16_t)at;
}

struct kw_node *kw_node_get(struct kw_worker *worker, const char *host, unsigned port) {
    char addr[300];
    int len = snprintf(addr, sizeof(addr), "%s:%u", host, port);
    struct kw_node *node = kw_node_find(worker, addr, (size_t)len);
    if (node) return node;
    node = kw_calloc(1, sizeof(*node));
    node->worker = worker;
    node->host = kw_strdup(host);
    node->port = port;
    node->addr = kw_strdup(addr);
    node->next = worker->nodes;
    worker->nodes = node;
    assign_index(worker, node);
    kw_table_add(&worker->routes.nodes_by_addr, &node->entry, node->addr, strlen(node->addr));
    return node;
}

bool kw_node_is_responsive(const struct kw_node *node) {
    uint64_t now_us = kw_worker_now_us(node->worker);
    for (unsigned kind = 0; kind < KW_LINK_SHARED_KINDS; kind++) {
        for (unsigned i = 0; i < node->link_count[kind]; i++) {
            const struct kw_link *link = node->links[kind][i];
            if (link->head && !link->paused && kw_link_stalled_us(link, now_us) >= KW_UNRESPONSIVE_US) return false;
        }
    }
    return !node->failed && node->failures == 0 && !node->busy.since_us;
}

bool kw_node_is_idle(const struct kw_node *node) {
    for (unsigned kind = 0; kind < KW_LINK_SHARED_KINDS; kind++) {
        for (unsigned i = 0; i < node->link_count[kind]; i++)
            if (kw_worker_now_us(node->worker) - node->links[kind][i]->last_read_us < KW_UNRESPONSIVE_US) return false;
    }
    return true;
}

bool kw_node_is_avoided(const struct kw_node *node) {
    const struct kw_node *other = kw_node_is_responsive(node) ? NULL : node->worker->nodes;
    while (other && !(other->serves_slots && kw_node_is_responsive(other))) other = other->next;
    return other != NULL;
}

bool kw_node_may_have_keys(const struct kw_node *node) {
    if (node->serves_slots) return true;
    if (!node->redirected_us || !node->in_topology || node->failed || node->history.role == KW_HISTORY_REPLICA)
        return false;
    return node->worker->routes.any_open || kw_worker_now_us(node->worker) - node->redirected_us < TOPOLOGY_LAG_US;
}

static bool is_request_target(struct kw_worker *worker, const struct kw_node *node) {
    for (uint32_t at = 0; at < worker->order.waiting_count; at++) {
        for (struct kw_request *req = worker->order.waiting[at]->order.head; req; req = req->order.next) {
            if (req->attempt.target == node) return true;
        }
    }
    return false;
}

static void clear_successor(struct kw_worker *worker, const struct kw_node *removed) {
    for (struct kw_node *node = worker->nodes; node; node = node->next) {
        if (node->successor == removed) node->successor = NULL;
    }
}

void kw_node_sweep(struct kw_worker *worker) {
    struct kw_node **at = &worker->nodes;
    while (*at) {
        struct kw_node *node = *at;
        if (node->in_topology || node->all || is_request_target(worker, node)) {
            at = &node->next;
            continue;
        }
        KW_ASSERT(worker->routes.node_table[node->index] == node);
        KW_ASSERT(node->idle_private_count == 0 && node->handshakes.running == 0);
        *at = node->next;
        clear_successor(worker, node);
        worker->routes.node_table[node->index] = NULL;
        kw_table_remove(&worker->routes.nodes_by_addr, &node->entry);
        kw_free(node->replicas);
        kw_free(node->host);
        kw_free(node->addr);
        kw_free(node);
    }
}

uint64_t kw_node_hash(const struct kw_node *node) {
    return kw_hash(node->addr, strlen(node->addr)) | 1ULL << 63;
}

void kw_node_forget_seed(const struct kw_node *node) {
    uint64_t hash = kw_node_hash(node);
    atomic_compare_exchange_strong(&node->worker->server->seeded_node, &hash, 0);
}
