/* Counts the attempts of a repeated step, and parks a transaction that crashes its nodes. A `slot` must be local. */
#pragma once

#include "module/txn/step/step.h"

/* Call one of these last before a client's commands run. A committed step keeps its count in `slot`, which it holds. */
bool kw_parking_check_uncommitted(struct kw_step *s);
bool kw_parking_check_attempt(struct kw_step *s, int slot);
/* Keeps the highest `known_failures` of a hop in the transaction record, which must exist, and returns it. */
long long kw_parking_share_failures(struct kw_step *s, struct kw_text hop);
bool kw_parking_is_parked(struct kw_step *s, int slot, struct kw_text id);
/* Returns true if the transaction is parked at a step in this slot, and may now get its automatic retry. */
bool kw_parking_is_retry_due(struct kw_step *s, int slot, struct kw_text id);

/* The steps with these names call the function for each slot that has locks. */
void kw_parking_mark(struct kw_step *s, int slot); /* marks the transaction's locks, so that proxies leave them alone */
void kw_parking_unmark(struct kw_step *s, int slot);       /* undoes that */
void kw_parking_retry(struct kw_step *s, int slot);        /* also allows one more attempt */
void kw_parking_retry_once(struct kw_step *s, int slot);   /* the same, if that is due; it can safely be repeated */
void kw_parking_list_holders(struct kw_step *s, int slot); /* describes each holder of locks */
