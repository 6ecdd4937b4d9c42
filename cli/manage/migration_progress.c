/*
 * Submits a migration to the metadata leader and polls its progress, for `keyway-cli reshard` and the other commands
 * that move slots. The leader does the work, so a command can exit at any time without affecting it.
 */
#include "cli/manage/migration_progress.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "cli/connect/attached_cluster.h"
#include "cli/connect/key_names.h"
#include "cli/connect/link.h"
#include "cli/lib/format.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cluster/keyspace/numbered_databases.h"
#include "cluster/migration/operation_record.h"
#include "cluster/migration/slot_set.h"
#include "cluster/redis_reply.h"

/* ---- Size */

/*
 * Samples the keys of each slot with short, pipelined commands, so the node is never blocked. A migration with more
 * keys than the budget is extrapolated, and a large key outside the sample is missed. The result only affects the
 * display.
 */

enum { LARGE_KEYS_MAX = 16 };

struct large_key {
    char name[256]; /* the stored name, shortened and escaped for display */
    unsigned slot;
    uint64_t bytes; /* 0 in an unused entry */
};

/* Start with zeros. Sizes are those of MEMORY USAGE. */
struct migration_size {
    uint64_t slot_bytes[KW_SLOT_COUNT];
    struct large_key large_keys[LARGE_KEYS_MAX]; /* largest first */
    bool measured;
};

enum {
    SAMPLED_KEYS = 200000,
    BATCH_KEYS = 1000, /* sampled per round trip */
    BATCH_SLOTS_MAX = 128,
    LARGE_BYTES = 8 * 1024 * 1024,
    NAME_BYTES = 60,
    TIMEOUT_MS = 1000,
};

struct sample {
    unsigned slot;
    redisReply *count, *keys; /* owned; NULL after a connection error */
};

static void add_large_key(struct migration_size *size, const redisReply *key, unsigned slot, uint64_t bytes) {
    struct large_key *list = size->large_keys;
    struct kw_str name = {0};
    size_t at = 0;
    while (at < LARGE_KEYS_MAX && list[at].bytes >= bytes) at++;
    if (at == LARGE_KEYS_MAX || kw_namespace_is_internal(key->str, key->len)) return;
    memmove(list + at + 1, list + at, (LARGE_KEYS_MAX - at - 1) * sizeof(*list));
    list[at] = (struct large_key){.slot = slot, .bytes = bytes};
    kw_cli_keys_format(&name, key->str, key->len, NAME_BYTES);
    (void)snprintf(list[at].name, sizeof(list[at].name), "%s", name.len > 0 ? name.data : "");
    kw_str_deinit(&name);
}

/* Reads the sizes of a slot's sample. Its large keys say nothing about the keys that were not sampled. */
static void read_sizes(struct migration_size *size, redisContext *link, const struct sample *sample) {
    KW_ASSERT(sample->slot < KW_SLOT_COUNT);
    uint64_t large_bytes = 0, small_bytes = 0, large = 0, small = 0;
    KW_REDIS_FOREACH (key, sample->keys) {
        redisReply *reply = kw_cli_link_reply(link);
        uint64_t bytes = (uint64_t)kw_redis_int(reply, 0);
        freeReplyObject(reply);
        if (bytes >= LARGE_BYTES) {
            add_large_key(size, key, sample->slot, bytes);
            large_bytes += bytes;
            large++;
        } else {
            small_bytes += bytes;
            small++;
        }
    }
    uint64_t count = (uint64_t)kw_redis_int(sample->count, 0);
    size->slot_bytes[sample->slot] =
        large_bytes + (small > 0 && count > large ? small_bytes / small * (count - large) : 0);
}

static void measure_batch(struct migration_size *size, redisContext *link, struct sample *batch, unsigned count,
                          unsigned keys_per_slot) {
    KW_ASSERT(count <= BATCH_SLOTS_MAX);
    for (unsigned i = 0; i < count; i++) {
        (void)redisAppendCommand(link, "CLUSTER COUNTKEYSINSLOT %u", batch[i].slot);
        (void)redisAppendCommand(link, "CLUSTER GETKEYSINSLOT %u %u", batch[i].slot, keys_per_slot);
    }
    for (unsigned i = 0; i < count; i++) {
        batch[i].count = kw_cli_link_reply(link);
        batch[i].keys = kw_cli_link_reply(link);
    }
    for (unsigned i = 0; i < count; i++) {
        KW_REDIS_FOREACH (key, batch[i].keys)
            (void)redisAppendCommand(link, "MEMORY USAGE %b", key->str, (size_t)key->len);
    }
    for (unsigned i = 0; i < count; i++) {
        read_sizes(size, link, &batch[i]);
        freeReplyObject(batch[i].count);
        freeReplyObject(batch[i].keys);
    }
}

