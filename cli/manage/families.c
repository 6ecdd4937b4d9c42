/*
 * `keyway-cli families`: shows the families of a proxy, with what it has counted, and changes them. The proxy does the
 * work: see KEYWAY FAMILY.
 */
#include "cli/manage/families.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/base.h"
#include "base/str.h"
#include "cli/lib/args.h"
#include "cli/lib/command.h"
#include "cli/lib/help.h"
#include "cli/lib/link.h"
#include "cli/lib/reply.h"
#include "cli/lib/report.h"
#include "cli/lib/table.h"

enum { DEFAULT_PORT = 7379, WORDS_MAX = 24, ASK_MS = 5000, CHANGE_MS = 3600 * 1000 };
enum { LIST = 1, SET = 2, DEL = 4 };
enum { OPT_PORT = KW_CLI_ARGS_LAST + 1, OPT_HOST, OPT_PASSWORD, OPT_FORCE };

static const struct kw_cli_option options[] = {
    {"host", "HOST", "Connect to the proxy on this host (default: 127.0.0.1)", OPT_HOST, 0},
    {"port", "PORT", "Connect to the proxy on this port (default: 7379)", OPT_PORT, 0},
    {"password", "PASSWORD",
     "Log in to the proxy with this password. Other users can see it in the process list, so prefer "
     "KEYWAY_REQUIREPASS.",
     OPT_PASSWORD, 0},
    {"force", NULL, "Apply the change even if it makes existing keys inaccessible", OPT_FORCE, SET | DEL},
};

struct call {
    unsigned action;
    const char *host, *password; /* borrowed */
    uint64_t port;
    const char *words[WORDS_MAX]; /* of the command; borrowed */
    int count;
    bool force;
};

/* ---- list */

/* A sentence for each thing that was counted and should not be. */
static void complain(const redisReply *stats, struct kw_str *out) {
    static const struct {
        const char *field, *what;
    } kinds[] = {
        {"untagged", "Commands on keys without a hash tag"},
        {"long_members", "Members longer than 'member-max'"},
        {"slow_scripts", "Scripts slower than 'script-budget'"},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(kinds); i++) {
        long long count = kw_cli_map_int(stats, kinds[i].field, 0);
        char example[40];
        (void)snprintf(example, sizeof(example), "%s_example", kinds[i].field);
        if (count > 0)
            kw_str_printf(out, "%s in family '%s': %lld (most recent: %s)\n", kinds[i].what,
                          kw_cli_map_text(stats, "name"), count, kw_cli_map_text(stats, example));
    }
}

static void print(const redisReply *families, const redisReply *stats) {
    static const char *const titles[] = {"NAME", "PATTERN", ">CALLS", "RULES"};
    struct kw_cli_grid grid;
    struct kw_str out = {0};
    kw_cli_grid_init(&grid, titles, KW_ARRAY_LEN(titles));
    for (size_t i = 0; i < kw_cli_list_len(families); i++) {
        const redisReply *family = kw_cli_list_at(families, i);
        kw_cli_grid_text(&grid, kw_cli_map_text(family, "name"));
        kw_cli_grid_text(&grid, kw_cli_map_text(family, "pattern"));
        kw_cli_grid_number(&grid, kw_cli_map_int(kw_cli_list_at(stats, i), "calls", 0));
        kw_cli_grid_text(&grid, kw_cli_map_text(family, "options"));
    }
    if (grid.cells > 0)
        kw_cli_grid_print(&grid, 0, &out);
    else
        kw_str_append_text(&out, "No key families are defined.\n");
    for (size_t i = 0; i < kw_cli_list_len(stats); i++) complain(kw_cli_list_at(stats, i), &out);
    (void)fputs(out.data, stdout);
    kw_cli_grid_deinit(&grid);
    kw_str_deinit(&out);
}

/* ---- asking the proxy */

static int fail(const struct call *call, const redisReply *reply) {
    const char *why = reply && reply->type == REDIS_REPLY_ERROR ? reply->str : "no response";
    if (strncmp(why, "ERR ", 4) == 0) why += 4;
    kw_report_error("Request to proxy %s:%u failed: %s", call->host, (unsigned)call->port, why);
    return KW_EXIT_FAILED;
}

