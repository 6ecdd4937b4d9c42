/*
 * Prices the work of commands and scripts on the lock prefix. A work unit is roughly a nanosecond in the worst case.
 * Prices depend only on the request and the replicated state, so every member aborts a script at the same instruction.
 * They are part of the log format and must not change within a format level.
 *
 * One Lua instruction can do work that is proportional to its operands: it can concatenate or compare strings, parse a
 * string as a number, copy variable arguments, or follow a chain of colliding hash keys. The Lua API does not reveal
 * the next instruction. A hook therefore runs before every instruction and every call, and charges in advance for the
 * most that could be done with the values in the current frame, the script's constants and the size of its heap.
 *
 * Library functions pay for the rest through their cost rule (emulation_sandbox.c), and commands pay per key and byte
 * (emulation_store.c).
 */
#include <ctype.h>
#include <lua.h>
#include <string.h>

#include "lua/client_scripts/token.h"
#include "meta/locks/prefix/state/emulation_internal.h"

enum {
    ACCESS_WORK = 100,        /* an instruction, or a table access without collisions */
    HEAP_BYTES_PER_UNIT = 32, /* a collision chain cannot be longer than the heap allows */
    VALUE_WORK = 4,           /* a value in the frame */
    TEXT_BYTES_PER_UNIT = 8,  /* copying or comparing a string */
    DIGIT_WORK = 2,           /* parsing a string as a number */
    ZERO_BYTE_WORK = 10,      /* Lua compares strings in pieces, with two library calls per zero byte */
    SOURCE_BYTE_WORK = 20,    /* hashing, scanning and compiling a script */
    TOKEN_WORK = 60,
};

bool kw_emulation_meter_charge(struct kw_emulation_run *run, uint64_t work) {
    run->work += work;
    if (run->work > KW_EMULATION_WORK_MAX) {
        kw_emulation_reject(run,
                            "ERR a %s on the lock prefix exceeded the execution limit and was aborted. No changes were "
                            "made. Use the prefix only for locks",
                            run->scripted ? "script" : "command");
    }
    return run->rejection.len == 0;
}

void kw_emulation_meter_charge_script(struct lua_State *lua, double work) {
    struct kw_emulation_run *run = kw_emulation_script_of(lua)->run;
    bool affordable = work <= KW_EMULATION_WORK_MAX; /* false for NaN */
    kw_emulation_meter_charge(run, affordable ? (uint64_t)(work > 0 ? work : 0) : KW_EMULATION_WORK_MAX + 1);
    kw_emulation_script_check(lua);
}

double kw_emulation_meter_access_work(struct lua_State *lua) {
    const struct kw_emulation_script *script = kw_emulation_script_of(lua);
    size_t heap = script->used > script->sandbox_bytes ? script->used - script->sandbox_bytes : 0;
    size_t work = ACCESS_WORK + heap / HEAP_BYTES_PER_UNIT;
    return (double)work;
}

/* Returns the worst-case cost of one instruction on a string. Lua strings are NUL-terminated. */
static size_t string_work(const char *text, size_t len) {
    size_t blanks = (unsigned char)text[0] > '-' ? 0 : strspn(text, " \t\n\v\f\r+-");
    char first = text[blanks];
    bool numeric = isdigit((unsigned char)first) || first == '.' || strchr("nNiI", first); /* nan and inf */
    size_t work = len / TEXT_BYTES_PER_UNIT + (numeric ? len : blanks) * DIGIT_WORK;
    return memchr(text, '\0', len) ? work + len * ZERO_BYTE_WORK : work;
}

static size_t frame_work(lua_State *lua) {
    size_t work = 0, len;
    for (int i = lua_gettop(lua); i > 0 && work <= KW_EMULATION_WORK_MAX; i--) {
        work += VALUE_WORK;
        if (lua_type(lua, i) != LUA_TSTRING) continue;
        const char *text = lua_tolstring(lua, i, &len);
        work += string_work(text, len);
    }
    return work;
}

