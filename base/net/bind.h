/*
 * Opens the listening sockets for the `bind` directive. As in redis.conf, each entry is an address, a host name, `*`
 * (all IPv4 addresses) or `::*` (all IPv6 addresses). A leading `-` marks an address as optional.
 */
#pragma once

#include "base/base.h"

enum { KW_BIND_MAX = 16 };

/* One `bind` entry, without the leading `-`. */
struct kw_bind_host {
    const char *host; /* borrowed from the list */
    size_t len;
    bool optional; /* had a leading `-`: skip it if this host lacks the address */
};

/* Reads the next entry. Returns false at the end of the list. */
bool kw_bind_next(const char **cursor, struct kw_bind_host *out);

/* Returns true for a wildcard address, which peers cannot use to connect. */
bool kw_bind_is_wildcard(const char *host, size_t len);

/*
 * Opens a non-blocking listening socket for every local address that `bind` resolves to. The caller closes them.
 * Returns their number, KW_EINVALID for an invalid list, or KW_EIO for an unusable address. On error, all sockets are
 * closed and `why` has the reason. Blocks on name resolution.
 */
int kw_bind_open(int fds[KW_BIND_MAX], const char *bind, unsigned port, int backlog, char *why, size_t why_size);

/*
 * Returns true if a connection to host:port would reach this listening socket. Blocks on name resolution, but
 * only if the socket uses that port.
 */
bool kw_bind_listens_on(int fd, const char *host, unsigned port);
