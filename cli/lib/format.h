/* Formats paragraphs and amounts. Main thread. */
#pragma once

#include "base/arg.h"
#include "base/str.h"

/* Appends `mark`, such as "  ! ", and the quoted text with a hanging indent, wrapped to the terminal's width. */
void kw_cli_format_paragraph(struct kw_str *out, const char *mark, struct kw_arg raw);

/* Appends each line of `text` as such a paragraph. */
void kw_cli_format_paragraphs(struct kw_str *out, const char *mark, const struct kw_str *text);

/* Appends a quoted line and its newline to `text`. */
void kw_cli_format_line(struct kw_str *text, const char *fmt, ...) KW_PRINTF(2, 3);

enum { KW_CLI_AMOUNT_SIZE = 24 };

/* Formats a size such as "1.5 GB", in powers of 1024 like Redis. Returns `out`. */
const char *kw_cli_format_bytes(char out[KW_CLI_AMOUNT_SIZE], unsigned long long bytes);

/* Formats a duration such as "33us", "1.1ms" or "2.0s", and 0 as "". Returns `out`. */
const char *kw_cli_format_time(char out[KW_CLI_AMOUNT_SIZE], double us);

enum { KW_CLI_TEXT_SIZE = 1024 };

/* Like snprintf(), but returns `out`. */
const char *kw_cli_format_text(char out[KW_CLI_TEXT_SIZE], const char *fmt, ...) KW_PRINTF(2, 3);

/* Quotes a client's text (base/printable.h), and cuts it off if it is too long. Returns `out`. */
const char *kw_cli_format_printable(char out[KW_CLI_TEXT_SIZE], const char *text);

/* These format a function's argument. The text is valid until the end of the enclosing block or `if` branch. */
#define KW_CLI_TEXT(...)            kw_cli_format_text((char[KW_CLI_TEXT_SIZE]){0}, __VA_ARGS__)
#define KW_CLI_PRINTABLE(text)      kw_cli_format_printable((char[KW_CLI_TEXT_SIZE]){0}, text)
#define KW_CLI_NUMBER(number)       KW_CLI_TEXT("%lld", (long long)(number))
#define KW_CLI_PERCENT(part, total) KW_CLI_TEXT("%.1f%%", kw_cli_format_percent(part, total))
#define KW_CLI_BYTES(bytes)         kw_cli_format_bytes((char[KW_CLI_AMOUNT_SIZE]){0}, (unsigned long long)(bytes))
#define KW_CLI_TIME(us)             kw_cli_format_time((char[KW_CLI_AMOUNT_SIZE]){0}, (double)(us))

/* Returns `part` as a percentage of `total`, or 0 if `total` is 0. */
double kw_cli_format_percent(unsigned long long part, unsigned long long total);
