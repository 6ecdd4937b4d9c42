/* Every kind of request gets the same error while its shard has no serving primary. Worker thread only. */
#pragma once

#include "base/str.h"
#include "proxy/core/request.h"

struct kw_node_outage {
    const char *cause; /* static; why the node last rejected a command, or NULL if not because of an outage */
    uint64_t seen_us;
    uint64_t unreachable_us; /* since when the topology has listed it as unreachable; 0: it is reachable */
    uint64_t probed_us;      /* when kw_node_outage_probe() last sent a command */
};

/* Records why the node has rejected a command. Returns true if the error means that it serves no keys. */
bool kw_node_outage_record(struct kw_node *node, const char *text, size_t len);

/*
 * Checks whether the node serves keys, at most a few times per second. Call it while a request is held instead of
 * being sent, because such a request gets no rejection that would show an outage.
 */
void kw_node_outage_probe(struct kw_node *node);

/*
 * Appends the error for a command that did not run, and returns true, if `node` does not serve `slot` now. `node` is
 * NULL for a slot without an owner. `slot` is -1 for a command without keys.
 */
bool kw_node_outage_explain(const struct kw_worker *worker, const struct kw_node *node, int slot, struct kw_str *error);
