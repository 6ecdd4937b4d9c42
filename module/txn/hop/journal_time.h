/* Journals a script's TIME, and makes the dry runs that script_time.h describes. */
#pragma once

#include "module/txn/hop/journal.h"

/* Call this before a script starts. It can make that run a dry one. */
void kw_journal_time_open(struct kw_hop *h);
/*
 * Takes the server's reply to TIME. Returns it, or one in `scratch` with the script's last time or `min_us` if later.
 */
struct kw_text kw_journal_time_advance(struct kw_hop *h, struct kw_text reply, long long min_us);
/* Records what the next hop's dry run must repeat. Call it when a real run has been suspended. */
void kw_journal_time_save(struct kw_hop *h);
/* Keeps later hops from replacing the replies to TIME. */
void kw_journal_time_fix(struct kw_hop *h);

/* Returns the reply to the current call of a dry run. */
struct kw_text kw_journal_time_replay(struct kw_hop *h, const struct kw_journal_call *call);
/* Keeps or drops the time of a dry run that has ended. The script must then run again. */
void kw_journal_time_end_dry_run(struct kw_hop *h);
