/* Slots that move to other shards: beginning it, and looking on. Main thread. */
#ifndef KW_CLI_MANAGE_MIGRATION_H
#define KW_CLI_MANAGE_MIGRATION_H

#include <stdbool.h>
#include <stddef.h>

#include "base/str.h"
#include "cli/lib/command.h"
#include "cli/lib/meta_link.h"

enum { KW_CLI_MOVES_WORDS_MAX = 2048 };

/* What is to be moved: the words behind KEYWAY, borrowed. */
struct kw_cli_moves_order {
    const char *words[KW_CLI_MOVES_WORDS_MAX];
    size_t count;
    bool large;    /* also keys that block a node for long */
    bool dry_run;  /* only show which */
    bool no_watch; /* do not wait for the end */
};

/* The order of this process's command, to which the options below are bound. */
extern struct kw_cli_moves_order kw_cli_moves;

#define KW_CLI_LARGE_OPTION(mask)                                                                                      \
    KW_CLI_OPTION("large", NULL,                                                                                       \
                  "Also migrate slots that may delay clients: those with a large numbered database, or with a key "    \
                  "that would block a node for longer than 'move-max-block-ms'",                                       \
                  .flag = &kw_cli_moves.large, .actions = (mask))
#define KW_CLI_MOVES_OPTIONS                                                                                           \
    KW_CLI_OPTION("dry-run", NULL, "Print the plan without migrating any slots", .flag = &kw_cli_moves.dry_run),       \
        KW_CLI_LARGE_OPTION(0), KW_CLI_YES_OPTION(0),                                                                  \
        KW_CLI_OPTION("no-watch", NULL, "Exit as soon as the migration has started", .flag = &kw_cli_moves.no_watch),  \
        KW_CLI_OPTION("json", NULL, "Print output as JSON, and skip the confirmation prompt", .flag = &kw_cli.json)

/* Appends a word, borrowed. */
void kw_cli_moves_word(const char *word);

/* Shows the plan, begins, and looks on until all is done. Returns an enum kw_exit; reports what goes wrong. */
int kw_cli_moves_run(struct kw_cli_meta_link *link, const struct kw_cli_context *cli);

/* Looks on while slots move already, if they do. For commands that go on where they were interrupted. */
int kw_cli_moves_settle(struct kw_cli_meta_link *link, bool json);

/* Says that there is nothing to be moved. */
int kw_cli_moves_none(const struct kw_cli_context *cli);

/* Looks on until nothing moves any more, and tells what came of it. Returns an enum kw_exit. */
int kw_cli_moves_watch(struct kw_cli_meta_link *link, bool json);

/* How far a move is, for people, from that text. */
void kw_cli_moves_describe(struct kw_str *out, const char *text);

#endif
