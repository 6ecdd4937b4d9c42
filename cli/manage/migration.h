/* Slots that move to other shards: beginning it, and looking on. Main thread. */
#ifndef KW_CLI_MANAGE_MIGRATION_H
#define KW_CLI_MANAGE_MIGRATION_H

#include <stdbool.h>
#include <stddef.h>

#include "base/str.h"
#include "cli/lib/meta_link.h"

enum { KW_CLI_MOVES_WORDS_MAX = 2048 };

/* What is to be moved: the words behind KEYWAY, borrowed. */
struct kw_cli_moves_order {
    const struct kw_cli_meta_target *target;
    const char *words[KW_CLI_MOVES_WORDS_MAX];
    size_t count;
    bool large;    /* also keys that block a node for long */
    bool dry_run;  /* only show which */
    bool no_watch; /* do not wait for the end */
    bool yes;      /* do not ask, even on a terminal */
    bool json;
};

/* Ids of the options below; those of a command begin above. */
enum {
    KW_CLI_MOVES_OPT_DRY_RUN = KW_CLI_META_OPT_LAST + 1,
    KW_CLI_MOVES_OPT_LARGE,
    KW_CLI_MOVES_OPT_NO_WATCH,
    KW_CLI_MOVES_OPT_YES,
    KW_CLI_MOVES_OPT_JSON,
    KW_CLI_MOVES_OPT_LAST
};

/* The help text of --large. */
#define KW_CLI_MOVES_LARGE_HELP                                                                                        \
    "Also migrate slots that may delay clients: those with a large numbered database, or with a key that would block " \
    "a node for longer than 'move-max-block-ms'"

/* Rows for the table of options of such a command. */
#define KW_CLI_MOVES_OPTIONS                                                                                           \
    {"dry-run", NULL, "Print the plan without migrating any slots", KW_CLI_MOVES_OPT_DRY_RUN, 0},                      \
        {"large", NULL, KW_CLI_MOVES_LARGE_HELP, KW_CLI_MOVES_OPT_LARGE, 0},                                           \
        {"yes", NULL, "Skip the confirmation prompt", KW_CLI_MOVES_OPT_YES, 0},                                        \
        {"no-watch", NULL, "Exit as soon as the migration has started", KW_CLI_MOVES_OPT_NO_WATCH, 0}, {               \
        "json", NULL, "Print output as JSON, and skip the confirmation prompt", KW_CLI_MOVES_OPT_JSON, 0               \
    }

/* Takes one of these options. False when `id` is none of them. */
bool kw_cli_moves_option(struct kw_cli_moves_order *order, int id);

/* Appends a word, borrowed. */
void kw_cli_moves_word(struct kw_cli_moves_order *order, const char *word);

/* Shows the plan, begins, and looks on until all is done. Returns an enum kw_exit; reports what goes wrong. */
int kw_cli_moves_run(struct kw_cli_meta_link *link, const struct kw_cli_moves_order *order);

/* Looks on while slots move already, if they do. For commands that go on where they were interrupted. */
int kw_cli_moves_settle(struct kw_cli_meta_link *link, const struct kw_cli_meta_target *target, bool json);

/* Says that there is nothing to be moved. */
int kw_cli_moves_none(const struct kw_cli_moves_order *order);

/* Looks on until nothing moves any more, and tells what came of it. Returns an enum kw_exit. */
int kw_cli_moves_watch(struct kw_cli_meta_link *link, const struct kw_cli_meta_target *target, bool json);

/* How far a move is, for people, from that text. */
void kw_cli_moves_describe(struct kw_str *out, const char *text);

/* The number behind " name=" in the text of an operation (cluster/migration/operation.c); 0: there is none. */
unsigned long long kw_cli_moves_number(const char *text, const char *name);

#endif
