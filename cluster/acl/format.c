/* Formats ACL users for ACL LIST, ACL GETUSER and storage. Rules get a leading space; callers skip the first. */
#include "cluster/acl/format.h"

#include <string.h>

#include "base/alloc.h"
#include "cluster/acl/selector.h"

enum { FLAGS_MAX = 3 };

/* ---- Redis 7.0 format. That version does not store rules, and derives a short summary of the allowed commands. */

struct summary {
    const struct kw_selector *selector;
    bool *covered; /* owned; by command ID: allowed by the rules written so far */
    struct kw_str *out;
};

/* Returns the category with the fewest misses among those where most commands still need flipping, or -1. */
static int best_category(const struct summary *summary) {
    const struct kw_selector *selector = summary->selector;
    unsigned best_hits = 0, best_misses = UINT32_MAX;
    int best = -1;
    for (int category = 0; category < KW_ACL_BITS; category++) {
        unsigned hits = 0, misses = 0;
        for (unsigned id = 0; id < kw_command_table_count(); id++) {
            const struct kw_command *cmd = kw_command_by_id(id);
            if (cmd->origin != KW_COMMAND_REDIS || !kw_acl_category_has(category, cmd)) continue;
            bool hit =
                selector->allowed[id] != selector->all_commands && summary->covered[id] == selector->all_commands;
            hits += hit;
            misses += !hit;
        }
        if (hits <= misses || misses > best_misses || (misses == best_misses && hits <= best_hits)) continue;
        best = category;
        best_hits = hits;
        best_misses = misses;
    }
    return best;
}

static void summarize_command(struct summary *summary, const struct kw_command *cmd) {
    const struct kw_selector *selector = summary->selector;
    bool allowed = selector->allowed[cmd->id], flips = summary->covered[cmd->id] != allowed;
    if (cmd->origin != KW_COMMAND_REDIS) return;
    if (flips) kw_str_printf(summary->out, " %c%s", allowed ? '+' : '-', cmd->name);
    for (unsigned i = 0; i < cmd->subcommand_count; i++) {
        if (flips) summary->covered[cmd->subcommands[i].id] = allowed;
        summarize_command(summary, &cmd->subcommands[i]);
    }
    for (size_t i = 0; i < selector->rules.count; i++) {
        const struct kw_acl_item *rule = &selector->rules.items[i];
        if (kw_selector_first_argument(selector, rule, cmd).data) kw_str_printf(summary->out, " +%s", rule->text);
    }
}

static void summarize(const struct kw_selector *selector, struct kw_str *out) {
    unsigned count = kw_command_table_count();
    struct summary summary = {selector, kw_malloc(count * sizeof(bool)), out};
    memset(summary.covered, selector->all_commands, count * sizeof(bool));
    for (int category; (category = best_category(&summary)) >= 0;) {
        kw_str_printf(out, " %c@%s", selector->all_commands ? '-' : '+',
                      kw_command_registry_category_name((unsigned)category));
        for (unsigned id = 0; id < count; id++) {
            if (kw_acl_category_has(category, kw_command_by_id(id))) summary.covered[id] = !selector->all_commands;
        }
    }
    for (unsigned id = 0; id < count; id++) {
        if (!kw_command_by_id(id)->parent) summarize_command(&summary, kw_command_by_id(id));
    }
    kw_free(summary.covered);
}

/* Returns true if Redis 7.0 knows every name in the rules. A summary would omit unknown names. */
static bool can_summarize(const struct kw_acl_list *rules) {
    for (size_t i = 0; i < rules->count; i++) {
        const char *name = rules->items[i].text;
        const struct kw_command *cmd = kw_command_lookup(name, strcspn(name, "|"));
        int category = name[0] == '@' ? kw_acl_category_find(name + 1, strlen(name + 1)) : -1;
        if (cmd ? cmd->origin != KW_COMMAND_REDIS : category < 0 || category >= KW_ACL_BITS) return false;
    }
    return true;
}

/* ---- selector fields */

static void append_commands(const struct kw_selector *selector, enum kw_acl_form form, struct kw_str *out) {
    const struct kw_acl_list *rules = &selector->rules;
    kw_str_append_text(out, selector->all_commands ? " +@all" : " -@all");
    if (form == KW_FORM_REDIS_7_0 && can_summarize(rules)) {
        summarize(selector, out);
        return;
    }
    for (size_t i = 0; i < rules->count; i++) {
        kw_str_printf(out, " %c%s", rules->items[i].value ? '+' : '-', rules->items[i].text);
    }
}

static void append_keys(const struct kw_selector *selector, enum kw_acl_form form, struct kw_str *out) {
    static const char *const prefixes[] = {[KW_ACCESS_READ] = "%R", [KW_ACCESS_WRITE] = "%W", [KW_ACCESS_BOTH] = "%RW"};
    if (selector->all_keys) kw_str_append_text(out, " ~*");
    for (size_t i = 0; i < selector->keys.count; i++) {
        const struct kw_acl_item *pattern = &selector->keys.items[i];
        KW_ASSERT(pattern->value >= KW_ACCESS_READ && pattern->value <= KW_ACCESS_BOTH);
        /* No other pattern could be parsed after a plain ~*. */
        bool plain = pattern->value == KW_ACCESS_BOTH && (form < KW_FORM_FILE || strcmp(pattern->text, "*") != 0);
        kw_str_printf(out, " %s~%s", plain ? "" : prefixes[pattern->value], pattern->text);
    }
}

