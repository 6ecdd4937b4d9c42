/* Formats socket addresses, detects loopback addresses, and matches addresses against networks in CIDR notation. */
#include "base/net/address.h"

#include <arpa/inet.h>
#include <stdio.h>
#include <string.h>

#include "base/arg.h"
#include "base/error.h"

union kw_address kw_address_of(const struct sockaddr_storage *addr) {
    union kw_address address;
    memcpy(&address, addr, sizeof(address));
    if (addr->ss_family != AF_INET && addr->ss_family != AF_INET6) address.any.sa_family = AF_UNSPEC;
    return address;
}

void kw_address_format(const union kw_address *addr, char *out, size_t len) {
    if (addr->any.sa_family == AF_UNIX) {
        snprintf(out, len, "%s:0", addr->un.path);
    } else {
        kw_address_print(&addr->any, out, len);
    }
}

void kw_address_print(const struct sockaddr *addr, char *out, size_t len) {
    char host[INET6_ADDRSTRLEN] = "?";
    unsigned port = 0;
    if (addr->sa_family == AF_INET6) {
        const struct sockaddr_in6 *in6 = (const struct sockaddr_in6 *)addr;
        inet_ntop(AF_INET6, &in6->sin6_addr, host, sizeof(host));
        port = ntohs(in6->sin6_port);
    } else if (addr->sa_family == AF_INET) {
        const struct sockaddr_in *in = (const struct sockaddr_in *)addr;
        inet_ntop(AF_INET, &in->sin_addr, host, sizeof(host));
        port = ntohs(in->sin_port);
    }
    snprintf(out, len, strchr(host, ':') ? "[%s]:%u" : "%s:%u", host, port);
}

bool kw_address_is_loopback(const struct sockaddr *addr) {
    const struct sockaddr_in *v4 = (const void *)addr;
    const struct sockaddr_in6 *v6 = (const void *)addr;
    if (addr->sa_family == AF_INET) return ntohl(v4->sin_addr.s_addr) >> 24 == IN_LOOPBACKNET;
    return addr->sa_family == AF_INET6 && IN6_IS_ADDR_LOOPBACK(&v6->sin6_addr);
}

bool kw_address_is_loopback_host(const char *host) {
    struct in_addr v4;
    if (inet_pton(AF_INET, host, &v4) == 1) return ntohl(v4.s_addr) >> 24 == IN_LOOPBACKNET;
    return strcmp(host, "::1") == 0;
}

struct network {
    int family;
    unsigned char ip[sizeof(struct in6_addr)];
    uint64_t bits;
};

static bool parse_network(struct kw_arg text, struct network *network) {
    char host[INET6_ADDRSTRLEN];
    bool has_bits = memchr(text.data, '/', text.len) != NULL;
    struct kw_arg ip = kw_arg_cut(&text, '/');
    if (ip.len >= sizeof(host)) return false;
    snprintf(host, sizeof(host), "%.*s", (int)ip.len, ip.data);
    network->family = strchr(host, ':') ? AF_INET6 : AF_INET;
    network->bits = network->family == AF_INET6 ? 128 : 32;
    if (has_bits && !kw_arg_uint(text, network->bits, &network->bits)) return false;
    return inet_pton(network->family, host, network->ip) == 1;
}

int kw_address_check_network(const char *text, char *why, size_t why_size) {
    struct network network;
    if (parse_network(kw_arg_of(text), &network)) return 0;
    return kw_error_explain(KW_EINVALID, why, why_size,
                            "argument must be a list of IP addresses or networks, such as 10.0.0.5 or 10.0.1.0/24");
}

static bool network_contains(const struct network *network, const union kw_address *addr) {
    if (network->family != addr->any.sa_family) return false;
    const unsigned char *ip =
        network->family == AF_INET6 ? addr->in6.sin6_addr.s6_addr : (const unsigned char *)&addr->in.sin_addr;
    size_t bytes = network->bits / 8, extra_bits = network->bits % 8;
    if (memcmp(ip, network->ip, bytes) != 0) return false;
    return extra_bits == 0 || (ip[bytes] ^ network->ip[bytes]) >> (8 - extra_bits) == 0;
}

bool kw_address_networks_contain(const char *networks, const union kw_address *addr) {
    struct network network;
    for (struct kw_arg rest = kw_arg_of(networks); rest.len > 0;) {
        if (parse_network(kw_arg_cut(&rest, ' '), &network) && network_contains(&network, addr)) return true;
    }
    return false;
}
