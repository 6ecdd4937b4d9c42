/*
 * `keyway-cli memory`: shows memory by node, key, key prefix and slot, and stores the result for the status page.
 *
 * Only a scan of every key finds one large key among many small ones. MEMORY USAGE extrapolates from the first elements
 * of a key, and can be wrong a hundredfold, but measuring all of them blocks the node. So the scan samples a few, and
 * every key that may have more elements is measured again, with as many samples as take a few milliseconds.
 */
#include "cli/inspect/memory.h"

#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/table.h"
#include "cli/command/command.h"
#include "cli/connect/key_scan.h"
#include "cli/connect/naming.h"
#include "cli/lib/format.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cli/lib/table.h"
#include "cluster/keyspace/key_prefix.h"
#include "cluster/redis_reply.h"
#include "cluster/slot.h"

#define MEASURE_AGAIN "MEMORY USAGE %b SAMPLES 20000"
#define MEASURE_ALONE "MEMORY USAGE %.*s SAMPLES 20000"

enum { TOP_MAX = 200, SHOWN_BYTES = 60, DEFAULT_TOP = 10, NOTICE_KEYS = 100000 };
enum { SHARE_PERCENT = 25 };    /* of each node's time */
enum { SMALL_BYTES = 1024 };    /* a smaller key has no more elements than the scan samples */
enum { BATCH_BYTES = 1 << 20 }; /* of the keys in a pipeline; this limits their elements, and so the node's pause */
enum { PREFIXES_MAX = 100000 }; /* prefixes of two segments may use half of these */

/* ---- Scanning */

struct key {
    struct kw_str name; /* owned; as stored */
    unsigned node;
    long long bytes;
    bool is_measured;
};

struct prefix {
    struct kw_table_node entry;
    struct prefix *parent; /* the prefix of one segment that includes it, or NULL */
    long long keys, bytes;
    bool is_redundant; /* a longer prefix has all of its keys */
    char name[KW_KEY_PREFIX_SIZE];
};

struct scan {
    struct kw_cli_memory *memory;
    struct kw_cli_node_pool *pool;
    struct key *estimated; /* owned; the keys of this round that must be measured again */
    size_t estimated_count;
    bool needs_notice;
    struct kw_table prefixes;
    struct key largest[TOP_MAX], *smallest; /* unordered */
    struct slot {
        long long keys, bytes;
        struct key largest;
    } slots[KW_SLOT_COUNT];
};

static struct prefix *prefix_at(struct kw_table_node *entry) {
    return entry != NULL ? KW_CONTAINER_OF(entry, struct prefix, entry) : NULL;
}

/* Returns the longest prefix of the key, or NULL if there are too many. */
static struct prefix *prefix_of(struct scan *scan, struct kw_arg key) {
    struct prefix *longest = NULL;
    for (unsigned depth = 1; depth <= 2; depth++) {
        char name[KW_KEY_PREFIX_SIZE];
        kw_key_prefix(key, depth, name);
        struct prefix *prefix = prefix_at(kw_table_find(&scan->prefixes, name, strlen(name)));
        if (prefix == NULL && scan->prefixes.count < PREFIXES_MAX / depth) {
            prefix = kw_calloc(1, sizeof(*prefix));
            prefix->parent = longest;
            memcpy(prefix->name, name, strlen(name) + 1);
            kw_table_add(&scan->prefixes, &prefix->entry, prefix->name, strlen(name));
        }
        if (prefix != NULL) longest = prefix;
    }
    return longest;
}

/* Returns true if it has replaced `key`. */
static bool keep_larger(struct key *key, struct kw_arg name, unsigned node, long long bytes) {
    if (bytes <= key->bytes) return false;
    kw_str_set(&key->name, name.data, name.len);
    key->node = node;
    key->bytes = bytes;
    return true;
}

