/* Runs the commands that read a part, collects its steps, and accounts for its budget. */
#include "module/parts/internal.h"

struct kw_text kw_part_call(struct kw_part *part, struct kw_text_list argv) {
    struct kw_text reply = part->error.len ? part->error : part->call(part->arena, argv, part->flags);
    if (kw_reply_is_error(reply)) part->error = reply;
    return reply;
}

struct kw_text_list kw_part_join(struct kw_part *part, struct kw_text_list first, struct kw_text_list second) {
    struct kw_text *items = kw_arena_alloc(part->arena, (first.count + second.count) * sizeof(*items));
    for (size_t i = 0; i < first.count + second.count; i++)
        items[i] = i < first.count ? first.items[i] : second.items[i - first.count];
    return (struct kw_text_list){items, first.count + second.count};
}

void kw_part_add_all(struct kw_part *part, struct kw_text command, struct kw_text_list arguments) {
    if (arguments.count) kw_part_add(part, kw_part_join(part, LIST(command), arguments));
}

void kw_part_charge(struct kw_part *part, struct kw_part_value *value, size_t count, size_t bytes) {
    value->read_elements += count;
    if (count == 0) count = 1;
    size_t cost = bytes + KW_ELEMENT_COST * count, fitting = count * KW_CHUNK_BYTES / cost + 1;
    if (value->free_elements <= 0) part->budget -= (long long)cost;
    value->free_elements -= (long long)count;
    value->cursor.chunk = 2 * kw_part_value_chunk(value) < fitting ? 2 * kw_part_value_chunk(value) : fitting;
}

bool kw_part_changes_have(const struct kw_part_changes *changes, const char *prefix) {
    for (size_t i = 0; i < changes->event_count; i++) {
        struct kw_text name = changes->events[i].name;
        if (kw_text_skip(&name, prefix)) return true;
    }
    return false;
}
