/*
 * A script with undeclared keys waits for them after its commit point, so two such scripts could each wait for a key
 * of the other. Each therefore first locks the token of a prefix that covers its keys. All tokens are in one slot.
 */
#pragma once

#include "module/txn/step/step.h"

/* Turns the name of a token into its key prefix. Returns false for any other key. */
static inline bool kw_step_token_to_prefix(struct kw_text *key) {
    return kw_text_skip(key, KW_TOKEN_PREFIX);
}

int kw_step_token_slot(void);
/* Returns what stands for the token of this prefix in kw_step_server.reserve, instead of a slot. */
int kw_step_token_reservation(struct kw_text prefix);
/* Returns true if the keys with the prefix `wide` include those with the prefix `narrow`. Prefixes end at a colon. */
bool kw_step_token_covers(struct kw_text wide, struct kw_text narrow);
/* Returns true if an older transaction has reserved the token of this prefix, or that of a wider one. */
bool kw_step_token_is_reserved(struct kw_step *s, struct kw_text prefix);
