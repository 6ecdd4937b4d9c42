/* Adapts arbitrary bytes and numbers to what Jansson accepts. See json.h. */
#include "base/json.h"

#include <string.h>

#include "base/alloc.h"
#include "base/utf8.h"

/* Runs before main, so that every program and test uses the same allocator from its first JSON value on. */
__attribute__((constructor)) static void set_allocator(void) {
    json_set_alloc_funcs(kw_malloc, kw_free);
}

/* Returns a copy of `bytes` that is valid UTF-8. Its data is never NULL. */
static struct kw_str to_utf8(const char *bytes, size_t len, bool allow_nul) {
    struct kw_str text = {0};
    kw_str_append_text(&text, "");
    for (size_t i = 0; i < len;) {
        size_t valid = bytes[i] || allow_nul ? kw_utf8_decode((struct kw_arg){bytes + i, len - i}, NULL) : 0;
        if (valid)
            kw_str_append(&text, bytes + i, valid);
        else
            kw_str_append_text(&text, "\xef\xbf\xbd");
        i += valid ? valid : 1;
    }
    return text;
}

json_t *kw_json_bytes(const char *bytes, size_t len) {
    json_t *value = json_stringn(bytes, len);
    if (value) return value;
    struct kw_str text = to_utf8(bytes, len, true);
    value = json_stringn_nocheck(text.data, text.len);
    kw_str_deinit(&text);
    return value;
}

json_t *kw_json_text(const char *text) {
    return text ? kw_json_bytes(text, strlen(text)) : json_null();
}

json_t *kw_json_uint(uint64_t value) {
    return value <= INT64_MAX ? json_integer((json_int_t)value) : json_real((double)value);
}

void kw_json_set_bytes(json_t *object, const char *key, size_t key_len, json_t *value) {
    struct kw_str text = to_utf8(key, key_len, false); /* Jansson 2.13 takes keys as C strings */
    json_object_set_new_nocheck(object, text.data, value);
    kw_str_deinit(&text);
}

static int append_chunk(const char *chunk, size_t len, void *out) {
    kw_str_append(out, chunk, len);
    return 0;
}

void kw_json_append(struct kw_str *out, json_t *value) {
    json_dump_callback(value ? value : json_null(), append_chunk, out,
                       JSON_COMPACT | JSON_ENCODE_ANY | JSON_REAL_PRECISION(15));
    json_decref(value);
}
