/*
 * The command filter. It sees every command before the server looks it up, including the calls of scripts and modules
 * and the replication stream. A filter cannot reply, so it rejects a command by rewriting it.
 *
 * The filter also runs before authentication. Unless the sender is known to have logged in, whatever a command changes
 * for other clients is therefore deferred until the next command, and is dropped if the server has replied with an
 * error.
 */
#include "base/key_patterns.h"
#include "base/module_version.h"
#include "module/module.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum {
    ADMIN_PRIORITY = 1,
    ADMIN_RESERVATION_MS = 100,
    LOOPS_AFTER_PAUSE = 2,
    MULTI_CHECK_US = 100 * 1000,
    INLINE_ARGUMENTS = 16,
    INLINE_NAME = 512
};

typedef enum {
    ORDINARY,
    WHOLE_SLOT, /* may use keys that it does not name, or must not separate keys from their locks */
    BLOCKING,
    MULTI,
    EXEC,
    DISCARD,
    WATCH,
    FLUSH,
    SYNC,
    REPLCONF,
    CLUSTER,
    SELECT,
    FUNCTION,
    SPUBLISH,
    CONFIG,
} command_kind;

static const struct {
    const char *name;
    command_kind kind;
} special_commands[] = {
    {"evalsha", WHOLE_SLOT},  {"evalsha_ro", WHOLE_SLOT},
    {"eval", WHOLE_SLOT},     {"eval_ro", WHOLE_SLOT},
    {"fcall", WHOLE_SLOT},    {"fcall_ro", WHOLE_SLOT},
    {"sort", WHOLE_SLOT},     {"sort_ro", WHOLE_SLOT},
    {"migrate", WHOLE_SLOT},  {"multi", MULTI},
    {"exec", EXEC},           {"discard", DISCARD},
    {"reset", DISCARD},       {"watch", WATCH},
    {"blpop", BLOCKING},      {"brpop", BLOCKING},
    {"blmove", BLOCKING},     {"blmpop", BLOCKING},
    {"brpoplpush", BLOCKING}, {"bzpopmin", BLOCKING},
    {"bzpopmax", BLOCKING},   {"bzmpop", BLOCKING},
    {"xread", BLOCKING},      {"xreadgroup", BLOCKING},
    {"psync", SYNC},          {"sync", SYNC},
    {"replconf", REPLCONF},   {"flushall", FLUSH},
    {"flushdb", FLUSH},       {"cluster", CLUSTER},
    {"select", SELECT},       {"function", FUNCTION},
    {"spublish", SPUBLISH},   {"config", CONFIG},
};
#define SPECIAL_COMMANDS (sizeof special_commands / sizeof *special_commands)

/* What a command changes for other clients. A slot is meaningful only with the flag before it. */
typedef struct {
    bool is_rejected;
    int rejected_slots[3]; /* any of them may be KW_NO_SLOT */
    bool reserves;
    int reserved_slot; /* KW_NO_SLOT for the node */
    bool sets_slot;    /* CLUSTER SETSLOT */
    int set_slot;
    char action[sizeof "importing"];
    bool runs_queued_function;
} effects;

/* The state of the command being inspected. */
typedef struct {
    rm_command *command;
    command_kind kind;
    rm_string **argv;
    int argc;
    kw_multi *multi; /* NULL outside of MULTI, and always on Redis 7.0 */
    int slot;        /* the slot in which a conflict was found, or KW_NO_SLOT */
    int tag_slot;    /* from KW.AFTER, or KW_NO_SLOT */
    bool overtakes;  /* it follows a rejected command */
    bool is_blocked; /* by the key families, or while subscribers move */
    bool is_large;   /* it had the KW.LARGE: tag, so the proxy has no copy of it */
    effects effects;
} request;

uint64_t kw_rejections;

static uint64_t last_rejection[KW_SLOTS];
static bool entered;          /* the most recent script has called KW.ENTER */
static int loops_until_clear; /* iterations of the event loop until postponed commands have run */
static bool may_have_queued_function;
static bool may_have_multi; /* some client may be inside MULTI; for Redis 7.0, which does not tell the filter */
static struct {
    bool exists;
    effects effects;
    long long errors; /* the server's error replies before the command */
} deferred;
/* Indexed by a name's first letter and length, both modulo 32. Bit i is set if special_commands[i] may match. */
static uint64_t candidates[32][32];
_Static_assert(SPECIAL_COMMANDS <= 64, "each special command needs a bit");

