/* Each section appends its text and adds its members to the JSON object. The verdict comes first. */
#include "cli/assess/findings.h"

#include <stdlib.h>

#include "cli/connect/naming.h"
#include "cli/lib/format.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cli/lib/table.h"

enum { ROWS = 10, NAMES_LISTED = 3, REASONS_MAX = 64, NAME_BYTES = 100 };

/* Escapes the bytes that a terminal cannot show, and shortens a long name. Returns `out`. */
static const char *format_name(char out[KW_CLI_TEXT_SIZE], struct kw_arg name) {
    struct kw_str shown = {0};
    kw_cli_naming_shorten(&shown, name.data, name.len, NAME_BYTES);
    kw_cli_format_text(out, "%s", shown.len > 0 ? shown.data : "\"\"");
    kw_str_deinit(&shown);
    return out;
}

#define NAME(name)           format_name((char[KW_CLI_TEXT_SIZE]){0}, name)
#define PERCENT(part, total) KW_CLI_PERCENT((unsigned long long)(part), (unsigned long long)(total))

KW_PRINTF(3, 4) static void add_paragraph(struct kw_str *out, const char *mark, const char *fmt, ...) {
    struct kw_str text = {0};
    va_list args;
    va_start(args, fmt);
    kw_str_vprintf(&text, fmt, args);
    va_end(args);
    kw_cli_format_paragraph(out, mark, kw_arg_of(text.data));
    kw_str_deinit(&text);
}

/* Appends the most frequent names, as in "a, b, c and 2 more". */
static void list_names(const struct kw_tally *tally, struct kw_str *out) {
    const struct kw_tally_entry *top[NAMES_LISTED];
    size_t count = kw_tally_top(tally, top, NAMES_LISTED);
    for (size_t i = 0; i < count; i++) kw_str_printf(out, "%s%s", i > 0 ? ", " : "", NAME(top[i]->name));
    if (tally->table.count > count) kw_str_printf(out, " and %zu more", tally->table.count - count);
}

/* ---- The sample */

static void add_warnings(const struct kw_capture *capture, struct kw_str *out, json_t *json) {
    struct kw_str warnings = {0};
    if (capture->malformed_lines > 0)
        kw_cli_format_line(&warnings, "Skipped %llu line%s that MONITOR cannot have written.",
                           (unsigned long long)capture->malformed_lines, KW_CLI_PLURAL(capture->malformed_lines));
    if (capture->unknown.table.count > 0) {
        kw_str_append_text(&warnings, "Skipped these unknown commands: ");
        list_names(&capture->unknown, &warnings);
        kw_cli_format_line(&warnings, ". To include them, assess the live server as a user that can run COMMAND.");
    }
    if (capture->has_unix_transactions)
        kw_cli_format_line(&warnings, "MONITOR does not distinguish the clients of a Unix socket, so their "
                                      "transactions may be mixed up with each other's commands.");
    kw_cli_format_paragraphs(out, "Warning: ", &warnings);
    kw_cli_json_add(json, "{so}", "warnings", kw_cli_json_lines(&warnings));
    kw_str_deinit(&warnings);
}

static void add_sample(const struct kw_capture *capture, struct kw_str *out, json_t *json) {
    json_int_t commands = (json_int_t)capture->commands, script_calls = (json_int_t)capture->script_calls;
    json_int_t operations = (json_int_t)capture->workload.operations;
    double seconds = (double)(capture->last_us - capture->first_us) / 1e6;
    add_paragraph(
        out, "",
        "Sampled %lld command%s in %.1f seconds, including %lld from scripts. They form %lld operation%s on keys.",
        commands, KW_CLI_PLURAL(commands), seconds, script_calls, operations, KW_CLI_PLURAL(operations));
    kw_cli_json_add(json, "{sf sI sI sI}", "seconds", seconds, "commands", commands, "script_calls", script_calls,
                    "operations", operations);
    add_warnings(capture, out, json);
}

/* ---- Scaling */

static void describe_bottleneck(const struct kw_workload *workload, const struct kw_tally_entry *unit,
                                struct kw_str *text) {
    struct kw_arg name = {unit->name.data + 1, unit->name.len - 1};
    const char *kind, *remedy;
    switch (unit->name.data[0]) {
    case KW_UNIT_DATABASE:
        kind = "database";
        remedy = "To distribute it, use database 0 or set 'databases-spread'.";
        break;
    case KW_UNIT_QUEUE:
        kind = "the job queue";
        remedy = "Only queues with different prefixes can use different shards.";
        break;
    case KW_UNIT_TAG:
        kind = "the hash tag";
        remedy = "Use more tags, such as one for each user.";
        break;
    default:
        kind = "the key";
        if (unit->marked * 10 < unit->count)
            remedy = "It is rarely written, so see docs/develop/leaderboards.md.";
        else
            remedy = "If your own code writes it, split it as in docs/develop/leaderboards.md. If a job library such "
                     "as Sidekiq or Celery does, do not expect more jobs per second than on one server.";
    }
    kw_str_printf(text, "%s of the load uses %s %s, which stays on one shard. %s", PERCENT(unit->count, workload->load),
                  kind, NAME(name), remedy);
}

