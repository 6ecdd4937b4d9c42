/* Implements the KW.* commands. docs/internals/module.md describes their arguments and replies. */
#include "base/module_version.h"
#include "module/module.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

enum { MAX_LISTED_SLOTS = 1000, MAX_INTERNAL_COMMANDS = 16 };

#define NOT_IN_SCRIPT "ERR this command can only be called from a script"
#define BAD_NUMBER    "ERR value is not an integer or out of range"

static enum { POLICY_UNKNOWN, POLICY_ALL_KEYS, POLICY_OTHER } eviction_policy;

static bool in_script(rm_context *context) {
    return rm.GetContextFlags(context) & RM_IN_SCRIPT;
}

/* ---- Access from scripts */

/*
 * A proxy runs its clients' scripts and its own hops on the same connections, as the same user. It therefore declares
 * that user restricted, and ends the request of each hop with a secret that clients never see.
 */
static rm_dict *restricted_users, *proxy_secrets; /* sets, whose values are the dictionary itself */
static struct {
    const char *name;
    rm_command_fn *run;
} internal_commands[MAX_INTERNAL_COMMANDS];
static size_t internal_count;

static bool contains(rm_dict *set, kw_text name) {
    return name.length && rm.DictGetC(set, (void *)name.bytes, name.length, NULL);
}

static void add(rm_dict *set, kw_text name) {
    if (name.length && !contains(set, name)) rm.DictSetC(set, (void *)name.bytes, name.length, set);
}

/* KW.RESTRICT user secret */
static int restrict_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 3) return rm.WrongArity(context);
    if (kw_text_of(argv[2]).length != KW_PROXY_SECRET_LENGTH) return rm.ReplyWithError(context, "ERR invalid secret");
    add(restricted_users, kw_text_of(argv[1]));
    add(proxy_secrets, kw_text_of(argv[2]));
    return rm.ReplyWithSimpleString(context, "OK");
}

bool kw_commands_admit_script(rm_context *context, kw_text secret) {
    if (contains(proxy_secrets, secret)) return true;
    rm_string *user = rm.GetCurrentUserName(context);
    bool is_restricted = contains(restricted_users, kw_text_of(user));
    rm.FreeString(context, user);
    if (is_restricted) rm.ReplyWithError(context, "ERR Unknown Redis command called from script");
    return !is_restricted;
}

static int internal_command(rm_context *context, rm_string **argv, int argc) {
    if (in_script(context) && !kw_commands_admit_script(context, KW_TEXT(""))) return RM_OK;
    for (size_t i = 0; i < internal_count; i++) {
        if (kw_text_is(kw_text_of(argv[0]), internal_commands[i].name))
            return internal_commands[i].run(context, argv, argc);
    }
    return rm.ReplyWithError(context, "ERR unknown command");
}

bool kw_commands_register_internal(rm_context *context, const char *name, rm_command_fn *run, const char *flags) {
    if (internal_count == MAX_INTERNAL_COMMANDS) return false;
    internal_commands[internal_count].name = name;
    internal_commands[internal_count++].run = run;
    return rm.CreateCommand(context, name, internal_command, flags, 0, 0, 0) == RM_OK;
}

/* ---- The commands */

static bool parse_slot(const rm_string *string, int *slot) {
    uint64_t number;
    if (!kw_string_to_number(string, KW_SLOTS - 1, &number)) return false;
    *slot = (int)number;
    return true;
}

static bool parse_reservation(rm_string **argv, uint64_t *since_ms, uint64_t *ttl_ms) {
    return kw_string_to_number(argv[0], INT64_MAX, since_ms) && kw_string_to_number(argv[1], INT64_MAX, ttl_ms);
}

void kw_commands_on_config_change(void) {
    eviction_policy = POLICY_UNKNOWN;
}

static bool may_evict_locks(void) {
    if (rm.GetUsedMemoryRatio() < KW_EVICTION_THRESHOLD) return false;
    if (eviction_policy == POLICY_UNKNOWN) {
        rm_info *info = rm.GetServerInfo(NULL, "memory");
        const char *policy = rm.ServerInfoGetFieldC(info, "maxmemory_policy");
        eviction_policy = !policy || strstr(policy, "allkeys-") ? POLICY_ALL_KEYS : POLICY_OTHER;
        rm.FreeServerInfo(NULL, info);
    }
    return eviction_policy == POLICY_ALL_KEYS;
}

