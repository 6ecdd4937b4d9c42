/* Implements the KW.* commands. docs/internals/module.md describes their arguments and replies. */
#include "module/steps.h"

#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>

enum { MAX_LISTED_SLOTS = 1000, MIN_BULK_BYTES = sizeof "$0\r\n\r\n" - 1 };
#define EVICTION_THRESHOLD 0.9f

#define NOT_IN_SCRIPT "ERR this command can only be called from a script"
#define BAD_NUMBER    "ERR value is not an integer or out of range"

static enum { POLICY_UNKNOWN, POLICY_ALL_KEYS, POLICY_OTHER } eviction_policy;

static bool in_script(rm_context *context) {
    return rm.GetContextFlags(context) & RM_IN_SCRIPT;
}

/* Accepts a slot number, or the prefix of a slot's internal keys. */
static bool parse_slot(const rm_string *string, int *slot) {
    uint64_t number;
    kw_text text = kw_text_of(string);
    if (kw_text_skip(&text, "keyway:{")) {
        *slot = kw_text_slot(kw_text_of(string));
        return true;
    }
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
    if (rm.GetUsedMemoryRatio() < EVICTION_THRESHOLD) return false;
    if (eviction_policy == POLICY_UNKNOWN) {
        rm_info *info = rm.GetServerInfo(NULL, "memory");
        const char *policy = rm.ServerInfoGetFieldC(info, "maxmemory_policy");
        eviction_policy = !policy || strstr(policy, "allkeys-") ? POLICY_ALL_KEYS : POLICY_OTHER;
        rm.FreeServerInfo(NULL, info);
    }
    return eviction_policy == POLICY_ALL_KEYS;
}

/* Returns why the node cannot take locks now, or NULL. */
static const char *lock_obstacle(bool reserved) {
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
    const char *obstacle = lock_obstacle(reserved);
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

/* KW.UNBLOCK SOURCE|DESTINATION key */
static int unblock_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 3) return rm.WrongArity(context);
    if (!in_script(context)) return rm.ReplyWithError(context, NOT_IN_SCRIPT);
    bool as_destination = kw_text_is(kw_text_of(argv[1]), "destination");
    if (!as_destination && !kw_text_is(kw_text_of(argv[1]), "source"))
        return rm.ReplyWithError(context, "ERR syntax error");
    long long count = kw_waiters_unblock(context, kw_text_of(argv[2]), as_destination);
    if (count < 0) return rm.ReplyWithError(context, "ERR CLIENT UNBLOCK failed. Do not rename the CLIENT command.");
    return rm.ReplyWithLongLong(context, count);
}

/* KW.BLOCKING [command args...] */
static int blocking_command(rm_context *context, rm_string **argv, int argc) {
    kw_waiter_set(rm.GetClientId(context), argv + 1, argc - 1);
    return rm.ReplyWithSimpleString(context, "OK");
}

/* KW.QUEUE JOIN|LEAVE ticket key */
static int queue_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 4) return rm.WrongArity(context);
    uint64_t ticket, client_id = rm.GetClientId(context);
    if (!kw_string_to_number(argv[2], INT64_MAX, &ticket)) return rm.ReplyWithError(context, BAD_NUMBER);
    if (kw_text_is(kw_text_of(argv[1]), "join"))
        return rm.ReplyWithLongLong(context, kw_queue_join(client_id, ticket, kw_text_of(argv[3])));
    if (!kw_text_is(kw_text_of(argv[1]), "leave")) return rm.ReplyWithError(context, "ERR syntax error");
    kw_queue_leave(client_id, ticket, kw_text_of(argv[3]));
    return rm.ReplyWithSimpleString(context, "OK");
}

/* KW.REJECT slot */
static int reject_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 2) return rm.WrongArity(context);
    if (!in_script(context)) return rm.ReplyWithError(context, NOT_IN_SCRIPT);
    int slot;
    if (!parse_slot(argv[1], &slot)) return rm.ReplyWithError(context, BAD_NUMBER);
    kw_filter_count_rejection(slot);
    return rm.ReplyWithLongLong(context, (long long)kw_rejections);
}

/* KW.LOCKED, which replaces a rejected command. A script may have written by now, so it must not be retried. */
static int locked_command(rm_context *context, rm_string **argv, int argc) {
    (void)argv, (void)argc;
    char text[96];
    snprintf(text, sizeof text, "LOCKED %" PRIu64 " a cross-slot transaction holds a lock%s", kw_rejections,
             in_script(context) ? " (in a script)" : ", try again");
    return rm.ReplyWithError(context, text);
}