static void explain_scaling(const struct kw_workload *workload, const struct kw_scaling *scaling, struct kw_str *text) {
    if (scaling->verdict == KW_SCALING_UNKNOWN) {
        kw_str_append_text(text, "The sample has too few operations. Sample for longer, at a busy time.");
        return;
    }
    if (scaling->verdict == KW_SCALING_NO)
        kw_str_append_text(text, "More shards would add little or no throughput. ");
    else
        kw_str_printf(text, "%d shards would handle roughly %.0f times as much as one server. ", KW_SCALING_SHARDS,
                      scaling->capacity);
    if (scaling->bottleneck)
        describe_bottleneck(workload, scaling->bottleneck, text);
    else if (workload->coordinated * 20 > workload->load)
        kw_str_printf(text, "%s of the load is cross-slot operations, which cost several times as much as others.",
                      PERCENT(workload->coordinated, workload->load));
    else
        kw_str_append_text(
            text, "The load spreads evenly across shards. Pipelines that write to several shards reach "
                  "about a third of that, unless they opt out of strict order. The sample does not show them.");
}

static void add_scaling(const struct kw_capture *capture, struct kw_str *out, json_t *json) {
    const struct kw_workload *workload = &capture->workload;
    static const struct {
        const char *name, *answer;
    } verdicts[] = {
        [KW_SCALING_UNKNOWN] = {"unknown", "Unknown"},
        [KW_SCALING_NO] = {"no", "No"},
        [KW_SCALING_LIMITED] = {"limited", "Only a little"},
        [KW_SCALING_YES] = {"yes", "Yes"},
    };
    struct kw_scaling scaling = kw_workload_estimate_scaling(workload);
    struct kw_str reason = {0};
    explain_scaling(workload, &scaling, &reason);
    kw_str_printf(out, "\nWould more shards help? %s", verdicts[scaling.verdict].answer);
    bool only_lacks_memory = scaling.verdict != KW_SCALING_YES && kw_footprint_is_full(&capture->footprint);
    kw_str_append_text(out, only_lacks_memory ? " for throughput, but the server is short of memory.\n" : ".\n");
    add_paragraph(out, "  ", "%s", reason.data);
    json_t *capacity = scaling.verdict == KW_SCALING_UNKNOWN ? json_null() : json_real(scaling.capacity);
    kw_cli_json_add(json, "{s{ss si so ss}}", "scaling", "verdict", verdicts[scaling.verdict].name, "shards",
                    KW_SCALING_SHARDS, "capacity", capacity, "reason", reason.data);
    kw_str_deinit(&reason);
}

/* ---- Rejected commands */

static void add_rejection(const struct kw_tally_entry *entry, bool is_sampled, struct kw_str *out, json_t *list) {
    json_int_t calls = (json_int_t)entry->count;
    add_paragraph(out, "  - ", "%s (%lld call%s %s)", entry->name.data, calls, KW_CLI_PLURAL(calls),
                  is_sampled ? "in the sample" : "in the server's statistics");
    json_array_append_new(
        list, json_pack("{so sI sb}", "reason", kw_json_text(entry->name.data), "calls", calls, "sampled", is_sampled));
}

static void add_rejections(const struct kw_capture *capture, struct kw_str *out, json_t *json) {
    const struct kw_tally_entry *top[REASONS_MAX];
    json_t *list = json_array();
    kw_str_append_text(out, "\nCommands that Keyway would reject:\n");
    size_t count = kw_tally_top(&capture->rejected, top, REASONS_MAX);
    for (size_t i = 0; i < count; i++) add_rejection(top[i], true, out, list);
    count = kw_tally_top(&capture->earlier, top, REASONS_MAX);
    for (size_t i = 0; i < count; i++) {
        if (!kw_tally_find(&capture->rejected, top[i]->name)) add_rejection(top[i], false, out, list);
    }
    if (json_array_size(list) == 0) kw_str_append_text(out, "  None in the sample\n");
    kw_cli_json_add(json, "{so}", "rejected", list);
}

/* ---- Cross-slot operations */

struct advice {
    const char *keys, *reason, *fix;
    uint64_t operations;
};

static void add_advice(const struct kw_workload *workload, struct advice advice, struct kw_str *out, json_t *list) {
    add_paragraph(out, "  - ", "%s (%s): %s", advice.keys, PERCENT(advice.operations, workload->operations),
                  advice.reason);
    if (advice.fix[0] != '\0') kw_str_printf(out, "      %s\n", advice.fix);
    json_array_append_new(list, json_pack("{so sI ss ss}", "keys", kw_json_text(advice.keys), "operations",
                                          (json_int_t)advice.operations, "reason", advice.reason, "fix", advice.fix));
}

