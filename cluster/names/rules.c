/*
 * See rules.h. Where replies have names was found in the sources of Redis 7.0, and by a search through all replies to
 * the commands of its tests.
 */
#include "cluster/names/rules.h"

#include <string.h>

#include "base/base.h"

static const struct {
    enum kw_name_rule rule;
    const char *commands; /* full names with blanks between them; "client" is also for its subcommands without a row */
} rows[] = {
    {KW_NAMES_NONE,
     "acl asking auth client cluster command commandlog config echo flushall flushdb hello info keyway lastsave "
     "latency lock lolwut memory monitor move ping publish pubsub quit readonly readwrite reset role script session "
     "slowlog "
     "spublish time unwatch wait object|help xgroup|help xinfo|help multi discard function|help "
     "function|delete function|dump function|flush function|kill function|list function|load "
     "function|restore function|stats module"},
    {KW_NAMES_NONE, "subscribe psubscribe ssubscribe unsubscribe punsubscribe sunsubscribe"},
    {KW_NAMES_KEYS,
     "append bitcount bitfield bitfield_ro bitop bitpos decr decrby delifeq dump expire expireat expiretime "
     "get getbit getdel getex getrange getset incr incrby incrbyfloat lcs mget mset msetex msetnx persist "
     "pexpire pexpireat pexpiretime psetex pttl set setbit setex setnx setrange strlen substr ttl"},
    {KW_NAMES_KEYS,
     "del exists memory|usage object|encoding object|freq object|idletime object|refcount rename renamenx "
     "restore touch type unlink watch"},
    {KW_NAMES_KEYS, "hdel hexists hexpire hexpireat hexpiretime hget hgetall hgetdel hgetex hincrby hincrbyfloat hkeys "
                    "hlen hmget hmset hpersist hpexpire hpexpireat hpexpiretime hpttl hrandfield hscan hset hsetex "
                    "hsetnx hstrlen httl hvals"},
    {KW_NAMES_KEYS, "blmove brpoplpush lindex linsert llen lmove lpop lpos lpush lpushx lrange lrem lset ltrim rpop "
                    "rpoplpush rpush rpushx"},
    {KW_NAMES_KEYS,
     "sadd scard sdiff sdiffstore sinter sintercard sinterstore sismember smembers smismember smove spop "
     "srandmember srem sscan sunion sunionstore"},
    {KW_NAMES_KEYS,
     "zadd zcard zcount zdiff zdiffstore zincrby zinter zintercard zinterstore zlexcount zmscore zpopmax "
     "zpopmin zrandmember zrange zrangebylex zrangebyscore zrangestore zrank zrem zremrangebylex "
     "zremrangebyrank zremrangebyscore zrevrange zrevrangebylex zrevrangebyscore zrevrank zscan zscore "
     "zunion zunionstore"},
    {KW_NAMES_KEYS, "geoadd geodist geohash geopos georadius georadius_ro georadiusbymember georadiusbymember_ro "
                    "geosearch geosearchstore pfadd pfcount pfmerge"},
    {KW_NAMES_KEYS, "xack xadd xautoclaim xclaim xdel xgroup|create xgroup|createconsumer xgroup|delconsumer "
                    "xgroup|destroy xgroup|setid xinfo|consumers xinfo|groups xinfo|stream xlen xpending xrange "
                    "xrevrange xsetid xtrim"},
    {KW_NAMES_FIRST, "blmpop blpop brpop bzmpop bzpopmax bzpopmin lmpop zmpop"},
    {KW_NAMES_STREAMS, "xread xreadgroup"},
    {KW_NAMES_TRANSACTION, "exec"},
    {KW_NAMES_SCRIPT, "eval eval_ro evalsha evalsha_ro"},
    {KW_NAMES_FUNCTION, "fcall fcall_ro"},
    {KW_NAMES_PREFIXES, "client|tracking"},
    {KW_NAMES_SORT, "sort sort_ro"},
    {KW_NAMES_COPY, "copy"},
    {KW_NAMES_FENCED, "fenced"},
    {KW_NAMES_SELECT, "select"},
    {KW_NAMES_DATABASE, "dbsize keys randomkey scan"},
};

static bool has_word(const char *words, const char *word, size_t len) {
    for (const char *at = strstr(words, word); at; at = strstr(at + 1, word)) {
        if ((at == words || at[-1] == ' ') && (at[len] == ' ' || at[len] == '\0')) return true;
    }
    return false;
}

static enum kw_name_rule find(const struct kw_command *cmd) {
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        if (has_word(rows[i].commands, cmd->name, cmd->name_len)) return rows[i].rule;
    }
    return cmd->parent ? find(cmd->parent) : KW_NAMES_UNKNOWN;
}

/* The rules of the table's commands, by id. Constant after start. */
static uint8_t by_id[1024];

__attribute__((constructor)) static void fill(void) {
    KW_ASSERT(kw_command_table_count() <= sizeof(by_id));
    for (unsigned id = 0; id < kw_command_table_count(); id++) by_id[id] = (uint8_t)find(kw_command_by_id(id));
}

enum kw_name_rule kw_name_rule(const struct kw_command *cmd) {
    return KW_LIKELY(cmd->id < kw_command_table_count()) ? (enum kw_name_rule)by_id[cmd->id] : find(cmd);
}
