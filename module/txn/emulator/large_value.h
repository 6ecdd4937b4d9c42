/* Copies a large value to another slot in parts, under the transaction's locks. */
#pragma once

#include "module/parts/parts.h"
#include "module/txn/step/step.h"

enum { KW_LARGE_VALUE_BYTES = 1 << 20 }; /* DUMP and RESTORE of this much block a node for about 10 ms each */

/* A copy, as its lock describes it. */
struct kw_large_copy {
    struct kw_text name, cursor;
    bool must_exist; /* it has been created, so it has been evicted if it is missing */
};

/* Returns a new part in `scratch`, whose commands run with these flags of kw_step_server.call. */
struct kw_part kw_large_value_part(struct kw_step *s, unsigned flags);
/* Returns the name of a hidden value in the slot. `token` is unique within the transaction. */
struct kw_text kw_large_value_name(struct kw_step *s, int slot, struct kw_text token);
/*
 * Returns OK if the copy is complete, an error, or KW_SUSPENDED. `neighbor` is a key in its slot that the hop has used.
 */
struct kw_text kw_large_value_await(struct kw_hop *h, struct kw_text source, long long bytes, struct kw_text copy,
                                    struct kw_text neighbor);
/* Applies the steps to the key, if the node has room. Returns an error or an empty text. */
struct kw_text kw_large_value_apply(struct kw_step *s, struct kw_text copy, struct kw_text steps);
/* Checks a request whose last key is a copy that the transaction has locked. Returns false if the step must end. */
bool kw_large_value_open_copy(struct kw_step *s, size_t key_count, struct kw_large_copy *copy);
void kw_large_value_save_copy(struct kw_step *s, const struct kw_large_copy *copy);

/* The steps. Their keys are the original, the copy, and both. */
void kw_large_value_read_part(struct kw_step *s);
void kw_large_value_write_part(struct kw_step *s);
void kw_large_value_copy_part(struct kw_step *s);
