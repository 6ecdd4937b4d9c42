/*
 * `keyway-cli hotkeys`: ranks keys by access frequency, and fetches details for the top ones. It prefers the proxies'
 * samples. If there are none, it scans the nodes' LFU counters, and Ctrl-C prints the results so far.
 */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/json.h"
#include "cli/command/command.h"
#include "cli/connect/key_scan.h"
#include "cli/connect/naming.h"
#include "cli/inspect/hot_samples.h"
#include "cli/lib/format.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cli/lib/table.h"
#include "cluster/redis_reply.h"

enum { DEFAULT_TOP = 20, TOP_MAX = 1000, DEFAULT_SHARE = 10, PROGRESS_MS = 200 };

static struct {
    unsigned top, share, sample;
    bool replicas, lfu;
} request = {.top = DEFAULT_TOP, .share = DEFAULT_SHARE};

static const struct kw_cli_option options[] = {
    {"top", "N", "Show N keys (default: 20)", .number = &request.top, .min = 1, .max = TOP_MAX},
    {"share", "PERCENT", "Use about this percentage of each node's time (default: 10)", .number = &request.share,
     .min = 1, .max = 100},
    {"sample", "N", "Scan only about N keys per shard (default: all keys)", .number = &request.sample, .min = 1,
     .max = UINT32_MAX},
    {"replicas", NULL,
     "Read the LFU counters of replicas instead of primaries. Use this if the proxies read from replicas.",
     .flag = &request.replicas},
    {"lfu", NULL, "Use the LFU counters even if the proxies have samples", .flag = &request.lfu},
    KW_CLI_PROXY_OPTION(0),
    KW_CLI_NODE_POOL_OPTIONS,
    {0},
};

struct ranked {
    char *name; /* owned */
    size_t len;
    unsigned node;   /* index in the node pool */
    long long score; /* uses per second, or the LFU counter */
};

struct ranks {
    struct kw_cli_node_pool *pool; /* borrowed */
    struct ranked *top;            /* owned; the top keys, highest first */
    unsigned count;
    unsigned proxies; /* number whose samples are shown; 0 if the nodes were scanned */
    unsigned long long keys, seen;
    uint64_t begun_ms, reported_ms;
    bool terminal;
};

/* ---- Scanning */

static void rank(struct ranks *ranks, const char *name, size_t len, unsigned node, long long number) {
    KW_ASSERT(ranks->count <= request.top);
    if (number < 0 || (ranks->count == request.top && number <= ranks->top[request.top - 1].score)) return;
    uint64_t at = ranks->count < request.top ? ranks->count++ : request.top - 1;
    kw_free(ranks->top[at].name);
    for (; at > 0 && ranks->top[at - 1].score < number; at--) ranks->top[at] = ranks->top[at - 1];
    ranks->top[at] = (struct ranked){kw_strndup(name, len), len, node, number};
}

static void on_key(void *ctx, const struct kw_cli_key *key) {
    rank(ctx, key->name->str, key->name->len, key->node, kw_redis_reply_int(key->replies[0], -1));
}

static void progress(void *ctx, unsigned long long seen) {
    struct ranks *ranks = ctx;
    uint64_t now_ms = kw_clock_ms(), took_ms = now_ms - ranks->begun_ms;
    if (!ranks->terminal || now_ms - ranks->reported_ms < PROGRESS_MS) return;
    ranks->reported_ms = now_ms;
    (void)printf("\r%llu of %llu keys", seen, ranks->keys);
    if (took_ms > 0) (void)printf(", %llu per second", seen * 1000 / took_ms);
    if (seen > 0 && seen < ranks->keys)
        (void)printf(", about %llus left", took_ms * (ranks->keys - seen) / seen / 1000 + 1);
    (void)fputs("\033[K", stdout);
    (void)fflush(stdout);
}

static void scan(struct ranks *ranks, const unsigned *nodes, unsigned count) {
    struct kw_cli_key_scan scan = {
        .queries = {"OBJECT FREQ %.*s"},
        .query_count = 1,
        .share = request.share,
        .max_keys = request.sample,
        .on_key = on_key,
        .on_page = progress,
        .ctx = ranks,
    };
    kw_cli_screen_catch_signals();
    ranks->seen = kw_cli_key_scan_run(ranks->pool, nodes, count, &scan);
    if (ranks->terminal) (void)fputs("\r\033[K", stdout);
}

