/* Polls for the report about each closed link, until there is one or the shard has been down for too long. */
#include "proxy/upstream/mark_audit.h"

#include "base/alloc.h"
#include "base/log.h"
#include "proxy/core/worker.h"
#include "proxy/core/worker_leader.h"
#include "proxy/upstream/link.h"

static const uint64_t PATIENCE_US = 10ULL * 60 * 1000 * 1000;

/* Each worker of each proxy may report the same failover. The service records one event for it. */
static void record_event(struct kw_worker *worker, const char *from, const char *to) {
    const struct kw_arg argv[] = {kw_arg_of("KEYWAY"), kw_arg_of("LOST"), kw_arg_of(from), kw_arg_of(to)};
    kw_worker_leader_report_event(worker, argv, KW_ARRAY_LEN(argv));
}

static void report_loss(struct kw_worker *worker, const struct kw_mark_audit *audit, const struct kw_node *successor) {
    static struct kw_log_limit limit;
    worker->stats.write_losses++;
    kw_log_limited(&limit, KW_LOG_WARNING,
                   "Acknowledged writes were lost: node %s failed before its last writes reached its successor %s. To "
                   "prevent this, remove 'durable off', and run `keyway-cli doctor`.",
                   audit->addr, successor->addr);
    record_event(worker, audit->addr, successor->addr);
}

/* Returns true if the audit has ended. */
static bool check(struct kw_worker *worker, const struct kw_mark_audit *audit) {
    if (kw_worker_now_us(worker) - audit->closed_us >= PATIENCE_US) return true;
    struct kw_node *owner = kw_worker_owner(worker, audit->slot);
    struct kw_link *link = owner && !owner->failed ? kw_link_pool_pick(owner, KW_LINK_SHARED, 0) : NULL;
    if (!link || kw_link_is_closing(link)) return false;
    const struct kw_mark_report *report = kw_marks_get_report(link, audit->link_id);
    if (report && kw_mark_report_lacks(report, audit->acknowledged)) report_loss(worker, audit, owner);
    return report != NULL;
}

void kw_mark_audit_tick(struct kw_worker *worker) {
    if (worker->draining || worker->stopping) return;
    /* Opening a link can close another, which adds an audit. */
    struct kw_mark_audit *pending = SLIST_FIRST(&worker->links.audits);
    SLIST_INIT(&worker->links.audits);
    for (struct kw_mark_audit *audit; (audit = pending);) {
        pending = SLIST_NEXT(audit, entry);
        if (check(worker, audit))
            kw_free(audit);
        else
            SLIST_INSERT_HEAD(&worker->links.audits, audit, entry);
    }
}

void kw_mark_audit_drop_all(struct kw_worker *worker) {
    for (struct kw_mark_audit *audit; (audit = SLIST_FIRST(&worker->links.audits)); kw_free(audit))
        SLIST_REMOVE_HEAD(&worker->links.audits, entry);
}
