/* Rejects overlong forms, surrogates, and code points above U+10FFFF. */
#include "base/utf8.h"

size_t kw_utf8_decode(struct kw_arg text, uint32_t *code_point) {
    static const uint32_t lowest[] = {[2] = 0x80, [3] = 0x800, [4] = 0x10000};
    KW_ASSERT(text.len > 0);
    const unsigned char *at = (const unsigned char *)text.data;
    size_t len = at[0] < 0x80 ? 1 : at[0] < 0xc0 ? 0 : at[0] < 0xe0 ? 2 : at[0] < 0xf0 ? 3 : at[0] < 0xf8 ? 4 : 0;
    if (len == 0 || len > text.len) return 0;
    uint32_t value = len == 1 ? at[0] : at[0] & (0x7fU >> len);
    for (size_t i = 1; i < len; i++) {
        if ((at[i] & 0xc0) != 0x80) return 0;
        value = value << 6 | (at[i] & 0x3fU);
    }
    if (value < lowest[len] || value > 0x10ffff || (value >= 0xd800 && value <= 0xdfff)) return 0;
    if (code_point) *code_point = value;
    return len;
}

bool kw_utf8_is_text(struct kw_arg text) {
    for (size_t len; text.len > 0; text.data += len, text.len -= len) {
        len = kw_utf8_decode(text, NULL);
        if (len == 0 || text.data[0] == '\0') return false;
    }
    return true;
}
