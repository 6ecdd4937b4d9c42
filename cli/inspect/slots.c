/*
 * `keyway-cli slots`: shows the slot map by shard, and the slots with the most memory, keys or CPU time.
 *
 * All primaries count their keys in parallel, with pipelines of CLUSTER COUNTKEYSINSLOT, which is O(1). An example key
 * from each of the largest slots usually reveals the hash tag responsible. CPU time per slot requires the server
 * setting 'cluster-slot-stats-enabled'.
 */
#include <stdlib.h>

#include "base/alloc.h"
#include "cli/command/command.h"
#include "cli/connect/key_names.h"
#include "cli/connect/node_pool.h"
#include "cli/inspect/hot_samples.h"
#include "cli/inspect/memory.h"
#include "cli/lib/format.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cluster/redis_reply.h"

enum { DEFAULT_TOP = 10, ROUNDS = 16, SHOWN_BYTES = 60 };
enum {
    HOT_KEYS = 1000,       /* smaller slots are never reported as skewed */
    HOT_PERCENT = 10,      /* of its shard's keys */
    HOT_TIME_PERCENT = 25, /* of its shard's CPU time */
};

static unsigned top = DEFAULT_TOP;

static const struct kw_cli_option options[] = {
    {"top", "N", "Show the N largest slots (default: 10)", .number = &top, .min = 1, .max = KW_SLOT_COUNT},
    KW_CLI_PROXY_OPTION(0),
    KW_CLI_NODE_POOL_OPTIONS,
    {0},
};

struct slot {
    unsigned slot, shard;        /* shard: its ID, or 0 if the slot is unassigned */
    unsigned long long keys, us; /* us: CPU time, or 0 if the server does not track it */
    char *name;                  /* owned; an example key, or NULL if not fetched */
    bool was_busy;               /* its first count failed with BUSY */
};

struct shard {
    unsigned id;
    const struct kw_topo_node *primary; /* borrowed */
    unsigned long long keys, bytes, us;
};

struct map {
    struct kw_cli_node_pool *pool; /* borrowed */
    struct slot *slots;            /* owned; KW_SLOT_COUNT entries, largest first */
    struct shard *shards;          /* owned */
    unsigned long long keys;
    struct kw_cli_hot hot;
    struct kw_cli_memory memory;
    bool has_cpu_stats; /* at least one server tracks CPU time per slot */
};

static struct shard *find_shard(const struct map *map, unsigned id) {
    return &map->shards[kw_cli_node_pool_shard_index(map->pool, id)];
}

/* ---- Counting */

/* Returns the primary that owns the slot, or NULL. */
static struct kw_cli_pool_node *owner_of(const struct map *map, unsigned slot) {
    int owner = map->pool->topology->owner[slot];
    return owner >= 0 ? &map->pool->nodes[owner] : NULL;
}

static unsigned shard_of(const struct map *map, unsigned slot) {
    return owner_of(map, slot) != NULL ? owner_of(map, slot)->shard : 0;
}

/* Frees the reply. */
static void add_count(struct map *map, struct slot *slot, redisReply *reply) {
    slot->keys = (unsigned long long)kw_redis_int(reply, 0);
    find_shard(map, slot->shard)->keys += slot->keys;
    map->keys += slot->keys;
    freeReplyObject(reply);
}

/* A round counts every ROUNDS-th slot, which gives each shard its share of the work. */
static void keys_count(struct map *map, unsigned round) {
    for (unsigned slot = round; slot < KW_SLOT_COUNT; slot += ROUNDS) {
        if (shard_of(map, slot) != 0 && owner_of(map, slot)->link != NULL)
            (void)redisAppendCommand(owner_of(map, slot)->link, "CLUSTER COUNTKEYSINSLOT %u", slot);
    }
    for (unsigned i = 0; i < map->pool->count; i++) kw_cli_pool_node_flush(&map->pool->nodes[i]);
    for (unsigned slot = round; slot < KW_SLOT_COUNT; slot += ROUNDS) {
        struct slot *at = &map->slots[slot];
        if (at->shard == 0) continue;
        redisReply *reply = kw_cli_pool_node_reply(owner_of(map, slot));
        at->was_busy = kw_redis_is_error(reply, "BUSY ");
        add_count(map, at, reply);
    }
    for (unsigned slot = round; slot < KW_SLOT_COUNT; slot += ROUNDS) {
        if (map->slots[slot].was_busy && !owner_of(map, slot)->stays_busy)
            add_count(map, &map->slots[slot],
                      kw_cli_pool_node_command(owner_of(map, slot), "CLUSTER COUNTKEYSINSLOT %u", slot));
    }
}

