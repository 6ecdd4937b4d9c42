/*
 * `keyway-cli node add`. Happy path: the checks; every node of the cluster is told to meet the new one; the new one is
 * told whose replica it is; it copies the data; the metadata service has seen it. A new shard's primary is only met.
 *
 * Each step looks first whether it was done already, so the command goes on from wherever it was interrupted. What can
 * fail is reported where it happens, with what to do.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/base.h"
#include "base/clock.h"
#include "base/net/address.h"
#include "cli/lib/cluster.h"
#include "cli/lib/link.h"
#include "cli/lib/redis_node.h"
#include "cli/lib/reply.h"
#include "cli/lib/report.h"
#include "cli/manage/access_check.h"
#include "cli/manage/node.h"
#include "cluster/topology/lock_module.h"

enum { SAY_MS = 5000, MEGABYTE = 1024 * 1024 };

struct addition {
    const struct kw_cli_node_options *options;
    struct kw_cli_cluster cluster;  /* own */
    const redisReply *primary;      /* in `cluster`; NULL: it is to be one itself */
    struct kw_cli_redis_node fresh; /* own */
    char id[KW_TOPO_ID_LEN + 1];
    unsigned bus_port;
    bool is_there; /* a replica of the right primary already, or a shard that has slots */
    uint64_t deadline_ms;
};

static const char *primary_address(const struct addition *add) {
    return kw_cli_map_text(add->primary, "address");
}

/* ---- checks */

/* "7.0.15" as 7000; 0 where there is no such field. */
static long long version_of(const char *info, const char *field) {
    char text[32], *end;
    long major = strtol(kw_cli_info_text(info, field, text, sizeof(text)), &end, 10);
    return major * 1000LL + (*end == '.' ? strtol(end + 1, NULL, 10) : 0);
}

/* A replica must read what its primary writes. Valkey has a number of its own beside that of the Redis it is like. */
static bool version_check(const struct addition *add, const char *info, const char *primary_info) {
    static const char *const fields[] = {"redis_version", "valkey_version"};
    for (size_t i = 0; i < KW_ARRAY_LEN(fields); i++) {
        if (version_of(info, fields[i]) >= version_of(primary_info, fields[i])) continue;
        kw_report_error("Node %s runs an older server version than the primary (see %s in INFO), so it may be unable "
                        "to replicate. Install the same version or a newer one.",
                        add->fresh.name, fields[i]);
        return false;
    }
    return true;
}

/* The value of a setting, to be freed with freeReplyObject; NULL, and reported, when the node does not tell. */
static redisReply *setting_get(const struct addition *add, const char *name) {
    redisReply *reply = kw_cli_link_command(add->fresh.link, "CONFIG GET %s", name);
    if (kw_cli_list_len(reply) == 2) return reply;
    kw_report_error("Node %s did not return its '%s' setting: %s", add->fresh.name, name,
                    kw_cli_reply_error(reply, "no response"));
    freeReplyObject(reply);
    return NULL;
}

/* Logs in at the primary as the new node will. */
static bool password_check(const struct addition *add, const struct kw_cli_redis_node *primary) {
    char error[256];
    redisReply *user = setting_get(add, "masteruser");
    redisReply *password = user != NULL ? setting_get(add, "masterauth") : NULL;
    bool good = false;
    if (password == NULL) goto out;
    redisContext *link =
        kw_cli_link_open_at(KW_TLS_NODES, primary->host, primary->port, kw_cli_reply_text(user->element[1]),
                            kw_cli_reply_text(password->element[1]), KW_CLI_NODE_ANSWER_MS, error, sizeof(error));
    good = link != NULL && kw_cli_link_succeeds(link, error, sizeof(error), "PING");
    redisFree(link);
    if (!good)
        kw_report_error(
            "Node %s would be unable to authenticate to its primary %s (%s). Set 'masterauth' on the new node.",
            add->fresh.name, primary_address(add), error);
out:
    freeReplyObject(user);
    freeReplyObject(password);
    return good;
}

