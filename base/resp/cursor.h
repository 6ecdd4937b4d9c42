/*
 * Reads RESP values that lie whole in memory, element by element. The children of an aggregate follow it. The bytes are
 * not trusted. Pure; any thread.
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
    uint64_t count;   /* elements that follow as its children */
    struct kw_arg at; /* borrowed; payload of a string, text of a line */
};

struct kw_resp_cursor {
    const char *at, *end;
};

/* Reads one element. False at the end, and where the bytes are not RESP. */
bool kw_resp_next(struct kw_resp_cursor *c, struct kw_resp_item *item);
/* Steps over `count` elements with all that is in them. */
bool kw_resp_skip(struct kw_resp_cursor *c, uint64_t count);

#endif