/*
 * Measures `slots` on the primary at `address`. `total_slots` is the size of the entire migration, which shares a
 * budget of sampled keys. Reports no errors: the slots of a node that is unreachable or denies access stay at 0 bytes.
 */
static void measure_slots(struct migration_size *size, const char *address, const struct kw_slot_set *slots,
                          unsigned total_slots) {
    char error[128];
    struct sample batch[BATCH_SLOTS_MAX];
    struct kw_cli_login login = kw_cli_credentials()->cluster;
    if (kw_cli.login.user != NULL) login.user = kw_cli.login.user;
    unsigned keys_per_slot = total_slots > SAMPLED_KEYS / BATCH_KEYS ? SAMPLED_KEYS / total_slots : BATCH_KEYS;
    redisContext *link = kw_cli_link_open_at(&login, address, TIMEOUT_MS, error, sizeof(error));
    unsigned slot = kw_cli_link_number(link, "DBSIZE", 0) > 0 ? kw_slot_set_next(slots, 0) : KW_SLOT_COUNT;
    while (slot < KW_SLOT_COUNT && link->err == 0) {
        unsigned count = 0;
        for (; slot < KW_SLOT_COUNT && count < BATCH_SLOTS_MAX && count * keys_per_slot < BATCH_KEYS;
             slot = kw_slot_set_next(slots, slot + 1))
            batch[count++].slot = slot;
        measure_batch(size, link, batch, count, keys_per_slot);
    }
    redisFree(link);
}

/* Returns the total of these slots, or of all slots if `slots` is NULL. */
static uint64_t bytes_of(const struct migration_size *size, const struct kw_slot_set *slots) {
    uint64_t bytes = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++)
        bytes += slots == NULL || kw_slot_set_has(slots, slot) ? size->slot_bytes[slot] : 0;
    return bytes;
}

/* ---- Plan */

enum { POLL_MS = 50, LOG_PROGRESS_MS = 5000 };
/* How long to wait without progress: while a node rejects a step, and for any other reason. */
enum { FAILING_LIMIT_MS = 15 * 1000, STALL_LIMIT_MS = 10 * 60 * 1000 };

/* For the time remaining: an empty slot counts as this much data, and the share that must be done first. */
enum { SLOT_BYTES = 1024, ESTIMATE_PERCENT = 10 };
enum { LIGHT_BYTES = 8 * 1024 * 1024 }; /* with less data, the time of a window depends on its number of slots */

struct kw_cli_migration_request kw_cli_migration;

/* Of the migration that is being planned or watched. */
static struct migration_size size;

void kw_cli_migration_add_arg(const char *arg) {
    KW_ASSERT(kw_cli_migration.count < KW_CLI_MIGRATION_ARGS_MAX);
    kw_cli_migration.argv[kw_cli_migration.count++] = arg;
}

/* Returns the number after "name=" in the text of an operation (cluster/migration/operation_record.c), or 0. */
static unsigned long long field(const char *text, const char *name) {
    char prefix[32];
    int len = snprintf(prefix, sizeof(prefix), "%s=", name);
    const char *at = strstr(text, prefix);
    while (at != NULL && at > text && at[-1] != ' ') at = strstr(at + 1, prefix);
    return at != NULL ? strtoull(at + len, NULL, 10) : 0;
}

static const redisReply *submit(struct kw_cli_meta_link *link, bool dry_run) {
    size_t count = kw_cli_migration.count;
    if (kw_cli_migration.large) kw_cli_migration_add_arg("LARGE");
    if (dry_run) kw_cli_migration_add_arg("DRYRUN");
    const redisReply *reply = kw_cli_meta_call_argv(link, dry_run ? KW_CLI_META_ONCE : KW_CLI_META_WRITE,
                                                    kw_cli_migration.argv, NULL, kw_cli_migration.count);
    kw_cli_migration.count = count;
    return reply;
}

