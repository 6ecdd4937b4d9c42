/*
 * Runs the lease (rule.h) on a cluster node: the messages on the cluster bus, the server's events, KW.LEASE, and INFO.
 * The lease makes a primary stop serving before a replica replaces it. Read rule.h first. The normal path is:
 *
 *   1. The metadata leader sends GRANT. It carries the shard's order, which names the primary for a term, and the
 *      members, which are the replicas that may replace that primary.
 *   2. On each tick, a replica sends a report, and the primary replies with a stamp from its clock. The next report
 *      echoes that stamp, which renews the lease.
 *   3. Before and after each sleep of the event loop, enforce() checks the lease.
 *   4. To replace an unreachable primary, the leader sends REVOKE to a member until its promise has ended. It then
 *      sends PREPARE, and promotes the member, which passes its new order on to the shard.
 *
 * The other files handle what can fail:
 *
 *   fence.c               A primary has no lease, so it must neither serve nor claim its slots.
 *   unclaimed_slots.c     A fenced primary takes its slots back, and older servers do not notice.
 *   order.c, takeover.c   Gossip or an operator changes a role against the order.
 *   identity.c            A replica connects to a node that is not its primary.
 *   lease_file.c, aof.c   A node restarts, possibly without its last writes.
 *   divergence.c          A node's replication offset no longer describes its data.
 *   stall.c               A primary stalls, and the leader must know which writes it had acknowledged.
 *
 * The leader's commands are:
 *
 *   KW.LEASE GRANT serial tag epoch term primary count [peer ...]   INFO returns the serial and the tag
 *   KW.LEASE EXTEND serial stamp offset member     on behalf of a member that lags; INFO returns the stamp
 *   KW.LEASE PREPARE term count [peer ...]         before a promotion; the first member is the former primary
 *   KW.LEASE REVOKE primary                        returns the milliseconds left of the promise to that primary
 *   KW.LEASE RECONNECT offset                      after a network outage; the offset is that of the primary
 *   KW.LEASE PROMISES mask                         INFO returns the mask
 *   KW.LEASE OFF
 *
 * The peers are the shard's other nodes. The first `count` of them are the members.
 */
#include "module/lease/lease.h"

#include <endian.h>
#include <string.h>

#include "base/safety_times.h"
#include "module/lease/aof.h"
#include "module/lease/divergence.h"
#include "module/lease/fence.h"
#include "module/lease/identity.h"
#include "module/lease/idle.h"
#include "module/lease/lease_file.h"
#include "module/lease/order.h"
#include "module/lease/stall.h"
#include "module/lease/takeover.h"
#include "module/lease/unclaimed_slots.h"
#include "module/lib/assert.h"
#include "module/server/argument.h"
#include "module/server/call.h"
#include "module/server/clock.h"
#include "module/server/cluster_bus.h"
#include "module/server/info.h"
#include "module/server/node_table.h"
#include "module/server/replication.h"
#include "module/server/safety.h"
#include "module/server/settings.h"
#include "module/server/stable_slots.h"

/* Modules whose names do not have nine characters share their message types, so these are unusual ones. */
enum { MESSAGE_REPORT = 183, MESSAGE_STAMP = 184 }; /* unclaimed_slots.h and order.h have the next two */

/* Numbers on the bus are little-endian. */
struct report {
    uint64_t echo, offset;
    char history[KW_LEASE_RULE_ID_LEN]; /* the replication ID */
};

static struct kw_lease_rule rule;
const struct kw_lease_rule *const kw_lease = &rule;
static bool is_cluster;
static bool loaded;          /* the rule has been initialized from the lease file */
static bool role_changed;    /* the rule has yet to learn of the server's new role */
static bool has_restarted;   /* with the lease enabled; cleared by the first tick */
static uint64_t waited_ms;   /* about when a client last sent WAIT */
static uint64_t granted_tag; /* lets the leader recognize its grant; 0 if the members are not from one */
static uint64_t promises;    /* see set_promises() */
static bool is_linked;       /* to the primary in the node table */
static uint64_t synced_term; /* the latest one whose primary this replica has copied */

