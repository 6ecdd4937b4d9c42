/*
 * Provides the user names, passwords and other connection settings of keyway-cli. A credentials file that is named by
 * --credentials or KEYWAY_CREDENTIALS overrides the environment, which overrides a file in a default location. At most
 * one file is read. Main thread.
 */
#ifndef KW_CLI_CONNECT_CREDENTIALS_H
#define KW_CLI_CONNECT_CREDENTIALS_H

#include <stdbool.h>

#include "base/tls/tls.h"

/* NULL means not set. The strings are valid until the process exits. */
struct kw_cli_login {
    const char *user; /* NULL for the default user */
    const char *password;
    enum kw_tls_peer peer; /* for a Redis server: selects the TLS settings */
    const char *role;      /* "source" or "target" for a server outside the cluster */
};

struct kw_cli_credentials {
    const char *meta_secret;
    struct kw_cli_login cluster; /* the Redis nodes */
    struct kw_cli_login proxy;
    struct kw_cli_login source; /* the server that `import` reads from */
    struct kw_cli_login target; /* the server that `export` writes to */
    char *tls_key_passphrase;
};

/* Removes --credentials from main's arguments. Returns the new argument count, or -1 after reporting an error. */
int kw_cli_credentials_take_option(int argc, char **argv);

/* Reads the environment and the file, if one is named. Call it once. Returns false after reporting an error. */
bool kw_cli_credentials_load(void);

/* Reads the first default file that exists, unless a file was named. Returns false after reporting an error. */
bool kw_cli_credentials_load_default(void);

/* Returns the value of `directive` or of the environment `variable` (may be NULL), or NULL. Valid until exit. */
char *kw_cli_credentials_setting(const char *directive, const char *variable);

/* Replaces the logins with those from URLs (url.h). Call it after the credentials have been loaded. */
void kw_cli_credentials_use_urls(void);

/* Replaces the password for the proxies. `password` is borrowed. */
void kw_cli_credentials_set_proxy_password(const char *password);

/* Returns the credentials, which are all NULL before kw_cli_credentials_load. */
const struct kw_cli_credentials *kw_cli_credentials(void);

/* Prints the section of the top-level help that describes the file. */
void kw_cli_credentials_help(void);

#endif
