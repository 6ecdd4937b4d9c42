/*
 * `keyway-cli failover`: has the metadata leader promote a replica, and prints the new primary. The leader replies when
 * the failover has finished. If it rejects the request, its reason is printed with a suggested fix. The
 * actions `pause` and `resume` control automatic failover.
 */
#include <stdio.h>
#include <string.h>
#include <time.h>

#include "base/clock.h"
#include "base/error.h"
#include "cli/command/command.h"
#include "cli/connect/cluster.h"
#include "cli/lib/format.h"
#include "cli/lib/json.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cli/manage/offline_failover.h"
#include "cluster/redis_reply.h"

/* Longer than the leader's own failover timeout, so it expires only if the leader is gone. */
enum { TIMEOUT_S = 20 };

enum { ON_PROMOTE = 1, ON_PAUSE = 2, PAUSE_MAX_S = 7 * 24 * 3600 };

static const char *replica_name;
static unsigned pause_s;

static const struct kw_cli_option options[] = {
    {"to", "NODE",
     "Promote this replica (default: the most up-to-date one). To keep a restarted primary instead, pass its address "
     "and --force.",
     .string = &replica_name, .server = KW_CLI_SERVER_NODE, .actions = ON_PROMOTE},
    {"force", NULL,
     "Promote immediately, even if the primary is unreachable. Writes that the replica has not received are lost.",
     .flag = &kw_cli.force, .actions = ON_PROMOTE},
    {"for", "SECONDS", "Resume automatically after this time, such as 30m (default: pause until you resume)",
     .number = &pause_s, .min = 1, .max = PAUSE_MAX_S, .actions = ON_PAUSE},
    KW_CLI_JSON_OPTION(0),
    {0},
};

/* ---- Results */

/* Suggested fixes, matched by a substring of the leader's error (cluster/failover/). */
static const struct {
    const char *sign, *advice;
} hints[] = {
    {"may have more data", "Start a replica if you can. To keep the primary's data and overwrite that of its replicas, "
                           "add --to PRIMARY. To keep a replica's data instead, add --to REPLICA"},
    {"without FORCE", "A failed primary is normally replaced automatically. To promote a replica now and lose any "
                      "unreplicated writes, pass --force"},
    {"no replica", "Add a replica with `keyway-cli node add HOST:PORT --replica-of NODE`"},
    {"are unreachable", "Restart a replica. If the primary is also down, restart the primary first"},
    {"replica role", "If the primary is permanently lost and its predecessor has returned, see 'Promote a former "
                     "primary' in docs/operate/troubleshooting.md"},
    {"rejected writes", "Give a replica the primary's server release, modules and settings, and restart it"},
    {"loading", "Wait for a replica to finish loading its data, then try again"},
    {"in sync", "Wait for a replica to synchronize, then try again. The replica's log shows the progress"},
    {"catch up", "Try again when the write load is lower"},
    {"another failover", "Try again in a moment"},
    {"priority", "To allow promotion, run `CONFIG SET replica-priority 100` on a replica"},
    {"maxmemory", "Raise 'maxmemory' on a replica"},
    {"", "Run `keyway-cli status` to check the shard"}, /* matches any error, so it must be last */
};

static bool has_reachable_replica(const struct kw_cli_cluster *cluster, const redisReply *primary) {
    KW_REDIS_REPLY_FOREACH (node, cluster->nodes) {
        bool is_replica = node != primary && kw_cli_cluster_primary(cluster, node) == primary;
        if (is_replica && kw_redis_reply_map_int(node, "reachable", -1) != 0) return true;
    }
    return false;
}

