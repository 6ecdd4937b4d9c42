/*
 * Owns the active TLS contexts. They are reference-counted, so the lock is held only to take a reference. Each new
 * context has new ticket keys, so a session verified by the old CAs cannot be resumed under the new ones.
 */
#include "base/tls/certificates.h"

#include <arpa/inet.h>
#include <inttypes.h>
#include <limits.h>
#include <openssl/err.h>
#include <openssl/ssl.h>
#include <pthread.h>
#include <stdio.h>
#include <time.h>

#include "base/error.h"
#include "base/log.h"
#include "base/tls/context.h"

enum { HANDSHAKE_TIMEOUT_MS = 10000 };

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

static int64_t expiry_of(const SSL_CTX *ctx) {
    const X509 *cert = ctx ? SSL_CTX_get0_certificate(ctx) : NULL;
    struct tm end;
    return cert && ASN1_TIME_to_tm(X509_get0_notAfter(cert), &end) ? timegm(&end) : 0;
}

static void install(struct loaded fresh) {
    pthread_mutex_lock(&tls.lock);
    struct loaded old = tls.loaded;
    tls.loaded = fresh;
    tls.stats.enabled = fresh.server || fresh.client;
    tls.stats.server_expires_s = expiry_of(fresh.server);
    tls.stats.client_expires_s = expiry_of(fresh.client);
    pthread_mutex_unlock(&tls.lock);
    SSL_CTX_free(old.server);
    SSL_CTX_free(old.client);
}

static int load(char *why, size_t why_size) {
    const struct kw_tls_settings *settings = tls.settings;
    struct loaded fresh = {.verify_host = settings->verify_host};
    const char *missing = find_missing_setting(settings);
    if (missing) return kw_error_explain(KW_EINVALID, why, why_size, "%s", missing);
    if (tls.uses.accepts) {
        fresh.server = kw_tls_context_server(settings, why, why_size);
        if (!fresh.server) return KW_EINVALID;
    }
    if (dials_any()) {
        fresh.client = kw_tls_context_client(settings, why, why_size);
        if (!fresh.client) {
            SSL_CTX_free(fresh.server);
            return KW_EINVALID;
        }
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
    static const unsigned char scope[] = "mutual";
    SSL_set_accept_state(ssl);
    if (role == KW_TLS_SERVER) return true;
    SSL_set_verify(ssl, SSL_VERIFY_PEER | SSL_VERIFY_FAIL_IF_NO_PEER_CERT, NULL);
    /* Prevent resumption of a session that started without a certificate on another port. */
    return SSL_set_session_id_context(ssl, scope, sizeof(scope));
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
    print_expiry(out, "server", stats.server_expires_s);
    print_expiry(out, "client", stats.client_expires_s);
    kw_str_printf(out, "tls_reloads_failed:%" PRIu64 "\r\n", stats.reloads_failed);
}
