/*
 * How Keyway serves each command. A new command begins here. One that goes to the slot of its keys, as GET does, needs
 * no row. A container's row also holds for its subcommands that have none ("config|get" is a subcommand of "config").
 * Rows are macros: whoever includes this file defines those that it wants.
 *
 *   ANSWERED(name, function, when, traits)  the proxy answers: kw_cmd_FUNCTION() (proxy/session/call.h)
 *   CONTAINER(name, traits)                 the proxy answers the subcommands that have a row, and refuses the others
 *   SHARDS(name, merge, traits)             sent to every shard; the replies become one
 *   SPLIT(name, merge)                      keys of several slots: a part to each; the replies become one
 *   BLOCKING(name, timeout, taken)          to the slot of its keys, on a link that no other client uses meanwhile
 *   SENT(name, to, traits)                  to one shard
 *   REFUSED(name, traits, why)              the client is told `why`
 *
 * when: how an answer of the proxy keeps its place in a pipeline, where others are still on their way to the nodes
 *   AT_ONCE        it runs at once: the proxy knows the answer, or asks on the links that the requests before it took
 *   IDLE           it waits until all before it is answered, for it changes the form of replies or reports on them
 *   ALONE          the same, and what comes after it waits, too, for it uses other links or takes several steps
 *
 * merge: how the replies become one
 *   FIRST          they are the same: one stands for all, or an error does
 *   SUM, LEAST, MOST  of numbers
 *   CONCAT         lists, one behind the other
 *   GET, SET, SUM  of SPLIT: values in the order of the keys; as FIRST; as SUM
 *
 * timeout: which argument says how long the command blocks
 *   LAST, FIRST    the last or the first one
 *   BEHIND_BLOCK   the one behind the word BLOCK; without that word it does not block
 *
 * taken: what has to be put back when the client has left before the reply comes
 *   HEAD, TAIL     one element of a list
 *   ELEMENTS       several elements of a list, from the end that the command names
 *   MEMBERS        members of a sorted set
 *   NOTHING        it removes nothing, or moves it to another key
 *
 * to: the shard that gets it
 *   KEYS           the one of its keys (a row that is there for its traits)
 *   ANY            any
 *   SLOT           the one of the slot whose number is the argument
 *   PUBLISH        the one where the channel lives
 *   WATCH          the one of its keys, on a link that stays the client's until EXEC or UNWATCH
 *
 * traits: KW_TRAIT_x, joined by |, or 0; those of a container hold for all its subcommands
 *   MULTI_NOW      inside MULTI it runs at once
 *   MULTI_NODE     inside MULTI it is queued, and the node answers in place of the proxy. Without one of these two,
 *                  SENT and BLOCKING are queued there, and so is a SPLIT of one slot; all else is refused
 *   EXEC           it runs what MULTI has queued
 *   SUBSCRIBED     a RESP2 client with subscriptions may send it
 *   CLUSTER        for cluster clients: at the ordinary port it fails as in a Redis without cluster mode,
 *   PLAIN_SINCE_8  but not in front of Valkey 8.0 and newer,
 *   PLAIN_SINCE_9  or Valkey 9.0 and newer, which take it without cluster mode
 *   SCRIPT_TEXT    it runs the script whose text is the first argument
 *   SCRIPT_DIGEST  it runs the script whose SHA-1 is the first argument
 *   SCRIPT_LOAD    it adds a text to the cache of scripts
 *   SCRIPT_FLUSH   it empties that cache
 *   CACHING        CLIENT CACHING before it also holds for the command after it
 *   DATABASE       it may write to another database
 *   CLIENT_USER    ordinary clients' user at the nodes may run it, though it is @admin or @dangerous there
 *   SCRIPT_WRAP    a node runs it even for a slot of another node, unless it comes in a script: see
 *                  proxy/request/script_wrap.h
 *   NEWER          command_table.inc lacks it; it is learned from servers that have it
 *   VALKEY_ONLY    it is an unknown command if the shards run Redis
 *   CURSOR         it goes through one collection by a cursor: see proxy/request/element_cursor.h
 */
#ifndef ANSWERED
#define ANSWERED(...)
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
#ifndef SENT
#define SENT(...)
#endif
#ifndef REFUSED
#define REFUSED(...)
#endif

