/* Stores, groups and prints the findings of `keyway-cli doctor`. All findings of one fault share a sentence. */
#include <string.h>

#include "cli/command/command.h"
#include "cli/connect/cluster.h"
#include "cli/doctor/doctor.h"
#include "cli/inspect/status.h"
#include "cli/lib/format.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cluster/nodes/node_info.h"
#include "cluster/nodes/release.h"
#include "cluster/nodes/server_module.h"
#include "cluster/redis_reply.h"
#include "cluster/restore.h"

enum { NAMED_MAX = 4 }; /* subjects listed in a sentence; the rest are only counted */

static const struct fault_texts {
    const char *code, *one, *several, *why;
} fault_texts[KW_FAULTS] = {
    [KW_FAULT_DOWN] =
        {"down", "", "",
         "Commands on keys in these slots fail. If all nodes of a shard have stopped, start its primary first, "
         "because it has the most recent data."},
    [KW_FAULT_HOST_DOWN] = {"host-down", "", "", "Keep the other hosts running until the cluster is healthy again."},
    [KW_FAULT_HOST_DRAINED] = {"host-drained", "", "", "The other hosts carry its load until then."},
    [KW_FAULT_LOADING] = {"loading", "is loading its data", "are loading their data",
                          "A node serves no keys during the load. " KW_CLI_LOADING_ADVICE},
    [KW_FAULT_RESTORE] = {"restore-unfinished", "has not finished", "has not finished",
                          "Clients get LOADING, and backups fail. " KW_RESTORE_ADVICE},
    [KW_FAULT_NO_LEASE] = {"no-lease", "has no lease", "have no lease",
                           "A primary without a lease rejects commands with keys. Start a majority of the metadata "
                           "nodes, and any replica that is down."},
    [KW_FAULT_WRITES] = {"writes-rejected", "", "", "Clients cannot write to the keys of this shard."},
    [KW_FAULT_FEW_REPLICAS] = {"metadata", "", "",
                               "Reads still work. Restart any replica that is down, or add one with `keyway-cli node "
                               "add HOST:PORT --replica-of NODE`."},
    [KW_FAULT_NODE_ACCESS] = {"metadata", "", "",
                              "The metadata service needs access to every Redis node to replace a primary that fails."},
    [KW_FAULT_SAFETY_STEP] = {"safety-step-failed", "", "", "The data is at risk until you fix this."},
    [KW_FAULT_RESTART] = {"restart-loses-data", "", "", "Fix this before the node restarts."},
    [KW_FAULT_PARKED] = {"transaction-parked", "has keys that a parked transaction has locked",
                         "have keys that a parked transaction has locked",
                         "A node failed twice while it ran that transaction. Commands on its keys, flushes and backups "
                         "fail until you retry or abort it."},
    [KW_FAULT_CERTIFICATE_EXPIRED] = {"certificate-expired", "", "", KW_CLI_CERTIFICATE_ADVICE},
    [KW_FAULT_CERTIFICATE_EXPIRING] = {"certificate-expiring", "", "", KW_CLI_CERTIFICATE_ADVICE},
    [KW_FAULT_METADATA] =
        {"metadata", "", "",
         "Automatic failover requires a majority of the metadata nodes, and each proxy must be able to reach them."},
    [KW_FAULT_FAILOVER_PAUSED] =
        {"failover-paused", "is paused", "is paused",
         "A primary that fails is not replaced. Resume failover when the maintenance is done."},
    [KW_FAULT_NO_OWNER] = {"slots-without-owner", "is unassigned", "are unassigned",
                           "Commands on keys in unassigned slots fail with CLUSTERDOWN. With "
                           "'cluster-require-full-coverage yes', all other keys are unavailable too."},
    [KW_FAULT_UNREACHABLE] = {"no-answer", "is unreachable", "are unreachable",
                              "The shard has one less copy of its data, and is unavailable if no copy is left. If the "
                              "node is running, check its SLOWLOG, the network and the password. Otherwise, check its "
                              "log and its free disk space, and start it."},
    [KW_FAULT_BUSY] = {"busy", "is busy", "are busy", KW_CLI_BUSY_ADVICE},
    [KW_FAULT_SLOW_COMMAND] = {"slow-command", "", "", "More shards or proxies do not help."},
    [KW_FAULT_NO_REPLICA] = {"no-replica", "has no replica", "have no replica",
                             "If the primary fails, its keys are unavailable until it restarts, and may be lost. Add a "
                             "replica, or restart one "
                             "that is down."},
    [KW_FAULT_NO_IN_SYNC] = {"no-in-sync-replica", "has no in-sync replica", "have no in-sync replica",
                             "New writes have only one copy. If the primary fails, its shard is unavailable or loses "
                             "them. The status shows which, and why no replica is in sync."},
    [KW_FAULT_STUCK] =
        {"replica-stuck", "cannot catch up with its primary", "cannot catch up with their primaries",
         "Such a replica needs a full synchronization, which Keyway starts at most once in five minutes."},
    [KW_FAULT_NO_CANDIDATE] = {"failover-blocked", "cannot fail over safely", "cannot fail over safely",
                               "If the primary fails, its shard is unavailable. Fix or restart the replicas."},
    [KW_FAULT_NOT_SAVED] = {"not-saved", "has persistence disabled", "have persistence disabled",
                            "A restart loses all keys on this node, so the shard then depends on its other nodes. "
                            "Unless the data is only a cache, enable persistence, also in the configuration file."},
    [KW_FAULT_SAVE_FAILED] =
        {"save-failed", "failed to write to disk", "failed to write to disk",
         "The node may reject all writes until a save succeeds. Free up space on its disk, and check that Redis can "
         "fork (set vm.overcommit_memory to 1). The node repeats its automatic saves by itself."},
    [KW_FAULT_NO_LINK] = {"replica-cut-off", "is disconnected from its primary",
                          "are disconnected from their primaries",
                          "New writes are not replicated and would be lost if the primary failed. Check the replica's "
                          "log. A wrong 'masterauth' is a common cause."},
    [KW_FAULT_SCRIPTS] = {"scripts-rejected", "cannot run scripts", "cannot run scripts",
                          "Scripts, slot migration and cross-slot operations fail on the shard. If an ACL denies the "
                          "script, grant the permission. Otherwise, fail over the shard, then restart the node."},
    [KW_FAULT_MODULE_MISSING] = {"module-missing", "has not loaded the Keyway module",
                                 "have not loaded the Keyway module",
                                 "Such a primary fails cross-slot writes. Without any version of the module, it also "
                                 "ignores locks, and a replica is not promoted. " KW_MODULE_FIX},
    [KW_FAULT_MODULE_ADVISED] =
        {"no-module", "has not loaded the Keyway module", "have not loaded the Keyway module",
         "Cross-slot writes need the metadata service, and the module on every node. " KW_MODULE_FIX},
    [KW_FAULT_MIXED_PRODUCTS] =
        {"mixed-servers", "runs Valkey in a cluster with Redis nodes", "run Valkey in a cluster with Redis nodes",
         "No keys migrate, and a replica that differs from its primary is not promoted. Restart the node that has "
         "changed with its previous server, or remove it. " KW_PRODUCT_ADVICE "."},
    [KW_FAULT_DUMP_FORMAT] = {"dump-format", "cannot read the DUMP format of another node",
                              "cannot read the DUMP format of other nodes",
                              "Slot migrations, full synchronizations and commands that copy values fail in that "
                              "direction. Upgrade all nodes to the same server version."},
    [KW_FAULT_SETTING_DRIFT] = {"setting-drift", "differs from a stored setting", "differ from the stored settings",
                                "The shard's behavior will change after a failover or restart. Apply the stored value, "
                                "or run `KEYWAY NODECONFIG DEL name` on a proxy to forget it."},
    [KW_FAULT_FULL_SYNC] =
        {"replica-copying", "is still synchronizing with its primary", "are still synchronizing with their primaries",
         "A replica cannot be promoted until its full synchronization finishes. Wait for it to finish."},
    [KW_FAULT_REPLICA_LAG] =
        {"replica-behind", "has high replication lag", "have high replication lag",
         "Unreplicated writes would be lost if the primary failed. Check the replica's CPU, disk and network."},
    [KW_FAULT_OPEN_SLOT] =
        {"slot-open", "is partially migrated, but no migration is running",
         "are partially migrated, but no migration is running",
         "The keys of such a slot are split between two shards, so multi-key commands on it can fail."},
    [KW_FAULT_FULL] = {"memory-full", "is close to its memory limit", "are close to their memory limits",
                       "At 'maxmemory', a node rejects writes with OOM or evicts keys. Raise the limit, or add a shard "
                       "with `keyway-cli shard add`."},
    [KW_FAULT_HOST_FULL] =
        {"machine-full", "is almost out of memory", "are almost out of memory",
         "The kernel may OOM-kill Redis or start swapping. Add memory to the host, or move data to other hosts."},
    [KW_FAULT_DISK_LOW] = {"disk-low", "is low on disk space", "are low on disk space",
                           "Saving needs space for a second copy of the data, and a node with a full disk rejects "
                           "writes. Free up space, or enlarge the disk."},
    [KW_FAULT_MEMORY_HIGH] =
        {"memory-high", "uses more than two-thirds of its memory limit",
         "use more than two-thirds of their memory limits",
         "A full node rejects writes, and migrating slots needs spare memory. Add a shard now with `keyway-cli shard "
         "add`, or raise 'maxmemory'. If other shards have room, run `keyway-cli rebalance`."},
    [KW_FAULT_CPU_HIGH] =
        {"cpu-high", "uses more than two-thirds of a CPU core", "each use more than two-thirds of a CPU core",
         "A shard runs its commands on one core, and migrating slots needs some of it. If this load is typical, add a "
         "shard with `keyway-cli shard add`. If other shards have room, run `keyway-cli rebalance`."},
    [KW_FAULT_EVICTS_WORK] = {"evicts-work", "may evict queues, locks or rate limit counters",
                              "may evict queues, locks or rate limit counters",
                              "When memory is full, jobs can disappear without an error and a second client can "
                              "acquire a held lock. Store these keys on nodes that do not evict."},
    [KW_FAULT_CLIENTS] =
        {"clients-full", "is close to its connection limit", "are close to their connection limits",
         "At 'maxclients', a node rejects new connections, including those from proxies and replicas."},
    [KW_FAULT_CLOCK] = {"clock", "has a clock that differs from the other nodes",
                        "have clocks that differ from the other nodes",
                        "Keys may expire too early or too late after a failover or slot migration. Check NTP on the "
                        "host with `chronyc tracking`."},
    [KW_FAULT_BACKUP_LOG] = {"backup-log", "", "", "Your backups and the earlier restore points are not affected."},
    [KW_FAULT_SAME_HOST] = {"same-machine", "is on the same host as all of its replicas",
                            "are on the same hosts as all of their replicas",
                            "If that host fails, the shard is unavailable. Add a replica on another host."},
    [KW_FAULT_DURABILITY] = {"not-durable", "", "", "By default, no automatic failover loses an acknowledged write."},
    [KW_FAULT_UNMANAGED] = {"not-attached", "", "", KW_CLI_UNMANAGED_ADVICE},
    [KW_FAULT_LOCAL_BACKUPS] = {"backups-on-one-host", "", "",
                                "If that host is lost, so are all backups. With Ansible, set 'keyway_backup_remote' to "
                                "upload them. If you copy them "
                                "yourself, run `keyway-cli backup record DIRECTORY` after each copy."},
    [KW_FAULT_BACKUP_LOG_GAP] =
        {"backup-log-gap", "", "",
         "The follower takes a new base by itself. To bridge longer outages, raise 'repl-backlog-size'."},
    [KW_FAULT_CROSS_SLOT] =
        {"cross-slot", "", "",
         "An operation on several slots is many times slower than on one. Run `keyway-cli advice` to list all "
         "such workloads."},
    [KW_FAULT_EVICTS] = {"evicts", "may evict keys", "may evict keys",
                         "Eviction is fine for a cache, but it can also delete queues, locks and rate limit counters."},
    [KW_FAULT_NO_LIMIT] = {"no-maxmemory", "has no 'maxmemory' limit", "have no 'maxmemory' limit",
                           "Memory use is unbounded, so the kernel may OOM-kill Redis. With a limit, a full node "
                           "rejects writes and keeps serving reads."},
    [KW_FAULT_UNEVEN_SLOTS] =
        {"uneven-slots", "has far more slots than average", "have far more slots than average",
         "An oversized shard runs out of CPU and memory before the others. Rebalance the cluster."},
    [KW_FAULT_UNEVEN_KEYS] = {"uneven-keys", "has far more keys than average", "have far more keys than average",
                              "The usual cause is a hash tag that puts many keys in one slot, which cannot be split. "
                              "List the largest slots to find it."},
    [KW_FAULT_UNEVEN_MEMORY] =
        {"uneven-memory", "uses far more memory than average", "use far more memory than average",
         "The usual causes are large keys and hash tags that put many keys in one slot. List the largest keys first."},
    [KW_FAULT_BIG_KEY] =
        {"big-key", "is a very large key", "are very large keys",
         "Reading all of a large key blocks every other client of its shard, and so can DEL. Use UNLINK instead. A "
         "migration copies the built-in types in parts while clients use them, but a key always stays on one shard."},
    [KW_FAULT_LIMITER] =
        {"limiter-without-ttl", "looks like a rate limit counter but has no TTL",
         "look like rate limit counters but have no TTL",
         "A client that reaches the limit stays blocked forever. This often happens when INCR succeeds and EXPIRE "
         "never runs. Run both in one script, or use a built-in function (`keyway-cli library list`)."},
    [KW_FAULT_LOCK] =
        {"lock-without-ttl", "looks like a lock but has no TTL", "look like locks but have no TTL",
         "If the holder crashes, the lock is never released. Acquire locks with SET NX PX or LOCK ACQUIRE."},
    [KW_FAULT_LIBRARY_STATE] = {"library-keeps-state", "is a function library that keeps state in a variable",
                                "are function libraries that keep state in variables",
                                "Each shard has its own value, and calls can reset it, so results can be wrong. Keep "
                                "the value in a key. If it "
                                "is only a cache, add the line '-- keyway:cache NAME' to the library."},
    [KW_FAULT_UNTESTED_SERVER] = {"untested-server", "runs a server release that Keyway is not tested with",
                                  "run server releases that Keyway is not tested with", KW_RELEASE_ADVICE},
    [KW_FAULT_SERVER_VERSION] = {"server-version", "runs an older server version than other nodes",
                                 "run an older server version than other nodes",
                                 "An older server may be unable to replicate from a newer primary. Upgrade the "
                                 "replicas first, run `keyway-cli failover`, then upgrade the former primaries."},
    [KW_FAULT_PROXY_VERSION] =
        {"proxy-version", "is a proxy whose version differs from this keyway-cli",
         "are proxies whose versions differ from this keyway-cli",
         "This is expected during an upgrade. Finish the upgrade so that all proxies behave the same way."},
    [KW_FAULT_NOT_FINALIZED] =
        {"upgrade-not-finalized", "", "",
         "The metadata service still writes the previous format, so you can roll back. Once all programs are upgraded "
         "and you no longer need that, run `keyway-cli meta finalize`. It cannot be undone."},
    [KW_FAULT_FORK] = {"slow-fork", "was blocked by a slow fork", "were blocked by slow forks",
                       "Redis forks for every background save and full synchronization. To shorten the pause, use "
                       "smaller shards and disable transparent huge pages."},
    [KW_FAULT_HUGE_PAGES] = {"huge-pages", "uses transparent huge pages", "use transparent huge pages",
                             "Transparent huge pages increase latency and memory use after each fork."},
};

