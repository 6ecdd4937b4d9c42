/* Socket addresses as text. Thread-safe. */
#pragma once

#include <netinet/in.h>
#include <sys/socket.h>

#include "base/base.h"

enum { KW_ADDRESS_TEXT_SIZE = 128 }; /* fits the longest path of a Unix socket */

/* A socket address in less space than struct sockaddr_storage. AF_UNSPEC means unknown. */
union kw_address {
    struct sockaddr any;
    struct sockaddr_in in; /* `sin_port` is valid for both IP families */
    struct sockaddr_in6 in6;
    struct {
        sa_family_t family;
        const char *path; /* borrowed */
    } un;
};

/* Converts an IP address. Any other becomes AF_UNSPEC. */
union kw_address kw_address_of(const struct sockaddr_storage *addr);

/* Like kw_address_print(), but writes path:0 for a Unix socket, as Redis does. */
void kw_address_format(const union kw_address *addr, char *out, size_t len);

/* Writes ip:port, with an IPv6 address in brackets. Writes ?:0 for an address that is neither IPv4 nor IPv6. */
void kw_address_print(const struct sockaddr *addr, char *out, size_t len);

/* Returns true for 127.0.0.0/8 and ::1. */
bool kw_address_is_loopback(const struct sockaddr *addr);
/* Returns true if `host` is a loopback address. Host names are not resolved. */
bool kw_address_is_loopback_host(const char *host);

/* Validates a network: an IP address, optionally followed by /bits. Returns 0, or KW_EINVALID with the reason. */
int kw_address_check_network(const char *text, char *why, size_t why_size);
/* Returns true if the address is in any of the space-separated networks. */
bool kw_address_networks_contain(const char *networks, const union kw_address *addr);
