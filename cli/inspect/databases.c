/*
 * `keyway-cli databases`: where the databases of a proxy are, and how large. Warns of one that has outgrown its shard:
 * all keys of a numbered database are on one.
 */
#include <stdio.h>
#include <string.h>

#include "base/base.h"
#include "base/str.h"
#include "cli/lib/command.h"
#include "cli/lib/proxy_list.h"
#include "cli/lib/reply.h"
#include "cli/lib/table.h"

enum { LARGE_KEYS = 100000, LARGE_SHARE = 50 };

static void print(const redisReply *databases) {
    static const char *const titles[] = {"database", ">keys", "shard", ">share", ">commands"};
    struct kw_cli_grid grid;
    struct kw_str out = {0};
    kw_cli_grid_init(&grid, titles, KW_ARRAY_LEN(titles));
    for (size_t i = 0; i < kw_cli_list_len(databases); i++) {
        const redisReply *row = kw_cli_list_at(databases, i);
        long long keys = kw_cli_map_int(row, "keys", 0), share = kw_cli_map_int(row, "share-percent", 0);
        if (i > 0 && keys == 0) continue;
        kw_cli_grid_number(&grid, (long long)i);
        kw_cli_grid_number(&grid, keys);
        kw_cli_grid_text(&grid, kw_cli_map_text(row, "shard"));
        kw_cli_grid_format(&grid, "%lld%%", share);
        kw_cli_grid_number(&grid, kw_cli_map_int(row, "commands", 0));
        bool spread = strcmp(kw_cli_map_text(row, "shard"), "all") == 0;
        if (!spread && keys >= LARGE_KEYS && share >= LARGE_SHARE) {
            kw_str_printf(&out,
                          "Database %zu holds most of the keys on its shard. If it is a cache, use database 0 or list "
                          "it in 'databases-spread' to distribute it across all shards.\n",
                          i);
        }
    }
    struct kw_str table = {0};
    kw_cli_grid_print(&grid, 0, &table);
    (void)fputs(table.data, stdout);
    if (out.len) (void)fputs(out.data, stdout);
    kw_cli_grid_deinit(&grid);
    kw_str_deinit(&table);
    kw_str_deinit(&out);
}

int kw_cli_command_databases(int argc, char **argv) {
    static const struct kw_cli_proxy_list command = {"databases", print};
    return kw_cli_proxy_list(&command, argc, argv);
}
