/*
 * See family.h. Most commands name no key of a family, and pass. Of the others, those are refused of which it is not
 * known where they have names: they would work with other keys.
 */
#include "proxy/keyspace/family.h"

#include "cluster/catalog/command.h"
#include "cluster/keyspace/family.h"
#include "cluster/keyspace/rules.h"

static enum kw_family_way judge_name(const struct kw_families *families, const struct kw_arg *name,
                                     struct kw_family_found *found, struct kw_str *error) {
    int family;
    if (!name->data) return KW_FAMILY_PASS;
    enum kw_family_fit fit = kw_families_find(families, name->data, name->len, &family);
    if (found->family < 0) found->family = family;
    switch (fit) {
    case KW_FAMILY_PLAIN: found->plain = name; return KW_FAMILY_PASS;
    case KW_FAMILY_NONE: return KW_FAMILY_PASS;
    case KW_FAMILY_TAGGED: return KW_FAMILY_MAP;
    case KW_FAMILY_TAKEN:
    case KW_FAMILY_BARE: break;
    }
    kw_families_put_error(families, name, error);
    return KW_FAMILY_REFUSE;
}

static enum kw_family_way judge_keys(const struct kw_families *families, const struct kw_command *cmd,
                                     const struct kw_arg *argv, size_t argc, struct kw_family_found *found,
                                     struct kw_str *error) {
    enum kw_family_way way = KW_FAMILY_PASS;
    struct kw_key_positions keys;
    kw_key_positions_init(&keys);
    if (kw_command_keys(cmd, argv, argc, &keys) > 0) {
        for (unsigned i = 0; i < keys.count && way != KW_FAMILY_REFUSE; i++) {
            enum kw_family_way one = judge_name(families, &argv[keys.pos[i]], found, error);
            if (one != KW_FAMILY_PASS) way = one;
        }
    }
    kw_key_positions_deinit(&keys);
    return way;
}

/*
 * CLIENT TRACKING ... PREFIX p. The node is asked for the stored names that begin like this, so there has to be one
 * beginning for all of them.
 */
static enum kw_family_way judge_prefixes(const struct kw_families *families, const struct kw_arg *argv, size_t argc,
                                         struct kw_str *error) {
    for (size_t i = 3; i + 1 < argc; i++) {
        if (kw_arg_is(&argv[i], "redirect")) i++;
        if (i + 1 >= argc || !kw_arg_is(&argv[i], "prefix")) continue;
        const struct kw_arg *prefix = &argv[++i];
        if (kw_families_common(families, prefix->data, prefix->len) == prefix->len ||
            kw_families_judge(families, prefix->data, prefix->len) == KW_FAMILY_TAGGED) {
            continue;
        }
        kw_str_resp_error(error,
                          "ERR This PREFIX ends inside the hash tag of a key family. Use a shorter or longer prefix.");
        return KW_FAMILY_REFUSE;
    }
    return KW_FAMILY_MAP;
}

enum kw_family_way kw_family_way(const struct kw_families *families, const struct kw_command *cmd,
                                 const struct kw_arg *argv, size_t argc, struct kw_family_found *found,
                                 struct kw_str *error) {
    *found = (struct kw_family_found){.family = -1};
    enum kw_name_rule rule = kw_name_rule(cmd);
    if (rule == KW_NAMES_PREFIXES) return judge_prefixes(families, argv, argc, error);
    enum kw_family_way way = judge_keys(families, cmd, argv, argc, found, error);
    if (rule == KW_NAMES_FENCED && argc > KW_FENCED_WORDS) {
        const struct kw_command *inner = kw_command_resolve(argv + KW_FENCED_WORDS, argc - KW_FENCED_WORDS);
        if (inner) way = judge_keys(families, inner, argv + KW_FENCED_WORDS, argc - KW_FENCED_WORDS, found, error);
    }
    if (way != KW_FAMILY_MAP || rule != KW_NAMES_UNKNOWN) return way;
    kw_str_resp_error(error, "ERR '%s' is not supported through Keyway for keys in a key family", cmd->name);
    return KW_FAMILY_REFUSE;
}