void kw_filter_init(void) {
    for (size_t i = 0; i < SPECIAL_COMMANDS; i++)
        candidates[special_commands[i].name[0] & 31][strlen(special_commands[i].name) & 31] |= 1ULL << i;
}

static command_kind kind_of(kw_text name) {
    if (name.length == 0) return ORDINARY;
    for (uint64_t bits = candidates[name.bytes[0] & 31][name.length & 31]; bits; bits &= bits - 1) {
        int i = __builtin_ctzll(bits);
        if (kw_text_is(name, special_commands[i].name)) return special_commands[i].kind;
    }
    return ORDINARY;
}

static bool in_script(void) {
    return rm.GetContextFlags(kw_context) & RM_IN_SCRIPT;
}

void kw_filter_enter(void) {
    entered = true;
}

/* Lets a fenced Redis 7.0 reject commands with a real error code whenever that cannot split a transaction. */
static void check_for_multi(void) {
    static uint64_t due_us;
    if (rm.MonotonicMicroseconds() < due_us) return;
    rm_reply *reply = rm.Call(kw_context, "CLIENT", "c", "LIST");
    size_t length = 0;
    const char *at = reply ? rm.CallReplyProto(reply, &length) : NULL, *end = at ? at + length : NULL;
    may_have_multi = !at || at[0] != '$';
    while (!may_have_multi && (at = memmem(at + 1, (size_t)(end - at - 1), " multi=", strlen(" multi="))))
        may_have_multi = at[strlen(" multi=")] != '-';
    if (reply) rm.FreeCallReply(reply);
    due_us = rm.MonotonicMicroseconds() + MULTI_CHECK_US;
}

void kw_filter_on_loop(void) {
    if (entered) entered = in_script();
    kw_server_check_hop();
    if (loops_until_clear) loops_until_clear = rm.AvoidReplicaTraffic() ? LOOPS_AFTER_PAUSE : loops_until_clear - 1;
    if (kw_fenced && may_have_multi && !loops_until_clear && !in_script()) check_for_multi();
}

bool kw_filter_has_postponed(void) {
    return loops_until_clear > 0;
}

void kw_filter_count_rejection(int slot) {
    kw_rejections++;
    if (slot != KW_NO_SLOT) last_rejection[slot] = kw_rejections;
}

/* ---- Effects */

static void apply(const effects *e) {
    kw_rejections += e->is_rejected;
    for (size_t i = 0; e->is_rejected && i < sizeof e->rejected_slots / sizeof *e->rejected_slots; i++)
        if (e->rejected_slots[i] != KW_NO_SLOT) last_rejection[e->rejected_slots[i]] = kw_rejections;
    if (e->reserves) kw_reservation_set(e->reserved_slot, ADMIN_PRIORITY, ADMIN_RESERVATION_MS);
    if (e->sets_slot) kw_channels_on_setslot(e->set_slot, (kw_text){e->action, strlen(e->action)});
    if (e->runs_queued_function) may_have_queued_function = false;
}

static long long count_errors(void) {
    rm_info *info = rm.GetServerInfo(NULL, "stats");
    const char *text = rm.ServerInfoGetFieldC(info, "total_error_replies");
    long long count = text ? strtoll(text, NULL, 10) : 0;
    rm.FreeServerInfo(NULL, info);
    return count;
}

void kw_filter_settle(void) {
    if (!deferred.exists) return;
    deferred.exists = false;
    if (count_errors() == deferred.errors) apply(&deferred.effects);
}

