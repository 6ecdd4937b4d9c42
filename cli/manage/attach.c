/*
 * `keyway-cli attach`: tells the metadata service of a running Redis Cluster.
 * Happy path: read the topology from the first address that answers, send it to
 * the leader, show the shards. Obstacles are reported before anything is written.
 */
#include "cli/manage/attach.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/error.h"
#include "cli/inspect/status.h"
#include "cli/lib/command.h"
#include "cli/lib/help.h"
#include "cli/lib/reply.h"
#include "cli/lib/report.h"
#include "cli/lib/table.h"
#include "cli/manage/access_check.h"
#include "cli/manage/meta.h"
#include "cluster/topology/topology.h"

enum { OPT_USER = KW_CLI_META_OPT_LAST + 1, OPT_REPLACE };

static const struct kw_cli_option options[] = {
    KW_CLI_LOGIN_OPTION(OPT_USER),
    {"replace", NULL, "Replace the cluster that is currently attached", OPT_REPLACE, 0},
    KW_CLI_META_OPTIONS,
};

void kw_cli_attach_address(struct kw_cli_attach_request *request, const char *address) {
    kw_str_printf(&request->addresses, "%s%s", request->addresses.len > 0 ? "," : "", address);
}

/* Returns an exit code; *leave: the command ends with it. */
static int parse(struct kw_cli_attach_request *request, int argc, char **argv, bool *leave) {
    struct kw_cli_args args = {
        .argc = argc, .argv = argv, .command = "attach", .options = options, .option_count = KW_ARRAY_LEN(options)};
    int id;
    *leave = true;
    while ((id = kw_cli_args_next(&args)) != KW_CLI_ARGS_END) {
        if (kw_cli_meta_target_option(&request->target, id, args.value)) continue;
        switch (id) {
        case KW_CLI_ARGS_HELP: return kw_cli_help(&args);
        case KW_CLI_ARGS_WORD: kw_cli_attach_address(request, args.value); break;
        case OPT_USER: request->login.user = args.value; break;
        case OPT_REPLACE: request->replace = true; break;
        default: return KW_EXIT_USAGE;
        }
    }
    if (request->addresses.len == 0) {
        kw_report_error("Missing node address. Run `keyway-cli attach HOST:PORT` with the address of any Redis node in "
                        "the cluster.");
        return KW_EXIT_USAGE;
    }
    if (!kw_cli_login_complete(&request->login)) return KW_EXIT_USAGE;
    *leave = false;
    return KW_EXIT_OK;
}

/* Asks the addresses in turn. 0, or an error that was reported. */
static int cluster_look(const struct kw_cli_attach_request *request, struct kw_str *text) {
    char why[256];
    struct kw_seed *nodes = NULL;
    int count = kw_seeds_parse(&nodes, request->addresses.data, why, sizeof(why));
    if (count < 0) {
        kw_report_error("Invalid node address: %s", why);
        return KW_EINVALID;
    }
    int rc = KW_EUNREACHABLE;
    for (int i = 0; i < count && rc == KW_EUNREACHABLE; i++) rc = kw_cli_attach_probe(&nodes[i], &request->login, text);
    kw_free(nodes);
    return rc;
}

static int shards_show(struct kw_cli_meta_link *link, long long version) {
    struct kw_str out = {0};
    unsigned columns;
    unsigned rows;
    redisReply *shards = kw_cli_meta_ask(link, KW_CLI_META_LEADER, "SHARDS", NULL);
    redisReply *nodes = kw_cli_meta_ask(link, KW_CLI_META_LEADER, "NODES", NULL);
    (void)printf("Attached the cluster: %zu shard%s, %zu node%s, slot map version %lld.\n\n", kw_cli_list_len(shards),
                 KW_CLI_PLURAL(kw_cli_list_len(shards)), kw_cli_list_len(nodes), KW_CLI_PLURAL(kw_cli_list_len(nodes)),
                 version);
    kw_cli_grid_terminal(&columns, &rows);
    kw_cli_status_shards_print(shards, nodes, columns, &out);
    (void)fputs(out.data, stdout);
    kw_str_deinit(&out);
    if (shards != NULL) freeReplyObject(shards);
    if (nodes != NULL) freeReplyObject(nodes);
    return KW_EXIT_OK;
}

static int hand_over(const struct kw_cli_attach_request *request, const struct kw_str *text) {
    struct kw_cli_meta_link *link = kw_cli_meta_link_new(&request->target);
    redisReply *reply = kw_cli_meta_ask(link, KW_CLI_META_WRITE, "ATTACH", text->data,
                                        request->replace ? "REPLACE" : (const char *)NULL, NULL);
    int code;
    if (reply == NULL) {
        code = kw_cli_meta_failed(link, &request->target, "attach");
    } else {
        code = shards_show(link, kw_cli_reply_int(reply, 0));
        freeReplyObject(reply);
    }
    kw_cli_meta_link_free(link);
    return code;
}

/* Checks that the metadata nodes can use the Redis nodes that `text`, the output of CLUSTER NODES, lists. */
static bool check_access(const struct kw_cli_attach_request *request, const struct kw_str *text) {
    struct kw_topo_view *view;
    if (request->access_checked) return true;
    if (kw_topo_view_parse(&view, text->data, text->len, "127.0.0.1") != 0) return true; /* ATTACH rejects it */
    const struct kw_topo_view *views[] = {view};
    struct kw_topology *topology = kw_topology_merge(views, 1, NULL);
    unsigned total = topology != NULL ? topology->node_count : 0, count = 0;
    struct kw_seed *nodes = kw_calloc(total + 1, sizeof(*nodes));
    for (unsigned i = 0; i < total; i++) {
        if (topology->nodes[i].port == 0 || topology->nodes[i].host[0] == '\0') continue;
        (void)snprintf(nodes[count].host, sizeof(nodes[count].host), "%s", topology->nodes[i].host);
        nodes[count++].port = topology->nodes[i].port;
    }
    bool passed = kw_cli_access_check(&request->target, "attach", nodes, count);
    kw_free(nodes);
    kw_topology_unref(topology);
    kw_topo_view_free(view);
    return passed;
}

int kw_cli_attach_run(const struct kw_cli_attach_request *request) {
    struct kw_str text = {0};
    bool ready = cluster_look(request, &text) == 0 && check_access(request, &text);
    int code = ready ? hand_over(request, &text) : KW_EXIT_FAILED;
    kw_str_deinit(&text);
    return code;
}

int kw_cli_command_attach(int argc, char **argv) {
    struct kw_cli_attach_request request = {0};
    bool leave;
    int code = parse(&request, argc, argv, &leave);
    if (!leave) {
        code = kw_cli_meta_target_resolve(&request.target) == 0 ? kw_cli_attach_run(&request) : KW_EXIT_FAILED;
        kw_cli_meta_target_deinit(&request.target);
    }
    kw_str_deinit(&request.addresses);
    return code;
}