/* Two of the learner's reasons describe a cluster that already has the keys. */
static const char *reason_of(const struct kw_prefix_row *row) {
    if (row->verdict == KW_VERDICT_OBSERVING) return "The sample has too few of these operations for advice.";
    if (row->verdict != KW_VERDICT_FEW_KEYS) return row->reason;
    return "The operations use a few fixed keys. They work, but are slower if those keys end up on different shards. "
           "After the migration, check that with `keyway-cli advice`.";
}

static void add_cross_slot(struct kw_workload *workload, struct kw_str *out, json_t *json) {
    json_t *list = json_array();
    kw_str_printf(out, "\nCross-slot operations: %s of all operations\n",
                  PERCENT(workload->cross_slot, workload->operations));
    struct kw_learner *learner = kw_workload_advise(workload);
    const struct kw_prefix_row *row;
    for (size_t i = 0; (row = kw_learner_row(learner, i)) != NULL; i++) {
        if (row->verdict == KW_VERDICT_ADVISED) continue;
        add_advice(workload, (struct advice){row->keys, reason_of(row), row->fix, row->operations}, out, list);
    }
    kw_learner_free(learner);
    if (workload->in_queues > 0) {
        const char *reason =
            "No change is needed. Keyway recognizes job queues like these, and moves each to one slot.";
        struct kw_str names = {0};
        list_names(&workload->queues, &names);
        add_advice(workload, (struct advice){names.data, reason, "", workload->in_queues}, out, list);
        kw_str_deinit(&names);
    }
    if (workload->split > 0)
        add_paragraph(out, "  ",
                      "Another %s are commands like MGET, MSET and DEL across slots. With the metadata service, they "
                      "are atomic, and those that write cost more CPU time than in one slot. Without it, or with "
                      "'consistency per-slot', each slot's part runs separately.",
                      PERCENT(workload->split, workload->operations));
    kw_cli_json_add(json, "{sI sI so}", "cross_slot", (json_int_t)workload->cross_slot, "split",
                    (json_int_t)workload->split, "advice", list);
}

/* ---- Tables */

static void add_prefixes(const struct kw_workload *workload, struct kw_str *out, json_t *json) {
    struct kw_cli_table table = {.titles = {">OPERATIONS", ">SHARE", ">CROSS-SLOT", "PREFIX"}};
    const struct kw_tally_entry *top[ROWS];
    json_t *list = json_array();
    size_t count = kw_tally_top(&workload->stems, top, ROWS);
    for (size_t i = 0; i < count; i++) {
        const struct kw_tally_entry *stem = top[i];
        KW_CLI_ROW(&table, KW_CLI_NUMBER(stem->count), PERCENT(stem->count, workload->operations),
                   PERCENT(stem->marked, stem->count), stem->name.data);
        json_array_append_new(list, json_pack("{ss sI sI}", "prefix", stem->name.data, "operations",
                                              (json_int_t)stem->count, "cross_slot", (json_int_t)stem->marked));
    }
    kw_cli_table_section(&table, "\nBusiest prefixes:\n", out);
    kw_cli_json_add(json, "{so}", "prefixes", list);
}

static void add_hot_keys(const struct kw_workload *workload, struct kw_str *out, json_t *json) {
    struct kw_cli_table table = {.titles = {">OPERATIONS", ">SHARE", ">WRITES", ">DB", "KEY"}};
    const struct kw_tally_entry *top[ROWS];
    json_t *list = json_array();
    size_t count = kw_tally_top(&workload->keys, top, ROWS);
    for (size_t i = 0; i < count; i++) {
        const struct kw_tally_entry *key = top[i];
        struct kw_arg name = key->name;
        json_int_t database = strtoll(kw_arg_cut(&name, ' ').data, NULL, 10);
        KW_CLI_ROW(&table, KW_CLI_NUMBER(key->count), PERCENT(key->count, workload->operations),
                   PERCENT(key->marked, key->count), KW_CLI_NUMBER(database), NAME(name));
        json_array_append_new(list, json_pack("{so sI sI sI}", "key", kw_json_bytes(name.data, name.len), "database",
                                              database, "operations", (json_int_t)key->count, "writes",
                                              (json_int_t)key->marked));
    }
    kw_cli_table_section(&table, "\nHottest keys:\n", out);
    kw_cli_json_add(json, "{so}", "hot_keys", list);
}

json_t *kw_findings_format(struct kw_capture *capture, struct kw_str *out) {
    json_t *json = json_object();
    add_sample(capture, out, json);
    add_scaling(capture, out, json);
    kw_footprint_format(&capture->footprint, out, json);
    add_rejections(capture, out, json);
    add_cross_slot(&capture->workload, out, json);
    add_prefixes(&capture->workload, out, json);
    add_hot_keys(&capture->workload, out, json);
    return json;
}
