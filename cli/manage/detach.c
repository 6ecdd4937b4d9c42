/*
 * `keyway-cli detach`: the metadata service forgets the cluster; the cluster
 * itself runs on. Asks first, unless --yes. Nothing happens on any other
 * answer than yes, nor where nobody can answer.
 *
 * With --nodes it does without the service, when that is gone for good: it gives the Redis nodes their own elections
 * back, which otherwise the leader does.
 */
#include <stdio.h>
#include <string.h>
#include <strings.h>

#include "base/base.h"
#include "cli/lib/cluster.h"
#include "cli/lib/command.h"
#include "cli/lib/help.h"
#include "cli/lib/redis_node.h"
#include "cli/lib/reply.h"
#include "cli/lib/report.h"
#include "cli/manage/meta.h"

enum { OPT_YES = KW_CLI_META_OPT_LAST + 1, OPT_NODES, OPT_USER };
enum { ANSWER_MS = 2000, SERVICE_MS = 1000, DETACH_MS = 10000 };

static const struct kw_cli_option options[] = {
    {"yes", NULL, "Skip the confirmation prompt", OPT_YES, 0},
    {"nodes", "HOST:PORT",
     "Reconfigure the cluster directly, starting from this Redis node. Use this only if the metadata service is "
     "permanently lost.",
     OPT_NODES, 0},
    KW_CLI_LOGIN_OPTION(OPT_USER),
    KW_CLI_META_OPTIONS,
};

struct request {
    struct kw_cli_meta_target target;
    struct kw_cli_login login;
    const char *nodes; /* borrowed from argv; NULL: by the metadata service */
    bool yes;
};

static int parse(struct request *request, int argc, char **argv, bool *leave) {
    struct kw_cli_args args = {
        .argc = argc, .argv = argv, .command = "detach", .options = options, .option_count = KW_ARRAY_LEN(options)};
    int id;
    *leave = true;
    while ((id = kw_cli_args_next(&args)) != KW_CLI_ARGS_END) {
        if (kw_cli_meta_target_option(&request->target, id, args.value)) continue;
        switch (id) {
        case KW_CLI_ARGS_HELP: return kw_cli_help(&args);
        case OPT_YES: request->yes = true; break;
        case OPT_NODES: request->nodes = args.value; break;
        case OPT_USER: request->login.user = args.value; break;
        case KW_CLI_ARGS_WORD:
            kw_report_error("Unexpected argument '%s'. See `keyway-cli detach --help`.", args.value);
            return KW_EXIT_USAGE;
        default: return KW_EXIT_USAGE;
        }
    }
    if (!kw_cli_login_complete(&request->login)) return KW_EXIT_USAGE;
    *leave = false;
    return KW_EXIT_OK;
}

/* True when the answer is yes. */
static bool confirm(const redisReply *status) {
    char answer[16] = "";
    long long shards = kw_cli_map_int(status, "shards", 0), nodes = kw_cli_map_int(status, "nodes", 0);
    (void)printf("Detach cluster %s (%lld shard%s, %lld node%s)? The metadata service will stop managing its failover "
                 "and sending its slot map to the proxies. [y/N] ",
                 kw_cli_map_text(status, "cluster"), shards, KW_CLI_PLURAL(shards), nodes, KW_CLI_PLURAL(nodes));
    (void)fflush(stdout);
    bool answered = fgets(answer, sizeof(answer), stdin) != NULL;
    answer[strcspn(answer, "\r\n")] = '\0';
    if (strcasecmp(answer, "y") == 0 || strcasecmp(answer, "yes") == 0) return true;
    (void)printf("%sNo changes were made%s.\n", answered ? "" : "\n",
                 answered ? "" : ". Pass --yes to skip the confirmation");
    return false;
}

/* `failures` lists the nodes whose settings the leader could not restore. */
static int report_detached(const redisReply *failures) {
    if (kw_cli_list_len(failures) == 0) {
        (void)printf("Detached the cluster. It is still running and now uses Redis Cluster's built-in failover.\n"
                     "To attach it again, run `keyway-cli attach HOST:PORT`.\n");
        return KW_EXIT_OK;
    }
    for (size_t i = 0; i < kw_cli_list_len(failures); i++)
        kw_report_error("Cannot restore the settings of node %s.", kw_cli_reply_text(kw_cli_list_at(failures, i)));
    kw_report_error("The cluster is detached, but automatic failover may stay disabled on these nodes. Fix the errors, "
                    "then run `keyway-cli detach --nodes HOST:PORT`.");
    return KW_EXIT_DEGRADED;
}

