/*
 * Runs the lease (rule.h) on a cluster node: the messages on the cluster bus, the server's events, KW.LEASE, and INFO.
 * When a primary has no lease, fence.c keeps it from serving and from claiming its slots.
 *
 *   KW.LEASE GRANT serial tag epoch term primary count [peer ...]   INFO returns the serial and the tag
 *   KW.LEASE EXTEND serial stamp offset member     on behalf of a member that lags; INFO returns the stamp
 *   KW.LEASE PREPARE term count [peer ...]         before a promotion; the first member is the former primary
 *   KW.LEASE REVOKE primary                        returns the milliseconds until that primary has no lease
 *   KW.LEASE RECONNECT offset                      after a network outage; the offset is that of the primary
 *   KW.LEASE OFF
 *
 * The peers are the shard's other nodes. The first `count` of them are the members.
 */
#include "module/lease/lease.h"

#include <endian.h>
#include <string.h>

#include "module/lease/aof.h"
#include "module/lease/divergence.h"
#include "module/lease/fence.h"
#include "module/lease/identity.h"
#include "module/lease/lease_file.h"
#include "module/lease/order.h"
#include "module/lease/stall.h"
#include "module/lease/takeover.h"
#include "module/lib/assert.h"
#include "module/server/argument.h"
#include "module/server/call.h"
#include "module/server/clock.h"
#include "module/server/cluster_bus.h"
#include "module/server/info.h"
#include "module/server/name_map.h"
#include "module/server/node_table.h"
#include "module/server/replication.h"
#include "module/server/safety.h"
#include "module/server/settings.h"
#include "module/server/stable_slots.h"

/* Modules whose names do not have nine characters share their message types, so these are unusual ones. */
enum { MESSAGE_REPORT = 183, MESSAGE_STAMP = 184, MESSAGE_RESTORE = 185 };

/* Numbers on the bus are little-endian. */
struct report {
    uint64_t echo, offset;
    char history[KW_LEASE_RULE_ID_LEN]; /* the replication ID */
};

static struct kw_lease_rule rule;
const struct kw_lease_rule *const kw_lease = &rule;
static bool is_cluster, loaded;
static bool role_changed;
static bool has_restarted;   /* with the lease enabled; cleared by the first tick */
static uint64_t waited_ms;   /* about when a client last sent WAIT */
static uint64_t granted_tag; /* lets the leader recognize its grant; 0 if the members are not from one */
static bool is_linked;       /* to the primary in the node table */
static uint64_t synced_term; /* the latest one whose primary this replica has copied */

const char *kw_lease_primary_id(void) {
    return rule.order.term ? rule.order.primary.bytes : kw_node_table_primary_id();
}

static bool follows_order(void) {
    return strcmp(kw_node_table_primary_id(), kw_lease_primary_id()) == 0;
}

/* Call it whenever the order may have changed. */
static void apply_order(void) {
    const struct kw_lease_order *before = &kw_lease_file->order;
    if (rule.order.term == before->term) return;
    bool was_refused = before->term && strcmp(before->primary.bytes, kw_node_table_primary_id()) != 0;
    kw_lease_file_save_order(&rule.order);
    kw_identity_invalidate();
    if (is_linked && follows_order()) synced_term = rule.order.term;
    if (!is_linked && follows_order() && was_refused) kw_lease_order_follow(); /* the server would wait for a second */
}

/* Brings the rule up to date with the server, and returns the time. The node's ID is not known while modules load. */
static uint64_t refresh(void) {
    uint64_t now = kw_server_clock_with_suspend_ms();
    if (!loaded) {
        uint64_t serial;
        struct kw_node_id self;
        bool replica = kw_node_table_read_role();
        rm.GetRandomBytes((unsigned char *)&serial, sizeof(serial));
        memcpy(self.bytes, kw_node_table_own_id(), sizeof(self.bytes));
        kw_lease_rule_init(&rule, &self, kw_lease_file_load() ? &kw_lease_file->order : NULL, replica, serial >> 2,
                           now);
        has_restarted = rule.enabled;
        loaded = true;
    } else if (role_changed) {
        kw_lease_rule_change_role(&rule, kw_node_table_read_role(), now);
        granted_tag = 0;
        kw_lease_file_forget_epoch();
        kw_lease_file_save_order(&rule.order);
    }
    role_changed = false;
    kw_lease_rule_run(&rule, now);
    return now;
}

