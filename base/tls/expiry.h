/* Finds out when certificates expire. Thread-safe. */
#pragma once

#include <openssl/types.h>

#include "base/str.h"

/* When the certificates of one process expire, as Unix times. 0 means that there is none, or that it is unknown. */
struct kw_tls_expiry {
    int64_t server_s, client_s;
    int64_t ca_s; /* the earliest among their issuers, including intermediate ones */
};

/* Reads the certificates that this process has loaded. Either context may be NULL. May read the CA directory. */
struct kw_tls_expiry kw_tls_expiry_of_contexts(SSL_CTX *server, SSL_CTX *client);

/* Reads the certificates that a server has presented on this connection, even if they have failed verification. */
struct kw_tls_expiry kw_tls_expiry_of_server(const SSL *connection);

enum { KW_TLS_EXPIRY_FIELDS = 3 };

/* Appends KW_TLS_EXPIRY_FIELDS pairs to a RESP map. */
void kw_tls_expiry_print(struct kw_tls_expiry expiry, struct kw_str *out);
