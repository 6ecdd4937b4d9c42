/*
 * A payload stands for a value in another slot. It is the reply to DUMP, or for a large value, an array of its name, a
 * token and its size in bytes. Results last as long as the command.
 */
#pragma once

#include "module/txn/emulator/emulator.h"

/* Returns the payload of a local key, or an error. Call it within a call that has started on that key. */
struct kw_text kw_emulator_payload_dump(struct kw_emulator *e, struct kw_text key);
/* Does the same for an input of kw_workspace_add_key(). A string's payload can then be an array of just its value. */
struct kw_text kw_emulator_payload_read_input(struct kw_emulator *e, struct kw_text key);
/* Makes a payload available in the slot of `neighbor`, and returns it or an error. It can make calls of its own. */
struct kw_text kw_emulator_payload_deliver(struct kw_emulator *e, struct kw_text payload,
                                           const struct kw_text *neighbor);
/* Returns the name of a large value, its token and its size, or else an empty list. */
struct kw_text_list kw_emulator_payload_parse_large(struct kw_emulator *e, struct kw_text payload);
/* Returns true if the hop can hold the locks that the copy of a large value needs. */
bool kw_emulator_payload_can_use_parts(const struct kw_emulator *e);