static void count_key(struct scan *scan, struct kw_arg name, unsigned node, long long bytes) {
    if (bytes <= 0) return; /* it was deleted */
    struct slot *slot = &scan->slots[kw_slot_of_key(name.data, name.len)];
    slot->keys++;
    slot->bytes += bytes;
    (void)keep_larger(&slot->largest, name, node, bytes);
    for (struct prefix *prefix = prefix_of(scan, name); prefix != NULL; prefix = prefix->parent) {
        prefix->keys++;
        prefix->bytes += bytes;
    }
    if (!keep_larger(scan->smallest, name, node, bytes)) return;
    for (struct key *other = scan->largest; other < scan->largest + TOP_MAX; other++) {
        if (other->bytes < scan->smallest->bytes) scan->smallest = other;
    }
}

static void on_key(void *ctx, const struct kw_cli_key *key) {
    struct scan *scan = ctx;
    struct key found = {.node = key->node, .bytes = kw_redis_reply_int(key->replies[0], 0)};
    scan->memory->is_partial |= kw_redis_reply_is(key->replies[0], REDIS_REPLY_ERROR);
    if (found.bytes <= SMALL_BYTES) {
        count_key(scan, (struct kw_arg){key->name->str, key->name->len}, key->node, found.bytes);
        return;
    }
    kw_str_append(&found.name, key->name->str, key->name->len);
    scan->estimated = kw_realloc(scan->estimated, (scan->estimated_count + 1) * sizeof(found));
    scan->estimated[scan->estimated_count++] = found;
}

static struct kw_arg name_of(const struct key *key) {
    return (struct kw_arg){key->name.len > 0 ? key->name.data : "", key->name.len};
}

/* Frees the reply. */
static void store_size(struct key *key, redisReply *reply) {
    key->is_measured = reply != NULL && reply->type != REDIS_REPLY_ERROR;
    if (key->is_measured) key->bytes = kw_redis_reply_int(reply, 0);
    freeReplyObject(reply);
}

/* Measures and counts as many of the keys as fit in one pipeline. Returns their number. */
static size_t measure_batch(struct scan *scan, struct key *keys, size_t count) {
    struct kw_cli_pool_node *node = &scan->pool->nodes[keys->node];
    struct key *end = keys;
    for (long long bytes = 0; end < keys + count && end->node == keys->node && bytes < BATCH_BYTES; end++) {
        bytes += end->bytes;
        if (node->link != NULL) (void)redisAppendCommand(node->link, MEASURE_AGAIN, name_of(end).data, end->name.len);
    }
    for (struct key *key = keys; key < end; key++) store_size(key, kw_cli_node_pool_reply(node));
    for (struct key *key = keys; key < end; key++) {
        /* A single command waits for a lock, and for a script that has made the node reply BUSY. */
        if (!key->is_measured) store_size(key, kw_cli_node_pool_query_key(node, MEASURE_ALONE, name_of(key)));
        scan->memory->is_partial |= !key->is_measured;
        count_key(scan, name_of(key), key->node, key->bytes);
        kw_str_deinit(&key->name);
    }
    return (size_t)(end - keys);
}

static void on_page(void *ctx, unsigned long long seen) {
    struct scan *scan = ctx;
    for (size_t i = 0; i < scan->estimated_count;)
        i += measure_batch(scan, scan->estimated + i, scan->estimated_count - i);
    scan->estimated_count = 0;
    if (!scan->needs_notice || seen < NOTICE_KEYS) return;
    scan->needs_notice = false;
    kw_report_error("Looking for large keys. Press Ctrl-C to skip the rest.");
}

/* ---- Ranking */

static void add_row(struct kw_cli_memory_list *list, const struct kw_cli_node_pool *pool, const struct key *key,
                    long long keys, long long bytes) {
    struct kw_arg name = name_of(key);
    struct kw_str shown = {0};
    if (key->bytes == 0) return;
    kw_cli_naming_format(&shown, name.data, name.len, SHOWN_BYTES);
    list->rows[list->count++] =
        (struct kw_cli_memory_row){shown.data != NULL ? shown.data : kw_strdup(""), kw_slot_of_key(name.data, name.len),
                                   pool->nodes[key->node].shard, (unsigned long long)keys, (unsigned long long)bytes};
}