/* Parses CLUSTER SLOT-STATS: [slot, [name, value, ...]], ... "cpu-usec" appears only if the server tracks it. */
static void parse_slot_stats(struct map *map, const redisReply *stats) {
    for (size_t i = 0; i < kw_redis_len(stats); i++) {
        const redisReply *row = kw_redis_at(stats, i), *us = kw_redis_map_get(kw_redis_at(row, 1), "cpu-usec");
        long long slot = kw_redis_int(kw_redis_at(row, 0), -1);
        if (us == NULL || slot < 0 || slot >= KW_SLOT_COUNT || map->slots[slot].shard == 0) continue;
        struct shard *shard = find_shard(map, map->slots[slot].shard);
        map->slots[slot].us = (unsigned long long)kw_redis_int(us, 0);
        shard->us += map->slots[slot].us;
        map->has_cpu_stats = true;
    }
}

static void fetch_node_stats(struct map *map) {
    redisReply **replies = kw_cli_node_pool_broadcast(map->pool, "INFO memory");
    for (unsigned i = 0; i < map->pool->shard_count; i++) {
        const char *info = kw_redis_string(replies[map->pool->primaries[i]]);
        map->shards[i].bytes = (unsigned long long)kw_redis_info_number(info, "used_memory");
    }
    kw_cli_node_pool_free_replies(map->pool, replies);
    replies = kw_cli_node_pool_broadcast(map->pool, "CLUSTER SLOT-STATS SLOTSRANGE 0 16383");
    for (unsigned i = 0; i < map->pool->shard_count; i++) parse_slot_stats(map, replies[map->pool->primaries[i]]);
    kw_cli_node_pool_free_replies(map->pool, replies);
}

static int by_keys(const void *a, const void *b) {
    const struct slot *one = a, *other = b;
    if (one->keys != other->keys) return one->keys > other->keys ? -1 : 1;
    return one->slot < other->slot ? -1 : 1;
}

static int by_time(const void *a, const void *b) {
    const struct slot *one = a, *other = b;
    if (one->us != other->us) return one->us > other->us ? -1 : 1;
    return one->slot < other->slot ? -1 : 1;
}

/* Fetches an example key for each of the top slots. There are too few to need a pipeline. */
static void fetch_example_keys(struct map *map) {
    for (uint64_t i = 0; i < top; i++) {
        struct slot *slot = &map->slots[i];
        if (slot->keys == 0 || slot->name != NULL) continue;
        redisReply *reply =
            kw_cli_pool_node_command(owner_of(map, slot->slot), "CLUSTER GETKEYSINSLOT %u 1", slot->slot);
        const redisReply *name = kw_redis_at(reply, 0);
        struct kw_str shown = {0};
        if (kw_redis_is(name, REDIS_REPLY_STRING)) kw_cli_keys_format(&shown, name->str, name->len, SHOWN_BYTES);
        slot->name = shown.data;
        freeReplyObject(reply);
    }
}

/* ---- Text output */

static void ranges_print(const struct map *map, unsigned shard, struct kw_str *out) {
    const struct kw_topology *topology = map->pool->topology;
    int owner = (int)map->pool->primaries[shard];
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (topology->owner[slot] != owner) continue;
        unsigned first = slot;
        while (slot + 1 < KW_SLOT_COUNT && topology->owner[slot + 1] == owner) slot++;
        kw_str_printf(out, slot > first ? "%s%u-%u" : "%s%u", out->len > 0 ? " " : "", first, slot);
    }
}

static void percent_cell(struct kw_cli_table *table, unsigned long long part, unsigned long long total) {
    kw_cli_table_format(table, "%.1f%%", kw_cli_amount_percent(part, total));
}

