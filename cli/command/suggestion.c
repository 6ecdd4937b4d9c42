/* Maps the options of redis-cli, its --cluster actions and the Redis commands to their equivalents. */
#include "cli/command/suggestion.h"

#include <string.h>

#include "base/arg.h"
#include "cluster/catalog/command.h"

static const struct {
    const char *words; /* separated by spaces */
    const char *advice;
} suggestions[] = {
    {"bigkeys memkeys keystats", "To find the largest keys, run `keyway-cli memory`."},
    {"hotkeys", "To find the busiest keys, run `keyway-cli hotkeys`."},
    {"slowlog commandlog",
     "To see the slowest commands, run `keyway-cli top`, or send `SLOWLOG GET` to a proxy with redis-cli."},
    {"stat stats latency latency-history latency-dist clients",
     "To watch throughput, latency and clients, run `keyway-cli top`."},
    {"monitor", "To watch the traffic, run `keyway-cli top`, or send `MONITOR` to a proxy with redis-cli."},
    {"info ping health role nodes replicas sentinel", "To see the nodes and their health, run `keyway-cli status`."},
    {"cluster", "To see the cluster, run `keyway-cli status`. `keyway-cli help` lists the commands that change it."},
    {"check fix", "To find problems and their fixes, run `keyway-cli doctor`."},
    {"log logs", "To see what has happened in the cluster, run `keyway-cli events`."},
    {"dbsize keyspace", "To count the keys, run `keyway-cli databases`."},
    {"keyslot", "To find a key's slot and shard, run `keyway-cli locate KEY`."},
    {"add-node meet", "To add a node, run `keyway-cli shard add` or `keyway-cli node add`."},
    {"del-node forget", "To remove a node, run `keyway-cli shard remove` or `keyway-cli node remove`."},
    {"replicaof slaveof replicate",
     "To add a replica, run `keyway-cli node add`. To copy another server, run `keyway-cli import`."},
    {"migrate", "To copy another server, run `keyway-cli import`. To move slots, run `keyway-cli reshard`."},
    {"rdb save bgsave", "To save the data, run `keyway-cli backup` or `keyway-cli snapshot`."},
};

const char *kw_cli_suggestion_find(const char *word) {
    word += strspn(word, "-");
    for (size_t i = 0; i < KW_ARRAY_LEN(suggestions); i++) {
        for (struct kw_arg rest = kw_arg_of(suggestions[i].words); rest.len > 0;) {
            struct kw_arg known = kw_arg_cut(&rest, ' ');
            if (known.len == strlen(word) && strncasecmp(known.data, word, known.len) == 0)
                return suggestions[i].advice;
        }
    }
    if (kw_command_lookup(word, strlen(word)) == NULL) return NULL;
    return "To run a Redis command, connect to a proxy with redis-cli, as in `redis-cli -p 7379`.";
}
