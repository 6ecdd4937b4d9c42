/* See database_scripts.h. The scripts for numbered databases are in lua/scripts/database/. */
#include "lua/rewrite/database_scripts.h"

#include <string.h>

#include "base/base.h"
#include "cluster/keyspace/namespace.h"
#include "lua/rewrite/keyspace_preamble.h"

#define MARK "--keyway\n"

static const struct {
    const char *command, *script;
} scripts[] = {
    {"dbsize", kw_served_dbsize},       {"flushdb", kw_served_flushdb}, {"keys", kw_served_keys},
    {"randomkey", kw_served_randomkey}, {"scan", kw_served_scan},
};

const char *kw_served_script(const struct kw_command *cmd) {
    for (size_t i = 0; i < KW_ARRAY_LEN(scripts); i++) {
        if (strcmp(scripts[i].command, cmd->name) == 0) return scripts[i].script;
    }
    return NULL;
}

void kw_served_put_sort(const struct kw_space *space, struct kw_str *out) {
    kw_str_append_text(out, MARK);
    kw_script_put_sort(space, out);
}

size_t kw_served_words(const struct kw_arg *argv, size_t argc) {
    static const size_t mark = sizeof(MARK) - 1;
    long long number_of_keys;
    if (argc < 4 || argv[1].len < mark || memcmp(argv[1].data, MARK, mark) != 0) return 0;
    if (!kw_arg_int(&argv[2], &number_of_keys) || number_of_keys < 0) return 0;
    size_t at = 3 + (size_t)number_of_keys;
    return at < argc ? at : 0;
}

/*
 * ---- Databases over all slots: 0, and those that are spread. `own` begins the names of the one that is asked for; ""
 * is database 0. mine(k) says whether a key is there. size(i) is the number of keys that a numbered database has at
 * this node. For one that is spread no node knows it: it is counted where there are few keys, else taken from a sample.
 */
#define OTHERS                                                                                                         \
    "local sub,last=string.sub,15 local own=ARGV[last+1]\n"                                                            \
    "local function owner(k) if sub(k,2,3)~='db' then return 0 end\n"                                                  \
    " for i=1,last do if sub(k,1,#ARGV[i])==ARGV[i] then return i end end return 0 end\n"                              \
    "local function mine(k) if own~='' then return sub(k,1,#own)==own end return owner(k)==0 end\n"                    \
    "local few,spread=10000,nil\n"                                                                                     \
    "local function exact() for i=1,last do if sub(ARGV[i],1,1)=='<' then return redis.call('DBSIZE')<=few end end\n"  \
    " return true end\n"                                                                                               \
    "local function count() spread={} for i=0,last do spread[i]=0 end\n"                                               \
    " if exact() then for _,k in ipairs(redis.call('KEYS','<db*')) do spread[owner(k)]=spread[owner(k)]+1 end return " \
    "end\n"                                                                                                            \
    " for i=1,1000 do local o=owner(redis.call('RANDOMKEY') or '') spread[o]=spread[o]+1 end\n"                        \
    " local n=redis.call('DBSIZE') for i=0,last do spread[i]=math.floor(spread[i]*n/1000) end end\n"                   \
    "local function size(i) if sub(ARGV[i],1,1)=='<' then if not spread then count() end return spread[i] end\n"       \
    " local s=redis.pcall('CLUSTER','KEYSLOT',ARGV[i]) if type(s)~='number' then return 0 end\n"                       \
    " local c,n=redis.call('CLUSTER','COUNTKEYSINSLOT',s),0 if c==0 or c>10000 then return c end\n"                    \
    " for _,k in ipairs(redis.call('CLUSTER','GETKEYSINSLOT',s,c)) do if owner(k)==i then n=n+1 end end return n "     \
    "end\n"                                                                                                            \
    "local function others() local n=0 for i=1,last do n=n+size(i) end return n end\n"                                 \
    "local function all() for i=1,last do if ARGV[i]==own then return size(i) end end\n"                               \
    " return math.max(redis.call('DBSIZE')-others(),0) end\n"

const char kw_served_dbsize_0[] = MARK OTHERS "return all()";

/* By chance at first. When nearly all keys are of other databases, the first that a scan finds. Tokens of locks are not
 * for clients. */
const char kw_served_randomkey_0[] =
    MARK OTHERS "local n=all() if n<=0 then return {0,false} end\n"
                "local any=mine mine=function(k) return any(k) and sub(k,1,8)~='keyway:{' and "
                "sub(k,1,14)~='keyway:fence:{' end\n"
                "for i=1,100 do local k=redis.call('RANDOMKEY') if not k then return {0,false} end if mine(k) then "
                "return {n,k} end end\n"
                "local at='0' repeat local r=redis.call('SCAN',at,'COUNT',1000) at=r[1]\n"
                " for _,k in ipairs(r[2]) do if mine(k) then return {n,k} end end until at=='0' return {0,false}";

const char kw_served_sizes_0[] =
    MARK OTHERS "local t={redis.call('DBSIZE')} for i=1,last do t[i+1]=size(i) end return t";

void kw_served_put_0(struct kw_str *frame, const char *script, const struct kw_space *own, const struct kw_arg *more,
                     size_t count) {
    bool is_spread = own && own->spread;
    kw_str_resp_array(frame, 3 + KW_DATABASES_MAX + count);
    kw_str_resp_text(frame, "EVAL");
    kw_str_resp_text(frame, script);
    kw_str_resp_text(frame, "0");
    for (unsigned database = 1; database < KW_DATABASES_MAX; database++) {
        const struct kw_space *space = kw_space_of(database);
        kw_str_resp_bulk(frame, space->tag, space->tag_len);
    }
    kw_str_resp_text(frame, is_spread ? own->tag : "");
    for (size_t i = 0; i < count; i++) kw_str_resp_bulk(frame, more[i].data, more[i].len);
}

bool kw_served_flush_is_valid(const struct kw_arg *argv, size_t argc) {
    return argc == 1 || (argc == 2 && (kw_arg_is(&argv[1], "async") || kw_arg_is(&argv[1], "sync")));
}

void kw_served_put_flush_shard(struct kw_str *frame, const struct kw_space *own, const struct kw_arg *cursor) {
    struct kw_str script = {0};
    kw_str_append_text(&script, MARK OTHERS);
    kw_str_append_text(&script, kw_served_flush_shard);
    kw_served_put_0(frame, script.data, own, cursor, 1);
    kw_str_deinit(&script);
}

void kw_served_put_info(struct kw_str *frame, const struct kw_arg *sections, size_t count) {
    struct kw_str script = {0};
    kw_str_append_text(&script, MARK OTHERS);
    kw_str_append_text(&script, kw_served_info);
    kw_served_put_0(frame, script.data, NULL, sections, count);
    kw_str_deinit(&script);
}
