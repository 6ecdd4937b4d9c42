/*
 * `keyway-cli bigkeys` and `keyway-cli hotkeys`: the first of all keys, by size or by use.
 *
 * Happy path: go over the keys of all shards at once (keys.h), ask each for one number, keep the highest; then ask
 * those few for the rest. Ctrl-C tells what was found so far. Which keys are used most the proxies know from
 * their samples (hot.h). Where they have none, the nodes are asked, which count only under an LFU policy.
 */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/json.h"
#include "cli/inspect/hot.h"
#include "cli/lib/command.h"
#include "cli/lib/json.h"
#include "cli/lib/keys.h"
#include "cli/lib/reply.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cli/lib/table.h"
#include "cli/lib/text.h"

enum { BIG = 1, HOT = 2, DEFAULT_TOP = 20, TOP_MAX = 1000, DEFAULT_SHARE = 10, PROGRESS_MS = 200 };

static struct {
    unsigned top, share, sample;
    bool replicas, lfu;
} request = {.top = DEFAULT_TOP, .share = DEFAULT_SHARE};

static const struct kw_cli_option options[] = {
    {"top", "N", "Show N keys (default: 20)", .number = &request.top, .min = 1, .max = TOP_MAX},
    {"share", "PERCENT", "Use at most this percentage of each node's time (default: 10)", .number = &request.share,
     .min = 1, .max = 100},
    {"sample", "N", "Scan only about N keys per shard (default: all keys)", .number = &request.sample, .min = 1,
     .max = UINT32_MAX},
    {"replicas", NULL,
     "Read the LFU counters of replicas instead of primaries. Use this if the proxies read from replicas.",
     .flag = &request.replicas, .actions = HOT},
    {"lfu", NULL, "Use the LFU counters even if the proxies have samples", .flag = &request.lfu, .actions = HOT},
    KW_CLI_PROXY_OPTION(HOT),
    KW_CLI_FLEET_OPTIONS,
    {0},
};

struct ranked {
    char *name; /* own */
    size_t len;
    unsigned node;    /* index in the fleet */
    long long number; /* bytes, uses a second, or the server's counter of uses */
    char type[16];
    long long elements, ttl_ms; /* -1: none */
};

struct ranks {
    struct kw_cli_fleet *fleet; /* ref */
    unsigned which;             /* BIG or HOT */
    struct ranked *first;       /* own; the highest first, `top` at most */
    unsigned count;
    unsigned proxies; /* whose samples are shown; 0: the nodes were asked */
    unsigned long long keys, seen;
    uint64_t begun_ms, told_ms;
    bool terminal;
};

/* ---- going over the keys */

static void rank(struct ranks *ranks, const char *name, size_t len, unsigned node, long long number) {
    if (number < 0 || (ranks->count == request.top && number <= ranks->first[request.top - 1].number)) return;
    uint64_t at = ranks->count < request.top ? ranks->count++ : request.top - 1;
    kw_free(ranks->first[at].name);
    for (; at > 0 && ranks->first[at - 1].number < number; at--) ranks->first[at] = ranks->first[at - 1];
    ranks->first[at] = (struct ranked){
        .name = kw_strndup(name, len),
        .len = len,
        .node = node,
        .number = number,
        .elements = -1,
        .ttl_ms = -1,
    };
}

static void see(void *ctx, const struct kw_cli_key *key) {
    rank(ctx, key->name->str, key->name->len, key->node, kw_cli_reply_int(key->answers[0], -1));
}

static void progress(void *ctx, unsigned long long seen) {
    struct ranks *ranks = ctx;
    uint64_t now_ms = kw_clock_ms(), took_ms = now_ms - ranks->begun_ms;
    if (!ranks->terminal || now_ms - ranks->told_ms < PROGRESS_MS) return;
    ranks->told_ms = now_ms;
    (void)printf("\r%llu of %llu keys", seen, ranks->keys);
    if (took_ms > 0) (void)printf(", %llu per second", seen * 1000 / took_ms);
    if (seen > 0 && seen < ranks->keys)
        (void)printf(", about %llus left", took_ms * (ranks->keys - seen) / seen / 1000 + 1);
    (void)fputs("\033[K", stdout);
    (void)fflush(stdout);
}

static void walk(struct ranks *ranks, const unsigned *nodes, unsigned count) {
    struct kw_cli_keys_walk walk = {
        .questions = {ranks->which == BIG ? "MEMORY USAGE" : "OBJECT FREQ"},
        .question_count = 1,
        .share = request.share,
        .most = request.sample,
        .see = see,
        .pause = progress,
        .ended = kw_cli_screen_ended,
        .ctx = ranks,
    };
    kw_cli_screen_watch();
    ranks->seen = kw_cli_keys_go(ranks->fleet, nodes, count, &walk);
    if (ranks->terminal) (void)fputs("\r\033[K", stdout);
}

