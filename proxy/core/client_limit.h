/*
 * How many clients may be connected: `maxclients`, or fewer where the limit of
 * file descriptors is too low. Each worker needs descriptors for its links to
 * each node too, so the number is computed again when the cluster grows.
 */
#ifndef KW_PROXY_CORE_CLIENT_LIMIT_H
#define KW_PROXY_CORE_CLIENT_LIMIT_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>

struct kw_settings;

struct kw_client_limit {
    long long wanted; /* maxclients as configured */
    unsigned workers, nodes;
    _Atomic long long clients; /* the limit in force; the setting shows the same */
    _Atomic int end;           /* see base/net/descriptors.h */
    _Atomic int links_end;
};

/* To be called at the start: lowers settings->maxclients to what is possible. Main thread, as the next two. */
void kw_client_limit_begin(struct kw_client_limit *limit, struct kw_settings *settings, unsigned workers);
/* Computes the limit again for a cluster of `nodes` nodes. */
void kw_client_limit_nodes(struct kw_client_limit *limit, struct kw_settings *settings, unsigned nodes);
/* Applies CONFIG SET maxclients. 0, or KW_ELIMIT with the reason in `why`; then nothing has changed. */
int kw_client_limit_set(struct kw_client_limit *limit, const struct kw_settings *settings, char *why, size_t why_size);

/* Whether a new client, accepted as descriptor `fd`, may stay beside `clients` others. Any thread. */
bool kw_client_limit_allows(const struct kw_client_limit *limit, size_t clients, int fd);
/* Whether a descriptor is left for one more private link (BLPOP, WATCH). `any` is an open descriptor. Any thread. */
bool kw_client_limit_allows_link(const struct kw_client_limit *limit, int any);

#endif
