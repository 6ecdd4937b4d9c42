/*
 * A replaced primary can resume with the highest epoch. Its claim then demotes its successor, and turns the replicas
 * toward it. Neither deletes a key, and replica_identity.c prevents the copy that would. This file undoes both.
 *
 * A primary takes over again by itself only if that restores exactly the slots that it had. In any other case, it
 * waits for the leader, which knows the slot map and the state of a migration (meta/failover/restore_roles.c).
 */
#include "module/lease/orders.h"

#include <endian.h>
#include <string.h>

#include "module/server/arguments.h"
#include "module/server/calls.h"
#include "module/server/node_table.h"
#include "module/server/stable_slots.h"

bool kw_takeover_is_due;
long long kw_repeated_takeovers;

static kw_node_id peers[KW_ORDER_PEERS_MAX];
static bool has_reported[KW_ORDER_PEERS_MAX];
static unsigned peer_count;
static kw_slot_set lost_slots; /* in the last demotion */

static int find_peer(const char *id) {
    for (unsigned i = 0; i < peer_count; i++)
        if (strcmp(peers[i].bytes, id) == 0) return (int)i;
    return -1;
}

void kw_order_set_peers(const kw_node_id *ids, unsigned count) {
    for (peer_count = 0; peer_count < count; peer_count++) peers[peer_count] = ids[peer_count];
    memset(has_reported, 0, sizeof has_reported);
}

void kw_order_on_report(const kw_node_id *sender) {
    int index = find_peer(sender->bytes);
    if (index >= 0) has_reported[index] = true;
}

void kw_order_announce(void) {
    kw_order_message message = {.term = htole64(kw_lease->order.term)};
    for (unsigned i = 0; i < peer_count && kw_rule_leads(kw_lease); i++) {
        if (has_reported[i]) continue;
        memcpy(message.recipient, peers[i].bytes, sizeof message.recipient);
        rm.SendClusterMessage(kw_context, peers[i].bytes, KW_ORDER_MESSAGE, (const char *)&message, sizeof message);
    }
}

/* The order follows the claim, because a replica can follow only a node that it knows as a primary. */
void kw_order_take_over_again(void) {
    kw_takeover_is_due = false;
    kw_node_table table;
    bool was_calling = kw_is_calling;
    kw_is_calling = true;
    if (kw_lease->demoted && kw_node_table_read(&table, 0, kw_node_primary_id()) &&
        memcmp(&table.of_peer, &lost_slots, sizeof lost_slots) == 0) {
        rm.Log(kw_context, "warning", "Node %s has claimed this primary's slots without an order. Taking over again.",
               kw_node_primary_id());
        kw_repeated_takeovers +=
            kw_call_succeeded(rm.Call(kw_context, "CLUSTER", "cc", "FAILOVER", "TAKEOVER"), "take over again");
        kw_settled_slots_update();
        memset(has_reported, 0, sizeof has_reported);
        kw_order_announce();
    }
    kw_is_calling = was_calling;
}

/* Unlike the events of the loop, this also runs during a busy script. */
static void on_wakeup(void *data KW_UNUSED) {
    if (kw_takeover_is_due) kw_order_take_over_again();
}

/*
 * A planned failover pauses the writes, and its order may arrive after its claim. A node of another shard demotes this
 * one when it has imported all of its slots.
 */
void kw_order_on_demotion(void) {
    const kw_slot_set *slots = kw_settled_slots();
    if (!slots || rm.AvoidReplicaTraffic() || find_peer(kw_node_primary_id()) < 0) return;
    lost_slots = *slots;
    kw_takeover_is_due = true;
    rm.EventLoopAddOneShot(on_wakeup, NULL);
}

/* The command fails while the node table lists that primary as a replica. Its next heartbeat corrects that. */
void kw_order_follow(void) {
    if (!kw_lease->order.term || !kw_lease->replica || kw_server_is_busy() || !kw_node_is_listed_as_replica()) return;
    (void)kw_call_succeeded(rm.Call(kw_context, "CLUSTER", "cc", "REPLICATE", kw_lease->order.primary.bytes), NULL);
}

bool kw_order_rejects(rm_command *cluster) {
    if (!kw_lease->order.term) return false;
    bool promotes = kw_argument_is(cluster, 1, "failover") && !kw_rule_may_take_over(kw_lease);
    bool redirects =
        kw_argument_is(cluster, 1, "replicate") && !kw_argument_is(cluster, 2, kw_lease->order.primary.bytes);
    if (promotes || redirects) kw_argument_replace(cluster, 0, KW_TEXT("KW.MANAGED"));
    return promotes || redirects;
}

/* Valkey's SHUTDOWN FAILOVER replicates the command, and an error would count as a lost write. The leader promotes. */
int kw_managed_command(rm_context *context, rm_string **argv, int argc) {
    if (rm.GetContextFlags(context) & RM_IS_REPLICATED) return rm.ReplyWithSimpleString(context, "OK");
    if (argc > 1 && kw_text_is(kw_text_of(argv[1]), "replicate"))
        return rm.ReplyWithError(context, "ERR Keyway manages the roles in this shard. To move a replica, run "
                                          "`keyway-cli node remove` and `keyway-cli node add`");
    return rm.ReplyWithError(context, "ERR Keyway manages the roles in this shard. Run `keyway-cli failover NODE`, or "
                                      "`keyway-cli failover offline NODE` if the metadata service is down");
}