static void on_instruction(lua_State *lua, lua_Debug *at KW_UNUSED) {
    size_t operands = frame_work(lua) + kw_emulation_script_of(lua)->constant_work;
    kw_emulation_meter_charge_script(lua, kw_emulation_meter_access_work(lua) + (double)operands);
}

/* ---- source text ---- */

/* Returns true if the source text at `at` is a zero byte, or an escape sequence for one. */
static bool is_zero_byte(const char *at, const char *end) {
    if (*at != '\\') return *at == '\0';
    size_t digits = 0;
    for (at++; digits < 3 && at < end && isdigit((unsigned char)*at); at++, digits++) {
        if (*at != '0') return false;
    }
    return digits > 0;
}

/* Like string_work, for a literal with its escape sequences. It can be an operand without being in the frame. */
static size_t literal_work(const struct kw_lua_token *token) {
    size_t zeros = 0, span = 0, longest = 0; /* a span is a sequence of bytes that could be part of a number */
    for (const char *at = token->data, *end = at + token->len; at < end; at++) {
        unsigned char c = (unsigned char)*at;
        zeros += is_zero_byte(at, end);
        span = isalnum(c) || isspace(c) || c == '\\' || c == '.' || c == '_' ? span + 1 : 0;
        if (span > longest) longest = span;
    }
    return token->len / TEXT_BYTES_PER_UNIT + longest * 2 * DIGIT_WORK + zeros * ZERO_BYTE_WORK;
}

static bool is_one_of(const struct kw_lua_token *token, const char *const *names) {
    for (; *names; names++) {
        if (token->data[0] == (*names)[0] && kw_lua_token_is(token, *names)) return true;
    }
    return false;
}

struct source_counts {
    size_t tokens, jumps, symbols; /* symbols are names and literals */
    size_t literal_work;           /* the highest of any string literal */
};

static struct source_counts count_source(const struct kw_arg *source) {
    static const char *const jumps[] = {"and", "or", "elseif", "break", NULL};
    static const char *const keywords[] = {"do", "end", "function", "if", "local", "not", "return", "then", NULL};
    struct kw_lua_scan scan = {.at = source->data, .end = source->data + source->len};
    struct source_counts counts = {0};
    for (struct kw_lua_token token; (token = kw_lua_token_next(&scan)).kind != KW_LUA_END; counts.tokens++) {
        bool is_name = token.kind == KW_LUA_NAME;
        if (is_name && is_one_of(&token, jumps))
            counts.jumps++;
        else if (token.kind != KW_LUA_SYMBOL && !(is_name && is_one_of(&token, keywords)))
            counts.symbols++;
        size_t work = token.kind == KW_LUA_STRING ? literal_work(&token) : 0;
        if (work > counts.literal_work) counts.literal_work = work;
    }
    return counts;
}

/* The compiler takes quadratic time on a chain of jumps, and when symbols collide in a hash table. */
void kw_emulation_meter_charge_source(struct lua_State *lua, const struct kw_arg *source) {
    struct kw_emulation_script *script = kw_emulation_script_of(lua);
    struct source_counts counts = count_source(source);
    size_t linear = source->len * SOURCE_BYTE_WORK + counts.tokens * TOKEN_WORK;
    size_t quadratic = 2 * counts.jumps * counts.jumps + counts.symbols * counts.symbols / 2;
    kw_emulation_meter_charge_script(lua, (double)(linear + quadratic));
    script->constant_work = counts.literal_work + counts.symbols / 8;
}

void kw_emulation_meter_start(struct lua_State *lua, size_t argument_bytes) {
    struct kw_emulation_script *script = kw_emulation_script_of(lua);
    lua_gc(lua, LUA_GCCOLLECT, 0);
    script->sandbox_bytes = script->used > argument_bytes ? script->used - argument_bytes : 0;
    lua_sethook(lua, on_instruction, LUA_MASKCOUNT | LUA_MASKCALL, 1);
}
