/*
 * A request's counts start with what this process knows when it sends the request, because a subscriber can receive the
 * message and leave before the reply is read. The module's reply then replaces the corrections. The link keeps them
 * until the request's own reply, which is the next one.
 */
#include "proxy/pubsub/publish_count.h"

#include <limits.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/resp/reply_scanner.h"
#include "base/resp/request_parser.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/pubsub/pubsub.h"
#include "proxy/pubsub/receivers.h"
#include "proxy/upstream/link.h"

enum { SHORT_NAME_MAX = 256 }; /* bytes of a channel whose query is built on the stack */

#define QUERY_NAME "$9\r\nKW.PUBSUB\r\n$5\r\nCOUNT\r\n"

struct kw_reply_counts {
    size_t len;
    struct reply_count {
        struct kw_count count;
        size_t position; /* of its element, from the end of the reply, because FENCED removes the first one */
    } items[];
};

struct query {
    struct kw_link *link;           /* borrowed */
    struct kw_reply_counts *counts; /* owned */
    struct kw_str arguments;        /* of KW.PUBSUB COUNT */
};

/* Returns the list, which may have moved. */
static struct kw_reply_counts *append_count(struct kw_reply_counts *counts, struct kw_count count, size_t position) {
    counts = kw_realloc(counts, sizeof(*counts) + (counts->len + 1) * sizeof(struct reply_count));
    counts->items[counts->len++] = (struct reply_count){count, position};
    return counts;
}

static void add_count(struct query *query, enum kw_count_kind kind, struct kw_arg name, size_t position) {
    struct kw_receivers *receivers = query->link->worker->server->receivers;
    query->counts = append_count(query->counts, kw_receivers_of(receivers, kind, name), position);
    kw_str_resp_text(&query->arguments, kw_count_names[kind]);
    kw_str_resp_bulk(&query->arguments, name.data, name.len);
}

static int slot_of(const struct kw_worker *worker, enum kw_count_kind kind, struct kw_arg channel) {
    return kw_pubsub_lane_slot(worker, kind == KW_COUNT_SHARD ? KW_TOPIC_SHARD : KW_TOPIC_CHANNEL, channel);
}

static void add_pubsub_counts(struct query *query, const struct kw_arg *argv, size_t argc) {
    const struct kw_link *link = query->link;
    enum kw_count_kind kind = kw_arg_is(&argv[1], "shardnumsub") ? KW_COUNT_SHARD : KW_COUNT_CHANNEL;
    if (kw_arg_is(&argv[1], "numpat")) add_count(query, KW_COUNT_PATTERNS, kw_arg_of(""), 0);
    for (size_t i = 2; i < argc; i++) {
        int slot = slot_of(link->worker, kind, argv[i]);
        if (slot >= 0 && kw_worker_owner(link->worker, (unsigned)slot) == link->node)
            add_count(query, kind, argv[i], 2 * (argc - 1 - i));
    }
}

/* An iterator over the messages of a transaction. Free `argv` afterward. */
struct messages {
    struct kw_arg frames, *argv; /* the remaining commands, and the current one */
    size_t position;             /* starts at skip_total */
    enum kw_count_kind kind;
};

static bool next_message(struct messages *at) {
    for (size_t argc; at->position > 0 && (argc = kw_request_parser_next_argv(&at->frames, &at->argv));) {
        at->position--;
        at->kind = kw_arg_is(&at->argv[0], "spublish") ? KW_COUNT_SHARD : KW_COUNT_MESSAGE;
        if (argc == 3 && (at->kind == KW_COUNT_SHARD || kw_arg_is(&at->argv[0], "publish"))) return true;
    }
    return false;
}

/* Parses "*N\r\n" and N integers. After an error, the counts stay as they are. */
static void on_corrections(struct kw_link *link, struct kw_request *req, const char *text, size_t len) {
    struct kw_reply_counts *counts = req->internal.context;
    char *copy = req->reply.bytes > len ? kw_request_copy_reply(req) : NULL;
    const char *at = copy ? copy : text, *end = at + (copy ? req->reply.bytes : len);
    for (size_t i = 0; text[0] == '*' && i < counts->len && (at = memchr(at, ':', (size_t)(end - at))); i++) {
        bool is_negative = ++at < end && *at == '-';
        size_t value = kw_arg_digits(at + is_negative, end);
        if (value <= INT_MAX) counts->items[i].count.correction = is_negative ? -(long long)value : (long long)value;
    }
    kw_free(link->counts);
    link->counts = counts;
    kw_free(copy);
}

