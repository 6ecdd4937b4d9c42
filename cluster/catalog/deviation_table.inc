/*
 * What docs/reference/redis-commands.md says in words; the rest of that page comes from the
 * command table and the planner (command_reference.c). Rows are macros: whoever
 * includes this defines those that it wants.
 *
 *   INTRO(text)            a paragraph of the introduction
 *   GENERAL(title, text)   a deviation of many commands
 *   HOW(name, text)        of the shards' replies: how they become one; else: from where the answer comes
 *   DEVIATION(name, text)  what is different from a single Redis 7.0, and why
 *
 * Names are as in the command table; a DEVIATION of CLUSTER and other
 * containers holds for the subcommands that have none of their own. Why a command is refused is told in
 * serve_table.inc.
 */
#ifndef INTRO
#define INTRO(...)
#endif
#ifndef GENERAL
#define GENERAL(...)
#endif
#ifndef HOW
#define HOW(...)
#endif
#ifndef DEVIATION
#define DEVIATION(...)
#endif

/* clang-format off */
INTRO("The reference is a single Redis 7.0: same replies, same errors, same order, in RESP2 and in RESP3. This page says how each command is served, and what is different, with the reason. A command with an empty last column has only the differences that all have.")
INTRO("Commands marked *Valkey 8* exist when the servers behind are Valkey 8 or newer; in front of Redis 7.0 they are unknown, as they are there. Commands of modules are learned from the nodes and served by their keys.")
INTRO("This page is made by `keyway-proxy --commands`; tests keep it so.")

GENERAL("Commands over several slots",
        "MGET, MSET, DEL, UNLINK, EXISTS and TOUCH are split by slot. This is not one step: another client may see some parts done and others not. If a part fails the reply is its error, never a nil or a short count. Any other command with keys in several slots is refused with `-CROSSSLOT`, which names two of the keys and a hash tag that would help; with `cross-slot yes` [it is done all the same](../develop/cross-slot.md), in one step.")
GENERAL("Commands for every shard",
        "DBSIZE, KEYS, FLUSHALL, SCRIPT LOAD and the like run at each shard in its own moment. If one shard fails the reply is its error, while the others have done their part; a write is then `-INDOUBT` where the error would say that it did not run.")
GENERAL("Databases", "Database 0 is spread over all shards. Each of 1 to 15 lies whole in one slot, where every command may combine its keys as in a single Redis: [databases](../develop/databases.md). SWAPDB is refused, and so is SELECT of another database inside MULTI.")
GENERAL("Order",
        "What a client sends for one slot runs in that order, through redirects, slot moves and failovers; replies leave in the order of the commands. Across slots the shards run at the same time, so nothing is promised of the order there, but that PUBLISH and SPUBLISH wait for the client's writes before them: who hears the message may look at once. With `read-from` other than `primary` a read may be older than the client's own last write.")
GENERAL("Long scripts",
        "While a script or function runs for long, the node answers `-BUSY` to everybody else. Clients are not told at once: their commands wait, and are sent again when it is over. After five seconds (the default of `busy-reply-threshold` in Redis, whatever the nodes have) or `request-timeout`, clients get the error. SCRIPT KILL and FUNCTION KILL are served all the time. An EXEC with WATCH is answered nil.")
GENERAL("`-INDOUBT`",
        "A write that had been sent when its link was lost, or that was not answered within `request-timeout`, is answered `-INDOUBT`: it may have run or not. It is never repeated and never reported as done. A read is sent again, or answered `-TIMEOUT`. A command that has not been sent waits for its shard, for `request-timeout` at most.")
