/*
 * The commands that start and resume a step, and the diversion of a script's calls.
 *
 * A filter cannot see replies. It therefore renames each call of a hop's script to KW.CALL, which runs the original
 * command. While a script is busy, other clients' commands pass the filter too. The server rejects them as busy under
 * either name, and those that it allows are never renamed, because scripts cannot call them.
 */
#include "module/txn/step_commands.h"

#include <stdio.h>
#include <string.h>

#include "module/lease/stop_serving.h"
#include "module/lib/assert.h"
#include "module/server/arguments.h"
#include "module/server/calls.h"
#include "module/server/catalog.h"
#include "module/server/script_access.h"
#include "module/txn/step_server.h"
#include "module/txn/steps.h"

enum { SECRET_BYTES = 12 };

bool kw_script_is_hop;

static kw_step *paused; /* owned; NULL unless kw_script_is_hop */
static char secret[2 * SECRET_BYTES + 1];
static struct {
    char bytes[KW_MAX_COMMAND_NAME];
    size_t length;
    const kw_command_info *info;
    kw_text reply; /* empty unless it is known in advance */
} diverted;        /* the command that the next KW.CALL stands for */

static void set_paused(kw_step *step) {
    paused = step;
    kw_script_is_hop = step != NULL;
}

void kw_hop_check_script(void) {
    if (!paused || kw_server_is_in_script()) return;
    kw_step_free(paused);
    set_paused(NULL);
}

void kw_step_commands_init(void) {
    unsigned char random[SECRET_BYTES];
    rm.GetRandomBytes(random, sizeof random);
    for (size_t i = 0; i < sizeof random; i++) snprintf(secret + 2 * i, 3, "%02x", random[i]);
}

static bool is_secret(kw_text text) {
    return kw_text_equals(text, (kw_text){secret, sizeof secret - 1});
}

/* Returns the secret at the end of a request, or an empty text. A request without one ends with a line break. */
static kw_text remove_proxy_secret(kw_text *request) {
    if (request->length < KW_PROXY_SECRET_LENGTH || request->bytes[request->length - 1] == '\n') return KW_TEXT("");
    request->length -= KW_PROXY_SECRET_LENGTH;
    return (kw_text){request->bytes + request->length, KW_PROXY_SECRET_LENGTH};
}

/* KW.STEP|KW.STEP_RO|KW.HOP request|(secret [argument ...]). It declares no key, because it uses many slots. */
int kw_step_command(rm_context *context, rm_string **argv, int argc) {
    enum { MAX_ARGUMENTS = 5 };
    kw_text args[MAX_ARGUMENTS];
    if (argc < 2 || argc > MAX_ARGUMENTS) return rm.WrongArity(context);
    for (int i = 0; i < argc; i++) args[i] = kw_text_of(argv[i]);
    int flags = rm.GetContextFlags(context);
    bool in_script = flags & RM_IN_SCRIPT;
    if (kw_is_calling || (paused && !is_secret(args[1])))
        return rm.ReplyWithError(context, "ERR steps cannot be nested");
    if (!paused && argc != 2) return rm.WrongArity(context);
    if (!paused && in_script && !kw_script_access_admit(context, remove_proxy_secret(&args[1]))) return RM_OK;
    if (!paused && kw_fenced) return kw_unleased_command(context, argv, argc);
    bool may_replicate = !(flags & RM_IS_REPLICA) && !rm.AvoidReplicaTraffic() && !kw_text_is(args[0], "kw.step_ro");
    const kw_step_server *server = kw_step_server_begin(context, may_replicate);
    if (paused)
        set_paused(kw_step_resume(paused, (kw_list){args + 2, (size_t)argc - 2}));
    else if (kw_catalog_load())
        set_paused(kw_step_start(server, args[1], (kw_text){secret, in_script ? sizeof secret - 1 : 0}));
    else
        rm.ReplyWithError(context, "ERR Cannot run a step, because COMMAND has failed. Do not rename that command.");
    kw_step_server_end();
    return RM_OK;
}

/*
 * Returns the reply to a valid call that counts the copies of a client's writes, or else an empty text. A node knows
 * nothing about that client, so it can confirm none. Its own count could also change from one hop to the next.
 */
static kw_text confirm_nothing(rm_command *command, kw_text name, int argc) {
    bool counts_files = kw_text_is(name, "waitaof"), is_valid = counts_files || kw_text_is(name, "wait");
    long long has_file = (rm.GetContextFlags(kw_context) & RM_HAS_AOF) != 0, number;
    for (int i = 1; i < argc && is_valid; i++) {
        long long min = i == 1 && !counts_files ? INT64_MIN : 0,
                  max = i == 1 && counts_files ? has_file : INT64_MAX / 2;
        is_valid = kw_text_to_integer(kw_argument(command, i), &number) && number >= min && number <= max;
    }
    return !is_valid ? KW_TEXT("") : counts_files ? KW_TEXT("*2\r\n:0\r\n:0\r\n") : KW_TEXT(":0\r\n");
}

bool kw_hop_divert_call(rm_command *command) {
    KW_MODULE_ASSERT(paused && !kw_is_calling);
    int argc = rm.CommandFilterArgsCount(command);
    kw_text name = kw_argument(command, 0);
    const kw_text words[] = {name, argc > 1 ? kw_argument(command, 1) : name};
    const kw_command_info *found = kw_catalog_find((kw_list){words, argc > 1 ? 2 : 1});
    diverted.info = found;
    if (found && found->is_own && is_secret(words[1])) return true;
    /* The server's own errors are the right ones for these. */
    if (!found && kw_catalog_find((kw_list){words, 1})) return false; /* an unknown subcommand */
    if (found && (found->denies_scripts || !kw_command_accepts(found, argc))) return false;
    bool may_need_caller = found && found->may_need_caller;
    diverted.reply = may_need_caller ? confirm_nothing(command, name, argc) : KW_TEXT("");
    if (may_need_caller && !diverted.reply.length) return false;
    diverted.length = found ? name.length : 0;
    memcpy(diverted.bytes, name.bytes, diverted.length);
    kw_text replacement = !found                               ? KW_TEXT("")
                          : kw_step_call_writes(paused, found) ? KW_TEXT("KW.CALL")
                                                               : KW_TEXT("KW.CALL_RO");
    kw_argument_replace(command, 0, replacement);
    return true;
}

/* KW.CALL|KW.CALL_RO [argument ...] */
int kw_call_command(rm_context *context, rm_string **argv, int argc) {
    if (!paused || kw_is_calling) return rm.ReplyWithError(context, "ERR only the filter can use this command");
    kw_text buffer[KW_INLINE_ARGUMENTS],
        *args = argc > KW_INLINE_ARGUMENTS ? rm.Calloc((size_t)argc, sizeof *args) : buffer;
    args[0] = (kw_text){diverted.bytes, diverted.length};
    for (int i = 1; i < argc; i++) args[i] = kw_text_of(argv[i]);
    kw_step_server_begin_call(context, diverted.info, argv, args);
    if (diverted.reply.length)
        kw_step_server_reply(diverted.reply);
    else
        kw_step_call(paused, (kw_list){args, (size_t)argc}, rm.GetContextFlags(context) & RM_USES_RESP3 ? 3 : 2);
    kw_step_server_end();
    if (args != buffer) rm.Free(args);
    return RM_OK;
}
