/*
 * TLS for libraries that do their own socket I/O: libraft and hiredis 0.14. The library gets one end of a socket pair,
 * and a relay forwards bytes between the other end and the TLS connection.
 *
 *     library -- socket pair -- relay -- TLS -- peer
 *
 * Event loop thread only; the library may run on another thread.
 */
#pragma once

#include <uv.h>

#include "base/tls/tls.h"

/* Reports a TLS failure with `host`, before the library sees EOF. Both strings are valid only during the call. */
typedef void kw_tls_relay_failed_fn(const char *host, const char *why);

/*
 * Inserts a relay behind `fd`, a connected socket that no loop watches yet. The descriptor keeps its number and
 * blocking mode but now refers to the socket pair, so set TCP options and query addresses first. The relay frees itself
 * when either side closes. `role` and `host` (copied) are as for kw_stream_tls_start; `failed` may be NULL. Returns 0,
 * or a libuv error, after which the caller must close `fd`.
 */
int kw_tls_relay_start(uv_loop_t *loop, int fd, enum kw_tls_role role, const char *host,
                       kw_tls_relay_failed_fn *failed);
