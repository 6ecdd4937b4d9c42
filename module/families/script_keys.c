/* A script can pass any rule, so no rule is trusted, and none affects another command. */
#include "module/families/script_keys.h"

#include <string.h>

#include "base/family_patterns.h"
#include "module/families/families.h"
#include "module/lib/reply.h"
#include "module/server/argument.h"
#include "module/server/catalog.h"

enum { INLINE_NAME = 1024 };
/* A proxy sends at most eight families (cluster/keyspace/family.c), of up to 769 bytes each. */
enum { MAX_RULE_BYTES = 8192, MAX_INDEX_BYTES = sizeof(struct kw_family_patterns) + 4096 };

struct renaming {
    struct kw_text prefix;
    const struct kw_family_patterns *patterns; /* NULL if the prefix applies */
};

/* Returns NULL if the rule is too large. All proxies send the same rule, so only the last one's index is kept. */
static const struct kw_family_patterns *index_rule(struct kw_text rule) {
    static alignas(struct kw_family_patterns) char index[MAX_INDEX_BYTES];
    static char last[MAX_RULE_BYTES];
    static size_t last_length;
    if (!kw_text_equals(rule, (struct kw_text){last, last_length})) {
        if (rule.len > sizeof(last) ||
            kw_family_patterns_size((struct kw_arg){rule.data + 1, rule.len - 1}) > sizeof(index))
            return NULL;
        memcpy(last, rule.data, last_length = rule.len);
        kw_family_patterns_init(memset(index, 0, sizeof(index)), (struct kw_arg){last + 1, last_length - 1});
    }
    return (const struct kw_family_patterns *)(void *)index;
}

/* Replaces the key at this position with its stored name. Returns false if it has rejected the command instead. */
static bool rename_key(rm_command *command, const struct renaming *rule, int position) {
    struct kw_text name = kw_argument(command, position);
    struct kw_arg key = {name.data, name.len};
    char inline_name[INLINE_NAME];
    size_t size = rule->patterns ? 2 * kw_family_patterns_buffer_size(key) : rule->prefix.len + name.len;
    char *buffer = size > sizeof(inline_name) ? rm.Alloc(size) : inline_name;
    struct kw_arg stored = {buffer, size};
    if (rule->patterns)
        stored = kw_family_patterns_store_checked(rule->patterns, key, buffer);
    else
        memcpy(mempcpy(buffer, rule->prefix.data, rule->prefix.len), name.data, name.len);
    if (!stored.data) {
        kw_argument_replace(command, 1, name);
        kw_argument_replace(command, 0, KW_TEXT("KW.COLLISION"));
    } else if (stored.len != name.len) {
        kw_argument_replace(command, position, (struct kw_text){stored.data, stored.len});
    }
    if (buffer != inline_name) rm.Free(buffer);
    return stored.data != NULL;
}

/* Renames the keys of a command that takes them from varying positions. It starts at the second argument. */
static bool rename_movable_keys(rm_command *command, const struct renaming *rule, int argc) {
    rm_string **argv = rm.Calloc((size_t)argc, sizeof(rm_string *));
    int count = 0;
    for (int i = 0; i < argc; i++) argv[i] = rm.CommandFilterArgGet(command, i + 1);
    int *positions = kw_server_catalog_keys(argv, argc, &count);
    bool is_valid = count != KW_UNKNOWN_KEYS;
    for (int i = 0; positions && i < count && is_valid; i++)
        is_valid = positions[i] <= 0 || positions[i] >= argc || rename_key(command, rule, positions[i] + 1);
    if (positions) rm.Free(positions);
    rm.Free(argv);
    return is_valid;
}

bool kw_script_keys_rename(rm_command *command, struct kw_text text) {
    struct renaming rule = {.prefix = kw_text_from(text, text.len > 0)};
    if (text.len > 0 && text.data[0] != '=') {
        rule.patterns = kw_text_equals(text, KW_TEXT("@")) ? kw_module_families_patterns() : index_rule(text);
        if (!rule.patterns) return false;
    }
    int argc = rm.CommandFilterArgsCount(command) - 1;
    const struct kw_server_command *found = argc > 0 ? kw_server_catalog_find_at(command, 1) : NULL;
    if (!found && argc > 1)
        found = kw_server_catalog_find(KW_LIST(kw_argument(command, 1))); /* an unknown subcommand */
    if (!found || (found->has_movable_keys && !rename_movable_keys(command, &rule, argc))) return false;
    long long last =
        found->has_movable_keys || found->key_step <= 0 ? 0 : found->last_key + (found->last_key < 0 ? argc : 0);
    for (long long at = found->first_key; at > 0 && at <= last && at < argc; at += found->key_step)
        if (!rename_key(command, &rule, (int)at + 1)) return false;
    rm.CommandFilterArgDelete(command, 0);
    return true;
}

int kw_script_keys_collision_command(rm_context *context, rm_string **argv, int argc) {
    if (argc < 2) return rm.WrongArity(context);
    struct kw_arena arena = {0};
    struct kw_text reason = KW_TEXT(" cannot be used: a key of a family is stored under this name");
    rm.ReplyWithError(context, kw_reply_error_about(&arena, KW_TEXT("ERR the key "), kw_text_of(argv[1]), reason).data);
    kw_arena_deinit(&arena);
    return RM_OK;
}