static void on_query_lost(struct kw_link *link KW_UNUSED, struct kw_request *req, bool sent KW_UNUSED) {
    kw_free(req->internal.context);
}

/* Takes ownership of `counts`. */
static int send_query(struct kw_link *link, struct kw_reply_counts *counts, const char *text, size_t len) {
    static const char ping[] = "*1\r\n$4\r\nPING\r\n"; /* only carries the counts */
    static const struct kw_reply_handler one = {.reply = on_corrections, .lost = on_query_lost};
    static const struct kw_reply_handler many = {.reply = on_corrections, .lost = on_query_lost, .keeps_reply = true};
    int err = counts->len > 0 && kw_key_locks_expected(link) != KW_MODULE_ABSENT
                  ? kw_link_send_internal(link, counts->len == 1 ? &one : &many, text, len)
                  : kw_link_send_internal(link, &one, ping, sizeof(ping) - 1);
    if (err) {
        kw_free(counts);
    } else {
        link->tail->internal.context = counts;
    }
    return err;
}

/* The fast path for PUBLISH and SPUBLISH, which formats nothing and allocates once. */
static int query_message(struct kw_link *link, enum kw_count_kind kind, struct kw_arg channel) {
    static const char message[] = "*4\r\n" QUERY_NAME "$7\r\nmessage\r\n";
    static const char shard[] = "*4\r\n" QUERY_NAME "$5\r\nshard\r\n";
    KW_ASSERT(channel.len <= SHORT_NAME_MAX);
    char text[sizeof(message) + KW_RESP_HEADER_MAX + SHORT_NAME_MAX + 2];
    size_t len = (kind == KW_COUNT_SHARD ? sizeof(shard) : sizeof(message)) - 1;
    memcpy(text, kind == KW_COUNT_SHARD ? shard : message, len);
    len += kw_str_format_resp_header(text + len, '$', channel.len);
    memcpy(text + len, channel.data, channel.len);
    len += channel.len;
    text[len++] = '\r';
    text[len++] = '\n';
    struct kw_reply_counts *counts = kw_malloc(sizeof(*counts) + sizeof(struct reply_count));
    counts->len = 1;
    counts->items[0] = (struct reply_count){kw_receivers_of(link->worker->server->receivers, kind, channel), 0};
    return send_query(link, counts, text, len);
}

/* The frame may lack a large message. The counts of a transaction that is not in one piece stay as they are. */
int kw_publish_count_query(struct kw_link *link, const struct kw_request *req, const char *bytes, size_t len) {
    struct kw_arg frame = bytes ? (struct kw_arg){bytes, len} : kw_frame_head(&req->frame), channel, *argv = NULL;
    if (kw_request_uses_lane(req, frame)) return 0; /* the module's reply is exact */
    bool is_message = frame.data && !req->plan.skipped_replies && !req->parent &&
                      kw_request_parser_peek_arg(frame.data, frame.len, 1, &channel);
    enum kw_count_kind kind = is_message && req->plan.cmd->first_key > 0 ? KW_COUNT_SHARD : KW_COUNT_MESSAGE;
    if (is_message && channel.len <= SHORT_NAME_MAX) return query_message(link, kind, channel);

    struct query query = {.link = link, .counts = kw_calloc(1, sizeof(*query.counts))};
    size_t argc;
    if (is_message) {
        add_count(&query, kind, channel, 0);
    } else if (req->plan.skipped_replies) {
        struct messages at = {.frames = frame, .position = req->plan.skipped_replies};
        while (frame.data && next_message(&at)) add_count(&query, at.kind, at.argv[1], at.position);
        argv = at.argv;
    } else if (req->parent && frame.data && (argc = kw_request_parser_next_argv(&frame, &argv))) {
        add_pubsub_counts(&query, argv, argc);
    }
    struct kw_str text = {0};
    kw_str_resp_array(&text, 2 + 2 * query.counts->len);
    kw_str_append_text(&text, QUERY_NAME);
    if (query.counts->len > 0) kw_str_append(&text, query.arguments.data, query.arguments.len);
    int err = send_query(link, query.counts, text.data, text.len);
    kw_free(argv);
    kw_str_deinit(&query.arguments);
    kw_str_deinit(&text);
    return err;
}

