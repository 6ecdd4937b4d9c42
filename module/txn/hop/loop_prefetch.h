/* Recognizes a script's loop over keys or members, and reads ahead for it. */
#pragma once

#include "module/txn/hop/journal.h"

/* Returns NULL if the current command, which has taken this many hops, is not worth watching for a loop. */
struct kw_loop_prefetch *kw_loop_prefetch_new(struct kw_hop *h, size_t hops);
/* Returns true, and sets `*reply`, if the reply to the current call is known in advance. */
bool kw_loop_prefetch_intercept(struct kw_hop *h, const struct kw_journal_call *call, struct kw_text *reply);
/* Prefetches for the loop that has just been suspended at this key, if any. */
void kw_loop_prefetch_run(struct kw_hop *h, struct kw_text key);
/* Returns the last segment of a script that has ended. It is empty, or has KW_NOTE_USED_LIST. */
struct kw_text kw_loop_prefetch_report(struct kw_hop *h);
