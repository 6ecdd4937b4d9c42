/* The file of a listening Unix socket. Main thread only. */
#ifndef KW_BASE_NET_UNIX_SOCKET_H
#define KW_BASE_NET_UNIX_SOCKET_H

#include <stddef.h>

/* Returns 0, or KW_EINVALID with the reason in `why` if `path` is too long for a socket. Does no I/O. */
int kw_unix_socket_check(const char *path, char *why, size_t why_size);

/*
 * Returns a non-blocking socket that listens at `path`, or KW_EINVALID or KW_EIO with the reason in `why`. A `mode` of
 * 0 leaves the permissions to the umask. It replaces a socket that a crashed process left behind, but no other file.
 */
int kw_unix_socket_open(const char *path, unsigned mode, int backlog, char *why, size_t why_size);

/* Removes the file, unless another process has taken the socket over. Call it before closing the socket. */
void kw_unix_socket_remove(const char *path);

#endif
