/*
 * A request's counts start with what this process knows when it sends the request, because a subscriber can receive the
 * message and leave before the reply is read. The module's reply then replaces the corrections. The link keeps them
 * until the request's own reply, which is the next one.
 */
#include "proxy/pubsub/publish.h"

#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/resp/command.h"
#include "base/resp/reply.h"
#include "base/resp/request.h"
#include "cluster/slot.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/pubsub/receivers.h"
#include "proxy/upstream/upstream.h"

struct kw_reply_counts {
    struct kw_internal_call call;
    struct kw_link *link; /* borrowed */
    size_t len;
    struct reply_count {
        struct kw_count count;
        size_t position; /* of its element, from the end of the reply, because FENCED removes the first one */
    } items[];
};

struct query {
    struct kw_reply_counts *counts; /* owned */
    struct kw_str arguments;        /* of KW.PUBSUB COUNT */
};

static void add_count(struct query *query, enum kw_count_kind kind, struct kw_arg name, size_t position) {
    size_t at = query->counts->len++;
    query->counts = kw_realloc(query->counts, sizeof(*query->counts) + (at + 1) * sizeof(struct reply_count));
    struct kw_receivers *receivers = query->counts->link->worker->server->receivers;
    query->counts->items[at] = (struct reply_count){kw_receivers_of(receivers, kind, name), position};
    kw_str_resp_text(&query->arguments, kw_count_names[kind]);
    kw_str_resp_bulk(&query->arguments, name.data, name.len);
}

static void add_pubsub_counts(struct query *query, const struct kw_arg *argv, size_t argc) {
    const struct kw_link *link = query->counts->link;
    bool shard = kw_arg_is(&argv[1], "shardnumsub");
    if (kw_arg_is(&argv[1], "numpat")) add_count(query, KW_COUNT_PATTERNS, kw_arg_of(""), 0);
    for (size_t i = 2; i < argc; i++) {
        if (shard && kw_worker_owner(link->worker, kw_slot_of_key(argv[i].data, argv[i].len)) != link->node) continue;
        add_count(query, shard ? KW_COUNT_SHARD : KW_COUNT_CHANNEL, argv[i], 2 * (argc - 1 - i));
    }
}

/* `frame` may lack a large message. The counts of a transaction that is not in one piece stay as they are. */
static void add_counts(struct query *query, const struct kw_request *req, struct kw_arg frame) {
    struct kw_arg channel, *argv = NULL;
    size_t argc;
    if (req->skip_total) {
        for (size_t after = req->skip_total; after-- > 0 && (argc = kw_request_next_argv(&frame, &argv));) {
            bool shard = kw_arg_is(&argv[0], "spublish");
            if (argc == 3 && (shard || kw_arg_is(&argv[0], "publish")))
                add_count(query, shard ? KW_COUNT_SHARD : KW_COUNT_MESSAGE, argv[1], after);
        }
    } else if (req->parent) {
        if ((argc = kw_request_next_argv(&frame, &argv))) add_pubsub_counts(query, argv, argc);
    } else if (kw_request_peek_arg(frame.data, frame.len, 1, &channel)) {
        add_count(query, req->cmd->first_key > 0 ? KW_COUNT_SHARD : KW_COUNT_MESSAGE, channel, 0);
    }
    kw_free(argv);
}

static void on_corrections(struct kw_internal_call *call, char *text, size_t len KW_UNUSED) {
    struct kw_reply_counts *counts = KW_CONTAINER_OF(call, struct kw_reply_counts, call);
    if (!text) {
        kw_free(counts);
        return;
    }
    char *at = text[0] == '*' ? text : NULL;
    for (size_t i = 0; i < counts->len && at && (at = strchr(at, ':')); i++)
        counts->items[i].count.correction = strtoll(at + 1, &at, 10);
    kw_free(counts->link->counts);
    counts->link->counts = counts;
    kw_free(text);
}

int kw_publish_query_counts(struct kw_link *link, const struct kw_request *req, const char *bytes, size_t len) {
    struct kw_arg frame = bytes ? (struct kw_arg){bytes, len} : kw_frame_head(&req->frame);
    struct query query = {.counts = kw_malloc(sizeof(*query.counts))};
    *query.counts = (struct kw_reply_counts){.call = {on_corrections}, .link = link};
    if (frame.data) add_counts(&query, req, frame);
    struct kw_str text = {0};
    if (query.counts->len > 0 && kw_key_locks_expected(link) != KW_MODULE_ABSENT) {
        kw_resp_command_start(&text, 2 * query.counts->len, "KW.PUBSUB COUNT");
        kw_str_append(&text, query.arguments.data, query.arguments.len);
    } else {
        kw_resp_command(&text, "PING"); /* only carries the counts */
    }
    int err = kw_link_send_call(link, text.data, text.len, &query.counts->call);
    if (err) kw_free(query.counts);
    kw_str_deinit(&query.arguments);
    kw_str_deinit(&text);
    return err;
}

/* Appends the corrected reply, which is one count or an array. Returns false if it is malformed. */
static bool correct(const struct kw_reply_counts *counts, const char *reply, size_t len, struct kw_str *out) {
    const char *at = reply, *end = reply + len;
    long long left = 1;
    if (reply[0] == '*' && (at = memchr(reply, '\n', len))) {
        left = strtoll(reply + 1, NULL, 10);
        kw_str_append(out, reply, (size_t)(++at - reply));
    }
    for (size_t next = 0, used = 0; at && left-- > 0; at += used) {
        struct kw_reply_scan scan = {0};
        if (kw_reply_scan(&scan, at, (size_t)(end - at), &used) != KW_REPLY_DONE) return false;
        const struct reply_count *item = &counts->items[next];
        bool is_count = next < counts->len && item->position == (size_t)left;
        next += is_count;
        if (is_count && at[0] == ':') {
            long long sum = strtoll(at + 1, NULL, 10) + item->count.correction;
            kw_str_resp_int(out, sum > item->count.minimum ? sum : item->count.minimum);
        } else {
            kw_str_append(out, at, used);
        }
    }
    return at == end;
}

void kw_publish_correct_count(struct kw_link *link, struct kw_request *req) {
    if (!link->counts || req->reply_type == '-') return;
    char *reply = kw_request_copy_reply(req);
    struct kw_str out = {0};
    if (correct(link->counts, reply, req->reply.bytes, &out))
        kw_request_reply_text(link->worker, req, out.data, out.len);
    kw_str_deinit(&out);
    kw_free(reply);
}