ANSWERED("acl|cat", acl_cat, AT_ONCE, 0)
ANSWERED("acl|deluser", acl_deluser, ALONE, 0)
ANSWERED("acl|dryrun", acl_dryrun, AT_ONCE, 0)
ANSWERED("acl|genpass", acl_genpass, AT_ONCE, 0)
ANSWERED("acl|getuser", acl_getuser, AT_ONCE, 0)
ANSWERED("acl|list", acl_list, AT_ONCE, 0)
ANSWERED("acl|load", acl_load, ALONE, 0)
ANSWERED("acl|log", acl_log, IDLE, 0)
ANSWERED("acl|save", acl_save, ALONE, 0)
ANSWERED("acl|setuser", acl_setuser, ALONE, 0)
ANSWERED("acl|users", acl_users, AT_ONCE, 0)
ANSWERED("acl|whoami", acl_whoami, AT_ONCE, 0)
ANSWERED("asking", asking, AT_ONCE, KW_TRAIT_CLUSTER)
ANSWERED("auth", auth, IDLE, 0)
ANSWERED("bgsave", bgsave, ALONE, 0)
ANSWERED("client|caching", client_caching, AT_ONCE, 0)
ANSWERED("client|capa", client_capa, AT_ONCE, KW_TRAIT_VALKEY_ONLY)
ANSWERED("client|getname", client_getname, AT_ONCE, 0)
ANSWERED("client|getredir", client_getredir, AT_ONCE, 0)
ANSWERED("client|id", client_id, AT_ONCE, 0)
ANSWERED("client|info", client_info, AT_ONCE, 0)
ANSWERED("client|kill", client_kill, AT_ONCE, 0)
ANSWERED("client|list", client_list, AT_ONCE, 0)
ANSWERED("client|no-evict", client_no_evict, AT_ONCE, 0)
ANSWERED("client|no-touch", client_no_touch, IDLE, 0)
ANSWERED("client|pause", client_pause, AT_ONCE, 0)
ANSWERED("client|reply", client_reply, AT_ONCE, 0)
ANSWERED("client|setinfo", client_setinfo, AT_ONCE, 0)
ANSWERED("client|setname", client_setname, AT_ONCE, 0)
ANSWERED("client|tracking", client_tracking, IDLE, 0)
ANSWERED("client|trackinginfo", client_trackinginfo, AT_ONCE, 0)
ANSWERED("client|unblock", client_unblock, AT_ONCE, 0)
ANSWERED("client|unpause", client_unpause, AT_ONCE, 0)
ANSWERED("cluster|count-failure-reports", cluster_count_failure_reports, AT_ONCE, 0)
ANSWERED("cluster|help", cluster_help, AT_ONCE, 0)
ANSWERED("cluster|info", cluster_info, AT_ONCE, 0)
ANSWERED("cluster|keyslot", cluster_keyslot, AT_ONCE, KW_TRAIT_PLAIN_SINCE_9)
ANSWERED("cluster|links", cluster_links, AT_ONCE, 0)
ANSWERED("cluster|myid", cluster_myid, AT_ONCE, 0)
ANSWERED("cluster|myshardid", cluster_myshardid, AT_ONCE, 0)
ANSWERED("cluster|nodes", cluster_nodes, AT_ONCE, 0)
ANSWERED("cluster|replicas", cluster_replicas, AT_ONCE, 0)
ANSWERED("cluster|shards", cluster_shards, AT_ONCE, 0)
ANSWERED("cluster|slaves", cluster_slaves, AT_ONCE, 0)
ANSWERED("cluster|slots", cluster_slots, AT_ONCE, 0)
ANSWERED("command", command, AT_ONCE, 0)
ANSWERED("commandlog|get", commandlog_get, IDLE, KW_TRAIT_NEWER)
ANSWERED("commandlog|len", commandlog_len, IDLE, KW_TRAIT_NEWER)
ANSWERED("commandlog|reset", commandlog_reset, ALONE, KW_TRAIT_NEWER)
ANSWERED("config|get", config_get, AT_ONCE, 0)
ANSWERED("config|resetstat", config_resetstat, ALONE, 0)
ANSWERED("config|rewrite", config_rewrite, AT_ONCE, 0)
ANSWERED("config|set", config_set, ALONE, 0)
ANSWERED("discard", discard, AT_ONCE, KW_TRAIT_MULTI_NOW)
ANSWERED("echo", echo, AT_ONCE, KW_TRAIT_MULTI_NODE)
ANSWERED("exec", exec, AT_ONCE, KW_TRAIT_MULTI_NOW | KW_TRAIT_EXEC)
ANSWERED("fenced", fenced, AT_ONCE, 0)
ANSWERED("function|kill", function_kill, ALONE, 0)
ANSWERED("function|stats", function_stats, ALONE, 0)
ANSWERED("hello", hello, IDLE, 0)
ANSWERED("hotkeys|get", hotkeys_get, ALONE, KW_TRAIT_NEWER)
ANSWERED("hotkeys|start", hotkeys_start, ALONE, KW_TRAIT_NEWER)
ANSWERED("hotkeys|stop", hotkeys_stop, ALONE, KW_TRAIT_NEWER)
ANSWERED("info", info, IDLE, KW_TRAIT_CLIENT_USER)
ANSWERED("keyway", keyway, AT_ONCE, 0)
ANSWERED("latency|doctor", latency_doctor, ALONE, 0)
ANSWERED("latency|graph", latency_graph, ALONE, 0)
ANSWERED("latency|histogram", latency_histogram, ALONE, 0)
ANSWERED("latency|history", latency_history, ALONE, 0)
ANSWERED("latency|latest", latency_latest, ALONE, 0)
ANSWERED("lock", lock, ALONE, 0)
ANSWERED("memory|doctor", memory_doctor, AT_ONCE, 0)
ANSWERED("memory|malloc-stats", memory_malloc_stats, AT_ONCE, 0)
ANSWERED("memory|stats", memory_stats, AT_ONCE, 0)
ANSWERED("module|list", module_list, AT_ONCE, KW_TRAIT_CLIENT_USER)
ANSWERED("monitor", monitor, IDLE, 0)
ANSWERED("move", move, IDLE, KW_TRAIT_DATABASE)
ANSWERED("multi", multi, AT_ONCE, KW_TRAIT_MULTI_NOW)
ANSWERED("ping", ping, AT_ONCE, KW_TRAIT_MULTI_NODE | KW_TRAIT_SUBSCRIBED)
ANSWERED("psubscribe", psubscribe, IDLE, KW_TRAIT_SUBSCRIBED)
ANSWERED("pubsub|channels", pubsub_channels, AT_ONCE, 0)
ANSWERED("pubsub|numpat", pubsub_numpat, AT_ONCE, 0)
ANSWERED("pubsub|numsub", pubsub_numsub, AT_ONCE, 0)
ANSWERED("pubsub|shardchannels", pubsub_shardchannels, AT_ONCE, 0)
ANSWERED("pubsub|shardnumsub", pubsub_shardnumsub, AT_ONCE, 0)
ANSWERED("punsubscribe", punsubscribe, IDLE, KW_TRAIT_SUBSCRIBED)
ANSWERED("quit", quit, AT_ONCE, KW_TRAIT_MULTI_NOW | KW_TRAIT_SUBSCRIBED)
ANSWERED("randomkey", randomkey, AT_ONCE, 0)
ANSWERED("readonly", readonly, AT_ONCE, KW_TRAIT_CLUSTER | KW_TRAIT_PLAIN_SINCE_8)
ANSWERED("readwrite", readwrite, AT_ONCE, KW_TRAIT_CLUSTER | KW_TRAIT_PLAIN_SINCE_8)
ANSWERED("replicaof", replicaof, AT_ONCE, 0)
ANSWERED("reset", reset, IDLE, KW_TRAIT_MULTI_NOW | KW_TRAIT_SUBSCRIBED)
ANSWERED("role", role, AT_ONCE, 0)
ANSWERED("save", save, ALONE, 0)
ANSWERED("scan", scan, ALONE, 0)
ANSWERED("script|debug", script_debug, AT_ONCE, 0)
ANSWERED("script|exists", script_exists, AT_ONCE, 0)
ANSWERED("script|kill", script_kill, ALONE, 0)
ANSWERED("script|show", script_show, AT_ONCE, KW_TRAIT_VALKEY_ONLY)
ANSWERED("select", select, AT_ONCE, 0)
ANSWERED("session", session, ALONE, 0)
ANSWERED("slaveof", slaveof, AT_ONCE, 0)
ANSWERED("slowlog|get", slowlog_get, IDLE, 0)
ANSWERED("slowlog|len", slowlog_len, IDLE, 0)
ANSWERED("slowlog|reset", slowlog_reset, ALONE, 0)
ANSWERED("ssubscribe", ssubscribe, IDLE, KW_TRAIT_SUBSCRIBED)
ANSWERED("subscribe", subscribe, IDLE, KW_TRAIT_SUBSCRIBED)
ANSWERED("sunsubscribe", sunsubscribe, IDLE, KW_TRAIT_SUBSCRIBED)
ANSWERED("time", time, AT_ONCE, KW_TRAIT_MULTI_NODE)
ANSWERED("unsubscribe", unsubscribe, IDLE, KW_TRAIT_SUBSCRIBED)
ANSWERED("unwatch", unwatch, AT_ONCE, KW_TRAIT_MULTI_NODE)
ANSWERED("wait", wait, AT_ONCE, 0)
ANSWERED("waitaof", waitaof, AT_ONCE, 0)

