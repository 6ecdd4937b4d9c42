/*
 * A compact, canonical encoding for structs with many integer fields, most of them zero. A bit mask marks the nonzero
 * fields, which follow as varints.
 */
#pragma once

#include "base/str.h"
#include "raft/pages/bytes.h"

enum { KW_VARINT_FIELDS_MAX = 16 };

/* The offsets of a struct's uint64_t fields. Add new fields at the end. */
struct kw_varint_fields {
    unsigned count; /* at most KW_VARINT_FIELDS_MAX */
    uint16_t offsets[KW_VARINT_FIELDS_MAX];
};

void kw_varint_fields_write(struct kw_str *out, const struct kw_varint_fields *layout, const void *from);
/* Sets every listed field of `to`. Marks the reader as `bad` if the input is malformed. */
void kw_varint_fields_read(struct kw_reader *reader, const struct kw_varint_fields *layout, void *to);
