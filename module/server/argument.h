/* The server's strings, and the arguments of the command that the filter is inspecting. */
#pragma once

#include "module/lib/text.h"
#include "module/server/api.h"

#define KW_BAD_NUMBER "ERR value is not an integer or out of range"

enum { KW_INLINE_ARGUMENTS = 16 }; /* more arguments than this need an allocation */

static inline struct kw_text kw_text_of(const rm_string *string) {
    struct kw_text text;
    text.data = rm.StringPtrLen(string, &text.len);
    return text;
}

static inline rm_string *kw_string_new(struct kw_text text) {
    return rm.CreateString(NULL, text.data, text.len);
}

static inline bool kw_string_to_number(const rm_string *string, uint64_t max, uint64_t *number) {
    return kw_text_to_number(kw_text_of(string), max, number);
}

static inline struct kw_text kw_argument(rm_command *command, int position) {
    return kw_text_of(rm.CommandFilterArgGet(command, position));
}

/* Ignores case. Returns false if the command has no such position. */
static inline bool kw_argument_is(rm_command *command, int position, const char *word) {
    return position < rm.CommandFilterArgsCount(command) && kw_text_is(kw_argument(command, position), word);
}

/* Frees the old argument, which `text` may be a part of. */
static inline void kw_argument_replace(rm_command *command, int position, struct kw_text text) {
    rm.CommandFilterArgReplace(command, position, kw_string_new(text));
}
