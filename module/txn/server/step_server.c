/*
 * Runs the steps (protocol/step_dispatch.h) on this server: the functions through which they reach it, the commands
 * that start and resume a step, and the diversion of a script's calls.
 *
 * A filter cannot see replies. It therefore renames each call of a hop's script to KW.CALL, which runs the original
 * command. While a script is busy, other clients' commands pass the filter too. The server rejects them as busy under
 * either name, and those that it allows are never renamed, because scripts cannot call them.
 */
#include "module/txn/server/step_server.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/database_tags.h"
#include "module/batch/node/key_ages.h"
#include "module/batch/node/part_index.h"
#include "module/lease/fence.h"
#include "module/lease/lease.h"
#include "module/lib/assert.h"
#include "module/lib/builder.h"
#include "module/lib/key.h"
#include "module/lib/reply.h"
#include "module/mover/draft_sources.h"
#include "module/mover/scores.h"
#include "module/server/argument.h"
#include "module/server/atomic_migration.h"
#include "module/server/call.h"
#include "module/server/clock.h"
#include "module/server/info.h"
#include "module/server/key_index.h"
#include "module/server/script_access.h"
#include "module/server/stable_slots.h"
#include "module/txn/locks/admission.h"
#include "module/txn/locks/eviction_guard.h"
#include "module/txn/node/lock_index.h"
#include "module/txn/node/pending_commands.h"
#include "module/txn/node/rejection.h"
#include "module/txn/node/reservation.h"
#include "module/txn/program/hop_call.h"
#include "module/txn/protocol/step_dispatch.h"

enum { SECRET_BYTES = 12 };

bool kw_step_server_is_in_hop;

static struct kw_step *paused; /* owned; NULL unless kw_step_server_is_in_hop */
static char secret[2 * SECRET_BYTES + 1];
static struct {
    char bytes[KW_MAX_COMMAND_NAME];
    size_t length;
    const struct kw_server_command *info;
    struct kw_text reply; /* empty unless it is known in advance */
} diverted;               /* the command that the next KW.CALL stands for */

/* The running command. */
static struct {
    rm_context *context;
    bool may_replicate;
    rm_string **strings; /* its arguments, which `argv` has as texts, with the original name */
    const struct kw_text *argv;
    const struct kw_server_command *info;
    rm_reply *last_reply; /* owned; the server can pass it on without parsing it */
} current;

static uint64_t unreplicated_us; /* when the node last lacked an in-sync replica, or started a term */
static struct kw_step_node node;
static struct kw_step_server server;
static struct kw_eviction_guard guard = {.server = &server};
static bool is_guard_outdated; /* the role, the data or the eviction policy may have changed */

/* ---- Calls */

static const struct kw_server_command *describe(struct kw_text_list argv) {
    const struct kw_server_command *command = argv.items == current.argv ? current.info : kw_server_catalog_find(argv);
    return command && !command->is_own ? command : NULL;
}

/* Returns the arguments as the server's strings. They are `buffer`, an allocation, or those of the running command. */
static rm_string **to_strings(struct kw_text_list argv, rm_string *buffer[KW_INLINE_ARGUMENTS]) {
    if (argv.items == current.argv) return current.strings;
    rm_string **strings = argv.count > KW_INLINE_ARGUMENTS ? rm.Calloc(argv.count, sizeof(rm_string *)) : buffer;
    for (size_t i = 0; i < argv.count; i++) strings[i] = kw_string_new(argv.items[i]);
    return strings;
}

static void free_strings(rm_string **strings, size_t count) {
    if (strings == current.strings) return;
    for (size_t i = 0; i < count; i++) rm.FreeString(NULL, strings[i]);
    if (count > KW_INLINE_ARGUMENTS) rm.Free(strings);
}

static int find_keys(struct kw_text_list argv, size_t *positions) {
    rm_string *buffer[KW_INLINE_ARGUMENTS] = {0}, **strings = to_strings(argv, buffer), *name = strings[0];
    int count = 0;
    strings[0] = kw_string_new(argv.items[0]); /* a call's own name is KW.CALL */
    int *found = kw_server_catalog_keys(strings, (int)argv.count, &count);
    rm.FreeString(NULL, strings[0]);
    strings[0] = name;
    free_strings(strings, argv.count);
    int valid = 0;
    for (int i = 0; found && i < count && (size_t)valid < argv.count; i++)
        if (found[i] > 0 && (size_t)found[i] < argv.count) positions[valid++] = (size_t)found[i];
    if (found) rm.Free(found);
    return count == KW_UNKNOWN_KEYS ? count : valid;
}

static void forget_last_reply(void) {
    if (current.last_reply) rm.FreeCallReply(current.last_reply);
    current.last_reply = NULL;
}

/* Takes the result of rm.Call(). */
static struct kw_text keep_reply(struct kw_arena *arena, rm_reply *reply) {
    forget_last_reply();
    if (!reply) return KW_TEXT("-ERR the server could not run the command\r\n");
    struct kw_text text = kw_server_call_peek(reply);
    if (!text.len) return kw_server_call_recover_error(current.context, arena, reply);
    current.last_reply = reply;
    return kw_arena_copy(arena, text);
}