static int report_rejection(struct kw_cli_meta_link *link, const char *primary, bool can_promote) {
    const char *why = link->error;
    const char *prefix = "cannot fail over: ";
    size_t row = 0;
    if (link->code != KW_EPROTOCOL) return kw_cli_meta_failed(link, "failover");
    while (strstr(why, hints[row].sign) == NULL) row++;
    if (strncmp(why, prefix, strlen(prefix)) == 0) why += strlen(prefix);
    const char *advice = hints[row].advice;
    if (!can_promote && strstr(advice, "--force") != NULL)
        advice = "The shard has no reachable replica to promote. Restart the primary";
    int why_len = (int)strlen(why);
    if (why_len > 0 && why[why_len - 1] == '.') why_len--;
    return KW_FAIL(KW_EXIT_FAILED, "Failover failed, and %s is still the primary: %.*s. %s.", primary, why_len, why,
                   advice);
}

/* `took_ms` covers the entire request, so it is an upper bound on the write pause. */
static void report_success(const struct kw_cli_context *cli, const char *old, const char *promoted,
                           unsigned long long took_ms) {
    const redisReply *before = kw_redis_reply_find_map(cli->cluster.nodes, "address", promoted);
    bool stale = cli->force && kw_cli_cluster_is_out_of_sync(before);
    if (cli->json) {
        kw_cli_json_print(json_pack("{so so sI sb sI}", "primary", kw_json_text(promoted), "old_primary",
                                    kw_json_text(old), "took_ms", took_ms, "stale", stale, "stale_ms",
                                    stale ? kw_redis_reply_map_int(before, "stale_ms", -1) : -1));
        return;
    }
    if (strcmp(old, promoted) == 0) {
        (void)printf("Kept %s as the primary. Its replicas will copy it.\n", old);
        return;
    }
    (void)printf("Promoted %s to primary, replacing %s. Writes were paused for less than %llums.\n", promoted, old,
                 took_ms + 1);
    if (stale)
        (void)printf("It was not in sync. It lacks %s from before the old primary last responded.\n",
                     kw_cli_cluster_data_age(before).text);
}

/* ---- Request */

static const redisReply *send_failover(struct kw_cli_meta_link *link, const redisReply *primary, const redisReply *to,
                                       bool force) {
    KW_ASSERT(!kw_cli_change_is_dry_run());
    const char *id = kw_redis_reply_map_string(primary, "id"), *option = force ? "FORCE" : NULL;
    if (to == NULL) return kw_cli_meta_call(link, KW_CLI_META_ONCE, "FAILOVER", id, option, NULL);
    return kw_cli_meta_call(link, KW_CLI_META_ONCE, "FAILOVER", id, "TO", kw_redis_reply_map_string(to, "id"), option,
                            NULL);
}

/* Returns true if the request was cut off by a leader change, so that the failover may still happen. */
static bool has_lost_leader(const struct kw_cli_meta_link *link) {
    return link->code == KW_EINDOUBT || strstr(link->error, "on the new leader") != NULL;
}

/* Waits until the new leader has finished or abandoned the failover. Returns false if that remains unknown. */
static bool wait_for_outcome(struct kw_cli_meta_link *link) {
    enum { POLL_MS = 50 };
    uint64_t deadline_ms = kw_clock_ms() + TIMEOUT_S * 1000ULL;
    do {
        const redisReply *ops = kw_cli_meta_call(link, KW_CLI_META_LEADER, "OPS", NULL);
        if (ops != NULL && kw_redis_reply_find_map(ops, "kind", "failover") == NULL) return true;
        kw_process_pause_ms(POLL_MS);
    } while (kw_clock_ms() < deadline_ms);
    return false;
}