static bool lacks_lease(enum kw_lease_rule_status status) {
    return status == KW_LEASE_RULE_EXPIRED || status == KW_LEASE_RULE_WAITING;
}

/* ---- The cluster bus */

static void send_report(uint64_t now) {
    KW_MODULE_ASSERT(rule.replica);
    struct report message = {.echo = htole64(kw_lease_rule_promise(&rule, now))};
    struct kw_replication_info own = kw_server_info_replication(rule.replica);
    message.offset = htole64((uint64_t)own.offset);
    memcpy(message.history, own.history, sizeof(message.history));
    rm.SendClusterMessage(kw_context, kw_lease_primary_id(), MESSAGE_REPORT, (const char *)&message, sizeof(message));
}

/*
 * The replicas start each exchange, because a primary that runs a long script reads the bus but runs no timers.
 *
 * After a stall, the server reads its ready sockets before the event loop checks the lease again. A successor has sent
 * reports ahead of its claim, so this is the last chance to fence the node. A fence would tear a running script.
 */
static void on_report(const struct kw_node_id *sender, const unsigned char *payload, uint64_t now) {
    struct report theirs;
    uint64_t stamp = htole64(now);
    memcpy(&theirs, payload, sizeof(theirs));
    struct kw_replication_info own = kw_server_info_replication(false);
    bool same_history = memcmp(theirs.history, own.history, sizeof(own.history)) == 0;
    kw_lease_order_on_report(sender);
    kw_lease_takeover_on_report(sender);
    kw_lease_rule_sample(&rule, own.offset, now);
    kw_lease_rule_on_report(&rule, sender, le64toh(theirs.echo), same_history ? (long long)le64toh(theirs.offset) : -1,
                            now);
    if (lacks_lease(kw_lease_rule_status_at(&rule, now)) && !kw_context_is_busy() && !rule.demoted)
        kw_fence_apply_if_epoch_is_new(now);
    rm.SendClusterMessage(kw_context, sender->bytes, MESSAGE_STAMP, (const char *)&stamp, sizeof(stamp));
}

/* The first stamp after a silence is echoed at once, because the primary may be waiting for it. */
static void on_stamp(const unsigned char *payload, uint64_t now) {
    uint64_t stamp;
    bool after_silence = !rule.stamp || now - rule.stamp_ms >= KW_LEASE_RULE_WAKE_MS;
    memcpy(&stamp, payload, sizeof(stamp));
    kw_lease_rule_on_stamp(&rule, le64toh(stamp), now);
    if (after_silence && rule.stamp) send_report(now);
    if (!follows_order()) kw_lease_order_follow();
}

/*
 * A successor sends its order ahead of its claim, which could make this node raise its epoch. The fence may tear a
 * running script now, because the shard will never have its writes. The leader's grant may have brought the same order
 * already, but no fence follows a grant before the script has ended.
 */
static void on_order(const struct kw_node_id *sender, const unsigned char *payload, uint64_t now) {
    struct kw_lease_order_message message;
    memcpy(&message, payload, sizeof(message));
    if (memcmp(message.recipient, kw_node_table_own_id(), sizeof(message.recipient)) != 0) return;
    struct kw_lease_order order = {le64toh(message.term), *sender};
    if (order.term == rule.order.term && !follows_order()) kw_lease_order_follow();
    if (!rule.order.term || order.term < rule.order.term || !kw_lease_rule_order(&rule, &order, now)) return;
    apply_order();
    if (rule.replica || !lacks_lease(kw_lease_rule_status_at(&rule, now))) return;
    bool was_calling = kw_server_call_is_running;
    kw_server_call_is_running = true;
    if (kw_context_is_in_script())
        kw_fence_apply(false, now);
    else
        kw_fence_apply_if_epoch_is_new(now);
    kw_server_call_is_running = was_calling;
}

