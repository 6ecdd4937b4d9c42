/* Sends KW.LINK and KW.LASTMARK, and finds out how a link was lost. */
#include "proxy/upstream/marks.h"

#include <inttypes.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <string.h>

#include "base/alloc.h"
#include "base/random.h"
#include "base/resp/resp.h"
#include "cluster/node_error.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/order/queue.h"
#include "proxy/upstream/link_internal.h"

enum { EXIT_US = 100 * 1000 }; /* the time in which an exiting process closes its sockets */
enum { QUERY_IDLE_US = 10 * 1000 * 1000, QUERY_RETRY_US = 5 * 1000 };

/* One KW.LASTMARK. */
struct kw_mark_query {
    SLIST_ENTRY(kw_mark_query) entry;
    uint64_t lost_link_id;
    uint64_t used_us, sent_us;
    enum { QUERY_DUE, QUERY_IN_FLIGHT, QUERY_ANSWERED } state;
    struct kw_mark_report report;
};

/* ---- The link's ID */

static void on_registered(struct kw_link *link, struct kw_request *req KW_UNUSED, const char *text, size_t len) {
    if (text[0] != '-')
        link->marks.state = KW_MARKS_REGISTERED;
    else
        link->marks.state = kw_starts_with(text, len, "-ERR unknown command") ? KW_MARKS_UNSUPPORTED : KW_MARKS_DENIED;
}

/* KW.USERLINK works whatever the user's ACL rules are, but only if the module can see that the link has logged in. */
static bool has_provable_login(const struct kw_link *link) {
    const struct kw_limits *limits = kw_server_limits(link->worker->server);
    bool has_name = limits->cluster_username[0] && strcmp(limits->cluster_username, "default") != 0;
    return link->resp == 3 || (has_name && limits->cluster_password[0]);
}

void kw_marks_register(struct kw_link *link) {
    static const struct kw_reply_handler handler = {.reply = on_registered};
    struct kw_marks *marks = &link->marks;
    if (link->node->module == KW_MODULE_ABSENT) return;
    marks->id = kw_random_u64() % INT64_MAX + 1;
    const char *command = has_provable_login(link) ? "KW.USERLINK" : "KW.LINK";
    bool is_sent = kw_internal_request_send(link, &handler, "%s %" PRIu64, command, marks->id) == 0;
    marks->state = is_sent ? KW_MARKS_REGISTERING : KW_MARKS_DENIED;
}

/* ---- Reports */

/* Returns true if a replica is about to be promoted, or the request is about to get another node. */
static bool is_temporary_error(const struct kw_link *link, const char *text, size_t len) {
    unsigned flags = kw_node_error_find(text, len)->flags;
    if (!(flags & KW_NODE_ERROR_RETRY)) return false;
    if (!(flags & KW_NODE_ERROR_STALLED)) kw_server_refresh_topology(link->worker->server);
    return true;
}

static void on_report(struct kw_link *link, struct kw_request *req, const char *text, size_t len) {
    struct kw_mark_query *query = req->internal.context;
    KW_ASSERT(query->state == QUERY_IN_FLIGHT);
    if (is_temporary_error(link, text, len)) {
        query->state = QUERY_DUE;
        return;
    }
    struct kw_resp_reader reader = kw_resp_reader_over(text, len);
    (void)kw_resp_take_array(&reader);
    long long last_mark = kw_resp_take_integer(&reader), is_origin = kw_resp_take_integer(&reader);
    /* Only a registered link is closed when its node takes another's data, which voids the report. */
    if (!reader.failed && link->marks.state == KW_MARKS_REGISTERED)
        query->report = (struct kw_mark_report){true, is_origin != 0, (uint64_t)last_mark};
    query->state = QUERY_ANSWERED;
    kw_order_queue_retry_all(link->worker);
}

static struct kw_mark_query *find_or_add_query(struct kw_marks *marks, uint64_t lost_link_id) {
    struct kw_mark_query *query;
    SLIST_FOREACH(query, &marks->queries, entry) {
        if (query->lost_link_id == lost_link_id) return query;
    }
    query = kw_calloc(1, sizeof(*query));
    query->lost_link_id = lost_link_id;
    SLIST_INSERT_HEAD(&marks->queries, query, entry);
    return query;
}

