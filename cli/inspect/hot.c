/* Queries each proxy in turn, merges rows by slot and name, and keeps the hottest. */
#include "cli/inspect/hot.h"

#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "cli/lib/link.h"
#include "cli/lib/reply.h"
#include "cli/lib/report.h"

enum { SPARE_ROWS = 100 }; /* the hottest key overall may not be the hottest on any one proxy */

static void row_add(struct kw_cli_hot *hot, const redisReply *map) {
    const redisReply *stored = kw_cli_map_get(map, "stored");
    const char *name = kw_cli_reply_text(stored);
    size_t len = stored != NULL && stored->type == REDIS_REPLY_STRING ? stored->len : 0;
    long long slot = kw_cli_map_int(map, "slot", -1), per_second = kw_cli_map_int(map, "per_second", 0);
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

static void query_proxy(struct kw_cli_hot *hot, const char *address, const char *subcommand, unsigned limit) {
    char error[128] = "no response";
    redisContext *link = kw_cli_link_open_proxy(address, error, sizeof(error));
    redisReply *reply = kw_cli_link_command(link, "KEYWAY %s %u", subcommand, limit + SPARE_ROWS);
    if (reply != NULL && reply->type == REDIS_REPLY_ARRAY)
        hot->proxies++;
    else
        kw_report_error("The results do not include samples from proxy %s: %s", address,
                        reply != NULL ? kw_cli_reply_text(reply) : error);
    for (size_t i = 0; i < kw_cli_list_len(reply); i++) row_add(hot, kw_cli_list_at(reply, i));
    freeReplyObject(reply);
    redisFree(link);
}

static int hottest_first(const void *a, const void *b) {
    const struct kw_cli_hot_row *one = a, *other = b;
    if (one->per_second != other->per_second) return one->per_second > other->per_second ? -1 : 1;
    return (int)one->slot - (int)other->slot;
}

void kw_cli_hot_fetch(struct kw_cli_hot *hot, struct kw_cli_node_pool *pool, const char *proxy, const char *subcommand,
                      unsigned limit) {
    *hot = (struct kw_cli_hot){0};
    if (proxy == NULL && pool->proxy[0] != '\0') proxy = pool->proxy;
    if (proxy != NULL) {
        query_proxy(hot, proxy, subcommand, limit);
    } else if (pool->meta != NULL) {
        redisReply *list = kw_cli_meta_call(pool->meta, KW_CLI_META_ANY, "PROXIES", NULL);
        KW_CLI_FOREACH (entry, list) { /* A restarted proxy is listed twice for a while. */
            const char *address = kw_cli_map_text(entry, "address");
            if (kw_cli_list_find(list, "address", address) == entry) query_proxy(hot, address, subcommand, limit);
        }
        freeReplyObject(list);
    }
    if (hot->count > 0) qsort(hot->rows, hot->count, sizeof(*hot->rows), hottest_first);
    while (hot->count > limit) kw_free(hot->rows[--hot->count].name);
}

void kw_cli_hot_deinit(struct kw_cli_hot *hot) {
    for (size_t i = 0; i < hot->count; i++) kw_free(hot->rows[i].name);
    kw_free(hot->rows);
}
