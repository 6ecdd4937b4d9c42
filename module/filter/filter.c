/*
 * The filter sees every command, including the calls of scripts and modules and the replication stream. It is a list of
 * stages, which is at the end of this file. A filter cannot reply, so a stage rejects a command by rewriting it into
 * one that fails. conflict.c does that for locks and for the fence.
 *
 * The filter also runs before authentication. Unless the sender is known to have logged in, whatever a command changes
 * for other clients is therefore deferred until the next command, and is dropped if the server has replied with an
 * error.
 */
#include "module/filter/filter.h"

#include <stdio.h>
#include <string.h>

#include "base/module_version.h"
#include "module/batch/node/key_ages.h"
#include "module/batch/node/part_index.h"
#include "module/batch/server/entry_call.h"
#include "module/batch/server/part_server.h"
#include "module/cut/cut.h"
#include "module/families/families.h"
#include "module/families/script_keys.h"
#include "module/filter/bundle.h"
#include "module/filter/conflict.h"
#include "module/filter/request.h"
#include "module/health/progress.h"
#include "module/keyspace/empty_listpacks.h"
#include "module/keyspace/listing.h"
#include "module/lease/aof.h"
#include "module/lease/fence.h"
#include "module/lease/idle.h"
#include "module/lease/lease.h"
#include "module/lease/order.h"
#include "module/lease/stall.h"
#include "module/lib/assert.h"
#include "module/lib/key.h"
#include "module/marks/delivery.h"
#include "module/marks/marks.h"
#include "module/marks/pop_proof.h"
#include "module/marks/pop_waiters.h"
#include "module/marks/seal_primary.h"
#include "module/marks/seal_replica.h"
#include "module/migration/migrate_ticket.h"
#include "module/mover/followed_keys.h"
#include "module/mover/key_changes.h"
#include "module/proxies/broadcasts.h"
#include "module/proxies/library_stamp.h"
#include "module/proxies/rejoin_grace.h"
#include "module/proxies/shard_messages.h"
#include "module/proxies/subscribers.h"
#include "module/proxies/wait_queue.h"
#include "module/server/argument.h"
#include "module/server/call.h"
#include "module/server/catalog.h"
#include "module/server/client.h"
#include "module/server/clock.h"
#include "module/server/info.h"
#include "module/server/node_table.h"
#include "module/server/pause.h"
#include "module/server/replication.h"
#include "module/server/stable_slots.h"
#include "module/txn/node/lock_index.h"
#include "module/txn/node/rejection.h"
#include "module/txn/node/reservation.h"
#include "module/txn/server/step_server.h"

enum { ADMIN_PRIORITY = 1, ADMIN_RESERVATION_MS = 100, MULTI_CHECK_US = 100 * 1000 };

/* The result of a stage. */
enum verdict {
    PASS,    /* the command is unchanged, and the next stage runs */
    REWRITE, /* the same, but its arguments may have changed */
    ACCEPT,  /* it runs as it is now, and the later stages do not apply */
    REJECT,  /* it has been made to fail, and the later stages do not apply */
};

