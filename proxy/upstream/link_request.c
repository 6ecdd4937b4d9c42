/* Queues a client's request on a link, after the commands that it depends on, such as SCRIPT LOAD or ASKING. */
#include "proxy/upstream/link_internal.h"

#include <stdlib.h>
#include <string.h>

#include "base/error.h"
#include "base/resp/resp.h"
#include "cluster/node_error.h"
#include "proxy/core/features.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link_queue.h"
#include "proxy/upstream/script_preload.h"

enum {
    ANY_IDENTITY = 1, /* of a node that denies CLUSTER MYID */
};

static uint32_t identity_of(const char *node_id) {
    char digits[8 + 1] = "";
    memcpy(digits, node_id, sizeof(digits) - 1);
    return (uint32_t)strtoul(digits, NULL, 16) | (ANY_IDENTITY + 1);
}

static void on_node_id(struct kw_link *link, struct kw_request *req KW_UNUSED, const char *text, size_t len) {
    if (kw_node_error_has(text, len, KW_NODE_ERROR_STALLED)) return;
    bool valid = text[0] == '$' && len >= KW_TOPO_ID_LEN + 2;
    link->identity = valid ? identity_of(text + len - KW_TOPO_ID_LEN - 2) : ANY_IDENTITY;
}

static int identify_node(struct kw_link *link) {
    static const struct kw_reply_handler handler = {.reply = on_node_id};
    return link->identity ? 0 : kw_internal_request_send(link, &handler, "CLUSTER MYID");
}

bool kw_link_request_reaches(struct kw_link *link, const char *node_id) {
    if (link->identity == ANY_IDENTITY || link->identity == identity_of(node_id)) return true;
    link->identity = 0; /* ask again, because CLUSTER RESET changes the ID and keeps the connection */
    return false;
}

/* Handles uncommon prerequisites: scripts, subscriber counts and CLIENT TRACKING. Returns 0 or KW_ENOMEM. */
static KW_NOINLINE int prepare(struct kw_link *link, struct kw_request *req, const char *bytes, size_t len) {
    if (req->plan.flags & KW_REQF_RUNS_SCRIPTS && !req->attempt.is_bundled)
        kw_script_preload_prepare(link, req, bytes, len);
    if (req->plan.flags & KW_REQF_PUBLISH && kw_features.publishing(link, req, bytes, len)) return KW_ENOMEM;
    bool probes = req->plan.flags & KW_REQF_PROBE || (req->plan.flags & KW_REQF_RUN && !link->run);
    if (probes && kw_node_history_probe(link)) return KW_ENOMEM;
    if (req->plan.flags & KW_REQF_RUN && req->plan.flags & KW_REQF_SHARD && identify_node(link)) return KW_ENOMEM;
    /* A broadcast part (INFO) may time out before earlier requests; see can_stop_scan() in request/retry/expiry.c. */
    if (req->plan.flags & KW_REQF_ANY_SLOT) link->repeated++;
    if (!(req->plan.flags & KW_REQF_TRACKING)) return 0;
    return kw_link_match_protocol(link, req) ? KW_ENOMEM : kw_features.tracking_send(link, req, bytes, len);
}

/* Queues the commands that go in front of a request. Returns 0 or KW_ENOMEM. */
static KW_INLINE int begin_send(struct kw_link *link, struct kw_request *req, const char *bytes, size_t len) {
    const uint32_t special =
        KW_REQF_RUNS_SCRIPTS | KW_REQF_ANY_SLOT | KW_REQF_TRACKING | KW_REQF_RUN | KW_REQF_PROBE | KW_REQF_PUBLISH;
    kw_link_queue_expect_reply(link, req);
    if (KW_LIKELY(req->plan.flags & KW_REQF_SEALED))
        kw_link_batch_add(link, req, bytes ? (struct kw_arg){bytes, len} : kw_frame_head(&req->frame));
    else if (kw_request_has_provable_write(req))
        req->attempt.mark = kw_link_batch_add_plain_write(link);
    else if (kw_request_is_blocking(req))
        req->attempt.mark = kw_link_batch_mark(link);
    if (req->order.is_timed)
        kw_link_batch_add_timed(link, req, bytes ? (struct kw_arg){bytes, len} : kw_frame_head(&req->frame));
    bool no_touch = req->pipeline && req->pipeline->no_touch;
    if (KW_UNLIKELY(no_touch || link->touch) && kw_link_set_no_touch(link, no_touch)) return KW_ENOMEM;
    if (KW_UNLIKELY(req->plan.flags & special) && prepare(link, req, bytes, len)) return KW_ENOMEM;
    return KW_UNLIKELY(req->attempt.asking) && !req->attempt.is_bundled ? kw_link_send_asking(link, req) : 0;
}

int kw_link_request_send_prefixed(struct kw_link *link, struct kw_request *req, const char *bytes, size_t len,
                                  const struct kw_arg *prefix) {
    if (begin_send(link, req, bytes, len)) return KW_ENOMEM;
    if (bytes && kw_request_copy_frame(link->worker, req, bytes, len)) return KW_ENOMEM;
    return kw_link_frame_queue_prefixed(link, &req->frame, prefix) ? KW_ENOMEM : kw_link_queue_end(link, req, 0);
}

int kw_link_request_send_follower(struct kw_link *link, struct kw_request *req, const char *bytes, size_t len) {
    struct kw_arg tag = kw_key_locks_follower_tag(link, req->plan.slot);
    return kw_link_request_send_prefixed(link, req, bytes, len, &tag);
}

int kw_link_request_send_with_ending(struct kw_link *link, struct kw_request *req, size_t replaced,
                                     struct kw_arg ending) {
    KW_ASSERT(kw_frame_bytes(&req->frame) > replaced);
    if (begin_send(link, req, NULL, 0)) return KW_ENOMEM;
    if (kw_link_frame_queue(link, &req->frame, 0, replaced) ||
        !kw_outq_copy_try(&link->out, link->worker->pool, ending.data, ending.len, KW_LINK_OUT_CHUNK)) {
        kw_link_close(link, "out of memory");
        return KW_ENOMEM;
    }
    return kw_link_queue_end(link, req, kw_frame_bytes(&req->frame) - replaced + ending.len);
}

KW_INLINE int kw_link_request_send(struct kw_link *link, struct kw_request *req, const char *bytes, size_t len) {
    struct kw_worker *worker = link->worker;
    if (begin_send(link, req, bytes, len)) return KW_ENOMEM;
    if (KW_LIKELY(bytes != NULL)) {
        char *copy = kw_outq_copy_try(&link->out, worker->pool, bytes, len, KW_LINK_OUT_CHUNK);
        if (!copy) return KW_ENOMEM;
        kw_link_queue_share_frame(link, req, copy, len);
    } else {
        len = kw_frame_bytes(&req->frame);
        if (kw_link_frame_queue(link, &req->frame, 0, 0)) {
            /* Part of the frame may be queued, so the link is unusable. */
            kw_link_close(link, "out of memory");
            return KW_ENOMEM;
        }
    }
    return kw_link_queue_end(link, req, len);
}