static void plan_print(const redisReply *plan) {
    struct kw_cli_table table = {.titles = {"FROM", "TO", ">SLOTS", "WHICH"}};
    KW_REDIS_FOREACH (leg, plan) {
        kw_cli_table_text(&table, kw_redis_map_string(leg, "from"));
        kw_cli_table_text(&table, kw_redis_map_string(leg, "to"));
        kw_cli_table_number(&table, kw_redis_map_int(leg, "slot_count", 0));
        kw_cli_table_text(&table, kw_redis_map_string(leg, "slots"));
    }
    kw_cli_table_output(&table, 0);
}

/* Measures before the migration starts, because a node does not respond while it sends a large key. */
static void plan_measure(const redisReply *plan, unsigned total_slots) {
    char amount[KW_CLI_AMOUNT_SIZE];
    size = (struct migration_size){.measured = true};
    KW_REDIS_FOREACH (leg, plan) {
        struct kw_slot_set slots = {0};
        const char *ranges = kw_redis_map_string(leg, "slots");
        if (kw_slot_set_parse(&slots, ranges, ranges + strlen(ranges)) != NULL)
            measure_slots(&size, kw_redis_map_string(leg, "from"), &slots, total_slots);
    }
    uint64_t bytes = bytes_of(&size, NULL);
    if (bytes == 0) return;
    (void)printf("These slots hold about %s", kw_cli_amount_bytes(amount, bytes));
    if (size.large_keys[0].bytes > 0)
        (void)printf(", including the large key '%s' (%s)", size.large_keys[0].name,
                     kw_cli_amount_bytes(amount, size.large_keys[0].bytes));
    (void)puts(".");
    if (size.large_keys[0].bytes > 0)
        (void)puts(
            "Without atomic migration, commands such as SPOP and LREM make a large key's writers wait for its copy.");
}

/* Prompts for confirmation, but only on a terminal. */
static bool plan_is_accepted(const struct kw_cli_context *cli) {
    char answer[16];
    if (cli->yes || cli->json || isatty(STDIN_FILENO) != 1 || isatty(STDOUT_FILENO) != 1) return true;
    (void)fputs("Migrate these slots? [y/N] ", stdout);
    (void)fflush(stdout);
    if (fgets(answer, sizeof(answer), stdin) != NULL && (answer[0] == 'y' || answer[0] == 'Y')) return true;
    kw_report_error("Canceled. No slots were migrated.");
    return false;
}

/* ---- Progress */

/* Returns the text of the running migration in a reply to KEYWAY OPS, or "" if there is none. */
static const char *running_text(const redisReply *ops) {
    return kw_redis_map_string(kw_redis_find_map(ops, "kind", "move"), "detail");
}

/* What has happened since watching began. */
struct progress {
    uint64_t begun_ms, reported_ms;
    bool shown;
    unsigned slots; /* that were left at the start */
    uint64_t bytes; /* the same, or 0 if unknown */
    unsigned done_slots;
    uint64_t done_bytes, done_ms;   /* `done_ms`: how long they took */
    uint64_t light_slots, light_ms; /* the part of those that had little data */
    bool has_large_key;             /* one has been migrating since `done_ms` */
    bool named[LARGE_KEYS_MAX];     /* the large keys that were announced */
    unsigned long long last_count;  /* migrated slots plus keys, at the last poll */
    uint64_t advanced_ms;           /* when that number last changed */
};

static unsigned long long slots_of(const char *text) {
    return field(text, "moved") + field(text, "left");
}

static unsigned long long keys_of(const char *text) {
    return field(text, "keys") + field(text, "now");
}

static void bar_print(unsigned long long done, unsigned long long total) {
    enum { WIDTH = 24 };
    static const char full[] = "########################", empty[] = "........................";
    int filled = total > 0 ? (int)(done * WIDTH / total) : 0;
    (void)printf("[%.*s%.*s] ", filled, full, WIDTH - filled, empty);
}

void kw_cli_migration_describe(struct kw_str *out, const char *text) {
    const char *waits = strstr(text, " waits=");
    kw_str_printf(out, "%llu of %llu slots, %llu key%s", slots_of(text), field(text, "total"), keys_of(text),
                  KW_CLI_PLURAL(keys_of(text)));
    if (strstr(text, " paused=yes") != NULL)
        kw_str_append_text(out, "; paused (run `keyway-cli ops resume` to continue)");
    else if (strstr(text, " cancelled=yes") != NULL)
        kw_str_append_text(out, "; canceled, finishing partially migrated slots");
    const char *reason = kw_migration_reason_text(field(text, "auto"));
    if (reason != NULL) kw_str_printf(out, "; started automatically %s", reason);
    const char *fallback = kw_migration_fallback_text(field(text, "fallback"));
    if (fallback != NULL) kw_str_printf(out, "; key by key, because %s", fallback);
    unsigned long long pace = field(text, "pace");
    if (pace > 0) kw_str_printf(out, "; throttled to %llu%% to protect client latency", pace);
    if (waits != NULL) kw_str_printf(out, "; waiting: %s", waits + strlen(" waits="));
}

