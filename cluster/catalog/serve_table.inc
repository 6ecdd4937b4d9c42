/*
 * Defines how Keyway serves each command. Add new commands here. A command that is routed by its keys, like GET, needs
 * no row. A container's row applies to subcommands without their own ("config|get" is a subcommand of "config").
 * Rows are X macros: define the ones that you need before including this file.
 *
 *   LOCAL(name, id, function, when, traits)
 *                                        handled by the proxy in `function` (proxy/session/handler.h). Rows can share
 *                                        a function, and code tells them apart by KW_HANDLER_<id>.
 *   CONTAINER(name, traits)              the proxy handles subcommands that have a row and rejects the others
 *   SHARDS(name, merge, traits)          sent to every shard; the replies are merged
 *   SPLIT(name, merge)                   split into one part per slot; the replies are merged
 *   BLOCKING(name, timeout, popped)      routed by its keys, on a dedicated connection
 *   FORWARD(name, to, traits)            sent to one shard
 *   REJECTED(name, traits, reason)       fails with `reason`
 *
 * when: how a local command is ordered relative to in-flight requests in the same pipeline
 *   IMMEDIATE      runs immediately: the proxy knows the reply, or uses the same connections as earlier requests
 *   IDLE           waits for all earlier replies, because it changes the reply format or reports on them
 *   ALONE          like IDLE, and later requests wait too, because it uses other connections or several steps
 *
 * merge: how replies are combined
 *   FIRST          all are equal, so return the first one or an error
 *   SUM, MIN, MAX  of integers
 *   CONCAT         concatenate lists
 *   GET, SET, SUM  for SPLIT: values in key order; like FIRST; like SUM
 *
 * timeout: which argument holds the blocking timeout
 *   LAST, FIRST    the last or first argument
 *   AFTER_BLOCK    the value of the BLOCK option; without that option, the command does not block
 *
 * popped: what to requeue if the client disconnects before the reply arrives
 *   HEAD, TAIL     one list element
 *   ELEMENTS       several list elements, from the end that the command specifies
 *   MEMBERS        sorted set members
 *   NOTHING        the command removes nothing, or moves it to another key
 *
 * to: the target shard
 *   KEYS           the owner of its keys (the row exists only for its traits)
 *   ANY            any shard
 *   SLOT           the owner of the slot given as an argument
 *   PUBLISH        the shard that serves the channel
 *   WATCH          the owner of its keys, on a connection that the client keeps until EXEC or UNWATCH
 *
 * traits: KW_TRAIT_x flags, or 0; subcommands inherit their container's traits
 *   MULTI_NOW      runs immediately inside MULTI
 *   MULTI_NODE     is queued inside MULTI, and runs on the node instead of the proxy. Without either trait,
 *                  FORWARD, BLOCKING and single-slot SPLIT commands are queued, and all others are rejected
 *   EXEC           runs the commands queued by MULTI
 *   SUBSCRIBED     allowed for a subscribed RESP2 client
 *   CLUSTER        for cluster clients; on the standalone port it fails as on standalone Redis
 *   PLAIN_SINCE_8  exempt from CLUSTER on Valkey 8.0 and newer, which accept it in standalone mode
 *   PLAIN_SINCE_9  the same for Valkey 9.0 and newer
 *   SCRIPT_TEXT    runs the script whose source is the first argument
 *   SCRIPT_DIGEST  runs the script whose SHA-1 is the first argument
 *   SCRIPT_LOAD    adds a script to the script cache
 *   SCRIPT_FLUSH   clears the script cache
 *   CACHING        does not consume a preceding CLIENT CACHING
 *   DATABASE       may write to another database
 *   CLIENT_USER    allowed for the restricted user, although it is @admin or @dangerous
 *   SCRIPT_WRAP    a node runs it even for another node's slot, unless it is wrapped in a script; see
 *                  proxy/scripting/rewrite.h
 *   NEWER          missing from command_table.inc; learned from servers that have it
 *   VALKEY_ONLY    treated as an unknown command if the shards run Redis
 *   STATE          adds state to the connection, so it is rejected after MOVING; see proxy/drain/clients.c. If the row is
 *                  REJECTED, so is a script that calls the command
 *   SUSPENDS       a node may suspend the connection while a thread works on it, as it may for every module command; see
 *                  kw_link_pool_borrow()
 *   CAS            has the CAS option of VADD; see proxy/dispatch/quirk.h
 *   UNROUTED       reads data without naming a key, so one node may return only a part; see proxy/dispatch/keyless.h
 *   CURSOR         iterates over one collection with a cursor; see proxy/request/receive/cursor.h
 */
