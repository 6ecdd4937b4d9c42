/* Writes the families for the nodes: as a table for lua/scripts/keyspace/families.lua, and for the module. */
#include "base/hash.h"
#include "cluster/keyspace/family_internal.h"
#include "lua/scripts/embedded.h"

/* A script's call carries its rule, which the module reads from the start each time. */
enum { RULE_FAMILIES_MAX = 8 };

/* Returns a byte of the text with which all names of the pattern begin, or -1 after its end. */
static int prefix_byte(const struct kw_pattern *parts, size_t at) {
    if (at < parts->before.len) return (unsigned char)parts->before.data[at];
    at -= parts->before.len;
    return at < parts->tag.len ? (unsigned char)parts->tag.data[at] : -1;
}

/* Returns true if no name can match the prefixes of both this family and an earlier one. */
static bool has_unique_prefix(const struct kw_family *list, size_t family) {
    for (size_t i = 0; i < family; i++) {
        const struct kw_pattern *earlier = &list[i].parts, *parts = &list[family].parts;
        size_t at = 0;
        while (prefix_byte(earlier, at) >= 0 && prefix_byte(earlier, at) == prefix_byte(parts, at)) at++;
        if (prefix_byte(earlier, at) < 0 || prefix_byte(parts, at) < 0) return false;
    }
    return true;
}

static void append_encoded(struct kw_str *out, const struct kw_pattern *parts) {
    const unsigned char header[KW_PATTERN_HEADER] = {(unsigned char)parts->before.len, (unsigned char)parts->tag.len,
                                                     (unsigned char)parts->after.len, (unsigned char)parts->flags};
    kw_str_append(out, header, sizeof(header));
    kw_str_append(out, parts->before.data, parts->before.len);
    kw_str_append(out, parts->tag.data, parts->tag.len);
    kw_str_append(out, parts->after.data, parts->after.len);
}

static void append_field(struct kw_str *out, const char *name, struct kw_arg text) {
    kw_str_printf(out, "%s=", name);
    kw_lua_append_string(out, text.data, text.len);
    kw_str_append_text(out, ",");
}

static void append_table(struct kw_str *out, const struct kw_family *family, bool is_first) {
    kw_str_append_text(out, "{");
    append_field(out, "before", family->parts.before);
    append_field(out, "after", family->parts.after);
    if (!(family->parts.flags & KW_PATTERN_WILDCARD)) append_field(out, "tag", family->parts.tag);
    if (family->parts.flags & KW_PATTERN_OPEN) kw_str_append_text(out, "open=true,");
    if (family->parts.flags & KW_PATTERN_ADDS_TAG) kw_str_append_text(out, "tags=true,");
    if (is_first) kw_str_append_text(out, "first=true,");
    if (family->rules.stream_maxlen) kw_str_printf(out, "stream_maxlen='%lld',", family->rules.stream_maxlen);
    kw_str_append_text(out, "},");
}

void kw_families_encode(struct kw_families *families) {
    size_t count = kw_families_count(families);
    bool has_rule = count <= RULE_FAMILIES_MAX;
    kw_str_append_text(&families->rule, "KW.NAMES:*");
    kw_str_append_text(&families->lua, "{");
    for (size_t i = 0; i < families->count; i++) {
        const struct kw_family *family = &families->list[i];
        append_encoded(&families->encoded, &family->parts);
        if (i >= count) continue;
        bool is_first = count <= RULE_FAMILIES_MAX && has_unique_prefix(families->list, i);
        append_table(&families->lua, family, is_first);
        if (!(family->parts.flags & KW_PATTERN_ADDS_TAG)) continue;
        has_rule &= is_first;
        append_encoded(&families->rule, &family->parts);
    }
    kw_str_append_text(&families->lua, "}");
    if (!has_rule) kw_str_deinit(&families->rule);
    if (count) families->hash = kw_fnv1a_text(KW_FNV1A_INIT, families->lua.data);
}

uint64_t kw_families_hash(const struct kw_families *families) {
    return families->hash;
}

void kw_families_use_nodes(struct kw_families *families) {
    if (!families->rule.data) kw_str_append_text(&families->rule, "KW.NAMES:@");
}

bool kw_families_affect_scripts(const struct kw_families *families) {
    for (size_t i = 0; i < families->count; i++) {
        if (families->list[i].parts.flags & KW_PATTERN_ADDS_TAG) return true;
    }
    return families->strictest.stream_maxlen != 0;
}
