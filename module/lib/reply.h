/* Reads RESP. A "reply" is the raw text of one complete value. A parser accepts any bytes. */
#pragma once

#include "module/lib/arena.h"

/* A scalar, or the header of an aggregate. */
struct kw_reply_token {
    char type;           /* the first byte, and '_' for every kind of null */
    struct kw_text text; /* a string's contents, or else the rest of the line */
    long long integer;   /* an integer's value, or a length */
    size_t children;     /* the values that follow a header */
};

/* These remove something from the start of the text. If it is not there, they return false and may leave any rest. */
bool kw_reply_read_bulk(struct kw_text *text, struct kw_text *string);
bool kw_reply_read_token(struct kw_text *text, struct kw_reply_token *token);
bool kw_reply_read(struct kw_text *text, struct kw_text *reply);
struct kw_text_list kw_reply_read_strings(struct kw_arena *arena,
                                          struct kw_text *text); /* an array of bulk strings; empty instead of false */

static inline bool kw_reply_is_error(struct kw_text reply) {
    return reply.len > 0 && reply.data[0] == '-';
}

/* If the reply has another shape, these return a null, an empty string or an empty list. */
struct kw_reply_token kw_reply_head(struct kw_text reply);
struct kw_text kw_reply_string(struct kw_text reply);
struct kw_text_list kw_reply_elements(struct kw_arena *arena, struct kw_text reply); /* an array's replies */
struct kw_text_list kw_reply_strings(struct kw_arena *arena,
                                     struct kw_text reply); /* the contents of an array of bulk strings */
struct kw_text kw_reply_field(struct kw_text reply,
                              const char *name); /* the reply after `name` in a map or a list of pairs */

/* Returns an error that consists of these parts, with any line breaks in the name replaced. */
struct kw_text kw_reply_error_about(struct kw_arena *arena, struct kw_text before, struct kw_text name,
                                    struct kw_text after);
