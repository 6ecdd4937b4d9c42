/*
 * Opens the listening sockets that the directive `bind` names. Its words are those of redis.conf: an address or a name;
 * `*` for all IPv4 addresses of the machine; `::*` for all IPv6 addresses. A `-` in front marks an address that the
 * machine need not have.
 */
#ifndef KW_BASE_NET_BIND_H
#define KW_BASE_NET_BIND_H

#include <stdbool.h>
#include <stddef.h>

enum { KW_BIND_MAX = 16 };

/* One word of `bind`, without the leading `-`. */
struct kw_bind_host {
    const char *host; /* borrowed from the list */
    size_t len;
    bool optional; /* had a leading `-`: it is no error when the machine does not have the address */
};

/* Reads the next word; false at the end of the list. */
bool kw_bind_next(const char **cursor, struct kw_bind_host *out);

/* Whether the host stands for all addresses of the machine. A peer could not connect to such a host. */
bool kw_bind_everywhere(const char *host, size_t len);

/*
 * Opens a listening, non-blocking socket for every address that `bind` names. The caller closes them. A name with
 * several addresses gets a socket for each that the machine has. Returns how many were opened, KW_EINVALID for a bad
 * list, or KW_EIO for an address that cannot be used. After an error no socket stays open, and `why` has the reason as
 * a sentence. Blocks while names are resolved.
 */
int kw_bind_open(int fds[KW_BIND_MAX], const char *bind, unsigned port, int backlog, char *why, size_t why_size);

/*
 * Whether a connection to host:port would reach one of these listening sockets. The host is an address or a name. A
 * name is resolved, which blocks, but only when one of the sockets has that port.
 */
bool kw_bind_is_at(const int *fds, unsigned count, const char *host, unsigned port);

#endif