GENERAL("Durable writes",
        "As in Redis, a write is answered before any replica has it, so a failover can lose it. With the setting `durable` N the reply comes when N replicas have it: then no failure of a single node loses an acknowledged write, as long as a replica that has it takes over: that with the highest offset always has it. Where fewer have it within `request-timeout` the reply is `-INDOUBT`: the write ran, and a failover may lose it; elements that BLPOP or the like had taken are put back. While replicas are missing or do not keep up, writes are refused with `-NOREPLICAS` and do not run; reads go on. So keep one replica more than N, or a shard takes no writes while one is down. Error replies, reads and PUBLISH wait for no replica. Other clients may read a write before it is acknowledged.")
GENERAL("Commands that block",
        "At a node BLPOP and its like, XREAD BLOCK and WAIT wait as long as their client says, and follow a failover or a slot that moves with what is left of their timeout. While their shard cannot be reached they wait for `request-timeout`, whatever their own timeout is, 0 too: a single Redis that dies tells its blocked clients at once, by the end of their connections. Then the reply is `-CLUSTERDOWN`, or `-INDOUBT` when a node had the command before. A node that has fallen silent is given request-timeout, or half of that more than the command's own timeout; with timeout 0 the client waits on, as it would at a single Redis. An element that was taken for a client that had left, or had been told of the doubt, is put back.")
GENERAL("Large values",
        "An argument of 1 MiB and more flows through without being kept. If its node is lost in the middle, the reply is `-TRYAGAIN`: the command did not run.")
GENERAL("Transactions",
        "MULTI to EXEC runs at one shard, so all keys, those that are watched too, must share a slot. Inside MULTI, what the proxy answers and what goes to every shard is refused, for it could not be part of the one step: SUBSCRIBE and its like, AUTH, HELLO, CLIENT, CONFIG, COMMAND, INFO, SCAN, DBSIZE, FLUSHALL, SCRIPT LOAD and others. EXEC then answers `-EXECABORT`. PING, ECHO, TIME, SELECT and UNWATCH are answered by the node. With `cross-slot yes` [keys may be anywhere, and most of these are served](../develop/cross-slot.md).")
GENERAL("Scripts and functions",
        "Without [`cross-slot yes`](../develop/cross-slot.md) all keys must be declared and share a slot; one without keys runs at any shard. What it calls sees the keys of that shard only (DBSIZE, SCAN, RANDOMKEY), a key that another shard serves is an error of the script, and so is SELECT of another database. What administers a node (CLUSTER RESET, SLOWLOG, SWAPDB, MIGRATE and the like) no script may call: `-NOPERM`; [security](../security/model.md) says how.")
GENERAL("Pub/sub",
        "Channels and patterns live at one shard, the home: the one that owns the lowest slot. There messages have one order, as in one Redis. The count that PUBLISH answers is right for the clients of this proxy process; at other proxy processes each worker with a subscriber counts as one. What a *script* publishes is counted as its shard sees it: each worker with a subscriber once, and none when the script runs at another shard than the home. The messages themselves arrive in all cases. PUBLISH inside a MULTI with keys is sent from the shard of these keys.")
GENERAL("Keyspace notifications", "They come from every shard. Between those of different shards there is no order.")
GENERAL("One proxy process",
        "CLIENT LIST, KILL, PAUSE and UNBLOCK, CLIENT TRACKING with REDIRECT, MONITOR, SLOWLOG and PUBSUB NUMPAT know the clients of this process, with all its workers, and not those of other proxies. Client ids are unique in one process. The counters of INFO that are no sums over the shards are of this process: clients, commands, errors, network.")
GENERAL("Invalidations",
        "A client that tracks is also told to forget everything when something may have been missed: a link was lost, or a slot has a new owner. One that reads while FLUSHALL or FLUSHDB runs may be told so by each shard, not once in all.")
GENERAL("Users", "They are Keyway's own, not the nodes'. [Users](../security/users.md) has what differs from Redis 7.0.")
GENERAL("CLUSTER, ASKING, READONLY, READWRITE",
        "At the ordinary port they are refused as by a single Redis without cluster support. At the port for cluster clients (`cluster-port`) the proxies are shown as the nodes of a cluster, any of which serves any slot.")
