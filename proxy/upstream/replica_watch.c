/* Keeps a pipeline of blocking KW.APPLIED calls on the link. They have no requests, so each reply is unsolicited. */
#include "proxy/upstream/replica_watch.h"

#include <inttypes.h>

#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link_internal.h"

enum {
    POLLS_MIN = 16,
    POLLS_MAX = 64,
    REPORT_SIZE = KW_REPORT_FIELDS * sizeof(uint64_t),
    REOPEN_US = 50 * 1000,
    REJECTED_US = 1000 * 1000,
    DEAD_US = 2 * 1000 * 1000,
};

static bool watches_delivery(const struct kw_link *link) {
    return link->owner_ref == &link->node->seals.delivery;
}

static void send_polls(struct kw_link *link) {
    struct kw_replica_watch *watch = link->owner_ref;
    struct kw_str frame = {0};
    kw_resp_command(&frame, "%s %" PRIu64, watches_delivery(link) ? "KW.DELIVERED" : "KW.APPLIED",
                    link->worker->links.seal_name);
    while (watch->polls < POLLS_MAX && kw_link_send_untracked(link, frame.data, frame.len) == 0) watch->polls++;
    kw_str_deinit(&frame);
}

static void on_error(struct kw_link *link, const char *text KW_UNUSED, size_t len KW_UNUSED) {
    struct kw_replica_watch *watch = link->owner_ref;
    kw_link_close(link, "the replica did not report");
    watch->retry_us = kw_worker_now_us(link->worker) + REJECTED_US;
}

static void on_replied(struct kw_link *link, const struct kw_outq *reply) {
    struct kw_replica_watch *watch = link->owner_ref;
    char text[2 * REPORT_SIZE];
    struct kw_resp_reader reader = kw_resp_reader_over(text, kw_outq_peek(reply, text, sizeof(text)));
    struct kw_arg report = kw_resp_take_string(&reader);
    if (report.len != REPORT_SIZE) {
        on_error(link, "", 0);
        return;
    }
    watch->report = (struct kw_replica_report){kw_seal_wire_get(report.data, KW_REPORT_NODE),
                                               kw_seal_wire_get(report.data, KW_REPORT_EPOCH),
                                               kw_seal_wire_get(report.data, KW_REPORT_NUMBER)};
    watch->silent_us = 0;
    if (--watch->polls < POLLS_MIN) send_polls(link);
    struct kw_node *primary = watches_delivery(link) ? link->node : link->node->role.primary;
    if (primary) kw_link_seals_update(primary);
}

static void on_lost(struct kw_link *link) {
    struct kw_replica_watch *watch = link->owner_ref;
    *watch = (struct kw_replica_watch){.retry_us = kw_worker_now_us(link->worker) + REOPEN_US, .report = watch->report};
}

static void on_ready(struct kw_link *link) {
    send_polls(link);
}

static void open_link(struct kw_node *node, struct kw_replica_watch *watch) {
    static const struct kw_link_owner owner = {
        .on_error = on_error, .replied = on_replied, .ready = on_ready, .lost = on_lost, .is_shared = true};
    if (!node->worker->stopping && kw_worker_now_us(node->worker) >= watch->retry_us)
        watch->link = kw_link_pool_new_push(node, &owner, watch);
}

void kw_replica_watch_ensure(struct kw_node *replica) {
    if (KW_LIKELY(replica->seals.watch.link != NULL)) return;
    /* A replica that has just returned can join the in-sync set while the topology still has it as failed. */
    if (!replica->failed || replica->sync >= KW_SYNC_JOINING) open_link(replica, &replica->seals.watch);
}

void kw_replica_watch_ensure_delivery(struct kw_node *primary) {
    if (!primary->seals.delivery.link) open_link(primary, &primary->seals.delivery);
}

void kw_replica_watch_check(struct kw_node *replica) {
    struct kw_replica_watch *watch = &replica->seals.watch;
    uint64_t now_us = kw_worker_now_us(replica->worker);
    if (!watch->link) return;
    if (!watch->silent_us) watch->silent_us = now_us;
    kw_link_wake(watch->link);
    if (now_us - watch->silent_us >= DEAD_US) kw_link_close(watch->link, "the replica did not report");
}

void kw_replica_watch_tick(struct kw_node *node) {
    if (node->seals.watch.link && !node->role.primary) kw_link_close(node->seals.watch.link, "no longer needed");
    if (node->seals.delivery.link && !node->serves_slots) kw_link_close(node->seals.delivery.link, "no longer needed");
}
