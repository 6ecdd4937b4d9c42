/*
 * Accepts redis://[USER][:PASSWORD]@HOST[:PORT][/DB] and rediss:// wherever an address is expected. A URL is replaced
 * by HOST:PORT as soon as it is parsed, so no later message or file can reveal its password. Main thread.
 */
#pragma once

#include "base/base.h"

/* The kind of server that an address refers to. All servers of a kind share one login. */
enum kw_cli_server {
    KW_CLI_SERVER_NONE, /* the text is not an address */
    KW_CLI_SERVER_NODE,
    KW_CLI_SERVER_PROXY,
    KW_CLI_SERVER_META,
    KW_CLI_SERVER_SOURCE,
    KW_CLI_SERVER_TARGET,
    KW_CLI_SERVERS
};

/* What the URLs of one kind of server have specified. The strings are valid until exit, and NULL if not given. */
struct kw_cli_url {
    char *user, *password;
    char *database; /* digits; only for the source */
    bool tls;
};

/*
 * Returns the list of addresses in `text` with HOST:PORT instead of each URL, and stores their other parts. The result
 * is valid until exit, and is `text` itself if that has no URL. Returns NULL after reporting an error.
 */
const char *kw_cli_url_resolve(const char *text, enum kw_cli_server server);

const struct kw_cli_url *kw_cli_url(enum kw_cli_server server);
