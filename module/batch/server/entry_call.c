/*
 * The filter lets an entry pass, because its part holds the locks. It inspects the calls of a script as usual, and lets
 * those pass that use the part's own keys.
 */
#include "module/batch/server/entry_call.h"

#include "module/lib/assert.h"
#include "module/lib/reply.h"
#include "module/server/argument.h"
#include "module/server/call.h"

bool kw_entry_call_is_starting;

static struct {
    rm_string **arguments; /* owned until the server has its own references */
    size_t count;
    bool is_script;
} starting;
static rm_reply *last_reply;
static struct kw_arena error_arena;

static void release_arguments(void) {
    for (size_t i = 0; i < starting.count; i++) rm.FreeString(NULL, starting.arguments[i]);
    starting.count = 0;
    kw_entry_call_is_starting = false;
}

/* The server copies a value that it shares with the module, or stores an integer as text. */
void kw_entry_call_on_start(void) {
    KW_MODULE_ASSERT(kw_entry_call_is_starting && kw_server_call_is_running);
    release_arguments();
    if (starting.is_script) kw_server_call_is_running = false;
}

void kw_entry_call_forget_reply(void) {
    if (last_reply) rm.FreeCallReply(last_reply);
    last_reply = NULL;
    if (error_arena.blocks) kw_arena_deinit(&error_arena);
}

/* Redis 7.0 crashes if it denies a call itself in a timer, because it logs the user of the timer's client. */
static bool is_denied(rm_user *user, struct kw_text name, rm_string **argv, size_t argc) {
    argv[0] = kw_string_new(name);
    bool is_allowed = rm.ACLCheckCommandPermissions(user, argv, (int)argc) == RM_OK;
    rm.FreeString(NULL, argv[0]);
    return !is_allowed;
}

/* A text in the script cache has no effect on anyone. A function library has. */
static bool is_exempt(const struct kw_part_entry *entry) {
    return entry->flags & KW_ENTRY_SOURCE && kw_text_is(entry->name, "script");
}

static struct kw_text call(rm_context *context, const struct kw_part_entry *entry, bool may_write) {
    char name[KW_MAX_COMMAND_NAME + 1], format[8], *at = format;
    *(char *)mempcpy(name, entry->name.data, entry->name.len) = '\0';
    *at++ = 'E';                        /* returns errors */
    if (!is_exempt(entry)) *at++ = 'C'; /* applies the user's ACL */
    if (entry->flags & KW_ENTRY_RESP3) *at++ = '3';
    *at++ = may_write ? '!' : 'W'; /* replicates, or rejects writes */
    memcpy(at, "v", sizeof("v"));

    KW_MODULE_ASSERT(!kw_server_call_is_running);
    kw_server_call_is_running = kw_entry_call_is_starting = true;
    rm_reply *reply = rm.Call(context, name, format, starting.arguments, starting.count);
    release_arguments();
    kw_server_call_is_running = true;
    struct kw_text text = reply ? kw_server_call_peek(reply) : KW_TEXT("-ERR the server could not run the command\r\n");
    if (text.len > 0)
        last_reply = reply;
    else
        text = kw_server_call_recover_error(context, &error_arena, reply);
    kw_server_call_is_running = false;
    return text;
}

struct kw_text kw_entry_call_run(rm_context *context, rm_user *user, const struct kw_part_entry *entry,
                                 bool may_write) {
    kw_entry_call_forget_reply();
    if (entry->name.len > KW_MAX_COMMAND_NAME) return KW_TEXT("-ERR unknown command\r\n");

    size_t argc = entry->argument_count + 1;
    rm_string *buffer[KW_INLINE_ARGUMENTS];
    rm_string **argv = argc > KW_INLINE_ARGUMENTS ? rm.Calloc(argc, sizeof(rm_string *)) : buffer;
    struct kw_text rest = entry->arguments, argument;
    starting.arguments = argv + 1;
    starting.is_script = entry->is_script;
    while (starting.count < entry->argument_count && kw_reply_read_bulk(&rest, &argument))
        starting.arguments[starting.count++] = kw_string_new(argument);

    struct kw_text reply = KW_TEXT("-NOPERM this user has no permissions to run the command or to access its keys\r\n");
    if (user && !is_exempt(entry) && is_denied(user, entry->name, argv, argc))
        release_arguments();
    else
        reply = call(context, entry, may_write);
    starting.arguments = NULL;
    if (argv != buffer) rm.Free(argv);
    return reply;
}
