/*
 * Rewrites the replies to PUBLISH and SPUBLISH. The channel is read from the request's frame, which is retained for
 * this purpose.
 */
#include "proxy/pubsub/publish.h"

#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/resp/reply.h"
#include "base/resp/request.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/pubsub/receivers.h"
#include "proxy/upstream/upstream.h"

void kw_publish_mark(struct kw_worker *worker, struct kw_request *req) {
    req->flags |= KW_REQF_PUBLISH;
    req->logical_time = kw_receivers_version(worker->server->receivers);
}

static long long receivers(const struct kw_link *link, const struct kw_request *req, enum kw_topic_kind kind,
                           const struct kw_arg *channel, const char *number) {
    return kw_receivers_of(link->worker->server->receivers, kind, channel->data, channel->len, link->node->addr,
                           strtoll(number + 1, NULL, 10), req->logical_time);
}

static void count_one(struct kw_link *link, struct kw_request *req, const char *reply, struct kw_str *out) {
    struct kw_arg head = kw_frame_head(&req->frame), channel;
    if (!head.data || reply[0] != ':' || !kw_request_peek_arg(head.data, head.len, 1, &channel)) return;
    enum kw_topic_kind kind = req->cmd->first_key > 0 ? KW_TOPIC_SHARD : KW_TOPIC_CHANNEL;
    kw_str_resp_int(out, receivers(link, req, kind, &channel, reply));
}

/* Appends one element of EXEC's reply, corrected when its command was PUBLISH or SPUBLISH. */
static void count_element(struct kw_link *link, const struct kw_request *req, const struct kw_arg *argv, size_t argc,
                          const char *element, size_t len, struct kw_str *out) {
    bool shard = kw_arg_is(&argv[0], "spublish");
    if (element[0] == ':' && argc == 3 && (shard || kw_arg_is(&argv[0], "publish"))) {
        kw_str_resp_int(out, receivers(link, req, shard ? KW_TOPIC_SHARD : KW_TOPIC_CHANNEL, &argv[1], element));
    } else {
        kw_str_append(out, element, len);
    }
}

/* Corrects an EXEC reply by pairing its elements with the queued commands. Leaves `out` empty if they do not match. */
static void count_transaction(struct kw_link *link, struct kw_request *req, const char *reply, size_t len,
                              struct kw_str *out) {
    if (!req->frame.chunk || req->frame.rest.bytes || reply[0] != '*') return;
    struct kw_arg rest = {req->frame.chunk->data + req->frame.off, req->frame.len}, *argv = NULL;
    const char *at = memchr(reply, '\n', len);
    bool ok = at && kw_request_next_argv(&rest, &argv);
    if (ok) kw_str_append(out, reply, (size_t)(++at - reply));
    for (uint32_t i = 1; ok && i < req->skip_total; i++) {
        struct kw_reply_scan scan = {0};
        size_t used = 0, argc = kw_request_next_argv(&rest, &argv);
        ok = argc && kw_reply_scan(&scan, at, len - (size_t)(at - reply), &used) == KW_REPLY_DONE;
        if (ok) count_element(link, req, argv, argc, at, used, out);
        at += used;
    }
    if (!ok) kw_str_clear(out);
    kw_free(argv);
}

void kw_publish_correct_count(struct kw_link *link, struct kw_request *req) {
    char *reply = kw_request_copy_reply(req);
    struct kw_str out = {0};
    if (req->skip_total > 0) {
        count_transaction(link, req, reply, req->reply.bytes, &out);
    } else {
        count_one(link, req, reply, &out);
    }
    if (out.len) kw_request_reply_text(link->worker, req, out.data, out.len);
    kw_str_deinit(&out);
    kw_free(reply);
}
