/* Keeps the server's role in line with the node's order (rule.h). */
#pragma once

#include "module/lease/rule.h"
#include "module/server/api.h"

enum { KW_LEASE_ORDER_PEERS_MAX = 64 };
enum { KW_LEASE_ORDER_MESSAGE = 186 };

/* An order on the cluster bus. Its sender is the primary. */
struct kw_lease_order_message {
    uint64_t term;                        /* little-endian */
    char recipient[KW_LEASE_RULE_ID_LEN]; /* a node of another shard may have taken the recipient's address */
};

/* Sets the other nodes of the shard. A primary passes its order on to them, until they report to it. */
void kw_lease_order_set_peers(const struct kw_node_id *ids, unsigned count);
bool kw_lease_order_is_peer(const char *id);
void kw_lease_order_on_report(const struct kw_node_id *sender);
/* Sends the term to the peers that have not reported, if the node is their primary. */
void kw_lease_order_announce(void);
/* Sends the term to all peers again, because a stale claim may have made them follow another node. */
void kw_lease_order_repeat(void);
/* Makes a replica connect to the primary of its order now. */
void kw_lease_order_follow(void);
/* Rewrites a CLUSTER command that contradicts the order into KW.MANAGED, and then returns true. */
bool kw_lease_order_rejects(rm_command *cluster);
rm_command_fn kw_lease_order_managed_command;
