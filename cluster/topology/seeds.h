/* Seeds are the addresses that discovery starts from: "10.0.0.1:7000, redis-2:7000, [::1]:7000". Thread-safe. */
#pragma once

#include "base/base.h"

enum { KW_SEEDS_MAX = 128, KW_SEED_HOST_MAX = 255 };

struct kw_seed {
    char host[KW_SEED_HOST_MAX + 1]; /* IPv6 without its brackets */
    unsigned port;
};

/* Parses one address of `len` bytes. Returns false if it is not host:port. */
bool kw_seeds_parse_one(const char *at, size_t len, struct kw_seed *seed);

/*
 * Parses seeds separated by commas or whitespace, ignoring duplicates. Returns the count (at least 1) and a list in
 * `*out`, which the caller frees with kw_free(). Returns KW_EINVALID with the reason in `why` on error. Pass NULL for
 * `out` to only validate the list.
 */
int kw_seeds_parse(struct kw_seed **out, const char *text, char *why, size_t why_len);
