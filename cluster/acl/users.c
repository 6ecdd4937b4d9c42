/* Stores ACL users in a sorted array, and converts them to and from aclfile text. */
#include "cluster/acl/users.h"

#include <stdatomic.h>
#include <string.h>

#include "base/alloc.h"
#include "cluster/acl/user_change.h"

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
    for (size_t i = 0; i < users->count; i++) kw_user_unref(users->list[i]);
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

/* Returns a copy that has the same ID, and uses the requirepass of `context`. */
static struct kw_user *clone_user(const struct kw_user *user, const struct kw_acl_context *context) {
    const struct kw_acl_context exact = {.requirepass = context->requirepass, .any_name = true, .shared = true};
    struct kw_acl_error error;
    struct kw_str text = {0};
    size_t count;
    kw_acl_format_user(user, KW_FORM_SHARED, &text);
    struct kw_arg *words = kw_user_split_rules(text.data, text.len, &count);
    struct kw_user *clone = kw_user_new(&words[0], &exact);
    bool is_valid = kw_user_apply(clone, words + 1, count - 1, &exact, &error);
    KW_ASSERT(is_valid);
    kw_free(words);
    kw_str_deinit(&text);
    return clone;
}

/* Takes over the reference to `user`. */
static void replace_at(struct kw_users *users, size_t at, struct kw_user *user) {
    kw_user_unref(users->list[at]);
    users->list[at] = user;
    if (kw_user_is_default(user)) users->default_user = user;
}

struct kw_user *kw_users_add(struct kw_users *users, const struct kw_arg *name, const struct kw_acl_context *context) {
    size_t at;
    if (search(users, name, &at)) {
        bool is_shared = atomic_load(&users->list[at]->refs) > 1;
        if (is_shared) replace_at(users, at, clone_user(users->list[at], context));
        return users->list[at];
    }
    struct kw_user *user = kw_user_new(name, context);
    users->list = (struct kw_user **)kw_realloc((void *)users->list, (users->count + 1) * sizeof(struct kw_user *));
    memmove((void *)(users->list + at + 1), (void *)(users->list + at),
            (users->count++ - at) * sizeof(struct kw_user *));
    users->list[at] = user;
    if (kw_user_is_default(user)) users->default_user = user;
    return user;
}

bool kw_users_remove(struct kw_users *users, const struct kw_arg *name) {
    size_t at;
    if (!search(users, name, &at)) return false;
    KW_ASSERT(users->list[at] != users->default_user);
    kw_user_unref(users->list[at]);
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

/* ---- comparing two sets */

struct comparison {
    const struct kw_users *before, *after;
    size_t before_at, after_at;
    struct kw_user *was, *is; /* the two versions of a user; NULL in the set that lacks its name */
};

/* Advances to the next user that the sets do not share. Returns false at the end. */
static bool next_unshared(struct comparison *c) {
    do {
        c->was = c->before_at < c->before->count ? c->before->list[c->before_at] : NULL;
        c->is = c->after_at < c->after->count ? c->after->list[c->after_at] : NULL;
        int order = c->was && c->is && c->was != c->is ? strcmp(c->was->name, c->is->name) : 0;
        if (order < 0) c->is = NULL;
        if (order > 0) c->was = NULL;
        c->before_at += c->was != NULL;
        c->after_at += c->is != NULL;
    } while (c->was && c->was == c->is);
    return c->was || c->is;
}

void kw_users_inherit_quotas(struct kw_users *users, const struct kw_users *older) {
    for (struct comparison c = {.before = older, .after = users}; next_unshared(&c);) {
        if (!c.was || !c.is || c.was->id != c.is->id) continue;
        kw_quota_unref(c.is->quota);
        c.is->quota = kw_quota_ref(c.was->quota);
        for (enum kw_quota_kind kind = 0; kind < KW_QUOTA_KINDS; kind++) {
            if (c.is->limits[kind] != c.was->limits[kind]) kw_quota_reset(c.is->quota, kind);
        }
    }
}

bool kw_users_describe_change(const struct kw_users *users, const struct kw_users *before, struct kw_str *out) {
    struct kw_str was = {0}, is = {0};
    size_t count = 0;
    for (struct comparison c = {.before = before, .after = users}; count <= KW_USER_CHANGE_MAX && next_unshared(&c);) {
        kw_str_clear(&was);
        kw_str_clear(&is);
        if (c.was) kw_acl_format_user(c.was, KW_FORM_SHARED, &was);
        if (c.is) kw_acl_format_user(c.is, KW_FORM_SHARED, &is);
        if (kw_arg_same((struct kw_arg){was.data, was.len}, (struct kw_arg){is.data, is.len})) continue;
        count++;
        if (c.is) {
            kw_str_printf(out, "user %s\n", is.data);
        } else if (c.was) {
            kw_str_printf(out, "delete %s\n", c.was->name);
        }
    }
    kw_str_deinit(&was);
    kw_str_deinit(&is);
    return count <= KW_USER_CHANGE_MAX;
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

/* A line has all of a user's rules, so it starts from a new user. */
bool kw_users_apply_changes(struct kw_users *users, struct kw_arg changes, const struct kw_acl_context *context,
                            struct kw_str *errors) {
    struct reader reader = {users, context, "change", 0, errors};
    kw_str_clear(errors);
    while (changes.len > 0 && errors->len == 0) {
        struct kw_user_change_line line = kw_user_change_next(&changes);
        bool is_default = kw_arg_equals(line.name, KW_DEFAULT_USER);
        if (is_default) users->default_user = NULL;
        (void)kw_users_remove(users, &line.name);
        if (!kw_arg_equals(line.verb, "delete")) parse_line(&reader, line.text.data, line.text.data + line.text.len);
        if (!users->default_user) kw_str_append_text(errors, "The change leaves no default user. ");
    }
    return errors->len == 0;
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
    struct kw_users *copy = kw_users_ref(kw_calloc(1, sizeof(*copy)));
    copy->list = (struct kw_user **)kw_malloc(users->count * sizeof(struct kw_user *));
    copy->count = users->count;
    copy->state = users->state;
    copy->default_user = clone_user(users->default_user, context);
    for (size_t i = 0; i < users->count; i++)
        copy->list[i] = users->list[i] == users->default_user ? copy->default_user : kw_user_ref(users->list[i]);
    return copy;
}
