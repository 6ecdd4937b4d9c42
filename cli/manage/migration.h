/* Starts slot migrations and shows their progress. Main thread. */
#pragma once

#include "base/str.h"
#include "cli/command/command.h"
#include "cli/connect/meta.h"
#include "cluster/migration/op.h"
#include "cluster/slot_set.h"

/* Enough for any plan, because a transfer takes six arguments and has at least one slot. */
enum { KW_CLI_MIGRATION_ARGS_MAX = 6 * KW_SLOT_COUNT + 5 };

/* A migration request: the borrowed arguments after KEYWAY, and its options. */
struct kw_cli_migration_request {
    const char *argv[KW_CLI_MIGRATION_ARGS_MAX];
    size_t count;
    struct kw_slot_set avoided;  /* slots whose migration clients would notice, as far as they are known */
    struct kw_slot_set reserved; /* more slots to choose last, because the caller places them itself */
    bool no_watch;               /* do not wait for the migration to finish */
};

/* The request that this process builds. The options below are bound to it. */
extern struct kw_cli_migration_request kw_cli_migration;

#define KW_CLI_MIGRATION_OPTIONS                                                                                       \
    KW_CLI_YES_OPTION(0),                                                                                              \
        KW_CLI_OPTION("no-watch", NULL, "Exit as soon as the migration has started",                                   \
                      .flag = &kw_cli_migration.no_watch),                                                             \
        KW_CLI_OPTION("json", NULL, "Print output as JSON, and skip the confirmation prompt", .flag = &kw_cli.json)

/* The state after Ctrl-C. */
#define KW_CLI_MIGRATION_CONTINUES                                                                                     \
    "A slot migration that has started keeps running. Use `keyway-cli ops` to watch, pause or cancel it."

/* Appends a borrowed argument to the request. */
void kw_cli_migration_add_arg(const char *arg);

/* Replaces the request's arguments with a RESHARD of these transfers, of which there must be at least one. */
void kw_cli_migration_set_transfers(const struct kw_migration_op *op);

/*
 * Adds the request's slots whose migration would make clients wait to `slots`, and those that cannot be measured.
 * Returns false if the leader does not accept the request. The error is then in `link`.
 */
bool kw_cli_migration_find_delays(struct kw_cli_meta_link *link, struct kw_slot_set *slots);

/* Between these calls, the JSON results of all migrations are combined. The second call prints them. */
void kw_cli_migration_begin_series(void);
void kw_cli_migration_end_series(void);

/* Measures the slots of the request. Returns true if that has added some to `avoided`. */
bool kw_cli_migration_avoids_more(struct kw_cli_meta_link *link);

/* Prints the plan, starts the migration and waits for it. Reports errors, and returns an enum kw_exit. */
int kw_cli_migration_run(struct kw_cli_meta_link *link, const struct kw_cli_context *cli);

/* Waits for any running migration, so that an interrupted command can resume. Returns an enum kw_exit. */
int kw_cli_migration_wait_idle(struct kw_cli_meta_link *link, bool json);

/* Prints that no slots need to be migrated. Returns KW_EXIT_OK. */
int kw_cli_migration_report_none(const struct kw_cli_context *cli);

/* Waits for the running migration and prints its result. Returns an enum kw_exit. */
int kw_cli_migration_watch(struct kw_cli_meta_link *link, bool json);

/* Appends a readable summary of a migration's progress. `text` is the operation's "detail" field. */
void kw_cli_migration_describe(struct kw_str *out, const char *text);
