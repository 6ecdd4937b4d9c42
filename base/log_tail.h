/*
 * Keeps the latest log lines in memory for KEYWAY LOG, so that keyway-cli can collect them from another host, wherever
 * the log goes. Thread-safe.
 */
#pragma once

#include "base/str.h"

/* Copies a line, including its newline, over the oldest ones. Does not allocate. */
void kw_log_tail_add(const char *line, size_t len);

/* Writes the complete lines, oldest first, as one text reply in RESP version `resp`. */
void kw_log_tail_reply(struct kw_str *out, int resp);
