/* The table of connection options, the precedence of their sources, and their help. */
#include "cli/connect/options.h"

#include <stdlib.h>

#include "cli/lib/format.h"

/* The variables of the addresses are read in target.c, and those of the logins in credentials.c, each as a group. */
const struct kw_cli_global_option kw_conn_options[KW_CONN_OPTIONS] = {
    [KW_CONN_PROXY] = {"proxy"},
    [KW_CONN_META] = {"meta"},
    [KW_CONN_META_SECRET] = {"meta-secret", .help = "Secret of the metadata service"},
    [KW_CONN_CLUSTER_USER] = {"cluster-username", .help = "ACL user for the Redis nodes"},
    [KW_CONN_CLUSTER_PASSWORD] = {"cluster-password", .help = "Password for the Redis nodes"},
    [KW_CONN_REQUIREPASS] = {"requirepass", .help = "Password of the proxies' default user"},
    [KW_CONN_PROXY_USER] = {"proxy-username", .help = "ACL user to log in to the proxies as instead"},
    [KW_CONN_PROXY_PASSWORD] = {"proxy-password", .help = "Password of proxy-username"},
    [KW_CONN_SOURCE_USER] = {"source-username", .help = "ACL user for the source of 'import'"},
    [KW_CONN_SOURCE_PASSWORD] = {"source-password", .help = "Password for the source of 'import'"},
    [KW_CONN_TARGET_USER] = {"target-username", .help = "ACL user for the target of 'export'"},
    [KW_CONN_TARGET_PASSWORD] = {"target-password", .help = "Password for the target of 'export'"},
    [KW_CONN_KEY_PASSPHRASE] = {"tls-key-file-pass", .variable = "KEYWAY_TLS_KEY_FILE_PASS",
                                .help = "Passphrase of the TLS private key"},
    [KW_CONN_TLS] = {"tls", NULL, "KEYWAY_TLS", "Connect with TLS"},
    [KW_CONN_TLS_FOR] = {"tls-for", "LIST", "KEYWAY_TLS_FOR",
                         "Use TLS only for these servers: a comma-separated list of proxy, meta and redis"},
    [KW_CONN_CACERT] = {"cacert", "FILE", "KEYWAY_TLS_CACERT",
                        "Trust the CA certificates in FILE instead of the system's"},
    [KW_CONN_CACERTDIR] = {"cacertdir", "DIR", "KEYWAY_TLS_CACERTDIR", "Trust the CA certificates in DIR"},
    [KW_CONN_CERT] = {"cert", "FILE", "KEYWAY_TLS_CERT", "Present this client certificate"},
    [KW_CONN_KEY] = {"key", "FILE", "KEYWAY_TLS_KEY", "Use this private key for the client certificate"},
    [KW_CONN_SNI] = {"sni", "NAME", "KEYWAY_TLS_SNI", "Send this server name instead of the host name"},
    [KW_CONN_VERIFY_HOST] = {"verify-host", NULL, "KEYWAY_TLS_VERIFY_HOST",
                             "Require the server certificate to match the server name"},
    [KW_CONN_INSECURE] = {"insecure", NULL, "KEYWAY_TLS_INSECURE", "Skip verification of the server certificate"},
    [KW_CONN_CIPHERS] = {"tls-ciphers", "LIST", "KEYWAY_TLS_CIPHERS", "Allow only these TLS 1.2 ciphers"},
    [KW_CONN_CIPHERSUITES] = {"tls-ciphersuites", "LIST", "KEYWAY_TLS_CIPHERSUITES",
                              "Allow only these TLS 1.3 cipher suites"},
    [KW_CONN_CREDENTIALS] = {"credentials", "FILE", "KEYWAY_CREDENTIALS",
                             "Read addresses, passwords and TLS options from FILE"},
};

struct kw_conn_values kw_conn_values;

int kw_conn_take_options(int argc, char **argv) {
    return kw_cli_args_extract(argc, argv, kw_conn_options + KW_CONN_TLS, KW_CONN_OPTIONS - KW_CONN_TLS,
                               kw_conn_values.given + KW_CONN_TLS);
}

static char *nonempty(char *text) {
    return text != NULL && text[0] != '\0' ? text : NULL;
}

char *kw_conn_from_file(enum kw_conn_option option) {
    KW_ASSERT(option < KW_CONN_OPTIONS);
    return nonempty(kw_conn_values.from_file[option]);
}

char *kw_conn_getenv(const char *variable) {
    return variable != NULL ? nonempty(getenv(variable)) : NULL;
}

bool kw_conn_file_wins(enum kw_conn_option option, const char *from_environment) {
    return kw_conn_from_file(option) != NULL &&
           (!kw_conn_values.file_is_default || from_environment == NULL || from_environment[0] == '\0');
}

char *kw_conn_value(enum kw_conn_option option) {
    if (kw_conn_values.given[option] != NULL) return kw_conn_values.given[option];
    char *from_environment = kw_conn_getenv(kw_conn_options[option].variable);
    return kw_conn_file_wins(option, from_environment) ? kw_conn_from_file(option) : from_environment;
}

static void print_option(const struct kw_cli_global_option *option) {
    char help[160];
    (void)snprintf(help, sizeof(help), "%s (%s)", option->help, option->variable);
    kw_cli_help_option(stdout, option->name, option->value, help);
}

void kw_conn_print_help(void) {
    print_option(&kw_conn_options[KW_CONN_CREDENTIALS]);
    (void)puts("\nCredentials file (one 'directive value' per line):");
    for (int i = KW_CONN_META_SECRET; i < KW_CONN_TLS; i++)
        kw_cli_help_row(stdout, kw_conn_options[i].name, KW_CLI_OPTION_COLUMN, kw_conn_options[i].help);
    (void)puts("\nThe options --proxy and --meta and the TLS options are also directives, as in\n"
               "'proxy 10.0.0.1:7379' and 'tls yes'. A file that you name overrides the\n"
               "environment, which overrides the default file: ~/.config/" KW_CLI_USER_FILE ",\n"
               "or else " KW_CLI_SYSTEM_FILE ".");
    (void)puts("\nTLS options (for every command except 'local'):");
    for (int i = KW_CONN_TLS; i < KW_CONN_CREDENTIALS; i++) print_option(&kw_conn_options[i]);
    (void)puts("\nYou can also set each TLS option with the environment variable in parentheses.\n"
               "Use 'yes' or 'no' for options that take no value. If the private key has a\n"
               "passphrase, put it in the credentials file or set KEYWAY_TLS_KEY_FILE_PASS.");
}
