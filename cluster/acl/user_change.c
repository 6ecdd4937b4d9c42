/* Validates a change, and applies it to the text of an aclfile. */
#include "cluster/acl/user_change.h"

#include "cluster/acl/user.h"

struct lines {
    struct kw_user_change_line items[KW_USER_CHANGE_MAX];
    size_t count;
};

struct kw_user_change_line kw_user_change_next(struct kw_arg *rest) {
    struct kw_arg text = kw_arg_cut(rest, '\n');
    while (text.len > 0 && kw_arg_has_whitespace(text.data, 1)) text = (struct kw_arg){text.data + 1, text.len - 1};
    while (text.len > 0 && kw_arg_has_whitespace(text.data + text.len - 1, 1)) text.len--;

    struct kw_user_change_line line = {.text = text};
    line.verb = kw_arg_cut(&text, ' ');
    line.name = kw_arg_cut(&text, ' ');
    return line;
}

static bool has_user(const struct lines *lines, struct kw_arg name) {
    for (size_t i = 0; i < lines->count; i++) {
        if (kw_arg_same(lines->items[i].name, name)) return true;
    }
    return false;
}

static bool read_change(struct lines *lines, struct kw_arg change) {
    lines->count = 0;
    while (change.len > 0) {
        struct kw_user_change_line line = kw_user_change_next(&change);
        bool deletes = kw_arg_equals(line.verb, "delete") && !kw_arg_equals(line.name, KW_DEFAULT_USER);
        if (!deletes && !kw_arg_equals(line.verb, "user")) return false;
        if (lines->count == KW_USER_CHANGE_MAX || has_user(lines, line.name)) return false;
        lines->items[lines->count++] = line;
    }
    return true;
}

bool kw_user_change_is_valid(struct kw_arg change) {
    struct lines lines;
    return read_change(&lines, change);
}

static void append_line(struct kw_str *out, struct kw_arg text) {
    kw_str_append(out, text.data, text.len);
    kw_str_append(out, "\n", 1);
}

void kw_user_change_apply(struct kw_arg users, struct kw_arg change, struct kw_str *out) {
    struct lines changed;
    bool is_valid = read_change(&changed, change);
    KW_ASSERT(is_valid);
    while (users.len > 0) {
        struct kw_user_change_line line = kw_user_change_next(&users);
        bool is_replaced = has_user(&changed, line.name) && kw_arg_equals(line.verb, "user");
        if (!is_replaced) append_line(out, line.text);
    }
    for (size_t i = 0; i < changed.count; i++) {
        if (kw_arg_equals(changed.items[i].verb, "user")) append_line(out, changed.items[i].text);
    }
}
