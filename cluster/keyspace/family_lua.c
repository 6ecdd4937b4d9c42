/* Writes the families as a Lua table. lua/scripts/keyspace/families.lua describes its fields. */
#include <ctype.h>
#include <string.h>

#include "cluster/keyspace/family_internal.h"

/* Appends a Lua string literal. Escapes every byte that could end the literal or look like code. */
static void append_string(struct kw_str *out, const struct kw_pattern_part *text) {
    kw_str_append(out, "'", 1);
    for (size_t i = 0; i < text->len; i++) {
        unsigned char byte = (unsigned char)text->data[i];
        if (isalnum(byte) || byte == ':' || byte == '-' || byte == '_')
            kw_str_append(out, &text->data[i], 1);
        else
            kw_str_printf(out, "\\%03u", byte);
    }
    kw_str_append(out, "'", 1);
}

/* Returns true if no name can match the prefixes of both this family and an earlier one. */
static bool has_unique_prefix(const struct kw_family *list, size_t family) {
    const struct kw_pattern_part *prefix = &list[family].before;
    for (size_t i = 0; i < family; i++) {
        const struct kw_pattern_part *other = &list[i].before;
        if (memcmp(prefix->data, other->data, prefix->len < other->len ? prefix->len : other->len) == 0) return false;
    }
    return true;
}

bool kw_families_affect_scripts(const struct kw_families *families) {
    for (size_t i = 0; i < families->count; i++) {
        if (families->list[i].adds_tag) return true;
    }
    return families->strictest.stream_maxlen != 0;
}

void kw_family_append_lua(const struct kw_family *list, size_t count, struct kw_str *out) {
    kw_str_append_text(out, "{");
    for (size_t i = 0; i < count; i++) {
        const struct kw_family *family = &list[i];
        kw_str_append_text(out, "{before=");
        append_string(out, &family->before);
        kw_str_append_text(out, ",after=");
        append_string(out, &family->after);
        if (!family->wildcard) {
            kw_str_append_text(out, ",tag=");
            append_string(out, &family->tag);
        }
        if (family->open) kw_str_append_text(out, ",open=true");
        if (family->adds_tag) kw_str_append_text(out, ",tags=true");
        if (has_unique_prefix(list, i)) kw_str_append_text(out, ",first=true");
        if (family->rules.stream_maxlen) kw_str_printf(out, ",stream_maxlen='%lld'", family->rules.stream_maxlen);
        kw_str_append_text(out, "},");
    }
    kw_str_append_text(out, "}");
}
