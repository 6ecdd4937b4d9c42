/* Replies with a hop's result, and stores it so that the hop can be repeated. */
#pragma once

#include "module/txn/hop/hop.h"

/* Returns true if the scripts have finished on copies of their other keys, and have written. No hop follows then. */
bool kw_hop_result_is_batch(const struct kw_hop *h);
/* Adds the result to the step's reply. `locked` and `released` are sequences of slot numbers, as RESP integers. */
void kw_hop_result_reply(struct kw_hop *h, struct kw_text locked, struct kw_text released);
/* Stores the step's reply and its scripts' results in the record of the entry slot, together with `fields`. */
void kw_hop_result_store(struct kw_hop *h, struct kw_builder *fields);
/* Replies with the stored result of a hop that has run before, which may pause it. Returns false if there is none. */
bool kw_hop_result_repeat(struct kw_hop *h, struct kw_text record);