/* Returns the position of the value in a command that sets a string, and otherwise 0. */
static size_t value_position(struct kw_text name) {
    if (kw_text_is(name, "set") || kw_text_is(name, "setnx") || kw_text_is(name, "getset")) return 2;
    if (kw_text_is(name, "setex") || kw_text_is(name, "psetex")) return 3;
    return 0;
}

/* Returns the position of a string's new value if it is an integer, and otherwise 0. */
static size_t find_integer_value(struct kw_text_list argv) {
    size_t at = value_position(argv.items[0]);
    if (at == 0 || at >= argv.count) return 0;
    long long integer;
    return kw_text_to_integer(argv.items[at], &integer) ? at : 0;
}

/* Writes the options of a format of rm.Call(), at most five, and returns their end. */
static char *write_call_options(char *at, unsigned flags, bool may_write) {
    *at++ = 'E'; /* returns errors */
    if (flags & KW_CALL_RESP3) *at++ = '3';
    if (flags & KW_CALL_CLIENT) {
        *at++ = 'C'; /* applies the caller's ACL */
        *at++ = 'S'; /* applies the rules for scripts */
    }
    if (!may_write)
        *at++ = 'W'; /* rejects writes */
    else if (!(flags & KW_CALL_LOCAL))
        *at++ = '!'; /* replicates */
    return at;
}

static struct kw_text count_subscribers(struct kw_arena *arena, struct kw_text channel, struct kw_text reply) {
    if (reply.data[0] != ':') return reply;
    long long count = kw_reply_head(reply).integer + server.features.count_missing_subscribers(channel);
    struct kw_builder corrected = {.arena = arena};
    kw_builder_header(&corrected, ':', count > 0 ? count : 0);
    return kw_builder_contents(&corrected);
}

/* The server does not compact a value that it shares with the module, so an integer is passed as bytes. */
static struct kw_text call(struct kw_arena *arena, struct kw_text_list argv, unsigned flags) {
    bool may_write = current.may_replicate && !(flags & KW_CALL_READ);
    if (may_write && flags & KW_CALL_CLIENT && !server.features.admit_call(&argv)) return KW_TEXT("*-1\r\n");
    if (argv.count > 1 && kw_text_is(argv.items[0], "cluster")) kw_stable_slots_on_command(argv.items[1]);

    char format[12] = "";
    size_t value = may_write ? find_integer_value(argv) : 0;
    memcpy(write_call_options(format, flags, may_write), "vbv", value ? 3 : 1);
    KW_MODULE_ASSERT(current.context && !kw_server_call_is_running);
    struct kw_text name = kw_arena_copy(arena, argv.items[0]);
    struct kw_text_list args = {argv.items + 1, argv.count - 1};
    bool is_current = argv.items == current.argv;
    rm_string *buffer[KW_INLINE_ARGUMENTS];
    rm_string **strings = is_current ? current.strings + 1 : to_strings(args, buffer);

    kw_server_call_is_running = true;
    rm_reply *result = value ? rm.Call(current.context, name.data, format, strings, value - 1, argv.items[value].data,
                                       argv.items[value].len, strings + value, args.count - value)
                             : rm.Call(current.context, name.data, format, strings, args.count);
    struct kw_text reply = keep_reply(arena, result);
    kw_server_call_is_running = false;
    if (!is_current) free_strings(strings, args.count);
    return argv.count == 3 && kw_text_is(name, "publish") ? count_subscribers(arena, argv.items[1], reply) : reply;
}

static struct kw_text check_memory(struct kw_arena *arena, int slot) {
    KW_MODULE_ASSERT(current.context);
    return kw_lock_index_check_memory(current.context, arena, slot);
}

/* ---- Keys. These functions are several times cheaper than commands, and send no keyspace notifications. */

struct open_key {
    rm_string *name;
    rm_key *key;
    int type;
};

static struct open_key open_with(struct kw_text name, int mode) {
    KW_MODULE_ASSERT(current.context); /* the filter has none */
    struct open_key opened = {.name = kw_string_new(name)};
    opened.key = rm.OpenKey(current.context, opened.name, mode);
    opened.type = rm.KeyType(opened.key);
    return opened;
}

/* Only a lookup for writing is not counted as a hit or a miss. */
static struct open_key open_named(struct kw_text name) {
    return open_with(name, RM_OPEN_READ | RM_OPEN_WRITE | RM_OPEN_NO_TOUCH);
}

static void close_named(struct open_key opened) {
    rm.CloseKey(opened.key);
    rm.FreeString(NULL, opened.name);
}

static struct kw_text get_field(struct kw_arena *arena, struct kw_text hash, struct kw_text field) {
    struct open_key opened = open_named(hash);
    rm_string *name = kw_string_new(field), *value = NULL;
    if (opened.type == RM_TYPE_HASH) rm.HashGet(opened.key, 0, name, &value, NULL);
    struct kw_text copy = value ? kw_arena_copy(arena, kw_text_of(value)) : (struct kw_text){0};
    if (value) rm.FreeString(current.context, value);
    rm.FreeString(NULL, name);
    close_named(opened);
    return copy;
}

