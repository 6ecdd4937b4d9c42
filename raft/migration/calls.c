/*
 * See migration/calls.h. The spare has a field for each key, "EXPIRETIME DUMP", and the field "" with the target's run
 * id and the slot whose keys may have reached the target in part: the source still has these itself. -1: there is none.
 *
 * A node that is full lets a script write once it has deleted something, even what is not there. So that comes first.
 * At Valkey no script may call SETSLOT: it waits for its replicas there, which a script cannot.
 */
#include "raft/migration/calls.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/migration/plan.h"
#include "cluster/slot.h"
#include "lua/rewrite/events.h"
#include "raft/leader/expiry.h"

/* Where a slot moves, Redis 7.4 and 8.0 look for a key in the slot of the command before: PING has none. */
#define FRESH_SLOTS                                                                                                    \
    "local redis, node = redis, redis\n"                                                                               \
    "local function fresh(call) return function(...) node.call('PING') return call(...) end end\n"                     \
    "if node.REDIS_VERSION_NUM >= 0x70400 then\n"                                                                      \
    "  redis = {call = fresh(node.call), pcall = fresh(node.pcall), error_reply = node.error_reply}\n"                 \
    "end\n"

#define ON_TIME                                                                                                        \
    FRESH_SLOTS                                                                                                        \
    KW_EXPIRY_CHECK

