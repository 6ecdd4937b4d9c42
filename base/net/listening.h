/*
 * Creates and records every listening socket of the process, so that a hot restart can pass them all to its successor.
 * The successor takes an inherited socket instead of binding the same address again. Main thread only.
 *
 * Another process may share any of these sockets. Never call shutdown() on one, and check
 * kw_listening_is_handed_over() before removing the file of a Unix socket.
 */
#pragma once

#include <sys/socket.h>

#include "base/base.h"

/*
 * Returns a non-blocking socket that listens on a TCP or Unix address, or a negative errno. The caller closes it. An
 * IPv6 socket accepts no IPv4 clients.
 */
int kw_listening_open(const struct sockaddr *address, socklen_t len, int backlog);

/* Takes ownership of a predecessor's listening socket. */
void kw_listening_inherit(int fd);
/* Closes the inherited sockets that the configuration no longer uses. */
void kw_listening_close_unused(void);

/* Calls `visit` with each socket from kw_listening_open() that is still open. The descriptor is borrowed. */
void kw_listening_each(void (*visit)(void *ctx, int fd), void *ctx);

/* Record and report whether another process is responsible for the sockets. */
void kw_listening_set_handed_over(bool handed_over);
bool kw_listening_is_handed_over(void);

/* ---- the file of a listening Unix socket ---- */

/* Returns 0, or KW_EINVALID with the reason in `why` if `path` is too long for a socket. Does no I/O. */
int kw_listening_check_unix(const char *path, char *why, size_t why_size);

/*
 * Returns a non-blocking socket that listens at `path`, or KW_EINVALID or KW_EIO with the reason in `why`. A `mode` of
 * 0 leaves the permissions to the umask. It replaces a socket that a crashed process left behind, but no other file.
 */
int kw_listening_open_unix(const char *path, unsigned mode, int backlog, char *why, size_t why_size);

/* Removes the file, unless another process has taken the socket over. Call it before closing the socket. */
void kw_listening_remove_unix(const char *path);