/* Moves the prefixes from the table to the list. */
static void list_prefixes(struct kw_table *table, struct kw_cli_memory_list *list) {
    struct prefix *first = prefix_at(kw_table_next(table, NULL));
    for (struct prefix *prefix = first; prefix != NULL; prefix = prefix_at(kw_table_next(table, &prefix->entry))) {
        if (prefix->parent != NULL && prefix->parent->keys == prefix->keys) prefix->parent->is_redundant = true;
    }
    for (struct prefix *prefix = first, *next; prefix != NULL; prefix = next) {
        next = prefix_at(kw_table_next(table, &prefix->entry));
        if (!prefix->is_redundant)
            list->rows[list->count++] = (struct kw_cli_memory_row){.name = kw_strdup(prefix->name),
                                                                   .keys = (unsigned long long)prefix->keys,
                                                                   .bytes = (unsigned long long)prefix->bytes};
        kw_free(prefix);
    }
    kw_table_deinit(table);
}

static int largest_first(const void *a, const void *b) {
    const struct kw_cli_memory_row *one = a, *other = b;
    if (one->bytes != other->bytes) return one->bytes > other->bytes ? -1 : 1;
    return strcmp(one->name, other->name);
}

/* Fills in the results, and frees the scan. */
static void finish_scan(struct scan *scan, struct kw_cli_node_pool *pool) {
    struct kw_cli_memory_list *lists = scan->memory->lists;
    const size_t sizes[] = {[KW_CLI_MEMORY_KEYS] = TOP_MAX,
                            [KW_CLI_MEMORY_PREFIXES] = scan->prefixes.count + 1,
                            [KW_CLI_MEMORY_SLOTS] = KW_SLOT_COUNT};
    for (unsigned i = 0; i < KW_CLI_MEMORY_GROUPS; i++) lists[i].rows = kw_calloc(sizes[i], sizeof(*lists[i].rows));
    for (struct key *key = scan->largest; key < scan->largest + TOP_MAX; key++) {
        add_row(&lists[KW_CLI_MEMORY_KEYS], pool, key, 1, key->bytes);
        kw_str_deinit(&key->name);
    }
    for (struct slot *slot = scan->slots; slot < scan->slots + KW_SLOT_COUNT; slot++) {
        add_row(&lists[KW_CLI_MEMORY_SLOTS], pool, &slot->largest, slot->keys, slot->bytes);
        scan->memory->bytes += (unsigned long long)slot->bytes;
        scan->memory->keys += (unsigned long long)slot->keys;
        kw_str_deinit(&slot->largest.name);
    }
    list_prefixes(&scan->prefixes, &lists[KW_CLI_MEMORY_PREFIXES]);
    for (unsigned i = 0; i < KW_CLI_MEMORY_GROUPS; i++)
        qsort(lists[i].rows, lists[i].count, sizeof(*lists[i].rows), largest_first);
    kw_free(scan->estimated);
    kw_free(scan);
}

void kw_cli_memory_scan(struct kw_cli_memory *memory, struct kw_cli_node_pool *pool, unsigned limit_ms) {
    struct scan *scan = kw_calloc(1, sizeof(*scan));
    struct kw_cli_key_scan keys = {
        .queries = {"MEMORY USAGE %.*s SAMPLES 64"},
        .query_count = 1,
        .share = SHARE_PERCENT,
        .limit_ms = limit_ms,
        .on_key = on_key,
        .on_page = on_page,
        .ctx = scan,
    };
    uint64_t started_ms = kw_clock_ms();
    *memory = (struct kw_cli_memory){0};
    scan->memory = memory;
    scan->smallest = scan->largest;
    scan->pool = pool;
    scan->needs_notice = limit_ms > 0 && isatty(STDERR_FILENO);
    kw_cli_screen_catch_signals();
    (void)kw_cli_key_scan_run(pool, pool->primaries, pool->shard_count, &keys);
    memory->is_partial |= kw_cli_screen_interrupted() || (limit_ms > 0 && kw_clock_ms() - started_ms >= limit_ms);
    for (const unsigned *primary = pool->primaries; primary < pool->primaries + pool->shard_count; primary++)
        memory->is_partial |= pool->nodes[*primary].link == NULL || pool->nodes[*primary].rejects_scan;
    finish_scan(scan, pool);
}

