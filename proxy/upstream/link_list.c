/* Removes a link from the lists of its node. link_pool.c adds it to them. */
#include "proxy/upstream/link_internal.h"

#include "proxy/core/worker.h"

void kw_link_list_remove_idle(struct kw_link *link) {
    KW_ASSERT(link->node->idle_private_count > 0);
    LIST_REMOVE(link, pool_entry);
    link->node->idle_private_count--;
    link->idle_since_us = 0;
}

void kw_link_list_remove_shared(struct kw_link *link) {
    struct kw_node *node = link->node;
    enum kw_link_kind kind = link->kind;
    for (unsigned i = 0; kind < KW_LINK_SHARED_KINDS && i < node->link_count[kind]; i++) {
        if (node->links[kind][i] != link) continue;
        node->links[kind][i] = node->links[kind][--node->link_count[kind]];
        node->links[kind][node->link_count[kind]] = NULL;
    }
    node->worker->routes.seq++;
}

void kw_link_list_remove(struct kw_link *link) {
    KW_ASSERT(kw_link_is_closing(link));
    struct kw_node *node = link->node;
    KW_ASSERT(link->prev || node->all == link);
    kw_link_list_remove_shared(link);
    if (link->idle_since_us) kw_link_list_remove_idle(link);
    if (link->borrower) LIST_REMOVE(link, pool_entry);
    if (link->prev) {
        link->prev->next = link->next;
    } else {
        node->all = link->next;
    }
    if (link->next) link->next->prev = link->prev;
}
