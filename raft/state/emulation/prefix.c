/* Which names are served here: see kw_recipe_name_matches. */
#include <string.h>

#include "base/glob.h"
#include "raft/state/emulation/emulation.h"

static bool is_pattern(const struct kw_arg *word) {
    for (size_t i = 0; i < word->len; i++) {
        char c = word->data[i];
        if (c == '*' || c == '?' || c == '[') return true;
    }
    return false;
}

static bool joins_words(char c) {
    return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || c == '_';
}

static bool stands_in(const struct kw_arg *word, const struct kw_arg *name) {
    for (size_t at = 0; at + word->len <= name->len; at++) {
        if (at > 0 && joins_words(name->data[at - 1])) continue;
        if (memcmp(name->data + at, word->data, word->len) == 0) return true;
    }
    return false;
}

static bool word_matches(const struct kw_arg *word, const struct kw_arg *name) {
    if (!is_pattern(word)) return stands_in(word, name);
    return kw_glob_match(word->data, word->len, name->data, name->len, false);
}

bool kw_recipe_name_matches(const struct kw_arg *prefixes, const struct kw_arg *name) {
    for (size_t at = 0; at < prefixes->len;) {
        size_t end = at;
        while (end < prefixes->len && prefixes->data[end] != ' ') end++;
        struct kw_arg word = {prefixes->data + at, end - at};
        if (word.len > 0 && word_matches(&word, name)) return true;
        at = end + 1;
    }
    return false;
}
