/* What the files of this directory share. They serve the commands that belong to no other feature. */
#pragma once

#include "proxy/session/handler.h"

kw_command_handler kw_slowlog_cmd_culprits, kw_hot_keys_cmd_rank_keys, kw_hot_keys_cmd_rank_slots,
    kw_slowlog_cmd_get_detailed;
