/* Typed accessors over a RESP cursor, with a sticky failure flag, and helpers for error replies. */
#include "base/resp/reader.h"

#include <string.h>

static const struct kw_arg empty = {"", 0};

char kw_resp_peek(const struct kw_resp_reader *reader) {
    if (reader->failed || reader->cursor.at == reader->cursor.end) return '\0';
    return *reader->cursor.at;
}

struct kw_arg kw_resp_take_raw(struct kw_resp_reader *reader) {
    const char *start = reader->cursor.at;
    reader->failed = reader->failed || !kw_resp_skip(&reader->cursor, 1);
    return reader->failed ? empty : (struct kw_arg){start, (size_t)(reader->cursor.at - start)};
}

static struct kw_resp_item take(struct kw_resp_reader *reader, char type) {
    struct kw_resp_item item = {0};
    reader->failed = kw_resp_peek(reader) != type || !kw_resp_next(&reader->cursor, &item) || item.null ||
                     item.count > (size_t)(reader->cursor.end - reader->cursor.at);
    return reader->failed ? (struct kw_resp_item){.at = empty} : item;
}

size_t kw_resp_take_array(struct kw_resp_reader *reader) {
    return take(reader, '*').count;
}

struct kw_arg kw_resp_take_string(struct kw_resp_reader *reader) {
    return take(reader, '$').at;
}

long long kw_resp_take_integer(struct kw_resp_reader *reader) {
    struct kw_arg text = take(reader, ':').at;
    return kw_signed_digits(text.data, text.data + text.len);
}

bool kw_resp_is_error(const char *reply, size_t len, const char *code) {
    size_t end = 1 + strlen(code);
    return len > end && reply[0] == '-' && memcmp(reply + 1, code, end - 1) == 0 &&
           (reply[end] == ' ' || reply[end] == '\r');
}

size_t kw_resp_line_len(const char *reply, size_t len) {
    const char *end = memchr(reply, '\r', len);
    return end ? (size_t)(end - reply) : len;
}
