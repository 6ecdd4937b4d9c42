/* Rewrites a call before it is planned: to a guarded variant of its script, to stored key names, or to a wrapper. */
#include "proxy/scripting/rewrite.h"

#include <string.h>
#include <sys/param.h>

#include "base/alloc.h"
#include "base/dialect.h"
#include "base/resp/command.h"
#include "cluster/keyspace/families.h"
#include "cluster/keyspace/name_rule.h"
#include "cluster/keyspace/namespace.h"
#include "lua/client_scripts/function_runner.h"
#include "lua/client_scripts/functions.h"
#include "lua/client_scripts/script.h"
#include "lua/client_scripts/shebang.h"
#include "lua/registry/script_calls.h"
#include "lua/rewrite/acl_preamble.h"
#include "lua/rewrite/keyspace_preamble.h"
#include "lua/scripts/embedded.h"
#include "proxy/acl/log.h"
#include "proxy/core/reply_element.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/pubsub/receivers.h"
#include "proxy/request/scripts/script_error.h"
#include "proxy/session/handler.h"

enum { COPY_MAX = 4096 };

/* The inputs of emit_guarded(). It is compared as bytes, so it must have no padding. */
struct recipe {
    uint64_t moved_keys;
    char permissions[KW_SHA1_HEX];
    uint32_t database, command_count;
    uint8_t guards_node, guards_names;
    uint16_t protects_globals, counts_subscribers, marks_errors;
};

/* Without database rules, one variant serves all databases. */
static unsigned acl_database(const struct kw_session *session) {
    return session->user->limits_databases ? session->pipeline.database : 0;
}

static void emit_moved_keys(uint64_t moved, struct kw_str *out) {
    const char *rest = kw_lua_embedded_append_until(out, kw_lua_unused_keys, "PROXY_POSITIONS");
    for (; moved; moved &= moved - 1) kw_str_printf(out, "%d,", __builtin_ctzll(moved) + 1);
    kw_str_printf(out, "%s;", rest);
}

/* Appends the key count and the keys, with the moved ones last. Returns the index of the next argument. */
static size_t put_keys(const struct kw_key_mapping *mapping, uint64_t moved, struct kw_str *text) {
    long long count = 0;
    (void)kw_arg_int(&mapping->argv[2], &count);
    KW_ASSERT(count <= KW_SCRIPT_POSITIONS_MAX && count > __builtin_popcountll(moved));
    kw_str_resp_count(text, (unsigned long long)(count - __builtin_popcountll(moved)));
    for (uint64_t is_moved = 0; is_moved < 2; is_moved++) {
        for (size_t i = 0; i < (size_t)count; i++)
            if ((moved >> i & 1) == is_moved) kw_key_mapping_put_arg(mapping, 3 + i, text);
    }
    return 3 + (size_t)count;
}

static void emit_node_guard(bool guards_names, struct kw_str *out) {
    const char *rest = kw_lua_embedded_append_until(out, kw_lua_node_guard, "PROXY_DATABASE_PREFIXES");
    kw_str_append_text(out, guards_names ? "'" : "false");
    for (unsigned database = 1; guards_names && database < KW_DATABASES_MAX; database++)
        kw_str_append_text(out, kw_namespace_get(database)->tag);
    kw_str_printf(out, "%s%s;", guards_names ? "'" : "", rest);
}

/* Returns the text that must follow the script. A function with unused varargs creates a table on each call. */
static const char *emit_error_mark(struct kw_arg body, struct kw_str *out) {
    const char *rest = kw_lua_embedded_append_until(out, kw_lua_own_error, "PROXY_PARAMETERS");
    if (memmem(body.data, body.len, "...", strlen("..."))) kw_str_append_text(out, "...");
    return kw_lua_embedded_append_until(out, rest, "PROXY_CODE()");
}