/* ---- the few that are shown */

static const struct type_row {
    const char *type, *length;
} types[] = {
    {"string", "STRLEN"}, {"list", "LLEN"}, {"hash", "HLEN"}, {"set", "SCARD"}, {"zset", "ZCARD"}, {"stream", "XLEN"},
};

static long long ask_number(struct ranks *ranks, const struct ranked *key, const char *command) {
    redisReply *reply = kw_cli_fleet_command(&ranks->fleet->nodes[key->node], "%s %b", command, key->name, key->len);
    long long number = kw_cli_reply_int(reply, -1);
    freeReplyObject(reply);
    return number;
}

static void detail_ask(struct ranks *ranks, struct ranked *key) {
    redisReply *type = kw_cli_fleet_command(&ranks->fleet->nodes[key->node], "TYPE %b", key->name, key->len);
    (void)snprintf(key->type, sizeof(key->type), "%s", kw_cli_reply_text(type));
    freeReplyObject(type);
    key->ttl_ms = ask_number(ranks, key, "PTTL");
    for (size_t i = 0; i < KW_ARRAY_LEN(types); i++) {
        if (strcmp(types[i].type, key->type) == 0) key->elements = ask_number(ranks, key, types[i].length);
    }
}

/* ---- telling */

static void print(const struct ranks *ranks) {
    const char *use = ranks->proxies > 0 ? ">USES/S" : ">USE";
    char size[KW_CLI_AMOUNT_SIZE];
    struct kw_cli_grid grid = {
        .titles = {ranks->which == BIG ? ">SIZE" : use, "TYPE", ">LENGTH", ">TTL", "SHARD", "KEY"}};
    for (uint64_t i = 0; i < ranks->count; i++) {
        const struct ranked *key = &ranks->first[i];
        struct kw_str name = {0};
        kw_cli_keys_show(&name, key->name, key->len, SIZE_MAX);
        if (ranks->which == BIG)
            kw_cli_grid_text(&grid, kw_cli_amount_bytes(size, (unsigned long long)key->number));
        else
            kw_cli_grid_number(&grid, key->number);
        kw_cli_grid_text(&grid, key->type);
        kw_cli_grid_format(&grid, key->elements < 0 ? "-" : "%lld", key->elements);
        kw_cli_grid_format(&grid, key->ttl_ms < 0 ? "-" : "%llds", key->ttl_ms / 1000);
        kw_cli_grid_number(&grid, ranks->fleet->nodes[key->node].shard);
        kw_cli_grid_text(&grid, name.len > 0 ? name.data : "");
        kw_str_deinit(&name);
    }
    if (ranks->count > 0) kw_cli_grid_output(&grid, kw_cli_screen_width());
    if (ranks->proxies > 0)
        (void)printf("%s samples from %u %s over the last minute.\n",
                     ranks->count > 0 ? "\nBased on" : "No hot keys found in", ranks->proxies,
                     ranks->proxies == 1 ? "proxy" : "proxies");
    else
        (void)printf("%sScanned %llu of %llu keys.\n", ranks->count > 0 ? "\n" : "", ranks->seen, ranks->keys);
}

static json_t *to_json(const struct ranks *ranks) {
    json_t *first = json_array();
    for (const struct ranked *key = ranks->first; key < ranks->first + ranks->count; key++)
        json_array_append_new(first, json_pack("{so sI so sI sI si}", "key", kw_json_bytes(key->name, key->len),
                                               ranks->which == BIG ? "bytes" : "use", key->number, "type",
                                               kw_json_text(key->type), "length", key->elements, "ttl_ms", key->ttl_ms,
                                               "shard", ranks->fleet->nodes[key->node].shard));
    return json_pack("{sI sI si so}", "keys", ranks->keys, "seen", ranks->seen, "proxies", ranks->proxies, "first",
                     first);
}

static int tell(struct ranks *ranks, bool json) {
    for (unsigned i = 0; i < ranks->count; i++) detail_ask(ranks, &ranks->first[i]);
    if (json)
        kw_cli_json_print(to_json(ranks));
    else
        print(ranks);
    return kw_cli_fleet_complain(ranks->fleet) ? KW_EXIT_FAILED : KW_EXIT_OK;
}

/* ---- which nodes count uses */

