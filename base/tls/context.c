/* Builds an SSL_CTX step by step. The first step that fails records the reason, and the context is freed. */
#include "base/tls/context.h"

#include <openssl/err.h>
#include <openssl/pem.h>
#include <openssl/ssl.h>
#include <openssl/x509v3.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/arg.h"
#include "base/config/config.h"

enum { SESSION_CACHE_SIZE = 20480, SESSION_TIMEOUT_S = 300 }; /* as in Redis */

struct build {
    SSL_CTX *ctx;
    const struct kw_tls_settings *settings;
    char *why;
    size_t why_size;
};

static const struct {
    const char *name;
    uint64_t off;
} versions[] = {
    {"tlsv1", SSL_OP_NO_TLSv1},
    {"tlsv1.1", SSL_OP_NO_TLSv1_1},
    {"tlsv1.2", SSL_OP_NO_TLSv1_2},
    {"tlsv1.3", SSL_OP_NO_TLSv1_3},
};

const char *kw_tls_reason(void) {
    unsigned long first = ERR_get_error();
    ERR_clear_error();
    int reason = ERR_GET_REASON(first);
    if (ERR_SYSTEM_ERROR(first)) return strerror(reason);
    if (ERR_GET_LIB(first) == ERR_LIB_SSL && reason == SSL_R_WRONG_VERSION_NUMBER) return "the peer is not using TLS";
    if (ERR_GET_LIB(first) == ERR_LIB_PEM && reason == PEM_R_NO_START_LINE) return "not in PEM format";
    const char *text = ERR_reason_error_string(first);
    return text ? text : "unknown error";
}

static bool is_set(const char *text) {
    return text && text[0];
}

static bool build_error(struct build *build, const char *what, const char *value, const char *reason) {
    snprintf(build->why, build->why_size, "%s '%s': %s", what, value, reason);
    return false;
}

static bool set_protocols(struct build *build) {
    const char *list = is_set(build->settings->protocols) ? build->settings->protocols : "TLSv1.2 TLSv1.3";
    const char *cursor = list;
    uint64_t off = SSL_OP_NO_SSL_MASK;
    struct kw_arg item;
    while ((item.data = kw_config_list_next(&cursor, &item.len))) {
        size_t i = 0;
        while (i < KW_ARRAY_LEN(versions) && !kw_arg_is(&item, versions[i].name)) i++;
        if (i == KW_ARRAY_LEN(versions)) break;
        off &= ~versions[i].off;
    }
    if (item.data || off == SSL_OP_NO_SSL_MASK) {
        return build_error(build, "tls-protocols", list, "valid versions are TLSv1, TLSv1.1, TLSv1.2 and TLSv1.3");
    }
    SSL_CTX_set_options(build->ctx, off);
    return true;
}

static bool set_ciphers(struct build *build) {
    const struct kw_tls_settings *settings = build->settings;
    if (is_set(settings->ciphers) && !SSL_CTX_set_cipher_list(build->ctx, settings->ciphers)) {
        return build_error(build, "tls-ciphers", settings->ciphers, kw_tls_reason());
    }
    if (is_set(settings->ciphersuites) && !SSL_CTX_set_ciphersuites(build->ctx, settings->ciphersuites)) {
        return build_error(build, "tls-ciphersuites", settings->ciphersuites, kw_tls_reason());
    }
    return true;
}

static bool set_ca_certs(struct build *build) {
    const char *file = build->settings->ca_cert_file, *dir = build->settings->ca_cert_dir;
    if (is_set(file) && !SSL_CTX_load_verify_file(build->ctx, file)) {
        return build_error(build, "CA certificate", file, kw_tls_reason());
    }
    /* OpenSSL reads the directory only during handshakes, so check it now. */
    if (is_set(dir) && (access(dir, X_OK) != 0 || !SSL_CTX_load_verify_dir(build->ctx, dir))) {
        return build_error(build, "CA directory", dir, "cannot be opened");
    }
    return true;
}

struct passphrase {
    const char *text;
    bool requested;
};

/* Supplies the key passphrase. Without this callback, OpenSSL would prompt on the terminal. */
static int passphrase_cb(char *out, int size, int writing KW_UNUSED, void *ctx) {
    struct passphrase *passphrase = ctx;
    if (!passphrase) return -1;
    passphrase->requested = true;
    int len = snprintf(out, (size_t)size, "%s", passphrase->text ? passphrase->text : "");
    return len < size ? len : -1;
}