/* The node guard comes first, so that the user's permissions are checked before it. */
static void emit_guarded(struct kw_script *script, const void *context, struct kw_str *out) {
    const struct kw_call *call = context;
    const struct kw_script_facts *facts = kw_script_get_facts(call->script);
    size_t from = kw_shebang_skip(script->text.data, script->text.len);
    struct kw_arg body = {script->text.data + from, script->text.len - from};
    kw_str_append(out, script->text.data, from);
    if (body.len == 0) return;
    if (call->plan.moved_keys) emit_moved_keys(call->plan.moved_keys, out);
    if (call->plan.guards_node) emit_node_guard(call->plan.guards_names, out);
    if (call->plan.counts_subscribers) kw_str_printf(out, "%s;", kw_lua_subscriber_counts);
    if (call->plan.checks_permissions)
        kw_acl_preamble_append(call->session->user, acl_database(call->session), facts, body, out);
    const char *end = call->plan.marks_errors ? emit_error_mark(body, out) : NULL;
    if (call->plan.protects_globals)
        kw_script_facts_append_protected(facts, script->text, from, out);
    else
        kw_str_append(out, body.data, body.len);
    if (end) kw_str_printf(out, "\n%s", end); /* the script may end with a comment */
}

/* Returns the script that the call must run, or NULL if there is none. */
static struct kw_script *guarded_variant(const struct kw_call *call) {
    struct kw_script_cache *cache = call->session->worker->scripts.cache;
    const struct kw_script_plan *plan = &call->plan;
    struct kw_script *script = call->variant;
    if (script && script->is_function) script = kw_functions_as_script(cache, script);
    if (script) (void)kw_script_load(cache, script); /* EXEC finds only the variant */
    bool has_preamble = plan->checks_permissions || plan->guards_node || plan->moved_keys || plan->counts_subscribers;
    if (!script || !(has_preamble || plan->protects_globals || plan->marks_errors)) return script;
    struct recipe recipe = {plan->moved_keys,
                            "",
                            acl_database(call->session),
                            kw_command_count(),
                            plan->guards_node,
                            plan->guards_names,
                            plan->protects_globals,
                            plan->counts_subscribers,
                            plan->marks_errors};
    if (plan->checks_permissions) memcpy(recipe.permissions, call->session->user->permissions_sha1, KW_SHA1_HEX);
    return kw_script_variant(cache, script, (struct kw_arg){(const char *)&recipe, sizeof(recipe)}, emit_guarded, call);
}

static void put_subscribers(void *out, enum kw_topic_kind kind, const struct kw_arg *name, long clients) {
    kw_str_printf(out, "%c %ld %zu ", kind == KW_TOPIC_PATTERN ? 'p' : 'c', clients, name->len);
    kw_str_append(out, name->data, name->len);
}

/* Writes the argument with this proxy's subscriber counts, or nothing if the script has no use for it. */
static void describe_subscribers(const struct kw_key_mapping *mapping, unsigned flags, struct kw_str *out) {
    if (!(flags & KW_SCRIPT_COUNTS_SUBSCRIBERS)) return;
    bool publishes = flags & KW_SCRIPT_NAMES_PUBLISH;
    for (size_t i = 3; !publishes && i < mapping->argc; i++) publishes = kw_arg_is(&mapping->argv[i], "publish");
    if (!publishes) return;
    kw_str_append(out, KW_SCRIPT_SUBSCRIBERS, sizeof(KW_SCRIPT_SUBSCRIBERS) - 1);
    kw_receivers_sample(mapping->worker->server->receivers, mapping->argv + 3, mapping->argc - 3, put_subscribers, out);
}

