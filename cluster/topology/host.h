/*
 * Which host a process belongs to: the host part of the address at which the cluster knows it. That is the announced
 * address of a Redis node or metadata node, and the registered address of a proxy. A proxy that binds to all
 * interfaces registers the address from which it reaches the metadata service.
 *
 * These addresses are replicated, so every metadata node gives the same result, even while the host is down. Names are
 * not resolved: a name and its IP address are two hosts. Thread-safe.
 */
#pragma once

#include "base/arg.h"

/* Returns the host of "host:port" or "[host]:port", borrowed from `address`. It is empty if there is no port. */
static inline struct kw_arg kw_host_of(struct kw_arg address) {
    size_t len = address.len;
    while (len > 0 && address.data[len - 1] != ':') len--;
    if (len > 0) len--;
    bool has_brackets = len >= 2 && address.data[0] == '[' && address.data[len - 1] == ']';
    return has_brackets ? (struct kw_arg){address.data + 1, len - 2} : (struct kw_arg){address.data, len};
}

/* Returns true if the process at `address` belongs to `host`, which has no brackets. */
static inline bool kw_host_runs(const char *host, struct kw_arg address) {
    return kw_arg_equals(kw_host_of(address), host);
}
