/* The features in this directory. Each is defined, with its commands, at the end of the file of the same name. */
#ifndef KW_META_COMMANDS_FEATURES_H
#define KW_META_COMMANDS_FEATURES_H

#include "meta/api/call.h"

extern const struct kw_api_feature kw_backup_feature, kw_config_feature, kw_members_feature, kw_tables_feature;

#endif
