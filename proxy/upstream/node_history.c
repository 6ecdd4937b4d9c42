/* Compares a node's role and IDs with the previous ones. A node that does not report them counts as restarted. */
#include "proxy/upstream/node_history.h"

#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/resp/resp.h"
#include "cluster/node_error.h"
#include "proxy/core/features.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link_internal.h"

enum { RUN_DIGITS = 8, UNKNOWN_RUN = 1 };

uint64_t kw_node_history_slot_ranges(const struct kw_worker *worker, const struct kw_node *node) {
    uint64_t ranges = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        const struct kw_node *owner = kw_worker_owner(worker, slot);
        if (!owner || owner == node) ranges |= kw_slot_range_bit(slot);
    }
    return ranges;
}

/*
 * Reports a loss in the node's slots. That includes the writes whose replies have not been read yet. After a restart,
 * only a paused link can still have such replies from the old process.
 */
static void report_loss(struct kw_worker *worker, const struct kw_node *node, bool restarted) {
    for (const struct kw_link *link = node ? node->all : NULL; link; link = link->next) {
        if (restarted && !link->paused) continue;
        for (const struct kw_request *req = link->head; req; req = req->attempt.link_next) {
            if (req->pipeline && kw_request_is_write(req)) req->pipeline->writes_lost = true;
        }
    }
    kw_features.writes_lost(worker, kw_node_history_slot_ranges(worker, node));
}

static void mark_demoted(struct kw_node *node) {
    for (struct kw_link *link = node->all; link; link = link->next) link->marks.was_demoted |= link->head != NULL;
}

/* ---- Topology changes */

void kw_node_history_on_new_owner(struct kw_node *node, struct kw_node *previous, bool planned) {
    KW_ASSERT(node != previous);
    if (node->history.role == KW_HISTORY_PRIMARY) return; /* a slot migration */
    node->history.role = KW_HISTORY_PRIMARY;
    if (!planned) report_loss(node->worker, previous, false);
}

static struct kw_link *find_waiting_link(const struct kw_node *node) {
    const uint32_t client_wait = KW_REQF_UNBOUNDED | KW_REQF_SHARD;
    struct kw_link *link = node->all;
    while (link && !(link->tail && (link->tail->plan.flags & client_wait) == client_wait)) link = link->next;
    return link;
}

void kw_node_history_on_role(struct kw_node *node, bool primary, uint64_t epoch) {
    struct kw_node_history *history = &node->history;
    /* A repeated takeover changes only the epoch. If a later write revealed it, that write would be in doubt. */
    history->is_stale |= epoch != history->epoch;
    history->epoch = epoch;
    if (primary && history->role == KW_HISTORY_UNLISTED) history->role = KW_HISTORY_PRIMARY;
    if (primary || history->role == KW_HISTORY_REPLICA) return;
    history->role = KW_HISTORY_REPLICA;
    history->replid2[0] = '\0';
    mark_demoted(node);
    for (struct kw_link *link; (link = find_waiting_link(node));) kw_link_close(link, "the node has become a replica");
}

/* ---- INFO */

static void compare_promotion(struct kw_node *node, const struct kw_node_info *info) {
    struct kw_node_history *history = &node->history;
    /* A replica's ID changes when it synchronizes, and loading a snapshot can set it. */
    if (kw_node_info_is_replica(info) || info->loading || history->role == KW_HISTORY_REPLICA) return;
    /* A primary clears the ID when it creates or frees its backlog, which loses nothing. */
    bool is_cleared = info->second_offset < 0;
    if (history->replid2[0] && !is_cleared && strcmp(history->replid2, info->replid2) != 0) {
        mark_demoted(node);
        report_loss(node->worker, node, false);
    }
    memcpy(history->replid2, info->replid2, sizeof(history->replid2));
}

static void on_probe_lost(struct kw_link *link, struct kw_request *req KW_UNUSED, bool sent KW_UNUSED) {
    link->node->history.probing = false;
    link->node->history.is_stale = true;
}

static void on_probe_reply(struct kw_link *link, struct kw_request *req, const char *head, size_t len) {
    struct kw_node_history *history = &link->node->history;
    if (kw_node_error_has(head, len, KW_NODE_ERROR_STALLED)) {
        on_probe_lost(link, req, true);
        return;
    }
    struct kw_node_info info;
    char *text = kw_request_copy_reply(req), digits[RUN_DIGITS + 1] = "";
    bool valid = kw_node_info_parse(&info, text, req->reply.bytes);
    kw_free(text);
    memcpy(digits, info.run_id, RUN_DIGITS);
    link->run = (uint32_t)strtoul(digits, NULL, 16);
    if (!link->run) link->run = UNKNOWN_RUN;
    if (!valid || (history->run_id[0] && strcmp(history->run_id, info.run_id) != 0)) {
        history->replid2[0] = '\0';
        report_loss(link->worker, link->node, true);
    }
    /* Do not repeat a probe that the node denies. */
    history->disconnected = false;
    history->probing = !valid;
    history->is_stale |= valid && (info.loading || kw_node_info_is_replica(&info));
    memcpy(history->run_id, info.run_id, sizeof(history->run_id));
    if (valid) compare_promotion(link->node, &info);
}

int kw_node_history_probe(struct kw_link *link) {
    static const struct kw_reply_handler handler = {
        .reply = on_probe_reply, .lost = on_probe_lost, .keeps_reply = true};
    int err = kw_internal_request_send(link, &handler, "INFO server persistence replication");
    if (err) return err;
    link->node->history.probing = true;
    link->node->history.is_stale = false;
    return 0;
}

int kw_node_history_refresh(struct kw_link *link) {
    const struct kw_node_history *history = &link->node->history;
    return history->is_stale || history->disconnected || !history->replid2[0] ? kw_node_history_probe(link) : 0;
}

void kw_node_history_tick(struct kw_link *link) {
    const struct kw_node *node = link->node;
    bool is_shared = link->kind < KW_LINK_SHARED_KINDS && !link->owner && !link->borrower && !link->retiring;
    if (is_shared && !link->held && node->serves_slots && !node->history.probing)
        (void)kw_node_history_refresh(link); /* the next tick tries again */
}
