/*
 * `keyway-cli create`: forms a cluster from empty Redis nodes and attaches it. Each node gets its share of the slots
 * and a unique epoch, and is introduced to every other, because gossip would take seconds. The cluster is attached once
 * all nodes agree on it. `keyway-cli local up` forms its cluster here too, with replicas.
 *
 * Every step is idempotent, so an interrupted command can be repeated. Nodes that have keys or belong to another
 * cluster are rejected before anything changes.
 */
#include "cli/manage/create.h"

#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cli/command/command.h"
#include "cli/connect/compat.h"
#include "cli/connect/link.h"
#include "cli/connect/redis_node.h"
#include "cli/lib/report.h"
#include "cli/manage/access_check.h"
#include "cli/manage/node.h"
#include "cluster/nodes/node_info.h"
#include "cluster/slot.h"

enum { TIMEOUT_S = 60, MEET_RETRY_MS = 2000 };

/* A node, and its view at the last poll. */
struct member {
    struct kw_cli_redis_node at; /* owned */
    char id[KW_TOPO_ID_LEN + 1];
    unsigned slots, known;
    bool is_primary;
    bool complete; /* it sees an owner for every slot */
};

struct creation {
    struct member *members; /* owned; the primaries come first */
    unsigned count, shards;
    uint64_t deadline_ms;
};

/* ---- Checks */

/*
 * Returns true if `view` contains only nodes from the command line. The node at `self` is one of them. Until a peer
 * contacts it, it does not know its own IP address, and lists itself under its announced host name.
 */
static bool knows_only_members(const struct creation *create, const struct kw_topology *view, unsigned self) {
    for (unsigned i = 0; i < view->node_count; i++) {
        bool named = i == self;
        for (unsigned m = 0; m < create->count && !named; m++) {
            const struct kw_cli_redis_node *at = &create->members[m].at;
            named = view->nodes[i].port == at->port && strcmp(view->nodes[i].host, at->host) == 0;
        }
        if (!named) return false;
    }
    return true;
}

static bool refresh_member(const struct creation *create, struct member *member) {
    struct kw_topology *view = kw_cli_redis_node_topology(&member->at, NULL);
    if (view == NULL) return false;
    bool good = knows_only_members(create, view, member->at.self);
    if (!good) {
        kw_report_error("Node %s already belongs to a cluster with other nodes. To manage that cluster, run "
                        "`keyway-cli attach %s`.",
                        member->at.name, member->at.name);
    }
    memcpy(member->id, view->nodes[member->at.self].id, sizeof(member->id));
    member->is_primary = view->nodes[member->at.self].primary;
    member->slots = view->nodes[member->at.self].slot_count;
    member->known = view->node_count;
    member->complete = view->owned_slots == KW_SLOT_COUNT;
    kw_topology_unref(view);
    return good;
}

static bool has_no_keys(struct member *member) {
    int has_keys = kw_cli_redis_node_reports(&member->at, "INFO keyspace", "\ndb0:");
    if (has_keys > 0)
        kw_report_error(
            "Node %s contains keys, but new nodes must be empty. Create the cluster from empty nodes, then "
            "copy the data with `keyway-cli import`. To extend an existing cluster, run `keyway-cli shard add`.",
            member->at.name);
    return has_keys == 0;
}

static bool has_joined(const struct creation *create, const struct member *member) {
    return member->complete && member->known == create->count;
}

/* Connects to the nodes and checks them. Call close_members either way. */
static bool open_members(struct creation *create, const struct kw_cli_node_list *nodes, unsigned reply_ms) {
    KW_ASSERT(create->members == NULL);
    bool formed = true;
    create->members = kw_calloc(nodes->count, sizeof(*create->members));
    create->count = nodes->count;
    for (unsigned i = 0; i < create->count; i++) {
        const struct kw_seed *seed = &nodes->seeds[i];
        if (kw_cli_redis_node_open(&create->members[i].at, seed->host, seed->port, nodes->login, reply_ms) != 0)
            return false;
    }
    for (unsigned i = 0; i < create->count; i++) {
        struct member *member = &create->members[i];
        if (kw_cli_redis_node_check(&member->at) != 0 || !refresh_member(create, member)) return false;
        formed = formed && has_joined(create, member);
    }
    /* Until the cluster has formed, a node can lose slots to another, and would then delete their keys. */
    for (unsigned i = 0; i < create->count; i++) {
        if (!(formed && create->members[i].slots > 0) && !has_no_keys(&create->members[i])) return false;
    }
    return true;
}

static void close_members(struct creation *create) {
    for (unsigned i = 0; i < create->count; i++) kw_cli_redis_node_close(&create->members[i].at);
    kw_free(create->members);
}

/* ---- Forming the cluster */

/* Assigns slots and a unique epoch, which avoids epoch collisions. A node that already has an epoch keeps it. */
static bool assign_slots(const struct creation *create, unsigned index) {
    KW_ASSERT(index < create->shards);
    const struct member *member = &create->members[index];
    char error[256];
    unsigned first = KW_SLOT_COUNT * index / create->shards, last = KW_SLOT_COUNT * (index + 1) / create->shards - 1;
    if (member->slots > 0) return true;
    bool good = kw_cli_link_succeeds(member->at.link, error, sizeof(error), "CLUSTER ADDSLOTSRANGE %u %u", first, last);
    if (!good) kw_report_error("CLUSTER ADDSLOTSRANGE failed on node %s: %s", member->at.name, error);
    (void)kw_cli_link_succeeds(member->at.link, error, sizeof(error), "CLUSTER SET-CONFIG-EPOCH %u", index + 1);
    return good;
}