static const struct {
    const char *name;
    enum kw_filter_command_kind kind;
} special_commands[] = {
    {"evalsha", WHOLE_SLOT},
    {"evalsha_ro", WHOLE_SLOT},
    {"eval", WHOLE_SLOT},
    {"eval_ro", WHOLE_SLOT},
    {"fcall", WHOLE_SLOT},
    {"fcall_ro", WHOLE_SLOT},
    {"sort", WHOLE_SLOT},
    {"sort_ro", WHOLE_SLOT},
    {"migrate", WHOLE_SLOT},
    {"multi", MULTI},
    {"exec", EXEC},
    {"discard", DISCARD},
    {"reset", DISCARD},
    {"watch", WATCH},
    {"blpop", BLOCKING},
    {"brpop", BLOCKING},
    {"blmove", BLOCKING},
    {"blmpop", BLOCKING},
    {"brpoplpush", BLOCKING},
    {"bzpopmin", BLOCKING},
    {"bzpopmax", BLOCKING},
    {"bzmpop", BLOCKING},
    {"xread", BLOCKING},
    {"xreadgroup", BLOCKING},
    {"psync", SYNC},
    {"sync", SYNC},
    {"replconf", REPLCONF},
    {"flushall", FLUSH},
    {"flushdb", FLUSH},
    {"cluster", CLUSTER},
    {"select", SELECT},
    {"function", FUNCTION},
    {"spublish", SPUBLISH},
    {"config", CONFIG},
    {"wait", WAIT},
    {"info", INFO},
    {"ping", PING},
    {KW_MARK_COMMAND, MARK},
    {KW_ENDMARK_COMMAND, ENDMARK},
    {KW_AWAIT_COMMAND, ENDMARK},
    {KW_AGE_COMMAND, ENDMARK},
    {"publish", PUBLISH},
    {"lpop", POP},
    {"rpop", POP},
    {"lmove", POP},
    {"rpoplpush", POP},
    {"zpopmin", POP},
    {"zpopmax", POP},
    {"xclaim", POP},
    {"xgroup", POP},
    {"keys", LISTING},
    {"scan", LISTING},
    {"dbsize", LISTING},
    {"randomkey", LISTING},
    {"kw.keys", LISTING},
    {"kw.scan", LISTING},
    {"kw.dbsize", LISTING},
    {"kw.randomkey", LISTING},
};
#define SPECIAL_COMMANDS KW_ARRAY_LEN(special_commands)

static bool entered; /* the most recent script has called KW.ENTER */
static bool may_have_queued_function, may_have_queued_reset;
static bool may_have_multi; /* some client may be inside MULTI; for Redis 7.0, which does not tell the filter */
static struct {
    bool exists;
    struct kw_filter_effects effects;
    long long errors; /* the server's error replies before the command */
} deferred;
/* Indexed by a name's first letter and length, both modulo 32. Bit i is set if special_commands[i] may match. */
static uint64_t candidates[32][32];
static_assert(SPECIAL_COMMANDS <= 64, "each special command needs a bit");

void kw_filter_init(void) {
    for (size_t i = 0; i < SPECIAL_COMMANDS; i++)
        candidates[special_commands[i].name[0] & 31][strlen(special_commands[i].name) & 31] |= 1ULL << i;
}

static KW_INLINE enum kw_filter_command_kind kind_of(struct kw_text name) {
    if (name.len == 0) return ORDINARY;
    for (uint64_t bits = candidates[name.data[0] & 31][name.len & 31]; bits; bits &= bits - 1) {
        int i = __builtin_ctzll(bits);
        if (kw_text_is(name, special_commands[i].name)) return special_commands[i].kind;
    }
    return ORDINARY;
}

void kw_filter_enter(void) {
    entered = true;
}

/* Lets a fenced Redis 7.0 reject commands with a real error code whenever that cannot split a transaction. */
static void check_for_multi(void) {
    static uint64_t due_us;
    if (kw_server_clock_us() < due_us) return;
    may_have_multi = kw_server_client_list_may_have_multi();
    due_us = kw_server_clock_us() + MULTI_CHECK_US;
}

void kw_filter_on_loop(void) {
    if (entered) entered = kw_context_is_in_script();
    if (kw_module_cut_is_scheduled) kw_module_cut_before_command();
    if (kw_fence_is_rejecting && may_have_multi && !kw_server_pause_has_postponed() && !kw_context_is_in_script())
        check_for_multi();
}

/* ---- Effects */

static void apply(const struct kw_filter_effects *e) {
    if (e->is_rejected) kw_rejection_count_in(e->rejected_slots, KW_ARRAY_LEN(e->rejected_slots), e->tag_connection);
    if (e->reserves) kw_reservation_set(e->reserved_slot, ADMIN_PRIORITY, ADMIN_RESERVATION_MS);
    if (e->sets_slot) kw_key_ages_reset_slot(e->set_slot);
    if (e->sets_slot) kw_rejoin_grace_on_setslot(e->set_slot, (struct kw_text){e->action, strlen(e->action)});
    if (e->sets_slot) kw_subscribers_on_setslot(e->set_slot, (struct kw_text){e->action, strlen(e->action)}, e->peer);
    /*
     * The server's redirects are not numbered. It may have sent ASK for one command of a pipeline, and would run the
     * next one on the same key after SETSLOT STABLE. Counting the change as a rejection stops that next command too.
     */
    if (e->sets_slot && !kw_context_is_replica()) kw_rejection_count(e->set_slot);
    if (e->runs_queued_function) may_have_queued_function = false;
}

