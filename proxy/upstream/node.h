/* A worker's table of nodes, and whether they respond. link.h defines struct kw_node. Worker thread only. */
#pragma once

#include "base/base.h"

struct kw_node;
struct kw_worker;

/* Finds or creates the node. */
struct kw_node *kw_node_get(struct kw_worker *worker, const char *host, unsigned port);
struct kw_node *kw_node_find(struct kw_worker *worker, const char *addr, size_t len);
/* Returns true for a primary that owns slots, or that is importing its first one. */
bool kw_node_may_have_keys(const struct kw_node *node);
/* Returns false if the node is down, replies BUSY, or has owed a reply for KW_UNRESPONSIVE_US. */
bool kw_node_is_responsive(const struct kw_node *node);
/* Returns true if the node has sent nothing for KW_UNRESPONSIVE_US. */
bool kw_node_is_idle(const struct kw_node *node);
/* Returns true if the node is not responsive while another primary is. */
bool kw_node_is_avoided(const struct kw_node *node);
/* Frees nodes that left the topology and have no link. */
void kw_node_sweep(struct kw_worker *worker);

/* Identifies the node across workers, by its address. Never returns 0. */
uint64_t kw_node_hash(const struct kw_node *node);
/* Call when the worker has lost its last connection to the node, which may mean a restart: see script_seed.c. */
void kw_node_forget_seed(const struct kw_node *node);
