/*
 * Registers the KW.* commands, and implements those that manage locks or involve several features.
 * The comment of each handler describes its arguments and reply. See docs/internals/module.md.
 */
#include "module/commands.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/module_version.h"
#include "base/version.h"
#include "cluster/locked_slot.h"
#include "module/batch/node/part_index.h"
#include "module/batch/server/part_server.h"
#include "module/cut/cut.h"
#include "module/families/families.h"
#include "module/families/family_move.h"
#include "module/families/script_keys.h"
#include "module/filter/bundle.h"
#include "module/filter/filter.h"
#include "module/health/progress.h"
#include "module/keyspace/creation_log.h"
#include "module/keyspace/listing.h"
#include "module/lease/fence.h"
#include "module/lease/lease.h"
#include "module/lease/order.h"
#include "module/lib/key.h"
#include "module/marks/delivery.h"
#include "module/marks/marks.h"
#include "module/marks/pop_waiters.h"
#include "module/marks/seal_primary.h"
#include "module/marks/seal_replica.h"
#include "module/migration/migrate_ticket.h"
#include "module/mover/slot_copies.h"
#include "module/proxies/library_stamp.h"
#include "module/proxies/rejoin_grace.h"
#include "module/proxies/seals.h"
#include "module/proxies/subscribers.h"
#include "module/proxies/wait_queue.h"
#include "module/server/argument.h"
#include "module/server/atomic_migration.h"
#include "module/server/call.h"
#include "module/server/client.h"
#include "module/server/pause.h"
#include "module/server/script_access.h"
#include "module/streams/stream_peek.h"
#include "module/txn/node/lock_index.h"
#include "module/txn/node/pending_commands.h"
#include "module/txn/node/rejection.h"
#include "module/txn/node/reservation.h"
#include "module/txn/server/step_server.h"

enum { MAX_LISTED_SLOTS = 1000 };

#define NOT_IN_SCRIPT "ERR this command can only be called from a script"

static bool parse_slot(const rm_string *string, int *slot) {
    uint64_t number;
    if (!kw_string_to_number(string, KW_SLOT_COUNT - 1, &number)) return false;
    *slot = (int)number;
    return true;
}

static bool parse_reservation(rm_string **argv, uint64_t *since_ms, uint64_t *ttl_ms) {
    return kw_string_to_number(argv[0], INT64_MAX, since_ms) && kw_string_to_number(argv[1], INT64_MAX, ttl_ms);
}

/* KW.ENTER [since_ms reserve_ms slot ...] */
static int enter_command(rm_context *context, rm_string **argv, int argc) {
    if (argc == 2) return rm.WrongArity(context);
    if (!kw_context_is_in_script()) return rm.ReplyWithError(context, NOT_IN_SCRIPT);
    uint64_t since_ms = 0, reserve_ms = 0;
    int slot;
    if (argc > 1 && !parse_reservation(argv + 1, &since_ms, &reserve_ms))
        return rm.ReplyWithError(context, KW_BAD_NUMBER);
    for (int i = 3; i < argc; i++)
        if (!parse_slot(argv[i], &slot)) return rm.ReplyWithError(context, KW_BAD_NUMBER);

    kw_filter_enter();
    bool reserved = false;
    for (int i = 3; i < argc && parse_slot(argv[i], &slot); i++) {
        kw_reservation_set(slot, since_ms, reserve_ms);
        reserved = reserved || kw_reservation_blocks(slot, since_ms);
    }
    const char *obstacle = kw_lock_index_obstacle(reserved);
    return rm.ReplyWithSimpleString(context, obstacle ? obstacle : "OK");
}

