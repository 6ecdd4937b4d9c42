/*
 * Strings, RESP and temporary memory for the module, which links against no other part of Keyway. A parser accepts any
 * bytes. Main thread only.
 */
#ifndef KW_MODULE_LIB_TEXT_H
#define KW_MODULE_LIB_TEXT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>
#include <strings.h>

enum { KW_SLOTS = 16384 };

/* Borrowed bytes. */
typedef struct {
    const char *bytes;
    size_t length;
} kw_text;

/* A borrowed array. */
typedef struct {
    const kw_text *items;
    size_t count;
} kw_list;

#define KW_TEXT(literal) ((kw_text){literal, sizeof(literal) - 1})
#define KW_LIST(...)                                                                                                   \
    ((kw_list){(const kw_text[]){__VA_ARGS__}, sizeof((const kw_text[]){__VA_ARGS__}) / sizeof(kw_text)})

static inline kw_text kw_text_from(kw_text text, size_t offset) {
    return offset ? (kw_text){text.bytes + offset, text.length - offset} : text; /* `bytes` may be NULL */
}

/* The next three are inline, so that the compiler can expand their comparisons with literals. */
static inline bool kw_text_equals(kw_text a, kw_text b) {
    return a.length == b.length && memcmp(a.bytes, b.bytes, a.length) == 0;
}

/* Compares with `word`, ignoring case. */
static inline bool kw_text_is(kw_text text, const char *word) {
    return text.length == strlen(word) && strncasecmp(text.bytes, word, text.length) == 0;
}

/* Removes `prefix` from the start of the text. Returns false if the text does not start with it. */
static inline bool kw_text_skip(kw_text *text, const char *prefix) {
    size_t length = strlen(prefix);
    if (text->length < length || memcmp(text->bytes, prefix, length) != 0) return false;
    text->bytes += length;
    text->length -= length;
    return true;
}

bool kw_text_contains(kw_text text, const char *part);
/* Removes a decimal number from the start of the text. Returns false if there is none or it exceeds `max`. */
bool kw_text_read_number(kw_text *text, uint64_t max, uint64_t *number);
/* These return false unless the entire text is a number in range. An integer has no leading zeros. */
bool kw_text_to_number(kw_text text, uint64_t max, uint64_t *number);
bool kw_text_to_integer(kw_text text, long long *integer);
/* Has the same result on every node, because the journal stores it. */
uint32_t kw_text_hash(kw_text text);

/* ---- Memory */

/* Owns everything that is allocated from it, until it is cleared. An empty arena is all zeros. */
typedef struct {
    struct kw_block *blocks;
    char *next;
    size_t available;
} kw_arena;

void *kw_arena_alloc(kw_arena *arena, size_t size);
/* These results are null-terminated. */
kw_text kw_arena_copy(kw_arena *arena, kw_text text);
kw_text kw_arena_integer(kw_arena *arena, long long integer);
kw_text kw_arena_join(kw_arena *arena, kw_list parts);
/* Returns an error that consists of these parts, with any line breaks in the name replaced. */
kw_text kw_error_about(kw_arena *arena, kw_text before, kw_text name, kw_text after);
/* Frees an allocation early if it is large enough to have its own block. Takes time in proportion to the arena's size.
 */
void kw_arena_release(kw_arena *arena, const void *allocation, size_t size);
void kw_arena_clear(kw_arena *arena);
/* Like kw_arena_clear(), but may keep a block for the next allocations. */
void kw_arena_reset(kw_arena *arena);

/* Growing bytes, or a growing list. Initialize it with its arena alone. */
typedef struct {
    kw_arena *arena;
    char *bytes;
    size_t length, capacity;
} kw_buffer;

void kw_buffer_append(kw_buffer *buffer, const void *bytes, size_t length);
/* These append RESP: a line such as "*3\r\n", a bulk string, or an array of bulk strings. */
void kw_buffer_header(kw_buffer *buffer, char type, long long number);
void kw_buffer_bulk(kw_buffer *buffer, kw_text string);
void kw_buffer_strings(kw_buffer *buffer, kw_list strings);

static inline void kw_buffer_text(kw_buffer *buffer, kw_text text) {
    kw_buffer_append(buffer, text.bytes, text.length);
}

static inline kw_text kw_buffer_contents(const kw_buffer *buffer) {
    return (kw_text){buffer->length ? buffer->bytes : "", buffer->length};
}

static inline void kw_buffer_push(kw_buffer *list, kw_text item) {
    kw_buffer_append(list, &item, sizeof item);
}

static inline kw_list kw_buffer_list(const kw_buffer *list) {
    return (kw_list){(const kw_text *)(const void *)list->bytes, list->length / sizeof(kw_text)};
}

/* A hash table of structs whose first member is their name, as a kw_text. An empty table is all zeros. */
typedef struct {
    kw_text **cells;
    size_t count, capacity;
} kw_table;

/* Returns NULL if there is no such entry. */
void *kw_table_get(const kw_table *table, kw_text name);
/* Returns the entry. A new one has `size` bytes, a copy of the name, and zeros. Always pass the same arena. */
void *kw_table_put(kw_table *table, kw_arena *arena, kw_text name, size_t size);

/* ---- RESP. A "reply" is the raw text of one complete value. */

/* A scalar, or the header of an aggregate. */
typedef struct {
    char type;         /* the first byte, and '_' for every kind of null */
    kw_text text;      /* a string's contents, or else the rest of the line */
    long long integer; /* an integer's value, or a length */
    size_t children;   /* the values that follow a header */
} kw_token;

/* These remove something from the start of the text. If it is not there, they return false and may leave any rest. */
bool kw_text_read_bulk(kw_text *text, kw_text *string);
bool kw_text_read_token(kw_text *text, kw_token *token);
bool kw_text_read_reply(kw_text *text, kw_text *reply);

static inline bool kw_reply_is_error(kw_text reply) {
    return reply.length > 0 && reply.bytes[0] == '-';
}

/* If the reply has another shape, these return a null, an empty string or an empty list. */
kw_token kw_reply_head(kw_text reply);
kw_text kw_reply_string(kw_text reply);
kw_list kw_reply_elements(kw_arena *arena, kw_text reply); /* an array's replies */
kw_list kw_reply_strings(kw_arena *arena, kw_text reply);  /* the contents of an array of bulk strings */

/* ---- Slots */

/* Returns the hash slot of a key. */
int kw_text_slot(kw_text key);
/* Returns the name of an internal key in the slot: "keyway:{TAG}", `kind` and `id`. */
kw_text kw_slot_key(kw_arena *arena, int slot, const char *kind, kw_text id);
/* Returns true for a name that clients cannot use. */
bool kw_key_is_internal(kw_text key);
/* Returns true for the internal key that a script's command on the entire database locks on each shard. */
bool kw_key_is_shard(kw_text key);

#endif
