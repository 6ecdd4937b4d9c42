/*
 * Promotes a replica while the metadata service is down, by giving it an order with a later term. The replica passes
 * the order on to its shard, and the next leader records it (cluster/failover/unrecorded_order.c).
 *
 * The new lease has no members, because no leader could remove one that fails.
 */
#include "cli/manage/offline_failover.h"

#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "base/safety_times.h"
#include "base/str.h"
#include "cli/connect/link.h"
#include "cli/connect/redis_node.h"
#include "cli/lib/format.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cluster/failover/plan.h"
#include "cluster/node_list.h"
#include "cluster/nodes/server_module.h"
#include "cluster/redis_reply.h"

enum { NODE_TIMEOUT_MS = 1000, WAIT_MS = 3000, POLL_MS = 2, ERROR_SIZE = 256 };
enum { TERM_STEP = 100 }; /* more than a leader can have added to the term without the replica's knowledge */

struct promotion {
    struct kw_cli_redis_node replica, primary;
    struct kw_topology *view; /* owned; of the replica */
    struct kw_node_info info; /* of the replica */
    int old;                  /* the index in `view` of the primary that its order names */
    struct kw_str peers;      /* owned; the IDs of the shard's other nodes, each after a space */
    long long term;           /* the latest one in the shard */
    char error[ERROR_SIZE];
};

static bool fail(struct promotion *p, const char *why) {
    (void)snprintf(p->error, sizeof(p->error), "%s", why);
    return false;
}

static bool read_info(struct kw_node_info *info, struct kw_cli_redis_node *node) {
    const char *text = kw_cli_redis_node_text(node, "INFO default keyway");
    return text != NULL && kw_node_info_parse(info, text, strlen(text));
}

static bool keeps_waiting(uint64_t since_ms) {
    kw_process_pause_ms(POLL_MS);
    return kw_clock_ms() - since_ms < WAIT_MS;
}

static bool check_replica(struct promotion *p) {
    p->view = kw_cli_redis_node_topology(&p->replica, NULL);
    if (p->view == NULL || !read_info(&p->info, &p->replica)) return fail(p, "it did not report its state");
    if (!kw_node_info_is_replica(&p->info)) return fail(p, "it is not a replica. Pass the address of the replica");
    p->old = kw_topology_find_id(p->view, p->info.order.primary);
    if (p->old < 0) return fail(p, "Keyway does not manage its role. Run CLUSTER FAILOVER on it instead");
    return (!p->info.loading && !p->info.syncing) || fail(p, "it is still loading data. Wait, and try again");
}

/* Returns true if the node, whose CLUSTER NODES this is, is moving slots with the shard, or has just taken some. */
static bool shows_migration(const struct promotion *p, const char *nodes, bool is_peer) {
    struct kw_slot_set own;
    bool is_settled = kw_node_list_read_stable(kw_arg_of(nodes), &own);
    if (is_peer) return !is_settled;
    for (unsigned slot = kw_slot_set_next(&own, 0); slot < KW_SLOT_COUNT; slot = kw_slot_set_next(&own, slot + 1)) {
        if (p->view->owner[slot] == p->view->nodes[p->replica.self].primary_index) return true;
    }

    struct kw_node_line line;
    struct kw_node_slots entry;
    if (!kw_node_list_find_self(kw_arg_of(nodes), &line)) return false;
    while (kw_node_list_next_slots(&line.slots, &entry) == KW_NODE_LIST_OK) {
        if (kw_arg_equals(entry.peer, p->view->nodes[p->old].id)) return true;
    }
    return false;
}

/* A later term outranks any offset of another history. A node that has restarted does not know its data's term. */
static bool has_more_data(const struct promotion *p, const struct kw_node_info *peer) {
    long long term = p->old == (int)p->replica.self ? p->info.order.term : p->info.order.synced_term;
    if (strcmp(peer->replid, p->info.replid) != 0 && peer->order.synced_term != term) {
        if (peer->order.synced_term < term) return false;
        if (peer->keys > 0 && !peer->diverged && (term || strcmp(peer->replid2, p->info.replid) == 0)) return true;
    }
    return peer->offset > p->info.offset || (p->info.keys == 0 && peer->keys > 0);
}

/* The replica's node table may be out of date, so a node's own order also makes it a peer. */
static bool check_node(struct promotion *p, int index, bool force) {
    const struct kw_topo_node *node = &p->view->nodes[index];
    int followed = p->view->nodes[p->replica.self].primary_index;
    struct kw_node_info info = {0};
    redisContext *link = kw_cli_link_open_at(&p->replica.login, node->addr, NODE_TIMEOUT_MS, p->error, ERROR_SIZE);
    redisReply *state = kw_cli_link_command(link, "INFO default keyway");
    redisReply *nodes = state != NULL ? kw_cli_link_command(link, "CLUSTER NODES") : NULL;
    bool responds =
        nodes != NULL && kw_node_info_parse(&info, kw_redis_reply_string(state), strlen(kw_redis_reply_string(state)));
    bool is_peer =
        index == p->old || node->primary_index == followed || strcmp(info.order.primary, p->info.order.primary) == 0;
    bool migrates = responds && shows_migration(p, kw_redis_reply_string(nodes), is_peer);
    freeReplyObject(state);
    freeReplyObject(nodes);
    redisFree(link);
    if (migrates || (is_peer && index != followed && node->slot_count > 0))
        return fail(p, "its shard's slots are migrating or in dispute. Restore the metadata service first");
    if (!is_peer) return true;
    kw_str_printf(&p->peers, " %s", node->id);
    if (info.order.term > p->term) p->term = info.order.term;
    bool is_unlinked = kw_node_info_is_replica(&info) && strcmp(p->info.link, "up") != 0;
    if (!force || !is_unlinked || !has_more_data(p, &info)) return true;
    return fail(p, KW_CLI_TEXT("replica %.100s has more data. Promote that one, or stop it first", node->addr));
}

