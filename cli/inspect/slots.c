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
#include "cli/connect/naming.h"
#include "cli/connect/node_pool.h"
#include "cli/inspect/hot_samples.h"
#include "cli/inspect/memory.h"
#include "cli/lib/format.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cli/lib/table.h"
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

/* What the slots are ranked by. CPU time is in microseconds, and is 0 if the server does not track it. */
enum measure { KEYS, TIME, MEASURES };

struct slot {
    unsigned slot;
    int owner; /* index in the pool, or -1 */
    unsigned long long amounts[MEASURES];
    char *name;    /* owned; an example key, or NULL if not fetched */
    bool was_busy; /* its first count failed with BUSY */
};

struct map {
    struct kw_cli_node_pool *pool;          /* borrowed */
    struct slot *slots;                     /* owned; KW_SLOT_COUNT entries, largest first */
    unsigned long long (*totals)[MEASURES]; /* owned; of each node in the pool */
    unsigned long long keys;
    struct kw_cli_hot_samples hot;
    struct kw_cli_memory memory;
    bool has_cpu_stats; /* at least one server tracks CPU time per slot */
};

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
    slot->amounts[KEYS] = (unsigned long long)kw_redis_reply_int(reply, 0);
    map->totals[slot->owner][KEYS] += slot->amounts[KEYS];
    map->keys += slot->amounts[KEYS];
    freeReplyObject(reply);
}

/* A round counts every ROUNDS-th slot, which gives each shard its share of the work. */
static void keys_count(struct map *map, unsigned round) {
    for (unsigned slot = round; slot < KW_SLOT_COUNT; slot += ROUNDS) {
        if (owner_of(map, slot) != NULL && owner_of(map, slot)->link != NULL)
            (void)redisAppendCommand(owner_of(map, slot)->link, "CLUSTER COUNTKEYSINSLOT %u", slot);
    }
    for (unsigned i = 0; i < map->pool->count; i++) kw_cli_node_pool_flush(&map->pool->nodes[i]);
    for (unsigned slot = round; slot < KW_SLOT_COUNT; slot += ROUNDS) {
        struct slot *at = &map->slots[slot];
        if (at->owner < 0) continue;
        redisReply *reply = kw_cli_node_pool_reply(owner_of(map, slot));
        at->was_busy = kw_redis_reply_is_error(reply, "BUSY ");
        add_count(map, at, reply);
    }
    for (unsigned slot = round; slot < KW_SLOT_COUNT; slot += ROUNDS) {
        if (map->slots[slot].was_busy && !owner_of(map, slot)->stays_busy)
            add_count(map, &map->slots[slot],
                      kw_cli_node_pool_command(owner_of(map, slot), "CLUSTER COUNTKEYSINSLOT %u", slot));
    }
}

/* Parses CLUSTER SLOT-STATS: [slot, [name, value, ...]], ... "cpu-usec" appears only if the server tracks it. */
static void parse_slot_stats(struct map *map, const redisReply *stats) {
    KW_REDIS_REPLY_FOREACH (row, stats) {
        const redisReply *us = kw_redis_reply_map_get(kw_redis_reply_at(row, 1), "cpu-usec");
        long long slot = kw_redis_reply_int(kw_redis_reply_at(row, 0), -1);
        if (us == NULL || slot < 0 || slot >= KW_SLOT_COUNT || map->slots[slot].owner < 0) continue;
        map->slots[slot].amounts[TIME] = (unsigned long long)kw_redis_reply_int(us, 0);
        map->totals[map->slots[slot].owner][TIME] += map->slots[slot].amounts[TIME];
        map->has_cpu_stats = true;
    }
}

static void measure_slots(struct map *map) {
    for (unsigned i = 0; i < KW_SLOT_COUNT; i++)
        map->slots[i] = (struct slot){i, .owner = map->pool->topology->owner[i]};
    for (unsigned round = 0; round < ROUNDS; round++) keys_count(map, round);
    redisReply **replies = kw_cli_node_pool_broadcast(map->pool, "CLUSTER SLOT-STATS SLOTSRANGE 0 16383");
    for (unsigned i = 0; i < map->pool->shard_count; i++) parse_slot_stats(map, replies[map->pool->primaries[i]]);
    kw_cli_node_pool_free_replies(map->pool, replies);
    kw_cli_memory_scan(&map->memory, map->pool, KW_CLI_MEMORY_LIMIT_MS);
}

