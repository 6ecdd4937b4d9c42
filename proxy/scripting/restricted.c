/* Builds the guarded variant of a script, and rewrites the call. */
#include "proxy/scripting/restricted.h"

#include <string.h>

#include "lua/rewrite/acl_preamble.h"
#include "lua/script/script.h"
#include "lua/script/shebang.h"
#include "lua/scripts/embedded.h"
#include "proxy/acl/access.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"
#include "proxy/keyspace/mapping.h"
#include "proxy/request/elements.h"
#include "proxy/session/session.h"

enum { ERROR_MAX = 4096 };

/* The inputs of emit_guarded(). It is compared as bytes, so it must have no padding. */
struct recipe {
    char permissions[KW_SHA1_HEX];
    uint32_t database, command_count, guards_node, protects_globals;
};

/* Without database rules, one variant serves all databases. */
static unsigned acl_database(const struct kw_session *session) {
    return session->user->limits_databases ? session->pipeline.database : 0;
}

/* The node guard comes first, so that the user's permissions are checked before it. */
static void emit_guarded(struct kw_script *script, const void *context, struct kw_str *out) {
    const struct kw_session *session = context;
    const struct kw_current_script *current = &session->worker->scripts.current;
    const struct kw_script_facts *facts = kw_script_facts_of(current->script);
    size_t from = kw_script_skip_shebang(script->text.data, script->text.len);
    struct kw_arg body = {script->text.data + from, script->text.len - from};
    kw_str_append(out, script->text.data, from);
    if (body.len == 0) return;
    if (current->plan.guards_node) kw_str_printf(out, "%s;", kw_lua_node_guard);
    if (current->plan.checks_permissions)
        kw_acl_preamble_append(session->user, acl_database(session), facts, body, out);
    if (current->plan.protects_globals)
        kw_script_append_protected(facts, script->text, from, out);
    else
        kw_str_append(out, body.data, body.len);
}

/* Returns the script that the current call must run, or NULL if there is none. */
static struct kw_script *guarded_variant(const struct kw_session *session) {
    struct kw_script_cache *cache = session->worker->scripts.cache;
    const struct kw_current_script *current = &session->worker->scripts.current;
    const struct kw_script_plan *plan = &current->plan;
    struct kw_script *script = current->variant;
    if (script && script->is_function) script = kw_script_runnable(cache, script);
    if (script) (void)kw_script_load(cache, script); /* EXEC finds only the variant */
    if (!script || !(plan->checks_permissions || plan->guards_node || plan->protects_globals)) return script;
    struct recipe recipe = {"", acl_database(session), kw_command_count(), plan->guards_node, plan->protects_globals};
    if (plan->checks_permissions) memcpy(recipe.permissions, session->user->permissions_sha1, KW_SHA1_HEX);
    return kw_script_variant(cache, script, (struct kw_arg){(const char *)&recipe, sizeof(recipe)}, emit_guarded,
                             session);
}

bool kw_restricted_script_begin(struct kw_session *session, const struct kw_command *cmd,
                                const struct kw_frame_source *frame, size_t argc, struct kw_mapped_command *out,
                                struct kw_str *error) {
    static const char *const calls[2][2] = {{"evalsha", "evalsha_ro"}, {"eval", "eval_ro"}};
    struct kw_worker *worker = session->worker;
    struct kw_mapping mapping = {
        .worker = worker, .cmd = cmd, .argv = worker->argv, .argc = argc, .frame = frame, .out = out, .error = error};
    struct kw_script *script = worker->scripts.current.variant = guarded_variant(session);
    bool has_text = !script || cmd->traits & KW_TRAIT_SCRIPT_TEXT;
    const char *call = calls[has_text][!!(cmd->flags & KW_CMD_READONLY)];
    /* A script raises the error, so that it keeps its position in a transaction and argument errors come first. */
    const char *failure =
        cmd->traits & KW_TRAIT_SCRIPT_DIGEST ? kw_lua_wrappers_no_script : kw_lua_wrappers_no_function;
    struct kw_arg first = !script ? kw_arg_of(failure) : has_text ? script->text : kw_arg_of(script->name);
    struct kw_str text = {0};
    if (!script) worker->scripts.current.plan = (struct kw_script_plan){.names = KW_SCRIPT_NAMES_KEYS};
    *out = (struct kw_mapped_command){0};
    kw_session_cold(session)->pipeline.restricted_scripts = true;
    kw_str_resp_array(&text, argc);
    kw_str_resp_text(&text, call);
    kw_str_resp_bulk(&text, first.data, first.len);
    kw_mapping_put_args(&mapping, 2, &text);
    bool ok = kw_mapping_replace(&mapping, kw_command_lookup(call, strlen(call)), &text);
    out->frame.original_cmd = NULL; /* a retry must use the rewritten command */
    if (!ok) kw_mapped_command_deinit(out);
    return ok;
}

/* ---- replies */

/* Moves one reply and translates it if it is an error. Returns false if out of memory. */
static bool move_reply(struct kw_session *session, struct kw_outq *to, struct kw_outq *from) {
    struct kw_pool *pool = session->worker->pool;
    char error[ERROR_MAX];
    size_t len = kw_element_bytes(from);
    kw_outq_peek(from, error, 1);
    if (len == 0 || len > sizeof(error) || error[0] != '-') return len && kw_outq_move_try(to, from, pool, len) == 0;
    kw_outq_peek(from, error, len);
    kw_outq_consume(from, pool, len);
    struct kw_str object = {0};
    enum kw_denial denial = kw_acl_preamble_take_denial(error, &len, &object);
    if (denial) kw_acl_log(session, &(struct kw_verdict){denial, {object.data, object.len}, 0}, true);
    kw_str_deinit(&object);
    kw_script_restore_digest(session->worker->scripts.cache, error, len);
    return kw_outq_copy_try(to, pool, error, len, ERROR_MAX) != NULL;
}

void kw_restricted_script_reply(struct kw_pipeline *pipeline, struct kw_request *req) {
    struct kw_pool *pool = pipeline->worker->pool;
    struct kw_outq translated = {0};
    char head[KW_RESP_HEADER_MAX];
    size_t len = kw_outq_peek(&req->reply, head, sizeof(head));
    if (len == 0 || req->flags & KW_REQF_REPLYING) return;
    const char *header_end = req->skip_total && head[0] == '*' ? memchr(head, '\n', len) : NULL;
    if (!header_end && head[0] != '-') return;
    bool ok = !header_end || kw_outq_move_try(&translated, &req->reply, pool, (size_t)(header_end - head) + 1) == 0;
    while (ok && req->reply.bytes) ok = move_reply(kw_session_of(pipeline), &translated, &req->reply);
    kw_outq_clear(&req->reply, pool);
    kw_outq_splice(&req->reply, &translated);
    if (!ok) req->flags |= KW_REQF_CLOSE;
}
