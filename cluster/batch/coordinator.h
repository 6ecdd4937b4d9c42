/*
 * Chooses the steps of one queued batch, for the proxy that has formed it or for a recovery. base/batch_wire.h has the
 * messages, and docs/internals/batches.md the design. No I/O, clock or allocation.
 *
 *   while (kw_batch_coordinator_next(coordinator, now_us, &call)) <send it to the owner of its part's slot>;
 *   kw_batch_coordinator_report(coordinator, &call, delivery, status, now_us);
 *
 * A batch has committed once every part has a confirmed turn, unless one is deleted first. So it has aborted once one
 * part is certain never to have a turn again. No single node holds that decision.
 */
#pragma once

#include "base/batch_wire.h"

enum kw_batch_phase {
    KW_PHASE_PREPARING,
    KW_PHASE_ABORTING,  /* the coordinator has given up, but a recovery may have committed the batch */
    KW_PHASE_RESOLVING, /* a recovery starts here */
    KW_PHASE_APPLYING,
    KW_PHASE_CLEANING, /* the last steps are sent once, because the sweep finds whatever they miss */
};

enum kw_batch_decision {
    KW_DECISION_NONE,
    KW_DECISION_COMMITTED, /* a read-only batch commits only when all of its parts are applied */
    KW_DECISION_ABORTED,   /* it has had no effect, and never will */
    KW_DECISION_UNKNOWN,   /* the coordinator has left it to a recovery */
};

/* The caller sets `slot`, and zeroes the rest. */
struct kw_batch_participant {
    uint16_t slot;
    uint8_t verb;     /* enum kw_batch_verb; its next or current step */
    bool is_wanted;   /* that step is to be sent at `due_us` */
    bool is_settled;  /* it has the result that this phase needs */
    bool may_exist;   /* its node may have the part */
    bool is_at_fault; /* the batch could not commit because of it */
    uint32_t attempts;
    uint64_t due_us;
};

/* Callers only read this. */
struct kw_batch_coordinator {
    struct kw_batch_participant *parts; /* borrowed */
    uint32_t part_count, unsettled;
    unsigned flags; /* enum kw_batch_flag */
    enum kw_batch_phase phase;
    enum kw_batch_decision decision;
    bool is_recovery;
    uint64_t start_us, patience_us;
};

struct kw_batch_call {
    uint32_t part; /* an index into `parts` */
    enum kw_batch_verb verb;
    enum kw_batch_phase phase;
    uint32_t attempt; /* for KW_STEP_ATTEMPT */
};

/* What has become of a call. */
enum kw_batch_delivery {
    KW_DELIVERY_REPLIED,  /* and the replicas have confirmed the reply, if it needs that */
    KW_DELIVERY_REJECTED, /* it has certainly not run: it was not sent, or the server has returned an error */
    KW_DELIVERY_LOST,     /* it may have run, and may yet run */
};

/* Starts a batch, which aborts unless all parts have their turns within `patience_us`. */
void kw_batch_coordinator_init(struct kw_batch_coordinator *coordinator, struct kw_batch_participant *parts,
                               uint32_t part_count, unsigned flags, uint64_t patience_us, uint64_t now_us);
/* Starts the recovery of a batch that LIST has reported. */
void kw_batch_coordinator_init_recovery(struct kw_batch_coordinator *coordinator, struct kw_batch_participant *parts,
                                        uint32_t part_count, uint64_t now_us);

/* Returns false if no call is due. Each call must be reported, except in KW_PHASE_CLEANING. */
bool kw_batch_coordinator_next(struct kw_batch_coordinator *coordinator, uint64_t now_us, struct kw_batch_call *call);

/* Returns true if a reply with this status counts only once the replicas have all that its node had by then. */
bool kw_batch_coordinator_needs_replicas(const struct kw_batch_coordinator *coordinator, enum kw_batch_status status);

/*
 * `status` matters only with KW_DELIVERY_REPLIED. Returns true if the call has ended its part, which happens once. The
 * status is then APPLIED, and the part's replies are those of the attempt that the payload names. Or it is ABORTED,
 * and they are lost. The replies of a read-only batch count only once it has committed.
 */
bool kw_batch_coordinator_report(struct kw_batch_coordinator *coordinator, const struct kw_batch_call *call,
                                 enum kw_batch_delivery delivery, enum kw_batch_status status, uint64_t now_us);

/* Sends nothing more, and leaves the rest to a recovery. */
void kw_batch_coordinator_abandon(struct kw_batch_coordinator *coordinator);

/* Returns when kw_batch_coordinator_next() has work without a further report, or UINT64_MAX. */
uint64_t kw_batch_coordinator_wake_us(const struct kw_batch_coordinator *coordinator);

/* Returns true once no call will follow those that kw_batch_coordinator_next() has for now. */
static inline bool kw_batch_coordinator_has_ended(const struct kw_batch_coordinator *coordinator) {
    return coordinator->phase == KW_PHASE_CLEANING;
}
