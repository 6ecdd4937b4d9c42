/* The features of the API, in the order in which their hooks run. */
#include "raft/commands/features.h"
#include "raft/admin/status.h"
#include "raft/server.h"

const struct kw_api_feature *const kw_meta_features[] = {
    &kw_proxies_feature,
    &kw_relay_feature,
    &kw_lock_emulation_feature,
    &kw_scripts_feature,
    &kw_families_feature,
    &kw_family_stats_feature,
    &kw_attach_feature,
    &kw_backup_feature,
    &kw_client_feature,
    &kw_cluster_config_feature,
    &kw_config_feature,
    &kw_connection_feature,
    &kw_failover_feature,
    &kw_health_feature,
    &kw_help_feature,
    &kw_info_feature,
    &kw_lock_feature,
    &kw_lock_info_feature,
    &kw_map_feature,
    &kw_members_feature,
    &kw_migration_feature,
    &kw_node_config_feature,
    &kw_status_feature,
    &kw_tables_feature,
    &kw_site_feature,
    &kw_overview_feature,
    &kw_reports_feature,
    &kw_history_feature,
    &kw_learning_feature,
    NULL,
};