/* Until it logs in, a client has the user `default`, and cannot be inside MULTI. A script or a primary has no user. */
static bool has_logged_in(const request *r) {
    if (!rm.CommandFilterGetClientId) return false;
    uint64_t id = rm.CommandFilterGetClientId(r->command);
    rm_string *user = rm.GetClientUserNameById(kw_context, id);
    bool is_default = user && kw_text_equals(kw_text_of(user), KW_TEXT("default"));
    if (user) rm.FreeString(NULL, user);
    rm_client_info client = {.version = 1};
    return !is_default || (r->multi && rm.GetClientInfoById(&client, id) == RM_OK && client.flags & RM_CLIENT_IN_MULTI);
}

static void apply_or_defer(const request *r) {
    const effects *e = &r->effects;
    if (!e->is_rejected && !e->reserves && !e->sets_slot && !e->runs_queued_function) return;
    if (has_logged_in(r)) {
        apply(e);
    } else {
        deferred.exists = true;
        deferred.effects = *e;
        deferred.errors = count_errors();
    }
}

static void reserve(request *r, int slot) {
    r->effects.reserves = true;
    r->effects.reserved_slot = slot;
}

/* ---- Conflicts */

/* Removes a leading KW.AFTER:<slot>:<seq>. Returns its slot, or KW_NO_SLOT if there is no valid tag. */
static int remove_order_tag(rm_command *command, kw_text name, bool *overtakes) {
    uint64_t slot, seen;
    if (!kw_text_skip(&name, "KW.AFTER:") || !kw_text_read_number(&name, KW_SLOTS - 1, &slot) ||
        !kw_text_skip(&name, ":") || !kw_text_read_number(&name, UINT64_MAX, &seen) || name.length > 0 ||
        rm.CommandFilterArgsCount(command) < 2)
        return KW_NO_SLOT;
    rm.CommandFilterArgDelete(command, 0);
    *overtakes = last_rejection[slot] > seen;
    return (int)slot;
}

static bool keys_conflict(request *r) {
    int count = 0;
    int *positions = kw_catalog_keys(r->argv, r->argc, &count);
    if (count == KW_UNKNOWN_KEYS && r->multi) r->multi->needs_node = true;
    if (!positions) return count == KW_UNKNOWN_KEYS && (kw_fenced || kw_locked_slots > 0);
    for (int i = 0; i < count && r->slot == KW_NO_SLOT; i++) {
        rm_string *key = r->argv[positions[i]];
        int slot = kw_text_slot(kw_text_of(key));
        if (r->multi && r->multi->slot == KW_NO_SLOT) r->multi->slot = slot;
        if (kw_fenced) r->slot = slot;
        if (kw_fenced || !kw_locks_in_slot(slot)) continue;
        if (r->kind == WHOLE_SLOT || in_script() || kw_locks_cover_key(slot, key)) r->slot = slot;
    }
    rm.Free(positions);
    if (r->slot == KW_NO_SLOT) return false;
    if (kw_text_is(kw_text_of(r->argv[0]), "migrate")) reserve(r, r->slot);
    return true;
}

static bool setslot_conflicts(request *r) {
    uint64_t slot;
    if (r->argc < 4 || !kw_text_is(kw_text_of(r->argv[1]), "setslot") ||
        !kw_string_to_number(r->argv[2], KW_SLOTS - 1, &slot) || !kw_text_is(kw_text_of(r->argv[3]), "migrating"))
        return false;
    if (r->multi) r->multi->needs_node = true;
    if (kw_locks_transaction_hash((int)slot).length == 0) return false;
    r->slot = (int)slot;
    reserve(r, r->slot);
    return true;
}

static bool flush_conflicts(request *r) {
    if (r->multi) r->multi->needs_node = true;
    reserve(r, KW_NO_SLOT);
    return kw_locked_slots > 0;
}

static bool exec_conflicts(request *r) {
    if (!r->multi) return false;
    if (r->multi->slot != KW_NO_SLOT && kw_locks_changed_since(r->multi->slot, r->multi->lock_changes))
        r->slot = r->multi->slot;
    return r->slot != KW_NO_SLOT || (r->multi->needs_node && kw_locked_slots > 0);
}

/* Returns true for PSYNC as a replica sends it. The server itself denies a script's own call. */
static bool names_history(rm_command *command) {
    if (rm.CommandFilterArgsCount(command) < 3) return false;
    kw_text history = kw_text_of(rm.CommandFilterArgGet(command, 1));
    return history.length == KW_RULE_ID_LEN || kw_text_is(history, "?");
}

