/* Parses and formats numbers, and hashes strings. */
#include "module/lib/text.h"

#include <endian.h>

bool kw_text_read_number(struct kw_text *text, uint64_t max, uint64_t *number) {
    size_t digits = 0;
    for (*number = 0; digits < text->len && text->data[digits] >= '0' && text->data[digits] <= '9'; digits++) {
        uint64_t digit = (uint64_t)(text->data[digits] - '0');
        if (digit > max || *number > (max - digit) / 10) return false;
        *number = *number * 10 + digit;
    }
    *text = kw_text_from(*text, digits);
    return digits > 0;
}

bool kw_text_to_number(struct kw_text text, uint64_t max, uint64_t *number) {
    return kw_text_read_number(&text, max, number) && text.len == 0;
}

bool kw_text_to_integer(struct kw_text text, long long *integer) {
    uint64_t magnitude;
    bool negative = text.len > 0 && text.data[0] == '-';
    if (!kw_text_to_number(kw_text_from(text, negative), (uint64_t)INT64_MAX + negative, &magnitude)) return false;
    if (text.data[negative] == '0' && text.len > 1) return false; /* as on the server */
    *integer = (long long)(negative ? -magnitude : magnitude);
    return true;
}

bool kw_text_contains(struct kw_text text, const char *part) {
    return memmem(text.data, text.len, part, strlen(part)) != NULL;
}

char *kw_text_format_integer(char *end, long long integer) {
    uint64_t rest = integer < 0 ? -(uint64_t)integer : (uint64_t)integer;
    do *--end = (char)('0' + rest % 10);
    while (rest /= 10);
    if (integer < 0) *--end = '-';
    return end;
}

/* Multiplicative hashing, eight bytes at a time. The factor is 2^64 divided by the golden ratio. */
static uint64_t mix(uint64_t hash, uint64_t word) {
    hash = (hash ^ word) * 0x9e3779b97f4a7c15U;
    return hash ^ hash >> 32;
}

static uint64_t load_word(const char *bytes) {
    uint64_t word;
    memcpy(&word, bytes, sizeof(word));
    return le64toh(word);
}

uint64_t kw_text_hash64(struct kw_text text) {
    uint64_t hash = mix(0, text.len), last = 0;
    for (size_t at = 0; at + sizeof(last) < text.len; at += sizeof(last)) hash = mix(hash, load_word(text.data + at));
    if (text.len >= sizeof(last))
        last = load_word(text.data + text.len - sizeof(last)); /* it may overlap the previous word */
    else
        for (size_t i = 0; i < text.len; i++) last = last << 8 | (uint8_t)text.data[i];
    return mix(mix(hash, last), 0);
}

uint32_t kw_text_hash(struct kw_text text) {
    return (uint32_t)kw_text_hash64(text);
}
