/*
 * Runs the lease (validity.h) on a cluster node: the messages on the cluster bus, KW.LEASE, and INFO. When a primary
 * has no lease, stop_serving.c keeps it from serving and from claiming its slots.
 *
 *   KW.LEASE GRANT serial tag epoch [member ...]   from the leader; INFO returns the serial and the tag
 *   KW.LEASE EXTEND serial stamp offset member     on behalf of a member that lags; INFO returns the stamp
 *   KW.LEASE PREPARE [member ...]                  before a promotion
 *   KW.LEASE REVOKE primary                        returns the milliseconds until that primary has no lease
 *   KW.LEASE OFF
 */
#include "module/lease/lease.h"

#include <endian.h>
#include <string.h>
#include <time.h>

#include "module/lease/lease_file.h"
#include "module/lease/stop_serving.h"
#include "module/lease/validity.h"
#include "module/lib/assert.h"
#include "module/server/arguments.h"
#include "module/server/calls.h"
#include "module/server/info.h"
#include "module/server/node_table.h"
#include "module/server/replication.h"
#include "module/server/settings.h"

/* Modules whose names do not have nine characters share their message types, so these are unusual ones. */
enum { MESSAGE_REPORT = 183, MESSAGE_STAMP = 184, MESSAGE_RESTORE = 185 };

/* Numbers on the bus are little-endian. */
typedef struct {
    uint64_t echo, offset;
    char history[KW_RULE_ID_LEN]; /* the replication ID */
} report;

static kw_lease_rule rule;
static bool is_cluster, loaded;
static bool role_changed;
static bool has_restarted;   /* with the lease enabled; cleared by the first tick */
static uint64_t waited_ms;   /* about when a client last sent WAIT */
static uint64_t granted_tag; /* lets the leader recognize its grant; 0 if the members are not from one */

/* This clock also counts the time during which the host was suspended. */
static uint64_t now_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_BOOTTIME, &now);
    return (uint64_t)now.tv_sec * 1000 + (uint64_t)now.tv_nsec / 1000000 + 1;
}

/* Brings the rule up to date with the server, and returns the time. The node's ID is not known while modules load. */
static uint64_t refresh(void) {
    uint64_t now = now_ms();
    if (!loaded) {
        uint64_t serial;
        bool replica = kw_node_read_role();
        rm.GetRandomBytes((unsigned char *)&serial, sizeof serial);
        kw_rule_init(&rule, kw_lease_file_load(), replica, serial >> 2, now);
        has_restarted = rule.enabled;
        loaded = true;
    } else if (role_changed) {
        kw_rule_change_role(&rule, kw_node_read_role(), now);
        granted_tag = 0;
        kw_lease_file_forget_epoch();
    }
    role_changed = false;
    kw_rule_run(&rule, now);
    return now;
}

static bool lacks_lease(kw_rule_status status) {
    return status == KW_RULE_EXPIRED || status == KW_RULE_WAITING;
}

/* ---- the cluster bus */

static void send_report(uint64_t now) {
    KW_MODULE_ASSERT(rule.replica);
    report message = {.echo = htole64(kw_rule_promise(&rule, now))};
    kw_replication_info own = kw_info_replication(rule.replica);
    message.offset = htole64((uint64_t)own.offset);
    memcpy(message.history, own.history, sizeof message.history);
    rm.SendClusterMessage(kw_context, kw_node_primary_id(), MESSAGE_REPORT, (const char *)&message, sizeof message);
}

/*
 * The replicas start each exchange, because a primary that runs a long script reads the bus but runs no timers.
 *
 * After a stall, the server reads its ready sockets before the event loop checks the lease again. A successor has sent
 * reports ahead of its claim, so this is the last chance to fence the node. A fence would tear a running script.
 */
