/* The two formats of the PROXY protocol header. The extensions of version 2 are skipped. */
#include "base/net/proxy_header.h"

#include <arpa/inet.h>
#include <stdint.h>
#include <string.h>

#include "base/arg.h"

enum { V1_MAX = 107, V2_FIXED = 16 };
enum { V2_LOCAL = 0x20, V2_PROXY = 0x21 };                                        /* version and command */
enum { V2_UNSPEC = 0x00, V2_TCP4 = 0x11, V2_TCP6 = 0x21, V2_UNIX_STREAM = 0x31 }; /* family and transport */

static const char v1_signature[] = "PROXY ";
static const char v2_signature[] = "\r\n\r\n\0\r\nQUIT\n";

/* `ip` has 4 or 16 bytes. An IPv4-mapped address becomes IPv4, so that a client has the same address on any path. */
static union kw_address address_of(int family, const void *ip, unsigned port) {
    union kw_address address;
    struct in6_addr v6 = {0};
    memset(&address, 0, sizeof(address));
    if (family == AF_INET6) memcpy(&v6, ip, sizeof(v6));
    if (family == AF_INET6 && !IN6_IS_ADDR_V4MAPPED(&v6)) {
        address.in6.sin6_family = AF_INET6;
        address.in6.sin6_addr = v6;
    } else {
        address.in.sin_family = AF_INET;
        memcpy(&address.in.sin_addr, family == AF_INET6 ? &v6.s6_addr[12] : ip, sizeof(address.in.sin_addr));
    }
    address.in.sin_port = htons((uint16_t)port);
    return address;
}

static bool parse_v1_address(int family, struct kw_arg host, struct kw_arg port, union kw_address *out) {
    char text[INET6_ADDRSTRLEN];
    struct in6_addr ip;
    uint64_t number;
    if (!host.len || host.len >= sizeof(text) || memchr(host.data, '\0', host.len)) return false;
    memcpy(text, host.data, host.len);
    text[host.len] = '\0';
    if (inet_pton(family, text, &ip) != 1 || !kw_arg_uint(port, UINT16_MAX, &number)) return false;
    *out = address_of(family, &ip, (unsigned)number);
    return true;
}

/* "PROXY TCP4 source destination source-port destination-port\r\n", or "PROXY UNKNOWN" and any text. */
static enum kw_proxy_header_status parse_v1(struct kw_proxy_header *header, const char *bytes, size_t len) {
    const char *lf = memchr(bytes, '\n', len < V1_MAX ? len : V1_MAX);
    if (!lf) return len < V1_MAX ? KW_PROXY_HEADER_INCOMPLETE : KW_PROXY_HEADER_INVALID;
    if (lf[-1] != '\r') return KW_PROXY_HEADER_INVALID;
    header->len = (size_t)(lf + 1 - bytes);
    struct kw_arg rest = {bytes + strlen(v1_signature), header->len - strlen(v1_signature) - 2};
    struct kw_arg protocol = kw_arg_cut(&rest, ' ');
    if (kw_arg_equals(protocol, "UNKNOWN")) return KW_PROXY_HEADER_OK;
    if (!kw_arg_equals(protocol, "TCP4") && !kw_arg_equals(protocol, "TCP6")) return KW_PROXY_HEADER_INVALID;
    int family = kw_arg_equals(protocol, "TCP4") ? AF_INET : AF_INET6;
    struct kw_arg source = kw_arg_cut(&rest, ' '), destination = kw_arg_cut(&rest, ' ');
    struct kw_arg source_port = kw_arg_cut(&rest, ' ');
    bool valid = parse_v1_address(family, source, source_port, &header->origin.peer) &&
                 parse_v1_address(family, destination, rest, &header->origin.local);
    return valid ? KW_PROXY_HEADER_OK : KW_PROXY_HEADER_INVALID;
}

static unsigned read_u16(const unsigned char *at) {
    return (unsigned)at[0] << 8 | at[1];
}

/* The signature, the command, the protocol and the length of the rest: two addresses, two ports and extensions. */
static enum kw_proxy_header_status parse_v2(struct kw_proxy_header *header, const unsigned char *bytes, size_t len) {
    if (len < V2_FIXED) return KW_PROXY_HEADER_INCOMPLETE;
    unsigned command = bytes[12], protocol = bytes[13];
    header->len = V2_FIXED + read_u16(&bytes[14]);
    if ((command != V2_LOCAL && command != V2_PROXY) || header->len > KW_PROXY_HEADER_MAX)
        return KW_PROXY_HEADER_INVALID;
    if (len < header->len) return KW_PROXY_HEADER_INCOMPLETE;
    if (command == V2_LOCAL || protocol == V2_UNSPEC || protocol == V2_UNIX_STREAM) return KW_PROXY_HEADER_OK;
    if (protocol != V2_TCP4 && protocol != V2_TCP6) return KW_PROXY_HEADER_INVALID;
    int family = protocol == V2_TCP4 ? AF_INET : AF_INET6;
    size_t ip_size = protocol == V2_TCP4 ? sizeof(struct in_addr) : sizeof(struct in6_addr);
    if (header->len < V2_FIXED + 2 * ip_size + 4) return KW_PROXY_HEADER_INVALID;
    const unsigned char *ips = bytes + V2_FIXED, *ports = ips + 2 * ip_size;
    header->origin.peer = address_of(family, ips, read_u16(ports));
    header->origin.local = address_of(family, ips + ip_size, read_u16(ports + 2));
    return KW_PROXY_HEADER_OK;
}

/* Returns true if the input starts with the signature, or could once more of it arrives. */
static bool may_start_with(const char *bytes, size_t len, const char *signature, size_t signature_len) {
    return memcmp(bytes, signature, len < signature_len ? len : signature_len) == 0;
}

enum kw_proxy_header_status kw_proxy_header_parse(struct kw_proxy_header *header, const char *bytes, size_t len) {
    memset(header, 0, sizeof(*header));
    if (len == 0) return KW_PROXY_HEADER_INCOMPLETE;
    if (may_start_with(bytes, len, v1_signature, sizeof(v1_signature) - 1)) return parse_v1(header, bytes, len);
    if (may_start_with(bytes, len, v2_signature, sizeof(v2_signature) - 1))
        return parse_v2(header, (const unsigned char *)bytes, len);
    return KW_PROXY_HEADER_ABSENT;
}
