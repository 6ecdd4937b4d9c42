/*
 * `keyway-cli families check`: goes over the keys of all shards (keys.h), and judges their names by the families. It
 * only reads. What breaks a rule is told with an example; so is a slot that has much of its shard because a family
 * gives too many keys one hash tag.
 */
#include <stdio.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cli/lib/keys.h"
#include "cli/lib/reply.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cli/lib/table.h"
#include "cli/lib/text.h"
#include "cli/manage/families.h"
#include "cluster/keyspace/family.h"
#include "cluster/keyspace/namespace.h"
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
    KW_CLI_FLEET_OPTIONS,
    {0},
};

/* A number of keys, and one of them. */
struct found {
    unsigned long long count;
    char *example; /* own; for people */
};

struct judged {
    unsigned long long keys;
    struct found plain; /* without the tag that they should have */
    struct found lost;  /* stored under a name that no application can use */
    uint32_t *slots;    /* own; keys in each */
};

struct check {
    struct kw_cli_fleet *fleet;   /* ref */
    struct kw_families *families; /* own */
    struct judged *list;          /* own; one a family */
    unsigned long long *of_node;  /* own; keys of each */
};

/* ---- looking */

static void note(struct found *found, const redisReply *name) {
    struct kw_str shown = {0};
    if (found->count++ > 0) return;
    kw_cli_keys_show(&shown, name->str, name->len, SHOWN_BYTES);
    found->example = shown.data;
}

static void see(void *ctx, const struct kw_cli_key *key) {
    struct check *check = ctx;
    const char *stored = key->name->str;
    size_t len = key->name->len;
    int family;
    check->of_node[key->node]++;
    if (kw_space_owner(stored, len)) return;
    char *room = kw_malloc(len + 1);
    struct kw_arg name = kw_families_restore(check->families, stored, len, room);
    bool lost = name.data == NULL;
    enum kw_family_fit fit = lost ? kw_families_find(check->families, stored, len, &family)
                                  : kw_families_find(check->families, name.data, name.len, &family);
    kw_free(room);
    if (family < 0) return;
    struct judged *judged = &check->list[family];
    judged->keys++;
    judged->slots[kw_slot_of_key(stored, len)]++;
    if (lost) note(&judged->lost, key->name);
    if (!lost && (fit == KW_FAMILY_BARE || fit == KW_FAMILY_PLAIN)) note(&judged->plain, key->name);
}

static void look(struct check *check) {
    struct kw_cli_keys_walk walk = {.share = share, .see = see, .ended = kw_cli_screen_ended, .ctx = check};
    unsigned *nodes = kw_calloc(check->fleet->shard_count + 1, sizeof(*nodes));
    kw_cli_fleet_choose(check->fleet, true, nodes);
    kw_cli_screen_watch();
    kw_cli_keys_go(check->fleet, nodes, check->fleet->shard_count, &walk);
    kw_free(nodes);
}

/* ---- telling */

static void tell(struct kw_str *out, unsigned width, const char *fmt, ...) KW_PRINTF(3, 4);
static void tell(struct kw_str *out, unsigned width, const char *fmt, ...) {
    char text[1024];
    va_list args;
    va_start(args, fmt);
    int len = vsnprintf(text, sizeof(text), fmt, args);
    va_end(args);
    kw_cli_paragraph_print(out, "  ! ", text, len < (int)sizeof(text) ? (size_t)len : sizeof(text) - 1, width);
}

/* Slots with much of their shard. Returns how many. */
static unsigned tell_skew(const struct check *check, size_t family, unsigned width, struct kw_str *out) {
    const struct kw_topology *topology = check->fleet->topology;
    unsigned found = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        uint32_t keys = check->list[family].slots[slot];
        int owner = topology->owner[slot];
        if (keys < SKEW_KEYS || owner < 0) continue;
        unsigned long long all = 0;
        for (unsigned i = 0; i < check->fleet->count; i++) {
            if (check->fleet->nodes[i].shard == check->fleet->nodes[owner].shard) all += check->of_node[i];
        }
        double percent = kw_cli_amount_percent(keys, all);
        if (percent < SKEW_PERCENT) continue;
        tell(out, width,
             "Slot %u holds %.0f%% of its shard's keys, including %u keys of family '%s'. Adding shards does not split "
             "a slot. To distribute these keys, use a pattern whose {*} covers more of the key name.",
             slot, percent, (unsigned)keys, kw_families_name(check->families, family));
        found++;
    }
    return found;
}

static unsigned tell_family(const struct check *check, size_t family, unsigned width, struct kw_str *out) {
    const struct judged *judged = &check->list[family];
    const char *name = kw_families_name(check->families, family);
    if (judged->plain.count)
        tell(out, width,
             "Keys in family '%s' without a hash tag: %llu, for example %s. Related keys may be on different shards.",
             name, judged->plain.count, judged->plain.example);
    if (judged->lost.count)
        tell(out, width,
             "Keys stored before family '%s' was defined: %llu, for example %s. Applications cannot access them "
             "through a proxy. Rename or delete them directly on the Redis nodes.",
             name, judged->lost.count, judged->lost.example);
    unsigned found = judged->plain.count > 0;
    found += judged->lost.count > 0;
    return found + tell_skew(check, family, width, out);
}

static int print(const struct check *check) {
    struct kw_cli_grid grid = {.titles = {"FAMILY", ">KEYS", ">WITHOUT TAG", ">INACCESSIBLE"}};
    struct kw_str faults = {0};
    unsigned columns = kw_cli_screen_width(), found = 0;
    for (size_t i = 0; i < kw_families_count(check->families); i++) {
        const struct judged *judged = &check->list[i];
        kw_cli_grid_text(&grid, kw_families_name(check->families, i));
        kw_cli_grid_format(&grid, "%llu", judged->keys);
        kw_cli_grid_format(&grid, "%llu", judged->plain.count);
        kw_cli_grid_format(&grid, "%llu", judged->lost.count);
        found += tell_family(check, i, columns, &faults);
    }
    kw_cli_grid_output(&grid, columns);
    kw_cli_output(&faults);
    return found ? KW_EXIT_DEGRADED : KW_EXIT_OK;
}

/* ---- all together */

/* The families in force, and those of the command line behind them. */
static bool families_read(struct check *check) {
    struct kw_str lines = {0};
    char why[200];
    redisReply *stored = kw_cli_fleet_families(check->fleet);
    kw_str_append_text(&lines, kw_cli_reply_text(stored));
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

static int run(struct check *check) {
    if (!families_read(check)) return KW_EXIT_FAILED;
    size_t count = kw_families_count(check->families);
    check->of_node = kw_calloc(check->fleet->count + 1, sizeof(*check->of_node));
    check->list = kw_calloc(count, sizeof(*check->list));
    for (size_t i = 0; i < count; i++) check->list[i].slots = kw_calloc(KW_SLOT_COUNT, sizeof(uint32_t));
    look(check);
    int code = print(check);
    return kw_cli_fleet_complain(check->fleet) ? KW_EXIT_FAILED : code;
}

static void check_free(struct check *check) {
    for (size_t i = 0; check->list && i < kw_families_count(check->families); i++) {
        kw_free(check->list[i].plain.example);
        kw_free(check->list[i].lost.example);
        kw_free(check->list[i].slots);
    }
    kw_free(check->list);
    kw_free(check->of_node);
    kw_families_free(check->families);
}

int kw_cli_families_check(struct kw_cli_context *cli) {
    struct check check = {.fleet = &cli->fleet};
    int code = run(&check);
    check_free(&check);
    return code;
}