GENERAL("RESP2 and RESP3", "No differences: HELLO switches as in Redis, and the nodes themselves make the replies of either protocol.")

/* ---- How the replies of the shards become one. */
HOW("dbsize", "the numbers are added")
HOW("flushall", "OK when every shard did it")
HOW("flushdb", "OK when every shard did it")
HOW("function|delete", "OK when every shard did it")
HOW("function|flush", "OK when every shard did it")
HOW("function|load", "OK when every shard did it")
HOW("function|restore", "OK when every shard did it")
HOW("keys", "the lists one behind the other")
HOW("lastsave", "the smallest number")
HOW("latency|reset", "the numbers are added")
HOW("memory|purge", "OK when every shard did it")
HOW("script|flush", "OK when every shard did it")
HOW("script|load", "OK when every shard did it")

/* ---- From where the proxy has its answer, when it asks shards or nodes. */
HOW("client|tracking", "on links of the client's own to the shards")
HOW("client|unblock", "the node is told on which private link it blocks; a wait for a lock ends here")
HOW("cluster|count-failure-reports", "always 0, for a proxy of the list")
HOW("cluster|info", "the list of the proxies, and the state of the shards' slots")
HOW("cluster|links", "always empty")
HOW("cluster|myid", "its place in the list of the proxies")
HOW("cluster|myshardid", "its place in the list of the proxies")
HOW("cluster|nodes", "the list of the proxies")
HOW("cluster|replicas", "always empty, for a proxy of the list")
HOW("cluster|shards", "the list of the proxies")
HOW("cluster|slaves", "always empty, for a proxy of the list")
HOW("cluster|slots", "the list of the proxies")
HOW("config|get", "Keyway's own settings, every other name from one shard")
HOW("config|resetstat", "its own counters, and those of every node that is not down")
HOW("config|set", "Keyway's own settings, every other name at every node, replicas too")
HOW("exec", "the queued commands go to their shard as one unit")
HOW("function|kill", "every shard is told; the answer of the one where a function runs")
HOW("function|stats", "every shard is asked; the answer of the one that runs a script")
HOW("info", "its own fields, and the shards' summed")
HOW("keyway", "its own facts, or the metadata service's answer unchanged")
HOW("latency|doctor", "every shard is asked; what is not the same is shown under the shard's address")
HOW("latency|graph", "every shard is asked; what is not the same is shown under the shard's address")
HOW("latency|histogram", "every shard is asked; the counts are added")
HOW("latency|history", "every shard is asked; the samples in order of time")
HOW("latency|latest", "every shard is asked; one line an event")
HOW("memory|doctor", "every shard is asked; what is not the same is shown under the shard's address")
HOW("memory|malloc-stats", "every shard is asked; what is not the same is shown under the shard's address")
HOW("memory|stats", "every shard is asked; numbers are added, ratios made anew from the sums")
HOW("psubscribe", "subscribed at the home, or at every shard where it may match keyspace notifications")
HOW("publish", "the home")
HOW("pubsub|channels", "every shard is asked; each name once")
HOW("pubsub|numsub", "every shard is asked; clients of this process are counted by the proxy")
HOW("pubsub|shardchannels", "every shard is asked; each name once")
HOW("pubsub|shardnumsub", "every shard is asked; clients of this process are counted by the proxy")
HOW("randomkey", "a shard by chance, in proportion to its keys")
HOW("role", "every shard is asked; the offsets are added")
HOW("scan", "the shards one after the other")
HOW("script|exists", "every shard is asked; 1 where all have it, or Keyway has its text")
HOW("script|kill", "every shard is told; the answer of the one where a script runs")
HOW("spublish", "the owner of the slot of the name")
HOW("ssubscribe", "subscribed at the owner of the slot of the name")
HOW("subscribe", "subscribed at the home; at every shard where the name is of a keyspace notification")
HOW("wait", "every shard is asked; the smallest number")