const char *kw_lease_primary_id(void) {
    return rule.order.term ? rule.order.primary.bytes : kw_node_table_primary_id();
}

/* Returns true if the server follows the primary of the order, or if there is no order. */
static bool follows_order(void) {
    return strcmp(kw_node_table_primary_id(), kw_lease_primary_id()) == 0;
}

/* Call it whenever the order may have changed. */
static void apply_order(void) {
    const struct kw_lease_order *before = &kw_lease_file->order;
    if (rule.order.term == before->term) return;

    /* If gossip was ahead of this order, the handshake has named the former primary, and the new one has refused it. */
    bool was_refused = before->term && strcmp(before->primary.bytes, kw_node_table_primary_id()) != 0;
    kw_lease_file_save_order(&rule.order);
    kw_identity_invalidate();
    if (!follows_order()) return;

    if (is_linked)
        synced_term = rule.order.term;
    else if (was_refused)
        kw_lease_order_follow(); /* the server would wait for a second before it reconnects */
}

static void load_rule(uint64_t now) {
    bool replica = kw_node_table_read_role();
    struct kw_node_id self;
    memcpy(self.bytes, kw_node_table_own_id(), sizeof(self.bytes));

    /* The serial is random, so that a grant for the previous process does not match. INFO prints it as signed. */
    uint64_t serial;
    rm.GetRandomBytes((unsigned char *)&serial, sizeof(serial));
    serial >>= 2;

    bool was_enabled = kw_lease_file_load();
    const struct kw_lease_order *saved = was_enabled ? &kw_lease_file->order : NULL;
    kw_lease_rule_init(&rule, &self, saved, replica, serial, now);
    has_restarted = rule.enabled;
    loaded = true;
    kw_idle_interrupt();
}

static void adopt_role(uint64_t now) {
    bool replica = kw_node_table_read_role();
    kw_lease_rule_change_role(&rule, replica, now);
    granted_tag = 0;
    kw_lease_file_forget_epoch();
    kw_lease_file_save_order(&rule.order);
}

/* Brings the rule up to date with the server, and returns the time. The node's ID is not known while modules load. */
static uint64_t refresh(void) {
    uint64_t now = kw_server_clock_with_suspend_ms();
    if (!loaded)
        load_rule(now);
    else if (role_changed)
        adopt_role(now);
    role_changed = false;

    kw_lease_rule_run(&rule, now);
    return now;
}

static bool server_is_replica(void) {
    return rule.replica || rule.demoted;
}

/* Returns true if both the order and the server make this node the primary. */
static bool is_acting_primary(void) {
    return kw_lease_rule_leads(&rule) && !rule.demoted;
}

static bool lacks_lease(enum kw_lease_rule_status status) {
    return status == KW_LEASE_RULE_EXPIRED || status == KW_LEASE_RULE_WAITING;
}

/* ---- The cluster bus */

static void send_report(uint64_t now) {
    KW_MODULE_ASSERT(rule.replica);
    struct report message = {.echo = htole64(kw_lease_rule_promise(&rule, now))};
    struct kw_replication_info own = kw_idle_read_replication(rule.replica);
    message.offset = htole64((uint64_t)own.offset);
    memcpy(message.history, own.history, sizeof(message.history));
    rm.SendClusterMessage(kw_context, kw_lease_primary_id(), MESSAGE_REPORT, (const char *)&message, sizeof(message));
}

/*
 * Fences the node from a report, because enforce() can come too late:
 *
 *   1. A primary with a new epoch stalls just after enforce(), and is replaced.
 *   2. It resumes, and reads its ready sockets before enforce() runs again.
 *   3. It reads its successor's claim, and may outbid it (see leader_knows_epoch() in fence.c).
 *
 * The successor has sent reports while it was a replica, and those are ahead of its claim on the same link.
 */