/* `node`: one of the `count` that do not count uses. */
static void lfu_explain(const struct ranks *ranks, unsigned node, unsigned count, bool evicts) {
    const struct kw_topo_node *at = ranks->fleet->nodes[node].at;
    kw_report_error("Key access frequency is unavailable on %u of %u shards, because Redis tracks it only with an LFU "
                    "eviction policy. %s To enable it, run:",
                    count, ranks->fleet->shard_count,
                    evicts ? "With that policy, a node that reaches 'maxmemory' evicts keys that have a TTL."
                           : "These shards have no 'maxmemory' limit, so the policy will not evict any keys.");
    (void)fprintf(stderr, "      redis-cli -h %s -p %u CONFIG SET maxmemory-policy volatile-lfu%s\n", at->host,
                  at->port, count > 1 ? "   # repeat for the other shards" : "");
    (void)fprintf(stderr, "Then wait a few minutes and try again. Alternatively, pass --proxy to use a proxy's "
                          "samples, which work with any policy.\n");
}

/* Leaves only those that do. */
static unsigned lfu_choose(struct ranks *ranks, unsigned *nodes) {
    unsigned count = 0, others = 0, other = 0;
    bool evicts = false;
    redisReply **replies = kw_cli_fleet_ask(ranks->fleet, "INFO memory");
    for (unsigned i = 0; i < ranks->fleet->shard_count; i++) {
        const char *info = kw_cli_reply_text(replies[nodes[i]]);
        bool counts = kw_cli_info_is(info, "maxmemory_policy", "allkeys-lfu") ||
                      kw_cli_info_is(info, "maxmemory_policy", "volatile-lfu");
        if (counts) nodes[count++] = nodes[i];
        if (counts || info[0] == '\0') continue;
        if (others++ == 0) other = ranks->fleet->primaries[i];
        evicts = evicts || kw_cli_info_number(info, "maxmemory") > 0;
    }
    if (others > 0 && (count > 0 || ranks->proxies == 0)) lfu_explain(ranks, other, others, evicts);
    kw_cli_fleet_free(ranks->fleet, replies);
    return count;
}

/* ---- what the proxies know */

static void samples_take(struct ranks *ranks, const char *proxy) {
    struct kw_cli_hot hot;
    kw_cli_hot_ask(&hot, ranks->fleet, proxy, "HOTKEYS", request.top);
    ranks->proxies = hot.proxies;
    for (size_t i = 0; i < hot.count; i++) {
        const struct kw_cli_hot_row *row = &hot.rows[i];
        int owner = ranks->fleet->topology->owner[row->slot];
        if (owner >= 0) rank(ranks, row->name, row->len, (unsigned)owner, row->per_second);
    }
    kw_cli_hot_deinit(&hot);
}

/* ---- all together */

static void keys_count(struct ranks *ranks, const unsigned *nodes, unsigned count) {
    redisReply **replies = kw_cli_fleet_ask(ranks->fleet, "DBSIZE");
    for (unsigned i = 0; i < count; i++) ranks->keys += (unsigned long long)kw_cli_reply_int(replies[nodes[i]], 0);
    kw_cli_fleet_free(ranks->fleet, replies);
}

static int look(struct ranks *ranks, const struct kw_cli_context *cli) {
    unsigned *nodes = kw_calloc(ranks->fleet->shard_count + 1, sizeof(*nodes));
    int code = KW_EXIT_FAILED;
    ranks->terminal = kw_cli_screen_width() > 0 && !cli->json;
    ranks->first = kw_calloc(request.top, sizeof(*ranks->first));
    ranks->begun_ms = kw_clock_ms();
    kw_cli_fleet_choose(ranks->fleet, ranks->which == BIG || request.replicas, nodes);
    unsigned count = ranks->fleet->shard_count; /* of the nodes whose keys are gone over */
    if (ranks->which == HOT) {
        if (!request.lfu && !request.replicas) samples_take(ranks, cli->only_proxy);
        count = ranks->count > 0 ? 0 : lfu_choose(ranks, nodes);
    }
    if (count > 0) {
        ranks->proxies = 0;
        keys_count(ranks, nodes, count);
        walk(ranks, nodes, count);
    }
    if (count > 0 || ranks->proxies > 0) code = tell(ranks, cli->json);
    for (unsigned i = 0; i < ranks->count; i++) kw_free(ranks->first[i].name);
    kw_free(ranks->first);
    kw_free(nodes);
    return code;
}

static int bigkeys(struct kw_cli_context *cli) {
    return look(&(struct ranks){.fleet = &cli->fleet, .which = BIG}, cli);
}

static int hotkeys(struct kw_cli_context *cli) {
    return look(&(struct ranks){.fleet = &cli->fleet, .which = HOT}, cli);
}

const struct kw_cli_command kw_cli_command_bigkeys = {
    .name = "bigkeys",
    .run = bigkeys,
    .bit = BIG,
    .options = options,
    .needs = KW_CLI_FLEET,
    KW_CLI_FLEET_ARGS,
};
const struct kw_cli_command kw_cli_command_hotkeys = {
    .name = "hotkeys",
    .run = hotkeys,
    .bit = HOT,
    .options = options,
    .needs = KW_CLI_FLEET,
    KW_CLI_FLEET_ARGS,
};
