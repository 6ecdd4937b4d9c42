/* Runs the entries of a part on this server. Main thread only. */
#pragma once

#include "module/batch/protocol/part_record.h"

/* The filter's next command is an entry. Only entry_call.c changes it. */
extern bool kw_entry_call_is_starting;

/*
 * Runs the entry as `user`, or as the context's client if that is NULL. Returns the reply, which is valid until the
 * next call of either function.
 */
struct kw_text kw_entry_call_run(rm_context *context, rm_user *user, const struct kw_part_entry *entry, bool may_write);
/* Call it before the context ends. */
void kw_entry_call_forget_reply(void);
/* The filter calls it instead of inspecting an entry. */
void kw_entry_call_on_start(void);
