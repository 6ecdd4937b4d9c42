/*
 * EVAL and EVALSHA. Each run gets a fresh Lua 5.1 state, so earlier runs can affect neither its values nor the timing
 * of garbage collection.
 *
 * The script is compiled and runs in the sandbox (emulation_sandbox.c). Its return value becomes the reply
 * (emulation_convert.c).
 *
 * A script is aborted when it exhausts its work (emulation_meter.c) or memory budget, when a command is rejected, or
 * when a dry run reaches its first write. A hook then raises an error on every instruction, so pcall cannot suppress
 * it.
 */
#include <lauxlib.h>
#include <lua.h>
#include <string.h>
#include <sys/mman.h>

#include "base/dialect.h"
#include "base/digest.h"
#include "meta/locks/prefix/state/emulation_internal.h"

enum {
    ALLOCATION_WORK = 100,  /* work units, including the garbage collection that follows */
    BLOCK_MAX = 256 * 1024, /* largest string or table, in bytes */
    USED_MAX = 1024 * 1024,
    TOTAL_MAX = 16 * 1024 * 1024, /* cumulative allocations */
    TOUCH_EVERY = 65536,          /* versions between updates of a script's LRU position */
};

/*
 * ---- the arena
 * The heap of a script. Lua hashes tables and functions that are used as keys by the low 32 bits of their address.
 * Addresses therefore decide when a table is resized, which changes the script's cost and the result of the length
 * operator. A bump allocator in a region that is aligned to 4 GiB gives every member the same low 32 bits.
 *
 * The region is mapped on first use and reused by every script. One script runs at a time, on one thread.
 */

enum { ARENA_BYTES = 16 * 1024 * 1024, BLOCK_ALIGNMENT = 16, ATTEMPTS_MAX = 1024 };

#define REGION_ALIGNMENT (UINT64_C(1) << 32)

