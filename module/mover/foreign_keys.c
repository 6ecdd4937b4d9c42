/*
 * Emulates commands with the module API. Each function supports only the arguments that module/parts/ gives its
 * command. The replicas get the command itself.
 */
#include "module/mover/foreign_keys.h"

#include <stdlib.h>

#include "module/lib/reply.h"
#include "module/server/argument.h"
#include "module/server/key_index.h"

struct request {
    rm_key *key;
    struct kw_text name; /* of the command */
    rm_string **args;    /* after the key */
    size_t count;
    long long length; /* of the value */
};

static rm_context *calling;

static long long number_at(const struct request *r, size_t index) {
    return strtoll(kw_text_of(r->args[index]).data, NULL, 10);
}

/* These return the reply, or -1 on failure. */

static long long get_length(const struct request *r) {
    return r->length;
}

static long long unlink_key(const struct request *r) {
    return -rm.UnlinkKey(r->key);
}

static long long hset(const struct request *r) {
    for (size_t i = 0; i + 1 < r->count; i += 2) rm.HashSet(r->key, 0, r->args[i], r->args[i + 1], NULL);
    return 0;
}

static long long hdel(const struct request *r) {
    for (size_t i = 0; i < r->count; i++) rm.HashSet(r->key, 0, r->args[i], RM_HASH_DELETE, NULL);
    return 0;
}

static long long zadd(const struct request *r) {
    int failed = RM_OK;
    for (size_t i = 0; i + 1 < r->count; i += 2) {
        double score = strtod(kw_text_of(r->args[i]).data, NULL);
        failed |= rm.ZsetAdd(r->key, score, r->args[i + 1], NULL);
    }
    return -failed;
}

static long long zrem(const struct request *r) {
    int failed = RM_OK;
    for (size_t i = 0; i < r->count; i++) failed |= rm.ZsetRem(r->key, r->args[i], NULL);
    return -failed;
}

static long long push(const struct request *r) {
    bool at_tail = kw_text_is(r->name, "rpush");
    int failed = RM_OK;
    for (size_t i = 0; i < r->count; i++) failed |= rm.ListPush(r->key, at_tail, r->args[i]);
    return -failed;
}

static void seek_end(const struct request *r, bool is_top) {
    if (is_top)
        rm.ZsetLastInScoreRange(r->key, -__builtin_inf(), __builtin_inf(), 0, 0);
    else
        rm.ZsetFirstInScoreRange(r->key, -__builtin_inf(), __builtin_inf(), 0, 0);
}

/* A linear search is enough, because the member is close to the end from which its rank counts. */
static long long rank(const struct request *r) {
    bool is_top = kw_text_is(r->name, "zrevrank");
    seek_end(r, is_top);

    for (long long passed = 0; passed < r->length; passed++) {
        rm_string *member = rm.ZsetRangeCurrentElement(r->key, NULL);
        bool is_found = kw_text_equals(kw_text_of(member), kw_text_of(r->args[0]));
        rm.FreeString(calling, member);
        if (is_found) return passed;

        if (is_top)
            rm.ZsetRangePrev(r->key);
        else
            rm.ZsetRangeNext(r->key);
    }
    return -1;
}

/* The range includes one end. */
static long long remove_ranks(const struct request *r) {
    for (long long count = number_at(r, 1) - number_at(r, 0) + 1; count > 0; count--) {
        seek_end(r, number_at(r, 0) < 0);
        rm_string *member = rm.ZsetRangeCurrentElement(r->key, NULL);
        if (!member) return -1;
        rm.ZsetRem(r->key, member, NULL);
        rm.FreeString(calling, member);
    }
    return 0;
}

static long long ltrim(const struct request *r) {
    long long first = number_at(r, 0), last = number_at(r, 1);
    if (first < 0 || first > last || last >= r->length) return -1;
    for (long long i = 0; i < r->length - (last - first + 1); i++)
        rm.FreeString(calling, rm.ListPop(r->key, i >= first));
    return 0;
}

static bool has_element_at(const struct request *r, long long index, const rm_string *wanted) {
    rm_string *element = rm.ListGet(r->key, index);
    if (!element) return false;
    bool is_equal = kw_text_equals(kw_text_of(element), kw_text_of(wanted));
    rm.FreeString(calling, element);
    return is_equal;
}

static long long lset(const struct request *r) {
    return -rm.ListSet(r->key, number_at(r, 0), r->args[1]);
}

static long long linsert(const struct request *r) {
    bool is_after = kw_text_is(kw_text_of(r->args[0]), "after");
    for (long long i = 0; i < r->length; i++)
        if (has_element_at(r, i, r->args[1])) return -rm.ListInsert(r->key, i + is_after, r->args[2]);
    return 0;
}

/* The count is not 0. */
static long long lrem(const struct request *r) {
    long long count = number_at(r, 0), removed = 0;
    for (long long i = 0; i < r->length && removed != count && -removed != count; i++) {
        long long index = count > 0 ? i - removed : r->length - 1 - i;
        if (!has_element_at(r, index, r->args[1])) continue;
        if (rm.ListDelete(r->key, index) != RM_OK) return -1;
        removed++;
    }
    return removed;
}