bool kw_scripting_rewrite_restricted(struct kw_call *call, struct kw_mapped_command *out, struct kw_str *error) {
    const struct kw_command *cmd = call->cmd;
    static const char *const calls[2][2] = {{"evalsha", "evalsha_ro"}, {"eval", "eval_ro"}};
    KW_ASSERT(call->plan.is_replaced && call->argc >= 3);
    struct kw_worker *worker = call->session->worker;
    struct kw_key_mapping mapping = {.worker = worker,
                                     .cmd = cmd,
                                     .argv = worker->argv,
                                     .argc = call->argc,
                                     .frame = call->frame,
                                     .out = out,
                                     .error = error};
    struct kw_script *script = call->variant = guarded_variant(call);
    bool has_text = cmd->traits & KW_TRAIT_SCRIPT_TEXT;
    const char *name = script ? calls[has_text][!!(cmd->flags & KW_CMD_READONLY)] : cmd->name;
    /* A node raises the error, so that it keeps its position in a transaction and argument errors come first. */
    static const char no_such_name[KW_SHA1_HEX + 1] = "----------------------------------------";
    struct kw_arg first = !script ? kw_arg_of(no_such_name) : has_text ? script->text : kw_arg_of(script->name);
    struct kw_str text = {0}, subscribers = {0};
    *out = (struct kw_mapped_command){0};
    kw_session_cold(call->session)->pipeline.restricted_scripts = true;
    if (call->plan.counts_subscribers && kw_script_calls_numkeys_is_valid(&mapping.argv[2], call->argc))
        describe_subscribers(&mapping, call->plan.flags, &subscribers);
    bool keeps_form = cmd->traits & KW_TRAIT_SCRIPT_DIGEST && !call->plan.moved_keys && subscribers.len == 0;
    if (keeps_form && kw_key_mapping_try_overwrite(&mapping, 1, first)) return true;
    kw_str_resp_array(&text, call->argc + (subscribers.len > 0));
    kw_str_resp_text(&text, name);
    kw_str_resp_bulk(&text, first.data, first.len);
    kw_key_mapping_put_args(&mapping, call->plan.moved_keys ? put_keys(&mapping, call->plan.moved_keys, &text) : 2,
                            &text);
    if (subscribers.len) kw_str_resp_bulk(&text, subscribers.data, subscribers.len);
    kw_str_deinit(&subscribers);
    bool ok = kw_key_mapping_replace(&mapping, kw_command_lookup(name, strlen(name)), &text);
    out->frame.original_cmd = NULL; /* a retry must use the rewritten command */
    if (!ok) kw_key_mapping_end(out);
    return ok;
}

/* ---- replies */

/* Appends the error of the request's command at this position, with the name of the client's script or function. */
static void restore_error(const struct kw_script_cache *cache, const struct kw_request *req, size_t position,
                          struct kw_arg error, struct kw_str *out) {
    const char *runner = kw_function_runner_name();
    bool names_runner = req->plan.flags & KW_REQF_FCALL && memmem(error.data, error.len, runner, strlen(runner));
    /* Valkey 9.1 omits the digest. */
    bool lacks_digest = memmem(error.data, error.len, " script: on @user_script", strlen(" script: on @user_script"));
    struct kw_arg frames = kw_frame_chunk(&req->frame), *argv = NULL;
    size_t argc = 0;
    for (size_t i = 0; i <= position && (names_runner || lacks_digest); i++)
        argc = kw_request_parser_next_argv(&frames, &argv);
    if (names_runner) {
        struct kw_arg function = kw_function_runner_parse(argv, argc).function;
        if (!function.data && req->plan.script) function = kw_arg_of(req->plan.script->name);
        kw_function_runner_restore_error(error, function.data ? function : kw_arg_of("function"), out);
    } else {
        kw_script_restore_error(cache, argc > 1 ? argv[1] : (struct kw_arg){0}, error, out);
    }
    kw_free(argv);
}

/* Moves the reply at this position, and translates it if it is an error. Returns false if out of memory. */
static bool move_reply(struct kw_session *session, struct kw_outq *to, struct kw_request *req, size_t position) {
    struct kw_pool *pool = session->worker->pool;
    struct kw_outq *from = &req->reply;
    char type = 0;
    size_t len = kw_reply_element_bytes(from);
    kw_outq_peek(from, &type, 1);
    if (len == 0 || type != '-') return len && kw_outq_move_try(to, from, pool, len) == 0;
    char *error = kw_malloc(len);
    kw_outq_peek(from, error, len);
    kw_outq_consume(from, pool, len);
    struct kw_str object = {0}, restored = {0};
    enum kw_denial denial = kw_acl_preamble_take_denial(error, &len, &object);
    if (denial) kw_acl_log_denial(session, &(struct kw_acl_verdict){denial, {object.data, object.len}, 0}, true);
    kw_str_deinit(&object);
    restore_error(session->worker->scripts.cache, req, position, (struct kw_arg){error, len}, &restored);
    bool ok = kw_outq_copy_try(to, pool, restored.data, restored.len, MAX(restored.len, COPY_MAX)) != NULL;
    kw_str_deinit(&restored);
    kw_free(error);
    return ok;
}