/* Tells all nodes that the dropped slots are back. The message is repeated, because some nodes may have missed it. */
static void announce_restore(void) {
    enum { SECOND = 1000 / KW_LEASE_RULE_TICK_MS, MINUTE = 60 * SECOND };
    static long long announced;
    static uint64_t ticks;
    static uint32_t token;
    if (announced != kw_fence_restores()) {
        announced = kw_fence_restores();
        ticks = 0;
        rm.GetRandomBytes((unsigned char *)&token, sizeof(token));
    }
    if (announced && ticks % (ticks < MINUTE ? SECOND : MINUTE) == 0 && !rule.replica && !kw_fence_is_rejecting)
        rm.SendClusterMessage(kw_context, NULL, MESSAGE_RESTORE, (const char *)&token, sizeof(token));
    ticks++;
}

static void on_restore(const struct kw_node_id *sender, const unsigned char *payload) {
    static struct kw_name_map tokens; /* the last one of each sender, made odd because a map cannot store 0 */
    uint32_t token;
    if (kw_context_is_busy() || strcmp(sender->bytes, kw_node_table_own_id()) == 0) return;
    memcpy(&token, payload, sizeof(token));
    uintptr_t last = kw_name_map_set(&tokens, (struct kw_text){sender->bytes, KW_LEASE_RULE_ID_LEN}, token | 1);
    if (last != (token | 1)) kw_fence_on_peer_restore(sender->bytes);
}

static void on_message(rm_context *context KW_UNUSED, const char *sender_id, uint8_t type, const unsigned char *payload,
                       uint32_t length) {
    struct kw_node_id sender = {0};
    uint64_t now = refresh();
    memcpy(sender.bytes, sender_id, KW_LEASE_RULE_ID_LEN);
    bool from_primary = rule.replica && strcmp(sender.bytes, kw_lease_primary_id()) == 0;
    if (type == MESSAGE_REPORT && length == sizeof(struct report) && !rule.replica) on_report(&sender, payload, now);
    if (type == MESSAGE_STAMP && length == sizeof(uint64_t) && from_primary) on_stamp(payload, now);
    if (type == KW_LEASE_ORDER_MESSAGE && length == sizeof(struct kw_lease_order_message))
        on_order(&sender, payload, now);
    if (type == MESSAGE_RESTORE && length == sizeof(uint32_t)) on_restore(&sender, payload);
}

void kw_lease_leave_history(void) {
    kw_replication_leave_history();
    role_changed = true;
}

/*
 * A node at another node's former address sends messages to itself. If Redis reads one after the node was demoted, the
 * node table lists it as a primary again, while it keeps replicating. It can then be neither promoted nor reassigned.
 * This makes it a real primary without slots, which the leader returns to its shard.
 */
static void stop_replicating(void) {
    kw_fence_lift(true); /* forgets any dropped slots */
    rm.Log(kw_context, "warning", "The node table lists this replica as a primary. Stopping replication to rejoin.");
    kw_lease_leave_history();
}

/* CLUSTER RESET changes the node's ID, or leaves it without the primary of its order. */
static bool was_reset(void) {
    return strncmp(kw_node_table_own_id(), rm.GetMyClusterID(), KW_LEASE_RULE_ID_LEN) != 0 ||
           (rule.order.term && !kw_lease_rule_leads(&rule) && rm.GetClusterSize() == 1);
}

