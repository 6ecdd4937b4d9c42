/*
 * Submits a migration to the metadata leader and polls its progress, for `keyway-cli reshard` and the other commands
 * that move slots. The leader does the work, so a command can exit at any time without affecting it.
 */
#include "cli/manage/migration.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/args.h"
#include "base/clock.h"
#include "base/error.h"
#include "cli/connect/cluster.h"
#include "cli/lib/format.h"
#include "cli/lib/json.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cli/lib/table.h"
#include "cli/manage/migration_size.h"
#include "cluster/migration/op.h"
#include "cluster/redis_reply.h"
#include "cluster/slot_set.h"

/* ---- Plan */

enum { POLL_MS = 50, LOG_PROGRESS_MS = 5000 };
/* How long to wait without progress: while a node rejects a step, and for any other reason. */
enum { FAILING_LIMIT_MS = 15 * 1000, STALL_LIMIT_MS = 10 * 60 * 1000 };

/* For the time remaining: an empty slot counts as this much data, and the share that must be done first. */
enum { SLOT_BYTES = 1024, ESTIMATE_PERCENT = 10 };
enum { LIGHT_BYTES = 8 * 1024 * 1024 }; /* with less data, the time of a window depends on its number of slots */

struct kw_cli_migration_request kw_cli_migration;

/* Of the migration that is being planned or watched. */
static struct kw_cli_migration_size size;

/* The last migration was canceled. If that happened in its last window, it has still moved all of its slots. */
static bool was_canceled;

void kw_cli_migration_add_arg(const char *arg) {
    KW_ASSERT(kw_cli_migration.count < KW_CLI_MIGRATION_ARGS_MAX);
    kw_cli_migration.argv[kw_cli_migration.count++] = arg;
}

void kw_cli_migration_set_transfers(const struct kw_migration_op *op) {
    static struct kw_args ranges; /* the request borrows them */
    KW_ASSERT(op->transfer_count > 0);
    kw_args_deinit(&ranges);
    kw_cli_migration.count = 0;
    kw_cli_migration_add_arg("RESHARD");
    for (unsigned i = 0; i < op->transfer_count; i++) {
        const struct kw_migration_transfer *leg = &op->transfers[i];
        struct kw_str text = {0};
        kw_slot_set_print(&text, &leg->slots);
        kw_args_add_text(&ranges, text.data);
        kw_str_deinit(&text);
        const char *args[] = {"SLOTS", ranges.argv[i].data, "FROM", leg->from, "TO", leg->to};
        for (size_t w = 0; w < KW_ARRAY_LEN(args); w++) kw_cli_migration_add_arg(args[w]);
    }
}

/* Returns the number after "name=" in the text of an operation (cluster/migration/op.c), or 0. */
static unsigned long long field(const char *text, const char *name) {
    const char *prefix = KW_CLI_TEXT("%s=", name);
    const char *at = strstr(text, prefix);
    while (at != NULL && at > text && at[-1] != ' ') at = strstr(at + 1, prefix);
    return at != NULL ? strtoull(at + strlen(prefix), NULL, 10) : 0;
}

static const redisReply *submit(struct kw_cli_meta_link *link, bool dry_run) {
    size_t count = kw_cli_migration.count;
    struct kw_str avoided = {0};
    struct kw_slot_set last = kw_cli_migration.avoided;
    kw_slot_set_add_all(&last, &kw_cli_migration.reserved);
    kw_slot_set_print(&avoided, &last);
    if (!kw_slot_set_is_empty(&last)) {
        kw_cli_migration_add_arg("AVOID");
        kw_cli_migration_add_arg(avoided.data);
    }
    if (dry_run) kw_cli_migration_add_arg("DRYRUN");
    const redisReply *reply = kw_cli_meta_call_argv(link, dry_run ? KW_CLI_META_ANY : KW_CLI_META_WRITE,
                                                    kw_cli_migration.argv, NULL, kw_cli_migration.count);
    kw_cli_migration.count = count;
    kw_str_deinit(&avoided);
    return reply;
}