static long long corrected(const struct kw_count *count, long long on_node) {
    return on_node + count->correction > count->minimum ? on_node + count->correction : count->minimum;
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
        struct kw_reply_scanner scan = {0};
        if (kw_reply_scanner_feed(&scan, at, (size_t)(end - at), &used) != KW_REPLY_DONE) return false;
        const struct reply_count *item = &counts->items[next];
        bool is_count = next < counts->len && item->position == (size_t)left;
        next += is_count;
        if (is_count && at[0] == ':') {
            kw_str_resp_int(out, corrected(&item->count, strtoll(at + 1, NULL, 10)));
        } else {
            kw_str_append(out, at, used);
        }
    }
    return at == end;
}

/* The fast path for a reply that is one count. */
static void correct_integer(struct kw_worker *worker, struct kw_request *req, const struct kw_count *count) {
    char text[KW_RESP_HEADER_MAX];
    size_t on_node = kw_arg_digits(text + 1, text + kw_outq_peek(&req->reply, text, sizeof(text)));
    if (on_node > INT_MAX) return;
    size_t sum = (size_t)corrected(count, (long long)on_node);
    if (sum != on_node) kw_request_reply_text(worker, req, text, kw_str_format_resp_header(text, ':', sum));
}

static void correct_reply(struct kw_worker *worker, struct kw_request *req, const struct kw_reply_counts *counts) {
    if (req->reply_type == '-' || req->reply.bytes == 0) return;
    if (req->reply_type == ':' && counts->len == 1) {
        correct_integer(worker, req, &counts->items[0].count);
        return;
    }
    char *reply = kw_request_copy_reply(req);
    struct kw_str out = {0};
    if (correct(counts, reply, req->reply.bytes, &out)) kw_request_reply_text(worker, req, out.data, out.len);
    kw_str_deinit(&out);
    kw_free(reply);
}

void kw_publish_count_correct(struct kw_link *link, struct kw_request *req) {
    /* The slot may have moved while the message was in flight, so an earlier barrier may not have covered it. */
    struct kw_node *owner =
        req->plan.slot < 0 || req->parent ? NULL : kw_worker_owner(link->worker, (unsigned)req->plan.slot);
    if (owner && owner != link->node && req->reply_type != '-')
        kw_pubsub_home_on_new_owner(link->node, owner, (unsigned)req->plan.slot);
    if (link->counts && !kw_request_uses_lane(req, kw_frame_head(&req->frame)))
        correct_reply(link->worker, req, link->counts);
}

void kw_publish_count_correct_cross_slot(const struct kw_worker *worker, const struct kw_request *req,
                                         struct kw_str *reply) {
    struct kw_reply_counts *counts = kw_calloc(1, sizeof(*counts));
    struct messages at = {.frames = kw_frame_head(&req->frame), .position = req->plan.skipped_replies};
    while (at.frames.data && next_message(&at)) {
        struct kw_count count = kw_receivers_of(worker->server->receivers, at.kind, at.argv[1]);
        count.correction = 0; /* it is not known whether the node has counted this proxy's workers */
        counts = append_count(counts, count, at.position);
    }
    struct kw_str out = {0};
    if (counts->len > 0 && correct(counts, reply->data, reply->len, &out)) kw_str_set(reply, out.data, out.len);
    kw_str_deinit(&out);
    kw_free(at.argv);
    kw_free(counts);
}

int kw_publish_count_first_slot(const struct kw_worker *worker, const struct kw_request *req,
                                const struct kw_str *frames) {
    struct messages at = {.frames = {frames->data, frames->len}, .position = req->plan.skipped_replies};
    int slot = next_message(&at) ? slot_of(worker, at.kind, at.argv[1]) : -1;
    kw_free(at.argv);
    return slot;
}