static void shards_print(const struct map *map, unsigned width, struct kw_str *out) {
    struct kw_cli_table table = {
        .titles = {"#", "PRIMARY", ">SLOTS", ">SHARE", ">KEYS", ">SHARE", ">MEMORY", "RANGES"}};
    for (unsigned i = 0; i < map->pool->shard_count; i++) {
        const struct shard *shard = &map->shards[i];
        struct kw_str ranges = {0};
        char size[KW_CLI_AMOUNT_SIZE];
        ranges_print(map, i, &ranges);
        kw_cli_table_number(&table, shard->id);
        kw_cli_table_text(&table, shard->primary->addr);
        kw_cli_table_number(&table, shard->primary->slot_count);
        percent_cell(&table, shard->primary->slot_count, KW_SLOT_COUNT);
        kw_cli_table_format(&table, "%llu", shard->keys);
        percent_cell(&table, shard->keys, map->keys);
        kw_cli_table_text(&table, kw_cli_amount_bytes(size, shard->bytes));
        kw_cli_table_text(&table, ranges.data);
        kw_str_deinit(&ranges);
    }
    kw_cli_table_print(&table, width, out);
}

static void top_print(const struct map *map, bool time, unsigned width, struct kw_str *out) {
    char amount[KW_CLI_AMOUNT_SIZE];
    struct kw_cli_table table = {.titles = {">SLOT", "SHARD", time ? ">TIME" : ">KEYS", ">OF SHARD", "EXAMPLE KEY"}};
    for (uint64_t i = 0; i < top; i++) {
        const struct slot *slot = &map->slots[i];
        if ((time ? slot->us : slot->keys) == 0) break;
        const struct shard *shard = find_shard(map, slot->shard);
        kw_cli_table_number(&table, slot->slot);
        kw_cli_table_number(&table, slot->shard);
        if (time)
            kw_cli_table_text(&table, kw_cli_amount_time(amount, (double)slot->us));
        else
            kw_cli_table_format(&table, "%llu", slot->keys);
        percent_cell(&table, time ? slot->us : slot->keys, time ? shard->us : shard->keys);
        kw_cli_table_text(&table, slot->name != NULL ? slot->name : "");
    }
    if (table.cells > 0) kw_cli_table_print(&table, width, out);
    if (table.cells == 0) kw_str_append_text(out, "None.\n");
}

/* Warns of top slots that dominate their shard. */
static void skew_print(const struct map *map, bool time, struct kw_str *out) {
    for (uint64_t i = 0; i < top; i++) {
        const struct slot *slot = &map->slots[i];
        if (slot->shard == 0) continue;
        const struct shard *shard = find_shard(map, slot->shard);
        bool hot = time ? slot->us * 100 >= shard->us * HOT_TIME_PERCENT && slot->us > 0
                        : slot->keys >= HOT_KEYS && slot->keys * 100 >= shard->keys * HOT_PERCENT;
        if (!hot) continue;
        kw_str_printf(
            out,
            "Slot %u %s %.0f%% of its shard's %s. Adding shards does not split a slot. Use more specific hash tags.\n",
            slot->slot, time ? "uses" : "holds",
            kw_cli_amount_percent(time ? slot->us : slot->keys, time ? shard->us : shard->keys),
            time ? "CPU time" : "keys");
    }
}

static void busiest_print(const struct map *map, unsigned width, struct kw_str *out) {
    struct kw_cli_table table = {.titles = {">SLOT", "SHARD", ">USES/S"}};
    for (size_t i = 0; i < map->hot.count; i++) {
        const struct kw_cli_hot_row *row = &map->hot.rows[i];
        kw_cli_table_number(&table, row->slot);
        kw_cli_table_number(&table, shard_of(map, row->slot));
        kw_cli_table_number(&table, row->per_second);
    }
    kw_str_append_text(out, "\nBUSIEST SLOTS (last minute; run `keyway-cli hotkeys` to see the keys)\n");
    kw_cli_table_print(&table, width, out);
}

static void print(struct map *map, struct kw_str *out) {
    unsigned columns = kw_cli_screen_width();
    shards_print(map, columns, out);
    unsigned unassigned = KW_SLOT_COUNT - map->pool->topology->owned_slots;
    if (unassigned > 0) kw_str_printf(out, "Unassigned slots: %u. Run `keyway-cli doctor` for details.\n", unassigned);
    kw_cli_memory_print(&map->memory, KW_CLI_MEMORY_SLOTS, top, out);
    if (map->memory.is_partial && map->memory.keys < map->keys)
        kw_str_printf(out, "Only %llu of %llu keys were measured. Run `keyway-cli memory` to measure all.\n",
                      map->memory.keys, map->keys);
    kw_str_append_text(out, "\nSLOTS WITH THE MOST KEYS\n");
    top_print(map, false, columns, out);
    skew_print(map, false, out);
    if (map->hot.count > 0) busiest_print(map, columns, out);
    if (!map->has_cpu_stats) return;
    qsort(map->slots, KW_SLOT_COUNT, sizeof(*map->slots), by_time);
    fetch_example_keys(map);
    kw_str_append_text(out, "\nSLOTS WITH THE MOST CPU TIME (since the node started)\n");
    top_print(map, true, columns, out);
    skew_print(map, true, out);
}

