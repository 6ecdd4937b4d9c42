/* Parses and builds arguments and replies. The hash slot function is that of the Redis Cluster specification. */
#include "module/lib/text.h"

#include <endian.h>

#include "module/server/api.h"

/* AddressSanitizer can check an allocation only if it has its own block. */
#ifdef __SANITIZE_ADDRESS__
enum { BLOCK_BYTES = 0 };
#else
enum { BLOCK_BYTES = 4000 };
#endif

enum { MAX_REPLY_DEPTH = 32, ALIGNMENT = 8 };

bool kw_text_read_number(kw_text *text, uint64_t max, uint64_t *number) {
    size_t digits = 0;
    for (*number = 0; digits < text->length && text->bytes[digits] >= '0' && text->bytes[digits] <= '9'; digits++) {
        uint64_t digit = (uint64_t)(text->bytes[digits] - '0');
        if (digit > max || *number > (max - digit) / 10) return false;
        *number = *number * 10 + digit;
    }
    *text = kw_text_from(*text, digits);
    return digits > 0;
}

bool kw_text_to_number(kw_text text, uint64_t max, uint64_t *number) {
    return kw_text_read_number(&text, max, number) && text.length == 0;
}

bool kw_text_to_integer(kw_text text, long long *integer) {
    uint64_t magnitude;
    bool negative = text.length > 0 && text.bytes[0] == '-';
    if (!kw_text_to_number(kw_text_from(text, negative), (uint64_t)INT64_MAX + negative, &magnitude)) return false;
    if (text.bytes[negative] == '0' && text.length > 1) return false; /* as on the server */
    *integer = (long long)(negative ? -magnitude : magnitude);
    return true;
}

bool kw_text_contains(kw_text text, const char *part) {
    return memmem(text.bytes, text.length, part, strlen(part)) != NULL;
}

/* ---- RESP */

static bool read_line_end(kw_text *text, size_t offset) {
    if (text->length - offset < 2 || text->bytes[offset] != '\r' || text->bytes[offset + 1] != '\n') return false;
    *text = kw_text_from(*text, offset + 2);
    return true;
}

bool kw_text_read_bulk(kw_text *text, kw_text *string) {
    size_t at = 1, length = 0;
    if (text->length == 0 || text->bytes[0] != '$') return false;
    for (; at < text->length && text->bytes[at] >= '0' && text->bytes[at] <= '9' && length <= text->length; at++)
        length = length * 10 + (size_t)(text->bytes[at] - '0');
    if (at == 1 || !read_line_end(text, at) || length > text->length) return false;
    *string = (kw_text){text->bytes, length};
    return read_line_end(text, length);
}

bool kw_text_read_token(kw_text *text, kw_token *token) {
    const char *end = text->length ? memchr(text->bytes + 1, '\r', text->length - 1) : NULL;
    if (!end) return false;
    size_t length = (size_t)(end - text->bytes);
    *token = (kw_token){.type = text->bytes[0], .text = {text->bytes + 1, length - 1}};
    if (!token->type || !read_line_end(text, length)) return false;
    if (!strchr("$*:=%~", token->type)) return strchr("+-_,#(", token->type) != NULL;
    if (!kw_text_to_integer(token->text, &token->integer)) return false;
    if (token->type == ':') return true;
    if (token->integer == -1) token->type = '_';
    if (token->integer < 0 || (size_t)token->integer > text->length) return token->type == '_';
    if (token->type != '$' && token->type != '=') {
        token->children = (size_t)token->integer * (token->type == '%' ? 2 : 1);
        return true;
    }
    token->text = (kw_text){text->bytes, (size_t)token->integer};
    return read_line_end(text, token->text.length);
}

bool kw_text_read_reply(kw_text *text, kw_text *reply) {
    size_t pending[MAX_REPLY_DEPTH] = {1};
    kw_token token;
    *reply = *text;
    for (int depth = 0; depth >= 0;) {
        if (!kw_text_read_token(text, &token) || depth + 1 == MAX_REPLY_DEPTH) return false;
        pending[depth]--;
        pending[++depth] = token.children;
        while (depth >= 0 && pending[depth] == 0) depth--;
    }
    reply->length -= text->length;
    return true;
}

kw_token kw_reply_head(kw_text reply) {
    kw_token token;
    return kw_text_read_token(&reply, &token) ? token : (kw_token){.type = '_'};
}

kw_text kw_reply_string(kw_text reply) {
    kw_token token = kw_reply_head(reply);
    return token.type == '$' || token.type == '+' ? token.text : KW_TEXT("");
}

static kw_list read_array(kw_arena *arena, kw_text *text, bool (*read_element)(kw_text *text, kw_text *element)) {
    kw_token head;
    if (!kw_text_read_token(text, &head) || head.type != '*') return (kw_list){0};
    kw_text *items = kw_arena_alloc(arena, head.children * sizeof *items);
    for (size_t i = 0; i < head.children; i++)
        if (!read_element(text, &items[i])) return (kw_list){0};
    return (kw_list){items, head.children};
}

