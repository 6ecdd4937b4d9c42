/*
 * See mapped_line.h. A call of a command with one key costs a look-up in a table of the commands that the text names.
 * Everything else is done by a function that is made when it is first needed.
 *
 * Each command has a class, which says where its names are:
 *
 *   0     the first argument
 *   121   from the 1st to the 2nd argument, each 1st one; e: to the last one; f: to the one before, and the reply's
 * first element n1-   as many as argument 1 says, behind it; d: the first argument, too g5-   the first, and behind
 * STORE or STOREDIST, which may come from argument 5 on x k z d r   XREAD, KEYS, SCAN, DBSIZE, RANDOMKEY
 *   -     none
 *   !     refused
 */
#include "lua/mapped_line.h"

#include <ctype.h>
#include <stdio.h>
#include <string.h>

#include "base/base.h"
#include "cluster/catalog/command.h"
#include "cluster/names/rules.h"
#include "lua/shebang.h"
#include "lua/tokens.h"

enum { CLASS_BYTES = 4, WORDS_MAX = 64 };

/* Commands whose class does not follow from their first, last and step. */
static const struct {
    const char *class, *commands;
} odd[] = {
    {"221", " memory object xgroup xinfo "},
    {"n1-", " lmpop sintercard zdiff zinter zintercard zmpop zunion "},
    {"n2-", " blmpop bzmpop "},
    {"n2d", " zdiffstore zinterstore zunionstore "},
    {"g2-", " sort sort_ro "},
    {"g5-", " georadius georadiusbymember "},
    {"x--", " xread xreadgroup "},
    {"k--", " keys "},
    {"z--", " scan "},
    {"d--", " dbsize "},
    {"r--", " randomkey "},
    {"!--", " fenced flushall flushdb migrate move msetex select swapdb "},
};

static void class_of(const struct kw_command *cmd, char out[CLASS_BYTES]) {
    char word[64];
    int len = snprintf(word, sizeof(word), " %s ", cmd->name);
    for (size_t i = 0; i < KW_ARRAY_LEN(odd) && len < (int)sizeof(word); i++) {
        if (!strstr(odd[i].commands, word)) continue;
        memcpy(out, odd[i].class, CLASS_BYTES);
        return;
    }
    enum kw_name_rule rule = kw_name_rule(cmd);
    if (rule == KW_NAMES_NONE) {
        memcpy(out, "---", CLASS_BYTES);
    } else if (rule == KW_NAMES_UNKNOWN || !cmd->keys_simple || cmd->first_key > 9 || cmd->last_key > 9) {
        memcpy(out, "!--", CLASS_BYTES);
    } else if (cmd->first_key == 1 && cmd->last_key == 1) {
        memcpy(out, "0", 2);
    } else {
        char last = cmd->last_key > 0 ? (char)('0' + cmd->last_key) : cmd->last_key == -1 ? 'e' : 'f';
        snprintf(out, CLASS_BYTES, "%c%c%c", (char)('0' + cmd->first_key), last, (char)('0' + cmd->key_step));
    }
}

/* ---- What the text does. */

/* The command that a string names; NULL when there is none. */
static const struct kw_command *command_named(const struct kw_lua_token *token) {
    return token->kind == KW_LUA_STRING ? kw_command_lookup(token->data, token->len) : NULL;
}

static bool take(struct kw_lua_scan *scan, const char *word) {
    struct kw_lua_scan before = *scan;
    struct kw_lua_token token = kw_lua_next(scan);
    if (kw_lua_is(&token, word)) return true;
    *scan = before;
    return false;
}

/*
 * Whether a call stands here, behind `redis`, that needs no mapping: .call('set', KEYS[1]. The scan is moved behind it.
 * `whole`: nothing may be appended to the name, because another family could have the longer one.
 */
static bool take_plain_call(struct kw_lua_scan *scan, bool whole) {
    char class[CLASS_BYTES];
    if (!take(scan, ".") || !(take(scan, "call") || take(scan, "pcall")) || !take(scan, "(")) return false;
    struct kw_lua_token name = kw_lua_next(scan);
    const struct kw_command *cmd = command_named(&name);
    if (!cmd) return false;
    class_of(cmd, class);
    if (class[0] == '-') return true;
    if (class[0] != '0' || !take(scan, ",") || !take(scan, "KEYS") || !take(scan, "[")) return false;
    if (kw_lua_next(scan).kind != KW_LUA_NUMBER || !take(scan, "]")) return false;
    struct kw_lua_scan ahead = *scan;
    return !whole || take(&ahead, ",") || take(&ahead, ")");
}

