/*
 * Selects the cluster that a command connects to, from the options, the environment, the credentials file or a local
 * cluster. Main thread.
 */
#pragma once

#include <limits.h>

#include "cluster/topology/seeds.h"

enum { KW_CLI_SECRET_MAX = 4096 };

/* The values of --meta, --proxy, --dir and --secret-file, or NULL. The strings are borrowed. */
struct kw_cli_target_options {
    const char *meta, *proxies, *dir, *secret_file;
    const char *origin; /* set by kw_cli_target_select: where the addresses come from, for messages */
};

/* The addresses of a cluster. It has at least one metadata node or proxy once it is resolved. */
struct kw_cli_target {
    struct kw_seed *nodes, *proxies; /* owned */
    unsigned node_count, proxy_count;
    bool is_default;                /* nothing named a cluster, so either default address may be unused */
    char secret[KW_CLI_SECRET_MAX]; /* "" if there is none */
    char origin[PATH_MAX + 64];     /* where the addresses come from, for messages */
};

/*
 * Loads the credentials, and fills in the addresses if the command line has none. Call it once. Returns false after
 * reporting a usage error.
 */
bool kw_cli_target_select(struct kw_cli_target_options *options);

/* Fills in a zeroed `target`. Returns 0 or an error that was reported. Call kw_cli_target_deinit in either case. */
int kw_cli_target_resolve(struct kw_cli_target *target, const struct kw_cli_target_options *options);
void kw_cli_target_deinit(struct kw_cli_target *target);

enum { KW_CLI_ADDRESS_SIZE = KW_SEED_HOST_MAX + 16 };

/* Formats "host:port", with brackets around an IPv6 address. Returns `out`. */
const char *kw_cli_target_format_address(char out[KW_CLI_ADDRESS_SIZE], const char *host, unsigned port);

/* Reads the first line of a file into `secret`. Returns 0 or an error that was reported. */
int kw_cli_target_read_secret(const char *path, char secret[KW_CLI_SECRET_MAX]);