void kw_cli_memory_deinit(struct kw_cli_memory *memory) {
    for (struct kw_cli_memory_list *list = memory->lists; list < memory->lists + KW_CLI_MEMORY_GROUPS; list++) {
        for (size_t i = 0; i < list->count; i++) kw_free(list->rows[i].name);
        kw_free(list->rows);
    }
}

/* ---- Output */

static const struct {
    const char *name, *heading;
    struct kw_cli_table table;
} groups[] = {
    [KW_CLI_MEMORY_KEYS] = {"largest_keys",
                            "LARGEST KEYS",
                            {.titles = {">MEMORY", ">SHARE", "", ">SLOT", "SHARD", "KEY"}}},
    [KW_CLI_MEMORY_PREFIXES] = {"prefixes",
                                "KEY PREFIXES WITH THE MOST MEMORY",
                                {.titles = {">MEMORY", ">SHARE", ">KEYS", "", "", "PREFIX"}}},
    [KW_CLI_MEMORY_SLOTS] = {"slots",
                             "SLOTS WITH THE MOST MEMORY",
                             {.titles = {">MEMORY", ">SHARE", ">KEYS", ">SLOT", "SHARD", "LARGEST KEY"}}},
};

void kw_cli_memory_print(const struct kw_cli_memory *memory, enum kw_cli_memory_group group, size_t limit,
                         struct kw_str *out) {
    struct kw_cli_table table = groups[group].table;
    for (size_t i = 0; i < memory->lists[group].count && i < limit; i++) {
        const struct kw_cli_memory_row *row = &memory->lists[group].rows[i];
        KW_CLI_ROW(&table, KW_CLI_BYTES(row->bytes), KW_CLI_PERCENT(row->bytes, memory->bytes),
                   KW_CLI_NUMBER(row->keys), KW_CLI_NUMBER(row->slot), KW_CLI_NUMBER(row->shard), row->name);
    }
    kw_cli_table_section(&table, KW_CLI_TEXT("\n%s\n", groups[group].heading), out);
}

json_t *kw_cli_memory_json(const struct kw_cli_memory *memory, enum kw_cli_memory_group group, size_t limit) {
    json_t *array = json_array();
    for (size_t i = 0; i < memory->lists[group].count && i < limit; i++) {
        const struct kw_cli_memory_row *row = &memory->lists[group].rows[i];
        json_t *object = json_pack("{ss sI sI}", "name", row->name, "keys", row->keys, "bytes", row->bytes);
        if (group != KW_CLI_MEMORY_PREFIXES) kw_cli_json_add(object, "{si si}", "slot", row->slot, "shard", row->shard);
        json_array_append_new(array, object);
    }
    return array;
}

static json_t *to_json(const struct kw_cli_memory *memory, size_t limit) {
    json_t *object = json_pack("{sI sI sI sb}", "time", (json_int_t)(kw_clock_wall_us() / 1000000), "keys",
                               memory->keys, "bytes", memory->bytes, "partial", memory->is_partial);
    for (enum kw_cli_memory_group group = 0; group < KW_CLI_MEMORY_GROUPS; group++)
        json_object_set_new(object, groups[group].name, kw_cli_memory_json(memory, group, limit));
    return object;
}

