/*
 * Runs the lease (lease_rule.h) on a cluster node: the messages on the cluster bus, KW.LEASE, and INFO. When a primary
 * has no lease, fence.c keeps it from serving and from claiming its slots. This file also keeps a replica from copying
 * a node that has taken over its primary's address. divergence.c uses the same handshake.
 *
 *   KW.LEASE GRANT serial tag epoch [member ...]   from the leader; INFO returns the serial and the tag
 *   KW.LEASE EXTEND serial stamp offset member     on behalf of a member that lags; INFO returns the stamp
 *   KW.LEASE PREPARE [member ...]                  before a promotion
 *   KW.LEASE REVOKE primary                        returns the milliseconds until that primary has no lease
 *   KW.LEASE OFF
 */
#include <endian.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "module/module.h"

/* Modules whose names do not have nine characters share their message types, so these are unusual ones. */
enum { MESSAGE_REPORT = 183, MESSAGE_STAMP = 184, MESSAGE_RESTORE = 185 };

/* Numbers on the bus are little-endian. */
typedef struct {
    uint64_t echo, offset;
    char history[KW_RULE_ID_LEN]; /* the replication ID */
} report;

kw_node_id kw_own_id, kw_primary_id;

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

static bool is_listed_as_replica(kw_node_id *primary) {
    int flags = 0;
    rm.GetClusterNodeInfo(kw_context, kw_own_id.bytes, NULL, primary->bytes, NULL, &flags);
    return flags & RM_NODE_REPLICA;
}

/* Returns true for a replica. One that has just started is listed as such, but does not replicate yet. */
static bool read_role(void) {
    kw_own_id = kw_primary_id = (kw_node_id){0};
    memcpy(kw_own_id.bytes, rm.GetMyClusterID(), KW_RULE_ID_LEN);
    return is_listed_as_replica(&kw_primary_id) || rm.GetContextFlags(kw_context) & RM_IS_REPLICA;
}

/* Brings the rule up to date with the server, and returns the time. The node's ID is not known while modules load. */
static uint64_t refresh(void) {
    uint64_t now = now_ms();
    if (!loaded) {
        uint64_t serial;
        bool replica = read_role();
        rm.GetRandomBytes((unsigned char *)&serial, sizeof serial);
        kw_rule_init(&rule, kw_fence_load(), replica, serial >> 2, now);
        has_restarted = rule.enabled;
        loaded = true;
    } else if (role_changed) {
        kw_rule_change_role(&rule, read_role(), now);
        granted_tag = 0;
        kw_fence_on_role_change();
    }
    role_changed = false;
    kw_rule_run(&rule, now);
    return now;
}

static void read_replication(report *out) {
    rm_info *info = rm.GetServerInfo(NULL, "replication");
    const char *offset = rm.ServerInfoGetFieldC(info, rule.replica ? "slave_repl_offset" : "master_repl_offset");
    out->offset = offset ? strtoull(offset, NULL, 10) : 0;
    const char *history = rm.ServerInfoGetFieldC(info, "master_replid");
    if (history && strlen(history) == sizeof out->history) memcpy(out->history, history, sizeof out->history);
    rm.FreeServerInfo(NULL, info);
}

static bool lacks_lease(kw_rule_status status) {
    return status == KW_RULE_EXPIRED || status == KW_RULE_WAITING;
}

/* ---- the cluster bus */

/* Returns true if the server reads the bus in the middle of a script or a load. */
static bool is_busy(void) {
    return rm.GetContextFlags(kw_context) & (RM_IN_SCRIPT | RM_IS_LOADING);
}

static void send_report(uint64_t now) {
    report message = {.echo = htole64(kw_rule_promise(&rule, now))};
    read_replication(&message);
    message.offset = htole64(message.offset);
    rm.SendClusterMessage(kw_context, kw_primary_id.bytes, MESSAGE_REPORT, (const char *)&message, sizeof message);
}

/*
 * The replicas start each exchange, because a primary that runs a long script reads the bus but runs no timers.
 *
 * After a stall, the server reads its ready sockets before the event loop checks the lease again. A successor has sent
 * reports ahead of its claim, so this is the last chance to fence the node. A fence would tear a running script.
 */