static void fence_before_claim(uint64_t now) {
    if (!lacks_lease(kw_lease_rule_status_at(&rule, now))) return;
    if (kw_context_is_busy()) return; /* a running script would fail halfway, and there may be no successor */
    if (rule.demoted) return;

    kw_fence_apply_if_epoch_is_new(now);
}

/* The replicas start each exchange, because a primary that runs a long script reads the bus but runs no timers. */
static void on_report(const struct kw_node_id *sender, const unsigned char *payload, uint64_t now) {
    if (rule.replica) return;

    struct report theirs;
    memcpy(&theirs, payload, sizeof(theirs));
    struct kw_replication_info own = kw_idle_read_replication(false);
    bool same_history = memcmp(theirs.history, own.history, sizeof(own.history)) == 0;
    long long their_offset = same_history ? (long long)le64toh(theirs.offset) : -1;

    kw_lease_order_on_report(sender);
    kw_lease_takeover_on_report(sender);
    kw_lease_rule_sample(&rule, own.offset, now);
    kw_lease_rule_on_report(&rule, sender, le64toh(theirs.echo), their_offset, now);
    fence_before_claim(now);

    uint64_t stamp = htole64(now);
    rm.SendClusterMessage(kw_context, sender->bytes, MESSAGE_STAMP, (const char *)&stamp, sizeof(stamp));
}

static void on_stamp(const struct kw_node_id *sender, const unsigned char *payload, uint64_t now) {
    bool is_from_primary = rule.replica && strcmp(sender->bytes, kw_lease_primary_id()) == 0;
    if (!is_from_primary) return;

    uint64_t stamp;
    memcpy(&stamp, payload, sizeof(stamp));
    bool after_silence = !rule.stamp || now - rule.stamp_ms >= KW_LEASE_WAKE_MS;
    kw_lease_rule_on_stamp(&rule, le64toh(stamp), now);

    /* The first stamp after a silence is echoed at once, because the primary may be waiting for it. */
    if (after_silence && rule.stamp) send_report(now);
    if (!follows_order()) kw_lease_order_follow();
}

/*
 * A successor sends its order ahead of its claim, because reading the claim could make this node raise its epoch.
 * Unlike a report, the order proves that this node has been replaced. The fence may therefore make a running script
 * fail halfway: the shard will never have that script's writes.
 */
static void fence_replaced_primary(uint64_t now) {
    KW_MODULE_ASSERT(!rule.replica);
    if (!lacks_lease(kw_lease_rule_status_at(&rule, now))) return;

    bool was_calling = kw_server_call_is_running;
    kw_server_call_is_running = true;
    if (kw_context_is_in_script())
        kw_fence_apply(false, now);
    else
        kw_fence_apply_if_epoch_is_new(now);
    kw_server_call_is_running = was_calling;
}

/*
 * An order that the node already has must fence it too. The leader's grant may have brought it during a script, and
 * enforce() does not run before that script has ended.
 */
static void on_order(const struct kw_node_id *sender, const unsigned char *payload, uint64_t now) {
    struct kw_lease_order_message message;
    memcpy(&message, payload, sizeof(message));
    bool is_for_this_node = memcmp(message.recipient, kw_node_table_own_id(), sizeof(message.recipient)) == 0;
    if (!is_for_this_node) return;

    /* A primary repeats its order after a stale claim, which may have turned this replica toward another node. */
    struct kw_lease_order order = {le64toh(message.term), *sender};
    if (order.term == rule.order.term && !follows_order()) kw_lease_order_follow();

    if (!rule.order.term) return; /* a node takes its first order only from the leader */
    if (order.term < rule.order.term) return;

    bool has_accepted = kw_lease_rule_order(&rule, &order, now);
    if (!has_accepted) return;

    apply_order();
    if (!rule.replica) fence_replaced_primary(now);
}

