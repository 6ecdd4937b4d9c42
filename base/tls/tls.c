/*
 * Builds and owns the TLS contexts. They are reference-counted, so the lock is held only to take a reference. Each new
 * context has new ticket keys, so a session verified by the old CAs cannot be resumed under the new ones.
 */
#include "base/tls/tls.h"

#include <arpa/inet.h>
#include <inttypes.h>
#include <limits.h>
#include <openssl/err.h>
#include <openssl/ssl.h>
#include <openssl/x509v3.h>
#include <pthread.h>
#include <stdio.h>
#include <time.h>
#include <unistd.h>

#include "base/config/config.h"
#include "base/error.h"
#include "base/log.h"
#include "base/text_file.h"

enum { HANDSHAKE_TIMEOUT_MS = 10000, PEM_BYTES_MAX = 64 * 1024 * 1024 };
enum { SESSION_CACHE_SIZE = 20480, SESSION_TIMEOUT_S = 300 }; /* as in Redis */

struct loaded {
    SSL_CTX *server, *client; /* owned references; NULL if not needed */
    bool verify_host;
};

static struct {
    const struct kw_tls_settings *settings; /* borrowed; main thread only; NULL if TLS is disabled */
    struct kw_tls_uses uses;
    pthread_mutex_t lock; /* protects the fields below */
    struct loaded loaded;
    struct kw_tls_stats stats;
} tls = {.lock = PTHREAD_MUTEX_INITIALIZER};

/* ---- building a context; the first step that fails records the reason ---- */

