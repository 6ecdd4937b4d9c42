/* Keeps the server's role in line with the node's order (validity.h). */
#pragma once

#include "module/lease/lease.h"
#include "module/server/calls.h"

enum { KW_ORDER_PEERS_MAX = 64 };
enum { KW_ORDER_MESSAGE = 186 };

/* An order on the cluster bus. Its sender is the primary. */
typedef struct {
    uint64_t term;                  /* little-endian */
    char recipient[KW_RULE_ID_LEN]; /* a node of another shard may have taken the recipient's address */
} kw_order_message;

extern bool kw_takeover_is_due;         /* only orders.c changes it */
extern long long kw_repeated_takeovers; /* how often this process has taken over again */

/* Sets the other nodes of the shard. A primary passes its order on to them, until they report to it. */
void kw_order_set_peers(const kw_node_id *ids, unsigned count);
void kw_order_on_report(const kw_node_id *sender);
/* Sends the term to the peers that have not reported, if the node is their primary. */
void kw_order_announce(void);
/* Call it from the server's role event, if gossip has demoted a primary that is serving. */
void kw_order_on_demotion(void);
/* Runs the takeover that is due, without waiting for the event loop. Never call it during a command of a replica. */
void kw_order_take_over_again(void);
/* Makes a replica connect to the primary of its order now. */
void kw_order_follow(void);
/* Rewrites a CLUSTER command that contradicts the order into KW.MANAGED, and then returns true. */
bool kw_order_rejects(rm_command *cluster);
rm_command_fn kw_managed_command;

/* Call it from the filter for each command, except the module's own calls. */
static inline void kw_lease_before_command(kw_text name) {
    /* A busy script must not find itself on a replica. */
    if (kw_takeover_is_due && kw_server_is_in_script() && !kw_text_is(name, "replconf")) kw_order_take_over_again();
    if (kw_script_is_demoted && !kw_server_is_in_script()) kw_divergence_between_scripts();
}
