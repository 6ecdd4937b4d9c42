/*
 * `keyway-cli create`: forms a cluster from empty Redis nodes and attaches it. Each node gets its share of the slots
 * and a unique epoch, and is introduced to every other. The cluster is attached once all nodes agree on it.
 *
 * Every step is idempotent, so an interrupted command can be repeated. Nodes that have keys or belong to another
 * cluster are rejected before anything changes.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cli/lib/command.h"
#include "cli/lib/link.h"
#include "cli/lib/redis_node.h"
#include "cli/lib/report.h"
#include "cli/manage/access_check.h"
#include "cli/manage/attach.h"
#include "cli/manage/node.h"
#include "cluster/slot.h"

enum { TIMEOUT_S = 60, MEET_RETRY_MS = 2000 };

/* A node, and its view at the last poll. */
struct member {
    struct kw_cli_redis_node at; /* owned */
    unsigned bus_port, slots, known;
    bool complete; /* it sees an owner for every slot */
};

struct creation {
    struct kw_seed *seeds;  /* owned */
    struct member *members; /* owned; one per seed */
    unsigned count;
    uint64_t deadline_ms;
};

/* ---- Checks */

/* Returns true if `view` contains only nodes from the command line. */
static bool knows_only_members(const struct creation *create, const struct kw_topology *view) {
    for (unsigned i = 0; i < view->node_count; i++) {
        bool named = false;
        for (unsigned m = 0; m < create->count && !named; m++) {
            const struct kw_cli_redis_node *at = &create->members[m].at;
            named = view->nodes[i].port == at->port && strcmp(view->nodes[i].host, at->host) == 0;
        }
        if (!named) return false;
    }
    return true;
}

static bool refresh_member(const struct creation *create, struct member *member) {
    struct kw_str text = {0};
    unsigned self;
    struct kw_topology *view = kw_cli_redis_node_topology(&member->at, &self, &text);
    if (view == NULL) return false;
    bool good = view->node_count == 1 || knows_only_members(create, view);
    if (!good) {
        kw_report_error("Node %s already belongs to a cluster with other nodes. To manage that cluster, run "
                        "`keyway-cli attach %s`.",
                        member->at.name, member->at.name);
    }
    member->bus_port = kw_cli_node_bus_port(text.data, view->nodes[self].id);
    member->slots = view->nodes[self].slot_count;
    member->known = view->node_count;
    member->complete = view->owned_slots == KW_SLOT_COUNT;
    kw_topology_unref(view);
    kw_str_deinit(&text);
    return good;
}

static bool has_no_keys(const struct member *member) {
    int has_keys = kw_cli_redis_node_reports(&member->at, "INFO keyspace", "\ndb0:");
    if (has_keys > 0)
        kw_report_error(
            "Node %s contains keys, but new nodes must be empty. Create the cluster from empty nodes, then "
            "copy the data with `keyway-cli import`. To extend an existing cluster, run `keyway-cli shard add`.",
            member->at.name);
    return has_keys == 0;
}

static bool check(struct creation *create) {
    bool formed = true;
    for (unsigned i = 0; i < create->count; i++) {
        struct member *member = &create->members[i];
        if (kw_cli_redis_node_check(&member->at) != 0 || !refresh_member(create, member)) return false;
        formed = formed && member->complete && member->known == create->count;
    }
    /* Until the cluster has formed, a node can lose slots to another, and would then delete their keys. */
    for (unsigned i = 0; i < create->count; i++) {
        if (!(formed && create->members[i].slots > 0) && !has_no_keys(&create->members[i])) return false;
    }
    return true;
}

/* ---- Forming the cluster */

