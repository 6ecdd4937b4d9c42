/*
 * `keyway-cli families check`: scans every shard (keys.h) and checks the key names against the families. It reports
 * each kind of violation with an example, and slots that a family has overloaded. It changes nothing.
 */
#include <stdio.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cli/families/families.h"
#include "cli/lib/json.h"
#include "cli/lib/keys.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cli/lib/table.h"
#include "cli/lib/text.h"
#include "cluster/keyspace/family.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/redis_reply.h"
#include "cluster/slot.h"

enum { DEFAULT_SHARE = 10, SHOWN_BYTES = 80, SKEW_KEYS = 1000, SKEW_PERCENT = 20 };

static unsigned share = DEFAULT_SHARE;
static struct kw_str extra_families; /* from --family, one per line */

static bool add_family(const char *definition) {
    kw_str_printf(&extra_families, "%s%s", extra_families.len > 0 ? "\n" : "", definition);
    return true;
}

const struct kw_cli_option kw_cli_families_check_options[] = {
    {"family", "DEFINITION", "Also check this family, written as in the 'family' directive. Can be repeated.",
     .parse = add_family},
    {"share", "PERCENT", "Use at most this percentage of each node's time (default: 10)", .number = &share, .min = 1,
     .max = 100},
    KW_CLI_NODE_POOL_OPTIONS,
    {0},
};

/* The number of keys that violate a rule, and an example. */
struct violations {
    unsigned long long count;
    char *example; /* owned; escaped for display */
};

struct family_stats {
    unsigned long long keys;
    struct violations untagged;     /* keys that lack their hash tag */
    struct violations inaccessible; /* keys stored under a name that applications cannot use */
    uint32_t *slots;                /* owned; key count per slot */
};

struct check {
    struct kw_cli_node_pool *pool; /* borrowed */
    struct kw_families *families;  /* owned */
    struct family_stats *stats;    /* owned; one per family */
    unsigned long long *node_keys; /* owned; key count per node */
};

/* ---- Scanning */

static void record_violation(struct violations *found, const redisReply *name) {
    struct kw_str shown = {0};
    if (found->count++ > 0) return;
    kw_cli_keys_format(&shown, name->str, name->len, SHOWN_BYTES);
    found->example = shown.data;
}

static void on_key(void *ctx, const struct kw_cli_key *key) {
    struct check *check = ctx;
    const char *stored = key->name->str;
    size_t len = key->name->len;
    int family;
    check->node_keys[key->node]++;
    if (kw_namespace_database_of(stored, len)) return;
    char *buffer = kw_malloc(len + 1);
    struct kw_arg name = kw_families_restore(check->families, stored, len, buffer);
    bool lost = name.data == NULL;
    enum kw_family_match fit = lost ? kw_families_find(check->families, stored, len, &family)
                                    : kw_families_find(check->families, name.data, name.len, &family);
    kw_free(buffer);
    if (family < 0) return;
    struct family_stats *stats = &check->stats[family];
    stats->keys++;
    stats->slots[kw_slot_of_key(stored, len)]++;
    if (lost) record_violation(&stats->inaccessible, key->name);
    if (!lost && (fit == KW_FAMILY_TAG_MISSING || fit == KW_FAMILY_PLAIN))
        record_violation(&stats->untagged, key->name);
}

static void scan_keys(struct check *check) {
    struct kw_cli_key_scan scan = {
        .share = share, .on_key = on_key, .should_stop = kw_cli_screen_interrupted, .ctx = check};
    unsigned *nodes = kw_calloc(check->pool->shard_count + 1, sizeof(*nodes));
    kw_cli_node_pool_choose(check->pool, true, nodes);
    kw_cli_screen_catch_signals();
    kw_cli_keys_scan(check->pool, nodes, check->pool->shard_count, &scan);
    kw_free(nodes);
}

/* ---- Output */

static void append_problem(struct kw_str *out, unsigned width, const char *fmt, ...) KW_PRINTF(3, 4);
static void append_problem(struct kw_str *out, unsigned width, const char *fmt, ...) {
    char text[1024];
    va_list args;
    va_start(args, fmt);
    int len = vsnprintf(text, sizeof(text), fmt, args);
    va_end(args);
    kw_cli_paragraph_print(out, "  ! ", text, len < (int)sizeof(text) ? (size_t)len : sizeof(text) - 1, width);
}

/* Returns the percentage of its shard's keys that the family has in `slot`, or 0 if the slot is not overloaded. */
static double overload_percent(const struct check *check, size_t family, unsigned slot) {
    uint32_t keys = check->stats[family].slots[slot];
    int owner = check->pool->topology->owner[slot];
    unsigned long long all = 0;
    if (keys < SKEW_KEYS || owner < 0) return 0;
    for (unsigned i = 0; i < check->pool->count; i++) {
        if (check->pool->nodes[i].shard == check->pool->nodes[owner].shard) all += check->node_keys[i];
    }
    double percent = kw_cli_amount_percent(keys, all);
    return percent < SKEW_PERCENT ? 0 : percent;
}

/* Reports the slots that the family has overloaded. Returns their number. */
static unsigned report_skew(const struct check *check, size_t family, unsigned width, struct kw_str *out) {
    unsigned found = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        double percent = overload_percent(check, family, slot);
        if (percent < SKEW_PERCENT) continue;
        append_problem(
            out, width,
            "Slot %u holds %.0f%% of its shard's keys, including %u keys of family '%s'. Adding shards does not split "
            "a slot. To distribute these keys, use a pattern whose {*} covers more of the key name.",
            slot, percent, (unsigned)check->stats[family].slots[slot], kw_families_name(check->families, family));
        found++;
    }
    return found;
}

