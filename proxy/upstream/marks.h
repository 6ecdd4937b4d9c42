/*
 * The proxy's side of marks, with which a node proves that a lost link's writes have not survived. order/loss.h says
 * what follows from them, and module/marks/marks.h has the node's side. Worker thread only.
 *
 * To make a write provable, call kw_marks_begin_write() before queuing it, and keep link->marks.current. When the link
 * is lost, also keep kw_marks_link_id() and kw_marks_loss_since(). Then call kw_marks_get_report() on the link that
 * would carry the write again.
 */
#pragma once

#include <sys/queue.h>

#include "proxy/core/request.h"
#include "proxy/order/loss.h"

enum kw_marks_state {
    KW_MARKS_UNREGISTERED,
    KW_MARKS_REGISTERING,
    KW_MARKS_REGISTERED,
    KW_MARKS_UNSUPPORTED, /* the node has no module */
};

/* The blocking pops of a private link: see request/blocking/lost_pop.h. */
struct kw_link_pop {
    uint64_t id;      /* random; the link's name on its node; 0: none */
    uint64_t sent_us; /* of the last one */
    bool is_canceled; /* the node has announced that it closes the link instead of running that one */
};

struct kw_marks {
    uint64_t id;           /* random; the link's name on the nodes */
    uint64_t sent;         /* the number of its last mark */
    uint64_t current;      /* the mark of the writes that are being queued; 0: they have none */
    uint64_t acknowledged; /* the last mark of a write whose client has got a success; 0: none */
    int16_t acknowledged_slot;
    uint8_t state;          /* enum kw_marks_state */
    bool is_batch_open;     /* `current` is valid until the next flush */
    bool has_timed_out;     /* the kernel has given up on the node's host */
    enum kw_node_loss loss; /* set when the link closes */
    struct kw_link_pop pop;
    SLIST_HEAD(, kw_mark_query) queries; /* owned; what its node was asked about lost links */
};

/* Returns true for a request that needs a mark. A blocking pop has its own proof, and a message is never resent. */
static inline bool kw_marks_apply_to(const struct kw_request *req) {
    return kw_request_is_write(req) && !(req->plan.flags & KW_REQF_UNBOUNDED) && req->plan.slot >= 0;
}

/* Queues the command that gives the link its ID, unless it has one. Its writes get marks once the node has replied. */
void kw_marks_register(struct kw_link *link);

/* For kw_marks_begin_write(). */
int kw_marks_open_batch(struct kw_link *link);
/*
 * Queues a mark unless the unflushed writes have one. `marks` is that of the link. Call it before a write and before
 * anything that must directly precede the write, such as MULTI or ASKING. Returns 0 or KW_ENOMEM.
 */
static inline int kw_marks_begin_write(struct kw_link *link, const struct kw_marks *marks) {
    return KW_LIKELY(marks->is_batch_open) ? 0 : kw_marks_open_batch(link);
}

/* Makes the next write start a new batch. Call it at each flush. */
static inline void kw_marks_end_batch(struct kw_marks *marks) {
    marks->is_batch_open = false;
}

/* Queues a mark after the link's last writes, which lets a node prove that it has them. Returns 0 or KW_ENOMEM. */
int kw_marks_seal(struct kw_link *link);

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

/*
 * Takes the reply to a query about a lost link. Returns true if it must be repeated, because a replica is about to be
 * promoted, or the request is about to get another node. Refreshes the topology in that case.
 */
bool kw_marks_is_temporary_error(const struct kw_link *link, const char *text, size_t len);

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