kw_list kw_reply_elements(kw_arena *arena, kw_text reply) {
    return read_array(arena, &reply, kw_text_read_reply);
}

kw_list kw_reply_strings(kw_arena *arena, kw_text reply) {
    kw_list strings = read_array(arena, &reply, kw_text_read_bulk);
    return reply.length == 0 ? strings : (kw_list){0};
}

/* ---- Memory */

struct kw_block {
    struct kw_block *next;
    char bytes[];
};

void *kw_arena_alloc(kw_arena *arena, size_t size) {
    if (size >= arena->available) {
        size_t capacity = size > BLOCK_BYTES / 2 ? size : BLOCK_BYTES;
        struct kw_block *block = rm.Alloc(sizeof *block + capacity);
        block->next = arena->blocks;
        arena->blocks = block;
        if (capacity == size) return block->bytes;
        arena->next = block->bytes;
        arena->available = capacity;
    }
    size_t used = (size + ALIGNMENT - 1) / ALIGNMENT * ALIGNMENT;
    arena->next += used;
    arena->available -= used;
    return arena->next - used;
}

kw_text kw_arena_copy(kw_arena *arena, kw_text text) {
    char *copy = kw_arena_alloc(arena, text.length + 1);
    if (text.length) memcpy(copy, text.bytes, text.length);
    copy[text.length] = '\0';
    return (kw_text){copy, text.length};
}

kw_text kw_error_about(kw_arena *arena, kw_text before, kw_text name, kw_text after) {
    char *line = kw_arena_alloc(arena, name.length);
    for (size_t i = 0; i < name.length; i++) line[i] = strchr("\r\n", name.bytes[i]) ? ' ' : name.bytes[i];
    return kw_arena_join(arena, KW_LIST(before, {line, name.length}, after));
}

void kw_arena_release(kw_arena *arena, const void *allocation, size_t size) {
    if (size <= BLOCK_BYTES) return;
    struct kw_block **link = &arena->blocks;
    while ((*link)->bytes != allocation) link = &(*link)->next;
    struct kw_block *block = *link;
    *link = block->next;
    rm.Free(block);
}

void kw_arena_clear(kw_arena *arena) {
    for (struct kw_block *block = arena->blocks, *next; block; block = next) {
        next = block->next;
        rm.Free(block);
    }
    *arena = (kw_arena){0};
}

void kw_arena_reset(kw_arena *arena) {
    /* A large allocation has its own block, which is never `available`. */
    if (arena->available && !arena->blocks->next)
        *arena = (kw_arena){arena->blocks, arena->blocks->bytes, BLOCK_BYTES};
    else
        kw_arena_clear(arena);
}

void kw_buffer_append(kw_buffer *buffer, const void *bytes, size_t length) {
    if (length == 0) return;
    if (length > buffer->capacity - buffer->length) {
        buffer->capacity = 2 * buffer->length + length + 120;
        char *larger = kw_arena_alloc(buffer->arena, buffer->capacity);
        buffer->bytes = buffer->length ? memcpy(larger, buffer->bytes, buffer->length) : larger;
    }
    memcpy(buffer->bytes + buffer->length, bytes, length);
    buffer->length += length;
}

/* Writes the number backward from `end`, and returns its start. */
static char *format_integer(char *end, long long integer) {
    uint64_t rest = integer < 0 ? -(uint64_t)integer : (uint64_t)integer;
    do *--end = (char)('0' + rest % 10);
    while (rest /= 10);
    if (integer < 0) *--end = '-';
    return end;
}

kw_text kw_arena_integer(kw_arena *arena, long long integer) {
    char text[24], *start = format_integer(text + sizeof text, integer);
    return kw_arena_copy(arena, (kw_text){start, (size_t)(text + sizeof text - start)});
}

kw_text kw_arena_join(kw_arena *arena, kw_list parts) {
    size_t length = 0;
    for (size_t i = 0; i < parts.count; i++) length += parts.items[i].length;
    kw_buffer joined = {arena, kw_arena_alloc(arena, length + 1), 0, length};
    joined.bytes[length] = '\0';
    for (size_t i = 0; i < parts.count; i++) kw_buffer_text(&joined, parts.items[i]);
    return kw_buffer_contents(&joined);
}

void kw_buffer_header(kw_buffer *buffer, char type, long long number) {
    char line[24] = {[22] = '\r', '\n'}, *start = format_integer(line + 22, number);
    *--start = type;
    kw_buffer_append(buffer, start, (size_t)(line + sizeof line - start));
}

void kw_buffer_bulk(kw_buffer *buffer, kw_text string) {
    kw_buffer_header(buffer, '$', (long long)string.length);
    kw_buffer_text(buffer, string);
    kw_buffer_append(buffer, "\r\n", 2);
}

