/*
 * EVAL and EVALSHA. Each run has a Lua 5.1 of its own, from its first allocation on, so that nothing of earlier runs
 * can make a difference: neither what they left, nor when memory is collected.
 *
 * The happy path: the text is compiled, the function runs in the sandbox (sandbox.c), and what it returns becomes the
 * reply (convert.c).
 *
 * A script has a budget of work (meter.c) and of memory. When it is used up, when a command is refused, and when a look
 * comes to the first change, the script ends: a hook raises an error at each further instruction, which no pcall can
 * hold.
 */
#include <lauxlib.h>
#include <lua.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/digest.h"
#include "raft/state/emulation/internal.h"

enum {
    STEPS_MAX = 50000,     /* instructions; the only limit on work below KW_RECIPE_LIMITS_LEVEL */
    ALLOCATION_WORK = 100, /* work units, including the garbage collection that follows */
    HOOK_STEPS = 100,
    BLOCK_MAX = 256 * 1024, /* bytes of one string or table */
    USED_MAX = 1024 * 1024,
    TOTAL_MAX = 16 * 1024 * 1024, /* ever asked for */
    TOUCH_EVERY = 65536,          /* versions, after which the use of a text is noted again */
};

/* ---- the budget ---- */

static void *allocate(void *ctx, void *old, size_t old_size, size_t size) {
    struct kw_recipe_script *script = ctx;
    bool metered = script->run->metered;
    if (size == 0) {
        script->used -= old_size;
        if (!metered) kw_free(old);
        return NULL;
    }
    size_t more = size > old_size ? size - old_size : 0;
    if (more > 0 && (size > BLOCK_MAX || script->used + more > USED_MAX || script->total + size > TOTAL_MAX))
        return NULL;
    script->run->work += ALLOCATION_WORK + size / 2; /* checked before the next instruction */
    script->used += size - old_size;
    script->total += more > 0 ? size : 0;
    return metered ? kw_recipe_arena_resize(&script->arena_bytes, old, old_size, size) : kw_realloc(old, size);
}

struct kw_recipe_script *kw_recipe_script_of(struct lua_State *lua) {
    void *script;
    lua_getallocf(lua, &script);
    return script;
}

static void on_steps(lua_State *lua, lua_Debug *at) {
    (void)at;
    kw_recipe_script_spend(lua, HOOK_STEPS);
}

void kw_recipe_script_spend(struct lua_State *lua, long steps) {
    struct kw_recipe_script *script = kw_recipe_script_of(lua);
    struct kw_recipe_run *run = script->run;
    if (!run->metered) script->steps -= steps;
    if (script->steps < 0)
        kw_recipe_refuse(run, "ERR a script on the lock prefix exceeded the execution limit and was aborted");
    script->over = script->over || run->refusal.len > 0 || (!run->to && run->changes);
    if (!script->over) return;
    lua_sethook(lua, on_steps, LUA_MASKCOUNT, 1);
    luaL_error(lua, "ended");
}

/* ---- texts ---- */

static bool find_text(const struct kw_meta_state *state, const char *sha1, struct kw_ptable_item *item) {
    return kw_ptable_get(state->tables[KW_META_RECIPE_SCRIPTS], sha1, KW_SHA1_HEX, item);
}

/* Makes room for one more: the text whose use was noted the longest ago leaves. */
static void make_room(struct kw_ptable *texts) {
    struct kw_ptable_item item, oldest = {.version = UINT64_MAX};
    char sha1[KW_SHA1_HEX];
    if (kw_ptable_count(texts) < KW_RECIPE_SCRIPTS_MAX) return;
    for (uint64_t cursor = 0; kw_ptable_next(texts, &cursor, &item);) {
        if (item.version < oldest.version) oldest = item;
    }
    if (!oldest.key) return; /* the table is full, so there is one */
    memcpy(sha1, oldest.key, sizeof(sha1));
    kw_ptable_delete(texts, sha1, sizeof(sha1));
}