void kw_filter_on_flush(void) {
    kw_reservation_set(KW_NO_SLOT, ADMIN_PRIORITY, 0);
}

void kw_filter_settle(void) {
    if (!deferred.exists) return;
    deferred.exists = false;
    if (kw_server_info_error_replies() == deferred.errors) apply(&deferred.effects);
}

/* Deferring reads INFO twice, which would take most of the time of a script that sets many slots. */
static void apply_or_defer(const struct kw_filter_request *r) {
    const struct kw_filter_effects *e = &r->effects;
    if (!e->is_rejected && !e->reserves && !e->sets_slot && !e->runs_queued_function) return;
    if ((entered && e->sets_slot) || kw_server_client_has_logged_in(r->command, r->multi)) {
        apply(e);
    } else {
        KW_MODULE_ASSERT(!deferred.exists);
        deferred.exists = true;
        deferred.effects = *e;
        deferred.errors = kw_server_info_error_replies();
    }
}

/* ---- The stages for every command. They are inlined, and call nothing else in this file for a plain command. */

static KW_INLINE enum verdict note_writes(struct kw_filter_request *r) {
    kw_empty_listpacks_note_command(r->command, r->name);
    return PASS;
}

static void note_message(rm_command *command, enum kw_filter_command_kind kind) {
    if ((kind != PUBLISH && kind != SPUBLISH) || rm.CommandFilterArgsCount(command) != 3) return;
    if (kind == PUBLISH) {
        kw_broadcasts_note(kw_argument(command, 1));
        kw_delivery_note_message(kw_argument(command, 1));
    } else {
        kw_shard_messages_note(kw_argument(command, 1));
    }
}

/* A filter cannot change a reply, so a script's PUBLISH gets another name if the server's count would be wrong. */
static KW_NOINLINE bool divert_message(rm_command *command) {
    if (rm.CommandFilterArgsCount(command) != 3 || !kw_context_is_in_script()) return false;
    if (kw_subscribers_count_missing(kw_argument(command, 1)) == 0) return false;
    kw_argument_replace(command, 0, KW_TEXT(KW_COUNTED_PUBLISH));
    return true;
}

/* The module's own calls are never rejected or rewritten, but they can write. */
static KW_INLINE enum verdict read_name(struct kw_filter_request *r) {
    r->name = kw_argument(r->command, 0);
    if (kw_part_server_may_have_woken) kw_part_server_before_command(r->command);
    if (!kw_server_call_is_running) return PASS;
    (void)note_writes(r);
    note_message(r->command, kind_of(r->name));
    if (kw_entry_call_is_starting) kw_entry_call_on_start();
    return ACCEPT;
}

/* Notices what has happened since the previous command, for which the server has no event. */
static KW_INLINE enum verdict catch_up(struct kw_filter_request *r) {
    kw_lease_before_command(r->name);
    if (atomic_load_explicit(&kw_progress_is_blocked, memory_order_relaxed)) kw_progress_on_command();
    if (deferred.exists) kw_filter_settle();
    if (rm.AvoidReplicaTraffic()) kw_server_pause_note_command();
    if (entered) entered = kw_context_is_in_script();
    /* A replica that catches up can apply an entire move and serve a read in one iteration of its event loop. */
    if (kw_module_families_are_stale && kw_context_is_replica()) kw_module_families_reload();
    return PASS;
}

/*
 * Keeps a script from using a tag of the proxy. While a script is busy, the command may be another client's, which then
 * fails with BUSY as it would have.
 */
