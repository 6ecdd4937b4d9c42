/* What the readers of the types share. */
#pragma once

#include "module/lib/reply.h"
#include "module/parts/parts.h"

#define TEXT KW_TEXT
#define LIST KW_LIST

enum { KW_CHUNK_MAX = 512, KW_CHUNK_BYTES = 32768 };

extern const struct kw_part_value_type kw_part_string_type, kw_part_list_type, kw_part_set_type, kw_part_hash_type,
    kw_part_zset_type, kw_part_stream_type;

static inline struct kw_text kw_part_number(struct kw_part *part, long long number) {
    return kw_arena_integer(part->arena, number);
}

static inline long long kw_part_integer(struct kw_part *part, struct kw_text_list argv) {
    return kw_reply_head(kw_part_call(part, argv)).integer;
}

static inline struct kw_text_list kw_part_elements(struct kw_part *part, struct kw_text_list argv) {
    return kw_reply_elements(part->arena, kw_part_call(part, argv));
}

static inline void kw_part_add(struct kw_part *part, struct kw_text_list step) {
    kw_builder_strings(&part->steps, step);
}

/* Returns an empty text if the list has no such item. */
static inline struct kw_text kw_text_list_at(struct kw_text_list list, size_t index) {
    return index < list.count ? list.items[index] : TEXT("");
}

struct kw_text_list kw_part_join(struct kw_part *part, struct kw_text_list first, struct kw_text_list second);
/* Adds a step with these arguments, unless there are none. */
void kw_part_add_all(struct kw_part *part, struct kw_text command, struct kw_text_list arguments);
/* Accounts for a chunk, and chooses the number of elements in the next one. */
void kw_part_charge(struct kw_part *part, struct kw_part_value *value, size_t count, size_t bytes);
/* Returns true if the name of an event starts with `prefix`. */
bool kw_part_changes_have(const struct kw_part_changes *changes, const char *prefix);
/* Returns NULL for any other reply to TYPE. */
const struct kw_part_value_type *kw_part_value_type_named(struct kw_text name);
/* Returns true if only DUMP has all of the stream's state. */
bool kw_part_stream_needs_dump(struct kw_part *part, struct kw_text name);

static inline uint64_t kw_part_value_chunk(const struct kw_part_value *value) {
    return value->cursor.chunk ? value->cursor.chunk : 1;
}
