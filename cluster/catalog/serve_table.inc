/*
 * Defines how Keyway serves each command. Add new commands here. A command that is routed by its keys, like GET, needs
 * no row. A container's row applies to subcommands without their own ("config|get" is a subcommand of "config").
 * Rows are X macros: define the ones that you need before including this file.
 *
 *   LOCAL(name, function, when, traits)  handled by the proxy in kw_cmd_FUNCTION() (proxy/session/call.h)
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
 *   STATE          adds state to the connection, so it is rejected after MOVING; see proxy/drain/close_clients.c. If the row is
 *                  REJECTED, so is a script that calls the command
 *   SUSPENDS       a node may suspend the connection while a thread works on it, as it may for every module command; see
 *                  kw_link_borrow()
 *   CAS            has the CAS option of VADD; see proxy/dispatch/server_quirks.h
 *   CURSOR         iterates over one collection with a cursor; see proxy/request/replies_and_lost_links.c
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

LOCAL("acl|cat", acl_cat, IMMEDIATE, 0)
LOCAL("acl|deluser", acl_deluser, ALONE, 0)
LOCAL("acl|dryrun", acl_dryrun, IMMEDIATE, 0)
LOCAL("acl|genpass", acl_genpass, IMMEDIATE, 0)
LOCAL("acl|getuser", acl_getuser, IMMEDIATE, 0)
LOCAL("acl|list", acl_list, IMMEDIATE, 0)
LOCAL("acl|load", acl_load, ALONE, 0)
LOCAL("acl|log", acl_log, IDLE, 0)
LOCAL("acl|save", acl_save, ALONE, 0)
LOCAL("acl|setuser", acl_setuser, ALONE, 0)
LOCAL("acl|users", acl_users, IMMEDIATE, 0)
LOCAL("acl|whoami", acl_whoami, IMMEDIATE, 0)
LOCAL("asking", asking, IMMEDIATE, KW_TRAIT_CLUSTER)
LOCAL("auth", auth, IDLE, 0)
LOCAL("bgsave", bgsave, ALONE, 0)
LOCAL("client|caching", client_caching, IMMEDIATE, 0)
LOCAL("client|capa", client_capa, IMMEDIATE, KW_TRAIT_VALKEY_ONLY)
LOCAL("client|getname", client_getname, IMMEDIATE, 0)
LOCAL("client|getredir", client_getredir, IMMEDIATE, 0)
LOCAL("client|id", client_id, IMMEDIATE, 0)
LOCAL("client|info", client_info, IMMEDIATE, 0)
LOCAL("client|kill", client_kill, IMMEDIATE, 0)
LOCAL("client|list", client_list, IMMEDIATE, 0)
LOCAL("client|maint_notifications", client_maint_notifications, IMMEDIATE, 0)
LOCAL("client|no-evict", client_no_evict, IMMEDIATE, 0)
LOCAL("client|no-touch", client_no_touch, IDLE, 0)
LOCAL("client|pause", client_pause, IMMEDIATE, 0)
LOCAL("client|reply", client_reply, IMMEDIATE, 0)
LOCAL("client|setinfo", client_setinfo, IMMEDIATE, 0)
LOCAL("client|setname", client_setname, IMMEDIATE, 0)
LOCAL("client|tracking", client_tracking, IDLE, KW_TRAIT_STATE)
LOCAL("client|trackinginfo", client_trackinginfo, IMMEDIATE, 0)
LOCAL("client|unblock", client_unblock, IMMEDIATE, 0)
LOCAL("client|unpause", client_unpause, IMMEDIATE, 0)
LOCAL("cluster|count-failure-reports", cluster_count_failure_reports, IMMEDIATE, 0)
LOCAL("cluster|help", cluster_help, IMMEDIATE, 0)
LOCAL("cluster|info", cluster_info, IMMEDIATE, 0)
LOCAL("cluster|keyslot", cluster_keyslot, IMMEDIATE, KW_TRAIT_PLAIN_SINCE_9)
LOCAL("cluster|links", cluster_links, IMMEDIATE, 0)
LOCAL("cluster|myid", cluster_myid, IMMEDIATE, 0)
LOCAL("cluster|myshardid", cluster_myshardid, IMMEDIATE, 0)
LOCAL("cluster|nodes", cluster_nodes, IMMEDIATE, 0)
LOCAL("cluster|replicas", cluster_replicas, IMMEDIATE, 0)
LOCAL("cluster|shards", cluster_shards, IMMEDIATE, 0)
LOCAL("cluster|slaves", cluster_slaves, IMMEDIATE, 0)
LOCAL("cluster|slots", cluster_slots, IMMEDIATE, 0)
LOCAL("command", command, IMMEDIATE, 0)
LOCAL("commandlog|get", commandlog_get, IDLE, KW_TRAIT_NEWER)
LOCAL("commandlog|len", commandlog_len, IDLE, KW_TRAIT_NEWER)
LOCAL("commandlog|reset", commandlog_reset, ALONE, KW_TRAIT_NEWER)
LOCAL("config|get", config_get, IMMEDIATE, 0)
LOCAL("config|resetstat", config_resetstat, ALONE, 0)
LOCAL("config|rewrite", config_rewrite, IMMEDIATE, 0)
LOCAL("config|set", config_set, ALONE, 0)
LOCAL("discard", discard, IMMEDIATE, KW_TRAIT_MULTI_NOW)
LOCAL("echo", echo, IMMEDIATE, KW_TRAIT_MULTI_NODE)
LOCAL("exec", exec, IMMEDIATE, KW_TRAIT_MULTI_NOW | KW_TRAIT_EXEC)
LOCAL("fenced", fenced, IMMEDIATE, 0)
LOCAL("function|kill", function_kill, ALONE, 0)
LOCAL("function|stats", function_stats, ALONE, 0)
LOCAL("hello", hello, IDLE, 0)
LOCAL("hotkeys|get", hotkeys_get, ALONE, KW_TRAIT_NEWER)
LOCAL("hotkeys|start", hotkeys_start, ALONE, KW_TRAIT_NEWER)
LOCAL("hotkeys|stop", hotkeys_stop, ALONE, KW_TRAIT_NEWER)
LOCAL("info", info, IDLE, KW_TRAIT_CLIENT_USER)
LOCAL("keyway", keyway, IMMEDIATE, 0)
LOCAL("latency|doctor", latency_doctor, ALONE, 0)
LOCAL("latency|graph", latency_graph, ALONE, 0)
LOCAL("latency|histogram", latency_histogram, ALONE, 0)
LOCAL("latency|history", latency_history, ALONE, 0)
LOCAL("latency|latest", latency_latest, ALONE, 0)
LOCAL("lock", lock, ALONE, 0)
LOCAL("memory|doctor", memory_doctor, IMMEDIATE, 0)
LOCAL("memory|malloc-stats", memory_malloc_stats, IMMEDIATE, 0)
LOCAL("memory|stats", memory_stats, IMMEDIATE, 0)
LOCAL("module|list", module_list, IMMEDIATE, KW_TRAIT_CLIENT_USER)
LOCAL("monitor", monitor, IDLE, KW_TRAIT_STATE)
LOCAL("move", move, IDLE, KW_TRAIT_DATABASE)
LOCAL("multi", multi, IMMEDIATE, KW_TRAIT_MULTI_NOW)
LOCAL("ping", ping, IMMEDIATE, KW_TRAIT_MULTI_NODE | KW_TRAIT_SUBSCRIBED)
LOCAL("psubscribe", psubscribe, IDLE, KW_TRAIT_SUBSCRIBED | KW_TRAIT_STATE)
LOCAL("pubsub|channels", pubsub_channels, IMMEDIATE, 0)
LOCAL("pubsub|numpat", pubsub_numpat, IMMEDIATE, 0)
LOCAL("pubsub|numsub", pubsub_numsub, IMMEDIATE, 0)
LOCAL("pubsub|shardchannels", pubsub_shardchannels, IMMEDIATE, 0)
LOCAL("pubsub|shardnumsub", pubsub_shardnumsub, IMMEDIATE, 0)
LOCAL("punsubscribe", punsubscribe, IDLE, KW_TRAIT_SUBSCRIBED)
LOCAL("quit", quit, IMMEDIATE, KW_TRAIT_MULTI_NOW | KW_TRAIT_SUBSCRIBED)
LOCAL("randomkey", randomkey, IMMEDIATE, 0)
LOCAL("readonly", readonly, IMMEDIATE, KW_TRAIT_CLUSTER | KW_TRAIT_PLAIN_SINCE_8)
LOCAL("readwrite", readwrite, IMMEDIATE, KW_TRAIT_CLUSTER | KW_TRAIT_PLAIN_SINCE_8)
LOCAL("replicaof", replicaof, IMMEDIATE, 0)
LOCAL("reset", reset, IDLE, KW_TRAIT_MULTI_NOW | KW_TRAIT_SUBSCRIBED)
LOCAL("role", role, IMMEDIATE, 0)
LOCAL("save", save, ALONE, 0)
LOCAL("scan", scan, ALONE, 0)
LOCAL("script|debug", script_debug, IMMEDIATE, 0)
LOCAL("script|exists", script_exists, IMMEDIATE, 0)
LOCAL("script|kill", script_kill, ALONE, 0)
LOCAL("script|show", script_show, IMMEDIATE, KW_TRAIT_VALKEY_ONLY)
LOCAL("select", select, IMMEDIATE, KW_TRAIT_STATE)
LOCAL("session", session, ALONE, 0)
LOCAL("slaveof", slaveof, IMMEDIATE, 0)
LOCAL("slowlog|get", slowlog_get, IDLE, 0)
LOCAL("slowlog|len", slowlog_len, IDLE, 0)
LOCAL("slowlog|reset", slowlog_reset, ALONE, 0)
LOCAL("ssubscribe", ssubscribe, IDLE, KW_TRAIT_SUBSCRIBED | KW_TRAIT_STATE)
LOCAL("subscribe", subscribe, IDLE, KW_TRAIT_SUBSCRIBED | KW_TRAIT_STATE)
LOCAL("sunsubscribe", sunsubscribe, IDLE, KW_TRAIT_SUBSCRIBED)
LOCAL("time", time, IMMEDIATE, KW_TRAIT_MULTI_NODE)
LOCAL("unsubscribe", unsubscribe, IDLE, KW_TRAIT_SUBSCRIBED)
LOCAL("unwatch", unwatch, IMMEDIATE, KW_TRAIT_MULTI_NODE)
LOCAL("wait", wait, IDLE, 0)
LOCAL("waitaof", waitaof, IDLE, 0)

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
FORWARD("function|dump", ANY, 0)
FORWARD("function|list", ANY, 0)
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