/* ---- Output */

static const struct type_row {
    const char *type, *length;
} types[] = {
    {"string", "STRLEN"}, {"list", "LLEN"}, {"hash", "HLEN"}, {"set", "SCARD"}, {"zset", "ZCARD"}, {"stream", "XLEN"},
};

static long long query_number(struct ranks *ranks, const struct ranked *key, const char *command) {
    redisReply *reply = kw_cli_node_pool_command(&ranks->pool->nodes[key->node], "%s %b", command, key->name, key->len);
    long long number = kw_redis_reply_int(reply, -1);
    freeReplyObject(reply);
    return number;
}

/* Fetches the details of a key, and adds it to both the table and the array. */
static void add_key(struct ranks *ranks, const struct ranked *key, struct kw_cli_table *table, json_t *array) {
    struct kw_cli_pool_node *node = &ranks->pool->nodes[key->node];
    redisReply *reply = kw_cli_node_pool_command(node, "TYPE %b", key->name, key->len);
    const char *type = kw_redis_reply_string(reply);
    long long ttl_ms = query_number(ranks, key, "PTTL"), length = -1;
    for (size_t i = 0; i < KW_ARRAY_LEN(types); i++) {
        if (strcmp(types[i].type, type) == 0) length = query_number(ranks, key, types[i].length);
    }
    struct kw_str shown = {0};
    kw_cli_naming_format(&shown, key->name, key->len, SIZE_MAX);
    KW_CLI_ROW(table, KW_CLI_NUMBER(key->score), type, length < 0 ? NULL : KW_CLI_NUMBER(length),
               ttl_ms < 0 ? NULL : KW_CLI_TEXT("%llds", ttl_ms / 1000), KW_CLI_NUMBER(node->shard), shown.data);
    struct kw_arg name = kw_family_patterns_strip_learned((struct kw_arg){key->name, key->len});
    json_t *object = json_pack("{so sI so sI sI si}", "key", kw_json_bytes(name.data, name.len), "use", key->score,
                               "type", kw_json_text(type), "length", length, "ttl_ms", ttl_ms, "shard", node->shard);
    json_array_append_new(array, object);
    kw_str_deinit(&shown);
    freeReplyObject(reply);
}

static void summary_print(const struct ranks *ranks, struct kw_str *out) {
    if (ranks->proxies > 0)
        kw_str_printf(out, "%s samples from %u %s over the last minute.\n",
                      ranks->count > 0 ? "\nBased on" : "No hot keys found in", ranks->proxies,
                      ranks->proxies == 1 ? "proxy" : "proxies");
    else
        kw_str_printf(out, "%sScanned %llu of %llu keys.\n", ranks->count > 0 ? "\n" : "", ranks->seen, ranks->keys);
}

static int report(struct ranks *ranks) {
    const char *use = ranks->proxies > 0 ? ">USES/S" : ">USE";
    struct kw_cli_table table = {.titles = {use, "TYPE", ">LENGTH", ">TTL", "SHARD", "KEY"}};
    struct kw_str out = {0};
    json_t *first = json_array();
    for (unsigned i = 0; i < ranks->count; i++) add_key(ranks, &ranks->top[i], &table, first);
    kw_cli_table_section(&table, "", &out);
    summary_print(ranks, &out);
    kw_cli_command_print_result(&out, json_pack("{sI sI si so}", "keys", ranks->keys, "seen", ranks->seen, "proxies",
                                                ranks->proxies, "first", first));
    return kw_cli_node_pool_report_unreachable(ranks->pool) ? KW_EXIT_FAILED : KW_EXIT_OK;
}

/* ---- LFU counters */

/* Explains how to enable LFU. `node` is one of the `count` nodes that lack it. */
static void lfu_explain(const struct ranks *ranks, unsigned node, unsigned count, bool evicts) {
    KW_ASSERT(count > 0);
    struct kw_str cli = {0};
    kw_cli_node_pool_append_redis_cli(ranks->pool, node, &cli);
    kw_report_error("Key access frequency is unavailable on %u of %u shards, because Redis tracks it only with an LFU "
                    "eviction policy. %s To enable it, run:",
                    count, ranks->pool->shard_count,
                    evicts ? "With that policy, a node that reaches 'maxmemory' evicts keys that have a TTL."
                           : "These shards have no 'maxmemory' limit, so the policy will not evict any keys.");
    (void)fprintf(stderr, "      %sCONFIG SET maxmemory-policy volatile-lfu%s\n", cli.data,
                  count > 1 ? "   # repeat for the other shards" : "");
    kw_str_deinit(&cli);
    (void)fprintf(stderr, "Then wait a few minutes and try again. Alternatively, pass --proxy to use a proxy's "
                          "samples, which work with any policy.\n");
}

