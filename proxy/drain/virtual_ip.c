/*
 * A virtual IP cannot move before the proxy has closed its clients, because their last replies would be lost. But those
 * clients reconnect at once, and a closed port would refuse them until keepalived has noticed.
 *
 * So the proxy leaves a socket on the address that ignores connection requests. A client's kernel repeats its SYN a
 * second later, which then reaches the next host, and the application sees no error. Connections in a backlog would be
 * reset instead. The host's own addresses do refuse connections, which is the signal for keepalived's health check.
 */
#include "proxy/drain/virtual_ip.h"

#include <errno.h>
#include <string.h>
#include <unistd.h>
#include <uv.h>

#include "base/clock.h"
#include "base/log.h"
#include "base/net/address.h"
#include "proxy/settings/settings.h"

enum { MOVE_TIMEOUT_S = 5, POLL_MS = 20, HIGHEST_TTL = 255, ANY_PORT = 9 };

static int held_fds[KW_PORT_KINDS];
static unsigned held_count;

static bool parse(const char *ip, union kw_address *address) {
    return uv_ip4_addr(ip, 0, &address->in) == 0 || uv_ip6_addr(ip, 0, &address->in6) == 0;
}

static bool is_same_ip(const union kw_address *one, const union kw_address *other) {
    if (one->any.sa_family != other->any.sa_family) return false;
    if (one->any.sa_family == AF_INET) return one->in.sin_addr.s_addr == other->in.sin_addr.s_addr;
    return memcmp(&one->in6.sin6_addr, &other->in6.sin6_addr, sizeof(one->in6.sin6_addr)) == 0;
}

static bool read_local_address(int fd, union kw_address *address) {
    socklen_t size = sizeof(*address);
    *address = (union kw_address){.in6 = {0}};
    return getsockname(fd, &address->any, &size) == 0;
}

/*
 * Looks for a route from the address to itself, which sends no packet. The service's sandbox denies getifaddrs(), and
 * bind() alone accepts any address with ip_nonlocal_bind. IPv4 verifies a given source, and IPv6 chooses the right one.
 */
static bool routes_to_itself(int fd, union kw_address address) {
    if (address.any.sa_family == AF_INET && bind(fd, &address.any, sizeof(address)) != 0) return false;

    address.in.sin_port = htons(ANY_PORT);
    if (connect(fd, &address.any, sizeof(address)) != 0) return false;

    union kw_address source;
    return read_local_address(fd, &source) && is_same_ip(&source, &address);
}

bool kw_virtual_ip_is_local(const char *ip) {
    union kw_address address;
    if (!parse(ip, &address)) return false;

    int fd = socket(address.any.sa_family, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    if (fd < 0) return false;
    bool is_local = routes_to_itself(fd, address);
    close(fd);
    return is_local;
}

static bool set_option(int fd, int level, int name, int value) {
    return setsockopt(fd, level, name, &value, sizeof(value)) == 0;
}

/* Unlike a firewall rule, a minimum TTL needs no privileges. Clients send with a TTL of 64 or 128. */
static bool ignore_packets(int fd, int family) {
    if (family == AF_INET) return set_option(fd, IPPROTO_IP, IP_MINTTL, HIGHEST_TTL);
    return set_option(fd, IPPROTO_IPV6, IPV6_MINHOPCOUNT, HIGHEST_TTL);
}

static bool listen_silently(int fd, const union kw_address *address, int listening_fd) {
    /* Both sockets listen for a moment, so that the port is never closed. */
    if (!set_option(listening_fd, SOL_SOCKET, SO_REUSEPORT, 1)) return false;
    if (!set_option(fd, SOL_SOCKET, SO_REUSEPORT, 1)) return false;
    if (!set_option(fd, SOL_SOCKET, SO_REUSEADDR, 1)) return false;

    /* The address may still arrive, if its host is stopping too. */
    if (!set_option(fd, IPPROTO_IP, IP_FREEBIND, 1)) return false;
    if (!ignore_packets(fd, address->any.sa_family)) return false;
    return bind(fd, &address->any, sizeof(*address)) == 0 && listen(fd, 1) == 0;
}

void kw_virtual_ip_hold(const char *ip, int listening_fd) {
    union kw_address address, bound;
    if (!parse(ip, &address) || !read_local_address(listening_fd, &bound)) return;

    union kw_address wildcard = {.in6 = {.sin6_family = address.any.sa_family}};
    bool serves_address = is_same_ip(&bound, &wildcard) || is_same_ip(&bound, &address);
    if (!serves_address || held_count == KW_ARRAY_LEN(held_fds)) return;

    address.in.sin_port = bound.in.sin_port;
    int fd = socket(address.any.sa_family, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd >= 0 && listen_silently(fd, &address, listening_fd)) {
        held_fds[held_count++] = fd;
        return;
    }
    kw_log(KW_LOG_WARNING, "Cannot keep port %u open on the virtual IP (%s). It refuses connections until it moves.",
           ntohs(address.in.sin_port), strerror(errno));
    if (fd >= 0) close(fd);
}

void kw_virtual_ip_await_move(const char *ip) {
    if (held_count == 0) return;

    uint64_t deadline_ms = kw_clock_ms() + (uint64_t)MOVE_TIMEOUT_S * 1000;
    while (kw_virtual_ip_is_local(ip) && kw_clock_ms() < deadline_ms) uv_sleep(POLL_MS);
    if (kw_virtual_ip_is_local(ip)) {
        kw_log(KW_LOG_WARNING,
               "The virtual IP %s has not left this host after %ds, and now refuses connections. Check that "
               "keepalived is running, and that its health check uses the host's own address.",
               ip, MOVE_TIMEOUT_S);
    }
    while (held_count > 0) close(held_fds[--held_count]);
}
