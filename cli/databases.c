/*
 * `keyway-cli databases`: where the databases of a proxy are, and how large. Warns of one that has outgrown its shard:
 * all keys of a numbered database are on one.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/base.h"
#include "base/str.h"
#include "cli/args.h"
#include "cli/command.h"
#include "cli/grid.h"
#include "cli/link.h"
#include "cli/reply.h"
#include "cli/report.h"

enum { TIMEOUT_MS = 5000, DEFAULT_PORT = 7379, LARGE_KEYS = 100000, LARGE_SHARE = 50 };
enum { OPT_PORT = KW_CLI_ARGS_LAST + 1, OPT_HOST, OPT_PASSWORD };

static const struct kw_cli_option options[] = {
    {"host", "HOST", "of the proxy (default: 127.0.0.1)", OPT_HOST, 0},
    {"port", "PORT", "of the proxy (default: 7379)", OPT_PORT, 0},
    {"password", "PASSWORD", "requirepass of the proxy (default: KEYWAY_REQUIREPASS)", OPT_PASSWORD, 0},
};

struct proxy {
    const char *host, *password; /* borrowed */
    uint64_t port;
};

static int help(void) {
    (void)fputs("usage: keyway-cli databases [OPTION ...]\n"
                "\n"
                "Shows the keys of each database that has some, its shard, its share of that shard's keys,\n"
                "and how many commands this proxy has served there.\n"
                "\n",
                stdout);
    kw_cli_args_options_print(options, KW_ARRAY_LEN(options));
    return KW_EXIT_OK;
}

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
        kw_cli_grid_format(&grid, "%lld %%", share);
        kw_cli_grid_number(&grid, kw_cli_map_int(row, "commands", 0));
        bool spread = strcmp(kw_cli_map_text(row, "shard"), "all") == 0;
        if (!spread && keys >= LARGE_KEYS && share >= LARGE_SHARE) {
            kw_str_printf(&out,
                          "Database %zu has most of the keys of its shard. A cache belongs in database 0, or in one of "
                          "databases-spread.\n",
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

static int ask(const struct proxy *proxy) {
    char error[256];
    redisContext *link = kw_cli_link_open_at(proxy->host, (unsigned)proxy->port, NULL, proxy->password, TIMEOUT_MS,
                                             error, sizeof(error));
    if (!link) {
        kw_report_error("no proxy answers at %s:%u: %s", proxy->host, (unsigned)proxy->port, error);
        return KW_EXIT_FAILED;
    }
    redisReply *reply = kw_cli_link_command(link, "KEYWAY DATABASES");
    bool ok = reply && reply->type == REDIS_REPLY_ARRAY;
    if (ok) {
        print(reply);
    } else {
        kw_report_error("%s:%u does not tell its databases: %s", proxy->host, (unsigned)proxy->port,
                        reply && reply->type == REDIS_REPLY_ERROR ? reply->str : "no answer");
    }
    if (reply) freeReplyObject(reply);
    redisFree(link);
    return ok ? KW_EXIT_OK : KW_EXIT_FAILED;
}

int kw_cli_command_databases(int argc, char **argv) {
    struct kw_cli_args args = {
        .argc = argc, .argv = argv, .command = "databases", .options = options, .option_count = KW_ARRAY_LEN(options)};
    struct proxy proxy = {.host = "127.0.0.1", .password = getenv("KEYWAY_REQUIREPASS"), .port = DEFAULT_PORT};
    int id;
    while ((id = kw_cli_args_next(&args)) != KW_CLI_ARGS_END) {
        switch (id) {
        case KW_CLI_ARGS_HELP: return help();
        case OPT_HOST: proxy.host = args.value; break;
        case OPT_PASSWORD: proxy.password = args.value; break;
        case OPT_PORT:
            if (!kw_cli_args_number("--port", args.value, 1, 65535, &proxy.port)) return KW_EXIT_USAGE;
            break;
        case KW_CLI_ARGS_WORD:
            kw_report_error("'%s' is one word too many; see `keyway-cli databases --help`", args.value);
            return KW_EXIT_USAGE;
        default: return KW_EXIT_USAGE;
        }
    }
    return ask(&proxy);
}