/* Measures the rest of a migration that this command did not start. */
static void running_measure(struct kw_cli_meta_link *link, const struct kw_migration_op *op) {
    struct kw_cli_cluster cluster = {
        .nodes = kw_cli_meta_keep(link, kw_cli_meta_call(link, KW_CLI_META_LEADER, "NODES", NULL))};
    size = (struct migration_size){.measured = true};
    for (unsigned i = 0; i < op->transfer_count; i++) {
        const redisReply *source =
            kw_cli_cluster_primary(&cluster, kw_cli_cluster_by_id(&cluster, op->transfers[i].from));
        measure_slots(&size, kw_redis_map_string(source, "address"), &op->transfers[i].slots,
                      op->total - op->moved - op->skipped);
    }
    kw_cli_cluster_deinit(&cluster);
}

static void progress_update(struct progress *progress, const struct kw_migration_op *op) {
    unsigned slots = 0;
    uint64_t bytes = 0;
    for (unsigned i = 0; i < op->transfer_count; i++) {
        slots += kw_slot_set_count(&op->transfers[i].slots);
        bytes += bytes_of(&size, &op->transfers[i].slots);
    }
    if (progress->slots == 0) {
        progress->slots = slots;
        progress->bytes = bytes_of(&size, NULL);
    }
    if (slots + progress->done_slots >= progress->slots || bytes > progress->bytes) return;
    uint64_t elapsed_ms = kw_clock_ms() - progress->begun_ms;
    if (!progress->has_large_key && progress->bytes - bytes - progress->done_bytes < LIGHT_BYTES) {
        progress->light_slots += progress->slots - slots - progress->done_slots;
        progress->light_ms += elapsed_ms - progress->done_ms;
    }
    progress->has_large_key = false;
    progress->done_slots = progress->slots - slots;
    progress->done_bytes = progress->bytes - bytes;
    progress->done_ms = elapsed_ms;
}

/* The nodes report nothing until a window is complete, so a large key looks like a stall. */
static void large_keys_print(struct progress *progress, const struct kw_migration_op *op, bool terminal) {
    char amount[KW_CLI_AMOUNT_SIZE];
    for (size_t i = 0; i < LARGE_KEYS_MAX && size.large_keys[i].bytes > 0; i++) {
        const struct large_key *key = &size.large_keys[i];
        bool moving = kw_slot_set_has(&op->window, key->slot);
        for (unsigned t = 0; t < op->transfer_count; t++)
            moving = moving || kw_slot_set_has(&op->transfers[t].window, key->slot);
        progress->has_large_key |= moving;
        if (!moving || progress->named[i]) continue;
        progress->named[i] = true;
        (void)printf("%sMigrating the large key '%s' (%s).\n", terminal ? "\r\033[K" : "", key->name,
                     kw_cli_amount_bytes(amount, key->bytes));
    }
}

/* Returns the total duration. After a large key, few bytes may be left, but each slot still takes time. */
static uint64_t estimate_ms(const struct progress *progress, uint64_t done, uint64_t total) {
    KW_ASSERT(done > 0);
    uint64_t by_bytes = (uint64_t)((double)progress->done_ms * (double)total / (double)done);
    if (progress->light_slots == 0) return by_bytes;
    uint64_t by_slots =
        progress->done_ms + progress->light_ms * (progress->slots - progress->done_slots) / progress->light_slots;
    return by_slots > by_bytes ? by_slots : by_bytes;
}