static void on_message(rm_context *context KW_UNUSED, const char *sender_id, uint8_t type, const unsigned char *payload,
                       uint32_t length) {
    uint64_t now = refresh();
    struct kw_node_id sender = {0};
    memcpy(sender.bytes, sender_id, KW_LEASE_RULE_ID_LEN);

    switch (type) {
    case MESSAGE_REPORT:
        if (length == sizeof(struct report)) on_report(&sender, payload, now);
        break;
    case MESSAGE_STAMP:
        if (length == sizeof(uint64_t)) on_stamp(&sender, payload, now);
        break;
    case KW_LEASE_ORDER_MESSAGE:
        if (length == sizeof(struct kw_lease_order_message)) on_order(&sender, payload, now);
        break;
    case KW_UNCLAIMED_SLOTS_MESSAGE:
        if (length == sizeof(uint32_t)) kw_unclaimed_slots_on_message(&sender, payload);
        break;
    default: break;
    }
}

/* ---- The timer */

void kw_lease_leave_history(void) {
    kw_replication_leave_history();
    role_changed = true;
}

/*
 * A node at another node's former address sends messages to itself. If Redis reads one after the node was demoted, the
 * node table lists it as a primary again, while it keeps replicating. It can then be neither promoted nor reassigned.
 */
static bool is_wrongly_listed_as_primary(void) {
    if (!rule.enabled) return false;
    return server_is_replica() && !kw_node_table_is_listed_as_replica();
}

/* Makes the node a real primary without slots, which the leader returns to its shard. */
static void stop_replicating(void) {
    kw_fence_lift(true); /* forgets any dropped slots */
    rm.Log(kw_context, "warning", "The node table lists this replica as a primary. Stopping replication to rejoin.");
    kw_lease_leave_history();
}

/*
 * CLUSTER RESET changes the node's ID, or leaves it without the primary of its order. On Valkey, a replica's change of
 * role has already updated kw_node_table_own_id() (tests/assumptions/hard-reset-order-differs.sh).
 */
static bool was_reset(void) {
    bool has_new_id = strncmp(rule.self.bytes, rm.GetMyClusterID(), KW_LEASE_RULE_ID_LEN) != 0;
    if (has_new_id) return true;

    bool order_names_other_node = rule.order.term && !kw_lease_rule_leads(&rule);
    return order_names_other_node && rm.GetClusterSize() == 1;
}

static void on_tick(rm_context *context KW_UNUSED, void *data KW_UNUSED) {
    uint64_t now = refresh();
    rm.CreateTimer(kw_context, KW_LEASE_TICK_MS, on_tick, NULL);

    /*
     * A restart has reset 'cluster-replica-no-failover'. Until a leader sets it again, Redis could elect this node,
     * however old its data is.
     */
    if (has_restarted && rule.enabled) kw_server_settings_prevent_elections();
    has_restarted = false;

    kw_unclaimed_slots_announce(rule.replica);
    kw_lease_order_announce();
    if (is_acting_primary()) kw_stable_slots_update_settled(); /* takeover.c needs them after a demotion */

    if (was_reset()) {
        kw_lease_file_forget();
        kw_identity_invalidate();
        rule.started = false;
        synced_term = 0;
        loaded = false;
    } else if (is_wrongly_listed_as_primary()) {
        stop_replicating();
    } else if (rule.enabled && rule.replica) {
        send_report(now);
    } else if (rule.member_count > 0) {
        kw_lease_rule_sample(&rule, kw_idle_read_replication(rule.replica).offset, now);
    }
}

/* ---- Server events */

void kw_lease_on_role_change(void) {
    role_changed = true;
    is_linked = false;
    if (!loaded) return;

    /* The rule has the previous role until refresh(). */
    bool was_demoted = rule.demoted;
    bool was_primary = rule.order.term && !server_is_replica();
    kw_divergence_on_role_change(was_primary);
    uint64_t now = refresh();

    /* A promoted server broadcasts its claim after this event, so the order is ahead of it on each link. */
    kw_lease_order_announce();

    if (rule.demoted && !was_demoted) kw_lease_takeover_on_demotion(now);
    if (is_acting_primary()) kw_stable_slots_update_settled_soon();
}

