/*
 * `keyway-cli bigkeys` and `keyway-cli hotkeys`: the first of all keys, by size or by use.
 *
 * Happy path: go over the keys of all shards at once (keys.h), ask each for one number, keep the highest; then ask
 * those few for the rest. Ctrl-C tells what was found so far. Which keys are used most the proxies know from
 * their samples (hot.h). Where they have none, the nodes are asked, which count only under an LFU policy.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "cli/lib/command.h"
#include "cli/lib/help.h"
#include "cli/lib/hot.h"
#include "cli/lib/info.h"
#include "cli/lib/json.h"
#include "cli/lib/keys.h"
#include "cli/lib/reply.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cli/lib/table.h"
#include "cli/lib/text.h"

enum { OPT_TOP = KW_CLI_FLEET_OPT_LAST + 1, OPT_SHARE, OPT_SAMPLE, OPT_REPLICAS, OPT_LFU, OPT_PROXY };
enum { BIG = 1, HOT = 2, DEFAULT_TOP = 20, TOP_MAX = 1000, DEFAULT_SHARE = 10, PROGRESS_MS = 200 };

static const struct kw_cli_option options[] = {
    {"top", "N", "Show N keys (default: 20)", OPT_TOP, 0},
    {"share", "PERCENT", "Use at most this percentage of each node's time (default: 10)", OPT_SHARE, 0},
    {"sample", "N", "Scan only about N keys per shard (default: all keys)", OPT_SAMPLE, 0},
    {"replicas", NULL,
     "Read the LFU counters of replicas instead of primaries. Use this if the proxies read from replicas.",
     OPT_REPLICAS, HOT},
    {"lfu", NULL, "Use the LFU counters even if the proxies have samples", OPT_LFU, HOT},
    KW_CLI_PROXY_OPTION(OPT_PROXY, HOT),
    KW_CLI_FLEET_OPTIONS,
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
    struct kw_cli_fleet fleet;
    unsigned which;       /* BIG or HOT */
    struct ranked *first; /* own; the highest first, `top` at most */
    uint64_t count, top, share, sample;
    bool replicas, lfu;
    const char *proxy; /* borrowed; NULL: all */
    unsigned proxies;  /* whose samples are shown; 0: the nodes were asked */
    unsigned long long keys, seen;
    uint64_t begun_ms, told_ms;
    bool terminal;
};

/* ---- going over the keys */

static void rank(struct ranks *ranks, const char *name, size_t len, unsigned node, long long number) {
    if (number < 0 || (ranks->count == ranks->top && number <= ranks->first[ranks->top - 1].number)) return;
    uint64_t at = ranks->count < ranks->top ? ranks->count++ : ranks->top - 1;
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
        .share = (unsigned)ranks->share,
        .most = ranks->sample,
        .see = see,
        .pause = progress,
        .ended = kw_cli_screen_ended,
        .ctx = ranks,
    };
    kw_cli_screen_watch();
    ranks->seen = kw_cli_keys_go(&ranks->fleet, nodes, count, &walk);
    if (ranks->terminal) (void)fputs("\r\033[K", stdout);
}

/* ---- the few that are shown */

static const struct type_row {
    const char *type, *length;
} types[] = {
    {"string", "STRLEN"}, {"list", "LLEN"}, {"hash", "HLEN"}, {"set", "SCARD"}, {"zset", "ZCARD"}, {"stream", "XLEN"},
};

static redisReply *ask(struct ranks *ranks, const struct ranked *key, const char *command) {
    struct kw_cli_fleet_node *node = &ranks->fleet.nodes[key->node];
    if (node->link == NULL) return NULL;
    (void)redisAppendCommand(node->link, "%s %b", command, key->name, key->len);
    return kw_cli_fleet_reply(node);
}

static long long ask_number(struct ranks *ranks, const struct ranked *key, const char *command) {
    redisReply *reply = ask(ranks, key, command);
    long long number = kw_cli_reply_int(reply, -1);
    if (reply != NULL) freeReplyObject(reply);
    return number;
}

static void detail_ask(struct ranks *ranks, struct ranked *key) {
    redisReply *type = ask(ranks, key, "TYPE");
    (void)snprintf(key->type, sizeof(key->type), "%s", kw_cli_reply_text(type));
    if (type != NULL) freeReplyObject(type);
    key->ttl_ms = ask_number(ranks, key, "PTTL");
    for (size_t i = 0; i < KW_ARRAY_LEN(types); i++) {
        if (strcmp(types[i].type, key->type) == 0) key->elements = ask_number(ranks, key, types[i].length);
    }
}

/* ---- telling */

static void ttl_cell(struct kw_cli_grid *grid, long long ttl_ms) {
    if (ttl_ms < 0)
        kw_cli_grid_text(grid, "");
    else
        kw_cli_grid_format(grid, "%llds", ttl_ms / 1000);
}