static bool is_field(const struct kw_lua_token *before) {
    return kw_lua_is(before, ".") || kw_lua_is(before, ":");
}

/* Whether all of its names are keys that it was given, in places where they may be the stored names. */
static bool is_plain(const char *text, size_t len, bool whole) {
    struct kw_lua_scan scan = {text, text + len};
    struct kw_lua_token before = {KW_LUA_END, text, 0}, token;
    while ((token = kw_lua_next(&scan)).kind != KW_LUA_END) {
        bool redis = (kw_lua_is(&token, "redis") || kw_lua_is(&token, "server")) && !is_field(&before);
        if (kw_lua_is(&token, "KEYS") && !is_field(&before)) return false;
        if (redis) {
            struct kw_lua_scan ahead = scan;
            bool calls = take(&ahead, ".") && (take(&ahead, "call") || take(&ahead, "pcall"));
            ahead = scan;
            if (calls ? !take_plain_call(&scan, whole) : !take(&ahead, ".")) return false;
        }
        before = token;
    }
    return true;
}

/* A function that runs code with another `redis`, or gives access to it; NULL when the text uses none. */
static const char *forbidden_in(const char *text, size_t len) {
    static const char *const names[] = {"loadstring", "load", "getfenv", "setfenv", "_G"};
    bool own[KW_ARRAY_LEN(names)] = {false}; /* the script has something else of that name */
    struct kw_lua_scan scan = {text, text + len};
    struct kw_lua_token before = {KW_LUA_END, text, 0}, token;
    for (; (token = kw_lua_next(&scan)).kind != KW_LUA_END; before = token) {
        for (size_t i = 0; i < KW_ARRAY_LEN(names); i++) {
            if (!kw_lua_is(&token, names[i]) || is_field(&before)) continue;
            struct kw_lua_scan ahead = scan;
            bool is_key = (kw_lua_is(&before, "{") || kw_lua_is(&before, ",")) && take(&ahead, "=");
            own[i] |= kw_lua_is(&before, "local") || kw_lua_is(&before, "function");
            if (!own[i] && !is_key) return names[i];
        }
    }
    return NULL;
}

/* Whether it uses more of `redis` than redis.call. */
static bool uses_rest(const char *text, size_t len) {
    struct kw_lua_scan scan = {text, text + len};
    struct kw_lua_token token;
    while ((token = kw_lua_next(&scan)).kind != KW_LUA_END) {
        if (!kw_lua_is(&token, "redis") && !kw_lua_is(&token, "server")) continue;
        if (kw_lua_is(&token, "server") || !take(&scan, ".") || !take(&scan, "call")) return true;
    }
    return false;
}

/* ---- The line. */

/* The function for unusual calls: F is the node's function, c the command. Behind it come p, the names' beginning, m
 * and u, which map a name and map it back, T with the classes, and Y, which is type(). */
