/* Writes the families for the nodes: as a table for lua/scripts/keyspace/families.lua, and as a rule for the module. */
#include <ctype.h>
#include <limits.h>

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

/* Returns a byte of the text with which all names of the family begin, or -1 after its end. */
static int prefix_byte(const struct kw_family *family, size_t at) {
    if (at < family->before.len) return (unsigned char)family->before.data[at];
    at -= family->before.len;
    return !family->wildcard && at < family->tag.len ? (unsigned char)family->tag.data[at] : -1;
}

/* Returns true if no name can match the prefixes of both this family and an earlier one. */
static bool has_unique_prefix(const struct kw_family *list, size_t family) {
    for (size_t i = 0; i < family; i++) {
        size_t at = 0;
        while (prefix_byte(&list[i], at) >= 0 && prefix_byte(&list[i], at) == prefix_byte(&list[family], at)) at++;
        if (prefix_byte(&list[i], at) < 0 || prefix_byte(&list[family], at) < 0) return false;
    }
    return true;
}

void kw_family_append_rule(const struct kw_family *list, size_t count, struct kw_str *out) {
    kw_str_append_text(out, "KW.NAMES:*");
    for (size_t i = 0; i < count; i++) {
        const struct kw_family *family = &list[i];
        size_t tag_len = family->wildcard ? 0 : family->tag.len;
        if (!family->adds_tag) continue;
        if (!has_unique_prefix(list, i) || (family->before.len | tag_len | family->after.len) > UCHAR_MAX) {
            kw_str_deinit(out);
            return;
        }
        const unsigned char header[] = {(unsigned char)family->before.len, (unsigned char)tag_len,
                                        (unsigned char)family->after.len, family->open};
        kw_str_append(out, header, sizeof(header));
        kw_str_append(out, family->before.data, family->before.len);
        kw_str_append(out, family->tag.data, tag_len);
        kw_str_append(out, family->after.data, family->after.len);
    }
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
