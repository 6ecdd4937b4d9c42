/* See context.h. Each step sets one aspect of a new context; the first that fails says why, and the context is freed.
 */
#include "base/tls/context.h"

#include <openssl/err.h>
#include <openssl/pem.h>
#include <openssl/ssl.h>
#include <openssl/x509v3.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/arg.h"
#include "base/base.h"
#include "base/config/config.h"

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

static bool refuse(struct build *build, const char *what, const char *value, const char *reason) {
    snprintf(build->why, build->why_size, "%s '%s': %s", what, value, reason);
    return false;
}

static bool set_protocols(struct build *build) {
    const char *list = is_set(build->settings->protocols) ? build->settings->protocols : "TLSv1.2 TLSv1.3";
    const char *cursor = list;
    uint64_t off = SSL_OP_NO_SSL_MASK;
    struct kw_arg word;
    while ((word.data = kw_config_list_next(&cursor, &word.len))) {
        size_t i = 0;
        while (i < KW_ARRAY_LEN(versions) && !kw_arg_is(&word, versions[i].name)) i++;
        if (i == KW_ARRAY_LEN(versions)) break;
        off &= ~versions[i].off;
    }
    if (word.data || off == SSL_OP_NO_SSL_MASK) {
        return refuse(build, "tls-protocols", list, "valid versions are TLSv1, TLSv1.1, TLSv1.2 and TLSv1.3");
    }
    SSL_CTX_set_options(build->ctx, off);
    return true;
}

static bool set_ciphers(struct build *build) {
    const struct kw_tls_settings *settings = build->settings;
    if (is_set(settings->ciphers) && !SSL_CTX_set_cipher_list(build->ctx, settings->ciphers)) {
        return refuse(build, "tls-ciphers", settings->ciphers, kw_tls_reason());
    }
    if (is_set(settings->ciphersuites) && !SSL_CTX_set_ciphersuites(build->ctx, settings->ciphersuites)) {
        return refuse(build, "tls-ciphersuites", settings->ciphersuites, kw_tls_reason());
    }
    return true;
}

static bool set_authorities(struct build *build) {
    const char *file = build->settings->ca_cert_file, *dir = build->settings->ca_cert_dir;
    if (is_set(file) && !SSL_CTX_load_verify_file(build->ctx, file)) {
        return refuse(build, "CA certificate", file, kw_tls_reason());
    }
    /* OpenSSL looks into the folder only during handshakes. */
    if (is_set(dir) && (access(dir, X_OK) != 0 || !SSL_CTX_load_verify_dir(build->ctx, dir))) {
        return refuse(build, "CA directory", dir, "cannot be opened");
    }
    return true;
}

struct passphrase {
    const char *text;
    bool asked;
};

/* Without this function OpenSSL would ask at the terminal. */
static int give_passphrase(char *out, int size, int writing KW_UNUSED, void *ctx) {
    struct passphrase *passphrase = ctx;
    if (!passphrase) return -1;
    passphrase->asked = true;
    int len = snprintf(out, (size_t)size, "%s", passphrase->text ? passphrase->text : "");
    return len < size ? len : -1;
}

static bool set_identity(struct build *build, const struct kw_tls_identity *identity) {
    const char *cert = identity->cert_file, *key = identity->key_file;
    struct passphrase passphrase = {.text = identity->key_pass};
    if (!is_set(cert)) return true;
    if (!is_set(key)) return refuse(build, "certificate", cert, "no private key is configured");
    SSL_CTX_set_default_passwd_cb(build->ctx, give_passphrase);
    SSL_CTX_set_default_passwd_cb_userdata(build->ctx, &passphrase);
    bool loaded = SSL_CTX_use_PrivateKey_file(build->ctx, key, SSL_FILETYPE_PEM) == 1;
    SSL_CTX_set_default_passwd_cb_userdata(build->ctx, NULL);
    if (!loaded) {
        return refuse(build, "private key", key, passphrase.asked ? "wrong or missing passphrase" : kw_tls_reason());
    }
    if (SSL_CTX_use_certificate_chain_file(build->ctx, cert) != 1)
        return refuse(build, "certificate", cert, kw_tls_reason());
    return SSL_CTX_check_private_key(build->ctx) || refuse(build, "private key", key, "does not match the certificate");
}

static bool set_dh_params(struct build *build) {
    const char *path = build->settings->dh_params_file;
    if (!is_set(path)) return SSL_CTX_set_dh_auto(build->ctx, 1);
    BIO *file = BIO_new_file(path, "r");
    EVP_PKEY *params = file ? PEM_read_bio_Parameters(file, NULL) : NULL;
    BIO_free(file);
    if (params && SSL_CTX_set0_tmp_dh_pkey(build->ctx, params)) return true;
    EVP_PKEY_free(params);
    return refuse(build, "tls-dh-params-file", path, kw_tls_reason());
}

/* All threads share the context, and with it the cache and the keys of tickets. */
static void set_resumption(SSL_CTX *ctx, const struct kw_tls_settings *settings) {
    static const unsigned char scope[] = "clients";
    SSL_CTX_set_session_id_context(ctx, scope, sizeof(scope));
    SSL_CTX_set_session_cache_mode(ctx, settings->session_caching ? SSL_SESS_CACHE_SERVER : SSL_SESS_CACHE_OFF);
    SSL_CTX_sess_set_cache_size(ctx, settings->session_cache_size);
    SSL_CTX_set_timeout(ctx, settings->session_cache_timeout_s);
    SSL_CTX_set_num_tickets(ctx, settings->session_caching ? 1 : 0);
    if (!settings->session_caching) SSL_CTX_set_options(ctx, SSL_OP_NO_TICKET);
}

static bool set_common(struct build *build, const struct kw_tls_identity *identity) {
    if (!build->ctx) return refuse(build, "library", "OpenSSL", kw_tls_reason());
    SSL_CTX_set_options(build->ctx, SSL_OP_NO_RENEGOTIATION | SSL_OP_NO_COMPRESSION);
    SSL_CTX_set_mode(build->ctx, SSL_MODE_RELEASE_BUFFERS); /* 33 KiB that an idle connection does not need */
    SSL_CTX_set_read_ahead(build->ctx, 1);                  /* else each record takes two system calls */
    return set_protocols(build) && set_ciphers(build) && set_authorities(build) && set_identity(build, identity);
}

/* OpenSSL notes a certificate's extensions in it at its first use: better now than when threads share it. */
static void cache_extensions(SSL_CTX *ctx) {
    STACK_OF(X509_OBJECT) *authorities = X509_STORE_get0_objects(SSL_CTX_get_cert_store(ctx));
    for (int i = 0; i < sk_X509_OBJECT_num(authorities); i++) {
        X509 *authority = X509_OBJECT_get0_X509(sk_X509_OBJECT_value(authorities, i));
        if (authority) (void)X509_get_extension_flags(authority);
    }
    X509 *own = SSL_CTX_get0_certificate(ctx);
    if (own) (void)X509_get_extension_flags(own);
}

static SSL_CTX *finish(struct build *build, bool good) {
    if (good) cache_extensions(build->ctx);
    ERR_clear_error(); /* what stayed in the queue would be blamed on the next connection of this thread */
    if (good) return build->ctx;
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
    if (!set_common(&build, &settings->server) || !set_dh_params(&build)) return finish(&build, false);
    SSL_CTX_set_verify(build.ctx, verify[settings->auth_clients], NULL);
    if (settings->prefer_server_ciphers) SSL_CTX_set_options(build.ctx, SSL_OP_CIPHER_SERVER_PREFERENCE);
    set_resumption(build.ctx, settings);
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
