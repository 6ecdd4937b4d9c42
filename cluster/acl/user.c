/* Builds ACL users from rules, and verifies passwords. Command, key and channel rules are in selector.c. */
#include "cluster/acl/user.h"

#include <openssl/crypto.h>
#include <stdatomic.h>
#include <string.h>

#include "base/alloc.h"
#include "base/config/config.h"
#include "base/random.h"
#include "cluster/acl/format.h"

static const char sanitize[] = "sanitize-payload", skip_sanitize[] = "skip-sanitize-payload";

struct kw_arg *kw_user_split_rules(const char *text, size_t len, size_t *count) {
    *count = 1;
    for (size_t i = 0; i < len; i++) *count += text[i] == ' ';
    struct kw_arg *args = kw_calloc(*count, sizeof(*args)), rest = {text, len};
    for (size_t i = 0; i < *count; i++) args[i] = kw_arg_cut(&rest, ' ');
    return args;
}

static struct kw_selector *add_selector(struct kw_user *user, const struct kw_acl_context *context) {
    user->selectors = kw_realloc(user->selectors, (user->selector_count + 1) * sizeof(*user->selectors));
    user->selectors[user->selector_count] = (struct kw_selector){.all_channels = context->all_channels};
    return &user->selectors[user->selector_count++];
}

static void truncate_selectors(struct kw_user *user, size_t count) {
    while (user->selector_count > count) kw_selector_deinit(&user->selectors[--user->selector_count]);
}

struct kw_user *kw_user_new(const struct kw_arg *name, const struct kw_acl_context *context) {
    struct kw_user *user = kw_calloc(1, sizeof(*user));
    user->name = kw_strndup(name->data, name->len);
    user->id = strcmp(user->name, KW_DEFAULT_USER) == 0 ? 0 : (kw_random_u64() >> 8) + 1;
    user->quota = kw_quota_new();
    add_selector(user, context);
    return kw_user_ref(user);
}

struct kw_user *kw_user_ref(struct kw_user *user) {
    atomic_fetch_add(&user->refs, 1);
    return user;
}

void kw_user_unref(struct kw_user *user) {
    unsigned refs = atomic_fetch_sub(&user->refs, 1);
    KW_ASSERT(refs > 0);
    if (refs > 1) return;
    truncate_selectors(user, 0);
    kw_acl_list_clear(&user->passwords);
    kw_quota_unref(user->quota);
    kw_free(user->selectors);
    kw_free(user->name);
    kw_free(user);
}

/* ---- passwords */

static void clear_passwords(struct kw_user *user, bool nopass) {
    kw_acl_list_clear(&user->passwords);
    user->nopass = nopass;
    user->by_requirepass = false;
}

static void use_requirepass(struct kw_user *user, const char *password) {
    char digest[KW_SHA256_HEX + 1];
    clear_passwords(user, password[0] == '\0');
    user->by_requirepass = true;
    kw_digest_sha256_hex(password, strlen(password), digest);
    if (password[0]) kw_acl_list_add(&user->passwords, digest, KW_SHA256_HEX);
}

/* >password and #digest add a password. <password and !digest remove it. */
static const char *change_password(struct kw_user *user, const struct kw_arg *rule) {
    char digest[KW_SHA256_HEX + 1] = "", sign = rule->data[0];
    if (sign == '>' || sign == '<') {
        kw_digest_sha256_hex(rule->data + 1, rule->len - 1, digest);
    } else if (rule->len == KW_SHA256_HEX + 1) {
        memcpy(digest, rule->data + 1, KW_SHA256_HEX);
    }
    if (strspn(digest, "0123456789abcdef") != KW_SHA256_HEX) {
        return "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters";
    }
    user->by_requirepass = false;
    if (sign == '>' || sign == '#') {
        kw_acl_list_add(&user->passwords, digest, KW_SHA256_HEX);
        user->nopass = false;
        return NULL;
    }
    struct kw_acl_item *old = kw_acl_list_find(&user->passwords, digest, KW_SHA256_HEX);
    if (!old) return "The password you are trying to remove from the user does not exist";
    kw_acl_list_remove(&user->passwords, old);
    return NULL;
}

