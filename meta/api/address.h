/* The addresses of nodes and proxies, as replies show them. No I/O. */
#pragma once

#include "meta/state/state.h"
#include "raft/node.h"

/* "host:port", with an IPv6 host in brackets. */
struct kw_api_address {
    char text[KW_RAFT_ADDRESS_SIZE];
};
struct kw_api_address kw_api_address_format(const char *host, unsigned port);
struct kw_api_address kw_api_address_of_node(const struct kw_map_node *node);
/* The text is empty if there is no leader. */
struct kw_api_address kw_api_address_of_leader(const struct kw_raft_node_stats *stats);

/* Returns the address of a proxy, which is the first token of its record. */
struct kw_arg kw_api_address_of_proxy(const struct kw_pages_table_item *proxy);
