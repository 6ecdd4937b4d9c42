/*
 * The proxies as cluster clients see them. Each appears as a node with an equal, contiguous range of slots, in list
 * order. Names, IDs and ranges depend only on the list, so all proxies with the same list give the same replies.
 * Thread-safe.
 */
#pragma once

#include "cluster/topology/seeds.h"

enum { KW_PROXY_ID_LEN = 40 };
enum { KW_PROXIES_WORDS = KW_SEEDS_MAX / 64 }; /* 64-bit words in a bitmap of proxies */

struct kw_proxy {
    char host[KW_SEED_HOST_MAX + 1]; /* IPv6 without its brackets */
    unsigned port;
    bool named;                      /* `host` is a name, not an IP address */
    char id[KW_PROXY_ID_LEN + 1];    /* node ID: the SHA-1 of host and port, in hex */
    char shard[KW_PROXY_ID_LEN + 1]; /* ID of its single-node shard */
    unsigned first_slot, last_slot;  /* its slot range, inclusive */
};

struct kw_proxies {
    struct kw_proxy *list; /* owned */
    unsigned count;
};

/*
 * Parses host:port entries separated by commas or spaces, ignoring duplicates. The list may be empty. Returns 0, or
 * KW_EINVALID and an empty list if an entry is invalid.
 */
int kw_proxies_parse(struct kw_proxies *out, const char *text);
/* Initializes a list with one proxy, which has all slots. */
void kw_proxies_one(struct kw_proxies *out, const char *host, unsigned port);
/* Copies a list without the proxies whose bit is set in `excluded`, and redistributes the slots. */
void kw_proxies_without(struct kw_proxies *out, const struct kw_proxies *from,
                        const uint64_t excluded[KW_PROXIES_WORDS]);
void kw_proxies_deinit(struct kw_proxies *proxies);

/* These return an index, or -1 if there is no match. */
int kw_proxies_find(const struct kw_proxies *proxies, const char *host, unsigned port);
int kw_proxies_find_port(const struct kw_proxies *proxies, unsigned port); /* also -1 if ambiguous */
int kw_proxies_find_id(const struct kw_proxies *proxies, const char *id, size_t len);
