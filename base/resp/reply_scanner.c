/*
 * The reply scanner's state machine. Nesting needs no stack, because it only counts the remaining elements and each
 * aggregate header adds to that count. Lengths are bounded, so a hostile node cannot overflow it.
 */
#include "base/resp/reply_scanner.h"

#include <string.h>

#include "base/resp/header.h"

enum { STATE_TYPE, STATE_NUMBER, STATE_NUMBER_LF, STATE_LINE, STATE_SKIP, STATE_UNWRAP };

static const uint64_t PENDING_MAX = 1ULL << 40;
static const int64_t NUMBER_MAX = 1LL << 32;

void kw_reply_scanner_unwrap(struct kw_reply_scanner *scan) {
    scan->state = STATE_UNWRAP;
}

/* Returns the state after a type byte, or -1 for an invalid type. */
static int state_for_type(char type) {
    switch (type) {
    case '+':
    case '-':
    case ':':
    case '_': /* null */
    case '#': /* boolean */
    case ',': /* double */
    case '(': /* big number */ return STATE_LINE;
    case '$':
    case '=': /* verbatim string */
    case '!': /* blob error */
    case '*':
    case '%': /* map */
    case '~': /* set */
    case '|': /* attribute */
    case '>': /* push */ return STATE_NUMBER;
    default: return -1;
    }
}

/* Returns the number of elements that remain after a header with length `n`. */
static uint64_t pending_after(uint64_t pending, char type, int64_t n) {
    pending--;
    if (n < 0) return pending;
    switch (type) {
    case '%': return pending + (uint64_t)n * 2;
    case '|': return pending + (uint64_t)n * 2 + 1; /* the attributed element follows */
    default: return pending + (uint64_t)n;
    }
}

static bool has_payload(char type) {
    return type == '$' || type == '=' || type == '!';
}

/* Applies a complete header line. Returns false if it declares too many elements. */
static bool header_done(struct kw_reply_scanner *scan) {
    int64_t n = scan->negative ? -1 : scan->number;
    scan->state = STATE_TYPE;
    if (has_payload(scan->type) && n >= 0) {
        scan->skip = (uint64_t)n + 2;
        scan->state = STATE_SKIP;
        return true;
    }
    scan->pending = scan->unwraps ? 0 : pending_after(scan->pending, scan->type, has_payload(scan->type) ? -1 : n);
    scan->unwraps = false;
    return scan->pending <= PENDING_MAX;
}

static bool step_number(struct kw_reply_scanner *scan, char c) {
    if (c == '\r') {
        scan->state = STATE_NUMBER_LF;
        return scan->digits > 0;
    }
    if (c == '-' && scan->digits == 0 && !scan->negative) {
        scan->negative = true;
        return true;
    }
    if (c < '0' || c > '9' || scan->number > NUMBER_MAX) return false;
    scan->number = scan->number * 10 + (c - '0');
    scan->digits = 1;
    return true;
}

static bool step_type(struct kw_reply_scanner *scan, char c) {
    int next = state_for_type(c);
    if (next < 0) return false;
    if (scan->pending == 0) {
        scan->pending = 1;
        scan->first = c;
    }
    scan->type = c;
    scan->number = 0;
    scan->negative = false;
    scan->digits = 0;
    scan->state = (uint8_t)next;
    return true;
}

/* Skips a bulk string or a line that is complete. Returns false for any other element. `*at` must be before `end`. */
static KW_INLINE bool skip_scalar(const char **at, const char *end) {
    enum { CONSTANT_LEN = 5 };
    const char *next = *at;
    size_t len;
    if (*next == '$' && kw_resp_take_header(&next, end, '$', &len)) {
        if (KW_UNLIKELY((size_t)(end - next) < len + 2)) return false;
        *at = next + len + 2;
    } else if (end - next >= CONSTANT_LEN &&
               (memcmp(next, "+OK\r\n", CONSTANT_LEN) == 0 || memcmp(next, "$-1\r\n", CONSTANT_LEN) == 0)) {
        *at = next + CONSTANT_LEN;
    } else {
        const char *lf = *next == ':' || *next == '+' || *next == '-' ? memchr(next, '\n', (size_t)(end - next)) : NULL;
        if (!lf) return false;
        *at = lf + 1;
    }
    return true;
}