/* ---- JSON output */

static json_t *to_json(const struct map *map) {
    json_t *shards = json_array(), *slots = json_array(), *used = json_array();
    for (unsigned i = 0; i < map->pool->shard_count; i++) {
        const struct shard *shard = &map->shards[i];
        struct kw_str ranges = {0};
        ranges_print(map, i, &ranges);
        json_array_append_new(shards, json_pack("{si so si sI sI ss}", "number", shard->id, "primary",
                                                kw_json_text(shard->primary->addr), "slots", shard->primary->slot_count,
                                                "keys", shard->keys, "bytes", shard->bytes, "ranges", ranges.data));
        kw_str_deinit(&ranges);
    }
    for (const struct slot *slot = map->slots; slot < map->slots + top && slot->shard > 0; slot++) {
        json_t *object = json_pack("{si si sI}", "slot", slot->slot, "shard", slot->shard, "keys", slot->keys);
        if (map->has_cpu_stats) kw_cli_json_add(object, "{sI}", "cpu_usec", slot->us);
        json_array_append_new(slots, kw_cli_json_add(object, "{ss?}", "key", slot->name));
    }
    for (size_t i = 0; i < map->hot.count; i++) {
        const struct kw_cli_hot_row *row = &map->hot.rows[i];
        json_array_append_new(used, json_pack("{si si sI}", "slot", row->slot, "shard", shard_of(map, row->slot),
                                              "per_second", row->per_second));
    }
    return json_pack("{sI so so so so sb}", "keys", map->keys, "shards", shards, "slots", slots, "used", used, "memory",
                     kw_cli_memory_json(&map->memory, KW_CLI_MEMORY_SLOTS, top), "memory_partial",
                     map->memory.is_partial);
}

/* ---- Command */

static int inspect(struct map *map, const struct kw_cli_context *cli) {
    struct kw_str out = {0};
    map->slots = kw_calloc(KW_SLOT_COUNT, sizeof(*map->slots));
    map->shards = kw_calloc(map->pool->shard_count + 1, sizeof(*map->shards));
    for (unsigned i = 0; i < map->pool->shard_count; i++) {
        const struct kw_cli_pool_node *primary = &map->pool->nodes[map->pool->primaries[i]];
        map->shards[i] = (struct shard){.id = primary->shard, .primary = primary->topo};
    }
    for (unsigned i = 0; i < KW_SLOT_COUNT; i++) map->slots[i] = (struct slot){.slot = i, .shard = shard_of(map, i)};
    kw_cli_hot_fetch(&map->hot, map->pool, cli->only_proxy, "HOTSLOTS", top);
    for (unsigned round = 0; round < ROUNDS; round++) keys_count(map, round);
    fetch_node_stats(map);
    kw_cli_memory_scan(&map->memory, map->pool, KW_CLI_MEMORY_LIMIT_MS);
    qsort(map->slots, KW_SLOT_COUNT, sizeof(*map->slots), by_keys);
    fetch_example_keys(map);
    if (cli->json)
        kw_cli_json_print(to_json(map));
    else
        print(map, &out);
    kw_cli_output(&out);
    return kw_cli_node_pool_report_unreachable(map->pool) ? KW_EXIT_FAILED : KW_EXIT_OK;
}

static int run(struct kw_cli_context *cli) {
    struct map map = {.pool = &cli->pool};
    int code = inspect(&map, cli);
    for (unsigned i = 0; i < KW_SLOT_COUNT; i++) kw_free(map.slots[i].name);
    kw_free(map.slots);
    kw_free(map.shards);
    kw_cli_memory_deinit(&map.memory);
    kw_cli_hot_deinit(&map.hot);
    return code;
}

const struct kw_cli_command kw_cli_command_slots = {
    .name = "slots",
    .run = run,
    .options = options,
    .needs = KW_CLI_NODE_POOL | KW_CLI_SERVICE_OPTIONAL,
    KW_CLI_NODE_POOL_ARGS,
};
