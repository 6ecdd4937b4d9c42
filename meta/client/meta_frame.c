/* Parses frames from the metadata service in place. Only the RESP2 conversion allocates, for its output. */
#include "meta/client/meta_frame.h"

#include <string.h>

#include "base/error.h"
#include "base/resp/resp.h"

enum { ERROR_TEXT_MAX = 160 };

static bool next_text(struct kw_resp_cursor *c, struct kw_arg *out) {
    struct kw_resp_item item;
    if (!kw_resp_next(c, &item) || item.null || (item.type != '$' && item.type != '+')) return false;
    *out = item.at;
    return true;
}

/* Reads an integer or a string of digits. */
static bool next_number(struct kw_resp_cursor *c, uint64_t *out) {
    struct kw_resp_item item;
    if (!kw_resp_next(c, &item) || item.null || (item.type != ':' && item.type != '$')) return false;
    size_t number = kw_arg_digits(item.at.data, item.at.data + item.at.len);
    *out = number;
    return number != SIZE_MAX;
}

/* ---- pushes ---- */

/* Reads the fields of a push into `out`, as described by `layout` in push_types. */
static bool parse_fields(struct kw_meta_push *out, struct kw_resp_cursor *c, const char *layout) {
    bool ok = true;
    for (; ok && *layout; layout++) {
        switch (*layout) {
        case 'n': ok = next_number(c, &out->number); break;
        case 'r': ok = next_number(c, &out->term); break;
        case 'i': ok = next_number(c, &out->leader_id); break;
        case 'l': ok = next_text(c, &out->leader); break;
        case 'b': ok = next_text(c, &out->bytes); break;
        default: ok = next_text(c, &out->text); break;
        }
    }
    return ok;
}

/* The layout has one letter per required field: number, leader ID, leader, Raft term, bytes or text. */
static const struct push_type {
    const char *name, *layout;
    enum kw_meta_push_kind kind;
} push_types[] = {
    {"alive", "nilr", KW_META_PUSH_ALIVE},   {"lock", "bt", KW_META_PUSH_LOCK},
    {"map", "ntb", KW_META_PUSH_MAP},        {"fence", "nb", KW_META_PUSH_FENCE},
    {"leaving", "nb", KW_META_PUSH_LEAVING}, {"flush", "n", KW_META_PUSH_FLUSH},
    {"move", "nb", KW_META_PUSH_MIGRATION},  {"report", "", KW_META_PUSH_REPORT},
    {"config", "", KW_META_PUSH_CONFIG},     {"families", "", KW_META_PUSH_FAMILIES},
    {"users", "", KW_META_PUSH_USERS},       {"ask", "nb", KW_META_PUSH_ASK},
    {"suspect", "nb", KW_META_PUSH_SUSPECT},
};

static int parse_push(struct kw_meta_push *out, struct kw_resp_cursor *c, const struct push_type *type,
                      uint64_t fields) {
    if (fields < strlen(type->layout) || !parse_fields(out, c, type->layout)) return KW_EPROTOCOL;
    bool diff = type->kind == KW_META_PUSH_MAP && !kw_arg_equals(out->text, "full");
    if (diff && !kw_arg_equals(out->text, "diff")) return KW_EPROTOCOL;
    out->kind = diff ? KW_META_PUSH_DIFF : type->kind;
    return 0;
}

int kw_meta_frame_parse_push(struct kw_meta_push *out, const char *frame, size_t len) {
    struct kw_resp_cursor c = {frame, frame + len};
    struct kw_resp_item head;
    struct kw_arg subject, topic;
    *out = (struct kw_meta_push){.kind = KW_META_PUSH_OTHER};
    if (!kw_resp_next(&c, &head) || head.type != '>' || head.count < 1 || !next_text(&c, &subject)) return KW_EPROTOCOL;
    if (!kw_arg_equals(subject, "keyway")) return 0;
    if (head.count < 2 || !next_text(&c, &topic)) return KW_EPROTOCOL;
    for (size_t i = 0; i < KW_ARRAY_LEN(push_types); i++) {
        if (kw_arg_equals(topic, push_types[i].name)) return parse_push(out, &c, &push_types[i], head.count - 2);
    }
    return 0;
}

/* ---- replies ---- */

