/* kw_text_file_each_line() does the decoding, and the other functions call it. */
#include "base/text_file.h"

#include <errno.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/error.h"
#include "base/file.h"
#include "base/utf8.h"

#define BYTE_ORDER_MARK "\xef\xbb\xbf"

enum { CHUNK_BYTES = 16 * 1024 };

struct reader {
    kw_text_file_line_fn *fn;
    void *ctx;
    char *why;
    struct kw_str line; /* owned; as much of it as has been read */
    size_t line_count;
    bool follows_cr;
};

void kw_text_file_wipe(struct kw_str *text) {
    if (text->data) explicit_bzero(text->data, text->len);
    kw_str_deinit(text);
}

/* Moves the text itself, because realloc() would leave a copy behind. */
static void append_secretly(struct kw_str *text, const char *bytes, size_t len) {
    if (text->len + len >= text->cap) {
        size_t cap = 2 * (text->len + len) + 1;
        struct kw_str larger = {.data = kw_malloc(cap), .cap = cap};
        if (text->len > 0) kw_str_append(&larger, text->data, text->len);
        kw_text_file_wipe(text);
        *text = larger;
    }
    kw_str_append(text, bytes, len);
}

static int end_line(struct reader *reader) {
    struct kw_str *line = &reader->line;
    bool has_mark = reader->line_count++ == 0 && kw_starts_with(line->data, line->len, BYTE_ORDER_MARK);
    size_t skip = has_mark ? strlen(BYTE_ORDER_MARK) : 0;
    if (!kw_utf8_is_text((struct kw_arg){line->data, line->len})) {
        return kw_error_explain(KW_EINVALID, reader->why, KW_TEXT_FILE_WHY_SIZE,
                                "line %zu is not UTF-8 text. The file may be in UTF-16, which some Windows programs "
                                "write. Save it as UTF-8",
                                reader->line_count);
    }
    reader->fn(reader->ctx, line->data + skip, line->len - skip);
    explicit_bzero(line->data, line->len);
    line->len = 0;
    return 0;
}

static int add_chunk(struct reader *reader, const char *at, const char *end) {
    int rc = 0;
    while (rc == 0 && at < end) {
        if (reader->follows_cr && *at == '\n') at++;
        const char *start = at;
        while (at < end && *at != '\r' && *at != '\n') at++;
        append_secretly(&reader->line, start, (size_t)(at - start));
        reader->follows_cr = at < end && *at == '\r';
        if (at == end) break;
        rc = end_line(reader);
        at++;
    }
    return rc;
}

int kw_text_file_each_line(int fd, size_t max_bytes, kw_text_file_line_fn *fn, void *ctx,
                           char why[KW_TEXT_FILE_WHY_SIZE]) {
    KW_ASSERT(fn);
    struct reader reader = {.fn = fn, .ctx = ctx, .why = why};
    char chunk[CHUNK_BYTES];
    size_t total = 0;
    int rc = 0;
    for (ssize_t got = CHUNK_BYTES; rc == 0 && got == CHUNK_BYTES;) {
        got = kw_file_read_fd(fd, chunk, sizeof(chunk));
        total += got > 0 ? (size_t)got : 0;
        if (got < 0)
            rc = kw_error_explain(KW_EIO, why, KW_TEXT_FILE_WHY_SIZE, "%s", strerror(errno));
        else if (total > max_bytes)
            rc = kw_error_explain(KW_ELIMIT, why, KW_TEXT_FILE_WHY_SIZE, "it is larger than %zu bytes", max_bytes);
        else
            rc = add_chunk(&reader, chunk, chunk + got);
    }
    if (rc == 0 && reader.line.len > 0) rc = end_line(&reader);
    explicit_bzero(chunk, sizeof(chunk));
    kw_text_file_wipe(&reader.line);
    return rc;
}

static void append_line(void *text, char *line, size_t len) {
    append_secretly(text, line, len);
    append_secretly(text, "\n", 1);
}

int kw_text_file_read(int fd, size_t max_bytes, struct kw_str *text, char why[KW_TEXT_FILE_WHY_SIZE]) {
    *text = (struct kw_str){.data = kw_strdup(""), .cap = 1};
    int rc = kw_text_file_each_line(fd, max_bytes, append_line, text, why);
    if (rc) kw_text_file_wipe(text);
    return rc;
}

int kw_text_file_read_path(const char *path, size_t max_bytes, struct kw_str *text, char why[KW_TEXT_FILE_WHY_SIZE]) {
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) return kw_error_explain(KW_EIO, why, KW_TEXT_FILE_WHY_SIZE, "%s", strerror(errno));
    int rc = kw_text_file_read(fd, max_bytes, text, why);
    close(fd);
    return rc;
}
