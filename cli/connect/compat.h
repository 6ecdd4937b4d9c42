/* Checks that Keyway is compatible with a Redis node. Main thread. */
#pragma once

#include "base/base.h"

/* Warns once of an untested server release. `info` is the node's reply to INFO. */
void kw_cli_compat_warn_untested(const char *address, const char *info);

/* Returns false, after reporting the error, unless a node's reply to INFO lists a compatible module. */
bool kw_cli_compat_require_module(const char *address, const char *info);

/* The product of a cluster, and a node that runs it. Both are borrowed, and NULL until the first node is known. */
struct kw_cli_compat_product {
    const char *name, *address;
};

/*
 * Call it for each node of a cluster. Returns false, after reporting the error, if `product` differs from that of the
 * first one. It is "Redis" or "Valkey". A node for which it is NULL or "" is skipped.
 */
bool kw_cli_compat_require_product(struct kw_cli_compat_product *cluster, const char *address, const char *product);
