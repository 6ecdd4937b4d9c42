/* Maps EVAL, EVALSHA and FCALL: renames the declared keys and adds the preamble (lua/rewrite/keyspace_preamble.h). */
#include <string.h>

#include "cluster/catalog/command.h"
#include "cluster/keyspace/family.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/keyspace/rules.h"
#include "lua/library/library.h"
#include "lua/registry/calls.h"
#include "lua/rewrite/keyspace_preamble.h"
#include "lua/script/script.h"
#include "lua/scripts/embedded.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/keyspace/mapping.h"
#include "proxy/pubsub/receivers.h"
#include "proxy/session/session.h"

/* Rejects the command. In a transaction, queues a script that returns the error at the command's position. */
static bool fail_when_run(struct kw_mapping *mapping, const char *error) {
    if (!mapping->session->transaction) return kw_mapping_fail(mapping, error);
    struct kw_str text = {0};
    bool single_slot = kw_namespace_is_single_slot(mapping->ns),
         keyless = !single_slot && kw_arg_is(&mapping->argv[2], "0");
    kw_str_resp_array(&text, keyless ? 4 : 5);
    kw_str_resp_text(&text, "EVAL");
    kw_str_resp_text(&text, kw_lua_wrappers_error);
    kw_str_resp_text(&text, keyless ? "0" : "1");
    if (single_slot)
        kw_str_resp_bulk(&text, mapping->ns->tag, mapping->ns->tag_len);
    else if (!keyless)
        kw_namespace_append_bulk(mapping->ns, &mapping->argv[3], &text);
    kw_str_resp_text(&text, error);
    return kw_mapping_replace(mapping, kw_command_lookup("eval", 4), &text);
}

static void emit_mapped(struct kw_script *script, const void *context, struct kw_str *out) {
    const struct kw_mapping *mapping = context;
    const struct kw_current_script *current = &mapping->worker->scripts.current;
    const struct kw_script_facts *facts = kw_script_facts_of(current->script);
    if (current->plan.names == KW_SCRIPT_NAMES_MODULE)
        kw_keyspace_append_for_module(mapping->ns, facts, script->text, out);
    else
        kw_keyspace_append_for_lua(mapping->ns, facts, script->text, script != current->script, out);
}

/* Returns the variant with the preamble. */
static struct kw_script *mapped_variant(const struct kw_mapping *mapping, struct kw_script *script) {
    struct kw_script_cache *cache = mapping->worker->scripts.cache;
    const struct kw_families *families = mapping->ns->families;
    const uint64_t recipe[] = {mapping->worker->scripts.current.plan.names,
                               families ? kw_families_hash(families) + 1 : 0, mapping->ns->spread, kw_command_count()};
    (void)kw_script_load(cache, script); /* EXEC finds only the variant */
    script =
        kw_script_variant(cache, script, (struct kw_arg){(const char *)recipe, sizeof(recipe)}, emit_mapped, mapping);
    script->takes_names = families != NULL;
    return script;
}

static void put_subscribers(void *out, enum kw_topic_kind kind, const struct kw_arg *name, long clients) {
    kw_str_printf(out, "%c %ld %zu ", kind == KW_TOPIC_PATTERN ? 'p' : 'c', clients, name->len);
    kw_str_append(out, name->data, name->len);
}

/* Writes the argument with this proxy's subscriber counts, or nothing if the script has no use for it. */
static void describe_subscribers(const struct kw_mapping *mapping, unsigned flags, struct kw_str *out) {
    if (!(flags & KW_SCRIPT_COUNTS_SUBSCRIBERS)) return;
    bool publishes = flags & KW_SCRIPT_NAMES_PUBLISH;
    for (size_t i = 3; !publishes && i < mapping->argc; i++) publishes = kw_arg_is(&mapping->argv[i], "publish");
    if (!publishes) return;
    kw_str_append(out, KW_SCRIPT_SUBSCRIBERS, sizeof(KW_SCRIPT_SUBSCRIBERS) - 1);
    kw_receivers_sample(mapping->worker->server->receivers, mapping->argv + 3, mapping->argc - 3, put_subscribers, out);
}

