/*
 * Reads the text files that people write or copy: configurations, ACL rules, passwords, certificates and captures. A
 * UTF-8 byte order mark is skipped, and a line ends with LF, CRLF or CR. The functions block and are thread-safe. They
 * return 0, or KW_EIO, KW_ELIMIT or KW_EINVALID with a reason in `why` that follows "cannot read FILE: ". They leave no
 * copy of the text in freed memory, because it may contain secrets.
 */
#pragma once

#include "base/str.h"

enum { KW_TEXT_FILE_WHY_SIZE = 160 };

/* Receives a line without its ending. It may change the bytes, which are valid for the call. */
typedef void kw_text_file_line_fn(void *ctx, char *line, size_t len);

/* Streams a file of up to `max_bytes`. After an error, `fn` may have received some of its lines. */
int kw_text_file_each_line(int fd, size_t max_bytes, kw_text_file_line_fn *fn, void *ctx,
                           char why[KW_TEXT_FILE_WHY_SIZE]);

/* Reads a whole file, and ends each line with LF. On success, pass `text` to kw_text_file_wipe(). It has data. */
int kw_text_file_read(int fd, size_t max_bytes, struct kw_str *text, char why[KW_TEXT_FILE_WHY_SIZE]);
int kw_text_file_read_path(const char *path, size_t max_bytes, struct kw_str *text, char why[KW_TEXT_FILE_WHY_SIZE]);

/* Overwrites the text and frees it. */
void kw_text_file_wipe(struct kw_str *text);