CONTAINER("acl", 0)
CONTAINER("client", KW_TRAIT_CACHING)
CONTAINER("config", 0)
CONTAINER("pubsub", 0)
CONTAINER("slowlog", 0)

SHARDS("bgrewriteaof", FIRST, 0)
SHARDS("dbsize", SUM, 0)
SHARDS("flushall", FIRST, KW_TRAIT_CLIENT_USER)
SHARDS("flushdb", FIRST, KW_TRAIT_CLIENT_USER)
SHARDS("function|delete", FIRST, 0)
SHARDS("function|flush", FIRST, 0)
SHARDS("function|load", FIRST, 0)
SHARDS("function|restore", FIRST, 0)
SHARDS("hotkeys|reset", FIRST, KW_TRAIT_NEWER)
SHARDS("keys", CONCAT, KW_TRAIT_CLIENT_USER)
SHARDS("lastsave", LEAST, 0)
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
BLOCKING("xread", BEHIND_BLOCK, NOTHING)
BLOCKING("xreadgroup", BEHIND_BLOCK, NOTHING)

SENT("acl|help", ANY, 0)
SENT("client|help", ANY, 0)
SENT("cluster|countkeysinslot", SLOT, 0)
SENT("cluster|getkeysinslot", SLOT, 0)
SENT("command|help", ANY, 0)
SENT("config|help", ANY, 0)
SENT("copy", KEYS, KW_TRAIT_DATABASE)
SENT("eval", KEYS, KW_TRAIT_SCRIPT_TEXT)
SENT("eval_ro", KEYS, KW_TRAIT_SCRIPT_TEXT)
SENT("evalsha", KEYS, KW_TRAIT_SCRIPT_DIGEST)
SENT("evalsha_ro", KEYS, KW_TRAIT_SCRIPT_DIGEST)
SENT("function|dump", ANY, 0)
SENT("function|list", ANY, 0)
SENT("hscan", KEYS, KW_TRAIT_CURSOR)
SENT("lolwut", ANY, 0)
SENT("module|help", ANY, 0)
SENT("msetex", KEYS, KW_TRAIT_SCRIPT_WRAP | KW_TRAIT_NEWER)
SENT("publish", PUBLISH, 0)
SENT("pubsub|help", ANY, 0)
SENT("restore", KEYS, KW_TRAIT_CLIENT_USER)
SENT("slowlog|help", ANY, 0)
SENT("sort", KEYS, KW_TRAIT_CLIENT_USER)
SENT("sort_ro", KEYS, KW_TRAIT_CLIENT_USER)
SENT("spublish", PUBLISH, 0)
SENT("sscan", KEYS, KW_TRAIT_CURSOR)
SENT("watch", WATCH, 0)
SENT("zscan", KEYS, KW_TRAIT_CURSOR)

