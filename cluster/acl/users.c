/* Stores ACL users in a sorted array, and converts them to and from aclfile text. */
#include "cluster/acl/users.h"

#include <stdatomic.h>
#include <string.h>

#include "base/alloc.h"

enum { ERRORS_MAX_BYTES = 4096 }; /* parsing stops after this many bytes of errors */

#define INITIAL_RULES "on requirepass ~* &* +@all"

struct kw_users *kw_users_ref(struct kw_users *users) {
    atomic_fetch_add(&users->refs, 1);
    return users;
}

void kw_users_unref(struct kw_users *users) {
    if (!users) return;
    unsigned refs = atomic_fetch_sub(&users->refs, 1);
    KW_ASSERT(refs > 0);
    if (refs > 1) return;
    for (size_t i = 0; i < users->count; i++) kw_user_free(users->list[i]);
    kw_free((void *)users->list);
    kw_free(users);
}

/* ---- lookup and update */

static int compare(const struct kw_user *user, const struct kw_arg *name) {
    size_t len = strlen(user->name);
    int order = memcmp(user->name, name->data, len < name->len ? len : name->len);
    return order ? order : (len > name->len) - (len < name->len);
}

/* Binary search. Sets `*at` to the user's index or insertion point. */
static bool search(const struct kw_users *users, const struct kw_arg *name, size_t *at) {
    size_t low = 0, high = users->count;
    while (low < high) {
        size_t middle = low + (high - low) / 2;
        if (compare(users->list[middle], name) < 0) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    *at = low;
    return low < users->count && compare(users->list[low], name) == 0;
}

struct kw_user *kw_users_find(const struct kw_users *users, const struct kw_arg *name) {
    size_t at;
    return search(users, name, &at) ? users->list[at] : NULL;
}

struct kw_user *kw_users_find_same(const struct kw_users *users, const struct kw_user *user) {
    struct kw_user *found = kw_users_find(users, &(struct kw_arg){user->name, strlen(user->name)});
    return found && found->id == user->id ? found : NULL;
}

struct kw_user *kw_users_add(struct kw_users *users, const struct kw_arg *name, const struct kw_acl_context *context) {
    size_t at;
    if (search(users, name, &at)) return users->list[at];
    struct kw_user *user = kw_user_new(name, context);
    users->list = (struct kw_user **)kw_realloc((void *)users->list, (users->count + 1) * sizeof(struct kw_user *));
    for (size_t i = users->count++; i > at; i--) users->list[i] = users->list[i - 1];
    users->list[at] = user;
    if (kw_user_is_default(user)) users->default_user = user;
    return user;
}

bool kw_users_remove(struct kw_users *users, const struct kw_arg *name) {
    size_t at;
    if (!search(users, name, &at)) return false;
    KW_ASSERT(users->list[at] != users->default_user);
    kw_user_free(users->list[at]);
    for (users->count--; at < users->count; at++) users->list[at] = users->list[at + 1];
    return true;
}

void kw_users_change_default(struct kw_users *users, const char *rules, const struct kw_acl_context *context) {
    static const struct kw_arg name = {KW_DEFAULT_USER, sizeof(KW_DEFAULT_USER) - 1};
    struct kw_acl_error error;
    size_t count;
    struct kw_arg *args = kw_user_split_rules(rules, strlen(rules), &count);
    bool valid = kw_user_apply(kw_users_add(users, &name, context), args, count, context, &error);
    KW_ASSERT(valid);
    kw_free(args);
}

void kw_users_inherit_quotas(struct kw_users *users, const struct kw_users *older) {
    for (size_t i = 0; i < users->count; i++) {
        struct kw_user *user = users->list[i];
        const struct kw_user *before = kw_users_find_same(older, user);
        if (!before) continue;
        kw_quota_unref(user->quota);
        user->quota = kw_quota_ref(before->quota);
        for (enum kw_quota_kind kind = 0; kind < KW_QUOTA_KINDS; kind++) {
            if (user->limits[kind] != before->limits[kind]) kw_quota_reset(user->quota, kind);
        }
    }
}

/* ---- parsing and formatting */

struct reader {
    struct kw_users *users;
    const struct kw_acl_context *context;
    const char *source;
    unsigned line;
    struct kw_str *errors;
};

static void parse_user(struct reader *reader, const struct kw_arg *args, size_t count) {
    const struct kw_arg *name = &args[1];
    struct kw_acl_error error;
    if (count < 2 || !kw_arg_equals(args[0], "user")) {
        kw_str_printf(reader->errors, "%s:%u should start with user keyword followed by the username. ", reader->source,
                      reader->line);
    } else if (kw_arg_has_whitespace(name->data, name->len)) {
        /* Omit the name: if the line is separated by tabs, the name includes the password. */
        kw_str_printf(reader->errors, "%s:%u: username contains invalid characters. ", reader->source, reader->line);
    } else if (kw_users_find(reader->users, name)) {
        kw_str_printf(reader->errors, "WARNING: Duplicate user '%.*s' found on line %u. ", (int)name->len, name->data,
                      reader->line);
    } else if (!kw_user_apply(kw_users_add(reader->users, name, reader->context), args + 2, count - 2, reader->context,
                              &error)) {
        kw_str_printf(reader->errors, "%s:%u: %s. ", reader->source, reader->line,
                      error.message ? error.message : "Unmatched parenthesis in selector definition");
        kw_str_deinit(&error.rule);
    }
}

static void parse_line(struct reader *reader, const char *at, const char *end) {
    size_t count;
    reader->line++;
    while (at < end && kw_arg_has_whitespace(at, 1)) at++;
    while (at < end && kw_arg_has_whitespace(end - 1, 1)) end--;
    if (at == end || *at == '#') return;
    struct kw_arg *args = kw_user_split_rules(at, (size_t)(end - at), &count);
    size_t errors_len = reader->errors->len;
    parse_user(reader, args, count);
    if (reader->errors->len > errors_len && memmem(at, (size_t)(end - at), "\xc2\xa0", 2))
        kw_str_append_text(reader->errors, "That line has a no-break space. Replace it with a normal one. ");
    kw_free(args);
}

struct kw_users *kw_users_parse(const struct kw_arg *text, const char *source, const struct kw_acl_context *context,
                                struct kw_str *errors) {
    struct kw_users *users = kw_users_ref(kw_calloc(1, sizeof(*users)));
    struct reader reader = {users, context, source, 0, errors};
    kw_str_clear(errors);
    for (struct kw_arg rest = *text; rest.len > 0 && errors->len < ERRORS_MAX_BYTES;) {
        struct kw_arg line = kw_arg_cut(&rest, '\n');
        parse_line(&reader, line.data, line.data + line.len);
    }
    if (errors->len) {
        kw_users_unref(users);
        return NULL;
    }
    if (!users->default_user) kw_users_change_default(users, INITIAL_RULES, context);
    return users;
}

bool kw_users_default_is_initial(const struct kw_users *users) {
    struct kw_str text = {0};
    kw_acl_format_user(users->default_user, KW_FORM_CONFIG, &text);
    bool initial = strcmp(text.data, KW_DEFAULT_USER " " INITIAL_RULES) == 0;
    kw_str_deinit(&text);
    return initial;
}

void kw_users_describe(const struct kw_users *users, enum kw_acl_form form, struct kw_str *out) {
    for (size_t i = 0; i < users->count; i++) {
        const struct kw_user *user = users->list[i];
        if (form == KW_FORM_CONFIG && kw_user_is_default(user) && kw_users_default_is_initial(users)) continue;
        if (form != KW_FORM_CONFIG) kw_str_append_text(out, "user ");
        kw_acl_format_user(user, form, out);
        kw_str_append(out, "\n", 1);
    }
}

struct kw_users *kw_users_copy(const struct kw_users *users, const struct kw_acl_context *context) {
    struct kw_acl_context exact = {.requirepass = context->requirepass, .any_name = true, .shared = true};
    struct kw_str text = {0}, errors = {0};
    kw_users_describe(users, KW_FORM_SHARED, &text);
    struct kw_users *copy = kw_users_parse(&(struct kw_arg){text.data, text.len}, "", &exact, &errors);
    KW_ASSERT(copy);
    copy->state = users->state;
    kw_str_deinit(&text);
    return copy;
}
