/* Encodes a u16 mask, then each nonzero field as a LEB128 varint: seven bits per byte, least significant first. */
#include "meta/state/varint_fields.h"

enum { GROUP_BITS = 7, GROUP_MASK = 127, MORE = 128, GROUPS_MAX = 10, MASK_SIZE = 2 };

static size_t write_varint(unsigned char *at, uint64_t value) {
    size_t len = 0;
    for (; value > GROUP_MASK; value >>= GROUP_BITS) at[len++] = (unsigned char)(value | MORE);
    at[len++] = (unsigned char)value;
    return len;
}

void kw_varint_fields_write(struct kw_str *out, const struct kw_varint_fields *layout, const void *from) {
    KW_ASSERT(layout->count <= KW_VARINT_FIELDS_MAX);
    unsigned char bytes[MASK_SIZE + KW_VARINT_FIELDS_MAX * GROUPS_MAX];
    size_t len = MASK_SIZE;
    unsigned mask = 0;
    for (unsigned i = 0; i < layout->count; i++) {
        uint64_t value;
        memcpy(&value, (const char *)from + layout->offsets[i], sizeof(value));
        if (value == 0) continue;
        mask |= 1U << i;
        len += write_varint(bytes + len, value);
    }
    kw_put16(bytes, (uint16_t)mask);
    kw_str_append(out, bytes, len);
}

/* Rejects zero and overlong varints, which keeps the encoding canonical. */
static uint64_t read_varint(struct kw_reader *reader) {
    uint64_t value = 0;
    for (unsigned i = 0; i < GROUPS_MAX; i++) {
        const unsigned char *at = kw_reader_take(reader, 1);
        if (!at) return 0;
        value |= (uint64_t)(*at & GROUP_MASK) << (GROUP_BITS * i);
        if (*at & MORE) continue;
        reader->bad = *at == 0 || (i == GROUPS_MAX - 1 && *at > 1);
        return value;
    }
    reader->bad = true;
    return 0;
}

void kw_varint_fields_read(struct kw_reader *reader, const struct kw_varint_fields *layout, void *to) {
    KW_ASSERT(layout->count <= KW_VARINT_FIELDS_MAX);
    unsigned mask = (unsigned)kw_reader_number(reader, MASK_SIZE);
    if (mask >> layout->count) reader->bad = true;
    for (unsigned i = 0; i < layout->count; i++) {
        uint64_t value = !reader->bad && (mask >> i & 1) ? read_varint(reader) : 0;
        memcpy((char *)to + layout->offsets[i], &value, sizeof(value));
    }
}