static int largest_first(const void *a, const void *b, void *measure) {
    const struct slot *one = a, *other = b;
    enum measure by = *(enum measure *)measure;
    if (one->amounts[by] != other->amounts[by]) return one->amounts[by] > other->amounts[by] ? -1 : 1;
    return one->slot < other->slot ? -1 : 1;
}

/* Sorts the slots, and fetches an example key for each of the top ones. There are too few to need a pipeline. */
static void rank_slots(struct map *map, enum measure by) {
    qsort_r(map->slots, KW_SLOT_COUNT, sizeof(*map->slots), largest_first, &by);
    for (uint64_t i = 0; i < top; i++) {
        struct slot *slot = &map->slots[i];
        if (slot->amounts[KEYS] == 0 || slot->name != NULL) continue;
        redisReply *reply =
            kw_cli_node_pool_command(owner_of(map, slot->slot), "CLUSTER GETKEYSINSLOT %u 1", slot->slot);
        const redisReply *name = kw_redis_reply_at(reply, 0);
        struct kw_str shown = {0};
        if (kw_redis_reply_is(name, REDIS_REPLY_STRING))
            kw_cli_naming_format(&shown, name->str, name->len, SHOWN_BYTES);
        slot->name = shown.data;
        freeReplyObject(reply);
    }
}

/* ---- Output */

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

/* Appends a table of the shards, and returns them as a new array. */
static json_t *list_shards(const struct map *map, struct kw_str *out) {
    struct kw_cli_table table = {
        .titles = {"#", "PRIMARY", ">SLOTS", ">SHARE", ">KEYS", ">SHARE", ">MEMORY", "RANGES"}};
    redisReply **infos = kw_cli_node_pool_broadcast(map->pool, "INFO memory");
    json_t *shards = json_array();
    for (unsigned i = 0; i < map->pool->shard_count; i++) {
        unsigned index = map->pool->primaries[i], id = map->pool->nodes[index].shard;
        const struct kw_topo_node *primary = map->pool->nodes[index].topo;
        unsigned long long keys = map->totals[index][KEYS];
        long long bytes = kw_redis_reply_info_number(kw_redis_reply_string(infos[index]), "used_memory");
        struct kw_str ranges = {0};
        ranges_print(map, i, &ranges);
        KW_CLI_ROW(&table, KW_CLI_NUMBER(id), primary->addr, KW_CLI_NUMBER(primary->slot_count),
                   KW_CLI_PERCENT(primary->slot_count, KW_SLOT_COUNT), KW_CLI_NUMBER(keys),
                   KW_CLI_PERCENT(keys, map->keys), KW_CLI_BYTES(bytes), ranges.data);
        json_array_append_new(shards, json_pack("{si so si sI sI ss}", "number", id, "primary",
                                                kw_json_text(primary->addr), "slots", primary->slot_count, "keys", keys,
                                                "bytes", bytes, "ranges", ranges.data));
        kw_str_deinit(&ranges);
    }
    kw_cli_node_pool_free_replies(map->pool, infos);
    kw_cli_table_print(&table, kw_cli_screen_width(), out);
    return shards;
}

/* Appends the top slots, and warns of those that dominate their shard. */
static void top_print(struct map *map, enum measure by, const char *heading, struct kw_str *out) {
    bool time = by == TIME;
    struct kw_cli_table table = {.titles = {">SLOT", "SHARD", time ? ">TIME" : ">KEYS", ">OF SHARD", "EXAMPLE KEY"}};
    struct kw_str warnings = {0};
    rank_slots(map, by);
    for (const struct slot *slot = map->slots; slot < map->slots + top && slot->amounts[by] > 0; slot++) {
        unsigned long long amount = slot->amounts[by];
        double percent = kw_cli_format_percent(amount, map->totals[slot->owner][by]);
        KW_CLI_ROW(&table, KW_CLI_NUMBER(slot->slot), KW_CLI_NUMBER(shard_of(map, slot->slot)),
                   time ? KW_CLI_TIME(amount) : KW_CLI_NUMBER(amount), KW_CLI_TEXT("%.1f%%", percent), slot->name);
        if (time ? percent < HOT_TIME_PERCENT : amount < HOT_KEYS || percent < HOT_PERCENT) continue;
        kw_cli_format_line(
            &warnings,
            "Slot %u %s %.0f%% of its shard's %s. Adding shards does not split a slot. Use more specific hash tags.",
            slot->slot, time ? "uses" : "holds", percent, time ? "CPU time" : "keys");
    }
    if (table.cells == 0) kw_str_printf(out, "%sNone.\n", heading);
    kw_cli_table_section(&table, heading, out);
    if (warnings.len > 0) kw_str_append_text(out, warnings.data);
    kw_str_deinit(&warnings);
}