/*
 * Returns true if the command would expose the data of a primary without a lease, although it names no key. PSYNC must
 * not fail with BUSY either, because the replica would fall back to SYNC (findings/replica-falls-back-to-sync.sh).
 */
static bool exposes_unleased_data(rm_command *command, command_kind kind, kw_text name) {
    if (kind == SYNC) return (in_script() && names_history(command)) || !kw_lease_allows_copy();
    return kw_fenced && (kw_text_is(name, "scan") || kw_text_is(name, "keys") || kw_text_is(name, "randomkey") ||
                         kw_text_is(name, "dbsize"));
}

/* A primary without a lease must not use its keys, or give slots to itself. */
static bool fence_conflicts(request *r) {
    if (r->kind == EXEC) return r->multi && (r->multi->slot != KW_NO_SLOT || r->multi->needs_node);
    if (r->kind == FLUSH) return !entered; /* the leader empties a replaced primary from a script */
    if (r->kind == CLUSTER) return r->argc > 1 && kw_text_is(kw_text_of(r->argv[1]), "setslot");
    return r->kind != WATCH && keys_conflict(r);
}

/* Returns true if the command conflicts with a lock, or with the fence, which acts like a lock on every key. */
static bool conflicts(request *r) {
    if (kw_fenced) return fence_conflicts(r);
    switch (r->kind) {
    case ORDINARY:
    case WHOLE_SLOT:
    case SPUBLISH:
    case BLOCKING: return (kw_locked_slots > 0 || (r->multi && r->multi->slot == KW_NO_SLOT)) && keys_conflict(r);
    case CLUSTER: return setslot_conflicts(r);
    case FLUSH: return flush_conflicts(r);
    case EXEC: return exec_conflicts(r);
    default: return false;
    }
}

/* Returns the slot to whose shard channels the command may publish, or KW_NO_SLOT. */
static int message_slot(const request *r) {
    if (r->kind == SPUBLISH && r->argc == 3) return kw_text_slot(kw_text_of(r->argv[1]));
    if (r->kind == EXEC && r->multi && rm.AvoidReplicaTraffic()) return r->multi->message_slot;
    if (r->kind != WHOLE_SLOT || r->argc < 4 || !kw_channels_may_hold()) return KW_NO_SLOT;
    kw_text name = kw_text_of(r->argv[0]), key = kw_text_of(r->argv[3]), rest = key;
    bool is_script = kw_text_is(name, "evalsha") || kw_text_is(name, "eval") || kw_text_is(name, "fcall");
    /* The proxies do not keep a numbered database's commands in order across rejections. */
    bool is_exempt = !is_script || kw_text_is(kw_text_of(r->argv[2]), "0") || kw_text_skip(&rest, "{db");
    return is_exempt ? KW_NO_SLOT : kw_text_slot(key);
}

static void watch_channels(request *r) {
    uint64_t number;
    if (r->kind == CLUSTER && r->argc >= 4 && kw_text_is(kw_text_of(r->argv[1]), "setslot") &&
        kw_string_to_number(r->argv[2], KW_SLOTS - 1, &number)) {
        r->effects.sets_slot = true;
        r->effects.set_slot = (int)number;
        snprintf(r->effects.action, sizeof r->effects.action, "%s", kw_text_of(r->argv[3]).bytes);
    }
    int slot = message_slot(r);
    if (slot == KW_NO_SLOT) return;
    if (r->multi && r->kind == SPUBLISH) r->multi->message_slot = slot;
    if (!kw_channels_hold(slot, r->kind != WHOLE_SLOT) || in_script()) return;
    r->is_blocked = true;
    r->slot = slot;
}

static rm_string *new_string(const char *text) {
    return rm.CreateString(NULL, text, strlen(text));
}

static bool uses_own_families(kw_text rule) {
    return rule.length == 1 && rule.bytes[0] == '@';
}

