/* Parses and evaluates selector rules. The syntax and error messages match ACL SETUSER in Redis 7.0. */
#include "cluster/acl/selector.h"

#include <ctype.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/glob.h"

const char kw_acl_syntax_error[] = "Syntax error";
static const char unknown_name[] = "Unknown command or category name in ACL";

/* ---- rules */

/* ~pattern, %R~pattern, %W~pattern, %RW~pattern */
static const char *add_keys(struct kw_selector *selector, const struct kw_arg *rule) {
    const char *at = rule->data + 1, *end = rule->data + rule->len;
    unsigned access = KW_ACCESS_BOTH;
    if (selector->all_keys) {
        return "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any "
               "effect. Try 'resetkeys' to start with an empty list of patterns";
    }
    if (rule->data[0] == '%') {
        for (access = 0; at < end && *at != '~'; at++) {
            int letter = toupper((unsigned char)*at);
            if (letter != 'R' && letter != 'W') return kw_acl_syntax_error;
            access |= letter == 'R' ? KW_ACCESS_READ : KW_ACCESS_WRITE;
        }
        at += at < end;
    }
    if (!access || kw_arg_has_whitespace(rule->data, rule->len)) return kw_acl_syntax_error;
    kw_acl_list_add(&selector->keys, at, (size_t)(end - at))->value |= access;
    return NULL;
}

static const char *add_channels(struct kw_selector *selector, const struct kw_arg *rule) {
    if (selector->all_channels) {
        return "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any "
               "effect. Try 'resetchannels' to start with an empty list of channels";
    }
    if (kw_arg_has_whitespace(rule->data, rule->len)) return kw_acl_syntax_error;
    kw_acl_list_add(&selector->channels, rule->data + 1, rule->len - 1);
    return NULL;
}

static bool is_database_list(const struct kw_arg *rule) {
    return rule->len >= 3 && kw_arg_is(&(struct kw_arg){rule->data, 3}, "db=");
}

bool kw_selector_is_database_rule(const struct kw_arg *rule) {
    return is_database_list(rule) || kw_arg_is(rule, "alldbs") || kw_arg_is(rule, "resetdbs");
}

/* alldbs, resetdbs, or db=N[,N...]. Each replaces the earlier ones. */
static const char *set_databases(struct kw_selector *selector, const struct kw_arg *rule) {
    selector->limits_databases = !kw_arg_is(rule, "alldbs");
    selector->database_count = 0;
    if (!is_database_list(rule)) return NULL;
    unsigned *list = selector->databases = kw_realloc(selector->databases, rule->len / 2 * sizeof(*list));
    size_t count = 0;
    for (size_t at = 3; at <= rule->len; at++) {
        bool negative = at < rule->len && rule->data[at] == '-';
        size_t first = at += negative;
        long long number = 0;
        for (; at < rule->len && isdigit((unsigned char)rule->data[at]); at++) {
            if (number <= INT_MAX) number = number * 10 + (rule->data[at] - '0');
        }
        if (at == first || (at < rule->len && rule->data[at] != ',')) return kw_acl_syntax_error;
        if (negative || number > INT_MAX) return "The provided database ID is out of range";
        list[count++] = (unsigned)number;
    }
    qsort(list, count, sizeof(*list), kw_compare_unsigned);
    for (size_t i = 0; i < count; i++) {
        if (i == 0 || list[i] != list[i - 1]) list[selector->database_count++] = list[i];
    }
    return NULL;
}

static const struct kw_command *known_command(const char *name, size_t len) {
    const struct kw_command *cmd = kw_command_by_full_name(name, len);
    return cmd && kw_command_is_accepted(cmd) ? cmd : NULL;
}

/* Validates the name after + or -. Returns an error message, or NULL. */
static const char *check_name(const char *name, size_t len, bool allow, bool any_name) {
    if (len == 0 || kw_arg_has_whitespace(name, len)) return unknown_name;
    if (any_name) return NULL;
    if (name[0] == '@') return kw_acl_category_find(name + 1, len - 1) < 0 ? unknown_name : NULL;
    if (known_command(name, len)) return NULL;
    const char *bar = allow ? memrchr(name, '|', len) : NULL;
    const struct kw_command *cmd = bar ? known_command(name, (size_t)(bar - name)) : NULL;
    if (!cmd) return unknown_name;
    if (cmd->parent) return "Allowing first-arg of a subcommand is not supported";
    if (bar == name + len - 1) return kw_acl_syntax_error;
    return cmd->container ? unknown_name : NULL;
}

/* Returns true if `name` is `parent` or one of its subcommands, such as "config|get" for "config". */
static bool is_within(const char *name, const char *parent, size_t parent_len) {
    return strncmp(name, parent, parent_len) == 0 && (name[parent_len] == '\0' || name[parent_len] == '|');
}

/* Adds a command rule. Drops earlier rules that it fully overrides, so that the list stays bounded. */
static const char *add_commands(struct kw_selector *selector, const struct kw_arg *rule, bool any_name) {
    struct kw_acl_list *rules = &selector->rules;
    size_t len = rule->len - 1;
    bool allow = rule->data[0] == '+';
    const char *error = check_name(rule->data + 1, len, allow, any_name);
    if (error) return error;
    char *name = kw_strndup(rule->data + 1, len);
    for (size_t i = 0; i < len; i++) name[i] = (char)tolower((unsigned char)name[i]);
    for (size_t i = rules->count; i-- > 0;) {
        if (is_within(rules->items[i].text, name, len)) kw_acl_list_remove(rules, &rules->items[i]);
    }
    kw_acl_list_add(rules, name, len)->value = allow;
    kw_free(name);
    return NULL;
}