/* Every member keeps the text, so that EVALSHA finds it. */
static void remember_text(const struct kw_recipe_script *script) {
    struct kw_recipe_run *run = script->run;
    struct kw_ptable_item item;
    bool there = find_text(run->state, script->sha1, &item);
    if (there && item.version + TOUCH_EVERY > run->state->clock) return;
    run->changes = run->changes || !there;
    if (!run->to) return;
    struct kw_ptable *texts = run->to->tables[KW_META_RECIPE_SCRIPTS];
    struct kw_str *copy = &run->to->scratch;
    kw_str_clear(copy);
    kw_str_append(copy, script->text.data, script->text.len);
    if (!there) make_room(texts);
    kw_ptable_put(texts, script->sha1, KW_SHA1_HEX, copy->data ? copy->data : "", copy->len,
                  kw_meta_next_version(run->to));
}

/* ---- compiling ---- */

/* "#!lua flags=..." on the first line is for Redis; its end stays, so that lines keep their numbers. */
static struct kw_arg without_shebang(const struct kw_arg *text) {
    if (text->len < 2 || memcmp(text->data, "#!", 2) != 0) return *text;
    const char *end = memchr(text->data, '\n', text->len);
    size_t skip = end ? (size_t)(end - text->data) : text->len;
    return (struct kw_arg){text->data + skip, text->len - skip};
}

static const char *read_text(lua_State *lua, void *ctx, size_t *len) {
    struct kw_arg *text = ctx;
    (void)lua;
    *len = text->len;
    text->len = 0;
    return *len ? text->data : NULL;
}

/* Pushes the script as a function whose global names are those of the table at `env`. False after an error was written.
 */
static bool compile(lua_State *lua, struct kw_recipe_script *script, int env) {
    struct kw_arg text = without_shebang(&script->text);
    kw_recipe_charge_source(lua, &text);
    bool compiled_before = text.len > 0 && text.data[0] == LUA_SIGNATURE[0]; /* bytes that could do anything */
    if (compiled_before || lua_load(lua, read_text, &text, "@user_script") != 0) {
        const char *why = compiled_before ? "the script is not source text" : lua_tostring(lua, -1);
        kw_str_resp_error(script->out, "ERR Error compiling script (new function): %s", why);
        return false;
    }
    lua_pushvalue(lua, env);
    lua_setfenv(lua, -2);
    return true;
}

/* ---- running ---- */

/* What the script was doing when it failed: " script: SHA1, on @user_script:LINE." */
static void push_place(lua_State *lua) {
    lua_Debug at;
    bool known = lua_getstack(lua, 1, &at) && lua_getinfo(lua, "Sl", &at);
    if (known && strcmp(at.what, "C") == 0) known = lua_getstack(lua, 2, &at) && lua_getinfo(lua, "Sl", &at);
    if (known)
        lua_pushfstring(lua, " script: %s, on %s:%d.", kw_recipe_script_of(lua)->sha1, at.source, at.currentline);
    else
        lua_pushliteral(lua, "");
}

/* Turns what was raised into the text of the error. */
static int on_error(lua_State *lua) {
    lua_settop(lua, 1);
    if (lua_istable(lua, 1)) {
        lua_getfield(lua, 1, "err");
        if (!lua_isstring(lua, -1)) lua_pushliteral(lua, "ERR unknown error");
    } else {
        const char *text = lua_tostring(lua, 1);
        if (!text) text = lua_isboolean(lua, 1) ? (lua_toboolean(lua, 1) ? "true" : "false") : luaL_typename(lua, 1);
        lua_pushfstring(lua, "ERR %s", text);
    }
    push_place(lua);
    lua_concat(lua, 2);
    return 1;
}

static void push_words(lua_State *lua, const struct kw_arg *words, unsigned count) {
    lua_createtable(lua, (int)count, 0);
    for (unsigned i = 0; i < count; i++) {
        kw_recipe_script_charge(lua, 4.0 * i); /* the words can collide in Lua's string table */
        lua_pushlstring(lua, words[i].data, words[i].len);
        lua_rawseti(lua, -2, (int)i + 1);
    }
}