bool kw_user_check_password(const struct kw_user *user, const struct kw_arg *password, const char *alternate) {
    char given[KW_SHA256_HEX + 1], other[KW_SHA256_HEX + 1];
    kw_digest_sha256_hex(password->data, password->len, given); /* first, so that timing hides which users exist */
    if (!user || !user->enabled) return false;
    bool valid = user->nopass;
    for (size_t i = 0; i < user->passwords.count; i++) {
        valid |= CRYPTO_memcmp(user->passwords.items[i].text, given, KW_SHA256_HEX) == 0;
    }
    if (valid || !alternate[0] || !kw_user_is_default(user)) return valid;
    kw_digest_sha256_hex(alternate, strlen(alternate), other);
    return CRYPTO_memcmp(other, given, KW_SHA256_HEX) == 0;
}

/* ---- other rules */

static const char *apply_to_selector(struct kw_selector *selector, const struct kw_arg *rule,
                                     const struct kw_acl_context *context) {
    if (context->no_database_rules && kw_selector_is_database_rule(rule)) return kw_acl_syntax_error;
    return kw_selector_apply(selector, rule, context->any_name);
}

static bool opens_selector(const struct kw_arg *arg) {
    return arg->len && arg->data[0] == '(';
}

static bool closes_selector(const struct kw_arg *arg) {
    return arg->len && arg->data[arg->len - 1] == ')';
}

/* Rejects an inner rule that ends with a parenthesis, because it would close the selector when saved to a file. */
static const char *apply_selector(struct kw_user *user, const struct kw_arg *rule,
                                  const struct kw_acl_context *context) {
    KW_ASSERT(rule->len >= 2); /* the parentheses */
    struct kw_selector *selector = add_selector(user, context);
    const char *why = NULL;
    size_t count;
    struct kw_arg *args = kw_user_split_rules(rule->data + 1, rule->len - 2, &count);
    for (size_t i = 0; i < count && !why; i++) {
        if (args[i].len) why = apply_to_selector(selector, &args[i], context);
        if (!why && closes_selector(&args[i])) why = kw_acl_syntax_error;
    }
    kw_free(args);
    return why;
}

/* Applies a name=number rule. Returns false if the rule is not one. */
static bool apply_number(struct kw_user *user, const struct kw_arg *rule, const struct kw_acl_context *context) {
    const char *sign = memchr(rule->data, '=', rule->len);
    if (!sign) return false;
    struct kw_arg name = {rule->data, (size_t)(sign - rule->data)};
    uint64_t *field = NULL;
    long long number;
    if (!kw_config_syntax_parse_bytes(sign + 1, rule->len - name.len - 1, &number) || number < 0) return false;
    if (context->shared && kw_arg_is(&name, "id") && number && !kw_user_is_default(user)) field = &user->id;
    for (size_t kind = 0; kind < KW_QUOTA_KINDS; kind++) {
        if (kw_arg_is(&name, kw_quota_names[kind])) field = &user->limits[kind];
    }
    if (field) *field = (uint64_t)number;
    return field != NULL;
}

static const char *const on_outage_values[] = {"default", "reply", "close", NULL};
const char *const kw_user_consistency_names[] = {"default", "strict", "per-slot", NULL};

const struct kw_user_option_syntax kw_user_options[KW_USER_OPTIONS] = {
    [KW_USER_ON_OUTAGE] = {"on-outage", on_outage_values},
    [KW_USER_DURABLE] = {"durable", kw_durability_names},
    [KW_USER_CONSISTENCY] = {"consistency", kw_user_consistency_names},
};

/* Applies a rule that chooses the value of an option. Returns false if the rule is not one. */
static bool apply_option(struct kw_user *user, const struct kw_arg *rule) {
    struct kw_arg value = *rule, name = kw_arg_cut(&value, '=');
    for (size_t option = 0; option < KW_USER_OPTIONS; option++) {
        const struct kw_user_option_syntax *syntax = &kw_user_options[option];
        if (!kw_arg_is(&name, syntax->name)) continue;
        for (uint8_t i = 0; syntax->values[i]; i++) {
            if (!kw_arg_is(&value, syntax->values[i])) continue;
            user->options[option] = i;
            return true;
        }
    }
    return false;
}

static void reset(struct kw_user *user, const struct kw_acl_context *context) {
    clear_passwords(user, false);
    truncate_selectors(user, 0);
    add_selector(user, context);
    memset(user->limits, 0, sizeof(user->limits));
    memset(user->options, 0, sizeof(user->options));
    user->enabled = false;
    user->payload = sanitize;
}