static bool place_check(const struct addition *add, const struct kw_cli_redis_node *primary) {
    if (kw_host_is_loopback(add->fresh.host) && !kw_host_is_loopback(primary->host)) {
        kw_report_error(
            "The other nodes cannot reach the loopback address %s. Pass the node's address on the cluster's network.",
            add->fresh.name);
        return false;
    }
    if (!kw_host_is_loopback(primary->host) && strcmp(add->fresh.host, primary->host) == 0)
        kw_report_error(
            "Warning: Node %s is on the same host as its primary %s. If that host fails, the shard loses both nodes.",
            add->fresh.name, primary_address(add));
    return true;
}

/* Compares it with its primary-to-be. */
static bool pair_check(const struct addition *add, const char *info) {
    struct kw_cli_redis_node primary;
    if (kw_cli_redis_node_open_at(&primary, primary_address(add), &add->options->login, KW_CLI_NODE_ANSWER_MS) != 0)
        return false;
    redisReply *primary_info = kw_cli_redis_node_text(&primary, "INFO");
    bool good = primary_info != NULL && version_check(add, info, primary_info->str) && password_check(add, &primary) &&
                place_check(add, &primary);
    freeReplyObject(primary_info);
    kw_cli_redis_node_close(&primary);
    return good;
}

/* What the new node says of itself. Sets is_there. */
static bool role_check(struct addition *add, const struct kw_topology *view, unsigned self) {
    const struct kw_topo_node *node = &view->nodes[self];
    const char *name = add->fresh.name;
    if (add->primary == NULL && !node->primary) {
        kw_report_error("Node %s is already a replica. Run `keyway-cli node remove %s` first.", name, name);
    } else if (strcmp(node->id, kw_cli_map_text(add->primary, "id")) == 0) {
        kw_report_error("Node %s is the primary of that shard. Pass the address of a new, empty node.", name);
    } else if (view->node_count > 1 && !kw_cli_cluster_is_seen(&add->cluster, view, self)) {
        kw_report_error("Node %s belongs to another cluster. To remove it from that cluster, run `CLUSTER RESET HARD` "
                        "on it. On a replica, this also deletes all keys.",
                        name);
    } else if (node->slot_count > 0 && add->primary != NULL) {
        kw_report_error("Node %s already owns %u slot%s. Pass the address of a new, empty node.", name,
                        node->slot_count, KW_CLI_PLURAL(node->slot_count));
    } else if (!node->primary && node->primary_index >= 0 &&
               strcmp(view->nodes[node->primary_index].id, kw_cli_map_text(add->primary, "id")) != 0) {
        kw_report_error("Node %s is already a replica of %s. Run `keyway-cli node remove %s` first.", name,
                        view->nodes[node->primary_index].addr, name);
    } else {
        add->is_there = !node->primary || node->slot_count > 0;
        return true;
    }
    return false;
}

unsigned kw_cli_node_bus_port(const char *text, const char *id) {
    const char *line = strstr(text, id);
    const char *at = line != NULL ? strchr(line, '@') : NULL;
    return at != NULL ? (unsigned)strtoul(at + 1, NULL, 10) : 0;
}

static bool check_access(const struct addition *add, struct kw_cli_meta_link *link) {
    struct kw_seed node = {.port = add->fresh.port};
    (void)snprintf(node.host, sizeof(node.host), "%s", add->fresh.host);
    return kw_cli_access_check(link, "node add", &node, 1);
}

/* While cross-slot writes are enabled, a node without the module could be neither promoted nor given slots. */
static bool check_module(const struct addition *add, struct kw_cli_meta_link *link, const char *info) {
    if (kw_module_is_listed(info)) return true;
    redisReply *status = kw_cli_meta_query(link, "STATUS", "node add");
    if (status == NULL) return false;
    bool required = kw_cli_map_int(status, "cross_slot_writes", 0) != 0;
    freeReplyObject(status);
    if (required)
        kw_report_error("Node %s has not loaded the Keyway module, which this cluster needs for cross-slot writes. %s",
                        add->fresh.name, KW_MODULE_FIX);
    return !required;
}

