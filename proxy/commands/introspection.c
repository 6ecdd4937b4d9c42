/*
 * COMMAND and MODULE LIST. Keyway forwards them to any node that is up, and filters its own module and that module's
 * commands out of the reply. The nodes do not know the commands that Keyway adds, such as LOCK. COMMAND INFO and DOCS
 * describe those from the command table if the client asks for them by name.
 */
#include <string.h>

#include "base/alloc.h"
#include "proxy/core/reply_element.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"
#include "proxy/request/fan_out.h"
#include "proxy/session/handler.h"

/* ---- Keyway's own commands */

/* The context of a forwarded COMMAND INFO or COMMAND DOCS. */
struct requested_names {
    int resp;
    size_t count;
    const struct kw_command *own[]; /* NULL where the node describes the name */
};

static const struct kw_command *find_own(const struct kw_arg *name) {
    const struct kw_command *cmd = name->data ? kw_command_by_full_name(name->data, name->len) : NULL;
    return cmd && cmd->origin == KW_COMMAND_OWN ? cmd : NULL;
}

/* Keyway's commands have no key positions or tips, and their subcommands are described only by name. */
static void append_info(struct kw_str *out, int resp, const struct kw_command *cmd) {
#define X(name, text) text,
    static const char *const flag_names[] = {KW_COMMAND_FLAG_MAP(X)};
#undef X
    KW_ASSERT(!(cmd->flags & KW_CMD_MAY_REPLICATE)); /* the only flag without a name */
    kw_str_resp_array(out, 10);
    kw_str_resp_text(out, cmd->name);
    kw_str_resp_int(out, cmd->arity);
    kw_str_resp_set(out, resp, (size_t)__builtin_popcountll(cmd->flags));
    for (uint64_t rest = cmd->flags; rest; rest &= rest - 1) kw_str_resp_simple(out, flag_names[__builtin_ctzll(rest)]);
    for (int i = 0; i < 3; i++) kw_str_resp_int(out, 0); /* first key, last key, step */
    kw_str_resp_set(out, resp, (size_t)__builtin_popcountll(cmd->acl_categories));
    for (uint64_t rest = cmd->acl_categories; rest; rest &= rest - 1)
        kw_str_printf(out, "+@%s\r\n", kw_command_registry_category_name((unsigned)__builtin_ctzll(rest)));
    for (int i = 0; i < 3; i++) kw_str_resp_set(out, resp, 0); /* tips, key specs, subcommands */
}

static void append_docs(struct kw_str *out, int resp, const struct kw_command *cmd) {
    static const struct {
        const char *summary, *since, *group;
    } docs[] = {
#define DOC(summary, since, group) {summary, since, group},
#include "cluster/catalog/command_table.inc"
    };
    kw_str_resp_text(out, cmd->name);
    kw_str_resp_map(out, resp, 3);
    kw_str_resp_named_text(out, "summary", docs[cmd->id].summary);
    kw_str_resp_named_text(out, "since", docs[cmd->id].since);
    kw_str_resp_named_text(out, "group", docs[cmd->id].group);
}

/* Appends the entry for one of Keyway's commands. Returns false if memory runs out. */
static bool keep_own(struct kw_pool *pool, struct kw_outq *kept, int resp, const struct kw_command *cmd, bool is_docs) {
    struct kw_str entry = {0};
    (is_docs ? append_docs : append_info)(&entry, resp, cmd);
    bool ok = kw_outq_copy_try(kept, pool, entry.data, entry.len, entry.len) != NULL;
    kw_str_deinit(&entry);
    return ok;
}

/* ---- The node's reply */

enum { PEEK_BYTES = 128 };

/* Returns true to keep the entry that starts with `head`. */
typedef bool (*entry_filter)(const char *head);

/* Returns the first string of an entry, followed by the rest of `head`. */
static const char *first_string(const char *head) {
    while (*head == '*' || *head == '%' || *head == '$') {
        bool is_string = *head == '$';
        head += strcspn(head, "\n");
        head += *head != '\0';
        if (is_string) return head;
    }
    return head + (*head == '+');
}

static bool is_visible_command(const char *head) {
    const char *name = first_string(head);
    return !kw_command_is_hidden(name, strlen(name));
}

static bool is_counted_command(const char *head) {
    const char *name = first_string(head);
    return is_visible_command(head) && name[strcspn(name, "|\r")] != '|';
}

static bool is_visible_module(const char *head) {
    static const char keyway[] = "name\r\n$6\r\nkeyway\r\n";
    return strncmp(first_string(head), keyway, strlen(keyway)) != 0;
}

