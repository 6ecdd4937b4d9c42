/*
 * `keyway-cli lock list|info|release|watch`: the locks of the metadata service, for the people who run it.
 *
 * All of them read what the leader knows. `release` gives each owner's lock back that `info` would have shown, one by
 * one: an owner who came meanwhile keeps it, and a repeated command does no harm.
 */
#include <stdio.h>
#include <string.h>
#include <time.h>

#include "base/base.h"
#include "cli/lib/command.h"
#include "cli/lib/help.h"
#include "cli/lib/json.h"
#include "cli/lib/process.h"
#include "cli/lib/reply.h"
#include "cli/lib/report.h"
#include "cli/lib/table.h"
#include "cli/manage/meta.h"

enum { WATCH_MS = 200 };
enum { OPT_JSON = KW_CLI_META_OPT_LAST + 1, OPT_OWNER };
enum { ON_LIST = 1, ON_INFO = 2, ON_RELEASE = 4, ON_WATCH = 8 };

static const struct kw_cli_option options_table[] = {
    {"json", NULL, "Print output as JSON", OPT_JSON, ON_LIST | ON_INFO},
    {"owner", "OWNER", "Release only this owner's hold on the lock, or remove it from the queue", OPT_OWNER,
     ON_RELEASE},
    KW_CLI_META_OPTIONS,
};

struct options {
    struct kw_cli_meta_target target;
    const char *name, *owner; /* borrowed from argv; NULL: not given */
    bool json;
};

/* ---- asking ---- */

static redisReply *ask(struct kw_cli_meta_link *link, const char **words, const size_t *lens, size_t count) {
    return kw_cli_meta_ask_words(link, KW_CLI_META_PLAIN, words, lens, count);
}

static redisReply *ask_info(struct kw_cli_meta_link *link, const char *name) {
    const char *words[] = {"LOCK", "INFO", name};
    const size_t lens[] = {4, 4, strlen(name)};
    return ask(link, words, lens, KW_ARRAY_LEN(words));
}

/* ---- list ---- */

static const char *const list_titles[] = {"LOCK", "KIND", "HELD BY", ">HOLDERS", ">WAITING"};
static const char *const list_fields[] = {"name", "kind", "holders", "waiters", "owner"}; /* as LOCK LIST has them */

static void list_row(struct kw_cli_grid *grid, const redisReply *row) {
    kw_cli_grid_text(grid, kw_cli_reply_text(kw_cli_list_at(row, 0)));
    kw_cli_grid_text(grid, kw_cli_reply_text(kw_cli_list_at(row, 1)));
    kw_cli_grid_text(grid, kw_cli_reply_text(kw_cli_list_at(row, 4)));
    kw_cli_grid_number(grid, kw_cli_reply_int(kw_cli_list_at(row, 2), 0));
    kw_cli_grid_number(grid, kw_cli_reply_int(kw_cli_list_at(row, 3), 0));
}

static void list_row_json(struct kw_str *out, const redisReply *row) {
    kw_str_append_text(out, out->len > 0 ? ",\n {" : "[{");
    for (size_t i = 0; i < KW_ARRAY_LEN(list_fields) && i < kw_cli_list_len(row); i++) {
        kw_str_printf(out, "%s\"%s\": ", i > 0 ? ", " : "", list_fields[i]);
        kw_cli_json_value(out, row->element[i]);
    }
    kw_str_append_text(out, "}");
}

/* Every page of LOCK LIST goes into the grid, or as JSON into `out`. False after an error was reported. */
static bool list_read(struct kw_cli_meta_link *link, const struct options *options, struct kw_cli_grid *grid,
                      struct kw_str *out) {
    char cursor[24] = "0";
    do {
        const char *words[] = {"LOCK", "LIST", cursor, "COUNT", "1000"};
        const size_t lens[] = {4, 4, strlen(cursor), 5, 4};
        redisReply *reply = ask(link, words, lens, KW_ARRAY_LEN(words));
        const redisReply *rows = kw_cli_list_at(reply, 1);
        if (reply == NULL) {
            (void)kw_cli_meta_failed(link, &options->target, "lock list");
            return false;
        }
        for (size_t i = 0; i < kw_cli_list_len(rows); i++) {
            if (options->json)
                list_row_json(out, rows->element[i]);
            else
                list_row(grid, rows->element[i]);
        }
        (void)snprintf(cursor, sizeof(cursor), "%s", kw_cli_reply_text(kw_cli_list_at(reply, 0)));
        freeReplyObject(reply);
    } while (cursor[0] != '\0' && strcmp(cursor, "0") != 0);
    return true;
}

