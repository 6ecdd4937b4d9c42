/* Scripts and functions of clients: see mapping.h, and lua/rewrite/keyspace_preamble.h. */
#include <string.h>

#include "cluster/catalog/command.h"
#include "cluster/keyspace/family.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/keyspace/rules.h"
#include "lua/library/library.h"
#include "lua/registry/calls.h"
#include "lua/registry/functions.h"
#include "lua/registry/mapper.h"
#include "lua/registry/stats.h"
#include "lua/rewrite/analysis.h"
#include "lua/scripts/embedded.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/keyspace/mapping.h"
#include "proxy/pubsub/receivers.h"
#include "proxy/session/session.h"

/* In a transaction the error comes in its place among the replies. */
static bool fail_when_run(struct kw_mapping *mapping, const char *error) {
    if (!mapping->session->transaction) return kw_mapping_fail(mapping, error);
    struct kw_str text = {0};
    bool whole = kw_space_is_whole(mapping->space), keyless = !whole && kw_arg_is(&mapping->argv[2], "0");
    kw_str_resp_array(&text, keyless ? 4 : 5);
    kw_str_resp_text(&text, "EVAL");
    kw_str_resp_text(&text, kw_lua_wrappers_error);
    kw_str_resp_text(&text, keyless ? "0" : "1");
    if (whole)
        kw_str_resp_bulk(&text, mapping->space->tag, mapping->space->tag_len);
    else if (!keyless)
        kw_space_put_stored(mapping->space, &mapping->argv[3], &text);
    kw_str_resp_text(&text, error);
    return kw_mapping_replace(mapping, kw_command_lookup("eval", 4), &text);
}

static struct kw_script_mapper *mapper_of(struct kw_mapping *mapping) {
    struct kw_worker *worker = mapping->worker;
    const struct kw_families *families = mapping->space->families;
    bool is_spread = mapping->space->spread;
    struct kw_script_mapper **mapper = is_spread  ? &worker->keyspace.spread_mapper
                                       : families ? &worker->keyspace.family_mapper
                                                  : &worker->keyspace.script_mapper;
    if (!*mapper) *mapper = kw_script_mapper_new(worker->server->scripts, mapping->space);
    return *mapper;
}

static void put_subscribers(void *out, enum kw_topic_kind kind, const struct kw_arg *name, long clients) {
    kw_str_printf(out, "%c %ld %zu ", kind == KW_TOPIC_PATTERN ? 'p' : 'c', clients, name->len);
    kw_str_append(out, name->data, name->len);
}

/* Writes the argument with this proxy's subscriber counts, or nothing if the script has no use for it. */
static void describe_subscribers(const struct kw_mapping *mapping, enum kw_script_fit fit, struct kw_str *out) {
    bool publishes = fit == KW_SCRIPT_PUBLISHES;
    for (size_t i = 3; fit == KW_SCRIPT_COMPUTED && !publishes && i < mapping->argc; i++)
        publishes = kw_arg_is(&mapping->argv[i], "publish");
    if (!publishes) return;
    kw_str_append(out, KW_SCRIPT_SUBSCRIBERS, sizeof(KW_SCRIPT_SUBSCRIBERS) - 1);
    kw_receivers_sample(mapping->worker->server->receivers, mapping->argv + 3, mapping->argc - 3, put_subscribers, out);
}

