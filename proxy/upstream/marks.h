/*
 * The proxy's side of marks, with which a node proves that a lost link's writes have not survived. order/loss.h says
 * what follows from them, and module/marks/marks.h has the node's side. Worker thread only.
 *
 * A write gets its mark from link_batch.h. When the link is lost, also keep kw_marks_link_id() and
 * kw_marks_loss_since(). Then call kw_marks_get_report() on the link that would carry the write again.
 */
#pragma once

#include <sys/queue.h>

#include "proxy/core/request.h"
#include "proxy/order/loss.h"

enum kw_marks_state {
    KW_MARKS_UNSUPPORTED, /* the node has no module, or the link carries no writes */
    KW_MARKS_DENIED,      /* the node has rejected KW.LINK for another reason, such as its ACL */
    KW_MARKS_REGISTERING,
    KW_MARKS_REGISTERED,
};

struct kw_marks {
    uint64_t id;           /* random; the link's name on the nodes */
    uint64_t sent;         /* the last mark of its earlier batches */
    uint64_t acknowledged; /* the last mark of a write whose client has got a success; 0: none */
    int16_t acknowledged_slot;
    uint8_t state;          /* enum kw_marks_state */
    bool was_demoted;       /* its node has become a replica while requests were in flight */
    bool has_timed_out;     /* the kernel has given up on the node's host */
    bool is_pop_canceled;   /* the node has announced that it closes the link instead of running its blocking pop */
    enum kw_node_loss loss; /* set when the link closes */
    SLIST_HEAD(, kw_mark_query) queries; /* owned; what its node was asked about lost links */
};

/* Queues the command that gives a new link its ID. */
void kw_marks_register(struct kw_link *link);

/* Returns true unless the link is known to have no ID. */
static inline bool kw_marks_are_usable(const struct kw_marks *marks) {
    return marks->state >= KW_MARKS_REGISTERING;
}

/* Notes that the client of a write with a mark gets a success. */
static inline void kw_marks_note_acknowledged(struct kw_marks *marks, const struct kw_request *req) {
    marks->acknowledged = req->attempt.mark;
    marks->acknowledged_slot = req->plan.slot;
}

/* Returns the ID under which the nodes may know the link, or 0. */
static inline uint64_t kw_marks_link_id(const struct kw_marks *marks) {
    return marks->state == KW_MARKS_REGISTERED ? marks->id : 0;
}

/*
 * Returns what the link's node knows about the lost link with this ID, borrowed until the next tick. It holds only as
 * long as this link is open. Returns NULL until the node has replied. That schedules a pass for all parked requests.
 * Other callers must poll.
 */
const struct kw_mark_report *kw_marks_get_report(struct kw_link *link, uint64_t lost_link_id);

/* Returns how a closed link's node was lost, as far as a request that was sent at `sent_us` can be the cause. */
enum kw_node_loss kw_marks_loss_since(const struct kw_link *link, uint64_t sent_us);

/* Takes the libuv error with which a read or a write has ended the connection. Call it before closing the link. */
void kw_marks_on_end(struct kw_link *link, int err);
/* Sets link->marks.loss. Call it when a connected link closes, while it still has its socket and its requests. */
void kw_marks_on_close(struct kw_link *link);
/* Drops the reports that are no longer used. Call it on every tick, before kw_link_wake(). */
void kw_marks_tick(struct kw_link *link);
void kw_marks_deinit(struct kw_marks *marks);

/* A closed link whose acknowledged writes have yet to be checked: see mark_audit.h. */
struct kw_mark_audit {
    SLIST_ENTRY(kw_mark_audit) entry; /* in worker->links.audits */
    uint64_t link_id, acknowledged;
    uint64_t closed_us;
    unsigned slot; /* of the last acknowledged write */
    char addr[];   /* of the link's node */
};