/* Replaces the key at this position with its stored name. Returns false if it has rejected the command instead. */
static bool rename_key(rm_command *command, kw_text rule, int position) {
    kw_text name = kw_text_of(rm.CommandFilterArgGet(command, position));
    char inline_name[INLINE_NAME];
    size_t size = rule.length + name.length + KW_PATTERN_GROWTH, length;
    char *buffer = size > sizeof inline_name ? rm.Calloc(size, 1) : inline_name;
    kw_name_result result =
        uses_own_families(rule) ? kw_families_store(name, buffer, &length) : kw_name_store(rule, name, buffer, &length);
    if (result == KW_NAME_CHANGED) rm.CommandFilterArgReplace(command, position, rm.CreateString(NULL, buffer, length));
    if (buffer != inline_name) rm.Free(buffer);
    if (result != KW_NAME_COLLIDES) return true;
    rm.CommandFilterArgReplace(command, 1, kw_string_new(name));
    rm.CommandFilterArgReplace(command, 0, new_string("KW.COLLISION"));
    return false;
}

/* Renames the keys of a command that takes them from varying positions. It starts at the second argument. */
static bool rename_movable_keys(rm_command *command, kw_text rule, int argc) {
    rm_string **argv = rm.Calloc((size_t)argc, sizeof(rm_string *));
    int count = 0;
    for (int i = 0; i < argc; i++) argv[i] = rm.CommandFilterArgGet(command, i + 1);
    int *positions = kw_catalog_keys(argv, argc, &count);
    bool is_valid = count != KW_UNKNOWN_KEYS;
    for (int i = 0; positions && i < count && is_valid; i++)
        is_valid = positions[i] <= 0 || positions[i] >= argc || rename_key(command, rule, positions[i] + 1);
    if (positions) rm.Free(positions);
    rm.Free(argv);
    return is_valid;
}

/*
 * Renames the keys of the command that follows KW.NAMES:<rule>, and removes that tag. Returns false if it has rejected
 * the command. If the command is unknown, the tag stays, so that the server rejects it.
 */
static bool remove_names_tag(rm_command *command, kw_text rule) {
    int argc = rm.CommandFilterArgsCount(command) - 1;
    kw_text words[2] = {0};
    for (int i = 0; i < argc && i < 2; i++) words[i] = kw_text_of(rm.CommandFilterArgGet(command, i + 1));
    const kw_command_info *found = argc > 0 ? kw_catalog_find((kw_list){words, argc > 1 ? 2 : 1}) : NULL;
    if (!found && argc > 1) found = kw_catalog_find((kw_list){words, 1}); /* the server rejects the subcommand */
    if (!found || (uses_own_families(rule) && !kw_has_families)) return false;
    if (found->has_movable_keys && !rename_movable_keys(command, rule, argc)) return false;
    long long last =
        found->has_movable_keys || found->key_step <= 0 ? 0 : found->last_key + (found->last_key < 0 ? argc : 0);
    for (long long at = found->first_key; at > 0 && at <= last && at < argc; at += found->key_step)
        if (!rename_key(command, rule, (int)at + 1)) return false;
    rm.CommandFilterArgDelete(command, 0);
    return true;
}

static void reject(request *r, bool from_script) {
    /* KW.LOCKED needs no login, so it would show anyone which keys are locked. */
    bool needs_login = rm.CommandFilterGetClientId && !has_logged_in(r);
    char name[32];
    snprintf(name, sizeof name, needs_login ? "KW.LOCKED.DEFAULT" : "KW.LOCKED");
    if (needs_login) r->multi = NULL; /* the server has refused its MULTI, if any */
    if (r->kind == EXEC) {
        /* With an extra argument, EXEC discards the transaction. While a script runs, EXEC fails anyway. */
        if (!from_script) rm.CommandFilterArgInsert(r->command, 1, new_string("LOCKED"));
        return;
    }
    if (r->is_large && !from_script && !r->multi) {
        rm.CommandFilterArgInsert(r->command, 0, new_string(KW_LARGE_TAG));
        rm.CommandFilterArgInsert(r->command, 0, new_string(name));
        return;
    }
    /*
     * Inside MULTI, KW.LOCKED would be queued and the other commands would run, so an error must abort them all. Redis
     * 7.0 does not tell which client is inside one. On later servers, the new name must be that of a registered
     * command.
     */
    bool is_unknown = !from_script && !rm.CommandFilterGetClientId && (!kw_fenced || may_have_multi);
    if (!from_script && r->multi) snprintf(name, sizeof name, kw_fenced ? "KW.LOCKED.NO-LEASE" : "KW.LOCKED.MULTI");
    if (is_unknown) snprintf(name, sizeof name, "KW.LOCKED:%" PRIu64, kw_rejections);
    for (int i = r->argc - 1; i > 0; i--) rm.CommandFilterArgDelete(r->command, i);
    rm.CommandFilterArgReplace(r->command, 0, new_string(name));
    if (is_unknown && kw_fenced) rm.CommandFilterArgInsert(r->command, 1, new_string(KW_NO_LEASE)); /* it is quoted */
}

