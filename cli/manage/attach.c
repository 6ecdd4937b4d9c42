/*
 * `keyway-cli attach`: reads the topology of a running Redis Cluster from the first address that responds, sends it to
 * the metadata leader, and prints the shards. All checks run before anything is written.
 */
#include "cli/manage/attach.h"

#include <stdio.h>

#include "base/alloc.h"
#include "base/error.h"
#include "cli/inspect/status.h"
#include "cli/lib/cluster.h"
#include "cli/lib/command.h"
#include "cli/lib/redis_node.h"
#include "cli/lib/reply.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cli/manage/access_check.h"
#include "cluster/topology/topology.h"
#include "cluster/txn/learner.h"

static bool replace;

static const struct kw_cli_option options[] = {
    KW_CLI_LOGIN_OPTION,
    {"replace", NULL, "Replace the cluster that is currently attached", .flag = &replace},
    {0},
};

bool kw_cli_attach_has_address(const struct kw_cli_context *cli) {
    for (unsigned i = 0; i < cli->arg_count; i++) {
        if (cli->args[i][0] != '\0') return true;
    }
    return false;
}

int kw_cli_attach_addresses(const struct kw_cli_context *cli, struct kw_seed **nodes) {
    char why[256];
    struct kw_str list = {0};
    for (unsigned i = 0; i < cli->arg_count; i++) kw_str_printf(&list, "%s%s", list.len > 0 ? "," : "", cli->args[i]);
    int count = kw_seeds_parse(nodes, list.data, why, sizeof(why));
    if (count < 0) kw_report_error("Invalid node address: %s", why);
    kw_str_deinit(&list);
    return count < 0 ? -1 : count;
}

/* Probes each address until one responds. Returns 0 or an error that was reported. */
static int probe_cluster(const struct kw_cli_context *cli, struct kw_str *text) {
    struct kw_seed *nodes = NULL;
    int count = kw_cli_attach_addresses(cli, &nodes), rc = KW_EUNREACHABLE;
    for (int i = 0; i < count && rc == KW_EUNREACHABLE; i++) rc = kw_cli_attach_probe(&nodes[i], &cli->login, text);
    kw_free(nodes);
    return rc;
}

static int shards_show(struct kw_cli_meta_link *link, long long version) {
    struct kw_str out = {0};
    (void)kw_cli_cluster_wait_in_sync(link, NULL);
    redisReply *shards = kw_cli_meta_call(link, KW_CLI_META_LEADER, "SHARDS", NULL);
    redisReply *nodes = kw_cli_meta_call(link, KW_CLI_META_LEADER, "NODES", NULL);
    (void)printf("Attached the cluster: %zu shard%s, %zu node%s, slot map version %lld.\n\n", kw_cli_list_len(shards),
                 KW_CLI_PLURAL(kw_cli_list_len(shards)), kw_cli_list_len(nodes), KW_CLI_PLURAL(kw_cli_list_len(nodes)),
                 version);
    unsigned columns = kw_cli_screen_width();
    kw_cli_status_shards_print(shards, nodes, columns, &out);
    kw_cli_output(&out);
    freeReplyObject(shards);
    freeReplyObject(nodes);
    return KW_EXIT_OK;
}

static int send_attach(struct kw_cli_meta_link *link, const struct kw_str *text) {
    const char *option = replace ? "REPLACE" : NULL;
    redisReply *reply;
    do { /* a conflict means that the leader has just changed the map of the same cluster */
        reply = kw_cli_meta_call(link, KW_CLI_META_WRITE, "ATTACH", text->data, option, NULL);
    } while (reply == NULL && link->code == KW_ECONFLICT);
    int code = reply != NULL ? shards_show(link, kw_cli_reply_int(reply, 0)) : kw_cli_meta_failed(link, "attach");
    freeReplyObject(reply);
    return code;
}

/* Checks that the metadata nodes can use the Redis nodes that `text`, the output of CLUSTER NODES, lists. */
static bool check_access(struct kw_cli_meta_link *link, const struct kw_str *text) {
    struct kw_topo_view *view;
    struct kw_topology *topology = kw_cli_cluster_nodes_parse(text->data, text->len, "127.0.0.1", &view);
    if (view == NULL) return true; /* ATTACH rejects it */
    unsigned total = topology != NULL ? topology->node_count : 0, count = 0;
    struct kw_seed *nodes = kw_calloc(total + 1, sizeof(*nodes));
    for (unsigned i = 0; i < total; i++) {
        if (topology->nodes[i].port == 0 || topology->nodes[i].host[0] == '\0') continue;
        (void)snprintf(nodes[count].host, sizeof(nodes[count].host), "%s", topology->nodes[i].host);
        nodes[count++].port = topology->nodes[i].port;
    }
    bool passed = kw_cli_access_check(link, "attach", nodes, count);
    kw_free(nodes);
    kw_topology_unref(topology);
    kw_topo_view_free(view);
    return passed;
}

static void set_if_absent(struct kw_cli_meta_link *link, const char *name, const char *value) {
    redisReply *reply =
        kw_cli_meta_call(link, KW_CLI_META_WRITE, "PUT", "config", name, value, "EXPECT", "ABSENT", NULL);
    if (reply == NULL && link->code != KW_ECONFLICT) {
        kw_report_error("Cannot set '%s' for the new cluster: %s. Run `KEYWAY CONFIG SET %s %s` on a proxy.", name,
                        link->error, name, value);
    }
    freeReplyObject(reply);
}

void kw_cli_set_new_cluster_defaults(struct kw_cli_meta_link *link, bool has_module) {
    if (has_module) set_if_absent(link, "channels-spread", "yes");
    set_if_absent(link, KW_LEARNING_SETTING, "auto");
}

int kw_cli_attach_run(const struct kw_cli_context *cli, bool access_checked) {
    struct kw_str text = {0};
    bool ready = probe_cluster(cli, &text) == 0 && (access_checked || check_access(cli->meta, &text));
    int code = ready ? send_attach(cli->meta, &text) : KW_EXIT_FAILED;
    kw_str_deinit(&text);
    return code;
}

static bool check(struct kw_cli_context *cli) {
    if (kw_cli_attach_has_address(cli)) return true;
    kw_report_error(
        "Missing node address. Run `keyway-cli attach HOST:PORT` with the address of any Redis node in the cluster.");
    return false;
}

static int run(struct kw_cli_context *cli) {
    return kw_cli_attach_run(cli, false);
}

const struct kw_cli_command kw_cli_command_attach = {
    .name = "attach",
    .run = run,
    .options = options,
    .needs = KW_CLI_LOGIN | KW_CLI_META,
    .check = check,
    .max_args = KW_CLI_ANY_ARGS,
};
