/*
 * A scan that is cut short can miss the largest key, so the hottest keys are measured first: a large key that matters
 * is usually busy too. A query that fails leaves its key unmeasured, and the report says how many were measured.
 */
#include "cli/assess/footprint.h"

#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "cli/connect/info.h"
#include "cli/connect/link.h"
#include "cli/connect/naming.h"
#include "cli/lib/format.h"
#include "cli/lib/json.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/redis_reply.h"

#define MEASURE "MEMORY USAGE %b SAMPLES 64"

enum { HOT_KEYS = 100, PAGE_KEYS = 200, SCAN_MS = 5000, NAME_BYTES = 100 };
enum { FULL_PERCENT = 80 };
/* A key with a quarter of the data limits the cluster to four servers' worth. */
enum { LIMITING_PERCENT = 25, DOMINANT_PERCENT = 90, NOTABLE_KEY_BYTES = 1 << 20 };

/* ---- Measuring */

/* Takes the next reply of the link. Returns false if it has no size. */
static bool receive_size(struct kw_footprint *footprint, redisContext *link, struct kw_arg name) {
    redisReply *reply = kw_cli_link_reply(link);
    bool is_measured = reply != nullptr && reply->type != REDIS_REPLY_ERROR;
    long long bytes = kw_redis_reply_int(reply, 0);
    freeReplyObject(reply);
    if (bytes > footprint->largest_bytes) {
        footprint->largest_bytes = bytes;
        kw_str_set(&footprint->largest, name.data, name.len);
    }
    return is_measured;
}

/* A Redis Cluster has only database 0, and a user may lack SELECT. */
static bool select_database(redisContext *link, unsigned *selected, unsigned database) {
    char error[KW_CLI_LINK_ERROR_SIZE];
    if (database != *selected && kw_cli_link_succeeds(link, error, sizeof(error), "SELECT %u", database))
        *selected = database;
    return database == *selected;
}

static void measure_hot_keys(struct kw_footprint *footprint, redisContext *link, unsigned *selected,
                             const struct kw_tally *keys) {
    const struct kw_tally_entry *top[HOT_KEYS];
    size_t count = kw_tally_top(keys, top, HOT_KEYS);
    for (size_t i = 0; i < count && link->err == 0; i++) {
        struct kw_arg name = top[i]->name;
        unsigned database = (unsigned)strtoul(kw_arg_cut(&name, ' ').data, nullptr, 10);
        if (!select_database(link, selected, database)) continue;
        (void)redisAppendCommand(link, MEASURE, name.data, name.len);
        (void)receive_size(footprint, link, name);
    }
}

/* Returns true if it has measured every key of the selected database. It uses at most half of the server's time. */
static bool scan(struct kw_footprint *footprint, redisContext *link, uint64_t deadline_ms) {
    unsigned long long cursor = 0;
    bool is_complete = true;
    do {
        uint64_t begun_ms = kw_clock_ms();
        if (begun_ms >= deadline_ms || kw_cli_screen_interrupted()) return false;
        redisReply *page = kw_cli_link_command(link, "SCAN %llu COUNT %d", cursor, PAGE_KEYS);
        const redisReply *names = kw_redis_reply_at(page, 1);
        KW_REDIS_REPLY_FOREACH (name, names) (void)redisAppendCommand(link, MEASURE, name->str, name->len);
        KW_REDIS_REPLY_FOREACH (name, names) {
            bool is_measured = receive_size(footprint, link, (struct kw_arg){name->str, name->len});
            footprint->measured_keys += is_measured;
            is_complete &= is_measured;
        }
        is_complete &= names != nullptr;
        cursor = strtoull(kw_redis_reply_string(kw_redis_reply_at(page, 0)), nullptr, 10);
        freeReplyObject(page);
        kw_process_pause_ms((unsigned)(kw_clock_ms() - begun_ms));
    } while (cursor != 0 && is_complete);
    return is_complete;
}

void kw_footprint_measure(struct kw_footprint *footprint, redisContext *link, const struct kw_tally *hot_keys) {
    KW_ASSERT(link != nullptr && footprint->used_bytes == 0);
    redisReply *reply = kw_cli_link_command(link, "INFO");
    const char *info = kw_redis_reply_string(reply);
    footprint->used_bytes = kw_redis_reply_info_number(info, "used_memory");
    footprint->data_bytes = footprint->used_bytes - kw_redis_reply_info_number(info, "used_memory_startup");
    footprint->max_bytes = kw_redis_reply_info_number(info, "maxmemory");
    footprint->evicted_keys = kw_redis_reply_info_number(info, "evicted_keys");
    for (const char *at = info; (at = strstr(at, ":keys=")) != nullptr; at++)
        footprint->keys += strtoll(at + strlen(":keys="), nullptr, 10);
    unsigned databases = kw_cli_info_databases(info), selected = 0;
    freeReplyObject(reply);
    if (footprint->used_bytes <= 0) return;

    measure_hot_keys(footprint, link, &selected, hot_keys);
    uint64_t deadline_ms = kw_clock_ms() + SCAN_MS;
    footprint->has_all_keys = true;
    for (unsigned database = 0; database < KW_DATABASES_MAX; database++) {
        if (!(databases >> database & 1)) continue;
        footprint->has_all_keys &= select_database(link, &selected, database) && scan(footprint, link, deadline_ms);
    }
}

