/* TLS for every connection, as the connection options (options.h) configure it. Main thread. */
#pragma once

#include "base/str.h"
#include "base/tls/tls.h"

/* Loads the certificates if TLS is enabled (see kw_tls_enabled_for). Returns false after reporting an error. */
bool kw_cli_tls_start(void);

/* The TLS options for KW_TLS_EXTERNAL. Strings are borrowed until the process exits, and are NULL if not given. */
struct kw_cli_tls_external {
    const char *cacert, *cert, *key, *sni;
    bool enabled, verify_host, insecure;
};

/* Enables TLS for KW_TLS_EXTERNAL. Call it after kw_cli_tls_start. Returns false after reporting an error. */
bool kw_cli_tls_start_external(const struct kw_cli_tls_external *external);

/* Appends the options that connect to `peer` in the same way: redis-cli's, or those for the target of an export. */
void kw_cli_tls_append_options(struct kw_str *out, enum kw_tls_peer peer, bool for_export);

/* Loads the settings for new connections to `peer`, and sets `name` if they have a server name. False after an error.
 */
bool kw_cli_tls_select(enum kw_tls_peer peer, const char **name);

/* Attaches a TLS relay (base/net/tls_relay.h) to a socket that is connected to `host`. Returns 0 or a libuv error. */
int kw_cli_tls_secure(int fd, enum kw_tls_peer peer, const char *host);

/* Writes the TLS error since the last kw_cli_tls_secure to `out`. Returns false if there was none. */
bool kw_cli_tls_failure(char *out, size_t size);
