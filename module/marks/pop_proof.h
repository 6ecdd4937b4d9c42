/*
 * A replica's side of blocking pops: it learns which of its primary's blocked connections have taken nothing from its
 * data. pop_waiters.h has the design. It calls the server only for memory. Main thread only.
 */
#pragma once

#include "module/marks/seal_stream.h"

/* Takes a message of the primary, once the replica has applied everything before it. */
void kw_pop_proof_on_message(const struct kw_streamed *message);
/* Takes the key of a command in whose form a replica gets a pop, or a delivery to a consumer group. */
void kw_pop_proof_on_pop(struct kw_text key);
/*
 * Call it when the primary's stream has ended, because this node is promoted. It withdraws the mark of each
 * waiter that has certainly taken nothing (mark_table.h), and forgets all of them.
 */
void kw_pop_proof_conclude(void);
/* Forgets all waiters, because the data is replaced. */
void kw_pop_proof_clear(void);