static bool rejects_tag(rm_command *command, struct kw_text name) {
    if (!kw_text_skip(&name, "KW.") || !kw_context_is_in_script() || rm.CommandFilterArgsCount(command) < 2)
        return false;
    const struct kw_server_command *tagged = kw_server_catalog_find(KW_LIST(kw_argument(command, 1)));
    if (tagged && tagged->denies_scripts) return false;     /* such as MULTI, which a busy server accepts */
    kw_argument_replace(command, 0, KW_TEXT("KW.RESERVE")); /* no script can call it */
    return true;
}

/* The <slot>:<number>[@<connection>] of KW.AFTER or KW.CHAIN. */
struct order_tag {
    int slot; /* KW_NO_SLOT if the text is not valid */
    uint64_t number, connection;
};

static struct order_tag parse_order_tag(struct kw_text text) {
    struct order_tag tag = {.slot = KW_NO_SLOT};
    uint64_t slot;
    if (!kw_text_read_number(&text, KW_SLOT_COUNT - 1, &slot) || !kw_text_skip(&text, ":")) return tag;
    if (!kw_text_read_number(&text, UINT64_MAX, &tag.number)) return tag;
    if (kw_text_skip(&text, "@") && !kw_text_read_number(&text, UINT64_MAX, &tag.connection)) return tag;
    if (text.len == 0) tag.slot = (int)slot;
    return tag;
}

static bool has_passed(struct kw_text deadline) {
    uint64_t deadline_us;
    if (!kw_text_to_number(deadline, INT64_MAX, &deadline_us)) return true;
    return (uint64_t)rm.Milliseconds() >= deadline_us / 1000;
}

/* Applies and removes a tag. If a tag stays, the server rejects it as an unknown command. */
static KW_INLINE enum verdict remove_proxy_tag(struct kw_filter_request *r) {
    if (r->name.len <= strlen("KW.NAMES") || r->name.data[strlen("KW.NAMES")] != ':') return PASS;
    struct kw_text tag = r->name;
    if (kw_text_skip(&tag, "KW.NAMES:")) {
        r->has_current_names = kw_module_families_exist && kw_module_families_follow(tag);
        return kw_script_keys_rename(r->command, tag) ? REWRITE : REJECT;
    }
    if (rejects_tag(r->command, tag)) return REJECT;
    bool has_command = rm.CommandFilterArgsCount(r->command) > 1;
    enum kw_module_families_verdict names;
    if (kw_text_skip(&tag, "KW.FIRST:")) {
        if (!has_command || kw_module_wait_queue_exists(tag)) return REJECT; /* other clients wait in this queue */
    } else if (has_command && kw_text_skip(&tag, KW_DEADLINE_TAG)) {
        if (has_passed(tag)) {
            kw_argument_replace(r->command, 0, KW_TEXT("KW.LATE"));
            return REJECT;
        }
    } else if (has_command && kw_text_equals(tag, KW_TEXT(KW_LARGE_TAG))) {
        r->is_large = true;
    } else if (has_command && (names = kw_module_families_check_tag(r->command, r->name)) != KW_NAMES_UNTAGGED) {
        r->is_blocked = names == KW_NAMES_OUTDATED;
    } else if (has_command && kw_text_skip(&tag, "KW.AFTER:")) {
        struct order_tag after = parse_order_tag(tag);
        if (after.slot == KW_NO_SLOT) return PASS;
        r->tag_slot = after.slot;
        r->tag_connection = after.connection;
        r->overtakes = kw_rejection_is_unread(after.slot, after.number, after.connection);
    } else if (has_command && kw_text_skip(&tag, "KW.CHAIN:")) {
        struct order_tag chain = parse_order_tag(tag);
        if (chain.slot == KW_NO_SLOT) return PASS;
        r->tag_slot = chain.slot;
        r->overtakes = !kw_filter_bundle_admits(chain.number, chain.slot);
    } else {
        return PASS;
    }
    rm.CommandFilterArgDelete(r->command, 0);
    return REWRITE;
}