#ifndef LOCAL
#define LOCAL(...)
#endif
#ifndef CONTAINER
#define CONTAINER(...)
#endif
#ifndef SHARDS
#define SHARDS(...)
#endif
#ifndef SPLIT
#define SPLIT(...)
#endif
#ifndef BLOCKING
#define BLOCKING(...)
#endif
#ifndef FORWARD
#define FORWARD(...)
#endif
#ifndef REJECTED
#define REJECTED(...)
#endif

LOCAL("acl|cat", acl_cat, kw_acl_cmd_cat, IMMEDIATE, 0)
LOCAL("acl|deluser", acl_deluser, kw_acl_cmd_deluser, ALONE, 0)
LOCAL("acl|dryrun", acl_dryrun, kw_acl_cmd_dryrun, IMMEDIATE, 0)
LOCAL("acl|genpass", acl_genpass, kw_acl_cmd_genpass, IMMEDIATE, 0)
LOCAL("acl|getuser", acl_getuser, kw_acl_cmd_getuser, IMMEDIATE, 0)
LOCAL("acl|list", acl_list, kw_acl_cmd_list, IMMEDIATE, 0)
LOCAL("acl|load", acl_load, kw_acl_cmd_load, ALONE, 0)
LOCAL("acl|log", acl_log, kw_acl_log_cmd, IDLE, 0)
LOCAL("acl|save", acl_save, kw_acl_cmd_save, ALONE, 0)
LOCAL("acl|setuser", acl_setuser, kw_acl_cmd_setuser, ALONE, 0)
LOCAL("acl|users", acl_users, kw_acl_cmd_users, IMMEDIATE, 0)
LOCAL("acl|whoami", acl_whoami, kw_acl_cmd_whoami, IMMEDIATE, 0)
LOCAL("asking", asking, kw_cluster_cmd_readonly, IMMEDIATE, KW_TRAIT_CLUSTER)
LOCAL("auth", auth, kw_auth_cmd, IDLE, 0)
LOCAL("bgsave", bgsave, kw_save_cmd_bgsave, ALONE, 0)
LOCAL("client|caching", client_caching, kw_tracking_cmd_caching, IMMEDIATE, 0)
LOCAL("client|capa", client_capa, kw_client_cmd_capa, IMMEDIATE, KW_TRAIT_VALKEY_ONLY)
LOCAL("client|getname", client_getname, kw_client_cmd_getname, IMMEDIATE, 0)
LOCAL("client|getredir", client_getredir, kw_tracking_cmd_getredir, IMMEDIATE, 0)
LOCAL("client|id", client_id, kw_client_cmd_id, IMMEDIATE, 0)
LOCAL("client|info", client_info, kw_client_cmd_info, IMMEDIATE, 0)
LOCAL("client|kill", client_kill, kw_client_cmd_kill, IMMEDIATE, 0)
LOCAL("client|list", client_list, kw_client_cmd_list, IMMEDIATE, 0)
LOCAL("client|maint_notifications", client_maint_notifications, kw_drain_notification_cmd, IMMEDIATE, 0)
LOCAL("client|no-evict", client_no_evict, kw_client_cmd_no_evict, IMMEDIATE, 0)
LOCAL("client|no-touch", client_no_touch, kw_client_cmd_no_touch, IDLE, 0)
LOCAL("client|pause", client_pause, kw_client_pause_cmd, IMMEDIATE, 0)
LOCAL("client|reply", client_reply, kw_client_cmd_reply, IMMEDIATE, 0)
LOCAL("client|setinfo", client_setinfo, kw_connection_cmd_client_setinfo, IMMEDIATE, 0)
LOCAL("client|setname", client_setname, kw_connection_cmd_client_setname, IMMEDIATE, 0)
LOCAL("client|tracking", client_tracking, kw_tracking_cmd, IDLE, KW_TRAIT_STATE)
LOCAL("client|trackinginfo", client_trackinginfo, kw_tracking_cmd_info, IMMEDIATE, 0)
LOCAL("client|unblock", client_unblock, kw_client_unblock_cmd, IMMEDIATE, 0)
LOCAL("client|unpause", client_unpause, kw_client_pause_cmd_unpause, IMMEDIATE, 0)
LOCAL("cluster|count-failure-reports", cluster_count_failure_reports, kw_cluster_cmd_view, IMMEDIATE, 0)
LOCAL("cluster|help", cluster_help, kw_cluster_cmd_help, IMMEDIATE, 0)
LOCAL("cluster|info", cluster_info, kw_cluster_cmd_view, IMMEDIATE, 0)
LOCAL("cluster|keyslot", cluster_keyslot, kw_cluster_cmd_keyslot, IMMEDIATE, KW_TRAIT_PLAIN_SINCE_9)
LOCAL("cluster|links", cluster_links, kw_cluster_cmd_links, IMMEDIATE, 0)
LOCAL("cluster|myid", cluster_myid, kw_cluster_cmd_view, IMMEDIATE, 0)
LOCAL("cluster|myshardid", cluster_myshardid, kw_cluster_cmd_view, IMMEDIATE, 0)
LOCAL("cluster|nodes", cluster_nodes, kw_cluster_cmd_view, IMMEDIATE, 0)
LOCAL("cluster|replicas", cluster_replicas, kw_cluster_cmd_view, IMMEDIATE, 0)
LOCAL("cluster|shards", cluster_shards, kw_cluster_cmd_view, IMMEDIATE, 0)
LOCAL("cluster|slaves", cluster_slaves, kw_cluster_cmd_view, IMMEDIATE, 0)
LOCAL("cluster|slots", cluster_slots, kw_cluster_cmd_view, IMMEDIATE, 0)
LOCAL("command", command, kw_introspection_cmd_command, IMMEDIATE, 0)
LOCAL("commandlog|get", commandlog_get, kw_slowlog_cmd_commandlog_get, IDLE, KW_TRAIT_NEWER)
LOCAL("commandlog|len", commandlog_len, kw_slowlog_cmd_commandlog_len, IDLE, KW_TRAIT_NEWER)
LOCAL("commandlog|reset", commandlog_reset, kw_slowlog_cmd_commandlog_reset, ALONE, KW_TRAIT_NEWER)
LOCAL("config|get", config_get, kw_config_cmd_get, IMMEDIATE, 0)
LOCAL("config|resetstat", config_resetstat, kw_config_cmd_resetstat, ALONE, 0)
LOCAL("config|rewrite", config_rewrite, kw_config_cmd_rewrite, IMMEDIATE, 0)
LOCAL("config|set", config_set, kw_config_cmd_set, ALONE, 0)
LOCAL("discard", discard, kw_multi_cmd_discard, IMMEDIATE, KW_TRAIT_MULTI_NOW)
LOCAL("echo", echo, kw_connection_cmd_echo, IMMEDIATE, KW_TRAIT_MULTI_NODE)
LOCAL("exec", exec, kw_multi_cmd_exec, IMMEDIATE, KW_TRAIT_MULTI_NOW | KW_TRAIT_EXEC)
LOCAL("fenced", fenced, kw_no_handler, IMMEDIATE, 0)
LOCAL("function|dump", function_dump, kw_scripting_hidden_libraries_cmd_read, ALONE, 0)
LOCAL("function|kill", function_kill, kw_scripting_cmd_kill, ALONE, 0)
LOCAL("function|list", function_list, kw_scripting_hidden_libraries_cmd_read, ALONE, 0)
LOCAL("function|stats", function_stats, kw_scripting_hidden_libraries_cmd_stats, ALONE, 0)
LOCAL("hello", hello, kw_connection_cmd_hello, IDLE, 0)
LOCAL("hotkeys|get", hotkeys_get, kw_hot_keys_cmd_get, ALONE, KW_TRAIT_NEWER)
LOCAL("hotkeys|start", hotkeys_start, kw_hot_keys_cmd_start, ALONE, KW_TRAIT_NEWER)
LOCAL("hotkeys|stop", hotkeys_stop, kw_hot_keys_cmd_stop, ALONE, KW_TRAIT_NEWER)
LOCAL("info", info, kw_info_cmd, IDLE, KW_TRAIT_CLIENT_USER)
LOCAL("keyway", keyway, kw_keyway_cmd, IMMEDIATE, 0)
LOCAL("latency|doctor", latency_doctor, kw_memory_cmd_doctor, ALONE, 0)
LOCAL("latency|graph", latency_graph, kw_latency_cmd_graph, ALONE, 0)
LOCAL("latency|histogram", latency_histogram, kw_latency_cmd_histogram, ALONE, 0)
LOCAL("latency|history", latency_history, kw_latency_cmd_history, ALONE, 0)
LOCAL("latency|latest", latency_latest, kw_latency_cmd_latest, ALONE, 0)
LOCAL("lock", lock, kw_lock_relay_cmd, ALONE, 0)
LOCAL("memory|doctor", memory_doctor, kw_memory_cmd_doctor, IMMEDIATE, 0)
LOCAL("memory|malloc-stats", memory_malloc_stats, kw_memory_cmd_doctor, IMMEDIATE, 0)
LOCAL("memory|stats", memory_stats, kw_memory_cmd_stats, IMMEDIATE, 0)
LOCAL("module|list", module_list, kw_introspection_cmd_module_list, IMMEDIATE, KW_TRAIT_CLIENT_USER)
LOCAL("monitor", monitor, kw_monitor_cmd, IDLE, KW_TRAIT_STATE)
LOCAL("move", move, kw_keyspace_copy_cmd_move, IDLE, KW_TRAIT_DATABASE)
LOCAL("multi", multi, kw_multi_cmd, IMMEDIATE, KW_TRAIT_MULTI_NOW)
LOCAL("ping", ping, kw_connection_cmd_ping, IMMEDIATE, KW_TRAIT_MULTI_NODE | KW_TRAIT_SUBSCRIBED)
LOCAL("psubscribe", psubscribe, kw_pubsub_cmd_subscribe, IDLE, KW_TRAIT_SUBSCRIBED | KW_TRAIT_STATE)
LOCAL("pubsub|channels", pubsub_channels, kw_pubsub_cmd_channels, IMMEDIATE, 0)
LOCAL("pubsub|numpat", pubsub_numpat, kw_pubsub_cmd_numpat, IMMEDIATE, 0)
LOCAL("pubsub|numsub", pubsub_numsub, kw_pubsub_cmd_numsub, IMMEDIATE, 0)
LOCAL("pubsub|shardchannels", pubsub_shardchannels, kw_pubsub_cmd_channels, IMMEDIATE, 0)
LOCAL("pubsub|shardnumsub", pubsub_shardnumsub, kw_pubsub_cmd_numsub, IMMEDIATE, 0)
LOCAL("punsubscribe", punsubscribe, kw_pubsub_cmd_unsubscribe, IDLE, KW_TRAIT_SUBSCRIBED)
LOCAL("quit", quit, kw_connection_cmd_quit, IMMEDIATE, KW_TRAIT_MULTI_NOW | KW_TRAIT_SUBSCRIBED)
LOCAL("randomkey", randomkey, kw_keyspace_database_cmd_randomkey, IMMEDIATE, 0)
LOCAL("readonly", readonly, kw_cluster_cmd_readonly, IMMEDIATE, KW_TRAIT_CLUSTER | KW_TRAIT_PLAIN_SINCE_8)
LOCAL("readwrite", readwrite, kw_cluster_cmd_readonly, IMMEDIATE, KW_TRAIT_CLUSTER | KW_TRAIT_PLAIN_SINCE_8)
LOCAL("replicaof", replicaof, kw_role_cmd_replicaof, IMMEDIATE, 0)
LOCAL("reset", reset, kw_connection_cmd_reset, IDLE, KW_TRAIT_MULTI_NOW | KW_TRAIT_SUBSCRIBED)
LOCAL("role", role, kw_role_cmd, IMMEDIATE, 0)
LOCAL("save", save, kw_save_cmd, ALONE, 0)
LOCAL("scan", scan, kw_keyspace_scan_cmd, ALONE, 0)
LOCAL("script|debug", script_debug, kw_scripting_cmd_debug, IMMEDIATE, 0)
LOCAL("script|exists", script_exists, kw_scripting_cmd_exists, IMMEDIATE, 0)
LOCAL("script|kill", script_kill, kw_scripting_cmd_kill, ALONE, 0)
LOCAL("script|show", script_show, kw_scripting_cmd_show, IMMEDIATE, KW_TRAIT_VALKEY_ONLY)
LOCAL("select", select, kw_connection_cmd_select, IMMEDIATE, KW_TRAIT_STATE)
LOCAL("session", session, kw_lock_relay_cmd, ALONE, 0)
LOCAL("slaveof", slaveof, kw_role_cmd_replicaof, IMMEDIATE, 0)
LOCAL("slowlog|get", slowlog_get, kw_slowlog_cmd_get, IDLE, 0)
LOCAL("slowlog|len", slowlog_len, kw_slowlog_cmd_len, IDLE, 0)
LOCAL("slowlog|reset", slowlog_reset, kw_slowlog_cmd_reset, ALONE, 0)
LOCAL("ssubscribe", ssubscribe, kw_pubsub_cmd_subscribe, IDLE, KW_TRAIT_SUBSCRIBED | KW_TRAIT_STATE)
LOCAL("subscribe", subscribe, kw_pubsub_cmd_subscribe, IDLE, KW_TRAIT_SUBSCRIBED | KW_TRAIT_STATE)
LOCAL("sunsubscribe", sunsubscribe, kw_pubsub_cmd_unsubscribe, IDLE, KW_TRAIT_SUBSCRIBED)
LOCAL("time", time, kw_connection_cmd_time, IMMEDIATE, KW_TRAIT_MULTI_NODE)
LOCAL("unsubscribe", unsubscribe, kw_pubsub_cmd_unsubscribe, IDLE, KW_TRAIT_SUBSCRIBED)
LOCAL("unwatch", unwatch, kw_multi_cmd_unwatch, IMMEDIATE, KW_TRAIT_MULTI_NODE)
LOCAL("wait", wait, kw_wait_cmd, IDLE, 0)
LOCAL("waitaof", waitaof, kw_wait_cmd, IDLE, 0)

