/*
 * See served.h. A slot may also have keys of database 0 (one in 16,384), so every name is looked at. `p` is the
 * beginning of the database's names. A Redis without cluster mode has no slots: there the names are looked for among
 * all keys.
 */
#include "lua/served.h"

#include <string.h>

#include "base/base.h"
#include "cluster/names/space.h"

#define MARK "--keyway\n"

/* slot(p) is nil without cluster mode. names(most) looks at the first so many keys of the slot. */
#define NAMES                                                                                                          \
    "local p=KEYS[#KEYS] local l,sub=#p,string.sub\n"                                                                  \
    "local function slot(p) local s=redis.pcall('CLUSTER','KEYSLOT',p) return type(s)=='number' and s or nil end\n"    \
    "local function names(most)\n"                                                                                     \
    " local s=slot(p) if not s then return redis.call('KEYS',p..'*') end\n"                                            \
    " local t={} for _,k in ipairs(redis.call('CLUSTER','GETKEYSINSLOT',s,most)) do\n"                                 \
    "  if sub(k,1,l)==p then t[#t+1]=k end end return t end\n"                                                         \
    "local ALL=2147483647\n"

/* Of a large database the whole slot is counted: a few keys of database 0 may be among them. */
static const char dbsize[] = MARK NAMES "local s=slot(p) local n=s and redis.call('CLUSTER','COUNTKEYSINSLOT',s) or 0\n"
                                        "if n>10000 then return n end return #names(ALL)";

static const char keys[] = MARK NAMES
    "local r={} for _,k in ipairs(names(ALL)) do if redis.call('EXISTS',k)==1 then r[#r+1]=sub(k,l+1) end end return r";

/* Every script begins with the same random numbers, unless it takes others. */
#define SEED "math.randomseed(tonumber(redis.call('TIME')[2]))\n"

static const char randomkey[] = MARK NAMES SEED
    "local t=names(10000) if #t==0 then t=names(ALL) end\n"
    "while #t>0 do local i=math.random(#t) if redis.call('EXISTS',t[i])==1 then return sub(t[i],l+1) end\n"
    " table.remove(t,i) end return false";

/*
 * A database of moderate size is listed in the order of a hash of the names, and the cursor is a hash. So no key is
 * missed, or comes twice, whatever happens to the node meanwhile. For a larger one the node scans all its keys. Its
 * cursors are good at one process only: from 2^52 on a cursor also names the process (12 bits above the 40 of the
 * node's cursor), and another one begins anew.
 */
static const char scan[] = MARK NAMES
    "local function bad(e) return redis.error_reply('ERR '..e) end\n"
    "local cur,count,ty=ARGV[2],10,nil\n"
    "if #cur>20 or not string.find(cur,'^%d*$') then return bad('invalid cursor') end\n"
    "for i=3,#ARGV,2 do local w,v=string.upper(ARGV[i]),ARGV[i+1]\n"
    " if not v or w~='MATCH' and w~='COUNT' and w~='TYPE' then return bad('syntax error') end\n"
    " if w=='TYPE' then ty=string.lower(v) end\n"
    " if w=='COUNT' then if #v>18 or not string.find(v,'^%-?%d+$') then return bad('value is not an integer or out of "
    "range') end\n"
    "  count=tonumber(v) if count<1 then return bad('syntax error') end end end\n"
    "cur=tonumber(cur) or 0\n"
    "local s,big,r,next=slot(p),2^52,{},'0'\n"
    "local function add(k) local y=redis.call('TYPE',k).ok if y~='none' and (not ty or y==ty) then r[#r+1]=sub(k,l+1) "
    "end end\n"
    "if cur>=big or cur==0 and (s and redis.call('CLUSTER','COUNTKEYSINSLOT',s) or redis.call('DBSIZE'))>20000 then\n"
    " local run=tonumber(string.match(redis.call('INFO','server'),'run_id:(%x%x%x)'),16)\n"
    " local at=cur>=big and cur-big or 0 if math.floor(at/2^40)~=run then at=0 end\n"
    " local a=redis.call('SCAN',string.format('%.0f',at%2^40),'MATCH',p..'*','COUNT',math.max(count,10000))\n"
    " for _,k in ipairs(a[2]) do add(k) end\n"
    " if a[1]~='0' then next=string.format('%.0f',big+run*2^40+tonumber(a[1])) end\n"
    "else\n"
    " local h={} for _,k in ipairs(names(ALL)) do local x=tonumber(sub(redis.sha1hex(k),1,12),16)+1 if x>cur then "
    "h[#h+1]={x,k} end end\n"
    " table.sort(h,function(a,b) return a[1]<b[1] end)\n"
    " local e=math.min(math.max(count,1000),#h) for i=1,e do add(h[i][2]) end\n"
    " if e<#h then next=string.format('%.0f',h[e][1]) end\n"
    "end return {next,r}";

