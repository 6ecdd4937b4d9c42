/*
 * Builds commands in RESP, as arrays of bulk strings. Thread-safe.
 *
 *     kw_resp_command(&out, "HSET keyway:{%s}locks %.*s %llu", tag, KW_ARG(key), token);
 *
 * Single spaces in the format separate the arguments. A substituted value never starts a new argument, whatever it
 * contains, and may be empty. The conversions are:
 *
 *     %s      a C string
 *     %.*s    exactly that many bytes; unlike in printf(), a NUL does not end them
 *     %d %u   integers, also with the modifiers l, ll and z
 *     %%      a percent sign
 *
 * Any other conversion fails an assertion. Each function appends to `out`, so consecutive calls build a pipeline.
 */
#pragma once

#include <limits.h>
#include <stdarg.h>

#include "base/arg.h"
#include "base/str.h"

/*
 * Expands a struct kw_arg or kw_str to the two values of "%.*s". 'proto-max-bulk-len' can allow a length that does not
 * fit in an int. Such a value is passed as -1 and the address of a struct kw_arg, which printf() does not understand.
 */
#define KW_ARG(arg)                                                                                                    \
    (arg).len > INT_MAX ? -1 : (int)(arg).len,                                                                         \
        (arg).len > INT_MAX ? (const char *)&(struct kw_arg){(arg).data, (arg).len} : (arg).data

/* Frames for the per-request path, where formatting would be wasteful. */
#define KW_RESP_MULTI "*1\r\n$5\r\nMULTI\r\n"
#define KW_RESP_EXEC  "*1\r\n$4\r\nEXEC\r\n"

/* Appends one command. */
void kw_resp_command(struct kw_str *out, const char *format, ...) KW_PRINTF(2, 3);

/* Appends the start of a command. The caller must append `more` further arguments, as bulk strings. */
void kw_resp_command_start(struct kw_str *out, size_t more, const char *format, ...) KW_PRINTF(3, 4);
void kw_resp_command_vstart(struct kw_str *out, size_t more, const char *format, va_list values) KW_PRINTF(3, 0);

/* Appends one command that consists of `argv`. The arguments must be contiguous. */
void kw_resp_command_argv(struct kw_str *out, const struct kw_arg *argv, size_t argc);

/* Appends each of `argv` as a bulk string, without an array header. The arguments must be contiguous. */
void kw_resp_command_append_args(struct kw_str *out, const struct kw_arg *argv, size_t argc);
