/* Handlers for the commands that belong to no other feature. See proxy/session/call.h. */
#ifndef KW_PROXY_COMMANDS_HANDLERS_H
#define KW_PROXY_COMMANDS_HANDLERS_H

#include "proxy/session/call.h"

kw_command_handler kw_cmd_readonly, kw_cmd_cluster_view, kw_cmd_cluster_links, kw_cmd_cluster_keyslot,
    kw_cmd_cluster_help, kw_cmd_command, kw_cmd_module_list, kw_cmd_commandlog_get, kw_cmd_commandlog_len,
    kw_cmd_commandlog_reset, kw_cmd_config_get, kw_cmd_config_set, kw_cmd_config_rewrite, kw_cmd_config_resetstat,
    kw_cmd_ping, kw_cmd_echo, kw_cmd_time, kw_cmd_select, kw_cmd_auth, kw_cmd_client_setname, kw_cmd_client_setinfo,
    kw_cmd_hello, kw_cmd_reset, kw_cmd_quit, kw_cmd_keyway_hotkeys, kw_cmd_keyway_hotslots, kw_cmd_info, kw_cmd_keyway,
    kw_cmd_latency_latest, kw_cmd_latency_history, kw_cmd_latency_graph, kw_cmd_latency_histogram, kw_cmd_memory_stats,
    kw_cmd_memory_doctor, kw_cmd_monitor, kw_cmd_role, kw_cmd_replicaof, kw_cmd_bgsave, kw_cmd_save,
    kw_cmd_hotkeys_start, kw_cmd_hotkeys_stop, kw_cmd_hotkeys_get, kw_cmd_slowlog_get, kw_cmd_keyway_slowlog_get,
    kw_cmd_slowlog_len, kw_cmd_slowlog_reset, kw_cmd_wait;

/* Commands that share a handler. */
#define kw_cmd_readwrite                     kw_cmd_readonly
#define kw_cmd_asking                        kw_cmd_readonly
#define kw_cmd_cluster_slots                 kw_cmd_cluster_view
#define kw_cmd_cluster_shards                kw_cmd_cluster_view
#define kw_cmd_cluster_nodes                 kw_cmd_cluster_view
#define kw_cmd_cluster_info                  kw_cmd_cluster_view
#define kw_cmd_cluster_myid                  kw_cmd_cluster_view
#define kw_cmd_cluster_myshardid             kw_cmd_cluster_view
#define kw_cmd_cluster_replicas              kw_cmd_cluster_view
#define kw_cmd_cluster_slaves                kw_cmd_cluster_view
#define kw_cmd_cluster_count_failure_reports kw_cmd_cluster_view
#define kw_cmd_slaveof                       kw_cmd_replicaof
#define kw_cmd_waitaof                       kw_cmd_wait
#define kw_cmd_memory_malloc_stats           kw_cmd_memory_doctor
#define kw_cmd_latency_doctor                kw_cmd_memory_doctor

struct kw_local_address {
    char host[64];
    unsigned port;
};

/* Gets the address that the client connected to. Defined in cluster.c. */
void kw_local_address_get(struct kw_session *session, struct kw_local_address *address);

#endif
