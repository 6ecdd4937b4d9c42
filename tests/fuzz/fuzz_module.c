/*
 * Drives the filter and the commands of keyway.so through a fake server. Each line of the input is one step. Words are
 * separated by spaces, and within a word, ~ stands for CRLF and ^ for a null byte. A word that starts with = becomes
 * a request of KW.STEP, with a comma after each argument and ; for a space. The first word selects the step:
 *
 *     0 to 3 COMMAND...     a top-level command from that client
 *                           (2 is the primary of a replica, and 3 has the user `default`)
 *     s COMMAND...          a call from a script, which runs until a line of another kind
 *     k EVENT KEY [FIELD]   changes the keyspace: hset, del, expire, or vanish (a deletion without an event)
 *     e EVENT PHASE [SLOT]  a server event
 *     r REPLY...            sets the replies, used in turn, to the module's own calls. _ stands for a space.
 *     d CLIENT              a disconnection
 *     t r|p|m|f|b           toggles the replica role, a client pause, memory pressure, the fence, or whether
 *                           clients count as blocked
 *     old                   as the first line: behave like Redis 7.0, whose filter cannot identify clients
 *
 * Besides memory errors and leaks, it checks that locked keys are rejected, that a replica rejects no write, and that
 * the module looks keys up only where that is safe.
 */
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/module_version.h"
#include "module/filter/filter.h"
#include "module/lease/fence.h"
#include "module/lib/assert.h"
#include "module/lib/key.h"
#include "module/lib/reply.h"
#include "module/server/argument.h"
#include "module/server/atomic_migration.h"
#include "module/server/call.h"
#include "module/server/client.h"
#include "module/server/pause.h"
#include "module/txn/node/lock_index.h"
#include "module/txn/node/pending_commands.h"
#include "module/txn/node/rejection.h"

