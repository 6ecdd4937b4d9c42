/* Reads expiry times from certificate chains. A trusted CA that is in no chain is ignored, because nothing needs it. */
#include "base/tls/expiry.h"

#include <openssl/err.h>
#include <openssl/ssl.h>
#include <time.h>

static int64_t expiry_of(const X509 *cert) {
    struct tm end;
    if (!cert || !ASN1_TIME_to_tm(X509_get0_notAfter(cert), &end)) return 0;
    return timegm(&end);
}

/* Lowers `ca_s` to the earliest expiry among the issuers. The chain starts with the issued certificate, or is NULL. */
static void add_issuers(struct kw_tls_expiry *expiry, const STACK_OF(X509) * chain) {
    for (int i = 1; i < sk_X509_num(chain); i++) {
        int64_t issuer_s = expiry_of(sk_X509_value(chain, i));
        if (expiry->ca_s == 0 || issuer_s < expiry->ca_s) expiry->ca_s = issuer_s;
    }
}

static void add_issuers_of_context(struct kw_tls_expiry *expiry, SSL_CTX *ctx) {
    X509 *cert = SSL_CTX_get0_certificate(ctx);
    if (!cert) return;
    STACK_OF(X509) *intermediates = NULL;
    (void)SSL_CTX_get0_chain_certs(ctx, &intermediates);
    X509_STORE_CTX *verifier = X509_STORE_CTX_new();
    if (verifier && X509_STORE_CTX_init(verifier, SSL_CTX_get_cert_store(ctx), cert, intermediates)) {
        (void)X509_verify_cert(verifier); /* even if it fails, it builds as much of the chain as it can */
        add_issuers(expiry, X509_STORE_CTX_get0_chain(verifier));
    }
    X509_STORE_CTX_free(verifier);
    ERR_clear_error();
}

struct kw_tls_expiry kw_tls_expiry_of_contexts(SSL_CTX *server, SSL_CTX *client) {
    struct kw_tls_expiry expiry = {0};
    if (server) {
        expiry.server_s = expiry_of(SSL_CTX_get0_certificate(server));
        add_issuers_of_context(&expiry, server);
    }
    if (client) {
        expiry.client_s = expiry_of(SSL_CTX_get0_certificate(client));
        add_issuers_of_context(&expiry, client);
    }
    return expiry;
}

struct kw_tls_expiry kw_tls_expiry_of_server(const SSL *connection) {
    const STACK_OF(X509) *chain = SSL_get0_verified_chain(connection);
    struct kw_tls_expiry expiry = {0};
    if (sk_X509_num(chain) > 0) expiry.server_s = expiry_of(sk_X509_value(chain, 0));
    add_issuers(&expiry, chain);
    return expiry;
}

void kw_tls_expiry_print(struct kw_tls_expiry expiry, struct kw_str *out) {
    kw_str_resp_named_int(out, "server_cert_expires_at", expiry.server_s);
    kw_str_resp_named_int(out, "client_cert_expires_at", expiry.client_s);
    kw_str_resp_named_int(out, "ca_cert_expires_at", expiry.ca_s);
}
