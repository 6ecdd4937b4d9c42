/*
 * Converts RESP to JSON text by recursive descent. It builds no Jansson tree, which takes several times as long and
 * would delay the heartbeats of a metadata leader. The static functions return false for input that cannot be
 * converted.
 */
#include "base/resp/json.h"

#include "base/printable.h"
#include "base/resp/resp.h"

enum { DEPTH_MAX = 16 };

static bool needs_escaping(struct kw_arg text) {
    for (size_t i = 0; i < text.len; i++) {
        if (text.data[i] < ' ' || text.data[i] > '~' || text.data[i] == '"' || text.data[i] == '\\') return true;
    }
    return false;
}

/* The status page shows these strings, and some of them come from clients. */
static void append_string(struct kw_str *out, struct kw_arg text) {
    if (needs_escaping(text)) {
        struct kw_str shown = {0};
        kw_printable_append(&shown, text);
        kw_json_append(out, kw_json_bytes(shown.data, shown.len));
        kw_str_deinit(&shown);
        return;
    }
    kw_str_append(out, "\"", 1);
    kw_str_append(out, text.data, text.len);
    kw_str_append(out, "\"", 1);
}

static bool append_key(struct kw_str *out, struct kw_resp_cursor *cursor) {
    struct kw_resp_item key;
    if (!kw_resp_next(cursor, &key) || key.type != '$' || key.null) return false;
    append_string(out, key.at);
    kw_str_append(out, ":", 1);
    return true;
}

static bool append_value(struct kw_str *out, struct kw_resp_cursor *cursor, unsigned depth) {
    struct kw_resp_item item;
    long long number;
    if (depth > DEPTH_MAX || !kw_resp_next(cursor, &item)) return false;
    switch (item.null ? '_' : item.type) {
    case '_': kw_str_append_text(out, "null"); return true;
    case '$':
    case '+': append_string(out, item.at); return true;
    case ':':
        if (!kw_arg_int(&item.at, &number)) return false;
        kw_str_append(out, item.at.data, item.at.len); /* only the canonical form parses */
        return true;
    case '*':
    case '~':
    case '%': break;
    default: return false;
    }
    bool map = item.type == '%';
    kw_str_append(out, map ? "{" : "[", 1);
    for (uint64_t i = 0; i < item.count; i += map ? 2 : 1) {
        if (i > 0) kw_str_append(out, ",", 1);
        if ((map && !append_key(out, cursor)) || !append_value(out, cursor, depth + 1)) return false;
    }
    kw_str_append(out, map ? "}" : "]", 1);
    return true;
}

void kw_resp_json_append(struct kw_str *out, const char *resp, size_t len) {
    size_t start = out->len;
    if (len > 0 && append_value(out, &(struct kw_resp_cursor){resp, resp + len}, 0)) return;
    out->len = start;
    kw_str_append_text(out, "null");
}
