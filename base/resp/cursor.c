/* The RESP cursor. Skipping only counts elements, so nesting needs no stack. */
#include "base/resp/cursor.h"

#include <string.h>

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
    size_t number = kw_digits(item->at.data, item->at.data + item->at.len);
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
