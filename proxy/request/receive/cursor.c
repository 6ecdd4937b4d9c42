/* Rewrites the cursor at the start of a buffered reply. */
#include "proxy/request/receive/cursor.h"

#include <stdio.h>
#include <string.h>

#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link.h"

/* 53 bits in total, because JavaScript clients store cursors as doubles. */
enum { NODE_BITS = 40, TAG_BITS = 13 };

/* Never returns 0, which means untagged. */
static uint64_t tag_of(const struct kw_link *link) {
    return 1 + link->run % ((1U << TAG_BITS) - 1);
}

static void replace_head(struct kw_worker *worker, struct kw_request *req, size_t old_len, uint64_t cursor) {
    char text[24], head[64];
    struct kw_outq elements = {0};
    int digits = snprintf(text, sizeof(text), "%llu", (unsigned long long)cursor);
    int len = snprintf(head, sizeof(head), "*2\r\n$%d\r\n%s\r\n", digits, text);
    req->pipeline->held_bytes += (size_t)len - old_len;
    kw_outq_consume(&req->reply, worker->pool, old_len);
    kw_outq_splice(&elements, &req->reply);
    kw_outq_copy_try(&req->reply, worker->pool, head, (size_t)len, sizeof(head));
    kw_outq_splice(&req->reply, &elements);
}

bool kw_request_cursor_tag(struct kw_link *link, struct kw_request *req) {
    struct kw_worker *worker = link->worker;
    char head[64];
    unsigned long long next;
    int used = 0;
    head[kw_outq_peek(&req->reply, head, sizeof(head) - 1)] = '\0';
    if (sscanf(head, "*2\r\n$%*u\r\n%llu\r\n%n", &next, &used) != 1 || used == 0) return true;
    struct kw_arg cursor = kw_request_arg(req, 2);
    uint64_t number = cursor.data ? kw_arg_digits(cursor.data, cursor.data + cursor.len) : 0;
    uint64_t given = number == SIZE_MAX ? 0 : number >> NODE_BITS;
    if (given && given != tag_of(link)) {
        memset((char *)cursor.data, '0', cursor.len); /* the frame is writable, because it has been sent */
        kw_request_clear_reply(worker, req);
        return false;
    }
    if (next && next >> NODE_BITS == 0) replace_head(worker, req, (size_t)used, tag_of(link) << NODE_BITS | next);
    return true;
}
