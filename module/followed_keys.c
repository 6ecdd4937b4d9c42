/*
 * Keeps the events and the write commands of the followed keys, which lua/scripts/migration/parts/ interprets. An event
 * proves a change, but names no element. A command names elements, but may have failed or may not have run yet.
 *
 *   KW.FOLLOW START [key ...]     replaces the keys
 *   KW.FOLLOW CHANGES             returns the events and the commands of each key, and then queued_commands
 *   KW.FOLLOW STATE [state part]  stores or returns the progress of the copy. CHANGES removes it.
 *
 * An event is its name and, for a list, the new length. A command is the number of its arguments, and then those. All
 * of this is in memory, so a restart or a failover starts the copy over.
 */
#include "module/followed_keys.h"

#include "module/lib/arena.h"
#include "module/server/arguments.h"
#include "module/server/calls.h"
#include "module/server/catalog.h"
#include "module/server/clients.h"

enum { KEYS_MAX = 64, ABANDONED_US = 60 * 1000 * 1000 };
enum { LOG_ITEMS_MAX = 200 * 1000, LOG_BYTES_MAX = 16 << 20 }; /* one script has to process a whole log */
enum { MULTI_MAX_US = 3 * 1000 * 1000 };

/* The commands that may have yet to run. Those from before START are not in the log. */
typedef enum { QUEUED_NONE, QUEUED_LOGGED, QUEUED_UNKNOWN } queued_commands;

typedef struct {
    kw_arena arena;
    kw_buffer items; /* a list */
    size_t bytes;
    bool is_incomplete;
} change_log;

typedef struct {
    rm_string *name;
    change_log events, commands[2]; /* see `multis.newer` */
    bool was_deleted;
} followed_key;

size_t kw_followed_count;

static followed_key keys[KEYS_MAX];
static struct {
    kw_arena arena;
    kw_text state, part;
} saved;
static uint64_t used_us;

/* The transactions that may have queued the older commands of the logs. Later ones cannot delay their removal. */
static struct {
    kw_arena arena;
    kw_list clients; /* their IDs */
    uint64_t since_us;
    bool precede_start;
    bool may_exist; /* any transaction, including later ones */
    bool newer;     /* the index of the logs that get new commands */
} multis;

/* ---- Recording */

static void clear_log(change_log *log) {
    kw_arena_clear(&log->arena);
    *log = (change_log){0};
}

static void append(change_log *log, kw_text item) {
    log->items.arena = &log->arena;
    log->bytes += item.length;
    log->is_incomplete |= log->bytes > LOG_BYTES_MAX || kw_buffer_list(&log->items).count == LOG_ITEMS_MAX;
    if (!log->is_incomplete) kw_buffer_push(&log->items, kw_arena_copy(&log->arena, item));
}

static void append_number(change_log *log, long long number) {
    char digits[24], *end = digits + sizeof digits, *start = kw_format_integer(end, number);
    append(log, (kw_text){start, (size_t)(end - start)});
}

static followed_key *find_key(kw_text name) {
    for (size_t i = 0; i < kw_followed_count; i++)
        if (kw_text_equals(kw_text_of(keys[i].name), name)) return &keys[i];
    return NULL;
}

bool kw_follow_has_key(kw_text name) {
    const followed_key *key = find_key(name);
    return key && !key->was_deleted;
}

void kw_follow_note_command(rm_command *command) {
    int argc = rm.CommandFilterArgsCount(command);
    multis.may_exist |= kw_argument_is(command, 0, "multi");
    const kw_command_info *info = kw_catalog_find_at(command, 0);
    if (info && (!info->writes || info->is_own)) return;
    for (int at = 1; at < argc; at++) {
        followed_key *key = find_key(kw_argument(command, at));
        if (!key) continue;
        change_log *log = &key->commands[multis.newer];
        log->is_incomplete |= info && info->is_from_module; /* it can write without an event */
        append_number(log, argc);
        for (int i = 0; i < argc && !log->is_incomplete; i++) append(log, kw_argument(command, i));
    }
}

static int on_key_event(rm_context *context, int type, const char *event, rm_string *name) {
    followed_key *key = kw_followed_count ? find_key(kw_text_of(name)) : NULL;
    if (!key) return RM_OK;
    int mode = RM_OPEN_READ | RM_OPEN_NO_TOUCH | RM_OPEN_NO_EVENT | RM_OPEN_NO_STATS;
    rm_key *list = type == RM_ON_LIST ? rm.OpenKey(context, name, mode) : NULL;
    key->was_deleted |= strcmp(event, "del") == 0;
    append(&key->events, (kw_text){event, strlen(event)});
    append_number(&key->events, list ? (long long)rm.ValueLength(list) : 0);
    if (list) rm.CloseKey(list);
    return RM_OK;
}

/* ---- The command */

static void save(kw_text state, kw_text part) {
    kw_arena_clear(&saved.arena);
    saved.state = state.length ? kw_arena_copy(&saved.arena, state) : state;
    saved.part = part.length ? kw_arena_copy(&saved.arena, part) : part;
}

void kw_follow_stop(void) {
    while (kw_followed_count > 0) {
        followed_key *key = &keys[--kw_followed_count];
        rm.FreeString(NULL, key->name);
        clear_log(&key->events);
        clear_log(&key->commands[0]);
        clear_log(&key->commands[1]);
    }
    kw_arena_clear(&multis.arena);
    memset(&multis, 0, sizeof multis);
    save(KW_TEXT(""), KW_TEXT(""));
}