/* Rejects the command if necessary. Returns true if it did. */
static bool enforce(request *r) {
    /* Without its MULTI, a transaction's commands would run one by one. Without its DISCARD, it would stay open. */
    if (r->kind == MULTI || r->kind == DISCARD) return false;
    if (!r->is_blocked && !conflicts(r) && !r->overtakes) return false;

    /* The replication stream and the stream of an atomic slot import must be applied, whatever is locked. */
    int flags = rm.GetContextFlags(kw_context);
    if (flags & (RM_IS_REPLICA | RM_IS_LOADING) && !r->is_blocked) return false;
    if (r->slot != KW_NO_SLOT && !kw_locks_slot_is_served(r->slot)) return false;

    effects rejection = {true, .rejected_slots = {r->slot, r->tag_slot, r->multi ? r->multi->slot : KW_NO_SLOT}};
    if (rm.CommandFilterGetClientId) {
        r->effects.is_rejected = true;
        memcpy(r->effects.rejected_slots, rejection.rejected_slots, sizeof rejection.rejected_slots);
    } else {
        apply(&rejection); /* Redis 7.0 reports the unknown command without checking the login */
    }
    reject(r, flags & RM_IN_SCRIPT);
    return true;
}

static void track_client(const request *r, uint64_t id, bool rejected) {
    /* Any command ends the previous wait. Otherwise, a step could interrupt a command such as WAIT. */
    bool may_block = r->kind == BLOCKING && !rejected && !in_script();
    kw_waiter_set(id, r->argv, may_block ? r->argc : 0);
    if (r->kind == MULTI) kw_multi_begin(id);
    if (r->kind == EXEC || r->kind == DISCARD) kw_client_forget(id);
}

/* A FUNCTION inside MULTI runs at EXEC, possibly in a later iteration of the event loop. */
static void watch_libraries(request *r) {
    bool changes = r->kind == FUNCTION && r->argc > 1 && !kw_text_is(kw_text_of(r->argv[1]), "list");
    r->effects.runs_queued_function = r->kind == EXEC && may_have_queued_function;
    if (changes || r->effects.runs_queued_function) kw_families_are_stale = true;
    may_have_queued_function |= changes;
}

__attribute__((noinline)) static void inspect(request r) {
    rm_command *command = r.command;
    rm_string *inline_argv[INLINE_ARGUMENTS];
    r.argv = inline_argv;
    r.argc = rm.CommandFilterArgsCount(command);
    if (r.argc > INLINE_ARGUMENTS) r.argv = rm.Calloc((size_t)r.argc, sizeof *r.argv);
    for (int i = 0; i < r.argc; i++) r.argv[i] = rm.CommandFilterArgGet(command, i);

    uint64_t id = 0;
    if (rm.CommandFilterGetClientId) {
        id = rm.CommandFilterGetClientId(command);
        r.multi = kw_multi_find(id);
    }
    may_have_multi |= r.kind == MULTI && !rm.CommandFilterGetClientId;
    watch_libraries(&r);
    watch_channels(&r);
    bool rejected = (!(entered || kw_script_is_hop) || kw_fenced) && enforce(&r);
    apply_or_defer(&r);
    if (rm.CommandFilterGetClientId) track_client(&r, id, rejected);
    if (r.argv != inline_argv) rm.Free(r.argv);
}

