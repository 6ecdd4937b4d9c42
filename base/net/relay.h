/*
 * TLS for libraries that read and write a socket themselves: libraft, and hiredis 0.14. The library gets one end of a
 * socket pair, and a relay passes the bytes between the other end and the TLS connection.
 *
 *     library -- socket pair -- relay -- TLS -- peer
 *
 * Thread of the loop; the library may run on another.
 */
#ifndef KW_BASE_NET_RELAY_H
#define KW_BASE_NET_RELAY_H

#include <uv.h>

#include "base/tls/tls.h"

/* TLS with `host` has failed. Runs before the library sees the end. Both texts are borrowed for the call. */
typedef void kw_relay_failed_fn(const char *host, const char *why);

/*
 * Puts a relay behind `fd`, a connected socket that no loop watches yet. The number stays the caller's, and stays
 * blocking or not, but names the socket pair from now on: set TCP options, and ask for addresses, before. The relay
 * frees itself when either side has closed. `role` and `host` (copied) as for kw_stream_secure; `failed` may be NULL.
 * 0, or a libuv error: then `fd` is only good for closing.
 */
int kw_relay_start(uv_loop_t *loop, int fd, enum kw_tls_role role, const char *host, kw_relay_failed_fn *failed);

#endif