/* Blocks a command whose key names are outdated. In a script's call, updates them instead. */
static KW_INLINE enum verdict check_family_names(struct kw_filter_request *r) {
    if (kw_step_server_is_in_hop) kw_step_server_check_script();
    if (!kw_module_families_exist || entered || r->has_current_names) return PASS;
    int slot = KW_NO_SLOT;
    r->is_blocked |= kw_module_families_filter(r->command, &slot);
    r->slot = slot;
    return PASS; /* the name and the number of arguments are unchanged */
}

/* Blocks a command that could remove an element before a client that is not on this node has popped it. */
static KW_INLINE enum verdict hold_trims(struct kw_filter_request *r) {
    if (!(kw_module_wait_queue_filled || kw_rejoin_grace_is_active) || r->is_blocked || r->overtakes) return PASS;
    int slot = kw_module_wait_queue_filled ? kw_module_wait_queue_filter(r->command, r->name) : KW_NO_SLOT;
    if (slot == KW_NO_SLOT && kw_rejoin_grace_is_active) slot = kw_rejoin_grace_filter(r->command, r->name);
    if (slot == KW_NO_SLOT) return PASS;
    r->is_blocked = true;
    r->slot = slot;
    return PASS;
}

static KW_NOINLINE bool may_write(rm_command *command, struct kw_text name) {
    enum kw_filter_command_kind kind = kind_of(name);
    if (kind == EXEC || kind == WHOLE_SLOT) return true;
    const struct kw_server_command *info = kw_server_catalog_find_at(command, 0);
    return kind != MARK && info && info->may_replicate;
}

/* Keeps a write from reaching the replicas before the mark that precedes it. */
static KW_INLINE enum verdict replicate_marks(struct kw_filter_request *r) {
    if (kw_module_marks_are_owed && !kw_module_marks_before_command(r->command))
        r->is_blocked |= may_write(r->command, r->name);
    return PASS;
}

static KW_INLINE enum verdict divert_hop_call(struct kw_filter_request *r) {
    return kw_step_server_is_in_hop && kw_step_server_divert_call(r->command) ? ACCEPT : PASS;
}

static KW_INLINE bool may_be_tracked(rm_command *command) {
    return kw_pending_commands_clients > 0 && rm.CommandFilterGetClientId &&
           kw_pending_commands_may_exist(rm.CommandFilterGetClientId(command));
}

static KW_INLINE bool may_meet_part(rm_command *command, struct kw_text name) {
    return kw_part_index_has_locks() && kw_part_index_may_conflict(command, name);
}

/* A read of a consumer group with NOACK changes only the group's last ID. */
static KW_NOINLINE void note_pop(rm_command *command, struct kw_text name) {
    bool is_subcommand = kw_text_is(name, "xgroup");
    if (is_subcommand && !kw_argument_is(command, 1, "setid")) return;
    if (rm.CommandFilterArgsCount(command) <= 1 + is_subcommand) return;
    kw_pop_proof_on_pop(kw_argument(command, 1 + is_subcommand));
}

/* Special commands continue even after KW.ENTER, because other clients can send MULTI during a busy script. */
static KW_INLINE enum verdict accept_plain_command(struct kw_filter_request *r) {
    r->kind = kind_of(r->name);
    if (r->kind == MARK) kw_seal_primary_before_mark(r->command);
    if (r->kind == MARK || r->kind == ENDMARK) return ACCEPT; /* nothing may reject them */
    if (r->kind == PING) {
        if (kw_seal_replica_filter_ping(r->command)) return ACCEPT;
        kw_module_marks_on_ping(r->command);
        r->kind = ORDINARY;
    }
    if (r->kind == PUBLISH && divert_message(r->command)) return ACCEPT;
    if (r->kind == PUBLISH) note_message(r->command, PUBLISH);
    if (r->kind == POP) note_pop(r->command, r->name);
    r->is_listing = r->kind == LISTING;
    if (r->kind == PUBLISH || r->kind == POP || r->kind == LISTING) r->kind = ORDINARY;
    if (r->kind == WAIT) {
        kw_lease_on_wait();
        kw_aof_on_wait();
    }
    if (r->kind == WAIT || r->kind == INFO)
        r->kind = ORDINARY;
    else if (r->kind != REPLCONF)
        kw_stall_may_have_written = true;
    if (r->kind != ORDINARY || kw_fence_is_rejecting || r->is_blocked) return PASS;
    if (entered) return ACCEPT;
    if (kw_lock_index_slot_count || r->overtakes || may_be_tracked(r->command)) return PASS;
    return may_meet_part(r->command, r->name) ? PASS : ACCEPT;
}

