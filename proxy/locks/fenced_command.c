/* Parses FENCED and wraps each queued write in a Lua fencing check. Rejects commands that cannot run in a script. */
#include "proxy/locks/fenced_command.h"

#include <string.h>

#include "base/alloc.h"
#include "base/resp/command.h"
#include "cluster/catalog/client_user.h"
#include "cluster/catalog/planner.h"
#include "cluster/discovery/size_limits.h"
#include "cluster/keyspace/name_rule.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/txn/steps/step.h"
#include "lua/client_scripts/functions.h"
#include "lua/client_scripts/script.h"
#include "lua/client_scripts/shebang.h"
#include "lua/registry/script_calls.h"
#include "lua/scripts/embedded.h"
#include "meta/locks/state/lock.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/core/worker_leader.h"
#include "proxy/dispatch/key_mapping.h"
#include "proxy/dispatch/reserved_keys.h"
#include "proxy/locks/token_gate.h"
#include "proxy/request/reply/reply_names.h"
#include "proxy/request/route/routing_table.h"
#include "proxy/session/handler.h"
#include "proxy/session/transaction.h"
#include "proxy/txn/cross_slot.h"
#include "proxy/upstream/key_locks.h"

enum { ARGS_MAX = 7000 }; /* limited by the size of the Lua stack */

#define TOKEN_LIMIT (1LL << 53) /* Lua numbers are exact below this */

/* ---- Rewriting the queued commands */

struct rewrite {
    struct kw_session *session;
    struct kw_arg token;
    unsigned slot;
    struct kw_str record;
    struct kw_str out;
};

/* Appends an EVAL of `script`. The record becomes the last key, and the token the last argument. */
static void append_eval(struct rewrite *rewrite, struct kw_arg script, const struct kw_arg *keys, size_t key_count,
                        const struct kw_arg *args, size_t arg_count) {
    struct kw_str *out = &rewrite->out;
    kw_resp_command_start(out, 2 + key_count + 1 + arg_count + 1, "EVAL");
    kw_str_resp_bulk(out, script.data, script.len); /* a client's script can be too long for KW_ARG() */
    kw_str_resp_count(out, key_count + 1);
    kw_resp_command_append_args(out, keys, key_count);
    kw_str_resp_bulk(out, rewrite->record.data, rewrite->record.len);
    kw_resp_command_append_args(out, args, arg_count);
    kw_str_resp_bulk(out, rewrite->token.data, rewrite->token.len);
}

static bool is_integer_increment(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc) {
    static const char *const names[] = {"incr", "incrby", "decr", "decrby", "hincrby"};
    for (size_t i = 0; i < KW_ARRAY_LEN(names); i++) {
        if (strcmp(cmd->name, names[i]) == 0) return true;
    }
    bool is_float = false;
    for (size_t i = 2; i < argc; i++) is_float |= kw_arg_is(&argv[i], "byfloat");
    return strcmp(cmd->name, "increx") == 0 && !is_float;
}

/* A command that returns 64-bit integers needs a script of its own (lua/scripts/fenced/exact.lua). */
static const char *choose_script(const struct rewrite *rewrite, const struct kw_command *cmd, const struct kw_arg *argv,
                                 size_t argc) {
    if (strcmp(cmd->name, "bitfield") == 0 || strcmp(cmd->name, "bitfield_ro") == 0) return kw_lua_fenced_bitfield;
    if (is_integer_increment(cmd, argv, argc)) return kw_lua_fenced_increment;
    return rewrite->session->pipeline.resp3 ? kw_lua_fenced_command_resp3 : kw_lua_fenced_command_resp2;
}

static void append_command(struct rewrite *rewrite, const struct kw_command *cmd, const struct kw_arg *argv,
                           size_t argc) {
    struct kw_key_positions positions;
    kw_command_keys_init(&positions);
    (void)kw_command_keys(cmd, argv, argc, &positions); /* already validated to compute the slot */
    struct kw_arg *keys = kw_calloc(positions.count + 1, sizeof(*keys));
    for (unsigned i = 0; i < positions.count; i++) keys[i] = argv[positions.pos[i]];
    const char *script = choose_script(rewrite, cmd, argv, argc);
    append_eval(rewrite, (struct kw_arg){script, strlen(script)}, keys, positions.count, argv, argc);
    kw_free(keys);
    kw_command_keys_deinit(&positions);
}

