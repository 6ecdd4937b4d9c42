/* The commands of slot migration. */
#ifndef KW_META_MIGRATION_COMMANDS_H
#define KW_META_MIGRATION_COMMANDS_H

#include "meta/api/call.h"

extern const struct kw_api_feature kw_migration_feature;

#endif