/* Lets the kernel choose the first address, then tries the aligned addresses below it until one is free. */
static char *map_region(void) {
    char *hint = NULL;
    for (unsigned i = 0; i < ATTEMPTS_MAX; i++) {
        char *region = mmap(hint, ARENA_BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
        if (region == MAP_FAILED) break;
        uintptr_t offset = (uintptr_t)region % REGION_ALIGNMENT;
        if (offset == 0) return region;
        munmap(region, ARENA_BYTES);
        hint = hint ? hint - REGION_ALIGNMENT : region - offset;
    }
    return NULL;
}

/* Like realloc, for a nonzero size. `used` starts at 0 for each script, which frees all blocks. NULL: it is full. */
static void *arena_resize(size_t *used, void *old, size_t old_size, size_t size) {
    static char *region;
    if (size <= old_size) return old;
    if (size > ARENA_BYTES - *used) return NULL;
    if (!region) region = map_region();
    KW_ASSERT(region); /* like any failed allocation: a member must not reach a different result than the others */
    char *block = region + *used;
    *used += (size + BLOCK_ALIGNMENT - 1) / BLOCK_ALIGNMENT * BLOCK_ALIGNMENT;
    if (old_size > 0) memcpy(block, old, old_size);
    return block;
}

/* ---- budget ---- */

static void *allocate(void *ctx, void *old, size_t old_size, size_t size) {
    struct kw_emulation_script *script = ctx;
    if (size == 0) {
        script->used -= old_size;
        return NULL;
    }
    size_t more = size > old_size ? size - old_size : 0;
    if (more > 0 && (size > BLOCK_MAX || script->used + more > USED_MAX || script->total + size > TOTAL_MAX))
        return NULL;
    script->run->work += ALLOCATION_WORK + size / 2; /* checked before the next instruction */
    script->used += size - old_size;
    script->total += more > 0 ? size : 0;
    return arena_resize(&script->arena_bytes, old, old_size, size);
}

struct kw_emulation_script *kw_emulation_script_of(struct lua_State *lua) {
    void *script;
    lua_getallocf(lua, &script);
    return script;
}

static void on_instruction(lua_State *lua, lua_Debug *at KW_UNUSED) {
    kw_emulation_script_check(lua);
}

void kw_emulation_script_check(struct lua_State *lua) {
    struct kw_emulation_script *script = kw_emulation_script_of(lua);
    struct kw_emulation_run *run = script->run;
    script->aborted = script->aborted || run->rejection.len > 0 || (!run->writable && run->changes);
    if (!script->aborted) return;
    lua_sethook(lua, on_instruction, LUA_MASKCOUNT, 1);
    luaL_error(lua, "ended");
}

/* ---- script cache ---- */

static bool find_script(const struct kw_meta_state *state, const char *sha1, struct kw_pages_table_item *item) {
    return kw_pages_table_get(state->tables[KW_META_EMULATION_SCRIPTS], sha1, KW_SHA1_HEX, item);
}

/* Evicts the least recently used script if the cache is full. */
static void evict_if_full(struct kw_pages_table *scripts) {
    struct kw_pages_table_item item, oldest = {.version = UINT64_MAX};
    char sha1[KW_SHA1_HEX];
    if (kw_pages_table_count(scripts) < KW_EMULATION_SCRIPTS_MAX) return;
    for (uint64_t cursor = 0; kw_pages_table_next(scripts, &cursor, &item);) {
        if (item.version < oldest.version) oldest = item;
    }
    if (!oldest.key) return; /* unreachable: the table is full */
    memcpy(sha1, oldest.key, sizeof(sha1));
    kw_pages_table_delete(scripts, sha1, sizeof(sha1));
}

/* Caches the script on every member, for EVALSHA. */
static void cache_script(const struct kw_emulation_script *script) {
    struct kw_emulation_run *run = script->run;
    struct kw_pages_table_item item;
    bool found = find_script(run->state, script->sha1, &item);
    if (found && item.version + TOUCH_EVERY > run->state->clock) return;
    run->changes = run->changes || !found;
    if (!run->writable) return;
    struct kw_pages_table *scripts = run->writable->tables[KW_META_EMULATION_SCRIPTS];
    struct kw_str *copy = &run->writable->scratch;
    kw_str_set(copy, script->text.data, script->text.len);
    if (!found) evict_if_full(scripts);
    kw_pages_table_put(scripts, script->sha1, KW_SHA1_HEX, copy->data ? copy->data : "", copy->len,
                       kw_meta_state_next_version(run->writable));
}

/* ---- compiling ---- */

/* Strips a "#!lua flags=..." line. The newline stays, to preserve line numbers. */
static struct kw_arg without_shebang(const struct kw_arg *text) {
    if (text->len < 2 || memcmp(text->data, "#!", 2) != 0) return *text;
    const char *end = memchr(text->data, '\n', text->len);
    size_t skip = end ? (size_t)(end - text->data) : text->len;
    return (struct kw_arg){text->data + skip, text->len - skip};
}

/* Pushes the compiled script, with the table at `env` as its globals. Returns false after writing an error. */
static bool compile(lua_State *lua, struct kw_emulation_script *script, int env) {
    struct kw_arg text = without_shebang(&script->text);
    kw_emulation_meter_charge_source(lua, &text);
    bool is_bytecode = text.len > 0 && text.data[0] == LUA_SIGNATURE[0]; /* bytecode is unsafe */
    if (is_bytecode || luaL_loadbuffer(lua, text.data, text.len, "@user_script") != 0) {
        const char *why = is_bytecode ? "the script is not source text" : lua_tostring(lua, -1);
        kw_str_resp_error(script->out, "ERR Error compiling script (new function): %s", why);
        return false;
    }
    lua_pushvalue(lua, env);
    lua_setfenv(lua, -2);
    return true;
}

/* ---- running ---- */

/* Pushes the error location: " script: SHA1, on @user_script:LINE." */
static void push_location(lua_State *lua) {
    lua_Debug at;
    bool known = lua_getstack(lua, 1, &at) && lua_getinfo(lua, "Sl", &at);
    if (known && strcmp(at.what, "C") == 0) known = lua_getstack(lua, 2, &at) && lua_getinfo(lua, "Sl", &at);
    if (known)
        lua_pushfstring(lua, " script: %s, on %s:%d.", kw_emulation_script_of(lua)->sha1, at.source, at.currentline);
    else
        lua_pushliteral(lua, "");
}

/* Converts the raised value to an error message. */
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
    push_location(lua);
    lua_concat(lua, 2);
    return 1;
}

static void push_args(lua_State *lua, const struct kw_arg *argv, unsigned count) {
    lua_createtable(lua, (int)count, 0);
    for (unsigned i = 0; i < count; i++) {
        kw_emulation_meter_charge_script(lua, 4.0 * i); /* arguments can collide in Lua's string table */
        lua_pushlstring(lua, argv[i].data, argv[i].len);
        lua_rawseti(lua, -2, (int)i + 1);
    }
}