/* KW.RESERVE slot|NODE since_ms ttl_ms */
static int reserve_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 4) return rm.WrongArity(context);
    uint64_t since_ms, ttl_ms;
    int slot = KW_NO_SLOT;
    bool is_node = kw_text_is(kw_text_of(argv[1]), "node");
    if ((!is_node && !parse_slot(argv[1], &slot)) || !parse_reservation(argv + 2, &since_ms, &ttl_ms))
        return rm.ReplyWithError(context, KW_BAD_NUMBER);
    /*
     * The request may be a trim that waits for a blocked client. If that client's BLMOVE needs a lock, the reservation
     * would make it wait for the trim in turn, until the module gives up on it and the trim removes its element.
     */
    if (!is_node && (kw_rejoin_grace_holds_trim(slot) || kw_module_wait_queue_slot_owes_element(slot))) ttl_ms = 0;
    kw_reservation_set(slot, since_ms, ttl_ms);
    return rm.ReplyWithSimpleString(context, "OK");
}

/* KW.PAUSE duration_ms */
static int pause_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 2) return rm.WrongArity(context);
    uint64_t ms, owner = rm.GetClientId(context);
    if (!kw_string_to_number(argv[1], INT32_MAX, &ms)) return rm.ReplyWithError(context, KW_BAD_NUMBER);
    return rm.ReplyWithLongLong(context,
                                ms ? kw_server_pause_begin(owner, (long long)ms, "WRITE") : kw_server_pause_end(owner));
}

/* KW.BLOCKING [command args...] */
static int blocking_command(rm_context *context, rm_string **argv, int argc) {
    kw_pending_commands_set_blocking(rm.GetClientId(context), argv + 1, argc - 1);
    return rm.ReplyWithSimpleString(context, "OK");
}

/*
 * KW.LOCKED [KW.LARGE: argument ...], which replaces a rejected command. A script may have written by now, so it must
 * not be retried. The arguments of a large command are returned as a second reply.
 */
static int locked_command(rm_context *context, rm_string **argv, int argc) {
    char text[96];
    kw_filter_settle();
    snprintf(text, sizeof(text), "%s %" PRIu64 " %s%s", kw_fence_is_rejecting ? "LOADING" : "LOCKED",
             kw_rejection_last(KW_NO_SLOT),
             kw_fence_is_rejecting ? KW_NO_LEASE : "a cross-slot transaction holds a lock",
             kw_context_is_in_script() ? " (in a script)" : ", try again");
    rm.ReplyWithError(context, text);
    if (argc < 3 || !kw_text_equals(kw_text_of(argv[1]), KW_TEXT(KW_LARGE_TAG)) || kw_context_is_in_script() ||
        kw_server_call_is_running)
        return RM_OK;
    rm.ReplyWithArray(context, argc - 2);
    for (int i = 2; i < argc; i++) rm.ReplyWithStringBuffer(context, kw_text_of(argv[i]).data, kw_text_of(argv[i]).len);
    return RM_OK;
}

/* KW.LANE slot PUBLISH channel message */
static int lane_command(rm_context *context, rm_string **argv, int argc) {
    int slot;
    if (argc != 5) return rm.WrongArity(context);
    if (!parse_slot(argv[1], &slot)) return rm.ReplyWithError(context, KW_BAD_NUMBER);
    long long clients = kw_subscribers_publish(context, slot, kw_text_of(argv[3]), kw_text_of(argv[4]));
    if (clients >= 0) return rm.ReplyWithLongLong(context, clients);
    kw_rejection_count(slot);
    return locked_command(context, argv, 1);
}

/* KW.CREATE name. It declares no key, because the server lets no command create one in a migrating slot. */
static int create_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 2) return rm.WrongArity(context);
    if (!kw_context_is_in_script()) return rm.ReplyWithError(context, NOT_IN_SCRIPT);
    if (!kw_key_is_internal(kw_text_of(argv[1]))) return rm.ReplyWithError(context, "ERR not an internal key");
    rm_key *key = rm.OpenKey(context, argv[1], RM_OPEN_WRITE);
    bool is_new = rm.KeyType(key) == RM_TYPE_EMPTY;
    if (is_new) rm.HashSet(key, 0, argv[1], argv[1], NULL);
    rm.CloseKey(key);
    if (is_new) rm.Replicate(context, "HSET", "sss", argv[1], argv[1], argv[1]);
    return rm.ReplyWithLongLong(context, is_new);
}

