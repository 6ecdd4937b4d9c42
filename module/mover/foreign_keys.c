/* Each function does what one command does with the arguments that module/parts/ gives it. The replicas get the
 * command. */
#include "module/mover/foreign_keys.h"

#include <stdlib.h>

#include "module/lib/reply.h"
#include "module/server/argument.h"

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

static long long write_elements(const struct request *r) {
    bool has_pairs = kw_text_is(r->name, "zadd") || kw_text_is(r->name, "hset");
    int failed = RM_OK;
    for (rm_string **at = r->args; at + has_pairs < r->args + r->count; at += 1 + has_pairs) {
        if (r->name.data[0] == 'H')
            rm.HashSet(r->key, 0, at[0], has_pairs ? at[1] : RM_HASH_DELETE, NULL);
        else if (has_pairs)
            failed |= rm.ZsetAdd(r->key, strtod(kw_text_of(at[0]).data, NULL), at[1], NULL);
        else
            failed |= r->name.data[0] == 'Z' ? rm.ZsetRem(r->key, at[0], NULL)
                                             : rm.ListPush(r->key, r->name.data[0] == 'R', at[0]);
    }
    return -failed;
}

static void seek_end(const struct request *r, bool is_top) {
    (is_top ? rm.ZsetLastInScoreRange : rm.ZsetFirstInScoreRange)(r->key, -__builtin_inf(), __builtin_inf(), 0, 0);
}

/* The member is close to that end. */
static long long rank(const struct request *r) {
    bool is_top = kw_text_is(r->name, "zrevrank"), is_found = false;
    long long passed = -1;
    for (seek_end(r, is_top); !is_found && ++passed < r->length;
         (is_top ? rm.ZsetRangePrev : rm.ZsetRangeNext)(r->key)) {
        rm_string *member = rm.ZsetRangeCurrentElement(r->key, NULL);
        is_found = kw_text_equals(kw_text_of(member), kw_text_of(r->args[0]));
        rm.FreeString(calling, member);
    }
    return is_found ? passed : -1;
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
    {"ZADD", write_elements, 2, RM_TYPE_ZSET, true},
    {"ZREM", write_elements, 1, RM_TYPE_ZSET, true},
    {"ZCARD", get_length, 0, RM_TYPE_ZSET, false},
    {"ZRANK", rank, 1, RM_TYPE_ZSET, false},
    {"ZREVRANK", rank, 1, RM_TYPE_ZSET, false},
    {"ZREMRANGEBYRANK", remove_ranks, 2, RM_TYPE_ZSET, true},
    {"HSET", write_elements, 2, RM_TYPE_HASH, true},
    {"HDEL", write_elements, 1, RM_TYPE_HASH, true},
    {"LPUSH", write_elements, 1, RM_TYPE_LIST, true},
    {"RPUSH", write_elements, 1, RM_TYPE_LIST, true},
    {"LTRIM", ltrim, 2, RM_TYPE_LIST, true},
    {"LSET", lset, 2, RM_TYPE_LIST, true},
    {"LINSERT", linsert, 3, RM_TYPE_LIST, true},
    {"LREM", lrem, 2, RM_TYPE_LIST, true},
    {"LLEN", get_length, 0, RM_TYPE_LIST, false},
    {"SETRANGE", setrange, 2, RM_TYPE_STRING, true},
    {"STRLEN", get_length, 0, RM_TYPE_STRING, false},
    {0},
};

static struct kw_text call(struct kw_arena *arena, struct kw_text_list argv, unsigned flags KW_UNUSED) {
    const struct command *command = commands;
    while (command->name && !kw_text_is(argv.items[0], command->name)) command++;
    if (!command->name || argv.count < 2 + command->min_count) return KW_TEXT("-ERR the slot is not open\r\n");
    rm_string **strings = kw_arena_alloc(arena, argv.count * sizeof(rm_string *));
    for (size_t i = 1; i < argv.count; i++) strings[i] = kw_string_new(argv.items[i]);
    rm_key *key = rm.OpenKey(calling, strings[1], RM_OPEN_READ | RM_OPEN_WRITE);
    struct request r = {
        key, {command->name, strlen(command->name)}, strings + 2, argv.count - 2, (long long)rm.ValueLength(key)};
    int type = rm.KeyType(key);
    long long result =
        type == RM_TYPE_EMPTY || command->type == RM_TYPE_EMPTY || type == command->type ? command->run(&r) : -1;
    if (command->writes && result >= 0 && (type != RM_TYPE_EMPTY || rm.KeyType(key) != RM_TYPE_EMPTY)) {
        rm.Replicate(calling, command->name, "v", strings + 1, argv.count - 1);
        rm.SignalModifiedKey(calling, strings[1]);
    }
    rm.CloseKey(key);
    for (size_t i = 1; i < argv.count; i++) rm.FreeString(NULL, strings[i]);
    struct kw_builder reply = {.arena = arena};
    kw_builder_header(&reply, ':', result);
    return result < 0 ? KW_TEXT("-ERR the copy differs from the original\r\n") : kw_builder_contents(&reply);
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
