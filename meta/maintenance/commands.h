/* The commands that store Redis settings for the nodes. */
#ifndef KW_META_MAINTENANCE_COMMANDS_H
#define KW_META_MAINTENANCE_COMMANDS_H

#include "meta/api/call.h"

extern const struct kw_api_feature kw_node_config_feature;

#endif