const char *kw_lock_obstacle(bool reserved) {
    if (kw_filter_has_postponed()) return "PAUSED";
    return reserved ? "RESERVED" : may_evict_locks() ? "EVICTING" : NULL;
}

/* KW.ENTER [since_ms reserve_ms slot ...] */
static int enter_command(rm_context *context, rm_string **argv, int argc) {
    if (argc == 2) return rm.WrongArity(context);
    if (!in_script(context)) return rm.ReplyWithError(context, NOT_IN_SCRIPT);
    uint64_t since_ms = 0, reserve_ms = 0;
    int slot;
    if (argc > 1 && !parse_reservation(argv + 1, &since_ms, &reserve_ms)) return rm.ReplyWithError(context, BAD_NUMBER);
    for (int i = 3; i < argc; i++)
        if (!parse_slot(argv[i], &slot)) return rm.ReplyWithError(context, BAD_NUMBER);

    kw_filter_enter();
    bool reserved = false;
    for (int i = 3; i < argc && parse_slot(argv[i], &slot); i++) {
        kw_reservation_set(slot, since_ms, reserve_ms);
        reserved = reserved || kw_reservation_blocks(slot, since_ms);
    }
    const char *obstacle = kw_lock_obstacle(reserved);
    return rm.ReplyWithSimpleString(context, obstacle ? obstacle : "OK");
}

/* KW.RESERVE slot|NODE since_ms ttl_ms */
static int reserve_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 4) return rm.WrongArity(context);
    uint64_t since_ms, ttl_ms;
    int slot = KW_NO_SLOT;
    bool is_node = kw_text_is(kw_text_of(argv[1]), "node");
    if ((!is_node && !parse_slot(argv[1], &slot)) || !parse_reservation(argv + 2, &since_ms, &ttl_ms))
        return rm.ReplyWithError(context, BAD_NUMBER);
    kw_reservation_set(slot, since_ms, ttl_ms);
    return rm.ReplyWithSimpleString(context, "OK");
}

/* KW.BLOCKING [command args...] */
static int blocking_command(rm_context *context, rm_string **argv, int argc) {
    kw_waiter_set(rm.GetClientId(context), argv + 1, argc - 1);
    return rm.ReplyWithSimpleString(context, "OK");
}

static int reply_with_position(rm_context *context, uint64_t ticket, rm_string *name) {
    size_t length = kw_queue_length(context, name);
    rm.ReplyWithArray(context, 4);
    rm.ReplyWithLongLong(context, (long long)length);
    rm.ReplyWithLongLong(context, kw_queue_ahead(ticket, kw_text_of(name)));
    rm.ReplyWithLongLong(context, (long long)kw_queue_version(kw_text_of(name), length));
    return rm.ReplyWithLongLong(context, kw_locks_in_slot(kw_text_slot(kw_text_of(name))));
}

/* KW.QUEUE JOIN ticket wanted key [key ...] | LEAVE ticket key [key ...] | PEEK ticket key | TURN ticket key */
static int queue_command(rm_context *context, rm_string **argv, int argc) {
    if (argc < 4) return rm.WrongArity(context);
    kw_text action = kw_text_of(argv[1]);
    bool joins = kw_text_is(action, "join");
    uint64_t ticket, wanted = 0, client_id = rm.GetClientId(context);
    if (!kw_string_to_number(argv[2], INT64_MAX, &ticket) ||
        (joins && !kw_string_to_number(argv[3], UINT32_MAX, &wanted)))
        return rm.ReplyWithError(context, BAD_NUMBER);
    if (kw_text_is(action, "peek") && argc == 4) return reply_with_position(context, ticket, argv[3]);
    if (kw_text_is(action, "turn") && argc == 4) return kw_queue_await_turn(context, ticket, kw_text_of(argv[3]));
    if (!joins && !kw_text_is(action, "leave")) return rm.ReplyWithError(context, "ERR syntax error");
    for (int i = 3 + joins; i < argc; i++) {
        if (joins)
            kw_queue_join(client_id, ticket, kw_text_of(argv[i]), (uint32_t)wanted);
        else
            kw_queue_leave(ticket, kw_text_of(argv[i]));
    }
    return rm.ReplyWithSimpleString(context, "OK");
}

/*
 * KW.LOCKED [KW.LARGE: argument ...], which replaces a rejected command. A script may have written by now, so it must
 * not be retried. The arguments of a large command are returned as a second reply.
 */