/* ---- Adding findings */

static const char *text_of(const json_t *object, const char *name) {
    return json_string_value(json_object_get(object, name));
}

void kw_cli_doctor_findings_add(struct kw_cli_doctor *doctor, enum kw_cli_fault fault, const char *subject,
                                const char *detail, const char *command) {
    KW_ASSERT(fault < KW_FAULTS && fault_texts[fault].code != NULL);
    if (doctor->findings[fault] == NULL) doctor->findings[fault] = json_array();
    json_t *list = doctor->findings[fault];
    size_t low = 0, high = json_array_size(list);
    while (low < high) {
        size_t middle = (low + high) / 2;
        if (strverscmp(text_of(json_array_get(list, middle), "subject"), subject) > 0)
            high = middle;
        else
            low = middle + 1;
    }
    json_t *finding = json_pack("{so so so}", "subject", kw_json_text(subject), "detail",
                                kw_json_text(detail ? detail : ""), "command", kw_json_text(command ? command : ""));
    json_array_insert_new(list, low, finding);
}

void kw_cli_doctor_findings_add_node(struct kw_cli_doctor *doctor, enum kw_cli_fault fault, unsigned node,
                                     const char *detail, const char *command) {
    KW_ASSERT(node < doctor->pool->count);
    struct kw_str text = {0};
    if (command != NULL) kw_cli_node_pool_append_redis_cli(doctor->pool, node, &text);
    if (command != NULL) kw_str_append_text(&text, command);
    kw_cli_doctor_findings_add(doctor, fault, doctor->pool->nodes[node].topo->addr, detail, text.data);
    kw_str_deinit(&text);
}

