/* Keeps an inquiry for each lost link. It is in a table of the worker, because its client can leave at any time. */
#include "proxy/request/blocking/lost_pop.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/error.h"
#include "base/random.h"
#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/order/loss.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/upstream/link.h"

enum { RETRY_US = 5 * 1000 };

struct inquiry {
    struct kw_table_node node;
    uint64_t link_id; /* the key */
    uint64_t used_us, sent_us;
    enum { DUE, IN_FLIGHT, ANSWERED } state;
    struct kw_pop_report report;
    char node_id[KW_TOPO_ID_LEN + 1]; /* of the lost link's node */
};

int kw_lost_pop_prepare(struct kw_link *link) {
    link->marks.pop.sent_us = kw_worker_now_us(link->worker);
    if (link->marks.pop.id || kw_key_locks_expected(link) == KW_MODULE_ABSENT) return 0;
    link->marks.pop.id = kw_random_u64() % INT64_MAX + 1;
    return kw_internal_request_send(link, &kw_ignore_reply, "KW.POPS NAME %" PRIu64, link->marks.pop.id);
}

enum kw_order_verdict kw_lost_pop_begin(const struct kw_link *link, struct kw_request *req) {
    const struct kw_topology *topology = link->worker->topology;
    const struct kw_pop_times times = {link->marks.pop.sent_us, link->node->outage.flushed_us,
                                       link->marks.has_timed_out};
    enum kw_order_verdict verdict = kw_order_loss_begin_pop(req, link->marks.pop.id, &times);
    if (verdict != KW_VERDICT_RESEND) return verdict;

    struct inquiry *inquiry = kw_malloc(sizeof(*inquiry));
    int index = topology ? kw_topology_find_addr(topology, link->node->host, link->node->port) : -1;
    *inquiry = (struct inquiry){.link_id = link->marks.pop.id, .used_us = kw_worker_now_us(link->worker)};
    snprintf(inquiry->node_id, sizeof(inquiry->node_id), "%s", index >= 0 ? topology->nodes[index].id : "-");
    kw_table_add(&link->worker->wait_queues.lost_pops, &inquiry->node, &inquiry->link_id, sizeof(inquiry->link_id));
    return verdict;
}

static void on_report(struct kw_link *link, struct kw_request *query, const char *text, size_t len) {
    struct inquiry *inquiry = query->internal.context;
    KW_ASSERT(inquiry->state == IN_FLIGHT);
    inquiry->state = kw_marks_is_temporary_error(link, text, len) ? DUE : ANSWERED;
    struct kw_resp_reader reader = kw_resp_reader_over(text, len);
    long long quiet_us = kw_resp_take_integer(&reader);
    if (reader.failed || quiet_us < 0) quiet_us = 0;
    inquiry->report = (struct kw_pop_report){kw_worker_now_us(link->worker), (uint64_t)quiet_us};
}

static void on_query_lost(struct kw_link *link KW_UNUSED, struct kw_request *query, bool sent KW_UNUSED) {
    ((struct inquiry *)query->internal.context)->state = DUE;
}

/* A move's destination is among the keys, which can only make the report more cautious. */
static void send_query(struct kw_link *link, const struct kw_request *req, struct inquiry *inquiry) {
    static const struct kw_reply_handler handler = {.reply = on_report, .lost = on_query_lost};
    struct kw_request_keys parsed;
    struct kw_str frame = {0};
    (void)kw_request_keys_init(&parsed, req); /* without keys, the node rejects the query */
    kw_resp_command_start(&frame, parsed.keys.count, "KW.POPS QUIET %" PRIu64 " %s", inquiry->link_id,
                          inquiry->node_id);
    for (unsigned i = 0; i < parsed.keys.count; i++)
        kw_resp_command_append_args(&frame, &parsed.argv[parsed.keys.pos[i]], 1);
    inquiry->sent_us = kw_worker_now_us(link->worker);
    if (kw_link_send_internal(link, &handler, frame.data, frame.len) == 0) {
        link->tail->internal.context = inquiry;
        inquiry->state = IN_FLIGHT;
    }
    kw_str_deinit(&frame);
    kw_request_keys_deinit(&parsed);
}

static void inquiry_free(struct kw_worker *worker, struct inquiry *inquiry) {
    KW_ASSERT(inquiry->state != IN_FLIGHT);
    kw_table_remove(&worker->wait_queues.lost_pops, &inquiry->node);
    kw_free(inquiry);
}

bool kw_lost_pop_allows_resend(struct kw_link *link, struct kw_request *req, enum kw_order_result *result) {
    struct kw_worker *worker = link->worker;
    uint64_t link_id = req->order.loss.link_id;
    struct kw_table_node *node = kw_table_find(&worker->wait_queues.lost_pops, &link_id, sizeof(link_id));
    struct inquiry *inquiry = node ? KW_CONTAINER_OF(node, struct inquiry, node) : NULL;
    if (inquiry && inquiry->state != ANSWERED) {
        inquiry->used_us = kw_worker_now_us(worker);
        if (inquiry->state == DUE && inquiry->used_us - inquiry->sent_us >= RETRY_US) send_query(link, req, inquiry);
        kw_node_outage_probe(link->node);
        kw_order_loss_await_report(req);
        *result = KW_ORDER_HELD;
        return false;
    }
    bool may_resend = inquiry && kw_order_loss_decide_pop(req, &inquiry->report) == KW_LOSS_RESEND;
    if (inquiry) inquiry_free(worker, inquiry);
    if (may_resend) return true;
    kw_request_reply_error(worker, req,
                           "INDOUBT The connection to the node was lost while the command was blocked. It may have "
                           "taken an element that has not reached this client. Check for unfinished jobs.");
    kw_reply_queue_complete_active(worker, req);
    *result = KW_ORDER_COMPLETED;
    return false;
}

void kw_lost_pop_expire(struct kw_worker *worker, bool all) {
    struct kw_table *inquiries = &worker->wait_queues.lost_pops;
    for (struct kw_table_node *node = inquiries->count ? kw_table_next(inquiries, NULL) : NULL, *next; node;
         node = next) {
        next = kw_table_next(inquiries, node);
        struct inquiry *inquiry = KW_CONTAINER_OF(node, struct inquiry, node);
        if (all || (inquiry->state != IN_FLIGHT &&
                    kw_worker_now_us(worker) - inquiry->used_us > 2 * kw_request_timeout_us(worker)))
            inquiry_free(worker, inquiry);
    }
    if (all) kw_table_deinit(inquiries);
}
