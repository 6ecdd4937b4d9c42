/*
 * `keyway-cli lock`: lists, inspects, watches and releases the locks in the metadata service. run.c has `run`.
 *
 * Every action reads from the leader. `release` first reads the current holders and then releases each by name, so an
 * owner that acquires the lock in between keeps it.
 */
#include <stdio.h>
#include <string.h>
#include <time.h>

#include "base/base.h"
#include "cli/lib/command.h"
#include "cli/lib/json.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cli/lib/table.h"
#include "cli/lock/run.h"
#include "cluster/redis_reply.h"

enum { WATCH_MS = 200 };
enum { ON_LIST = 1, ON_INFO = 2, ON_RELEASE = 4, ON_WATCH = 8 };

static const char *only_owner;

static const struct kw_cli_option options[] = {
    KW_CLI_JSON_OPTION(ON_LIST | ON_INFO),
    {"owner", "OWNER", "Release only this owner's hold on the lock, or remove it from the queue", .string = &only_owner,
     .actions = ON_RELEASE},
    {0},
};

static redisReply *fetch_info(const struct kw_cli_context *cli) {
    return kw_cli_meta_call(cli->meta, KW_CLI_META_PLAIN, "LOCK", "INFO", cli->args[0], NULL);
}

/* ---- list */

static const char *const list_fields[] = {"name", "kind", "holders", "waiters", "owner"}; /* in LOCK LIST order */

static void list_row(struct kw_cli_table *table, const redisReply *row) {
    kw_cli_table_text(table, kw_redis_string(kw_redis_at(row, 0)));
    kw_cli_table_text(table, kw_redis_string(kw_redis_at(row, 1)));
    kw_cli_table_text(table, kw_redis_string(kw_redis_at(row, 4)));
    kw_cli_table_number(table, kw_redis_int(kw_redis_at(row, 2), 0));
    kw_cli_table_number(table, kw_redis_int(kw_redis_at(row, 3), 0));
}

/* Each lock has its own line. */
static void list_row_json(struct kw_str *out, const redisReply *row) {
    json_t *object = json_object();
    for (size_t i = 0; i < KW_ARRAY_LEN(list_fields) && i < kw_redis_len(row); i++)
        json_object_set_new(object, list_fields[i], kw_cli_json_value(row->element[i]));
    kw_str_append_text(out, out->len > 0 ? ",\n " : "[");
    kw_cli_json_append(out, object);
}

/* Reads all pages of LOCK LIST into `table`, or as JSON into `out`. Returns false if a request fails. */
static bool list_read(struct kw_cli_context *cli, struct kw_cli_table *table, struct kw_str *out) {
    char cursor[24] = "0";
    do {
        redisReply *reply =
            kw_cli_meta_call(cli->meta, KW_CLI_META_PLAIN, "LOCK", "LIST", cursor, "COUNT", "1000", NULL);
        const redisReply *rows = kw_redis_at(reply, 1);
        if (reply == NULL) return false;
        for (size_t i = 0; i < kw_redis_len(rows); i++) {
            if (cli->json)
                list_row_json(out, rows->element[i]);
            else
                list_row(table, rows->element[i]);
        }
        (void)snprintf(cursor, sizeof(cursor), "%s", kw_redis_string(kw_redis_at(reply, 0)));
        freeReplyObject(reply);
    } while (cursor[0] != '\0' && strcmp(cursor, "0") != 0);
    return true;
}

static int list(struct kw_cli_context *cli) {
    struct kw_cli_table table = {.titles = {"LOCK", "KIND", "HELD BY", ">HOLDERS", ">WAITING"}};
    struct kw_str out = {0};
    bool ok = list_read(cli, &table, &out);
    if (cli->json)
        kw_str_append_text(&out, out.len > 0 ? "]\n" : "[]\n");
    else if (table.cells == 0)
        kw_str_append_text(&out, "There are no locks.\n");
    else
        kw_cli_table_print(&table, kw_cli_screen_width(), &out);
    if (ok) kw_cli_output(&out);
    kw_str_deinit(&out);
    return ok ? KW_EXIT_OK : kw_cli_meta_failed(cli->meta, cli->command);
}

