/* Remembers where a client has written, for WAIT (commands/wait.c). Worker thread only. */
#pragma once

#include "base/base.h"
#include "cluster/slot.h"

struct kw_request;

enum { KW_WRITTEN_SLOTS = 16 };

struct kw_written {
    uint64_t ranges;                  /* of slots, for detecting lost writes; see upstream/node_history.h */
    uint16_t slots[KW_WRITTEN_SLOTS]; /* distinct */
    uint16_t unconfirmed;             /* a bit for each of `slots` that was written since the last successful WAIT */
    uint8_t count;                    /* of `slots` */
    bool loss_reported : 1;           /* the last WAIT has reported that earlier writes may be lost */
    bool unlisted : 1;                /* it has also written to other slots */
    bool unlisted_unconfirmed : 1;    /* and has done so since the last successful WAIT */
    uint8_t confirmed[3];             /* the result of that call: the count of WAIT, or the two of WAITAOF */
};

/* A set of slots is approximated by 64 bits, each for a range. Returns the slot's bit. */
static inline uint64_t kw_slot_range_bit(unsigned slot) {
    return 1ULL << slot / (KW_SLOT_COUNT / 64);
}

/* Makes the client's next WAIT cover the slot, or all slots if it is -1. */
void kw_written_add_slot(struct kw_written *written, int slot);
/* Does that for the slots that a finished write may have changed. */
void kw_written_add_request(struct kw_written *written, const struct kw_request *req);
