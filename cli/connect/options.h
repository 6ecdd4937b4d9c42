/*
 * The connection options: addresses, logins and TLS. The command line overrides a credentials file that the user has
 * named, which overrides the environment, which overrides a file in a default location. Main thread.
 */
#pragma once

#include "base/str.h"

#define KW_CLI_USER_FILE   "keyway/cli.conf" /* in the user's configuration directory */
#define KW_CLI_SYSTEM_FILE "/etc/keyway/cli.conf"

enum kw_conn_option {
    /* Lists of addresses. Their command-line options are among kw_cli_cluster_options. */
    KW_CONN_PROXY,
    KW_CONN_META,
    /* Secrets, which have no command-line options. */
    KW_CONN_META_SECRET,
    KW_CONN_CLUSTER_USER,
    KW_CONN_CLUSTER_PASSWORD,
    KW_CONN_REQUIREPASS,
    KW_CONN_PROXY_USER,
    KW_CONN_PROXY_PASSWORD,
    KW_CONN_SOURCE_USER,
    KW_CONN_SOURCE_PASSWORD,
    KW_CONN_TARGET_USER,
    KW_CONN_TARGET_PASSWORD,
    KW_CONN_KEY_PASSPHRASE,
    /* These may appear anywhere on the command line. */
    KW_CONN_TLS,
    KW_CONN_TLS_FOR,
    KW_CONN_CACERT,
    KW_CONN_CACERTDIR,
    KW_CONN_CERT,
    KW_CONN_KEY,
    KW_CONN_SNI,
    KW_CONN_VERIFY_HOST,
    KW_CONN_INSECURE,
    KW_CONN_CIPHERS,
    KW_CONN_CIPHERSUITES,
    KW_CONN_CREDENTIALS, /* the only one that is not a directive of the file */
    KW_CONN_OPTIONS
};

extern const struct kw_conn_option_row {
    const char *name;     /* without its dashes */
    const char *value;    /* name of the value in the help; NULL for a flag, which also accepts --name=VALUE */
    const char *variable; /* environment variable that provides the default */
    const char *help;
} kw_conn_options[KW_CONN_OPTIONS];

/* The values from the command line and from the file (credentials.c), or NULL. They are valid until exit. */
extern struct kw_conn_values {
    char *given[KW_CONN_OPTIONS], *from_file[KW_CONN_OPTIONS];
    bool file_is_default;
} kw_conn_values;

/*
 * Moves the options from main's arguments to kw_conn_values.given ("yes" for a flag). Returns the new argument count,
 * or -1 after reporting an error.
 */
int kw_conn_take_options(int argc, char **argv);

/* Appends " --PREFIXNAME VALUE" for a shell, unless `value` is NULL. */
void kw_conn_append_option(struct kw_str *out, const char *prefix, const char *name, const char *value);

/* Returns the value that takes precedence, or NULL. An empty value in the file or the environment counts as unset. */
char *kw_conn_value(enum kw_conn_option option);
/* These return the value from one source, or NULL if it is unset or empty. */
char *kw_conn_from_file(enum kw_conn_option option);
char *kw_conn_getenv(const char *variable);
/* Returns true if the file has a value that takes precedence over this one from the environment. */
bool kw_conn_file_wins(enum kw_conn_option option, const char *from_environment);