static void collect_field(rm_key *hash, rm_string *field, rm_string *value, void *data) {
    (void)hash;
    struct kw_builder *pairs = data;
    kw_builder_push(pairs, kw_arena_copy(pairs->arena, kw_text_of(field)));
    kw_builder_push(pairs, kw_arena_copy(pairs->arena, kw_text_of(value)));
}

static struct kw_text_list get_fields(struct kw_arena *arena, struct kw_text hash) {
    struct open_key opened = open_named(hash);
    struct kw_builder pairs = {.arena = arena};
    rm_cursor *cursor = rm.ScanCursorCreate();
    while (opened.type == RM_TYPE_HASH && rm.ScanKey(opened.key, cursor, collect_field, &pairs)) continue;
    rm.ScanCursorDestroy(cursor);
    close_named(opened);
    return kw_builder_list(&pairs);
}

/* The next two change an open hash and replicate that. They return the name of the keyspace event. */
static const char *store_pairs(struct open_key hash, struct kw_text_list pairs) {
    rm_string *buffer[KW_INLINE_ARGUMENTS] = {0};
    rm_string **args = to_strings(pairs, buffer);
    for (size_t i = 0; i < pairs.count; i += 2) rm.HashSet(hash.key, 0, args[i], args[i + 1], NULL);
    rm.Replicate(current.context, "HSET", "sv", hash.name, args, pairs.count);
    free_strings(args, pairs.count);
    return "hset";
}

static const char *delete_fields(struct open_key hash, struct kw_text_list pairs) {
    size_t count = pairs.count / 2;
    rm_string *buffer[KW_INLINE_ARGUMENTS] = {0};
    rm_string **fields = count > KW_INLINE_ARGUMENTS ? rm.Calloc(count, sizeof(rm_string *)) : buffer;
    for (size_t i = 0; i < count; i++) {
        fields[i] = kw_string_new(pairs.items[2 * i]);
        rm.HashSet(hash.key, 0, fields[i], RM_HASH_DELETE, NULL);
    }
    rm.Replicate(current.context, "HDEL", "sv", hash.name, fields, count);
    free_strings(fields, count);
    return "hdel";
}

/* All pairs either set or delete their fields. There must be at least one. */
static bool set_fields(struct kw_text hash, struct kw_text_list pairs) {
    struct open_key opened = open_named(hash);
    bool is_new = opened.type == RM_TYPE_EMPTY;
    bool is_hash = is_new || opened.type == RM_TYPE_HASH;
    if (!is_hash || !current.may_replicate) {
        close_named(opened);
        return false;
    }
    const char *event = pairs.items[1].data ? store_pairs(opened, pairs) : delete_fields(opened, pairs);
    rm.SignalModifiedKey(current.context, opened.name);
    if (rm.KeyType(opened.key) == RM_TYPE_EMPTY) {
        event = "del";
        kw_key_index_remove(hash);
    }
    kw_lock_index_on_step_write(current.context, event, opened.name, pairs);
    close_named(opened);
    kw_eviction_guard_on_fields(&guard, hash, pairs, is_new);
    return true;
}

static bool remove_key(struct kw_text key) {
    struct open_key opened = open_named(key);
    bool exists = opened.type != RM_TYPE_EMPTY;
    if (exists && current.may_replicate && rm.UnlinkKey(opened.key) == RM_OK) {
        rm.Replicate(current.context, "UNLINK", "s", opened.name);
        rm.SignalModifiedKey(current.context, opened.name);
        kw_lock_index_on_key_event(current.context, RM_ON_GENERIC, "del", opened.name);
        kw_eviction_guard_on_removal(&guard, key);
        kw_key_index_remove(key);
        kw_key_ages_reset_key(key);
        exists = false;
    }
    close_named(opened);
    return !exists;
}

static bool has_locks(int slot) {
    return kw_lock_index_transaction_hash(slot).len > 0;
}

static long long get_expiry(struct kw_text key) {
    struct open_key opened = open_named(key);
    long long at_ms = opened.type == RM_TYPE_EMPTY ? KW_NO_KEY : rm.GetAbsExpire(opened.key);
    close_named(opened);
    return at_ms;
}

static bool set_expiry(struct kw_text key, long long at_ms) {
    struct open_key opened = open_named(key);
    bool changed = current.may_replicate && rm.SetAbsExpire(opened.key, at_ms) == RM_OK;
    if (changed) kw_key_ages_reset_key(key);
    if (changed && at_ms == KW_NO_EXPIRY) rm.Replicate(current.context, "PERSIST", "s", opened.name);
    if (changed && at_ms != KW_NO_EXPIRY) rm.Replicate(current.context, "PEXPIREAT", "sl", opened.name, at_ms);
    close_named(opened);
    return changed || opened.type == RM_TYPE_EMPTY;
}

/*
 * The server judges expiry by the time at which the command began. If the clock has stepped back since then, a key or
 * field that a step keeps for one more millisecond would expire at once, in the middle of the transaction.
 */
static long long read_clock_ms(void) {
    long long now_ms = rm.Milliseconds();
    long long began_ms = rm.CachedMicroseconds ? rm.CachedMicroseconds() / 1000 : 0;
    return now_ms > began_ms ? now_ms : began_ms;
}

static bool may_have_field_ttls(void) {
    return kw_server_catalog_find(KW_LIST(KW_TEXT("HPEXPIRETIME"))) && kw_server_info_may_have_field_ttls();
}

