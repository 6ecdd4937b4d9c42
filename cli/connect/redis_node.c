/* Queries and reconfigures one Redis node through hiredis. Errors are reported here, so callers do not report them. */
#include "cli/connect/redis_node.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "cli/connect/link.h"
#include "cli/lib/change.h"
#include "cli/lib/report.h"
#include "cluster/node_list.h"
#include "cluster/nodes/node_config.h"
#include "cluster/nodes/node_info.h"
#include "cluster/nodes/server_module.h"
#include "cluster/redis_reply.h"

enum { HINT_SIZE = 192 };

bool kw_cli_redis_node_complete_login(struct kw_cli_login *login) {
    const struct kw_cli_login *stored = &kw_cli_credentials()->cluster;
    if (login->user == NULL) login->user = stored->user;
    login->password = stored->password;
    if (login->user == NULL || login->password != NULL) return true;
    return kw_report_error(
        "--username requires a password. Set 'cluster-password' in the credentials file, or " KW_CLI_PASSWORD_ENV ".");
}

/* Describes where the node's login comes from. Returns `out`. */
static const char *login_hint(const struct kw_cli_redis_node *node, char out[HINT_SIZE]) {
    const char *role = node->login.role;
    if (role == NULL)
        (void)snprintf(out, HINT_SIZE, KW_CLI_PASSWORD_HINT);
    else
        (void)snprintf(
            out, HINT_SIZE,
            "'%s-password' in the credentials file or --%s-password-file, and pass --%s-username for an ACL user.",
            role, role, role);
    return out;
}

/*
 * A TLS port closes or ignores a plaintext connection. Returns a sentence to append to `error` if that may have
 * happened on the source of an import or the target of an export, and otherwise "".
 */
static const char *tls_hint(const struct kw_cli_redis_node *node, const char *error, char out[HINT_SIZE]) {
    const char *role = node->login.role;
    if (role == NULL || kw_tls_enabled_for(node->login.peer) || strstr(error, "no response") == NULL) return "";
    (void)snprintf(out, HINT_SIZE, ". If the %s uses TLS, pass --%s-tls, and --%s-cacert for a private CA.", role, role,
                   role);
    return out;
}

int kw_cli_redis_node_open(struct kw_cli_redis_node *node, const char *host, unsigned port,
                           const struct kw_cli_login *login, unsigned timeout_ms) {
    char error[256] = "the connection was closed", hint[HINT_SIZE];
    *node = (struct kw_cli_redis_node){.port = port, .login = *login};
    kw_cli_target_format_address(node->name, host, port);
    node->link = kw_cli_link_open(login, host, port, timeout_ms, error, sizeof(error));
    if (node->link != NULL && kw_cli_link_peer_host(node->link, node->host, sizeof(node->host))) return 0;
    bool denied = strstr(error, "WRONGPASS") != NULL;
    kw_report_error("Cannot connect to Redis node %s: %s%s%s", node->name, error, denied ? " Check " : "",
                    denied ? login_hint(node, hint) : tls_hint(node, error, hint));
    kw_cli_redis_node_close(node);
    return KW_EUNREACHABLE;
}

int kw_cli_redis_node_open_at(struct kw_cli_redis_node *node, const char *address, const struct kw_cli_login *login,
                              unsigned timeout_ms) {
    char why[256];
    struct kw_seed *seeds = NULL;
    int count = kw_seeds_parse(&seeds, address, why, sizeof(why));
    if (count != 1) {
        kw_report_error("Invalid node address '%s': %s", address, count < 0 ? why : "expected exactly one HOST:PORT");
        kw_free(seeds);
        return KW_EINVALID;
    }
    int rc = kw_cli_redis_node_open(node, seeds->host, seeds->port, login, timeout_ms);
    kw_free(seeds);
    return rc;
}

void kw_cli_redis_node_close(struct kw_cli_redis_node *node) {
    redisFree(node->link);
    freeReplyObject(node->reply);
    node->link = NULL;
    node->reply = NULL;
}

const char *kw_cli_redis_node_text(struct kw_cli_redis_node *node, const char *command) {
    KW_ASSERT(node->link != NULL);
    freeReplyObject(node->reply);
    enum { BUSY_WAIT_MS = 2000 };
    uint64_t deadline_ms = kw_clock_ms() + BUSY_WAIT_MS;
    do {
        node->reply = kw_cli_link_command(node->link, command);
    } while (kw_cli_link_should_retry(node->reply, deadline_ms));
    if (kw_redis_reply_text(node->reply) != NULL) return node->reply->str;
    const char *error =
        kw_redis_reply_error(node->reply, node->reply == NULL ? "no response" : "unexpected reply type");
    char hint[HINT_SIZE];
    if (strncmp(error, "NOAUTH", 6) == 0)
        kw_report_error("%s failed on node %s: the node requires a password. Set %s", command, node->name,
                        login_hint(node, hint));
    else
        kw_report_error("%s failed on node %s: %s%s", command, node->name, error, tls_hint(node, error, hint));
    return NULL;
}

