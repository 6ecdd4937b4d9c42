/* The features in this directory. Each is defined, with its commands, at the end of the file of the same name. */
#ifndef KW_META_COMMANDS_FEATURES_H
#define KW_META_COMMANDS_FEATURES_H

#include "meta/api/call.h"

extern const struct kw_api_feature kw_attach_feature, kw_backup_feature, kw_config_feature, kw_connection_feature,
    kw_failover_feature, kw_families_feature, kw_health_feature, kw_help_feature, kw_history_feature, kw_info_feature,
    kw_learning_feature, kw_lock_feature, kw_lock_emulation_feature, kw_lock_info_feature, kw_map_feature,
    kw_members_feature, kw_migration_feature, kw_node_config_feature, kw_proxies_feature, kw_scripts_feature,
    kw_status_feature, kw_tables_feature;

#endif
