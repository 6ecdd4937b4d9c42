/* The login and TLS options of a server outside the cluster: the source of an import, or the target of an export. */
#ifndef KW_CLI_IMPORT_EXTERNAL_H
#define KW_CLI_IMPORT_EXTERNAL_H

#include "cli/lib/command.h"
#include "cli/lib/tls.h"

/* Strings are borrowed from argv, and are NULL if not given. */
struct kw_external_options {
    const char *user, *password_file;
    struct kw_cli_tls_external tls;
};

/* `role` is "source" or "target", and `variable` is the environment variable with its password. */
#define KW_EXTERNAL_OPTIONS(role, variable, into)                                                                      \
    KW_CLI_OPTION(role "-username", "USER", "Log in to the " role " as this ACL user (default: the default user)",     \
                  .string = &(into).user),                                                                             \
        KW_CLI_OPTION(role "-password-file", "FILE", "Read the " role "'s password from FILE instead of " variable,    \
                      .string = &(into).password_file),                                                                \
        KW_CLI_OPTION(role "-tls", NULL, "Connect to the " role " with TLS, using only the --" role "- options",       \
                      .flag = &(into).tls.enabled),                                                                    \
        KW_CLI_OPTION(role "-cacert", "FILE", "Trust the CA certificates in FILE instead of the system's",             \
                      .string = &(into).tls.cacert),                                                                   \
        KW_CLI_OPTION(role "-cert", "FILE", "Present this client certificate to the " role,                            \
                      .string = &(into).tls.cert),                                                                     \
        KW_CLI_OPTION(role "-key", "FILE", "Use this private key for that certificate", .string = &(into).tls.key),    \
        KW_CLI_OPTION(role "-sni", "NAME", "Send this server name instead of the host name",                           \
                      .string = &(into).tls.sni),                                                                      \
        KW_CLI_OPTION(role "-verify-host", NULL, "Require the " role "'s certificate to match the server name",        \
                      .flag = &(into).tls.verify_host),                                                                \
        KW_CLI_OPTION(role "-insecure", NULL, "Skip verification of the " role "'s certificate",                       \
                      .flag = &(into).tls.insecure)

/*
 * Overrides `login`, which comes from credentials.h, with the options, and loads their certificates. `options` is
 * borrowed until the process exits. Returns false after reporting an error. Call it once, on the main thread.
 */
bool kw_external_apply(const struct kw_external_options *options, struct kw_cli_login *login);

#endif