static bool check_primary(struct promotion *p) {
    struct kw_node_info info;
    return (kw_cli_redis_node_open_at(&p->primary, p->view->nodes[p->old].addr, &p->replica.login, NODE_TIMEOUT_MS) ==
                0 &&
            read_info(&info, &p->primary) && strcmp(info.replid, p->info.replid) == 0 &&
            strcmp(p->info.link, "up") == 0) ||
           fail(p,
                "it is not replicating a reachable primary. To promote it anyway, stop the primary and pass --force. "
                "Writes that the replica lacks are then lost");
}

static bool catch_up(struct promotion *p) {
    struct kw_node_info paused;
    uint64_t since_ms = kw_clock_ms();
    if (kw_cli_link_number(p->primary.link, KW_CLI_TEXT("KW.PAUSE %d", KW_FAILOVER_HOLD_MS), 0) == 0 &&
        !kw_cli_link_succeeds(p->primary.link, p->error, ERROR_SIZE, "CLIENT PAUSE %d WRITE", KW_FAILOVER_HOLD_MS))
        return false;
    for (bool responds = read_info(&paused, &p->primary); responds;) {
        responds = read_info(&p->info, &p->replica) && keeps_waiting(since_ms);
        if (responds && p->info.offset >= paused.offset) return true;
    }
    freeReplyObject(kw_cli_link_command(p->primary.link, "KW.PAUSE 0")); /* keeps the pause of another failover */
    return fail(p, "it did not catch up in time. Try again when the write load is lower");
}

static bool end_lease(struct promotion *p) {
    const char *command = KW_CLI_TEXT(KW_LEASE_COMMAND " REVOKE %s", p->view->nodes[p->old].id);
    for (uint64_t since_ms = kw_clock_ms(); keeps_waiting(since_ms);) {
        if (kw_cli_link_number(p->replica.link, command, -1) == 0) return true;
    }
    return fail(p, "it did not end its primary's lease. Check that this user may run " KW_LEASE_COMMAND);
}

/* The time orders two promotions whose replicas know nothing of each other. */
static bool send_order(struct promotion *p) {
    struct kw_str command = {0};
    long long now_ms = (long long)(kw_clock_wall_us() / 1000), term = p->term + TERM_STEP + now_ms % TERM_STEP;
    kw_str_printf(&command, KW_LEASE_COMMAND " PREPARE %lld 0%s", now_ms > term ? now_ms : term, p->peers.data);
    bool sent = kw_cli_link_succeeds(p->replica.link, p->error, ERROR_SIZE, command.data);
    kw_str_deinit(&command);
    return sent;
}

/* Until the old primary knows its successor, it would run the paused writes. Otherwise, its lease ends first. */
static void resume_when_demoted(struct promotion *p) {
    struct kw_node_info info;
    for (uint64_t since_ms = kw_clock_ms(); read_info(&info, &p->primary) && keeps_waiting(since_ms);) {
        if (!kw_node_info_is_replica(&info)) continue;
        freeReplyObject(kw_cli_link_command(p->primary.link, "CLIENT UNPAUSE"));
        return;
    }
}

static bool promote(struct promotion *p, bool force) {
    if (!check_replica(p)) return false;
    p->term = p->info.order.term;
    for (unsigned i = 0; i < p->view->node_count; i++) {
        if (i != p->replica.self && !check_node(p, (int)i, force)) return false;
    }
    bool has_order = p->old == (int)p->replica.self; /* a stale claim has demoted it */
    bool is_planned = !force && !has_order;
    if (is_planned && !check_primary(p)) return false;
    if (!kw_cli_change("promote %s%s", p->replica.name, force ? ", losing any writes that it lacks" : "")) return true;
    if (!has_order && !((is_planned ? catch_up(p) : end_lease(p)) && send_order(p))) return false;
    if (!kw_cli_link_succeeds(p->replica.link, p->error, ERROR_SIZE, "CLUSTER FAILOVER TAKEOVER")) return false;
    if (is_planned) resume_when_demoted(p);
    (void)printf("Promoted %s to primary. The metadata service records that when it is back.\n", p->replica.name);
    return true;
}

int kw_cli_offline_failover_run(struct kw_cli_context *cli) {
    struct promotion p = {0};
    if (kw_cli_redis_node_open_at(&p.replica, cli->args[0], &cli->login, NODE_TIMEOUT_MS) != 0) return KW_EXIT_FAILED;
    bool done = promote(&p, cli->force);
    if (!done) kw_report_error("Cannot promote %s: %s.", p.replica.name, p.error);
    kw_str_deinit(&p.peers);
    kw_topology_unref(p.view);
    kw_cli_redis_node_close(&p.primary);
    kw_cli_redis_node_close(&p.replica);
    return done ? KW_EXIT_OK : KW_EXIT_FAILED;
}