static int list(struct kw_cli_meta_link *link, const struct options *options) {
    struct kw_cli_grid grid;
    struct kw_str out = {0};
    unsigned columns;
    unsigned rows;
    kw_cli_grid_init(&grid, list_titles, KW_ARRAY_LEN(list_titles));
    kw_cli_grid_terminal(&columns, &rows);
    bool ok = list_read(link, options, &grid, &out);
    if (ok && options->json)
        kw_str_append_text(&out, out.len > 0 ? "]\n" : "[]\n");
    else if (ok && grid.cells == 0)
        kw_str_append_text(&out, "There are no locks.\n");
    else if (ok)
        kw_cli_grid_print(&grid, columns, &out);
    if (ok) (void)fputs(out.data, stdout);
    kw_cli_grid_deinit(&grid);
    kw_str_deinit(&out);
    return ok ? KW_EXIT_OK : KW_EXIT_FAILED;
}

/* ---- info ---- */

static const char *const info_titles[] = {"OWNER", ">TOKEN", ">LEASE", ">COUNT", ">SESSION"};

/* Milliseconds as people read them; "-" for none. */
static void cell_ms(struct kw_cli_grid *grid, long long ms) {
    if (ms <= 0)
        kw_cli_grid_text(grid, "");
    else if (ms < 10000)
        kw_cli_grid_format(grid, "%lldms", ms);
    else
        kw_cli_grid_format(grid, "%llds", ms / 1000);
}

static void info_rows(struct kw_cli_grid *grid, const redisReply *claims) {
    for (size_t i = 0; i < kw_cli_list_len(claims); i++) {
        const redisReply *claim = claims->element[i];
        long long token = kw_cli_map_int(claim, "token", 0), session = kw_cli_map_int(claim, "session", 0);
        kw_cli_grid_text(grid, kw_cli_map_text(claim, "owner"));
        if (token > 0)
            kw_cli_grid_number(grid, token);
        else
            kw_cli_grid_text(grid, "waits");
        cell_ms(grid, kw_cli_map_int(claim, "ttl_ms", 0));
        kw_cli_grid_number(grid, kw_cli_map_int(claim, "times", 0));
        if (session > 0)
            kw_cli_grid_number(grid, session);
        else
            kw_cli_grid_text(grid, "");
    }
}

static void info_print(const redisReply *lock, struct kw_str *out) {
    struct kw_cli_grid grid;
    unsigned columns;
    unsigned rows;
    kw_cli_grid_terminal(&columns, &rows);
    kw_cli_grid_init(&grid, info_titles, KW_ARRAY_LEN(info_titles));
    info_rows(&grid, kw_cli_map_get(lock, "held_by"));
    info_rows(&grid, kw_cli_map_get(lock, "queue"));
    long long holders = kw_cli_map_int(lock, "holders", 0);
    kw_str_printf(out, "%s: %lld holder%s, %lld waiting\n\n", kw_cli_map_text(lock, "kind"), holders,
                  KW_CLI_PLURAL(holders), kw_cli_map_int(lock, "waiters", 0));
    kw_cli_grid_print(&grid, columns, out);
    kw_cli_grid_deinit(&grid);
}

/* An object with the lists of owners inside. */
static void info_json(const redisReply *lock, struct kw_str *out) {
    kw_str_printf(
        out, "{\"kind\": \"%s\", \"holders\": %lld, \"waiters\": %lld, \"held_by\": ", kw_cli_map_text(lock, "kind"),
        kw_cli_map_int(lock, "holders", 0), kw_cli_map_int(lock, "waiters", 0));
    kw_cli_json_maps(out, kw_cli_map_get(lock, "held_by"));
    kw_str_append_text(out, ", \"queue\": ");
    kw_cli_json_maps(out, kw_cli_map_get(lock, "queue"));
    kw_str_append_text(out, "}\n");
}