static bool meet(const struct creation *create) {
    for (unsigned i = 0; i < create->count; i++) {
        for (const struct member *to = &create->members[i + 1]; to < create->members + create->count; to++) {
            if (!kw_cli_redis_node_meet(&create->members[i].at, &to->at)) return false;
        }
    }
    return true;
}

/* Repeats CLUSTER MEET periodically, because a pending handshake expires after the node timeout. */
static bool wait_until_joined(struct creation *create) {
    uint64_t meet_at = 0;
    for (unsigned i = 0; i < create->count;) {
        struct member *member = &create->members[i];
        if (!refresh_member(create, member)) return false;
        if (has_joined(create, member)) {
            i++;
            continue;
        }
        if (kw_clock_ms() >= meet_at) {
            if (!meet(create)) return false;
            meet_at = kw_clock_ms() + MEET_RETRY_MS;
        }
        if (!kw_cli_node_wait(create->deadline_ms, member->at.name, "to join the cluster")) return false;
    }
    return true;
}

static bool replicate(const struct member *member, const struct member *primary) {
    char error[256];
    if (!member->is_primary) return true;
    if (kw_cli_link_succeeds(member->at.link, error, sizeof(error), "CLUSTER REPLICATE %s", primary->id)) return true;
    return kw_report_error("CLUSTER REPLICATE failed on node %s: %s", member->at.name, error);
}

static bool form(struct creation *create) {
    KW_ASSERT(create->shards > 0 && create->shards <= create->count);
    KW_ASSERT(!kw_cli_change_is_dry_run());
    bool good = true;
    for (unsigned i = 0; good && i < create->shards; i++) good = assign_slots(create, i);
    good = good && wait_until_joined(create);
    for (unsigned i = create->shards; good && i < create->count; i++)
        good = replicate(&create->members[i], &create->members[i % create->shards]);
    return good;
}

bool kw_cli_create_cluster(const struct kw_cli_node_list *nodes, unsigned shards, unsigned reply_ms,
                           uint64_t deadline_ms) {
    struct creation create = {.shards = shards, .deadline_ms = deadline_ms};
    bool good = open_members(&create, nodes, reply_ms) && form(&create);
    close_members(&create);
    return good;
}

/* ---- Command */

static struct kw_seed *seeds; /* owned; from the command line */
static int seed_count;

static bool wait_until_serving(const struct creation *create) {
    for (struct member *member = create->members; member < create->members + create->count;) {
        int serves = kw_cli_redis_node_reports(&member->at, "CLUSTER INFO", "cluster_state:ok");
        if (serves > 0)
            member++;
        else if (serves < 0 || !kw_cli_node_wait(create->deadline_ms, member->at.name, "to join the cluster"))
            return false;
    }
    return true;
}

static bool check_servers(const struct creation *create) {
    struct kw_cli_compat_product product = {0};
    for (unsigned i = 0; i < create->count; i++) {
        struct kw_cli_redis_node *node = &create->members[i].at;
        const char *info = kw_cli_redis_node_text(node, "INFO server modules");
        if (info == NULL || !kw_cli_compat_require_module(node->name, info)) return false;
        if (!kw_cli_compat_require_product(&product, node->name, kw_node_info_product_in(info))) return false;
    }
    return true;
}

static int create_cluster(const struct kw_cli_context *cli, const struct kw_cli_node_list *nodes,
                          struct creation *create) {
    if (!open_members(create, nodes, KW_CLI_NODE_ANSWER_MS) || !check_servers(create)) return KW_EXIT_FAILED;
    if (!kw_cli_access_check(cli->meta, "create", nodes->seeds, nodes->count)) return KW_EXIT_FAILED;
    if (!kw_cli_change("create a cluster with %u shard%s and attach it", create->count, KW_CLI_PLURAL(create->count)))
        return KW_EXIT_OK;
    if (!form(create) || !wait_until_serving(create)) return KW_EXIT_FAILED;
    return kw_cli_attach(cli->meta, nodes, KW_CLI_ATTACH_NEW);
}

static bool parse_addresses(struct kw_cli_context *cli) {
    if (!kw_cli_attach_has_address(cli))
        return kw_report_error(
            "Missing node addresses. Run `keyway-cli create HOST:PORT ...` with one Redis node for each shard.");
    seed_count = kw_cli_attach_addresses(cli, &seeds);
    return seed_count > 0;
}

static int run(struct kw_cli_context *cli) {
    struct kw_cli_node_list nodes = {seeds, (unsigned)seed_count, &cli->login};
    struct creation create = {.shards = nodes.count, .deadline_ms = kw_clock_ms() + TIMEOUT_S * 1000ULL};
    int code = create_cluster(cli, &nodes, &create);
    close_members(&create);
    kw_free(seeds);
    return code;
}

static const struct kw_cli_option options[] = {KW_CLI_LOGIN_OPTION, {0}};

const struct kw_cli_command kw_cli_create_command = {
    .name = "create",
    .server = KW_CLI_SERVER_NODE,
    .run = run,
    .options = options,
    .check = parse_addresses,
    .needs = KW_CLI_LOGIN | KW_CLI_META,
    .max_args = KW_CLI_ANY_ARGS,
    .interrupted = "The nodes may have their slots, but the cluster may not be attached yet. " KW_CLI_RUN_AGAIN,
};