/* Runs under lua_cpcall. An error that escapes means that the script was aborted or ran out of memory. */
static int run_protected(lua_State *lua) {
    enum { SCRIPT = 1, ENV, NAMES, HANDLER };
    struct kw_emulation_script *script = lua_touserdata(lua, SCRIPT);
    lua_newtable(lua);
    kw_emulation_sandbox_push(lua);
    size_t before = script->total;
    push_args(lua, script->keys, script->key_count);
    lua_setfield(lua, NAMES, "KEYS");
    push_args(lua, script->args, script->arg_count);
    lua_setfield(lua, NAMES, "ARGV");
    size_t argument_bytes = script->total - before;
    lua_pushcfunction(lua, on_error);
    if (!compile(lua, script, ENV)) return 0;
    cache_script(script);
    kw_emulation_sandbox_lock(lua, ENV, NAMES);
    kw_emulation_meter_start(lua, argument_bytes);
    int failed = lua_pcall(lua, 0, 1, HANDLER);
    if (failed == LUA_ERRRUN) {
        kw_str_resp_error(script->out, "%s", lua_tostring(lua, -1));
    } else if (failed) {
        luaL_error(lua, "memory");
    } else if (!kw_emulation_convert_lua_to_reply(lua, script->out)) {
        kw_emulation_reject(script->run, "ERR the reply of a script on the lock prefix is limited to %d bytes",
                            KW_EMULATION_REPLY_MAX);
    }
    return 0;
}

static void run_script(struct kw_emulation_run *run, struct kw_emulation_script *script, struct kw_str *out) {
    size_t start = out->len;
    script->run = run;
    script->out = out;
    run->scripted = true;
    lua_State *lua = lua_newstate(allocate, script);
    KW_ASSERT(lua);
    int failed = lua_cpcall(lua, run_protected, script);
    if (failed && !script->aborted)
        kw_emulation_reject(run, "ERR a script on the lock prefix exceeded the memory limit and was aborted");
    lua_close(lua);
    kw_str_deinit(&script->reply);
    if (run->rejection.len > 0) out->len = start;
}

/* ---- commands ---- */

static bool read_keys(struct kw_emulation_script *script, const struct kw_emulation_call *call) {
    long long keys;
    if (!kw_emulation_command_parse_int(call, 2, &keys)) return false;
    if (keys < 0 || keys > (long long)call->argc - 3) {
        kw_str_resp_error(call->out, "ERR Number of keys can't be %s",
                          keys < 0 ? "negative" : "greater than number of args");
        return false;
    }
    script->keys = call->argv + 3;
    script->key_count = (unsigned)keys;
    script->args = script->keys + keys;
    script->arg_count = call->argc - 3 - (unsigned)keys;
    return true;
}

void kw_emulation_script_eval(struct kw_emulation_run *run, const struct kw_emulation_call *call) {
    struct kw_emulation_script script = {.text = call->argv[1]};
    if (!read_keys(&script, call)) return;
    if (script.text.len > KW_EMULATION_VALUE_MAX) {
        kw_emulation_reject(run, "ERR a script on the lock prefix is limited to %d bytes", KW_EMULATION_VALUE_MAX);
        return;
    }
    kw_digest_sha1_hex(script.text.data, script.text.len, script.sha1);
    run_script(run, &script, call->out);
}

void kw_emulation_script_evalsha(struct kw_emulation_run *run, const struct kw_emulation_call *call) {
    struct kw_emulation_script script = {0};
    struct kw_pages_table_item item;
    if (!read_keys(&script, call)) return;
    for (size_t i = 0; i < call->argv[1].len && i < KW_SHA1_HEX; i++) {
        char c = call->argv[1].data[i];
        script.sha1[i] = (char)(c >= 'A' && c <= 'F' ? c + ('a' - 'A') : c);
    }
    if (call->argv[1].len != KW_SHA1_HEX || !find_script(run->state, script.sha1, &item)) {
        kw_str_resp_error(call->out, "%s", KW_NOSCRIPT_ERROR);
        return;
    }
    script.text = (struct kw_arg){item.value, item.value_len};
    run_script(run, &script, call->out);
}