static void print(const struct ranks *ranks, unsigned width, struct kw_str *out) {
    const char *use = ranks->proxies > 0 ? ">USES/S" : ">USE";
    const char *titles[] = {ranks->which == BIG ? ">SIZE" : use, "TYPE", ">LENGTH", ">TTL", "SHARD", "KEY"};
    char size[KW_CLI_AMOUNT_SIZE];
    struct kw_cli_grid grid;
    kw_cli_grid_init(&grid, titles, KW_ARRAY_LEN(titles));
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
        ttl_cell(&grid, key->ttl_ms);
        kw_cli_grid_number(&grid, ranks->fleet.nodes[key->node].shard);
        kw_cli_grid_text(&grid, name.len > 0 ? name.data : "");
        kw_str_deinit(&name);
    }
    if (ranks->count > 0) kw_cli_grid_print(&grid, width, out);
    kw_cli_grid_deinit(&grid);
    if (ranks->proxies > 0)
        kw_str_printf(out, "%s samples from %u %s over the last minute.\n",
                      ranks->count > 0 ? "\nBased on" : "No hot keys found in", ranks->proxies,
                      ranks->proxies == 1 ? "proxy" : "proxies");
    else
        kw_str_printf(out, "%sScanned %llu of %llu keys.\n", ranks->count > 0 ? "\n" : "", ranks->seen, ranks->keys);
}

static void json(const struct ranks *ranks, struct kw_str *out) {
    kw_str_printf(out, "{\"keys\": %llu, \"seen\": %llu, \"proxies\": %u, \"first\": [", ranks->keys, ranks->seen,
                  ranks->proxies);
    for (uint64_t i = 0; i < ranks->count; i++) {
        const struct ranked *key = &ranks->first[i];
        const redisReply name = {.type = REDIS_REPLY_STRING, .str = key->name, .len = key->len};
        kw_str_printf(out, "%s{\"key\": ", i > 0 ? ", " : "");
        kw_cli_json_value(out, &name);
        kw_str_printf(out, ", \"%s\": %lld, \"type\": ", ranks->which == BIG ? "bytes" : "use", key->number);
        kw_cli_json_text(out, key->type);
        kw_str_printf(out, ", \"length\": %lld, \"ttl_ms\": %lld, \"shard\": %u}", key->elements, key->ttl_ms,
                      ranks->fleet.nodes[key->node].shard);
    }
    kw_str_append_text(out, "]}\n");
}

static int tell(struct ranks *ranks) {
    struct kw_str out = {0};
    unsigned columns;
    unsigned rows;
    kw_cli_grid_terminal(&columns, &rows);
    for (uint64_t i = 0; i < ranks->count; i++) detail_ask(ranks, &ranks->first[i]);
    if (ranks->fleet.target->json)
        json(ranks, &out);
    else
        print(ranks, columns, &out);
    (void)fputs(out.data, stdout);
    kw_str_deinit(&out);
    return kw_cli_fleet_complain(&ranks->fleet) ? KW_EXIT_FAILED : KW_EXIT_OK;
}

/* ---- which nodes count uses */

/* `node`: one of the `count` that do not count uses. */
static void lfu_explain(const struct ranks *ranks, unsigned node, unsigned count, bool evicts) {
    const struct kw_topo_node *at = ranks->fleet.nodes[node].at;
    kw_report_error("Key access frequency is unavailable on %u of %u shards, because Redis tracks it only with an LFU "
                    "eviction policy. %s To enable it, run:",
                    count, ranks->fleet.shard_count,
                    evicts ? "With that policy, a node that reaches 'maxmemory' evicts keys that have a TTL."
                           : "These shards have no 'maxmemory' limit, so the policy will not evict any keys.");
    (void)fprintf(stderr, "      redis-cli -h %s -p %u CONFIG SET maxmemory-policy volatile-lfu%s\n", at->host,
                  at->port, count > 1 ? "   # repeat for the other shards" : "");
    (void)fprintf(stderr, "Then wait a few minutes and try again. Alternatively, pass --proxy to use a proxy's "
                          "samples, which work with any policy.\n");
}

/* Leaves only those that do. */
static unsigned lfu_choose(struct ranks *ranks, unsigned *nodes) {
    redisReply **replies = (redisReply **)kw_calloc(ranks->fleet.count + 1, sizeof(*replies));
    unsigned count = 0, others = 0, other = 0;
    bool evicts = false;
    kw_cli_fleet_ask(&ranks->fleet, "INFO memory", replies);
    for (unsigned i = 0; i < ranks->fleet.shard_count; i++) {
        const char *info = kw_cli_reply_text(replies[nodes[i]]);
        bool counts = kw_cli_info_is(info, "maxmemory_policy", "allkeys-lfu") ||
                      kw_cli_info_is(info, "maxmemory_policy", "volatile-lfu");
        if (counts) nodes[count++] = nodes[i];
        if (counts || info[0] == '\0') continue;
        if (others++ == 0) other = ranks->fleet.primaries[i];
        evicts = evicts || kw_cli_info_number(info, "maxmemory") > 0;
    }
    if (others > 0 && (count > 0 || ranks->proxies == 0)) lfu_explain(ranks, other, others, evicts);
    kw_cli_fleet_free(&ranks->fleet, replies);
    kw_free((void *)replies);
    return count;
}