#define CHECK(condition)                                                                                               \
    do {                                                                                                               \
        if (!(condition)) fprintf(stderr, "line %d: %s\n", __LINE__, #condition), abort();                             \
    } while (0)

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { CLIENTS = 4, SCRIPT_CLIENT = CLIENTS, MAX_ARGS = 40, MAX_KEYS = 8, MAX_COMMANDS = 96, MAX_EVENTS = 32 };
enum { MAX_REPLIES = 8 };

struct rm_context {
    int (*look_up)(const char *, void *);
};
struct rm_string {
    size_t length;
    char bytes[];
};
struct rm_command {
    rm_string *argv[MAX_ARGS + 1];
    int argc;
};
struct rm_key {
    rm_string *name, *field; /* both NULL if the entry is unused */
    bool expires;
};

typedef struct dict_entry {
    struct dict_entry *next;
    rm_dict *dict;
    rm_string *key;
    void *value;
} dict_entry;

static struct {
    struct {
        const char *name;
        rm_command_fn *run;
    } commands[MAX_COMMANDS];
    int command_count;
    rm_filter_fn *filter;
    rm_key_event_fn *on_key[8];
    int key_types[8], subscribers;
    rm_event_fn *on_event[MAX_EVENTS];
    rm_key keys[MAX_KEYS];
    void *clients[CLIENTS + 1]; /* the module's first dictionary */
    dict_entry *entries;        /* of all others */
    size_t dict_count;
    char replies[MAX_REPLIES][256]; /* see the step r */
    int reply_count, next_reply;
    uint64_t client, now_us;
    long allocations, open_keys, replies_due;
    bool in_script, in_filter, in_key_event, is_replica, is_paused, is_full, has_migrated, are_blocked;
} server;

static int look_up(const char *name, void *target);
static rm_context context = {look_up};

/* The API ---------------------------------------------------------------------------------------------------------- */

#pragma GCC diagnostic ignored "-Wunused-parameter"

static void *fake_Calloc(size_t count, size_t size) {
    server.allocations++;
    return calloc(count, size);
}

static void *fake_Alloc(size_t size) {
    server.allocations++;
    return malloc(size);
}

static void *fake_Realloc(void *memory, size_t size) {
    server.allocations += !memory;
    return realloc(memory, size);
}

static void fake_Free(void *memory) {
    server.allocations -= memory != NULL;
    free(memory);
}

static rm_string *fake_CreateString(rm_context *c, const char *bytes, size_t length) {
    rm_string *string = fake_Calloc(1, sizeof *string + length + 1);
    string->length = length;
    memcpy(string->bytes, bytes, length);
    return string;
}

static const char *fake_StringPtrLen(const rm_string *string, size_t *length) {
    *length = string->length;
    return string->bytes;
}

static rm_string *copy_of(const rm_string *string) {
    return fake_CreateString(NULL, string->bytes, string->length);
}

static bool is(const rm_string *string, const char *arg) {
    return kw_text_is(kw_text_of(string), arg);
}

static int fake_CreateCommand(rm_context *c, const char *name, rm_command_fn *run, const char *flags, int first,
                              int last, int step) {
    CHECK(server.command_count < MAX_COMMANDS);
    server.commands[server.command_count].name = name;
    server.commands[server.command_count++].run = run;
    return RM_OK;
}

static rm_string *fake_CommandFilterArgGet(rm_command *command, int i) {
    CHECK(i >= 0 && i < command->argc);
    return command->argv[i];
}

static int fake_CommandFilterArgInsert(rm_command *command, int i, rm_string *string) {
    CHECK(i >= 0 && i <= command->argc && !server.in_script); /* a script's argument vector must not be reallocated */
    memmove(&command->argv[i + 1], &command->argv[i], (size_t)(command->argc++ - i) * sizeof string);
    command->argv[i] = string;
    return RM_OK;
}

static int fake_CommandFilterArgReplace(rm_command *command, int i, rm_string *string) {
    fake_Free(fake_CommandFilterArgGet(command, i));
    command->argv[i] = string;
    return RM_OK;
}

static int fake_CommandFilterArgDelete(rm_command *command, int i) {
    CHECK(command->argc > 1);
    fake_Free(fake_CommandFilterArgGet(command, i));
    memmove(&command->argv[i], &command->argv[i + 1], (size_t)(--command->argc - i) * sizeof *command->argv);
    return RM_OK;
}

/* Every argument is a key, except in the module's own commands and in scripts. */
static int *fake_GetCommandKeys(rm_context *c, rm_string **argv, int argc, int *count) {
    CHECK(argc > 0);
    if (argc == 1 || strncmp(argv[0]->bytes, "KW.", 3) == 0 || is(argv[0], "eval")) return NULL;
    *count = argc - 1;
    int *positions = fake_Calloc((size_t)*count, sizeof *positions);
    for (int i = 0; i < *count; i++) positions[i] = i + 1;
    return positions;
}

static rm_key *find_key(const rm_string *name) {
    for (rm_key *key = server.keys; key < server.keys + MAX_KEYS; key++)
        if (key->name && kw_text_equals(kw_text_of(key->name), kw_text_of(name))) return key;
    return NULL;
}

static void notify(int type, const char *event, rm_string *name) {
    server.in_key_event = true;
    for (int i = 0; i < server.subscribers; i++)
        if (server.key_types[i] & type) server.on_key[i](&context, type, event, name);
    server.in_key_event = false;
}

static void delete_key(rm_key *key) {
    if (!key || !key->name) return;
    fake_Free(key->name);
    fake_Free(key->field);
    *key = (rm_key){0};
}

static rm_key *fake_OpenKey(rm_context *c, rm_string *name, int mode) {
    CHECK(!server.in_key_event && !(server.in_filter && server.in_script));
    rm_key *key = find_key(name);
    if (key && key->expires && !server.is_paused) {
        CHECK(!server.in_filter);
        delete_key(key);
        notify(RM_ON_EXPIRED, "expired", name);
        key = find_key(name); /* like the server, use the name again */
    }
    if (key) server.open_keys++;
    return key;
}

static const char *next_reply(void) {
    return server.reply_count ? server.replies[server.next_reply++ % server.reply_count] : "$-1\r\n";
}

static rm_string *field_value(void) {
    const char *value = next_reply();
    return fake_CreateString(NULL, value, strlen(value));
}

static int fake_ScanKey(rm_key *key, rm_cursor *cursor, rm_field_fn *visit, void *data) {
    rm_string *value = field_value();
    visit(key, key->field, value, data);
    fake_Free(value);
    return 0;
}

static int fake_HashGet(rm_key *key, int flags, ...) {
    va_list arguments;
    va_start(arguments, flags);
    bool exists = kw_text_equals(kw_text_of(key->field), kw_text_of(va_arg(arguments, rm_string *)));
    if (flags & RM_HASH_EXISTS)
        *va_arg(arguments, int *) = exists;
    else
        *va_arg(arguments, rm_string **) = exists ? field_value() : NULL;
    va_end(arguments);
    return RM_OK;
}

static int fake_HashSet(rm_key *key, int flags, ...) {
    return 0;
}

static void **client_entry(const void *key, size_t length) {
    uint64_t id;
    CHECK(length == sizeof id);
    memcpy(&id, key, length);
    CHECK(id % KW_PENDING_COMMANDS_BUCKETS <= 1 && id / KW_PENDING_COMMANDS_BUCKETS <= CLIENTS);
    return &server.clients[id / KW_PENDING_COMMANDS_BUCKETS];
}

static rm_dict *fake_CreateDict(rm_context *c) {
    return (rm_dict *)((char *)server.clients + server.dict_count++);
}

static dict_entry **find_entry(rm_dict *dict, const void *key, size_t length) {
    dict_entry **at = &server.entries;
    while (*at && ((*at)->dict != dict || !kw_text_equals(kw_text_of((*at)->key), (struct kw_text){key, length})))
        at = &(*at)->next;
    return at;
}

static int fake_DictSetC(rm_dict *dict, void *key, size_t length, void *value) {
    if (dict == (rm_dict *)server.clients) return *client_entry(key, length) = value, RM_OK;
    dict_entry **at = find_entry(dict, key, length);
    CHECK(!*at);
    *at = fake_Alloc(sizeof **at);
    **at = (dict_entry){NULL, dict, fake_CreateString(NULL, key, length), value};
    return RM_OK;
}

static void *fake_DictGetC(rm_dict *dict, void *key, size_t length, int *missing) {
    if (dict == (rm_dict *)server.clients) return *client_entry(key, length);
    const dict_entry *entry = *find_entry(dict, key, length);
    return entry ? entry->value : NULL;
}

static int fake_DictDelC(rm_dict *dict, void *key, size_t length, void *old) {
    if (dict == (rm_dict *)server.clients) return *client_entry(key, length) = NULL, RM_OK;
    dict_entry **at = find_entry(dict, key, length), *entry = *at;
    CHECK(entry);
    *at = entry->next;
    fake_Free(entry->key);
    fake_Free(entry);
    return RM_OK;
}

/* Some of the IDs share a bucket. */
static uint64_t id_of(uint64_t client) {
    return client * KW_PENDING_COMMANDS_BUCKETS + client % 2;
}

static void run_command(rm_command *command);

/* Returns the reply to COMMAND. */
static rm_string *list_commands(void) {
    static const struct {
        const char *names, *flag;
        int arity, first, last, step;
    } groups[] = {
        {"get", "readonly", 2, 1, 1, 1},
        {"set rpush incr hset zadd", "write", -2, 1, 1, 1},
        {"del mget sunion sinter sdiffstore", "write", -2, 1, -1, 1},
        {"mset msetnx", "write", -3, 1, -1, 2},
        {"rename renamenx copy lmove blmove smove zrangestore georadius", "write", -3, 1, 2, 1},
        {"blpop bzpopmin", "write", -3, 1, -2, 1},
        {"sort xread xreadgroup lmpop blmpop msetex", "movablekeys", -2, 1, 1, 1},
        {"keys scan dbsize randomkey flushdb ping", "readonly", -1, 0, 0, 0},
        {"multi exec eval", "noscript", -1, 0, 0, 0},
        {"kw.step kw.hop kw.enter other.command", "module", -1, 0, 0, 0},
    };
    char entries[8000] = "", text[sizeof entries + 16];
    int count = 0;
    for (size_t i = 0; i < sizeof groups / sizeof *groups; i++) {
        for (const char *name = groups[i].names; *name; name += strspn(name, " "), count++) {
            int length = (int)strcspn(name, " ");
            snprintf(strchr(entries, '\0'), 128,
                     "*10\r\n$%d\r\n%.*s\r\n:%d\r\n*1\r\n+%s\r\n:%d\r\n:%d\r\n:%d\r\n*0\r\n*0\r\n*0\r\n*0\r\n", length,
                     length, name, groups[i].arity, groups[i].flag, groups[i].first, groups[i].last, groups[i].step);
            name += length;
        }
    }
    return fake_CreateString(NULL, text, (size_t)snprintf(text, sizeof text, "*%d\r\n%s", count, entries));
}

static rm_reply *fake_Call(rm_context *c, const char *name, const char *format, ...) {
    bool reloads_families = server.is_replica && !server.in_script && strcmp(name, "FUNCTION") == 0;
    bool probes_slot = !server.in_script && strcmp(name, "MEMORY") == 0;
    bool flushes_marks = !server.in_script && strcmp(name, KW_MODULE_VERSION_COMMAND) == 0;
    CHECK((!server.in_filter || reloads_families || probes_slot || flushes_marks) && !server.in_key_event);
    rm_command command = {{fake_CreateString(NULL, name, strlen(name))}, 1};
    if (strchr(format, 'v')) {
        va_list arguments;
        va_start(arguments, format);
        rm_string **argv = va_arg(arguments, rm_string **);
        size_t argc = va_arg(arguments, size_t);
        va_end(arguments);
        for (size_t i = 0; i < argc && command.argc < MAX_ARGS; i++) command.argv[command.argc++] = copy_of(argv[i]);
    }
    bool lists_commands = command.argc == 1 && strcmp(name, "COMMAND") == 0;
    run_command(&command);
    if (lists_commands) return (rm_reply *)list_commands();
    struct kw_text rest = {next_reply(), 0}, reply;
    rest.len = strlen(rest.data);
    if (!kw_reply_read(&rest, &reply)) reply = KW_TEXT("$-1\r\n"); /* a server's replies are well-formed */
    return server.is_full ? NULL : (rm_reply *)fake_CreateString(NULL, reply.data, reply.len);
}

static void fake_Log(rm_context *c, const char *level, const char *format, ...) {
    if (strcmp(format, KW_ASSERTION_FAILED) != 0) return;
    va_list arguments;
    va_start(arguments, format);
    vfprintf(stderr, format, arguments);
    va_end(arguments);
    abort();
}

static int count_reply(long elements) {
    CHECK(server.replies_due > 0);
    server.replies_due += elements - 1;
    return RM_OK;
}

/* clang-format off */
static void fake_SetModuleAttribs(rm_context *c, const char *name, int version, int api) {}
static void fake_SetModuleOptions(rm_context *c, int options) {}
static int fake_GetModuleOptionsAll(void) { return RM_OPTION_VALKEY_MIGRATION; }
static void *fake_RegisterCommandFilter(rm_context *c, rm_filter_fn *f, int flags) { server.filter = f; return c; }
static int fake_SubscribeToKeyspaceEvents(rm_context *c, int types, rm_key_event_fn *f) {
    server.key_types[server.subscribers] = types;
    server.on_key[server.subscribers++] = f;
    return 0;
}
static int fake_SubscribeToServerEvent(rm_context *c, rm_event e, rm_event_fn *f) { server.on_event[e.id] = f; return 0; }
static rm_context *fake_GetDetachedThreadSafeContext(rm_context *c) { return c; }
static int fake_GetContextFlags(rm_context *c) {
    return RM_IS_CLUSTER | (server.in_script ? RM_IN_SCRIPT : 0) | (server.is_replica ? RM_IS_REPLICA : 0) |
           RM_DENIES_BLOCKING | (server.client == 2 ? RM_IS_REPLICATED : 0);
}
static int fake_GetSelectedDb(rm_context *c) { return 0; }
static unsigned long long fake_GetClientId(rm_context *c) { return id_of(server.client); }
static unsigned long long fake_CommandFilterGetClientId(rm_command *command) { return id_of(server.client); }
static int fake_GetClientInfoById(rm_client_info *info, uint64_t id) { info->flags = server.are_blocked ? RM_CLIENT_BLOCKED : 0; return RM_OK; }
static rm_string *fake_GetClientUserNameById(rm_context *c, uint64_t id) {
    return id == id_of(3) ? fake_CreateString(c, "default", 7) : id == id_of(SCRIPT_CLIENT) ? NULL : fake_CreateString(c, "user", 4);
}
static rm_string *fake_GetCurrentUserName(rm_context *c) { return fake_CreateString(c, "user", 4); }
static int fake_AvoidReplicaTraffic(void) { return server.is_paused; }
static float fake_GetUsedMemoryRatio(void) { return server.is_full ? 1 : 0; }
static long long fake_Milliseconds(void) { return (long long)(server.now_us / 1000); }
static uint64_t fake_MonotonicMicroseconds(void) { return server.now_us; }
static rm_info *fake_GetServerInfo(rm_context *c, const char *section) { return fake_Calloc(1, 1); }
static const char *fake_ServerInfoGetFieldC(rm_info *info, const char *name) { return server.is_paused ? NULL : "0"; }
static void fake_FreeServerInfo(rm_context *c, rm_info *info) { fake_Free(info); }
static int fake_CommandFilterArgsCount(rm_command *command) { return command->argc; }
static int fake_CallReplyType(rm_reply *reply) { return RM_REPLY_INTEGER; }
static long long fake_CallReplyInteger(rm_reply *reply) { return !server.is_paused; }
static const char *fake_CallReplyProto(rm_reply *reply, size_t *length) { return fake_StringPtrLen((rm_string *)reply, length); }
static void fake_FreeCallReply(rm_reply *reply) { fake_Free(reply); }
static int fake_Replicate(rm_context *c, const char *name, const char *format, ...) { return RM_OK; }
static int fake_ReplyWithError(rm_context *c, const char *text) { return count_reply(0); }
static int fake_ReplyWithSimpleString(rm_context *c, const char *text) { return count_reply(0); }
static int fake_ReplyWithStringBuffer(rm_context *c, const char *bytes, size_t length) {
    fake_Free(fake_CreateString(c, bytes, length));
    return count_reply(0);
}
static int fake_ReplyWithLongLong(rm_context *c, long long number) { return count_reply(0); }
static int fake_ReplyWithArray(rm_context *c, long length) { return count_reply(length < 0 ? 1000000 : length); } /* -1 postpones it */
static void fake_ReplySetArrayLength(rm_context *c, long length) { server.replies_due += length - 1000000; }
static int fake_ReplyWithMap(rm_context *c, long length) { return count_reply(2 * length); }
static int fake_ReplyWithSet(rm_context *c, long length) { return count_reply(length); }
static int fake_ReplyWithNull(rm_context *c) { return count_reply(0); }
static int fake_ReplyWithBool(rm_context *c, int value) { return count_reply(0); }
static int fake_ReplyWithDouble(rm_context *c, double value) { return count_reply(0); }
static int fake_ReplyWithBigNumber(rm_context *c, const char *bytes, size_t length) { return fake_ReplyWithStringBuffer(c, bytes, length); }
static int fake_ReplyWithVerbatimStringType(rm_context *c, const char *bytes, size_t length, const char *format) {
    return fake_ReplyWithStringBuffer(c, bytes, length);
}
static int fake_ReplyWithCallReply(rm_context *c, rm_reply *reply) { return count_reply(0); }
static void fake_GetRandomBytes(unsigned char *bytes, size_t length) { memset(bytes, 0, length); }
static rm_cursor *fake_ScanCursorCreate(void) { return fake_Alloc(1); }
static void fake_ScanCursorDestroy(rm_cursor *cursor) { fake_Free(cursor); }
static int fake_UnlinkKey(rm_key *key) { return RM_OK; }
static int fake_SignalModifiedKey(rm_context *c, rm_string *name) { return RM_OK; }
static int fake_GetKeyspaceNotificationFlagsAll(void) { return 2 * RM_ON_NEW - 1; }
static int fake_GetNotifyKeyspaceEvents(void) { return RM_ON_EXPIRED; }
static int fake_NotifyKeyspaceEvent(rm_context *c, int type, const char *event, rm_string *name) { return RM_OK; }
static int fake_WrongArity(rm_context *c) { return count_reply(0); }
static void fake_FreeString(rm_context *c, rm_string *string) { fake_Free(string); }
static size_t fake_ValueLength(rm_key *key) { return key != NULL; }
static int fake_KeyType(rm_key *key) { return key ? RM_TYPE_HASH : RM_TYPE_EMPTY; }
static long long fake_GetAbsExpire(rm_key *key) { return key->expires ? 1 : RM_NO_EXPIRY; }
static int fake_SetAbsExpire(rm_key *key, long long at_ms) { return key ? RM_OK : RM_ERROR; }
static void fake_CloseKey(rm_key *key) { if (key) server.open_keys--; }
static unsigned long long fake_DbSize(rm_context *c) { return 0; }
static rm_string *fake_RandomKey(rm_context *c) { return NULL; }
static rm_user *fake_GetModuleUserFromUserName(rm_string *name) { return NULL; }
static int fake_Scan(rm_context *c, rm_cursor *cursor, void (*fn)(rm_context *, rm_string *, rm_key *, void *), void *data) { return 0; }
/* clang-format on */

static int look_up(const char *name, void *target) {
    name = strchr(name, '_') + 1;
#define PROVIDE(result, function, ...)                                                                                 \
    if (strcmp(name, #function) == 0) {                                                                                \
        result (*pointer)(__VA_ARGS__) = fake_##function;                                                              \
        memcpy(target, &pointer, sizeof pointer);                                                                      \
        return RM_OK;                                                                                                  \
    }
    RM_REQUIRED_API(PROVIDE)
    PROVIDE(int, GetModuleOptionsAll, void)
    PROVIDE(void *, Realloc, void *, size_t)
    PROVIDE(rm_user *, GetModuleUserFromUserName, rm_string *)
    return RM_ERROR;
}

/* The steps -------------------------------------------------------------------------------------------------------- */

/* Returns true if the key is certainly locked: keyway:{a}locks lists it. */
static bool is_locked(const rm_string *name) {
    int slot = kw_key_slot(kw_text_of(name));
    if (!kw_atomic_migration_slot_is_served(slot)) return false;
    for (rm_key *key = server.keys; key < server.keys + MAX_KEYS; key++)
        if (key->name && strcmp(key->name->bytes, "keyway:{a}locks") == 0 &&
            key->name->length == strlen(key->name->bytes))
            return slot == kw_key_slot(kw_text_of(key->name)) &&
                   kw_text_equals(kw_text_of(key->field), kw_text_of(name));
    return false;
}

static bool has_rival_hash; /* another key name in the slot of keyway:{a}locks has been used */

/* Filters and runs the command, and frees its arguments. */
static void run_command(rm_command *command) {
    bool must_reject = !server.in_script && !kw_server_call_is_running && !server.is_replica && !has_rival_hash &&
                       command->argc == 2 && is(command->argv[0], "get") && is_locked(command->argv[1]);
    kw_filter_settle();
    uint64_t rejections = kw_rejection_last(KW_NO_SLOT);
    bool may_publish = false;
    for (int i = 0; i < command->argc; i++)
        may_publish |= is(command->argv[i], "spublish") || is(command->argv[i], "exec");
    bool has_families_tag = strncmp(command->argv[0]->bytes, "KW.KNOWN:", 9) == 0;
    bool was_in_filter = server.in_filter;
    server.in_filter = true;
    server.filter(command);
    server.in_filter = was_in_filter;
    kw_filter_settle();
    if (must_reject)
        CHECK(kw_rejection_last(KW_NO_SLOT) == rejections + 1 && strncmp(command->argv[0]->bytes, "KW.LOCKED", 9) == 0);
    if (server.is_replica && !may_publish && !has_families_tag) CHECK(kw_rejection_last(KW_NO_SLOT) == rejections);

    for (int i = 0; i < server.command_count; i++) {
        if (!is(command->argv[0], server.commands[i].name)) continue;
        long outer = server.replies_due;
        bool returns = strncmp(server.commands[i].name, "kw.locked", 9) == 0 && command->argc > 2 &&
                       !server.in_script && !kw_server_call_is_running &&
                       kw_text_equals(kw_text_of(command->argv[1]), KW_TEXT(KW_LARGE_TAG));
        server.replies_due = 1 + returns;
        server.commands[i].run(&context, command->argv, command->argc);
        CHECK(server.replies_due == 0);
        server.replies_due = outer;
    }
    for (int i = 0; i < command->argc; i++) fake_Free(command->argv[i]);
}

static void change_key(rm_string **args, int count) {
    rm_key *key = find_key(args[1]);
    if (kw_key_slot(kw_text_of(args[1])) == kw_key_slot((struct kw_text){"a", 1}) &&
        !kw_text_equals(kw_text_of(args[1]), (struct kw_text){"keyway:{a}locks", 15}))
        has_rival_hash = true;
    if (is(args[0], "hset") && count > 2) {
        for (int i = 0; i < MAX_KEYS && !key; i++)
            if (!server.keys[i].name) key = &server.keys[i];
        if (!key) return;
        bool expires = key->expires;
        delete_key(key);
        *key = (rm_key){copy_of(args[1]), copy_of(args[2]), expires};
        notify(RM_ON_HASH, "hset", args[1]);
    } else if (key && is(args[0], "expire")) {
        key->expires = true;
        notify(RM_ON_GENERIC, "expire", args[1]);
    } else if (key) {
        delete_key(key);
        if (is(args[0], "del")) notify(RM_ON_GENERIC, "del", args[1]);
    }
}

static void fire(uint64_t id, uint64_t phase, void *data) {
    if (server.on_event[id]) server.on_event[id](&context, (rm_event){id, 1}, phase, data);
}

static void disconnect(uint64_t client) {
    fire(RM_EVENT_CLIENT, RM_CLIENT_DISCONNECTED, &(rm_client_info){.version = 1, .id = id_of(client)});
}

static uint64_t number(const rm_string *arg, uint64_t limit) {
    return strtoull(arg->bytes, NULL, 10) % limit;
}

static void run_step(char step, rm_string **args, int count) {
    server.now_us += 20000;
    server.in_script = step == 's';
    if (step == 's' || (step >= '0' && step < '0' + CLIENTS)) {
        server.client = step == 's' ? SCRIPT_CLIENT : (uint64_t)(step - '0');
        rm_command command = {.argc = count};
        for (int i = 0; i < count; i++) command.argv[i] = copy_of(args[i]);
        run_command(&command);
    } else if (step == 'k' && count > 1) {
        change_key(args, count);
    } else if (step == 'e' && count > 1 && number(args[0], MAX_EVENTS) != RM_EVENT_CLIENT) {
        int first = (int)number(args[count - 1], 2 * KW_SLOT_COUNT) - 1;
        server.has_migrated |= number(args[0], MAX_EVENTS) == RM_EVENT_VALKEY_MIGRATION;
        int range[2] = {first, first + 2};
        fire(number(args[0], MAX_EVENTS), number(args[1], 8), &(rm_migration_info){1, "", (void *)range, 1});
    } else if (step == 'r') {
        server.next_reply = 0;
        for (server.reply_count = 0; server.reply_count < count && server.reply_count < MAX_REPLIES;) {
            char *reply = server.replies[server.reply_count];
            snprintf(reply, sizeof *server.replies, "%s", args[server.reply_count++]->bytes);
            while ((reply = strchr(reply, '_'))) *reply = ' ';
        }
    } else if (step == 'd') {
        disconnect(number(args[0], CLIENTS));
    } else if (step == 't') {
        server.is_replica ^= is(args[0], "r");
        server.is_paused ^= is(args[0], "p");
        server.are_blocked ^= is(args[0], "b");
        server.is_full ^= is(args[0], "m");
        kw_fence_is_rejecting ^= is(args[0], "f");
    }
    CHECK(server.open_keys == 0);
}

static rm_string *decode_arg(const char *start, const char *end) {
    rm_string *arg = fake_Calloc(1, sizeof *arg + 2 * (size_t)(end - start) + 1);
    for (; start < end; start++) {
        if (*start == '~') arg->bytes[arg->length++] = '\r';
        arg->bytes[arg->length++] = *start == '~' ? '\n' : *start == '^' ? '\0' : *start;
    }
    if (arg->bytes[0] != '=') return arg;
    rm_string *request = fake_Calloc(1, sizeof *request + 16 * arg->length);
    const char *first = arg->bytes + 1, *last = arg->bytes + arg->length;
    for (const char *comma; (comma = memchr(first, ',', (size_t)(last - first))); first = comma + 1) {
        request->length += (size_t)sprintf(request->bytes + request->length, "$%td\r\n", comma - first);
        for (; first < comma; first++) request->bytes[request->length++] = *first == ';' ? ' ' : *first;
        request->length += (size_t)sprintf(request->bytes + request->length, "\r\n");
    }
    fake_Free(arg);
    return request;
}

static void run_line(const char *line, const char *end) {
    rm_string *args[MAX_ARGS];
    int count = 0;
    for (const char *space = memchr(line, ' ', (size_t)(end - line)); space && count < MAX_ARGS;) {
        const char *start = space + 1;
        space = memchr(start, ' ', (size_t)(end - start));
        args[count++] = decode_arg(start, space ? space : end);
    }
    if (count > 0) run_step(line[0], args, count);
    while (count > 0) fake_Free(args[--count]);
}

/* The module cannot be unloaded, so remove everything through its events. Nothing may stay allocated. */
static void reset(void) {
    server.in_script = server.is_replica = server.is_paused = server.is_full = has_rival_hash = kw_fence_is_rejecting =
        false;
    server.now_us += 2000000;
    server.reply_count = 0;
    server.are_blocked = false;
    for (int i = 0; i < MAX_KEYS; i++) delete_key(&server.keys[i]);
    for (uint64_t client = 0; client <= CLIENTS; client++) disconnect(client);
    if (server.has_migrated) fire(RM_EVENT_ROLE, 0, NULL); /* slow under the sanitizers */
    server.has_migrated = false;
    fire(RM_EVENT_CONFIG, 0, NULL);
    fire(RM_EVENT_FLUSH, 0, NULL);
    for (int i = 0; i < 2; i++) fire(RM_EVENT_LOOP, RM_LOOP_AFTER_SLEEP, NULL);
    fire(RM_EVENT_LOOP, 0, NULL);
    fire(RM_EVENT_MODULE, 0, NULL);
    for (dict_entry *entry = server.entries, *next; entry; entry = next) {
        next = entry->next;
        if ((uintptr_t)entry->value == 1)
            fake_DictDelC(entry->dict, entry->key->bytes, entry->key->length, NULL); /* KW.RESTRICT */
    }
    CHECK(kw_lock_index_slot_count == 0 && kw_pending_commands_clients == 0 && !kw_server_pause_has_postponed() &&
          server.allocations == 0);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    if (!server.filter) CHECK(RedisModule_OnLoad(&context, NULL, 0) == RM_OK);
    rm.CommandFilterGetClientId = size >= 3 && memcmp(data, "old", 3) == 0 ? NULL : fake_CommandFilterGetClientId;
    for (const char *line = (const char *)data; size > 0;) {
        const char *newline = memchr(line, '\n', size);
        size_t length = newline ? (size_t)(newline - line) + 1 : size;
        run_line(line, newline ? newline : line + size);
        line += length;
        size -= length;
    }
    reset();
    return 0;
}
