/* kw_printable_copy() does the quoting, and the other functions call it. */
#include "base/printable.h"

#include <stdio.h>

#include "base/utf8.h"

enum { ESCAPE_LEN = 4, CHUNK_SIZE = 256 };

static bool is_printable(uint32_t code_point) {
    static const struct {
        uint32_t first, last;
    } hidden[] = {
        {0x00, 0x1f},       /* C0 controls */
        {0x7f, 0xa0},       /* DEL, the C1 controls and the no-break space */
        {0xad, 0xad},       /* the soft hyphen */
        {0x61c, 0x61c},     /* the Arabic letter mark */
        {0x200b, 0x200f},   /* zero-width characters and directional marks */
        {0x2028, 0x202e},   /* line separators, and bidirectional embeddings and overrides */
        {0x2060, 0x206f},   /* invisible operators and bidirectional isolates */
        {0xfeff, 0xfeff},   /* the byte order mark */
        {0xfff9, 0xfffb},   /* annotations */
        {0xe0000, 0xe007f}, /* tags */
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(hidden) && code_point >= hidden[i].first; i++)
        if (code_point <= hidden[i].last) return false;
    return true;
}

size_t kw_printable_copy(char *out, size_t size, struct kw_arg text) {
    KW_ASSERT(size > 0);
    size_t taken = 0, used = 0;
    while (taken < text.len) {
        uint32_t code_point = 0;
        const char *at = text.data + taken;
        size_t len = kw_utf8_decode((struct kw_arg){at, text.len - taken}, &code_point);
        bool is_kept = len > 0 && is_printable(code_point);
        if (len == 0) len = 1;
        if (used + (is_kept ? len : len * ESCAPE_LEN) >= size) break;
        for (size_t i = 0; i < len; i++) {
            if (is_kept)
                out[used++] = at[i];
            else
                used += (size_t)snprintf(out + used, size - used, "\\x%02x", (unsigned char)at[i]);
        }
        taken += len;
    }
    out[used] = '\0';
    return taken;
}

void kw_printable_append(struct kw_str *out, struct kw_arg text) {
    char chunk[CHUNK_SIZE];
    for (size_t taken; text.len > 0; text.data += taken, text.len -= taken) {
        taken = kw_printable_copy(chunk, sizeof(chunk), text);
        KW_ASSERT(taken > 0);
        kw_str_append_text(out, chunk);
    }
}

void kw_printable_append_lines(struct kw_str *out, struct kw_arg text) {
    while (text.len > 0) {
        size_t left = text.len;
        struct kw_arg line = kw_arg_cut(&text, '\n');
        kw_printable_append(out, line);
        if (line.len < left) kw_str_append_text(out, "\n");
    }
}
