/* Parses CLIENT LIST, and infers whether a client has logged in. */
#include "module/server/client.h"

#include <stdlib.h>
#include <string.h>

#include "module/server/argument.h"
#include "module/server/call.h"
#include "module/server/info.h"
#include "module/server/pause.h"

/* Returns true if the rest of a client's line names this command, or none. */
static bool may_be_in_command(const char *line, const char *command) {
    const char *field = strstr(line, " cmd=");
    return !field || strncmp(field + strlen(" cmd="), command, strlen(command)) == 0;
}

/*
 * Frees the reply. Returns true if a client in it has one of the `wanted` flags, or if CLIENT has failed. So does one
 * that is blocked in `command`, or is about to resume it, unless that is NULL.
 */
static bool may_have_client(rm_reply *reply, const char *wanted, const char *command) {
    struct kw_arena arena = {0};
    struct kw_text clients = kw_server_call_copy(&arena, reply);
    bool found = clients.data[0] != '$';
    for (const char *at = clients.data; !found && (at = strstr(at, " flags="));) {
        at += strlen(" flags=");
        size_t length = strcspn(at, " ");
        for (const char *flag = wanted; *flag; flag++) found |= memchr(at, *flag, length) != NULL;
        found |= command && (memchr(at, 'b', length) || memchr(at, 'u', length)) && may_be_in_command(at, command);
    }
    kw_arena_deinit(&arena);
    return found;
}

/* Valkey 9 reports multi=0 for every client that has ever used MULTI, so only the flag tells. */
bool kw_server_client_list_may_have_multi(void) {
    return may_have_client(rm.Call(kw_context, "CLIENT", "c", "LIST"), "x", NULL);
}

bool kw_server_client_list_multis(struct kw_builder *ids) {
    struct kw_text clients =
        kw_server_call_copy(ids->arena, rm.Call(kw_context, "CLIENT", "ccc", "LIST", "TYPE", "normal"));
    for (const char *id = clients.data; (id = strstr(id, "\nid="));) {
        id += strlen("\nid=");
        const char *flags = strstr(id, " flags=");
        if (flags && memchr(flags + 1, 'x', strcspn(flags + 1, " ")))
            kw_builder_push(ids, (struct kw_text){id, strcspn(id, " ")});
    }
    return clients.data[0] == '$';
}

void kw_server_client_list_sockets(void (*visit)(int fd)) {
    struct kw_arena arena = {0};
    struct kw_text clients = kw_server_call_copy(&arena, rm.Call(kw_context, "CLIENT", "c", "LIST"));
    for (const char *at = clients.data; (at = strstr(at, " fd="));) {
        at += strlen(" fd=");
        visit((int)strtol(at, NULL, 10));
    }
    kw_arena_deinit(&arena);
}

int kw_server_client_socket(uint64_t id) {
    struct kw_arena arena = {0};
    rm_reply *reply = rm.Call(kw_context, "CLIENT", "ccl", "LIST", "ID", (long long)id);
    const char *field = strstr(kw_server_call_copy(&arena, reply).data, " fd=");
    int fd = field ? (int)strtol(field + strlen(" fd="), NULL, 10) : -1;
    kw_arena_deinit(&arena);
    return fd;
}

/* A command waits inside MULTI, or blocks its client: during a pause, or while Valkey replicates a SETSLOT. */
bool kw_server_client_list_may_delay_cluster_command(bool counts_multi) {
    if (!counts_multi && !kw_server_pause_has_postponed() && !kw_server_info_is_valkey()) return false;
    return may_have_client(rm.Call(kw_context, "CLIENT", "c", "LIST"), counts_multi ? "x" : "", "cluster");
}

/* Until it logs in, a client has the user `default`, and cannot be inside MULTI. A script or a primary has no user. */
bool kw_server_client_has_logged_in(rm_command *command, bool has_sent_multi) {
    if (!rm.CommandFilterGetClientId) return false;
    uint64_t id = rm.CommandFilterGetClientId(command);
    rm_string *user = rm.GetClientUserNameById(kw_context, id);
    bool is_default = user && kw_text_equals(kw_text_of(user), KW_TEXT("default"));
    if (user) rm.FreeString(NULL, user);
    rm_client_info client = {.version = 1};
    return !is_default ||
           (has_sent_multi && rm.GetClientInfoById(&client, id) == RM_OK && client.flags & RM_CLIENT_IN_MULTI);
}

/* The server does not tell. But only a login changes the user, and HELLO changes the protocol only after one. */
bool kw_server_client_is_authenticated(rm_context *context) {
    if (rm.GetContextFlags(context) & RM_USES_RESP3) return true;
    rm_string *user = rm.GetCurrentUserName(context);
    bool is_default = kw_text_equals(kw_text_of(user), KW_TEXT("default"));
    rm.FreeString(context, user);
    return !is_default;
}

bool kw_server_client_may_run(rm_context *context, const char *command) {
    rm_string *user = rm.GetCurrentUserName(context);
    rm_reply *reply = rm.Call(context, "ACL", "csc", "DRYRUN", user, command);
    bool is_allowed = kw_text_equals(kw_server_call_peek(reply), KW_TEXT("+OK\r\n"));
    if (reply) rm.FreeCallReply(reply);
    rm.FreeString(context, user);
    return is_allowed;
}