/*
 * KW.QUEUED slot. Returns 1 if a part of a queued batch has a key or its record there. It is exempt from ACL rules,
 * because a migration takes an error for the reply of an older module.
 */
static int queued_command(rm_context *context, rm_string **argv, int argc) {
    int slot;
    if (argc != 2) return rm.WrongArity(context);
    if (!kw_context_is_in_script()) return rm.ReplyWithError(context, NOT_IN_SCRIPT);
    if (!kw_script_access_admit(context, KW_TEXT(""))) return RM_OK;
    if (!parse_slot(argv[1], &slot)) return rm.ReplyWithError(context, KW_BAD_NUMBER);
    return rm.ReplyWithLongLong(context, kw_part_index_has_slot(slot));
}

/* KW.SLOTS min_age_ms. Parked slots come last, and do not count toward the limit. */
static int slots_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 2) return rm.WrongArity(context);
    uint64_t min_age_ms;
    if (!kw_string_to_number(argv[1], INT64_MAX, &min_age_ms)) return rm.ReplyWithError(context, KW_BAD_NUMBER);
    static struct kw_locked_slot found[KW_SLOT_COUNT];
    int count = 0;
    int first = rm.GetContextFlags(context) & RM_IS_REPLICA ? KW_SLOT_COUNT : kw_lock_index_next_slot(0);
    struct kw_slot_set old = {0};
    kw_part_index_list_old_records(min_age_ms, &old);
    for (int slot = first; slot < KW_SLOT_COUNT; slot = kw_lock_index_next_slot(slot + 1))
        if (kw_lock_index_transaction_hash(slot).len && kw_lock_index_age_ms(slot) >= min_age_ms)
            kw_slot_set_add(&old, (unsigned)slot);
    for (int slot = 0; slot < KW_SLOT_COUNT && count < MAX_LISTED_SLOTS; slot++)
        if (kw_slot_set_has(&old, (unsigned)slot) && kw_atomic_migration_slot_is_served(slot) &&
            !kw_lock_index_is_parked(slot))
            found[count++] = (struct kw_locked_slot){.slot = (uint16_t)slot};
    for (int slot = first; slot < KW_SLOT_COUNT; slot = kw_lock_index_next_slot(slot + 1))
        if (kw_lock_index_is_parked(slot) && kw_atomic_migration_slot_is_served(slot))
            found[count++] = (struct kw_locked_slot){.slot = (uint16_t)slot, .is_parked = true};
    rm.ReplyWithArray(context, count);
    for (int i = 0; i < count; i++) rm.ReplyWithLongLong(context, kw_locked_slot_encode(found[i]));
    return RM_OK;
}

/* It can run while a hop's script is busy, and its calls are not that script's. */
static int lease_command(rm_context *context, rm_string **argv, int argc) {
    if (argc == 2 && kw_text_is(kw_text_of(argv[1]), "progress")) return kw_progress_subscribe(context);

    bool was_calling = kw_server_call_is_running;
    kw_server_call_is_running |= kw_step_server_is_in_hop;
    int result = kw_lease_command(context, argv, argc);
    kw_server_call_is_running = was_calling;
    return result;
}

/* Replaces a command that has missed its deadline. The arguments stay, and may include a password. */
static int late_command(rm_context *context, rm_string **argv KW_UNUSED, int argc KW_UNUSED) {
    return rm.ReplyWithError(context, KW_TOO_LATE);
}

/* KW.VERSION.N [interface]. Replies OK instead of the version if it supports a proxy with that KW_INTERFACE. */
static int version_command(rm_context *context, rm_string **argv, int argc) {
    uint64_t interface;
    if (argc == 2 && kw_string_to_number(argv[1], KW_INTERFACE, &interface))
        return rm.ReplyWithSimpleString(context, "OK");
    return rm.ReplyWithLongLong(context, KW_MODULE_VERSION);
}

