/* Each shortcut needs proof from the facts. Without it, a call takes the general path. */
#include "lua/rewrite/script_plan.h"

#include <string.h>

#include "cluster/acl/check.h"
#include "cluster/keyspace/families.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/slot.h"
#include "lua/rewrite/keyspace_preamble.h"

enum { OPEN_CALLS = KW_SCRIPT_COMPUTED_CALLS | KW_SCRIPT_HIDDEN_CALLS };

static const struct kw_command *first_command(const struct kw_script_facts *facts, uint64_t literals) {
    KW_ASSERT(literals && (unsigned)__builtin_ctzll(literals) < facts->literal_count);
    return facts->literals[__builtin_ctzll(literals)].cmd;
}

/* ---- Permissions */

/* Returns true if the selector allows the command with any arguments other than its keys. Adds what those need. */
static bool allows_command(const struct kw_script_context *context, const struct kw_selector *selector,
                           const struct kw_command *cmd, unsigned *access) {
    if (kw_command_keys_possible(cmd)) {
        bool only_reads = cmd->flags & KW_CMD_READONLY && cmd->origin != KW_COMMAND_LEARNED;
        *access |= only_reads ? KW_ACCESS_READ : KW_ACCESS_BOTH;
        for (unsigned i = 0; i < cmd->key_spec_count; i++)
            *access |= kw_acl_check_required_access(cmd->key_specs[i].flags);
        if (cmd->key_spec_count == 0) return false;
    }
    return cmd->origin != KW_COMMAND_OWN && kw_selector_allows_command(selector, cmd, NULL) &&
           kw_acl_check_allows_script_database(selector, context->database, cmd) &&
           !(context->user->limits_databases && strcmp(cmd->name, "copy") == 0) &&
           (selector->all_channels || !(cmd->flags & KW_CMD_PUBSUB));
}

/* Like the shortcut in acl_preamble.lua, leaves out every name that could belong to another database or to Keyway. */
static bool is_ordinary_name(const struct kw_arg *key) {
    return key->data && key->len > 0 && !kw_starts_with(key->data + 1, key->len - 1, "db") &&
           !kw_starts_with(key->data, key->len, "keyway:");
}

static bool allows_every_call(const struct kw_script_context *context, const struct kw_selector *selector) {
    unsigned access = 0;
    for (uint64_t rest = context->facts->called; rest; rest &= rest - 1)
        if (!allows_command(context, selector, first_command(context->facts, rest), &access)) return false;
    for (size_t i = 0; i < context->key_count; i++)
        if (!is_ordinary_name(&context->args[i]) || !kw_selector_allows_key(selector, &context->args[i], access))
            return false;
    return true;
}

/* Returns true if the call needs no ACL preamble. */
static bool is_approved(const struct kw_script_context *context) {
    if (context->facts->flags & (OPEN_CALLS | KW_SCRIPT_UNDECLARED_KEYS | KW_SCRIPT_UNKNOWN_API)) return false;
    for (size_t i = 0; i < context->user->selector_count; i++)
        if (allows_every_call(context, &context->user->selectors[i])) return true;
    return false;
}

/* ---- Key names */

/* Returns true if it is enough to rename the keys of each call. A stream command's errors can contain a stored name. */
static bool renames_only_arguments(const struct kw_script_facts *facts, const struct kw_namespace *ns) {
    bool catches = facts->flags & KW_SCRIPT_CATCHES;
    if (facts->flags & OPEN_CALLS) return false;
    for (uint64_t rest = facts->called; rest; rest &= rest - 1) {
        const struct kw_command *cmd = first_command(facts, rest);
        if (kw_keyspace_preamble_needs_handler(ns, cmd, facts->flags & KW_SCRIPT_COUNTS_SUBSCRIBERS)) return false;
        if (catches && (cmd->acl_categories & KW_ACL_STREAM || cmd->origin == KW_COMMAND_LEARNED)) return false;
    }
    return true;
}