/* KW.EXPIREAT key ms */
static int expireat_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 3) return rm.WrongArity(context);
    if (!kw_step_is_running && !in_script(context)) return rm.ReplyWithError(context, NOT_IN_SCRIPT);
    uint64_t at_ms = 0;
    bool persist = kw_text_is(kw_text_of(argv[2]), "-1");
    if (!persist && !kw_string_to_number(argv[2], INT64_MAX, &at_ms)) return rm.ReplyWithError(context, BAD_NUMBER);

    rm_key *key = rm.OpenKey(context, argv[1], RM_OPEN_WRITE | RM_OPEN_NO_TOUCH);
    bool exists = rm.SetAbsExpire(key, persist ? RM_NO_EXPIRY : (long long)at_ms) == RM_OK;
    rm.CloseKey(key);
    if (exists && persist) rm.Replicate(context, "PERSIST", "s", argv[1]);
    if (exists && !persist) rm.Replicate(context, "PEXPIREAT", "sl", argv[1], (long long)at_ms);
    return rm.ReplyWithLongLong(context, exists);
}

/* KW.CREATE name. It declares no key, because the server lets no command create one in a migrating slot. */
static int create_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 2) return rm.WrongArity(context);
    if (!in_script(context)) return rm.ReplyWithError(context, NOT_IN_SCRIPT);
    kw_text name = kw_text_of(argv[1]);
    if (!kw_text_skip(&name, "keyway:{") && !kw_text_skip(&name, "keyway:fence:{"))
        return rm.ReplyWithError(context, "ERR not an internal key");
    rm_key *key = rm.OpenKey(context, argv[1], RM_OPEN_WRITE);
    bool is_new = rm.KeyType(key) == RM_TYPE_EMPTY;
    if (is_new) rm.HashSet(key, 0, argv[1], argv[1], NULL);
    rm.CloseKey(key);
    if (is_new) rm.Replicate(context, "HSET", "sss", argv[1], argv[1], argv[1]);
    return rm.ReplyWithLongLong(context, is_new);
}

/* KW.SLOTS min_age_ms */
static int slots_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 2) return rm.WrongArity(context);
    uint64_t min_age_ms;
    if (!kw_string_to_number(argv[1], INT64_MAX, &min_age_ms)) return rm.ReplyWithError(context, BAD_NUMBER);
    uint16_t found[MAX_LISTED_SLOTS];
    int count = 0;
    int slot = rm.GetContextFlags(context) & RM_IS_REPLICA ? KW_SLOTS : kw_locks_next_slot(0);
    for (; slot < KW_SLOTS && count < MAX_LISTED_SLOTS; slot = kw_locks_next_slot(slot + 1))
        if (kw_locks_transaction_hash(slot).length && kw_locks_age_ms(slot) >= min_age_ms &&
            kw_locks_slot_is_served(slot))
            found[count++] = (uint16_t)slot;
    rm.ReplyWithArray(context, count);
    for (int i = 0; i < count; i++) rm.ReplyWithLongLong(context, found[i]);
    return RM_OK;
}

static bool crosses_slots(rm_context *context, rm_string **argv, int argc) {
    int count = 0;
    int *positions = rm.GetCommandKeys(context, argv, argc, &count);
    if (!positions) return false;
    bool crosses = false;
    for (int i = 1; i < count && !crosses; i++)
        crosses = kw_text_slot(kw_text_of(argv[positions[i]])) != kw_text_slot(kw_text_of(argv[positions[i - 1]]));
    rm.Free(positions);
    return crosses && (rm.GetContextFlags(context) & RM_IS_CLUSTER);
}

/* Returns false for a module's command, and for any command that the server does not describe. */
static bool is_built_in(rm_context *context, kw_text name) {
    static char known[256][32]; /* a cache, by a hash of the name */
    char *entry = known[kw_text_slot(name) % 256];
    if (entry[0] && kw_text_is(name, entry)) return true;
    size_t length = 0;
    rm_reply *reply = rm.Call(context, "COMMAND", "cb", "INFO", name.bytes, name.length);
    const char *info = reply ? rm.CallReplyProto(reply, &length) : "";
    bool built_in = length > 0 && info[0] == '*' && !memmem(info, length, "+module\r\n", strlen("+module\r\n"));
    if (built_in && memchr(info + 1, '*', length - 1)) snprintf(entry, sizeof *known, "%s", name.bytes);
    if (reply) rm.FreeCallReply(reply);
    return built_in;
}