/* Assigns slots and a unique epoch, which avoids epoch collisions. A node that already has an epoch keeps it. */
static bool assign_slots(const struct creation *create, unsigned index) {
    const struct member *member = &create->members[index];
    char error[256];
    unsigned first = KW_SLOT_COUNT * index / create->count, last = KW_SLOT_COUNT * (index + 1) / create->count - 1;
    if (member->slots > 0) return true;
    bool good = kw_cli_link_succeeds(member->at.link, error, sizeof(error), "CLUSTER ADDSLOTSRANGE %u %u", first, last);
    if (!good) kw_report_error("CLUSTER ADDSLOTSRANGE failed on node %s: %s", member->at.name, error);
    (void)kw_cli_link_succeeds(member->at.link, error, sizeof(error), "CLUSTER SET-CONFIG-EPOCH %u", index + 1);
    return good;
}

static bool meet(const struct creation *create) {
    for (unsigned i = 0; i < create->count; i++) {
        for (const struct member *to = &create->members[i + 1]; to < create->members + create->count; to++) {
            if (!kw_cli_redis_node_meet(&create->members[i].at, &to->at, to->bus_port)) return false;
        }
    }
    return true;
}

static bool has_converged(const struct creation *create, const struct member *member) {
    return kw_cli_redis_node_reports(&member->at, "CLUSTER INFO", "cluster_state:ok") > 0 && member->complete &&
           member->known == create->count;
}

/* Repeats CLUSTER MEET periodically, because a pending handshake expires after the node timeout. */
static bool wait_for_convergence(struct creation *create) {
    uint64_t meet_at = 0;
    for (unsigned i = 0; i < create->count;) {
        struct member *member = &create->members[i];
        if (!refresh_member(create, member)) return false;
        if (has_converged(create, member)) {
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

static int create_cluster(const struct kw_cli_context *cli, struct creation *create) {
    create->members = kw_calloc(create->count, sizeof(*create->members));
    for (unsigned i = 0; i < create->count; i++) {
        if (kw_cli_redis_node_open(&create->members[i].at, create->seeds[i].host, create->seeds[i].port, &cli->login,
                                   KW_CLI_NODE_ANSWER_MS) != 0)
            return KW_EXIT_FAILED;
    }
    if (!check(create)) return KW_EXIT_FAILED;
    if (!kw_cli_access_check(cli->meta, "create", create->seeds, create->count)) return KW_EXIT_FAILED;
    if (!kw_cli_change("create a cluster with %u shard%s and attach it", create->count, KW_CLI_PLURAL(create->count)))
        return KW_EXIT_OK;
    for (unsigned i = 0; i < create->count; i++) {
        if (!assign_slots(create, i)) return KW_EXIT_FAILED;
    }
    return wait_for_convergence(create) ? kw_cli_attach_run(cli, true) : KW_EXIT_FAILED;
}

/* ---- Command line */

static struct creation creation;

static bool parse_addresses(struct kw_cli_context *cli) {
    if (!kw_cli_attach_has_address(cli)) {
        kw_report_error(
            "Missing node addresses. Run `keyway-cli create HOST:PORT ...` with one Redis node for each shard.");
        return false;
    }
    int count = kw_cli_attach_addresses(cli, &creation.seeds);
    creation.count = count > 0 ? (unsigned)count : 0;
    return count >= 0;
}

static int run(struct kw_cli_context *cli) {
    creation.deadline_ms = kw_clock_ms() + TIMEOUT_S * 1000ULL;
    int code = create_cluster(cli, &creation);
    for (unsigned i = 0; i < creation.count; i++) kw_cli_redis_node_close(&creation.members[i].at);
    kw_free(creation.members);
    kw_free(creation.seeds);
    return code;
}

static const struct kw_cli_option options[] = {KW_CLI_LOGIN_OPTION, {0}};

const struct kw_cli_command kw_cli_command_create = {
    .name = "create",
    .server = KW_CLI_SERVER_NODE,
    .run = run,
    .options = options,
    .check = parse_addresses,
    .needs = KW_CLI_LOGIN | KW_CLI_META,
    .max_args = KW_CLI_ANY_ARGS,
    .interrupted = "The nodes may have their slots, but the cluster may not be attached yet. " KW_CLI_RUN_AGAIN,
};