void kw_lease_on_primary_link(bool is_up) {
    is_linked = is_up;
    if (is_up) synced_term = follows_order() ? rule.order.term : 0;
}

void kw_lease_on_wait(void) {
    waited_ms = rule.ran_ms;
}

/* Returns true if the node needs no fence at any time, which saves reading the clock. */
static bool is_exempt_from_fence(void) {
    if (!loaded || role_changed) return false; /* the rule is out of date */
    if (rule.replica) return true;
    if (!rule.started) return false;
    return rule.member_count == 0 && !rule.order.term;
}

/* Applies or lifts the fence. It runs before the server reads its sockets, and never during a command. */
static void enforce(void) {
    if (!is_cluster) return;

    kw_lease_takeover_between_scripts();
    if (is_exempt_from_fence()) {
        kw_fence_lift(rule.replica);
        return;
    }

    uint64_t now = refresh();
    enum kw_lease_rule_status status = kw_lease_rule_status_at(&rule, now);
    bool needs_fence = lacks_lease(status) && !rule.demoted; /* a demoted server owns no slots */
    if (!needs_fence) {
        kw_fence_lift(server_is_replica());
        return;
    }

    bool after_stall = status == KW_LEASE_RULE_EXPIRED && kw_lease_rule_is_waking(&rule, now);
    kw_fence_apply(after_stall, now);
}

void kw_lease_on_loop(void) {
    enforce();
    kw_divergence_between_scripts();
    kw_fence_close_links();
    kw_identity_announce();
    kw_aof_update();
}

/*
 * No client can delete a key during the fence's pause, so the server is deleting the keys of a slot that another node
 * has won. It replicates that right after this event, which Redis does not support during a pause. The fence therefore
 * stops waiting for the lease: it drops the remaining slots, and ends its pause.
 */
void kw_lease_on_deletion(void) {
    if (kw_fence_is_pausing() && rm.AvoidReplicaTraffic()) kw_fence_apply(false, refresh());
}

void kw_lease_on_cron(void) {
    kw_idle_on_cron();
    kw_lease_file_retry();
    kw_divergence_tick();
    if (kw_lease_file->is_diverged) kw_identity_invalidate(); /* kw_divergence_newest_source() depends on the time */
    kw_aof_on_cron();
}

void kw_lease_on_loading(uint64_t phase) {
    enforce(); /* a node that loads its data reads the cluster bus, but does not run its event loop */
    kw_fence_on_loading();
    kw_divergence_on_loading(phase);
    kw_aof_on_loading(phase == RM_LOADING_ENDED);
}

void kw_lease_on_shutdown(void) {
    (void)kw_divergence_check();
    kw_aof_on_shutdown();
}

void kw_lease_on_replconf(rm_command *replconf) {
    kw_identity_check(replconf);
    kw_aof_on_replconf(replconf);
    kw_divergence_on_replconf(replconf);
}

bool kw_lease_allows_sync(rm_command *sync) {
    /* After the server's own BUSY, the replica would send SYNC (tests/assumptions/replica-falls-back-to-sync.sh). */
    if (kw_context_is_in_script() && kw_replication_is_psync(sync)) return false;
    if (!is_cluster) return true;

    uint64_t now = refresh();
    return kw_lease_rule_may_be_copied(&rule, now);
}

/* ---- Commands */

static bool read_id(struct kw_node_id *id, rm_string *argument) {
    struct kw_text text = kw_text_of(argument);
    if (text.len != KW_LEASE_RULE_ID_LEN) return false;

    *id = (struct kw_node_id){0};
    memcpy(id->bytes, text.data, KW_LEASE_RULE_ID_LEN);
    return true;
}

struct peer_list {
    struct kw_node_id ids[KW_LEASE_ORDER_PEERS_MAX];
    unsigned count, members;
};