static int locked_command(rm_context *context, rm_string **argv, int argc) {
    char text[96];
    kw_filter_settle();
    snprintf(text, sizeof text, "%s %" PRIu64 " %s%s", kw_fenced ? "LOADING" : "LOCKED", kw_rejections,
             kw_fenced ? KW_NO_LEASE : "a cross-slot transaction holds a lock",
             in_script(context) ? " (in a script)" : ", try again");
    rm.ReplyWithError(context, text);
    if (argc < 3 || !kw_text_equals(kw_text_of(argv[1]), KW_TEXT(KW_LARGE_TAG)) || in_script(context) || kw_is_calling)
        return RM_OK;
    rm.ReplyWithArray(context, argc - 2);
    for (int i = 2; i < argc; i++)
        rm.ReplyWithStringBuffer(context, kw_text_of(argv[i]).bytes, kw_text_of(argv[i]).length);
    return RM_OK;
}

/* KW.LANE slot PUBLISH channel message */
static int lane_command(rm_context *context, rm_string **argv, int argc) {
    int slot;
    if (argc != 5) return rm.WrongArity(context);
    if (!parse_slot(argv[1], &slot)) return rm.ReplyWithError(context, BAD_NUMBER);
    long long clients = kw_channels_publish(context, slot, kw_text_of(argv[3]), kw_text_of(argv[4]));
    if (clients >= 0) return rm.ReplyWithLongLong(context, clients);
    kw_filter_count_rejection(slot);
    return locked_command(context, argv, 1);
}

/* KW.COLLISION name [argument ...], which replaces a script's call that uses the stored name of a family's key. */
static int collision_command(rm_context *context, rm_string **argv, int argc) {
    if (argc < 2) return rm.WrongArity(context);
    kw_arena arena = {0};
    kw_text reason = KW_TEXT(" cannot be used: a key of a family is stored under this name");
    rm.ReplyWithError(context, kw_error_about(&arena, KW_TEXT("ERR the key "), kw_text_of(argv[1]), reason).bytes);
    kw_arena_clear(&arena);
    return RM_OK;
}

/* KW.CREATE name. It declares no key, because the server lets no command create one in a migrating slot. */
static int create_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 2) return rm.WrongArity(context);
    if (!in_script(context)) return rm.ReplyWithError(context, NOT_IN_SCRIPT);
    if (!kw_key_is_internal(kw_text_of(argv[1]))) return rm.ReplyWithError(context, "ERR not an internal key");
    rm_key *key = rm.OpenKey(context, argv[1], RM_OPEN_WRITE);
    bool is_new = rm.KeyType(key) == RM_TYPE_EMPTY;
    if (is_new) rm.HashSet(key, 0, argv[1], argv[1], NULL);
    rm.CloseKey(key);
    if (is_new) rm.Replicate(context, "HSET", "sss", argv[1], argv[1], argv[1]);
    return rm.ReplyWithLongLong(context, is_new);
}

/* KW.SLOTS min_age_ms. Parked slots come last, with KW_SLOTS added, and do not count toward the limit. */
static int slots_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 2) return rm.WrongArity(context);
    uint64_t min_age_ms;
    if (!kw_string_to_number(argv[1], INT64_MAX, &min_age_ms)) return rm.ReplyWithError(context, BAD_NUMBER);
    static uint16_t found[KW_SLOTS];
    int count = 0;
    int first = rm.GetContextFlags(context) & RM_IS_REPLICA ? KW_SLOTS : kw_locks_next_slot(0);
    for (int slot = first; slot < KW_SLOTS && count < MAX_LISTED_SLOTS; slot = kw_locks_next_slot(slot + 1))
        if (kw_locks_transaction_hash(slot).length && kw_locks_age_ms(slot) >= min_age_ms &&
            kw_locks_slot_is_served(slot) && !kw_locks_are_parked(slot))
            found[count++] = (uint16_t)slot;
    for (int slot = first; slot < KW_SLOTS; slot = kw_locks_next_slot(slot + 1))
        if (kw_locks_are_parked(slot) && kw_locks_slot_is_served(slot)) found[count++] = (uint16_t)(KW_SLOTS + slot);
    rm.ReplyWithArray(context, count);
    for (int i = 0; i < count; i++) rm.ReplyWithLongLong(context, found[i]);
    return RM_OK;
}