static enum kw_script_names choose_names(const struct kw_script_context *context, const struct kw_script_plan *plan) {
    const struct kw_families *families = context->ns->families;
    if (context->is_built_in && !plan->checks_permissions) return KW_SCRIPT_NAMES_KEYS;
    if (!renames_only_arguments(context->facts, context->ns)) return KW_SCRIPT_NAMES_LUA;
    if (plan->checks_permissions || plan->guards_node || plan->protects_globals) return KW_SCRIPT_NAMES_LUA;
    if (!(plan->flags & KW_SCRIPT_READS_KEYS)) return KW_SCRIPT_NAMES_KEYS;
    if (plan->moved_keys || context->is_function) return KW_SCRIPT_NAMES_LUA;
    return context->has_module && (!families || kw_families_rule(families).data) ? KW_SCRIPT_NAMES_MODULE
                                                                                 : KW_SCRIPT_NAMES_LUA;
}

/* Returns true if the client has written a hash tag in the first key. */
static bool first_key_has_tag(const struct kw_script_context *context) {
    return context->key_count > 0 && context->args->data && kw_slot_has_tag(context->args->data, context->args->len);
}

/* Returns false if the call can run as it would without the key families. */
static bool needs_names(const struct kw_script_context *context, unsigned flags) {
    const struct kw_families *families = context->ns->families;
    if (!families) return true;
    for (size_t i = 0; i < context->key_count && context->args[i].data; i++) {
        int family;
        enum kw_family_match match = kw_families_find(families, context->args[i].data, context->args[i].len, &family);
        if (match == KW_FAMILY_TAGGED || (family >= 0 && kw_families_strictest(families)->stream_maxlen)) return true;
    }
    /* Without translation, a script could reach a family's key by a stored name that the user's patterns match. */
    if (context->user->restricts_scripts && context->user->matches_braces) return true;
    if (!(flags & KW_SCRIPT_UNDECLARED_KEYS) || context->is_built_in) return false;
    if (kw_families_effect(families) != KW_EFFECT_LEARNED) return kw_families_effect(families) == KW_EFFECT_ANY;
    /* The module renames the arguments, so only a script that may find a key's name in a reply must change. */
    return !renames_only_arguments(context->facts, context->ns);
}

/* ---- Slots */

static bool is_single_slot(const struct kw_script_context *context) {
    return context->ns && kw_namespace_is_single_slot(context->ns);
}

/* Without the module, a family's tag counts too, because a script that writes could not run across slots. */
static bool is_confined_by_tag(const struct kw_script_context *context) {
    const struct kw_arg *key = context->args;
    const struct kw_families *families = context->ns && context->lacks_module ? context->ns->families : NULL;
    return first_key_has_tag(context) || (families && context->key_count > 0 && key->data &&
                                          kw_families_store(families, key->data, key->len, NULL) > key->len);
}

/* A family may add its own tag in front, and string.format() cuts a name at a NUL. */
static bool has_fixed_slot(const struct kw_script_context *context, struct kw_arg key) {
    if (!key.data || !kw_slot_has_tag(key.data, key.len) || memchr(key.data, '\0', key.len)) return false;
    const struct kw_families *families = context->ns ? context->ns->families : NULL;
    return !families || !kw_families_may_retag(families, key);
}

/* Returns true if each undeclared key starts with a declared one that has a hash tag, and so has the same tag. */
static bool extends_tagged_keys(const struct kw_script_context *context) {
    const struct kw_script_facts *facts = context->facts;
    if (!facts->extended_keys || facts->flags & (KW_SCRIPT_UNRELATED_KEYS | KW_SCRIPT_UNKNOWN_API)) return false;
    if (context->key_count == 0 || context->needs_keys) return false;
    for (size_t i = 0; i < context->key_count; i++) {
        bool is_extended =
            i < KW_SCRIPT_POSITIONS_MAX ? facts->extended_keys >> i & 1 : facts->extended_keys == UINT64_MAX;
        if (is_extended && !has_fixed_slot(context, context->args[i])) return false;
    }
    return true;
}

