/*
 * The state of `keyway-cli families set --migrate`, which docs/decisions/0013-families.md explains. The cluster's
 * families pass through these lists, of which the middle two end with a family that has `tag reserved`:
 *
 *   before     the old families
 *   copying    the old families; the keys' new stored names are hidden from clients
 *   cleaning   the new families; the old stored names are hidden
 *   after      the new families
 *
 * The metadata service has a record with the middle two, and with the ID of the process that owns the migration. Main
 * thread.
 */
#ifndef KW_CLI_FAMILIES_MIGRATION_H
#define KW_CLI_FAMILIES_MIGRATION_H

#include "cli/families/barrier.h"
#include "cli/families/naming.h"
#include "cli/import/import.h"
#include "cli/lib/command.h"

struct kw_family_migration {
    struct kw_cli_context *cli;    /* borrowed */
    struct kw_cli_meta_link *meta; /* borrowed */
    struct kw_cli_naming naming;
    char id[17]; /* of this process */

    /* All owned. `active` is the cluster's list when it was last read. The others are NULL if there is no migration. */
    struct kw_families *active, *before, *copying, *cleaning, *after;
    char active_version[KW_CLI_VERSION_SIZE], record_version[KW_CLI_VERSION_SIZE]; /* or "ABSENT" */
    bool owned;                                                                    /* the record has `id` */

    struct kw_import_options options;
    struct kw_import_job job; /* runs in place; its `error` is the migration's */
    bool impossible;          /* that error is about a key that has no usable new name */
    uint64_t postponed_ms;    /* when the switch to the next list first failed, or 0 */
};

/* ---- The record (migration_record.c). These return false after failing the job. */

/* Reads the active families, and the record's version and owner. With `adopt`, also its lists, if one is active. */
bool kw_family_migration_read(struct kw_family_migration *migration, bool adopt);
/* Like kw_family_migration_read without `adopt`, and fails if another process has taken over. */
bool kw_family_migration_check_owner(struct kw_family_migration *migration);
/* Writes the record with this process's ID, unless it has changed since it was read. */
bool kw_family_migration_take_over(struct kw_family_migration *migration);
/* Deletes the record of a migration that has not begun. Ignores errors. */
void kw_family_migration_forget(struct kw_family_migration *migration);
/*
 * Atomically activates `next`, and releases the barrier. The record ends with the last list. Returns false without
 * failing the job if nothing was written because a record has changed, as when the leader has ended the pause.
 */
bool kw_family_migration_commit(struct kw_family_migration *migration, struct kw_cli_barrier *barrier,
                                const struct kw_families *next);

/* ---- The keys (migration_keys.c) */

/* The job's mappings between old and new stored names. The first fails the job if a key cannot be renamed. */
kw_import_map_fn kw_family_migration_to_copy, kw_family_migration_to_original;

/* Disconnects any earlier owner from the nodes, so that it cannot write after this process has begun. */
bool kw_family_migration_fence(struct kw_family_migration *migration);

/* Fails the job if a key has one of the new stored names already. */
bool kw_family_migration_check_unused(struct kw_family_migration *migration);
/* Deletes all copies or all originals, and adds their number to `*deleted`. Returns false after failing the job. */
bool kw_family_migration_delete(struct kw_family_migration *migration, bool copies, unsigned long long *deleted);
/* Returns true once the replicas have this process's writes, or false at `deadline_ms` (kw_clock_ms). */
bool kw_family_migration_await_replicas(struct kw_family_migration *migration, uint64_t deadline_ms);

#endif
