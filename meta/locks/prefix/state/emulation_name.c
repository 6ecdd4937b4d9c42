/* Matches key names against `lock-prefix`. The rules are described at kw_emulation_name_matches. */
#include <string.h>

#include "base/glob.h"
#include "meta/locks/prefix/state/emulation.h"

static bool is_pattern(const struct kw_arg *prefix) {
    for (size_t i = 0; i < prefix->len; i++) {
        char c = prefix->data[i];
        if (c == '*' || c == '?' || c == '[') return true;
    }
    return false;
}

static bool is_word_char(char c) {
    return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || c == '_';
}

static bool occurs_at_boundary(const struct kw_arg *prefix, const struct kw_arg *name) {
    for (size_t at = 0; at + prefix->len <= name->len; at++) {
        if (at > 0 && is_word_char(name->data[at - 1])) continue;
        if (memcmp(name->data + at, prefix->data, prefix->len) == 0) return true;
    }
    return false;
}

static bool prefix_matches(const struct kw_arg *prefix, const struct kw_arg *name) {
    if (!is_pattern(prefix)) return occurs_at_boundary(prefix, name);
    return kw_glob_match(prefix->data, prefix->len, name->data, name->len, false);
}

bool kw_emulation_name_matches(const struct kw_arg *prefixes, const struct kw_arg *name) {
    for (struct kw_arg rest = *prefixes; rest.len > 0;) {
        struct kw_arg prefix = kw_arg_cut(&rest, ' ');
        if (prefix.len > 0 && prefix_matches(&prefix, name)) return true;
    }
    return false;
}
