/*
 * Keeps the messages of scripts and transactions in order with all others. They travel on the cluster bus to the node
 * that has the channel's subscribers, while a plain PUBLISH goes there directly. No seal that follows such a message is
 * confirmed until that node has it, so nothing that depends on the message can overtake it. Main thread only.
 */
#pragma once

#include "module/lib/text.h"
#include "module/server/api.h"

void kw_delivery_init(rm_context *context);
/* Call it for each PUBLISH that may run. */
void kw_delivery_note_message(struct kw_text channel);
/* Call it before a batch is closed. */
void kw_delivery_on_batch_end(void);
/* Call it before each sleep. `is_spread` means that any primary may have channels. */
void kw_delivery_before_sleep(bool is_spread);

/* Returns the highest number of a seal that may be confirmed, or 0 if no message is on its way. */
uint64_t kw_delivery_limit(void);
/* Notes that the worker has got a receipt with a number above that limit. */
void kw_delivery_expect(uint64_t worker, uint64_t number);

/* KW.DELIVERED worker. Like KW.APPLIED, it blocks until there is news for the worker, and returns a report. */
rm_command_fn kw_delivery_command;
void kw_delivery_forget_client(uint64_t client_id);
