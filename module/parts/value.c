/* Reads and follows a value of any type. Except for a list, commands only tell which elements to read again. */
#include "module/parts/internal.h"

/* ---- For the types */

const struct kw_part_value_type *kw_part_value_type_named(struct kw_text name) {
    static const struct kw_part_value_type *const types[] = {&kw_part_string_type,
                                                             &kw_part_list_type,
                                                             &kw_part_set_type,
                                                             &kw_part_hash_type,
                                                             &kw_part_zset_type,
                                                             &kw_part_stream_type,
                                                             NULL};
    const struct kw_part_value_type *const *type = types;
    while (*type && !kw_text_is(name, (*type)->name)) type++;
    return *type;
}

/* ---- Interface */

/* By default, MEMORY USAGE extrapolates from five elements, and can be wrong a hundredfold. */
long long kw_part_value_size(struct kw_part *part, struct kw_text name, long long limit) {
    enum { ELEMENT_BYTES_MIN = 32 };
    struct kw_text samples = kw_part_number(part, limit / ELEMENT_BYTES_MIN + 1);
    struct kw_text_list argv = LIST(TEXT("MEMORY"), TEXT("USAGE"), name, TEXT("SAMPLES"), samples);
    struct kw_reply_token size = kw_reply_head(part->call(part->arena, argv, part->flags));
    return size.type == ':' ? size.integer : 0;
}

/* In a migrating slot, a command on a missing key fails. */
const struct kw_part_value_type *kw_part_value_type_of(struct kw_part *part, struct kw_text name) {
    struct kw_text reply = part->call(part->arena, LIST(TEXT("TYPE"), name), part->flags);
    const struct kw_part_value_type *type = kw_part_value_type_named(kw_reply_string(reply));
    return type == &kw_part_stream_type && kw_part_stream_needs_dump(part, name) ? NULL : type;
}

void kw_part_value_read(struct kw_part *part, struct kw_part_value *value) {
    const struct kw_part_value_type *type = value->type;
    struct kw_text length_command = {type->length_command, strlen(type->length_command)};
    if (value->is_complete) return;
    value->length = kw_part_integer(part, LIST(length_command, value->name));
    for (bool is_free = value->has_ended; !value->is_complete && !part->error.len; is_free = false) {
        if (part->budget <= 0 && value->free_elements <= 0 && !is_free) return;
        value->has_ended = value->is_complete = type->read(part, value);
    }
    value->free_elements = 0;
    if (type->finish) type->finish(part, value);
    /* HLEN counts the fields that have expired until the node deletes them. Other removals name their fields. */
    if (type != &kw_part_hash_type)
        kw_part_add(part, LIST(TEXT("expect"), {type->name, strlen(type->name)}, kw_part_number(part, value->length)));
}

double kw_part_value_progress(const struct kw_part_value *value) {
    if (!value->type) return 0;
    bool has_position = !value->type->is_scanned && value->type != &kw_part_stream_type;
    uint64_t done = has_position ? value->cursor.position : value->read_elements;
    if (value->has_ended || done >= (uint64_t)value->length) return 1;
    return (double)done / (double)value->length;
}

static bool can_follow(const struct kw_part_value_type *type, struct kw_text event) {
    for (const char *at = type->events; *at; at += strcspn(at, " ") + 1)
        if (kw_text_equals((struct kw_text){at, strcspn(at, " ")}, event)) return true;
    return false;
}

/* A write command counts even without an event. XACK, for example, sends none. */
bool kw_part_value_follow(struct kw_part *part, struct kw_part_value *value, const struct kw_part_changes *changes) {
    if (changes->event_count == 0 && changes->command_count == 0 && !value->is_inexact) return true;
    for (size_t i = 0; i < changes->event_count; i++)
        if (!can_follow(value->type, changes->events[i].name)) return false;
    value->is_complete = false;
    value->free_elements = 0;
    const struct kw_part_value_type *type = kw_part_value_type_of(part, value->name);
    return type && type == value->type && type->follow(part, value, changes) && !part->error.len;
}