static enum kw_key_type type_of(struct open_key opened) {
    switch (opened.type) {
    case RM_TYPE_STRING: return KW_TYPE_STRING;
    case RM_TYPE_LIST: return KW_TYPE_LIST;
    case RM_TYPE_HASH: return KW_TYPE_HASH;
    case RM_TYPE_SET: return KW_TYPE_SET;
    case RM_TYPE_ZSET: return KW_TYPE_ZSET;
    case RM_TYPE_STREAM: return KW_TYPE_STREAM;
    case RM_TYPE_MODULE: return KW_TYPE_MODULE;
    default: return KW_TYPE_OTHER;
    }
}

static bool hash_may_have_field_ttls(rm_key *hash) {
    if (rm.HashFieldMinExpire) return rm.HashFieldMinExpire(hash) >= 0;
    return kw_server_catalog_find(KW_LIST(KW_TEXT("HPEXPIRETIME"))) != NULL;
}

/*
 * A server reports a type that its API does not know as empty, and an undo would then delete that key. Only a lookup
 * for reading shows whether it exists. Before Redis 7.2, that would count as a miss, but all types are known there.
 */
static struct kw_key_info inspect(struct kw_text key) {
    const int quiet_read = RM_OPEN_READ | RM_OPEN_NO_TOUCH | RM_OPEN_NO_EVENT | RM_OPEN_NO_STATS;
    bool may_have_new_types = rm.CachedMicroseconds != NULL;
    struct open_key opened = may_have_new_types ? open_with(key, quiet_read) : open_named(key);
    struct kw_key_info info = {.expiry_ms = KW_NO_KEY};
    if (may_have_new_types ? opened.key != NULL : opened.type != RM_TYPE_EMPTY) {
        info.type = type_of(opened);
        info.may_have_field_ttls = info.type == KW_TYPE_HASH && hash_may_have_field_ttls(opened.key);
        info.length = (long long)rm.ValueLength(opened.key);
        info.expiry_ms = rm.GetAbsExpire(opened.key);
    }
    close_named(opened);
    return info;
}

static bool get_score(struct kw_text key, struct kw_text member, double *score) {
    struct open_key opened = open_named(key);
    rm_string *name = kw_string_new(member);
    bool exists = rm.ZsetScore(opened.key, name, score) == RM_OK;
    rm.FreeString(NULL, name);
    close_named(opened);
    return exists;
}

static void visit_scores(struct kw_text key, double min, double max, kw_score_visit_fn *visit, void *data) {
    struct open_key opened = open_named(key);
    bool continues = rm.ZsetFirstInScoreRange(opened.key, min, max, 0, 0) == RM_OK;
    double score;
    for (rm_string *member; continues && (member = rm.ZsetRangeCurrentElement(opened.key, &score));) {
        continues = visit(data, kw_text_of(member), score) && rm.ZsetRangeNext(opened.key);
        rm.FreeString(current.context, member);
    }
    close_named(opened);
}

static bool sends_notifications(void) {
    return rm.GetNotifyKeyspaceEvents() != 0;
}

static void notify(const char *event, struct kw_text key) {
    rm_string *name = kw_string_new(key);
    rm.NotifyKeyspaceEvent(current.context, RM_ON_GENERIC, event, name);
    rm.FreeString(NULL, name);
}

/* The server ignores the call that does not match its policy. */
static bool pin(struct kw_text key) {
    enum { MAX_FREQUENCY = 255 };
    struct open_key opened = open_named(key);
    bool exists = opened.type != RM_TYPE_EMPTY;
    if (exists && rm.SetLRU) rm.SetLRU(opened.key, 0);
    if (exists && rm.SetLFU) rm.SetLFU(opened.key, MAX_FREQUENCY);
    close_named(opened);
    return exists;
}

static bool evict(struct kw_text key) {
    if (get_expiry(key) == KW_NO_KEY) return true;
    if (!remove_key(key)) return false;
    rm_string *name = kw_string_new(key);
    rm.NotifyKeyspaceEvent(current.context, RM_ON_EVICTED, "evicted", name);
    rm.FreeString(NULL, name);
    return true;
}

static bool is_awaited(struct kw_text key, uint64_t below_length) {
    if (!kw_pending_commands_has_waiter(key) && !server.features.has_wait_queue(key)) return false;
    struct open_key opened = open_named(key);
    size_t length = rm.ValueLength(opened.key);
    close_named(opened);
    return length < below_length;
}

/* During a pause, CLIENT UNBLOCK would hit postponed commands. */
static bool unblock(struct kw_text key, bool as_destination) {
    kw_server_call_is_running = true;
    bool succeeded = current.may_replicate && kw_pending_commands_unblock(current.context, key, as_destination) >= 0;
    kw_server_call_is_running = false;
    return succeeded;
}

/* ---- Replies */

static void reply_string(struct kw_text string) {
    rm.ReplyWithStringBuffer(current.context, string.data, string.len);
}

static void reply_with_line(const struct kw_reply_token *token) {
    struct kw_arena arena = {0};
    const char *line = kw_arena_copy(&arena, token->text).data;
    if (token->type == ',')
        rm.ReplyWithDouble(current.context, strtod(line, NULL));
    else
        (token->type == '+' ? rm.ReplyWithSimpleString : rm.ReplyWithError)(current.context, line);
    kw_arena_deinit(&arena);
}

