/* Receives the calls of a client's script while its hop is paused. Main thread only. */
#pragma once

#include "module/txn/step/step.h"

/* Runs or replays a call, and replies to it in the protocol version that the script has chosen. */
void kw_hop_call(struct kw_step *step, struct kw_text_list argv, int resp);
/* Returns true if the server must count this call as a write, after which the script cannot be killed. */
bool kw_hop_call_writes(const struct kw_step *step, const struct kw_server_command *command);
