/*
 * The rows for struct kw_tls_settings that mean the same in both servers, to be included in a table of struct
 * kw_config_row. `S` is the struct of the program's settings. Setting a file reads it again, even under the same name.
 */
/* clang-format off */
#define TLS_TEXT(name, type, flags, field, help) {name, type, KW_CONFIG_MUTABLE | (flags), KW_CONFIG_TEXT_AT(S, tls.field), "", 0, 0, NULL, NULL, NULL, help, NULL, kw_tls_apply}
#define TLS_FILE(name, field, help) TLS_TEXT(name, KW_CONFIG_STRING, KW_CONFIG_VOLATILE, field, help)
#define TLS_BOOL(name, field, value, help) {name, KW_CONFIG_BOOL, KW_CONFIG_MUTABLE, KW_CONFIG_BOOL_AT(S, tls.field), value, 0, 0, NULL, NULL, NULL, help, NULL, kw_tls_apply}
#define TLS_INT(name, field, value, min, unit, help) {name, KW_CONFIG_INT, KW_CONFIG_MUTABLE, KW_CONFIG_NUMBER_AT(S, tls.field), value, min, INT_MAX, NULL, NULL, unit, help, NULL, kw_tls_apply}

{"tls-port", KW_CONFIG_INT, 0, KW_CONFIG_NUMBER_AT(S, tls.port), "0", 0, 65535, NULL, NULL, NULL, "TCP port for clients that speak TLS, on the addresses of bind; 0 is none; see docs/security/tls.md", NULL, NULL},
{"tls-cluster", KW_CONFIG_BOOL, 0, KW_CONFIG_BOOL_AT(S, tls.cluster), "no", 0, 0, NULL, NULL, NULL, "Whether connections to the Redis nodes use TLS; the same at the nodes, the proxies and the metadata nodes", NULL, NULL},
{"tls-replication", KW_CONFIG_BOOL, 0, KW_CONFIG_BOOL_AT(S, tls.replication), "no", 0, 0, NULL, NULL, NULL, "Whether connections to metadata nodes use TLS: those of a proxy, and Raft", NULL, NULL},
TLS_FILE("tls-cert-file", server.cert_file, "Certificate of this process, followed by its intermediate ones, PEM; all files of TLS are read again at SIGHUP, and when one of them is set"),
TLS_FILE("tls-key-file", server.key_file, "Private key of tls-cert-file, PEM"),
TLS_TEXT("tls-key-file-pass", KW_CONFIG_SECRET, 0, server.key_pass, "Passphrase of tls-key-file; empty is none"),
TLS_FILE("tls-client-cert-file", client.cert_file, "Certificate for the connections that this process opens; empty is tls-cert-file"),
TLS_FILE("tls-client-key-file", client.key_file, "Private key of tls-client-cert-file, PEM"),
TLS_TEXT("tls-client-key-file-pass", KW_CONFIG_SECRET, 0, client.key_pass, "Passphrase of tls-client-key-file; empty is none"),
TLS_FILE("tls-ca-cert-file", ca_cert_file, "Authorities whose certificates are accepted from clients and servers, PEM"),
TLS_FILE("tls-ca-cert-dir", ca_cert_dir, "Folder of such authorities, prepared with openssl rehash"),
TLS_FILE("tls-dh-params-file", dh_params_file, "Parameters for the DHE ciphers of TLS 1.2, PEM; empty leaves them to OpenSSL"),
{"tls-auth-clients", KW_CONFIG_ENUM, KW_CONFIG_MUTABLE, KW_CONFIG_ENUM_AT(S, tls.auth_clients), "yes", 0, 0, (const char *const[]){"no", "yes", "optional", NULL}, NULL, NULL, "Whether clients must show a certificate; optional checks it only if they show one", NULL, kw_tls_apply},
TLS_BOOL("tls-verify-host", verify_host, "no", "Whether the certificate of a server must also name the host or address that was dialled; no checks its authority only, as Redis does"),
TLS_TEXT("tls-protocols", KW_CONFIG_STRING, 0, protocols, "Versions that are allowed, of TLSv1 TLSv1.1 TLSv1.2 TLSv1.3, in quotes with blanks between them; empty is the last two"),
TLS_TEXT("tls-ciphers", KW_CONFIG_STRING, 0, ciphers, "Ciphers up to TLS 1.2, as openssl ciphers takes them; empty leaves them to OpenSSL"),
TLS_TEXT("tls-ciphersuites", KW_CONFIG_STRING, 0, ciphersuites, "Cipher suites of TLS 1.3, with colons between them; empty leaves them to OpenSSL"),
TLS_BOOL("tls-prefer-server-ciphers", prefer_server_ciphers, "no", "Whether the order of ciphers here decides, and not that of the client"),
TLS_BOOL("tls-session-caching", session_caching, "yes", "Whether a client may resume an earlier session, without the exchange of certificates"),
TLS_INT("tls-session-cache-size", session_cache_size, "20480", 0, "sessions", "Sessions that are remembered for clients that take no tickets; 0 is no limit"),
TLS_INT("tls-session-cache-timeout", session_cache_timeout_s, "300", 0, "seconds", "For how long a session can be resumed"),
TLS_INT("tls-handshake-timeout", handshake_timeout_ms, "10000", 10, "milliseconds", "A connection whose handshake takes longer is closed"),

#undef TLS_TEXT
#undef TLS_FILE
#undef TLS_BOOL
#undef TLS_INT
/* clang-format on */
