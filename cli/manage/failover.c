/*
 * `keyway-cli failover`: gives a shard another primary. Happy path: find the shard in the map, have the leader of the
 * metadata service do it, say who is the primary now. The leader answers when it is done; its refusals come with the
 * reason, to which is added what helps.
 */
#include <stdio.h>
#include <string.h>

#include "base/base.h"
#include "base/clock.h"
#include "base/error.h"
#include "cli/lib/cluster.h"
#include "cli/lib/command.h"
#include "cli/lib/help.h"
#include "cli/lib/json.h"
#include "cli/lib/reply.h"
#include "cli/lib/report.h"
#include "cli/manage/meta.h"

/* A leader gives a failover up earlier; what takes longer is a leader that is gone. */
enum { TIMEOUT_MS = 20000 };
enum { OPT_TO = KW_CLI_META_OPT_LAST + 1, OPT_FORCE, OPT_JSON };

static const struct kw_cli_option options[] = {
    {"to", "NODE", "Promote this replica (default: the most up-to-date one)", OPT_TO, 0},
    {"force", NULL,
     "Promote immediately, even if the primary is unreachable. Writes that the replica has not received are lost.",
     OPT_FORCE, 0},
    {"json", NULL, "Print output as JSON", OPT_JSON, 0},
    KW_CLI_META_OPTIONS,
};

struct request {
    struct kw_cli_meta_target target;
    const char *shard, *to; /* borrowed from argv */
    bool force, json;
};

static int parse(struct request *request, int argc, char **argv, bool *leave) {
    struct kw_cli_args args = {
        .argc = argc, .argv = argv, .command = "failover", .options = options, .option_count = KW_ARRAY_LEN(options)};
    int id;
    *leave = true;
    while ((id = kw_cli_args_next(&args)) != KW_CLI_ARGS_END) {
        if (kw_cli_meta_target_option(&request->target, id, args.value)) continue;
        switch (id) {
        case KW_CLI_ARGS_HELP: return kw_cli_help(&args);
        case KW_CLI_ARGS_WORD:
            if (request->shard != NULL) {
                kw_report_error("Unexpected argument '%s'. See `keyway-cli failover --help`.", args.value);
                return KW_EXIT_USAGE;
            }
            request->shard = args.value;
            break;
        case OPT_TO: request->to = args.value; break;
        case OPT_FORCE: request->force = true; break;
        case OPT_JSON: request->json = true; break;
        default: return KW_EXIT_USAGE;
        }
    }
    if (request->shard == NULL) {
        kw_report_error("Missing shard. Run `keyway-cli failover SHARD` with a shard number or the address of any node "
                        "in the shard.");
        return KW_EXIT_USAGE;
    }
    *leave = false;
    return KW_EXIT_OK;
}

/* ---- the outcome */

/* What helps, by words of the leader's refusal (cluster/failover/plan.c). */
static const struct {
    const char *sign, *advice;
} advices[] = {
    {"without FORCE", "A failed primary is normally replaced automatically. To promote a replica now and lose any "
                      "unreplicated writes, pass --force"},
    {"no replica", "Add a replica with `keyway-cli node add HOST:PORT --replica-of NODE`"},
    {"are unreachable", "Restart a replica. If the primary is also down, restart the primary first"},
    {"loading", "Wait for a replica to finish loading its data, then try again"},
    {"in sync", "Wait for a replica to synchronize, then try again. The replica's log shows the progress"},
    {"catch up", "Try again when the write load is lower"},
    {"another failover", "Try again in a moment"},
    {"priority", "To allow promotion, run `CONFIG SET replica-priority 100` on a replica"},
    {"maxmemory", "Raise 'maxmemory' on a replica"},
    {"failover no", "To let Keyway manage failover, set 'failover yes' on the metadata nodes"},
    {"", "Run `keyway-cli status` to check the shard"}, /* the last: fits all */
};

static bool has_reachable_replica(const struct kw_cli_cluster *cluster, const redisReply *primary) {
    for (size_t i = 0; i < kw_cli_list_len(cluster->nodes); i++) {
        const redisReply *node = kw_cli_list_at(cluster->nodes, i);
        bool is_replica = node != primary && kw_cli_cluster_primary(cluster, node) == primary;
        if (is_replica && kw_cli_map_int(node, "reachable", -1) != 0) return true;
    }
    return false;
}

