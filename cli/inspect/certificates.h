/*
 * Finds the TLS certificates that expire soon, for `status` and `doctor`. Proxies and metadata nodes report their own.
 * Redis does not, so its certificates come from a handshake. Main thread.
 */
#pragma once

#include <hiredis/hiredis.h>

#include "cli/connect/certificate_probe.h"

#define KW_CLI_CERTIFICATE_ADVICE                                                                                      \
    "An expired certificate makes new connections fail. To renew it, see docs/security/credentials.md."

/* Start with a zeroed one, add the servers, and check it once. */
struct kw_cli_certificates {
    struct kw_cli_certificate_probe *servers; /* owned */
    size_t count;
    /* The results of the check. */
    struct kw_str expired, expiring; /* owned; one sentence per line */
    struct kw_str unknown;           /* owned; names the servers that could not be checked */
    int64_t first_expiry_s;          /* Unix time; 0 if no certificate was found */
};

/* Adds a server. If it has `reported` nothing, the check probes it. */
void kw_cli_certificates_add(struct kw_cli_certificates *all, enum kw_tls_peer peer, const char *address,
                             struct kw_tls_expiry reported);
/* Adds the servers of a reply to KEYWAY PROXIES or KEYWAY NODES, which may be NULL. */
void kw_cli_certificates_add_list(struct kw_cli_certificates *all, enum kw_tls_peer peer, const redisReply *list);
/* Adds a proxy, with its reply to INFO keyway. */
void kw_cli_certificates_add_proxy(struct kw_cli_certificates *all, const char *address, const char *info);

/* Fills in the results, which include keyway-cli's own certificate. May block for two seconds. */
void kw_cli_certificates_check(struct kw_cli_certificates *all);
/* Appends the line for the summary of `status`, unless nothing uses TLS. */
void kw_cli_certificates_print(const struct kw_cli_certificates *all, struct kw_str *out);
void kw_cli_certificates_deinit(struct kw_cli_certificates *all);
