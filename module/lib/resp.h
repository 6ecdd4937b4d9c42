/* Reads and writes RESP. A "reply" is the raw text of one complete value. A parser accepts any bytes. */
#pragma once

#include "module/lib/arena.h"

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
kw_list kw_text_read_strings(kw_arena *arena, kw_text *text); /* an array of bulk strings; empty instead of false */

static inline bool kw_reply_is_error(kw_text reply) {
    return reply.length > 0 && reply.bytes[0] == '-';
}

/* If the reply has another shape, these return a null, an empty string or an empty list. */
kw_token kw_reply_head(kw_text reply);
kw_text kw_reply_string(kw_text reply);
kw_list kw_reply_elements(kw_arena *arena, kw_text reply); /* an array's replies */
kw_list kw_reply_strings(kw_arena *arena, kw_text reply);  /* the contents of an array of bulk strings */
kw_text kw_reply_field(kw_text reply, const char *name);   /* the reply after `name` in a map or a list of pairs */

/* These append RESP: a line such as "*3\r\n", a bulk string, or an array of bulk strings. */
void kw_buffer_header(kw_buffer *buffer, char type, long long number);
void kw_buffer_bulk(kw_buffer *buffer, kw_text string);
void kw_buffer_strings(kw_buffer *buffer, kw_list strings);
/* Returns an error that consists of these parts, with any line breaks in the name replaced. */
kw_text kw_error_about(kw_arena *arena, kw_text before, kw_text name, kw_text after);