void kw_buffer_strings(kw_buffer *buffer, kw_list strings) {
    kw_buffer_header(buffer, '*', (long long)strings.count);
    for (size_t i = 0; i < strings.count; i++) kw_buffer_bulk(buffer, strings.items[i]);
}

/* Multiplicative hashing, eight bytes at a time. The factor is 2^64 divided by the golden ratio. */
static uint64_t mix(uint64_t hash, uint64_t word) {
    hash = (hash ^ word) * 0x9e3779b97f4a7c15U;
    return hash ^ hash >> 32;
}

static uint64_t load_word(const char *bytes) {
    uint64_t word;
    memcpy(&word, bytes, sizeof word);
    return le64toh(word);
}

uint32_t kw_text_hash(kw_text text) {
    uint64_t hash = mix(0, text.length), last = 0;
    for (size_t at = 0; at + sizeof last < text.length; at += sizeof last) hash = mix(hash, load_word(text.bytes + at));
    if (text.length >= sizeof last)
        last = load_word(text.bytes + text.length - sizeof last); /* it may overlap the previous word */
    else
        for (size_t i = 0; i < text.length; i++) last = last << 8 | (uint8_t)text.bytes[i];
    return (uint32_t)mix(mix(hash, last), 0);
}

static kw_text **find_cell(const kw_table *table, kw_text name) {
    size_t mask = table->capacity - 1, at = kw_text_hash(name) & mask;
    while (table->cells[at] && !kw_text_equals(*table->cells[at], name)) at = (at + 1) & mask;
    return &table->cells[at];
}

void *kw_table_get(const kw_table *table, kw_text name) {
    return table->count ? *find_cell(table, name) : NULL;
}

void *kw_table_put(kw_table *table, kw_arena *arena, kw_text name, size_t size) {
    if (2 * table->count >= table->capacity) {
        kw_table old = *table;
        table->capacity = old.capacity ? 4 * old.capacity : 32;
        size_t bytes = table->capacity * sizeof(kw_text *);
        table->cells = memset(kw_arena_alloc(arena, bytes), 0, bytes);
        for (size_t i = 0; i < old.capacity; i++)
            if (old.cells[i]) *find_cell(table, *old.cells[i]) = old.cells[i];
    }
    kw_text **cell = find_cell(table, name);
    if (*cell) return *cell;
    *cell = memset(kw_arena_alloc(arena, size), 0, size);
    **cell = kw_arena_copy(arena, name);
    table->count++;
    return *cell;
}

/* ---- Slots */

int kw_text_slot(kw_text key) {
    const char *open = memchr(key.bytes, '{', key.length);
    const char *close = open ? memchr(open, '}', key.length - (size_t)(open - key.bytes)) : NULL;
    if (close && close > open + 1) key = (kw_text){open + 1, (size_t)(close - open - 1)};

    /* CRC-16/XMODEM, a byte at a time. The shifts are the terms of its polynomial, x^16 + x^12 + x^5 + 1. */
    unsigned crc = 0;
    for (size_t i = 0; i < key.length; i++) {
        unsigned top = (crc >> 8) ^ (uint8_t)key.bytes[i];
        top ^= top >> 4;
        crc = ((crc << 8) ^ (top << 12) ^ (top << 5) ^ top) & 0xffff;
    }
    return (int)(crc % KW_SLOTS);
}

/* The tags are those of kw_slot_tag() in cluster/slot.c. */
kw_text kw_slot_key(kw_arena *arena, int slot, const char *kind, kw_text id) {
    enum { TAG_LENGTH = 4 };
    static char tags[KW_SLOTS][TAG_LENGTH];
    for (unsigned number = tags[slot][0] ? KW_SLOTS : 0; number < KW_SLOTS; number++) {
        char tag[TAG_LENGTH];
        for (unsigned i = 0; i < TAG_LENGTH; i++) tag[i] = (char)('@' | (number >> (12 - 4 * i) & 0xf));
        memcpy(tags[kw_text_slot((kw_text){tag, TAG_LENGTH})], tag, TAG_LENGTH);
    }
    size_t fixed = sizeof "keyway:{@@@@}" - 1, kind_length = strlen(kind);
    char *name = kw_arena_alloc(arena, fixed + kind_length + id.length);
    memcpy(name, "keyway:{@@@@}", fixed); /* NOLINT(bugprone-not-null-terminated-result) */
    memcpy(name + strlen("keyway:{"), tags[slot], TAG_LENGTH);
    memcpy(mempcpy(name + fixed, kind, kind_length), id.bytes, id.length);
    return (kw_text){name, fixed + kind_length + id.length};
}

bool kw_key_is_internal(kw_text key) {
    return kw_text_skip(&key, "keyway:") && (kw_text_skip(&key, "{") || kw_text_skip(&key, "fence:{"));
}

bool kw_key_is_shard(kw_text key) {
    return key.length == strlen("keyway:{@@@@}shard") && kw_text_skip(&key, "keyway:{") &&
           kw_text_equals(kw_text_from(key, strlen("@@@@")), KW_TEXT("}shard"));
}