static bool fresh_check(struct addition *add, struct kw_cli_meta_link *link) {
    unsigned self;
    struct kw_str text = {0};
    if (kw_cli_redis_node_check(&add->fresh) != 0) return false;
    struct kw_topology *view = kw_cli_redis_node_topology(&add->fresh, &self, &text);
    if (view == NULL) return false;
    bool good = role_check(add, view, self);
    (void)snprintf(add->id, sizeof(add->id), "%s", view->nodes[self].id);
    add->bus_port = kw_cli_node_bus_port(text.data, add->id);
    kw_topology_unref(view);
    kw_str_deinit(&text);
    if (!good || add->is_there) return good;
    redisReply *info = kw_cli_redis_node_text(&add->fresh, "INFO");
    if (info == NULL) return false;
    if (strstr(info->str, "\ndb0:") != NULL) {
        kw_report_error(
            "Node %s contains keys, but new nodes must be empty. If you do not need its data, run `FLUSHALL` on it.",
            add->fresh.name);
        good = false;
    }
    good = good && check_module(add, link, info->str) && (add->primary == NULL || pair_check(add, info->str));
    freeReplyObject(info);
    return good && check_access(add, link);
}

/* ---- joining */

/* Tells a node of the cluster of the new one until it knows it. Gossip would do, but takes seconds. */
static bool introduce(const struct addition *add, const struct kw_cli_redis_node *node) {
    for (;;) {
        int known = kw_cli_redis_node_reports(node, "CLUSTER NODES", add->id);
        if (known != 0) return known > 0;
        if (!kw_cli_redis_node_meet(node, &add->fresh, add->bus_port)) return false;
        if (!kw_cli_node_wait(add->deadline_ms, add->fresh.name, "to join the cluster")) return false;
    }
}

/* A node that does not answer hears of the new one later, from the others. */
static bool join(const struct addition *add) {
    KW_CLI_FOREACH (at, add->cluster.nodes) {
        struct kw_cli_redis_node node;
        if (strcmp(kw_cli_map_text(at, "id"), add->id) == 0) continue;
        if (kw_cli_redis_node_open_at(&node, kw_cli_map_text(at, "address"), &add->options->login,
                                      KW_CLI_NODE_ANSWER_MS) != 0) {
            if (at == add->primary) return false;
            continue;
        }
        bool good = introduce(add, &node);
        kw_cli_redis_node_close(&node);
        if (!good) return false;
    }
    return true;
}

/* Refused until the new node has heard of its primary. */
static bool follow(const struct addition *add) {
    char error[256];
    while (!kw_cli_link_succeeds(add->fresh.link, error, sizeof(error), "CLUSTER REPLICATE %s",
                                 kw_cli_map_text(add->primary, "id"))) {
        if (strstr(error, "Unknown node") == NULL) {
            kw_report_error("CLUSTER REPLICATE failed on node %s: %s", add->fresh.name, error);
            return false;
        }
        if (!kw_cli_node_wait(add->deadline_ms, add->fresh.name, "to discover its primary")) return false;
    }
    return true;
}

/* ---- copying */

static bool copy(const struct addition *add) {
    uint64_t said_ms = kw_clock_ms();
    for (;;) {
        redisReply *info = kw_cli_redis_node_text(&add->fresh, "INFO");
        if (info == NULL) return false;
        bool done = kw_cli_info_is(info->str, "master_link_status", "up") &&
                    kw_cli_info_is(info->str, "master_sync_in_progress", "0") &&
                    !kw_cli_info_is(info->str, "loading", "1");
        long long bytes = kw_cli_info_number(info->str, "master_sync_read_bytes");
        freeReplyObject(info);
        if (done) return true;
        if (kw_clock_ms() - said_ms >= SAY_MS) {
            kw_report_progress("Node %s is synchronizing with %s: %lld MB received.", add->fresh.name,
                               primary_address(add), bytes / MEGABYTE);
            said_ms = kw_clock_ms();
        }
        if (!kw_cli_node_wait(add->deadline_ms, add->fresh.name,
                              "to synchronize with its primary (its log shows the progress)"))
            return false;
    }
}

