/*
 * `keyway-cli families`: lists the key families with a proxy's counters, and changes them through KEYWAY FAMILY.
 *
 * The action `check` scans every shard (key_scan.h) and checks the key names against the families. It reports each kind
 * of violation with an example, and slots that a family has overloaded. It changes nothing.
 */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/json.h"
#include "base/str.h"
#include "cli/command/command.h"
#include "cli/connect/key_scan.h"
#include "cli/connect/link.h"
#include "cli/connect/naming.h"
#include "cli/lib/args.h"
#include "cli/lib/format.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cli/lib/table.h"
#include "cluster/keyspace/families.h"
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

static const struct kw_cli_option check_options[] = {
    {"family", "DEFINITION", "Also check this family, written as in the 'family' directive. Can be repeated.",
     .parse = add_family},
    {"share", "PERCENT", "Use about this percentage of each node's time (default: 10)", .number = &share, .min = 1,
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
    uint32_t slots[KW_SLOT_COUNT];  /* key count per slot */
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
    kw_cli_naming_format(&shown, name->str, name->len, SHOWN_BYTES);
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
    struct kw_cli_key_scan scan = {.share = share, .on_key = on_key, .ctx = check};
    unsigned *nodes = kw_calloc(check->pool->shard_count + 1, sizeof(*nodes));
    check->node_keys = kw_calloc(check->pool->count + 1, sizeof(*check->node_keys));
    check->stats = kw_calloc(kw_families_count(check->families), sizeof(*check->stats));
    kw_cli_node_pool_choose(check->pool, true, nodes);
    kw_cli_screen_catch_signals();
    kw_cli_key_scan_run(check->pool, nodes, check->pool->shard_count, &scan);
    kw_free(nodes);
}

/* ---- Results of the scan */

/* Returns the percentage of its shard's keys that the family has in `slot`, or 0 if those keys are few. */
static double share_of_shard(const struct check *check, size_t family, unsigned slot) {
    uint32_t keys = check->stats[family].slots[slot];
    int owner = check->pool->topology->owner[slot];
    unsigned long long all = 0;
    if (keys < SKEW_KEYS || owner < 0) return 0;
    for (unsigned i = 0; i < check->pool->count; i++) {
        if (check->pool->nodes[i].shard == check->pool->nodes[owner].shard) all += check->node_keys[i];
    }
    return kw_cli_format_percent(keys, all);
}

/* Appends a line for each slot that the family has overloaded, and returns those slots as a new array. */
static json_t *report_skew(const struct check *check, size_t family, struct kw_str *out) {
    json_t *slots = json_array();
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        double percent = share_of_shard(check, family, slot);
        if (percent < SKEW_PERCENT) continue;
        kw_str_printf(
            out,
            "Slot %u holds %.0f%% of its shard's keys, including %u keys of family '%s'. Adding shards does not split "
            "a slot. To distribute these keys, use a pattern whose {*} covers more of the key name.\n",
            slot, percent, (unsigned)check->stats[family].slots[slot], kw_families_name(check->families, family));
        json_array_append_new(slots, json_pack("{si si}", "slot", slot, "keys", check->stats[family].slots[slot]));
    }
    return slots;
}

static json_t *violations_json(const struct violations *found) {
    return json_pack("{sI ss?}", "count", found->count, "example", found->example);
}

/* Returns true if the family is from --family, so that applications may still be using its keys. */
static bool is_preview(const char *name) {
    char why[200];
    bool found = false;
    struct kw_families *given = extra_families.len > 0 ? kw_families_new(extra_families.data, why, sizeof(why)) : NULL;
    for (size_t i = 0; given != NULL && i < kw_families_count(given); i++)
        found = found || strcmp(kw_families_name(given, i), name) == 0;
    kw_families_free(given);
    return found;
}

