/* The known addresses of metadata nodes. Configured addresses are permanent; learned ones follow the membership. */
#ifndef KW_RAFT_CLIENT_META_NODES_H
#define KW_RAFT_CLIENT_META_NODES_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "cluster/topology/seeds.h"
#include "raft/client/meta_client.h"

struct kw_meta_node {
    char host[KW_SEED_HOST_MAX + 1]; /* IPv6 without brackets */
    unsigned port;
    bool configured;
    bool listed;          /* appears in the member list being read */
    unsigned avoid_ms;    /* how long to avoid it after its next failure */
    uint64_t avoid_until; /* redirects to it are ignored until then */
};

struct kw_meta_nodes {
    struct kw_meta_node list[KW_META_CLIENT_NODES_MAX];
    unsigned count;
    unsigned current; /* index of the current node, or the next to try */
};

/* Parses the configured addresses. Returns 0 or KW_EINVALID. */
int kw_meta_nodes_init(struct kw_meta_nodes *nodes, const char *text);

/* Returns the index of an address, adding it if necessary. Returns -1 if it is invalid or the list is full. */
int kw_meta_nodes_learn(struct kw_meta_nodes *nodes, const char *address, size_t len);

/* Update the list from the membership. _end() removes nodes that are not listed, configured or in use. */
void kw_meta_nodes_members_begin(struct kw_meta_nodes *nodes);
void kw_meta_nodes_member(struct kw_meta_nodes *nodes, const char *address, size_t len);
void kw_meta_nodes_members_end(struct kw_meta_nodes *nodes);

/* Selects the next node, round-robin. */
void kw_meta_nodes_advance(struct kw_meta_nodes *nodes);
const struct kw_meta_node *kw_meta_nodes_current(const struct kw_meta_nodes *nodes);

/* _avoid() ignores redirects to a failed node, with exponential backoff. _trust() resets that after a success. */
void kw_meta_nodes_avoid(struct kw_meta_nodes *nodes, unsigned index, uint64_t now_ms);
void kw_meta_nodes_trust(struct kw_meta_nodes *nodes, unsigned index);
bool kw_meta_nodes_avoided(const struct kw_meta_nodes *nodes, unsigned index, uint64_t now_ms);

/* Formats "host:port", with an IPv6 host in brackets. */
void kw_meta_node_print(const struct kw_meta_node *node, char out[KW_META_CLIENT_ADDRESS_SIZE]);

#endif
