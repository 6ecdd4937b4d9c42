/*
 * Keeps math.random independent between nodes. A node has one generator for all scripts and functions, and starts it
 * with the same seed every time. Each backend connection therefore sends a random seed before its first script.
 *
 * A seed that a script sets stays in effect for later scripts, as on a single server. Two nodes with the same seed
 * would produce the same values, so only the node that was seeded last keeps it. The previous one gets a random seed.
 *
 * Worker thread only.
 */
#ifndef KW_PROXY_SCRIPTING_SEED_H
#define KW_PROXY_SCRIPTING_SEED_H

#include <stdbool.h>

struct kw_link;
struct kw_node;

/* Call before queuing a client's script on the link. `sets_seed` is true if the script may call math.randomseed. */
void kw_script_seed_prepare(struct kw_link *link, bool sets_seed);

/* Call when the worker has lost its last connection to the node, which may mean a restart. */
void kw_script_seed_forget(const struct kw_node *node);

#endif