/* ---- The stages for special commands, and for all commands while the node has locks or is fenced */

/* Replaces a command that would expose the data of a primary without a lease, although it names no key. */
static enum verdict hide_unleased_data(struct kw_filter_request *r) {
    bool lists_keys = kw_fence_is_rejecting && kind_of(r->name) == LISTING;
    bool copies = r->kind == SYNC && !kw_lease_allows_sync(r->command);
    if (!lists_keys && !copies) return PASS;
    kw_argument_replace(r->command, 0, KW_TEXT("KW.UNLEASED"));
    return REWRITE; /* it must still keep its place in a pipeline, and end its client's wait */
}

static enum verdict guard_replication(struct kw_filter_request *r) {
    if (r->kind == CONFIG) (void)kw_divergence_check();                 /* before RESETSTAT erases the evidence */
    if (r->kind == CLUSTER) kw_node_table_redirect_setslot(r->command); /* it keeps the name */
    if (r->kind == SYNC) kw_replication_guard_psync(r->command);        /* so does this */
    if (r->kind != REPLCONF) return PASS;
    kw_lease_on_replconf(r->command);
    return REWRITE;
}

static enum verdict guard_role(struct kw_filter_request *r) {
    return r->kind == CLUSTER && kw_lease_order_rejects(r->command) ? REJECT : PASS;
}

static enum verdict check_import_ticket(struct kw_filter_request *r) {
    return r->kind == SELECT && kw_migrate_ticket_filter_select(r->command) ? REWRITE : PASS;
}

/* This cannot wait for the login, but it only makes steps slower. */
static enum verdict watch_slots(struct kw_filter_request *r) {
    if (r->kind == CLUSTER && rm.CommandFilterArgsCount(r->command) > 1)
        kw_stable_slots_on_command(kw_argument(r->command, 1));
    return PASS;
}

/* The remaining stages do nothing for most scripts, and the cost of the next one grows with the arguments. */
static enum verdict accept_plain_script(struct kw_filter_request *r) {
    if (r->kind != WHOLE_SLOT || kw_fence_is_rejecting || r->is_blocked || kw_lock_index_slot_count || r->overtakes)
        return PASS;
    return may_be_tracked(r->command) || kw_subscribers_may_hold() || may_meet_part(r->command, r->name) ? PASS
                                                                                                         : ACCEPT;
}

/* No later stage may rewrite the command, except to reject it. */
static enum verdict read_arguments(struct kw_filter_request *r) {
    r->argc = rm.CommandFilterArgsCount(r->command);
    r->argv = r->argc > KW_INLINE_ARGUMENTS ? rm.Calloc((size_t)r->argc, sizeof(rm_string *)) : r->inline_argv;
    for (int i = 0; i < r->argc; i++) r->argv[i] = rm.CommandFilterArgGet(r->command, i);
    return PASS;
}

static enum verdict identify_client(struct kw_filter_request *r) {
    if (rm.CommandFilterGetClientId) {
        r->client_id = rm.CommandFilterGetClientId(r->command);
        r->multi = kw_pending_commands_find_multi(r->client_id);
    } else if (r->kind == MULTI) {
        may_have_multi = true;
    }
    return PASS;
}

/* This cannot wait for the login, but it only costs one signal. */
static enum verdict note_watches(struct kw_filter_request *r) {
    for (int i = 1; r->kind == WATCH && i < r->argc; i++) kw_part_index_note_watch(kw_text_of(r->argv[i]));
    return PASS;
}