/*
 * A primary that has just met others refuses its clients for as long as `cluster-node-timeout`, 5 s at most: if it had
 * been away, its slots could be another's by now. A new one never had any. So that setting is low for a moment. The
 * node itself puts it back, even if this process dies: the last command waits there for the end of the pause.
 */
static void open_early(const struct addition *add) {
    enum { ROUNDS = 20, PAUSE_MS = 150 };
    redisReply *timeout = setting_get(add, "cluster-node-timeout");
    for (int round = 0; timeout != NULL && round < ROUNDS; round++) {
        if (kw_cli_redis_node_reports(&add->fresh, "CLUSTER INFO", "cluster_state:ok") != 0) break;
        redisContext *link = add->fresh.link;
        redisAppendCommand(link, "CONFIG SET cluster-node-timeout 500");
        redisAppendCommand(link, "CLIENT PAUSE %d ALL", PAUSE_MS);
        redisAppendCommand(link, "CONFIG SET cluster-node-timeout %s", timeout->element[1]->str);
        for (int i = 0; i < 3; i++) {
            void *reply = NULL;
            if (redisGetReply(link, &reply) == REDIS_OK) freeReplyObject(reply);
        }
    }
    freeReplyObject(timeout);
}

/* The metadata service finds it by itself: its leader watches the nodes. */
static bool be_seen(struct addition *add, struct kw_cli_meta_link *link) {
    struct kw_cli_cluster now = {0};
    bool seen = false;
    while (!seen) {
        if (!kw_cli_cluster_read(&now, link, "node add")) break;
        const redisReply *node = kw_cli_cluster_by_id(&now, add->id);
        seen = node != NULL && kw_cli_cluster_is_primary(node) == (add->primary == NULL);
        if (!seen && !kw_cli_node_wait(add->deadline_ms, add->fresh.name, "to appear in the metadata service")) break;
    }
    kw_cli_cluster_deinit(&now);
    return seen;
}

/* A shard without slots; where a metadata node has not heard of it yet, nothing can be moved there. */
static bool work_alone(struct addition *add, struct kw_cli_meta_link *link) {
    if (!fresh_check(add, link) || !join(add)) return false;
    open_early(add);
    if (!be_seen(add, link)) return false;
    kw_report_progress("Node %s joined the cluster.", add->fresh.name);
    return true;
}

static bool work(struct addition *add, struct kw_cli_meta_link *link) {
    if (!fresh_check(add, link)) return false;
    kw_report_progress("Adding node %s as a replica of %s...", add->fresh.name, primary_address(add));
    if (!join(add) || (!add->is_there && !follow(add)) || !copy(add) || !be_seen(add, link)) return false;
    kw_report_progress("Node %s is now a replica of %s and is in sync.", add->fresh.name, primary_address(add));
    return true;
}

int kw_cli_node_add(struct kw_cli_meta_link *link, const struct kw_cli_node_options *options) {
    struct addition add = {.options = options, .deadline_ms = kw_clock_ms() + options->timeout_s * 1000ULL};
    bool good = false;
    if (!kw_cli_cluster_read(&add.cluster, link, "node add")) goto out;
    if (options->replica_of != NULL) {
        add.primary = kw_cli_cluster_need_primary(&add.cluster, options->replica_of);
        if (add.primary == NULL) goto out;
    }
    if (kw_cli_redis_node_open_at(&add.fresh, options->address, &options->login, KW_CLI_NODE_ANSWER_MS) != 0) goto out;
    good = add.primary != NULL ? work(&add, link) : work_alone(&add, link);
    kw_cli_redis_node_close(&add.fresh);
out:
    kw_cli_cluster_deinit(&add.cluster);
    return good ? KW_EXIT_OK : KW_EXIT_FAILED;
}
