/*
 * Finds the end of a RESP2 or RESP3 reply. The scanner is incremental, buffers nothing, and does not parse values. See
 * RESP3.md at https://github.com/redis/redis-specifications.
 */
#pragma once

#include "base/base.h"

enum kw_reply_result {
    KW_REPLY_MORE,  /* all bytes belong to the reply, which is not complete yet */
    KW_REPLY_DONE,  /* the reply ends after `*used` bytes */
    KW_REPLY_ERROR, /* not RESP */
};

/* The scanner's state. All zeros at the start of a reply, and again after each KW_REPLY_DONE. */
struct kw_reply_scanner {
    uint64_t pending; /* remaining elements, including the current one */
    uint64_t skip;    /* remaining payload bytes, including CRLF */
    int64_t number;   /* value of the current header line */
    uint8_t state;
    char type;  /* type of the current element */
    char first; /* type of the top-level element */
    bool negative;
    uint8_t digits;
    bool unwraps; /* reading the header of an unwrapped array */
};

enum kw_reply_result kw_reply_scanner_feed(struct kw_reply_scanner *scan, const char *buf, size_t len, size_t *used);

/* If the next reply is an array, treats its header and each element as separate replies. Call it while idle. */
void kw_reply_scanner_unwrap(struct kw_reply_scanner *scan);