bool kw_map_script(struct kw_mapping *mapping) {
    /* A node rejects an invalid key count before it reads the script. */
    if (!kw_script_numkeys_is_valid(&mapping->argv[2], mapping->argc)) return true;
    struct kw_current_script *current = &mapping->worker->scripts.current;
    bool has_text = mapping->cmd->traits & KW_TRAIT_SCRIPT_TEXT;
    if (!current->variant && !has_text) return fail_when_run(mapping, "NOSCRIPT No matching script. Please use EVAL.");
    if (current->plan.names < KW_SCRIPT_NAMES_MODULE) return kw_map_keys(mapping);
    current->variant = mapped_variant(mapping, current->variant);
    struct kw_arg script = has_text ? current->variant->text : kw_arg_of(current->variant->name);
    long long key_count = 0;
    (void)kw_arg_int(&mapping->argv[2], &key_count);
    /* See lua/rewrite/keyspace_preamble.h for the additional arguments. */
    bool needs_tag_key = kw_namespace_is_single_slot(mapping->ns);
    bool needs_prefix = mapping->ns->spread && key_count == 0;
    size_t names = mapping->ns->families ? (size_t)key_count : 0;
    size_t keys_end = 3 + (size_t)key_count;
    struct kw_str text = {0}, subscribers = {0};
    describe_subscribers(mapping, current->plan.flags, &subscribers);
    kw_str_resp_array(&text, mapping->argc + needs_tag_key + needs_prefix + names + (subscribers.len > 0));
    kw_mapping_put_arg(mapping, 0, &text);
    kw_str_resp_bulk(&text, script.data, script.len);
    kw_str_resp_count(&text, (unsigned long long)key_count + needs_tag_key);
    for (size_t i = 3; i < keys_end; i++) kw_namespace_append_bulk(mapping->ns, &mapping->argv[i], &text);
    if (needs_tag_key) kw_str_resp_bulk(&text, mapping->ns->tag, mapping->ns->tag_len);
    kw_mapping_put_args(mapping, keys_end, &text);
    if (needs_prefix) kw_str_resp_bulk(&text, mapping->ns->tag, mapping->ns->tag_len);
    for (size_t i = 0; i < names; i++) kw_mapping_put_arg(mapping, 3 + i, &text);
    if (subscribers.len) kw_str_resp_bulk(&text, subscribers.data, subscribers.len);
    kw_str_deinit(&subscribers);
    return kw_mapping_replace(mapping, mapping->cmd, &text);
}

/* ---- Functions */

/*
 * FCALL kw_fenced 2 key fence token command ... runs any command with `key` as its first argument. The other arguments
 * and the reply must not contain key names, because they would not be mapped.
 */
static bool fences_one_key(const struct kw_mapping *mapping) {
    enum { COMMAND = 6 };
    if (mapping->argc <= COMMAND || !mapping->argv[COMMAND].data) return true; /* the function rejects it */
    const struct kw_command *cmd = kw_command_lookup(mapping->argv[COMMAND].data, mapping->argv[COMMAND].len);
    return cmd && kw_name_rule(cmd) == KW_NAMES_KEYS && cmd->keys_simple && cmd->first_key == 1 && cmd->last_key == 1;
}

/* Runs a function as a script, because only the keyspace preamble can map the key names that it computes. */
static bool map_as_script(struct kw_mapping *mapping) {
    struct kw_worker *worker = mapping->worker;
    if (!kw_script_numkeys_is_valid(&mapping->argv[2], mapping->argc)) return true; /* the node reports the error */
    struct kw_script *script = kw_script_runnable(worker->scripts.cache, worker->scripts.current.script);
    const char *call = mapping->cmd->flags & KW_CMD_READONLY ? "evalsha_ro" : "evalsha";
    if (!script) return fail_when_run(mapping, "ERR Function not found");
    worker->argv[0] = (struct kw_arg){call, strlen(call)};
    worker->argv[1] = kw_arg_of(script->name);
    worker->scripts.current.variant = script;
    mapping->cmd = kw_command_lookup(call, strlen(call));
    return kw_map_script(mapping);
}

/* Built-in functions use only their declared keys, so they need no preamble. */
bool kw_map_function(struct kw_mapping *mapping) {
    const struct kw_arg *name = &mapping->argv[1];
    if (!kw_library_has(name)) return map_as_script(mapping);
    if (kw_arg_is(name, "kw_fenced") && !fences_one_key(mapping)) {
        return kw_mapping_fail(mapping, "ERR In databases 1 to 15, kw_fenced supports only single-key commands");
    }
    return kw_map_keys(mapping);
}
