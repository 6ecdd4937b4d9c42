/* Translates the stored names in a backup to the application's names, and those to the cluster's. Main thread. */
#pragma once

#include "cli/backup/archive.h"
#include "cli/command/command.h"
#include "cli/connect/naming.h"

/* Start with zeros. */
struct kw_key_names {
    struct kw_cli_naming cluster;
    struct kw_families *saved_families; /* owned; those of the backup, or NULL if it has none */
    struct kw_str buffer;
};

void kw_key_names_deinit(struct kw_key_names *names);

/* Reads the cluster's current databases and key families. Returns false after reporting an error. */
bool kw_key_names_read_cluster(struct kw_key_names *names, struct kw_cli_context *cli,
                               const struct kw_archive *archive);

/* Call it for each function library, which an RDB file has before its keys. Returns false after reporting an error. */
bool kw_key_names_read_library(struct kw_key_names *names, const struct kw_str *code);

/*
 * Returns the application's name for a key of the backup, and sets its database. The name is valid until the next call.
 * Its data is NULL if no client could reach the key.
 */
struct kw_arg kw_key_names_from_backup(struct kw_key_names *names, struct kw_arg stored, unsigned *database);

/* Sets `stored` to the name under which the cluster stores a key. Returns false if a proxy would reject the name. */
bool kw_key_names_to_cluster(const struct kw_key_names *names, unsigned database, struct kw_arg name,
                             struct kw_str *stored);