/* Shortens a list of slot ranges to fit in a table. --json has all of them. */
static const char *abbreviate(char out[KW_CLI_TEXT_SIZE], const char *ranges) {
    enum { WIDTH = 44 };
    if (strlen(ranges) <= WIDTH) return ranges;
    int len = WIDTH - (int)strlen(",...");
    while (len > 0 && ranges[len] != ',') len--;
    return kw_cli_format_text(out, "%.*s,...", len, ranges);
}

static void plan_print(const redisReply *plan) {
    struct kw_cli_table table = {.titles = {"FROM", "TO", ">SLOTS", "WHICH"}};
    char ranges[KW_CLI_TEXT_SIZE];
    KW_REDIS_REPLY_FOREACH (leg, plan)
        KW_CLI_ROW(&table, kw_redis_reply_map_string(leg, "from"), kw_redis_reply_map_string(leg, "to"),
                   KW_CLI_NUMBER(kw_redis_reply_map_int(leg, "slot_count", 0)),
                   abbreviate(ranges, kw_redis_reply_map_string(leg, "slots")));
    kw_cli_table_output(&table, 0);
}

/* Measures before the migration starts, because a node does not respond while it sends a large key. */
static void plan_measure(const redisReply *plan) {
    struct kw_cli_migration_size_source source = {0};
    struct kw_slot_set others;
    memset(&others, 0xff, sizeof(others));
    struct kw_slot_set planned = others;
    KW_REDIS_REPLY_FOREACH (leg, plan) source.total_slots += (unsigned)kw_redis_reply_map_int(leg, "slot_count", 0);
    KW_REDIS_REPLY_FOREACH (leg, plan) {
        struct kw_slot_set slots = {0};
        const char *ranges = kw_redis_reply_map_string(leg, "slots");
        if (kw_slot_set_parse(&slots, ranges, ranges + strlen(ranges)) == NULL) continue;
        source.address = kw_redis_reply_map_string(leg, "from");
        source.method = kw_redis_reply_map_string(leg, "method");
        source.large_key_bytes = (uint64_t)kw_redis_reply_map_int(leg, "large_key_bytes", 0);
        (void)kw_cli_migration_size_measure(&size, &source, slots);
        kw_slot_set_subtract(&others, &slots);
    }
    kw_slot_set_subtract(&planned, &others);
    kw_cli_migration_size_keep(&size, &planned);
}

/* Returns the measured plan, or NULL. Plans again while the sources turn out to have more slots to avoid. */
static const redisReply *plan_choose(struct kw_cli_meta_link *link) {
    enum { ROUNDS_MAX = 8 };
    for (unsigned round = 1;; round++) {
        const redisReply *plan = submit(link, true);
        if (plan == NULL) return NULL;
        plan_measure(plan);
        if (round == ROUNDS_MAX || kw_slot_set_count(&size.disruptive) == kw_slot_set_count(&kw_cli_migration.avoided))
            return plan;
        kw_cli_migration.avoided = size.disruptive;
    }
}

static void plan_report_hold(const redisReply *plan) {
    KW_REDIS_REPLY_FOREACH (leg, plan) {
        const char *hold = kw_redis_reply_map_string(leg, "hold");
        if (hold[0] == '\0') continue;
        kw_report_progress("The migration will wait, because %s.", hold);
        return;
    }
}

/* Prompts for confirmation, but only on a terminal. */
static bool plan_is_accepted(const struct kw_cli_context *cli) {
    char answer[16];
    if (cli->yes || cli->json || isatty(STDIN_FILENO) != 1 || isatty(STDOUT_FILENO) != 1) return true;
    (void)fputs("Migrate these slots? [y/N] ", stdout);
    (void)fflush(stdout);
    if (fgets(answer, sizeof(answer), stdin) != NULL && (answer[0] == 'y' || answer[0] == 'Y')) return true;
    return kw_report_error("Canceled. No slots were migrated.");
}

/* ---- JSON results */

static struct {
    bool is_open;
    json_t *result; /* owned; NULL before the first */
} series;

