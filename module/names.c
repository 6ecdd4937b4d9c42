/* The rules of key families must agree with cluster/keyspace/family.c. tests/unit/cluster/test_family.c checks that. */
#include "module/names.h"

#include <string.h>

#include "base/key_patterns.h"

enum { HEADER_BYTES = 4 };

typedef struct {
    kw_text before, tag, after;
    bool is_open;
} family;

static bool read_family(kw_text *rule, family *f) {
    const unsigned char *header = (const unsigned char *)rule->bytes;
    if (rule->length < HEADER_BYTES || rule->length - HEADER_BYTES < (size_t)header[0] + header[1] + header[2])
        return false;
    const char *texts = rule->bytes + HEADER_BYTES;
    *f = (family){{texts, header[0]},
                  {texts + header[0], header[1]},
                  {texts + header[0] + header[1], header[2]},
                  header[3] & KW_PATTERN_OPEN};
    *rule = kw_text_from(*rule, HEADER_BYTES + f->before.length + f->tag.length + f->after.length);
    return true;
}

static bool has_at(kw_text name, size_t at, kw_text part) {
    return at + part.length <= name.length && memcmp(name.bytes + at, part.bytes, part.length) == 0;
}

/* Returns the offset of the text after the tag, if the tag is at `from` and is followed by `gap` more bytes. Otherwise
 * 0. */
static size_t match_tag(const family *f, kw_text name, size_t from, size_t gap) {
    size_t at = from + f->tag.length + gap;
    if (from >= name.length || !has_at(name, from, f->tag)) return 0;
    if (f->tag.length == 0) {
        const char *end = f->after.length ? memchr(name.bytes + from, f->after.bytes[0], name.length - from)
                                          : name.bytes + name.length;
        if (!end || end <= name.bytes + at || name.bytes[from] == '}') return 0;
        at = (size_t)(end - name.bytes);
    }
    return has_at(name, at, f->after) && (f->is_open || name.length == at + f->after.length) ? at : 0;
}

kw_name_result kw_name_store(kw_text rule, kw_text name, char *buffer, size_t *length) {
    if (rule.length == 0) return KW_NAME_UNCHANGED;
    bool is_prefix = rule.bytes[0] == '=';
    rule = kw_text_from(rule, 1);
    if (is_prefix) {
        memcpy(mempcpy(buffer, rule.bytes, rule.length), name.bytes, name.length);
        *length = rule.length + name.length;
        return KW_NAME_CHANGED;
    }
    kw_name_result result = KW_NAME_UNCHANGED;
    for (family f; read_family(&rule, &f);) {
        if (!has_at(name, 0, f.before)) continue;
        size_t from = f.before.length, at = match_tag(&f, name, from, 0);
        if (at) {
            memcpy(buffer, name.bytes, from);
            buffer[from] = '{';
            memcpy(buffer + from + 1, name.bytes + from, at - from);
            buffer[at + 1] = '}';
            memcpy(buffer + at + 2, name.bytes + at, name.length - at);
            *length = name.length + 2;
            return KW_NAME_CHANGED;
        }
        at = has_at(name, from, KW_TEXT("{")) ? match_tag(&f, name, from + 1, 1) : 0;
        if (at && name.bytes[at - 1] == '}') result = KW_NAME_COLLIDES;
    }
    return result;
}