static int info(struct kw_cli_meta_link *link, const struct options *options) {
    struct kw_str out = {0};
    redisReply *lock = ask_info(link, options->name);
    if (lock == NULL) return kw_cli_meta_failed(link, &options->target, "lock info");
    if (options->json && lock->type == REDIS_REPLY_NIL)
        kw_str_append_text(&out, "null\n");
    else if (options->json)
        info_json(lock, &out);
    else if (lock->type == REDIS_REPLY_NIL)
        kw_str_append_text(&out, "The lock is free and has no waiters.\n");
    else
        info_print(lock, &out);
    (void)fputs(out.data, stdout);
    kw_str_deinit(&out);
    freeReplyObject(lock);
    return KW_EXIT_OK;
}

/* ---- release ---- */

/* Whatever that owner has at the lock ends. False: no answer. */
static bool take_from(struct kw_cli_meta_link *link, const char *name, const char *owner, size_t owner_len) {
    const char *words[] = {"LOCK", "RELEASE", name, "OWNER", owner, "ALL"};
    const size_t lens[] = {4, 7, strlen(name), 5, owner_len, 3};
    redisReply *reply = ask(link, words, lens, KW_ARRAY_LEN(words));
    if (reply == NULL) return false;
    (void)printf("Released lock '%s' for owner '", name);
    (void)fwrite(owner, 1, owner_len, stdout);
    (void)fputs("'.\n", stdout);
    freeReplyObject(reply);
    return true;
}

static bool is_owner(const redisReply *claim, const char *owner) {
    return owner == NULL || strcmp(kw_cli_map_text(claim, "owner"), owner) == 0;
}

/* Returns how many have lost it, or -1 when the service does not answer. */
static int release_listed(struct kw_cli_meta_link *link, const struct options *options, const redisReply *claims) {
    int count = 0;
    for (size_t i = 0; i < kw_cli_list_len(claims); i++) {
        const redisReply *owner = kw_cli_map_get(claims->element[i], "owner");
        if (owner == NULL || !is_owner(claims->element[i], options->owner)) continue;
        if (!take_from(link, options->name, owner->str, owner->len)) return -1;
        count++;
    }
    return count;
}

static int release(struct kw_cli_meta_link *link, const struct options *options) {
    redisReply *lock = ask_info(link, options->name);
    if (lock == NULL) return kw_cli_meta_failed(link, &options->target, "lock release");
    int count = release_listed(link, options, kw_cli_map_get(lock, "held_by"));
    /* Who waits is left alone unless named: the next one is to get the lock. */
    if (count == 0 && options->owner != NULL) {
        count = release_listed(link, options, kw_cli_map_get(lock, "queue"));
    }
    freeReplyObject(lock);
    if (count < 0) return kw_cli_meta_failed(link, &options->target, "lock release");
    if (count > 0) return KW_EXIT_OK;
    kw_report_error(options->owner != NULL ? "Lock '%s' has no holder or waiter with owner '%s'."
                                           : "Lock '%s' is not held.",
                    options->name, options->owner);
    return KW_EXIT_FAILED;
}

/* ---- watch ---- */

static void state_line(const redisReply *lock, struct kw_str *out) {
    const redisReply *held = kw_cli_map_get(lock, "held_by"), *first = kw_cli_list_at(held, 0);
    long long holders = kw_cli_map_int(lock, "holders", 0), waiters = kw_cli_map_int(lock, "waiters", 0);
    if (first == NULL)
        kw_str_append_text(out, "free");
    else
        kw_str_printf(out, "held by %s, token %lld", kw_cli_map_text(first, "owner"),
                      kw_cli_map_int(first, "token", 0));
    if (holders > 1) kw_str_printf(out, ", and %lld more", holders - 1);
    if (waiters > 0) kw_str_printf(out, "; %lld waiting", waiters);
}

static void stamp(void) {
    char text[16];
    time_t now = time(NULL);
    struct tm parts;
    if (localtime_r(&now, &parts) != NULL && strftime(text, sizeof(text), "%H:%M:%S", &parts) > 0) {
        (void)printf("%s ", text);
    }
}

