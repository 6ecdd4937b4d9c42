/* Sums the proxies' samples of hot keys and slots (KEYWAY HOTKEYS and HOTSLOTS). Main thread. */
#ifndef KW_CLI_INSPECT_HOT_H
#define KW_CLI_INSPECT_HOT_H

#include "cli/lib/node_pool.h"

struct kw_cli_hot_row {
    char *name; /* owned; the stored key name, or "" for a slot */
    size_t len;
    unsigned slot;
    long long per_second;
};

struct kw_cli_hot {
    struct kw_cli_hot_row *rows; /* owned; hottest first */
    size_t count;
    unsigned proxies; /* number that responded */
};

/*
 * Fetches the `limit` hottest entries from `proxy`, or from all registered proxies if it is NULL. Reports proxies that
 * do not respond. `subcommand` is "HOTKEYS" or "HOTSLOTS".
 */
void kw_cli_hot_fetch(struct kw_cli_hot *hot, struct kw_cli_node_pool *pool, const char *proxy, const char *subcommand,
                      unsigned limit);
void kw_cli_hot_deinit(struct kw_cli_hot *hot);

#endif