/* Adds a node to both the table and the array. */
static void add_node(const struct kw_cli_pool_node *node, const char *info, struct kw_cli_table *table, json_t *array) {
    static const char *const fields[] = {"used_memory", "maxmemory", "used_memory_rss"};
    json_t *object = json_pack("{si so}", "shard", node->shard, "address", kw_json_text(node->topo->addr));
    json_array_append_new(array, object);
    kw_cli_table_number(table, node->shard);
    kw_cli_table_text(table, node->topo->primary ? "primary" : "replica");
    kw_cli_table_text(table, node->topo->addr);
    for (size_t i = 0; i < KW_ARRAY_LEN(fields); i++) {
        long long bytes = kw_redis_reply_info_number(info, fields[i]);
        kw_cli_table_text(table, bytes > 0 ? KW_CLI_BYTES(bytes) : "");
        json_object_set_new(object, fields[i], info[0] != '\0' ? json_integer(bytes) : json_null());
    }
}

/* Appends a table of the nodes, and returns them as a new array. */
static json_t *list_nodes(struct kw_cli_node_pool *pool, struct kw_str *out) {
    struct kw_cli_table table = {.titles = {"#", "ROLE", "ADDRESS", ">MEMORY", ">MAXMEMORY", ">RESIDENT"}};
    redisReply **infos = kw_cli_node_pool_broadcast(pool, "INFO memory");
    json_t *array = json_array();
    for (const unsigned *primary = pool->primaries; primary < pool->primaries + pool->shard_count; primary++) {
        add_node(&pool->nodes[*primary], kw_redis_reply_string(infos[*primary]), &table, array);
        for (unsigned i = 0; i < pool->count; i++) {
            if (i != *primary && pool->nodes[i].shard == pool->nodes[*primary].shard)
                add_node(&pool->nodes[i], kw_redis_reply_string(infos[i]), &table, array);
        }
    }
    kw_cli_node_pool_free_replies(pool, infos);
    kw_cli_table_print(&table, kw_cli_screen_width(), out);
    return array;
}

/* ---- Command */

static unsigned top = DEFAULT_TOP;

static const struct kw_cli_option options[] = {
    {"top", "N", "Show N rows of each ranking (default: 10)", .number = &top, .min = 1, .max = TOP_MAX},
    KW_CLI_NODE_POOL_OPTIONS,
    {0},
};

static void publish(const struct kw_cli_memory *memory, struct kw_cli_meta_link *meta) {
    struct kw_str text = {0};
    kw_cli_json_append(&text, to_json(memory, DEFAULT_TOP));
    if (kw_cli_meta_call(meta, KW_CLI_META_ONCE, "MEMORYSCAN", text.data, NULL) == NULL)
        kw_report_error("Warning: Cannot store the result for the status page: %s", meta->error);
    kw_str_deinit(&text);
}

static int run(struct kw_cli_context *cli) {
    struct kw_cli_memory memory;
    struct kw_str out = {0};
    json_t *nodes = list_nodes(&cli->pool, &out);
    kw_str_append_text(&out, "\nScanning all keys. Press Ctrl-C to see the results so far.\n");
    if (!cli->json) kw_report_output(&out);
    kw_cli_memory_scan(&memory, &cli->pool, 0);
    (void)kw_cli_node_pool_report_unreachable(&cli->pool);
    for (enum kw_cli_memory_group group = 0; group < KW_CLI_MEMORY_GROUPS; group++)
        kw_cli_memory_print(&memory, group, top, &out);
    kw_str_printf(&out, "\nMeasured %llu key%s.\n", memory.keys, KW_CLI_PLURAL(memory.keys));
    kw_cli_command_print_result(&out, kw_cli_json_add(to_json(&memory, top), "{so}", "nodes", nodes));
    if (memory.is_partial)
        kw_report_error("Some keys were not measured, because the scan stopped early or a node rejected MEMORY USAGE. "
                        "The largest keys may be missing. Run `keyway-cli doctor`, and try again.");
    else if (cli->pool.meta != NULL)
        publish(&memory, cli->pool.meta);
    kw_cli_memory_deinit(&memory);
    return memory.is_partial ? KW_EXIT_FAILED : KW_EXIT_OK;
}

const struct kw_cli_command kw_cli_memory_command = {
    .name = "memory",
    .run = run,
    .options = options,
    .needs = KW_CLI_NODE_POOL | KW_CLI_SERVICE_OPTIONAL,
    KW_CLI_NODE_POOL_ARGS,
};
