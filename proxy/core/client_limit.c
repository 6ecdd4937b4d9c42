/* Splits the descriptor budget (base/net/descriptors.h) between clients and links. Only CONFIG SET can fail. */
#include "proxy/core/client_limit.h"

#include "base/net/descriptors.h"
#include "base/warning.h"
#include "proxy/core/server.h"

enum {
    PROCESS_FDS = 64,   /* event loop, listeners, files, metadata service, resolver */
    WORKER_FDS = 8,     /* a worker's event loop */
    LINKS_PER_NODE = 4, /* per worker */
    INITIAL_NODES = 8,  /* the number of nodes assumed until the cluster is known */
};

/*
 * Returns the descriptors that clients must leave free. Per node, each worker has shared links for both protocols, a
 * pub/sub link and a private link. The node count includes 50% headroom for growth.
 */
static long long reserved_fds(const struct kw_client_limit *limit) {
    long long nodes = limit->nodes + limit->nodes / 2;
    return PROCESS_FDS + nodes + limit->workers * (WORKER_FDS + nodes * LINKS_PER_NODE);
}

static void store_budget(struct kw_client_limit *limit, struct kw_descriptors budget) {
    atomic_store(&limit->clients, budget.clients);
    atomic_store(&limit->client_fd_limit, budget.end);
    atomic_store(&limit->link_fd_limit, budget.links_end);
}

void kw_client_limit_init(struct kw_client_limit *limit, struct kw_settings *settings, unsigned workers) {
    KW_ASSERT(limit->workers == 0 && workers > 0);
    limit->configured = settings->maxclients;
    limit->workers = workers;
    limit->nodes = INITIAL_NODES;
    store_budget(limit, kw_descriptors_fit(limit->configured, reserved_fds(limit)));
    settings->maxclients = atomic_load(&limit->clients);
}

void kw_client_limit_set_nodes(struct kw_client_limit *limit, struct kw_settings *settings, unsigned nodes) {
    KW_ASSERT(limit->workers > 0);
    if (nodes > limit->nodes) limit->nodes = nodes;
    struct kw_descriptors budget = kw_descriptors_request(limit->configured, reserved_fds(limit));
    if (budget.clients < settings->maxclients) budget = kw_descriptors_fit(limit->configured, reserved_fds(limit));
    store_budget(limit, budget);
    settings->maxclients = budget.clients;
}

int kw_client_limit_set(struct kw_client_limit *limit, const struct kw_settings *settings, char *why, size_t why_size) {
    int err = kw_descriptors_check(settings->maxclients, reserved_fds(limit), why, why_size);
    if (err) return err;
    limit->configured = settings->maxclients;
    store_budget(limit, kw_descriptors_request(limit->configured, reserved_fds(limit)));
    return 0;
}

bool kw_client_limit_allows(const struct kw_client_limit *limit, size_t clients, int fd) {
    return (long long)clients < atomic_load(&limit->clients) && fd < atomic_load(&limit->client_fd_limit);
}

bool kw_client_limit_has_plenty(const struct kw_client_limit *limit, int open_fd) {
    return kw_descriptors_next(open_fd) < atomic_load(&limit->client_fd_limit) / 2;
}

bool kw_client_limit_allows_link(struct kw_server *server, int open_fd) {
    if (kw_descriptors_next(open_fd) < atomic_load(&server->client_limit.link_fd_limit)) return true;
    kw_warning(
        "clients", 1,
        "Out of file descriptors for dedicated backend connections. Blocking commands, WATCH, WAIT and "
        "large values must wait. Raise the limit (`ulimit -n`, or LimitNOFILE= with systemd) to twice 'maxclients'.");
    return false;
}