/* ---- Keys. */
DEVIATION("copy", "To another database: in three steps, so another client may see the key there a moment before the reply. Not inside MULTI.")
DEVIATION("move", "In three steps: for a moment the key is in both databases. What is written to it meanwhile moves, too.")
DEVIATION("del", "Over several slots not one step; after an error some keys are gone and others not.")
DEVIATION("exists", "Over several slots the keys are not looked at in one moment.")
DEVIATION("keys", "The shards are not asked in one moment.")
DEVIATION("scan", "A cursor carries the number of the shard and names the process that gave it, so it is not one of Redis's, and is good at every proxy, but at Keyway only. When the shard has a new primary, or its primary was restarted, the shard is begun anew: keys may come twice, none is missed. One call goes on to further shards, 16 at most, while it has less than COUNT asks for. When slots have moved to other shards during the scan, all shards are visited again.")
DEVIATION("fenced", "FENCED name token COMMAND ...: runs a command of one slot, unless a higher token of that lock was seen there (-STALETOKEN). It runs in a script: whole numbers beyond 2^53 are rounded, and where there is nothing RESP2 has one kind of nil. [Locks](../develop/locks.md) says what it is for. The tokens are keys of their own, which SCAN, KEYS and RANDOMKEY do not show; DBSIZE counts them.")
DEVIATION("hscan", "A cursor names the process that gave it. When another one answers, since the shard has a new primary or its primary was restarted, the proxy begins anew: elements may come twice, none is missed. In MULTI and in scripts the cursor is the node's own, as in Redis: after a failover it misses elements. With `read-from` other than `primary`, all calls for a key read at one replica.")
DEVIATION("sscan", "As HSCAN.")
DEVIATION("zscan", "As HSCAN.")
DEVIATION("sort", "BY with a pattern and GET are refused by the nodes: in a cluster the keys that they name may be elsewhere. BY with a constant (no `*`) works. In databases 1 to 15 all of it does, and with `cross-slot yes`.")
DEVIATION("sort_ro", "BY with a pattern and GET are refused by the nodes: in a cluster the keys that they name may be elsewhere. BY with a constant (no `*`) works. In databases 1 to 15 all of it does, and with `cross-slot yes`.")
DEVIATION("touch", "Over several slots the keys are not looked at in one moment.")
DEVIATION("unlink", "Over several slots not one step; after an error some keys are gone and others not.")
DEVIATION("wait", "The number of replicas is the least over the shards, for what the client wrote may be at any of them.")

/* ---- Strings. */
DEVIATION("mget", "Over several slots the values are not of one moment.")
DEVIATION("mset", "Over several slots not one step; after an error some keys are set and others not. With `mset-atomic yes` it is one.")

/* ---- Blocking. */
#define BLOCKED "After a lost link or a failover the client goes on waiting at the shard's new primary, for the time that is left, behind those who wait there already. Should the node have answered in the very moment when the link was lost, what it took is gone, and nobody is told."
DEVIATION("blmove", BLOCKED)
DEVIATION("blmpop", BLOCKED)
DEVIATION("blpop", BLOCKED)
DEVIATION("brpop", BLOCKED)
DEVIATION("brpoplpush", BLOCKED)
DEVIATION("bzmpop", BLOCKED)
DEVIATION("bzpopmax", BLOCKED)
DEVIATION("bzpopmin", BLOCKED)
DEVIATION("xread", "After a lost link or a failover a client that blocks goes on waiting at the shard's new primary. With `$`, what was added in between is missed.")
DEVIATION("xreadgroup", "After a lost link or a failover a client that blocks goes on waiting at the shard's new primary. Entries that were on their way stay pending for its consumer.")
#undef BLOCKED