/* Appends a line for each of the family's problems, and returns its results as a new object. */
static json_t *report_family(const struct check *check, size_t family, struct kw_str *out) {
    const struct family_stats *stats = &check->stats[family];
    const char *name = kw_families_name(check->families, family);
    if (stats->untagged.count)
        kw_str_printf(
            out,
            "Keys in family '%s' without a hash tag: %llu, for example %s. Related keys may be on different shards.\n",
            name, stats->untagged.count, stats->untagged.example);
    if (stats->inaccessible.count && is_preview(name))
        kw_str_printf(
            out,
            "Keys that family '%s' would store under other names: %llu, for example %s. `keyway-cli families set` "
            "moves them. A 'family' directive does not, so applications cannot access them with one.\n",
            name, stats->inaccessible.count, stats->inaccessible.example);
    else if (stats->inaccessible.count)
        kw_str_printf(
            out,
            "Keys stored before family '%s' was defined: %llu, for example %s. Applications cannot access them "
            "through a proxy. Rename or delete them directly on the Redis nodes.\n",
            name, stats->inaccessible.count, stats->inaccessible.example);
    return json_pack("{so sI so so so}", "name", kw_json_text(name), "keys", stats->keys, "untagged",
                     violations_json(&stats->untagged), "inaccessible", violations_json(&stats->inaccessible),
                     "overloaded_slots", report_skew(check, family, out));
}

static int print_check(const struct check *check) {
    struct kw_cli_table table = {.titles = {"FAMILY", ">KEYS", ">WITHOUT TAG", ">INACCESSIBLE"}};
    struct kw_str faults = {0}, out = {0};
    json_t *families = json_array();
    int problems = 0;
    for (size_t i = 0; i < kw_families_count(check->families); i++) {
        const struct family_stats *stats = &check->stats[i];
        KW_CLI_ROW(&table, kw_families_name(check->families, i), KW_CLI_NUMBER(stats->keys),
                   KW_CLI_NUMBER(stats->untagged.count), KW_CLI_NUMBER(stats->inaccessible.count));
        json_array_append_new(families, report_family(check, i, &faults));
    }
    for (size_t i = 0; i < faults.len; i++) problems += faults.data[i] == '\n';
    kw_cli_table_print(&table, kw_cli_screen_width(), &out);
    kw_cli_format_paragraphs(&out, "  ! ", &faults);
    kw_cli_command_print_result(&out, json_pack("{si so}", "problems", problems, "families", families));
    kw_str_deinit(&faults);
    return problems > 0 ? KW_EXIT_DEGRADED : KW_EXIT_OK;
}

/* Loads the active families, followed by those from --family. */
static bool families_read(struct check *check) {
    struct kw_str lines = {0};
    char why[200];
    kw_str_append_text(&lines, kw_cli_node_pool_families(check->pool));
    if (extra_families.len > 0) kw_str_printf(&lines, "%s%s", lines.len > 0 ? "\n" : "", extra_families.data);
    check->families = kw_families_new(lines.len ? lines.data : "", why, sizeof(why));
    kw_str_deinit(&lines);
    if (!check->families) return kw_report_error("Invalid family definition: %s", why);
    if (kw_families_count(check->families) > 0) return true;
    return kw_report_error(
        "No key families are defined. To test one before you define it, pass --family 'NAME PATTERN'.");
}

static void check_deinit(struct check *check) {
    for (size_t i = 0; check->stats && i < kw_families_count(check->families); i++) {
        kw_free(check->stats[i].untagged.example);
        kw_free(check->stats[i].inaccessible.example);
    }
    kw_free(check->stats);
    kw_free(check->node_keys);
    kw_families_free(check->families);
}

/* Scans cli->pool for keys that break the rules of their families. Returns an enum kw_exit. */
static int check_keys(struct kw_cli_context *cli) {
    struct check check = {.pool = &cli->pool};
    int code = KW_EXIT_FAILED;
    if (families_read(&check)) {
        scan_keys(&check);
        code = print_check(&check);
        if (kw_cli_node_pool_report_unreachable(check.pool)) code = KW_EXIT_FAILED;
    }
    check_deinit(&check);
    return code;
}

/* ---- Listing */

#define MOVE_CONTINUES                                                                                                 \
    "A change that has started keeps running. Run `keyway-cli families` to check it, or `keyway-cli families cancel` " \
    "to stop it."

enum { ARGS_MAX = 24, CHANGE_TIMEOUT_S = 3600, ON_CHANGE = 1, ON_LEARN = 2 };

static unsigned max_pause_ms = 2000;

