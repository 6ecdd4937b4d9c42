/*
 * The text of the --help pages. Options are described in the option table of each command. After changing either, run
 * `./dev docs` to regenerate docs/reference/cli.md.
 */
#include "cli/command/help.h"

#define WITHOUT_META "To bypass the metadata service and the proxies, pass any Redis node as HOST:PORT."
#define NODE_NAMES   "NODE is the address or ID of a Redis node, or a shard ID from `keyway-cli status`."
#define MIGRATION    "The command prints its plan and, on a terminal, asks for confirmation."
#define MIGRATION_EXIT_CODES                                                                                           \
    "0    The command succeeded\n"                                                                                     \
    "1    The command failed, or some slots were not migrated\n"                                                       \
    "130  You pressed Ctrl-C"
#define FAMILY_MOVE                                                                                                    \
    "Requires the metadata service and the module. Existing keys are copied while clients keep running, and then "     \
    "pause briefly. Without --force, the change is rejected if they would pause for more than two seconds. "           \
    "See docs/develop/families.md."

const struct kw_cli_help_page kw_cli_help_pages[] = {
    /* ---- inspect */
    {"status", "Show the health of shards, proxies and metadata nodes",
     .description =
         "Lists problems first, and then the Redis nodes, proxies, metadata nodes and running operations.\n\n"
         "If the service is down or you do not run it, shows the shards as the proxy in --proxy sees them.",
     .examples = "# Check the cluster once\n"
                 "keyway-cli status --proxy 10.0.0.1:7379\n\n"
                 "# Refresh the display every second\n"
                 "keyway-cli status --meta 10.0.0.1:7380 --watch",
     .exit_codes = "0  The cluster is healthy, possibly with warnings\n"
                   "1  Neither the metadata service nor a proxy is reachable\n"
                   "3  The cluster is degraded\n"
                   "4  The cluster is down: some slots are unavailable"},

    {"doctor", "Diagnose problems and suggest fixes", .usage = "[HOST:PORT] [options]",
     .description = "Checks the Redis nodes, shards, slots, proxies, metadata nodes and a sample of the keys. "
                    "Each finding explains the impact and how to fix it. The check takes under a minute and "
                    "changes nothing.\n\n"
                    "If you apply a suggested CONFIG SET, also run CONFIG REWRITE or edit the node's "
                    "configuration file. Otherwise a restart undoes the change.\n\n" WITHOUT_META,
     .examples = "# Check a cluster that is attached to the metadata service\n"
                 "keyway-cli doctor --meta 10.0.0.1:7380\n\n"
                 "# Check a cluster through one of its Redis nodes\n"
                 "keyway-cli doctor 10.0.0.11:6379",
     .exit_codes = "0  No problems were found, although there may be recommendations\n"
                   "1  The cluster is unreachable\n"
                   "3  At least one problem needs to be fixed\n"
                   "4  The cluster is down: some slots are unavailable"},

    {"debug-bundle", "Collect diagnostics in one archive",
     .description =
         "Saves the status, events, settings, metrics, slow logs and latest log lines of every reachable "
         "process. A Redis node's log is included only if it is a file on this host. Secrets, values and "
         "command arguments are removed. The archive has addresses, user names, the log messages of scripts and some "
         "key names.",
     .examples = "# Collect diagnostics for a bug report\n"
                 "keyway-cli debug-bundle"},

    {"events", "Show recent failovers, migrations and other changes",
     .description = "Prints the event history of the metadata service, oldest first. It holds the last 5,000 "
                    "events: failovers, slot migrations, nodes and proxies that joined or left, and changes to "
                    "settings. Times are in UTC, and '!' marks a warning.",
     .examples = "# Show what happened recently\n"
                 "keyway-cli events\n\n"
                 "# Show the failovers of shard 2\n"
                 "keyway-cli events --type failover --shard 2\n\n"
                 "# Stream new events as JSON\n"
                 "keyway-cli events --follow --count 0 --json"},

    {"top", "Show live throughput and latency", .usage = "[HOST:PORT] [options]",
     .description = "Shows throughput and latency by proxy, shard and command, and ranks slow commands by execution "
                    "time.\n\n" WITHOUT_META,
     .examples = "# Watch the cluster until you press q\n"
                 "keyway-cli top --meta 10.0.0.1:7380\n\n"
                 "# Measure for 10 seconds and print the result as JSON\n"
                 "keyway-cli top --once --interval 10 --json"},

    {"memory", "Find large keys, key prefixes and slots", .usage = "[HOST:PORT] [options]",
     .description = "Shows each node's memory, and measures every key with a throttled scan of the primaries. The "
                    "status page shows the last complete result.",
     .examples = "# Show the 5 largest\n"
                 "keyway-cli memory --top 5"},

    {"locate", "Show which shard has a key", .usage = "KEY [options]",
     .description = "Prints the key's shard, primary, slot, stored name and type.",
     .examples = "# Locate a key\n"
                 "keyway-cli locate user:17"},

    {"slots", "Show how slots, keys and memory are distributed", .usage = "[HOST:PORT] [options]",
     .description = "Lists each shard's slots, keys and memory, and the slots with the most memory, keys and "
                    "traffic.\n\n" WITHOUT_META,
     .examples = "# Show the distribution and the 5 largest slots\n"
                 "keyway-cli slots --top 5"},

    {"hotkeys", "Find the most frequently used keys", .usage = "[HOST:PORT] [options]",
     .description = "Lists the keys that were used most in the last minute, according to the proxies' samples. "
                    "If the proxies have no samples, it scans the LFU counters on the Redis nodes instead. "
                    "That requires an LFU policy such as 'maxmemory-policy allkeys-lfu', and the USE column "
                    "then shows a logarithmic counter from 0 to 255.\n\n" WITHOUT_META,
     .examples = "# List the 10 hottest keys\n"
                 "keyway-cli hotkeys --top 10\n\n"
                 "# Use the LFU counters of the Redis nodes\n"
                 "keyway-cli hotkeys --lfu"},

    {"databases", "Show the size and location of each database",
     .description = "Lists database 0 and every other database that has keys. Shows its key count, its shard, "
                    "its share of that shard's keys, and the number of commands that this proxy has served for "
                    "it.",
     .examples = "# Query the proxy on 10.0.0.1\n"
                 "keyway-cli databases --proxy 10.0.0.1:7379"},

    {"advice", "Find frequent cross-slot operations and how to avoid them",
     .description =
         "Lists the last minute's cross-slot operations by key prefix, with their rate and latency. The "
         "costliest prefix comes first. For each one, it shows what Keyway has done, and whether a key "
         "family or a numbered database would help. With the metadata service, it covers all proxies.\n\n"
         "It then lists the commands and keys that strict order has often delayed on the proxy that it queries, "
         "and the scripts that have taken the token for undeclared keys, with the remedies.",
     .examples = "# Query the proxy on 10.0.0.1\n"
                 "keyway-cli advice --proxy 10.0.0.1:7379"},

    /* ---- manage the cluster */
    {"create", "Create a cluster from empty Redis nodes", .usage = "HOST:PORT [HOST:PORT ...] [options]",
     .description = "Makes each node the primary of a new shard, divides the slots evenly, and attaches the "
                    "cluster to the metadata service. The nodes must be empty and have 'cluster-enabled yes'.\n\n"
                    "Afterward, add replicas with `keyway-cli node add`. For an existing cluster, use "
                    "`keyway-cli attach` instead.",
     .examples = "# Create a cluster with three shards\n"
                 "keyway-cli create 10.0.0.11:6379 10.0.0.12:6379 10.0.0.13:6379 \\\n"
                 "    --meta 10.0.0.1:7380"},

    {"attach", "Start managing an existing Redis Cluster", .usage = "HOST:PORT [HOST:PORT ...] [options]",
     .description = "Reads the cluster's nodes and slot map from the first address that responds, and stores "
                    "them in the metadata service. Every node must have loaded the Keyway module.\n\n"
                    "Attaching disables Redis Cluster's built-in failover. "
                    "From then on, a failed primary is replaced only while a majority of the "
                    "metadata nodes are running and can log in to Redis with their own 'cluster-username' and "
                    "'cluster-password' settings. To undo this, run `keyway-cli detach`.",
     .examples = "# Attach the cluster that 10.0.0.11:6379 belongs to\n"
                 "keyway-cli attach 10.0.0.11:6379 --meta 10.0.0.1:7380"},

    {"detach", "Stop managing the cluster and restore Redis's own failover",
     .usage = "[options]\n"
              "--nodes HOST:PORT [options]",
     .description = "Removes the cluster from the metadata service, after asking for confirmation. The Redis "
                    "nodes keep running, keep their data, and elect their own primaries again. Proxies "
                    "continue with the nodes that they already know and those in their 'cluster-nodes' "
                    "setting. You cannot detach during a slot migration.\n\n"
                    "The Redis settings that the service changed return to their previous values, including in "
                    "configuration files that were saved with CONFIG REWRITE. If that fails on any node, the "
                    "command names the node and exits with status 3, or 1 with --nodes.",
     .examples = "# Detach the cluster\n"
                 "keyway-cli detach --meta 10.0.0.1:7380\n\n"
                 "# Restore Redis's own failover after permanently losing the metadata service\n"
                 "keyway-cli detach --nodes 10.0.0.11:6379"},

    {"failover", "Promote a replica, or pause automatic failover", .usage = "NODE [options]",
     .description = "Performs a planned failover of the shard that NODE belongs to. Writes pause briefly while "
                    "the replica catches up, so no data is lost and clients see no errors. If NODE is a "
                    "replica, that replica is promoted.\n\n"
                    "You do not need this command when a primary fails. The metadata service replaces a failed "
                    "primary automatically.\n\n" NODE_NAMES,
     .examples = "# Promote the most up-to-date replica of shard 2\n"
                 "keyway-cli failover 2\n\n"
                 "# Promote a specific replica\n"
                 "keyway-cli failover 10.0.0.11:6379 --to 10.0.0.14:6379"},

    {"failover offline", "Promote a replica while the metadata service is down",
     .usage = "REPLICA [--username USER] [options]",
     .description = "REPLICA is the HOST:PORT to promote. Writes pause while the replica catches up. "
                    "The metadata service records the new primary when it is back.",
     .examples = "keyway-cli failover offline 10.0.0.14:6379"},

    {"failover pause", "Pause automatic failover for maintenance", .usage = "[--for SECONDS] [options]",
     .description = "The metadata service stops replacing failed primaries in all shards, so a shard is "
                    "unavailable while its primary is down. A failover that has already started finishes, and "
                    "`keyway-cli failover NODE` still works. Run the command again to change the duration.",
     .examples = "# Pause during 30 minutes of network maintenance\n"
                 "keyway-cli failover pause --for 30m"},

    {"failover resume", "Resume automatic failover",
     .description = "Ends the pause. A primary that is still down is then replaced.",
     .examples = "# End the maintenance\n"
                 "keyway-cli failover resume"},

    {"node", "Add, remove or rebuild a replica, or print Redis settings",
     .description = "Changes the replicas of an existing shard. To add or remove an entire shard, use "
                    "`keyway-cli shard`."},

    {"node add", "Add an empty Redis node to a shard as a replica", .usage = "HOST:PORT --replica-of NODE [options]",
     .description = "Joins the node at HOST:PORT to the cluster and waits until it has copied the shard's "
                    "data. The node must be empty and have 'cluster-enabled yes'.\n\n" NODE_NAMES,
     .examples = "# Add a replica to shard 2\n"
                 "keyway-cli node add 10.0.0.17:6379 --replica-of 2"},

    {"node remove", "Remove a replica from the cluster and erase its data", .usage = "HOST:PORT [--yes] [options]",
     .description = "Removes the replica and resets it, after which you can stop its process. If the node is "
                    "unreachable, empty its data directory before you start it again. To remove a primary, "
                    "first run `keyway-cli failover`.",
     .examples = "# Remove a replica\n"
                 "keyway-cli node remove 10.0.0.14:6379"},

    {"node rebuild", "Replace a replica's data with a new copy from its primary",
     .usage = "HOST:PORT [--json] [options]",
     .description = "Forces a full synchronization, and waits until the replica is in sync. Until then, the replica "
                    "is not promoted automatically. The command changes nothing if the primary is not serving, or "
                    "if the replica may be the only copy of the data.",
     .examples = "# Rebuild a replica\n"
                 "keyway-cli node rebuild 10.0.0.14:6379"},

    {"node config", "Print the recommended redis.conf for a Redis node",
     .usage = "[--server PROGRAM] [--module FILE] [--maxmemory SIZE]\n"
              "  [--bind ADDRESSES] [--node-port PORT] [--announce-ip ADDRESS]",
     .description = "If KEYWAY_CLUSTER_PASSWORD is set, the settings disable the default user and create the user "
                    "'keyway', or the one in KEYWAY_CLUSTER_USERNAME. That user also accepts "
                    "KEYWAY_CLUSTER_PASSWORD_ALSO, for a rotation. The output then contains the password.",
     .examples = "# Configure a node\n"
                 "keyway-cli node config --module /usr/lib/keyway/keyway.so > redis.conf"},

    {"shard", "Add, remove or list shards",
     .description = "Scales the cluster out or in. Clients are served while slots migrate."},

    {"shard add", "Add a shard and migrate slots to it",
     .usage = "HOST:PORT [--replica HOST:PORT ...] [--empty]\n"
              "  [--yes] [options]",
     .description = "Joins the node at HOST:PORT to the cluster as a new primary, adds its replicas, and "
                    "balances all shards as `keyway-cli rebalance` does. The nodes must be empty and have "
                    "'cluster-enabled yes'.\n\n" MIGRATION,
     .examples = "# Add a shard with one replica\n"
                 "keyway-cli shard add 10.0.0.21:6379 --replica 10.0.0.22:6379",
     .exit_codes = MIGRATION_EXIT_CODES},

    {"shard remove", "Migrate a shard's slots away and remove its nodes", .usage = "NODE [--dry-run] [--yes] [options]",
     .description = "Migrates the slots of NODE's shard to the other shards, then removes its primary and "
                    "replicas from the cluster and resets them.\n\n" MIGRATION "\n\n" NODE_NAMES,
     .examples = "# Remove the shard that 10.0.0.21:6379 belongs to\n"
                 "keyway-cli shard remove 10.0.0.21:6379\n\n"
                 "# Preview where its slots would go\n"
                 "keyway-cli shard remove 10.0.0.21:6379 --dry-run",
     .exit_codes = MIGRATION_EXIT_CODES},

    {"shard list", "List the shards with their nodes and slots",
     .description = "Prints the shard table from `keyway-cli status`.",
     .examples = "# List the shards\n"
                 "keyway-cli shard list --meta 10.0.0.1:7380"},

    {"reshard", "Migrate slots from one shard to another",
     .usage = "--slots N --from NODE --to NODE [options]\n"
              "--only RANGES --from NODE --to NODE [options]",
     .description =
         "Migrates slots and their keys while both shards keep serving clients.\n\n" MIGRATION "\n\n" NODE_NAMES,
     .examples = "# Migrate 500 slots from shard 1 to shard 2\n"
                 "keyway-cli reshard --slots 500 --from 1 --to 2\n\n"
                 "# Migrate specific slots\n"
                 "keyway-cli reshard --only 5461-5500,9021 --from 2 --to 3",
     .exit_codes = MIGRATION_EXIT_CODES},

    {"rebalance", "Even out the slots, memory and load of the shards",
     .usage = "[--by METRIC] [--weights NODE=N,...] [options]",
     .description =
         "By default, gives every shard an equal share of the slots. If a few heavy slots have much of the memory or "
         "load, it also separates them, and reports what cannot be spread. The other metrics even out only one "
         "thing.\n\n"
         "Clients are served during the migration. Bytes are estimated from about 120 keys per slot. Load is the rate "
         "of key accesses that the proxies have sampled in the last minute.\n\n" MIGRATION "\n\n" NODE_NAMES,
     .examples = "# Preview the plan\n"
                 "keyway-cli rebalance --dry-run\n\n"
                 "# Even out memory use\n"
                 "keyway-cli rebalance --by bytes\n\n"
                 "# Give shard 1 a double share and shard 3 a half share\n"
                 "keyway-cli rebalance --weights 1=2,3=0.5",
     .exit_codes = MIGRATION_EXIT_CODES},

    {"ops", "Monitor and control running operations",
     .description = "An operation is a failover or slot migration that the metadata service is running. The "
                    "default action is 'list'."},

    {"ops list", "List running failovers and slot migrations",
     .description = "Shows the current step and progress of each operation.",
     .examples = "# List running operations\n"
                 "keyway-cli ops list"},

    {"ops watch", "Follow a slot migration until it finishes",
     .description = "Shows the progress of the running slot migration. Ctrl-C stops watching, but the "
                    "migration continues.",
     .examples = "# Wait for the slot migration to finish\n"
                 "keyway-cli ops watch",
     .exit_codes = MIGRATION_EXIT_CODES},

    {"ops pause", "Pause the slot migration",
     .description = "No further slots migrate until you run `keyway-cli ops resume`.",
     .examples = "# Pause during peak hours\n"
                 "keyway-cli ops pause"},

    {"ops resume", "Resume a paused slot migration",
     .description = "Continues the migration from where `keyway-cli ops pause` stopped it.",
     .examples = "# Resume the migration\n"
                 "keyway-cli ops resume"},

    {"ops cancel", "Cancel the slot migration",
     .description = "Finishes the slots that are partly migrated and skips the rest. Slots that have already "
                    "migrated stay on their new shard.",
     .examples = "# Cancel the migration\n"
                 "keyway-cli ops cancel"},

    {"host", "Take a host out of service, and put it back",
     .description = "Prepares a host for maintenance. See docs/operate/maintenance.md."},

    {"host drain", "Move primaries, leadership and clients off a host",
     .usage = "[HOST] [--force] [--shutdown] [--timeout S] [options]",
     .description =
         "Replaces the host's primaries with planned failovers, moves the metadata leadership, and drains its "
         "proxies. HOST is an address without a port, and defaults to this host. The command changes "
         "nothing if the cluster cannot do without the host.\n\n"
         "The host stays drained until you resume it, even if it reboots. Its processes keep running, and "
         "its replicas can still replace a primary that fails.",
     .examples = "# Check whether the cluster can do without this host\n"
                 "keyway-cli host drain --dry-run\n\n"
                 "# Drain another host\n"
                 "keyway-cli host drain 10.0.0.12",
     .exit_codes = "0    The host can shut down\n"
                   "1    The drain is unsafe, or did not finish\n"
                   "3    The host is drained, but stopping it would cause an outage"},

    {"host resume", "Put a drained host back into service", .usage = "[HOST] [--boot] [options]",
     .description = "Makes the host's proxies report ready, and lets failback return primaries to it. HOST is an "
                    "address without a port, and defaults to this host.",
     .examples = "# Resume a host after maintenance\n"
                 "keyway-cli host resume 10.0.0.12"},

    {"proxy", "List, drain, upgrade and remove proxies",
     .description = "Manages the proxies (keyway-proxy). See docs/operate/restart.md."},

    {"proxy list", "List the registered proxies", .usage = "[--json] [options]",
     .description = "Shows the address, state, version and ID of each proxy that is registered with the metadata "
                    "service.",
     .examples = "# List the proxies\n"
                 "keyway-cli proxy list --meta 10.0.0.1:7380"},

    {"proxy drain", "Move the clients off a proxy",
     .usage = "HOST:PORT [--delay SECONDS] [--redirect HOST[:PORT]]\n"
              "  [options]\n"
              "HOST:PORT --cancel [options]",
     .description = "Makes the proxy fail /readyz, waits for load balancers to notice, and then closes its client "
                    "connections between requests. Open transactions may finish first. The command returns when "
                    "those connections are closed.\n\n"
                    "The proxy keeps running, and serves any client that still connects to it. Stop it, or pass "
                    "--cancel to put it back into service. You can repeat the command at any time.",
     .examples = "# Drain a proxy before you reboot its host\n"
                 "keyway-cli proxy drain 10.0.0.14:7379\n\n"
                 "# Also send clients that support maintenance notifications to another address\n"
                 "keyway-cli proxy drain 10.0.0.14:7379 --redirect redis.example.com:7379\n\n"
                 "# Put the proxy back into service\n"
                 "keyway-cli proxy drain 10.0.0.14:7379 --cancel",
     .exit_codes = "0    The connections were closed, or --cancel succeeded\n"
                   "1    The proxy is unreachable, or another command canceled the drain\n"
                   "130  You pressed Ctrl-C, and the drain is still running"},

    {"proxy upgrade", "Restart a proxy without disconnecting its clients", .usage = "HOST:PORT [options]",
     .description = "Runs a hot restart. The proxy starts the binary that is installed on its host, and hands it "
                    "the ports and the client connections. TLS connections are drained instead. If the new process "
                    "fails, the old one keeps serving. See docs/operate/restart.md.",
     .examples = "# Switch to a newly installed version, or apply a changed configuration\n"
                 "keyway-cli proxy upgrade 10.0.0.14:7379",
     .exit_codes = "0    The new process has taken over\n"
                   "1    The proxy is unreachable, or the hot restart failed"},

    {"proxy remove", "Remove the registration of a proxy that is gone", .usage = "PROXY [--force] [options]",
     .description = "Tells the metadata service that a proxy has stopped permanently, so that failovers "
                    "no longer wait for it. PROXY is its address or ID. A proxy that shuts down "
                    "cleanly removes itself, and any other expires after 30 seconds.\n\n"
                    "The command fails if the proxy still responds.",
     .examples = "# Remove a proxy whose host was destroyed\n"
                 "keyway-cli proxy remove 10.0.0.14:7379 --meta 10.0.0.1:7380"},

    {"meta", "Manage, back up and restore the metadata service",
     .description = "Manages the nodes of the metadata service (keyway-meta) and the state that they store. "
                    "Make one membership change at a time."},

    {"meta list", "List the metadata nodes", .usage = "[--json] [options]",
     .description = "Shows each node's ID, address, role and replication progress.",
     .examples = "# List the nodes and find the leader\n"
                 "keyway-cli meta list --meta 10.0.0.1:7380"},

    {"meta add", "Add a metadata node", .usage = "ID HOST:PORT[:RAFTPORT] [options]",
     .description = "Adds a voting member. First start the new node with 'join yes', an empty data directory, "
                    "and an ID that this service has never used. RAFTPORT defaults to PORT + 10000.",
     .examples = "# Add node 4\n"
                 "keyway-cli meta add 4 10.0.0.4:7380 --meta 10.0.0.1:7380"},

    {"meta remove", "Remove a metadata node", .usage = "ID [options]",
     .description = "Removes the node permanently. Its ID cannot be reused. If the node is running, it exits.",
     .examples = "# Remove node 2\n"
                 "keyway-cli meta remove 2 --meta 10.0.0.1:7380"},

    {"meta transfer", "Transfer leadership to another metadata node", .usage = "[ID] [options]",
     .description = "Makes node ID the leader. Without an ID, the current leader chooses its successor. Run "
                    "this before you stop the leader for maintenance.",
     .examples = "# Make node 3 the leader\n"
                 "keyway-cli meta transfer 3 --meta 10.0.0.1:7380"},

    {"meta finalize", "Finish an upgrade, which ends rollback", .usage = "[--yes] [options]",
     .description = "Activates the newest format level of the metadata service. Run it as the last step of an upgrade, "
                    "once you no longer need to roll back. The previous release then cannot read the metadata or new "
                    "backups. Every metadata node must be running the new version.",
     .examples = "# Finalize the upgrade\n"
                 "keyway-cli meta finalize --meta 10.0.0.1:7380"},

    {"meta backup", "Save the metadata service's state to a file", .usage = "FILE [--force] [options]",
     .description = "Saves the slot map, cluster-wide settings, users, key families, scripts and locks. The "
                    "file does not contain Redis data. To save both, run `keyway-cli backup`.",
     .examples = "# Back up the metadata\n"
                 "keyway-cli meta backup meta.backup --meta 10.0.0.1:7380"},

    {"meta restore", "Restore a backup into an empty metadata service", .usage = "FILE [options]",
     .description = "Loads a file written by `keyway-cli meta backup`. The metadata service must be new and "
                    "empty.",
     .examples = "# Restore the metadata\n"
                 "keyway-cli meta restore meta.backup --meta 10.0.0.1:7380"},

    /* ---- manage application features */
    {"families", "Manage key families, which keep related keys in one slot",
     .description = "A key family adds a hash tag to matching key names in database 0, so that multi-key "
                    "commands work without application changes. The default action is 'list'. The 'check' "
                    "action connects to the Redis nodes instead of a proxy, and has its own options."},

    {"families list", "List the key families", .description = "Shows the pattern and rules of each family.",
     .examples = "# List the families\n"
                 "keyway-cli families list"},

    {"families set", "Create or change a key family",
     .usage = "NAME PATTERN [RULE ...] [--force] [options]\n"
              "NAME preset PRESET [prefix TEXT] [RULE ...]\n"
              "  [--force] [options]",
     .description = "Applies the family on all proxies. " FAMILY_MOVE "\n\n"
                    "PATTERN is the stored key name, with braces around the hash tag. PRESET is bullmq, "
                    "bullmq-flows, rq, leaderboard, limiter or stream. Add 'prefix TEXT' if your keys do not "
                    "use the preset's default prefix. RULE is one of:\n\n"
                    "  tag required      Reject keys without a hash tag instead of adding one\n"
                    "  tag warn          Count keys without a hash tag instead of adding one\n"
                    "  stream-maxlen N   Add MAXLEN ~ N to XADD commands that have no limit\n"
                    "  member-max BYTES  Count sorted set members that are longer than BYTES\n"
                    "  script-budget MS  Count scripts that take longer than MS milliseconds\n"
                    "  durable off       Do not wait for replicas, so a failover can lose writes\n"
                    "  durable LEVEL     Require auto, in-sync or a number of replicas",
     .examples = "# Keep all keys of each rate limiter in one slot\n"
                 "keyway-cli families set limiter 'limiter:{*}:*'\n\n"
                 "# Use the preset for BullMQ\n"
                 "keyway-cli families set jobs preset bullmq"},

    {"families learn", "Keep the keys of a job queue in one slot",
     .usage = "LIBRARY PREFIX [--max-pause SECONDS] [options]",
     .description =
         "Creates the family that Keyway would learn by itself, for a queue that needs a longer pause or that "
         "'family-learning' excludes. LIBRARY is agenda, arq, bullmq (also for Bull), celery, docket, dramatiq, "
         "groupmq, kue, "
         "laravel, rq, saq, sidekiq or sidekiq-unique-jobs. PREFIX starts the names of the queue's keys and has no "
         "final colon, "
         "as in bull:mail, queues:default or rq. It is queue for sidekiq, and unacked for celery. Commands on the "
         "queue's keys wait for the last changes. "
         "No key is lost, and no name changes for clients.",
     .examples = "# Accept a pause of up to 10 seconds for a BullMQ queue\n"
                 "keyway-cli families learn bullmq bull:mail --max-pause 10"},

    {"families del", "Delete a key family", .usage = "NAME [--force] [options]",
     .description = "Removes the family from all proxies. Unless it was learned, its stored names stay reserved "
                    "until you release them. " FAMILY_MOVE,
     .examples = "# Delete the family named limiter\n"
                 "keyway-cli families del limiter"},

    {"families release", "Let clients use the stored names of a deleted key family", .usage = "NAME [options]",
     .description = "The nodes reject the stored names of a deleted family, so that a proxy that has missed the "
                    "deletion cannot write to them. Release the names only if your applications need them, and "
                    "no proxy has been cut off since the deletion.",
     .examples = "# Allow keys such as limiter:{42}:hour again\n"
                 "keyway-cli families release limiter"},

    {"families cancel", "Stop all pending changes of the key families",
     .description = "Keeps the previous families, and deletes the copies that have been made.",
     .examples = "# Stop a move that takes too long\n"
                 "keyway-cli families cancel"},

    {"families check", "Find keys that violate their family's rules",
     .usage = "[HOST:PORT] [--family DEFINITION ...]\n"
              "  [--share PERCENT] [options]",
     .description = "Scans every shard at a limited rate. Reports keys that lack a required hash tag, keys "
                    "that are inaccessible because they were written before their family existed, and slots "
                    "that a family has overloaded.\n\n" WITHOUT_META
                    " Without the metadata service, pass each family with --family.",
     .examples = "# Check the existing families\n"
                 "keyway-cli families check\n\n"
                 "# Preview the effect of a new family\n"
                 "keyway-cli families check --family 'limiter limiter:{*}:*'",
     .exit_codes = "0  No problems were found\n"
                   "1  At least one shard could not be scanned\n"
                   "3  Problems were found"},

    {"lock", "Run a command under a distributed lock, or inspect locks",
     .description = "Locks are stored in the metadata service. You can hold one while a command runs, see the ones "
                    "that applications hold, and release one that is stuck."},

    {"lock run", "Run a command while holding a lock",
     .usage = "NAME [--no-wait | --wait DURATION] [--skip-status N]\n"
              "  [--lease DURATION] [--grace DURATION] [--hold DURATION] [options]\n"
              "  -- COMMAND [ARGUMENT ...]",
     .description =
         "Waits for the lock, runs COMMAND while renewing the lease, and releases the lock. COMMAND gets the "
         "fencing token in KEYWAY_LOCK_TOKEN, and receives the termination signals that are sent to keyway-cli.\n\n"
         "If the lease cannot be renewed, the command's process group gets SIGTERM and then SIGKILL, before the "
         "lease can expire. It is also stopped if the lock is released by force. See docs/develop/locks.md.",
     .examples = "# Run a migration on one host at a time\n"
                 "keyway-cli lock run migrate -- ./manage.py migrate\n\n"
                 "# From cron on every host, run a job on only one of them\n"
                 "keyway-cli lock run report --no-wait --hold 5m --skip-status 0 -- ./report",
     .exit_codes = "75   The lock is held, so the command was skipped\n"
                   "124  The lock was lost, so the command was stopped\n"
                   "125  The lock could not be requested, so the command did not run\n"
                   "126  The command is not executable\n"
                   "127  The command was not found\n"
                   "Otherwise, the command's own status, or 128 plus the signal that killed it"},

    {"lock list", "List the locks that have holders or waiters", .usage = "[--json] [options]",
     .description = "Shows each lock's kind, its holder, and the number of holders and waiters.",
     .examples = "# List the locks\n"
                 "keyway-cli lock list"},

    {"lock info", "Show a lock's holders, fencing tokens and waiters", .usage = "NAME [--json] [options]",
     .description = "Reads the current state of the lock from the leader.",
     .examples = "# Show the lock named nightly-report\n"
                 "keyway-cli lock info nightly-report"},

    {"lock release", "Forcibly release a lock", .usage = "NAME [--owner OWNER] [options]",
     .description = "Takes the lock from its current holders and grants it to the next waiter.\n\n"
                    "The previous holder is not notified and may keep writing. Stop it first, unless the "
                    "protected resource checks fencing tokens. See docs/develop/locks.md.",
     .examples = "# Release a lock whose holder is stuck\n"
                 "keyway-cli lock release nightly-report"},

    {"lock watch", "Print a line whenever a lock's holder changes", .usage = "NAME [options]",
     .description = "Polls the lock every 200ms until you press Ctrl-C, so it can miss a holder that releases "
                    "the lock sooner.",
     .examples = "# Follow the lock named nightly-report\n"
                 "keyway-cli lock watch nightly-report"},

    {"library", "Load or list Keyway's built-in functions",
     .description = "Keyway includes a library of Redis functions that applications call with FCALL. See "
                    "docs/develop/functions.md."},

    {"library load", "Load the library on every shard",
     .description = "Loads the version that is bundled with this keyway-cli, replacing any version that is "
                    "already loaded.",
     .examples = "# Load or upgrade the library through the proxy on 10.0.0.1\n"
                 "keyway-cli library load --proxy 10.0.0.1:7379"},

    {"library list", "List the loaded functions with their keys and arguments",
     .description = "Also reports if the loaded library differs from the version that is bundled with this "
                    "keyway-cli.",
     .examples = "# List the functions\n"
                 "keyway-cli library list"},

    {"library print", "Print the library's Lua source",
     .description = "Prints the source in the form that FUNCTION LOAD accepts. Does not connect to a proxy.",
     .examples = "# Save the source to a file\n"
                 "keyway-cli library print > keyway.lua"},

    {"transactions", "List cross-slot transactions, and retry or abort a parked one",
     .description = "A transaction is parked when a node has failed twice while running it. Its keys then stay "
                    "locked. The default action is 'list'."},

    {"transactions list", "List the transactions that hold locks",
     .description = "Shows up to 10 locked keys per shard. ATTEMPTS counts those that a node did not survive. The "
                    "state is uncommitted, running, waiting (for another transaction's key) or parked. Only a "
                    "parked transaction or an endless script needs your decision. The list also names the script "
                    "that holds the token for undeclared keys.",
     .examples = "# Find a parked transaction\n"
                 "keyway-cli transactions list"},

    {"transactions retry", "Run a parked transaction once more", .usage = "ID [options]",
     .description = "Fix the cause first, because the node may fail again. The command waits up to 15 seconds for "
                    "a proxy to finish the transaction.",
     .examples = "# Retry after adding memory to the node\n"
                 "keyway-cli transactions retry 1767225600500-866-N-4f1c.0.2a/0.1"},

    {"transactions abort", "Drop the remaining writes of a parked transaction, or end a script",
     .usage = "ID [--yes] [options]",
     .description =
         "Shows which shards have applied their writes, asks for confirmation, and releases the locks. "
         "Applied writes are not undone. A running script fails at its next call, and its client gets an error.",
     .examples = "# See what an abort would leave behind\n"
                 "keyway-cli transactions abort 1767225600500-866-N-4f1c.0.2a/0.1 --dry-run"},

    /* ---- migrate and back up */
    {"assess", "Check how a Redis server's workload would run on Keyway", .usage = "SOURCE | --file FILE [options]",
     .description = "Samples the commands of SOURCE (HOST:PORT) with MONITOR, including those that scripts run. "
                    "Reports whether more shards would help, the commands that Keyway would reject, the cross-slot "
                    "operations and their fixes, and the hottest keys. It needs no Keyway cluster, and prints key "
                    "names but no values.\n\n"
                    "MONITOR can halve a busy server's throughput while it runs. See docs/migrate/assess.md.",
     .examples = "# Sample a server for 10 seconds\n"
                 "keyway-cli assess 10.0.0.5:6379\n\n"
                 "# Read the saved output of redis-cli monitor\n"
                 "keyway-cli assess --file capture.txt",
     .exit_codes = "0  Keyway supports all commands that were found\n"
                   "1  The server or the file cannot be read\n"
                   "3  Keyway would reject some commands",
     .has_source = true},

    {"import", "Migrate data from a running Redis server or cluster", .usage = "SOURCE [options]",
     .description = "Copies the keys and functions of SOURCE (HOST:PORT) into Keyway, verifies them, and replicates "
                    "changes until you cut over. The source stays online. To cut over, leave the import running, and "
                    "run the same command with --switch on the same host. The import survives lost connections, but "
                    "cannot be resumed once it has stopped.",
     .examples = "# Copy all databases and keep them in sync\n"
                 "keyway-cli import 10.0.0.5:6379 --proxy 10.0.0.1:7379\n\n"
                 "# Cut over: copy the last changes and make the source read-only\n"
                 "keyway-cli import 10.0.0.5:6379 --proxy 10.0.0.1:7379 --switch\n\n"
                 "# Delete what a stopped import has copied, and start over\n"
                 "keyway-cli import 10.0.0.5:6379 --proxy 10.0.0.1:7379 --flush-target\n\n"
                 "# Copy an entire Redis Cluster\n"
                 "keyway-cli import 10.0.0.5:6379 --cluster --proxy 10.0.0.1:7379",
     .exit_codes = "0  All keys are copied and replicated. With --switch, SOURCE is read-only.\n"
                   "1  The import or the cutover failed, or the cutover was already done\n"
                   "3  --dry-run found something that cannot be copied",
     .has_source = true},

    {"import verify", "Compare the source of an import with Keyway", .usage = "SOURCE [options]",
     .description = "Compares every key's value and TTL, the groups and pending entries of streams, and the "
                    "functions. It may pause writes briefly. If the source receives writes, run it on the host of the "
                    "running import.",
     .examples = "# Check the copy after the cutover\n"
                 "keyway-cli import verify 10.0.0.5:6379 --proxy 10.0.0.1:7379",
     .has_source = true,
     .exit_codes = "0  Both sides are equal, and Keyway's replicas have the data\n"
                   "1  The comparison failed\n"
                   "3  Keys or functions differ"},

    {"export", "Copy all data to a standalone Redis server", .usage = "TARGET [options]",
     .description = "Copies every database and function library to TARGET (HOST:PORT), with the key names that "
                    "applications use. It then replicates changes until you cut over, as `keyway-cli import` does. The "
                    "cluster stays online. A stopped export cannot be resumed.",
     .examples = "# Copy the data and keep it in sync\n"
                 "keyway-cli export 10.0.0.5:6379 --proxy 10.0.0.1:7379\n\n"
                 "# Cut over: copy the last changes and make the cluster read-only\n"
                 "keyway-cli export 10.0.0.5:6379 --proxy 10.0.0.1:7379 --switch\n\n"
                 "# After an import, keep the old server up to date\n"
                 "keyway-cli export 10.0.0.5:6379 --proxy 10.0.0.1:7379 --reverse",
     .exit_codes = "0  All keys are copied and replicated. With --switch, Keyway is read-only.\n"
                   "1  The export or the cutover failed, or the cutover was already done"},

    {"export verify", "Compare the target of an export with Keyway", .usage = "TARGET [options]",
     .description = "Works like `keyway-cli import verify`, and may pause writes briefly.",
     .examples = "# Check the copy after the cutover\n"
                 "keyway-cli export verify 10.0.0.5:6379 --proxy 10.0.0.1:7379",
     .exit_codes = "0  Both sides are equal\n"
                   "1  The comparison failed\n"
                   "3  Keys or functions differ"},

    {"backup", "Save the data and metadata of the cluster to a directory",
     .usage = "DIRECTORY [--timeout SECONDS] [options]",
     .description = "Downloads a point-in-time snapshot of all shards over the network, and saves it with the "
                    "users, key families and settings. Writes pause while the primaries fork. The backup contains "
                    "every cross-slot transaction completely or not at all.\n\n"
                    "DIRECTORY must be new or empty. If its name is only a word, write it as ./NAME.",
     .examples = "# Back up the cluster\n"
                 "keyway-cli backup /var/backups/keyway/monday --meta 10.0.0.1:7380"},

    {"backup follow", "Keep a log of all writes, with a restore point every second",
     .usage = "DIRECTORY [--remote REMOTE | --upload COMMAND]\n"
              "  [--keep DURATION] [--base-every DURATION] [options]",
     .description =
         "Saves a snapshot of each shard, and then its replication stream, until it is stopped. It never "
         "pauses or confirms a write. `keyway-cli restore --until` can then bring back any second.\n\n"
         "Run it as a service, in the same site as the cluster. DIRECTORY must be new or empty, or have this "
         "cluster's log, which it continues. A cluster can have one follower.",
     .examples = "# Keep a week of restore points, here and in S3\n"
                 "keyway-cli backup follow /var/backups/keyway-log --remote s3:backups/log"},

    {"backup unfollow", "Stop warning that the backup log has no follower", .usage = "[options]",
     .description = "Run it after you have stopped `keyway-cli backup follow` permanently. It deletes no files.",
     .examples = "# Stop monitoring the log\n"
                 "keyway-cli backup unfollow --meta 10.0.0.1:7380"},

    {"backup list", "List the restore points of a log, or the backups in a directory", .usage = "DIRECTORY [options]",
     .description = "DIRECTORY can be an rclone remote. It does not connect to a cluster.",
     .examples = "# Show the times that can be restored\n"
                 "keyway-cli backup list /var/backups/keyway-log\n\n"
                 "# Show the uploaded backups\n"
                 "keyway-cli backup list s3:backups/nightly"},

    {"backup search", "Find writes in a log, and the time to go back to",
     .usage = "DIRECTORY [--match PATTERN] [--command NAME]\n"
              "  [--since TIME] [--until TIME] [options]",
     .description =
         "Shows each write with the restore points before and after it. Pass the first to `keyway-cli restore "
         "--until`. The log has the effects of commands, so a script appears as its writes, and an expired "
         "key as DEL or UNLINK. DIRECTORY can be an rclone remote. It does not connect to a cluster.",
     .examples = "# Find out when the carts were deleted\n"
                 "keyway-cli backup search s3:backups/log --match 'cart:*' --command DEL"},

    {"backup verify", "Check that a backup or a log is complete and intact", .usage = "DIRECTORY [options]",
     .description =
         "Compares every file with its checksum, and reads every key of a backup. DIRECTORY can be an rclone "
         "remote. It does not connect to a cluster.",
     .examples = "# Check a backup after copying it\n"
                 "keyway-cli backup verify /var/backups/keyway/monday"},

    {"backup record", "Set the backup age metric from a backup", .usage = "DIRECTORY [--local-only] [options]",
     .description = "Run it after `backup --no-record`, once the backup is stored safely.",
     .examples = "# Record an uploaded backup\n"
                 "keyway-cli backup record /var/backups/keyway/monday"},

    {"restore", "Load a backup, or some of its keys, into a running cluster",
     .usage = "DIRECTORY [--until TIME] [--match PATTERN] [--replace]\n"
              "  [options]",
     .description =
         "Verifies the backup, then restores its keys, functions, users, key families and settings. The "
         "cluster can have any number of shards. Fencing tokens continue above all earlier ones.\n\n"
         "Clients get LOADING until the restore has finished. If it is interrupted, run it again, or run `keyway-cli "
         "restore --abandon` to serve the incomplete data.\n\n"
         "With --match, restores only the matching keys, and your applications can keep running. Each key appears "
         "atomically, and existing keys are skipped. The pattern applies to the names that your application uses. You "
         "can then also pass an RDB file of one of the cluster's nodes instead of DIRECTORY.\n\n"
         "With --until, DIRECTORY is a log of `keyway-cli backup follow`, which a temporary server on this host "
         "replays. DIRECTORY can be an rclone remote.",
     .examples = "# Bring back a deleted key\n"
                 "keyway-cli restore /var/backups/keyway/monday --match board:weekly\n\n"
                 "# Bring back the carts as they were at one second\n"
                 "keyway-cli restore /var/backups/keyway-log --match 'cart:*' \\\n"
                 "  --until 2027-01-31T14:05:09Z\n\n"
                 "# Restore into a new, empty cluster\n"
                 "keyway-cli restore /var/backups/keyway/monday --meta 10.0.0.1:7380\n\n"
                 "# Replace all data in a cluster\n"
                 "keyway-cli restore /var/backups/keyway/monday --replace --meta 10.0.0.1:7380"},

    {"snapshot", "Save a consistent snapshot on the disks of the primaries",
     .description = "Pauses writes on all primaries, starts a background save on each, and resumes writes as "
                    "soon as they have forked. Each primary writes an RDB file to its own disk. The command "
                    "lists these files, and you must copy them to your backup storage.\n\n"
                    "For a backup that `keyway-cli restore` can load, run `keyway-cli backup` instead.",
     .examples = "# Take a snapshot and list the files to copy\n"
                 "keyway-cli snapshot --meta 10.0.0.1:7380"},

    /* ---- development */
    {"local", "Run a development cluster on this host",
     .description = "Runs Redis shards, metadata nodes and a proxy on the loopback interface, without TLS. To "
                    "run several clusters at once, give each its own --dir and --port."},

    {"local up", "Start a local cluster, or restart an existing one",
     .usage = "[--shards N] [--replicas N] [--meta N] [--port PORT]\n"
              "  [--bind ADDRESSES] [--server PROGRAM] [--no-module]\n"
              "  [--spares N] [--timeout SECONDS] [options]",
     .description = "Starts the Redis nodes, metadata nodes and proxy in the background. If the directory "
                    "already contains a cluster, restarts it with its data. The Redis nodes get the settings of "
                    "`keyway-cli node config`, including its users if KEYWAY_CLUSTER_PASSWORD is set. Each "
                    "start rewrites the configuration files, so set other directives in the environment.\n\n"
                    "With the default proxy port, the metadata nodes listen on port 7380 and up. The port for "
                    "cluster-aware clients, such as ioredis.Cluster, is the proxy port plus 100. In other "
                    "cases, or if a port is taken, a free port is chosen. Run `keyway-cli local status` to see "
                    "the addresses.",
     .examples = "# Start three shards and a proxy on 127.0.0.1:7379\n"
                 "keyway-cli local up\n\n"
                 "# Start a second cluster that uses Valkey\n"
                 "keyway-cli local up --dir /tmp/valkey --port 8379 --server valkey-server"},

    {"local down", "Stop a local cluster", .usage = "[--wipe] [options]",
     .description = "Stops the processes that `keyway-cli local up` started. Keeps the data unless you pass "
                    "--wipe.",
     .examples = "# Stop the cluster\n"
                 "keyway-cli local down\n\n"
                 "# Stop the cluster and delete its data\n"
                 "keyway-cli local down --wipe"},

    {"local status", "Show the processes of a local cluster", .usage = "[--json] [options]",
     .description = "Lists the Redis nodes, metadata nodes and proxy with their addresses and states.",
     .examples = "# Check whether the cluster is running\n"
                 "keyway-cli local status",
     .exit_codes = "0  The cluster is healthy\n"
                   "1  The cluster is degraded\n"
                   "3  The cluster is not running\n"
                   "4  The cluster is down: some slots are unavailable"},

    {"completion", "Generate a bash completion script", .usage = "bash",
     .description = "Prints a script that completes the commands, actions and options of keyway-cli. Only bash "
                    "is supported.",
     .examples = "# Enable completion in this shell. Add the line to ~/.bashrc to keep it.\n"
                 "source <(keyway-cli completion bash)"},

    {0},
};