void kw_scripting_rewrite_reply(struct kw_pipeline *pipeline, struct kw_request *req) {
    struct kw_pool *pool = pipeline->worker->pool;
    struct kw_outq translated = {0};
    char head[KW_RESP_HEADER_MAX];
    size_t len = kw_outq_peek(&req->reply, head, sizeof(head));
    if (len == 0 || req->delivery.has_started || (head[0] != '-' && !req->plan.skipped_replies)) return;
    bool ok = kw_script_error_remove_mark(pipeline->worker, req);
    const char *header_end = req->plan.skipped_replies && head[0] == '*' ? memchr(head, '\n', len) : NULL;
    if (!header_end && head[0] != '-') return;
    if (header_end) ok = kw_outq_move_try(&translated, &req->reply, pool, (size_t)(header_end - head) + 1) == 0;
    for (size_t position = header_end != NULL; ok && req->reply.bytes; position++)
        ok = move_reply(kw_session_of(pipeline), &translated, req, position);
    kw_outq_clear(&req->reply, pool);
    kw_outq_splice(&req->reply, &translated);
    if (!ok) req->delivery.closes_client = true;
}

/* ---- Key names */

/* Maps EVAL, EVALSHA and FCALL: renames the declared keys and adds the preamble (lua/rewrite/keyspace_preamble.h). */

/* Rejects the command. In a transaction, queues a script that returns the error at the command's position. */
static bool fail_when_run(struct kw_key_mapping *mapping, const char *error) {
    if (!mapping->session->transaction) return kw_key_mapping_fail(mapping, error);
    struct kw_str text = {0};
    bool single_slot = kw_namespace_is_single_slot(mapping->ns),
         keyless = !single_slot && kw_arg_is(&mapping->argv[2], "0");
    kw_resp_command_start(&text, keyless ? 1 : 2, "EVAL %s %d", kw_lua_wrappers_error, keyless ? 0 : 1);
    if (single_slot)
        kw_str_resp_bulk(&text, mapping->ns->tag, mapping->ns->tag_len);
    else if (!keyless)
        kw_namespace_append_bulk(mapping->ns, &mapping->argv[3], &text);
    kw_str_resp_text(&text, error);
    return kw_key_mapping_replace(mapping, kw_command_lookup("eval", 4), &text);
}

static void emit_mapped(struct kw_script *script, const void *context, struct kw_str *out) {
    const struct kw_key_mapping *mapping = context;
    const struct kw_call *call = mapping->call;
    const struct kw_script_facts *facts = kw_script_get_facts(call->script);
    /* Inside own_error.lua, the calls are at other offsets, and the text can exceed the limits of the analysis. */
    const struct kw_script_facts *own = call->plan.names == KW_SCRIPT_NAMES_MODULE ? kw_script_get_facts(script) : NULL;
    if (own && !(own->flags & (KW_SCRIPT_COMPUTED_CALLS | KW_SCRIPT_HIDDEN_CALLS)))
        kw_keyspace_preamble_append_for_module(mapping->ns, own, script->text, out);
    else
        kw_keyspace_preamble_append_for_lua(mapping->ns, facts, script->text, script != call->script, out);
}

/* Returns the variant with the preamble. */
static struct kw_script *mapped_variant(const struct kw_key_mapping *mapping, struct kw_script *script) {
    struct kw_script_cache *cache = mapping->worker->scripts.cache;
    const struct kw_families *families = mapping->ns->families;
    const uint64_t recipe[] = {mapping->call->plan.names, families ? kw_families_hash(families) + 1 : 0,
                               mapping->ns->spread, kw_command_count()};
    (void)kw_script_load(cache, script); /* EXEC finds only the variant */
    return kw_script_variant(cache, script, (struct kw_arg){(const char *)recipe, sizeof(recipe)}, emit_mapped,
                             mapping);
}