const char *kw_selector_apply(struct kw_selector *selector, const struct kw_arg *rule, bool any_name) {
    KW_ASSERT(rule->len > 0);
    const struct {
        const char *word, *same;
        struct kw_acl_list *list;
        bool *all, value;
    } resets[] = {
        {"allkeys", "~*", &selector->keys, &selector->all_keys, true},
        {"resetkeys", "", &selector->keys, &selector->all_keys, false},
        {"allchannels", "&*", &selector->channels, &selector->all_channels, true},
        {"resetchannels", "", &selector->channels, &selector->all_channels, false},
        {"allcommands", "+@all", &selector->rules, &selector->all_commands, true},
        {"nocommands", "-@all", &selector->rules, &selector->all_commands, false},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(resets); i++) {
        if (!kw_arg_is(rule, resets[i].word) && !kw_arg_is(rule, resets[i].same)) continue;
        kw_acl_list_clear(resets[i].list);
        *resets[i].all = resets[i].value;
        return NULL;
    }
    if (kw_selector_is_database_rule(rule)) return set_databases(selector, rule);
    switch (rule->data[0]) {
    case '~':
    case '%': return add_keys(selector, rule);
    case '&': return add_channels(selector, rule);
    case '+':
    case '-': return add_commands(selector, rule, any_name);
    default: return kw_acl_syntax_error;
    }
}

void kw_selector_deinit(struct kw_selector *selector) {
    kw_acl_list_clear(&selector->rules);
    kw_acl_list_clear(&selector->keys);
    kw_acl_list_clear(&selector->channels);
    kw_free(selector->databases);
    kw_free(selector->allowed);
}

/* ---- queries */

static int category_of(const struct kw_acl_item *rule) {
    return rule->text[0] == '@' ? kw_acl_category_find(rule->text + 1, rule->len - 1) : -1;
}

static bool rule_matches(const struct kw_acl_item *rule, int category, const struct kw_command *cmd) {
    return category < 0 ? is_within(cmd->name, rule->text, rule->len) : kw_acl_category_has(category, cmd);
}

void kw_selector_seal(struct kw_selector *selector) {
    unsigned count = kw_command_table_count();
    selector->allowed = kw_realloc(selector->allowed, count * sizeof(bool));
    memset(selector->allowed, selector->all_commands, count * sizeof(bool));
    for (size_t i = 0; i < selector->rules.count; i++) {
        const struct kw_acl_item *rule = &selector->rules.items[i];
        int category = category_of(rule);
        for (unsigned id = 0; id < count; id++) {
            if (rule_matches(rule, category, kw_command_by_id(id))) selector->allowed[id] = rule->value;
        }
    }
}

/* Returns the text after "name|" in the rule, or NULL if the rule is for another command. */
static const char *argument_in(const struct kw_acl_item *rule, const struct kw_command *cmd) {
    bool has = !cmd->container && !cmd->parent && rule->len > cmd->name_len;
    return has && is_within(rule->text, cmd->name, cmd->name_len) ? rule->text + cmd->name_len + 1 : NULL;
}

bool kw_selector_allows_command(const struct kw_selector *selector, const struct kw_command *cmd,
                                const struct kw_arg *first) {
    /* The selector may have been sealed before the nodes reported other categories for the command. */
    bool sealed = cmd->id < kw_command_table_count() && kw_command_categories(cmd) == cmd->acl_categories;
    if (sealed && (selector->allowed[cmd->id] || !first)) return selector->allowed[cmd->id];
    for (size_t i = selector->rules.count; i-- > 0;) {
        const struct kw_acl_item *rule = &selector->rules.items[i];
        const char *argument = first ? argument_in(rule, cmd) : NULL;
        if (argument ? kw_arg_is(first, argument) : rule_matches(rule, category_of(rule), cmd)) return rule->value;
    }
    return selector->all_commands;
}

struct kw_arg kw_selector_first_argument(const struct kw_selector *selector, const struct kw_acl_item *rule,
                                         const struct kw_command *cmd) {
    const char *text = argument_in(rule, cmd);
    struct kw_arg first = {text, text ? strlen(text) : 0};
    bool effective =
        text && !kw_selector_allows_command(selector, cmd, NULL) && kw_selector_allows_command(selector, cmd, &first);
    return effective ? first : (struct kw_arg){NULL, 0};
}

static bool matches(const struct kw_acl_list *patterns, const struct kw_arg *name, unsigned access) {
    for (size_t i = 0; i < patterns->count; i++) {
        const struct kw_acl_item *pattern = &patterns->items[i];
        if ((pattern->value & access) != access) continue;
        if (name && name->data ? kw_glob_match(pattern->text, pattern->len, name->data, name->len, false)
                               : strcmp(pattern->text, "*") == 0) {
            return true;
        }
    }
    return false;
}

bool kw_selector_allows_key(const struct kw_selector *selector, const struct kw_arg *key, unsigned access) {
    return selector->all_keys || matches(&selector->keys, key, access);
}

bool kw_selector_allows_database(const struct kw_selector *selector, unsigned database) {
    for (size_t i = 0; i < selector->database_count && selector->databases[i] <= database; i++) {
        if (selector->databases[i] == database) return true;
    }
    return !selector->limits_databases;
}

bool kw_selector_allows_channel(const struct kw_selector *selector, const struct kw_arg *name, bool is_pattern) {
    if (selector->all_channels) return true;
    if (is_pattern) return name->data && kw_acl_list_find(&selector->channels, name->data, name->len);
    return matches(&selector->channels, name, 0);
}