void kw_footprint_deinit(struct kw_footprint *footprint) {
    kw_str_deinit(&footprint->largest);
}

/* ---- The verdict */

enum verdict { UNKNOWN, NO, LIMITED, YES };

bool kw_footprint_is_full(const struct kw_footprint *footprint) {
    return footprint->max_bytes > 0 && footprint->used_bytes >= footprint->max_bytes / 100 * FULL_PERCENT;
}

static long long largest_percent(const struct kw_footprint *footprint) {
    if (footprint->largest_bytes < NOTABLE_KEY_BYTES) return 0;
    if (footprint->largest_bytes >= footprint->data_bytes) return 100; /* both are estimates */
    return footprint->largest_bytes * 100 / footprint->data_bytes;
}

static enum verdict judge(const struct kw_footprint *footprint) {
    if (largest_percent(footprint) >= DOMINANT_PERCENT) return NO;
    if (largest_percent(footprint) >= LIMITING_PERCENT) return LIMITED;
    bool lacks_sizes = footprint->measured_keys == 0 && !footprint->has_all_keys;
    return lacks_sizes ? UNKNOWN : YES;
}

static void explain_usage(const struct kw_footprint *footprint, struct kw_str *text) {
    kw_str_printf(text, "The server %suses %s",
                  kw_footprint_is_full(footprint) ? "is nearly or completely full. It " : "",
                  KW_CLI_BYTES(footprint->used_bytes));
    if (footprint->max_bytes > 0) kw_str_printf(text, " of its 'maxmemory' of %s", KW_CLI_BYTES(footprint->max_bytes));
    if (footprint->evicted_keys > 0)
        kw_str_printf(text, ", and has evicted %lld key%s", footprint->evicted_keys,
                      KW_CLI_PLURAL(footprint->evicted_keys));
    kw_str_append_text(text, ". ");
}

static void explain(const struct kw_footprint *footprint, enum verdict verdict, struct kw_str *text) {
    if (footprint->used_bytes <= 0) {
        kw_str_append_text(text,
                           "To measure it, assess the live server as a user that can run INFO, SCAN and MEMORY USAGE.");
        return;
    }
    explain_usage(footprint, text);
    if (verdict == UNKNOWN) {
        kw_str_append_text(text, "The keys were not scanned. Allow SCAN and MEMORY USAGE, and let the command finish.");
        return;
    }
    if (verdict == YES) {
        kw_str_append_text(text, "No measured key has a large share of the data, so each shard adds room.");
    } else {
        kw_str_append_text(text, "The key ");
        kw_cli_naming_shorten(text, footprint->largest.data, footprint->largest.len, NAME_BYTES);
        kw_str_printf(text,
                      " has about %lld%% of the data (%s), and stays on one shard. More shards add room only for the "
                      "other keys. If it keeps growing, split it as in docs/develop/leaderboards.md.",
                      largest_percent(footprint), KW_CLI_BYTES(footprint->largest_bytes));
    }
    if (!footprint->has_all_keys)
        kw_str_printf(text,
                      " Only the hottest keys and %lld of all %lld were measured. `keyway-cli import --dry-run` "
                      "measures every key.",
                      footprint->measured_keys, footprint->keys);
}

void kw_footprint_format(const struct kw_footprint *footprint, struct kw_str *out, json_t *json) {
    static const struct {
        const char *name, *answer;
    } verdicts[] = {[UNKNOWN] = {"unknown", "Unknown"},
                    [NO] = {"no", "No"},
                    [LIMITED] = {"limited", "Partly"},
                    [YES] = {"yes", "Yes"}};
    enum verdict verdict = judge(footprint);
    struct kw_str reason = {};
    explain(footprint, verdict, &reason);
    kw_str_printf(out, "\nWould more shards add memory? %s.\n", verdicts[verdict].answer);
    kw_cli_format_paragraph(out, "  ", kw_arg_of(reason.data));
    json_t *memory = json_pack("{ss so}", "verdict", verdicts[verdict].name, "reason", kw_json_text(reason.data));
    if (footprint->used_bytes > 0)
        kw_cli_json_add(memory, "{sI sI sb}", "used_bytes", footprint->used_bytes, "max_bytes", footprint->max_bytes,
                        "full", kw_footprint_is_full(footprint));
    if (footprint->largest_bytes > 0)
        kw_cli_json_add(memory, "{so sI}", "largest_key",
                        kw_json_bytes(footprint->largest.data, footprint->largest.len), "largest_key_bytes",
                        footprint->largest_bytes);
    kw_cli_json_add(json, "{so}", "memory", memory);
    kw_str_deinit(&reason);
}
