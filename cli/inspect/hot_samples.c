/* Queries each proxy in turn for its hot keys or slots, and merges the rows by slot and name. */
#include "cli/inspect/hot_samples.h"

#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "cli/connect/link.h"
#include "cli/lib/format.h"
#include "cli/lib/report.h"
#include "cluster/redis_reply.h"

enum { SPARE_ROWS = 100 }; /* the hottest key overall may not be the hottest on any one proxy */

static void row_add(void *ctx, const redisReply *map) {
    struct kw_cli_hot_samples *hot = ctx;
    const redisReply *stored = kw_redis_reply_map_get(map, "stored");
    const char *name = kw_redis_reply_string(stored);
    size_t len = kw_redis_reply_is(stored, REDIS_REPLY_STRING) ? stored->len : 0;
    long long slot = kw_redis_reply_map_int(map, "slot", -1), per_second = kw_redis_reply_map_int(map, "per_second", 0);
    if (slot < 0 || slot >= KW_SLOT_COUNT) return;
    for (size_t i = 0; i < hot->count; i++) {
        struct kw_cli_hot_sample *row = &hot->rows[i];
        if (row->slot != slot || row->len != len || memcmp(row->name, name, len) != 0) continue;
        row->per_second += per_second;
        return;
    }
    hot->rows = kw_realloc(hot->rows, (hot->count + 1) * sizeof(*hot->rows));
    hot->rows[hot->count++] = (struct kw_cli_hot_sample){kw_strndup(name, len), len, (unsigned)slot, per_second};
}

unsigned kw_cli_hot_samples_query(struct kw_cli_node_pool *pool, const char *proxy, const char *subcommand,
                                  unsigned limit, void (*add)(void *ctx, const redisReply *row), void *ctx,
                                  unsigned *missing) {
    const redisReply *list = NULL;
    unsigned responded = 0;
    *missing = 0;
    if (proxy == NULL && pool->proxy[0] != '\0') proxy = pool->proxy;
    if (proxy == NULL && pool->meta != NULL) list = kw_cli_meta_call(pool->meta, KW_CLI_META_ANY, "PROXIES", NULL);
    for (size_t i = 0; i < (proxy != NULL ? 1 : kw_redis_reply_len(list)); i++) {
        const char *address = proxy != NULL ? proxy : kw_redis_reply_map_string(kw_redis_reply_at(list, i), "address");
        /* A restarted proxy is listed twice for a while. */
        if (kw_redis_reply_find_map(list, "address", address) != kw_redis_reply_at(list, i)) continue;
        char error[KW_CLI_LINK_ERROR_SIZE] = "unexpected reply";
        redisReply *rows = kw_cli_link_ask(&kw_cli_credentials()->proxy, address, KW_CLI_PROXY_TIMEOUT_MS,
                                           KW_CLI_TEXT("KEYWAY %s %u", subcommand, limit), error);
        bool good = kw_redis_reply_is(rows, REDIS_REPLY_ARRAY);
        if (!good)
            kw_report_error("Warning: The results do not include samples from proxy %s: %s", address,
                            kw_cli_link_explain_proxy_error(kw_redis_reply_error(rows, error)));
        KW_REDIS_REPLY_FOREACH (row, rows) add(ctx, row);
        responded += good;
        *missing += !good;
        freeReplyObject(rows);
    }
    return responded;
}

static int hottest_first(const void *a, const void *b) {
    const struct kw_cli_hot_sample *one = a, *other = b;
    if (one->per_second != other->per_second) return one->per_second > other->per_second ? -1 : 1;
    return (int)one->slot - (int)other->slot;
}

void kw_cli_hot_samples_fetch(struct kw_cli_hot_samples *hot, struct kw_cli_node_pool *pool, const char *proxy,
                              const char *subcommand, unsigned limit) {
    unsigned missing;
    *hot = (struct kw_cli_hot_samples){0};
    hot->proxies = kw_cli_hot_samples_query(pool, proxy, subcommand, limit + SPARE_ROWS, row_add, hot, &missing);
    if (hot->count > 0) qsort(hot->rows, hot->count, sizeof(*hot->rows), hottest_first);
    while (hot->count > limit) kw_free(hot->rows[--hot->count].name);
}

void kw_cli_hot_samples_deinit(struct kw_cli_hot_samples *hot) {
    for (size_t i = 0; i < hot->count; i++) kw_free(hot->rows[i].name);
    kw_free(hot->rows);
}