static unsigned report_family(const struct check *check, size_t family, unsigned width, struct kw_str *out) {
    const struct family_stats *stats = &check->stats[family];
    const char *name = kw_families_name(check->families, family);
    if (stats->untagged.count)
        append_problem(
            out, width,
            "Keys in family '%s' without a hash tag: %llu, for example %s. Related keys may be on different shards.",
            name, stats->untagged.count, stats->untagged.example);
    if (stats->inaccessible.count)
        append_problem(
            out, width,
            "Keys stored before family '%s' was defined: %llu, for example %s. Applications cannot access them "
            "through a proxy. Rename or delete them directly on the Redis nodes.",
            name, stats->inaccessible.count, stats->inaccessible.example);
    unsigned found = stats->untagged.count > 0;
    found += stats->inaccessible.count > 0;
    return found + report_skew(check, family, width, out);
}

static int print(const struct check *check) {
    struct kw_cli_table table = {.titles = {"FAMILY", ">KEYS", ">WITHOUT TAG", ">INACCESSIBLE"}};
    struct kw_str faults = {0};
    unsigned columns = kw_cli_screen_width(), found = 0;
    for (size_t i = 0; i < kw_families_count(check->families); i++) {
        const struct family_stats *stats = &check->stats[i];
        kw_cli_table_text(&table, kw_families_name(check->families, i));
        kw_cli_table_format(&table, "%llu", stats->keys);
        kw_cli_table_format(&table, "%llu", stats->untagged.count);
        kw_cli_table_format(&table, "%llu", stats->inaccessible.count);
        found += report_family(check, i, columns, &faults);
    }
    kw_cli_table_output(&table, columns);
    kw_cli_output(&faults);
    return found ? KW_EXIT_DEGRADED : KW_EXIT_OK;
}

static json_t *violations_json(const struct violations *found) {
    return json_pack("{sI ss?}", "count", found->count, "example", found->example);
}

static int print_json(const struct check *check) {
    json_t *families = json_array();
    size_t problems = 0;
    for (size_t i = 0; i < kw_families_count(check->families); i++) {
        const struct family_stats *stats = &check->stats[i];
        json_t *slots = json_array();
        for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
            if (overload_percent(check, i, slot) >= SKEW_PERCENT)
                json_array_append_new(slots, json_pack("{si si}", "slot", slot, "keys", stats->slots[slot]));
        }
        problems += json_array_size(slots) + (stats->untagged.count > 0) + (stats->inaccessible.count > 0);
        json_array_append_new(
            families, json_pack("{so sI so so so}", "name", kw_json_text(kw_families_name(check->families, i)), "keys",
                                stats->keys, "untagged", violations_json(&stats->untagged), "inaccessible",
                                violations_json(&stats->inaccessible), "overloaded_slots", slots));
    }
    kw_cli_json_print(json_pack("{sI so}", "problems", (json_int_t)problems, "families", families));
    return problems > 0 ? KW_EXIT_DEGRADED : KW_EXIT_OK;
}

/* ---- Command */

/* Loads the active families, followed by those from --family. */
static bool families_read(struct check *check) {
    struct kw_str lines = {0};
    char why[200];
    redisReply *stored = kw_cli_node_pool_families(check->pool);
    kw_str_append_text(&lines, kw_redis_string(stored));
    freeReplyObject(stored);
    if (extra_families.len > 0) kw_str_printf(&lines, "%s%s", lines.len > 0 ? "\n" : "", extra_families.data);
    check->families = kw_families_new(lines.len ? lines.data : "", why, sizeof(why));
    kw_str_deinit(&lines);
    if (!check->families) {
        kw_report_error("Invalid family definition: %s", why);
    } else if (!kw_families_count(check->families)) {
        kw_report_error("No key families are defined. To test one before you define it, pass --family 'NAME PATTERN'.");
    } else {
        return true;
    }
    return false;
}

static int run(struct check *check, bool json) {
    if (!families_read(check)) return KW_EXIT_FAILED;
    size_t count = kw_families_count(check->families);
    check->node_keys = kw_calloc(check->pool->count + 1, sizeof(*check->node_keys));
    check->stats = kw_calloc(count, sizeof(*check->stats));
    for (size_t i = 0; i < count; i++) check->stats[i].slots = kw_calloc(KW_SLOT_COUNT, sizeof(uint32_t));
    scan_keys(check);
    int code = json ? print_json(check) : print(check);
    return kw_cli_node_pool_report_unreachable(check->pool) ? KW_EXIT_FAILED : code;
}

static void check_deinit(struct check *check) {
    for (size_t i = 0; check->stats && i < kw_families_count(check->families); i++) {
        kw_free(check->stats[i].untagged.example);
        kw_free(check->stats[i].inaccessible.example);
        kw_free(check->stats[i].slots);
    }
    kw_free(check->stats);
    kw_free(check->node_keys);
    kw_families_free(check->families);
}

int kw_cli_families_check(struct kw_cli_context *cli) {
    struct check check = {.pool = &cli->pool};
    int code = run(&check, cli->json);
    check_deinit(&check);
    return code;
}
