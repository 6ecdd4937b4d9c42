/* The commands of failover. */
#ifndef KW_META_FAILOVER_COMMANDS_H
#define KW_META_FAILOVER_COMMANDS_H

#include "meta/api/call.h"

extern const struct kw_api_feature kw_failover_feature;

#endif
