/*
 * The effective client limit: `maxclients`, lowered if there are too few file descriptors. Backend connections need
 * descriptors too, so the limit is recomputed when the cluster grows. For the buffer limits, see
 * session/flow_control.h.
 */
#pragma once

#include <stdatomic.h>

#include "proxy/settings/settings.h"

struct kw_server;

struct kw_client_limit {
    long long configured; /* maxclients as configured */
    unsigned workers, nodes;
    _Atomic long long clients;   /* the effective limit, which the setting also shows */
    _Atomic int client_fd_limit; /* see base/net/descriptors.h */
    _Atomic int link_fd_limit;
};

/* Lowers settings->maxclients to what the descriptor limit allows. Main thread, like the next two functions. */
void kw_client_limit_init(struct kw_client_limit *limit, struct kw_settings *settings, unsigned workers);
/* Recomputes the limit for a cluster of `nodes` nodes. */
void kw_client_limit_set_nodes(struct kw_client_limit *limit, struct kw_settings *settings, unsigned nodes);
/* Applies CONFIG SET maxclients. Returns 0, or KW_ELIMIT with the reason in `why` and the limit unchanged. */
int kw_client_limit_set(struct kw_client_limit *limit, const struct kw_settings *settings, char *why, size_t why_size);

/* Returns true if a new client on descriptor `fd` fits in addition to `clients` others. Thread-safe. */
bool kw_client_limit_allows(const struct kw_client_limit *limit, size_t clients, int fd);

/* Returns true if at most half of the descriptors are in use. `open_fd` is any open descriptor. Thread-safe. */
bool kw_client_limit_has_plenty(const struct kw_client_limit *limit, int open_fd);

/*
 * Returns true if a descriptor is free for another private link, or logs a warning. `open_fd` is any open descriptor.
 */
bool kw_client_limit_allows_link(struct kw_server *server, int open_fd);