/* Replies to the running command with well-formed RESP. */
static void reply_with(struct kw_text text) {
    rm_context *context = current.context;
    struct kw_text last = kw_server_call_peek(current.last_reply);
    if (kw_text_equals(text, last) && rm.ReplyWithCallReply(context, current.last_reply) == RM_OK) return;
    for (struct kw_reply_token token; kw_reply_read_token(&text, &token);) {
        size_t format = token.text.len < sizeof("txt:") - 1 ? 0 : sizeof("txt:") - 1;
        switch (token.type) {
        case '$': reply_string(token.text); break;
        case ':': rm.ReplyWithLongLong(context, token.integer); break;
        case '*': rm.ReplyWithArray(context, (long)token.integer); break;
        case '%': rm.ReplyWithMap(context, (long)token.integer); break;
        case '~': rm.ReplyWithSet(context, (long)token.integer); break;
        case '_': rm.ReplyWithNull(context); break;
        case '#': rm.ReplyWithBool(context, kw_text_is(token.text, "t")); break;
        case '(': rm.ReplyWithBigNumber(context, token.text.data, token.text.len); break;
        case '=':
            rm.ReplyWithVerbatimStringType(context, token.text.data + format, token.text.len - format,
                                           format ? token.text.data : "txt");
            break;
        default: reply_with_line(&token);
        }
    }
}

/* ---- The commands */

static struct kw_step_server server = {
    .node = &node,
    .now_ms = read_clock_ms,
    .call = call,
    .describe = describe,
    .find_keys = find_keys,
    .get_field = get_field,
    .get_fields = get_fields,
    .set_fields = set_fields,
    .remove = remove_key,
    .has_locks = has_locks,
    .find_part_owner = kw_part_index_find_owner,
    .find_part_key = kw_part_index_find_key,
    .is_stable = kw_stable_slots_contain,
    .get_expiry = get_expiry,
    .set_expiry = set_expiry,
    .may_have_field_ttls = may_have_field_ttls,
    .inspect = inspect,
    .get_score = get_score,
    .visit_scores = visit_scores,
    .read_scores = kw_scores_read,
    .read_draft = kw_draft_sources_read,
    .sends_notifications = sends_notifications,
    .is_valkey = kw_server_info_is_valkey,
    .notify = notify,
    .is_awaited = is_awaited,
    .unblock = unblock,
    .check_memory = check_memory,
    .has_evictable_locks = kw_lock_index_is_evictable,
    .is_evicting = kw_lock_index_may_be_evicted,
    .has_room = kw_lock_index_has_room,
    .pin = pin,
    .evict = evict,
    .obstacle = kw_lock_index_obstacle,
    .reserve = kw_reservation_set,
    .is_reserved = kw_reservation_blocks,
    .count_rejection = kw_rejection_count,
    .load_attempts = kw_attempt_file_load,
    .save_attempts = kw_attempt_file_save,
    .collect_hangs = kw_hang_log_collect,
    .reply = reply_with,
    .reply_string = reply_string,
};

void kw_step_server_on_new_term(void) {
    node.primary_since_ms = rm.Milliseconds();
    node.replicated_ms = 0;
    node.flush_holds.may_lack_scripts = true;
    unreplicated_us = kw_server_clock_us();
    kw_hang_log_forget();
    kw_eviction_guard_deactivate(&guard);
    is_guard_outdated = true;
}

static bool has_in_sync_replica(void) {
    if (!kw_lease->enabled || kw_lease->replica) return false;
    for (unsigned i = 0; i < kw_lease->member_count; i++)
        if (kw_lease->members[i].confirmed) return true;
    return false;
}

void kw_step_server_on_cron(void) {
    kw_flush_hold_expire_logs(&node.flush_holds, rm.Milliseconds());
    uint64_t now_us = kw_server_clock_us();
    if (!has_in_sync_replica()) unreplicated_us = now_us;
    node.replicated_ms = (long long)((now_us - unreplicated_us) / 1000);
    if (!kw_lease->enabled || !rm.GetClusterSize) return;
    node.cluster_size = (long long)rm.GetClusterSize();
    kw_hang_log_start();
}

static void end_command(void) {
    forget_last_reply();
    current.context = NULL;
    current.strings = NULL;
    current.argv = NULL;
}

/* Lets a caller outside of a step use the server, until end_command(). Returns false if it must wait. */
static bool begin_event(rm_context *context) {
    if (current.context || kw_context_is_busy() || kw_context_is_replica()) return false;
    current.context = context;
    current.may_replicate = !rm.AvoidReplicaTraffic();
    return true;
}

/* The next command can already evict keys. But inside EXEC, a lookup can search the wrong slot, so it is repeated. */
void kw_step_server_review_guard(rm_context *context) {
    is_guard_outdated = true;
    if (guard.is_active || !begin_event(context)) return;
    if (kw_lock_index_is_evictable()) kw_eviction_guard_activate(&guard);
    end_command();
}

