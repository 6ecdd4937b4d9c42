/* The table of point commands, and the replies of the writes among them. A command without a row is only slower. */
#include "module/txn/hop/point_command.h"

#include "module/lib/builder.h"
#include "module/lib/reply.h"

enum { MAX_DIGITS = 14 }; /* such numbers overflow neither a sum nor an expiry time */

static const struct kw_point_command commands[] = {
    {"sismember", 3, KW_SET_MEMBER, .member = 2},
    {"hget", 3, KW_HASH_MEMBER, .member = 2},
    {"hexists", 3, KW_HASH_MEMBER, .member = 2},
    {"hstrlen", 3, KW_HASH_MEMBER, .member = 2},
    {"zscore", 3, KW_ZSET_MEMBER, .member = 2},
    {"geopos", 3, KW_ZSET_MEMBER, .member = 2},
    {"zrank", 0, KW_WHOLE_KEY, .member = 2},
    {"zrevrank", 0, KW_WHOLE_KEY, .member = 2},
    {"getbit", 3, KW_WHOLE_KEY, .member = 2},

    {"del", 2, KW_WHOLE_KEY, 0, "EXISTS", KW_IF_PRESENT, 0},
    {"unlink", 2, KW_WHOLE_KEY, 0, "EXISTS", KW_IF_PRESENT, 0},
    {"set", 3, KW_WHOLE_KEY, 0, "EXISTS", KW_ALWAYS_OK, 0},
    {"expire", 3, KW_WHOLE_KEY, 0, "EXISTS", KW_IF_PRESENT, 2},
    {"pexpire", 3, KW_WHOLE_KEY, 0, "EXISTS", KW_IF_PRESENT, 2},
    {"incr", 2, KW_WHOLE_KEY, 0, "GET", KW_SUM, 0},
    {"incrby", 3, KW_WHOLE_KEY, 0, "GET", KW_SUM, 2},
    {"lpush", 3, KW_WHOLE_KEY, 0, "LLEN", KW_SUM, 0},
    {"rpush", 3, KW_WHOLE_KEY, 0, "LLEN", KW_SUM, 0},
    {"sadd", 3, KW_SET_MEMBER, 2, "SISMEMBER", KW_IF_ABSENT, 0},
    {"srem", 3, KW_SET_MEMBER, 2, "SISMEMBER", KW_IF_PRESENT, 0},
    {"hset", 4, KW_HASH_MEMBER, 2, "HEXISTS", KW_IF_ABSENT, 0},
    {"hdel", 3, KW_HASH_MEMBER, 2, "HEXISTS", KW_IF_PRESENT, 0},
    {"hincrby", 4, KW_HASH_MEMBER, 2, "HGET", KW_SUM, 3},
    {"zadd", 4, KW_ZSET_MEMBER, 3, "ZSCORE", KW_IF_ABSENT, 2},
    {"zrem", 3, KW_ZSET_MEMBER, 2, "ZSCORE", KW_IF_PRESENT, 0},
};

const struct kw_point_command *kw_point_command_find(struct kw_text_list argv) {
    for (const struct kw_point_command *row = commands; row < commands + KW_ARRAY_LEN(commands); row++) {
        bool has_arguments = row->argc ? argv.count == row->argc : argv.count > row->member;
        if (has_arguments && kw_text_is(argv.items[0], row->name)) return row;
    }
    return NULL;
}

static bool to_small_integer(struct kw_text text, long long *integer) {
    return text.len <= MAX_DIGITS && kw_text_to_integer(text, integer);
}

struct kw_text kw_point_command_predict(struct kw_arena *arena, const struct kw_point_command *write,
                                        struct kw_text_list argv, struct kw_text probe_reply) {
    struct kw_reply_token old = kw_reply_head(probe_reply);
    struct kw_builder reply = {.arena = arena};
    long long amount = 1, value = 0;
    if (old.type == '-') return KW_TEXT("");
    if (write->number && !to_small_integer(argv.items[write->number], &amount)) return KW_TEXT("");
    if (write->reply == KW_ALWAYS_OK) return KW_TEXT("+OK\r\n");
    if (write->reply != KW_SUM) {
        bool is_present = old.type != '_' && !(old.type == ':' && old.integer == 0);
        return is_present == (write->reply == KW_IF_PRESENT) ? KW_TEXT(":1\r\n") : KW_TEXT(":0\r\n");
    }
    if (old.type == '_' || to_small_integer(old.text, &value)) kw_builder_header(&reply, ':', value + amount);
    return kw_builder_contents(&reply);
}
