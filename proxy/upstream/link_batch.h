/*
 * A batch is what a link has queued since its last flush. When it ends, a mark goes in front of it if it has writes
 * (marks.h), and a seal behind it if its replies must be confirmed (link_seals.h). Worker thread only.
 *
 * The mark must be first. A server writes to its clients in the reverse order of their first output, and the mark gives
 * the replicas theirs. So the replies leave first, and a crash cannot replicate a write without replying to it.
 */
#pragma once

#include "base/str.h"
#include "proxy/core/request.h"

struct kw_link_batch {
    struct kw_outq ended;    /* the unwritten bytes of earlier batches; link->out has those of this one */
    struct kw_request *last; /* borrowed; the last request in flight of those batches, or NULL */
    struct kw_str writes;    /* the scopes of its durable writes */
    struct kw_str reads;     /* the scopes that it reads */
    size_t reply_bytes;      /* how large its replies are expected to be */
    bool needs_mark, needs_seal, needs_ages, is_forced;
    bool has_failed;   /* for lack of memory */
    bool has_mark;     /* it has been queued, and the seal has not */
    bool awaits_reply; /* nothing may follow its last command before the reply to that */
};

/* Returns false if the link has no seals, so that requests of this level go unconfirmed. */
bool kw_link_batch_has_seals(const struct kw_link *link, struct kw_durability durability);

/* Returns the scope of a client's request. `frame` is the start of its command. */
uint32_t kw_link_batch_scope(const struct kw_request *req, struct kw_arg frame);

/* Adds such a request, which has KW_REQF_SEALED. */
void kw_link_batch_add(struct kw_link *link, struct kw_request *req, struct kw_arg frame);
/* Adds a timed read (order/timed_read.h), after the previous function if that applies. */
void kw_link_batch_add_timed(struct kw_link *link, struct kw_request *req, struct kw_arg frame);
/* Adds a write that is not durable. Returns its mark, or 0 if it gets none. */
uint64_t kw_link_batch_add_plain_write(struct kw_link *link);
/* Adds a durable write of a scope (base/seal_wire.h). Returns its mark. */
uint64_t kw_link_batch_add_write(struct kw_link *link, uint32_t scope);
/* Returns the mark of the writes that were added, or 0 if there are none. */
uint64_t kw_link_batch_mark(const struct kw_link *link);
/* Adds a read of a scope. Returns its position in the seal, from 1. */
uint32_t kw_link_batch_add_read(struct kw_link *link, uint32_t scope);

/* Ends the batch with a seal that returns a receipt, whatever it has done. */
void kw_link_batch_force_seal(struct kw_link *link);

/* The first starts a batch whose seal waits until the second is called, which does nothing otherwise. */
void kw_link_batch_await_reply(struct kw_link *link);
void kw_link_batch_on_reply(struct kw_link *link);

/*
 * Moves link->out to `ended`, with its mark and its seal. Call it only between commands, and outside of MULTI. If
 * memory runs out, the link can only be closed: this returns KW_ENOMEM from then on.
 */
int kw_link_batch_end(struct kw_link *link);

void kw_link_batch_deinit(struct kw_link *link);