static bool map_script(struct kw_key_mapping *mapping) {
    /* A node rejects an invalid key count before it reads the script. */
    if (!kw_script_calls_numkeys_is_valid(&mapping->argv[2], mapping->argc)) return true;
    struct kw_call *call = mapping->call;
    bool has_text = mapping->cmd->traits & KW_TRAIT_SCRIPT_TEXT;
    if (!call->variant && !has_text) return fail_when_run(mapping, KW_NOSCRIPT_ERROR);
    if (call->plan.names < KW_SCRIPT_NAMES_MODULE) return kw_key_mapping_map_declared(mapping);
    call->variant = mapped_variant(mapping, call->variant);
    struct kw_arg script = has_text ? call->variant->text : kw_arg_of(call->variant->name);
    long long key_count = 0;
    (void)kw_arg_int(&mapping->argv[2], &key_count);
    /* See lua/rewrite/keyspace_preamble.h for the additional arguments. */
    bool needs_tag_key = kw_namespace_is_single_slot(mapping->ns);
    bool needs_prefix = mapping->ns->spread && key_count == 0;
    size_t names = mapping->ns->families ? (size_t)key_count : 0;
    size_t keys_end = 3 + (size_t)key_count;
    struct kw_str text = {0}, subscribers = {0};
    describe_subscribers(mapping, call->plan.flags, &subscribers);
    kw_str_resp_array(&text, mapping->argc + needs_tag_key + needs_prefix + names + (subscribers.len > 0));
    kw_key_mapping_put_arg(mapping, 0, &text);
    kw_str_resp_bulk(&text, script.data, script.len);
    kw_str_resp_count(&text, (unsigned long long)key_count + needs_tag_key);
    for (size_t i = 3; i < keys_end; i++) kw_namespace_append_bulk(mapping->ns, &mapping->argv[i], &text);
    if (needs_tag_key) kw_str_resp_bulk(&text, mapping->ns->tag, mapping->ns->tag_len);
    kw_key_mapping_put_args(mapping, keys_end, &text);
    if (needs_prefix) kw_str_resp_bulk(&text, mapping->ns->tag, mapping->ns->tag_len);
    for (size_t i = 0; i < names; i++) kw_key_mapping_put_arg(mapping, 3 + i, &text);
    if (subscribers.len) kw_str_resp_bulk(&text, subscribers.data, subscribers.len);
    kw_str_deinit(&subscribers);
    return kw_key_mapping_replace(mapping, mapping->cmd, &text);
}

/* ---- Functions */

/*
 * FCALL kw_fenced 2 key fence token command ... runs any command with `key` as its first argument. The other arguments
 * and the reply must not contain key names, because they would not be mapped.
 */
static bool fenced_call_has_one_key(const struct kw_key_mapping *mapping) {
    enum { COMMAND = 6 };
    if (mapping->argc <= COMMAND || !mapping->argv[COMMAND].data) return true; /* the function rejects it */
    const struct kw_command *cmd = kw_command_lookup(mapping->argv[COMMAND].data, mapping->argv[COMMAND].len);
    return cmd && kw_name_rule(cmd) == KW_NAMES_KEYS && cmd->keys_simple && cmd->first_key == 1 && cmd->last_key == 1;
}

bool kw_scripting_rewrite_keys(struct kw_key_mapping *mapping) {
    const struct kw_arg *name = &mapping->argv[1];
    if (kw_name_rule(mapping->cmd) != KW_NAMES_FUNCTION) return map_script(mapping);
    if (!kw_script_calls_numkeys_is_valid(&mapping->argv[2], mapping->argc)) return true; /* the node reports it */
    const struct kw_script *function = mapping->call->variant;
    if (!function) return fail_when_run(mapping, "ERR Function not found");
    /* A function that needs a preamble has been replaced by a script. */
    if (function->is_built_in && kw_arg_is(name, "kw_fenced") && !fenced_call_has_one_key(mapping)) {
        return kw_key_mapping_fail(mapping, "ERR In databases 1 to 15, kw_fenced supports only single-key commands");
    }
    return kw_key_mapping_map_declared(mapping);
}
