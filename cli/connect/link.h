/* Blocking connections to a Redis node, proxy or metadata node. Every operation has a timeout. Main thread. */
#ifndef KW_CLI_CONNECT_LINK_H
#define KW_CLI_CONNECT_LINK_H

#include <hiredis/hiredis.h>
#include <stdbool.h>
#include <stdint.h>
#include <sys/socket.h>

#include "base/tls/tls.h"
#include "cli/connect/credentials.h"
#include "cli/connect/target.h"

/* Connects to 127.0.0.1:port, with `timeout_ms` for each command. Returns NULL on failure. Close with redisFree. */
redisContext *kw_cli_link_open(uint16_t port, unsigned timeout_ms);

/*
 * Connects to host:port and authenticates, unless `password` is NULL or "". A `user` of NULL or "" is the default user.
 * `peer` determines whether TLS is used. Returns NULL and sets `error` on failure. Close with redisFree.
 */
redisContext *kw_cli_link_open_at(enum kw_tls_peer peer, const char *host, unsigned port, const char *user,
                                  const char *password, unsigned timeout_ms, char *error, size_t error_size);

/* Like kw_cli_link_open_at, for the first "host:port" in `address`. */
redisContext *kw_cli_link_open_address(enum kw_tls_peer peer, const char *address, const struct kw_cli_login *login,
                                       unsigned timeout_ms, char *error, size_t error_size);

/* Sets the timeout of each further command. */
void kw_cli_link_set_timeout(redisContext *link, uint64_t timeout_ms);

/* Returns the peer's address, whose family is 0 if it is unknown. */
struct sockaddr_storage kw_cli_link_address(const redisContext *link);

/*
 * Connects to the first of `count` proxies that accepts the login from credentials.h, and stores its address, or that
 * of the last one tried. Returns NULL and sets `error` on failure.
 */
redisContext *kw_cli_link_open_any_proxy(const struct kw_seed *proxies, unsigned count, unsigned timeout_ms,
                                         char address[KW_CLI_ADDRESS_SIZE], char *error, size_t error_size);
/* Connects to the proxy at "host:port", with a 2-second timeout. */
redisContext *kw_cli_link_open_proxy(const char *address, char *error, size_t error_size);

/*
 * Sends a command in hiredis's format and returns the reply, possibly an error, which the caller frees. Returns NULL if
 * `link` is NULL, closed or times out. The connection is then unusable.
 */
redisReply *kw_cli_link_command(redisContext *link, const char *fmt, ...);

/* Sends the commands that redisAppendCommand has queued, without waiting for replies. Returns false on failure. */
bool kw_cli_link_flush(redisContext *link);

/* Sends a command and discards the reply. On failure, returns false and writes a non-empty message to `error`. */
bool kw_cli_link_succeeds(redisContext *link, char *error, size_t error_size, const char *fmt, ...);

/* Returns the integer reply to `command`, or `fallback` for any other reply or none. */
long long kw_cli_link_number(redisContext *link, const char *command, long long fallback);

#endif
