/* The --help pages that follow those of help_pages.c. */
#include "cli/command/help.h"

const struct kw_cli_help_page kw_cli_help_pages_tools[] = {
    /* ---- migrate and back up */
    {
        .name = "import",
        .summary = "Migrate data from a running Redis server or cluster",
        .usage = "SOURCE [options]",
        .description =
            "Copies every key in every database of SOURCE (HOST:PORT) and its functions into Keyway, and then "
            "keeps replicating changes until you press Ctrl-C. The source stays online. If "
            "the import is interrupted, run the same command in the same directory to resume.",
        .examples = "# Copy all databases and keep them in sync\n"
                    "keyway-cli import 10.0.0.5:6379 --proxy 10.0.0.1:7379\n\n"
                    "# Cut over: copy the last changes and make the source read-only\n"
                    "keyway-cli import 10.0.0.5:6379 --proxy 10.0.0.1:7379 --switch\n\n"
                    "# Copy an entire Redis Cluster\n"
                    "keyway-cli import 10.0.0.5:6379 --cluster --proxy 10.0.0.1:7379",
        .exit_codes = "0  All keys are copied and replicated. With --switch, SOURCE is read-only.\n"
                      "1  The import failed or is incomplete, or the cutover was already done\n"
                      "3  --dry-run found something that cannot be copied",
        .redis_role = "the source, if it has none of its own",
    },
    {
        .name = "import verify",
        .summary = "Compare the source of an import with Keyway",
        .usage = "SOURCE [options]",
        .description = "Compares every key's value and TTL, the groups and pending entries of streams, and the "
                       "functions. It changes nothing. A key that is being written can differ, so run it while "
                       "neither side receives writes.",
        .examples = "# Check the copy after the cutover\n"
                    "keyway-cli import verify 10.0.0.5:6379 --proxy 10.0.0.1:7379",
        .redis_role = "the source, if it has none of its own",
        .exit_codes = "0  Both sides are equal, and Keyway's replicas have the data\n"
                      "1  The comparison failed\n"
                      "3  Keys or functions differ",
    },
    {
        .name = "export",
        .summary = "Copy all data to a standalone Redis server",
        .usage = "TARGET [options]",
        .description = "Copies every database and function library to TARGET (HOST:PORT), with the key names that "
                       "applications use. It then keeps replicating changes until you press "
                       "Ctrl-C. The cluster stays online. If the export is interrupted, run the same command in the "
                       "same directory to resume.",
        .examples = "# Copy the data and keep it in sync\n"
                    "keyway-cli export 10.0.0.5:6379 --proxy 10.0.0.1:7379\n\n"
                    "# Cut over: copy the last changes and make the cluster read-only\n"
                    "keyway-cli export 10.0.0.5:6379 --proxy 10.0.0.1:7379 --switch\n\n"
                    "# After an import, keep the old server up to date\n"
                    "keyway-cli export 10.0.0.5:6379 --proxy 10.0.0.1:7379 --reverse",
        .exit_codes = "0  All keys are copied and replicated. With --switch, Keyway is read-only.\n"
                      "1  The export failed or is incomplete, or the cutover was already done",
    },
    {
        .name = "export verify",
        .summary = "Compare the target of an export with Keyway",
        .usage = "TARGET [options]",
        .description = "Compares the same things as `keyway-cli import verify`. It changes nothing.",
        .examples = "# Check the copy after the cutover\n"
                    "keyway-cli export verify 10.0.0.5:6379 --proxy 10.0.0.1:7379",
        .exit_codes = "0  Both sides are equal\n"
                      "1  The comparison failed\n"
                      "3  Keys or functions differ",
    },
    {
        .name = "backup",
        .summary = "Save the data and metadata of the cluster to a directory",
        .usage = "DIRECTORY [--timeout SECONDS] [options]",
        .description = "Downloads a point-in-time snapshot of all shards over the network, and saves it with the "
                       "users, key families and settings. Writes pause while the primaries fork. The backup contains "
                       "every cross-slot transaction completely or not at all.\n\n"
                       "DIRECTORY must be new or empty. If its name is only a word, write it as ./NAME.",
        .examples = "# Back up the cluster\n"
                    "keyway-cli backup /var/backups/keyway/monday --meta 10.0.0.1:7380",
    },
    {
        .name = "backup verify",
        .summary = "Check that a backup is complete and intact",
        .usage = "DIRECTORY [options]",
        .description = "Compares every file with its checksum, and reads every key. It does not connect to a cluster.",
        .examples = "# Check a backup after copying it\n"
                    "keyway-cli backup verify /var/backups/keyway/monday",
    },
    {
        .name = "restore",
        .summary = "Load a backup into a running cluster",
        .usage = "DIRECTORY [--replace] [--dry-run] [options]",
        .description = "Verifies the backup, then restores its keys, functions, users, key families and settings. The "
                       "cluster can have any number of shards. Fencing tokens continue above all earlier ones.\n\n"
                       "Stop your applications first, because they would see partial data.",
        .examples = "# Restore into a new, empty cluster\n"
                    "keyway-cli restore /var/backups/keyway/monday --meta 10.0.0.1:7380\n\n"
                    "# Replace all data in a cluster\n"
                    "keyway-cli restore /var/backups/keyway/monday --replace --meta 10.0.0.1:7380",
    },
    {
        .name = "snapshot",
        .summary = "Save a consistent snapshot on the disks of the primaries",
        .description = "Pauses writes on all primaries, starts a background save on each, and resumes writes as "
                       "soon as they have forked. Each primary writes an RDB file to its own disk. The command "
                       "lists these files, and you must copy them to your backup storage.\n\n"
                       "For a backup that `keyway-cli restore` can load, run `keyway-cli backup` instead.",
        .examples = "# Take a snapshot and list the files to copy\n"
                    "keyway-cli snapshot --meta 10.0.0.1:7380",
    },

    /* ---- development */
    {
        .name = "local",
        .summary = "Run a development cluster on this host",
        .description = "Runs Redis shards, metadata nodes and a proxy on the loopback interface, without TLS. To "
                       "run several clusters at once, give each its own --dir and --port.",
    },
    {
        .name = "local up",
        .summary = "Start a local cluster, or restart an existing one",
        .usage = "[--shards N] [--replicas N] [--meta N] [--port PORT]\n"
                 "  [--bind ADDRESSES] [--server PROGRAM] [--no-module]\n"
                 "  [--spares N] [--timeout SECONDS] [options]",
        .description = "Starts the Redis nodes, metadata nodes and proxy in the background. If the directory "
                       "already contains a cluster, restarts it with its data. The Redis nodes get the settings of "
                       "`keyway-cli node config`, including its users if KEYWAY_CLUSTER_PASSWORD is set.\n\n"
                       "With the default proxy port, the metadata nodes listen on port 7380 and up. The port for "
                       "cluster-aware clients, such as ioredis.Cluster, is the proxy port plus 100. In other "
                       "cases, or if a port is taken, a free port is chosen. Run `keyway-cli local status` to see "
                       "the addresses.",
        .examples = "# Start three shards and a proxy on 127.0.0.1:7379\n"
                    "keyway-cli local up\n\n"
                    "# Start a second cluster that uses Valkey\n"
                    "keyway-cli local up --dir /tmp/valkey --port 8379 --server valkey-server",
    },
    {
        .name = "local down",
        .summary = "Stop a local cluster",
        .usage = "[--wipe] [options]",
        .description = "Stops the processes that `keyway-cli local up` started. Keeps the data unless you pass "
                       "--wipe.",
        .examples = "# Stop the cluster\n"
                    "keyway-cli local down\n\n"
                    "# Stop the cluster and delete its data\n"
                    "keyway-cli local down --wipe",
    },
    {
        .name = "local status",
        .summary = "Show the processes of a local cluster",
        .usage = "[--json] [options]",
        .description = "Lists the Redis nodes, metadata nodes and proxy with their addresses and states.",
        .examples = "# Check whether the cluster is running\n"
                    "keyway-cli local status",
        .exit_codes = "0  The cluster is healthy\n"
                      "1  The cluster is degraded\n"
                      "3  The cluster is not running\n"
                      "4  The cluster is down: some slots are unavailable",
    },
    {
        .name = "completion",
        .summary = "Generate a bash completion script",
        .usage = "bash",
        .description = "Prints a script that completes the commands, actions and options of keyway-cli. Only bash "
                       "is supported.",
        .examples = "# Enable completion in this shell. Add the line to ~/.bashrc to keep it.\n"
                    "source <(keyway-cli completion bash)",
    },
    {.name = NULL},
};
