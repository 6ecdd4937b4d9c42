/*
 * Error codes. Functions return 0 or a negative code from this table. After KW_ELINKLOST, KW_ETIMEOUT or KW_EINDOUBT
 * the node may have executed the command; after any other error it has not.
 */
#pragma once

#include "base/base.h"

#define KW_ERROR_MAP(X)                                                                                                \
    X(NOMEM, "out of memory")                                                                                          \
    X(INVALID, "invalid value")                                                                                        \
    X(RANGE, "value out of range")                                                                                     \
    X(UNKNOWN, "unknown name")                                                                                         \
    X(IO, "input/output error")                                                                                        \
    X(PROTOCOL, "protocol error")                                                                                      \
    X(LIMIT, "limit reached")                                                                                          \
    X(UNREACHABLE, "peer unreachable")                                                                                 \
    X(LINKLOST, "connection lost before the reply")                                                                    \
    X(TIMEOUT, "timed out waiting for a reply")                                                                        \
    X(NOOWNER, "no node serves the slot")                                                                              \
    X(CONFLICT, "modified concurrently")                                                                               \
    X(NOTLEADER, "not the leader")                                                                                     \
    X(INDOUBT, "outcome unknown")                                                                                      \
    X(CLOSED, "closed")

enum kw_error {
    KW_OK = 0,
#define X(name, text) KW_ENUM_##name,
    KW_ERROR_MAP(X)
#undef X
#define X(name, text) KW_E##name = -KW_ENUM_##name,
        KW_ERROR_MAP(X)
#undef X
};

/* Returns a static description of an error code, or "unknown error". */
const char *kw_error_text(int code);

/* Formats an explanation into the buffer `why` as snprintf() does, and returns `code`. */
int kw_error_explain(int code, char *why, size_t why_size, const char *fmt, ...) KW_PRINTF(4, 5);
