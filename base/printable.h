/*
 * Quotes a client's text for a terminal, a log or the status page. The result is valid UTF-8 that stays on one line,
 * and cannot control the terminal, reorder the text around it or hide. Each byte of any other character becomes \xNN.
 * Backslashes stay, so text that passes through several programs is quoted only once. Thread-safe.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"

/* Writes as many whole characters as fit, and a NUL. Returns how many bytes of `text` they are. Does not allocate. */
size_t kw_printable_copy(char *out, size_t size, struct kw_arg text);

void kw_printable_append(struct kw_str *out, struct kw_arg text);

/* Keeps the newlines. It is for a finished report, in which a client's text must already be on one line. */
void kw_printable_append_lines(struct kw_str *out, struct kw_arg text);