/* Returns the called script or function, or NULL if it is unknown. */
static struct kw_script *find_script(struct kw_script_cache *cache, const struct kw_command *cmd, struct kw_arg name) {
    if (cmd->traits & KW_TRAIT_SCRIPT_TEXT) return kw_script_of_text(cache, name);
    bool is_digest = cmd->traits & KW_TRAIT_SCRIPT_DIGEST;
    return kw_functions_as_script(cache,
                                  is_digest ? kw_script_of_digest(cache, name) : kw_script_of_function(cache, name));
}

/* Returns true if the script could write and then need a key on another shard, or make a call that Keyway refuses. */
static bool may_stop_halfway(const struct kw_session *session, struct kw_script *script) {
    const struct kw_namespace *ns = kw_namespace_get(session->pipeline.ns);
    unsigned causes = KW_SCRIPT_MAY_BE_REFUSED;
    if (!ns || !kw_namespace_is_single_slot(ns)) causes |= KW_SCRIPT_UNDECLARED_KEYS;
    return kw_script_client_flags(script) & causes &&
           !kw_shebang_declares_no_writes(script->text.data, script->text.len);
}

/* The server itself reports an error in the shebang. The hop script has the client's text twice. */
static bool can_run_in_hop(const struct kw_session *session, struct kw_script *script) {
    struct kw_str error = {0};
    bool is_valid = kw_shebang_check(script->text.data, script->text.len, &error);
    kw_str_deinit(&error);
    if (!is_valid || kw_script_get_facts(script)->flags & KW_SCRIPT_UNPARSED) return false;
    return script->text.len < kw_size_limits_safe_argument() / 8 && !kw_key_locks_lack_module(session->worker);
}

/*
 * Runs the script as a forwarded hop, which undoes it if it cannot finish on this node. `args` starts with the valid
 * number of keys. See lua/scripts/txn/hop.lua for the arguments, and for why the call needs a key.
 */
static void append_hop(struct rewrite *rewrite, struct kw_script *script, const struct kw_arg *args, size_t count,
                       size_t key_count) {
    enum { HOP_ARGS = 4 };
    struct kw_session *session = rewrite->session;
    struct kw_str *out = &rewrite->out, text = {0};
    const struct kw_arg record = {rewrite->record.data, rewrite->record.len};
    const struct kw_txn_forwarded request = {
        .name = "fenced",
        .sha1 = script->name,
        .slot = rewrite->slot,
        .resp = kw_session_resp(session),
        .max_bytes = kw_server_limits(session->worker->server)->cross_slot_max_bytes,
        .needs_memory = !kw_shebang_has_flag(script->text.data, script->text.len, "allow-oom"),
        .in_database_0 = session->pipeline.database == 0,
        .is_confined = true};
    const struct kw_arg *keys = key_count > 0 ? args + 1 : &record;
    if (key_count == 0) key_count = 1;

    kw_str_printf(&text, "%s ", kw_lua_fenced_check);
    kw_script_append_runtime(script, &text);
    kw_resp_command_start(out, 2 + key_count + 1 + HOP_ARGS + count + 1, "EVAL");
    kw_str_resp_bulk(out, text.data, text.len);
    kw_str_resp_count(out, key_count + 1);
    kw_resp_command_append_args(out, keys, key_count);
    kw_str_resp_bulk(out, record.data, record.len);
    kw_txn_step_append_forwarded(out, &request);
    kw_str_resp_text(out, "EVALSHA");
    kw_str_resp_bulk(out, script->name, KW_SHA1_HEX);
    kw_resp_command_append_args(out, args, count);
    kw_str_resp_bulk(out, rewrite->token.data, rewrite->token.len);
    kw_str_deinit(&text);
}

