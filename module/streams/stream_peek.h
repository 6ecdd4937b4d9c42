/* KW.STREAMS, which cluster/stream_peek.h describes. */
#pragma once

#include "module/server/api.h"

rm_command_fn kw_stream_peek_command;