int kw_cli_redis_node_reports(struct kw_cli_redis_node *node, const char *command, const char *text) {
    const char *reply = kw_cli_redis_node_text(node, command);
    return reply == NULL ? -1 : strstr(reply, text) != NULL;
}

bool kw_cli_redis_node_meet(const struct kw_cli_redis_node *node, const struct kw_cli_redis_node *other) {
    KW_ASSERT(node != other && other->link != NULL);
    KW_ASSERT(!kw_cli_change_is_dry_run());
    char error[256];
    bool sent = kw_cli_link_succeeds(node->link, error, sizeof(error), "CLUSTER MEET %s %u %u", other->host,
                                     other->port, other->bus_port);
    if (!sent) kw_report_error("CLUSTER MEET failed on node %s: %s", node->name, error);
    return sent;
}

int kw_cli_redis_node_failure(const struct kw_cli_redis_node *node) {
    return node->link->err ? KW_EUNREACHABLE : KW_EPROTOCOL;
}

int kw_cli_redis_node_kind(struct kw_cli_redis_node *node, enum kw_cli_redis_kind *kind) {
    const char *info = kw_cli_redis_node_text(node, "INFO");
    if (info == NULL) return kw_cli_redis_node_failure(node);
    bool cluster = kw_redis_reply_info_is(info, "cluster_enabled", "1");
    bool keyway = strstr(info, "\nkeyway_role:") != NULL;
    info = kw_cli_redis_node_text(node, "INFO metadata"); /* only proxies have this section */
    if (info == NULL) return kw_cli_redis_node_failure(node);
    keyway = keyway || strstr(info, "\nproxy_id:") != NULL;
    *kind = keyway ? KW_CLI_REDIS_KEYWAY : cluster ? KW_CLI_REDIS_CLUSTERED : KW_CLI_REDIS_SINGLE;
    return 0;
}

int kw_cli_redis_node_reject_keyway(const struct kw_cli_redis_node *node) {
    kw_report_error("%s is a Keyway process, not a Redis node. Pass the address of a Redis node.", node->name);
    return KW_EINVALID;
}

int kw_cli_redis_node_check(struct kw_cli_redis_node *node) {
    enum kw_cli_redis_kind kind;
    int rc = kw_cli_redis_node_kind(node, &kind);
    if (rc != 0 || kind == KW_CLI_REDIS_CLUSTERED) return rc;
    if (kind == KW_CLI_REDIS_KEYWAY) return kw_cli_redis_node_reject_keyway(node);
    kw_report_error("Node %s is not in cluster mode. Restart it with 'cluster-enabled yes'.", node->name);
    return KW_EINVALID;
}

void kw_cli_redis_node_replace_host(struct kw_str *text, const char *id, const char *host) {
    struct kw_node_line line;
    for (struct kw_arg rest = {text->data, text->len}; kw_node_list_next(&rest, &line) != KW_NODE_LIST_END;) {
        if (!kw_arg_equals(line.id, id)) continue;
        struct kw_arg endpoint = kw_arg_cut(&line.address, '@');
        const char *port = memrchr(endpoint.data, ':', endpoint.len);
        if (port == NULL) return;

        struct kw_str result = {0};
        kw_str_append(&result, text->data, (size_t)(line.id.data - text->data));
        kw_str_printf(&result, "%s %s%s", id, host, port);
        kw_str_deinit(text);
        *text = result;
        return;
    }
}

/* Parses the output of CLUSTER NODES from `host`. The caller frees the result and *view, which may both be NULL. */
static struct kw_topology *parse_cluster_nodes(const char *text, size_t len, const char *host,
                                               struct kw_topology_view **view) {
    *view = NULL;
    if (kw_topology_view_parse(view, text, len, host) != 0) return NULL;
    return kw_topology_merge((const struct kw_topology_view *const *)view, 1, NULL);
}

struct kw_topology *kw_cli_redis_node_fetch_topology(const struct kw_cli_login *login, const char *address,
                                                     unsigned timeout_ms, bool complete,
                                                     char error[KW_CLI_LINK_ERROR_SIZE]) {
    struct kw_seed at;
    struct kw_topology_view *view;
    (void)snprintf(error, KW_CLI_LINK_ERROR_SIZE, "invalid address");
    if (!kw_seeds_parse_one(address, strlen(address), &at)) return NULL;
    redisReply *reply = kw_cli_link_ask(login, address, timeout_ms, "CLUSTER NODES", error);
    if (reply != NULL)
        (void)snprintf(error, KW_CLI_LINK_ERROR_SIZE, "%s", kw_redis_reply_error(reply, "invalid reply"));
    const char *text = kw_redis_reply_string(reply);
    struct kw_topology *topology = parse_cluster_nodes(text, strlen(text), at.host, &view);
    if (topology != NULL && complete && kw_topology_view_unusable_address(view, 0) != NULL) {
        kw_topology_unref(topology);
        topology = NULL;
    }
    kw_topology_view_free(view);
    freeReplyObject(reply);
    return topology;
}

