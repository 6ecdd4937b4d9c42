/*
 * The request parser's state machine. LEN reads "*n", HEADER reads "$n", PAYLOAD waits for n bytes and CRLF, and BIG
 * waits for the CRLF after a payload that the caller has consumed.
 */
#include "base/resp/request_parser.h"

#include <ctype.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/dialect.h"
#include "base/resp/header.h"

enum { STATE_START, STATE_LEN, STATE_HEADER, STATE_PAYLOAD, STATE_BIG, STATE_INLINE };
enum {
    LINE_LIMIT = 64 * 1024, /* PROTO_INLINE_MAX_SIZE in Redis */
    ARGS_KEPT = 1024,
    ARGS_INITIAL = 16,
};

void kw_request_parser_init(struct kw_request_parser *p) {
    *p = (struct kw_request_parser){0};
}

void kw_request_parser_deinit(struct kw_request_parser *p) {
    kw_free(p->args);
    kw_free(p->unquoted);
    *p = (struct kw_request_parser){0};
}

KW_INLINE void kw_request_parser_reset(struct kw_request_parser *p) {
    if (KW_UNLIKELY(p->unquoted != NULL)) {
        kw_free(p->unquoted);
        p->unquoted = NULL;
    }
    if (KW_UNLIKELY(p->args_cap > ARGS_KEPT)) {
        kw_free(p->args);
        p->args = NULL;
        p->args_cap = 0;
    }
    p->argc_seen = 0;
    p->argc = 0;
    p->state = STATE_START;
    p->is_inline = false;
    p->pos = 0;
    p->scanned = 0;
    p->need = 1;
    p->frame_len = 0;
}

static enum kw_request_result fail(struct kw_request_parser *p, const char *text) {
    snprintf(p->error, sizeof(p->error), "%s", text);
    return KW_REQUEST_ERROR;
}

/*
 * Returns true if the two bytes at `at` are not a valid line ending. Requests are forwarded as they are, so accepting
 * one that the node rejects would close a backend connection that other clients share.
 */
static bool is_bad_line_end(const struct kw_request_limits *limits, const char *at) {
    return !kw_resp_is_crlf(at) && limits->follows_dialect && kw_dialect_has(KW_DIALECT_STRICT_CRLF);
}

static const char invalid_crlf[] = "invalid CRLF in request";

static KW_NOINLINE bool args_grow(struct kw_request_parser *p, uint32_t count) {
    uint32_t cap = p->args_cap ? p->args_cap : ARGS_INITIAL;
    while (cap < count) cap *= 2;
    struct kw_request_arg *grown = kw_realloc_try(p->args, cap * sizeof(*grown));
    if (!grown) return false;
    p->args = grown;
    p->args_cap = cap;
    return true;
}

static bool args_push(struct kw_request_parser *p, size_t off, size_t len, bool big) {
    if (p->argc_seen == p->args_cap && !args_grow(p, p->argc_seen + 1)) return false;
    p->args[p->argc_seen++] = (struct kw_request_arg){.off = off, .len = len, .big = big};
    return true;
}

/* Returns the offset of the CR that ends the line at p->pos, or SIZE_MAX if it or the next byte has not arrived. */
static size_t find_line(struct kw_request_parser *p, const char *buf, size_t len) {
    size_t from = p->scanned > p->pos ? p->scanned : p->pos;
    const char *cr = memchr(buf + from, '\r', len - from);
    p->scanned = cr ? (size_t)(cr - buf) : len;
    return p->scanned + 2 > len ? SIZE_MAX : p->scanned;
}

static enum kw_request_result step_len(struct kw_request_parser *p, const struct kw_request_limits *limits,
                                       const char *buf, size_t len) {
    size_t cr = find_line(p, buf, len);
    if (cr == SIZE_MAX) return len > LINE_LIMIT ? fail(p, "too big mbulk count string") : KW_REQUEST_MORE;
    if (is_bad_line_end(limits, buf + cr)) return fail(p, invalid_crlf);
    long long count;
    if (!kw_arg_int(&(struct kw_arg){buf + 1, cr - 1}, &count) || count > INT_MAX)
        return fail(p, "invalid multibulk length");
    if (count > limits->max_multibulk) return fail(p, "unauthenticated multibulk length");
    p->pos = cr + 2;
    if (count <= 0) {
        p->frame_len = p->pos;
        return KW_REQUEST_EMPTY;
    }
    p->argc = (uint32_t)count;
    p->state = STATE_HEADER;
    return KW_REQUEST_COMPLETE;
}