static void on_tick(rm_context *context KW_UNUSED, void *data KW_UNUSED) {
    uint64_t now = refresh();
    rm.CreateTimer(kw_context, KW_LEASE_RULE_TICK_MS, on_tick, NULL);
    /* A restart has reset that setting. Until a leader sets it again, Redis could elect this node however old its data
     * is. */
    if (has_restarted && rule.enabled) kw_server_settings_prevent_elections();
    has_restarted = false;
    announce_restore();
    kw_lease_order_announce();
    if (kw_lease_rule_leads(&rule) && !rule.demoted) kw_stable_slots_update_settled();
    if (was_reset()) {
        kw_lease_file_forget();
        kw_identity_invalidate();
        loaded = rule.started = false;
    } else if (rule.enabled && (rule.replica || rule.demoted) && !kw_node_table_is_listed_as_replica()) {
        stop_replicating();
    } else if (rule.enabled && rule.replica) {
        send_report(now);
    } else if (rule.member_count > 0) {
        kw_lease_rule_sample(&rule, kw_server_info_replication(rule.replica).offset, now);
    }
}

/* ---- Server events */

/* A promoted server broadcasts its claim after this event, so the order is ahead of it on each link. */
void kw_lease_on_role_change(void) {
    role_changed = true;
    is_linked = false;
    if (!loaded) return;
    bool was_demoted = rule.demoted;
    kw_divergence_on_role_change(rule.order.term && !rule.replica && !was_demoted);
    uint64_t now = refresh();
    kw_lease_order_announce();
    if (rule.demoted && !was_demoted) kw_lease_takeover_on_demotion(now);
    if (kw_lease_rule_leads(&rule) && !rule.demoted) kw_stable_slots_update_settled_soon();
}

void kw_lease_on_primary_link(bool is_up) {
    is_linked = is_up;
    if (is_up) synced_term = follows_order() ? rule.order.term : 0;
}

void kw_lease_on_wait(void) {
    waited_ms = rule.ran_ms;
}

/* Applies or lifts the fence. It runs before the server reads its sockets, and never during a command. */
static void enforce(void) {
    if (!is_cluster) return;
    kw_lease_takeover_between_scripts();
    if (loaded && !role_changed && (rule.replica || (rule.started && rule.member_count == 0 && !rule.order.term))) {
        kw_fence_lift(rule.replica); /* without reading the clock */
        return;
    }
    uint64_t now = refresh();
    enum kw_lease_rule_status status = kw_lease_rule_status_at(&rule, now);
    if (lacks_lease(status) && !rule.demoted) {
        kw_fence_apply(status == KW_LEASE_RULE_EXPIRED && kw_lease_rule_is_waking(&rule, now), now);
    } else {
        kw_fence_lift(rule.replica || rule.demoted);
    }
}

void kw_lease_on_loop(void) {
    enforce();
    kw_divergence_between_scripts();
    kw_fence_close_links();
    kw_identity_announce();
    kw_aof_update();
}

