/*
 * The one source of the Redis nodes' settings. Every deployment gets them from `keyway-cli node config`, and adds only
 * addresses, paths, sizes and secrets. Main thread.
 */
#pragma once

#include "base/str.h"
#include "cli/command/command.h"

/* What differs between nodes. Strings are borrowed. NULL or 0 leaves the server's default. */
struct kw_cli_node_config {
    const char *bind, *announce_ip;
    unsigned port;
    const char *module;    /* path of keyway.so */
    const char *maxmemory; /* such as "4gb" */
    unsigned version;      /* from kw_cli_node_config_version */
};

/* The options and the handler of `keyway-cli node config`. The handler returns an enum kw_exit. */
extern const struct kw_cli_option kw_cli_node_config_options[];
int kw_cli_node_config_print(struct kw_cli_context *cli);

/* Runs `program --version`, for up to 10 seconds. Returns 802 for version 8.2, or 0 on any failure. */
unsigned kw_cli_node_config_version(const char *program);

/* Returns false after reporting an error if `version` of `program` is too old. The caller must handle version 0. */
bool kw_cli_node_config_check_version(const char *program, unsigned version);

/* Returns the login that the settings create, from the environment. Both members are NULL if there is no password. */
struct kw_cli_login kw_cli_node_config_login(void);

/* Appends the settings in the format of redis.conf. They contain the password. */
void kw_cli_node_config_format(struct kw_str *out, const struct kw_cli_node_config *node);
