/*
 * An incremental, in-place parser for multibulk and inline RESP requests. Its rules, limits and error messages are
 * those of Redis 7.0 (processMultibulkBuffer and processInlineBuffer in networking.c).
 *
 * The caller passes the bytes of one request received so far, contiguously, and calls again when more arrive. Arguments
 * of `big_min` bytes or more are excluded: the parser stops after the header and returns KW_REQUEST_BIG. The caller
 * consumes the payload itself and resumes at the CRLF that follows it.
 */
#pragma once

#include "base/arg.h"

enum kw_request_result {
    KW_REQUEST_MORE,     /* incomplete; at least `need` more bytes are required */
    KW_REQUEST_COMPLETE, /* the first frame_len bytes are one request */
    KW_REQUEST_EMPTY,    /* the first frame_len bytes hold no command (*0, blank line) */
    KW_REQUEST_BIG,      /* the caller must consume the payload of args[argc_seen-1] */
    KW_REQUEST_ERROR,    /* `error` has the text that follows "Protocol error: " */
    KW_REQUEST_NOMEM,
};

struct kw_request_limits {
    long long max_bulk_len;    /* proto-max-bulk-len, bytes */
    long long max_multibulk;   /* arguments; INT_MAX, or 10 before authentication */
    long long max_bulk_unauth; /* bytes; 16384 before authentication, then max_bulk_len */
    size_t big_min;            /* bytes; SIZE_MAX disables KW_REQUEST_BIG */
    bool follows_dialect;      /* apply the syntax of base/dialect.h instead of Redis 7.0's */
};

/* Limits for reparsing a request that was already accepted. */
extern const struct kw_request_limits kw_request_unlimited;

struct kw_request_arg {
    size_t off; /* from the first byte of the request, or of `unquoted` for an inline command */
    size_t len;
    bool big; /* the caller consumed the payload; `off` is where it would start */
};

struct kw_request_parser {
    struct kw_request_arg *args; /* owned; grows */
    uint32_t args_cap;
    uint32_t argc_seen; /* arguments that are complete or handed to the caller */
    uint32_t argc;      /* declared argument count */
    uint8_t state;
    bool is_inline;
    size_t pos;       /* bytes parsed so far */
    size_t scanned;   /* bytes already searched for a line ending */
    size_t need;      /* see KW_REQUEST_MORE */
    size_t frame_len; /* valid after KW_REQUEST_COMPLETE and KW_REQUEST_EMPTY */
    long long bulk_len;
    char *unquoted; /* owned; the arguments of an inline command */
    char error[64];
};

void kw_request_parser_init(struct kw_request_parser *p);
void kw_request_parser_deinit(struct kw_request_parser *p);
/* Prepares for the next request. Keeps the memory unless it has grown large. */
void kw_request_parser_reset(struct kw_request_parser *p);

/* Resumes parsing where the last call stopped. `buf` starts at the request's first byte. */
enum kw_request_result kw_request_parser_feed(struct kw_request_parser *p, const struct kw_request_limits *limits,
                                              const char *buf, size_t len);

/*
 * Finds argument `nth` of a multibulk request (1 is EVALSHA's digest or PUBLISH's channel) without parsing the rest.
 * `frame` is a prefix of the request, and `out` points into it. Returns false if the argument is incomplete there.
 */
bool kw_request_parser_peek_arg(const char *frame, size_t len, unsigned nth, struct kw_arg *out);

/*
 * Parses the multibulk request at the start of `*rest` and advances past it. Fills `*argv` with arguments that point
 * into `*rest`; it starts as NULL, is reallocated, and the caller frees it. Returns argc, or 0 if no complete request
 * is left.
 */
size_t kw_request_parser_next_argv(struct kw_arg *rest, struct kw_arg **argv);