static int run(struct kw_cli_meta_link *link, const struct kw_cli_meta_target *target, bool yes) {
    redisReply *status = kw_cli_meta_ask(link, KW_CLI_META_LEADER, "STATUS", NULL);
    if (status == NULL) return kw_cli_meta_failed(link, target, "detach");
    int code = KW_EXIT_FAILED;
    if (kw_cli_map_int(status, "attached", 0) == 0) {
        kw_report_error("Cannot detach: no cluster is attached.");
    } else if (yes || confirm(status)) {
        redisReply *reply = kw_cli_meta_ask(link, KW_CLI_META_WRITE, "DETACH", "REPORT", NULL);
        if (reply == NULL) {
            code = kw_cli_meta_failed(link, target, "detach");
        } else {
            code = report_detached(reply);
            freeReplyObject(reply);
        }
    }
    freeReplyObject(status);
    return code;
}

/* ---- without the service */

/* A service that lives would not notice, and promote a replica beside the one that the nodes elect. */
static bool is_served(const struct kw_cli_meta_target *target, const struct kw_topology *topo) {
    struct kw_cli_meta_link *link = kw_cli_meta_link_new(target);
    struct kw_cli_cluster cluster = {0};
    bool served = false;
    kw_cli_meta_link_limit(link, SERVICE_MS);
    cluster.nodes = kw_cli_meta_ask(link, KW_CLI_META_LEADER, "NODES", NULL);
    for (unsigned i = 0; i < topo->node_count && !served; i++) {
        served = kw_cli_cluster_by_id(&cluster, topo->nodes[i].id) != NULL;
    }
    if (served)
        kw_report_error("The metadata service at %s is still running and manages this cluster. Run `keyway-cli detach` "
                        "without --nodes.",
                        kw_cli_meta_link_node(link));
    kw_cli_cluster_deinit(&cluster);
    kw_cli_meta_link_free(link);
    return served;
}

static int release(const struct kw_topology *topo, const struct kw_cli_login *login) {
    unsigned released = 0;
    for (unsigned i = 0; i < topo->node_count; i++) {
        struct kw_seed seed = {.port = topo->nodes[i].port};
        struct kw_cli_redis_node node;
        (void)snprintf(seed.host, sizeof(seed.host), "%s", topo->nodes[i].host);
        if (kw_cli_redis_node_open(&node, &seed, login, ANSWER_MS) != 0) continue;
        released += kw_cli_redis_node_release(&node);
        kw_cli_redis_node_close(&node);
    }
    (void)printf("Restored Redis Cluster's built-in failover on %u of %u nodes.%s\n", released, topo->node_count,
                 released < topo->node_count ? " Run this command again when the errors above are fixed." : "");
    return released < topo->node_count ? KW_EXIT_FAILED : KW_EXIT_OK;
}

static int release_from(const struct request *request) {
    struct kw_cli_redis_node node;
    struct kw_topology *topo = NULL;
    unsigned self;
    int code = KW_EXIT_FAILED;
    if (kw_cli_redis_node_open_at(&node, request->nodes, &request->login, ANSWER_MS) != 0) return code;
    if (kw_cli_redis_node_check(&node) == 0) topo = kw_cli_redis_node_topology(&node, &self, NULL);
    if (topo != NULL && !is_served(&request->target, topo)) code = release(topo, &request->login);
    kw_topology_unref(topo);
    kw_cli_redis_node_close(&node);
    return code;
}

int kw_cli_command_detach(int argc, char **argv) {
    struct request request = {0};
    bool leave;
    int code = parse(&request, argc, argv, &leave);
    if (leave) return code;
    struct kw_cli_meta_link *link = kw_cli_meta_open(&request.target, DETACH_MS);
    code = KW_EXIT_FAILED;
    if (link != NULL) code = request.nodes != NULL ? release_from(&request) : run(link, &request.target, request.yes);
    kw_cli_meta_close(link, &request.target);
    return code;
}