/* A FUNCTION inside MULTI runs at EXEC, possibly in a later iteration of the event loop. */
static enum verdict watch_libraries(struct kw_filter_request *r) {
    bool changes = r->kind == FUNCTION && r->argc > 1 && !kw_text_is(kw_text_of(r->argv[1]), "list");
    r->effects.runs_queued_function = r->kind == EXEC && may_have_queued_function;
    if (changes || r->effects.runs_queued_function) kw_module_families_are_stale = true;
    may_have_queued_function |= changes;
    if (changes) kw_library_stamp_on_command(r->argv, r->argc);
    return PASS;
}

/*
 * CLUSTER MEET can follow a reset in the same iteration of the event loop. A reset inside MULTI runs at EXEC. Redis 7.0
 * does not tell whose EXEC that is, so every later one is suspect. A false alarm only costs a look at the node table.
 */
static enum verdict watch_resets(struct kw_filter_request *r) {
    if (r->kind == CLUSTER) kw_module_families_check_reset();
    bool resets = r->kind == CLUSTER && r->argc > 1 && kw_text_is(kw_text_of(r->argv[1]), "reset");
    may_have_queued_reset |= resets;
    if (resets || (r->kind == EXEC && may_have_queued_reset)) kw_module_families_may_be_reset = true;
    return PASS;
}

/* Returns the slot to whose shard channels the command may publish, or KW_NO_SLOT. */
static int message_slot(const struct kw_filter_request *r) {
    if (r->kind == SPUBLISH && r->argc == 3) return kw_key_slot(kw_text_of(r->argv[1]));
    if (r->kind == EXEC && r->multi && rm.AvoidReplicaTraffic()) return r->multi->message_slot;
    if (r->kind != WHOLE_SLOT || r->argc < 4 || !kw_subscribers_may_hold()) return KW_NO_SLOT;
    struct kw_text name = kw_text_of(r->argv[0]), key = kw_text_of(r->argv[3]);
    bool is_script = kw_text_is(name, "evalsha") || kw_text_is(name, "eval") || kw_text_is(name, "fcall");
    /* The slot of a script in a numbered database is that of the database, and is unrelated to its channels. */
    bool is_exempt = !is_script || kw_text_is(kw_text_of(r->argv[2]), "0") || kw_key_is_in_slot_database(key);
    return is_exempt ? KW_NO_SLOT : kw_key_slot(key);
}

/* Blocks the messages of a slot whose subscribers are moving. */
static enum verdict hold_messages(struct kw_filter_request *r) {
    uint64_t number;
    if (r->kind == CLUSTER && r->argc >= 4 && kw_text_is(kw_text_of(r->argv[1]), "setslot") &&
        kw_string_to_number(r->argv[2], KW_SLOT_COUNT - 1, &number)) {
        r->effects.sets_slot = true;
        r->effects.set_slot = (int)number;
        snprintf(r->effects.action, sizeof(r->effects.action), "%s", kw_text_of(r->argv[3]).data);
        if (r->argc > 4) r->effects.peer = kw_text_hash(kw_text_of(r->argv[4]));
    }
    int slot = message_slot(r);
    if (slot == KW_NO_SLOT) return PASS;
    if (r->multi && r->kind == SPUBLISH) r->multi->message_slot = slot;
    if (!kw_subscribers_hold(slot, r->kind != WHOLE_SLOT) || kw_context_is_in_script()) return PASS;
    r->is_blocked = true;
    r->slot = slot;
    return PASS;
}

/* Rejects a command that conflicts with a lock or the fence, or that an earlier stage has blocked. */
static enum verdict enforce_locks(struct kw_filter_request *r) {
    if ((entered || kw_step_server_is_in_hop) && !kw_fence_is_rejecting) return PASS;
    r->has_entered = entered;
    r->may_have_multi = may_have_multi;
    return kw_filter_conflict_reject(r) ? REJECT : PASS;
}