static const char slow[] =
    "return function(F,c,...) local a,n,r={...},select('#',...) "
    "if Y(c)~='string' then if c==nil and n==0 then return F() end return F(c,...) end "
    "local t=T[c] if not t then local _,b=s.find(B,','..s.upper(c)..'=',1,true) "
    "t=b and s.sub(B,b+1,b+3) or s.find(c,'^[Kk][Ww]%.') and '!--' or 0 T[c]=t end "
    "local x,y,z=0 if t~=0 then x,y,z=s.byte(t,1,3) end "
    "if x==45 then return F(c,...) elseif x==33 then return F(c..' (which is not served in databases 1 to 15)') end "
    "if n==0 and (x==100 or x==114) then r=F('KEYS',m('*')) if r.err then return r end "
    "if x==100 then return #r end return r[1] and u(r[math.random(#r)]) or false end "
    "if n==0 then return F(c) end "
    "local function g(i,j,d) for i=i,math.min(j,n),d do a[i]=m(a[i]) end end "
    "local function h() r=F(c,unpack(a,1,n)) if Y(r)=='table' and r[1] then r[1]=u(r[1]) end return r end "
    "if x==0 then g(1,1,1) "
    "elseif x<58 then g(x-48,y<58 and y-48 or n+101-y,z-48) if y==102 then return h() end "
    "elseif x==110 then local i=y-48 if z==100 then g(1,1,1) end g(i+1,i+(tonumber(a[i]) or 0),1) "
    "if s.find(c,'[Mm][Pp][Oo][Pp]') then return h() end "
    "elseif x==120 then local i=1 while i<=n do local w=s.match(s.upper(a[i]),'^%Z*') "
    "if w=='STREAMS' then g(i+1,i+(n-i)/2,1) break end "
    "i=i+(w=='GROUP' and 3 or w=='NOACK' and 1 or 2) end r=F(c,unpack(a,1,n)) if Y(r)~='table' or r.err then return r "
    "end "
    "if r.map then local q={} for k,v in pairs(r.map) do q[u(k)]=v end r.map=q end for _,e in ipairs(r) do "
    "e[1]=u(e[1]) end return r "
    "elseif x==103 then g(1,1,1) local i=y-48 while i<n do local w=s.match(s.upper(a[i]),'^%Z*') i=i+1 "
    "if s.find(w,'^STORE') then g(i,i,1) i=i+1 elseif w=='BY' or w=='GET' then "
    "if s.find(tostring(a[i]),'*',1,true) then r={err='ERR '..w..' option of SORT denied in Cluster mode.'} "
    "if F==C then error(r) end return r end i=i+1 end end "
    "elseif x==107 then r=F(c,m(a[1])) for i=1,#r do r[i]=u(r[i]) end return r "
    "elseif x==122 then local k for i=2,n-1,2 do if s.upper(a[i])=='MATCH' then g(i+1,i+1,1) k=1 end end "
    "if not k then a[n+1]='MATCH' a[n+2]=m('*') n=n+2 end r=F(c,unpack(a,1,n)) "
    "if r[2] then for i=1,#r[2] do r[2][i]=u(r[2][i]) end end return r end "
    "return F(c,unpack(a,1,n)) end";

static const char begin[] = "local redis=(function(R) local K,C,Y,T,S=KEYS,R.call,type,{";

/* The classes of all commands but those with one key, for commands that the text does not name. */
static void add_classes(struct kw_str *out) {
    char class[CLASS_BYTES];
    for (unsigned id = 0; id < kw_command_table_count(); id++) {
        const struct kw_command *cmd = kw_command_by_id(id);
        if (cmd->parent) continue;
        class_of(cmd, class);
        if (class[0] == '0') continue;
        kw_str_append(out, ",", 1);
        for (const char *at = cmd->name; *at; at++) kw_str_append(out, &(char){(char)toupper((unsigned char)*at)}, 1);
        kw_str_printf(out, "=%s", class);
    }
    kw_str_append(out, ",", 1);
}

/* The classes of the commands that the text names, as the fields of a table. */
static void add_words(const char *text, size_t len, struct kw_str *out) {
    struct kw_lua_scan scan = {text, text + len};
    struct kw_lua_token token, seen[WORDS_MAX];
    size_t count = 0;
    while (count < WORDS_MAX && (token = kw_lua_next(&scan)).kind != KW_LUA_END) {
        const struct kw_command *cmd = command_named(&token);
        size_t i = 0;
        while (i < count && (seen[i].len != token.len || memcmp(seen[i].data, token.data, token.len) != 0)) i++;
        if (!cmd || i < count) continue;
        seen[count++] = token;
        char class[CLASS_BYTES];
        class_of(cmd, class);
        kw_str_printf(out, "['%.*s']=", (int)token.len, token.data);
        kw_str_append_text(out, class[0] == '0' ? "0," : "'");
        if (class[0] != '0') kw_str_printf(out, "%s',", class);
    }
}

/*
 * redis.call or redis.pcall; `node` is the node's function. `known` does the usual call: of a command with one key,
 * whose stored name is at hand.
 */
static void add_function(struct kw_str *out, const char *name, char node, const char *known) {
    kw_str_printf(out, "%s=function(c,k,...) %s then return %c(c,x,...) end return L(%c,c,k,...) end", name, known,
                  node, node);
}

/*
 * How names are mapped: m is the function from a name to the stored one, u the way back. In numbered databases the last
 * key is p, which stands in front of every name.
 */
