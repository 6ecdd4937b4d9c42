/* What the readers of the types share. */
#pragma once

#include "module/lib/resp.h"
#include "module/parts/parts.h"

#define TEXT KW_TEXT
#define LIST KW_LIST

enum { KW_CHUNK_MAX = 512, KW_CHUNK_BYTES = 32768 };

extern const kw_value_type kw_string_type, kw_list_type, kw_set_type, kw_hash_type, kw_zset_type, kw_stream_type;

static inline kw_text kw_part_number(kw_part *part, long long number) {
    return kw_arena_integer(part->arena, number);
}

static inline long long kw_part_integer(kw_part *part, kw_list argv) {
    return kw_reply_head(kw_part_call(part, argv)).integer;
}

static inline kw_list kw_part_elements(kw_part *part, kw_list argv) {
    return kw_reply_elements(part->arena, kw_part_call(part, argv));
}

static inline void kw_part_add(kw_part *part, kw_list step) {
    kw_buffer_strings(&part->steps, step);
}

/* Returns an empty text if the list has no such item. */
static inline kw_text kw_list_at(kw_list list, size_t index) {
    return index < list.count ? list.items[index] : TEXT("");
}

kw_list kw_part_join(kw_part *part, kw_list first, kw_list second);
/* Adds a step with these arguments, unless there are none. */
void kw_part_add_all(kw_part *part, kw_text command, kw_list arguments);
/* Accounts for a chunk, and chooses the number of elements in the next one. */
void kw_part_charge(kw_part *part, kw_value *value, size_t count, size_t bytes);
/* Returns true if the name of an event starts with `prefix`. */
bool kw_changes_have(const kw_changes *changes, const char *prefix);
/* Returns NULL for any other reply to TYPE. */
const kw_value_type *kw_value_type_named(kw_text name);
/* Returns true if only DUMP has all of the stream's state. */
bool kw_stream_needs_dump(kw_part *part, kw_text name);

static inline uint64_t kw_value_chunk(const kw_value *value) {
    return value->cursor.chunk ? value->cursor.chunk : 1;
}
