/* Builds OpenSSL contexts from the settings, and describes OpenSSL errors. Thread-safe. */
#pragma once

#include <openssl/types.h>

#include "base/tls/settings.h"

/*
 * These create a context for incoming or outgoing connections, blocking on disk I/O. Free it with SSL_CTX_free. On
 * failure they return NULL, and `why` identifies the file or directive at fault.
 */
SSL_CTX *kw_tls_context_server(const struct kw_tls_settings *settings, char *why, size_t why_size);
SSL_CTX *kw_tls_context_client(const struct kw_tls_settings *settings, char *why, size_t why_size);

/* Returns a static description of this thread's last OpenSSL failure, and clears its error queue. */
const char *kw_tls_reason(void);