struct build {
    SSL_CTX *ctx;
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
    const char *list = is_set(tls.settings->protocols) ? tls.settings->protocols : "TLSv1.2 TLSv1.3";
    const char *cursor = list;
    uint64_t off = SSL_OP_NO_SSL_MASK;
    struct kw_arg item;
    while ((item.data = kw_config_syntax_next_item(&cursor, &item.len))) {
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
    const struct kw_tls_settings *settings = tls.settings;
    if (is_set(settings->ciphers) && !SSL_CTX_set_cipher_list(build->ctx, settings->ciphers)) {
        return build_error(build, "tls-ciphers", settings->ciphers, kw_tls_reason());
    }
    if (is_set(settings->ciphersuites) && !SSL_CTX_set_ciphersuites(build->ctx, settings->ciphersuites)) {
        return build_error(build, "tls-ciphersuites", settings->ciphersuites, kw_tls_reason());
    }
    return true;
}

/* Passes a PEM file to `load`, which returns NULL or the reason why it has failed. */
static bool load_pem(struct build *build, const char *what, const char *path, const char *(*load)(SSL_CTX *, BIO *)) {
    char why[KW_TEXT_FILE_WHY_SIZE];
    struct kw_str text;
    if (kw_text_file_read_path(path, PEM_BYTES_MAX, &text, why)) return build_error(build, what, path, why);
    BIO *pem = BIO_new_mem_buf(text.data, (int)text.len);
    const char *reason = pem ? load(build->ctx, pem) : kw_tls_reason();
    BIO_free(pem);
    kw_text_file_wipe(&text);
    return !reason || build_error(build, what, path, reason);
}

static const char *load_authorities(SSL_CTX *ctx, BIO *pem) {
    STACK_OF(X509_INFO) *entries = PEM_X509_INFO_read_bio(pem, NULL, NULL, "");
    if (!entries) return kw_tls_reason();
    X509_STORE *store = SSL_CTX_get_cert_store(ctx);
    bool is_added = true, has_any = false;
    for (int i = 0; is_added && i < sk_X509_INFO_num(entries); i++) {
        const X509_INFO *entry = sk_X509_INFO_value(entries, i);
        has_any |= entry->x509 || entry->crl;
        is_added = (!entry->x509 || X509_STORE_add_cert(store, entry->x509)) &&
                   (!entry->crl || X509_STORE_add_crl(store, entry->crl));
    }
    sk_X509_INFO_pop_free(entries, X509_INFO_free);
    if (!is_added) return kw_tls_reason();
    return has_any ? NULL : "it has no certificate in PEM format";
}

static bool set_ca_certs(struct build *build) {
    const char *file = tls.settings->ca_cert_file, *dir = tls.settings->ca_cert_dir;
    if (is_set(file) && !load_pem(build, "CA certificate", file, load_authorities)) return false;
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

static const char *load_key(SSL_CTX *ctx, BIO *pem) {
    struct passphrase passphrase = {.text = tls.settings->key_pass};
    EVP_PKEY *key = PEM_read_bio_PrivateKey(pem, NULL, passphrase_cb, &passphrase);
    if (!key) {
        ERR_clear_error();
        return passphrase.requested ? "wrong or missing passphrase" : "it has no private key in PEM format";
    }
    bool is_loaded = SSL_CTX_use_PrivateKey(ctx, key) == 1;
    EVP_PKEY_free(key);
    return is_loaded ? NULL : kw_tls_reason();
}

/* The file has this host's certificate, and then any intermediate ones. */
static const char *load_chain(SSL_CTX *ctx, BIO *pem) {
    X509 *cert = PEM_read_bio_X509_AUX(pem, NULL, passphrase_cb, NULL);
    bool is_loaded = cert && SSL_CTX_use_certificate(ctx, cert) == 1;
    X509_free(cert);
    while (is_loaded && (cert = PEM_read_bio_X509(pem, NULL, passphrase_cb, NULL))) {
        is_loaded = SSL_CTX_add1_chain_cert(ctx, cert) == 1;
        X509_free(cert);
    }
    if (!is_loaded || ERR_GET_REASON(ERR_peek_last_error()) != PEM_R_NO_START_LINE) return kw_tls_reason();
    ERR_clear_error(); /* that was the end of the file */
    return NULL;
}

static bool set_identity(struct build *build, const struct kw_tls_identity *identity) {
    const char *cert = identity->cert_file, *key = identity->key_file;
    if (!is_set(cert)) return true;
    if (!is_set(key)) return build_error(build, "certificate", cert, "no private key is configured");
    if (!load_pem(build, "private key", key, load_key) || !load_pem(build, "certificate", cert, load_chain))
        return false;
    return SSL_CTX_check_private_key(build->ctx) ||
           build_error(build, "private key", key, "does not match the certificate");
}

/* All threads share the context, including its session cache and ticket keys. */
static void set_server_options(SSL_CTX *ctx) {
    static const int verify[] = {
        [KW_TLS_AUTH_NO] = SSL_VERIFY_NONE,
        [KW_TLS_AUTH_YES] = SSL_VERIFY_PEER | SSL_VERIFY_FAIL_IF_NO_PEER_CERT,
        [KW_TLS_AUTH_OPTIONAL] = SSL_VERIFY_PEER,
    };
    static const unsigned char scope[] = "clients";
    SSL_CTX_set_dh_auto(ctx, 1);
    SSL_CTX_set_verify(ctx, verify[tls.settings->auth_clients], NULL);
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

/* Returns a context for incoming or outgoing connections, or NULL with the file or directive at fault in `why`. */
static SSL_CTX *context_new(bool is_server, char *why, size_t why_size) {
    const struct kw_tls_settings *settings = tls.settings;
    struct build build = {SSL_CTX_new(is_server ? TLS_server_method() : TLS_client_method()), why, why_size};
    if (!set_common(&build, is_server || !is_set(settings->client.cert_file) ? &settings->server : &settings->client)) {
        SSL_CTX_free(build.ctx);
        build.ctx = NULL;
    } else if (is_server) {
        set_server_options(build.ctx);
    } else {
        SSL_CTX_set_verify(build.ctx, SSL_VERIFY_PEER, NULL);
        if (!is_set(settings->ca_cert_file) && !is_set(settings->ca_cert_dir))
            SSL_CTX_set_default_verify_paths(build.ctx);
    }
    if (build.ctx) cache_extensions(build.ctx);
    ERR_clear_error(); /* a stale error would be attributed to this thread's next connection */
    return build.ctx;
}

/* ---- loading ---- */

static bool dials_any(void) {
    for (int peer = 0; peer < KW_TLS_PEERS; peer++) {
        if (tls.uses.dials[peer]) return true;
    }
    return false;
}

/* Returns an error message if a required setting is missing, or NULL. */
static const char *find_missing_setting(const struct kw_tls_settings *settings) {
    const struct kw_tls_uses *uses = &tls.uses;
    if (uses->accepts && !(settings->server.cert_file[0] && settings->server.key_file[0])) {
        return "a TLS port requires 'tls-cert-file' and 'tls-key-file'";
    }
    if (uses->system_cas || settings->ca_cert_file[0] || settings->ca_cert_dir[0]) return NULL;
    if (uses->dials[KW_TLS_NODES] || uses->dials[KW_TLS_META] || uses->dials[KW_TLS_RAFT]) {
        return "cannot verify the certificates of other nodes: set 'tls-ca-cert-file' or 'tls-ca-cert-dir'";
    }
    if (settings->auth_clients == KW_TLS_AUTH_NO) return NULL;
    return "cannot verify client certificates: set 'tls-ca-cert-file' or 'tls-ca-cert-dir', or set 'tls-auth-clients "
           "no'";
}

static void install(struct loaded fresh) {
    struct kw_tls_expiry expiry = kw_tls_expiry_of_contexts(fresh.server, fresh.client);
    pthread_mutex_lock(&tls.lock);
    struct loaded old = tls.loaded;
    tls.loaded = fresh;
    tls.stats.enabled = fresh.server || fresh.client;
    tls.stats.expiry = expiry;
    pthread_mutex_unlock(&tls.lock);
    SSL_CTX_free(old.server);
    SSL_CTX_free(old.client);
}

static int load(char *why, size_t why_size) {
    const struct kw_tls_settings *settings = tls.settings;
    struct loaded fresh = {.verify_host = settings->verify_host};
    const char *missing = find_missing_setting(settings);
    if (missing) return kw_error_explain(KW_EINVALID, why, why_size, "%s", missing);
    if (tls.uses.accepts && !(fresh.server = context_new(true, why, why_size))) return KW_EINVALID;
    if (dials_any() && !(fresh.client = context_new(false, why, why_size))) {
        SSL_CTX_free(fresh.server);
        return KW_EINVALID;
    }
    install(fresh);
    return 0;
}

int kw_tls_start(const struct kw_tls_settings *settings, const struct kw_tls_uses *uses, char *why, size_t why_size) {
    tls.uses = *uses;
    if (!uses->accepts && !dials_any()) return 0;
    /* Other threads may still have connections when the process exits. */
    OPENSSL_init_ssl(OPENSSL_INIT_NO_ATEXIT, NULL);
    tls.settings = settings;
    return load(why, why_size);
}

void kw_tls_stop(void) {
    install((struct loaded){0});
    tls.settings = NULL;
}

int kw_tls_apply(void *unused KW_UNUSED, char *why, size_t why_size) {
    char reason[400];
    if (!tls.settings || load(reason, sizeof(reason)) == 0) return 0;
    snprintf(why, why_size, "Unable to update TLS configuration: %s", reason); /* same prefix as Redis's error */
    pthread_mutex_lock(&tls.lock);
    tls.stats.reloads_failed++;
    pthread_mutex_unlock(&tls.lock);
    return KW_EINVALID;
}

void kw_tls_reload(void) {
    char why[512];
    if (kw_tls_apply(NULL, why, sizeof(why))) {
        kw_log(KW_LOG_WARNING,
               "The previous TLS certificates remain in use. %s. Fix the problem, then send SIGHUP again.", why);
    } else if (tls.settings) {
        kw_log(KW_LOG_NOTICE, "Reloaded the TLS certificates.");
    }
}

/* ---- connections ---- */

bool kw_tls_enabled_for(enum kw_tls_peer peer) {
    return tls.uses.dials[peer];
}

static bool set_client(SSL *ssl, const char *host, bool verify_host) {
    struct in6_addr address;
    SSL_set_connect_state(ssl);
    if (tls.uses.insecure) SSL_set_verify(ssl, SSL_VERIFY_NONE, NULL);
    /* SNI must not contain an IP address (RFC 6066, section 3). */
    if (inet_pton(AF_INET, host, &address) == 1 || inet_pton(AF_INET6, host, &address) == 1) {
        return !verify_host || X509_VERIFY_PARAM_set1_ip_asc(SSL_get0_param(ssl), host);
    }
    return SSL_set_tlsext_host_name(ssl, host) && (!verify_host || SSL_set1_host(ssl, host));
}

static bool set_server(SSL *ssl, enum kw_tls_role role) {
    static const unsigned char mutual[] = "mutual", one_way[] = "one-way";
    SSL_set_accept_state(ssl);
    if (role == KW_TLS_SERVER) return true;
    /* Each role has its own sessions. Otherwise a client could resume one that started without a certificate on another
     * port. */
    if (role == KW_TLS_SERVER_ONE_WAY) {
        SSL_set_verify(ssl, SSL_VERIFY_NONE, NULL);
        return SSL_set_session_id_context(ssl, one_way, sizeof(one_way));
    }
    SSL_set_verify(ssl, SSL_VERIFY_PEER | SSL_VERIFY_FAIL_IF_NO_PEER_CERT, NULL);
    return SSL_set_session_id_context(ssl, mutual, sizeof(mutual));
}

SSL *kw_tls_connection_new(enum kw_tls_role role, const char *host, uint64_t *timeout_ms) {
    pthread_mutex_lock(&tls.lock);
    struct loaded loaded = tls.loaded;
    SSL_CTX *ctx = role == KW_TLS_CLIENT ? loaded.client : loaded.server;
    KW_ASSERT(ctx);
    SSL_CTX_up_ref(ctx);
    pthread_mutex_unlock(&tls.lock);
    SSL *ssl = SSL_new(ctx);
    SSL_CTX_free(ctx);
    *timeout_ms = tls.uses.no_deadline ? INT_MAX : HANDSHAKE_TIMEOUT_MS;
    if (ssl && (role == KW_TLS_CLIENT ? set_client(ssl, host, loaded.verify_host) : set_server(ssl, role))) return ssl;
    SSL_free(ssl);
    ERR_clear_error();
    return NULL;
}

/* ---- statistics ---- */

void kw_tls_count(bool accepted, enum kw_tls_outcome outcome) {
    pthread_mutex_lock(&tls.lock);
    (accepted ? tls.stats.accepted : tls.stats.opened)[outcome]++;
    pthread_mutex_unlock(&tls.lock);
}

struct kw_tls_stats kw_tls_stats(void) {
    pthread_mutex_lock(&tls.lock);
    struct kw_tls_stats stats = tls.stats;
    pthread_mutex_unlock(&tls.lock);
    return stats;
}

static void print_handshakes(struct kw_str *out, const char *which, const uint64_t counts[KW_TLS_OUTCOMES]) {
    kw_str_printf(out, "tls_handshakes_%s:full=%" PRIu64 ",resumed=%" PRIu64 ",failed=%" PRIu64 "\r\n", which,
                  counts[KW_TLS_FULL], counts[KW_TLS_RESUMED], counts[KW_TLS_FAILED]);
}

static void print_expiry(struct kw_str *out, const char *which, int64_t expires_s) {
    if (expires_s) kw_str_printf(out, "tls_%s_cert_expires_in_seconds:%" PRId64 "\r\n", which, expires_s - time(NULL));
}

void kw_tls_info(struct kw_str *out) {
    struct kw_tls_stats stats = kw_tls_stats();
    if (!stats.enabled) return;
    print_handshakes(out, "accepted", stats.accepted);
    print_handshakes(out, "opened", stats.opened);
    print_expiry(out, "server", stats.expiry.server_s);
    print_expiry(out, "client", stats.expiry.client_s);
    print_expiry(out, "ca", stats.expiry.ca_s);
    kw_str_printf(out, "tls_reloads_failed:%" PRIu64 "\r\n", stats.reloads_failed);
}
