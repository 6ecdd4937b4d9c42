/* Parses CLIENT LIST, infers whether a client has logged in, and tracks pauses and the commands they postpone. */
#include "module/server/clients.h"

#include <stdlib.h>
#include <string.h>

#include "module/server/arguments.h"
#include "module/server/calls.h"
#include "module/server/info.h"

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
    kw_arena arena = {0};
    kw_text clients = kw_call_copy(&arena, reply);
    bool found = clients.bytes[0] != '$';
    for (const char *at = clients.bytes; !found && (at = strstr(at, " flags="));) {
        at += strlen(" flags=");
        size_t length = strcspn(at, " ");
        for (const char *flag = wanted; *flag; flag++) found |= memchr(at, *flag, length) != NULL;
        found |= command && (memchr(at, 'b', length) || memchr(at, 'u', length)) && may_be_in_command(at, command);
    }
    kw_arena_clear(&arena);
    return found;
}

/* Valkey 9 reports multi=0 for every client that has ever used MULTI, so only the flag tells. */
bool kw_client_list_may_have_multi(void) {
    return may_have_client(rm.Call(kw_context, "CLIENT", "c", "LIST"), "x", NULL);
}

bool kw_client_list_multis(kw_buffer *ids) {
    kw_text clients = kw_call_copy(ids->arena, rm.Call(kw_context, "CLIENT", "ccc", "LIST", "TYPE", "normal"));
    for (const char *id = clients.bytes; (id = strstr(id, "\nid="));) {
        id += strlen("\nid=");
        const char *flags = strstr(id, " flags=");
        if (flags && memchr(flags + 1, 'x', strcspn(flags + 1, " ")))
            kw_buffer_push(ids, (kw_text){id, strcspn(id, " ")});
    }
    return clients.bytes[0] == '$';
}

void kw_client_list_sockets(void (*visit)(int fd)) {
    kw_arena arena = {0};
    kw_text clients = kw_call_copy(&arena, rm.Call(kw_context, "CLIENT", "c", "LIST"));
    for (const char *at = clients.bytes; (at = strstr(at, " fd="));) {
        at += strlen(" fd=");
        visit((int)strtol(at, NULL, 10));
    }
    kw_arena_clear(&arena);
}

/* A command waits inside MULTI, or blocks its client: during a pause, or while Valkey replicates a SETSLOT. */
bool kw_client_list_may_delay_cluster_command(bool counts_multi) {
    if (!counts_multi && !kw_pause_has_postponed() && !kw_info_is_valkey()) return false;
    return may_have_client(rm.Call(kw_context, "CLIENT", "c", "LIST"), counts_multi ? "x" : "", "cluster");
}

/*
 * A client that is not listed, such as that of a script, is not the peer. If CLIENT fails, the sender may be the peer,
 * whose messages must not pass unguarded.
 */
bool kw_client_is_migration_peer(rm_command *command, bool is_valkey) {
    long long id = (long long)rm.CommandFilterGetClientId(command);
    return may_have_client(rm.Call(kw_context, "CLIENT", "ccl", "LIST", "ID", id), is_valkey ? "iE" : "og", NULL);
}

/* Until it logs in, a client has the user `default`, and cannot be inside MULTI. A script or a primary has no user. */
bool kw_client_has_logged_in(rm_command *command, bool has_sent_multi) {
    if (!rm.CommandFilterGetClientId) return false;
    uint64_t id = rm.CommandFilterGetClientId(command);
    rm_string *user = rm.GetClientUserNameById(kw_context, id);
    bool is_default = user && kw_text_equals(kw_text_of(user), KW_TEXT("default"));
    if (user) rm.FreeString(NULL, user);
    rm_client_info client = {.version = 1};
    return !is_default ||
           (has_sent_multi && rm.GetClientInfoById(&client, id) == RM_OK && client.flags & RM_CLIENT_IN_MULTI);
}

static uint64_t pause_owner;
static long long owned_pause; /* the result of kw_info_client_pauses() when it began */

bool kw_pause_begin(uint64_t owner, long long duration_ms, const char *mode) {
    if (rm.AvoidReplicaTraffic() ||
        !kw_call_succeeded(rm.Call(kw_context, "CLIENT", "clc", "PAUSE", duration_ms, mode), "pause clients"))
        return false;
    pause_owner = owner;
    owned_pause = kw_info_client_pauses();
    return true;
}

bool kw_pause_end(uint64_t owner) {
    return owner == pause_owner && owned_pause == kw_info_client_pauses() &&
           kw_call_succeeded(rm.Call(kw_context, "CLIENT", "c", "UNPAUSE"), "resume the clients");
}

/* The server has run all postponed commands two iterations of its event loop after the pause has ended. */
enum { LOOPS_AFTER_PAUSE = 2 };

static int loops_until_clear;

void kw_pause_note_command(void) {
    loops_until_clear = LOOPS_AFTER_PAUSE;
}

void kw_pause_on_loop(void) {
    if (loops_until_clear) loops_until_clear = rm.AvoidReplicaTraffic() ? LOOPS_AFTER_PAUSE : loops_until_clear - 1;
}

bool kw_pause_has_postponed(void) {
    return loops_until_clear > 0;
}
