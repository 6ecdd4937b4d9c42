/*
 * Iterates over complete, untrusted RESP values in memory, element by element. An aggregate's children follow its
 * header. No I/O; thread-safe.
 */
#ifndef KW_BASE_RESP_CURSOR_H
#define KW_BASE_RESP_CURSOR_H

#include <stdbool.h>
#include <stdint.h>

#include "base/arg.h"

/* One element: a string with its payload, a line, or the header of an aggregate. */
struct kw_resp_item {
    char type;
    bool null;
    uint64_t count;   /* number of child elements that follow */
    struct kw_arg at; /* borrowed; a string's payload or a line's text */
};

struct kw_resp_cursor {
    const char *at, *end;
};

/* Reads one element. Returns false at the end of input or on invalid RESP. */
bool kw_resp_next(struct kw_resp_cursor *c, struct kw_resp_item *item);
/* Skips `count` elements, including their children. */
bool kw_resp_skip(struct kw_resp_cursor *c, uint64_t count);

#endif