/* One line for each state that it sees, until it is interrupted. A service without a leader is a state, too. */
static int watch(struct kw_cli_meta_link *link, const struct options *options) {
    struct kw_str last = {0};
    struct kw_str line = {0};
    while (ferror(stdout) == 0) {
        redisReply *lock = ask_info(link, options->name);
        line.len = 0;
        if (lock == NULL)
            kw_str_printf(&line, "unknown: %s", kw_cli_meta_link_error(link));
        else
            state_line(lock, &line);
        if (lock != NULL) freeReplyObject(lock);
        if (last.data == NULL || strcmp(last.data, line.data) != 0) {
            stamp();
            (void)printf("%s\n", line.data);
            (void)fflush(stdout);
            last.len = 0;
            kw_str_append(&last, line.data, line.len);
        }
        kw_process_pause_ms(WATCH_MS);
    }
    kw_str_deinit(&last);
    kw_str_deinit(&line);
    return KW_EXIT_OK;
}

/* ---- the command line ---- */

static const struct action {
    const char *name; /* first: kw_cli_args_nearest */
    const char *words;
    unsigned mask;
    bool named; /* takes the name of a lock */
    int (*run)(struct kw_cli_meta_link *link, const struct options *options);
} actions[] = {
    {"list", "", ON_LIST, false, list},
    {"info", "NAME", ON_INFO, true, info},
    {"release", "NAME", ON_RELEASE, true, release},
    {"watch", "NAME", ON_WATCH, true, watch},
};

static void usage_print(FILE *out) {
    struct kw_cli_args args = {
        .command = "lock", .options = options_table, .option_count = KW_ARRAY_LEN(options_table)};
    kw_cli_help_print(out, &args);
}

static int help(void) {
    usage_print(stdout);
    return KW_EXIT_OK;
}

/* Returns an exit code; *leave: the command ends with it. */
static int parse(struct options *options, const struct action *action, int argc, char **argv, bool *leave) {
    char command[32];
    (void)snprintf(command, sizeof(command), "lock %s", action->name);
    struct kw_cli_args args = {.argc = argc,
                               .argv = argv,
                               .command = command,
                               .options = options_table,
                               .option_count = KW_ARRAY_LEN(options_table),
                               .mask = action->mask};
    int id;
    unsigned words = 0;
    *leave = true;
    while ((id = kw_cli_args_next(&args)) != KW_CLI_ARGS_END) {
        if (kw_cli_meta_target_option(&options->target, id, args.value)) continue;
        switch (id) {
        case KW_CLI_ARGS_HELP: return kw_cli_help(&args);
        case KW_CLI_ARGS_WORD:
            options->name = args.value;
            words++;
            break;
        case OPT_JSON: options->json = true; break;
        case OPT_OWNER: options->owner = args.value; break;
        default: return KW_EXIT_USAGE;
        }
    }
    *leave = words != (action->named ? 1 : 0);
    if (*leave)
        kw_report_error("Wrong number of arguments. Usage: `keyway-cli lock %s%s%s`.", action->name,
                        action->named ? " " : "", action->words);
    return *leave ? KW_EXIT_USAGE : KW_EXIT_OK;
}

static int run(const struct action *action, int argc, char **argv) {
    struct options options = {0};
    bool leave;
    int code = parse(&options, action, argc, argv, &leave);
    if (leave) return code;
    struct kw_cli_meta_link *link = kw_cli_meta_open(&options.target, 0);
    code = link != NULL ? action->run(link, &options) : KW_EXIT_FAILED;
    kw_cli_meta_close(link, &options.target);
    return code;
}

int kw_cli_command_lock(int argc, char **argv) {
    if (argc < 2) {
        usage_print(stderr);
        return KW_EXIT_USAGE;
    }
    if (strcmp(argv[1], "--help") == 0 || strcmp(argv[1], "-h") == 0 || strcmp(argv[1], "help") == 0) return help();
    size_t nth = kw_cli_args_action("lock", argv[1], actions, KW_ARRAY_LEN(actions), sizeof(actions[0]));
    return nth < KW_ARRAY_LEN(actions) ? run(&actions[nth], argc - 1, argv + 1) : KW_EXIT_USAGE;
}
