/* Reads and follows a value of any type. Except for a list, commands only tell which elements to read again. */
#include "module/parts/internal.h"

/* ---- For the types */

kw_text kw_part_call(kw_part *part, kw_list argv) {
    kw_text reply = part->error.length ? part->error : part->call(part->arena, argv, part->flags);
    if (kw_reply_is_error(reply)) part->error = reply;
    return reply;
}

kw_list kw_part_join(kw_part *part, kw_list first, kw_list second) {
    kw_text *items = kw_arena_alloc(part->arena, (first.count + second.count) * sizeof *items);
    for (size_t i = 0; i < first.count + second.count; i++)
        items[i] = i < first.count ? first.items[i] : second.items[i - first.count];
    return (kw_list){items, first.count + second.count};
}

void kw_part_add_all(kw_part *part, kw_text command, kw_list arguments) {
    if (arguments.count) kw_part_add(part, kw_part_join(part, LIST(command), arguments));
}

void kw_part_charge(kw_part *part, kw_value *value, size_t count, size_t bytes) {
    value->read_elements += count;
    if (count == 0) count = 1;
    size_t cost = bytes + KW_ELEMENT_COST * count, fitting = count * KW_CHUNK_BYTES / cost + 1;
    if (value->free_elements <= 0) part->budget -= (long long)cost;
    value->free_elements -= (long long)count;
    value->cursor.chunk = 2 * kw_value_chunk(value) < fitting ? 2 * kw_value_chunk(value) : fitting;
}

bool kw_changes_have(const kw_changes *changes, const char *prefix) {
    for (size_t i = 0; i < changes->event_count; i++) {
        kw_text name = changes->events[i].name;
        if (kw_text_skip(&name, prefix)) return true;
    }
    return false;
}

const kw_value_type *kw_value_type_named(kw_text name) {
    static const kw_value_type *const types[] = {&kw_string_type, &kw_list_type,   &kw_set_type, &kw_hash_type,
                                                 &kw_zset_type,   &kw_stream_type, NULL};
    const kw_value_type *const *type = types;
    while (*type && !kw_text_is(name, (*type)->name)) type++;
    return *type;
}

/* ---- Interface */

/* By default, MEMORY USAGE extrapolates from five elements, and can be wrong a hundredfold. */
long long kw_value_size(kw_part *part, kw_text name, long long limit) {
    enum { ELEMENT_BYTES_MIN = 32 };
    kw_text samples = kw_part_number(part, limit / ELEMENT_BYTES_MIN + 1);
    kw_list argv = LIST(TEXT("MEMORY"), TEXT("USAGE"), name, TEXT("SAMPLES"), samples);
    kw_token size = kw_reply_head(part->call(part->arena, argv, part->flags));
    return size.type == ':' ? size.integer : 0;
}

/* In a migrating slot, a command on a missing key fails. */
const kw_value_type *kw_value_type_of(kw_part *part, kw_text name) {
    kw_text reply = part->call(part->arena, LIST(TEXT("TYPE"), name), part->flags);
    const kw_value_type *type = kw_value_type_named(kw_reply_string(reply));
    return type == &kw_stream_type && kw_stream_needs_dump(part, name) ? NULL : type;
}

void kw_value_read(kw_part *part, kw_value *value) {
    const kw_value_type *type = value->type;
    kw_text length_command = {type->length_command, strlen(type->length_command)};
    if (value->is_complete) return;
    value->length = kw_part_integer(part, LIST(length_command, value->name));
    for (bool is_free = value->has_ended; !value->is_complete && !part->error.length; is_free = false) {
        if (part->budget <= 0 && value->free_elements <= 0 && !is_free) return;
        value->has_ended = value->is_complete = type->read(part, value);
    }
    value->free_elements = 0;
    if (type->finish) type->finish(part, value);
    /* HLEN counts the fields that have expired until the node deletes them. Other removals name their fields. */
    if (type != &kw_hash_type)
        kw_part_add(part, LIST(TEXT("expect"), {type->name, strlen(type->name)}, kw_part_number(part, value->length)));
}

double kw_value_progress(const kw_value *value) {
    if (!value->type) return 0;
    bool has_position = !value->type->is_scanned && value->type != &kw_stream_type;
    uint64_t done = has_position ? value->cursor.position : value->read_elements;
    if (value->has_ended || done >= (uint64_t)value->length) return 1;
    return (double)done / (double)value->length;
}

static bool can_follow(const kw_value_type *type, kw_text event) {
    for (const char *at = type->events; *at; at += strcspn(at, " ") + 1)
        if (kw_text_equals((kw_text){at, strcspn(at, " ")}, event)) return true;
    return false;
}

/* A write command counts even without an event. XACK, for example, sends none. */
bool kw_value_follow(kw_part *part, kw_value *value, const kw_changes *changes) {
    if (changes->event_count == 0 && changes->command_count == 0 && !value->is_inexact) return true;
    for (size_t i = 0; i < changes->event_count; i++)
        if (!can_follow(value->type, changes->events[i].name)) return false;
    value->is_complete = false;
    value->free_elements = 0;
    const kw_value_type *type = kw_value_type_of(part, value->name);
    return type && type == value->type && type->follow(part, value, changes) && !part->error.length;
}