/* ---- info */

/* Adds a cell with a duration, or "-" if there is none. */
static void cell_ms(struct kw_cli_table *table, long long ms) {
    if (ms <= 0)
        kw_cli_table_text(table, "");
    else if (ms < 10000)
        kw_cli_table_format(table, "%lldms", ms);
    else
        kw_cli_table_format(table, "%llds", ms / 1000);
}

static void info_rows(struct kw_cli_table *table, const redisReply *claims) {
    KW_REDIS_FOREACH (claim, claims) {
        long long token = kw_redis_map_int(claim, "token", 0), session = kw_redis_map_int(claim, "session", 0);
        kw_cli_table_text(table, kw_redis_map_string(claim, "owner"));
        kw_cli_table_format(table, token > 0 ? "%lld" : "waits", token);
        cell_ms(table, kw_redis_map_int(claim, "ttl_ms", 0));
        kw_cli_table_number(table, kw_redis_map_int(claim, "times", 0));
        kw_cli_table_format(table, session > 0 ? "%lld" : "-", session);
    }
}

static void info_print(const redisReply *lock) {
    struct kw_cli_table table = {.titles = {"OWNER", ">TOKEN", ">LEASE", ">COUNT", ">SESSION"}};
    info_rows(&table, kw_redis_map_get(lock, "held_by"));
    info_rows(&table, kw_redis_map_get(lock, "queue"));
    long long holders = kw_redis_map_int(lock, "holders", 0);
    (void)printf("%s: %lld holder%s, %lld waiting\n\n", kw_redis_map_string(lock, "kind"), holders,
                 KW_CLI_PLURAL(holders), kw_redis_map_int(lock, "waiters", 0));
    kw_cli_table_output(&table, kw_cli_screen_width());
}

static json_t *info_json(const redisReply *lock) {
    return json_pack("{so sI sI so so}", "kind", kw_json_text(kw_redis_map_string(lock, "kind")), "holders",
                     kw_redis_map_int(lock, "holders", 0), "waiters", kw_redis_map_int(lock, "waiters", 0), "held_by",
                     kw_cli_json_maps(kw_redis_map_get(lock, "held_by")), "queue",
                     kw_cli_json_maps(kw_redis_map_get(lock, "queue")));
}

static int info(struct kw_cli_context *cli) {
    redisReply *lock = fetch_info(cli);
    if (lock == NULL) return kw_cli_meta_failed(cli->meta, cli->command);
    if (cli->json)
        kw_cli_json_print(lock->type == REDIS_REPLY_NIL ? json_null() : info_json(lock));
    else if (lock->type == REDIS_REPLY_NIL)
        (void)puts("The lock is free and has no waiters.");
    else
        info_print(lock);
    freeReplyObject(lock);
    return KW_EXIT_OK;
}

/* ---- release */

/* Releases all of an owner's claims on the lock. Returns false if the request fails. */
static bool release_owner(struct kw_cli_meta_link *link, const char *name, const char *owner, size_t owner_len) {
    const char *argv[] = {"LOCK", "RELEASE", name, "OWNER", owner, "ALL"};
    const size_t lens[] = {4, 7, strlen(name), 5, owner_len, 3};
    if (!kw_cli_change("release lock '%s' for owner '%s'", name, owner)) return true;
    redisReply *reply = kw_cli_meta_call_argv(link, KW_CLI_META_PLAIN, argv, lens, KW_ARRAY_LEN(argv));
    if (reply == NULL) return false;
    (void)printf("Released lock '%s' for owner '", name);
    (void)fwrite(owner, 1, owner_len, stdout);
    (void)fputs("'.\n", stdout);
    freeReplyObject(reply);
    return true;
}

static bool is_owner(const redisReply *claim, const char *owner) {
    return owner == NULL || strcmp(kw_redis_map_string(claim, "owner"), owner) == 0;
}

