/* What the proxies have sampled of the use of keys and slots (KEYWAY HOTKEYS, HOTSLOTS), added up. Main thread. */
#ifndef KW_CLI_INSPECT_HOT_H
#define KW_CLI_INSPECT_HOT_H

#include "cli/lib/node_pool.h"

struct kw_cli_hot_row {
    char *name; /* own; as the nodes have it; "" for a slot */
    size_t len;
    unsigned slot;
    long long per_second;
};

struct kw_cli_hot {
    struct kw_cli_hot_row *rows; /* own; the hottest first */
    size_t count;
    unsigned proxies; /* that have answered */
};

/*
 * Asks `proxy`, or for NULL all that the fleet's metadata service knows, for their `most` hottest. Reports those that
 * do not answer. `subcommand` is "HOTKEYS" or "HOTSLOTS".
 */
void kw_cli_hot_ask(struct kw_cli_hot *hot, struct kw_cli_fleet *fleet, const char *proxy, const char *subcommand,
                    unsigned most);
void kw_cli_hot_deinit(struct kw_cli_hot *hot);

#endif