CONTAINER("acl", 0)
CONTAINER("client", KW_TRAIT_CACHING)
CONTAINER("config", 0)
CONTAINER("pubsub", 0)
CONTAINER("slowlog", 0)

SHARDS("bgrewriteaof", FIRST, 0)
SHARDS("dbsize", SUM, 0)
SHARDS("flushall", FIRST, KW_TRAIT_CLIENT_USER | KW_TRAIT_SUSPENDS)
SHARDS("flushdb", FIRST, KW_TRAIT_CLIENT_USER | KW_TRAIT_SUSPENDS)
SHARDS("function|delete", FIRST, 0)
SHARDS("function|flush", FIRST, 0)
SHARDS("function|load", FIRST, 0)
SHARDS("function|restore", FIRST, 0)
SHARDS("hotkeys|reset", FIRST, KW_TRAIT_NEWER)
SHARDS("keys", CONCAT, KW_TRAIT_CLIENT_USER)
SHARDS("lastsave", MIN, KW_TRAIT_CLIENT_USER)
SHARDS("latency|reset", SUM, 0)
SHARDS("memory|purge", FIRST, 0)
SHARDS("script|flush", FIRST, KW_TRAIT_SCRIPT_FLUSH)
SHARDS("script|load", FIRST, KW_TRAIT_SCRIPT_LOAD)