static const char *const scripts[KW_SCRIPTS] = {
    [KW_SCRIPT_MEASURE] = ON_TIME
    "local room, limit, out, seen = tonumber(ARGV[2]), tonumber(ARGV[3]), {}, 0\n"
    "for i = 4, #ARGV do\n"
    "  local count = redis.call('CLUSTER', 'COUNTKEYSINSLOT', ARGV[i])\n"
    "  if #out > 0 and seen + count > room then break end\n"
    "  local largest, name, named = 0, '', ''\n"
    "  for _, key in ipairs(count > 0 and redis.call('CLUSTER', 'GETKEYSINSLOT', ARGV[i], limit) or {}) do\n"
    "    local size = redis.call('MEMORY', 'USAGE', key) or 0\n"
    "    if size > largest then largest, name = size, key end\n"
    "    if key:find('{db', 1, true) == 1 then named = key end\n"
    "  end\n"
    "  seen = seen + count\n"
    "  for _, value in ipairs({tonumber(ARGV[i]), count, largest, name, named}) do out[#out + 1] = value end\n"
    "end\n"
    "return out",
    [KW_SCRIPT_BEGIN] = ON_TIME "local state = redis.pcall('HGET', ARGV[2], '')\n"
                                "if type(state) == 'table' and state.err:find('LOCKED') then return state end\n"
                                "if type(state) ~= 'table' then\n" /* also where nothing changes: WAIT needs a write */
                                "  redis.pcall('HDEL', ARGV[2], ARGV[2])\n"
                                "  redis.pcall('HSET', ARGV[2], '', state or ARGV[3] .. ' -1')\n"
                                "end\n"
                                "if type(state) ~= 'string' or state == ARGV[3] .. ' -1' then return {} end\n"
                                "return redis.call('HGETALL', ARGV[2])",
    /* The reservation keeps new transactions out of the window, so that a busy slot cannot starve the migration. */
    [KW_SCRIPT_MARK] =
        ON_TIME "local slots, locked, stuck, marked = {}, {}, {}, {}\n"
                "for i = 3, #ARGV, 2 do slots[#slots + 1] = ARGV[i] end\n"
                "redis.pcall('KW.ENTER', 1, 100, unpack(slots))\n"
                "for i = 3, #ARGV, 2 do\n"
                "  local found = redis.pcall('EXISTS', 'keyway:{' .. ARGV[i + 1] .. '}locks')\n"
                "  if found == 1 or type(found) == 'table' and found.err:find('LOCKED') then\n"
                "    locked[#locked + 1] = tonumber(ARGV[i])\n"
                "    local missing = redis.pcall('EXISTS', 'keyway:{' .. ARGV[i + 1] .. '}tmp:0')\n"
                "    if type(missing) == 'table' and not missing.err:find('LOCKED') then\n"
                "      stuck[#stuck + 1] = tonumber(ARGV[i])\n"
                "    end\n"
                "  elseif type(found) == 'table' then\n"
                "    marked[#marked + 1] = tonumber(ARGV[i])\n"
                "  end\n"
                "end\n"
                "if #locked == 0 and ARGV[2] ~= '' then\n"
                "  for _, slot in ipairs(slots) do redis.call('CLUSTER', 'SETSLOT', slot, 'MIGRATING', ARGV[2]) end\n"
                "end\n"
                "return {locked, stuck, marked}",
    [KW_SCRIPT_EMPTY] = ON_TIME "local empty = {}\n"
                                "for i = 2, #ARGV do\n"
                                "  local count = redis.call('CLUSTER', 'COUNTKEYSINSLOT', ARGV[i])\n"
                                "  if count == 0 then empty[#empty + 1] = tonumber(ARGV[i]) end\n"
                                "end\n"
                                "return empty",
    [KW_SCRIPT_SEND] = ON_TIME
    "local spare, run, most, room = ARGV[2], ARGV[3], tonumber(ARGV[7]), tonumber(ARGV[8])\n"
    "local head = {'MIGRATE', ARGV[4], ARGV[5], '', 0, ARGV[6], 'COPY', 'REPLACE'}\n"
    "for word in string.gmatch(ARGV[9], '\\n([^\\n]+)') do head[#head + 1] = word end\n"
    "head[#head + 1] = 'KEYS'\n"
    "local old, moved, bytes, expiries, sent = redis.pcall('HKEYS', spare), 0, 0, {}, {}\n"
    "local safe = not old.err and #old > 0\n"
    "for i = #old, 1, -1 do if old[i] == '' then table.remove(old, i) end end\n"
    "if safe then redis.call('HDEL', spare, spare, unpack(old)) end\n"
    /* Redis 7.0 skips a key that expires during MIGRATE, and UNLINK would then delete it without an "expired" event. */
    "local function expires_soon(key)\n"
    "  local ttl = tonumber(redis.pcall('PTTL', key)) or -1\n"
    "  return ttl >= 0 and ttl < 20\n"
    "end\n"
    "local function send(slot, keys)\n"
    "  local migrate, copies, live = {unpack(head)}, {'', run .. ' ' .. slot}, {}\n"
    "  for _, key in ipairs(keys) do\n"
    "    if moved >= most or bytes >= room then break end\n"
    "    if key ~= spare and not (muted and expires_soon(key)) then\n"
    "      local dump = redis.pcall('DUMP', key)\n"
    "      if type(dump) == 'string' then\n" /* else it has expired: only MIGRATE can take it away */
    "        local at = redis.call('PEXPIRETIME', key)\n"
    "        at = at < 0 and '-1' or string.format('%.0f', at)\n"
    "        if at ~= '-1' then expiries[#expiries + 1], expiries[#expiries + 2] = key, at end\n"
    "        copies[#copies + 1], copies[#copies + 2], live[#live + 1] = key, at .. ' ' .. dump, key\n"
    "        sent[#sent + 1] = #key .. ':' .. key\n"
    "        bytes = bytes + (#dump > 256 and redis.call('MEMORY', 'USAGE', key) or #dump)\n" /* a dump is compressed */
    "      end\n"
    "      migrate[#migrate + 1], moved = key, moved + 1\n"
    "    end\n"
    "  end\n"
    "  if #migrate == #head then return end\n"
    "  if safe then redis.call('HSET', spare, unpack(copies)) end\n"
    "  redis.call(unpack(migrate))\n"
    "  if #live > 0 then redis.call('UNLINK', unpack(live)) end\n"
    "end\n"
    "local at = 10\n"
    "while ARGV[at] do\n"
    "  if moved > 0 and moved + redis.call('CLUSTER', 'COUNTKEYSINSLOT', ARGV[at]) > most then break end\n"
    "  send(ARGV[at], redis.call('CLUSTER', 'GETKEYSINSLOT', ARGV[at], most + 1))\n"
    "  if moved >= most or bytes >= room then break end\n"
    "  at = at + 1\n"
    "end\n"
    "if safe then redis.call('HSET', spare, '', run .. ' -1') end\n"
    "return {moved, bytes, expiries, tonumber(ARGV[at] or ARGV[at - 1] + 1), table.concat(sent)}",
    /* An expiry time in the past would delete the key without an "expired" event. */
    [KW_SCRIPT_EXACT] =
        ON_TIME "for i = 3, #ARGV, 2 do\n"
                "  local off = math.abs(redis.call('PEXPIRETIME', ARGV[i]) - ARGV[i + 1])\n"
                "  if muted and tonumber(ARGV[i + 1]) < now[1] * 1000 + now[2] / 1000 + 100 then off = 0 end\n"
                "  if off > 0 and off <= tonumber(ARGV[2]) then redis.call('PEXPIREAT', ARGV[i], ARGV[i + 1]) end\n"
                "end",
    [KW_SCRIPT_TOUCH] = ON_TIME "redis.call('SET', ARGV[2], '') return redis.call('DEL', ARGV[2])",
    [KW_SCRIPT_CLEAR] =
        ON_TIME "local there = redis.pcall('EXISTS', ARGV[2]) == 1\n"
                "local left = there and -1 or 0\n"
                "for i = 3, #ARGV do left = left + redis.call('CLUSTER', 'COUNTKEYSINSLOT', ARGV[i]) end\n"
                "if there and left == 0 then redis.call('DEL', ARGV[2]) end\n"
                "return left",
    [KW_SCRIPT_REPAIR] =
        ON_TIME "local function dumped_here(dump)\n" /* nodes differ in compression and in the order of members */
                "  redis.call('DEL', ARGV[2])\n"
                "  redis.call('RESTORE', ARGV[2], 0, dump)\n"
                "  return redis.call('DUMP', ARGV[2]), redis.call('DEL', ARGV[2])\n"
                "end\n"
                "for i = 3, #ARGV, 3 do\n"
                "  local key, expire, dump = ARGV[i + 1], string.match(ARGV[i + 2], '^(%-?%d+) (.*)$')\n"
                "  if ARGV[i] == 'failed' then\n"
                "    if redis.call('DUMP', key) == dumped_here(dump) then redis.call('DEL', key) end\n"
                "  elseif redis.call('EXISTS', key) == 0 then\n"
                "    redis.call('RESTORE', key, expire == '-1' and 0 or expire, dump, 'ABSTTL')\n"
                "  end\n"
                "end\n"
                "return 'OK'",
    /* For a slot that it imports a node writes to all others at once, which keeps each of them busy. Once is enough. */
    [KW_SCRIPT_TAKE] = KW_EXPIRY_CHECK "for i = 3, #ARGV do\n"
                                       "  if i < #ARGV then redis.call('CLUSTER', 'SETSLOT', ARGV[i], 'STABLE') end\n"
                                       "  redis.call('CLUSTER', 'SETSLOT', ARGV[i], 'NODE', ARGV[2])\n"
                                       "end",
    [KW_SCRIPT_BUMP] = KW_EXPIRY_BUMP,
    [KW_SCRIPT_MARKER] = "return publish_marker(ARGV[2]) and 1 or 0",
};

