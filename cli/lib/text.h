/* Wraps paragraphs, and formats sizes, durations and percentages. Main thread. */
#ifndef KW_CLI_LIB_TEXT_H
#define KW_CLI_LIB_TEXT_H

#include "base/str.h"

/* Appends `mark`, such as "  ! ", and `text` with a hanging indent, wrapped to `width` columns (0 for no limit). */
void kw_cli_paragraph_print(struct kw_str *out, const char *mark, const char *text, size_t len, unsigned width);

/* Appends each line of `text` as such a paragraph. */
void kw_cli_paragraphs_print(struct kw_str *out, const char *mark, const struct kw_str *text, unsigned width);

enum { KW_CLI_AMOUNT_SIZE = 24 };

/* Formats a size such as "1.5 GB", in powers of 1024 like Redis. Returns `out`. */
const char *kw_cli_amount_bytes(char out[KW_CLI_AMOUNT_SIZE], unsigned long long bytes);

/* Formats a duration such as "33us", "1.1ms" or "2.0s". Returns `out`. */
const char *kw_cli_amount_time(char out[KW_CLI_AMOUNT_SIZE], double us);

/* Returns `part` as a percentage of `total`, or 0 if `total` is 0. */
double kw_cli_amount_percent(unsigned long long part, unsigned long long total);

#endif