/* Parses "count [peer ...]". */
static bool read_peers(struct peer_list *peers, rm_string **argv, int argc) {
    KW_MODULE_ASSERT(argc >= 1);
    uint64_t members;
    if (!kw_string_to_number(argv[0], KW_LEASE_RULE_MEMBERS_MAX, &members)) return false;

    peers->count = (unsigned)argc - 1;
    peers->members = (unsigned)members;
    if (peers->members > peers->count) return false;
    if (peers->count > KW_LEASE_ORDER_PEERS_MAX) return false;

    for (unsigned i = 0; i < peers->count; i++) {
        if (!read_id(&peers->ids[i], argv[i + 1])) return false;
    }
    return true;
}

static int reply_syntax_error(rm_context *context) {
    return rm.ReplyWithError(context, "ERR syntax error");
}

static int reply_saved(rm_context *context, bool saved) {
    if (saved) return rm.ReplyWithSimpleString(context, "OK");
    return rm.ReplyWithError(context, "ERR cannot update the lease file next to 'cluster-config-file'");
}

struct grant_request {
    uint64_t serial, tag, epoch;
    struct kw_lease_order order;
    struct peer_list peers;
};

static bool read_grant(struct grant_request *request, rm_string **argv, int argc) {
    if (argc < 8) return false;
    if (!kw_string_to_number(argv[2], UINT64_MAX, &request->serial)) return false;
    if (!kw_string_to_number(argv[3], INT64_MAX, &request->tag)) return false;
    if (!kw_string_to_number(argv[4], UINT64_MAX, &request->epoch)) return false;
    if (!kw_string_to_number(argv[5], INT64_MAX, &request->order.term)) return false;
    if (!read_id(&request->order.primary, argv[6])) return false;
    return read_peers(&request->peers, argv + 7, argc - 7);
}

static int grant(rm_context *context, rm_string **argv, int argc, uint64_t now) {
    struct grant_request request = {0};
    if (!read_grant(&request, argv, argc)) return reply_syntax_error(context);
    const struct peer_list *peers = &request.peers;

    /* The grant changes a copy until the lease file exists. Without that, a restarted node would need no lease. */
    struct kw_lease_rule granted = rule;
    bool is_current = kw_lease_rule_grant(&granted, request.serial, &request.order, peers->ids, peers->members, now);
    if (!is_current) return rm.ReplyWithError(context, "TRYAGAIN the grant is out of date");

    /*
     * The epoch is that of the order's primary. A replaced primary may have taken the same one. If it stored that, its
     * fence would conclude that the leader knows its epoch, and let it keep claiming the slots.
     */
    bool names_this_node = strcmp(request.order.primary.bytes, kw_node_table_own_id()) == 0;
    uint64_t known_epoch = names_this_node ? request.epoch : kw_lease_file->epoch;
    bool has_file = kw_lease_file_enable(known_epoch);
    if (!has_file) return reply_saved(context, false);

    rule = granted;
    granted_tag = request.tag;
    kw_lease_takeover_on_grant();
    kw_lease_order_set_peers(peers->ids, peers->count);
    apply_order();
    return reply_saved(context, true);
}

static int prepare(rm_context *context, rm_string **argv, int argc) {
    struct peer_list peers;
    uint64_t term;
    if (argc < 4) return reply_syntax_error(context);
    if (!kw_string_to_number(argv[2], INT64_MAX, &term)) return reply_syntax_error(context);
    if (!read_peers(&peers, argv + 3, argc - 3)) return reply_syntax_error(context);

    bool is_prepared = false;
    if (rule.enabled) is_prepared = kw_lease_rule_prepare(&rule, term, peers.ids, peers.members);
    if (!is_prepared) return rm.ReplyWithError(context, "ERR this node is not a managed replica, or has a later order");

    kw_lease_takeover_on_prepare();
    kw_lease_order_set_peers(peers.ids, peers.count);
    apply_order();
    return rm.ReplyWithSimpleString(context, "OK");
}

