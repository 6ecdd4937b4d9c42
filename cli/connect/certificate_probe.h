/* Reads when the certificates of servers expire, from a TLS handshake. It sends no password. Main thread. */
#pragma once

#include "base/tls/tls.h"
#include "cli/connect/target.h"

struct kw_cli_certificate_probe {
    enum kw_tls_peer peer;
    char address[KW_CLI_ADDRESS_SIZE];
    struct kw_tls_expiry expiry; /* the result; stays 0 if the server has presented no certificate */
};

/*
 * Probes the servers in parallel, for about two seconds at most. Skips those that already have a result, and those for
 * which this command does not use TLS.
 */
void kw_cli_certificate_probe_all(struct kw_cli_certificate_probe *probes, size_t count);

/* Returns true if the server should have a certificate, but none is known. */
bool kw_cli_certificate_probe_is_unknown(const struct kw_cli_certificate_probe *probe);