/* The filter's replacement for PSYNC and SCAN. Replicas and proxies treat this error as temporary, and retry. */
int kw_unleased_command(rm_context *context, rm_string **argv, int argc) {
    (void)argv, (void)argc;
    if (!kw_fenced && rm.GetContextFlags(kw_context) & RM_IN_SCRIPT)
        return rm.ReplyWithError(context, "LOADING this node is running a script. Try again later");
    return rm.ReplyWithError(context, "LOADING " KW_NO_LEASE ", so its data may be out of date");
}

/* It can run while a hop's script is busy, and its calls are not that script's. */
static int lease_command(rm_context *context, rm_string **argv, int argc) {
    bool was_calling = kw_is_calling;
    kw_is_calling |= kw_script_is_hop;
    int result = kw_lease_command(context, argv, argc);
    kw_is_calling = was_calling;
    return result;
}

static int version_command(rm_context *context, rm_string **argv, int argc) {
    (void)argv, (void)argc;
    return rm.ReplyWithLongLong(context, KW_MODULE_VERSION);
}

bool kw_commands_register(rm_context *context) {
    static const struct {
        const char *name;
        rm_command_fn *run;
        const char *flags;
    } commands[] = {
        {"kw.restrict", restrict_command,
         "fast deny-script no-slowlog no-monitor allow-stale allow-loading allow-busy"},
        {KW_MODULE_VERSION_COMMAND, version_command, "fast deny-script"},
        {"kw.enter", enter_command, "fast"},
        {"kw.reserve", reserve_command, "fast deny-script"},
        {"kw.blocking", blocking_command, "fast deny-script"},
        {"kw.queue", queue_command, "fast deny-script"},
        {"kw.pubsub", kw_pubsub_command, "fast deny-script allow-stale allow-loading allow-busy"},
        {"kw.lane", lane_command, "fast deny-script allow-stale allow-loading"},
        /* "no-auth" exempts it from ACL rules, so that restricted users get LOCKED instead of NOPERM. */
        {"kw.locked", locked_command, "fast no-auth"},
        {"kw.locked.default", locked_command, "fast"},
        {"kw.locked.multi", locked_command, "fast"},
        {"kw.locked.no-lease", locked_command, "fast"},
        {"kw.collision", collision_command, "fast no-auth"},
        {"kw.unleased", kw_unleased_command, "fast no-auth allow-stale allow-loading allow-busy"},
        {"kw.lease", lease_command, "admin deny-script allow-stale allow-loading allow-busy"},
        {"kw.create", create_command, "write fast"},
        {"kw.import", kw_import_command, "fast may-replicate"},
        {"kw.families", kw_families_command, "fast deny-script"},
        {"kw.move", kw_move_command, "write admin deny-script no-slowlog"},
        {"kw.slots", slots_command, ""},
        {"kw.step", kw_step_command, "write"},
        {"kw.step_ro", kw_step_command, ""},
        /* Without "write", a script can be killed until one of its own calls writes. */
        {"kw.hop", kw_step_command, "may-replicate"},
        {"kw.call", kw_call_command, "write no-slowlog"},
        {"kw.call_ro", kw_call_command, "no-slowlog"},
    };
    restricted_users = rm.CreateDict(NULL);
    proxy_secrets = rm.CreateDict(NULL);
    for (size_t i = 0; i < sizeof commands / sizeof *commands; i++) {
        const char *name = commands[i].name, *flags = commands[i].flags;
        rm_command_fn *run = commands[i].run;
        /* A step checks its caller itself. The filter puts the others in the place of a script's call. */
        bool is_open =
            run == kw_step_command || run == kw_call_command || run == locked_command || strstr(flags, "no-auth");
        if (is_open || strstr(flags, "deny-script") ? rm.CreateCommand(context, name, run, flags, 0, 0, 0) != RM_OK
                                                    : !kw_commands_register_internal(context, name, run, flags))
            return false;
    }
    /* The filter passes no argument to these commands, so that the server refuses to queue them. */
    static const rm_details_version version = {.number = 1};
    static const rm_command_details details = {.version = &version, .arity = 2};
    return !rm.CommandFilterGetClientId ||
           (rm.SetCommandInfo(rm.GetCommand(context, "kw.locked.multi"), &details) == RM_OK &&
            rm.SetCommandInfo(rm.GetCommand(context, "kw.locked.no-lease"), &details) == RM_OK);
}
