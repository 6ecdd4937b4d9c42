/* The logins of keyway-cli, from the environment, at most one credentials file (options.h) and URLs. Main thread. */
#pragma once

#include "base/tls/tls.h"

/* NULL means not set. The strings are valid until the process exits. */
struct kw_cli_login {
    const char *user; /* NULL for the default user */
    const char *password;
    enum kw_tls_peer peer; /* selects the TLS settings */
    const char *role;      /* "source" or "target" for a server outside the cluster */
};

struct kw_cli_credentials {
    const char *meta_secret;
    struct kw_cli_login cluster; /* the Redis nodes */
    struct kw_cli_login proxy;
    struct kw_cli_login source; /* the server that `import` reads from */
    struct kw_cli_login target; /* the server that `export` writes to */
};

/* Reads the environment and the file, if one is named. Call it once. Returns false after reporting an error. */
bool kw_cli_credentials_load(void);

/* Reads the first default file that exists, unless a file was named. Returns false after reporting an error. */
bool kw_cli_credentials_load_default(void);

/* Replaces the loaded logins with those from URLs (url.h), and then with `proxy_password` (borrowed, or NULL). */
void kw_cli_credentials_override(const char *proxy_password);

/* Returns the credentials, which are all NULL before kw_cli_credentials_load. */
const struct kw_cli_credentials *kw_cli_credentials(void);