static void on_report(const kw_node_id *sender, const unsigned char *payload, uint64_t now) {
    report theirs;
    uint64_t stamp = htole64(now);
    memcpy(&theirs, payload, sizeof theirs);
    kw_replication_info own = kw_info_replication(false);
    bool same_history = memcmp(theirs.history, own.history, sizeof own.history) == 0;
    kw_rule_sample(&rule, own.offset, now);
    kw_rule_on_report(&rule, sender, le64toh(theirs.echo), same_history ? (long long)le64toh(theirs.offset) : -1, now);
    if (lacks_lease(kw_rule_status_at(&rule, now)) && !kw_server_is_busy()) kw_fence_apply_if_epoch_is_new(now);
    rm.SendClusterMessage(kw_context, sender->bytes, MESSAGE_STAMP, (const char *)&stamp, sizeof stamp);
}

/* The first stamp after a silence is echoed at once, because the primary may be waiting for it. */
static void on_stamp(const unsigned char *payload, uint64_t now) {
    uint64_t stamp;
    bool after_silence = !rule.stamp || now - rule.stamp_ms >= KW_RULE_WAKE_MS;
    memcpy(&stamp, payload, sizeof stamp);
    kw_rule_on_stamp(&rule, le64toh(stamp), now);
    if (after_silence && rule.stamp) send_report(now);
}

/* Tells all nodes that the dropped slots are back. The message is repeated, because some nodes may have missed it. */
static void announce_restore(void) {
    enum { SECOND = 1000 / KW_RULE_TICK_MS, MINUTE = 60 * SECOND };
    static long long announced;
    static uint64_t ticks;
    static uint32_t token;
    if (announced != kw_fence_count().restores) {
        announced = kw_fence_count().restores;
        ticks = 0;
        rm.GetRandomBytes((unsigned char *)&token, sizeof token);
    }
    if (announced && ticks % (ticks < MINUTE ? SECOND : MINUTE) == 0 && !rule.replica && !kw_fenced)
        rm.SendClusterMessage(kw_context, NULL, MESSAGE_RESTORE, (const char *)&token, sizeof token);
    ticks++;
}

static void on_restore(kw_node_id *sender, const unsigned char *payload) {
    static rm_dict *tokens; /* the last one of each sender */
    if (kw_server_is_busy() || strcmp(sender->bytes, kw_node_own_id()) == 0) return;
    if (!tokens) tokens = rm.CreateDict(NULL);
    uint32_t *last = rm.DictGetC(tokens, sender->bytes, KW_RULE_ID_LEN, NULL);
    if (last && memcmp(last, payload, sizeof *last) == 0) return;
    if (!last) {
        last = rm.Calloc(1, sizeof *last);
        rm.DictSetC(tokens, sender->bytes, KW_RULE_ID_LEN, last);
    }
    memcpy(last, payload, sizeof *last);
    kw_fence_on_peer_restore(sender->bytes);
}

