/*
 * A blocking connection to a node, a proxy or a metadata node, for a few
 * commands. Every wait is bounded. Main thread.
 */
#ifndef KW_CLI_LIB_LINK_H
#define KW_CLI_LIB_LINK_H

#include <hiredis/hiredis.h>
#include <stdbool.h>
#include <stdint.h>
#include <sys/socket.h>

#include "base/tls/tls.h"
#include "cli/lib/credentials.h"

/* Connects to 127.0.0.1:port; each later command waits `timeout_ms` at most. NULL when it fails; redisFree ends it. */
redisContext *kw_cli_link_open(uint16_t port, unsigned timeout_ms);

/*
 * Connects to host:port and gives the password there (user NULL or "": the default one; password NULL or "": none).
 * `peer` says what is there, which decides about TLS. NULL when it fails, with the reason in `error`; redisFree ends
 * it.
 */
redisContext *kw_cli_link_open_at(enum kw_tls_peer peer, const char *host, unsigned port, const char *user,
                                  const char *password, unsigned timeout_ms, char *error, size_t error_size);

/* Like kw_cli_link_open_at, for the first "host:port" in `address`. */
redisContext *kw_cli_link_open_address(enum kw_tls_peer peer, const char *address, const struct kw_cli_login *login,
                                       unsigned timeout_ms, char *error, size_t error_size);

/* The address that the link was connected to. Its family is 0 if that is not known. */
struct sockaddr_storage kw_cli_link_address(const redisContext *link);

/*
 * Like kw_cli_link_open_at, but logs in to a proxy with the login from credentials.h. A `password` that is not NULL
 * replaces the password of that login.
 */
redisContext *kw_cli_link_open_proxy_at(const char *host, unsigned port, const char *password, unsigned timeout_ms,
                                        char *error, size_t error_size);
/* The same at "host:port", for short questions. */
redisContext *kw_cli_link_open_proxy(const char *address, char *error, size_t error_size);

/*
 * Sends a command (hiredis's format) and waits. Returns the reply, which may
 * be an error reply and which the caller frees with freeReplyObject; NULL
 * when the connection is gone or silent, and then it is of no more use. `link` may be NULL.
 */
redisReply *kw_cli_link_command(redisContext *link, const char *fmt, ...);

/* As kw_cli_link_command, for one whose reply only matters as good or bad. The error text is cut to fit; never empty.
 */
bool kw_cli_link_succeeds(redisContext *link, char *error, size_t error_size, const char *fmt, ...);

/* Returns the integer reply to `command`, or `fallback` for any other reply or none. */
long long kw_cli_link_number(redisContext *link, const char *command, long long fallback);

#endif
