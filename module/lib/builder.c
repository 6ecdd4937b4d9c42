/* A builder doubles its capacity when it is full. Only its arena frees memory. */
#include "module/lib/builder.h"

#include <string.h>

void kw_builder_append(struct kw_builder *buffer, const void *bytes, size_t length) {
    if (length == 0) return;
    if (length > buffer->capacity - buffer->len) {
        buffer->capacity = 2 * buffer->len + length + 120;
        char *larger = kw_arena_alloc(buffer->arena, buffer->capacity);
        buffer->data = buffer->len ? memcpy(larger, buffer->data, buffer->len) : larger;
    }
    memcpy(buffer->data + buffer->len, bytes, length);
    buffer->len += length;
}

void kw_builder_header(struct kw_builder *buffer, char type, long long number) {
    char line[24] = {[22] = '\r', '\n'}, *start = kw_text_format_integer(line + 22, number);
    *--start = type;
    kw_builder_append(buffer, start, (size_t)(line + sizeof(line) - start));
}

void kw_builder_bulk(struct kw_builder *buffer, struct kw_text string) {
    kw_builder_header(buffer, '$', (long long)string.len);
    kw_builder_text(buffer, string);
    kw_builder_append(buffer, "\r\n", 2);
}

void kw_builder_strings(struct kw_builder *buffer, struct kw_text_list strings) {
    kw_builder_header(buffer, '*', (long long)strings.count);
    for (size_t i = 0; i < strings.count; i++) kw_builder_bulk(buffer, strings.items[i]);
}
