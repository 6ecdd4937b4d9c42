/* Adapts arbitrary bytes and numbers to what Jansson accepts. See json.h. */
#include "base/json.h"

#include <string.h>

#include "base/alloc.h"

/* Runs before main, so that every program and test uses the same allocator from its first JSON value on. */
__attribute__((constructor)) static void set_allocator(void) {
    json_set_alloc_funcs(kw_malloc, kw_free);
}

/* Returns the length of the UTF-8 sequence at `text`, or 0 if it is invalid under RFC 3629. */
static size_t utf8_sequence_len(const char *text, size_t len) {
    const unsigned char *at = (const unsigned char *)text;
    size_t want = at[0] < 0x80 ? 1 : at[0] < 0xc2 ? 0 : at[0] < 0xe0 ? 2 : at[0] < 0xf0 ? 3 : at[0] < 0xf5 ? 4 : 0;
    if (want > len) return 0;
    for (size_t i = 1; i < want; i++) {
        if ((at[i] & 0xc0) != 0x80) return 0;
    }
    /* Reject overlong forms, surrogates, and code points above U+10FFFF. */
    if (want == 3 && ((at[0] == 0xe0 && at[1] < 0xa0) || (at[0] == 0xed && at[1] > 0x9f))) return 0;
    if (want == 4 && ((at[0] == 0xf0 && at[1] < 0x90) || (at[0] == 0xf4 && at[1] > 0x8f))) return 0;
    return want;
}

/* Returns a copy of `bytes` that is valid UTF-8. Its data is never NULL. */
static struct kw_str to_utf8(const char *bytes, size_t len, bool allow_nul) {
    struct kw_str text = {0};
    kw_str_append_text(&text, "");
    for (size_t i = 0; i < len;) {
        size_t valid = bytes[i] || allow_nul ? utf8_sequence_len(bytes + i, len - i) : 0;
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
