/* Writes the families as a Lua table. lua/scripts/keyspace/families.lua describes its fields. */
#include <ctype.h>
#include <string.h>

#include "cluster/keyspace/family_internal.h"

/* As a string of Lua. Whatever might end it, or look like code, is written as a number. */
static void put_text(struct kw_str *out, const struct kw_piece *text) {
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

/* Whether no name can begin as this family's and as that of an earlier one. */
static bool is_sure(const struct kw_family *list, size_t family) {
    const struct kw_piece *own = &list[family].before;
    for (size_t i = 0; i < family; i++) {
        const struct kw_piece *other = &list[i].before;
        if (memcmp(own->data, other->data, own->len < other->len ? own->len : other->len) == 0) return false;
    }
    return true;
}

bool kw_families_affect_scripts(const struct kw_families *families) {
    for (size_t i = 0; i < families->count; i++) {
        if (families->list[i].tags) return true;
    }
    return families->strictest.stream_maxlen != 0;
}

void kw_family_put_lua(const struct kw_family *list, size_t count, struct kw_str *out) {
    kw_str_append_text(out, "{");
    for (size_t i = 0; i < count; i++) {
        const struct kw_family *family = &list[i];
        kw_str_append_text(out, "{before=");
        put_text(out, &family->before);
        kw_str_append_text(out, ",after=");
        put_text(out, &family->after);
        if (!family->any) {
            kw_str_append_text(out, ",tag=");
            put_text(out, &family->tag);
        }
        if (family->open) kw_str_append_text(out, ",open=true");
        if (family->tags) kw_str_append_text(out, ",tags=true");
        if (is_sure(list, i)) kw_str_append_text(out, ",first=true");
        if (family->rules.stream_maxlen) kw_str_printf(out, ",stream_maxlen='%lld'", family->rules.stream_maxlen);
        kw_str_append_text(out, "},");
    }
    kw_str_append_text(out, "}");
}
