/* Socket addresses as text. Thread-safe. */
#ifndef KW_BASE_NET_ADDRESS_H
#define KW_BASE_NET_ADDRESS_H

#include <netinet/in.h>
#include <stdbool.h>
#include <stddef.h>
#include <sys/socket.h>

/* An IP address and port. Of any other kind of address, only the family is kept. AF_UNSPEC means unknown. */
union kw_address {
    struct sockaddr any;
    struct sockaddr_in in; /* `sin_port` is valid for both IP families */
    struct sockaddr_in6 in6;
};

union kw_address kw_address_of(const struct sockaddr_storage *addr);

/* Writes ip:port, with an IPv6 address in brackets. Writes ?:0 for an address that is neither IPv4 nor IPv6. */
void kw_address_print(const struct sockaddr *addr, char *out, size_t len);

/* Returns true for 127.0.0.0/8 and ::1. */
bool kw_address_is_loopback(const struct sockaddr *addr);
/* Returns true if `host` is a loopback address. Host names are not resolved. */
bool kw_host_is_loopback(const char *host);

#endif