static int list(const struct call *call, redisContext *link) {
    redisReply *families = kw_cli_link_command(link, "KEYWAY FAMILY LIST");
    redisReply *stats = families ? kw_cli_link_command(link, "KEYWAY FAMILY STATS") : NULL;
    bool ok = stats && families->type == REDIS_REPLY_ARRAY && stats->type == REDIS_REPLY_ARRAY;
    if (ok) print(families, stats);
    int code = ok ? KW_EXIT_OK : fail(call, families);
    if (families) freeReplyObject(families);
    if (stats) freeReplyObject(stats);
    return code;
}

static int change(const struct call *call, redisContext *link) {
    const char *words[WORDS_MAX + 4] = {"KEYWAY", "FAMILY", call->action == SET ? "SET" : "DEL"};
    int count = 3;
    for (int i = 0; i < call->count; i++) words[count++] = call->words[i];
    if (call->force) words[count++] = "FORCE";
    redisReply *reply = redisCommandArgv(link, count, words, NULL);
    bool ok = reply && reply->type == REDIS_REPLY_STATUS;
    int code = ok ? KW_EXIT_OK : fail(call, reply);
    if (ok)
        (void)printf("Family '%s' is now %s all proxies.\n", call->words[0],
                     call->action == SET ? "active on" : "removed from");
    if (reply) freeReplyObject(reply);
    return code;
}

static int run(const struct call *call) {
    char error[256];
    redisContext *link = kw_cli_link_open_proxy_at(call->host, (unsigned)call->port, call->password,
                                                   call->action == LIST ? ASK_MS : CHANGE_MS, error, sizeof(error));
    if (!link) {
        kw_report_error("Cannot connect to the proxy at %s:%u: %s", call->host, (unsigned)call->port, error);
        return KW_EXIT_FAILED;
    }
    int code = call->action == LIST ? list(call, link) : change(call, link);
    redisFree(link);
    return code;
}

/* ---- the command line */

static const struct action {
    const char *name;
    unsigned mask; /* 0: check */
} actions[] = {{"list", LIST}, {"set", SET}, {"del", DEL}, {"check", 0}};

static bool take_word(struct call *call, const char *word) {
    if (call->action != LIST && call->count < WORDS_MAX) {
        call->words[call->count++] = word;
        return true;
    }
    kw_report_error("Unexpected argument '%s'. See `keyway-cli families --help`.", word);
    return false;
}

static int read_and_run(int argc, char **argv, unsigned action) {
    struct kw_cli_args args = {.argc = argc,
                               .argv = argv,
                               .command = "families",
                               .options = options,
                               .option_count = KW_ARRAY_LEN(options),
                               .mask = action};
    struct call call = {.action = action, .host = "127.0.0.1", .port = DEFAULT_PORT};
    int id;
    while ((id = kw_cli_args_next(&args)) != KW_CLI_ARGS_END) {
        bool good = true;
        switch (id) {
        case KW_CLI_ARGS_HELP: return kw_cli_help_action(&args, argv[0]);
        case OPT_HOST: call.host = args.value; break;
        case OPT_PASSWORD: call.password = args.value; break;
        case OPT_FORCE: call.force = true; break;
        case OPT_PORT: good = kw_cli_args_number("--port", args.value, 1, 65535, &call.port); break;
        case KW_CLI_ARGS_WORD: good = take_word(&call, args.value); break;
        default: good = false;
        }
        if (!good) return KW_EXIT_USAGE;
    }
    if (action == SET && call.count < 2) {
        kw_report_error("`families set` requires a name and a pattern. See `keyway-cli families --help`.");
        return KW_EXIT_USAGE;
    }
    if (action == DEL && call.count != 1) {
        kw_report_error("`families del` requires exactly one family name.");
        return KW_EXIT_USAGE;
    }
    return run(&call);
}

int kw_cli_command_families(int argc, char **argv) {
    if (argc < 2 || argv[1][0] == '-') return read_and_run(argc, argv, LIST);
    size_t at = kw_cli_args_action("families", argv[1], actions, KW_ARRAY_LEN(actions), sizeof(actions[0]));
    if (at == KW_ARRAY_LEN(actions)) return KW_EXIT_USAGE;
    return actions[at].mask ? read_and_run(argc - 1, argv + 1, actions[at].mask)
                            : kw_cli_families_check(argc - 1, argv + 1);
}