/* All of it runs protected: an error that is not caught in here is one of memory. */
static int live(lua_State *lua) {
    enum { SCRIPT = 1, ENV, NAMES, HANDLER };
    struct kw_recipe_script *script = lua_touserdata(lua, SCRIPT);
    lua_newtable(lua);
    kw_recipe_sandbox_push(lua);
    size_t before = script->total;
    push_words(lua, script->keys, script->key_count);
    lua_setfield(lua, NAMES, "KEYS");
    push_words(lua, script->args, script->arg_count);
    lua_setfield(lua, NAMES, "ARGV");
    size_t argument_bytes = script->total - before;
    lua_pushcfunction(lua, on_error);
    lua_sethook(lua, on_steps, LUA_MASKCOUNT, HOOK_STEPS);
    if (!compile(lua, script, ENV)) return 0;
    remember_text(script);
    kw_recipe_sandbox_lock(lua, ENV, NAMES);
    if (script->run->metered) kw_recipe_meter_start(lua, argument_bytes);
    int failed = lua_pcall(lua, 0, 1, HANDLER);
    if (failed == LUA_ERRRUN) {
        kw_str_resp_error(script->out, "%s", lua_tostring(lua, -1));
    } else if (failed) {
        luaL_error(lua, "memory");
    } else if (!kw_recipe_write_reply(lua, script->out)) {
        kw_recipe_refuse(script->run, "ERR the reply of a script on the lock prefix is limited to %d bytes",
                         KW_RECIPE_REPLY_MAX);
    }
    return 0;
}

static void run_script(struct kw_recipe_run *run, struct kw_recipe_script *script, struct kw_str *out) {
    size_t start = out->len;
    script->run = run;
    script->out = out;
    script->steps = STEPS_MAX;
    run->scripted = true;
    lua_State *lua = lua_newstate(allocate, script);
    KW_ASSERT(lua);
    int failed = lua_cpcall(lua, live, script);
    if (failed && !script->over)
        kw_recipe_refuse(run, "ERR a script on the lock prefix exceeded the memory limit and was aborted");
    lua_close(lua);
    kw_str_deinit(&script->reply);
    if (run->refusal.len > 0) out->len = start;
}

/* ---- the commands ---- */

static bool read_keys(struct kw_recipe_script *script, const struct kw_recipe_call *call) {
    long long keys;
    if (!kw_recipe_int(call, 2, &keys)) return false;
    if (keys < 0 || keys > (long long)call->count - 3) {
        kw_str_resp_error(call->out, "ERR Number of keys can't be %s",
                          keys < 0 ? "negative" : "greater than number of args");
        return false;
    }
    script->keys = call->words + 3;
    script->key_count = (unsigned)keys;
    script->args = script->keys + keys;
    script->arg_count = call->count - 3 - (unsigned)keys;
    return true;
}

void kw_recipe_eval(struct kw_recipe_run *run, const struct kw_recipe_call *call) {
    struct kw_recipe_script script = {.text = call->words[1]};
    if (!read_keys(&script, call)) return;
    if (script.text.len > KW_RECIPE_VALUE_MAX) {
        kw_recipe_refuse(run, "ERR a script on the lock prefix is limited to %d bytes", KW_RECIPE_VALUE_MAX);
        return;
    }
    kw_sha1_hex(script.text.data, script.text.len, script.sha1);
    run_script(run, &script, call->out);
}

void kw_recipe_evalsha(struct kw_recipe_run *run, const struct kw_recipe_call *call) {
    struct kw_recipe_script script = {0};
    struct kw_ptable_item item;
    if (!read_keys(&script, call)) return;
    for (size_t i = 0; i < call->words[1].len && i < KW_SHA1_HEX; i++) {
        char c = call->words[1].data[i];
        script.sha1[i] = (char)(c >= 'A' && c <= 'F' ? c + ('a' - 'A') : c);
    }
    if (call->words[1].len != KW_SHA1_HEX || !find_text(run->state, script.sha1, &item)) {
        kw_str_resp_error(call->out, "NOSCRIPT No matching script. Please use EVAL.");
        return;
    }
    script.text = (struct kw_arg){item.value, item.value_len};
    run_script(run, &script, call->out);
}
