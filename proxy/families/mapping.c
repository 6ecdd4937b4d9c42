/*
 * Classifies commands by key family. Most commands use no family's key and pass unchanged. The others are mapped, or
 * rejected if their key positions are not fully known, because they would access the wrong keys.
 */
#include "proxy/families/mapping.h"

#include <string.h>

#include "base/alloc.h"
#include "cluster/catalog/command.h"
#include "cluster/keyspace/families.h"
#include "cluster/keyspace/family_stats.h"
#include "cluster/keyspace/name_rule.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/core/worker.h"
#include "proxy/dispatch/key_mapping.h"
#include "proxy/session/handler.h"

enum action {
    PASS,   /* forward the command unchanged */
    MAP,    /* its keys must be mapped to their stored names */
    REJECT, /* reply with `error` */
    DONE,   /* it has already been mapped */
};

/* The family that a command's keys match. */
struct match {
    int family;                      /* index for the first key that has a family, or -1 */
    const struct kw_arg *untagged;   /* a key that lacks its expected hash tag, or NULL */
    struct kw_durability durability; /* of all keys combined */
};

/* A key without a family, whose index is -1, inherits the durability of its user and the proxy. */
static struct kw_durability durability_of(const struct kw_families *families, int family) {
    return family < 0 ? (struct kw_durability){0} : kw_families_rules(families, (size_t)family)->durable;
}

static enum action classify_name(const struct kw_families *families, const struct kw_arg *name, struct match *found,
                                 struct kw_str *error) {
    int family = -1;
    enum kw_family_match fit = name->data ? kw_families_find(families, name->data, name->len, &family) : KW_FAMILY_NONE;
    if (found->family < 0) found->family = family;
    found->durability = kw_durability_combine(found->durability, durability_of(families, family));
    switch (fit) {
    case KW_FAMILY_PLAIN: found->untagged = name; return PASS;
    case KW_FAMILY_NONE: return PASS;
    case KW_FAMILY_TAGGED: return MAP;
    case KW_FAMILY_COLLISION:
    case KW_FAMILY_TAG_MISSING: break;
    }
    kw_families_append_error(families, name, error);
    return REJECT;
}

static enum action classify_keys(const struct kw_families *families, const struct kw_command *cmd,
                                 const struct kw_arg *argv, size_t argc, struct match *found, struct kw_str *error) {
    enum action action = PASS;
    struct kw_key_positions keys;
    kw_command_keys_init(&keys);
    int count = kw_command_keys(cmd, argv, argc, &keys);
    for (int i = 0; i < count && action != REJECT; i++) {
        enum action key_action = classify_name(families, &argv[keys.pos[i]], found, error);
        if (key_action != PASS) action = key_action;
    }
    kw_command_keys_deinit(&keys);
    return action;
}

/* Matches the command's keys against the families, fills in `found`, and returns the action to take. */
static enum action classify(const struct kw_families *families, const struct kw_command *cmd, const struct kw_arg *argv,
                            size_t argc, struct match *found, struct kw_str *error) {
    *found = (struct match){.family = -1, .durability.is_off = true};
    enum kw_name_rule rule = kw_name_rule(cmd);
    enum action action = classify_keys(families, cmd, argv, argc, found, error);
    if (rule == KW_NAMES_FENCED && argc > KW_FENCED_PREFIX_ARGC) {
        const struct kw_command *inner = kw_command_resolve(argv + KW_FENCED_PREFIX_ARGC, argc - KW_FENCED_PREFIX_ARGC);
        if (inner)
            action = classify_keys(families, inner, argv + KW_FENCED_PREFIX_ARGC, argc - KW_FENCED_PREFIX_ARGC, found,
                                   error);
    }
    if (action != MAP || rule != KW_NAMES_UNKNOWN) return action;
    kw_str_resp_error(error, "ERR '%s' is not supported through Keyway for keys in a key family", cmd->name);
    return REJECT;
}

/* ---- Options */

/* Applies a key family's options (struct kw_family_rules): durability, stream trimming and member length checks. */

static struct kw_family_counters *use_of(struct kw_worker *worker, const struct kw_families *families, int family) {
    size_t count = kw_families_count(families);
    KW_ASSERT(family >= 0 && (size_t)family < count);
    if (worker->keyspace.family_uses && worker->keyspace.family_uses->count != count) {
        kw_free(worker->keyspace.family_uses);
        worker->keyspace.family_uses = NULL;
    }
    if (!worker->keyspace.family_uses) worker->keyspace.family_uses = kw_family_stats_new(count);
    return &worker->keyspace.family_uses->rows[family];
}

/* Counts oversized members in ZADD key [option ...] score member ... and ZINCRBY key increment member. */
static void check_members(struct kw_family_counters *use, const struct kw_key_mapping *mapping, long long max_len) {
    static const char *const options[] = {"nx", "xx", "gt", "lt", "ch", "incr"};
    size_t at = 2;
    if (strcmp(mapping->cmd->name, "zadd") != 0 && strcmp(mapping->cmd->name, "zincrby") != 0) return;
    for (size_t i = 0; i < KW_ARRAY_LEN(options) && at < mapping->argc; i++) {
        if (!kw_arg_is(&mapping->argv[at], options[i])) continue;
        at++;
        i = (size_t)-1; /* options can appear in any order */
    }
    for (at++; at < mapping->argc; at += 2) {
        const struct kw_arg *member = &mapping->argv[at];
        if (member->len > (size_t)max_len) kw_family_stats_record(use, KW_FAMILY_LONG_MEMBERS, member);
    }
}

