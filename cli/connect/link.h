/* Blocking connections to a Redis node, proxy or metadata node. Every operation has a timeout. Main thread. */
#pragma once

#include <hiredis/hiredis.h>

#include "cli/connect/credentials.h"
#include "cli/connect/target.h"

enum { KW_CLI_PROXY_TIMEOUT_MS = 2000, KW_CLI_LINK_ERROR_SIZE = 128 };

#define KW_CLI_PROXY_LOGIN "KEYWAY_REQUIREPASS, KEYWAY_PROXY_USER and KEYWAY_PROXY_PASSWORD, or the credentials file"

/*
 * Connects with the TLS settings of the login's `peer`, and authenticates unless its password is NULL or "". Each
 * command has `timeout_ms`. Returns NULL and sets `error` on failure. Close with redisFree.
 */
redisContext *kw_cli_link_open(const struct kw_cli_login *login, const char *host, unsigned port, unsigned timeout_ms,
                               char *error, size_t error_size);
/* The same, for the first "host:port" in `address`. */
redisContext *kw_cli_link_open_at(const struct kw_cli_login *login, const char *address, unsigned timeout_ms,
                                  char *error, size_t error_size);
/* Connects to 127.0.0.1. Ignores a rejected login: either the server needs none, or the next command reports it. */
redisContext *kw_cli_link_open_local(uint16_t port, const struct kw_cli_login *login, unsigned timeout_ms);

/* Sends one command on a connection of its own. Returns the reply, which the caller frees, or NULL with `error`. */
redisReply *kw_cli_link_ask(const struct kw_cli_login *login, const char *address, unsigned timeout_ms,
                            const char *command, char error[KW_CLI_LINK_ERROR_SIZE]);

/* Returns the options that redis-cli needs for `login`, each after a space. The text is valid until the next call. */
const char *kw_cli_link_login_options(const struct kw_cli_login *login);

/* Returns a proxy's `error` for display. If the proxy wants a login, the result says how to provide one. */
const char *kw_cli_link_explain_proxy_error(const char *error);

/* Sets the timeout of each further command. */
void kw_cli_link_set_timeout(redisContext *link, uint64_t timeout_ms);

/* Writes the peer's numeric address. Returns false if it is unknown. */
bool kw_cli_link_peer_host(const redisContext *link, char *host, size_t size);

/*
 * Connects to the first of `count` proxies that accepts the login from credentials.h, and stores its address, or that
 * of the last one tried. Returns NULL and sets `error` on failure.
 */
redisContext *kw_cli_link_open_any_proxy(const struct kw_seed *proxies, unsigned count, unsigned timeout_ms,
                                         char address[KW_CLI_ADDRESS_SIZE], char *error, size_t error_size);

/*
 * Sends a command in hiredis's format and returns the reply, possibly an error, which the caller frees. Returns NULL if
 * `link` is NULL, closed or times out. The connection is then unusable.
 */
redisReply *kw_cli_link_command(redisContext *link, const char *fmt, ...);

/* Sends the commands that redisAppendCommand has queued, without waiting for replies. Returns false on failure. */
bool kw_cli_link_flush(redisContext *link);

/* Sends an empty command, because a reply is late: see base/resp/wake.h. */
void kw_cli_link_wake(redisContext *link);

/* Returns the next reply of a pipeline, like kw_cli_link_command. No command may be partly sent. */
redisReply *kw_cli_link_reply(redisContext *link);
/* Returns why the last reply is missing. Call it before errno changes. */
const char *kw_cli_link_failure(const redisContext *link);

/* Sends a command and discards the reply. On failure, returns false and writes a non-empty message to `error`. */
bool kw_cli_link_succeeds(redisContext *link, char *error, size_t error_size, const char *fmt, ...);

/* Returns the integer reply to `command`, or `fallback` for any other reply or none. */
long long kw_cli_link_number(redisContext *link, const char *command, long long fallback);

/* If `reply` is BUSY and it is not yet `deadline_ms`, frees it, pauses briefly and returns true. */
bool kw_cli_link_should_retry(redisReply *reply, uint64_t deadline_ms);