void kw_lease_on_cron(void) {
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

/* PSYNC must not fail with BUSY, because the replica would fall back to SYNC (findings/replica-falls-back-to-sync.sh).
 */
bool kw_lease_allows_sync(rm_command *sync) {
    if (kw_context_is_in_script() && kw_replication_is_psync(sync)) return false;
    return !is_cluster || kw_lease_rule_may_be_copied(&rule, refresh());
}

/* ---- Commands */

static bool read_id(struct kw_node_id *id, rm_string *argument) {
    struct kw_text text = kw_text_of(argument);
    *id = (struct kw_node_id){0};
    if (text.len == KW_LEASE_RULE_ID_LEN) memcpy(id->bytes, text.data, KW_LEASE_RULE_ID_LEN);
    return text.len == KW_LEASE_RULE_ID_LEN;
}

struct peer_list {
    struct kw_node_id ids[KW_LEASE_ORDER_PEERS_MAX];
    unsigned count, members;
};

/* Parses "count [peer ...]". */
static bool read_peers(struct peer_list *peers, rm_string **argv, int argc) {
    uint64_t members = 0;
    bool is_valid = kw_string_to_number(argv[0], KW_LEASE_RULE_MEMBERS_MAX, &members) && members < (uint64_t)argc;
    peers->count = (unsigned)argc - 1;
    peers->members = (unsigned)members;
    for (int i = 1; is_valid && i < argc; i++)
        is_valid = i <= KW_LEASE_ORDER_PEERS_MAX && read_id(&peers->ids[i - 1], argv[i]);
    return is_valid;
}

static int reply_saved(rm_context *context, bool saved) {
    if (saved) return rm.ReplyWithSimpleString(context, "OK");
    return rm.ReplyWithError(context, "ERR cannot update the lease file next to 'cluster-config-file'");
}

static int grant(rm_context *context, rm_string **argv, int argc, uint64_t now) {
    struct peer_list peers;
    struct kw_lease_order order = {0};
    uint64_t serial, tag, epoch;
    if (!kw_string_to_number(argv[2], UINT64_MAX, &serial) || !kw_string_to_number(argv[3], INT64_MAX, &tag) ||
        !kw_string_to_number(argv[4], UINT64_MAX, &epoch) || !kw_string_to_number(argv[5], INT64_MAX, &order.term) ||
        !read_id(&order.primary, argv[6]) || !read_peers(&peers, argv + 7, argc - 7))
        return rm.ReplyWithError(context, "ERR syntax error");
    struct kw_lease_rule granted = rule;
    if (!kw_lease_rule_grant(&granted, serial, &order, peers.ids, peers.members, now))
        return rm.ReplyWithError(context, "TRYAGAIN the grant is out of date");
    /* A replaced primary must not take its successor's epoch for one of its own that the leader knows. */
    if (strcmp(order.primary.bytes, kw_node_table_own_id()) != 0) epoch = kw_lease_file->epoch;
    if (!kw_lease_file_enable(epoch)) return reply_saved(context, false);
    rule = granted;
    granted_tag = tag;
    kw_lease_takeover_on_grant();
    kw_lease_order_set_peers(peers.ids, peers.count);
    apply_order();
    return reply_saved(context, true);
}

static int prepare(rm_context *context, rm_string **argv, int argc) {
    struct peer_list peers;
    uint64_t term;
    if (!kw_string_to_number(argv[2], INT64_MAX, &term) || !read_peers(&peers, argv + 3, argc - 3))
        return rm.ReplyWithError(context, "ERR syntax error");
    if (!rule.enabled || !kw_lease_rule_prepare(&rule, term, peers.ids, peers.members))
        return rm.ReplyWithError(context, "ERR this node is not a managed replica, or has a later order");
    kw_lease_takeover_on_prepare();
    kw_lease_order_set_peers(peers.ids, peers.count);
    apply_order();
    return rm.ReplyWithSimpleString(context, "OK");
}

static int extend(rm_context *context, rm_string **argv, uint64_t now) {
    struct kw_node_id member;
    uint64_t serial, stamp, offset;
    if (!kw_string_to_number(argv[2], UINT64_MAX, &serial) || !kw_string_to_number(argv[3], UINT64_MAX, &stamp) ||
        !kw_string_to_number(argv[4], INT64_MAX, &offset) || !read_id(&member, argv[5]))
        return rm.ReplyWithError(context, "ERR syntax error");
    if (kw_lease_rule_extend(&rule, serial, &member, stamp, (long long)offset, now))
        return rm.ReplyWithSimpleString(context, "OK");
    return rm.ReplyWithError(context, "TRYAGAIN the extension is out of date");
}

/* A replica that does not follow this primary yet has promised it nothing, although its first lease may be running. */
static int revoke(rm_context *context, const struct kw_node_id *primary, uint64_t now) {
    bool follows_other = rule.replica && strcmp(primary->bytes, kw_lease_primary_id()) != 0;
    return rm.ReplyWithLongLong(context,
                                follows_other ? KW_LEASE_RULE_LEASE_MS : (long long)kw_lease_rule_revoke(&rule, now));
}

/*
 * TCP doubles its pause after each lost retransmission, so a connection can stay silent for as long again as an outage
 * has lasted. New connections work at once. Until the node has caught up, its shard may have no failover.
 *
 * A primary keeps the unsent writes of an open link, but only its backlog for a closed one. A replica that is far
 * behind therefore keeps its link, or it would need a full synchronization. The nodes of a shard have the same
 * settings.
 */
static int reconnect(rm_context *context, rm_string *offset_argument) {
    uint64_t primary_offset;
    if (!kw_string_to_number(offset_argument, INT64_MAX, &primary_offset))
        return rm.ReplyWithError(context, "ERR syntax error");
    if (kw_context_is_busy()) return rm.ReplyWithError(context, "TRYAGAIN the node is busy");
    kw_cluster_bus_close_links(NULL);
    struct kw_link_info link = kw_server_info_primary_link();
    bool can_continue = (long long)primary_offset - link.offset < link.backlog_size / 2;
    if (link.silence_s > 1 && can_continue)
        (void)kw_server_call_succeeded(rm.Call(kw_context, "CLIENT", "ccc", "KILL", "TYPE", "master"),
                                       "close the link");
    return rm.ReplyWithSimpleString(context, "OK");
}

int kw_lease_command(rm_context *context, rm_string **argv, int argc) {
    struct kw_node_id id;
    if (argc < 2) return rm.WrongArity(context);
    if (!is_cluster) return rm.ReplyWithError(context, "ERR This instance has cluster support disabled");
    struct kw_text verb = kw_text_of(argv[1]);
    uint64_t now = refresh();
    if (kw_text_is(verb, "grant") && argc >= 8) return grant(context, argv, argc, now);
    if (kw_text_is(verb, "extend") && argc == 6) return extend(context, argv, now);
    if (kw_text_is(verb, "revoke") && argc == 3 && read_id(&id, argv[2])) return revoke(context, &id, now);
    if (kw_text_is(verb, "prepare") && argc >= 4) return prepare(context, argv, argc);
    if (kw_text_is(verb, "reconnect") && argc == 3) return reconnect(context, argv[2]);
    if (!kw_text_is(verb, "off") || argc != 2) return rm.ReplyWithError(context, "ERR syntax error");
    kw_lease_rule_disable(&rule, now);
    apply_order();
    granted_tag = 0;
    return reply_saved(context, kw_lease_file_disable());
}

/* Bit i of a mask stands for the ith member of the grant. */
static void print_rule(rm_info_context *info) {
    static const char *const names[] = {[KW_LEASE_RULE_OFF] = "off",
                                        [KW_LEASE_RULE_HELD] = "held",
                                        [KW_LEASE_RULE_EXPIRED] = "expired",
                                        [KW_LEASE_RULE_WAITING] = "waiting"};
    uint64_t now = refresh();
    long long confirmed = 0, overdue = 0;
    for (unsigned i = 0; i < rule.member_count && !rule.replica; i++) {
        confirmed |= (long long)rule.members[i].confirmed << i;
        overdue |= (long long)kw_lease_rule_is_overdue(&rule, i, now) << i;
    }
    rm.InfoAddFieldCString(info, "lease", names[kw_lease_rule_status_at(&rule, now)]);
    rm.InfoAddFieldLongLong(info, "lease_serial", (long long)rule.serial);
    rm.InfoAddFieldLongLong(info, "lease_stamp", (long long)now);
    rm.InfoAddFieldLongLong(info, "awaits_replicas", waited_ms && now - waited_ms < KW_LEASE_RULE_LEASE_MS);
    rm.InfoAddFieldLongLong(info, "covered_offset", rule.covered_offset);
    rm.InfoAddFieldLongLong(info, "lease_tag", (long long)granted_tag);
    rm.InfoAddFieldLongLong(info, "lease_members", rule.replica ? 0 : rule.member_count);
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
    rm.CreateTimer(kw_context, KW_LEASE_RULE_TICK_MS, on_tick, NULL);
}