static void on_message(rm_context *context, const char *sender_id, uint8_t type, const unsigned char *payload,
                       uint32_t length) {
    (void)context;
    kw_node_id sender = {0};
    uint64_t now = refresh();
    memcpy(sender.bytes, sender_id, KW_RULE_ID_LEN);
    bool from_primary = strcmp(sender.bytes, kw_node_primary_id()) == 0;
    if (type == MESSAGE_REPORT && length == sizeof(report) && !rule.replica) on_report(&sender, payload, now);
    if (type == MESSAGE_STAMP && length == sizeof(uint64_t) && from_primary) on_stamp(payload, now);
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

static void on_tick(rm_context *context, void *data) {
    (void)context, (void)data;
    uint64_t now = refresh();
    rm.CreateTimer(kw_context, KW_RULE_TICK_MS, on_tick, NULL);
    /* A restart has reset that setting. Until a leader sets it again, Redis could elect this node however old its data
     * is. */
    if (has_restarted && rule.enabled) kw_setting_prevent_elections();
    has_restarted = false;
    announce_restore();
    if (strncmp(kw_node_own_id(), rm.GetMyClusterID(), KW_RULE_ID_LEN) != 0) { /* CLUSTER RESET HARD */
        kw_lease_file_forget();
        loaded = false;
    } else if (rule.enabled && rule.replica && !kw_node_is_listed_as_replica()) {
        stop_replicating();
    } else if (rule.enabled && rule.replica) {
        send_report(now);
    } else if (rule.member_count > 0) {
        kw_rule_sample(&rule, kw_info_replication(rule.replica).offset, now);
    }
}

/* ---- server events */

void kw_lease_on_role_change(void) {
    role_changed = true;
}

void kw_lease_on_wait(void) {
    waited_ms = rule.ran_ms;
}

bool kw_lease_has_started(void) {
    return loaded && rule.started;
}

void kw_lease_enforce(void) {
    if (!is_cluster) return;
    if (loaded && !role_changed && (rule.replica || (rule.started && rule.member_count == 0))) {
        kw_fence_lift(rule.replica); /* without reading the clock */
        return;
    }
    uint64_t now = refresh();
    kw_rule_status status = kw_rule_status_at(&rule, now);
    if (lacks_lease(status)) {
        kw_fence_apply(status == KW_RULE_EXPIRED && kw_rule_is_waking(&rule, now), now);
    } else {
        kw_fence_lift(rule.replica);
    }
}

bool kw_lease_allows_copy(void) {
    return !is_cluster || kw_rule_may_be_copied(&rule, refresh());
}

/* ---- commands */

static bool read_ids(kw_node_id *ids, rm_string **argv, int count) {
    for (int i = 0; i < count; i++) {
        kw_text id = kw_text_of(argv[i]);
        if (i == KW_RULE_MEMBERS_MAX || id.length != KW_RULE_ID_LEN) return false;
        ids[i] = (kw_node_id){0};
        memcpy(ids[i].bytes, id.bytes, KW_RULE_ID_LEN);
    }
    return true;
}

static int reply_saved(rm_context *context, bool saved) {
    if (saved) return rm.ReplyWithSimpleString(context, "OK");
    return rm.ReplyWithError(context, "ERR cannot update the lease file next to 'cluster-config-file'");
}

static int grant(rm_context *context, rm_string **argv, int argc, uint64_t now) {
    kw_node_id ids[KW_RULE_MEMBERS_MAX];
    uint64_t serial, tag, epoch;
    if (!kw_string_to_number(argv[2], UINT64_MAX, &serial) || !kw_string_to_number(argv[3], INT64_MAX, &tag) ||
        !kw_string_to_number(argv[4], UINT64_MAX, &epoch) || !read_ids(ids, argv + 5, argc - 5))
        return rm.ReplyWithError(context, "ERR syntax error");
    kw_lease_rule granted = rule;
    if (!kw_rule_grant(&granted, serial, ids, (unsigned)argc - 5, now))
        return rm.ReplyWithError(context, "TRYAGAIN the grant is out of date");
    if (!kw_lease_file_enable(epoch)) return reply_saved(context, false);
    rule = granted;
    granted_tag = tag;
    return reply_saved(context, true);
}

static int extend(rm_context *context, rm_string **argv, uint64_t now) {
    kw_node_id member;
    uint64_t serial, stamp, offset;
    if (!kw_string_to_number(argv[2], UINT64_MAX, &serial) || !kw_string_to_number(argv[3], UINT64_MAX, &stamp) ||
        !kw_string_to_number(argv[4], INT64_MAX, &offset) || !read_ids(&member, argv + 5, 1))
        return rm.ReplyWithError(context, "ERR syntax error");
    if (kw_rule_extend(&rule, serial, &member, stamp, (long long)offset, now))
        return rm.ReplyWithSimpleString(context, "OK");
    return rm.ReplyWithError(context, "TRYAGAIN the extension is out of date");
}

/* A replica that does not follow this primary yet has promised it nothing, although its first lease may be running. */
static int revoke(rm_context *context, const kw_node_id *primary, uint64_t now) {
    bool follows_other = rule.replica && strcmp(primary->bytes, kw_node_primary_id()) != 0;
    return rm.ReplyWithLongLong(context, follows_other ? KW_RULE_LEASE_MS : (long long)kw_rule_revoke(&rule, now));
}

int kw_lease_command(rm_context *context, rm_string **argv, int argc) {
    kw_node_id ids[KW_RULE_MEMBERS_MAX];
    if (argc < 2) return rm.WrongArity(context);
    if (!is_cluster) return rm.ReplyWithError(context, "ERR This instance has cluster support disabled");
    kw_text verb = kw_text_of(argv[1]);
    uint64_t now = refresh();
    if (kw_text_is(verb, "grant") && argc >= 5) return grant(context, argv, argc, now);
    if (kw_text_is(verb, "extend") && argc == 6) return extend(context, argv, now);
    if (kw_text_is(verb, "revoke") && argc == 3 && read_ids(ids, argv + 2, 1)) return revoke(context, ids, now);
    if (kw_text_is(verb, "prepare") && read_ids(ids, argv + 2, argc - 2)) {
        kw_rule_prepare(&rule, ids, (unsigned)argc - 2);
        return rm.ReplyWithSimpleString(context, "OK");
    }
    if (!kw_text_is(verb, "off") || argc != 2) return rm.ReplyWithError(context, "ERR syntax error");
    kw_rule_disable(&rule);
    granted_tag = 0;
    return reply_saved(context, kw_lease_file_disable());
}

/* Bit i of a mask stands for the ith member of the grant. */
void kw_lease_print_info(rm_info_context *info) {
    static const char *const names[] = {
        [KW_RULE_OFF] = "off", [KW_RULE_HELD] = "held", [KW_RULE_EXPIRED] = "expired", [KW_RULE_WAITING] = "waiting"};
    uint64_t now = refresh();
    long long confirmed = 0, overdue = 0;
    for (unsigned i = 0; i < rule.member_count && !rule.replica; i++) {
        confirmed |= (long long)rule.members[i].confirmed << i;
        overdue |= (long long)kw_rule_is_overdue(&rule, i, now) << i;
    }
    rm.InfoAddFieldCString(info, "lease", names[kw_rule_status_at(&rule, now)]);
    rm.InfoAddFieldLongLong(info, "lease_serial", (long long)rule.serial);
    rm.InfoAddFieldLongLong(info, "lease_stamp", (long long)now);
    rm.InfoAddFieldLongLong(info, "awaits_replicas", waited_ms && now - waited_ms < KW_RULE_LEASE_MS);
    rm.InfoAddFieldLongLong(info, "covered_offset", rule.covered_offset);
    rm.InfoAddFieldLongLong(info, "lease_tag", (long long)granted_tag);
    rm.InfoAddFieldLongLong(info, "lease_members", rule.replica ? 0 : rule.member_count);
    rm.InfoAddFieldLongLong(info, "lease_confirmed_mask", confirmed);
    rm.InfoAddFieldLongLong(info, "lease_overdue_mask", overdue);
    rm.InfoAddFieldLongLong(info, "lease_fences", kw_fence_count().fences);
    rm.InfoAddFieldLongLong(info, "lease_unsaved", kw_lease_file_is_unsaved());
}

void kw_lease_init(rm_context *context) {
    is_cluster = rm.GetContextFlags(context) & RM_IS_CLUSTER && rm.GetClusterNodeInfo;
    if (!is_cluster) return;
    rm.RegisterClusterMessageReceiver(context, MESSAGE_REPORT, on_message);
    rm.RegisterClusterMessageReceiver(context, MESSAGE_STAMP, on_message);
    rm.RegisterClusterMessageReceiver(context, MESSAGE_RESTORE, on_message);
    rm.CreateTimer(kw_context, KW_RULE_TICK_MS, on_tick, NULL);
}