static const struct kw_cli_option options[] = {
    {"force", NULL, "Accept a long pause, and the loss of keys whose names conflict with the family",
     .flag = &kw_cli.force, .actions = ON_CHANGE},
    {"max-pause", "SECONDS", "Give up if the keys would pause for longer (default: 2)", .duration_ms = &max_pause_ms,
     .min = 1, .max = CHANGE_TIMEOUT_S * 1000, .actions = ON_LEARN},
    {0},
};

/* Appends a line for each kind of rule violation that the proxy has counted. */
static void append_violations(const redisReply *stats, struct kw_str *out) {
    static const struct {
        const char *field, *what;
    } kinds[] = {
        {"untagged", "Commands on keys without a hash tag"},
        {"long_members", "Members longer than 'member-max'"},
        {"slow_scripts", "Scripts slower than 'script-budget'"},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(kinds); i++) {
        long long count = kw_redis_reply_map_int(stats, kinds[i].field, 0);
        const char *example = KW_CLI_TEXT("%s_example", kinds[i].field);
        if (count > 0)
            kw_str_printf(out, "%s in family '%s': %lld (most recent: %s)\n", kinds[i].what,
                          kw_redis_reply_map_string(stats, "name"), count, kw_redis_reply_map_string(stats, example));
    }
}

static const char *rules_of(const redisReply *family) {
    const char *rules = kw_redis_reply_map_string(family, "options");
    if (!kw_redis_reply_map_get(family, "reason")) return rules;
    return strstr(rules, " share ") ? "learned, for some of the queue's keys" : "learned, for the queue's keys only";
}

static void print(const redisReply *families, const redisReply *stats) {
    struct kw_cli_table table = {.titles = {"NAME", "PATTERN", ">CALLS", "RULES"}};
    struct kw_str out = {0};
    for (size_t i = 0; i < kw_redis_reply_len(families); i++) {
        const redisReply *family = kw_redis_reply_at(families, i);
        KW_CLI_ROW(&table, kw_redis_reply_map_string(family, "name"), kw_redis_reply_map_string(family, "pattern"),
                   KW_CLI_NUMBER(kw_redis_reply_map_int(kw_redis_reply_at(stats, i), "calls", 0)), rules_of(family));
    }
    if (table.cells > 0)
        kw_cli_table_print(&table, 0, &out);
    else
        kw_str_append_text(&out, "No key families are defined.\n");
    for (size_t i = 0; i < kw_redis_reply_len(stats); i++) append_violations(kw_redis_reply_at(stats, i), &out);
    kw_report_output(&out);
}

/* ---- Actions */

static int fail(const struct kw_cli_context *cli, const redisReply *reply) {
    const char *why = kw_cli_link_explain_proxy_error(kw_redis_reply_error(reply, "no response"));
    if (strncmp(why, "ERR ", 4) == 0) why += 4;
    return KW_FAIL(KW_EXIT_FAILED, "Request to proxy %s:%u failed: %s", cli->host, cli->port, why);
}

static int list(struct kw_cli_context *cli) {
    redisReply *families = kw_cli_link_command(cli->proxy, "KEYWAY FAMILY LIST");
    redisReply *stats = families ? kw_cli_link_command(cli->proxy, "KEYWAY FAMILY STATS") : NULL;
    bool ok = stats && families->type == REDIS_REPLY_ARRAY && stats->type == REDIS_REPLY_ARRAY;
    if (ok) print(families, stats);
    int code = ok ? KW_EXIT_OK : fail(cli, families);
    freeReplyObject(families);
    freeReplyObject(stats);
    return code;
}

static int change(const struct kw_cli_context *cli, const char *subcommand, const char *outcome) {
    KW_ASSERT(cli->arg_count <= ARGS_MAX);
    KW_ASSERT(!kw_cli_change_is_dry_run());
    const char *argv[ARGS_MAX + 4] = {"KEYWAY", "FAMILY", subcommand};
    int count = 3;
    for (unsigned i = 0; i < cli->arg_count; i++) argv[count++] = cli->args[i];
    if (cli->force) argv[count++] = "FORCE";
    redisReply *reply = redisCommandArgv(cli->proxy, count, argv, NULL);
    bool ok = kw_redis_reply_is(reply, REDIS_REPLY_STATUS);
    int code = ok ? KW_EXIT_OK : fail(cli, reply);
    if (ok && cli->arg_count) (void)printf("Family '%s' ", cli->args[0]);
    if (ok) (void)printf("%s.\n", outcome);
    freeReplyObject(reply);
    return code;
}

