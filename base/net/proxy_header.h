/*
 * Parses the header of the PROXY protocol, versions 1 (text) and 2 (binary). A load balancer sends it before any other
 * bytes, to pass on the addresses of the client's connection. The specification is doc/proxy-protocol.txt in HAProxy.
 * No I/O. Thread-safe.
 */
#ifndef KW_BASE_NET_PROXY_HEADER_H
#define KW_BASE_NET_PROXY_HEADER_H

#include <stddef.h>

#include "base/net/address.h"

/* Bytes. Version 2 allows 64 KiB of extensions, but load balancers send a few hundred bytes at most. */
enum { KW_PROXY_HEADER_MAX = 4096 };

/* The addresses of the connection between the client and the load balancer. */
struct kw_origin {
    union kw_address peer, local;
};

struct kw_proxy_header {
    size_t len;
    struct kw_origin origin; /* AF_UNSPEC if the header has no IP addresses, as for a health check */
};

enum kw_proxy_header_status {
    KW_PROXY_HEADER_OK,
    KW_PROXY_HEADER_INCOMPLETE, /* never for KW_PROXY_HEADER_MAX bytes or more */
    KW_PROXY_HEADER_ABSENT,     /* the input starts with neither signature */
    KW_PROXY_HEADER_INVALID,
};

/* Parses the first bytes of a connection. `header` is valid only for KW_PROXY_HEADER_OK. */
enum kw_proxy_header_status kw_proxy_header_parse(struct kw_proxy_header *header, const char *bytes, size_t len);

#endif
