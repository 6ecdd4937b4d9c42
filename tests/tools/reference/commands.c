/*
 * Writes the command reference in Markdown: an introduction and one table per Redis command group, in which commands
 * with the same routing and notes share a row. Routing comes from the planner, so the page cannot contradict the proxy.
 * The caller checks the stream for errors.
 */
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/str.h"
#include "cluster/catalog/command_internal.h"
#include "cluster/catalog/planner.h"
#include "tests/tools/reference/reference.h"

/* A row of deviation_table.inc: a name and its text. */
struct text {
    const char *name, *text;
};

static const char *const intro[] = {
#define INTRO(text) text,
#include "tests/tools/reference/deviation_table.inc"
};

static const struct text routing_notes[] = {
#define HOW(name, text) {name, text},
#include "tests/tools/reference/deviation_table.inc"
};

static const struct text deviations[] = {
#define DEVIATION(name, text) {name, text},
#include "tests/tools/reference/deviation_table.inc"
};

/* Indexed by command ID. */
static const char *const group_of[] = {
#define DOC(summary, since, group) group,
#include "cluster/catalog/command_table.inc"
};

/* In page order. */
static const struct {
    const char *name, *title;
} groups[] = {
    {"generic", "Keys"},
    {"string", "Strings"},
    {"bitmap", "Bitmaps"},
    {"hyperloglog", "HyperLogLog"},
    {"list", "Lists"},
    {"hash", "Hashes"},
    {"set", "Sets"},
    {"sorted-set", "Sorted sets"},
    {"geo", "Geo"},
    {"stream", "Streams"},
    {"pubsub", "Pub/sub"},
    {"transactions", "Transactions"},
    {"scripting", "Scripts and functions"},
    {"connection", "Connection"},
    {"server", "Server"},
    {"cluster", "Cluster"},
};

static const char by_one_key[] = "Key's shard";
static const char by_keys[] = "Keys' shard";

static const char *const routing_names[] = {
    [KW_SERVE_SPLIT_GET] = "Split by slot; values are returned in key order",
    [KW_SERVE_SPLIT_SET] = "Split by slot; OK if every part succeeds",
    [KW_SERVE_SPLIT_SUM] = "Split by slot; counts are summed",
    [KW_SERVE_LOCAL] = "Proxy",
    [KW_SERVE_SHARDS] = "All shards",
    [KW_SERVE_ANY] = "Any shard",
    [KW_SERVE_SLOT] = "Shard of the given slot",
    [KW_SERVE_BLOCKING] = "Keys' shard, on a dedicated connection",
    [KW_SERVE_PUBLISH] = "Shard of the channel",
    [KW_SERVE_WATCH] = "Keys' shard, on a dedicated connection until EXEC or UNWATCH",
};

static const char *find_text(const struct text *texts, size_t count, const char *name) {
    for (size_t i = 0; i < count; i++) {
        if (strcmp(texts[i].name, name) == 0) return texts[i].text;
    }
    return NULL;
}

/* Returns true if the command can be called directly. Every container except COMMAND needs a subcommand. */
static bool callable(const struct kw_command *cmd) {
    return !cmd->container || cmd->arity == -1;
}

/* Returns the command's deviation. Falls back to the container's, unless the container has its own row. */
static const char *deviation_of(const struct kw_command *cmd) {
    const char *text = find_text(deviations, KW_ARRAY_LEN(deviations), cmd->name);
    if (text || !cmd->parent || callable(cmd->parent)) return text;
    return find_text(deviations, KW_ARRAY_LEN(deviations), cmd->parent->name);
}

/*
 * Returns true and fills `reason` if the planner always rejects the command. Only the serve table can reject a command
 * with keys; for other commands, the planner is called with dummy arguments.
 */
static bool find_rejection(struct kw_planner *planner, const struct kw_command *cmd, char *reason, size_t size) {
    static const char marker[] = "is not supported through Keyway";
    struct kw_arg argv[16];
    struct kw_plan plan;
    if (cmd->serving->how != KW_SERVE_REJECTED && kw_command_keys_possible(cmd)) return false;
    size_t argc = (size_t)abs(cmd->arity);
    KW_ASSERT(argc <= KW_ARRAY_LEN(argv));
    for (size_t i = 0; i < argc; i++) argv[i] = (struct kw_arg){"x", 1};
    kw_planner_plan(planner, cmd, argv, argc, &plan);
    if (plan.kind != KW_PLAN_ERROR) return false;
    const char *at = memmem(plan.error->data, plan.error->len, marker, sizeof(marker) - 1);
    const char *end = plan.error->data + plan.error->len - 2;
    if (at) at += sizeof(marker) - 1;
    if (!at || end - at < 2) at = end - 2; /* no reason given */
    snprintf(reason, size, "%.*s", (int)(end - at - 2), at + 2);
    return true;
}

