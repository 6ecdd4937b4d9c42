/*
 * COMMAND and MODULE LIST. Keyway replies from its built-in command table if the nodes run Redis 7.0 without modules.
 * Otherwise, and always for MODULE LIST, it forwards the command to one node and filters Keyway's own module and its
 * commands out of the reply.
 */
#include <string.h>

#include "proxy/core/request.h"
#include "proxy/core/worker.h"
#include "proxy/request/fan_out.h"
#include "proxy/session/call.h"

/* Returns true if an argument is a Keyway command, which the nodes do not know. */
static bool has_keyway_command(const struct kw_command_call *call) {
    for (size_t i = 2; i < call->argc; i++) {
        const struct kw_command *cmd = kw_command_by_full_name(call->argv[i].data, call->argv[i].len);
        if (cmd && cmd->origin == KW_COMMAND_OWN) return true;
    }
    return false;
}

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
    long long count = kw_take_header(worker, &part->reply, type) < 0 ? -1 : 0;
    while (count >= 0 && part->reply.bytes) {
        head[kw_outq_peek(&part->reply, head, sizeof(head) - 1)] = '\0';
        bool keep = filter(head);
        count += keep;
        for (int i = 0; i <= pairs && count >= 0; i++) {
            size_t len = kw_element_bytes(&part->reply);
            if (!keep) kw_outq_consume(&part->reply, worker->pool, len);
            if (!len || (keep && kw_outq_move_try(&kept, &part->reply, worker->pool, len))) count = -1;
        }
    }
    if (count < 0) {
        kw_outq_clear(&kept, worker->pool);
        kw_request_reply_error(worker, parent, "ERR Unexpected reply from a node to '%s'", parent->cmd->name);
        return -1;
    }
    size_t elements = (size_t)count * (pairs && type != '%' ? 2 : 1);
    kw_request_reply_text(worker, parent, head, kw_resp_header(head, type, elements));
    kw_outq_splice(&parent->reply, &kept);
    return count;
}

static bool merge_commands(struct kw_worker *worker, struct kw_request *parent) {
    filter_reply(worker, parent, is_visible_command, strcmp(parent->cmd->name, "command|docs") == 0);
    return true;
}

static bool merge_count(struct kw_worker *worker, struct kw_request *parent) {
    char text[KW_RESP_HEADER_MAX];
    long long count = filter_reply(worker, parent, is_counted_command, false);
    if (count >= 0) kw_request_reply_text(worker, parent, text, kw_resp_header(text, ':', (size_t)count));
    return true;
}

static bool merge_modules(struct kw_worker *worker, struct kw_request *parent) {
    filter_reply(worker, parent, is_visible_module, false);
    return true;
}

void kw_cmd_command(struct kw_command_call *call) {
    bool use_builtin = !kw_command_accepts_newer() && kw_command_count() == kw_command_table_count();
    if (use_builtin || has_keyway_command(call)) {
        kw_command_reply(call->out, call->resp, call->argv, call->argc);
        return;
    }
    if (call->argc == 2 && kw_arg_is(&call->argv[1], "count")) {
        kw_command_broadcast(call, &(struct kw_broadcast_options){.merge = merge_count, .to = KW_TO_ANY_SHARD},
                             "COMMAND LIST");
        return;
    }
    bool is_getkeys = strncmp(call->cmd->name, "command|getkeys", strlen("command|getkeys")) == 0;
    size_t names_end = is_getkeys ? 3 : strcmp(call->cmd->name, "command|list") == 0 ? 2 : call->argc;
    struct kw_str frame = {0};
    kw_str_resp_array(&frame, call->argc);
    for (size_t i = 0; i < call->argc; i++) {
        /* With an empty name, the node replies as it does for any unknown command. */
        bool hidden = i < names_end && kw_command_is_hidden(call->argv[i].data, call->argv[i].len);
        kw_str_resp_bulk(&frame, call->argv[i].data, hidden ? 0 : call->argv[i].len);
    }
    struct kw_broadcast_options options = {.merge = is_getkeys ? kw_merge_for(call->cmd, KW_SERVE_ANY) : merge_commands,
                                           .to = KW_TO_ANY_SHARD};
    kw_broadcast(&call->session->pipeline, call->cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

void kw_cmd_module_list(struct kw_command_call *call) {
    kw_command_broadcast(call, &(struct kw_broadcast_options){.merge = merge_modules, .to = KW_TO_ANY_SHARD},
                         "MODULE LIST");
}