/* Returns the number of claims released, or -1 if a request fails. */
static int release_listed(struct kw_cli_context *cli, const redisReply *claims) {
    int count = 0;
    for (size_t i = 0; i < kw_redis_len(claims); i++) {
        const redisReply *owner = kw_redis_map_get(claims->element[i], "owner");
        if (owner == NULL || !is_owner(claims->element[i], only_owner)) continue;
        if (!release_owner(cli->meta, cli->args[0], owner->str, owner->len)) return -1;
        count++;
    }
    return count;
}

static int release(struct kw_cli_context *cli) {
    redisReply *lock = fetch_info(cli);
    if (lock == NULL) return kw_cli_meta_failed(cli->meta, cli->command);
    int count = release_listed(cli, kw_redis_map_get(lock, "held_by"));
    /* Remove a waiter only if --owner names it. Otherwise the next waiter should get the lock. */
    if (count == 0 && only_owner != NULL) {
        count = release_listed(cli, kw_redis_map_get(lock, "queue"));
    }
    freeReplyObject(lock);
    if (count < 0) return kw_cli_meta_failed(cli->meta, cli->command);
    if (count > 0) return KW_EXIT_OK;
    kw_report_error(only_owner != NULL ? "Lock '%s' has no holder or waiter with owner '%s'."
                                       : "Lock '%s' is not held.",
                    cli->args[0], only_owner);
    return KW_EXIT_FAILED;
}

/* ---- watch */

static void state_line(const redisReply *lock, struct kw_str *out) {
    const redisReply *held = kw_redis_map_get(lock, "held_by"), *first = kw_redis_at(held, 0);
    long long holders = kw_redis_map_int(lock, "holders", 0), waiters = kw_redis_map_int(lock, "waiters", 0);
    if (first == NULL)
        kw_str_append_text(out, "free");
    else
        kw_str_printf(out, "held by %s, token %lld", kw_redis_map_string(first, "owner"),
                      kw_redis_map_int(first, "token", 0));
    if (holders > 1) kw_str_printf(out, ", and %lld more", holders - 1);
    if (waiters > 0) kw_str_printf(out, "; %lld waiting", waiters);
}

static void print_timestamp(void) {
    char text[16];
    time_t now = time(NULL);
    struct tm parts;
    if (localtime_r(&now, &parts) != NULL && strftime(text, sizeof(text), "%H:%M:%S", &parts) > 0) {
        (void)printf("%s ", text);
    }
}

/* Prints a line for each change of state until interrupted. A failed request is shown as the state "unknown". */
static int watch(struct kw_cli_context *cli) {
    struct kw_str last = {0};
    struct kw_str line = {0};
    while (ferror(stdout) == 0) {
        redisReply *lock = fetch_info(cli);
        line.len = 0;
        if (lock == NULL)
            kw_str_printf(&line, "unknown: %s", cli->meta->error);
        else
            state_line(lock, &line);
        freeReplyObject(lock);
        if (last.data == NULL || strcmp(last.data, line.data) != 0) {
            print_timestamp();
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

static const struct kw_cli_command actions[] = {
    {"run", kw_cli_lock_run, .options = kw_cli_lock_run_options, .check = kw_cli_lock_run_check, .needs = KW_CLI_META,
     .max_args = KW_CLI_ANY_ARGS},
    {"list", list, ON_LIST, .synopsis = ""},
    {"info", info, ON_INFO, .min_args = 1, .max_args = 1, .synopsis = "NAME"},
    {"release", release, ON_RELEASE, .min_args = 1, .max_args = 1, .synopsis = "NAME",
     .interrupted = "The lock may have passed to its next waiter. Run `keyway-cli lock info` before you repeat the "
                    "command, because it would take the lock from that owner too."},
    {"watch", watch, ON_WATCH, .min_args = 1, .max_args = 1, .synopsis = "NAME"},
    {0},
};

const struct kw_cli_command kw_cli_command_lock = {
    .name = "lock",
    .options = options,
    .needs = KW_CLI_META,
    .actions = actions,
};