/* The fencing check runs first, before the keyspace and ACL preambles. */
static void append_script(struct rewrite *rewrite, const struct kw_command *cmd, const struct kw_arg *argv,
                          size_t argc) {
    struct kw_script *script = find_script(rewrite->session->worker->scripts.cache, cmd, argv[1]);
    struct kw_str checked = {0};
    long long key_count = 0;
    (void)kw_arg_int(&argv[2], &key_count);
    if (script && may_stop_halfway(rewrite->session, script) && can_run_in_hop(rewrite->session, script)) {
        append_hop(rewrite, script, argv + 2, argc - 2, (size_t)key_count);
        return;
    }
    const char *missing = cmd->traits & KW_TRAIT_SCRIPT_DIGEST ? KW_LUA_NO_SCRIPT : kw_lua_wrappers_no_function;
    struct kw_arg text = script ? script->text : kw_arg_of(missing); /* which returns the error */
    size_t body = kw_shebang_skip(text.data, text.len);
    kw_str_append(&checked, text.data, body);
    kw_str_printf(&checked, "%s ", kw_lua_fenced_check);
    kw_str_append(&checked, text.data + body, text.len - body);
    append_eval(rewrite, (struct kw_arg){checked.data, checked.len}, argv + 3, (size_t)key_count, argv + 3 + key_count,
                argc - 3 - (size_t)key_count);
    kw_str_deinit(&checked);
}

/* Returns true if the command may have side effects. */
static bool needs_check(const struct kw_command *cmd) {
    return !(cmd->flags & KW_CMD_READONLY) && cmd->flags & (KW_CMD_WRITE | KW_CMD_MAY_REPLICATE | KW_CMD_NOSCRIPT);
}

/* Returns why the command cannot be wrapped in the fencing check, or NULL if it can. */
static const char *wrap_error(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc) {
    if (kw_command_runs_script(cmd))
        return kw_script_calls_numkeys_is_valid(&argv[2], argc) ? NULL : "its number of keys is invalid";
    if (argc > ARGS_MAX) return "it has too many arguments";
    return cmd->flags & KW_CMD_NOSCRIPT || !kw_client_user_allows(cmd) ? "it is not allowed in scripts" : NULL;
}

bool kw_fenced_command_rewrite(struct kw_session *session, const struct kw_fencing_token *fencing_token, unsigned slot,
                               struct kw_str *frames, struct kw_str *reason) {
    struct rewrite rewrite = {
        .session = session, .token = {fencing_token->number.data, fencing_token->number.len}, .slot = slot};
    struct kw_arg rest = {frames->data, frames->len}, *argv = NULL;
    size_t argc;
    kw_token_gate_record_name(&rewrite.record, &(struct kw_arg){fencing_token->lock.data, fencing_token->lock.len},
                              slot);
    bool needs_stable_slot = session->transaction->may_use_missing_key && kw_routing_table_may_migrate(session->worker);
    kw_token_gate_begin_frames(&rewrite.out, &(struct kw_arg){rewrite.record.data, rewrite.record.len}, &rewrite.token,
                               needs_stable_slot);
    (void)kw_request_parser_next_argv(&rest, &argv); /* MULTI */
    for (const char *from = rest.data; !reason->len && (argc = kw_request_parser_next_argv(&rest, &argv));
         from = rest.data) {
        const struct kw_command *cmd = kw_command_resolve(argv, argc);
        KW_ASSERT(cmd); /* it was resolved when it was queued */
        const char *problem = wrap_error(cmd, argv, argc);
        if (!needs_check(cmd)) {
            kw_str_append(&rewrite.out, from, (size_t)(rest.data - from));
        } else if (problem) {
            kw_str_printf(reason, "'%s' cannot be fenced: %s", cmd->name, problem);
        } else {
            (kw_command_runs_script(cmd) ? append_script : append_command)(&rewrite, cmd, argv, argc);
        }
    }
    kw_free(argv);
    kw_str_deinit(&rewrite.record);
    kw_str_deinit(frames);
    *frames = rewrite.out;
    return reason->len == 0;
}

/* ---- The command */