/*
 * Fast path: skips common elements that are complete in `buf`, which starts at an element, keeping all state in
 * registers. Leaves an incomplete, uncommon or invalid element to the state machine. Returns the bytes skipped. The
 * reply is complete if that is nonzero and scan->pending is 0.
 */
static size_t skip_elements_fast(struct kw_reply_scanner *scan, const char *buf, size_t len) {
    const char *at = buf, *end = buf + len;
    uint64_t pending = scan->pending;
    if (pending == 0) {
        pending = 1;
        scan->first = buf[0];
    }
    while (pending > 0 && at < end) {
        if (skip_scalar(&at, end)) {
            pending--;
            continue;
        }
        char type = *at;
        const char *next = at;
        size_t n;
        bool aggregate = type == '*' || type == '%' || type == '~' || type == '>';
        if (!aggregate || !kw_resp_take_header(&next, end, type, &n)) break;
        if (pending_after(pending, type, (int64_t)n) > PENDING_MAX) break;
        pending = pending_after(pending, type, (int64_t)n);
        at = next;
    }
    if (at > buf) scan->pending = pending;
    return (size_t)(at - buf);
}

static KW_NOINLINE enum kw_reply_result scan_in_steps(struct kw_reply_scanner *scan, const char *buf, size_t len,
                                                      size_t *used) {
    size_t i = 0;
    while (i < len) {
        switch (scan->state) {
        case STATE_TYPE:
            i += skip_elements_fast(scan, buf + i, len - i);
            if (i == len || (i > 0 && scan->pending == 0)) break;
            if (!step_type(scan, buf[i++])) return KW_REPLY_ERROR;
            break;
        case STATE_UNWRAP:
            scan->unwraps = buf[i] == '*';
            if (!step_type(scan, buf[i++])) return KW_REPLY_ERROR;
            break;
        case STATE_NUMBER:
            if (!step_number(scan, buf[i++])) return KW_REPLY_ERROR;
            break;
        case STATE_NUMBER_LF:
            if (buf[i++] != '\n' || !header_done(scan)) return KW_REPLY_ERROR;
            break;
        case STATE_LINE: {
            const char *lf = memchr(buf + i, '\n', len - i);
            i = lf ? (size_t)(lf - buf) + 1 : len;
            if (!lf) break;
            scan->state = STATE_TYPE;
            scan->pending--;
            break;
        }
        default: { /* STATE_SKIP */
            size_t take = len - i < scan->skip ? len - i : (size_t)scan->skip;
            scan->skip -= take;
            i += take;
            if (scan->skip > 0) break;
            scan->state = STATE_TYPE;
            scan->pending--;
            break;
        }
        }
        if (scan->pending == 0) break;
    }
    *used = i;
    return i > 0 && scan->pending == 0 ? KW_REPLY_DONE : KW_REPLY_MORE;
}

KW_INLINE enum kw_reply_result kw_reply_scanner_feed(struct kw_reply_scanner *scan, const char *buf, size_t len,
                                                     size_t *used) {
    const char *at = buf;
    if (KW_LIKELY(scan->state == STATE_TYPE && scan->pending == 0 && len > 0 && skip_scalar(&at, buf + len))) {
        scan->first = buf[0];
        *used = (size_t)(at - buf);
        return KW_REPLY_DONE;
    }
    size_t scanned = 0; /* a separate variable lets the caller keep `*used` in a register */
    enum kw_reply_result result = scan_in_steps(scan, buf, len, &scanned);
    *used = scanned;
    return result;
}
