/* COMMAND and the HELP subcommands, which are generated from the command table. */
#include <ctype.h>
#include <string.h>

#include "meta/api/api.h"
#include "meta/api/list.h"

static const char *flag_of(const struct kw_api_command *row) {
    return row->kind == KW_API_WRITE ? "write" : row->kind == KW_API_READ ? "readonly" : "fast";
}

static void describe(struct kw_str *out, int resp, const struct kw_api_command *row) {
    kw_str_resp_array(out, 10);
    kw_str_resp_text(out, row->name);
    kw_str_resp_int(out, row->arity);
    kw_str_resp_set(out, resp, 1);
    kw_str_resp_simple(out, flag_of(row));
    for (int i = 0; i < 3; i++) kw_str_resp_int(out, 0); /* no keys */
    kw_str_resp_set(out, resp, 0);                       /* ACL categories */
    for (int i = 0; i < 3; i++) kw_str_resp_array(out, 0);
}

enum listing { DETAILS, NAMES, COUNT };

/* COMMAND, COMMAND LIST and COMMAND COUNT. They omit subcommands. */
static void handle_command(struct kw_api_call *call) {
    const struct kw_api_commands *table = &call->api->table;
    struct kw_api_list list = {0};
    for (const struct kw_api_command *row = table->entries; row < table->entries + table->count; row++) {
        if (strchr(row->name, '|')) continue;
        if (call->command->variant == DETAILS) describe(&list.items, call->resp, row);
        if (call->command->variant == NAMES) kw_str_resp_text(&list.items, row->name);
        list.count++;
    }
    if (call->command->variant == COUNT) {
        kw_str_resp_int(call->out, (long long)list.count);
    } else {
        kw_api_list_write(&list, call->out);
    }
}

/* Returns an empty map, which clients treat as "no documentation". */
static void handle_command_docs(struct kw_api_call *call) {
    kw_str_resp_map(call->out, call->resp, 0);
}

static void handle_command_info(struct kw_api_call *call) {
    if (call->arg_count == 0) {
        handle_command(call);
        return;
    }
    kw_str_resp_array(call->out, call->arg_count);
    for (size_t i = 0; i < call->arg_count; i++) {
        const struct kw_api_command *row = kw_api_dispatch_find(&call->api->table, &call->args[i], 1);
        if (row) {
            describe(call->out, call->resp, row);
        } else {
            kw_str_resp_null_array(call->out, call->resp);
        }
    }
}

/* Appends a part of a command's name in uppercase, with spaces between its words. */
static void append_name(struct kw_str *out, const char *name, size_t len) {
    for (size_t i = 0; i < len; i++) kw_str_printf(out, "%c", name[i] == '|' ? ' ' : toupper((unsigned char)name[i]));
}

/* Lists the subcommands of the top-level command that HELP was sent to. */
static void handle_help(struct kw_api_call *call) {
    const struct kw_api_commands *table = &call->api->table;
    static const char *const prefixes[] = {
        "ID <32 hex digits> <write ...>",
        "    Run a write at most once. A retry with the same ID returns the original reply.",
        "LINEAR <read ...>",
        "    Run a linearizable read. Only the leader accepts it.",
    };
    const char *name = call->command->name;
    bool keyway = strncmp(name, "keyway|", 7) == 0;
    size_t group_len = strcspn(name, "|") + 1;
    struct kw_api_list lines = {.count = 1};
    kw_str_append_text(&lines.items, "+");
    append_name(&lines.items, name, group_len);
    kw_str_append_text(&lines.items, "<subcommand> [<arg> [value] [opt] ...]. Subcommands are:\r\n");
    for (size_t i = 0; keyway && i < KW_ARRAY_LEN(prefixes); i++, lines.count++)
        kw_str_resp_simple(&lines.items, prefixes[i]);
    for (const struct kw_api_command *row = table->entries; row < table->entries + table->count; row++) {
        if (!row->help || strncmp(row->name, name, group_len) != 0) continue;
        kw_str_append_text(&lines.items, "+");
        append_name(&lines.items, row->name + group_len, strlen(row->name) - group_len);
        kw_str_printf(&lines.items, "%s%s\r\n+    %s\r\n", row->args[0] ? " " : "", row->args, row->help);
        lines.count += 2;
    }
    kw_api_list_write(&lines, call->out);
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"command", -1, KW_API_LOCAL, KW_API_PARENT, handle_command, DETAILS, NULL, NULL},
    {"command|count", 2, KW_API_LOCAL, 0, handle_command, COUNT, NULL, NULL},
    {"command|docs", -2, KW_API_LOCAL, 0, handle_command_docs, 0, NULL, NULL},
    {"command|info", -2, KW_API_LOCAL, 0, handle_command_info, DETAILS, NULL, NULL},
    {"command|list", -2, KW_API_LOCAL, 0, handle_command, NAMES, NULL, NULL},
    {"keyway", -2, KW_API_GROUP, 0, NULL, 0, NULL, NULL},
    {"keyway|help", 2, KW_API_LOCAL, 0, handle_help, 0, "", "Print this help."},
    {"lock|help", 2, KW_API_LOCAL, 0, handle_help, 0, "", "Print this help."},
    {"session|help", 2, KW_API_LOCAL, 0, handle_help, 0, "", "Print this help."},
};
/* clang-format on */
const struct kw_api_feature kw_help_feature = {commands, KW_ARRAY_LEN(commands), 0, {0}};