static bool spans_slots(const struct kw_script_context *context) {
    struct kw_str stored = {0};
    unsigned first = 0;
    bool spans = false;
    for (size_t i = 0; i < context->key_count && !spans; i++) {
        struct kw_arg key = context->args[i];
        if (context->ns) {
            kw_str_clear(&stored);
            kw_namespace_append_stored(context->ns, &key, &stored);
            if (stored.len) key = (struct kw_arg){stored.data, stored.len};
        }
        unsigned slot = kw_slot_of_key(key.data, key.len);
        if (i == 0) first = slot;
        spans = slot != first;
    }
    kw_str_deinit(&stored);
    return spans;
}

/* A call whose keys share a slot gains nothing from moving them, and runs unchanged. */
static uint64_t choose_moved_keys(const struct kw_script_context *context) {
    if (context->is_built_in || context->needs_keys) return 0;
    uint64_t movable = kw_script_movable_keys(context->facts, context->key_count);
    return movable && !is_single_slot(context) && spans_slots(context) ? movable : 0;
}

/* Returns true if the script may take this command's name from its arguments. */
static bool is_passed_command(const struct kw_script_context *context, unsigned flags, const char *name) {
    for (size_t i = 0; flags & KW_SCRIPT_COMPUTED_CALLS && i < context->arg_count; i++)
        if (kw_arg_is(&context->args[i], name)) return true;
    return false;
}

static bool may_call_spublish(const struct kw_script_context *context, unsigned flags) {
    return flags & KW_SCRIPT_NAMES_SPUBLISH || is_passed_command(context, flags, "spublish");
}

static bool is_in_database_0(const struct kw_script_context *context) {
    return !context->ns || context->ns->database == 0;
}

/* A node keeps a function in the slot of its keys, but that slot can also have the keys of a numbered database. */
static bool may_reach_other_database(const struct kw_script_context *context) {
    if (!is_in_database_0(context)) return false;
    if (context->crosses_slots || context->key_count == 0 || !context->args->data) return true;
    return kw_namespace_shares_slot(kw_slot_of_key(context->args->data, context->args->len));
}

/* Only a hop can take back what the script has written before such a call. */
static bool may_be_refused(const struct kw_script_context *context, unsigned flags) {
    if (context->lacks_module || context->is_built_in) return false;
    if (flags & KW_SCRIPT_MAY_BE_REFUSED) return true;
    for (uint64_t rest = is_in_database_0(context) ? 0 : context->facts->called; rest; rest &= rest - 1)
        if (strcmp(first_command(context->facts, rest)->name, "flushall") == 0) return true;
    return is_passed_command(context, flags, "select") || is_passed_command(context, flags, "move");
}

static bool may_leave_slot(const struct kw_script_context *context, const struct kw_script_plan *plan) {
    /* A shard channel keeps its name, so its slot is not that of the database or of a declared key. */
    if (context->ns && may_call_spublish(context, plan->flags)) return true;
    if (may_be_refused(context, plan->flags)) return true;
    if (!(plan->flags & KW_SCRIPT_UNDECLARED_KEYS) || plan->stays_in_tags) return false;
    if (is_single_slot(context) || context->is_built_in) return false;
    if (!context->lacks_module) return true;
    /* The node decides about a call such as SELECT, and a hash tag means what it does on Redis Cluster. */
    bool names_other_keys = plan->flags & KW_SCRIPT_UNRELATED_KEYS || context->facts->extended_keys;
    return names_other_keys && !is_confined_by_tag(context);
}

/* Returns true if the script stays on one node although its database spans several. */
static bool is_confined(const struct kw_script_context *context) {
    bool can_leave = !context->is_fenced && !context->lacks_module;
    return !can_leave && !is_single_slot(context);
}

/* In a cross-slot transaction, the module rejects the stored names of other databases. Elsewhere, the guard must. */
static bool needs_name_guard(const struct kw_script_context *context, unsigned flags) {
    if (!(flags & KW_SCRIPT_UNDECLARED_KEYS) || context->is_built_in) return false;
    if (!is_in_database_0(context) || !is_confined(context)) return false;
    return !context->is_function || !is_confined_by_tag(context) || may_reach_other_database(context);
}