static const char by_prefix[] =
    "local s,n=string.sub,#K local p=K[n] K[n]=nil local l=#p+1 for i=1,n-1 do K[i]=s(K[i],l) end "
    "local function m(k) local y=Y(k) return y=='string' and p..k or y=='number' and p..string.format('%.17g',k) or k "
    "end "
    "local function u(k) return s(k,l) end ";

/*
 * For families W and u are functions, and M has the stored names that are known: first those of the keys, whose names
 * the last arguments are.
 */
static const char by_function[] =
    " local M,V,n={},ARGV,#K local o=#V-n for i=1,n do local k,c=K[i],V[o+i] V[o+i]=nil K[i]=c M[c]=k end "
    "local function m(k) local x=M[k] if not x then x=W(k) if Y(k)=='string' then M[k]=x end end return x end ";

/* What is not as usual: a new name, more keys (x and a), and, by S, all the rest. */
static const char unusual[] =
    " end)() end return S(...) end "
    "local function D(F,c,x,k,...) return F(c,x,m(k),...) end "
    "local function L(F,c,k,...) local t,e=T[c],(...)==nil if Y(k)=='string' then "
    "if t==0 or e and t=='1e1' then return F(c,m(k),...) elseif not e and t=='121' then return D(F,c,m(k),...) "
    "elseif t=='1e1' then local a={...} for i=1,#a do a[i]=m(a[i]) end return F(c,m(k),unpack(a)) end end "
    "if k==nil and select('#',...)==0 then return N(F,c) end return N(F,c,k,...) end ";

static void add_names(const char *names, struct kw_str *out) {
    if (!names) {
        kw_str_append_text(out, by_prefix);
        return;
    }
    kw_str_append_text(out, "local W,u=");
    kw_str_append_text(out, names);
    kw_str_append_text(out, by_function);
}

static void add_line(const char *text, size_t len, const char *names, struct kw_str *out) {
    const char *known = names ? "local x=M[k] if x and T[c]==0" : "local x=T[c]==0 and Y(k)=='string' and p..k if x";
    kw_str_append(out, begin, sizeof(begin) - 1);
    add_words(text, len, out);
    kw_str_append_text(out, "} ");
    add_names(names, out);
    kw_str_append_text(out, "local function N(...) if not S then S=(function() local s,B=string,'");
    add_classes(out);
    kw_str_append_text(out, "' ");
    kw_str_append(out, slow, sizeof(slow) - 1);
    kw_str_append_text(out, unusual);
    if (uses_rest(text, len)) {
        kw_str_append_text(out, "local Q=R.pcall return setmetatable({");
        add_function(out, "call", 'C', known);
        kw_str_append(out, ",", 1);
        add_function(out, "pcall", 'Q', known);
        kw_str_append_text(out, "},{__index=R}) end)(redis) local server=redis ");
    } else {
        kw_str_append_text(out, "return {");
        add_function(out, "call", 'C', known);
        kw_str_append_text(out, "} end)(redis) ");
    }
}

enum kw_script_fit kw_script_add_line(const char *text, size_t len, const char *names, struct kw_str *out,
                                      const char **why) {
    size_t from = kw_script_behind_shebang(text, len);
    *why = forbidden_in(text + from, len - from);
    if (*why) return KW_SCRIPT_REFUSED;
    if (is_plain(text + from, len - from, names != NULL)) return KW_SCRIPT_PLAIN;
    kw_str_append(out, text, from);
    add_line(text + from, len - from, names, out);
    kw_str_append(out, text + from, len - from);
    return KW_SCRIPT_LINED;
}

bool kw_script_find_line(const char *text, size_t len, size_t *at, size_t *line) {
    static const char ends[] = " end)(redis) ", server[] = "local server=redis ";
    *at = kw_script_behind_shebang(text, len);
    text += *at;
    len -= *at;
    const char *end = memmem(text, len, ends, sizeof(ends) - 1);
    if (!end || memcmp(text, begin, sizeof(begin) - 1) != 0) return false;
    *line = (size_t)(end - text) + sizeof(ends) - 1;
    bool has_server = len - *line >= sizeof(server) - 1 && memcmp(text + *line, server, sizeof(server) - 1) == 0;
    if (has_server) *line += sizeof(server) - 1;
    return true;
}
