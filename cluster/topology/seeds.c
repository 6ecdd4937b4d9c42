/* Parses and validates seed addresses. One invalid entry fails the entire list. */
#include "cluster/topology/seeds.h"

#include <arpa/inet.h>
#include <string.h>

#include "base/alloc.h"
#include "base/arg.h"
#include "base/config/config.h"
#include "base/error.h"

/* Redis writes an IPv6 address without brackets before its port, and so does a topology. */
static bool is_ipv6(const char *host, size_t len) {
    char text[INET6_ADDRSTRLEN];
    if (len >= sizeof(text)) return false;
    memcpy(text, host, len);
    text[len] = '\0';
    return inet_pton(AF_INET6, text, &(struct in6_addr){0}) == 1;
}

static bool host_valid(const char *host, size_t len, bool bracketed) {
    if (len == 0 || len > KW_SEED_HOST_MAX) return false;
    for (size_t i = 0; i < len; i++) {
        char c = host[i];
        bool allowed = (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || c == '.' ||
                       c == '-' || c == '_' || c == '%';
        if (!allowed && !(c == ':' && (bracketed || is_ipv6(host, len)))) return false;
    }
    return true;
}

bool kw_seeds_parse_one(const char *at, size_t len, struct kw_seed *seed) {
    const char *colon = memrchr(at, ':', len);
    if (!colon) return false;
    size_t host_len = (size_t)(colon - at);
    bool bracketed = host_len >= 2 && at[0] == '[' && at[host_len - 1] == ']';
    const char *host = bracketed ? at + 1 : at;
    if (bracketed) host_len -= 2;
    struct kw_arg digits = {colon + 1, len - (size_t)(colon - at) - 1};
    uint64_t port;
    if (!host_valid(host, host_len, bracketed) || digits.len > 5 || !kw_arg_uint(digits, UINT16_MAX, &port) ||
        port == 0)
        return false;
    seed->port = (unsigned)port;
    memcpy(seed->host, host, host_len);
    seed->host[host_len] = '\0';
    return true;
}

static bool listed(const struct kw_seed *list, int count, const struct kw_seed *seed) {
    for (int i = 0; i < count; i++) {
        if (list[i].port == seed->port && strcmp(list[i].host, seed->host) == 0) return true;
    }
    return false;
}

/* Does not quote a URL, because it may contain a password. */
static int reject(const char *entry, size_t len, char *why, size_t why_len) {
    if (memchr(entry, '@', len) || memmem(entry, len, "://", 3))
        return kw_error_explain(KW_EINVALID, why, why_len, "expected host:port instead of a URL");
    return kw_error_explain(KW_EINVALID, why, why_len, "'%.*s' is not host:port (for IPv6, use [address]:port)",
                            len > 80 ? 80 : (int)len, entry);
}

static int parse_list(struct kw_seed list[KW_SEEDS_MAX], const char *text, char *why, size_t why_len) {
    int count = 0;
    size_t len;
    for (const char *entry; (entry = kw_config_syntax_next_item(&text, &len));) {
        struct kw_seed seed;
        if (!kw_seeds_parse_one(entry, len, &seed)) return reject(entry, len, why, why_len);
        if (listed(list, count, &seed)) continue;
        if (count == KW_SEEDS_MAX)
            return kw_error_explain(KW_EINVALID, why, why_len, "more than %d addresses", (int)KW_SEEDS_MAX);
        list[count++] = seed;
    }
    return count ? count : kw_error_explain(KW_EINVALID, why, why_len, "no address given");
}

int kw_seeds_parse(struct kw_seed **out, const char *text, char *why, size_t why_len) {
    struct kw_seed *list = kw_calloc(KW_SEEDS_MAX, sizeof(*list));
    int count = parse_list(list, text ? text : "", why, why_len);
    if (out && count > 0) {
        *out = list;
    } else {
        kw_free(list);
    }
    return count;
}