/* The metadata leader checks this too, and also for conflicts with other families and with existing keys. */
static bool is_valid_definition(const struct kw_cli_context *cli) {
    struct kw_str line = {0};
    char why[200];
    for (unsigned i = 0; i < cli->arg_count; i++) kw_str_printf(&line, "%s%s", i > 0 ? " " : "", cli->args[i]);
    struct kw_families *families = kw_families_new(line.data, why, sizeof(why));
    bool valid = families != NULL;
    if (!valid) kw_report_error("Invalid family definition: %s", why);
    kw_families_free(families);
    kw_str_deinit(&line);
    return valid;
}

static int set(struct kw_cli_context *cli) {
    if (cli->dry_run && !is_valid_definition(cli)) return KW_EXIT_FAILED;
    if (!kw_cli_change("set family '%s' and move its keys", cli->args[0])) return KW_EXIT_OK;
    return change(cli, "SET", "is now active on all proxies");
}

static int learn(struct kw_cli_context *cli) {
    if (!kw_cli_change("learn the family of queue '%s' and move its keys", cli->args[1])) return KW_EXIT_OK;
    redisReply *reply =
        kw_cli_link_command(cli->proxy, "KEYWAY FAMILY LEARN %s %s PAUSE %u", cli->args[0], cli->args[1], max_pause_ms);
    int code = kw_redis_reply_is(reply, REDIS_REPLY_STATUS) ? KW_EXIT_OK : fail(cli, reply);
    if (code == KW_EXIT_OK) (void)printf("Family '%s' is now active on all proxies.\n", cli->args[1]);
    freeReplyObject(reply);
    return code;
}

static int del(struct kw_cli_context *cli) {
    if (!kw_cli_change("delete family '%s' and move its keys back", cli->args[0])) return KW_EXIT_OK;
    return change(cli, "DEL", "is now removed from all proxies");
}

static int release(struct kw_cli_context *cli) {
    if (!kw_cli_change("release the stored names of family '%s'", cli->args[0])) return KW_EXIT_OK;
    return change(cli, "RELEASE", "no longer reserves any key names");
}

static int cancel(struct kw_cli_context *cli) {
    if (!kw_cli_change("cancel all pending changes of the key families")) return KW_EXIT_OK;
    return change(cli, "CANCEL", "Canceled the change. Its keys are moving back");
}

static const struct kw_cli_command actions[] = {
    {"list", .run = list},
    {"set", set, ON_CHANGE, .timeout_s = CHANGE_TIMEOUT_S, .min_args = 2, .max_args = ARGS_MAX,
     .missing_args = "`families set` requires a name and a pattern. See `keyway-cli families --help`.",
     .interrupted = MOVE_CONTINUES},
    {"learn", learn, ON_LEARN, .timeout_s = CHANGE_TIMEOUT_S, .min_args = 2, .max_args = 2,
     .synopsis = "LIBRARY PREFIX", .interrupted = MOVE_CONTINUES},
    {"del", del, ON_CHANGE, .timeout_s = CHANGE_TIMEOUT_S, .min_args = 1, .max_args = 1, .synopsis = "NAME",
     .interrupted = MOVE_CONTINUES},
    {"release", release, .timeout_s = CHANGE_TIMEOUT_S, .min_args = 1, .max_args = 1, .synopsis = "NAME",
     .interrupted = "The names may still be reserved. " KW_CLI_RUN_AGAIN},
    {"cancel", cancel, .interrupted = KW_CLI_IN_DOUBT("families")},
    {"check", check_keys, .options = check_options, .needs = KW_CLI_NODE_POOL, KW_CLI_NODE_POOL_ARGS},
    {0},
};

const struct kw_cli_command kw_cli_families_command = {
    .name = "families",
    .run = list,
    .options = options,
    .needs = KW_CLI_PROXY,
    .actions = actions,
};
