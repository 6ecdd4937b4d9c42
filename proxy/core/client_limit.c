/* Arithmetic on top of base/net/descriptors.h. Only CONFIG SET can fail. */
#include "proxy/core/client_limit.h"

#include "base/net/descriptors.h"
#include "proxy/settings.h"

enum {
    OWN = 64,        /* descriptors of the process: loop, listeners, files, metadata service, resolver */
    OF_A_WORKER = 8, /* descriptors of a worker's loop */
    NODES_FIRST = 8, /* the number of nodes assumed until the cluster is known */
};

/*
 * How many descriptors clients must leave free. Each worker has shared links for either protocol, one link for
 * messages and a private one to each node. Half as many nodes again are reckoned with, as clusters grow.
 */
static long long reserve(const struct kw_client_limit *limit, const struct kw_settings *settings) {
    long long nodes = limit->nodes + limit->nodes / 2;
    return OWN + nodes + limit->workers * (OF_A_WORKER + nodes * (2 * settings->node_links + 2));
}

static void take(struct kw_client_limit *limit, struct kw_descriptors got) {
    atomic_store(&limit->clients, got.clients);
    atomic_store(&limit->end, got.end);
    atomic_store(&limit->links_end, got.links_end);
}

void kw_client_limit_begin(struct kw_client_limit *limit, struct kw_settings *settings, unsigned workers) {
    limit->wanted = settings->maxclients;
    limit->workers = workers;
    limit->nodes = NODES_FIRST;
    take(limit, kw_descriptors_fit(limit->wanted, reserve(limit, settings)));
    settings->maxclients = atomic_load(&limit->clients);
}

void kw_client_limit_nodes(struct kw_client_limit *limit, struct kw_settings *settings, unsigned nodes) {
    if (nodes > limit->nodes) limit->nodes = nodes;
    struct kw_descriptors got = kw_descriptors_ask(limit->wanted, reserve(limit, settings));
    if (got.clients < settings->maxclients) got = kw_descriptors_fit(limit->wanted, reserve(limit, settings));
    take(limit, got);
    settings->maxclients = got.clients;
}

int kw_client_limit_set(struct kw_client_limit *limit, const struct kw_settings *settings, char *why, size_t why_size) {
    int err = kw_descriptors_judge(settings->maxclients, reserve(limit, settings), why, why_size);
    if (err) return err;
    limit->wanted = settings->maxclients;
    take(limit, kw_descriptors_ask(limit->wanted, reserve(limit, settings)));
    return 0;
}

bool kw_client_limit_allows(const struct kw_client_limit *limit, size_t clients, int fd) {
    return (long long)clients < atomic_load(&limit->clients) && fd < atomic_load(&limit->end);
}

bool kw_client_limit_allows_link(const struct kw_client_limit *limit, int any) {
    return kw_descriptors_next(any) < atomic_load(&limit->links_end);
}
