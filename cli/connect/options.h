/*
 * The connection options: addresses, logins and TLS. The command line overrides a credentials file that the user has
 * named, which overrides the environment, which overrides a file in a default location. Main thread.
 */
#pragma once

#include "base/str.h"

#define KW_CLI_USER_FILE   "keyway/cli.conf" /* in the user's configuration directory */
#define KW_CLI_SYSTEM_FILE "/etc/keyway/cli.conf"

enum kw_connect_option {
    /* Lists of addresses. Their command-line options are among kw_cli_cluster_options. */
    KW_CONNECT_PROXY,
    KW_CONNECT_META,
    /* Secrets, which have no command-line options. */
    KW_CONNECT_META_SECRET,
    KW_CONNECT_CLUSTER_USER,
    KW_CONNECT_CLUSTER_PASSWORD,
    KW_CONNECT_REQUIREPASS,
    KW_CONNECT_PROXY_USER,
    KW_CONNECT_PROXY_PASSWORD,
    KW_CONNECT_SOURCE_USER,
    KW_CONNECT_SOURCE_PASSWORD,
    KW_CONNECT_TARGET_USER,
    KW_CONNECT_TARGET_PASSWORD,
    KW_CONNECT_KEY_PASSPHRASE,
    /* These may appear anywhere on the command line. */
    KW_CONNECT_TLS,
    KW_CONNECT_TLS_FOR,
    KW_CONNECT_CACERT,
    KW_CONNECT_CACERTDIR,
    KW_CONNECT_CERT,
    KW_CONNECT_KEY,
    KW_CONNECT_SNI,
    KW_CONNECT_VERIFY_HOST,
    KW_CONNECT_INSECURE,
    KW_CONNECT_CIPHERS,
    KW_CONNECT_CIPHERSUITES,
    KW_CONNECT_CREDENTIALS, /* the only one that is not a directive of the file */
    KW_CONNECT_OPTIONS
};

extern const struct kw_connect_option_row {
    const char *name;     /* without its dashes */
    const char *value;    /* name of the value in the help; NULL for a flag, which also accepts --name=VALUE */
    const char *variable; /* environment variable that provides the default */
    const char *help;
} kw_connect_options[KW_CONNECT_OPTIONS];

/* The values from the command line and from the file (credentials.c), or NULL. They are valid until exit. */
extern struct kw_connect_options_values {
    char *given[KW_CONNECT_OPTIONS], *from_file[KW_CONNECT_OPTIONS];
    bool file_is_default;
} kw_connect_options_values;

/*
 * Moves the options from main's arguments to kw_connect_options_values.given ("yes" for a flag). Returns the new
 * argument count, or -1 after reporting an error.
 */
int kw_connect_options_take(int argc, char **argv);

/* Appends " --PREFIXNAME VALUE" for a shell, unless `value` is NULL. */
void kw_connect_options_append(struct kw_str *out, const char *prefix, const char *name, const char *value);

/* Returns the value that takes precedence, or NULL. An empty value in the file or the environment counts as unset. */
char *kw_connect_options_get(enum kw_connect_option option);
/* These return the value from one source, or NULL if it is unset or empty. */
char *kw_connect_options_from_file(enum kw_connect_option option);
char *kw_connect_options_getenv(const char *variable);
/* Returns true if the file has a value that takes precedence over this one from the environment. */
bool kw_connect_options_file_wins(enum kw_connect_option option, const char *from_environment);
