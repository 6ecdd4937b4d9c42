/* Builds a string, a list or RESP in an arena. Growing leaves the old bytes there, so earlier results stay valid. */
#pragma once

#include "module/lib/arena.h"

/* Growing bytes, or a growing list. Initialize it with its arena alone. */
struct kw_builder {
    struct kw_arena *arena;
    char *data;
    size_t len, capacity;
};

void kw_builder_append(struct kw_builder *buffer, const void *bytes, size_t length);

static inline void kw_builder_text(struct kw_builder *buffer, struct kw_text text) {
    kw_builder_append(buffer, text.data, text.len);
}

static inline struct kw_text kw_builder_contents(const struct kw_builder *buffer) {
    return (struct kw_text){buffer->len ? buffer->data : "", buffer->len};
}

static inline void kw_builder_push(struct kw_builder *list, struct kw_text item) {
    kw_builder_append(list, &item, sizeof(item));
}

static inline struct kw_text_list kw_builder_list(const struct kw_builder *list) {
    return (struct kw_text_list){(const struct kw_text *)(const void *)list->data, list->len / sizeof(struct kw_text)};
}

/* These append RESP: a line such as "*3\r\n", a bulk string, or an array of bulk strings. */
void kw_builder_header(struct kw_builder *buffer, char type, long long number);
void kw_builder_bulk(struct kw_builder *buffer, struct kw_text string);
void kw_builder_strings(struct kw_builder *buffer, struct kw_text_list strings);