bool kw_step_server_run_guard(rm_context *context, bool pins_all) {
    /* The server may have hidden a lock when it arrived, during the import of its slot. */
    is_guard_outdated |= pins_all && guard.is_active && kw_lock_index_slot_count > 0;
    bool has_work = is_guard_outdated || guard.has_evicted || guard.has_unread || (pins_all && guard.count > 0);
    if (!has_work || kw_server_call_is_running || !begin_event(context)) return !guard.has_evicted;
    if (current.may_replicate && !kw_fence_is_rejecting) kw_eviction_guard_restore(&guard);
    if (is_guard_outdated && !guard.has_evicted) {
        if (kw_lock_index_is_evictable())
            kw_eviction_guard_activate(&guard);
        else
            kw_eviction_guard_deactivate(&guard);
        is_guard_outdated = false;
    }
    kw_eviction_guard_refresh(&guard, pins_all);
    end_command();
    return !guard.has_evicted;
}

bool kw_step_server_on_key_event(rm_context *context, int type, const char *event, struct kw_text key) {
    if ((type != RM_ON_EVICTED && !kw_key_is_internal(key)) || rm.GetSelectedDb(context) != 0) return false;
    if (type == RM_ON_EVICTED && guard.count > 0 && begin_event(context)) {
        bool will_restore = kw_eviction_guard_on_eviction(&guard, key);
        end_command();
        return will_restore;
    }
    if (kw_lock_index_is_removal_event(type, event))
        kw_eviction_guard_on_removal(&guard, key);
    else
        kw_eviction_guard_on_change(&guard, key);
    return false;
}

void kw_step_server_on_flush(void) {
    kw_eviction_guard_deinit(&guard);
}

static void set_paused(struct kw_step *step) {
    paused = step;
    kw_step_server_is_in_hop = step != NULL;
}

void kw_step_server_check_script(void) {
    if (!paused || kw_context_is_in_script()) return;
    kw_step_free(paused);
    set_paused(NULL);
}

void kw_step_server_init(const struct kw_step_features *features) {
    unsigned char random[SECRET_BYTES];
    rm.GetRandomBytes(random, sizeof(random));
    for (size_t i = 0; i < sizeof(random); i++) snprintf(secret + 2 * i, 3, "%02x", random[i]);
    server.features = *features;
    rm.GetRandomBytes((unsigned char *)&node.process, sizeof(node.process));
    node.process &= INT64_MAX;
    kw_hang_log_init(&node.running);
    kw_step_server_on_new_term();
}

static bool is_secret(struct kw_text text) {
    return kw_text_equals(text, (struct kw_text){secret, sizeof(secret) - 1});
}

/* Returns the secret at the end of a request, or an empty text. A request without one ends with a line break. */
static struct kw_text remove_proxy_secret(struct kw_text *request) {
    if (request->len < KW_PROXY_SECRET_LEN || request->data[request->len - 1] == '\n') return KW_TEXT("");
    request->len -= KW_PROXY_SECRET_LEN;
    return (struct kw_text){request->data + request->len, KW_PROXY_SECRET_LEN};
}

/* A request that exceeds 'proto-max-bulk-len' arrives in pieces. It cannot pause, because no script has passed it. */
static void start_split_step(rm_string **pieces, size_t count) {
    struct kw_arena arena = {0};
    struct kw_text *texts = kw_arena_alloc(&arena, count * sizeof(*texts));
    for (size_t i = 0; i < count; i++) texts[i] = kw_text_of(pieces[i]);
    struct kw_text request = kw_arena_join(&arena, (struct kw_text_list){texts, count});
    set_paused(kw_step_dispatch_start(&server, request, KW_TEXT("")));
    kw_arena_deinit(&arena);
}

/*
 * KW.STEP|KW.STEP_RO|KW.HOP (request [rest ...])|(secret [argument ...]). It declares no key, because it uses many
 * slots.
 */
int kw_step_server_command(rm_context *context, rm_string **argv, int argc) {
    enum { MAX_ARGUMENTS = 5 };
    struct kw_text args[MAX_ARGUMENTS];
    if (argc < 2 || (paused && argc > MAX_ARGUMENTS)) return rm.WrongArity(context);
    for (int i = 0; i < argc && i < MAX_ARGUMENTS; i++) args[i] = kw_text_of(argv[i]);
    int flags = rm.GetContextFlags(context);
    bool in_script = flags & RM_IN_SCRIPT;
    if (kw_server_call_is_running || (paused && !is_secret(args[1])))
        return rm.ReplyWithError(context, "ERR steps cannot be nested");
    if (!paused) {
        if (in_script && argc != 2) return rm.WrongArity(context);
        if (in_script && !kw_script_access_admit(context, remove_proxy_secret(&args[1]))) return RM_OK;
        if (kw_fence_is_rejecting) return kw_fence_unleased_command(context, argv, argc);
    }
    KW_MODULE_ASSERT(!current.context);
    current.context = context;
    current.may_replicate = !(flags & RM_IS_REPLICA) && !rm.AvoidReplicaTraffic();
    kw_stable_slots_expire();
    /*
     * Without its lock, the step that reads a part of a large value would report that the transaction has finished. A
     * read-only script holds no lock, and the keys under an evicted one are gone.
     */
    bool is_read_only = kw_text_is(args[0], "kw.step_ro");
    if (current.may_replicate && !(is_read_only && in_script)) kw_eviction_guard_restore(&guard);
    if (is_read_only) current.may_replicate = false;
    if (paused)
        set_paused(kw_step_dispatch_resume(paused, (struct kw_text_list){args + 2, (size_t)argc - 2}));
    else if (!kw_server_catalog_load())
        rm.ReplyWithError(context, "ERR Cannot run a step, because COMMAND has failed. Do not rename that command.");
    else if (argc > 2)
        start_split_step(argv + 1, (size_t)argc - 1);
    else
        set_paused(
            kw_step_dispatch_start(&server, args[1], (struct kw_text){secret, in_script ? sizeof(secret) - 1 : 0}));
    kw_eviction_guard_refresh(&guard, false);
    end_command();
    return RM_OK;
}