const struct kw_mark_report *kw_marks_get_report(struct kw_link *link, uint64_t lost_link_id) {
    static const struct kw_reply_handler handler = {.reply = on_report};
    KW_ASSERT(lost_link_id != 0 && !kw_link_is_closing(link));
    struct kw_mark_query *query = find_or_add_query(&link->marks, lost_link_id);
    query->used_us = kw_worker_now_us(link->worker);
    if (query->state == QUERY_ANSWERED) return &query->report;
    if (query->state == QUERY_IN_FLIGHT || query->used_us - query->sent_us < QUERY_RETRY_US) return NULL;
    if (kw_internal_request_send(link, &handler, "KW.LASTMARK %" PRIu64, lost_link_id)) return NULL;
    link->tail->internal.context = query;
    query->state = QUERY_IN_FLIGHT;
    query->sent_us = query->used_us;
    return NULL;
}

/* If the host was lost after it had acknowledged all requests, only new bytes can reveal that. */
static void probe_host(struct kw_link *link, uint64_t now_us) {
    bool is_waiting = link->kind < KW_LINK_SHARED_KINDS && link->head && kw_link_unsent_bytes(link) == 0;
    if (is_waiting && kw_link_stalled_us(link, now_us) >= KW_UNRESPONSIVE_US) link->needs_wake = true;
}

void kw_marks_tick(struct kw_link *link) {
    uint64_t now_us = kw_worker_now_us(link->worker);
    probe_host(link, now_us);
    for (struct kw_mark_query **at = &SLIST_FIRST(&link->marks.queries), *query; (query = *at);) {
        if (query->state == QUERY_IN_FLIGHT || now_us - query->used_us < QUERY_IDLE_US) {
            at = &SLIST_NEXT(query, entry);
        } else {
            *at = SLIST_NEXT(query, entry);
            kw_free(query);
        }
    }
}

void kw_marks_deinit(struct kw_marks *marks) {
    for (struct kw_mark_query *query; (query = SLIST_FIRST(&marks->queries)); kw_free(query))
        SLIST_REMOVE_HEAD(&marks->queries, entry);
}

/* ---- The loss of a link */

/*
 * The kernel of a frozen or busy process still acknowledges segments, and also the probes of a full window. A reset
 * ends the connection, and has come from the host.
 */
static bool is_host_unreachable(const struct kw_link *link) {
    struct tcp_info tcp;
    socklen_t size = sizeof(tcp);
    if (link->marks.has_timed_out) return true;
    if (getsockopt(kw_stream_fd(&link->stream), IPPROTO_TCP, TCP_INFO, &tcp, &size)) return false;
    return tcp.tcpi_state == TCP_ESTABLISHED && (tcp.tcpi_retransmits > 0 || tcp.tcpi_probes > 0);
}

static enum kw_node_loss classify_loss(const struct kw_link *link) {
    /*
     * A demotion can close links, and shows that the node is alive. The mere start of a planned failover does not:
     * an operator may have requested it because a script hangs the node.
     */
    if (!link->head || link->marks.was_demoted) return KW_NODE_LOSS_NONE;
    return kw_repeat_rule_classify_loss(is_host_unreachable(link),
                                        kw_link_stalled_us(link, kw_worker_now_us(link->worker)));
}

void kw_marks_on_end(struct kw_link *link, int err) {
    uint64_t now_us = kw_worker_now_us(link->worker);
    link->marks.has_timed_out = err == UV_ETIMEDOUT || err == UV_EHOSTUNREACH || err == UV_ENETUNREACH;
    if (!link->marks.has_timed_out && now_us - link->node->reset_us > EXIT_US) link->node->reset_us = now_us;
}

/*
 * A read is lost on one link, and is resent on another that the exiting process has yet to close. If that counted as a
 * second death, the read would fail although no second node has seen it.
 */
enum kw_node_loss kw_marks_loss_since(const struct kw_link *link, uint64_t sent_us) {
    uint64_t reset_us = link->node->reset_us;
    bool was_exiting = sent_us >= reset_us && kw_worker_now_us(link->worker) - reset_us <= EXIT_US;
    return was_exiting ? KW_NODE_LOSS_NONE : link->marks.loss;
}

static void add_audit(const struct kw_link *link) {
    struct kw_worker *worker = link->worker;
    size_t addr_size = strlen(link->node->addr) + 1;
    struct kw_mark_audit *audit = kw_malloc(sizeof(*audit) + addr_size);
    audit->link_id = link->marks.id;
    audit->acknowledged = link->marks.acknowledged;
    audit->closed_us = kw_worker_now_us(worker);
    audit->slot = (unsigned)link->marks.acknowledged_slot;
    memcpy(audit->addr, link->node->addr, addr_size);
    SLIST_INSERT_HEAD(&worker->links.audits, audit, entry);
}

void kw_marks_on_close(struct kw_link *link) {
    link->marks.loss = classify_loss(link);
    /* Dedicated links come and go with their clients. A failover that loses their writes loses others' too. */
    if (link->marks.acknowledged > 0 && !kw_link_is_dedicated(link)) add_audit(link);
}