/* Returns true if the argument is "*" or starts like an explicit entry ID. */
static bool is_entry_id(const struct kw_arg *arg) {
    return arg->data && arg->len && (arg->data[0] == '*' || (arg->data[0] >= '0' && arg->data[0] <= '9'));
}

/*
 * Returns true if XADD already has a trimming option. The options end at the entry ID. After an unknown option, whose
 * value could look like an ID, the search continues to the end, so that a second limit never breaks a valid call.
 */
static bool has_trim_option(const struct kw_arg *argv, size_t argc) {
    static const struct {
        const char *name;
        size_t values;
    } options[] = {{"nomkstream", 0}, {"keepref", 0}, {"delref", 0}, {"acked", 0}, {"idmpauto", 1}, {"idmp", 2}};
    bool all_known = true;
    for (size_t at = 2; at + 3 < argc; at++) { /* an ID, a field and a value follow the options */
        const struct kw_arg *arg = &argv[at];
        if (kw_arg_is_option(arg, "maxlen") || kw_arg_is_option(arg, "minid") || kw_arg_is_option(arg, "limit")) {
            return true;
        }
        if (!all_known) continue;
        if (is_entry_id(arg)) return false;
        size_t i = 0;
        while (i < KW_ARRAY_LEN(options) && !kw_arg_is_option(arg, options[i].name)) i++;
        all_known = i < KW_ARRAY_LEN(options);
        if (all_known) at += options[i].values;
    }
    return false;
}

/* Inserts the limit directly after the key. XADD accepts its options in any order. */
static bool add_limit(struct kw_key_mapping *mapping, long long length) {
    struct kw_str text = {0};
    kw_str_resp_array(&text, mapping->argc + 3);
    kw_key_mapping_put_arg(mapping, 0, &text);
    kw_namespace_append_bulk(mapping->ns, &mapping->argv[1], &text);
    kw_str_resp_text(&text, "MAXLEN");
    kw_str_resp_text(&text, "~");
    kw_str_resp_count(&text, (unsigned long long)length);
    kw_key_mapping_put_args(mapping, 2, &text);
    return kw_key_mapping_replace(mapping, mapping->cmd, &text);
}

/* Returns true if the command may also use a key that it does not declare, or one in another database. */
static bool may_use_other_keys(const struct kw_key_mapping *mapping) {
    switch (kw_name_rule(mapping->cmd)) {
    case KW_NAMES_SCRIPT:
    case KW_NAMES_FUNCTION:
        return !mapping->call->script || mapping->call->plan.flags & (KW_SCRIPT_UNDECLARED_KEYS | KW_SCRIPT_NODE_WIDE);
    case KW_NAMES_SORT: return kw_command_has_sort_patterns(mapping->cmd, mapping->argv, mapping->argc);
    case KW_NAMES_FENCED:
    case KW_NAMES_UNKNOWN: return true;
    default: return mapping->cmd->serving->handler == KW_HANDLER_move;
    }
}

/* Gives the call the durability of its keys. Their `off` holds only if it can use no other key. */
static void set_durability(struct kw_key_mapping *mapping, struct kw_durability durability) {
    if (durability.is_off && may_use_other_keys(mapping)) durability.is_off = false;
    mapping->call->durability = durability;
}

void kw_family_mapping_require_replicas(struct kw_call *call, const struct kw_arg *name) {
    const struct kw_families *families = kw_namespace_families();
    int family;
    if (kw_families_find(families, name->data, name->len, &family) > KW_FAMILY_TAGGED) return;
    call->durability = kw_durability_combine(call->durability, durability_of(families, family));
}

/* Applies the rules of the matched family. `action` is the result of classify(). */
static enum action apply_rules(struct kw_key_mapping *mapping, const struct match *found, enum action action) {
    const struct kw_families *families = mapping->ns->families;
    const struct kw_family_rules *rules = kw_families_rules(families, (size_t)found->family);
    struct kw_family_counters *use = use_of(mapping->worker, families, found->family);
    use->counts[KW_FAMILY_CALLS]++;
    if (found->untagged) kw_family_stats_record(use, KW_FAMILY_UNTAGGED, found->untagged);
    if (rules->member_max) check_members(use, mapping, rules->member_max);
    set_durability(mapping, found->durability);
    if (!rules->stream_maxlen || strcmp(mapping->cmd->name, "xadd") != 0) return action;
    if (has_trim_option(mapping->argv, mapping->argc)) return action;
    use->counts[KW_FAMILY_TRIMS]++;
    return add_limit(mapping, rules->stream_maxlen) ? DONE : REJECT;
}

/* ---- Mapping */

/* Returns true if a command may use a family's key or rules even though its declared keys keep their names. */
static bool needs_mapping(const struct kw_key_mapping *mapping) {
    if (kw_name_rule(mapping->cmd) != KW_NAMES_SORT) return mapping->call->plan.names;
    return kw_command_has_sort_patterns(mapping->cmd, mapping->argv, mapping->argc);
}

bool kw_family_mapping_apply(struct kw_key_mapping *mapping) {
    struct match found;
    enum action action =
        classify(mapping->ns->families, mapping->cmd, mapping->argv, mapping->argc, &found, mapping->error);
    if (found.family >= 0 && action != REJECT) action = apply_rules(mapping, &found, action);
    if (action == MAP || (action == PASS && needs_mapping(mapping))) return kw_key_mapping_map_by_rule(mapping);
    return action != REJECT;
}
