/*
 * A proxy runs its clients' scripts and its own hops on the same connections, as the same user. It therefore declares
 * that user restricted, and ends the request of each hop with a secret that clients never see.
 */
#include "module/server/script_access.h"

#include "module/server/argument.h"
#include "module/server/call.h"
#include "module/server/context.h"
#include "module/server/name_map.h"

enum { MAX_INTERNAL_COMMANDS = 16 };

static struct kw_name_map restricted_users, proxy_secrets;
static struct {
    const char *name;
    rm_command_fn *run;
} internal_commands[MAX_INTERNAL_COMMANDS];
static size_t internal_count;

int kw_script_access_restrict_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 3) return rm.WrongArity(context);
    if (kw_text_of(argv[2]).len != KW_PROXY_SECRET_LEN) return rm.ReplyWithError(context, "ERR invalid secret");
    (void)kw_name_map_set(&restricted_users, kw_text_of(argv[1]), true);
    (void)kw_name_map_set(&proxy_secrets, kw_text_of(argv[2]), true);
    return rm.ReplyWithSimpleString(context, "OK");
}

bool kw_script_access_admit(rm_context *context, struct kw_text secret) {
    if (secret.len && kw_name_map_get(&proxy_secrets, secret)) return true;
    rm_string *user = rm.GetCurrentUserName(context);
    bool is_restricted = kw_name_map_get(&restricted_users, kw_text_of(user));
    rm.FreeString(context, user);
    if (is_restricted) rm.ReplyWithError(context, "ERR Unknown Redis command called from script");
    return !is_restricted;
}

static int internal_command(rm_context *context, rm_string **argv, int argc) {
    if (kw_context_is_in_script() && !kw_script_access_admit(context, KW_TEXT(""))) return RM_OK;
    for (size_t i = 0; i < internal_count; i++) {
        if (kw_text_is(kw_text_of(argv[0]), internal_commands[i].name))
            return internal_commands[i].run(context, argv, argc);
    }
    return rm.ReplyWithError(context, "ERR unknown command");
}

bool kw_script_access_register(rm_context *context, const char *name, rm_command_fn *run, const char *flags) {
    if (internal_count == MAX_INTERNAL_COMMANDS) return false;
    internal_commands[internal_count].name = name;
    internal_commands[internal_count++].run = run;
    return rm.CreateCommand(context, name, internal_command, flags, 0, 0, 0) == RM_OK;
}