/* Adds up the counts of two outcomes, and keeps the latest reasons. */
static void merge_outcome(json_t *sum, json_t *outcome) {
    const char *name;
    json_t *value;
    json_object_foreach(outcome, name, value) {
        json_t *total = json_object_get(sum, name);
        if (json_is_integer(value))
            (void)json_integer_set(total, json_integer_value(total) + json_integer_value(value));
        else if (json_string_length(value) > 0)
            (void)json_object_set(sum, name, value);
    }
}

/* Takes ownership of a plan, which is an array, or of an outcome. */
static void result_print(json_t *result) {
    if (!series.is_open) {
        kw_cli_json_print(result);
    } else if (series.result == NULL) {
        series.result = result;
    } else {
        if (json_is_array(result))
            (void)json_array_extend(series.result, result);
        else
            merge_outcome(series.result, result);
        json_decref(result);
    }
}

void kw_cli_migration_begin_series(void) {
    series.is_open = true;
}

void kw_cli_migration_end_series(void) {
    if (series.result != NULL) kw_cli_json_print(series.result);
    series.result = NULL;
    series.is_open = false;
}

/* ---- Progress */

/* Returns the text of the running migration in a reply to KEYWAY OPS, or "" if there is none. */
static const char *running_text(const redisReply *ops) {
    return kw_redis_reply_map_string(kw_redis_reply_find_map(ops, "kind", "move"), "detail");
}