/* ---- a command */

void kw_move_call_deinit(struct kw_move_call *call) {
    kw_str_deinit(&call->bytes);
    kw_free(call->lens);
    *call = (struct kw_move_call){0};
}

void kw_move_call_word(struct kw_move_call *call, const void *word, size_t len) {
    if ((call->count & (call->count + 1)) == 0) { /* room for twice as many, and one */
        call->lens = kw_realloc(call->lens, (2 * (size_t)call->count + 2) * sizeof(*call->lens));
    }
    kw_str_append(&call->bytes, word, len);
    call->lens[call->count++] = len;
}

void kw_move_call_text(struct kw_move_call *call, const char *text) {
    kw_move_call_word(call, text, strlen(text));
}

void kw_move_call_number(struct kw_move_call *call, long long number) {
    char text[24];
    snprintf(text, sizeof(text), "%lld", number);
    kw_move_call_text(call, text);
}

void kw_move_call_slots(struct kw_move_call *call, const struct kw_slot_set *slots) {
    unsigned slot = kw_slot_set_next(slots, 0);
    for (; slot < KW_SLOT_COUNT; slot = kw_slot_set_next(slots, slot + 1)) kw_move_call_number(call, slot);
}

int kw_move_call_send(struct kw_move_call *call, struct kw_control_link *link, kw_control_link_reply_fn *fn,
                      void *ctx) {
    const char **argv = (const char **)kw_calloc(call->count, sizeof(char *));
    const char *at = call->bytes.data;
    for (unsigned i = 0; i < call->count; i++) {
        argv[i] = at;
        at += call->lens[i];
    }
    int err = kw_control_link_command(link, fn, ctx, (int)call->count, argv, call->lens);
    kw_free((void *)argv);
    kw_move_call_deinit(call);
    return err;
}

