/* Finds the metadata nodes' addresses and secret in options, the environment or a local cluster. Main thread. */
#ifndef KW_CLI_LIB_META_TARGET_H
#define KW_CLI_LIB_META_TARGET_H

#include <limits.h>
#include <stdbool.h>

#include "cluster/topology/seeds.h"

enum { KW_CLI_SECRET_MAX = 4096 };

/* The values of --meta, --secret-file and --dir, or NULL. */
struct kw_cli_meta_options {
    const char *addresses, *secret_file, *dir;
};

struct kw_cli_meta_target {
    struct kw_seed *nodes;          /* owned */
    unsigned node_count;            /* at least 1 once it is resolved */
    char secret[KW_CLI_SECRET_MAX]; /* "" if there is none */
    char origin[PATH_MAX + 64];     /* where the addresses come from, for messages */
};

/* Fills in a zeroed `target`. Returns 0 or an error that was reported. The caller frees `nodes` in either case. */
int kw_cli_meta_target_resolve(struct kw_cli_meta_target *target, const struct kw_cli_meta_options *options);

/* Reads the first line of a file into `secret`. Returns 0 or an error that was reported. */
int kw_cli_secret_read(const char *path, char secret[KW_CLI_SECRET_MAX]);

#endif
