/*
 * Creates and records every listening socket of the process, so that a hot restart can pass them all to its successor.
 * The successor takes an inherited socket instead of binding the same address again. Main thread only.
 *
 * Another process may share any of these sockets. Never call shutdown() on one, and check
 * kw_listening_is_handed_over() before removing the file of a Unix socket.
 */
#ifndef KW_BASE_NET_LISTENING_H
#define KW_BASE_NET_LISTENING_H

#include <stdbool.h>
#include <stddef.h>
#include <sys/socket.h>

/*
 * Returns a non-blocking socket that listens on a TCP or Unix address, or a negative errno. The caller closes it. An
 * IPv6 socket accepts no IPv4 clients.
 */
int kw_listening_open(const struct sockaddr *address, socklen_t len, int backlog);

/* Returns true if kw_listening_open() would use an inherited socket for this address. */
bool kw_listening_is_inherited(const struct sockaddr *address, socklen_t len);

/* Takes ownership of a predecessor's listening socket. */
void kw_listening_inherit(int fd);
/* Closes the inherited sockets that the configuration no longer uses. */
void kw_listening_close_unused(void);

/* Calls `visit` with each socket from kw_listening_open() that is still open. The descriptor is borrowed. */
void kw_listening_each(void (*visit)(void *ctx, int fd), void *ctx);

/* Record and report whether another process is responsible for the sockets. */
void kw_listening_set_handed_over(bool handed_over);
bool kw_listening_is_handed_over(void);

#endif
