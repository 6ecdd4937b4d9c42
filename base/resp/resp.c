/*
 * Reads complete RESP values in memory. The cursor skips by counting elements, so nesting needs no stack. The reader
 * adds typed accessors and a sticky failure flag.
 */
#include "base/resp/resp.h"

#include <string.h>

/* ---- the cursor ---- */

static bool is_string(char type) {
    return type == '$' || type == '=' || type == '!';
}

static bool is_aggregate(char type) {
    return type == '*' || type == '%' || type == '~' || type == '>' || type == '|';
}

bool kw_resp_next(struct kw_resp_cursor *c, struct kw_resp_item *item) {
    const char *lf = c->at < c->end ? memchr(c->at, '\n', (size_t)(c->end - c->at)) : NULL;
    if (!lf || lf - c->at < 2 || lf[-1] != '\r') return false;
    *item = (struct kw_resp_item){.type = c->at[0], .at = {c->at + 1, (size_t)(lf - c->at) - 2}};
    c->at = lf + 1;
    if (item->type == '_') item->null = true;
    if (!is_string(item->type) && !is_aggregate(item->type)) return true;
    if (item->at.len == 2 && memcmp(item->at.data, "-1", 2) == 0) {
        item->null = true;
        return true;
    }
    size_t number = kw_arg_digits(item->at.data, item->at.data + item->at.len);
    if (number == SIZE_MAX) return false;
    if (is_aggregate(item->type)) {
        item->count = item->type == '%' || item->type == '|' ? 2 * (uint64_t)number : number;
        return true;
    }
    if ((size_t)(c->end - c->at) < 2 || number > (size_t)(c->end - c->at) - 2) return false;
    item->at = (struct kw_arg){c->at, number};
    c->at += number + 2;
    return true;
}

bool kw_resp_skip(struct kw_resp_cursor *c, uint64_t count) {
    struct kw_resp_item item;
    for (; count > 0; count--) {
        if (!kw_resp_next(c, &item)) return false;
        count += item.count + (item.type == '|'); /* attributes precede their element */
    }
    return true;
}

/* ---- the reader ---- */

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
    return kw_arg_signed_digits(text.data, text.data + text.len);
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