static bool is_in_range(rm_command *command, int index, long long min, long long max) {
    long long number;
    if (!kw_text_to_integer(kw_argument(command, index), &number)) return false;
    return number >= min && number <= max;
}

/*
 * Returns the reply to a valid call that counts the copies of a client's writes, or else an empty text. A node knows
 * nothing about that client, so it can confirm none. Its own count could also change from one hop to the next.
 */
static struct kw_text confirm_nothing(rm_command *command, struct kw_text name, int argc) {
    const long long max_count = INT64_MAX / 2;
    if (argc < 2) return KW_TEXT("");
    for (int i = 2; i < argc; i++)
        if (!is_in_range(command, i, 0, max_count)) return KW_TEXT("");
    if (kw_text_is(name, "wait") && is_in_range(command, 1, INT64_MIN, max_count)) return KW_TEXT(":0\r\n");
    long long local_files = (rm.GetContextFlags(kw_context) & RM_HAS_AOF) != 0;
    if (kw_text_is(name, "waitaof") && is_in_range(command, 1, 0, local_files)) return KW_TEXT("*2\r\n:0\r\n:0\r\n");
    return KW_TEXT("");
}

static void divert(rm_command *command, struct kw_text name, const struct kw_server_command *found) {
    diverted.length = name.len;
    memcpy(diverted.bytes, name.data, name.len);
    kw_argument_replace(command, 0, kw_hop_call_writes(paused, found) ? KW_TEXT("KW.CALL") : KW_TEXT("KW.CALL_RO"));
}

/* A call that is not diverted fails with the server's own error, which is the right one for it. */
bool kw_step_server_divert_call(rm_command *command) {
    KW_MODULE_ASSERT(paused && !kw_server_call_is_running);
    int argc = rm.CommandFilterArgsCount(command);
    struct kw_text name = kw_argument(command, 0);
    const struct kw_text words[] = {name, argc > 1 ? kw_argument(command, 1) : name};
    const struct kw_server_command *found = kw_server_catalog_find((struct kw_text_list){words, argc > 1 ? 2 : 1});
    diverted.info = found;
    diverted.reply = KW_TEXT("");
    if (!found) {
        if (kw_server_catalog_find((struct kw_text_list){words, 1})) return false; /* an unknown subcommand */
        diverted.length = 0;
        kw_argument_replace(command, 0, KW_TEXT("")); /* which the server does not know either */
        return true;
    }
    if (found->is_own && is_secret(words[1])) return true;
    bool has_selector = found->first_key == 0 && kw_key_is_selected_listing(name, argc, kw_argument(command, argc - 1));
    if (found->denies_scripts || !(has_selector || kw_server_catalog_accepts_argc(found, argc))) return false;
    if (found->may_need_caller) {
        diverted.reply = confirm_nothing(command, name, argc);
        if (!diverted.reply.len) return false;
    }
    divert(command, name, found);
    return true;
}

/* KW.CALL|KW.CALL_RO [argument ...] */
int kw_step_server_call_command(rm_context *context, rm_string **argv, int argc) {
    if (!paused || kw_server_call_is_running)
        return rm.ReplyWithError(context, "ERR only the filter can use this command");
    struct kw_text buffer[KW_INLINE_ARGUMENTS],
        *args = argc > KW_INLINE_ARGUMENTS ? rm.Calloc((size_t)argc, sizeof(*args)) : buffer;
    args[0] = (struct kw_text){diverted.bytes, diverted.length};
    for (int i = 1; i < argc; i++) args[i] = kw_text_of(argv[i]);
    KW_MODULE_ASSERT(!current.context);
    current.context = context;
    current.info = diverted.info;
    current.strings = argv;
    current.argv = args;
    if (diverted.reply.len)
        reply_with(diverted.reply);
    else
        kw_hop_call(paused, (struct kw_text_list){args, (size_t)argc},
                    rm.GetContextFlags(context) & RM_USES_RESP3 ? 3 : 2);
    end_command();
    if (args != buffer) rm.Free(args);
    return RM_OK;
}

static bool has_transaction_locks(void) {
    for (int slot = kw_lock_index_next_slot(0); slot < KW_SLOT_COUNT; slot = kw_lock_index_next_slot(slot + 1))
        if (kw_lock_index_transaction_hash(slot).len) return true;
    return false;
}

/* The batches of other databases continue, so the node may never be without a part. */
static bool has_part_under(const struct kw_flush_hold *hold) {
    return kw_part_index_node.is_rebuilding || kw_part_index_find_key(kw_flush_hold_covers_part_key, hold).data;
}