bool kw_module_commands_register(rm_context *context) {
    static const struct {
        const char *name;
        rm_command_fn *run;
        const char *flags;
    } commands[] = {
        {"kw.restrict", kw_script_access_restrict_command,
         "fast deny-script no-slowlog no-monitor allow-stale allow-loading allow-busy"},
        /* A proxy uses no connection on which this fails, so it runs in every state and for every user. */
        {KW_MODULE_VERSION_COMMAND, version_command, "fast no-auth deny-script allow-stale allow-loading allow-busy"},
        {"kw.link", kw_module_marks_link_command, "fast deny-script no-monitor allow-stale allow-loading allow-busy"},
        /* These six check the login themselves, so that they work whatever a user's ACL rules are. */
        {"kw.userlink", kw_module_marks_user_link_command,
         "fast no-auth deny-script no-monitor allow-stale allow-loading allow-busy"},
        {KW_ENDMARK_COMMAND, kw_seal_primary_end_command,
         "fast no-auth deny-script no-monitor allow-stale allow-loading allow-busy"},
        {KW_AWAIT_COMMAND, kw_pop_waiters_await_command,
         "fast no-auth deny-script no-monitor allow-stale allow-loading allow-busy"},
        {KW_AGE_COMMAND, kw_part_server_age_command,
         "fast no-auth deny-script no-monitor allow-stale allow-loading allow-busy"},
        {"kw.applied", kw_seal_replica_applied_command,
         "fast no-auth deny-script no-monitor allow-stale allow-loading allow-busy"},
        {"kw.delivered", kw_delivery_command,
         "fast no-auth deny-script no-monitor allow-stale allow-loading allow-busy"},
        {KW_ARRIVED_COMMAND, kw_seal_replica_arrived_command, "fast deny-script no-monitor allow-stale allow-loading"},
        /* With "may-replicate", a pause of writes postpones it like the write that follows it. */
        {KW_MARK_COMMAND, kw_seal_primary_mark_command,
         "fast may-replicate no-auth deny-script no-monitor allow-stale allow-loading allow-busy"},
        {"kw.lastmark", kw_module_marks_query_command, "deny-script no-monitor"},
        {"kw.cut", kw_module_cut_command, "admin fast deny-script no-monitor"},
        {"kw.enter", enter_command, "fast"},
        {"kw.reserve", reserve_command, "fast deny-script"},
        {"kw.hold", kw_step_server_hold_command, "fast"},
        {"kw.newkeys", kw_step_server_new_keys_command, "no-auth no-monitor"},
        {"kw.blocking", blocking_command, "fast deny-script"},
        {"kw.bundle", kw_filter_bundle_command, "fast deny-script no-monitor allow-stale allow-loading"},
        {"kw.queue", kw_module_wait_queue_command, "fast deny-script"},
        {"kw.streams", kw_stream_peek_command, "deny-script"},
        {"kw.pubsub", kw_subscribers_command, "fast deny-script allow-stale allow-loading allow-busy"},
        /* Only a script can call it, and the PUBLISH inside has the user's ACL rules. */
        {KW_COUNTED_PUBLISH, kw_subscribers_publish_command, "fast may-replicate no-auth no-monitor"},
        {"kw.lane", lane_command, "fast deny-script allow-stale allow-loading"},
        /* "no-auth" exempts it from ACL rules, so that restricted users get LOCKED instead of NOPERM. */
        {"kw.locked", locked_command, "fast no-auth"},
        {"kw.locked.default", locked_command, "fast"},
        {"kw.locked.multi", locked_command, "fast"},
        {"kw.locked.no-lease", locked_command, "fast"},
        {"kw.collision", kw_script_keys_collision_command, "fast no-auth"},
        {"kw.unleased", kw_fence_unleased_command, "fast no-auth allow-stale allow-loading allow-busy"},
        {"kw.managed", kw_lease_order_managed_command, "fast no-auth allow-stale"},
        {"kw.late", late_command, "fast no-auth no-slowlog no-monitor allow-stale allow-loading allow-busy"},
        {"kw.lease", lease_command, "admin deny-script allow-stale allow-loading allow-busy"},
        {"kw.pause", pause_command, "admin deny-script allow-stale allow-loading"},
        {"kw.create", create_command, "write fast"},
        {"kw.created", kw_creation_log_command, "deny-script allow-busy"},
        {"kw.keys", kw_listing_keys_command, "readonly"},
        {"kw.scan", kw_listing_scan_command, "readonly"},
        {"kw.dbsize", kw_listing_dbsize_command, "readonly"},
        {"kw.randomkey", kw_listing_randomkey_command, "readonly"},
        {"kw.parts", kw_slot_copies_command, "write admin no-slowlog"},
        {"kw.import", kw_migrate_ticket_command, "fast may-replicate"},
        {"kw.libraries", kw_library_stamp_command, "fast deny-script no-monitor"},
        {"kw.families", kw_module_families_command, "fast deny-script"},
        {"kw.hides", kw_module_families_hides_command, "fast no-auth no-monitor"},
        {"kw.move", kw_family_move_command, "write admin deny-script no-slowlog"},
        {"kw.seal", kw_seals_command, "fast no-slowlog no-monitor"},
        {"kw.sealed", kw_seals_command, "fast no-slowlog no-monitor"},
        {"kw.slots", slots_command, ""},
        {"kw.queued", queued_command, "fast no-auth"},
        {"kw.prepare", kw_part_server_prepare_command, "write deny-script no-monitor"},
        {"kw.prepare_ro", kw_part_server_prepare_command, "deny-script no-monitor"},
        /* Without "write", it also finishes a committed part on a node that rejects writes. */
        {"kw.part", kw_part_server_step_command, "may-replicate deny-script no-monitor"},
        {"kw.part_ro", kw_part_server_step_command, "deny-script no-monitor"},
        {"kw.step", kw_step_server_command, "write"},
        {"kw.step_ro", kw_step_server_command, ""},
        /* Without "write", a script can be killed until one of its own calls writes. */
        {"kw.hop", kw_step_server_command, "may-replicate"},
        {"kw.call", kw_step_server_call_command, "write no-slowlog"},
        {"kw.call_ro", kw_step_server_call_command, "no-slowlog"},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(commands); i++) {
        const char *name = commands[i].name, *flags = commands[i].flags;
        rm_command_fn *run = commands[i].run;
        bool checks_caller = run == kw_step_server_command || run == kw_seals_command;
        /* The filter puts these in the place of a script's call. */
        bool replaces_call = run == kw_step_server_call_command || run == locked_command || strstr(flags, "no-auth");
        replaces_call |= kw_key_is_listing((struct kw_text){name + strlen("kw."), strlen(name) - strlen("kw.")});
        bool is_open = checks_caller || replaces_call;
        if (is_open || strstr(flags, "deny-script") ? rm.CreateCommand(context, name, run, flags, 0, 0, 0) != RM_OK
                                                    : !kw_script_access_register(context, name, run, flags))
            return false;
    }
    if (!kw_part_server_init(context)) return false;
    /* The filter passes no argument to these commands, so that the server refuses to queue them. */
    static const rm_details_version version = {.number = 1};
    static const rm_command_details details = {.version = &version, .arity = 2};
    return !rm.CommandFilterGetClientId ||
           (rm.SetCommandInfo(rm.GetCommand(context, "kw.locked.multi"), &details) == RM_OK &&
            rm.SetCommandInfo(rm.GetCommand(context, "kw.locked.no-lease"), &details) == RM_OK);
}