/* ---- what the proxies know */

static void samples_take(struct ranks *ranks) {
    struct kw_cli_hot hot;
    kw_cli_hot_ask(&hot, &ranks->fleet, ranks->proxy, "HOTKEYS", (unsigned)ranks->top);
    ranks->proxies = hot.proxies;
    for (size_t i = 0; i < hot.count; i++) {
        const struct kw_cli_hot_row *row = &hot.rows[i];
        int owner = ranks->fleet.topology->owner[row->slot];
        if (owner >= 0) rank(ranks, row->name, row->len, (unsigned)owner, row->per_second);
    }
    kw_cli_hot_deinit(&hot);
}

/* ---- all together */

static void keys_count(struct ranks *ranks, const unsigned *nodes, unsigned count) {
    redisReply **replies = (redisReply **)kw_calloc(ranks->fleet.count + 1, sizeof(*replies));
    kw_cli_fleet_ask(&ranks->fleet, "DBSIZE", replies);
    for (unsigned i = 0; i < count; i++) ranks->keys += (unsigned long long)kw_cli_reply_int(replies[nodes[i]], 0);
    kw_cli_fleet_free(&ranks->fleet, replies);
    kw_free((void *)replies);
}

static int look(struct ranks *ranks) {
    unsigned *nodes = kw_calloc(ranks->fleet.shard_count + 1, sizeof(*nodes));
    unsigned columns;
    unsigned rows;
    int code = KW_EXIT_FAILED;
    kw_cli_grid_terminal(&columns, &rows);
    ranks->terminal = columns > 0 && !ranks->fleet.target->json;
    ranks->first = kw_calloc(ranks->top, sizeof(*ranks->first));
    ranks->begun_ms = kw_clock_ms();
    kw_cli_fleet_choose(&ranks->fleet, ranks->which == BIG || ranks->replicas, nodes);
    unsigned count = ranks->fleet.shard_count; /* of the nodes whose keys are gone over */
    if (ranks->which == HOT) {
        if (!ranks->lfu && !ranks->replicas) samples_take(ranks);
        count = ranks->count > 0 ? 0 : lfu_choose(ranks, nodes);
    }
    if (count > 0) {
        ranks->proxies = 0;
        keys_count(ranks, nodes, count);
        walk(ranks, nodes, count);
    }
    if (count > 0 || ranks->proxies > 0) code = tell(ranks);
    kw_free(nodes);
    return code;
}

static void ranks_free(struct ranks *ranks) {
    for (uint64_t i = 0; i < ranks->count; i++) kw_free(ranks->first[i].name);
    kw_free(ranks->first);
    kw_cli_fleet_close(&ranks->fleet);
}

static bool option_take(struct ranks *ranks, struct kw_cli_fleet_target *target, int id, const char *value) {
    switch (id) {
    case OPT_TOP: return kw_cli_args_number("--top", value, 1, TOP_MAX, &ranks->top);
    case OPT_SHARE: return kw_cli_args_number("--share", value, 1, 100, &ranks->share);
    case OPT_SAMPLE: return kw_cli_args_number("--sample", value, 1, UINT32_MAX, &ranks->sample);
    case OPT_PROXY: ranks->proxy = value; return true;
    case OPT_LFU: ranks->lfu = true; return true;
    case OPT_REPLICAS: ranks->replicas = true; return true;
    default: return kw_cli_fleet_target_take(target, id, value);
    }
}

static int run(unsigned which, int argc, char **argv) {
    const char *name = which == BIG ? "bigkeys" : "hotkeys";
    struct kw_cli_fleet_target target = {0};
    struct ranks ranks = {.which = which, .top = DEFAULT_TOP, .share = DEFAULT_SHARE};
    struct kw_cli_args args = {.argc = argc,
                               .argv = argv,
                               .command = name,
                               .options = options,
                               .option_count = KW_ARRAY_LEN(options),
                               .mask = which};
    int id;
    while ((id = kw_cli_args_next(&args)) != KW_CLI_ARGS_END) {
        if (id == KW_CLI_ARGS_HELP) return kw_cli_help(&args);
        if (!option_take(&ranks, &target, id, args.value)) return KW_EXIT_USAGE;
    }
    int code = kw_cli_fleet_open(&ranks.fleet, &target, name) ? look(&ranks) : KW_EXIT_FAILED;
    ranks_free(&ranks);
    return code;
}

int kw_cli_command_bigkeys(int argc, char **argv) {
    return run(BIG, argc, argv);
}

int kw_cli_command_hotkeys(int argc, char **argv) {
    return run(HOT, argc, argv);
}