static bool set_identity(struct build *build, const struct kw_tls_identity *identity) {
    const char *cert = identity->cert_file, *key = identity->key_file;
    struct passphrase passphrase = {.text = build->settings->key_pass};
    if (!is_set(cert)) return true;
    if (!is_set(key)) return build_error(build, "certificate", cert, "no private key is configured");
    SSL_CTX_set_default_passwd_cb(build->ctx, passphrase_cb);
    SSL_CTX_set_default_passwd_cb_userdata(build->ctx, &passphrase);
    bool loaded = SSL_CTX_use_PrivateKey_file(build->ctx, key, SSL_FILETYPE_PEM) == 1;
    SSL_CTX_set_default_passwd_cb_userdata(build->ctx, NULL);
    if (!loaded) {
        return build_error(build, "private key", key,
                           passphrase.requested ? "wrong or missing passphrase" : kw_tls_reason());
    }
    if (SSL_CTX_use_certificate_chain_file(build->ctx, cert) != 1)
        return build_error(build, "certificate", cert, kw_tls_reason());
    return SSL_CTX_check_private_key(build->ctx) ||
           build_error(build, "private key", key, "does not match the certificate");
}

/* Configures session resumption. All threads share the context, including its cache and ticket keys. */
static void set_resumption(SSL_CTX *ctx) {
    static const unsigned char scope[] = "clients";
    SSL_CTX_set_session_id_context(ctx, scope, sizeof(scope));
    SSL_CTX_set_session_cache_mode(ctx, SSL_SESS_CACHE_SERVER);
    SSL_CTX_sess_set_cache_size(ctx, SESSION_CACHE_SIZE);
    SSL_CTX_set_timeout(ctx, SESSION_TIMEOUT_S);
    SSL_CTX_set_num_tickets(ctx, 1);
}

static bool set_common(struct build *build, const struct kw_tls_identity *identity) {
    if (!build->ctx) return build_error(build, "library", "OpenSSL", kw_tls_reason());
    SSL_CTX_set_options(build->ctx, SSL_OP_NO_RENEGOTIATION | SSL_OP_NO_COMPRESSION);
    SSL_CTX_set_mode(build->ctx, SSL_MODE_RELEASE_BUFFERS); /* saves 33 KiB per idle connection */
    SSL_CTX_set_read_ahead(build->ctx, 1);                  /* otherwise each record takes two system calls */
    return set_protocols(build) && set_ciphers(build) && set_ca_certs(build) && set_identity(build, identity);
}

/* OpenSSL caches a certificate's extensions on first use. Trigger that now, before threads share it. */
static void cache_extensions(SSL_CTX *ctx) {
    STACK_OF(X509_OBJECT) *ca_certs = X509_STORE_get0_objects(SSL_CTX_get_cert_store(ctx));
    for (int i = 0; i < sk_X509_OBJECT_num(ca_certs); i++) {
        X509 *ca_cert = X509_OBJECT_get0_X509(sk_X509_OBJECT_value(ca_certs, i));
        if (ca_cert) (void)X509_get_extension_flags(ca_cert);
    }
    X509 *local_cert = SSL_CTX_get0_certificate(ctx);
    if (local_cert) (void)X509_get_extension_flags(local_cert);
}

static SSL_CTX *finish(struct build *build, bool ok) {
    if (ok) cache_extensions(build->ctx);
    ERR_clear_error(); /* a stale error would be attributed to this thread's next connection */
    if (ok) return build->ctx;
    SSL_CTX_free(build->ctx);
    return NULL;
}

SSL_CTX *kw_tls_context_server(const struct kw_tls_settings *settings, char *why, size_t why_size) {
    static const int verify[] = {
        [KW_TLS_AUTH_NO] = SSL_VERIFY_NONE,
        [KW_TLS_AUTH_YES] = SSL_VERIFY_PEER | SSL_VERIFY_FAIL_IF_NO_PEER_CERT,
        [KW_TLS_AUTH_OPTIONAL] = SSL_VERIFY_PEER,
    };
    struct build build = {SSL_CTX_new(TLS_server_method()), settings, why, why_size};
    if (!set_common(&build, &settings->server)) return finish(&build, false);
    SSL_CTX_set_dh_auto(build.ctx, 1);
    SSL_CTX_set_verify(build.ctx, verify[settings->auth_clients], NULL);
    set_resumption(build.ctx);
    return finish(&build, true);
}

SSL_CTX *kw_tls_context_client(const struct kw_tls_settings *settings, char *why, size_t why_size) {
    struct build build = {SSL_CTX_new(TLS_client_method()), settings, why, why_size};
    if (!set_common(&build, is_set(settings->client.cert_file) ? &settings->client : &settings->server)) {
        return finish(&build, false);
    }
    SSL_CTX_set_verify(build.ctx, SSL_VERIFY_PEER, NULL);
    if (!is_set(settings->ca_cert_file) && !is_set(settings->ca_cert_dir)) SSL_CTX_set_default_verify_paths(build.ctx);
    return finish(&build, true);
}