static enum kw_request_result step_header(struct kw_request_parser *p, const struct kw_request_limits *limits,
                                          const char *buf, size_t len) {
    if (p->pos >= len) return KW_REQUEST_MORE;
    size_t cr = find_line(p, buf, len);
    if (cr == SIZE_MAX) return len - p->pos > LINE_LIMIT ? fail(p, "too big bulk count string") : KW_REQUEST_MORE;
    if (buf[p->pos] != '$') {
        snprintf(p->error, sizeof(p->error), "expected '$', got '%c'", buf[p->pos]);
        return KW_REQUEST_ERROR;
    }
    if (is_bad_line_end(limits, buf + cr)) return fail(p, invalid_crlf);
    struct kw_arg digits = {buf + p->pos + 1, cr - p->pos - 1};
    long long bulk;
    if (!kw_arg_int(&digits, &bulk) || bulk < 0 || bulk > limits->max_bulk_len) {
        return fail(p, "invalid bulk length");
    }
    if (bulk > limits->max_bulk_unauth) return fail(p, "unauthenticated bulk length");
    p->pos = cr + 2;
    p->bulk_len = bulk;
    p->state = STATE_PAYLOAD;
    if ((size_t)bulk >= limits->big_min && p->argc_seen > 0) {
        if (!args_push(p, p->pos, (size_t)bulk, true)) return KW_REQUEST_NOMEM;
        p->state = STATE_BIG;
        return KW_REQUEST_BIG;
    }
    return KW_REQUEST_COMPLETE;
}

static enum kw_request_result step_payload(struct kw_request_parser *p, const struct kw_request_limits *limits,
                                           const char *buf, size_t len) {
    size_t want = p->pos + (p->state == STATE_BIG ? 0 : (size_t)p->bulk_len) + 2;
    if (want > len) {
        p->need = want - len;
        return KW_REQUEST_MORE;
    }
    if (is_bad_line_end(limits, buf + want - 2)) return fail(p, invalid_crlf);
    if (p->state != STATE_BIG && !args_push(p, p->pos, (size_t)p->bulk_len, false)) return KW_REQUEST_NOMEM;
    p->pos = want;
    p->state = STATE_HEADER;
    return KW_REQUEST_COMPLETE;
}

static enum kw_request_result split_inline(struct kw_request_parser *p, const char *line, size_t len,
                                           bool adjacent_quotes) {
    kw_free(p->unquoted);
    char *out = p->unquoted = kw_malloc_try(len + 1);
    if (!out) return KW_REQUEST_NOMEM;
    unsigned flags = KW_UNQUOTE_NUL_ENDS | (adjacent_quotes ? KW_UNQUOTE_ADJACENT : 0);
    for (const char *at = line, *end = line + len;;) {
        while (at < end && isspace((unsigned char)*at)) at++;
        if (at == end || *at == '\0') break;
        char *start = out;
        if (!kw_arg_unquote(&at, end, flags, &out)) return fail(p, "unbalanced quotes in request");
        if (!args_push(p, (size_t)(start - p->unquoted), (size_t)(out - start), false)) return KW_REQUEST_NOMEM;
    }
    p->argc = p->argc_seen;
    return p->argc == 0 ? KW_REQUEST_EMPTY : KW_REQUEST_COMPLETE;
}

static enum kw_request_result step_inline(struct kw_request_parser *p, const struct kw_request_limits *limits,
                                          const char *buf, size_t len) {
    const char *lf = memchr(buf + p->scanned, '\n', len - p->scanned);
    if (!lf) {
        p->scanned = len;
        return len > LINE_LIMIT ? fail(p, "too big inline request") : KW_REQUEST_MORE;
    }
    size_t line = (size_t)(lf - buf);
    p->frame_len = line + 1;
    p->is_inline = true;
    if (line > 0 && buf[line - 1] == '\r') line--;
    return split_inline(p, buf, line, limits->follows_dialect && kw_dialect_has(KW_DIALECT_ADJACENT_QUOTES));
}

/*
 * Fast path: parses a complete, ordinary request in one pass. Otherwise returns KW_REQUEST_MORE with the parser's state
 * unchanged, and the state machine starts from the first byte.
 */