static void busiest_print(const struct map *map, struct kw_str *out) {
    struct kw_cli_table table = {.titles = {">SLOT", "SHARD", ">USES/S"}};
    for (size_t i = 0; i < map->hot.count; i++) {
        const struct kw_cli_hot_sample *row = &map->hot.rows[i];
        KW_CLI_ROW(&table, KW_CLI_NUMBER(row->slot), KW_CLI_NUMBER(shard_of(map, row->slot)),
                   KW_CLI_NUMBER(row->per_second));
    }
    kw_cli_table_section(&table, "\nBUSIEST SLOTS (last minute; run `keyway-cli hotkeys` to see the keys)\n", out);
}

static void rankings_print(struct map *map, struct kw_str *out) {
    unsigned unassigned = KW_SLOT_COUNT - map->pool->topology->owned_slots;
    if (unassigned > 0) kw_str_printf(out, "Unassigned slots: %u. Run `keyway-cli doctor` for details.\n", unassigned);
    kw_cli_memory_print(&map->memory, KW_CLI_MEMORY_SLOTS, top, out);
    if (map->memory.is_partial && map->memory.keys < map->keys)
        kw_str_printf(out, "Only %llu of %llu keys were measured. Run `keyway-cli memory` to measure all.\n",
                      map->memory.keys, map->keys);
    top_print(map, KEYS, "\nSLOTS WITH THE MOST KEYS\n", out);
    busiest_print(map, out);
    if (map->has_cpu_stats) top_print(map, TIME, "\nSLOTS WITH THE MOST CPU TIME (since the node started)\n", out);
}

static json_t *to_json(struct map *map, json_t *shards) {
    json_t *slots = json_array(), *used = json_array();
    rank_slots(map, KEYS);
    for (const struct slot *slot = map->slots; slot < map->slots + top && slot->owner >= 0; slot++) {
        json_t *object = json_pack("{si si sI}", "slot", slot->slot, "shard", shard_of(map, slot->slot), "keys",
                                   slot->amounts[KEYS]);
        if (map->has_cpu_stats) kw_cli_json_add(object, "{sI}", "cpu_usec", slot->amounts[TIME]);
        json_array_append_new(slots, kw_cli_json_add(object, "{ss?}", "key", slot->name));
    }
    for (size_t i = 0; i < map->hot.count; i++) {
        const struct kw_cli_hot_sample *row = &map->hot.rows[i];
        json_array_append_new(used, json_pack("{si si sI}", "slot", row->slot, "shard", shard_of(map, row->slot),
                                              "per_second", row->per_second));
    }
    return json_pack("{sI so so so so sb}", "keys", map->keys, "shards", shards, "slots", slots, "used", used, "memory",
                     kw_cli_memory_json(&map->memory, KW_CLI_MEMORY_SLOTS, top), "memory_partial",
                     map->memory.is_partial);
}

/* ---- Command */

static int run(struct kw_cli_context *cli) {
    struct map map = {.pool = &cli->pool};
    struct kw_str out = {0};
    map.slots = kw_calloc(KW_SLOT_COUNT, sizeof(*map.slots));
    map.totals = kw_calloc(cli->pool.count + 1, sizeof(*map.totals));
    kw_cli_hot_samples_fetch(&map.hot, &cli->pool, cli->only_proxy, "HOTSLOTS", top);
    measure_slots(&map);
    json_t *json = to_json(&map, list_shards(&map, &out));
    rankings_print(&map, &out);
    kw_cli_command_print_result(&out, json);
    for (unsigned i = 0; i < KW_SLOT_COUNT; i++) kw_free(map.slots[i].name);
    kw_free(map.slots);
    kw_free(map.totals);
    kw_cli_memory_deinit(&map.memory);
    kw_cli_hot_samples_deinit(&map.hot);
    return kw_cli_node_pool_report_unreachable(&cli->pool) ? KW_EXIT_FAILED : KW_EXIT_OK;
}

const struct kw_cli_command kw_cli_slots_command = {
    .name = "slots",
    .run = run,
    .options = options,
    .needs = KW_CLI_NODE_POOL | KW_CLI_SERVICE_OPTIONAL,
    KW_CLI_NODE_POOL_ARGS,
};
