/* The command through which proxies run the lock libraries' commands. */
#ifndef KW_META_LOCKS_PREFIX_COMMANDS_H
#define KW_META_LOCKS_PREFIX_COMMANDS_H

#include "meta/api/call.h"

extern const struct kw_api_feature kw_lock_emulation_feature;

#endif
