/*
 * Passes a primary's order on to its shard, and keeps the replicas and the operators from contradicting it.
 *
 * An order names the shard's primary for a term. Without orders, gossip would decide the roles:
 *
 *   1. Primary A freezes. Replica B replaces it, and acknowledges writes.
 *   2. A resumes with the highest epoch, and its claim leaves before the fence stops it.
 *   3. B and the other replicas follow A and copy its data, which loses B's writes.
 *
 * With an order, the claim still changes the servers' roles, but no node copies A (identity.c). B takes over again
 * (takeover.c), and this file turns the replicas back to B.
 */
#include "module/lease/order.h"

#include <endian.h>
#include <string.h>

#include "module/lease/lease.h"
#include "module/lib/assert.h"
#include "module/server/argument.h"
#include "module/server/call.h"
#include "module/server/node_table.h"

static struct kw_node_id peers[KW_LEASE_ORDER_PEERS_MAX];
static bool has_reported[KW_LEASE_ORDER_PEERS_MAX];
static unsigned peer_count;

static int find_peer(const char *id) {
    for (unsigned i = 0; i < peer_count; i++)
        if (strcmp(peers[i].bytes, id) == 0) return (int)i;
    return -1;
}

bool kw_lease_order_is_peer(const char *id) {
    return find_peer(id) >= 0;
}

void kw_lease_order_set_peers(const struct kw_node_id *ids, unsigned count) {
    KW_MODULE_ASSERT(count <= KW_LEASE_ORDER_PEERS_MAX);
    for (unsigned i = 0; i < count; i++) peers[i] = ids[i];
    peer_count = count;
    memset(has_reported, 0, sizeof(has_reported));
}

void kw_lease_order_on_report(const struct kw_node_id *sender) {
    int index = find_peer(sender->bytes);
    if (index >= 0) has_reported[index] = true;
}

void kw_lease_order_announce(void) {
    if (!kw_lease_rule_leads(kw_lease)) return;

    struct kw_lease_order_message message = {.term = htole64(kw_lease->order.term)};
    for (unsigned i = 0; i < peer_count; i++) {
        if (has_reported[i]) continue;
        memcpy(message.recipient, peers[i].bytes, sizeof(message.recipient));
        rm.SendClusterMessage(kw_context, peers[i].bytes, KW_LEASE_ORDER_MESSAGE, (const char *)&message,
                              sizeof(message));
    }
}

void kw_lease_order_repeat(void) {
    memset(has_reported, 0, sizeof(has_reported));
    kw_lease_order_announce();
}

void kw_lease_order_follow(void) {
    bool is_ordered_replica = kw_lease->order.term && kw_lease->replica;
    if (!is_ordered_replica) return;
    if (kw_context_is_busy()) return;
    if (!kw_node_table_is_listed_as_replica()) return;

    /* The command fails while the node table lists that primary as a replica. Its next heartbeat corrects that. */
    rm_reply *reply = rm.Call(kw_context, "CLUSTER", "cc", "REPLICATE", kw_lease->order.primary.bytes);
    (void)kw_server_call_succeeded(reply, NULL);
}

static bool contradicts_order(rm_command *cluster) {
    if (!kw_lease->order.term) return false;
    if (kw_argument_is(cluster, 1, "failover")) return !kw_lease_rule_may_take_over(kw_lease);
    if (kw_argument_is(cluster, 1, "replicate")) return !kw_argument_is(cluster, 2, kw_lease->order.primary.bytes);
    return false;
}

bool kw_lease_order_rejects(rm_command *cluster) {
    if (!contradicts_order(cluster)) return false;

    kw_argument_replace(cluster, 0, KW_TEXT("KW.MANAGED"));
    return true;
}

/*
 * Valkey's SHUTDOWN FAILOVER sends CLUSTER FAILOVER in the replication stream. An error there would count as a rejected
 * write (divergence.c), so the replica replies OK, and leaves the promotion to the leader.
 */
int kw_lease_order_managed_command(rm_context *context, rm_string **argv, int argc) {
    if (rm.GetContextFlags(context) & RM_IS_REPLICATED) return rm.ReplyWithSimpleString(context, "OK");
    if (argc > 1 && kw_text_is(kw_text_of(argv[1]), "replicate"))
        return rm.ReplyWithError(context, "ERR Keyway manages the roles in this shard. To move a replica, run "
                                          "`keyway-cli node remove` and `keyway-cli node add`");
    return rm.ReplyWithError(context, "ERR Keyway manages the roles in this shard. Run `keyway-cli failover NODE`, or "
                                      "`keyway-cli failover offline NODE` if the metadata service is down");
}
