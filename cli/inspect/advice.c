/*
 * `keyway-cli advice`: shows which keys are often used together across slots, and what Keyway has done about it. It
 * also shows where strict order is expensive.
 */
#include "cli/inspect/advice.h"

#include <stdio.h>
#include <string.h>

#include "cli/command/command.h"
#include "cli/connect/link.h"
#include "cli/inspect/order_advice.h"
#include "cli/lib/format.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cluster/redis_reply.h"

redisReply *kw_cli_advice_fetch(struct kw_cli_node_pool *pool) {
    enum { LIMIT_MS = 1000 }; /* the callers have more to show, so do not wait for an election */
    if (pool->meta != NULL) {
        unsigned limit_ms = pool->meta->limit_ms;
        pool->meta->limit_ms = LIMIT_MS;
        redisReply *reply = kw_cli_meta_keep(pool->meta, kw_cli_meta_call(pool->meta, KW_CLI_META_ANY, "ADVICE", NULL));
        pool->meta->limit_ms = limit_ms;
        return reply;
    }
    char error[KW_CLI_LINK_ERROR_SIZE];
    if (pool->proxy[0] == '\0' || pool->meta_unreachable) return NULL;
    return kw_cli_link_ask(&kw_cli_credentials()->proxy, pool->proxy, KW_CLI_PROXY_TIMEOUT_MS, "KEYWAY ADVICE", error);
}

void kw_cli_advice_summarize(const redisReply *row, struct kw_str *out) {
    long long all = kw_redis_reply_map_int(row, "commands", 0), rejected = kw_redis_reply_map_int(row, "refused", 0);
    long long total_us = kw_redis_reply_map_int(row, "total_us", 0);
    kw_str_printf(out, "%s (%s): %lld cross-slot operation%s in the last minute, now %lld per second",
                  kw_redis_reply_map_string(row, "keys"), kw_redis_reply_map_string(row, "state"), all,
                  KW_CLI_PLURAL(all), kw_redis_reply_map_int(row, "per_second", 0));
    if (total_us > 0) kw_str_printf(out, ", %s each", KW_CLI_TIME((double)total_us / (double)all));
    if (rejected > 0) kw_str_printf(out, ", %lld rejected", rejected);
    const char *script = kw_redis_reply_map_string(row, "script");
    if (script[0] != '\0') kw_str_printf(out, ". The script %s has looped over keys on several shards", script);
    kw_str_printf(out, ". %s", kw_redis_reply_map_string(row, "reason"));
}

void kw_cli_advice_print(const redisReply *rows, size_t limit, const char *proxy, struct kw_str *out) {
    for (size_t i = 0; i < kw_redis_reply_len(rows) && i < limit; i++) {
        const redisReply *row = kw_redis_reply_at(rows, i), *example = kw_redis_reply_map_get(row, "example");
        const char *fix = kw_redis_reply_map_string(row, "fix");
        struct kw_str text = {0};
        kw_cli_advice_summarize(row, &text);
        if (kw_redis_reply_len(example) > 0) {
            kw_str_append_text(&text, " Example: ");
            kw_cli_json_append(&text, kw_cli_json_value(example)); /* names may have any bytes */
        }
        kw_cli_format_paragraph(out, "- ", kw_arg_of(text.data));
        if (proxy && kw_starts_with(fix, strlen(fix), "keyway-cli "))
            kw_cli_format_line(out, "    %s --proxy %s", fix, proxy);
        else if (fix[0] != '\0')
            kw_cli_format_line(out, "    %s", fix);
        kw_str_deinit(&text);
    }
}

static void print_advice(const redisReply *rows) {
    struct kw_str out = {0};
    char proxy[KW_CLI_ADDRESS_SIZE];
    if (kw_redis_reply_len(rows) == 0) puts("No cross-slot operations were sampled in the last minute.");
    kw_cli_advice_print(rows, SIZE_MAX, kw_cli_target_format_address(proxy, kw_cli.host, kw_cli.port), &out);
    kw_report_output(&out);
}

static bool only_order;

static int print_order_costs(struct kw_cli_context *cli) {
    char proxy[KW_CLI_ADDRESS_SIZE];
    kw_cli_target_format_address(proxy, cli->host, cli->port);
    redisReply *rows = kw_cli_link_command(cli->proxy, "KEYWAY ORDERCOSTS");
    bool ok = kw_redis_reply_is(rows, REDIS_REPLY_ARRAY);
    if (ok) {
        struct kw_str text = {0};
        json_t *list = kw_cli_order_advice_explain(rows, proxy, &text);
        if (only_order && json_array_size(list) == 0)
            kw_cli_format_line(&text, "Strict order has delayed few commands on proxy %s in the last minute.", proxy);
        kw_cli_command_print_result(&text, list);
    } else {
        kw_report_error("The proxy at %s did not return the costs of order: %s", proxy,
                        kw_cli_link_explain_proxy_error(kw_redis_reply_error(rows, "no response")));
    }
    freeReplyObject(rows);
    return ok ? KW_EXIT_OK : KW_EXIT_FAILED;
}

static int run(struct kw_cli_context *cli) {
    if (only_order) return print_order_costs(cli);
    int status = kw_cli_command_print_proxy_list(cli, print_advice);
    /* A proxy that is not upgraded yet lacks this part. */
    if (status == KW_EXIT_OK && !cli->json) (void)print_order_costs(cli);
    return status;
}

static const struct kw_cli_option options[] = {
    {"order", NULL, "Show only what strict order or the token delays. JSON output has that only with this option.",
     .flag = &only_order},
    KW_CLI_JSON_OPTION(0),
    {0},
};

const struct kw_cli_command kw_cli_advice_command = {
    .name = "advice",
    .run = run,
    .options = options,
    .needs = KW_CLI_PROXY,
};