static void reply_with_raw_result(rm_context *context, const char *format, rm_string **argv, size_t argc) {
    static bool running; /* unbounded recursion would overflow the stack */
    kw_text name = kw_text_of(argv[0]);
    const char *error = NULL;
    if (running || memchr(name.bytes, '\0', name.length))
        error = "-ERR unknown command\r\n";
    else if (kw_step_is_running && !is_built_in(context, name)) /* outside a script, it may try to block */
        error = "-ERR a module's command cannot run in a step\r\n";
    else if (crosses_slots(context, argv, (int)argc)) /* the servers handle this case differently */
        error = "-CROSSSLOT Keys in request don't hash to the same slot\r\n";
    if (error) {
        rm.ReplyWithStringBuffer(context, error, strlen(error));
        return;
    }
    running = true;
    size_t length = 0, surplus = 0;
    rm_reply *reply = rm.Call(context, name.bytes, format, argv + 1, argc - 1);
    if (reply) (void)rm.CallReplyProto(reply, &length);
    if (reply && length == 0) {
        /* Valkey 9.1 defers some errors, such as GETDEL's WRONGTYPE, and prepends them to the next reply. */
        rm.FreeCallReply(reply);
        reply = rm.Call(context, "PING", "");
        surplus = sizeof "+PONG\r\n" - 1;
    }
    running = false;
    if (!reply) {
        rm.ReplyWithError(context, "ERR the server could not run the command");
        return;
    }
    const char *raw = rm.CallReplyProto(reply, &length);
    rm.ReplyWithStringBuffer(context, raw, length > surplus ? length - surplus : 0);
    rm.FreeCallReply(reply);
}

/*
 * Runs the command in `frame`, and replies with its raw reply. In the format of Call(), 3 selects RESP3, C applies the
 * caller's ACL, S the rules for scripts, E returns errors, W rejects writes, and ! replicates. A read replicates
 * nothing, because it can run during a pause.
 */
static void run_frame(rm_context *context, kw_text frame, int resp, bool writes) {
    const char *format = writes ? "3CSE!v" : "3CSEWv";
    uint64_t count;
    if (!kw_text_read_header(&frame, "*", INT_MAX / 2, &count) || count == 0 || count > frame.length / MIN_BULK_BYTES) {
        rm.ReplyWithError(context, "ERR invalid frame");
        return;
    }
    rm_string **args = rm.Calloc(count, sizeof *args);
    size_t parsed = 0;
    for (kw_text arg; parsed < count && kw_text_read_bulk(&frame, &arg);)
        args[parsed++] = rm.CreateString(NULL, arg.bytes, arg.length);
    if (parsed == count && frame.length == 0)
        reply_with_raw_result(context, resp == 3 ? format : format + 1, args, count);
    else
        rm.ReplyWithError(context, "ERR invalid frame");
    for (size_t i = 0; i < parsed; i++) rm.FreeString(NULL, args[i]);
    rm.Free(args);
}

static bool is_read_only(rm_string *name) {
    kw_text text = kw_text_of(name);
    return kw_text_is((kw_text){text.bytes + text.length - strlen("_ro"), strlen("_ro")}, "_ro");
}

/* KW.CALL|KW.CALL_RO resp frame */
static int call_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 3) return rm.WrongArity(context);
    if (!in_script(context)) return rm.ReplyWithError(context, NOT_IN_SCRIPT);
    uint64_t resp;
    if (!kw_string_to_number(argv[1], 3, &resp) || resp < 2) return rm.ReplyWithError(context, BAD_NUMBER);
    run_frame(context, kw_text_of(argv[2]), (int)resp, !is_read_only(argv[0]));
    return RM_OK;
}

/* The filter's replacement for PSYNC and SCAN. Replicas and proxies treat this error as temporary, and retry. */
static int unleased_command(rm_context *context, rm_string **argv, int argc) {
    (void)argv, (void)argc;
    return rm.ReplyWithError(context, "LOADING this primary has no lease, so its data may be out of date");
}

/* ---- The server functions of steps.h */

bool kw_step_is_running;

typedef struct kept_reply {
    struct kept_reply *next;
    rm_reply *reply;
} kept_reply;

static struct {
    rm_context *context;
    kept_reply *replies; /* owned list */
    bool may_write;
} step;

static kw_text keep_reply(rm_reply *reply) {
    static const char failure[] = "-ERR the server could not run the command\r\n";
    kw_text text = {failure, sizeof failure - 1};
    if (!reply) return text;
    kept_reply *kept = rm.Calloc(1, sizeof *kept);
    *kept = (kept_reply){step.replies, reply};
    step.replies = kept;
    size_t length = 0;
    const char *bytes = rm.CallReplyProto(reply, &length);
    return length ? (kw_text){bytes, length} : text;
}