/* Returns an enum kw_exit. After a leader change, it repeats the request only if the shard still has its primary. */
static int request_failover(const struct kw_cli_context *cli, const redisReply *primary, const redisReply *to) {
    enum { ATTEMPTS = 3 };
    const char *old = kw_redis_reply_map_string(primary, "address");
    for (unsigned attempt = 0; attempt < ATTEMPTS; attempt++) {
        if (send_failover(cli->meta, primary, to, cli->force) != NULL) return KW_EXIT_OK;
        if (!has_lost_leader(cli->meta))
            return report_rejection(cli->meta, old, has_reachable_replica(&cli->cluster, primary));

        kw_report_progress("Lost the metadata leader. Waiting for the result of the failover.");
        struct kw_cli_cluster now = {0};
        bool is_known = wait_for_outcome(cli->meta) && kw_cli_cluster_read(&now, cli->meta, cli->command);
        const char *owner = kw_cli_cluster_owner(&now, kw_cli_cluster_first_slot(&cli->cluster, primary));
        bool is_unchanged = strcmp(owner, old) == 0;
        bool is_wanted = to != NULL ? strcmp(owner, kw_redis_reply_map_string(to, "address")) == 0 : owner[0] != '\0';
        kw_cli_cluster_deinit(&now);
        if (is_known && is_wanted && !is_unchanged) return KW_EXIT_OK;
        /* A forced failover discards writes, so only the operator may repeat it. */
        if (!is_known || !is_unchanged || cli->force) break;
    }
    return KW_FAIL(KW_EXIT_FAILED, "The failover may or may not have taken effect, because the metadata leader was "
                                   "lost. Run `keyway-cli status` to check.");
}

static bool announce(const struct kw_cli_context *cli, const redisReply *primary, const redisReply *to) {
    const char *old = kw_redis_reply_map_string(primary, "address");
    if (to == primary) return kw_cli_change("keep %s as the primary and overwrite the data of its replicas", old);
    return kw_cli_change("promote %s to replace %s%s",
                         to != NULL ? kw_redis_reply_map_string(to, "address") : "the best replica", old,
                         cli->force ? ", losing any writes that the replica lacks" : "");
}

static int fail_over(const struct kw_cli_context *cli, const redisReply *primary, const redisReply *to) {
    const char *old = kw_redis_reply_map_string(primary, "address");
    struct kw_cli_cluster now = {0};
    if (cli->dry_run && to != primary && !has_reachable_replica(&cli->cluster, primary))
        return KW_FAIL(KW_EXIT_FAILED, "Cannot replace %s: its shard has no reachable replica.", old);
    if (!announce(cli, primary, to)) return KW_EXIT_OK;
    uint64_t begun_ms = kw_clock_ms();
    if (request_failover(cli, primary, to) != KW_EXIT_OK) return KW_EXIT_FAILED;
    uint64_t took_ms = kw_clock_ms() - begun_ms;
    int code = KW_EXIT_FAILED;
    if (kw_cli_cluster_read(&now, cli->meta, "failover")) {
        const char *promoted = kw_cli_cluster_owner(&now, kw_cli_cluster_first_slot(&cli->cluster, primary));
        const char *id = kw_redis_reply_map_string(kw_redis_reply_find_map(now.nodes, "address", promoted), "id");
        if (!cli->force) (void)kw_cli_cluster_wait_in_sync(cli->meta, id);
        report_success(cli, old, promoted, took_ms);
        code = KW_EXIT_OK;
    } else {
        kw_report_error("The failover itself completed. Run `keyway-cli status` to find the new primary.");
    }
    kw_cli_cluster_deinit(&now);
    return code;
}

static int run(struct kw_cli_context *cli) {
    const struct kw_cli_cluster *cluster = &cli->cluster;
    if (!kw_cli_cluster_read(&cli->cluster, cli->meta, cli->command)) {
        if (cli->meta->code != KW_EPROTOCOL)
            kw_report_error("If the metadata service is down, run `keyway-cli failover offline REPLICA` instead.");
        return KW_EXIT_FAILED;
    }
    const redisReply *primary = kw_cli_cluster_require_primary(cluster, cli->args[0]);
    const redisReply *node = kw_cli_cluster_find(cluster, cli->args[0]);
    const redisReply *to = node != primary ? node : NULL;
    if (replica_name != NULL) to = kw_cli_cluster_require(cluster, replica_name);
    if (primary == NULL || (replica_name != NULL && to == NULL)) return KW_EXIT_FAILED;
    if (to == NULL || ((to != primary || cli->force) && kw_cli_cluster_primary(cluster, to) == primary))
        return fail_over(cli, primary, to);
    return KW_FAIL(KW_EXIT_FAILED,
                   to == primary
                       ? "Node %s is already the primary."
                       : "Node %s is not a replica of that shard. Run `keyway-cli status` to list the replicas.",
                   kw_redis_reply_map_string(to, "address"));
}