static const char *apply_rule(struct kw_user *user, const struct kw_arg *rule, const struct kw_acl_context *context) {
    if (rule->len == 0) return NULL;
    if (rule->data[0] && strchr("><#!", rule->data[0])) return change_password(user, rule);
    if (opens_selector(rule)) return apply_selector(user, rule, context);
    if (kw_arg_is(rule, "on") || kw_arg_is(rule, "off")) {
        user->enabled = kw_arg_is(rule, "on");
    } else if (kw_arg_is(rule, sanitize) || kw_arg_is(rule, skip_sanitize)) {
        user->payload = kw_arg_is(rule, sanitize) ? sanitize : skip_sanitize;
    } else if (kw_arg_is(rule, "nopass") || kw_arg_is(rule, "resetpass")) {
        clear_passwords(user, kw_arg_is(rule, "nopass"));
    } else if (kw_arg_is(rule, "requirepass") && kw_user_is_default(user)) {
        use_requirepass(user, context->requirepass);
    } else if (kw_arg_is(rule, "clearselectors")) {
        truncate_selectors(user, 1);
    } else if (kw_arg_is(rule, "reset")) {
        reset(user, context);
    } else if (!apply_number(user, rule, context) && !apply_option(user, rule)) {
        return apply_to_selector(&user->selectors[0], rule, context);
    }
    return NULL;
}

/* ---- rule lists */

/* Returns true if a rule may deny something. With `in_scripts`, ignores commands that scripts cannot call. */
static bool forbids(const struct kw_acl_item *rule, bool in_scripts) {
    const struct kw_command *cmd = in_scripts ? kw_command_by_full_name(rule->text, rule->len) : NULL;
    if (rule->value || (in_scripts && strcmp(rule->text, "@keyway") == 0)) return false;
    return !(cmd && cmd->flags & KW_CMD_NOSCRIPT && cmd->flags & KW_CMD_ADMIN);
}

static bool restricts(const struct kw_selector *selector, bool in_scripts) {
    bool restricted =
        !selector->all_commands || !selector->all_keys || !selector->all_channels || selector->limits_databases;
    for (size_t i = 0; i < selector->rules.count && !restricted; i++)
        restricted = forbids(&selector->rules.items[i], in_scripts);
    return restricted;
}

/* Returns false if every pattern is a literal name or a prefix without a brace. */
static bool matches_braces(const struct kw_acl_list *patterns) {
    for (size_t i = 0; i < patterns->count; i++) {
        const char *special = strpbrk(patterns->items[i].text, "*?[{");
        if (special && strcmp(special, "*") != 0) return true;
    }
    return false;
}

static void seal(struct kw_user *user) {
    struct kw_str text = {0};
    user->restricted = user->restricts_scripts = true;
    user->matches_braces = user->limits_databases = false;
    for (size_t i = 0; i < user->selector_count; i++) {
        kw_selector_seal(&user->selectors[i]);
        user->restricted &= restricts(&user->selectors[i], false);
        user->restricts_scripts &= restricts(&user->selectors[i], true);
        user->limits_databases |= user->selectors[i].limits_databases;
        user->matches_braces |= matches_braces(&user->selectors[i].keys);
    }
    kw_acl_format_selectors(user, KW_FORM_FILE, &text);
    kw_digest_sha1_hex(text.data, text.len, user->permissions_sha1);
    kw_str_deinit(&text);
}

/* Returns the index of the last argument of the rule at `first`, or `count` if a selector is not closed. */
static size_t find_rule_end(const struct kw_arg *args, size_t count, size_t first) {
    size_t last = first;
    while (opens_selector(&args[first]) && last < count && !closes_selector(&args[last])) last++;
    return last;
}

bool kw_user_apply(struct kw_user *user, const struct kw_arg *rules, size_t count, const struct kw_acl_context *context,
                   struct kw_acl_error *error) {
    struct kw_str *rule = &error->rule;
    *error = (struct kw_acl_error){0};
    for (size_t first = 0, last; first < count; first = last + 1) {
        last = find_rule_end(rules, count, first);
        if (last < count) continue;
        kw_str_append(rule, rules[first].data, rules[first].len);
        return false;
    }
    for (size_t first = 0, last; first < count; first = last + 1) {
        last = find_rule_end(rules, count, first);
        kw_str_clear(rule);
        for (size_t i = first; i <= last; i++) {
            kw_str_append(rule, " ", i > first);
            kw_str_append(rule, rules[i].data, rules[i].len);
        }
        error->message = apply_rule(user, &(struct kw_arg){rule->data, rule->len}, context);
        if (error->message) return false;
    }
    kw_str_deinit(rule);
    seal(user);
    return true;
}