/* KW.HOLD id ttl_ms database|ALL [since_ms]. Returns the hold's serial, or 0 until it is drained. See flush_hold.h. */
int kw_step_server_hold_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 4 && argc != 5) return rm.WrongArity(context);
    uint64_t ttl_ms, database = 0, since_ms = 0;
    if (argc == 5 && !kw_string_to_number(argv[4], INT64_MAX, &since_ms))
        return rm.ReplyWithError(context, KW_BAD_NUMBER);
    bool covers_all = kw_text_is(kw_text_of(argv[3]), "all");
    if (!kw_string_to_number(argv[2], KW_MAX_FLUSH_HOLD_MS, &ttl_ms)) return rm.ReplyWithError(context, KW_BAD_NUMBER);
    if (!covers_all && !kw_string_to_number(argv[3], KW_LAST_DATABASE, &database))
        return rm.ReplyWithError(context, KW_BAD_NUMBER);

    struct kw_flush_hold *hold =
        kw_flush_hold_set(&node.flush_holds, kw_text_of(argv[1]), covers_all ? KW_ALL_DATABASES : (int)database,
                          rm.Milliseconds(), (long long)ttl_ms);
    if (!hold) return rm.ReplyWithLongLong(context, 0);
    hold->since_ms = since_ms;
    if (!hold->is_drained) hold->is_drained = !has_transaction_locks() && !has_part_under(hold);
    return rm.ReplyWithLongLong(context, hold->is_drained ? hold->serial : 0);
}

bool kw_step_server_flush_admits(rm_context *context, struct kw_text key, uint64_t since_ms) {
    if (node.flush_holds.count == 0 && !node.flush_holds.may_lack_scripts) return true;
    if (!begin_event(context)) return false;
    bool is_blocked = kw_lock_admission_flush_blocks_key(&server, key, since_ms);
    end_command();
    return !is_blocked;
}

/* The keys of an atomic import are hidden until it ends. The slot then has a new owner, so the flush runs again. */
void kw_step_server_on_new_key(const rm_string *key) {
    if (!node.flush_holds.may_have_logs) return;
    struct kw_text name = kw_text_of(key);
    if (!kw_atomic_migration_slot_is_served(kw_key_slot(name))) return;
    for (size_t i = 0; i < node.flush_holds.count; i++) kw_flush_hold_log_key(&node.flush_holds.items[i], name);
}

/* A logged key may have migrated, and the page could then never delete it. Opening it for writing counts no miss. */
static bool is_stored_here(rm_context *context, struct kw_text name) {
    if (!kw_atomic_migration_slot_is_served(kw_key_slot(name))) return false;
    rm_string *string = kw_string_new(name);
    rm_key *key = rm.OpenKey(context, string, RM_OPEN_WRITE);
    bool exists = rm.KeyType(key) != RM_TYPE_EMPTY;
    rm.CloseKey(key);
    rm.FreeString(NULL, string);
    return exists;
}

/* The keys stay in the log until they are gone, because the page may meet a lock and be repeated. */
static int reply_with_new_keys(rm_context *context, struct kw_flush_hold *hold) {
    struct kw_arena arena = {0};
    struct kw_builder existing = {.arena = &arena};
    struct kw_text_list names;
    /* With another serial, the hold looks as if it had lapsed, so the proxy starts over. */
    if (!kw_flush_hold_take_log(hold, rm.Milliseconds(), &arena, &names)) hold->serial = ++node.flush_holds.last_serial;
    for (size_t i = 0; i < names.count; i++)
        if (is_stored_here(context, names.items[i])) kw_builder_push(&existing, names.items[i]);
    names = kw_builder_list(&existing);
    rm.ReplyWithArray(context, (long)names.count);
    for (size_t i = 0; i < names.count; i++) {
        kw_flush_hold_log_key(hold, names.items[i]);
        rm.ReplyWithStringBuffer(context, names.items[i].data, names.items[i].len);
    }
    kw_arena_deinit(&arena);
    return RM_OK;
}

/*
 * KW.NEWKEYS id START|LIST|STOP. A page runs with the permissions of its client, so the ID of a hold takes the place of
 * the proxy's secret. Only KW.HOLD marks a hold as drained, so the ID of a script's transaction is not accepted.
 */
int kw_step_server_new_keys_command(rm_context *context, rm_string **argv, int argc) {
    struct kw_flush_hold *hold = argc == 3 ? kw_flush_hold_find(&node.flush_holds, kw_text_of(argv[1])) : NULL;
    if (!hold || !hold->is_drained || !kw_context_is_in_script())
        return rm.ReplyWithError(context, "ERR this command is not allowed outside of a flush");
    struct kw_text action = kw_text_of(argv[2]);
    if (kw_text_is(action, "list")) return reply_with_new_keys(context, hold);
    if (kw_text_is(action, "start"))
        kw_flush_hold_start_log(&node.flush_holds, hold, rm.Milliseconds());
    else if (kw_text_is(action, "stop"))
        kw_flush_hold_stop_log(hold);
    else
        return rm.ReplyWithError(context, "ERR syntax error");
    return rm.ReplyWithArray(context, 0);
}
