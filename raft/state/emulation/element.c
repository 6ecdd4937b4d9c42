/* Encodes, searches and validates the elements of hashes and sorted sets. internal.h describes the layout. */
#include <math.h>
#include <string.h>

#include "raft/state/bytes.h"
#include "raft/state/emulation/internal.h"

enum { HEADER = 10 };

bool kw_emulation_element_next(const struct kw_arg *content, size_t *at, struct kw_emulation_element *element) {
    if (content->len - *at < HEADER) return false;
    const char *bytes = content->data + *at;
    size_t len = kw_get16(bytes + 8);
    if (content->len - *at - HEADER < len) return false;
    *element = (struct kw_emulation_element){kw_get64(bytes), {bytes + HEADER, len}, *at, HEADER + len};
    *at += element->size;
    return true;
}

bool kw_emulation_element_find(const struct kw_arg *content, const struct kw_arg *name,
                               struct kw_emulation_element *element) {
    for (size_t at = 0; kw_emulation_element_next(content, &at, element);) {
        if (kw_bytes_equal(&element->name, name->data, name->len)) return true;
    }
    return false;
}

void kw_emulation_element_append(struct kw_str *out, uint64_t number, const struct kw_arg *name) {
    kw_str_append_number(out, 8, number);
    kw_str_append_number(out, 2, name->len);
    kw_str_append(out, name->data, name->len);
}

size_t kw_emulation_element_count(const struct kw_arg *content) {
    struct kw_emulation_element element;
    size_t count = 0;
    for (size_t at = 0; kw_emulation_element_next(content, &at, &element);) count++;
    return count;
}

double kw_emulation_score(uint64_t number) {
    double score;
    memcpy(&score, &number, sizeof(score));
    return score;
}

uint64_t kw_emulation_score_bits(double score) {
    uint64_t number;
    memcpy(&number, &score, sizeof(number));
    return number;
}

bool kw_emulation_element_less(const struct kw_emulation_element *one, const struct kw_emulation_element *other) {
    double a = kw_emulation_score(one->number), b = kw_emulation_score(other->number);
    if (a < b || a > b) return a < b;
    return kw_bytes_compare(one->name.data, one->name.len, other->name.data, other->name.len) < 0;
}

bool kw_emulation_elements_valid(unsigned type, const struct kw_arg *content) {
    struct kw_emulation_element element, prev;
    size_t at = 0, count = 0;
    for (; kw_emulation_element_next(content, &at, &element); prev = element, count++) {
        if (type != KW_EMULATION_ZSET) continue;
        if (isnan(kw_emulation_score(element.number))) return false;
        if (count > 0 && !kw_emulation_element_less(&prev, &element)) return false;
    }
    return count > 0 && at == content->len;
}
