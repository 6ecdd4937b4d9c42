/* Parses and searches the list of announced proxies, and derives their IDs and slot ranges. */
#include "cluster/proxies/proxies.h"

#include <arpa/inet.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/config/config.h"
#include "base/digest.h"
#include "base/error.h"
#include "cluster/slot.h"

static_assert((int)KW_PROXY_ID_LEN == (int)KW_SHA1_HEX, "ids are digests");

static bool is_address(const char *host) {
    struct in6_addr any;
    return inet_pton(AF_INET, host, &any) == 1 || inet_pton(AF_INET6, host, &any) == 1;
}

static void derive_ids(struct kw_proxy *proxy) {
    char text[sizeof("shard ") + KW_SEED_HOST_MAX + 8];
    int len = snprintf(text, sizeof(text), "shard %s:%u", proxy->host, proxy->port);
    size_t skip = strlen("shard ");
    kw_digest_sha1_hex(text + skip, (size_t)len - skip, proxy->id);
    kw_digest_sha1_hex(text, (size_t)len, proxy->shard);
    proxy->named = !is_address(proxy->host);
}

static void add(struct kw_proxies *proxies, const char *host, unsigned port) {
    if (kw_proxies_find(proxies, host, port) >= 0) return;
    unsigned count = proxies->count;
    /* The capacity doubles, so the list is full whenever the count is a power of two. */
    if ((count & (count - 1)) == 0) {
        proxies->list = kw_realloc(proxies->list, (count ? 2 * (size_t)count : 1) * sizeof(*proxies->list));
    }
    struct kw_proxy *proxy = &proxies->list[proxies->count++];
    *proxy = (struct kw_proxy){.port = port};
    snprintf(proxy->host, sizeof(proxy->host), "%s", host);
    derive_ids(proxy);
}

static void assign_slots(struct kw_proxies *proxies) {
    unsigned n = proxies->count;
    for (unsigned i = 0; i < n; i++) {
        proxies->list[i].first_slot = KW_SLOT_COUNT * i / n;
        proxies->list[i].last_slot = KW_SLOT_COUNT * (i + 1) / n - 1;
    }
}

int kw_proxies_parse(struct kw_proxies *out, const char *text) {
    *out = (struct kw_proxies){0};
    size_t len;
    const char *entry;
    while ((entry = kw_config_syntax_next_item(&text, &len)) != NULL) {
        struct kw_seed seed;
        if (!kw_seeds_parse_one(entry, len, &seed)) {
            kw_proxies_deinit(out);
            return KW_EINVALID;
        }
        add(out, seed.host, seed.port);
    }
    assign_slots(out);
    return 0;
}

void kw_proxies_one(struct kw_proxies *out, const char *host, unsigned port) {
    *out = (struct kw_proxies){0};
    add(out, host, port);
    assign_slots(out);
}

void kw_proxies_without(struct kw_proxies *out, const struct kw_proxies *from,
                        const uint64_t excluded[KW_PROXIES_WORDS]) {
    *out = (struct kw_proxies){0};
    for (unsigned i = 0; i < from->count; i++) {
        if (i / 64 < KW_PROXIES_WORDS && excluded[i / 64] >> (i % 64) & 1) continue;
        add(out, from->list[i].host, from->list[i].port);
    }
    assign_slots(out);
}

void kw_proxies_deinit(struct kw_proxies *proxies) {
    kw_free(proxies->list);
    *proxies = (struct kw_proxies){0};
}

int kw_proxies_find(const struct kw_proxies *proxies, const char *host, unsigned port) {
    for (unsigned i = 0; i < proxies->count; i++) {
        if (proxies->list[i].port == port && strcmp(proxies->list[i].host, host) == 0) return (int)i;
    }
    return -1;
}

int kw_proxies_find_port(const struct kw_proxies *proxies, unsigned port) {
    int found = -1;
    for (unsigned i = 0; i < proxies->count; i++) {
        if (proxies->list[i].port != port) continue;
        if (found >= 0) return -1;
        found = (int)i;
    }
    return found;
}

int kw_proxies_find_id(const struct kw_proxies *proxies, const char *id, size_t len) {
    for (unsigned i = 0; i < proxies->count && len == KW_PROXY_ID_LEN; i++) {
        if (memcmp(proxies->list[i].id, id, len) == 0) return (int)i;
    }
    return -1;
}