/* The comparisons are those of sortCompare() in Redis's sort.c. */
static const char sort[] =
    MARK "local p,k,call,pcall=KEYS[#KEYS],KEYS[1],redis.call,redis.pcall local dest=#KEYS==3 and KEYS[2]\n"
         "local find,sub,upper=string.find,string.sub,string.upper\n"
         "local function bad(e) return redis.error_reply('ERR '..e) end\n"
         "local by,desc,alpha,from,most,get=nil,false,false,nil,nil,{}\n"
         "local i,n=3,#ARGV while i<=n do local w=upper(ARGV[i])\n"
         " if w=='ASC' then desc=false elseif w=='DESC' then desc=true elseif w=='ALPHA' then alpha=true\n"
         " elseif w=='LIMIT' and i+2<=n then from,most=ARGV[i+1],ARGV[i+2] i=i+2\n"
         "  if not find(from,'^%-?%d+$') or not find(most,'^%-?%d+$') then return bad('value is not an integer or out "
         "of range') end\n"
         "  from,most=tonumber(from),tonumber(most)\n"
         " elseif w=='BY' and i<n then by=ARGV[i+1] i=i+1 elseif w=='GET' and i<n then get[#get+1]=ARGV[i+1] i=i+1\n"
         " elseif w=='STORE' and i<n and dest then i=i+1 else return bad('syntax error') end i=i+1 end\n"
         "local y,t=call('TYPE',k).ok,{}\n"
         "if y=='list' then t=call('LRANGE',k,0,-1) elseif y=='set' then t=call('SMEMBERS',k) elseif y=='zset' then "
         "t=call('ZRANGE',k,0,-1)\n"
         "elseif y~='none' then return redis.error_reply('WRONGTYPE Operation against a key holding the wrong kind of "
         "value') end\n"
         "local function look(pat,e) if pat=='#' then return e end\n"
         " local a=find(pat,'*',1,true) if not a then return false end\n"
         " local h,f=find(pat,'->',a,true) if h and h<#pat-1 then f=sub(pat,h+2) pat=sub(pat,1,h-1) else f=nil end\n"
         " local name=p..sub(pat,1,a-1)..e..sub(pat,a+1) local r if f then r=pcall('HGET',name,f) else "
         "r=pcall('GET',name) end\n"
         " if type(r)=='table' then return false end return r end\n"
         "if by and y=='set' and dest and not find(by,'*',1,true) then by,alpha=nil,true end\n"
         "if by and not find(by,'*',1,true) then\n"
         " if desc and y=='zset' then local r={} for i=#t,1,-1 do r[#r+1]=t[i] end t=r end\n"
         "else local w={} for i=1,#t do local v=t[i] if by then v=look(by,v) end\n"
         "  if not alpha then v=v and v~='' and v or '0' local q=tonumber(v) if not q or q~=q then return bad(\"One or "
         "more scores can't be converted into double\") end v=q end\n"
         "  w[t[i]]=v end\n"
         " table.sort(t,function(a,b) local x,z=w[a],w[b]\n"
         "  if x==z then if alpha then return false end x,z=a,b elseif x==false then return not desc elseif z==false "
         "then return desc end\n"
         "  if desc then return z<x end return x<z end) end\n"
         "local a,e=1,#t if from then a=math.max(from,0)+1 if most>=0 then e=math.min(e,a+most-1) end end\n"
         "local r={} for i=a,e do if #get==0 then r[#r+1]=t[i] else for _,g in ipairs(get) do r[#r+1]=look(g,t[i]) end "
         "end end\n"
         "if dest then call('DEL',dest) for i=1,#r do call('RPUSH',dest,r[i] or '') end return #r end return r";

static const struct {
    const char *command, *script;
} scripts[] = {
    {"dbsize", dbsize}, {"keys", keys}, {"randomkey", randomkey}, {"scan", scan}, {"sort", sort}, {"sort_ro", sort},
};

const char *kw_served_script(const struct kw_command *cmd) {
    for (size_t i = 0; i < KW_ARRAY_LEN(scripts); i++) {
        if (strcmp(scripts[i].command, cmd->name) == 0) return scripts[i].script;
    }
    return NULL;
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

/*
 * A step that meets a lock fails, and the proxy repeats it. It first reserves the slot for 20 ms, with the priority
 * that the module gives to FLUSHALL, so that a slot that always has some lock cannot starve it.
 */
#define UNLINK                                                                                                         \
    "local function unlink(key)\n"                                                                                     \
    " local reply = redis.pcall('UNLINK', key)\n"                                                                      \
    " if type(reply) ~= 'table' then return nil end\n"                                                                 \
    " if sub(reply.err, 1, 7) == 'LOCKED ' then redis.call('KW.ENTER', 1, 20, redis.call('CLUSTER', 'KEYSLOT', key)) " \
    "end\n"                                                                                                            \
    " return reply\n"                                                                                                  \
    "end\n"

const char kw_served_flush_0[] =
    MARK OTHERS UNLINK "local at=ARGV[last+2]\n"
                       "if own=='' and type(redis.pcall('CLUSTER','KEYSLOT',''))=='number' and "
                       "exact() and others()==0 then redis.call('FLUSHDB','ASYNC') return '0' "
                       "end\n"
                       "for i=1,5 do local r=redis.call('SCAN',at,'COUNT',1000) at=r[1]\n"
                       " for _,k in ipairs(r[2]) do local err=mine(k) and unlink(k) if err then return err end "
                       "end if at=='0' then break end end return at";

const char kw_served_sizes_0[] =
    MARK OTHERS "local t={redis.call('DBSIZE')} for i=1,last do t[i+1]=size(i) end return t";

const char kw_served_info_0[] =
    MARK OTHERS "local t={redis.call('INFO',unpack(ARGV,last+2))} for i=1,last do t[i+1]=size(i) end return t";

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

const char kw_served_flush[] =
    MARK NAMES "local t=names(5000) if #t==0 then t=names(ALL) end\n"
               "local n=math.min(#t,5000) for i=1,n,1000 do redis.call('UNLINK',unpack(t,i,math.min(i+999,n))) end\n"
               "return n==0 and '0' or '1'";
