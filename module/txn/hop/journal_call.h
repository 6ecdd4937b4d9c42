/* Decides whether a call of a script or an emulated command is replayed, runs here, or must wait for another hop. */
#pragma once

#include "module/txn/hop/journal.h"

/*
 * Makes the next call. Returns true if the caller must run it now, and pass the reply to kw_journal_record().
 * Otherwise, sets `*reply` to the known reply or to an error, such as KW_SUSPENDED. That lasts at least as long as
 * `scratch`.
 */
bool kw_journal_call_start(struct kw_hop *h, const struct kw_journal_call *call, struct kw_text *reply);
/* Makes a call that has `argv`, with these flags of kw_step_server.call, and returns its reply. */
struct kw_text kw_journal_call_run(struct kw_hop *h, const struct kw_journal_call *call, unsigned flags);
