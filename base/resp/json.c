/* Converts RESP to JSON by recursive descent. The static functions return NULL for input that cannot be converted. */
#include "base/resp/json.h"

#include "base/resp/cursor.h"

enum { DEPTH_MAX = 16 };

static json_t *read_value(struct kw_resp_cursor *cursor, unsigned depth);

static json_t *read_aggregate(struct kw_resp_cursor *cursor, const struct kw_resp_item *header, unsigned depth) {
    bool map = header->type == '%';
    json_t *result = map ? json_object() : json_array();
    for (uint64_t i = 0; i < header->count; i += map ? 2 : 1) {
        struct kw_resp_item key = {0};
        bool valid = !map || (kw_resp_next(cursor, &key) && key.type == '$' && !key.null);
        json_t *value = valid ? read_value(cursor, depth + 1) : NULL;
        if (!value) {
            json_decref(result);
            return NULL;
        }
        if (map)
            kw_json_set_bytes(result, key.at.data, key.at.len, value);
        else
            json_array_append_new(result, value);
    }
    return result;
}

static json_t *read_value(struct kw_resp_cursor *cursor, unsigned depth) {
    struct kw_resp_item item;
    long long number;
    if (depth > DEPTH_MAX || !kw_resp_next(cursor, &item)) return NULL;
    switch (item.null ? '_' : item.type) {
    case '_': return json_null();
    case '$':
    case '+': return kw_json_bytes(item.at.data, item.at.len);
    case ':': return kw_arg_int(&item.at, &number) ? json_integer(number) : NULL;
    case '*':
    case '~':
    case '%': return read_aggregate(cursor, &item, depth);
    default: return NULL;
    }
}

json_t *kw_json_from_resp(const char *resp, size_t len) {
    json_t *value = len > 0 ? read_value(&(struct kw_resp_cursor){resp, resp + len}, 0) : NULL;
    return value ? value : json_null();
}
