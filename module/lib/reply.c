/* The readers return parts of their input, and keep no state. */
#include "module/lib/reply.h"

#include <string.h>

enum { MAX_REPLY_DEPTH = 32 };

static bool read_line_end(struct kw_text *text, size_t offset) {
    if (text->len - offset < 2 || text->data[offset] != '\r' || text->data[offset + 1] != '\n') return false;
    *text = kw_text_from(*text, offset + 2);
    return true;
}

bool kw_reply_read_bulk(struct kw_text *text, struct kw_text *string) {
    size_t at = 1, length = 0;
    if (text->len == 0 || text->data[0] != '$') return false;
    for (; at < text->len && text->data[at] >= '0' && text->data[at] <= '9' && length <= text->len; at++)
        length = length * 10 + (size_t)(text->data[at] - '0');
    if (at == 1 || !read_line_end(text, at) || length > text->len) return false;
    *string = (struct kw_text){text->data, length};
    return read_line_end(text, length);
}

bool kw_reply_read_token(struct kw_text *text, struct kw_reply_token *token) {
    const char *end = text->len ? memchr(text->data + 1, '\r', text->len - 1) : NULL;
    if (!end) return false;
    size_t length = (size_t)(end - text->data);
    *token = (struct kw_reply_token){.type = text->data[0], .text = {text->data + 1, length - 1}};
    if (!token->type || !read_line_end(text, length)) return false;
    if (!strchr("$*:=%~", token->type)) return strchr("+-_,#(", token->type) != NULL;
    if (!kw_text_to_integer(token->text, &token->integer)) return false;
    if (token->type == ':') return true;
    if (token->integer == -1) token->type = '_';
    if (token->integer < 0 || (size_t)token->integer > text->len) return token->type == '_';
    if (token->type != '$' && token->type != '=') {
        token->children = (size_t)token->integer * (token->type == '%' ? 2 : 1);
        return true;
    }
    token->text = (struct kw_text){text->data, (size_t)token->integer};
    return read_line_end(text, token->text.len);
}

bool kw_reply_read(struct kw_text *text, struct kw_text *reply) {
    size_t pending[MAX_REPLY_DEPTH] = {1};
    struct kw_reply_token token;
    *reply = *text;
    for (int depth = 0; depth >= 0;) {
        if (!kw_reply_read_token(text, &token) || depth + 1 == MAX_REPLY_DEPTH) return false;
        pending[depth]--;
        pending[++depth] = token.children;
        while (depth >= 0 && pending[depth] == 0) depth--;
    }
    reply->len -= text->len;
    return true;
}

struct kw_reply_token kw_reply_head(struct kw_text reply) {
    struct kw_reply_token token;
    return kw_reply_read_token(&reply, &token) ? token : (struct kw_reply_token){.type = '_'};
}

struct kw_text kw_reply_string(struct kw_text reply) {
    struct kw_reply_token token = kw_reply_head(reply);
    return token.type == '$' || token.type == '+' ? token.text : KW_TEXT("");
}

static struct kw_text_list read_array(struct kw_arena *arena, struct kw_text *text,
                                      bool (*read_element)(struct kw_text *text, struct kw_text *element)) {
    struct kw_reply_token head;
    if (!kw_reply_read_token(text, &head) || head.type != '*') return (struct kw_text_list){0};
    struct kw_text *items = kw_arena_alloc(arena, head.children * sizeof(*items));
    for (size_t i = 0; i < head.children; i++)
        if (!read_element(text, &items[i])) return (struct kw_text_list){0};
    return (struct kw_text_list){items, head.children};
}

struct kw_text_list kw_reply_read_strings(struct kw_arena *arena, struct kw_text *text) {
    return read_array(arena, text, kw_reply_read_bulk);
}

struct kw_text_list kw_reply_elements(struct kw_arena *arena, struct kw_text reply) {
    return read_array(arena, &reply, kw_reply_read);
}

struct kw_text_list kw_reply_strings(struct kw_arena *arena, struct kw_text reply) {
    struct kw_text_list strings = kw_reply_read_strings(arena, &reply);
    return reply.len == 0 ? strings : (struct kw_text_list){0};
}

struct kw_text kw_reply_error_about(struct kw_arena *arena, struct kw_text before, struct kw_text name,
                                    struct kw_text after) {
    char *line = kw_arena_alloc(arena, name.len);
    for (size_t i = 0; i < name.len; i++) line[i] = strchr("\r\n", name.data[i]) ? ' ' : name.data[i];
    return kw_arena_join(arena, KW_LIST(before, {line, name.len}, after));
}

struct kw_text kw_reply_field(struct kw_text reply, const char *name) {
    struct kw_text key, value;
    (void)kw_reply_read_token(&reply, &(struct kw_reply_token){0});
    while (kw_reply_read(&reply, &key) && kw_reply_read(&reply, &value))
        if (kw_text_is(kw_reply_string(key), name)) return value;
    return KW_TEXT("");
}