static void progress_print(const struct progress *progress, const char *text, bool terminal) {
    char one[KW_CLI_AMOUNT_SIZE], other[KW_CLI_AMOUNT_SIZE];
    uint64_t total = progress->bytes + (uint64_t)progress->slots * SLOT_BYTES;
    uint64_t done = progress->done_bytes + (uint64_t)progress->done_slots * SLOT_BYTES;
    struct kw_str out = {0};
    if (terminal) bar_print(done, total);
    if (progress->bytes > 0)
        kw_str_printf(&out, "%s of %s, ", kw_cli_amount_bytes(one, progress->done_bytes),
                      kw_cli_amount_bytes(other, progress->bytes));
    kw_cli_migration_describe(&out, text);
    /* The first windows are no basis for an estimate, and one that is already overdue is not shown. */
    if (done > 0 && done * 100 >= total * ESTIMATE_PERCENT) {
        uint64_t end_ms = progress->begun_ms + estimate_ms(progress, done, total);
        uint64_t now_ms = kw_clock_ms();
        if (end_ms > now_ms)
            kw_str_printf(&out, "; about %llus left", (unsigned long long)(end_ms - now_ms) / 1000 + 1);
    }
    (void)printf(terminal ? "%s" : "%s\n", out.data);
    kw_str_deinit(&out);
}

/* Rewrites one line on a terminal. Otherwise, prints a line every few seconds. */
static void progress_show(struct kw_cli_meta_link *link, struct progress *progress, const char *text) {
    bool terminal = isatty(STDOUT_FILENO) == 1;
    const char *waits = strstr(text, " waits=");
    struct kw_str record = {0};
    struct kw_migration_op op;
    /* The text lacks the step, and windows are parsed only for a step that has them. */
    kw_str_printf(&record, "move %s %.*s", strstr(text, " window=") != NULL ? "open" : "ready",
                  (int)(waits != NULL ? (size_t)(waits - text) : strlen(text)), text);
    if (kw_migration_op_parse(&op, record.data, record.len)) {
        if (!size.measured) running_measure(link, &op);
        progress_update(progress, &op);
        large_keys_print(progress, &op, terminal);
    }
    kw_migration_op_deinit(&op);
    kw_str_deinit(&record);
    progress->shown = true;
    if (terminal || kw_clock_ms() - progress->reported_ms >= LOG_PROGRESS_MS) {
        progress->reported_ms = kw_clock_ms();
        if (terminal) (void)fputs("\r\033[K", stdout);
        progress_print(progress, text, terminal);
    }
    (void)fflush(stdout);
}

static json_t *outcome_json(const char *text, const char *why) {
    const char *fallback = kw_migration_fallback_text(field(text, "fallback"));
    return json_pack("{sI sI sI sI so so}", "total", field(text, "total"), "moved", field(text, "moved"), "left",
                     field(text, "left"), "keys", field(text, "keys"), "why", kw_json_text(why), "fallback",
                     kw_json_text(fallback != NULL ? fallback : ""));
}

/* Prints the result of the last migration, whose record the service keeps. */
static int report_outcome(struct kw_cli_meta_link *link, bool json) {
    const redisReply *reply = kw_cli_meta_call(link, KW_CLI_META_LEADER, "GET", "operations", "move", NULL);
    if (reply == NULL) return kw_cli_meta_failed(link, "ops");
    const char *text = kw_redis_string(reply);
    const char *why = strstr(text, " why=");
    unsigned long long left = field(text, "left");
    why = why != NULL ? why + strlen(" why=") : "";
    if (json) {
        kw_cli_json_print(outcome_json(text, why));
    } else if (text[0] == '\0') {
        (void)printf("No slot migration is running.\n");
    } else {
        (void)printf("Migrated %llu of %llu slots and %llu key%s.\n", field(text, "moved"), field(text, "total"),
                     field(text, "keys"), KW_CLI_PLURAL(field(text, "keys")));
        const char *fallback = kw_migration_fallback_text(field(text, "fallback"));
        if (fallback != NULL) (void)printf("Keys were migrated individually, because %s.\n", fallback);
        if (left > 0)
            kw_report_error("%llu %s: %s", left, left == 1 ? "slot was not migrated" : "slots were not migrated", why);
    }
    return left > 0 ? KW_EXIT_FAILED : KW_EXIT_OK;
}

/* Returns true if the migration has made no progress for too long. A pause does not count. */
static bool is_stuck(struct progress *progress, const char *text) {
    unsigned long long count = slots_of(text) + keys_of(text);
    bool failing = field(text, "failing") != 0;
    if (count != progress->last_count || (!failing && strstr(text, " paused=yes") != NULL))
        progress->advanced_ms = kw_clock_ms();
    progress->last_count = count;
    return kw_clock_ms() - progress->advanced_ms >= (failing ? FAILING_LIMIT_MS : STALL_LIMIT_MS);
}