static int extend(rm_context *context, rm_string **argv, int argc, uint64_t now) {
    struct kw_node_id member;
    uint64_t serial, stamp, offset;
    if (argc != 6) return reply_syntax_error(context);
    if (!kw_string_to_number(argv[2], UINT64_MAX, &serial)) return reply_syntax_error(context);
    if (!kw_string_to_number(argv[3], UINT64_MAX, &stamp)) return reply_syntax_error(context);
    if (!kw_string_to_number(argv[4], INT64_MAX, &offset)) return reply_syntax_error(context);
    if (!read_id(&member, argv[5])) return reply_syntax_error(context);

    bool is_extended = kw_lease_rule_extend(&rule, serial, &member, stamp, (long long)offset, now);
    if (!is_extended) return rm.ReplyWithError(context, "TRYAGAIN the extension is out of date");
    return rm.ReplyWithSimpleString(context, "OK");
}

static int revoke(rm_context *context, rm_string **argv, int argc, uint64_t now) {
    struct kw_node_id primary;
    if (argc != 3) return reply_syntax_error(context);
    if (!read_id(&primary, argv[2])) return reply_syntax_error(context);

    /*
     * A replica that does not follow this primary yet has promised it nothing. The primary may still be serving on the
     * first lease after its promotion, so the replica reports a whole lease.
     */
    bool follows_other = rule.replica && strcmp(primary.bytes, kw_lease_primary_id()) != 0;
    if (follows_other) return rm.ReplyWithLongLong(context, KW_LEASE_MS);

    uint64_t remaining_ms = kw_lease_rule_revoke(&rule, now);
    return rm.ReplyWithLongLong(context, (long long)remaining_ms);
}

/*
 * TCP doubles its pause after each lost retransmission, so a connection can stay silent for as long again as an outage
 * has lasted. New connections work at once. Until the node has caught up, its shard may have no failover.
 *
 * A primary keeps the unsent writes of an open link, but only its backlog for a closed one. A replica that is far
 * behind therefore keeps its link, or it would need a full synchronization. The nodes of a shard have the same
 * settings.
 */
static int reconnect(rm_context *context, rm_string **argv, int argc) {
    uint64_t primary_offset;
    if (argc != 3) return reply_syntax_error(context);
    if (!kw_string_to_number(argv[2], INT64_MAX, &primary_offset)) return reply_syntax_error(context);
    if (kw_context_is_busy()) return rm.ReplyWithError(context, "TRYAGAIN the node is busy");

    kw_cluster_bus_close_links(NULL);

    struct kw_link_info link = kw_server_info_primary_link();
    bool can_continue = (long long)primary_offset - link.offset < link.backlog_size / 2;
    if (link.silence_s > 1 && can_continue) {
        rm_reply *reply = rm.Call(kw_context, "CLIENT", "ccc", "KILL", "TYPE", "master");
        (void)kw_server_call_succeeded(reply, "close the link");
    }
    return rm.ReplyWithSimpleString(context, "OK");
}

/* The node only keeps the mask, for a proxy that starts without the metadata service (meta/failover/promises.c). */
static int set_promises(rm_context *context, rm_string **argv, int argc) {
    uint64_t mask;
    if (argc != 3 || !kw_string_to_number(argv[2], UINT32_MAX, &mask)) return reply_syntax_error(context);
    promises = mask;
    return rm.ReplyWithSimpleString(context, "OK");
}

static int turn_off(rm_context *context, int argc, uint64_t now) {
    if (argc != 2) return reply_syntax_error(context);

    kw_lease_rule_disable(&rule, now);
    apply_order();
    granted_tag = 0;
    return reply_saved(context, kw_lease_file_disable());
}

int kw_lease_command(rm_context *context, rm_string **argv, int argc) {
    if (argc < 2) return rm.WrongArity(context);
    if (!is_cluster) return rm.ReplyWithError(context, "ERR This instance has cluster support disabled");

    struct kw_text verb = kw_text_of(argv[1]);
    uint64_t now = refresh();
    if (kw_text_is(verb, "grant")) return grant(context, argv, argc, now);
    if (kw_text_is(verb, "extend")) return extend(context, argv, argc, now);
    if (kw_text_is(verb, "revoke")) return revoke(context, argv, argc, now);
    if (kw_text_is(verb, "prepare")) return prepare(context, argv, argc);
    if (kw_text_is(verb, "reconnect")) return reconnect(context, argv, argc);
    if (kw_text_is(verb, "promises")) return set_promises(context, argv, argc);
    if (kw_text_is(verb, "off")) return turn_off(context, argc, now);
    return reply_syntax_error(context);
}

