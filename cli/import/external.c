/* Validates the options of a server outside the cluster, before any connection is opened. */
#include "cli/import/external.h"

#include "cli/lib/report.h"

bool kw_external_apply(const struct kw_external_options *options, struct kw_cli_login *login) {
    static char password[KW_CLI_SECRET_MAX];
    const struct kw_cli_tls_external *tls = &options->tls;
    const char *role = login->role;
    if (options->user != NULL) login->user = options->user;
    if (options->password_file != NULL) {
        if (kw_cli_secret_read(options->password_file, password) != 0) return false;
        login->password = password;
    }
    if (login->user != NULL && login->password == NULL) {
        kw_report_error("The %s's user requires a password. Set '%s-password' in the credentials file, or pass "
                        "--%s-password-file.",
                        role, role, role);
        return false;
    }
    if (tls->enabled) {
        login->peer = KW_TLS_EXTERNAL;
        return kw_cli_tls_start_external(tls);
    }
    bool unused = tls->cacert || tls->cert || tls->key || tls->sni || tls->verify_host || tls->insecure;
    if (unused) kw_report_error("The %s's TLS options require --%s-tls.", role, role);
    return !unused;
}