static bool may_be_tracked(rm_command *command) {
    return kw_tracked_clients > 0 && rm.CommandFilterGetClientId &&
           kw_client_may_be_tracked(rm.CommandFilterGetClientId(command));
}

/*
 * Keeps a script from using a tag of the proxy. While a script is busy, the command may be another client's, which then
 * fails with BUSY as it would have.
 */
static bool rejects_tag(rm_command *command, kw_text name) {
    if (!kw_text_skip(&name, "KW.") || !in_script() || rm.CommandFilterArgsCount(command) < 2) return false;
    const kw_command_info *tagged = kw_catalog_find(KW_LIST(kw_text_of(rm.CommandFilterArgGet(command, 1))));
    if (tagged && tagged->denies_scripts) return false;               /* such as MULTI, which a busy server accepts */
    rm.CommandFilterArgReplace(command, 0, new_string("KW.RESERVE")); /* no script can call it */
    return true;
}

void kw_filter(rm_command *command) {
    if (kw_is_calling) return;
    kw_filter_settle();
    if (rm.AvoidReplicaTraffic()) loops_until_clear = LOOPS_AFTER_PAUSE;
    if (entered) entered = in_script();
    /* A replica that catches up can apply an entire move and serve a read in one iteration of its event loop. */
    if (kw_families_are_stale && rm.GetContextFlags(kw_context) & RM_IS_REPLICA) kw_families_reload();

    int slot = KW_NO_SLOT, tag_slot = KW_NO_SLOT;
    bool overtakes = false, is_large = false, checks_names = kw_has_families && !entered;
    bool is_unused = kw_script_is_hop && kw_server_remove_unused_tag(command);
    kw_text name = kw_text_of(rm.CommandFilterArgGet(command, 0));
    if (name.length > 8 && name.bytes[8] == ':') {
        if (kw_text_skip(&name, "KW.NAMES:")) {
            checks_names = checks_names && !kw_families_follow(name);
            if (!remove_names_tag(command, name)) return;
        } else if (rejects_tag(command, name)) {
            return;
        } else if (kw_text_skip(&name, "KW.FIRST:")) {
            /* If other clients wait in this queue, the tag stays, so that the server rejects the command. */
            if (kw_queue_exists(name) || rm.CommandFilterArgsCount(command) < 2) return;
            rm.CommandFilterArgDelete(command, 0);
        } else {
            is_large = kw_text_equals(name, KW_TEXT(KW_LARGE_TAG)) && rm.CommandFilterArgsCount(command) > 1;
            tag_slot = remove_order_tag(command, name, &overtakes);
            if (is_large) rm.CommandFilterArgDelete(command, 0);
        }
        name = kw_text_of(rm.CommandFilterArgGet(command, 0));
    }
    if (kw_script_is_hop) kw_server_check_hop();
    bool is_blocked = checks_names && kw_families_filter(command, &slot);
    if (kw_script_is_hop && kw_server_divert(command, is_unused)) return;
    /* Special commands are inspected even after KW.ENTER, because other clients can send MULTI during a busy script. */
    command_kind kind = kind_of(name);
    if (name.length == strlen("wait") && kw_text_is(name, "wait")) kw_lease_on_wait();
    if (kind == ORDINARY && !kw_fenced && !is_blocked &&
        (entered || !(kw_locked_slots || overtakes || may_be_tracked(command))))
        return;
    /* Each of these may rewrite the command, which frees `name`. */
    if (exposes_unleased_data(command, kind, name)) rm.CommandFilterArgReplace(command, 0, new_string("KW.UNLEASED"));
    if (kind == SELECT) kw_imports_filter_select(command);
    if (kind == REPLCONF) kw_identity_check(command);
    if (kind == REPLCONF) kw_aof_on_replconf(command);
    if (kind == REPLCONF) kw_divergence_on_replconf(command);
    if (kind == CONFIG) (void)kw_divergence_check(); /* before RESETSTAT erases the evidence */
    if (kind == CLUSTER || kind == WHOLE_SLOT) kw_handover_filter(command);
    inspect((request){command, kind, .slot = slot, .tag_slot = tag_slot, .overtakes = overtakes,
                      .is_blocked = is_blocked, .is_large = is_large});
}
