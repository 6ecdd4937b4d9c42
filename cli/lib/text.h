/* Sentences for people, broken between words where a terminal is too narrow; and amounts. Main thread. */
#ifndef KW_CLI_LIB_TEXT_H
#define KW_CLI_LIB_TEXT_H

#include "base/str.h"

/*
 * Appends `len` bytes of text behind `mark`, such as "  ! ", and further lines under its first word. `width` in
 * columns; 0: any.
 */
void kw_cli_paragraph_print(struct kw_str *out, const char *mark, const char *text, size_t len, unsigned width);

/* Appends each line of `text` as such a paragraph. */
void kw_cli_paragraphs_print(struct kw_str *out, const char *mark, const struct kw_str *text, unsigned width);

enum { KW_CLI_AMOUNT_SIZE = 24 };

/* "1.5 GB", in powers of 1024 as Redis counts. Returns `out`. */
const char *kw_cli_amount_bytes(char out[KW_CLI_AMOUNT_SIZE], unsigned long long bytes);

/* "33 us", "1.1 ms" or "2.0 s". Returns `out`. */
const char *kw_cli_amount_time(char out[KW_CLI_AMOUNT_SIZE], double us);

/* `part` of `whole` in percent; 0 where there is no whole. */
double kw_cli_amount_percent(unsigned long long part, unsigned long long whole);

#endif