static void append_cell(struct kw_str *out, const char *text) {
    for (; *text; text++) kw_str_printf(out, "%s%c", *text == '|' || *text == '<' ? "\\" : "", *text);
}

/* Prints "config|get" as `CONFIG GET`. */
static void print_name(const struct kw_command *cmd, FILE *out) {
    fputc('`', out);
    for (const char *c = cmd->name; *c; c++) {
        fputc(*c == '|' ? ' ' : *c >= 'a' && *c <= 'z' ? *c - 32 : *c, out);
    }
    fputs(cmd->origin == KW_COMMAND_VALKEY ? "` (Valkey 8)" : "`", out);
}

static const char *describe_routing(const struct kw_command *cmd) {
    enum kw_serve serve = cmd->serving->how;
    if (serve != KW_SERVE_KEYS) {
        KW_ASSERT(serve < KW_ARRAY_LEN(routing_names)); /* rejected commands show a reason instead */
        return routing_names[serve];
    }
    if (!kw_command_keys_possible(cmd)) return routing_names[KW_SERVE_ANY];
    return cmd->keys_simple && cmd->first_key == cmd->last_key ? by_one_key : by_keys;
}

/* Appends the cells that follow the command's name. */
static void describe(struct kw_planner *planner, const struct kw_command *cmd, struct kw_str *out) {
    char reason[512];
    if (find_rejection(planner, cmd, reason, sizeof(reason))) {
        kw_str_printf(out, "Unsupported | ");
        append_cell(out, reason);
        return;
    }
    const char *how = find_text(routing_notes, KW_ARRAY_LEN(routing_notes), cmd->name);
    const char *deviation = deviation_of(cmd);
    append_cell(out, describe_routing(cmd));
    if (how) kw_str_printf(out, ": ");
    append_cell(out, how ? how : "");
    kw_str_printf(out, " | ");
    append_cell(out, deviation ? deviation : "");
}

static void print_rows(struct kw_planner *planner, const struct kw_command **commands, unsigned count, FILE *out) {
    struct kw_str *cells = kw_calloc(count, sizeof(*cells));
    bool *is_printed = kw_calloc(count, sizeof(*is_printed));
    for (unsigned i = 0; i < count; i++) describe(planner, commands[i], &cells[i]);
    for (unsigned first = 0; first < count; first++) {
        if (is_printed[first]) continue;
        for (unsigned i = first; i < count; i++) {
            if (strcmp(cells[i].data, cells[first].data) != 0) continue;
            fputs(i == first ? "| " : ", ", out);
            print_name(commands[i], out);
            is_printed[i] = true;
        }
        fprintf(out, " | %s |\n", cells[first].data);
    }
    for (unsigned i = 0; i < count; i++) kw_str_deinit(&cells[i]);
    kw_free(cells);
    kw_free(is_printed);
}

static int compare_names(const void *a, const void *b) {
    const struct kw_command *const *one = a, *const *two = b;
    return strcmp((*one)->name, (*two)->name);
}

static void print_group(struct kw_planner *planner, const char *name, const char *title, FILE *out) {
    unsigned total = kw_command_table_count(), count = 0;
    const struct kw_command **commands = kw_calloc(total, sizeof(*commands));
    for (unsigned id = 0; id < total; id++) {
        const struct kw_command *cmd = kw_command_by_id(id);
        if (callable(cmd) && strcmp(group_of[id], name) == 0) commands[count++] = cmd;
    }
    qsort(commands, count, sizeof(*commands), compare_names);
    fprintf(out, "\n## %s\n\n| Commands | Routing | Notes |\n|---|---|---|\n", title);
    print_rows(planner, commands, count, out);
    kw_free(commands);
}

void kw_command_reference_write(FILE *out) {
    struct kw_planner *planner = kw_planner_new();
    fputs("# Redis commands\n", out);
    for (size_t i = 0; i < KW_ARRAY_LEN(intro); i++) fprintf(out, "\n%s\n", intro[i]);
    for (size_t i = 0; i < KW_ARRAY_LEN(groups); i++) print_group(planner, groups[i].name, groups[i].title, out);
    kw_planner_free(planner);
}
