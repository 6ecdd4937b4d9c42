/*
 * Structs of numbers as bytes, for records that have many fields of which few are set: a mask says which are not zero,
 * and these follow in as few bytes as they need. One struct has one form of bytes. Pure.
 */
#ifndef KW_RAFT_STATE_NUMBERS_H
#define KW_RAFT_STATE_NUMBERS_H

#include <stdint.h>

#include "base/str.h"
#include "raft/state/bytes.h"

enum { KW_NUMBERS_MAX = 16 };

/* Where in the struct its numbers stand, all of them uint64_t. A new one is added at the end. */
struct kw_numbers {
    unsigned count; /* at most KW_NUMBERS_MAX */
    uint16_t at[KW_NUMBERS_MAX];
};

void kw_numbers_write(struct kw_str *out, const struct kw_numbers *form, const void *from);
/* Sets all numbers of `to`. The reader is `bad` afterwards where the bytes are no such struct. */
void kw_numbers_read(struct kw_reader *reader, const struct kw_numbers *form, void *to);

#endif
