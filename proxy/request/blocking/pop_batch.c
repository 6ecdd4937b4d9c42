/* Names the pop's keys in the batch's opening, and sends KW.AWAIT. */
#include "proxy/request/blocking/pop_batch.h"

#include <inttypes.h>

#include "base/resp/command.h"
#include "base/seal_wire.h"
#include "proxy/request/blocking/blocking.h"
#include "proxy/upstream/link.h"

static int send_await(struct kw_link *link, const struct kw_request *req, const struct kw_request_keys *parsed) {
    struct kw_str frame = {0};
    size_t sources;
    uint64_t class = kw_blocking_class(req, parsed, &sources);
    kw_resp_command_start(&frame, parsed->keys.count, "KW.AWAIT %" PRIu64 " %" PRIu64, class, (uint64_t)sources);
    for (unsigned i = 0; i < parsed->keys.count; i++)
        kw_resp_command_append_args(&frame, &parsed->argv[parsed->keys.pos[i]], 1);
    int err = kw_link_send_internal(link, &kw_ignore_reply, frame.data, frame.len);
    kw_str_deinit(&frame);
    return err;
}

int kw_pop_batch_begin(struct kw_link *link, const struct kw_request *req) {
    int err = kw_link_batch_end(link);
    if (err || !kw_marks_are_usable(&link->marks)) return err;

    struct kw_request_keys parsed;
    if (kw_request_keys_init(&parsed, req)) {
        for (unsigned i = 0; i < parsed.keys.count; i++) {
            const struct kw_arg *key = &parsed.argv[parsed.keys.pos[i]];
            uint32_t scope = kw_seal_wire_key_scope((unsigned)req->plan.slot, key->data, key->len);
            (void)kw_link_batch_add_write(link, scope);
        }
        err = send_await(link, req, &parsed);
    } else {
        (void)kw_link_batch_add_write(link, kw_seal_wire_slot_scope(req->plan.slot));
    }
    kw_request_keys_deinit(&parsed);
    return err;
}
