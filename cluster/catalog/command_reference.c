/*
 * Writes the page about commands, in Markdown: an introduction and a table for
 * each of Redis's groups. It asks the planner whether and how a command is served, so that the page cannot contradict
 * the proxy. The caller checks the stream for errors.
 */
#include "cluster/catalog/command_reference.h"

#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/catalog/command_internal.h"
#include "cluster/catalog/planner.h"

/* A row of deviation_table.inc: a name and its text. */
struct text {
    const char *name, *text;
};

static const char *const intro[] = {
#define INTRO(text) text,
#include "cluster/catalog/deviation_table.inc"
};

static const struct text hows[] = {
#define HOW(name, text) {name, text},
#include "cluster/catalog/deviation_table.inc"
};

static const struct text deviations[] = {
#define DEVIATION(name, text) {name, text},
#include "cluster/catalog/deviation_table.inc"
};

/* The group of each command id. */
static const char *const group_of[] = {
#define DOC(summary, since, group, ...) group,
#include "cluster/catalog/command_table.inc"
};

/* The groups, in the order of the page. */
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

static const char by_one_key[] = "Shard of its key";
static const char by_keys[] = "Shard of its keys";

static const char *const served[] = {
    [KW_SERVE_SPLIT_GET] = "Split by slot; values are returned in key order",
    [KW_SERVE_SPLIT_SET] = "Split by slot; OK if every part succeeds",
    [KW_SERVE_SPLIT_SUM] = "Split by slot; counts are summed",
    [KW_SERVE_ANSWERED] = "Proxy",
    [KW_SERVE_SHARDS] = "All shards",
    [KW_SERVE_ANY] = "Any shard",
    [KW_SERVE_SLOT] = "Shard of the given slot",
    [KW_SERVE_BLOCKING] = "Shard of its keys, on a dedicated connection",
    [KW_SERVE_PUBLISH] = "Shard of the channel",
    [KW_SERVE_WATCH] = "Shard of its keys, on a dedicated connection until EXEC or UNWATCH",
};

static const char *text_named(const struct text *texts, size_t count, const char *name) {
    for (size_t i = 0; i < count; i++) {
        if (strcmp(texts[i].name, name) == 0) return texts[i].text;
    }
    return NULL;
}

/* Whether the command can be called. A container needs a subcommand, except COMMAND. */
static bool callable(const struct kw_command *cmd) {
    return !cmd->container || cmd->arity == -1;
}

/* The deviation of the command, or of its container, unless the container has a row of its own on the page. */
static const char *deviation_of(const struct kw_command *cmd) {
    const char *text = text_named(deviations, KW_ARRAY_LEN(deviations), cmd->name);
    if (text || !cmd->parent || callable(cmd->parent)) return text;
    return text_named(deviations, KW_ARRAY_LEN(deviations), cmd->parent->name);
}

/*
 * Finds out why the planner refuses the command whatever its arguments are. False when it does not. Only the serve
 * table can refuse a command with keys; for any other the planner is called with arbitrary arguments.
 */
static bool refusal(struct kw_planner *planner, const struct kw_command *cmd, char *reason, size_t size) {
    static const char between[] = "is not supported through Keyway";
    struct kw_arg argv[16];
    struct kw_plan plan;
    if (cmd->serving->how != KW_SERVE_REFUSED && kw_command_has_keys(cmd)) return false;
    size_t argc = (size_t)abs(cmd->arity);
    KW_ASSERT(argc <= KW_ARRAY_LEN(argv));
    for (size_t i = 0; i < argc; i++) argv[i] = (struct kw_arg){"x", 1};
    kw_planner_plan(planner, cmd, argv, argc, &plan);
    if (plan.kind != KW_PLAN_ERROR) return false;
    const char *at = memmem(plan.error->data, plan.error->len, between, sizeof(between) - 1);
    const char *end = plan.error->data + plan.error->len - 2;
    if (at) at += sizeof(between) - 1;
    if (!at || end - at < 2) at = end - 2; /* the refusal has no reason */
    snprintf(reason, size, "%.*s", (int)(end - at - 2), at + 2);
    return true;
}

static void print_cell(const char *text, FILE *to) {
    for (; *text; text++) {
        if (*text == '|' || *text == '<') fputc('\\', to);
        fputc(*text, to);
    }
}

/* Prints "config|get" as `CONFIG GET`. */
static void print_name(const struct kw_command *cmd, FILE *to) {
    fputc('`', to);
    for (const char *c = cmd->name; *c; c++) {
        fputc(*c == '|' ? ' ' : *c >= 'a' && *c <= 'z' ? *c - 32 : *c, to);
    }
    fputs(cmd->origin == KW_COMMAND_VALKEY ? "` (Valkey 8)" : "`", to);
}

static const char *how_served(const struct kw_command *cmd) {
    enum kw_serve serve = cmd->serving->how;
    if (serve != KW_SERVE_KEYS) {
        KW_ASSERT(serve < KW_ARRAY_LEN(served)); /* a refused one has a reason in place of this */
        return served[serve];
    }
    if (!kw_command_has_keys(cmd)) return served[KW_SERVE_ANY];
    return cmd->keys_simple && cmd->first_key == cmd->last_key ? by_one_key : by_keys;
}

static void print_row(struct kw_planner *planner, const struct kw_command *cmd, FILE *to) {
    char reason[512];
    fputs("| ", to);
    print_name(cmd, to);
    fputs(" | ", to);
    if (refusal(planner, cmd, reason, sizeof(reason))) {
        fputs("Unsupported | ", to);
        print_cell(reason, to);
    } else {
        const char *how = text_named(hows, KW_ARRAY_LEN(hows), cmd->name);
        const char *deviation = deviation_of(cmd);
        print_cell(how_served(cmd), to);
        if (how) fputs(": ", to);
        print_cell(how ? how : "", to);
        fputs(" | ", to);
        print_cell(deviation ? deviation : "", to);
    }
    fputs(" |\n", to);
}

static int by_name(const void *a, const void *b) {
    const struct kw_command *const *one = a, *const *two = b;
    return strcmp((*one)->name, (*two)->name);
}

static void print_group(struct kw_planner *planner, const char *name, const char *title, FILE *to) {
    unsigned total = kw_command_table_count(), count = 0;
    const struct kw_command **commands = kw_calloc(total, sizeof(*commands));
    for (unsigned id = 0; id < total; id++) {
        const struct kw_command *cmd = kw_command_by_id(id);
        if (callable(cmd) && strcmp(group_of[id], name) == 0) commands[count++] = cmd;
    }
    qsort(commands, count, sizeof(*commands), by_name);
    fprintf(to, "\n## %s\n\n| Command | Routing | Notes |\n|---|---|---|\n", title);
    for (unsigned i = 0; i < count; i++) print_row(planner, commands[i], to);
    kw_free(commands);
}

void kw_command_reference(FILE *to) {
    struct kw_planner *planner = kw_planner_new();
    fputs("# Redis commands\n", to);
    for (size_t i = 0; i < KW_ARRAY_LEN(intro); i++) fprintf(to, "\n%s\n", intro[i]);
    for (size_t i = 0; i < KW_ARRAY_LEN(groups); i++) print_group(planner, groups[i].name, groups[i].title, to);
    kw_planner_free(planner);
}