/* ---- INFO */

/* Bit i of a mask stands for the ith member of the grant. */
static void print_rule(rm_info_context *info) {
    static const char *const names[] = {[KW_LEASE_RULE_OFF] = "off",
                                        [KW_LEASE_RULE_HELD] = "held",
                                        [KW_LEASE_RULE_EXPIRED] = "expired",
                                        [KW_LEASE_RULE_WAITING] = "waiting"};
    uint64_t now = refresh();
    bool awaits_replicas = waited_ms && now - waited_ms < KW_LEASE_MS;

    unsigned member_count = rule.replica ? 0 : rule.member_count;
    long long confirmed = 0, overdue = 0;
    for (unsigned i = 0; i < member_count; i++) {
        confirmed |= (long long)rule.members[i].confirmed << i;
        overdue |= (long long)kw_lease_rule_is_overdue(&rule, i, now) << i;
    }

    rm.InfoAddFieldCString(info, "lease", names[kw_lease_rule_status_at(&rule, now)]);
    rm.InfoAddFieldLongLong(info, "lease_serial", (long long)rule.serial);
    rm.InfoAddFieldLongLong(info, "lease_stamp", (long long)now);
    rm.InfoAddFieldLongLong(info, "awaits_replicas", awaits_replicas);
    rm.InfoAddFieldLongLong(info, "covered_offset", rule.covered_offset);
    rm.InfoAddFieldLongLong(info, "lease_tag", (long long)granted_tag);
    rm.InfoAddFieldLongLong(info, "lease_members", member_count);
    if (member_count > 0) rm.InfoAddFieldLongLong(info, "members_offset", kw_lease_rule_members_offset(&rule));
    rm.InfoAddFieldLongLong(info, "promises", (long long)promises);
    rm.InfoAddFieldLongLong(info, "lease_confirmed_mask", confirmed);
    rm.InfoAddFieldLongLong(info, "lease_overdue_mask", overdue);
    rm.InfoAddFieldLongLong(info, "lease_fences", kw_fence_count());
    rm.InfoAddFieldCString(info, "node_id", kw_node_table_own_id()); /* CLUSTER MYID fails while the node is loading */
    rm.InfoAddFieldLongLong(info, "order_term", (long long)rule.order.term);
    if (rule.order.term) rm.InfoAddFieldCString(info, "order_primary", rule.order.primary.bytes);
    if (kw_node_table_primary_id()[0]) rm.InfoAddFieldCString(info, "followed_primary", kw_node_table_primary_id());
    rm.InfoAddFieldLongLong(info, "synced_term", (long long)synced_term);
    rm.InfoAddFieldLongLong(info, "repeated_takeovers", kw_lease_takeover_count());
}

void kw_lease_print_info(rm_info_context *info) {
    print_rule(info);
    kw_aof_print_info(info);
    rm.InfoAddFieldLongLong(info, "diverged", kw_divergence_check());
    kw_safety_report(KW_SAFETY_LEASE_FILE, kw_lease_file_is_unsaved()); /* a failover must see it at once */
    kw_safety_print_info(info);
    kw_stall_print_info(info);
}

void kw_lease_init(rm_context *context) {
    is_cluster = rm.GetContextFlags(context) & RM_IS_CLUSTER && rm.GetClusterNodeInfo;
    if (!is_cluster) return;
    for (int type = MESSAGE_REPORT; type <= KW_LEASE_ORDER_MESSAGE; type++)
        rm.RegisterClusterMessageReceiver(context, (uint8_t)type, on_message);
    rm.CreateTimer(kw_context, KW_LEASE_TICK_MS, on_tick, NULL);
}