static void report_stuck(const struct progress *progress, const char *text) {
    const char *waits = strstr(text, " waits=");
    if (progress->shown && isatty(STDOUT_FILENO) == 1) (void)fputs("\n", stdout);
    (void)fflush(stdout);
    kw_report_error("The slot migration has made no progress for %llus: %s. The leader keeps retrying. Fix the cause "
                    "and run `keyway-cli ops watch`, or run `keyway-cli ops cancel`.",
                    (unsigned long long)(kw_clock_ms() - progress->advanced_ms) / 1000,
                    waits != NULL ? waits + strlen(" waits=") : "see `keyway-cli status`");
}

/* Waits for the migration to finish. Returns KW_EXIT_FAILED if it is stuck. */
static int follow_progress(struct kw_cli_meta_link *link, bool json) {
    struct progress progress = {.begun_ms = kw_clock_ms(), .reported_ms = kw_clock_ms(), .advanced_ms = kw_clock_ms()};
    for (bool active = true; active;) {
        redisReply *reply = kw_cli_meta_keep(link, kw_cli_meta_query(link, "OPS", "ops"));
        if (reply == NULL) return KW_EXIT_FAILED;
        const char *text = running_text(reply);
        active = text[0] != '\0';
        if (active && is_stuck(&progress, text)) {
            report_stuck(&progress, text);
            freeReplyObject(reply);
            return KW_EXIT_FAILED;
        }
        if (active && !json) progress_show(link, &progress, text);
        freeReplyObject(reply);
        if (active) kw_process_pause_ms(POLL_MS);
    }
    if (progress.shown && isatty(STDOUT_FILENO) == 1) (void)fputs("\r\033[K", stdout);
    return KW_EXIT_OK;
}

int kw_cli_migration_watch(struct kw_cli_meta_link *link, bool json) {
    int code = follow_progress(link, json);
    return code == KW_EXIT_OK ? report_outcome(link, json) : code;
}

int kw_cli_migration_wait_idle(struct kw_cli_meta_link *link, bool json) {
    const redisReply *ops = kw_cli_meta_query(link, "OPS", "ops");
    if (ops == NULL) return KW_EXIT_FAILED;
    if (running_text(ops)[0] == '\0') return KW_EXIT_OK;
    kw_report_progress("A slot migration is already running. Waiting for it to finish.");
    return follow_progress(link, json);
}

/* ---- Running a migration */

int kw_cli_migration_report_none(const struct kw_cli_context *cli) {
    if (cli->json)
        kw_cli_json_print(cli->dry_run ? json_array() : outcome_json("", ""));
    else
        (void)puts("No slots need to be migrated.");
    return KW_EXIT_OK;
}

int kw_cli_migration_run(struct kw_cli_meta_link *link, const struct kw_cli_context *cli) {
    KW_ASSERT(kw_cli_migration.count > 0);
    const redisReply *plan = submit(link, true);
    if (plan == NULL) return kw_cli_meta_failed(link, kw_cli_migration.argv[0]);
    size_t legs = kw_redis_len(plan);
    long long slots = 0;
    KW_REDIS_FOREACH (leg, plan) slots += kw_redis_map_int(leg, "slot_count", 0);
    if (legs > 0 && cli->json && cli->dry_run)
        kw_cli_json_print(kw_cli_json_maps(plan));
    else if (legs > 0 && !cli->json)
        plan_print(plan);
    if (!cli->json) plan_measure(plan, (unsigned)slots);
    if (legs == 0) return kw_cli_migration_report_none(cli);
    if (!cli->dry_run && !plan_is_accepted(cli)) return KW_EXIT_FAILED;
    if (!kw_cli_change("migrate %lld slot%s", slots, KW_CLI_PLURAL(slots))) return KW_EXIT_OK;
    if (submit(link, false) == NULL) return kw_cli_meta_failed(link, kw_cli_migration.argv[0]);
    if (!cli->json)
        (void)printf("Started the slot migration. It keeps running if you press Ctrl-C.\n"
                     "Run `keyway-cli ops watch` to follow it, or `keyway-cli ops cancel` to cancel it.\n");
    (void)fflush(stdout);
    return kw_cli_migration.no_watch ? KW_EXIT_OK : kw_cli_migration_watch(link, cli->json);
}