static long long setrange(const struct request *r) {
    struct kw_text bytes = kw_text_of(r->args[1]);
    size_t offset = (uint32_t)number_at(r, 0), end = offset + bytes.len;
    if (bytes.len == 0) return 0;
    if (end > (size_t)r->length && rm.StringTruncate(r->key, end) != RM_OK) return -1;
    memcpy(rm.StringDMA(r->key, &end, RM_OPEN_WRITE) + offset, bytes.data, bytes.len);
    return 0;
}

static const struct command {
    const char *name;
    long long (*run)(const struct request *r);
    size_t min_count;
    int type; /* RM_TYPE_EMPTY for any */
    bool writes;
} commands[] = {
    {"UNLINK", unlink_key, 0, RM_TYPE_EMPTY, true},
    {"ZADD", zadd, 2, RM_TYPE_ZSET, true},
    {"ZREM", zrem, 1, RM_TYPE_ZSET, true},
    {"ZCARD", get_length, 0, RM_TYPE_ZSET, false},
    {"ZRANK", rank, 1, RM_TYPE_ZSET, false},
    {"ZREVRANK", rank, 1, RM_TYPE_ZSET, false},
    {"ZREMRANGEBYRANK", remove_ranks, 2, RM_TYPE_ZSET, true},
    {"HSET", hset, 2, RM_TYPE_HASH, true},
    {"HDEL", hdel, 1, RM_TYPE_HASH, true},
    {"LPUSH", push, 1, RM_TYPE_LIST, true},
    {"RPUSH", push, 1, RM_TYPE_LIST, true},
    {"LTRIM", ltrim, 2, RM_TYPE_LIST, true},
    {"LSET", lset, 2, RM_TYPE_LIST, true},
    {"LINSERT", linsert, 3, RM_TYPE_LIST, true},
    {"LREM", lrem, 2, RM_TYPE_LIST, true},
    {"LLEN", get_length, 0, RM_TYPE_LIST, false},
    {"SETRANGE", setrange, 2, RM_TYPE_STRING, true},
    {"STRLEN", get_length, 0, RM_TYPE_STRING, false},
    {0},
};

static const struct command *find_command(struct kw_text name) {
    for (const struct command *command = commands; command->name; command++)
        if (kw_text_is(name, command->name)) return command;
    return NULL;
}

static bool accepts_type(const struct command *command, int type) {
    return type == RM_TYPE_EMPTY || command->type == RM_TYPE_EMPTY || type == command->type;
}

/* Runs and replicates a command. `strings` has its key and its other arguments. Returns the reply, or -1 on failure. */
static long long run_command(const struct command *command, rm_string **strings, size_t count) {
    rm_key *key = rm.OpenKey(calling, strings[0], RM_OPEN_READ | RM_OPEN_WRITE);
    struct request r = {
        key, {command->name, strlen(command->name)}, strings + 1, count - 1, (long long)rm.ValueLength(key)};
    int type = rm.KeyType(key);

    long long result = -1;
    if (accepts_type(command, type)) result = command->run(&r);

    bool may_have_written = command->writes && result >= 0;
    bool is_still_missing = type == RM_TYPE_EMPTY && rm.KeyType(key) == RM_TYPE_EMPTY;
    if (may_have_written && !is_still_missing) {
        rm.Replicate(calling, command->name, "v", strings, count);
        rm.SignalModifiedKey(calling, strings[0]);
    }
    if (type != RM_TYPE_EMPTY && rm.KeyType(key) == RM_TYPE_EMPTY) kw_key_index_remove(kw_text_of(strings[0]));
    rm.CloseKey(key);
    return result;
}

static struct kw_text call(struct kw_arena *arena, struct kw_text_list argv, unsigned flags KW_UNUSED) {
    const struct command *command = find_command(argv.items[0]);
    if (!command || argv.count < 2 + command->min_count) return KW_TEXT("-ERR the slot is not open\r\n");

    rm_string **strings = kw_arena_alloc(arena, argv.count * sizeof(rm_string *));
    for (size_t i = 1; i < argv.count; i++) strings[i] = kw_string_new(argv.items[i]);
    long long result = run_command(command, strings + 1, argv.count - 1);
    for (size_t i = 1; i < argv.count; i++) rm.FreeString(NULL, strings[i]);
    if (result < 0) return KW_TEXT("-ERR the copy differs from the original\r\n");

    struct kw_builder reply = {.arena = arena};
    kw_builder_header(&reply, ':', result);
    return kw_builder_contents(&reply);
}

void kw_foreign_keys_use_api(rm_context *context, struct kw_part *part) {
    calling = context;
    part->call = call;
}

void kw_foreign_keys_unlink(rm_context *context, struct kw_text name) {
    struct kw_arena arena = {0};
    calling = context;
    (void)call(&arena, KW_LIST(KW_TEXT("UNLINK"), name), 0);
    kw_arena_deinit(&arena);
}