/* Returns why the planned command cannot run in one slot, or NULL if it can. */
static const char *slot_error(const struct kw_call *call, const struct kw_plan *plan) {
    if (plan->kind == KW_PLAN_SPLIT || plan->kind == KW_PLAN_ERROR)
        return "its keys are in different slots. Give them a common hash tag.";
    if (plan->kind == KW_PLAN_EXCLUSIVE) return "blocking commands and WATCH are not supported";
    if (plan->kind != KW_PLAN_FORWARD || plan->slot < 0) return "it has no key";
    /* With a hash tag, a script's other keys are assumed to have the same tag. A learned tag promises nothing. */
    struct kw_arg first_key =
        kw_command_runs_script(call->cmd) ? kw_family_patterns_strip_learned(call->argv[3]) : kw_arg_of("");
    if (!kw_slot_has_tag(first_key.data, first_key.len) && kw_cross_slot_may_leave_slot(call))
        return "it may use keys in other slots. Declare all its keys, and give them a common hash tag.";
    return kw_client_user_allows(call->cmd) ? NULL : "it is not allowed in scripts";
}

int kw_fenced_command_slot(const struct kw_call *call, struct kw_str *error) {
    struct kw_plan plan;
    kw_planner_plan(call->session->worker->planner, call->cmd, call->argv, call->argc, &plan);
    if (plan.kind == KW_PLAN_ERROR && !plan.cross_slot) {
        kw_reply_names_clean(call->session->pipeline.ns, plan.error, error);
        return -1;
    }
    if (kw_reserved_keys_reject(call->session, call->cmd, call->argv, call->argc, &plan, error)) return -1;
    const char *problem = slot_error(call, &plan);
    if (problem) kw_str_resp_error(error, "ERR '%s' cannot be fenced: %s", call->cmd->name, problem);
    return problem ? -1 : plan.slot;
}

const struct kw_command *kw_fenced_command_parse(struct kw_worker *worker, size_t argc, long long *token,
                                                 struct kw_str *error) {
    const struct kw_arg *argv = worker->argv, *inner_argv = argv + KW_FENCED_PREFIX_ARGC;
    size_t inner_argc = argc - KW_FENCED_PREFIX_ARGC;
    const struct kw_command *inner = kw_command_resolve(inner_argv, inner_argc);
    if (argv[1].len == 0 || argv[1].len > KW_LOCK_NAME_MAX) {
        kw_str_resp_error(error, "ERR a lock name must be 1 to %d bytes long", KW_LOCK_NAME_MAX);
    } else if (!kw_arg_int(&argv[2], token) || *token <= 0 || *token >= TOKEN_LIMIT) {
        kw_str_resp_error(error, "ERR The fencing token must be the positive integer that LOCK ACQUIRE returned");
    } else if (!inner || !kw_command_is_accepted(inner)) {
        kw_planner_unknown_error(error, inner_argv, inner_argc);
    } else if (!kw_command_arity_ok(inner, inner_argc)) {
        kw_planner_arity_error(error, inner);
    } else if (inner->flags & KW_CMD_NOSCRIPT && !(inner->flags & KW_CMD_BLOCKING) && !kw_command_runs_script(inner)) {
        kw_str_resp_error(error, "ERR '%s' cannot be fenced: it is not allowed in scripts", inner->name);
    } else if (!kw_worker_leader(worker)) {
        kw_str_resp_error(error, "ERR No metadata service is configured, and FENCED requires one. Set 'meta-nodes'.");
    }
    return error->len ? NULL : inner;
}

bool kw_fenced_command_unwrap(struct kw_worker *worker, const struct kw_command *inner,
                              const struct kw_frame_source *frame, size_t argc, struct kw_mapped_command *out,
                              struct kw_str *error) {
    KW_ASSERT(argc > KW_FENCED_PREFIX_ARGC);
    struct kw_key_mapping mapping = {
        .worker = worker, .cmd = inner, .argv = worker->argv, .argc = argc, .frame = frame, .out = out, .error = error};
    struct kw_str text = {0};
    *out = (struct kw_mapped_command){0};
    kw_str_resp_array(&text, argc - KW_FENCED_PREFIX_ARGC);
    kw_key_mapping_put_args(&mapping, KW_FENCED_PREFIX_ARGC, &text);
    if (kw_key_mapping_replace(&mapping, inner, &text)) return true;
    kw_key_mapping_end(out);
    return false;
}