struct kw_topology *kw_cli_redis_node_topology(struct kw_cli_redis_node *node, struct kw_str *text) {
    if (kw_cli_redis_node_text(node, "CLUSTER NODES") == NULL) return NULL;
    struct kw_str lines = {0};
    kw_str_append(&lines, node->reply->str, node->reply->len);
    struct kw_topology_view *view = NULL;
    struct kw_topology *topo = NULL;
    int rc = kw_topology_view_parse(&view, lines.data, lines.len, node->host);
    if (rc == 0) topo = kw_topology_merge((const struct kw_topology_view *const *)&view, 1, NULL);
    int index = topo != NULL ? kw_topology_find_id(topo, kw_topology_view_self_id(view)) : -1;
    if (rc == 0 && kw_topology_view_unusable_address(view, 0) != NULL) {
        kw_report_error("Valkey node %s lists the Redis node %s under an unusable address. " KW_PRODUCT_ADVICE ".",
                        node->name, kw_topology_view_unusable_address(view, 0));
        kw_topology_unref(topo);
        topo = NULL;
    } else if (index < 0) {
        kw_report_error("Cannot parse the CLUSTER NODES reply from node %s: %s", node->name,
                        kw_error_text(rc != 0 ? rc : KW_EPROTOCOL));
        kw_topology_unref(topo);
        topo = NULL;
    } else {
        struct kw_node_line self;
        (void)kw_node_list_find_self((struct kw_arg){lines.data, lines.len}, &self);
        (void)kw_arg_cut(&self.address, '@');
        node->bus_port = (unsigned)kw_arg_digits(self.address.data, self.address.data + self.address.len);
        node->self = (unsigned)index;
        if (text != NULL) kw_str_append(text, lines.data, lines.len);
    }
    kw_topology_view_free(view);
    kw_str_deinit(&lines);
    return topo;
}

struct kw_topology *kw_cli_redis_node_read_topology(const struct kw_cli_login *login, const char *address,
                                                    unsigned timeout_ms) {
    struct kw_cli_redis_node node;
    if (kw_cli_redis_node_open_at(&node, address, login, timeout_ms) != 0) return NULL;
    struct kw_topology *topology = kw_cli_redis_node_check(&node) == 0 ? kw_cli_redis_node_topology(&node, NULL) : NULL;
    kw_cli_redis_node_close(&node);
    return topology;
}

/* Returns the reply, which the caller frees, or NULL after reporting the failure. */
static redisReply *restore_step(const struct kw_cli_redis_node *node, int argc, const char **argv) {
    redisReply *reply = redisCommandArgv(node->link, argc, argv, NULL);
    if (reply != NULL && reply->type != REDIS_REPLY_ERROR) return reply;
    kw_report_error("Cannot restore the settings of node %s, because %s %s failed (%s). Its automatic failover may "
                    "stay disabled. Fix the error, then run `keyway-cli detach --nodes %s`.",
                    node->name, argv[0], argv[1], reply != NULL ? reply->str : node->link->errstr, node->name);
    freeReplyObject(reply);
    return NULL;
}

static bool restore_step_succeeds(const struct kw_cli_redis_node *node, int argc, const char **argv) {
    redisReply *reply = restore_step(node, argc, argv);
    if (reply == NULL) return false;
    freeReplyObject(reply);
    return true;
}

bool kw_cli_redis_node_release(const struct kw_cli_redis_node *node) {
    KW_ASSERT(!kw_cli_change_is_dry_run());
    const char *info_argv[] = {"INFO", "server", "commandstats", "modules"}, *rewrite[] = {"CONFIG", "REWRITE"};
    const char *lease_off[] = {KW_LEASE_COMMAND, "OFF"};
    const char *query[KW_NODE_CONFIG_QUERY_ARGS];
    kw_node_config_query(query);
    redisReply *info = restore_step(node, KW_ARRAY_LEN(info_argv), info_argv);
    bool unleased = info != NULL && (!kw_module_is_loaded(kw_redis_reply_string(info)) ||
                                     restore_step_succeeds(node, KW_ARRAY_LEN(lease_off), lease_off));
    redisReply *config = unleased ? restore_step(node, KW_ARRAY_LEN(query), query) : NULL;
    bool restored = config != NULL;
    if (restored) {
        struct kw_node_config_plan plan;
        kw_node_config_plan_restore(&plan, kw_redis_reply_string(info), config);
        restored = (plan.argc == 0 || restore_step_succeeds(node, plan.argc, plan.argv)) &&
                   (!plan.file_affected || restore_step_succeeds(node, KW_ARRAY_LEN(rewrite), rewrite));
        kw_node_config_plan_deinit(&plan);
        freeReplyObject(config);
    }
    freeReplyObject(info);
    return restored;
}
