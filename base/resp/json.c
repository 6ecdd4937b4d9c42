/* See json.h. */
#include "base/resp/json.h"

#include "base/resp/cursor.h"

enum { DEPTH_MAX = 16 };

/* Bytes of the character at `text`; 0: it is no UTF-8 (RFC 3629: shortest form, no surrogates, up to U+10FFFF). */
static size_t character_len(const char *text, size_t len) {
    const unsigned char *at = (const unsigned char *)text;
    size_t want = at[0] < 0x80 ? 1 : at[0] < 0xc2 ? 0 : at[0] < 0xe0 ? 2 : at[0] < 0xf0 ? 3 : at[0] < 0xf5 ? 4 : 0;
    if (want > len) return 0;
    for (size_t i = 1; i < want; i++) {
        if ((at[i] & 0xc0) != 0x80) return 0;
    }
    if (want == 3 && ((at[0] == 0xe0 && at[1] < 0xa0) || (at[0] == 0xed && at[1] > 0x9f))) return 0;
    if (want == 4 && ((at[0] == 0xf0 && at[1] < 0x90) || (at[0] == 0xf4 && at[1] > 0x8f))) return 0;
    return want;
}

void kw_json_string(struct kw_str *out, const char *text, size_t len) {
    kw_str_append_text(out, "\"");
    for (size_t i = 0; i < len;) {
        unsigned char c = (unsigned char)text[i];
        size_t whole = character_len(text + i, len - i);
        if (c == '"' || c == '\\')
            kw_str_printf(out, "\\%c", c);
        else if (c < 0x20)
            kw_str_printf(out, "\\u%04x", c);
        else if (whole == 0)
            kw_str_append_text(out, "\\ufffd");
        else
            kw_str_append(out, text + i, whole);
        i += whole == 0 ? 1 : whole;
    }
    kw_str_append_text(out, "\"");
}

static bool put_value(struct kw_str *out, struct kw_resp_cursor *c, unsigned depth);

static bool put_name(struct kw_str *out, struct kw_resp_cursor *c) {
    struct kw_resp_item name;
    if (!kw_resp_next(c, &name) || name.type != '$' || name.null) return false;
    kw_json_string(out, name.at.data, name.at.len);
    kw_str_append_text(out, ":");
    return true;
}

static bool put_members(struct kw_str *out, struct kw_resp_cursor *c, const struct kw_resp_item *of, unsigned depth) {
    bool map = of->type == '%';
    kw_str_append_text(out, map ? "{" : "[");
    for (uint64_t i = 0; i < of->count; i += map ? 2 : 1) {
        if (i > 0) kw_str_append_text(out, ",");
        if ((map && !put_name(out, c)) || !put_value(out, c, depth + 1)) return false;
    }
    kw_str_append_text(out, map ? "}" : "]");
    return true;
}

static bool put_value(struct kw_str *out, struct kw_resp_cursor *c, unsigned depth) {
    struct kw_resp_item item;
    long long number;
    if (depth > DEPTH_MAX || !kw_resp_next(c, &item)) return false;
    switch (item.null ? '_' : item.type) {
    case '_': kw_str_append_text(out, "null"); return true;
    case '$':
    case '+': kw_json_string(out, item.at.data, item.at.len); return true;
    case ':':
        if (!kw_arg_int(&item.at, &number)) return false;
        kw_str_printf(out, "%lld", number);
        return true;
    case '*':
    case '~':
    case '%': return put_members(out, c, &item, depth);
    default: return false;
    }
}

void kw_json_of_resp(struct kw_str *out, const char *resp, size_t len) {
    size_t before = out->len;
    if (len > 0 && put_value(out, &(struct kw_resp_cursor){resp, resp + len}, 0)) return;
    out->len = before;
    kw_str_append_text(out, "null");
}
