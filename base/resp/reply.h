/*
 * Finds where a RESP reply ends. The scanner takes the reply in any number of pieces and keeps none of its bytes; it
 * does not parse values. RESP2 and RESP3 (https://github.com/redis/redis-specifications, RESP3.md).
 */
#ifndef KW_BASE_RESP_REPLY_H
#define KW_BASE_RESP_REPLY_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum kw_reply_result {
    KW_REPLY_MORE,  /* all bytes belong to the reply, which is not complete yet */
    KW_REPLY_DONE,  /* the reply ends after `*used` bytes */
    KW_REPLY_ERROR, /* not RESP */
};

/* The scanner's state. All zeros at the start of a reply, and again after each KW_REPLY_DONE. */
struct kw_reply_scan {
    uint64_t pending; /* elements still to come, the current one included */
    uint64_t skip;    /* payload bytes (with CRLF) still to come */
    int64_t number;   /* in the header line that is being read */
    uint8_t state;
    char type;  /* of the element that is being read */
    char first; /* of the whole reply */
    bool negative;
    uint8_t digits;
    bool unwraps; /* what is read is the header of an array that is unwrapped */
};

enum kw_reply_result kw_reply_scan(struct kw_reply_scan *scan, const char *buf, size_t len, size_t *used);

/*
 * Between two replies: if the next one is an array, it ends behind its header, and its elements are replies of their
 * own.
 */
void kw_reply_scan_unwrap(struct kw_reply_scan *scan);

/* Whether the scanner is between two replies. */
bool kw_reply_scan_idle(const struct kw_reply_scan *scan);

#endif