static KW_INLINE enum kw_request_result parse_fast(struct kw_request_parser *p, const struct kw_request_limits *limits,
                                                   const char *buf, size_t len) {
    enum { ARG_BYTES_MIN = 6 };
    const char *at = buf, *end = buf + len;
    size_t argc, bulk;
    if (KW_UNLIKELY(!kw_resp_take_header(&at, end, '*', &argc) || argc == 0 || (long long)argc > limits->max_multibulk))
        return KW_REQUEST_MORE;
    if (KW_UNLIKELY(argc > p->args_cap)) {
        if (argc > len / ARG_BYTES_MIN) return KW_REQUEST_MORE;
        if (!args_grow(p, (uint32_t)argc)) return KW_REQUEST_NOMEM;
    }
    size_t too_long =
        (size_t)(limits->max_bulk_len < limits->max_bulk_unauth ? limits->max_bulk_len : limits->max_bulk_unauth) + 1;
    if (too_long > limits->big_min) too_long = limits->big_min;
    struct kw_request_arg *arg = p->args;
    for (size_t left = argc; left > 0; left--, arg++) {
        if (KW_UNLIKELY(!kw_resp_take_header(&at, end, '$', &bulk) || bulk >= too_long)) return KW_REQUEST_MORE;
        if (KW_UNLIKELY((size_t)(end - at) < bulk + 2 || !kw_resp_is_crlf(at + bulk))) return KW_REQUEST_MORE;
        arg->off = (size_t)(at - buf);
        arg->len = bulk;
        arg->big = false;
        at += bulk + 2;
    }
    p->argc = p->argc_seen = (uint32_t)argc;
    p->state = STATE_HEADER;
    p->pos = p->frame_len = (size_t)(at - buf);
    return KW_REQUEST_COMPLETE;
}

static KW_NOINLINE enum kw_request_result
parse_slow(struct kw_request_parser *p, const struct kw_request_limits *limits, const char *buf, size_t len) {
    p->need = 1; /* only a payload has a known length */
    if (p->state == STATE_START) {
        if (len == 0) return KW_REQUEST_MORE;
        p->state = buf[0] == '*' ? STATE_LEN : STATE_INLINE;
    }
    for (;;) {
        enum kw_request_result result;
        switch (p->state) {
        case STATE_LEN: result = step_len(p, limits, buf, len); break;
        case STATE_HEADER:
            if (p->argc_seen == p->argc) {
                p->frame_len = p->pos;
                return KW_REQUEST_COMPLETE;
            }
            result = step_header(p, limits, buf, len);
            break;
        case STATE_PAYLOAD:
        case STATE_BIG: result = step_payload(p, limits, buf, len); break;
        default: return step_inline(p, limits, buf, len);
        }
        if (result != KW_REQUEST_COMPLETE) return result;
    }
}

KW_INLINE enum kw_request_result kw_request_parser_feed(struct kw_request_parser *p,
                                                        const struct kw_request_limits *limits, const char *buf,
                                                        size_t len) {
    enum kw_request_result result =
        KW_LIKELY(p->state == STATE_START && len > 0) ? parse_fast(p, limits, buf, len) : KW_REQUEST_MORE;
    return KW_LIKELY(result != KW_REQUEST_MORE) ? result : parse_slow(p, limits, buf, len);
}

const struct kw_request_limits kw_request_unlimited = {
    .max_bulk_len = INT64_MAX,
    .max_multibulk = INT32_MAX,
    .max_bulk_unauth = INT64_MAX,
    .big_min = SIZE_MAX,
};

/* Reads the "*n" or "$n" at this offset, and returns that of the next line. Like the parser, it skips any two bytes. */
static KW_INLINE size_t skip_header(const char *frame, size_t len, size_t at, size_t *number) {
    for (*number = 0, at++; at < len && (unsigned)(frame[at] - '0') < 10; at++)
        *number = *number * 10 + (size_t)(frame[at] - '0');
    return at + 2;
}

KW_INLINE bool kw_request_parser_peek_arg(const char *frame, size_t len, unsigned nth, struct kw_arg *out) {
    size_t size;
    for (size_t at = skip_header(frame, len, 0, &size); at < len && frame[at] == '$'; at += size + 2) {
        at = skip_header(frame, len, at, &size);
        if (at > len || len - at < size) return false;
        *out = (struct kw_arg){frame + at, size};
        if (nth-- == 0) return true;
    }
    return false;
}

size_t kw_request_parser_next_argv(struct kw_arg *rest, struct kw_arg **argv) {
    struct kw_request_parser parse = {0};
    size_t count = 0;
    if (rest->len &&
        kw_request_parser_feed(&parse, &kw_request_unlimited, rest->data, rest->len) == KW_REQUEST_COMPLETE) {
        *argv = kw_realloc(*argv, parse.argc * sizeof(**argv));
        for (; count < parse.argc; count++) {
            (*argv)[count] = (struct kw_arg){rest->data + parse.args[count].off, parse.args[count].len};
        }
        *rest = (struct kw_arg){rest->data + parse.frame_len, rest->len - parse.frame_len};
    }
    kw_request_parser_deinit(&parse);
    return count;
}
