/* Readers return parts of their input, and writers append to a buffer. Neither keeps any state. */
#include "module/lib/resp.h"

#include <string.h>

enum { MAX_REPLY_DEPTH = 32 };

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

kw_list kw_text_read_strings(kw_arena *arena, kw_text *text) {
    return read_array(arena, text, kw_text_read_bulk);
}

kw_list kw_reply_elements(kw_arena *arena, kw_text reply) {
    return read_array(arena, &reply, kw_text_read_reply);
}

kw_list kw_reply_strings(kw_arena *arena, kw_text reply) {
    kw_list strings = kw_text_read_strings(arena, &reply);
    return reply.length == 0 ? strings : (kw_list){0};
}

void kw_buffer_header(kw_buffer *buffer, char type, long long number) {
    char line[24] = {[22] = '\r', '\n'}, *start = kw_format_integer(line + 22, number);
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

kw_text kw_error_about(kw_arena *arena, kw_text before, kw_text name, kw_text after) {
    char *line = kw_arena_alloc(arena, name.length);
    for (size_t i = 0; i < name.length; i++) line[i] = strchr("\r\n", name.bytes[i]) ? ' ' : name.bytes[i];
    return kw_arena_join(arena, KW_LIST(before, {line, name.length}, after));
}

kw_text kw_reply_field(kw_text reply, const char *name) {
    kw_text key, value;
    (void)kw_text_read_token(&reply, &(kw_token){0});
    while (kw_text_read_reply(&reply, &key) && kw_text_read_reply(&reply, &value))
        if (kw_text_is(kw_reply_string(key), name)) return value;
    return KW_TEXT("");
}