/* What has happened since watching began. */
struct progress {
    uint64_t begun_ms, reported_ms;
    bool shown;
    unsigned slots;             /* that were left at the start */
    uint64_t bytes;             /* the same, or 0 if unknown */
    uint64_t copied_before;     /* of large keys, at the start; it tells nothing about the speed */
    uint64_t copied, copied_ms; /* of the current windows' large keys, and how long after the start that was reached */
    unsigned done_slots;
    uint64_t done_bytes, done_ms;      /* `done_ms`: how long they took */
    uint64_t light_slots, light_ms;    /* the part of those that had little data */
    bool has_large_key;                /* one has been migrating since `done_ms` */
    bool named[KW_CLI_LARGE_KEYS_MAX]; /* the large keys that were announced */
    unsigned long long last_count;     /* migrated slots plus keys, at the last poll */
    uint64_t advanced_ms;              /* when that number last changed */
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

static void describe(struct kw_str *out, const char *text, uint64_t copied) {
    const char *waits = strstr(text, " waits=");
    kw_str_printf(out, "%llu of %llu slots, %llu key%s", slots_of(text), field(text, "total"), keys_of(text),
                  KW_CLI_PLURAL(keys_of(text)));
    if (copied > 0) kw_str_printf(out, "; %s of large keys copied", KW_CLI_BYTES(copied));
    if (strstr(text, " paused=yes") != NULL)
        kw_str_append_text(out, "; paused (run `keyway-cli ops resume` to continue)");
    else if (strstr(text, " cancelled=yes") != NULL)
        kw_str_append_text(out, "; canceled, finishing partially migrated slots");
    unsigned long long pace = field(text, "pace");
    if (pace > 0) kw_str_printf(out, "; throttled to %llu%% to protect client latency", pace);
    if (waits != NULL) kw_str_printf(out, "; waiting: %s", waits + strlen(" waits="));
}

void kw_cli_migration_describe(struct kw_str *out, const char *text) {
    describe(out, text, field(text, "copied"));
}

/* Measures the rest of a migration that this command did not start. */
static void running_measure(struct kw_cli_meta_link *link, const struct kw_migration_op *op) {
    struct kw_cli_cluster cluster = {
        .nodes = kw_cli_meta_keep(link, kw_cli_meta_call(link, KW_CLI_META_LEADER, "NODES", NULL))};
    for (unsigned i = 0; i < op->transfer_count; i++) {
        const redisReply *source =
            kw_cli_cluster_primary(&cluster, kw_cli_cluster_by_id(&cluster, op->transfers[i].from));
        struct kw_cli_migration_size_source from = {kw_redis_reply_map_string(source, "address"),
                                                    .total_slots = op->total - op->moved - op->skipped};
        (void)kw_cli_migration_size_measure(&size, &from, op->transfers[i].slots);
    }
    kw_cli_cluster_deinit(&cluster);
}

static void progress_update(struct progress *progress, const struct kw_migration_op *op) {
    unsigned slots = 0;
    uint64_t bytes = 0;
    for (unsigned i = 0; i < op->transfer_count; i++) {
        slots += kw_slot_set_count(&op->transfers[i].slots);
        bytes += kw_cli_migration_size_bytes(&size, &op->transfers[i].slots);
    }
    if (progress->slots == 0) {
        progress->slots = slots;
        progress->bytes = kw_cli_migration_size_bytes(&size, NULL);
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

/* Explains why the numbers of slots and keys stand still. */
static void large_keys_print(struct progress *progress, const struct kw_migration_op *op, bool terminal) {
    for (size_t i = 0; i < KW_CLI_LARGE_KEYS_MAX && size.large_keys[i].bytes > 0; i++) {
        const struct kw_cli_large_key *key = &size.large_keys[i];
        bool moving = kw_slot_set_has(&op->window, key->slot);
        for (unsigned t = 0; t < op->transfer_count; t++)
            moving = moving || kw_slot_set_has(&op->transfers[t].window, key->slot);
        progress->has_large_key |= moving;
        if (!moving || progress->named[i]) continue;
        progress->named[i] = true;
        (void)printf("%sMigrating the large key '%s' (%s).\n", terminal ? "\r\033[K" : "", key->name,
                     KW_CLI_BYTES(key->bytes));
    }
}

/* Returns the total duration. After a large key, few bytes may be left, but each slot still takes time. */
static uint64_t estimate_ms(const struct progress *progress, uint64_t done_ms, uint64_t done, uint64_t total) {
    KW_ASSERT(done > 0);
    uint64_t by_bytes = (uint64_t)((double)done_ms * (double)total / (double)done);
    if (progress->light_slots == 0) return by_bytes;
    uint64_t by_slots = done_ms + progress->light_ms * (progress->slots - progress->done_slots) / progress->light_slots;
    return by_slots > by_bytes ? by_slots : by_bytes;
}

static void progress_print(const struct progress *progress, const char *text, bool terminal) {
    uint64_t total = progress->bytes + (uint64_t)progress->slots * SLOT_BYTES;
    uint64_t copied = progress->copied, done_bytes = progress->done_bytes + copied;
    if (done_bytes > progress->bytes) done_bytes = progress->bytes; /* both are estimates */
    uint64_t done = done_bytes + (uint64_t)progress->done_slots * SLOT_BYTES;
    struct kw_str out = {0};
    if (terminal) bar_print(done, total);
    if (progress->bytes > 0) kw_str_printf(&out, "%s of %s, ", KW_CLI_BYTES(done_bytes), KW_CLI_BYTES(progress->bytes));
    describe(&out, text, progress->bytes > 0 ? 0 : copied);
    /* The first windows are no basis for an estimate, and one that is already overdue is not shown. */
    uint64_t before = progress->copied_before < done ? progress->copied_before : done;
    done -= before;
    total -= before;
    if (done > 0 && done * 100 >= total * ESTIMATE_PERCENT) {
        uint64_t now_ms = kw_clock_ms(), done_ms = copied > 0 ? progress->copied_ms : progress->done_ms;
        uint64_t end_ms = progress->begun_ms + estimate_ms(progress, done_ms, done, total);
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
        if (kw_slot_set_count(&size.measured) == 0) running_measure(link, &op);
        progress_update(progress, &op);
        large_keys_print(progress, &op, terminal);
    }
    kw_migration_op_deinit(&op);
    kw_str_deinit(&record);
    uint64_t copied = field(text, "copied");
    if (!progress->shown) progress->copied_before = copied;
    if (copied != progress->copied) progress->copied_ms = kw_clock_ms() - progress->begun_ms;
    progress->copied = copied;
    progress->shown = true;
    if (terminal || kw_clock_ms() - progress->reported_ms >= LOG_PROGRESS_MS) {
        progress->reported_ms = kw_clock_ms();
        if (terminal) (void)fputs("\r\033[K", stdout);
        progress_print(progress, text, terminal);
    }
    (void)fflush(stdout);
}

static json_t *outcome_json(const char *text, const char *why) {
    return json_pack("{sI sI sI sI so}", "total", field(text, "total"), "moved", field(text, "moved"), "left",
                     field(text, "left"), "keys", field(text, "keys"), "why", kw_json_text(why));
}

/* Prints the result of the last migration, whose record the service keeps. */
static int report_outcome(struct kw_cli_meta_link *link, bool json) {
    const redisReply *reply = kw_cli_meta_call(link, KW_CLI_META_LEADER, "GET", "operations", "move", NULL);
    if (reply == NULL) return kw_cli_meta_failed(link, "ops");
    const char *text = kw_redis_reply_string(reply);
    const char *why = strstr(text, " why=");
    unsigned long long left = field(text, "left");
    why = why != NULL ? why + strlen(" why=") : "";
    was_canceled = strstr(text, " cancelled=yes") != NULL;
    if (json) {
        result_print(outcome_json(text, why));
    } else if (text[0] == '\0') {
        (void)printf("No slot migration is running.\n");
    } else {
        (void)printf("Migrated %llu of %llu slots and %llu key%s.\n", field(text, "moved"), field(text, "total"),
                     field(text, "keys"), KW_CLI_PLURAL(field(text, "keys")));
        if (left > 0)
            kw_report_error("%llu %s: %s", left, left == 1 ? "slot was not migrated" : "slots were not migrated", why);
    }
    return left > 0 ? KW_EXIT_FAILED : KW_EXIT_OK;
}

/* Returns true if the migration has made no progress for too long. A pause or a long copy does not count. */
static bool is_stuck(struct progress *progress, const char *text) {
    unsigned long long count = slots_of(text) + keys_of(text);
    bool failing = field(text, "failing") != 0;
    bool is_copying = strstr(text, " window=") != NULL && strstr(text, " waits=") == NULL;
    if (count != progress->last_count || is_copying || (!failing && strstr(text, " paused=yes") != NULL))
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
static int follow_progress(struct kw_cli_meta_link *link, bool is_quiet) {
    struct progress progress = {.begun_ms = kw_clock_ms(), .reported_ms = kw_clock_ms(), .advanced_ms = kw_clock_ms()};
    link->is_patient = true;
    for (bool active = true; active;) {
        redisReply *reply = kw_cli_meta_keep(link, kw_cli_meta_query(link, "OPS", "ops"));
        if (reply == NULL) return KW_EXIT_FAILED;
        const char *text = running_text(reply);
        active = text[0] != '\0';
        bool stuck = active && is_stuck(&progress, text);
        if (stuck) report_stuck(&progress, text);
        if (active && !stuck && !is_quiet) progress_show(link, &progress, text);
        freeReplyObject(reply);
        if (stuck) return KW_EXIT_FAILED;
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
    int code = follow_progress(link, json);
    kw_cli_migration_size_keep(&size, &(struct kw_slot_set){0});
    return code;
}

/* ---- Running a migration */

int kw_cli_migration_report_none(const struct kw_cli_context *cli) {
    if (cli->json)
        result_print(cli->dry_run ? json_array() : outcome_json("", ""));
    else
        (void)puts("No slots need to be migrated.");
    return KW_EXIT_OK;
}

bool kw_cli_migration_avoids_more(struct kw_cli_meta_link *link) {
    unsigned before = kw_slot_set_count(&kw_cli_migration.avoided);
    return plan_choose(link) != NULL && kw_slot_set_count(&kw_cli_migration.avoided) > before;
}

bool kw_cli_migration_find_delays(struct kw_cli_meta_link *link, struct kw_slot_set *slots) {
    if (plan_choose(link) == NULL) return false;
    kw_slot_set_add_all(slots, &size.unknown);
    for (unsigned slot = 0; (slot = kw_slot_set_next(&size.measured, slot)) < KW_SLOT_COUNT; slot++) {
        struct kw_slot_set one = {0};
        kw_slot_set_add(&one, slot);
        if (kw_cli_migration_size_has_delays(&size, &one)) kw_slot_set_add(slots, slot);
    }
    return true;
}

static bool is_temporary_failure(const struct kw_cli_meta_link *link) {
    bool is_outage = link->code == KW_EINDOUBT || link->code == KW_EUNREACHABLE || link->code == KW_ENOTLEADER;
    return is_outage || strstr(link->error, "Try again") != NULL;
}

/* Returns false after a failure that may pass. After any other, the queues migrate with their slot. */
static bool relocate_queues(struct kw_cli_meta_link *link, const redisReply *leg) {
    enum { RELOCATE_MS = 3600 * 1000 };
    struct kw_slot_set slots = {0};
    const char *ranges = kw_redis_reply_map_string(leg, "slots"), *target = kw_redis_reply_map_string(leg, "to");
    (void)kw_slot_set_parse(&slots, ranges, ranges + strlen(ranges));
    for (unsigned slot = 0; (slot = kw_slot_set_next(&slots, slot)) < KW_SLOT_COUNT; slot++) {
        if (!size.slots[slot].has_queue) continue;
        const char *number = KW_CLI_NUMBER(slot);
        kw_report_progress("Moving the job queues of slot %u to %s. They keep running.", slot, target);
        /* It is safe to repeat after a leader change, because queues that have moved are no longer in the slot. */
        link->block_ms = RELOCATE_MS;
        const redisReply *reply = kw_cli_meta_call(link, KW_CLI_META_ANY, "FAMILY", "RELOCATE", number, target, NULL);
        link->block_ms = 0;
        if (reply != NULL)
            size.slots[slot] = (struct kw_cli_slot_size){0};
        else if (is_temporary_failure(link))
            return false;
        else
            kw_report_progress("They will migrate with their slot instead: %s", link->error);
    }
    return true;
}

int kw_cli_migration_run(struct kw_cli_meta_link *link, const struct kw_cli_context *cli) {
    KW_ASSERT(kw_cli_migration.count > 0);
    const redisReply *plan = plan_choose(link);
    if (plan == NULL) return kw_cli_meta_failed(link, kw_cli_migration.argv[0]);
    size_t legs = kw_redis_reply_len(plan);
    if (legs > 0 && was_canceled)
        return KW_FAIL(KW_EXIT_FAILED, "The slot migration was canceled, so the next one was not started.");
    long long slots = 0;
    KW_REDIS_REPLY_FOREACH (leg, plan) slots += kw_redis_reply_map_int(leg, "slot_count", 0);
    if (legs > 0 && cli->json && cli->dry_run)
        result_print(kw_cli_json_maps(plan));
    else if (legs > 0 && !cli->json)
        plan_print(plan);
    if (!cli->json) {
        kw_cli_migration_size_report(&size);
        plan_report_hold(plan);
    }
    if (legs == 0) return kw_cli_migration_report_none(cli);
    if (!cli->dry_run && !plan_is_accepted(cli)) return KW_EXIT_FAILED;
    if (!kw_cli_change("migrate %lld slot%s", slots, KW_CLI_PLURAL(slots))) return KW_EXIT_OK;
    redisReply *kept = kw_cli_meta_keep(link, plan);
    bool is_ready = true;
    KW_REDIS_REPLY_FOREACH (leg, kept) is_ready = is_ready && relocate_queues(link, leg);
    freeReplyObject(kept);
    if (!is_ready || submit(link, false) == NULL) return kw_cli_meta_failed(link, kw_cli_migration.argv[0]);
    if (!cli->json)
        (void)printf("Started the slot migration. It keeps running if you press Ctrl-C.\n"
                     "Run `keyway-cli ops watch` to follow it, or `keyway-cli ops cancel` to cancel it.\n");
    (void)fflush(stdout);
    return kw_cli_migration.no_watch ? KW_EXIT_OK : kw_cli_migration_watch(link, cli->json);
}
