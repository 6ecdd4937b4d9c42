/* KW.STREAMS, which cluster/stream_peek.h describes. */
#pragma once

#include "module/lib/text.h"
#include "module/server/api.h"

rm_command_fn kw_stream_peek_command;

/*
 * Call before a step runs a client's command that may write. Removes the conditions from the IDs of XREADGROUP, and
 * returns false if one does not hold. The new arguments are valid until the next call.
 */
bool kw_stream_peek_admit_call(struct kw_text_list *argv);
