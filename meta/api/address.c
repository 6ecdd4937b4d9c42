/* Formats addresses. They are returned by value, so callers need no buffer. */
#include "meta/api/address.h"

#include <stdio.h>
#include <string.h>

struct kw_api_address kw_api_address_format(const char *host, unsigned port) {
    struct kw_api_address address;
    bool v6 = strchr(host, ':') != NULL;
    snprintf(address.text, sizeof(address.text), "%s%s%s:%u", v6 ? "[" : "", host, v6 ? "]" : "", port);
    return address;
}

struct kw_api_address kw_api_address_of_node(const struct kw_map_node *node) {
    return kw_api_address_format(node->host, node->port);
}

struct kw_api_address kw_api_address_of_leader(const struct kw_raft_node_stats *stats) {
    return stats->leader_id ? kw_api_address_format(stats->leader.host, stats->leader.port)
                            : (struct kw_api_address){""};
}

struct kw_arg kw_api_address_of_proxy(const struct kw_pages_table_item *proxy) {
    return kw_arg_cut(&(struct kw_arg){proxy->value, proxy->value_len}, ' ');
}
