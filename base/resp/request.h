/*
 * Parses RESP requests, multibulk and inline. The parser works in place, can stop at any byte, and looks at each byte
 * once. Rules, limits and error texts are those of Redis 7.0 (networking.c: processMultibulkBuffer,
 * processInlineBuffer).
 *
 * The caller passes the bytes of one request that have come so far, contiguous from the first one, and calls again when
 * there are more. An argument of `big_min` bytes or more is not among them: the parser stops behind its header and
 * returns KW_REQUEST_BIG. The caller takes the payload itself, and goes on with the CRLF behind it.
 */
#ifndef KW_BASE_RESP_REQUEST_H
#define KW_BASE_RESP_REQUEST_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/arg.h"

enum kw_request_result {
    KW_REQUEST_MORE,     /* the request is incomplete; at least `need` more bytes are needed to go on */
    KW_REQUEST_COMPLETE, /* the first frame_len bytes are one request */
    KW_REQUEST_EMPTY,    /* the first frame_len bytes hold no command (*0, blank line) */
    KW_REQUEST_BIG,      /* the caller must take the payload of args[argc_seen-1] */
    KW_REQUEST_ERROR,    /* `error` has the text behind "Protocol error: " */
    KW_REQUEST_NOMEM,
};

struct kw_request_limits {
    long long max_bulk_len;    /* proto-max-bulk-len, bytes */
    long long max_multibulk;   /* arguments; INT_MAX, or 10 before authentication */
    long long max_bulk_unauth; /* bytes; 16384 before authentication, else max_bulk_len */
    size_t big_min;            /* bytes; SIZE_MAX: the caller never takes payloads itself */
    bool follows_dialect;      /* apply the syntax of base/dialect.h instead of Redis 7.0's */
};

/* For parsing a request again that was accepted before. */
extern const struct kw_request_limits kw_request_unlimited;

struct kw_request_arg {
    size_t off; /* from the first byte of the request, or of `unquoted` for an inline command */
    size_t len;
    bool big; /* the caller has taken the payload; `off` is where it would begin */
};

struct kw_request_parse {
    struct kw_request_arg *args; /* own; grows */
    uint32_t args_cap;
    uint32_t argc_seen; /* arguments that are complete, or whose payload the caller takes */
    uint32_t argc;      /* how many arguments the request says it has */
    uint8_t state;
    bool is_inline;
    size_t pos;       /* bytes that are parsed */
    size_t scanned;   /* bytes that were searched for the end of a line */
    size_t need;      /* see KW_REQUEST_MORE */
    size_t frame_len; /* valid after KW_REQUEST_COMPLETE and KW_REQUEST_EMPTY */
    long long bulk_len;
    char *unquoted; /* own; the arguments of an inline command */
    size_t unquoted_len;
    char error[64];
};

void kw_request_parse_init(struct kw_request_parse *p);
void kw_request_parse_deinit(struct kw_request_parse *p);
/* Prepares for the next request. Keeps the memory unless it has grown large. */
void kw_request_parse_reset(struct kw_request_parse *p);

/* Goes on where the last call stopped. `buf` has the request from its first byte. */
enum kw_request_result kw_request_parse(struct kw_request_parse *p, const struct kw_request_limits *limits,
                                        const char *buf, size_t len);

/*
 * Finds the nth word of a multibulk request (1: the script of EVALSHA, the channel of PUBLISH) without parsing the
 * rest. `frame` has the first bytes of the request, and `out` borrows from it. False when the word is not complete
 * there.
 */
bool kw_request_word(const char *frame, size_t len, unsigned nth, struct kw_arg *out);

/*
 * Parses the multibulk request at the start of `*rest` and advances past it. Reallocates `*words`, which starts as NULL
 * and which the caller frees, and fills it with arguments that borrow from `*rest`. Returns their number, or 0 if no
 * complete request is left.
 */
size_t kw_next_words(struct kw_arg *rest, struct kw_arg **words);

/* Whether a request has begun and is not complete. */
bool kw_request_parse_started(const struct kw_request_parse *p);

#endif