/* ---- Grouping */

/* Appends the group of findings that one sentence describes. Takes the reference to `findings`. */
static void add_group(json_t *groups, const struct fault_texts *texts, const char *level, json_t *findings) {
    struct kw_str text = {0};
    size_t count = json_array_size(findings);
    for (size_t i = 0; i < count && i < NAMED_MAX; i++) {
        const json_t *finding = json_array_get(findings, i);
        kw_str_printf(&text, "%s%s", i > 0 ? ", " : "", text_of(finding, "subject"));
        if (text_of(finding, "detail")[0] != '\0') kw_str_printf(&text, " (%s)", text_of(finding, "detail"));
    }
    if (count > NAMED_MAX) kw_str_printf(&text, " and %zu more", count - NAMED_MAX);
    if (texts->one[0] != '\0') kw_str_printf(&text, " %s.", count > 1 ? texts->several : texts->one);
    json_array_append_new(groups, json_pack("{ss ss so ss so}", "code", texts->code, "level", level, "text",
                                            kw_json_text(text.data), "why", texts->why, "where", findings));
    kw_str_deinit(&text);
}

/* A fault without text in the table has subjects that are complete sentences, so each forms its own group. */
static void add_groups(json_t *groups, const struct fault_texts *texts, const char *level, json_t *findings) {
    if (findings != NULL && texts->one[0] != '\0') {
        add_group(groups, texts, level, json_incref(findings));
        return;
    }
    for (size_t i = 0; i < json_array_size(findings); i++)
        add_group(groups, texts, level, json_pack("[O]", json_array_get(findings, i)));
}