SPLIT("del", SUM)
SPLIT("exists", SUM)
SPLIT("mget", GET)
SPLIT("mset", SET)
SPLIT("touch", SUM)
SPLIT("unlink", SUM)

BLOCKING("blmove", LAST, NOTHING)
BLOCKING("blmpop", FIRST, ELEMENTS)
BLOCKING("blpop", LAST, HEAD)
BLOCKING("brpop", LAST, TAIL)
BLOCKING("brpoplpush", LAST, NOTHING)
BLOCKING("bzmpop", FIRST, MEMBERS)
BLOCKING("bzpopmax", LAST, MEMBERS)
BLOCKING("bzpopmin", LAST, MEMBERS)
BLOCKING("xread", AFTER_BLOCK, NOTHING)
BLOCKING("xreadgroup", AFTER_BLOCK, NOTHING)

FORWARD("acl|help", ANY, 0)
FORWARD("client|help", ANY, 0)
FORWARD("cluster|countkeysinslot", SLOT, 0)
FORWARD("cluster|getkeysinslot", SLOT, 0)
FORWARD("command|help", ANY, 0)
FORWARD("config|help", ANY, 0)
FORWARD("copy", KEYS, KW_TRAIT_DATABASE)
FORWARD("eval", KEYS, KW_TRAIT_SCRIPT_TEXT)
FORWARD("eval_ro", KEYS, KW_TRAIT_SCRIPT_TEXT)
FORWARD("evalsha", KEYS, KW_TRAIT_SCRIPT_DIGEST)
FORWARD("evalsha_ro", KEYS, KW_TRAIT_SCRIPT_DIGEST)
FORWARD("hscan", KEYS, KW_TRAIT_CURSOR)
FORWARD("lolwut", ANY, 0)
FORWARD("module|help", ANY, 0)
FORWARD("msetex", KEYS, KW_TRAIT_SCRIPT_WRAP | KW_TRAIT_NEWER)
FORWARD("publish", PUBLISH, 0)
FORWARD("pubsub|help", ANY, 0)
FORWARD("restore", KEYS, KW_TRAIT_CLIENT_USER)
FORWARD("slowlog|help", ANY, 0)
FORWARD("sort", KEYS, KW_TRAIT_CLIENT_USER)
FORWARD("sort_ro", KEYS, KW_TRAIT_CLIENT_USER)
FORWARD("spublish", PUBLISH, 0)
FORWARD("sscan", KEYS, KW_TRAIT_CURSOR)
FORWARD("vadd", KEYS, KW_TRAIT_CAS | KW_TRAIT_NEWER)
FORWARD("watch", WATCH, 0)
FORWARD("zscan", KEYS, KW_TRAIT_CURSOR)

