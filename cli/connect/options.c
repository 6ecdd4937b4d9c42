/* The table of connection options, and the precedence of their sources. */
#include "cli/connect/options.h"

#include <stdlib.h>
#include <string.h>

#include "base/arg.h"
#include "cli/lib/args.h"

/* The variables of the addresses are read in target.c, and those of the logins in credentials.c, each as a
 * group. */
const struct kw_connect_option_row kw_connect_options[KW_CONNECT_OPTIONS] = {
    [KW_CONNECT_PROXY] = {.name = "proxy"},
    [KW_CONNECT_META] = {.name = "meta"},
    [KW_CONNECT_META_SECRET] = {"meta-secret", .help = "Secret of the metadata service"},
    [KW_CONNECT_CLUSTER_USER] = {"cluster-username", .help = "ACL user for the Redis nodes"},
    [KW_CONNECT_CLUSTER_PASSWORD] = {"cluster-password", .help = "Password for the Redis nodes"},
    [KW_CONNECT_REQUIREPASS] = {"requirepass", .help = "Password of the proxies' default user"},
    [KW_CONNECT_PROXY_USER] = {"proxy-username", .help = "ACL user to log in to the proxies as instead"},
    [KW_CONNECT_PROXY_PASSWORD] = {"proxy-password", .help = "Password of proxy-username"},
    [KW_CONNECT_SOURCE_USER] = {"source-username", .help = "ACL user for the source of 'import'"},
    [KW_CONNECT_SOURCE_PASSWORD] = {"source-password", .help = "Password for the source of 'import'"},
    [KW_CONNECT_TARGET_USER] = {"target-username", .help = "ACL user for the target of 'export'"},
    [KW_CONNECT_TARGET_PASSWORD] = {"target-password", .help = "Password for the target of 'export'"},
    [KW_CONNECT_KEY_PASSPHRASE] = {"tls-key-file-pass", .variable = "KEYWAY_TLS_KEY_FILE_PASS",
                                   .help = "Passphrase of the TLS private key"},
    [KW_CONNECT_TLS] = {"tls", NULL, "KEYWAY_TLS", "Connect with TLS"},
    [KW_CONNECT_TLS_FOR] = {"tls-for", "LIST", "KEYWAY_TLS_FOR",
                            "Use TLS only for these servers: a comma-separated list of proxy, meta and redis"},
    [KW_CONNECT_CACERT] = {"cacert", "FILE", "KEYWAY_TLS_CACERT",
                           "Trust the CA certificates in FILE instead of the system's"},
    [KW_CONNECT_CACERTDIR] = {"cacertdir", "DIR", "KEYWAY_TLS_CACERTDIR", "Trust the CA certificates in DIR"},
    [KW_CONNECT_CERT] = {"cert", "FILE", "KEYWAY_TLS_CERT", "Present this client certificate"},
    [KW_CONNECT_KEY] = {"key", "FILE", "KEYWAY_TLS_KEY", "Use this private key for the client certificate"},
    [KW_CONNECT_SNI] = {"sni", "NAME", "KEYWAY_TLS_SNI", "Send this server name instead of the host name"},
    [KW_CONNECT_VERIFY_HOST] = {"verify-host", NULL, "KEYWAY_TLS_VERIFY_HOST",
                                "Require the server certificate to match the server name"},
    [KW_CONNECT_INSECURE] = {"insecure", NULL, "KEYWAY_TLS_INSECURE", "Skip verification of the server certificate"},
    [KW_CONNECT_CIPHERS] = {"tls-ciphers", "LIST", "KEYWAY_TLS_CIPHERS", "Allow only these TLS 1.2 ciphers"},
    [KW_CONNECT_CIPHERSUITES] = {"tls-ciphersuites", "LIST", "KEYWAY_TLS_CIPHERSUITES",
                                 "Allow only these TLS 1.3 cipher suites"},
    [KW_CONNECT_CREDENTIALS] = {"credentials", "FILE", "KEYWAY_CREDENTIALS",
                                "Read addresses, passwords and TLS options from FILE"},
};

struct kw_connect_options_values kw_connect_options_values;

/* Returns the command-line option that `word` names, or KW_CONNECT_OPTIONS. */
static enum kw_connect_option find_option(const char *word) {
    if (strncmp(word, "--", 2) != 0) return KW_CONNECT_OPTIONS;
    struct kw_arg name = {word + 2, strcspn(word + 2, "=")};
    enum kw_connect_option i = KW_CONNECT_TLS;
    while (i < KW_CONNECT_OPTIONS && !kw_arg_is(&name, kw_connect_options[i].name)) i++;
    return i;
}

int kw_connect_options_take(int argc, char **argv) {
    int kept = 1;
    bool options_ended = false;
    for (int at = 1; at < argc; at++) {
        options_ended = options_ended || strcmp(argv[at], "--") == 0;
        enum kw_connect_option i = options_ended ? KW_CONNECT_OPTIONS : find_option(argv[at]);
        if (i == KW_CONNECT_OPTIONS) {
            argv[kept++] = argv[at];
        } else if (kw_connect_options[i].value == NULL && strchr(argv[at], '=') == NULL) {
            kw_connect_options_values.given[i] = "yes";
        } else {
            kw_connect_options_values.given[i] =
                kw_cli_args_value(argc, argv, &at, kw_connect_options[i].name, kw_connect_options[i].value);
            if (kw_connect_options_values.given[i] == NULL) return -1;
        }
    }
    argv[kept] = NULL;
    return kept;
}

static char *nonempty(char *text) {
    return text != NULL && text[0] != '\0' ? text : NULL;
}

char *kw_connect_options_from_file(enum kw_connect_option option) {
    KW_ASSERT(option < KW_CONNECT_OPTIONS);
    return nonempty(kw_connect_options_values.from_file[option]);
}

char *kw_connect_options_getenv(const char *variable) {
    return variable != NULL ? nonempty(getenv(variable)) : NULL;
}

bool kw_connect_options_file_wins(enum kw_connect_option option, const char *from_environment) {
    return kw_connect_options_from_file(option) != NULL &&
           (!kw_connect_options_values.file_is_default || from_environment == NULL || from_environment[0] == '\0');
}

char *kw_connect_options_get(enum kw_connect_option option) {
    if (kw_connect_options_values.given[option] != NULL) return kw_connect_options_values.given[option];
    char *from_environment = kw_connect_options_getenv(kw_connect_options[option].variable);
    return kw_connect_options_file_wins(option, from_environment) ? kw_connect_options_from_file(option)
                                                                  : from_environment;
}

void kw_connect_options_append(struct kw_str *out, const char *prefix, const char *name, const char *value) {
    if (value == NULL) return;
    kw_str_printf(out, " --%s%s %s", prefix, name, value[0] == '\0' ? "''" : "");
    for (; *value != '\0'; value++)
        kw_str_printf(out, "%s%c", strchr(" \t!\"#$&'()*;<>?[\\]`{|}~", *value) != NULL ? "\\" : "", *value);
}