static kw_text step_call(const kw_text *argv, size_t argc) {
    rm_string *args[KW_STEP_MAX_CALL_ARGS];
    for (size_t i = 1; i < argc; i++) args[i - 1] = rm.CreateString(NULL, argv[i].bytes, argv[i].length);
    rm_reply *reply = rm.Call(step.context, argv[0].bytes, step.may_write ? "E!v" : "EWv", args, argc - 1);
    for (size_t i = 1; i < argc; i++) rm.FreeString(NULL, args[i - 1]);
    return keep_reply(reply);
}

static void step_run(kw_text frame, int resp, bool writes) {
    run_frame(step.context, frame, resp, writes && step.may_write);
}

/* M applies maxmemory to a write that changes nothing. */
static kw_text step_check_memory(kw_text key) {
    if (rm.GetUsedMemoryRatio() < EVICTION_THRESHOLD) return (kw_text){"", 0};
    return keep_reply(rm.Call(step.context, "SET", "EMbcc", key.bytes, key.length, "", "XX"));
}

static void step_unblock(kw_text key) {
    if (step.may_write) (void)kw_waiters_unblock(step.context, key, true);
}

static void step_reply_array(size_t length) {
    rm.ReplyWithArray(step.context, (long)length);
}

static void step_reply_text(kw_text text) {
    rm.ReplyWithStringBuffer(step.context, text.bytes, text.length);
}

static void step_reply_integer(long long number) {
    rm.ReplyWithLongLong(step.context, number);
}

static void step_reply_error(const char *text) {
    rm.ReplyWithError(step.context, text);
}

/* KW.STEP|KW.STEP_RO step argument... With a declared key, newer servers would look for all keys in its slot. */
static int step_command(rm_context *context, rm_string **argv, int argc) {
    const kw_step_server server = {.call = step_call,
                                   .run = step_run,
                                   .check_memory = step_check_memory,
                                   .obstacle = lock_obstacle,
                                   .lock_hash = kw_locks_transaction_hash,
                                   .unblock = step_unblock,
                                   .reserve = kw_reservation_set,
                                   .is_reserved = kw_reservation_blocks,
                                   .now_ms = rm.Milliseconds,
                                   .reply_array = step_reply_array,
                                   .reply_text = step_reply_text,
                                   .reply_integer = step_reply_integer,
                                   .reply_error = step_reply_error};
    if (kw_step_is_running) return rm.ReplyWithError(context, "ERR steps cannot be nested");
    if (kw_fenced) return unleased_command(context, argv, argc);
    kw_text *args = rm.Calloc((size_t)argc, sizeof *args);
    for (int i = 1; i < argc; i++) args[i - 1] = kw_text_of(argv[i]);
    step.context = context;
    step.may_write = !is_read_only(argv[0]);
    kw_step_is_running = true;
    kw_step_run(&server, args, (size_t)argc - 1);
    kw_step_is_running = false;
    for (kept_reply *kept; (kept = step.replies); rm.Free(kept)) {
        step.replies = kept->next;
        rm.FreeCallReply(kept->reply);
    }
    rm.Free(args);
    return RM_OK;
}

bool kw_commands_register(rm_context *context) {
    static const struct {
        const char *name;
        rm_command_fn *run;
        const char *flags;
        int key; /* the position of the only key, or 0 */
    } commands[] = {
        {"kw.enter", enter_command, "fast", 0},
        {"kw.reserve", reserve_command, "fast deny-script", 0},
        /* "write" keeps it from running during a pause, when CLIENT UNBLOCK would hit postponed commands. */
        {"kw.unblock", unblock_command, "write", 0},
        {"kw.blocking", blocking_command, "fast deny-script", 0},
        {"kw.queue", queue_command, "fast deny-script", 0},
        {"kw.reject", reject_command, "fast", 0},
        /* "no-auth" exempts it from ACL rules, so that restricted users get LOCKED instead of NOPERM. */
        {"kw.locked", locked_command, "fast no-auth", 0},
        {"kw.unleased", unleased_command, "fast no-auth allow-stale allow-loading", 0},
        {"kw.lease", kw_lease_command, "admin deny-script allow-stale allow-loading allow-busy", 0},
        {"kw.expireat", expireat_command, "write fast", 1},
        {"kw.create", create_command, "write fast", 0},
        {"kw.import", kw_import_command, "fast may-replicate", 0},
        {"kw.slots", slots_command, "", 0},
        {"kw.call", call_command, "write", 0},
        {"kw.call_ro", call_command, "", 0},
        {"kw.step", step_command, "write deny-script", 0},
        {"kw.step_ro", step_command, "deny-script", 0},
    };
    for (size_t i = 0; i < sizeof commands / sizeof *commands; i++) {
        int key = commands[i].key;
        if (rm.CreateCommand(context, commands[i].name, commands[i].run, commands[i].flags, key, key, key) != RM_OK)
            return false;
    }
    return true;
}
