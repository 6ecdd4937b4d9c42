/* The reply has an age for each scope that the batch has read, so a read finds its own by attempt.read. */
#include "proxy/upstream/link_ages.h"

#include "base/batch_wire.h"
#include "base/clock.h"
#include "base/resp/resp.h"
#include "proxy/order/timed_read.h"
#include "proxy/upstream/link.h"

static void on_ages(struct kw_link *link, struct kw_request *query KW_UNUSED, const char *text, size_t len) {
    struct kw_resp_reader reader = kw_resp_reader_over(text, len);
    struct kw_arg ages = text[0] == '$' ? kw_resp_take_string(&reader) : (struct kw_arg){0};
    size_t count = ages.len / sizeof(uint32_t);
    uint64_t now_us = kw_clock_us(); /* the cached time can be from before the node has measured the ages */
    bool has_unsealed = false;
    for (struct kw_request *req = link->seals.unsealed.head; req; req = req->attempt.link_next) {
        has_unsealed |= req->attempt.needs_no_seal;
        if (!req->order.is_timed || req->attempt.read == 0 || req->attempt.read > count) continue;
        uint32_t age_us = kw_batch_wire_get32(ages.data + (req->attempt.read - 1) * sizeof(uint32_t));
        req->attempt.is_current = kw_order_timed_read_is_current(req, age_us, now_us);
    }
    if (has_unsealed) kw_link_seals_release_exempt(link);
}

const struct kw_reply_handler kw_link_ages_handler = {.reply = on_ages, .needs_whole_text = true, .may_wait = true};
