/* The figures about a Redis node that KEYWAY NODES and the status pages share. Thread-safe. */
#pragma once

#include "base/str.h"
#include "cluster/nodes/node_info.h"

enum { KW_NODE_USAGE_FIELDS = 6 };

/* Appends that many map entries. If `info` is NULL, the numbers are -1. */
static inline void kw_node_usage_print(const struct kw_node_info *info, struct kw_str *out) {
    kw_str_resp_named_int(out, "memory", info ? info->used_memory : -1);
    kw_str_resp_named_int(out, "maxmemory", info ? info->maxmemory : -1);
    kw_str_resp_named_int(out, "key_count", info ? info->keys : -1);
    kw_str_resp_named_int(out, "evicted_keys", info ? info->evicted_keys : -1);
    kw_str_resp_named_text(out, "server", !info ? "" : info->valkey[0] ? "Valkey" : "Redis");
    kw_str_resp_named_text(out, "version", !info ? "" : info->valkey[0] ? info->valkey : info->redis);
}