bool kw_map_script(struct kw_mapping *mapping) {
    /* A node refuses a wrong number of keys before it looks at the script. */
    if (!kw_script_takes_text(&mapping->argv[2], mapping->argc)) return true;
    struct kw_script_mapper *mapper = mapper_of(mapping);
    struct kw_arg script = mapping->argv[1];
    enum kw_script_fit fit;
    if (mapping->cmd->traits & KW_TRAIT_SCRIPT_TEXT) {
        fit = kw_script_map_text(mapper, &script);
    } else if (!kw_script_map_digest(mapper, &script, &fit)) {
        return fail_when_run(mapping, "NOSCRIPT No matching script. Please use EVAL.");
    }
    long long key_count = 0;
    (void)kw_arg_int(&mapping->argv[2], &key_count);
    /* See lua/rewrite/keyspace_preamble.h for the additional arguments. */
    bool lined = fit != KW_SCRIPT_PLAIN && kw_space_is_whole(mapping->space);
    bool needs_prefix = fit != KW_SCRIPT_PLAIN && mapping->space->spread && key_count == 0;
    size_t names = fit != KW_SCRIPT_PLAIN && mapping->space->families ? (size_t)key_count : 0;
    size_t behind_keys = 3 + (size_t)key_count;
    struct kw_str text = {0}, subscribers = {0};
    describe_subscribers(mapping, fit, &subscribers);
    kw_str_resp_array(&text, mapping->argc + lined + needs_prefix + names + (subscribers.len > 0));
    kw_mapping_put_arg(mapping, 0, &text);
    kw_str_resp_bulk(&text, script.data, script.len);
    kw_str_resp_count(&text, (unsigned long long)key_count + lined);
    for (size_t i = 3; i < behind_keys; i++) kw_space_put_stored(mapping->space, &mapping->argv[i], &text);
    if (lined) kw_str_resp_bulk(&text, mapping->space->tag, mapping->space->tag_len);
    kw_mapping_put_args(mapping, behind_keys, &text);
    if (needs_prefix) kw_str_resp_bulk(&text, mapping->space->tag, mapping->space->tag_len);
    for (size_t i = 0; i < names; i++) kw_mapping_put_arg(mapping, 3 + i, &text);
    if (subscribers.len) kw_str_resp_bulk(&text, subscribers.data, subscribers.len);
    kw_str_deinit(&subscribers);
    return kw_mapping_replace(mapping, mapping->cmd, &text);
}

bool kw_script_may_use_undeclared_keys(const struct kw_mapping *mapping) {
    struct kw_worker *worker = mapping->worker;
    const struct kw_arg *script = &mapping->argv[1];
    if (!script->data) return true;
    if (kw_name_rule(mapping->cmd) == KW_NAMES_FUNCTION)
        return !kw_library_has(script) && kw_functions_reach(worker->scripts.functions, script) & KW_REACH_ROAMS;
    const struct kw_script_use *use =
        worker->scripts.uses ? kw_script_use_at(worker->scripts.uses, worker->scripts.use) : NULL;
    if (use && use->reach) return use->reach & KW_REACH_ROAMS;
    return !(mapping->cmd->traits & KW_TRAIT_SCRIPT_TEXT) ||
           kw_script_reach(script->data, script->len) & KW_REACH_ROAMS;
}

/* ---- Functions. */

/*
 * FCALL kw_fenced 2 key fence token command ... runs any command with `key` as its first argument. What follows may not
 * be names, and the reply may not have any: they would not be mapped.
 */
static bool fences_one_key(const struct kw_mapping *mapping) {
    enum { COMMAND = 6 };
    if (mapping->argc <= COMMAND || !mapping->argv[COMMAND].data) return true; /* the function refuses it */
    const struct kw_command *cmd = kw_command_lookup(mapping->argv[COMMAND].data, mapping->argv[COMMAND].len);
    return cmd && kw_name_rule(cmd) == KW_NAMES_KEYS && cmd->keys_simple && cmd->first_key == 1 && cmd->last_key == 1;
}

/* It may make names of its own, which only the line in front of a script can map. */
static bool map_as_script(struct kw_mapping *mapping) {
    struct kw_worker *worker = mapping->worker;
    if (!kw_script_takes_text(&mapping->argv[2], mapping->argc)) return true; /* a node says what is wrong */
    const char *sha1 = kw_functions_script(worker->scripts.functions, &mapping->argv[1], worker->server->scripts);
    const char *call = mapping->cmd->flags & KW_CMD_READONLY ? "evalsha_ro" : "evalsha";
    if (!sha1) return fail_when_run(mapping, "ERR Function not found");
    worker->argv[0] = (struct kw_arg){call, strlen(call)};
    worker->argv[1] = (struct kw_arg){sha1, strlen(sha1)};
    mapping->cmd = kw_command_lookup(call, strlen(call));
    return kw_map_script(mapping);
}

/* The functions of Keyway's library touch only the keys that they are given, so these are all there is to map. */
bool kw_map_function(struct kw_mapping *mapping) {
    const struct kw_arg *name = &mapping->argv[1];
    if (!kw_library_has(name)) return map_as_script(mapping);
    if (kw_arg_is(name, "kw_fenced") && !fences_one_key(mapping)) {
        return kw_mapping_fail(mapping, "ERR In databases 1 to 15, kw_fenced supports only single-key commands");
    }
    return kw_map_keys(mapping);
}