/* ---- Pub/sub. */
DEVIATION("publish", "The count: see above.")
DEVIATION("psubscribe", "Answered when the nodes have confirmed; `-CLUSTERDOWN` if they do not within `request-timeout`.")
DEVIATION("pubsub|numpat", "The distinct patterns of this process: those of other proxies cannot be told from its own.")
DEVIATION("unsubscribe", "A message that was on its way from its node when the client unsubscribed is not delivered, though PUBLISH may have counted the client.")
DEVIATION("punsubscribe", "As for UNSUBSCRIBE.")
DEVIATION("sunsubscribe", "As for UNSUBSCRIBE.")
DEVIATION("pubsub|numsub", "At other proxy processes each worker with a subscriber counts as one.")
DEVIATION("pubsub|shardnumsub", "At other proxy processes each worker with a subscriber counts as one.")
DEVIATION("spublish", "The count: at other proxy processes each worker with a subscriber counts as one.")
DEVIATION("ssubscribe", "Answered when the nodes have confirmed; `-CLUSTERDOWN` if they do not within `request-timeout`. When the slot moves the client stays subscribed and is told nothing.")
DEVIATION("subscribe", "Answered when the nodes have confirmed; `-CLUSTERDOWN` if they do not within `request-timeout`.")

/* ---- Transactions. */
DEVIATION("exec", "What only the node can know of a queued command (it is out of memory, say) is told here, as `-EXECABORT` with the reason, where Redis says it in place of QUEUED. Nil also when the link on which keys are watched was lost before it was sent, or their slot has moved: then nobody can say whether they were changed. `-INDOUBT` when the link was lost after it was sent.")
DEVIATION("watch", "All that is watched must share a slot (`-CROSSSLOT`), for it is watched on one link; not with `cross-slot yes`.")

/* ---- Scripts. */
DEVIATION("eval", "See above: declared keys of one slot.")
DEVIATION("eval_ro", "See above: declared keys of one slot.")
DEVIATION("evalsha", "See above: declared keys of one slot. A script that any proxy has seen (EVAL, SCRIPT LOAD) is given to a shard that lacks it ([scripts](../develop/scripts.md)); `-NOSCRIPT` comes only for others, and for a call with an argument of 64 KiB or more at a shard that has not been given it by another call.")
DEVIATION("evalsha_ro", "See above: declared keys of one slot. A script that any proxy has seen (EVAL, SCRIPT LOAD) is given to a shard that lacks it ([scripts](../develop/scripts.md)); `-NOSCRIPT` comes only for others, and for a call with an argument of 64 KiB or more at a shard that has not been given it by another call.")
DEVIATION("fcall", "See above: declared keys of one slot.")
DEVIATION("fcall_ro", "See above: declared keys of one slot.")
DEVIATION("function|kill", "Functions that run at several shards are all ended.")
DEVIATION("script|debug", "NO only: the debugger needs a connection to the node that runs the script.")
DEVIATION("script|flush", "The copies that proxies and the metadata service keep are forgotten, too.")
DEVIATION("script|kill", "Scripts that run at several shards are all ended.")

/* ---- Connection. */
DEVIATION("auth", "Users and passwords are Keyway's, not the nodes'. After a failure the next command of that connection is delayed.")
DEVIATION("client|id", "Unique in one proxy process.")
DEVIATION("client|info", "The fields are those of the servers' version; of buffers that are not kept per client they are 0. What waits for a client in the proxy tells KEYWAY CLIENTS.")
DEVIATION("client|kill", "Clients of this process.")
DEVIATION("client|list", "Clients of this process; fields as in CLIENT INFO. TYPE master and TYPE replica find nobody.")
DEVIATION("client|no-evict", "Noted and shown by CLIENT LIST; there is no client eviction that it would guard from.")
DEVIATION("client|pause", "Commands of this process's clients wait. Other proxies and clients of the nodes go on, and keys expire. FCALL always counts as one that writes: what a function declares is known at the nodes only.")
DEVIATION("client|tracking", "Reads of a client that tracks go to the primaries. With BCAST it is answered when every primary tracks. REDIRECT names a client of the same process.")
DEVIATION("client|unblock", "Clients of this process.")
DEVIATION("client|unpause", "This process.")
DEVIATION("hello", "`id` is unique in one process; `role` is always `master`; `mode` is `cluster` at the `cluster-port`, else `standalone`.")
DEVIATION("select", "Inside MULTI only the database that is selected already. At the `cluster-port` only 0, as in every cluster.")

