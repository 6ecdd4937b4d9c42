/* Makes OpenSSL's contexts from the settings, and sentences from its errors. Any thread. */
#ifndef KW_BASE_TLS_CONTEXT_H
#define KW_BASE_TLS_CONTEXT_H

#include <openssl/types.h>
#include <stddef.h>

#include "base/tls/settings.h"

/*
 * A context for connections that are accepted, or for those that are opened. Blocks on the disk. The caller frees it
 * with SSL_CTX_free. NULL: `why` says what is wrong with which file or directive.
 */
SSL_CTX *kw_tls_context_server(const struct kw_tls_settings *settings, char *why, size_t why_size);
SSL_CTX *kw_tls_context_client(const struct kw_tls_settings *settings, char *why, size_t why_size);

/* Why the last call of OpenSSL on this thread failed; static. Empties the thread's queue of errors. */
const char *kw_tls_reason(void);

#endif