/* ---- Pausing */

static int pause_failover(struct kw_cli_context *cli) {
    char end[32] = "";
    struct tm utc;
    time_t until = (time_t)(kw_clock_wall_us() / 1000000 + pause_s);
    if (!kw_cli_change("pause automatic failover")) return KW_EXIT_OK;
    const char *ms = pause_s ? KW_CLI_NUMBER(pause_s * 1000ULL) : NULL;
    const redisReply *reply = kw_cli_meta_call(cli->meta, KW_CLI_META_WRITE, "FAILOVER", "PAUSE", ms, NULL);
    if (!kw_cli_command_meta_succeeded(cli, reply)) return KW_EXIT_FAILED;
    if (gmtime_r(&until, &utc) != NULL) (void)strftime(end, sizeof(end), "%Y-%m-%dT%H:%M:%SZ", &utc);
    if (cli->json)
        kw_cli_json_print(json_pack("{sb ss?}", "paused", true, "until", pause_s ? end : NULL));
    else
        (void)printf("Paused automatic failover until %s. A primary that fails is not replaced until then.\n",
                     pause_s ? end : "you run `keyway-cli failover resume`");
    return KW_EXIT_OK;
}

static int resume_failover(struct kw_cli_context *cli) {
    if (!kw_cli_change("resume automatic failover")) return KW_EXIT_OK;
    const redisReply *reply = kw_cli_meta_call(cli->meta, KW_CLI_META_WRITE, "FAILOVER", "RESUME", NULL);
    if (reply == NULL) return kw_cli_meta_failed(cli->meta, cli->command);
    bool was_paused = kw_redis_reply_int(reply, 0) != 0;
    if (cli->json)
        kw_cli_json_print(json_pack("{sb sb}", "paused", false, "was_paused", was_paused));
    else
        (void)puts(was_paused ? "Resumed automatic failover." : "Automatic failover is not paused.");
    return KW_EXIT_OK;
}

static const struct kw_cli_option offline_options[] = {
    {"force", NULL,
     "Promote without the primary, which you must have stopped. Writes that the replica has not received are lost.",
     .flag = &kw_cli.force},
    KW_CLI_LOGIN_OPTION,
    {0},
};

static const struct kw_cli_command actions[] = {
    {"offline", kw_cli_offline_failover_run, .options = offline_options, .needs = KW_CLI_LOGIN,
     .server = KW_CLI_SERVER_NODE, .min_args = 1, .max_args = 1, .synopsis = "REPLICA",
     .interrupted = "Writes may stay paused for 7 seconds. Run ROLE on the replica to check whether it was promoted."},
    {"pause", pause_failover, ON_PAUSE, .needs = KW_CLI_CLUSTER, .synopsis = "[--for SECONDS]",
     .interrupted = KW_CLI_IN_DOUBT("status")},
    {"resume", resume_failover, .needs = KW_CLI_CLUSTER, .synopsis = "", .interrupted = KW_CLI_IN_DOUBT("status")},
    {0},
};

const struct kw_cli_command kw_cli_failover_command = {
    .name = "failover",
    .server = KW_CLI_SERVER_NODE,
    .run = run,
    .bit = ON_PROMOTE,
    .actions = actions,
    .action_anywhere = true,
    .options = options,
    .needs = KW_CLI_META,
    .timeout_s = TIMEOUT_S,
    .interrupted = "The metadata leader finishes a failover that has started. Run `keyway-cli status` before you "
                   "repeat the command, because it would fail over again.",
    .min_args = 1,
    .max_args = 1,
    .missing_args =
        "Missing shard. Run `keyway-cli failover SHARD` with a shard ID or the address of any node in the shard.",
};