REJECTED("client|import-source", KW_TRAIT_NEWER, "use keyway-cli import to import data")
REJECTED("cluster", KW_TRAIT_CLUSTER,
        "use keyway-cli, or run it directly on a Redis node")
REJECTED("cluster|slot-stats", 0, "run it directly on each Redis node (INFO keyway lists the primaries)")
REJECTED("clusterscan", KW_TRAIT_UNROUTED | KW_TRAIT_NEWER,
        "it returns the stored key names of all databases. Use SCAN, which covers all shards")
REJECTED("debug", 0, "run it directly on the Redis node")
REJECTED("failover", 0, "use keyway-cli failover, or in proxy-only mode, CLUSTER FAILOVER on the replica")
REJECTED("himport", KW_TRAIT_STATE | KW_TRAIT_NEWER,
        "it keeps state on the connection, and clients share backend connections. Use HSET instead")
REJECTED("migrate", 0, "use keyway-cli reshard to migrate slots")
REJECTED("module", 0, "load modules in the configuration file of each Redis node")
REJECTED("pfdebug", 0, "run it directly on the Redis node")
REJECTED("pfselftest", 0, "run it directly on the Redis node")
REJECTED("psync", 0, "replicas must connect directly to a Redis node")
REJECTED("replconf", 0, "replicas must connect directly to a Redis node")
REJECTED("restore-asking", 0, "the proxy handles redirects itself")
REJECTED("shutdown", 0, "run it directly on the Redis node, or send SIGTERM to stop the proxy")
REJECTED("swapdb", 0, "stored key names include the database number and cannot all be renamed atomically")
REJECTED("sync", 0, "replicas must connect directly to a Redis node")
REJECTED("trimslots", KW_TRAIT_NEWER, "run it directly on the Redis node")

#undef LOCAL
#undef CONTAINER
#undef SHARDS
#undef SPLIT
#undef BLOCKING
#undef FORWARD
#undef REJECTED