void kw_follow_tick(void) {
    if (kw_followed_count && rm.MonotonicMicroseconds() - used_us > ABANDONED_US) kw_follow_stop();
}

/* A client that stays inside MULTI would keep the copy from finishing, possibly while its keys are locked. */
static void close_client(kw_text id) {
    rm.Log(kw_context, "warning", "Closing client %.*s, whose open MULTI delays a migration.", (int)id.length,
           id.bytes);
    (void)kw_call_succeeded(rm.Call(kw_context, "CLIENT", "ccb", "KILL", "ID", id.bytes, id.length), "close a client");
}

/* Returns true if the transactions in `multis` have ended. It then has the current ones. */
static bool update_transactions(void) {
    kw_arena arena = {0};
    kw_buffer listed = {.arena = &arena}, remaining = {.arena = &arena};
    if (kw_pause_has_postponed() || (multis.may_exist && !kw_client_list_multis(&listed))) {
        kw_arena_clear(&arena);
        return false;
    }
    kw_list current = kw_buffer_list(&listed);
    for (size_t i = 0; i < current.count; i++) {
        for (size_t known = 0; known < multis.clients.count; known++) {
            if (!kw_text_equals(current.items[i], multis.clients.items[known])) continue;
            kw_buffer_push(&remaining, current.items[i]);
            if (used_us - multis.since_us > MULTI_MAX_US) close_client(current.items[i]);
        }
    }
    kw_arena_clear(&multis.arena);
    multis.arena = arena;
    multis.may_exist = current.count > 0;
    multis.clients = remaining.length ? kw_buffer_list(&remaining) : current;
    if (!remaining.length) multis.since_us = used_us;
    return !remaining.length;
}

/* The events slow down every write, so a node subscribes to them only for its first copy. */
static int start(rm_context *context, rm_string **names, size_t count) {
    static bool is_subscribed;
    kw_follow_stop();
    if (count && !is_subscribed)
        is_subscribed = rm.SubscribeToKeyspaceEvents(kw_context, RM_ON_CHANGE, on_key_event) == RM_OK;
    multis.may_exist = multis.precede_start = true;
    if (count && !(is_subscribed && update_transactions()))
        return rm.ReplyWithError(context, "TRYAGAIN cannot tell which commands are queued");
    for (; kw_followed_count < count; kw_followed_count++)
        keys[kw_followed_count] = (followed_key){.name = kw_string_new(kw_text_of(names[kw_followed_count]))};
    return rm.ReplyWithSimpleString(context, "OK");
}

/* Replies with one array. */
static int reply_with_lists(rm_context *context, kw_list first, kw_list second) {
    rm.ReplyWithArray(context, (long)(first.count + second.count));
    for (size_t i = 0; i < first.count + second.count; i++) {
        kw_text item = i < first.count ? first.items[i] : second.items[i - first.count];
        rm.ReplyWithStringBuffer(context, item.bytes, item.length);
    }
    return RM_OK;
}

/* An incomplete log is reported as the event "unknown". */
static void reply_with_logs(rm_context *context, const followed_key *key) {
    if (key->events.is_incomplete || key->commands[0].is_incomplete || key->commands[1].is_incomplete) {
        reply_with_lists(context, KW_LIST(KW_TEXT("unknown"), KW_TEXT("0")), (kw_list){0});
        rm.ReplyWithArray(context, 0);
    } else {
        reply_with_lists(context, kw_buffer_list(&key->events.items), (kw_list){0});
        reply_with_lists(context, kw_buffer_list(&key->commands[0].items), kw_buffer_list(&key->commands[1].items));
    }
}

/* A command that may still be queued is reported again. */
static int reply_with_changes(rm_context *context) {
    bool have_ended = update_transactions(), keeps_commands = false;
    save(KW_TEXT(""), KW_TEXT(""));
    rm.ReplyWithArray(context, 2 * (long)kw_followed_count + 1);
    for (followed_key *key = keys; key < keys + kw_followed_count; key++) {
        reply_with_logs(context, key);
        clear_log(&key->events);
        if (have_ended) clear_log(&key->commands[!multis.newer]);
        if (have_ended && !multis.may_exist) clear_log(&key->commands[multis.newer]);
        keeps_commands |= key->commands[0].bytes || key->commands[1].bytes;
    }
    multis.newer ^= have_ended;
    multis.precede_start &= !have_ended;
    queued_commands queued = multis.precede_start ? QUEUED_UNKNOWN : keeps_commands ? QUEUED_LOGGED : QUEUED_NONE;
    return rm.ReplyWithLongLong(context, queued);
}

int kw_follow_command(rm_context *context, rm_string **argv, int argc) {
    if (argc < 2) return rm.WrongArity(context);
    kw_text verb = kw_text_of(argv[1]);
    used_us = rm.MonotonicMicroseconds();
    if (kw_text_is(verb, "start") && argc - 2 <= KEYS_MAX) return start(context, argv + 2, (size_t)argc - 2);
    if (kw_text_is(verb, "changes") && argc == 2) return reply_with_changes(context);
    if (kw_text_is(verb, "state") && argc == 2)
        return reply_with_lists(context, saved.state.length ? KW_LIST(saved.state, saved.part) : (kw_list){0},
                                (kw_list){0});
    if (!kw_text_is(verb, "state") || argc != 4) return rm.ReplyWithError(context, "ERR syntax error");
    if (kw_followed_count) save(kw_text_of(argv[2]), kw_text_of(argv[3]));
    return rm.ReplyWithSimpleString(context, "OK");
}