/* ---- the scripts and their words */

void kw_move_call_script(struct kw_move_call *call, enum kw_move_script script, const struct kw_probe *node) {
    kw_move_call_text(call, "EVAL");
    struct kw_str text = {0};
    /* These two run before the window is marked, when the module may still reject keyed calls in its slots. */
    if (node->info.has_module && (script == KW_SCRIPT_MEASURE || script == KW_SCRIPT_BEGIN))
        kw_str_append_text(&text, "redis.pcall('KW.ENTER')\n");
    /* These use the clients' keys, which must not cause keyspace notifications. */
    bool muted = script == KW_SCRIPT_SEND || script == KW_SCRIPT_EXACT || script == KW_SCRIPT_REPAIR;
    if (muted || script == KW_SCRIPT_MARKER) kw_str_append_text(&text, kw_events_text);
    kw_str_printf(&text, muted ? "return with_marker('mute', function(muted)\n%s\nend)" : "%s", scripts[script]);
    kw_move_call_word(call, text.data, text.len);
    kw_str_deinit(&text);
    kw_move_call_text(call, "0");
    kw_move_call_number(call, kw_expiry_us(node, KW_MOVE_EXPIRE_MS));
}

void kw_move_spare(char out[40], unsigned first_slot) {
    /* As the token of a lock that has no name. */
    snprintf(out, 40, "keyway:fence:{%.*s}", (int)KW_SLOT_TAG_LEN, kw_slot_tag(first_slot));
}

void kw_move_call_login(struct kw_move_call *call, const struct kw_control_link_auth *auth) {
    enum { SLOWLOG_SHOWS = 128 };
    struct kw_str words = {0};
    kw_str_printf(&words, "%*s", SLOWLOG_SHOWS, "");
    if (auth && auth->password && auth->password[0]) {
        bool named = auth->user && auth->user[0];
        kw_str_printf(&words, named ? "\nAUTH2\n%s\n%s" : "\nAUTH%s\n%s", named ? auth->user : "", auth->password);
    }
    kw_move_call_word(call, words.data, words.len);
    kw_str_deinit(&words);
}

/* The field "" of the spare. */
static const redisReply *state_of(const redisReply *spare) {
    for (size_t i = 0; i + 1 < spare->elements; i += 2) {
        if (spare->element[i]->len == 0) return spare->element[i + 1];
    }
    return NULL;
}

unsigned kw_move_call_repairs(struct kw_move_call *call, const redisReply *spare, const char *run) {
    const redisReply *state = spare->type == REDIS_REPLY_ARRAY ? state_of(spare) : NULL;
    const char *blank = state && state->type == REDIS_REPLY_STRING ? strchr(state->str, ' ') : NULL;
    if (!blank) return 0;
    bool same = strlen(run) == (size_t)(blank - state->str) && memcmp(state->str, run, strlen(run)) == 0;
    long failed = strtol(blank + 1, NULL, 10);
    unsigned count = 0;
    for (size_t i = 0; i + 1 < spare->elements; i += 2) {
        const redisReply *key = spare->element[i], *value = spare->element[i + 1];
        bool in_part = (long)kw_slot_of_key(key->str, key->len) == failed;
        if (key->len == 0 || (same && !in_part)) continue;
        kw_move_call_text(call, in_part ? "failed" : "lost");
        kw_move_call_word(call, key->str, key->len);
        kw_move_call_word(call, value->str, value->len);
        count++;
    }
    return count;
}