static int refused(struct kw_cli_meta_link *link, const struct request *request, const char *primary,
                   bool can_promote) {
    const char *why = kw_cli_meta_link_error(link);
    const char *begin = "cannot fail over: ";
    size_t row = 0;
    if (kw_cli_meta_link_code(link) != KW_EPROTOCOL) return kw_cli_meta_failed(link, &request->target, "failover");
    while (strstr(why, advices[row].sign) == NULL) row++;
    if (strncmp(why, begin, strlen(begin)) == 0) why += strlen(begin);
    const char *advice = advices[row].advice;
    if (!can_promote && strstr(advice, "--force") != NULL)
        advice = "The shard has no reachable replica to promote. Restart the primary";
    int why_len = (int)strlen(why);
    if (why_len > 0 && why[why_len - 1] == '.') why_len--;
    kw_report_error("Failover failed, and %s is still the primary: %.*s. %s.", primary, why_len, why, advice);
    return KW_EXIT_FAILED;
}

/* `took_ms`: from the question to the answer, so writes were held for less. */
static void succeeded(const struct request *request, const char *old, const char *fresh, unsigned long long took_ms) {
    if (request->json) {
        struct kw_str out = {0};
        kw_str_append_text(&out, "{\"primary\": ");
        kw_cli_json_text(&out, fresh);
        kw_str_append_text(&out, ", \"old_primary\": ");
        kw_cli_json_text(&out, old);
        kw_str_printf(&out, ", \"took_ms\": %llu}\n", took_ms);
        (void)fputs(out.data, stdout);
        kw_str_deinit(&out);
    } else {
        (void)printf("Promoted %s to primary, replacing %s. Writes were paused for less than %llums.\n", fresh, old,
                     took_ms + 1);
    }
}

/* ---- asking */

static redisReply *ask(struct kw_cli_meta_link *link, const redisReply *primary, const redisReply *to, bool force) {
    const char *words[5] = {"FAILOVER", kw_cli_map_text(primary, "id")};
    size_t lens[5];
    size_t count = 2;
    if (to != NULL) {
        words[count++] = "TO";
        words[count++] = kw_cli_map_text(to, "id");
    }
    if (force) words[count++] = "FORCE";
    for (size_t i = 0; i < count; i++) lens[i] = strlen(words[i]);
    return kw_cli_meta_ask_words(link, KW_CLI_META_ONCE, words, lens, count);
}

static int replace(struct kw_cli_meta_link *link, const struct request *request, const struct kw_cli_cluster *cluster,
                   const redisReply *primary, const redisReply *to) {
    const char *old = kw_cli_map_text(primary, "address");
    struct kw_cli_cluster now = {0};
    uint64_t begun_ms = kw_clock_ms();
    redisReply *reply = ask(link, primary, to, request->force);
    uint64_t took_ms = kw_clock_ms() - begun_ms;
    if (reply == NULL) return refused(link, request, old, has_reachable_replica(cluster, primary));
    freeReplyObject(reply);
    int code = KW_EXIT_FAILED;
    if (kw_cli_cluster_read(&now, link, &request->target, "failover")) {
        succeeded(request, old, kw_cli_cluster_owner(&now, kw_cli_cluster_first_slot(cluster, primary)), took_ms);
        code = KW_EXIT_OK;
    } else {
        kw_report_error("The failover itself completed. Run `keyway-cli status` to find the new primary.");
    }
    kw_cli_cluster_deinit(&now);
    return code;
}

static int run(struct kw_cli_meta_link *link, const struct request *request) {
    struct kw_cli_cluster cluster = {0};
    int code = KW_EXIT_FAILED;
    if (!kw_cli_cluster_read(&cluster, link, &request->target, "failover")) goto out;
    const redisReply *node = kw_cli_cluster_need(&cluster, request->shard);
    const redisReply *primary = node != NULL ? kw_cli_cluster_primary(&cluster, node) : NULL;
    const redisReply *to = node != primary ? node : NULL;
    if (request->to != NULL) to = kw_cli_cluster_need(&cluster, request->to);
    if (primary == NULL || (request->to != NULL && to == NULL)) goto out;
    if (to != NULL && (to == primary || kw_cli_cluster_primary(&cluster, to) != primary)) {
        kw_report_error(to == primary
                            ? "Node %s is already the primary."
                            : "Node %s is not a replica of that shard. Run `keyway-cli status` to list the replicas.",
                        kw_cli_map_text(to, "address"));
        goto out;
    }
    code = replace(link, request, &cluster, primary, to);
out:
    kw_cli_cluster_deinit(&cluster);
    return code;
}

int kw_cli_command_failover(int argc, char **argv) {
    struct request request = {0};
    bool leave;
    int code = parse(&request, argc, argv, &leave);
    if (leave) return code;
    struct kw_cli_meta_link *link = kw_cli_meta_open(&request.target, TIMEOUT_MS);
    code = link != NULL ? run(link, &request) : KW_EXIT_FAILED;
    kw_cli_meta_close(link, &request.target);
    return code;
}
