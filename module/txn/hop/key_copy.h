/* Runs a script's calls on copies of the small keys that other shards have locked for it. */
#pragma once

#include "module/txn/hop/journal.h"

/* Adds a copy to the reply of a lock step if the key is small or a stream. Returns true if it did. */
bool kw_key_copy_add_to_reply(struct kw_step *s, struct kw_text key);
/* Returns the arguments of the current call. An XADD that has run on a copy gets the ID that it has returned there. */
struct kw_text_list kw_key_copy_keep_stream_id(struct kw_hop *h, struct kw_text_list argv);
/* Indexes the request's copies. Returns false if they are malformed. */
bool kw_key_copy_open_all(struct kw_hop *h);
/* Returns true, and sets `*reply`, if it has run the current call on a copy. */
bool kw_key_copy_intercept(struct kw_hop *h, const struct kw_journal_call *call, struct kw_text *reply);