static void append_channels(const struct kw_selector *selector, struct kw_str *out) {
    if (selector->all_channels) kw_str_append_text(out, " &*");
    for (size_t i = 0; i < selector->channels.count; i++) kw_str_printf(out, " &%s", selector->channels.items[i].text);
}

static void append_databases(const struct kw_selector *selector, struct kw_str *out) {
    for (size_t i = 0; i < selector->database_count; i++) {
        kw_str_printf(out, "%s%u", i ? "," : " db=", selector->databases[i]);
    }
}

/* ---- rule line */

static size_t flags_of(const struct kw_user *user, enum kw_acl_form form, const char *flags[FLAGS_MAX]) {
    size_t count = 0;
    flags[count++] = user->enabled ? "on" : "off";
    if (user->by_requirepass && form >= KW_FORM_CONFIG) {
        flags[count++] = "requirepass";
    } else if (user->nopass) {
        flags[count++] = "nopass";
    }
    if (user->payload && form != KW_FORM_VALKEY_9) flags[count++] = user->payload;
    if (!user->payload && form == KW_FORM_REDIS_7_2) flags[count++] = "sanitize-payload";
    return count;
}

static void append_limits(const struct kw_user *user, struct kw_str *out) {
    for (size_t kind = 0; kind < KW_QUOTA_KINDS; kind++) {
        unsigned long long limit = user->limits[kind];
        if (limit) kw_str_printf(out, " %s=%llu", kw_quota_names[kind], limit);
    }
    for (size_t option = 0; option < KW_USER_OPTIONS; option++) {
        const struct kw_user_option_syntax *syntax = &kw_user_options[option];
        uint8_t value = user->options[option];
        if (value) kw_str_printf(out, " %s=%s", syntax->name, syntax->values[value]);
    }
}

void kw_acl_format_selectors(const struct kw_user *user, enum kw_acl_form form, struct kw_str *out) {
    for (size_t i = 0; i < user->selector_count; i++) {
        const struct kw_selector *selector = &user->selectors[i];
        struct kw_str rules = {0};
        append_keys(selector, form, &rules);
        if (!selector->all_channels) kw_str_append_text(&rules, " resetchannels");
        append_channels(selector, &rules);
        if (selector->limits_databases && !selector->database_count) kw_str_append_text(&rules, " resetdbs");
        append_databases(selector, &rules);
        append_commands(selector, form, &rules);
        kw_str_printf(out, i ? " (%s)" : " %s", rules.data + 1);
        kw_str_deinit(&rules);
    }
}

void kw_acl_format_user(const struct kw_user *user, enum kw_acl_form form, struct kw_str *out) {
    const char *flags[FLAGS_MAX];
    kw_str_append_text(out, user->name);
    if (form == KW_FORM_SHARED && user->id) kw_str_printf(out, " id=%llu", (unsigned long long)user->id);
    for (size_t i = 0, count = flags_of(user, form, flags); i < count; i++) kw_str_printf(out, " %s", flags[i]);
    for (size_t i = 0; i < user->passwords.count && !(user->by_requirepass && form >= KW_FORM_CONFIG); i++) {
        kw_str_printf(out, " #%s", user->passwords.items[i].text);
    }
    append_limits(user, out);
    kw_acl_format_selectors(user, form, out);
}

/* ---- ACL GETUSER */

/* Appends a name and its rules, and frees `text`. */
static void reply_rules(const char *name, struct kw_str *text, struct kw_str *out) {
    kw_str_resp_named_text(out, name, text->len ? text->data + 1 : "");
    kw_str_deinit(text);
}

static void reply_selector(const struct kw_selector *selector, enum kw_acl_form form, struct kw_str *out) {
    struct kw_str text = {0};
    append_commands(selector, form, &text);
    reply_rules("commands", &text, out);
    append_keys(selector, form, &text);
    reply_rules("keys", &text, out);
    append_channels(selector, &text);
    reply_rules("channels", &text, out);
    if (form != KW_FORM_VALKEY_9) return;
    if (!selector->limits_databases) kw_str_append_text(&text, " alldbs");
    append_databases(selector, &text);
    reply_rules("databases", &text, out);
}

void kw_acl_format_getuser_reply(const struct kw_user *user, enum kw_acl_form form, int resp, struct kw_str *out) {
    const char *flags[FLAGS_MAX];
    size_t flag_count = flags_of(user, form, flags), selector_fields = 3 + (form == KW_FORM_VALKEY_9);
    struct kw_str limits = {0};
    append_limits(user, &limits);
    kw_str_resp_map(out, resp, 3 + selector_fields + (limits.len > 0));
    kw_str_resp_text(out, "flags");
    kw_str_resp_set(out, resp, flag_count);
    for (size_t i = 0; i < flag_count; i++) kw_str_resp_text(out, flags[i]);
    kw_str_resp_text(out, "passwords");
    kw_str_resp_array(out, user->passwords.count);
    for (size_t i = 0; i < user->passwords.count; i++) kw_str_resp_text(out, user->passwords.items[i].text);
    reply_selector(&user->selectors[0], form, out);
    kw_str_resp_text(out, "selectors");
    kw_str_resp_array(out, user->selector_count - 1);
    for (size_t i = 1; i < user->selector_count; i++) {
        kw_str_resp_map(out, resp, selector_fields);
        reply_selector(&user->selectors[i], form, out);
    }
    if (limits.len) reply_rules("limits", &limits, out);
}
