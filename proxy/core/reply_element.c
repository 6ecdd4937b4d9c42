/* Finds the boundaries of a reply's elements, which may span the segments of a queue. */
#include "proxy/core/reply_element.h"

#include <string.h>

#include "base/resp/reply_scanner.h"
#include "proxy/core/worker.h"

long long kw_reply_element_take_header(struct kw_worker *worker, struct kw_outq *q, char type) {
    if (!q->head) return -2;
    char copied[32];
    const char *line = q->head->chunk->data + q->head->off;
    size_t len = q->head->len;
    const char *end = memchr(line, '\n', len < sizeof(copied) ? len : sizeof(copied));
    if (KW_UNLIKELY(!end)) {
        /* The line spans two segments. */
        len = kw_outq_peek(q, copied, sizeof(copied));
        line = copied;
        end = memchr(line, '\n', len);
    }
    if (!end || line[0] != type) return -2;
    bool negative = line[1] == '-';
    size_t value = kw_arg_digits(line + 1 + negative, end);
    kw_outq_consume(q, worker->pool, (size_t)(end - line) + 1);
    if (value > INT64_MAX) return -2;
    return negative ? -(long long)value : (long long)value;
}

size_t kw_reply_element_bytes(const struct kw_outq *q) {
    struct kw_reply_scanner scan = {0};
    size_t total = 0;
    for (const struct kw_seg *seg = q->head; seg; seg = seg->next) {
        size_t used;
        enum kw_reply_result result = kw_reply_scanner_feed(&scan, seg->chunk->data + seg->off, seg->len, &used);
        total += used;
        if (result == KW_REPLY_DONE) return total;
        if (result == KW_REPLY_ERROR) return 0;
    }
    return 0;
}