/* ---- Server. */
DEVIATION("acl|setuser", "With a metadata service it holds for all proxies, and lasts. It also takes limits: see [Users](../security/users.md).")
DEVIATION("acl|log", "Each proxy has its own. A refusal that a script catches and does not return is not in it.")
DEVIATION("client|help", "That of a node: it tells of CLIENT CAPA and NO-TOUCH too where the servers have them.")
DEVIATION("config|get", "`cluster-enabled` is `yes` only where the client is shown a cluster (`cluster-port`), whatever the nodes say. A name that both have is Keyway's. A secret is shown as `(redacted)`, or empty where there is none.")
DEVIATION("config|resetstat", "A node that is down is left out.")
DEVIATION("config|rewrite", "Keyway's own file only; what was set at the nodes is not in it.")
DEVIATION("config|set", "Nothing is changed while a node is down, for it would come back with the old value. If a node refuses or is lost in the middle, the error says how many nodes have the new value. Limits such as `maxmemory` hold for each node.")
DEVIATION("flushall", "Not in one moment.")
DEVIATION("flushdb", "Not in one moment.")
DEVIATION("keyway", "Not a command of Redis's, which COMMAND tells of by name only. SLOWLOG GET, LEN and RESET are the slow log with the time at the node and in the proxy apart, CLIENTS is what waits for each client, FAMILY SET and DEL change [families](../develop/families.md) at all proxies, LIST and STATS show them. STATUS, SHARDS, SLOTS, NODES, PROXIES, OPS and CONFIG GET, also behind LINEAR, CONFIG SET and CONFIG DEL ask the metadata service (setting `meta-nodes`); anything else there is for `keyway-cli`. KEYWAY HELP has them all.")
DEVIATION("info", "Sections and fields are those of the servers' version: sums where a sum has a meaning, the proxy's own where a field speaks of clients, network or the process; of percentiles the largest; no `slave0` and the like. Sections of its own, shown by name and with `everything`: `INFO keyway`, `INFO metadata`. A shard that does not answer within a second is left out (`shards_answering`).")
DEVIATION("lastsave", "The oldest of the shards' last saves: everything is as safe as that.")
DEVIATION("latency|latest", "Of an event on several shards the newest sample and the largest maximum.")
DEVIATION("memory|usage", "A node in cluster mode needs a few bytes more for a key than a single Redis, and counts them.")
DEVIATION("monitor", "What this process's clients send. What scripts call is not shown: the proxy does not see it. Of an argument of 1 MiB and more only the size is shown.")
DEVIATION("role", "Always `master`, without replicas: they are no concern of clients.")
DEVIATION("slowlog|get", "What was slow as the proxy sees it, from request to reply; KEYWAY SLOWLOG GET tells the time at the node and in the proxy apart. `slowlog-max-len` holds for each worker. What the proxy answers itself is never in it.")
DEVIATION("slowlog|len", "All workers together.")
DEVIATION("time", "The clock of the proxy; inside MULTI that of the node.")

/* ---- Cluster. */
DEVIATION("asking", "Accepted, and does nothing: no client is ever redirected.")
DEVIATION("cluster", "See above.")
DEVIATION("readonly", "Accepted, and does nothing: where reads go is the setting `read-from`, for every client.")
DEVIATION("readwrite", "Accepted, and does nothing: where reads go is the setting `read-from`, for every client.")
/* clang-format on */

#undef INTRO
#undef GENERAL
#undef HOW
#undef DEVIATION
