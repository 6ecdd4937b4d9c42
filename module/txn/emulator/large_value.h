/* Copies a large value to another slot in parts, under the transaction's locks. */
#pragma once

#include "module/parts/parts.h"
#include "module/txn/step/step.h"

/* Returns a new part in `scratch`, whose commands run with these flags of kw_step_server.call. */
struct kw_part kw_large_value_part(struct kw_step *s, unsigned flags);
/* Returns the name of a hidden value in the slot. `token` is unique within the transaction. */
struct kw_text kw_large_value_name(struct kw_step *s, int slot, struct kw_text token);
/*
 * Returns OK if the copy is complete, an error, or KW_SUSPENDED. `neighbor` is a key in its slot that the hop has used.
 */
struct kw_text kw_large_value_await(struct kw_hop *h, struct kw_text source, long long bytes, struct kw_text copy,
                                    struct kw_text neighbor);
void kw_large_value_read_part(struct kw_step *s);
void kw_large_value_write_part(struct kw_step *s);
