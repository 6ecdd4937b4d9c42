/*
 * Routes commands on `lock-prefix` keys to the metadata service, which rejects any that also use other keys. EVALSHA is
 * sent as EVAL if this proxy has the source, because SCRIPT LOAD has no key and reaches only the shards.
 */
#include "proxy/locks/prefix_relay.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/log.h"
#include "lua/registry/script_registry.h"
#include "meta/locks/prefix/state/emulation.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/locks/relay.h"
#include "proxy/session/handler.h"
#include "proxy/session/transaction.h"

enum { HEAD_MAX = 5 /* KEYWAY RECIPE, USER and its name, and the database */ };

/* Returns the index of the first key under the prefix, or -1. */
static int find_lock_key(const struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                         size_t argc) {
    struct kw_key_positions keys;
    struct kw_arg prefixes = kw_arg_of(session->worker->server->lock_prefix);
    int found = -1;
    kw_command_keys_init(&keys);
    int count = kw_command_keys(cmd, argv, argc, &keys);
    for (int i = 0; i < count && found < 0; i++) {
        const struct kw_arg *key = &argv[keys.pos[i]];
        if (key->data && kw_emulation_name_matches(&prefixes, key)) found = i;
    }
    kw_command_keys_deinit(&keys);
    return found;
}

bool kw_prefix_relay_applies(const struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                             size_t argc) {
    return find_lock_key(session, cmd, argv, argc) >= 0;
}

/* Returns true if the command may acquire a lock, which must be released if the client disconnects before the reply. */
static bool may_acquire(const struct kw_command *cmd) {
    static const char *const names[] = {"set", "setnx", "hincrby", "zadd", "eval", "evalsha"};
    for (size_t i = 0; i < KW_ARRAY_LEN(names); i++) {
        if (strcmp(cmd->name, names[i]) == 0) return true;
    }
    return false;
}

/* Returns why the command cannot be sent, or NULL if it can. */
static const char *rejection_reason(const struct kw_session *session, const struct kw_command *cmd,
                                    const struct kw_arg *argv, size_t argc) {
    if (find_lock_key(session, cmd, argv, argc) != 0) return "either all of its keys or none must match the prefix";
    if (session->transaction) return "MULTI cannot contain keys that match the prefix";
    if (argc > KW_EMULATION_ARGS_MAX) return "too many arguments";
    for (size_t i = 0; i < argc; i++) {
        if (!argv[i].data) return "an argument is too large";
    }
    return NULL;
}

static void send_command(struct kw_command_call *call) {
    struct kw_str text = {0};
    char database[8];
    int len = snprintf(database, sizeof(database), "%u", call->session->pipeline.database);
    const char *user = call->session->user->name;
    struct kw_arg *args = kw_calloc(HEAD_MAX + call->argc, sizeof(*args));
    size_t head = 0;
    args[head++] = (struct kw_arg){"KEYWAY", 6};
    args[head++] = (struct kw_arg){"RECIPE", 6};
    if (strcmp(user, "default") != 0) {
        args[head++] = (struct kw_arg){"USER", 4};
        args[head++] = (struct kw_arg){user, strlen(user)};
    }
    args[head++] = (struct kw_arg){database, (size_t)len};
    memcpy(args + head, call->argv, call->argc * sizeof(*args));
    struct kw_script_registry *scripts = call->session->worker->server->scripts;
    if (strcmp(call->cmd->name, "evalsha") == 0 &&
        kw_script_registry_find(scripts, call->argv[1].data, call->argv[1].len, kw_script_registry_sequence(scripts),
                                &text)) {
        args[head] = (struct kw_arg){"EVAL", 4};
        args[head + 1] = (struct kw_arg){text.data, text.len};
    }
    kw_lock_relay_send(call, args, head + call->argc, may_acquire(call->cmd));
    kw_free(args);
    kw_str_deinit(&text);
}

void kw_prefix_relay_log_rejection(struct kw_session *session, const char *reply, size_t len) {
    static const char mark[] = " on the lock prefix ";
    static struct kw_log_limit limit;
    if (reply[0] != '-' || !memmem(reply, len, mark, sizeof(mark) - 1)) return;
    kw_log_limited(&limit, KW_LOG_WARNING, "Rejected a command on a 'lock-prefix' key from %s: %.*s",
                   kw_session_describe(session), (int)(len - 3), reply + 1);
}

static void reject(struct kw_command_call *call, const char *reason) {
    const char *prefix = call->session->worker->server->lock_prefix;
    kw_str_resp_error(call->out, "ERR '%s' is not supported on the lock prefix '%.64s': %s", call->cmd->name, prefix,
                      reason);
    kw_prefix_relay_log_rejection(call->session, call->out->data, call->out->len);
    kw_transaction_mark_dirty(call->session);
}

bool kw_prefix_relay_dispatch(struct kw_call *call) {
    struct kw_session *session = call->session;
    if (kw_handler_awaits_earlier(session)) return false;
    struct kw_str out = {0};
    struct kw_command_call local = {session, call->cmd, call->argv, call->argc, kw_session_resp(session), &out, {0}};
    const char *reason = rejection_reason(session, call->cmd, call->argv, call->argc);
    if (reason)
        reject(&local, reason);
    else
        send_command(&local);
    kw_handler_send_reply(session, &out);
    kw_str_deinit(&out);
    if (session->pipeline.queue_head) session->pipeline.wait_idle = true;
    return true;
}
