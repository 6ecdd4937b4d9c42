/*
 * The active TLS configuration. As in Redis there is one per process, and it is replaced atomically. A connection keeps
 * the configuration that it started with, so reloads do not affect clients. See base/net/stream.h for connections.
 */
#pragma once

#include <openssl/types.h>

#include "base/str.h"
#include "base/tls/expiry.h"
#include "base/tls/settings.h"

/* The kinds of peer that a process connects to. An external one is an import's source or an export's target. */
enum kw_tls_peer {
    KW_TLS_NODES,
    KW_TLS_META,
    KW_TLS_RAFT,
    KW_TLS_PROXIES,
    KW_TLS_SENTINELS,
    KW_TLS_EXTERNAL,
    KW_TLS_PEERS
};

/* Where a process uses TLS. Fixed at startup. */
struct kw_tls_uses {
    bool accepts;
    bool dials[KW_TLS_PEERS];
    bool system_cas;  /* fall back to the system's CAs if none is configured, instead of failing */
    bool insecure;    /* skip server certificate verification (keyway-cli --insecure) */
    bool no_deadline; /* handshakes never time out, because each connection has its own timeout (keyway-cli) */
};

enum kw_tls_role {
    KW_TLS_CLIENT,
    KW_TLS_SERVER,         /* requests a client certificate according to tls-auth-clients */
    KW_TLS_SERVER_MUTUAL,  /* always requires a client certificate */
    KW_TLS_SERVER_ONE_WAY, /* never requests one */
};

/* ---- main thread only; these block on disk I/O ---- */

/*
 * Loads the TLS files, unless `uses` is empty. Call it before other threads start. `settings` is borrowed until
 * kw_tls_stop. Returns 0, or KW_EINVALID with the reason in `why`.
 */
int kw_tls_start(const struct kw_tls_settings *settings, const struct kw_tls_uses *uses, char *why, size_t why_size);
void kw_tls_stop(void);

/* Reloads the settings and files; this is their `apply` hook (config.h). KW_EINVALID leaves everything unchanged. */
int kw_tls_apply(void *unused, char *why, size_t why_size);
/* Reloads on SIGHUP and logs the result. */
void kw_tls_reload(void);

/* ---- any thread ---- */

/* Returns true if connections to this kind of peer use TLS. */
bool kw_tls_enabled_for(enum kw_tls_peer peer);

/*
 * Creates the SSL object for a connection, without a BIO; the caller frees it. `host` is the dialed name or address.
 * Stores the handshake timeout in `timeout_ms`. Returns NULL if out of memory.
 */
SSL *kw_tls_connection_new(enum kw_tls_role role, const char *host, uint64_t *timeout_ms);

/* Returns a static description of this thread's last OpenSSL failure, and clears its error queue. */
const char *kw_tls_reason(void);

enum kw_tls_outcome { KW_TLS_FULL, KW_TLS_RESUMED, KW_TLS_FAILED, KW_TLS_OUTCOMES };

/* Counts a handshake on an incoming (`accepted`) or outgoing connection. */
void kw_tls_count(bool accepted, enum kw_tls_outcome outcome);

struct kw_tls_stats {
    bool enabled;
    uint64_t accepted[KW_TLS_OUTCOMES], opened[KW_TLS_OUTCOMES]; /* handshakes */
    uint64_t reloads_failed;
    struct kw_tls_expiry expiry;
};
struct kw_tls_stats kw_tls_stats(void);

/* Appends the statistics as INFO lines, if TLS is enabled. */
void kw_tls_info(struct kw_str *out);