/* ---- Output */

static void group_print(const json_t *group, const char *mark, struct kw_str *out) {
    const json_t *findings = json_object_get(group, "where");
    KW_ASSERT(json_array_size(findings) > 0);
    const char *command = text_of(json_array_get(findings, 0), "command");
    kw_str_append_text(out, "\n");
    kw_cli_format_paragraph(out, mark, kw_arg_of(text_of(group, "text")));
    kw_cli_format_paragraph(out, "    ", kw_arg_of(text_of(group, "why")));
    if (command[0] == '\0') return;
    kw_str_printf(out, "      %s", command);
    if (json_array_size(findings) > 1 && strncmp(command, "redis-cli", 9) == 0)
        kw_str_printf(out, "   # repeat for the other%s", KW_CLI_PLURAL(json_array_size(findings) - 1));
    kw_str_append_text(out, "\n");
}

/* The problems are the first groups. */
static void print(const struct kw_cli_doctor *doctor, const json_t *groups, unsigned problems, struct kw_str *out) {
    unsigned advice = (unsigned)json_array_size(groups) - problems;
    if (problems == 0) kw_str_append_text(out, "No problems found");
    if (problems > 0) kw_str_printf(out, "%u problem%s found", problems, KW_CLI_PLURAL(problems));
    if (advice > 0) kw_str_printf(out, ", %u recommendation%s", advice, KW_CLI_PLURAL(advice));
    kw_str_printf(out, ". Checked %u shard%s, %u node%s", doctor->pool->shard_count,
                  KW_CLI_PLURAL(doctor->pool->shard_count), doctor->pool->count, KW_CLI_PLURAL(doctor->pool->count));
    if (doctor->pool->meta != NULL)
        kw_str_printf(out, ", %u %s", doctor->proxies, doctor->proxies == 1 ? "proxy" : "proxies");
    kw_str_printf(out, " and %llu of %llu key%s.\n", doctor->sampled, doctor->keys, KW_CLI_PLURAL(doctor->keys));
    for (unsigned i = 0; i < problems + advice; i++)
        group_print(json_array_get(groups, i), i < problems ? "  ! " : "  - ", out);
    if (kw_redis_reply_len(doctor->shards) > 0) {
        kw_str_append_text(out, "\n");
        kw_cli_status_exposure_print(doctor->shards, out);
    }
    if (doctor->skipped.len > 0) kw_str_append_text(out, "\nNot checked:\n");
    kw_cli_format_paragraphs(out, "  ? ", &doctor->skipped);
}

unsigned kw_cli_doctor_findings_report(const struct kw_cli_doctor *doctor) {
    struct kw_str out = {0};
    json_t *groups = json_array();
    enum kw_cli_fault fault = 0;
    for (; fault < KW_FAULT_SAME_HOST; fault++)
        add_groups(groups, &fault_texts[fault], "fault", doctor->findings[fault]);
    unsigned problems = (unsigned)json_array_size(groups);
    for (; fault < KW_FAULTS; fault++) add_groups(groups, &fault_texts[fault], "advice", doctor->findings[fault]);
    print(doctor, groups, problems, &out);
    json_t *json = json_pack("{si si si sI sI so si so so}", "faults", problems, "shards", doctor->pool->shard_count,
                             "nodes", doctor->pool->count, "keys", doctor->keys, "sampled", doctor->sampled, "findings",
                             groups, "unavailable_slots", doctor->unavailable_slots, "not_looked_at",
                             kw_cli_json_lines(&doctor->skipped), "failover", kw_cli_json_maps(doctor->shards));
    kw_cli_command_print_result(&out, json);
    return problems;
}
