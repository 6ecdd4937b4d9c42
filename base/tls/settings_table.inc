/*
 * The TLS directive rows shared by both servers. Include this file in a table of struct kw_config_row, with `S` defined
 * as the settings struct. Setting a file directive reloads the file, even if its name is unchanged.
 */
/* clang-format off */
#define TLS_TEXT(name, type, flags, field, help) {name, type, KW_CONFIG_MUTABLE | (flags), KW_CONFIG_TEXT_AT(S, tls.field), "", 0, 0, NULL, NULL, NULL, help, NULL, kw_tls_apply}
#define TLS_FILE(name, field, help) TLS_TEXT(name, KW_CONFIG_STRING, KW_CONFIG_VOLATILE, field, help)
#define TLS_BOOL(name, field, value, help) {name, KW_CONFIG_BOOL, KW_CONFIG_MUTABLE, KW_CONFIG_BOOL_AT(S, tls.field), value, 0, 0, NULL, NULL, NULL, help, NULL, kw_tls_apply}

{"tls-port", KW_CONFIG_INT, 0, KW_CONFIG_NUMBER_AT(S, tls.port), "0", 0, 65535, NULL, NULL, NULL, "TCP port for TLS clients, on the 'bind' addresses. 0 disables it", NULL, NULL},
{"tls-cluster", KW_CONFIG_BOOL, 0, KW_CONFIG_BOOL_AT(S, tls.cluster), "no", 0, 0, NULL, NULL, NULL, "Use TLS for connections to the Redis nodes. Set the same value on the Redis nodes, the proxies and the metadata nodes", NULL, NULL},
{"tls-replication", KW_CONFIG_BOOL, 0, KW_CONFIG_BOOL_AT(S, tls.replication), "no", 0, 0, NULL, NULL, NULL, "Use TLS for connections to metadata nodes, both from proxies and between metadata nodes (Raft)", NULL, NULL},
TLS_FILE("tls-cert-file", server.cert_file, "Certificate of this process, followed by any intermediate certificates, in PEM format. All TLS files are reloaded on SIGHUP and whenever CONFIG SET sets one of them"),
TLS_FILE("tls-key-file", server.key_file, "Private key for 'tls-cert-file', in PEM format"),
TLS_TEXT("tls-key-file-pass", KW_CONFIG_SECRET, 0, key_pass, "Passphrase for 'tls-key-file' and 'tls-client-key-file', if they are encrypted"),
TLS_FILE("tls-client-cert-file", client.cert_file, "Client certificate for outgoing connections, in PEM format. If unset, 'tls-cert-file' is used"),
TLS_FILE("tls-client-key-file", client.key_file, "Private key for 'tls-client-cert-file', in PEM format"),
TLS_FILE("tls-ca-cert-file", ca_cert_file, "Trusted CA certificates for verifying clients and servers, in PEM format"),
TLS_FILE("tls-ca-cert-dir", ca_cert_dir, "Directory of trusted CA certificates, prepared with `openssl rehash`"),
{"tls-auth-clients", KW_CONFIG_ENUM, KW_CONFIG_MUTABLE, KW_CONFIG_ENUM_AT(S, tls.auth_clients), "yes", 0, 0, (const char *const[]){"no", "yes", "optional", NULL}, NULL, NULL, "Require clients to present a certificate. With 'optional', a certificate is verified only if the client presents one", NULL, kw_tls_apply},
TLS_BOOL("tls-verify-host", verify_host, "no", "Require a server's certificate to match the host name or address used to connect to it. With 'no', any certificate from a trusted CA is accepted, as in Redis"),
TLS_TEXT("tls-protocols", KW_CONFIG_STRING, 0, protocols, "Allowed TLS versions, as a quoted, space-separated list of TLSv1, TLSv1.1, TLSv1.2 and TLSv1.3. If unset, TLSv1.2 and TLSv1.3 are allowed"),
TLS_TEXT("tls-ciphers", KW_CONFIG_STRING, 0, ciphers, "Allowed ciphers for TLS 1.2 and earlier, in the syntax of `openssl ciphers`. If unset, OpenSSL's defaults apply"),
TLS_TEXT("tls-ciphersuites", KW_CONFIG_STRING, 0, ciphersuites, "Allowed cipher suites for TLS 1.3, separated by colons. If unset, OpenSSL's defaults apply"),

#undef TLS_TEXT
#undef TLS_FILE
#undef TLS_BOOL
/* clang-format on */