/* Keeps only the nodes that have an LFU policy in `nodes`. Returns their number. */
static unsigned lfu_choose(struct ranks *ranks, unsigned *nodes) {
    unsigned count = 0, others = 0, other = 0;
    bool evicts = false;
    redisReply **replies = kw_cli_node_pool_broadcast(ranks->pool, "INFO memory");
    for (unsigned i = 0; i < ranks->pool->shard_count; i++) {
        const char *info = kw_redis_reply_string(replies[nodes[i]]);
        bool has_lfu = kw_redis_reply_info_is(info, "maxmemory_policy", "allkeys-lfu") ||
                       kw_redis_reply_info_is(info, "maxmemory_policy", "volatile-lfu");
        if (has_lfu) nodes[count++] = nodes[i];
        if (has_lfu || info[0] == '\0') continue;
        if (others++ == 0) other = ranks->pool->primaries[i];
        evicts = evicts || kw_redis_reply_info_number(info, "maxmemory") > 0;
    }
    if (others > 0 && (count > 0 || ranks->proxies == 0)) lfu_explain(ranks, other, others, evicts);
    kw_cli_node_pool_free_replies(ranks->pool, replies);
    return count;
}

/* ---- Proxy samples */

static void rank_samples(struct ranks *ranks, const char *proxy) {
    struct kw_cli_hot_samples hot;
    kw_cli_hot_samples_fetch(&hot, ranks->pool, proxy, "HOTKEYS", request.top);
    ranks->proxies = hot.proxies;
    for (size_t i = 0; i < hot.count; i++) {
        const struct kw_cli_hot_sample *row = &hot.rows[i];
        int owner = ranks->pool->topology->owner[row->slot];
        if (owner >= 0) rank(ranks, row->name, row->len, (unsigned)owner, row->per_second);
    }
    kw_cli_hot_samples_deinit(&hot);
}

/* ---- Command */

static void keys_count(struct ranks *ranks, const unsigned *nodes, unsigned count) {
    redisReply **replies = kw_cli_node_pool_broadcast(ranks->pool, "DBSIZE");
    for (unsigned i = 0; i < count; i++) ranks->keys += (unsigned long long)kw_redis_reply_int(replies[nodes[i]], 0);
    kw_cli_node_pool_free_replies(ranks->pool, replies);
}

static int run(struct kw_cli_context *cli) {
    struct ranks *ranks = &(struct ranks){.pool = &cli->pool};
    unsigned *nodes = kw_calloc(ranks->pool->shard_count + 1, sizeof(*nodes));
    int code = KW_EXIT_FAILED;
    ranks->terminal = kw_cli_screen_width() > 0 && !cli->json;
    ranks->top = kw_calloc(request.top, sizeof(*ranks->top));
    ranks->begun_ms = kw_clock_ms();
    kw_cli_node_pool_choose(ranks->pool, request.replicas, nodes);
    if (!request.lfu && !request.replicas) rank_samples(ranks, cli->only_proxy);
    unsigned count = ranks->count > 0 ? 0 : lfu_choose(ranks, nodes); /* number of nodes to scan */
    if (count > 0) {
        ranks->proxies = 0;
        keys_count(ranks, nodes, count);
        scan(ranks, nodes, count);
    }
    if (count > 0 || ranks->proxies > 0)
        code = report(ranks);
    else if (ranks->pool->shard_count == 0)
        kw_report_error("Cannot scan any keys: no node in the cluster has any slots.");
    else
        (void)kw_cli_node_pool_report_unreachable(ranks->pool);
    for (unsigned i = 0; i < ranks->count; i++) kw_free(ranks->top[i].name);
    kw_free(ranks->top);
    kw_free(nodes);
    return code;
}

const struct kw_cli_command kw_cli_hotkeys_command = {
    .name = "hotkeys",
    .run = run,
    .options = options,
    .needs = KW_CLI_NODE_POOL | KW_CLI_SERVICE_OPTIONAL,
    KW_CLI_NODE_POOL_ARGS,
};
