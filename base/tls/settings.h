/*
 * The TLS directives of redis.conf. Both servers embed this struct in their settings as `tls`, and include
 * settings_table.inc in their table. keyway-cli fills it from its options.
 */
#pragma once

#include "base/base.h"

enum kw_tls_auth { KW_TLS_AUTH_NO, KW_TLS_AUTH_YES, KW_TLS_AUTH_OPTIONAL };

/* A certificate chain and its private key, as PEM files. */
struct kw_tls_identity {
    char *cert_file, *key_file;
};

/* NULL or "" means unset. Every field needs a directive row, because nothing else initializes it in the servers. */
struct kw_tls_settings {
    long long port; /* 0 disables it */
    bool cluster, replication;
    struct kw_tls_identity server, client;
    char *key_pass; /* for both keys */
    char *ca_cert_file, *ca_cert_dir;
    int auth_clients; /* enum kw_tls_auth */
    bool verify_host;
    char *protocols, *ciphers, *ciphersuites;
};
