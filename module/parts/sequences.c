/* Lists and strings. A copy has the elements or bytes before the cursor's position. */
#include <stdlib.h>

#include "module/parts/internal.h"

static long long clamp(long long number, long long max) {
    return number < 0 ? 0 : number > max ? max : number;
}

static kw_text read_range(kw_part *part, const kw_value *value, kw_text command, uint64_t first, uint64_t count) {
    return kw_part_call(part, LIST(command, value->name, kw_part_number(part, (long long)first),
                                   kw_part_number(part, (long long)(first + count - 1))));
}

/* ---- Lists */

static bool read_list(kw_part *part, kw_value *value) {
    kw_text reply = read_range(part, value, TEXT("LRANGE"), value->cursor.position, kw_value_chunk(value));
    kw_list elements = kw_reply_strings(part->arena, reply);
    size_t count = 0, bytes = 0;
    while (count < elements.count && bytes < 2UL * KW_CHUNK_BYTES) bytes += elements.items[count++].length;
    value->cursor.position += count;
    kw_part_charge(part, value, count, bytes);
    kw_part_add_all(part, TEXT("RPUSH"), (kw_list){elements.items, count});
    return value->cursor.position >= (uint64_t)value->length;
}

/* Returns "lpop" or "rpop" if every LTRIM removes elements only from that end. */
static kw_text trimmed_end(const kw_changes *changes) {
    bool keeps_head = true, keeps_tail = true;
    for (size_t i = 0; i < changes->command_count; i++) {
        if (!kw_text_is(changes->commands[i].items[0], "ltrim")) continue;
        keeps_head &= kw_text_is(kw_list_at(changes->commands[i], 2), "0");
        keeps_tail &= kw_text_is(kw_list_at(changes->commands[i], 3), "-1");
    }
    return keeps_head ? TEXT("rpop") : keeps_tail ? TEXT("lpop") : TEXT("");
}

/* The list consists of `head` new elements, `kept` elements that the copy has after its first `dropped`, and the rest.
 */
static bool follow_list(kw_part *part, kw_value *value, const kw_changes *changes) {
    long long head = 0, kept = (long long)value->cursor.position, dropped = 0, length = value->length;
    kw_text trim = trimmed_end(changes);
    for (size_t i = 0; i < changes->event_count; i++) {
        bool is_trim = kw_text_is(changes->events[i].name, "ltrim");
        kw_text event = is_trim ? trim : changes->events[i].name;
        long long count = llabs(changes->events[i].length - length);
        if (is_trim ? trim.length == 0 : count == 0) return false; /* an LMOVE that rotates keeps the length */
        length += kw_text_contains(event, "push") ? count : -count;
        if (kw_text_is(event, "lpush")) {
            head += count;
        } else if (kw_text_is(event, "rpush")) {
            value->free_elements += count;
        } else if (kw_text_is(event, "lpop")) {
            dropped += clamp(count - head, kept);
            kept -= clamp(count - head, kept);
            head = clamp(head - count, head);
        } else {
            head = clamp(head, length);
            kept = clamp(kept, length - head);
        }
    }
    kw_part_add(part, kept > 0
                          ? LIST(TEXT("LTRIM"), kw_part_number(part, dropped), kw_part_number(part, dropped + kept - 1))
                          : LIST(TEXT("UNLINK")));
    kw_list added =
        kw_reply_strings(part->arena, head > 0 ? read_range(part, value, TEXT("LRANGE"), 0, (uint64_t)head) : TEXT(""));
    kw_buffer reversed = {.arena = part->arena};
    while (added.count > 0) kw_buffer_push(&reversed, added.items[--added.count]);
    kw_part_add_all(part, TEXT("LPUSH"), kw_buffer_list(&reversed));
    value->cursor.position = (uint64_t)(head + kept);
    return length == kw_part_integer(part, LIST(TEXT("LLEN"), value->name));
}

const kw_value_type kw_list_type = {"list", "LLEN", "lpush rpush lpop rpop ltrim ", .read = read_list,
                                    .follow = follow_list};

/* ---- Strings */

static size_t copy_bytes(kw_part *part, const kw_value *value, uint64_t offset, uint64_t count) {
    kw_text bytes = kw_reply_string(read_range(part, value, TEXT("GETRANGE"), offset, count));
    kw_part_add(part, LIST(TEXT("SETRANGE"), kw_part_number(part, (long long)offset), bytes));
    return bytes.length;
}

static bool read_string(kw_part *part, kw_value *value) {
    if (value->length == 0) kw_part_add(part, LIST(TEXT("SET"), TEXT(""))); /* SETRANGE would create nothing */
    size_t count = copy_bytes(part, value, value->cursor.position, KW_CHUNK_BYTES);
    value->cursor.position += count;
    kw_part_charge(part, value, 1, count);
    return value->cursor.position >= (uint64_t)value->length;
}

/* Reads `count` bytes again. `offset` counts units of this many bits. */
static void reread(kw_part *part, const kw_value *value, kw_text offset, uint64_t bits, uint64_t count) {
    uint64_t units;
    if (count && kw_text_to_number(offset, UINT64_MAX / 64, &units) && units * bits / 8 < value->cursor.position)
        (void)copy_bytes(part, value, units * bits / 8, count);
}

static bool follow_string(kw_part *part, kw_value *value, const kw_changes *changes) {
    enum { FIELD_BITS = 64, FIELD_BYTES = 9 };
    size_t written = 0;
    for (size_t i = 0; i < changes->command_count; i++) {
        kw_list command = changes->commands[i];
        kw_text name = command.items[0], last = command.items[command.count - 1];
        if (kw_text_is(name, "setbit")) reread(part, value, kw_list_at(command, 2), 1, 1);
        if (kw_text_is(name, "setrange")) reread(part, value, kw_list_at(command, 2), 8, last.length);
        written += last.length;
        for (size_t at = 3; kw_text_is(name, "bitfield") && at + 1 < command.count; at++) {
            kw_text type = command.items[at], offset = command.items[at + 1];
            uint64_t bits;
            if (type.length == 0 || !kw_text_to_number(kw_text_from(type, 1), FIELD_BITS, &bits)) continue;
            if (!kw_text_skip(&offset, "#")) bits = 1;
            reread(part, value, offset, bits, FIELD_BYTES);
        }
    }
    value->free_elements = (long long)(written / KW_CHUNK_BYTES);
    return true;
}

const kw_value_type kw_string_type = {"string", "STRLEN", "append setrange setbit ", .read = read_string,
                                      .follow = follow_string};
