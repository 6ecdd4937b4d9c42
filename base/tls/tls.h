/*
 * The TLS configuration in force: one for the process, as in Redis. It is replaced as a whole or not at all. A
 * connection keeps the one that it began with, so no client notices a reload. Connections are in base/net/stream.h.
 */
#ifndef KW_BASE_TLS_TLS_H
#define KW_BASE_TLS_TLS_H

#include <openssl/types.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/str.h"
#include "base/tls/settings.h"

/* Whom a process connects to. */
enum kw_tls_peer { KW_TLS_NODES, KW_TLS_META, KW_TLS_RAFT, KW_TLS_PROXIES, KW_TLS_PEERS };

/* Where a process speaks TLS; fixed for its life. */
struct kw_tls_uses {
    bool accepts;
    bool dials[KW_TLS_PEERS];
    bool system_authorities; /* where no authority is set those of the system serve; otherwise that is an error */
    bool insecure;           /* the certificates of servers are not checked: keyway-cli --insecure */
};

enum kw_tls_role {
    KW_TLS_CLIENT,
    KW_TLS_SERVER,        /* asks for a certificate as tls-auth-clients says */
    KW_TLS_SERVER_MUTUAL, /* always wants one */
};

/* ---- main thread; these block on the disk ---- */

/*
 * Reads the files, before other threads start; does nothing if `uses` names nothing. `settings` is borrowed until
 * kw_tls_stop. 0, or KW_EINVALID with the reason in `why`.
 */
int kw_tls_start(const struct kw_tls_settings *settings, const struct kw_tls_uses *uses, char *why, size_t why_size);
void kw_tls_stop(void);

/* Reads settings and files again; the `apply` of their rows (config.h). After KW_EINVALID all is as before. */
int kw_tls_apply(void *unused, char *why, size_t why_size);
/* The same for SIGHUP: says in the log how it went. */
void kw_tls_reload(void);

/* ---- any thread ---- */

/* Whether connections to such peers use TLS. */
bool kw_tls_dials(enum kw_tls_peer peer);

/*
 * The state of a new connection, without its BIO; the caller frees it. `host` is the name or address that a client has
 * dialled. `timeout_ms` gets the time for the handshake. NULL when memory is exhausted.
 */
SSL *kw_tls_connection_new(enum kw_tls_role role, const char *host, uint64_t *timeout_ms);

enum kw_tls_outcome { KW_TLS_FULL, KW_TLS_RESUMED, KW_TLS_FAILED, KW_TLS_OUTCOMES };

/* Counts a handshake, of a connection that was accepted or of one that was opened. */
void kw_tls_count(bool accepted, enum kw_tls_outcome outcome);

struct kw_tls_facts {
    bool on;
    uint64_t accepted[KW_TLS_OUTCOMES], opened[KW_TLS_OUTCOMES]; /* handshakes */
    uint64_t reloads_failed;
    int64_t server_expires_s, client_expires_s; /* of our certificates, Unix time; 0: there is none */
};
struct kw_tls_facts kw_tls_facts(void);

/* Appends the facts as lines of INFO; nothing where TLS is not used. */
void kw_tls_info(struct kw_str *out);

#endif
