/*
 * A compact, canonical encoding for structs with many integer fields, most of them zero. A bit mask marks the nonzero
 * fields, which follow as varints.
 */
#pragma once

#include "base/str.h"
#include "raft/pages/bytes.h"

enum { KW_NUMBERS_MAX = 16 };

/* The offsets of a struct's uint64_t fields. Add new fields at the end. */
struct kw_numbers {
    unsigned count; /* at most KW_NUMBERS_MAX */
    uint16_t offsets[KW_NUMBERS_MAX];
};

void kw_numbers_write(struct kw_str *out, const struct kw_numbers *layout, const void *from);
/* Sets every listed field of `to`. Marks the reader as `bad` if the input is malformed. */
void kw_numbers_read(struct kw_reader *reader, const struct kw_numbers *layout, void *to);
