/*
 * Classifies commands by key family. Most commands use no family's key and pass unchanged. The others are mapped, or
 * rejected if their key positions are not fully known, because they would access the wrong keys.
 */
#include "proxy/families/family.h"

#include "cluster/catalog/command.h"
#include "cluster/keyspace/family.h"
#include "cluster/keyspace/rules.h"

static enum kw_family_action classify_name(const struct kw_families *families, const struct kw_arg *name,
                                           struct kw_family_match_result *found, struct kw_str *error) {
    int family;
    if (!name->data) return KW_FAMILY_PASS;
    enum kw_family_match fit = kw_families_find(families, name->data, name->len, &family);
    if (found->family < 0) found->family = family;
    switch (fit) {
    case KW_FAMILY_PLAIN: found->untagged = name; return KW_FAMILY_PASS;
    case KW_FAMILY_NONE: return KW_FAMILY_PASS;
    case KW_FAMILY_TAGGED: return KW_FAMILY_MAP;
    case KW_FAMILY_COLLISION:
    case KW_FAMILY_TAG_MISSING: break;
    }
    kw_families_append_error(families, name, error);
    return KW_FAMILY_REJECT;
}

static enum kw_family_action classify_keys(const struct kw_families *families, const struct kw_command *cmd,
                                           const struct kw_arg *argv, size_t argc, struct kw_family_match_result *found,
                                           struct kw_str *error) {
    enum kw_family_action action = KW_FAMILY_PASS;
    struct kw_key_positions keys;
    kw_key_positions_init(&keys);
    if (kw_command_keys(cmd, argv, argc, &keys) > 0) {
        for (unsigned i = 0; i < keys.count && action != KW_FAMILY_REJECT; i++) {
            enum kw_family_action key_action = classify_name(families, &argv[keys.pos[i]], found, error);
            if (key_action != KW_FAMILY_PASS) action = key_action;
        }
    }
    kw_key_positions_deinit(&keys);
    return action;
}

enum kw_family_action kw_family_classify(const struct kw_families *families, const struct kw_command *cmd,
                                         const struct kw_arg *argv, size_t argc, struct kw_family_match_result *found,
                                         struct kw_str *error) {
    *found = (struct kw_family_match_result){.family = -1};
    enum kw_name_rule rule = kw_name_rule(cmd);
    enum kw_family_action action = classify_keys(families, cmd, argv, argc, found, error);
    if (rule == KW_NAMES_FENCED && argc > KW_FENCED_PREFIX_ARGC) {
        const struct kw_command *inner = kw_command_resolve(argv + KW_FENCED_PREFIX_ARGC, argc - KW_FENCED_PREFIX_ARGC);
        if (inner)
            action = classify_keys(families, inner, argv + KW_FENCED_PREFIX_ARGC, argc - KW_FENCED_PREFIX_ARGC, found,
                                   error);
    }
    if (action != KW_FAMILY_MAP || rule != KW_NAMES_UNKNOWN) return action;
    kw_str_resp_error(error, "ERR '%s' is not supported through Keyway for keys in a key family", cmd->name);
    return KW_FAMILY_REJECT;
}