static void on_report(const kw_node_id *sender, const unsigned char *payload, uint64_t now) {
    report theirs, own = {0};
    uint64_t stamp = htole64(now);
    memcpy(&theirs, payload, sizeof theirs);
    read_replication(&own);
    bool same_history = memcmp(theirs.history, own.history, sizeof own.history) == 0;
    kw_rule_sample(&rule, (long long)own.offset, now);
    kw_rule_on_report(&rule, sender, le64toh(theirs.echo), same_history ? (long long)le64toh(theirs.offset) : -1, now);
    if (lacks_lease(kw_rule_status_at(&rule, now)) && !is_busy()) kw_fence_apply_if_epoch_is_new(now);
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
    if (announced != kw_fence_restores) {
        announced = kw_fence_restores;
        ticks = 0;
        rm.GetRandomBytes((unsigned char *)&token, sizeof token);
    }
    if (announced && ticks % (ticks < MINUTE ? SECOND : MINUTE) == 0 && !rule.replica && !kw_fenced)
        rm.SendClusterMessage(kw_context, NULL, MESSAGE_RESTORE, (const char *)&token, sizeof token);
    ticks++;
}

static void on_restore(kw_node_id *sender, const unsigned char *payload) {
    static rm_dict *tokens; /* the last one of each sender */
    if (is_busy() || strcmp(sender->bytes, kw_own_id.bytes) == 0) return;
    if (!tokens) tokens = rm.CreateDict(NULL);
    uint32_t *last = rm.DictGetC(tokens, sender->bytes, KW_RULE_ID_LEN, NULL);
    if (last && memcmp(last, payload, sizeof *last) == 0) return;
    if (!last) {
        last = rm.Calloc(1, sizeof *last);
        rm.DictSetC(tokens, sender->bytes, KW_RULE_ID_LEN, last);
    }
    memcpy(last, payload, sizeof *last);
    kw_fence_on_peer_restore(sender);
}

static void on_message(rm_context *context, const char *sender_id, uint8_t type, const unsigned char *payload,
                       uint32_t length) {
    (void)context;
    kw_node_id sender = {0};
    uint64_t now = refresh();
    memcpy(sender.bytes, sender_id, KW_RULE_ID_LEN);
    bool from_primary = strcmp(sender.bytes, kw_primary_id.bytes) == 0;
    if (type == MESSAGE_REPORT && length == sizeof(report) && !rule.replica) on_report(&sender, payload, now);
    if (type == MESSAGE_STAMP && length == sizeof(uint64_t) && from_primary) on_stamp(payload, now);
    if (type == MESSAGE_RESTORE && length == sizeof(uint32_t)) on_restore(&sender, payload);
}

