/*
 * Reports that come from the proxies. For hot keys and slots, each proxy is queried in turn, and the rows are merged by
 * slot and name.
 *
 * `keyway-cli databases` shows where the databases are and how large they are. `keyway-cli advice` shows which keys are
 * often used together across slots, and what Keyway has done about it. Both print a list from one proxy.
 */
#include "cli/inspect/proxy_reports.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "cli/command/command.h"
#include "cli/connect/link.h"
#include "cli/lib/format.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cluster/redis_reply.h"

/* ---- Hot keys and slots */

enum { SPARE_ROWS = 100 }; /* the hottest key overall may not be the hottest on any one proxy */

static void row_add(void *ctx, const redisReply *map) {
    struct kw_cli_hot *hot = ctx;
    const redisReply *stored = kw_redis_map_get(map, "stored");
    const char *name = kw_redis_string(stored);
    size_t len = kw_redis_is(stored, REDIS_REPLY_STRING) ? stored->len : 0;
    long long slot = kw_redis_map_int(map, "slot", -1), per_second = kw_redis_map_int(map, "per_second", 0);
    if (slot < 0 || slot >= KW_SLOT_COUNT) return;
    for (size_t i = 0; i < hot->count; i++) {
        struct kw_cli_hot_row *row = &hot->rows[i];
        if (row->slot != slot || row->len != len || memcmp(row->name, name, len) != 0) continue;
        row->per_second += per_second;
        return;
    }
    hot->rows = kw_realloc(hot->rows, (hot->count + 1) * sizeof(*hot->rows));
    hot->rows[hot->count++] = (struct kw_cli_hot_row){kw_strndup(name, len), len, (unsigned)slot, per_second};
}

/* Returns the proxy's rows, which the caller frees, or NULL after reporting an error. */
static redisReply *query_proxy(const char *address, const char *subcommand, unsigned limit) {
    char error[128] = "no response";
    redisContext *link = kw_cli_link_open_proxy(address, error, sizeof(error));
    redisReply *reply = kw_cli_link_command(link, "KEYWAY %s %u", subcommand, limit);
    redisFree(link);
    if (kw_redis_is(reply, REDIS_REPLY_ARRAY)) return reply;
    kw_report_error("The results do not include samples from proxy %s: %s", address,
                    reply != NULL ? kw_redis_string(reply) : error);
    freeReplyObject(reply);
    return NULL;
}

unsigned kw_cli_hot_query(struct kw_cli_node_pool *pool, const char *proxy, const char *subcommand, unsigned limit,
                          void (*add)(void *ctx, const redisReply *row), void *ctx, unsigned *missing) {
    redisReply *list = NULL;
    unsigned responded = 0;
    *missing = 0;
    if (proxy == NULL && pool->proxy[0] != '\0') proxy = pool->proxy;
    if (proxy == NULL && pool->meta != NULL) list = kw_cli_meta_call(pool->meta, KW_CLI_META_ANY, "PROXIES", NULL);
    for (size_t i = 0; i < (proxy != NULL ? 1 : kw_redis_len(list)); i++) {
        const char *address = proxy != NULL ? proxy : kw_redis_map_string(kw_redis_at(list, i), "address");
        /* A restarted proxy is listed twice for a while. */
        if (kw_redis_find_map(list, "address", address) != kw_redis_at(list, i)) continue;
        redisReply *rows = query_proxy(address, subcommand, limit);
        KW_REDIS_FOREACH (row, rows) add(ctx, row);
        responded += rows != NULL;
        *missing += rows == NULL;
        freeReplyObject(rows);
    }
    freeReplyObject(list);
    return responded;
}

static int hottest_first(const void *a, const void *b) {
    const struct kw_cli_hot_row *one = a, *other = b;
    if (one->per_second != other->per_second) return one->per_second > other->per_second ? -1 : 1;
    return (int)one->slot - (int)other->slot;
}

void kw_cli_hot_fetch(struct kw_cli_hot *hot, struct kw_cli_node_pool *pool, const char *proxy, const char *subcommand,
                      unsigned limit) {
    unsigned missing;
    *hot = (struct kw_cli_hot){0};
    hot->proxies = kw_cli_hot_query(pool, proxy, subcommand, limit + SPARE_ROWS, row_add, hot, &missing);
    if (hot->count > 0) qsort(hot->rows, hot->count, sizeof(*hot->rows), hottest_first);
    while (hot->count > limit) kw_free(hot->rows[--hot->count].name);
}

void kw_cli_hot_deinit(struct kw_cli_hot *hot) {
    for (size_t i = 0; i < hot->count; i++) kw_free(hot->rows[i].name);
    kw_free(hot->rows);
}

/* ---- Databases and advice */

enum { LARGE_KEYS = 100000, LARGE_SHARE = 50 };