static void track_client(const struct kw_filter_request *r, bool rejected) {
    /* Any command ends the previous wait. Otherwise, a step could interrupt a command such as WAIT. */
    bool may_block = r->kind == BLOCKING && !rejected && !kw_context_is_in_script();
    kw_pending_commands_set_blocking(r->client_id, r->argv, may_block ? r->argc : 0);
    if (r->kind == MULTI) kw_pending_commands_begin_multi(r->client_id);
    if (r->kind == EXEC || r->kind == DISCARD) kw_pending_commands_forget(r->client_id);
}

/* ---- The list of stages */

/* Checks what each stage may assume: the command has a name, which is the one that the previous stage has left. */
static KW_INLINE bool is_consistent(rm_command *command, struct kw_text name, int slot) {
    return rm.CommandFilterArgsCount(command) > 0 && kw_argument(command, 0).data == name.data && slot >= KW_NO_SLOT &&
           slot < KW_SLOT_COUNT;
}

/* Runs a stage, and returns from the caller if that is the last one. A rewrite may have freed the name. */
#define RUN(state, stage)                                                                                              \
    do {                                                                                                               \
        enum verdict result = stage(state);                                                                            \
        if (result == ACCEPT || result == REJECT) return result;                                                       \
        if (result == REWRITE) (state)->name = kw_argument((state)->command, 0);                                       \
        KW_MODULE_SLOW_ASSERT(is_consistent((state)->command, (state)->name, (state)->slot));                          \
    } while (0)

static KW_INLINE enum verdict run_first_stages(struct kw_filter_request *r) {
    RUN(r, read_name);
    RUN(r, catch_up);
    RUN(r, remove_proxy_tag);
    RUN(r, check_family_names);
    RUN(r, note_writes);
    RUN(r, hold_trims);
    RUN(r, replicate_marks);
    RUN(r, divert_hop_call);
    RUN(r, accept_plain_command);
    return PASS;
}

static KW_INLINE enum verdict run_later_stages(struct kw_filter_request *r) {
    RUN(r, hide_unleased_data);
    RUN(r, check_import_ticket);
    RUN(r, guard_replication);
    RUN(r, guard_role);
    RUN(r, watch_slots);
    RUN(r, accept_plain_script);
    RUN(r, read_arguments);
    RUN(r, identify_client);
    RUN(r, note_watches);
    RUN(r, watch_libraries);
    RUN(r, watch_resets);
    RUN(r, hold_messages);
    RUN(r, enforce_locks);
    return ACCEPT;
}

__attribute__((noinline)) static void inspect(struct kw_filter_request r) {
    rm_string *inline_argv[KW_INLINE_ARGUMENTS];
    r.inline_argv = inline_argv;
    bool is_rejected = run_later_stages(&r) == REJECT;
    if (!r.argv) return; /* a plain script, or a role change */
    KW_MODULE_ASSERT(is_rejected || !r.effects.is_rejected);
    /* The replication stream must be applied, whatever is locked. */
    KW_MODULE_ASSERT(!is_rejected || r.is_blocked ||
                     !(rm.GetContextFlags(kw_context) & (RM_IS_REPLICA | RM_IS_LOADING)));
    apply_or_defer(&r);
    if (!is_rejected) note_message(r.command, r.kind);
    if (rm.CommandFilterGetClientId) track_client(&r, is_rejected);
    if (r.argv != inline_argv) rm.Free(r.argv);
}

void kw_filter_run(rm_command *command) {
    kw_idle_on_command(command);
    struct kw_filter_request r = {command, .slot = KW_NO_SLOT, .tag_slot = KW_NO_SLOT};
    /* With this copy, a plain command does not pay for initializing the other fields. */
    if (run_first_stages(&r) == PASS)
        inspect((struct kw_filter_request){command, r.name, r.kind, r.slot, r.tag_slot, r.overtakes, r.is_blocked,
                                           .is_large = r.is_large, .tag_connection = r.tag_connection});
    if (kw_followed_keys_owner) kw_followed_keys_note_command(command);
    if (kw_key_changes_count > 0) kw_key_changes_note_command(command);
    if (r.is_listing) kw_listing_filter(command);
}