/* Cluster mode rejects REPLICAOF. PSYNC FAILOVER has the same effect, and the invalid offset stops it there. */
void kw_lease_leave_history(void) {
    report own = {0};
    read_replication(&own);
    rm_reply *reply = rm.Call(kw_context, "PSYNC", "bcc", own.history, sizeof own.history, "none", "FAILOVER");
    if (reply) rm.FreeCallReply(reply);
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

/*
 * A restart has reset 'cluster-replica-no-failover'. Until a leader sets it again, Redis could elect this node however
 * old its data is. The previous value is saved where a detach looks for it (cluster/nodes/node_config.c).
 */
static void prevent_elections(void) {
    char value[KW_SETTING_SIZE], marked[2 * KW_SETTING_SIZE];
    if (kw_text_is(kw_setting_get("cluster-replica-no-failover", value), "yes")) return;
    const char *gap = kw_setting_get("ignore-warnings", value).length ? " " : "";
    snprintf(marked, sizeof marked, "%s%skeyway:cluster-replica-no-failover=no", value, gap);
    rm_reply *reply =
        rm.Call(kw_context, "CONFIG", "ccccc", "SET", "cluster-replica-no-failover", "yes", "ignore-warnings", marked);
    (void)kw_call_succeeded(reply, "disable Redis Cluster's own failover");
}

static void on_tick(rm_context *context, void *data) {
    (void)context, (void)data;
    uint64_t now = refresh();
    rm.CreateTimer(kw_context, KW_RULE_TICK_MS, on_tick, NULL);
    if (has_restarted && rule.enabled) prevent_elections();
    has_restarted = false;
    announce_restore();
    if (strncmp(kw_own_id.bytes, rm.GetMyClusterID(), KW_RULE_ID_LEN) != 0) { /* CLUSTER RESET HARD */
        kw_fence_forget();
        loaded = false;
    } else if (rule.enabled && rule.replica && !is_listed_as_replica(&(kw_node_id){0})) {
        stop_replicating();
    } else if (rule.enabled && rule.replica) {
        send_report(now);
    } else if (rule.member_count > 0) {
        report own = {0};
        read_replication(&own);
        kw_rule_sample(&rule, (long long)own.offset, now);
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
    if (!kw_fence_enable(epoch)) return reply_saved(context, false);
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
    bool follows_other = rule.replica && strcmp(primary->bytes, kw_primary_id.bytes) != 0;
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
    return reply_saved(context, kw_fence_disable());
}

/* Bit i of a mask stands for the ith member of the grant. */
static void print_info(rm_info_context *info, int for_crash_report) {
    static const char *const names[] = {
        [KW_RULE_OFF] = "off", [KW_RULE_HELD] = "held", [KW_RULE_EXPIRED] = "expired", [KW_RULE_WAITING] = "waiting"};
    if (for_crash_report) return;
    uint64_t now = refresh();
    long long confirmed = 0, overdue = 0;
    for (unsigned i = 0; i < rule.member_count && !rule.replica; i++) {
        confirmed |= (long long)rule.members[i].confirmed << i;
        overdue |= (long long)kw_rule_is_overdue(&rule, i, now) << i;
    }
    rm.InfoAddSection(info, "");
    rm.InfoAddFieldCString(info, "lease", names[kw_rule_status_at(&rule, now)]);
    rm.InfoAddFieldLongLong(info, "lease_serial", (long long)rule.serial);
    rm.InfoAddFieldLongLong(info, "lease_stamp", (long long)now);
    rm.InfoAddFieldLongLong(info, "awaits_replicas", waited_ms && now - waited_ms < KW_RULE_LEASE_MS);
    rm.InfoAddFieldLongLong(info, "covered_offset", rule.covered_offset);
    rm.InfoAddFieldLongLong(info, "lease_tag", (long long)granted_tag);
    rm.InfoAddFieldLongLong(info, "lease_members", rule.replica ? 0 : rule.member_count);
    rm.InfoAddFieldLongLong(info, "lease_confirmed_mask", confirmed);
    rm.InfoAddFieldLongLong(info, "lease_overdue_mask", overdue);
    rm.InfoAddFieldLongLong(info, "lease_fences", kw_fence_count);
    rm.InfoAddFieldLongLong(info, "lease_unsaved", kw_fence_is_unsaved());
    rm.InfoAddFieldLongLong(info, "lacks_aof", kw_fence_aof().is_outdated || kw_fence_is_unsaved());
    rm.InfoAddFieldLongLong(info, "aof_offset", kw_aof_loaded_offset);
    rm.InfoAddFieldLongLong(info, "diverged", kw_divergence_check());
    kw_families_print_info(info);
    kw_stall_print_info(info);
    if (kw_startup_aof_is_unsaved()) rm.InfoAddFieldLongLong(info, "appendonly_unsaved", 1);
    if (kw_channels_spread[0]) rm.InfoAddFieldCString(info, "channels_spread", kw_channels_spread);
    rm.InfoAddFieldLongLong(info, "parked_slots", kw_locks_count_parked());
    if (kw_taken_window) rm.InfoAddFieldLongLong(info, "taken_window", (long long)kw_taken_window);
}

void kw_lease_init(rm_context *context) {
    is_cluster = rm.GetContextFlags(context) & RM_IS_CLUSTER && rm.GetClusterNodeInfo;
    if (!is_cluster) return;
    rm.RegisterClusterMessageReceiver(context, MESSAGE_REPORT, on_message);
    rm.RegisterClusterMessageReceiver(context, MESSAGE_STAMP, on_message);
    rm.RegisterClusterMessageReceiver(context, MESSAGE_RESTORE, on_message);
    rm.RegisterInfoFunc(context, print_info);
    rm.CreateTimer(kw_context, KW_RULE_TICK_MS, on_tick, NULL);
}

/* ---- which primary a replica expects ---- */

/*
 * Keeps a replica from copying a node that has taken over its primary's address.
 *
 * The replication handshake has no field for the node that the replica expects, so the replica appends its primary's ID
 * to 'replica-announce-ip'. The node that it reaches closes the connection unless the ID is its own, and otherwise
 * removes the ID before the server sees it. A diverged replica also appends the newest release that it may copy.
 */

#define SETTING "replica-announce-ip"
#define MARKER  "/keyway:"

enum { LOG_INTERVAL_US = 10 * 1000 * 1000 };

static bool stale = true;

void kw_identity_invalidate(void) {
    stale = true;
}

/* Returns the part before the marker. Sets `id` to the part after it, which is empty without a marker. */
static kw_text split(kw_text value, kw_text *id) {
    const char *marker = memmem(value.bytes, value.length, MARKER, strlen(MARKER));
    kw_text address = {value.bytes, marker ? (size_t)(marker - value.bytes) : value.length};
    *id = (kw_text){value.bytes + address.length, value.length - address.length};
    (void)kw_text_skip(id, MARKER);
    return address;
}

void kw_identity_announce(void) {
    if (!stale || !kw_own_id.bytes[0]) return;
    stale = false;
    char value[KW_SETTING_SIZE], suffix[sizeof MARKER + KW_RULE_ID_LEN + 16] = "";
    char wanted[sizeof value + sizeof suffix];
    kw_text id, address = split(kw_setting_get(SETTING, value), &id);
    if (kw_primary_id.bytes[0] && kw_fence_is_diverged())
        snprintf(suffix, sizeof suffix, MARKER "%s/%d", kw_primary_id.bytes, kw_divergence_newest_source());
    else if (kw_primary_id.bytes[0])
        snprintf(suffix, sizeof suffix, MARKER "%s", kw_primary_id.bytes);
    snprintf(wanted, sizeof wanted, "%.*s%s", (int)address.length, address.bytes, suffix);
    if (strcmp(wanted, value) == 0) return;
    if (kw_call_succeeded(rm.Call(kw_context, "CONFIG", "ccc", "SET", SETTING, wanted), "set '" SETTING "'")) return;
    rm.Log(kw_context, "warning",
           "This replica could copy another node that takes over its primary's address. Do not rename the CONFIG "
           "command.");
}

static void put(rm_command *command, int index, kw_text text) {
    rm.CommandFilterArgReplace(command, index, rm.CreateString(NULL, text.bytes, text.length));
}

static void refuse(rm_command *command, kw_text id, const char *why) {
    static uint64_t logged_us;
    if (!logged_us || rm.MonotonicMicroseconds() - logged_us >= LOG_INTERVAL_US) {
        logged_us = rm.MonotonicMicroseconds();
        rm.Log(kw_context, "warning", "Rejecting a replica of node %.*s, %s.", KW_RULE_ID_LEN, id.bytes, why);
    }
    put(command, 0, (kw_text){"QUIT", strlen("QUIT")});
}

/* Without an address of its own, the option becomes a capability that the server ignores. */
void kw_identity_check(rm_command *replconf) {
    for (int i = 1; i + 1 < rm.CommandFilterArgsCount(replconf); i += 2) {
        if (!kw_text_is(kw_text_of(rm.CommandFilterArgGet(replconf, i)), "ip-address")) continue;
        kw_text id, address = split(kw_text_of(rm.CommandFilterArgGet(replconf, i + 1)), &id);
        if (id.length < KW_RULE_ID_LEN) continue;
        kw_text limit = kw_text_from(id, KW_RULE_ID_LEN);
        if (memcmp(id.bytes, kw_own_id.bytes, KW_RULE_ID_LEN) != 0) {
            refuse(replconf, id, "which had this node's address before");
        } else if (kw_text_skip(&limit, "/") && !kw_divergence_may_copy(limit)) {
            refuse(replconf, id, "because the replica has diverged. Run `keyway-cli status` for the fix");
        } else if (address.length > 0) {
            put(replconf, i + 1, address);
        } else {
            put(replconf, i, (kw_text){"capa", strlen("capa")});
        }
    }
}
