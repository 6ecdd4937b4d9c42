/*
 * Provides the user names and passwords of keyway-cli. Each comes from the credentials file (--credentials or
 * KEYWAY_CREDENTIALS) if the file sets it, and otherwise from the environment. Main thread.
 */
#ifndef KW_CLI_LIB_CREDENTIALS_H
#define KW_CLI_LIB_CREDENTIALS_H

#include <stdbool.h>

/* NULL means not set. The strings are valid until the process exits. */
struct kw_cli_login {
    const char *user; /* NULL for the default user */
    const char *password;
};

struct kw_cli_credentials {
    const char *meta_secret;
    struct kw_cli_login cluster; /* the Redis nodes */
    struct kw_cli_login proxy;
    struct kw_cli_login source; /* the server that `import` reads from */
    char *tls_key_passphrase;
};

/* Removes --credentials from main's arguments. Returns the new argument count, or -1 after reporting an error. */
int kw_cli_credentials_take_option(int argc, char **argv);

/* Reads the environment and the file, if one is named. Call it once. Returns false after reporting an error. */
bool kw_cli_credentials_load(void);

/* Returns the credentials, which are all NULL before kw_cli_credentials_load. */
const struct kw_cli_credentials *kw_cli_credentials(void);

/* Prints the section of the top-level help that describes the file. */
void kw_cli_credentials_help(void);

#endif