/* Advances to the value of `name` in a map whose header was read. Returns false if it is missing. */
static bool find_field(struct kw_resp_cursor *c, const struct kw_resp_item *map, const char *name) {
    if (map->type != '%') return false;
    for (uint64_t i = 0; i < map->count; i += 2) {
        struct kw_resp_item key;
        if (!kw_resp_next(c, &key) || key.count > 0) return false;
        if ((key.type == '$' || key.type == '+') && kw_arg_equals(key.at, name)) return true;
        if (!kw_resp_skip(c, 1)) return false;
    }
    return false;
}

void kw_meta_frame_each_member(const char *frame, size_t len, kw_meta_member_fn *fn, void *ctx) {
    struct kw_resp_cursor c = {frame, frame + len};
    struct kw_resp_item status, members, member;
    if (!kw_resp_next(&c, &status) || !find_field(&c, &status, "members") || !kw_resp_next(&c, &members) ||
        members.type != '*')
        return;
    for (uint64_t i = 0; i < members.count; i++) {
        struct kw_resp_cursor inside = c;
        struct kw_arg address;
        if (!kw_resp_next(&inside, &member)) return;
        if (find_field(&inside, &member, "address") && next_text(&inside, &address)) fn(ctx, address.data, address.len);
        if (!kw_resp_skip(&c, 1)) return;
    }
}

bool kw_meta_frame_is_notleader(const char *frame, size_t len, struct kw_arg *address) {
    static const char code[] = "-NOTLEADER ";
    size_t code_len = sizeof(code) - 1;
    if (!kw_resp_is_error(frame, len, "NOTLEADER") || len <= code_len) return false;
    *address = (struct kw_arg){frame + code_len, 0};
    while (code_len + address->len < len && (unsigned char)address->data[address->len] > ' ') address->len++;
    return true;
}

int kw_meta_frame_rejection(const char *frame, size_t len) {
    static const struct {
        const char *start;
        int code;
    } rejections[] = {
        {"NOTLEADER", KW_ENOTLEADER},
        {"NOLEADER", KW_ENOTLEADER},
        {"NOQUORUM", KW_ENOTLEADER},
        {"BUSY", KW_ELIMIT},
        {"INDOUBT", KW_EINDOUBT},
        {"LOADING", KW_ECLOSED},
        {"TIMEOUT", KW_ECLOSED},
        {"ERR No metadata node is reachable.", KW_ECLOSED}, /* these two come from a proxy */
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(rejections) && frame[0] == '-'; i++) {
        if (kw_resp_is_error(frame, len, rejections[i].start)) return rejections[i].code;
    }
    return 0;
}

struct kw_arg kw_meta_frame_error_text(const char *frame, size_t len) {
    struct kw_arg text = {frame + 1, 0};
    while (text.len < ERROR_TEXT_MAX && text.len + 1 < len && (unsigned char)text.data[text.len] >= ' ') text.len++;
    return text;
}

/* ---- RESP2 ---- */

int kw_meta_frame_to_resp2(struct kw_str *out, const char *frame, size_t len) {
    struct kw_resp_cursor c = {frame, frame + len};
    struct kw_resp_item item;
    for (const char *start = frame; start < c.end; start = c.at) {
        if (!kw_resp_next(&c, &item)) return KW_EPROTOCOL;
        switch (item.type) {
        case '|':
            if (!kw_resp_skip(&c, item.count)) return KW_EPROTOCOL;
            break;
        case '%':
        case '~':
        case '>': kw_str_resp_array(out, (size_t)item.count); break;
        case '_': kw_str_resp_nil(out); break;
        case '#': kw_str_resp_int(out, item.at.len > 0 && item.at.data[0] == 't'); break;
        case '!': kw_str_resp_error(out, "%.*s", (int)item.at.len, item.at.data); break;
        case ',':
        case '(': kw_str_resp_bulk(out, item.at.data, item.at.len); break;
        case '=':
            if (item.at.len < 4) return KW_EPROTOCOL;
            kw_str_resp_bulk(out, item.at.data + 4, item.at.len - 4);
            break;
        default: kw_str_append(out, start, (size_t)(c.at - start)); break; /* the same in both protocols */
        }
    }
    return 0;
}