/* Replies with the node's array or map, filtered by `filter`. Returns the number of entries kept, or -1 on error. */
static long long filter_reply(struct kw_worker *worker, struct kw_request *parent, entry_filter filter, bool pairs) {
    struct kw_request *part = parent->group->parts[0];
    struct kw_outq kept = {0};
    char head[PEEK_BYTES], type = part->reply_type;
    long long count = kw_reply_element_take_header(worker, &part->reply, type) < 0 ? -1 : 0;
    const struct requested_names *names = parent->group->context;
    size_t name_count = names ? names->count : 0;
    for (size_t at = 0; count >= 0 && (part->reply.bytes || at < name_count); at++) {
        if (at < name_count && names->own[at]) {
            /* For a name that it does not know, the node's INFO has a null, and its DOCS have nothing. */
            if (!pairs) kw_outq_consume(&part->reply, worker->pool, kw_reply_element_bytes(&part->reply));
            count = keep_own(worker->pool, &kept, names->resp, names->own[at], pairs) ? count + 1 : -1;
            continue;
        }
        if (!part->reply.bytes) continue;
        head[kw_outq_peek(&part->reply, head, sizeof(head) - 1)] = '\0';
        bool keep = filter(head);
        count += keep;
        for (int i = 0; i <= pairs && count >= 0; i++) {
            size_t len = kw_reply_element_bytes(&part->reply);
            if (!keep) kw_outq_consume(&part->reply, worker->pool, len);
            if (!len || (keep && kw_outq_move_try(&kept, &part->reply, worker->pool, len))) count = -1;
        }
    }
    if (count < 0) {
        kw_outq_clear(&kept, worker->pool);
        kw_request_reply_error(worker, parent, "ERR Unexpected reply from a node to '%s'", parent->plan.cmd->name);
        return -1;
    }
    size_t elements = (size_t)count * (pairs && type != '%' ? 2 : 1);
    kw_request_reply_text(worker, parent, head, kw_str_format_resp_header(head, type, elements));
    kw_outq_splice(&parent->reply, &kept);
    return count;
}

static bool merge_commands(struct kw_worker *worker, struct kw_request *parent) {
    filter_reply(worker, parent, is_visible_command, strcmp(parent->plan.cmd->name, "command|docs") == 0);
    return true;
}

static bool merge_count(struct kw_worker *worker, struct kw_request *parent) {
    char text[KW_RESP_HEADER_MAX];
    long long count = filter_reply(worker, parent, is_counted_command, false);
    if (count >= 0) kw_request_reply_text(worker, parent, text, kw_str_format_resp_header(text, ':', (size_t)count));
    return true;
}

static bool merge_modules(struct kw_worker *worker, struct kw_request *parent) {
    filter_reply(worker, parent, is_visible_module, false);
    return true;
}

/* ---- Handlers */

/* Returns NULL unless the call is a COMMAND INFO or DOCS with names. The caller frees the result. */
static struct requested_names *find_requested_names(const struct kw_command_call *call) {
    if (call->argc < 3 || !(kw_arg_is(&call->argv[1], "info") || kw_arg_is(&call->argv[1], "docs"))) return NULL;
    size_t count = call->argc - 2;
    struct requested_names *names = kw_malloc(sizeof(*names) + count * sizeof(const struct kw_command *));
    *names = (struct requested_names){call->resp, count};
    for (size_t i = 0; i < count; i++) names->own[i] = find_own(&call->argv[2 + i]);
    return names;
}

void kw_introspection_cmd_command(struct kw_command_call *call) {
    if (call->argc == 2 && kw_arg_is(&call->argv[1], "count")) {
        kw_handler_broadcast(call, &(struct kw_broadcast_options){.merge = merge_count, .to = KW_TO_ANY_SHARD},
                             "COMMAND LIST");
        return;
    }
    bool is_getkeys = strncmp(call->cmd->name, "command|getkeys", strlen("command|getkeys")) == 0;
    if (is_getkeys && call->argc > 2 && find_own(&call->argv[2])) {
        kw_str_resp_error(call->out, "ERR The command has no key arguments");
        return;
    }
    size_t names_end = is_getkeys ? 3 : strcmp(call->cmd->name, "command|list") == 0 ? 2 : call->argc;
    struct kw_str frame = {0};
    kw_str_resp_array(&frame, call->argc);
    for (size_t i = 0; i < call->argc; i++) {
        /* With an empty name, the node replies as it does for any unknown command. */
        bool hidden = i < names_end && kw_command_is_hidden(call->argv[i].data, call->argv[i].len);
        kw_str_resp_bulk(&frame, call->argv[i].data, hidden ? 0 : call->argv[i].len);
    }
    struct kw_broadcast_options options = {.merge = is_getkeys ? kw_fan_out_merge_for(call->cmd, KW_SERVE_ANY)
                                                               : merge_commands,
                                           .to = KW_TO_ANY_SHARD,
                                           .context = find_requested_names(call),
                                           .free_context = kw_free};
    kw_fan_out_broadcast(&call->session->pipeline, call->cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

void kw_introspection_cmd_module_list(struct kw_command_call *call) {
    kw_handler_broadcast(call, &(struct kw_broadcast_options){.merge = merge_modules, .to = KW_TO_ANY_SHARD},
                         "MODULE LIST");
}