/* Warns of a numbered database that has outgrown its shard, which holds all of its keys. */
static void print_databases(const redisReply *databases) {
    struct kw_cli_table table = {.titles = {"database", ">keys", "shard", ">share", ">commands"}};
    struct kw_str out = {0};
    for (size_t i = 0; i < kw_redis_len(databases); i++) {
        const redisReply *row = kw_redis_at(databases, i);
        long long keys = kw_redis_map_int(row, "keys", 0), share = kw_redis_map_int(row, "share-percent", 0);
        if (i > 0 && keys == 0) continue;
        kw_cli_table_number(&table, (long long)i);
        kw_cli_table_number(&table, keys);
        kw_cli_table_text(&table, kw_redis_map_string(row, "shard"));
        kw_cli_table_format(&table, "%lld%%", share);
        kw_cli_table_number(&table, kw_redis_map_int(row, "commands", 0));
        bool spread = strcmp(kw_redis_map_string(row, "shard"), "all") == 0;
        if (!spread && keys >= LARGE_KEYS && share >= LARGE_SHARE) {
            kw_str_printf(&out,
                          "Database %zu holds most of the keys on its shard. If it is a cache, use database 0 or list "
                          "it in 'databases-spread' to distribute it across all shards.\n",
                          i);
        }
    }
    kw_cli_table_output(&table, 0);
    kw_cli_output(&out);
}

redisReply *kw_cli_advice_fetch(struct kw_cli_node_pool *pool) {
    enum { LIMIT_MS = 1000 }; /* the callers have more to show, so do not wait for an election */
    if (pool->meta != NULL) {
        unsigned limit_ms = pool->meta->limit_ms;
        pool->meta->limit_ms = LIMIT_MS;
        redisReply *reply = kw_cli_meta_call(pool->meta, KW_CLI_META_ANY, "ADVICE", NULL);
        pool->meta->limit_ms = limit_ms;
        return reply;
    }
    char error[128];
    bool has_proxy = pool->proxy[0] != '\0' && !pool->meta_unreachable;
    redisContext *proxy = has_proxy ? kw_cli_link_open_proxy(pool->proxy, error, sizeof(error)) : NULL;
    redisReply *reply = proxy != NULL ? kw_cli_link_command(proxy, "KEYWAY ADVICE") : NULL;
    redisFree(proxy);
    return reply;
}

void kw_cli_advice_summarize(const redisReply *row, struct kw_str *out) {
    long long all = kw_redis_map_int(row, "commands", 0), rejected = kw_redis_map_int(row, "refused", 0);
    long long total_us = kw_redis_map_int(row, "total_us", 0);
    char time[KW_CLI_AMOUNT_SIZE];
    kw_str_printf(out, "%s (%s): %lld cross-slot operation%s in the last minute, now %lld per second",
                  kw_redis_map_string(row, "keys"), kw_redis_map_string(row, "state"), all, KW_CLI_PLURAL(all),
                  kw_redis_map_int(row, "per_second", 0));
    if (total_us > 0) kw_str_printf(out, ", %s each", kw_cli_amount_time(time, (double)total_us / (double)all));
    if (rejected > 0) kw_str_printf(out, ", %lld rejected", rejected);
    kw_str_printf(out, ". %s", kw_redis_map_string(row, "reason"));
}

void kw_cli_advice_print(const redisReply *rows, size_t limit, const char *proxy, unsigned width, struct kw_str *out) {
    for (size_t i = 0; i < kw_redis_len(rows) && i < limit; i++) {
        const redisReply *row = kw_redis_at(rows, i), *example = kw_redis_map_get(row, "example");
        const char *fix = kw_redis_map_string(row, "fix");
        struct kw_str text = {0};
        kw_cli_advice_summarize(row, &text);
        if (kw_redis_len(example) > 0) {
            kw_str_append_text(&text, " Example: ");
            kw_cli_json_append(&text, kw_cli_json_value(example)); /* names may have any bytes */
        }
        kw_cli_paragraph_print(out, "- ", text.data, text.len, width);
        if (fix[0] != '\0') kw_str_printf(out, "    %s%s%s\n", fix, proxy ? " --proxy " : "", proxy ? proxy : "");
        kw_str_deinit(&text);
    }
}

static void print_advice(const redisReply *rows) {
    struct kw_str out = {0};
    char proxy[KW_CLI_ADDRESS_SIZE];
    if (kw_redis_len(rows) == 0) puts("No cross-slot operations were sampled in the last minute.");
    kw_cli_advice_print(rows, SIZE_MAX, kw_cli_address_format(proxy, kw_cli.host, kw_cli.port), kw_cli_screen_width(),
                        &out);
    kw_cli_output(&out);
}

/* Sends the KEYWAY subcommand that has the name of this command. */
static int print_list(struct kw_cli_context *cli, void (*print)(const redisReply *list)) {
    redisReply *reply = kw_cli_link_command(cli->proxy, "KEYWAY %s", cli->command);
    bool ok = kw_redis_is(reply, REDIS_REPLY_ARRAY);
    if (!ok)
        kw_report_error("The proxy at %s:%u did not return its %s: %s", cli->host, cli->port, cli->command,
                        kw_redis_error(reply, "no response"));
    else if (cli->json)
        kw_cli_json_print(kw_cli_json_maps(reply));
    else
        print(reply);
    freeReplyObject(reply);
    return ok ? KW_EXIT_OK : KW_EXIT_FAILED;
}

static int databases(struct kw_cli_context *cli) {
    return print_list(cli, print_databases);
}

static int advice(struct kw_cli_context *cli) {
    return print_list(cli, print_advice);
}

static const struct kw_cli_option options[] = {KW_CLI_JSON_OPTION(0), {0}};

const struct kw_cli_command kw_cli_command_databases = {
    .name = "databases",
    .run = databases,
    .options = options,
    .needs = KW_CLI_PROXY,
};
const struct kw_cli_command kw_cli_command_advice = {
    .name = "advice",
    .run = advice,
    .options = options,
    .needs = KW_CLI_PROXY,
};