/* ---- Replies */

/* A node has compiled a library, so that closes no block that it has not opened. */
static bool can_rewrite(const struct kw_script_context *context, const struct kw_script_plan *plan) {
    return context->is_function || !(plan->flags & KW_SCRIPT_UNPARSED);
}

/* Only the channel's node has its subscribers. The keyspace preamble adds the proxy's counts by itself. */
static bool needs_subscriber_counts(const struct kw_script_context *context, const struct kw_script_plan *plan) {
    if (!(plan->flags & KW_SCRIPT_COUNTS_SUBSCRIBERS) || plan->names) return false;
    if (context->is_built_in) return false;
    bool may_publish = plan->flags & KW_SCRIPT_NAMES_PUBLISH || is_passed_command(context, plan->flags, "publish");
    return may_publish && can_rewrite(context, plan);
}

/* A migration can turn a tracked call into a transaction's step, which runs only scripts. */
static bool fits_runner(const struct kw_script_context *context, const struct kw_script_plan *plan) {
    if (plan->is_replaced || plan->names > KW_SCRIPT_NAMES_KEYS || plan->may_leave_slot) return false;
    return !context->needs_script && !(context->needs_keys && plan->flags & KW_SCRIPT_USE_AFTER_DELETE);
}

/*
 * A script increments a counter and returns "CLUSTERDOWN The cluster is down". Nothing in that reply shows that it has
 * run, so the proxy would resend it until it times out.
 */
static void distinguish_errors(const struct kw_script_context *context, struct kw_script_plan *plan) {
    if (context->is_function && fits_runner(context, plan)) return; /* which marks them */
    plan->is_replaced |= context->is_function;
    if (context->is_queued) return; /* the proxy does not inspect its result */
    if (!can_rewrite(context, plan)) {
        plan->needs_bundle = true;
        return;
    }
    plan->marks_errors = plan->is_replaced = true;
}

/* Whether the script takes the branch with the flush is unknown. A command name that it assembles is missed. */
static bool may_flush(const struct kw_script_context *context, const struct kw_script_plan *plan) {
    if (!(plan->flags & KW_SCRIPT_NODE_WIDE) || plan->guards_node || context->is_built_in) return false;
    if (plan->flags & KW_SCRIPT_NAMES_FLUSH) return true;
    return is_passed_command(context, plan->flags, "flushdb") || is_passed_command(context, plan->flags, "flushall");
}

struct kw_script_plan kw_script_plan(const struct kw_script_context *context) {
    const struct kw_script_facts *facts = context->facts;
    if (!facts) return (struct kw_script_plan){.is_replaced = true}; /* a node's copy would run without any check */
    struct kw_script_plan plan = {.flags = facts->flags};
    plan.guards_node = plan.flags & KW_SCRIPT_NODE_WIDE && !context->is_built_in && is_confined(context);
    plan.stays_in_tags = extends_tagged_keys(context) && !(plan.flags & KW_SCRIPT_NAMES_SPUBLISH);
    plan.guards_names = !plan.stays_in_tags && needs_name_guard(context, plan.flags);
    plan.guards_node |= plan.guards_names;
    /* A function's globals are protected when it is turned into a script. */
    plan.protects_globals = facts->protection_count > 0 && !context->is_function;
    plan.checks_permissions = context->user->restricts_scripts && !is_approved(context);
    plan.moved_keys = choose_moved_keys(context);
    plan.is_replaced = plan.checks_permissions || plan.guards_node || plan.protects_globals || plan.moved_keys;
    if (context->ns && needs_names(context, plan.flags)) plan.names = choose_names(context, &plan);
    plan.may_leave_slot = may_leave_slot(context, &plan);
    plan.counts_subscribers = needs_subscriber_counts(context, &plan);
    plan.is_replaced |= plan.counts_subscribers;
    plan.may_flush = may_flush(context, &plan);
    distinguish_errors(context, &plan);
    return plan;
}
