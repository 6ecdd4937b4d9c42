/* Implements the KW.* commands. docs/internals/module.md describes their arguments and replies. */
#include "module/module.h"

#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>

enum { MAX_RESERVATION_MS = 1000, MAX_LISTED_SLOTS = 1000, MIN_BULK_BYTES = sizeof "$0\r\n\r\n" - 1 };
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
    if (!kw_string_to_number(argv[0], INT64_MAX, since_ms) || !kw_string_to_number(argv[1], INT64_MAX, ttl_ms))
        return false;
    if (*ttl_ms > MAX_RESERVATION_MS) *ttl_ms = MAX_RESERVATION_MS;
    return true;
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
        if (reserve_ms > 0)
            kw_reservation_add(slot, since_ms, reserve_ms);
        else
            kw_reservation_drop(slot, since_ms);
        reserved = reserved || kw_reservation_blocks(slot, since_ms);
    }
    if (kw_filter_has_postponed()) return rm.ReplyWithSimpleString(context, "PAUSED");
    if (reserved) return rm.ReplyWithSimpleString(context, "RESERVED");
    return rm.ReplyWithSimpleString(context, may_evict_locks() ? "EVICTING" : "OK");
}

/* KW.RESERVE slot|NODE since_ms ttl_ms */
static int reserve_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 4) return rm.WrongArity(context);
    uint64_t since_ms, ttl_ms;
    int slot = KW_NO_SLOT;
    bool is_node = kw_text_is(kw_text_of(argv[1]), "node");
    if ((!is_node && !parse_slot(argv[1], &slot)) || !parse_reservation(argv + 2, &since_ms, &ttl_ms))
        return rm.ReplyWithError(context, BAD_NUMBER);
    if (ttl_ms > 0)
        kw_reservation_add(slot, since_ms, ttl_ms);
    else
        kw_reservation_drop(slot, since_ms);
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
    if (!in_script(context)) return rm.ReplyWithError(context, NOT_IN_SCRIPT);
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
        if (kw_locks_of_transactions(slot) && kw_locks_age_ms(slot) >= min_age_ms && kw_locks_slot_is_served(slot))
            found[count++] = (uint16_t)slot;
    rm.ReplyWithArray(context, count);
    for (int i = 0; i < count; i++) rm.ReplyWithLongLong(context, found[i]);
    return RM_OK;
}

/* Reads a RESP header such as "$3\r\n". */
static bool read_header(kw_text *frame, const char *type, uint64_t max, uint64_t *number) {
    return kw_text_skip(frame, type) && kw_text_read_number(frame, max, number) && kw_text_skip(frame, "\r\n");
}

/* Returns a new string, or NULL if the frame does not continue with a bulk string. */
static rm_string *read_bulk(kw_text *frame) {
    uint64_t length;
    if (!read_header(frame, "$", UINT64_MAX, &length) || length > frame->length) return NULL;
    const char *bytes = frame->bytes;
    frame->bytes += length;
    frame->length -= length;
    return kw_text_skip(frame, "\r\n") ? rm.CreateString(NULL, bytes, length) : NULL;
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

static void reply_with_raw_result(rm_context *context, const char *format, rm_string **argv, size_t argc) {
    static bool running; /* unbounded recursion would overflow the stack */
    kw_text name = kw_text_of(argv[0]);
    const char *error = NULL;
    if (running || memchr(name.bytes, '\0', name.length))
        error = "-ERR unknown command\r\n";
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

/* `format` is for Call() and starts with the 3 that selects RESP3. */
static int call_frame(rm_context *context, rm_string **argv, int argc, const char *format) {
    if (argc != 3) return rm.WrongArity(context);
    if (!in_script(context)) return rm.ReplyWithError(context, NOT_IN_SCRIPT);
    uint64_t resp, count;
    if (!kw_string_to_number(argv[1], 3, &resp) || resp < 2) return rm.ReplyWithError(context, BAD_NUMBER);
    kw_text frame = kw_text_of(argv[2]);
    if (!read_header(&frame, "*", INT_MAX / 2, &count) || count == 0 || count > frame.length / MIN_BULK_BYTES)
        return rm.ReplyWithError(context, "ERR invalid frame");

    rm_string **args = rm.Calloc(count, sizeof *args);
    size_t parsed = 0;
    while (parsed < count && (args[parsed] = read_bulk(&frame))) parsed++;
    if (parsed == count && frame.length == 0)
        reply_with_raw_result(context, resp == 3 ? format : format + 1, args, count);
    else
        rm.ReplyWithError(context, "ERR invalid frame");
    for (size_t i = 0; i < parsed; i++) rm.FreeString(NULL, args[i]);
    rm.Free(args);
    return RM_OK;
}

/* KW.CALL resp frame. C applies the caller's ACL, S the rules for scripts, E returns errors, and ! replicates. */
static int call_command(rm_context *context, rm_string **argv, int argc) {
    return call_frame(context, argv, argc, "3CSE!v");
}

/* KW.CALL_RO resp frame. W rejects writes. Nothing is replicated, because this command can run during a pause. */
static int call_ro_command(rm_context *context, rm_string **argv, int argc) {
    return call_frame(context, argv, argc, "3CSEWv");
}

/* The filter's replacement for PSYNC and SCAN. Replicas and proxies treat this error as temporary, and retry. */
static int unleased_command(rm_context *context, rm_string **argv, int argc) {
    (void)argv, (void)argc;
    return rm.ReplyWithError(context, "LOADING this primary has no lease, so its data may be out of date");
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
        {"kw.call_ro", call_ro_command, "", 0},
    };
    for (size_t i = 0; i < sizeof commands / sizeof *commands; i++) {
        int key = commands[i].key;
        if (rm.CreateCommand(context, commands[i].name, commands[i].run, commands[i].flags, key, key, key) != RM_OK)
            return false;
    }
    return true;
}