REFUSED("client|import-source", KW_TRAIT_NEWER, "use keyway-cli import to import data")
REFUSED("cluster", KW_TRAIT_CLUSTER,
        "use keyway-cli, or run it directly on a Redis node (INFO keyway lists the primaries)")
REFUSED("cluster|slot-stats", 0, "run it directly on each Redis node (INFO keyway lists the primaries)")
REFUSED("debug", 0, "run it directly on the Redis node")
REFUSED("failover", 0, "use keyway-cli failover, or run CLUSTER FAILOVER directly on the replica")
REFUSED("migrate", 0, "use keyway-cli reshard to migrate slots")
REFUSED("module", 0, "load modules in the configuration file of each Redis node")
REFUSED("pfdebug", 0, "run it directly on the Redis node")
REFUSED("pfselftest", 0, "run it directly on the Redis node")
REFUSED("psync", 0, "replicas must connect directly to a Redis node")
REFUSED("replconf", 0, "replicas must connect directly to a Redis node")
REFUSED("restore-asking", 0, "the proxy handles redirects itself")
REFUSED("shutdown", 0, "run it directly on the Redis node, or send SIGTERM to stop the proxy")
REFUSED("swapdb", 0, "stored key names include the database number and cannot all be renamed atomically")
REFUSED("sync", 0, "replicas must connect directly to a Redis node")
REFUSED("trimslots", KW_TRAIT_NEWER, "run it directly on the Redis node")

#undef ANSWERED
#undef CONTAINER
#undef SHARDS
#undef SPLIT
#undef BLOCKING
#undef SENT
#undef REFUSED
