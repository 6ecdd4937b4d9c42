/*
 * Runs real coordinators, module steps and the hop script against the model nodes in txn_sim/model.lua, under a fake
 * clock. Steps are lost, or arrive after their own retry. Coordinators crash and stall, primaries fail over and lose
 * unreplicated writes, and slots migrate. Every transaction must run exactly once or not at all, in a strictly
 * serializable order, and leave nothing behind. Each mutation removes one rule of the protocol, and must cause a
 * violation.
 *
 * Each write's reply names the run of the step that produced it, and a client must get only those of surviving runs.
 *
 * A transaction on one shard runs again if a node reports that it has lost the step's mark, unless its client has left.
 *
 * A script with an undeclared key is undone until it finishes on copies or holds the token. None may wait forever.
 *
 * In some worlds, batches are merged, and are canceled at any moment. Their members then merge again, or run alone. In
 * others, scripts run on copies of their keys, alone or merged. A node skips merged scripts after one that hops or
 * seems slow.
 *
 * In some worlds, keys expire. No key may do so in the middle of a transaction, or lose its expiry time. A step that is
 * repeated after a failover can then have another result, and the client must get the one that lasts.
 *
 * Some clients in those worlds watch their keys, which must then last from the check until the writes. Scripts can also
 * be limiters, whose hash fields must not expire between hops, and which must never find a time after their own TIME.
 *
 * In some worlds, nodes evict locks, records, tombstones and clients' keys. Every transaction must still run exactly
 * once. No key may outlive its evicted lock, or return from an eviction before its lock is released.
 *
 * In some worlds, scripts end with a loop that prefetches members and defers writes, or that becomes a coroutine.
 * Some of those loops sort their list first. In other worlds, a script reads for so long that it can time out just
 * before its first write, while a recovery may be ahead of its coordinator.
 *
 * In some worlds, one write of the first transaction kills its node. That must happen only twice, and once more each
 * time that an operator retries it. Unless nodes also fail at random, no other transaction may be parked. Some of
 * these worlds allow the automatic retry, which adds one death, unless the write hangs its node.
 *
 *   test_txn_sim FIRST_SEED [COUNT]    runs only these seeds, and traces the steps if there is just one
 *
 * With these arguments, it also prints a digest of each seed's calls, replies and summaries. A change that keeps the
 * coordinator's behavior must keep the digests.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <lauxlib.h>
#include <lua.h>
#include <lualib.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/catalog/command.h"
#include "cluster/slot.h"
#include "cluster/txn/state/state.h"
#include "cluster/txn/txn.h"
#include "lua/client_scripts/script.h"
#include "lua/registry/script_registry.h"
#include "lua/scripts/embedded.h"
#include "module/lib/key.h"
#include "module/lib/reply.h"
#include "module/server/api.h"
#include "module/txn/locks/eviction_guard.h"
#include "module/txn/program/hop_call.h"
#include "module/txn/protocol/step_dispatch.h"

enum { SHARDS = 3, KEYS = 5, PROXIES = 2, TRANSACTIONS = 8, MAX_MEMBERS = 4, MAX_RUNS = 64, MAX_MESSAGES = 256 };
enum { SEEDS = 350, MAX_MUTATION_SEEDS = 2000 };
enum { MAX_STEP_BYTES = 3072 }; /* only the journal of a script that hops forever makes a step larger */
enum { MAX_LOOP_STEP_BYTES = 16384, MIN_REPLAYED_HOPS = 2 };
enum { MS = 1000, SWEEP_US = 200 * MS, FAULTS_END_US = 3000 * MS, END_US = 15000 * MS, START_WALL_MS = 1000000 };
enum { LAST_STEP_PERIOD = 12 }; /* one world in this many has `loses_last_steps` */
enum { TIMEOUT_US = 2000 * MS };

static const char *const keys[KEYS] = {"p:{a}1", "q:{a}2", "p:{b}1", "p:{c}1", "q:{d}1"};
static const char stream[] = "p:{c}stream"; /* model.lua has the same name */

/* model.lua describes what a transaction writes. The second key is either declared or an argument. */
#define WRITE_SCRIPT                                                                                                   \
    "redis.call('APPEND', KEYS[1], ARGV[1]) "                                                                          \
    "redis.pcall('APPEND', KEYS[2] or ARGV[2], ARGV[1]) "                                                              \
    "if ARGV[1] % 3 == 0 then math.random() end " /* is journaled too */                                               \
    "return redis.call('APPEND', KEYS[1], ARGV[1])"
/* ECHO is journaled, so it keeps the ID that the first hop has seen, as a write on the home shard would. */
#define STREAM_SCRIPT                                                                                                  \
    "local id = redis.call('ECHO', redis.call('XADD', KEYS[3], 'MAXLEN', '~', '99', '*', 'n', ARGV[1])) "              \
    "local length = (function() " WRITE_SCRIPT " end)() "                                                              \
    "redis.call('XADD', KEYS[3], '*', 'id', id) return length"
/* Finishes on its home shard. */
#define HOME_READ_SCRIPT "return redis.call('GET', KEYS[1]) or ''"
#define READ_SCRIPT      "return {redis.call('GET', KEYS[1]) or '', redis.call('GET', KEYS[2]) or ''}"

/* Adds a loop on other keys in the same slots. See check_loops(). */
#define WITH_LOOP(loop)                                                                                                \
    "local reply, first, second = (function() " WRITE_SCRIPT " end)(), KEYS[1], KEYS[2] or ARGV[2] "                   \
    "redis.call('GET', second) " loop " return reply"
#define MEMBER_LOOP                                                                                                    \
    "local runs = {} "                                                                                                 \
    "for i, member in ipairs(redis.call('LRANGE', first, 0, -1)) do for _, key in ipairs({first, second}) do "         \
    "  local count = redis.call('HINCRBY', key .. ':counts', member, 1) "                                              \
    "  runs[key] = runs[key] or count "                                                                                \
    "  local expected = member == 'twice' and 2 * runs[key] - i % 2 or runs[key] "                                     \
    "  local changes = redis.call(i % 2 == 1 and 'SADD' or 'SREM', key .. ':marks', 'odd') "                           \
    "  if count ~= expected or changes ~= 1 then reply = {err = 'ERR a loop got a wrong reply'} end "                  \
    "end end"
#define LONG_LOOP                                                                                                      \
    "for _ = 1, 8 do "                                                                                                 \
    "  redis.call('GET', first) "                                                                                      \
    "  redis.call('RPUSH', second .. ':pushed', ARGV[1]) "                                                             \
    "  redis.call('HINCRBY', first .. ':taken', ARGV[1], 1) "                                                          \
    "  redis.call('GET', second) "                                                                                     \
    "end"

#define SORTED_LOOP                                                                                                    \
    "local members, runs = {}, {} "                                                                                    \
    "for i, member in ipairs(redis.call('LRANGE', first .. ':shuffled', 0, -1)) do "                                   \
    "  if i % 3 == 0 then members[i / 3] = member end "                                                                \
    "end "                                                                                                             \
    "table.sort(members) "                                                                                             \
    "for _, member in ipairs(members) do for _, key in ipairs({first, second}) do "                                    \
    "  local count = redis.call('HINCRBY', key .. ':sorted', member, 1) "                                              \
    "  runs[key] = runs[key] or count "                                                                                \
    "  if count ~= runs[key] then reply = {err = 'ERR a sorted loop got a wrong reply'} end "                          \
    "end end"
/* Its loop avoids KEYS, or a hop would prefetch the other arguments, whose slots the model lacks. */
#define SLOW_SCRIPT                                                                                                    \
    "for _ = 1, tonumber(ARGV[1]) <= 2 and 34 or 0 do "                                                                \
    "  redis.call('GET', '{a}x') "                                                                                     \
    "  redis.call('GET', '{b}x') "                                                                                     \
    "end " WRITE_SCRIPT

#define LIMITER                                                                                                        \
    "local count = redis.call('HINCRBY', first .. ':window', 'calls', 1) "                                             \
    "if count == 1 then redis.call('HPEXPIREAT', first .. ':window', now + 3, 'FIELDS', 1, 'calls') end "              \
    "local last = redis.call('HINCRBY', second .. ':bucket', 'time', 0) "                                              \
    "if last > now then reply = {err = 'ERR a script found a later time'} end "                                        \
    "redis.call('HINCRBY', second .. ':bucket', 'time', now - last) "                                                  \
    "if redis.call('HINCRBY', first .. ':window', 'calls', 1) ~= count + 1 then "                                      \
    "  reply = {err = 'ERR a field expired in the middle of a script'} "                                               \
    "end"
#define LIMITER_SCRIPT                                                                                                 \
    "local time = redis.call('TIME') local now = time[1] * 1000 + math.floor(time[2] / 1000) " WITH_LOOP(LIMITER)

enum loops { NO_LOOPS, MEMBER_LOOPS, LONG_LOOPS, LIMITERS, SORTED_LOOPS, SLOW_SCRIPTS };
static const char *const write_scripts[] = {WRITE_SCRIPT,   WITH_LOOP(MEMBER_LOOP), WITH_LOOP(LONG_LOOP),
                                            LIMITER_SCRIPT, WITH_LOOP(SORTED_LOOP), SLOW_SCRIPT};

enum workload { BATCH, DECLARED, UNDECLARED, UNDECLARED_WITH_TOKEN, READ, HOME_READ, WORKLOAD_COUNT };

struct client {
    enum workload workload;
    const char *first, *second;
    uint64_t start_us; /* UINT64_MAX once it has started */
    struct kw_str reply;
    bool is_replicated, writes_stream;
    uint64_t sent_us, replied_us; /* the first is that of its first run */
    bool is_multi, may_merge, watches;
    struct kw_txn_history history;
    unsigned run_number;                 /* of its latest run */
    size_t first_command, command_count; /* in that run's program */
};

struct run {
    struct kw_txn *txn;    /* NULL: this entry is free */
    struct client *client; /* NULL for a recovery and for a merged batch */
    unsigned number, proxy, outstanding, lost_runs;
    uint64_t stalled_until_us;
    uint64_t deadline_us; /* after which it must not start an attempt; 0 once it has committed, and in a recovery */
    bool crashed, has_verified;
};

enum stage { UNUSED, TO_NODE, REPLICATING, TO_PROXY };

struct message {
    enum stage stage;
    uint64_t due_us;
    struct run *run; /* NULL if the step was already reported as lost */
    struct kw_txn_call *call;
    char sha1[KW_SHA1_HEX + 1];
    const char *command;
    struct kw_str args, reply; /* an empty reply means that it was lost */
    unsigned shard, mark;      /* the mark is unique, or 0 */
    bool is_unconfirmed;       /* the reply has reached the proxy, but the replica has not confirmed the step */
};

static struct world {
    uint64_t random, now_us, sweep_us;
    uint8_t owner[KW_SLOT_COUNT], known_owner[KW_SLOT_COUNT]; /* the proxies learn of a migration later */
    struct client clients[TRANSACTIONS];
    struct run runs[MAX_RUNS];
    struct message messages[MAX_MESSAGES];
    unsigned run_count, mark_count;
    enum kw_repeat_risk script_risk;
    struct kw_step_node nodes[SHARDS]; /* the current primaries */
    struct kw_attempt_record files[SHARDS];
    enum loops loops;
    unsigned replayed_hops;
    bool restarts;     /* a failed primary returns with its file, instead of being replaced */
    bool retries_once; /* the shards have had their replicas for long enough */
    struct kw_hang_log hangs[SHARDS];
    bool has_volatile_keys, has_evictable_locks, evicts;
    struct kw_eviction_guard guards[SHARDS];
    unsigned processes;
    bool loses_last_steps; /* often, and has few other faults */
    bool lacks_marks;      /* the links have not registered for marks */
    bool durable, hops_forever, fails_over, copies_keys;
    struct {
        char name[KW_TXN_NAME_SIZE + 2]; /* the part of its IDs that all attempts share */
        bool exists, was_aborted;
        bool was_uncommitted; /* at the last death */
        enum { CRASHES, HANGS, HANGS_AND_LOSES_DISK, HANGS_AND_IS_REMOVED, EFFECT_COUNT } effect;
        unsigned deaths, retries, shard; /* `shard` had the last death */
        unsigned early_requests;         /* for the automatic retry, before the operator acts */
    } killer;
    const char *violation;
} world;

static struct {
    unsigned steps, recoveries, retries, automatic_retries, aborts;
    unsigned early_replies, cancellations, orphaned_members, awaited, owed; /* of merged batches */
    unsigned finished_on_copies, left_copies, merged_scripts, skipped_scripts;
    unsigned undone_steps, finished_after_undo, needed_token;
    unsigned restored_keys;
    unsigned lost_by_mark, survived_by_mark;
    unsigned verified_batches, verified_scripts; /* that got their replies after the step `verify` */
    unsigned overdue_scripts, runner_hops;
    unsigned early_releases; /* `apply` steps that only release unwritten slots */
} totals;
/* Protocol rules that the test breaks while delivering calls. */
static enum sabotage {
    NONE,
    HOME_RELEASED_LAST,
    NO_WAIT,
    ONLY_WRITES_WAIT,
    SILENCE_IGNORED,
    CANCELED_LATE,
    TIMEOUT_RESTARTED,
    START_UNSAVED,
    HANG_UNLOGGED,
    UNGUARDED_PROMOTION,
    UNVERIFIED,
    RUN_UNCOUNTED,
    UNCONFIRMED_TRUSTED,
    ASSUMED_LOST,
    ASSUMED_SURVIVED,
    LATE_STEP_KEPT,
    HISTORY_DROPPED
} sabotage;
static lua_State *lua;
static struct kw_script_registry *scripts;
static struct kw_script_cache *cache;
static unsigned used_slots[KEYS + 1]; /* of the keys and the tokens */
static bool tracing, prints_digests;
static struct kw_str history; /* of the current seed, for its digest */

static unsigned random_below(unsigned limit) {
    world.random = world.random * 6364136223846793005ULL + 1442695040888963407ULL;
    return (unsigned)(world.random >> 33) % limit;
}

static bool occurs(unsigned percent) {
    return world.now_us < FAULTS_END_US && random_below(100) < percent;
}

static bool fault_occurs(unsigned percent) {
    return occurs(world.loses_last_steps ? percent / 10 : percent);
}

static uint64_t after(unsigned max_delay_us) {
    return world.now_us + 1 + random_below(max_delay_us);
}

static struct kw_txn_time now(void) {
    return (struct kw_txn_time){world.now_us, START_WALL_MS + (long long)(world.now_us / MS), 0,
                                world.now_us / MS % 8 == 7};
}

static struct kw_arg arg_of(const char *text) {
    return (struct kw_arg){text, strlen(text)};
}

static unsigned slot_of(const char *key) {
    return kw_slot_of_key(key, strlen(key));
}

/* ---- The model */

static int lua_slot_of(lua_State *state) {
    lua_pushinteger(state, slot_of(lua_tostring(state, 1)));
    return 1;
}

static int lua_shard_of(lua_State *state) {
    lua_pushinteger(state, world.owner[lua_tointeger(state, 1)]);
    return 1;
}

static int lua_now_ms(lua_State *state) {
    lua_pushinteger(state, now().wall_ms);
    return 1;
}

/* ---- The server functions of the module's steps. The model has no reservations, pauses or memory limit. */

/* The steps log only a failed assertion. */
static void log_and_abort(rm_context *context KW_UNUSED, const char *level KW_UNUSED, const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    vfprintf(stderr, format, arguments);
    va_end(arguments);
    abort();
}

rm_api rm = {.Alloc = malloc, .Free = free, .Log = log_and_abort};
static struct kw_str step_reply;
static struct kw_step *paused_step;
static struct kw_step_server server; /* see connect_server() */
static struct kw_step_node *running_node;
static int64_t watched_hash; /* what the watchdog would have seen during the last write of a client */

static struct kw_eviction_guard *running_guard(void) {
    return &world.guards[running_node - world.nodes];
}

static struct kw_text server_call(struct kw_arena *arena, struct kw_text_list argv, unsigned flags KW_UNUSED) {
    struct kw_text result;
    if (kw_text_is(argv.items[0], "append")) watched_hash = running_node->running;
    luaL_checkstack(lua, (int)argv.count + 1, NULL);
    lua_getglobal(lua, "server_call");
    for (size_t i = 0; i < argv.count; i++) lua_pushlstring(lua, argv.items[i].data, argv.items[i].len);
    lua_call(lua, (int)argv.count, 1);
    result.data = lua_tolstring(lua, -1, &result.len);
    result = kw_arena_copy(arena, result);
    lua_pop(lua, 1);
    if (argv.count > 1 && kw_text_is(argv.items[0], "set")) kw_eviction_guard_on_change(running_guard(), argv.items[1]);
    return result;
}

static long long call_for_integer(struct kw_text_list argv) {
    struct kw_arena arena = {0};
    long long integer = kw_reply_head(server_call(&arena, argv, 0)).integer;
    kw_arena_deinit(&arena);
    return integer;
}

static const struct kw_server_command *server_describe(struct kw_text_list argv) {
    static const struct kw_server_command commands[] = {
        {.name = {"get", 3}, .arity = 2, .first_key = 1, .last_key = 1, .key_step = 1},
        {.name = {"append", 6}, .arity = 3, .first_key = 1, .last_key = 1, .key_step = 1, .writes = true},
        {.name = {"xadd", 4}, .arity = -5, .first_key = 1, .last_key = 1, .key_step = 1, .writes = true},
        {.name = {"lrange", 6}, .arity = 4, .first_key = 1, .last_key = 1, .key_step = 1},
        {.name = {"hget", 4}, .arity = 3, .first_key = 1, .last_key = 1, .key_step = 1, .uses_hash = true},
        {.name = {"hpexpireat", 10},
         .arity = -6,
         .first_key = 1,
         .last_key = 1,
         .key_step = 1,
         .writes = true,
         .uses_hash = true},
        {.name = {"hincrby", 7},
         .arity = 4,
         .first_key = 1,
         .last_key = 1,
         .key_step = 1,
         .writes = true,
         .uses_hash = true},
        {.name = {"sadd", 4}, .arity = 3, .first_key = 1, .last_key = 1, .key_step = 1, .writes = true},
        {.name = {"srem", 4}, .arity = 3, .first_key = 1, .last_key = 1, .key_step = 1, .writes = true},
        {.name = {"rpush", 5}, .arity = 3, .first_key = 1, .last_key = 1, .key_step = 1, .writes = true},
        {.name = {"time", 4}, .arity = 1},
        {.name = {"echo", 4}, .arity = 2}};
    const struct kw_server_command *command = commands;
    while (!kw_text_is(argv.items[0], command->name.data)) assert_true(++command < commands + KW_ARRAY_LEN(commands));
    return command;
}

static struct kw_text server_get_field(struct kw_arena *arena, struct kw_text hash, struct kw_text field) {
    struct kw_reply_token value = kw_reply_head(server_call(arena, KW_LIST(KW_TEXT("HGET"), hash, field), 0));
    return value.type == '$' ? value.text : (struct kw_text){0};
}

static struct kw_text_list server_get_fields(struct kw_arena *arena, struct kw_text hash) {
    return kw_reply_strings(arena, server_call(arena, KW_LIST(KW_TEXT("HGETALL"), hash), 0));
}

/* The model evicts pinned keys too. */
static bool server_pin(struct kw_text key) {
    return call_for_integer(KW_LIST(KW_TEXT("EXISTS"), key)) == 1;
}

static bool server_remove(struct kw_text key) {
    kw_eviction_guard_on_removal(running_guard(), key);
    return call_for_integer(KW_LIST(KW_TEXT("UNLINK"), key)) == 0;
}

static bool server_set_fields(struct kw_text hash, struct kw_text_list pairs) {
    bool is_new = world.evicts && !server_pin(hash);
    for (const struct kw_text *pair = pairs.items; pair < pairs.items + pairs.count; pair += 2) {
        (void)call_for_integer(pair[1].data ? KW_LIST(KW_TEXT("HSET"), hash, pair[0], pair[1])
                                            : KW_LIST(KW_TEXT("HDEL"), hash, pair[0]));
    }
    kw_eviction_guard_on_fields(running_guard(), hash, pairs, is_new);
    return true;
}

static bool server_set_expiry(struct kw_text key, long long at_ms) {
    struct kw_arena arena = {0};
    struct kw_text command = at_ms == KW_NO_EXPIRY ? KW_TEXT("PERSIST") : KW_TEXT("PEXPIREAT");
    (void)call_for_integer(KW_LIST(command, key, kw_arena_integer(&arena, at_ms)));
    kw_arena_deinit(&arena);
    return true;
}

static bool server_has_locks(int slot) {
    for (unsigned i = 0; i <= KEYS; i++) {
        if (slot == (int)used_slots[i]) return true;
    }
    return false;
}

static struct kw_key_info server_inspect(struct kw_text key) {
    struct kw_arena arena = {0};
    struct kw_text_list fields = kw_reply_elements(&arena, server_call(&arena, KW_LIST(KW_TEXT("INSPECT"), key), 0));
    assert_int_equal(fields.count, 3);
    struct kw_key_info info = {(enum kw_key_type)kw_reply_head(fields.items[0]).integer, world.loops == LIMITERS,
                               kw_reply_head(fields.items[1]).integer, kw_reply_head(fields.items[2]).integer};
    kw_arena_deinit(&arena);
    return info;
}

/* clang-format off */
static bool server_sends_notifications(void) { return true; }
static bool server_is_valkey(void) { return false; }
static bool server_evict(struct kw_text key) { return call_for_integer(KW_LIST(KW_TEXT("EVICT"), key)) == 0; }
static long long server_get_expiry(struct kw_text key) { return call_for_integer(KW_LIST(KW_TEXT("PEXPIRETIME"), key)); }
static struct kw_text server_update_name(struct kw_arena *arena, struct kw_text key) {
    (void)arena;
    return key;
}

static bool server_is_blocked(struct kw_text key, bool has_started) {
    (void)key, (void)has_started;
    return false;
}

static bool server_may_have_field_ttls(void) { return world.loops == LIMITERS; }
static bool server_is_stable(int slot KW_UNUSED) { return false; }
static bool server_unblock(struct kw_text key KW_UNUSED, bool as_destination KW_UNUSED) { return true; }
static struct kw_text server_check_memory(struct kw_arena *arena KW_UNUSED, int slot KW_UNUSED) { return KW_TEXT(""); }
static bool server_has_evictable_locks(void) { return world.has_evictable_locks; }
static const char *server_obstacle(bool reserved KW_UNUSED) { return NULL; }
static void server_reserve(int slot KW_UNUSED, uint64_t since_ms KW_UNUSED, uint64_t ttl_ms KW_UNUSED) {}
static bool server_is_reserved(int slot KW_UNUSED, uint64_t since_ms KW_UNUSED) { return false; }
static long long server_now_ms(void) { return call_for_integer(KW_LIST(KW_TEXT("NOW"))); }
static void server_reply(struct kw_text reply) { kw_str_append(&step_reply, reply.data, reply.len); }
static void server_reply_string(struct kw_text text) { kw_str_resp_bulk(&step_reply, text.data, text.len); }
/* clang-format on */

static bool server_is_awaited(struct kw_text key, uint64_t below_length KW_UNUSED) {
    bool is_awaited = kw_text_is(key, keys[0]);
    totals.awaited += is_awaited;
    return is_awaited;
}

static bool server_owes_element(struct kw_text key KW_UNUSED) {
    bool is_owed = world.now_us < FAULTS_END_US && world.now_us % 32 == 0;
    totals.owed += is_owed;
    return is_owed;
}

static struct kw_attempt_record server_load_attempts(void) {
    return world.files[running_node - world.nodes];
}

static size_t server_collect_hangs(const struct kw_hang_log **logs) {
    *logs = world.hangs;
    return world.killer.effect == HANGS_AND_IS_REMOVED ? SHARDS - 1 : SHARDS;
}

static void server_save_attempts(struct kw_attempt_record record, bool must_sync KW_UNUSED) {
    if (sabotage == START_UNSAVED) record.last_started = 0;
    world.files[running_node - world.nodes] = record;
}

static void connect_server(unsigned shard) {
    running_node = &world.nodes[shard];
    server = (struct kw_step_server){.node = running_node,
                                     .call = server_call,
                                     .describe = server_describe,
                                     .get_field = server_get_field,
                                     .get_fields = server_get_fields,
                                     .set_fields = server_set_fields,
                                     .remove = server_remove,
                                     .has_locks = server_has_locks,
                                     .is_stable = server_is_stable,
                                     .get_expiry = server_get_expiry,
                                     .set_expiry = server_set_expiry,
                                     .may_have_field_ttls = server_may_have_field_ttls,
                                     .inspect = server_inspect,
                                     .sends_notifications = server_sends_notifications,
                                     .is_valkey = server_is_valkey,
                                     .is_awaited = server_is_awaited,
                                     .unblock = server_unblock,
                                     .check_memory = server_check_memory,
                                     .has_evictable_locks = server_has_evictable_locks,
                                     .is_evicting = server_has_evictable_locks,
                                     .pin = server_pin,
                                     .evict = server_evict,
                                     .obstacle = server_obstacle,
                                     .reserve = server_reserve,
                                     .is_reserved = server_is_reserved,
                                     .features.is_blocked = server_is_blocked,
                                     .features.owes_element = server_owes_element,
                                     .features.update_name = server_update_name,
                                     .features.client_name = server_update_name,
                                     .now_ms = server_now_ms,
                                     .load_attempts = server_load_attempts,
                                     .save_attempts = server_save_attempts,
                                     .collect_hangs = server_collect_hangs,
                                     .reply = server_reply,
                                     .reply_string = server_reply_string};
}

/* Runs a command of a script or a coordinator in the module, and returns its reply in RESP. */
static int lua_run_in_module(lua_State *state) {
    struct kw_text argv[8] = {0};
    size_t argc = (size_t)lua_gettop(state) - 1;
    assert_in_range(argc, 1, KW_ARRAY_LEN(argv));
    for (size_t i = 0; i < argc; i++) argv[i].data = lua_tolstring(state, (int)i + 2, &argv[i].len);
    if (!paused_step) {
        paused_step =
            kw_step_dispatch_start(&server, argv[1], lua_toboolean(state, 1) ? KW_TEXT("secret") : KW_TEXT(""));
    } else if (kw_text_is(argv[1], "secret")) {
        paused_step = kw_step_dispatch_resume(paused_step, (struct kw_text_list){argv + 2, argc - 2});
    } else {
        kw_hop_call(paused_step, (struct kw_text_list){argv, argc}, 2);
    }
    lua_pushlstring(state, step_reply.data, step_reply.len);
    kw_str_deinit(&step_reply);
    return 1;
}

/* ---- Calls of the model */

/* The stack indexes of the model and of the results of its last call. */
enum { MODEL = 1, RESULT, SECOND_RESULT };

/* Calls a function of the model. `types` has an 's' for each string, a 'b' for a kw_str and a 'u' for an unsigned. */
static void call_model(const char *name, const char *types, ...) {
    va_list args;
    va_start(args, types);
    lua_settop(lua, MODEL);
    lua_getfield(lua, MODEL, name);
    for (const char *type = types; *type; type++) {
        if (*type == 's') lua_pushstring(lua, va_arg(args, const char *));
        const struct kw_str *bytes = *type == 'b' ? va_arg(args, const struct kw_str *) : NULL;
        if (bytes) lua_pushlstring(lua, bytes->data, bytes->len);
        if (*type == 'u') lua_pushinteger(lua, va_arg(args, unsigned));
    }
    va_end(args);
    if (lua_pcall(lua, (int)strlen(types), 2, 0)) fail_msg("%s", lua_tostring(lua, -1));
}

/* Returns the runtime with the script embedded, which a proxy uses once the script has run twice. */
static struct kw_txn_script *runtime_of(const char *source) {
    struct kw_script *script = kw_script_of_text(cache, arg_of(source));
    script->profile.tagged.runs = 2;
    return kw_script_runtime(cache, script);
}

/* Loads the hop scripts. `mutation` goes to model.intercept(). */
static void open_model(const char *mutation) {
    lua = luaL_newstate();
    luaL_openlibs(lua);
    lua_register(lua, "slot_of", lua_slot_of);
    lua_register(lua, "shard_of", lua_shard_of);
    lua_register(lua, "now_ms", lua_now_ms);
    lua_register(lua, "run_in_module", lua_run_in_module);
    if (luaL_dofile(lua, "tests/unit/cluster/txn_sim/model.lua")) fail_msg("%s", lua_tostring(lua, -1));
    call_model("intercept", "s", mutation);
    call_model("load", "ss", kw_lua_embedded_hop_script()->sha1, kw_lua_embedded_hop_script()->text.data);
    call_model("load_runner", "ss", kw_lua_embedded_runner()->sha1, kw_lua_embedded_runner()->text.data);
    static const char *const sources[] = {
        WRITE_SCRIPT,     STREAM_SCRIPT,  WITH_LOOP(MEMBER_LOOP), WITH_LOOP(LONG_LOOP), READ_SCRIPT,
        HOME_READ_SCRIPT, LIMITER_SCRIPT, WITH_LOOP(SORTED_LOOP), SLOW_SCRIPT};
    for (size_t i = 0; i < KW_ARRAY_LEN(sources); i++) {
        call_model("load", "ss", runtime_of(sources[i])->sha1, runtime_of(sources[i])->text.data);
    }
}

/* Returns the ID of a random lock holder in the slot, or NULL. It is valid until the next call of the model. */
static const char *lock_holder(unsigned slot) {
    struct kw_str lock_hash = {0};
    kw_txn_step_append_lock_hash(&lock_hash, slot);
    call_model("holder", "su", lock_hash.data, random_below(100));
    kw_str_deinit(&lock_hash);
    return lua_tostring(lua, RESULT);
}

/* ---- Coordinators */

static unsigned known_shard_of(void *ctx, unsigned slot) {
    (void)ctx;
    return world.known_owner[slot];
}

static enum kw_txn_locking locking(void *ctx, const char **reason) {
    (void)ctx;
    (void)reason;
    return KW_TXN_LOCKING_AVAILABLE;
}

static struct kw_txn_options new_options(void) {
    struct kw_txn_options options = {.cluster = {.shard_of = known_shard_of, .locking = locking},
                                     .hop_script = kw_lua_embedded_hop_script(),
                                     .read_script = kw_lua_embedded_read_script(),
                                     .timeout_us = TIMEOUT_US,
                                     .runner = kw_lua_embedded_runner(),
                                     .replayed_hops = world.replayed_hops,
                                     .durable = world.durable};
    snprintf(options.name, sizeof(options.name), "run%u", ++world.run_count);
    return options;
}

static struct run *add_run(struct kw_txn *txn, struct client *client, unsigned proxy) {
    struct run *run = world.runs;
    while (run->txn) assert_true(++run < world.runs + MAX_RUNS);
    *run = (struct run){.txn = txn, .client = client, .number = world.run_count, .proxy = proxy};
    return run;
}

static void add_get(struct kw_txn_program *program, const char *key) {
    const struct kw_arg argv[] = {arg_of("GET"), arg_of(key)};
    kw_txn_program_add_command(program, kw_command_resolve(argv, 2), argv, 2);
}

static void add_append(struct kw_txn_program *program, const char *key, const char *entry) {
    const struct kw_arg argv[] = {arg_of("APPEND"), arg_of(key), arg_of(entry)};
    kw_txn_program_add_command(program, kw_command_resolve(argv, 3), argv, 3);
}

static void add_stream_script(struct kw_txn_program *program, const struct client *client, const char *entry) {
    const struct kw_arg source = arg_of(STREAM_SCRIPT);
    const struct kw_arg args[] = {arg_of("3"), arg_of(client->first), arg_of(client->second), arg_of(stream),
                                  arg_of(entry)};
    char sha1[KW_SHA1_HEX + 1];
    kw_digest_sha1_hex(source.data, source.len, sha1);
    kw_txn_program_add_script(program, kw_arg_of(sha1), &source, false, args, KW_ARRAY_LEN(args));
}

static void add_script(struct kw_txn_program *program, const struct client *client, const char *entry) {
    bool declares = client->workload == DECLARED || client->workload >= READ;
    const struct kw_arg source = arg_of(client->workload == READ        ? READ_SCRIPT
                                        : client->workload == HOME_READ ? HOME_READ_SCRIPT
                                                                        : write_scripts[world.loops]);
    const struct kw_arg args[] = {arg_of(declares ? "2" : "1"), arg_of(client->first),
                                  arg_of(declares ? client->second : entry), arg_of(declares ? entry : client->second)};
    char sha1[KW_SHA1_HEX + 1];
    kw_digest_sha1_hex(source.data, source.len, sha1);
    kw_txn_program_add_script(program, kw_arg_of(sha1), &source, client->workload == READ, args, KW_ARRAY_LEN(args));
    program->is_open = program->has_undeclared = !declares;
    /* A recovery never has the embedded script, so one transaction can use both runtimes. */
    if (random_below(2)) program->runtime = runtime_of(source.data);
}

static struct kw_txn *new_txn(struct client *client, struct kw_txn_options options) {
    struct kw_txn_program program = {.resp = 2, .is_multi = client->workload == BATCH || client->is_multi};
    struct kw_txn_time time = now();
    char entry[16];
    snprintf(entry, sizeof(entry), "%d ", (int)(client - world.clients) + 1);
    if (client->workload == BATCH) {
        add_append(&program, client->first, entry);
        add_append(&program, client->second, entry);
        add_append(&program, client->first, entry);
        /* A third key can be the only remote one. Without it, a member is more likely to finish before its batch. */
        add_append(&program, client->is_multi ? client->first : keys[random_below(KEYS)], "");
        program.needs_hops = !client->is_multi && random_below(4) == 0; /* as with an emulated command */
    } else if (client->is_multi) {
        add_get(&program, client->first);
        add_get(&program, client->second);
    } else if (client->writes_stream) {
        add_stream_script(&program, client, entry);
    } else {
        add_script(&program, client, entry);
    }
    /* A merged script can lock a key that it does not write. That lock is released along with the others' writes. */
    bool declares_all_keys = options.is_merged && program.needs_hops && world.run_count % 3 != 2;
    for (size_t i = 0; i < KEYS && declares_all_keys; i++)
        kw_txn_program_add_key(&program, arg_of(keys[i]))->declared = true;
    /* Some batches cap a list on which a client may be blocked, so a node makes them split. */
    const struct kw_queue_use capped_list = {.effects = KW_QUEUE_FEEDS | KW_QUEUE_DEPENDS | KW_QUEUE_REMOVES};
    if (world.run_count % 2) kw_txn_program_note_queue_use(&program, arg_of(client->first), capped_list);
    options.takes_token = client->workload == UNDECLARED_WITH_TOKEN;
    options.client_watches = client->watches;
    if (world.loops == SLOW_SCRIPTS && client == world.clients)
        options.timeout_us = (20 + random_below(300)) * (uint64_t)MS;
    if (world.loops == SORTED_LOOPS) options.prefetch_delay_hops = random_below(48);
    options.expects_conflicts = world.loops && world.run_count % 3 == 0;
    if (sabotage != HISTORY_DROPPED) options.history = client->history;
    options.may_copy = !program.is_multi && random_below(4) > 0;
    options.expects_home = client->workload == HOME_READ || random_below(3) == 0;
    program.home_key = program.needs_hops && program.key_count == 2 && random_below(4) == 0;
    options.copies_keys = world.copies_keys && !program.is_multi;
    options.expects_home &= !options.is_merged;
    if (options.copies_keys || options.is_merged) program.home_key = random_below((unsigned)program.key_count);
    client->start_us = UINT64_MAX;
    if (!client->sent_us) client->sent_us = world.now_us;
    if (sabotage != TIMEOUT_RESTARTED) options.waited_us = world.now_us - client->sent_us;
    client->first_command = 0;
    client->run_number = world.run_count;
    client->command_count = program.command_count;
    if (client == world.clients && world.killer.exists) {
        snprintf(world.killer.name, sizeof(world.killer.name), "-%s.", options.name);
        call_model("set_fatal", "ss", client->second, entry);
    }
    return kw_txn_new(&program, &options, &time);
}

/* A merged batch takes along some of the clients that have not started yet. */
static void start_client(struct client *client) {
    struct kw_txn_options options = new_options();
    options.is_merged = client->may_merge;
    struct kw_txn *txn = new_txn(client, options);
    unsigned members = 1;
    uint64_t newest_us = client->sent_us;
    for (struct client *other = world.clients; other < world.clients + TRANSACTIONS && options.is_merged; other++) {
        if (!other->may_merge || other->start_us == UINT64_MAX || members == MAX_MEMBERS || random_below(2)) continue;
        struct kw_txn *later = new_txn(other, options);
        other->first_command = kw_txn_get_program(txn)->command_count;
        kw_txn_absorb(txn, later);
        kw_txn_free(later);
        members++;
        if (other->sent_us > newest_us) newest_us = other->sent_us;
    }
    struct run *run = add_run(txn, options.is_merged ? NULL : client, random_below(PROXIES));
    run->deadline_us = newest_us + TIMEOUT_US + TIMEOUT_US / KW_TXN_GRACE_FRACTION;
}

static void set_reply(struct client *client, const struct run *run, const struct kw_str *reply) {
    kw_str_append(&client->reply, reply->data, reply->len);
    client->is_replicated = world.durable || kw_txn_get_summary(run->txn)->distributed;
    client->replied_us = world.now_us;
}

static bool is_member(const struct client *client, const struct run *run) {
    return client->may_merge && client->run_number == run->number && !client->reply.len;
}

static enum kw_repeat_risk risk_of(const struct run *run) {
    return kw_txn_get_program(run->txn)->source_count > 0 ? world.script_risk : KW_RISK_ORDINARY;
}

static void restart_members(const struct run *run) {
    for (struct client *client = world.clients; client < world.clients + TRANSACTIONS; client++) {
        if (!is_member(client, run)) continue;
        kw_txn_suspicion_pass_on(&client->history, kw_txn_get_summary(run->txn), risk_of(run));
        client->may_merge = !client->history.is_suspect && random_below(2);
        client->run_number = 0;
        client->start_us = after(fault_occurs(10) ? TIMEOUT_US : 2 * MS); /* it queues up again */
        totals.cancellations++;
    }
}

static void cancel_at_random(const struct run *run, unsigned percent) {
    bool has_members = false;
    for (size_t i = 0; i < TRANSACTIONS; i++) has_members |= is_member(&world.clients[i], run);
    if (has_members && fault_occurs(percent) && !kw_txn_cancel(run->txn) && sabotage == CANCELED_LATE)
        restart_members(run);
}

/* Does what kw_txn_batch_report() does in a proxy. `batch_reply` can be NULL. */
static void report_to_members(const struct run *run, const struct kw_str *batch_reply) {
    if (kw_txn_get_summary(run->txn)->canceled) restart_members(run);
    for (struct client *client = world.clients; client < world.clients + TRANSACTIONS; client++) {
        if (!is_member(client, run) || !(batch_reply || kw_txn_is_committed(run->txn))) continue;
        struct kw_str results = {0};
        if (kw_txn_has_skipped(run->txn, client->first_command)) {
            kw_txn_suspicion_pass_on(&client->history, kw_txn_get_summary(run->txn), risk_of(run));
            client->run_number = 0;
            client->start_us = after(2 * MS);
            totals.skipped_scripts++;
            continue;
        }
        if (client->is_multi) kw_str_resp_array(&results, client->command_count);
        bool ran = kw_txn_reply_append_results(run->txn, client->first_command, client->command_count, &results);
        if (ran || batch_reply) set_reply(client, run, ran ? &results : batch_reply);
        if (!ran && batch_reply && batch_reply->data[0] != '-') world.violation = "a client got the replies of others";
        totals.merged_scripts += ran && !client->is_multi && client->first_command > 0;
        totals.early_replies += ran && !kw_txn_get_summary(run->txn)->ran;
        kw_str_deinit(&results);
    }
}

static struct message *new_message(void) {
    struct message *message = world.messages;
    while (message->stage != UNUSED) assert_true(++message < world.messages + MAX_MESSAGES);
    return message;
}

/* Sends the message's step without reporting its outcome. */
static void send_late(const struct message *message, unsigned max_delay_us) {
    struct message *late = new_message();
    *late = (struct message){TO_NODE, after(max_delay_us), .command = message->command, .shard = message->shard};
    late->mark = message->mark;
    memcpy(late->sha1, message->sha1, sizeof(late->sha1));
    kw_str_append(&late->args, message->args.data, message->args.len);
}

static void record_call(const struct run *run, const struct kw_txn_call *call) {
    if (!prints_digests) return;
    kw_str_printf(&history, "%llu %u %d %u %s %d%d%d%d %zu ", (unsigned long long)world.now_us, run->number, call->kind,
                  call->slot, call->command, call->script != NULL, call->read_only, call->runs_commands,
                  call->replicate, call->watch_count);
    if (call->request.len) kw_str_append(&history, call->request.data, call->request.len);
}

/* `reply` is NULL unless the transaction has just returned one. */
static void record_state(const struct run *run, const struct kw_str *reply) {
    if (!prints_digests) return;
    const struct kw_txn *txn = run->txn;
    const struct kw_txn_summary *summary = kw_txn_get_summary(txn);
    const unsigned long long values[] = {
        kw_txn_wake_us(txn),      kw_txn_is_locking(txn), kw_txn_will_lock(txn), kw_txn_has_sent_releases(txn),
        kw_txn_script_state(txn), summary->attempts,      summary->conflicts,    summary->refusals,
        summary->distributed,     summary->used_remote,   summary->held_token,   summary->read_at_home,
        summary->better_home,     summary->ran,           summary->may_restart,  summary->stale_topology,
        summary->fault != NULL,   summary->overtaken_us,  summary->blocked_us,   summary->late_us};
    kw_str_append(&history, values, sizeof(values));
    if (reply) kw_str_append(&history, reply->data, reply->len);
}

static void print_digest(unsigned seed) {
    char digest[KW_SHA1_HEX + 1];
    kw_digest_sha1_hex(history.data, history.len, digest);
    print_message("Seed %u: %s\n", seed, digest);
    kw_str_deinit(&history);
}

static bool is_step(const struct message *message, const char *name) {
    struct kw_resp_reader reader = kw_resp_reader_over(message->args.data, message->args.len);
    return kw_arg_equals(kw_resp_take_string(&reader), name);
}

/* A last step has the most ways to get a wrong reply: its key can expire, and another run can replace it. */
static bool loses_last_step(const struct message *message) {
    bool may_be_last = is_step(message, "apply") || (is_step(message, "hop") && strstr(message->args.data, "releases"));
    if (message->mark && world.loses_last_steps) may_be_last = true;
    if (!may_be_last || !world.fails_over) return false;
    return world.loses_last_steps ? occurs(40) : world.has_volatile_keys && occurs(25);
}

static void send_call(struct run *run, struct kw_txn_call *call) {
    record_call(run, call);
    struct message *message = new_message();
    *message = (struct message){
        TO_NODE, after(2 * MS), run, call, .command = call->command, .shard = world.known_owner[call->slot]};
    if (call->script) memcpy(message->sha1, call->script->sha1, sizeof(message->sha1));
    kw_str_append(&message->args, call->request.data ? call->request.data : "", call->request.len);
    run->outstanding++;
    if (call->needs_mark && !world.lacks_marks) {
        message->mark = ++world.mark_count;
        call->loss.mark = (struct kw_txn_mark){.link_id = message->shard + 1, .number = message->mark};
    }
    if (is_step(message, "apply"))
        totals.early_releases += kw_txn_step_command_count(KW_CONTAINER_OF(call, struct kw_txn_step, call)) == 0;
    if (call->script && call->script->function) totals.runner_hops++;
    run->has_verified |= is_step(message, "verify");
    world.hops_forever |= call->request.len > (world.loops ? MAX_LOOP_STEP_BYTES : MAX_STEP_BYTES);
    if (sabotage == HOME_RELEASED_LAST && strstr(message->args.data, "home_first")) {
        send_late(message, 1500 * MS);
        kw_str_resp_text(&message->reply, "$2\r\nOK\r\n");
        message->stage = TO_PROXY;
    } else if (is_step(message, "verify") && sabotage == UNVERIFIED) {
        kw_str_resp_text(&message->reply, "$9\r\nCOMMITTED\r\n");
        message->stage = TO_PROXY;
    } else if (strstr(message->args.data, "takes_lock") && fault_occurs(10)) {
        send_late(message, 200 * MS); /* before the deadline, so that only a tombstone can stop it */
        message->stage = TO_PROXY;
    } else if (call->kind == KW_TXN_CALL_SCRIPT && fault_occurs(4)) {
        /* The connection breaks. The node may still get the step, even after its retry. */
        if (random_below(3)) send_late(message, random_below(2) ? 5 * MS : 1500 * MS);
        message->stage = TO_PROXY;
    }
}

/* Does what a proxy does when a node has lost the writes of a transaction. */
static void review_lost_run(struct run *run) {
    unsigned lost_runs = kw_txn_get_summary(run->txn)->lost_runs;
    if (lost_runs == run->lost_runs) return;
    run->lost_runs = lost_runs;
    if (!run->client)
        (void)kw_txn_cancel(run->txn);
    else if (random_below(8) == 0)
        kw_txn_decline_resend(run->txn);
}

static void drive(struct run *run) {
    struct kw_txn_time time = now();
    if (!run->crashed && world.now_us >= run->stalled_until_us) {
        review_lost_run(run);
        cancel_at_random(run, kw_txn_get_summary(run->txn)->refusals ? 20 : 1);
        unsigned attempts = kw_txn_get_summary(run->txn)->attempts;
        for (struct kw_txn_call *call; (call = kw_txn_next_call(run->txn, &time));) send_call(run, call);
        if (kw_txn_is_committed(run->txn)) run->deadline_us = 0;
        if (run->deadline_us && world.now_us > run->deadline_us && kw_txn_get_summary(run->txn)->attempts > attempts)
            world.violation = "an attempt has started after its request's deadline";
        const struct kw_str *reply = kw_txn_reply_take(run->txn, &time);
        record_state(run, reply);
        if (reply && run->client) set_reply(run->client, run, reply);
        report_to_members(run, reply);
    }
    if (run->crashed ? run->outstanding == 0 : kw_txn_is_finished(run->txn)) {
        const struct kw_txn_summary *summary = kw_txn_get_summary(run->txn);
        totals.recoveries += summary->recovered;
        totals.needed_token += summary->needed_token;
        totals.finished_after_undo += summary->ran && summary->used_remote && !summary->held_token;
        if (run->has_verified && summary->ran)
            ++*(kw_txn_get_program(run->txn)->needs_hops ? &totals.verified_scripts : &totals.verified_batches);
        *(summary->left_home ? &totals.left_copies : &totals.finished_on_copies) += summary->tried_copies;
        for (size_t i = 0; i < TRANSACTIONS; i++) {
            totals.orphaned_members += is_member(&world.clients[i], run);
            if (!run->crashed && is_member(&world.clients[i], run)) world.violation = "a member has got no reply";
        }
        kw_txn_free(run->txn);
        run->txn = NULL;
    }
}

static bool is_running(unsigned proxy, const char *id) {
    for (const struct run *run = world.runs; run < world.runs + MAX_RUNS; run++) {
        if (run->txn && !run->crashed && run->proxy == proxy && strcmp(kw_txn_get_id(run->txn), id) == 0) return true;
    }
    return false;
}

static void run_step(unsigned shard, const char *sha1, const struct kw_str *args, const char *command) {
    connect_server(shard);
    running_node->replicated_ms = world.retries_once ? 60000 : 59999;
    running_node->cluster_size = SHARDS;
    call_model("run", "usbs", shard, sha1, args, command);
    assert_null(paused_step);
    kw_eviction_guard_refresh(running_guard(), false);
}

static void run_operator_step(unsigned shard, const char *step, const char *id) {
    struct kw_str request = kw_txn_step_node_request(step, id, NULL, 0);
    if (tracing) printf("%9.3f operator shard %u : %s %s\n", (double)world.now_us / MS, shard, step, id);
    run_step(shard, "", &request, "KW.STEP");
    kw_str_deinit(&request);
}

/* Does what `keyway-cli transactions` does. After one retry in vain, it aborts the killer, or removes the cause. */
static void resolve_parked(unsigned slot) {
    struct kw_str lock_hash = {0};
    char id[KW_TXN_ID_SIZE];
    kw_txn_step_append_lock_hash(&lock_hash, slot);
    call_model("parked", "s", lock_hash.data);
    kw_str_deinit(&lock_hash);
    if (!lua_toboolean(lua, RESULT)) return;
    snprintf(id, sizeof(id), "%s", lua_tostring(lua, RESULT));
    struct kw_txn_id_fields fields = kw_txn_id_parse(kw_arg_of(id));
    assert_true(fields.is_valid);
    bool is_killer = world.killer.exists && strstr(id, world.killer.name);
    bool gives_up = is_killer && world.killer.deaths > 2, aborts = gives_up && random_below(2);
    if (!is_killer && !world.fails_over) world.violation = "an innocent transaction was parked";
    /* The nodes must enforce the rule, however often and however late the proxies send this step. */
    if (is_killer && world.killer.early_requests > 0) {
        world.killer.early_requests--;
        for (unsigned shard = 0; shard < SHARDS; shard++) run_operator_step(shard, "retry-once", id);
        return;
    }
    if (gives_up && !aborts) call_model("set_fatal", "ss", "", "");
    if (aborts) run_operator_step(world.owner[fields.home_slot], "purge", id);
    for (unsigned shard = 0; shard < SHARDS; shard++) run_operator_step(shard, aborts ? "unpark" : "retry", id);
    world.killer.was_aborted |= aborts;
    world.killer.retries += is_killer && !aborts;
    *(aborts ? &totals.aborts : &totals.retries) += is_killer;
}

/* Starts recovery for abandoned locks. Returns true if any lock exists. */
static bool sweep(void) {
    struct kw_txn_time time = now();
    bool found = false;
    /* Proxies also learn the slot map without a redirect, which a purge of the wrong node does not cause. */
    if (world.now_us > FAULTS_END_US) memcpy(world.known_owner, world.owner, sizeof(world.owner));
    for (unsigned i = 0; i <= KEYS; i++) {
        unsigned slot = used_slots[i], proxy = random_below(PROXIES);
        if (random_below(2)) resolve_parked(slot);
        const char *id = lock_holder(slot);
        found |= id != NULL;
        if (!id || is_running(proxy, id)) continue;
        struct kw_txn_options options = new_options();
        if (world.loops == SLOW_SCRIPTS && random_below(2)) options.timeout_us = 20ULL * MS;
        struct kw_txn *txn = kw_txn_recovery_start(&(struct kw_arg){id, strlen(id)}, slot, &options, &time);
        if (txn) add_run(txn, NULL, proxy);
    }
    return found;
}

/* ---- Nodes and the network */

static void free_message(struct message *message) {
    kw_str_deinit(&message->args);
    kw_str_deinit(&message->reply);
    message->stage = UNUSED;
}

static unsigned watcher_of(const struct run *run) {
    return run->number << 16 | kw_txn_get_summary(run->txn)->attempts;
}

static void watch_keys(const struct run *run, const struct kw_txn_call *call) {
    for (size_t i = 0; i < call->watch_count; i++) {
        struct kw_str key = {0}, lock_hash = {0};
        kw_str_append(&key, call->watch[i]->name.data, call->watch[i]->name.len);
        kw_txn_step_append_lock_hash(&lock_hash, call->watch[i]->slot);
        call_model("watch", "us", watcher_of(run), key.data);
        call_model("watch", "us", watcher_of(run), lock_hash.data);
        kw_str_deinit(&key);
        kw_str_deinit(&lock_hash);
    }
}

static void trace(const char *label, const struct kw_str *resp) {
    printf(" %s", label);
    for (const char *line = resp->data, *end = line + resp->len, *next; line < end; line = next + 1) {
        next = memchr(line, '\n', (size_t)(end - line));
        if (*line != '$' && *line != '*') printf(" %.*s", (int)(strcspn(line, "\r") % 40), line);
    }
}

/* Starts the guard of a node that has got its keys from another one. */
static void restart_guard(unsigned shard) {
    if (!world.evicts) return;
    connect_server(shard);
    struct kw_eviction_guard *guard = running_guard();
    kw_eviction_guard_deinit(guard);
    *guard = (struct kw_eviction_guard){.server = &server};
    call_model("begin_event", "u", shard);
    for (int i = 1; i <= (int)lua_objlen(lua, RESULT); i++) {
        lua_rawgeti(lua, RESULT, i);
        kw_eviction_guard_on_change(guard, (struct kw_text){lua_tostring(lua, -1), lua_objlen(lua, -1)});
        lua_pop(lua, 1);
    }
    if (sabotage == UNGUARDED_PROMOTION)
        guard->is_active = true;
    else
        kw_eviction_guard_activate(guard);
    kw_eviction_guard_refresh(guard, true);
}

/* A failover loses all of this or none. For a replica that gets only the deletions, see model.check_eviction(). */
static void evict_keys(unsigned shard) {
    connect_server(shard);
    call_model("begin_event", "u", shard);
    for (unsigned count = 1 + random_below(4); count > 0; count--) {
        char name[2 * KW_TXN_ID_SIZE];
        call_model("evict", "u", random_below(1000));
        if (!lua_toboolean(lua, RESULT)) break;
        snprintf(name, sizeof(name), "%s", lua_tostring(lua, RESULT));
        if (tracing) printf("%9.3f shard %u evicts %s\n", (double)world.now_us / MS, shard, name);
        totals.restored_keys += kw_eviction_guard_on_eviction(running_guard(), (struct kw_text){name, strlen(name)});
        call_model("check_eviction", "");
    }
    kw_eviction_guard_restore(running_guard());
    call_model("end_event", "");
}

static void fail_over(unsigned shard, unsigned lost_steps) {
    if (tracing) printf("%9.3f shard %u fails over\n", (double)world.now_us / MS, shard);
    call_model("fail_over", "uu", shard, lost_steps);
    if (!world.restarts) world.files[shard] = (struct kw_attempt_record){0};
    world.nodes[shard] = (struct kw_step_node){.process = ++world.processes, .primary_since_ms = now().wall_ms + 1};
    restart_guard(shard);
    for (struct message *message = world.messages; message < world.messages + MAX_MESSAGES; message++) {
        if (message->stage != REPLICATING || message->shard != shard) continue;
        message->is_unconfirmed = true;
        message->stage = TO_PROXY;
    }
}

/* The running step leaves nothing behind. Neither it nor the others that were sent to this process get a reply. */
static void kill_node(const struct message *fatal) {
    unsigned shard = fatal->shard;
    if (tracing) printf("%9.3f the step has killed its node\n", (double)world.now_us / MS);
    /* Until the key is locked, it can migrate to a node that knows nothing of the deaths so far. */
    bool may_have_migrated = world.killer.deaths == 1 || world.killer.was_uncommitted;
    if (may_have_migrated && world.killer.shard != shard) world.killer.deaths = 0;
    world.killer.was_uncommitted = is_step(fatal, "begin") || is_step(fatal, "first");
    world.killer.shard = shard;
    unsigned automatic = world.retries_once && world.killer.effect == CRASHES;
    if (++world.killer.deaths > 2 + automatic + world.killer.retries)
        world.violation = "a step has killed its node too often";
    totals.automatic_retries += world.killer.deaths > 2 + world.killer.retries;
    if (world.killer.effect == HANGS && sabotage != HANG_UNLOGGED) world.hangs[shard].hung[0] = watched_hash;
    if (world.killer.effect == HANGS_AND_LOSES_DISK) world.hangs[shard].since_ms = now().wall_ms + 1;
    fail_over(shard, 1 + random_below(3));
    for (struct message *message = world.messages; message < world.messages + MAX_MESSAGES; message++) {
        if (message->stage != TO_NODE || message->shard != shard) continue;
        kw_str_clear(&message->reply);
        message->stage = TO_PROXY;
        message->due_us = after(2 * MS);
        if (!message->call) free_message(message);
    }
}

/* A node first closes the step's connection. Another shard knows nothing of it, and a report can be inconclusive. */
static enum kw_txn_fate report_fate(unsigned shard, struct kw_txn_mark mark) {
    if (mark.link_id != shard + 1 || random_below(8) == 0) return KW_TXN_FATE_UNKNOWN;
    for (struct message *late = world.messages; late < world.messages + MAX_MESSAGES; late++) {
        if (late->stage == TO_NODE && late->mark == mark.number && sabotage != LATE_STEP_KEPT) free_message(late);
    }
    call_model("has_mark", "u", (unsigned)mark.number);
    bool has_survived = sabotage == ASSUMED_SURVIVED || (lua_toboolean(lua, RESULT) && sabotage != ASSUMED_LOST);
    ++*(has_survived ? &totals.survived_by_mark : &totals.lost_by_mark);
    return has_survived ? KW_TXN_FATE_SURVIVED : KW_TXN_FATE_LOST;
}

static void execute(struct message *message) {
    struct kw_txn_call *call = message->call;
    bool waits = false;
    if (call && call->kind == KW_TXN_CALL_VALIDATE_READS) {
        call_model("is_unchanged", "u", watcher_of(message->run));
        if (lua_toboolean(lua, RESULT)) kw_str_resp_simple(&message->reply, "OK");
    } else if (call && call->kind == KW_TXN_CALL_VALIDATE_CLIENT) {
        const struct client *client = message->run->client;
        call_model("check_watches", "uss", (unsigned)(client - world.clients) + 1, client->first, client->second);
        kw_str_resp_simple(&message->reply, "OK");
    } else {
        if (call) watch_keys(message->run, call);
        if (call && kw_txn_mark_is_set(&call->inquiry)) call->fate = report_fate(message->shard, call->inquiry);
        call_model("set_mark", "u", message->mark);
        run_step(message->shard, message->sha1, &message->args, message->command);
        kw_str_append(&message->reply, lua_tostring(lua, RESULT), lua_objlen(lua, RESULT));
        /* A seal also follows a step that has written nothing, and covers the writes that it has found. */
        bool is_sealed = sabotage != ONLY_WRITES_WAIT || lua_toboolean(lua, SECOND_RESULT);
        waits = call && call->replicate && sabotage != NO_WAIT && is_sealed;
        totals.steps++;
        totals.overdue_scripts += message->reply.len && strstr(message->reply.data, "-TIMEOUT The script");
        totals.undone_steps +=
            strstr(message->args.data, "undoes") && message->reply.len && strstr(message->reply.data, "RESTART");
        if (tracing) {
            printf("%9.3f run%u shard %u", (double)world.now_us / MS, call ? message->run->number : 0, message->shard);
            trace(":", &message->args);
            trace("=>", &message->reply);
            printf("\n");
        }
        call_model("has_died", "");
        if (lua_toboolean(lua, RESULT)) {
            kill_node(message);
            return;
        }
    }
    if (fault_occurs(5) || (world.loses_last_steps && loses_last_step(message) && random_below(2))) {
        /* The connection breaks after the step has run, and possibly after its reply. */
        message->is_unconfirmed = waits && random_below(2);
        if (!message->is_unconfirmed) kw_str_clear(&message->reply);
        waits = false;
    }
    message->stage = waits ? REPLICATING : TO_PROXY;
    message->due_us = after(2 * MS);
    if (!call) free_message(message);
}

static enum kw_txn_outcome outcome_of(const struct message *message) {
    if (message->reply.len == 0) {
        if (sabotage == RUN_UNCOUNTED && is_step(message, "apply") && !world.killer.exists) return KW_TXN_NOT_SENT;
        return KW_TXN_UNANSWERED;
    }
    bool is_trusted = message->reply.data[0] == '-' || sabotage == UNCONFIRMED_TRUSTED;
    return message->is_unconfirmed && !is_trusted ? KW_TXN_UNCONFIRMED : KW_TXN_REPLIED;
}

static void deliver(struct message *message) {
    struct run *run = message->run;
    struct kw_txn_time time = now();
    if (!run->crashed && world.now_us >= run->stalled_until_us) {
        run->crashed = fault_occurs(2);
        if (fault_occurs(message->reply.len ? 3 : 30)) run->stalled_until_us = after(2000 * MS);
        /* The record then still exists when the first coordinator resumes. */
        run->crashed |= world.loses_last_steps && kw_txn_get_summary(run->txn)->recovered && occurs(30);
    }
    if (world.now_us < run->stalled_until_us) {
        message->due_us = run->stalled_until_us;
        return;
    }
    if (!run->crashed) cancel_at_random(run, 3);
    if (message->call->kind == KW_TXN_CALL_VALIDATE_READS || message->call->kind == KW_TXN_CALL_VALIDATE_CLIENT) {
        kw_txn_on_outcome(run->txn, message->call, message->reply.len ? KW_TXN_UNCHANGED : KW_TXN_CHANGED, NULL, &time);
    } else {
        const struct kw_arg reply = {message->reply.data, message->reply.len};
        enum kw_node_loss loss = world.run_count % 3 ? KW_NODE_LOSS_SUDDEN : KW_NODE_LOSS_STALLED;
        message->call->loss.node = sabotage == SILENCE_IGNORED ? KW_NODE_LOSS_NONE : loss;
        message->call->loss.risk = run->client ? risk_of(run) : KW_RISK_UNPROVEN;
        kw_txn_on_outcome(run->txn, message->call, outcome_of(message), reply.len ? &reply : NULL, &time);
    }
    if (kw_txn_get_summary(run->txn)->stale_topology) memcpy(world.known_owner, world.owner, sizeof(world.owner));
    run->outstanding--;
    free_message(message);
}

static void migrate(unsigned slot, unsigned target) {
    if (lock_holder(slot)) return;
    if (tracing) printf("%9.3f slot %u moves to shard %u\n", (double)world.now_us / MS, slot, target);
    call_model("replicate", "u", (unsigned)world.owner[slot]);
    world.owner[slot] = (uint8_t)target;
    restart_guard(target);
    if (random_below(2)) world.known_owner[slot] = (uint8_t)target;
}

static void advance_message(struct message *message) {
    if (message->stage == TO_NODE) {
        execute(message);
    } else if (message->stage == REPLICATING && loses_last_step(message)) {
        fail_over(message->shard, random_below(4) ? MAX_MESSAGES : 0);
        /* This is long enough for a recovery, but not for the request's timeout. */
        if (world.loses_last_steps && occurs(30)) message->run->stalled_until_us = after(500 * MS) + 1200 * MS;
    } else if (message->stage == REPLICATING) {
        call_model("replicate", "u", message->shard);
        /* The home slot has no locks yet, so it can join the keys that were just copied. */
        if (strstr(message->args.data, "copies") && fault_occurs(15))
            migrate(kw_txn_home_slot(message->run->txn), message->shard);
        message->stage = TO_PROXY;
    } else {
        deliver(message);
    }
    if (world.fails_over && fault_occurs(2)) fail_over(random_below(SHARDS), random_below(6));
    if (world.evicts && fault_occurs(15)) evict_keys(random_below(SHARDS));
    if (fault_occurs(5)) migrate(slot_of(keys[random_below(KEYS)]), random_below(SHARDS));
}

/* ---- Simulation */

static uint64_t earlier(uint64_t a, uint64_t b) {
    return a < b ? a : b;
}

/* Handles everything that is due. Returns the time of the next event other than a sweep, or UINT64_MAX. */
static uint64_t run_due_events(void) {
    uint64_t next_us = UINT64_MAX;
    for (struct client *client = world.clients; client < world.clients + TRANSACTIONS; client++) {
        if (client->start_us <= world.now_us) start_client(client);
    }
    for (struct message *message = world.messages; message < world.messages + MAX_MESSAGES; message++) {
        if (message->stage != UNUSED && message->due_us <= world.now_us) advance_message(message);
    }
    for (struct run *run = world.runs; run < world.runs + MAX_RUNS; run++) {
        if (run->txn) drive(run);
        if (!run->txn || run->crashed) continue;
        bool is_stalled = run->stalled_until_us > world.now_us;
        next_us = earlier(next_us, is_stalled ? run->stalled_until_us : kw_txn_wake_us(run->txn));
    }
    for (const struct message *message = world.messages; message < world.messages + MAX_MESSAGES; message++) {
        if (message->stage != UNUSED) next_us = earlier(next_us, message->due_us);
    }
    for (size_t i = 0; i < TRANSACTIONS; i++) next_us = earlier(next_us, world.clients[i].start_us);
    return next_us;
}

/* The key expires while one of the transactions runs, or while that one is stalled or recovered. */
static void add_volatile_key(const char *key) {
    uint64_t at_us = world.clients[random_below(TRANSACTIONS)].start_us;
    at_us += random_below(random_below(2) ? 20 * MS : 500 * MS);
    struct kw_str lock_hash = {0};
    kw_txn_step_append_lock_hash(&lock_hash, slot_of(key));
    call_model("add_volatile_key", "ssu", key, lock_hash.data, (unsigned)(START_WALL_MS + at_us / MS));
    kw_str_deinit(&lock_hash);
}

static void create_world(unsigned seed) {
    memset(&world, 0, sizeof(world));
    world.random = seed * 0x9e3779b97f4a7c15ULL;
    world.durable = random_below(4) == 0;
    world.script_risk = seed % 29 % 3 ? KW_RISK_FAST_SO_FAR : KW_RISK_UNPROVEN;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) world.owner[slot] = (uint8_t)(slot * SHARDS / KW_SLOT_COUNT);
    memcpy(world.known_owner, world.owner, sizeof(world.owner));
    for (struct client *client = world.clients; client < world.clients + TRANSACTIONS; client++) {
        unsigned first = random_below(KEYS), second = (first + 1 + random_below(KEYS - 1)) % KEYS;
        *client = (struct client){(enum workload)random_below(WORKLOAD_COUNT), keys[first], keys[second],
                                  .start_us = after(random_below(2) ? 5 * MS : 1500 * MS)};
    }
    /* Some worlds start with scripts that would deadlock without the token. */
    for (size_t i = 0; i < 3 && seed % 4 == 0; i++) {
        world.clients[i] =
            (struct client){UNDECLARED, keys[2 + i % 3], keys[2 + (i + 1) % 3], .start_us = after(2 * MS)};
    }
    bool merges_scripts = seed % 7 == 6;
    world.copies_keys = merges_scripts || seed % 7 == 5;
    for (struct client *client = world.clients; client < world.clients + TRANSACTIONS; client++) {
        if (world.copies_keys && random_below(merges_scripts ? 6 : 2)) client->workload = DECLARED;
        client->may_merge = merges_scripts && client->workload == DECLARED;
        if (seed % 7 != 3 || random_below(4) == 0) continue;
        client->workload = random_below(4) ? BATCH : READ;
        client->is_multi = client->may_merge = true;
    }
    world.killer.exists = seed % 3 == 1;
    world.killer.effect = seed / 6 % EFFECT_COUNT;
    world.killer.early_requests = seed % 11 % 4;
    if (seed % 9 == 5) world.loops = seed / 9 % 2 ? LONG_LOOPS : MEMBER_LOOPS;
    if (seed % 9 == 8) world.loops = LIMITERS;
    if (seed % 27 == 2) world.loops = SORTED_LOOPS;
    if (seed % 9 == 2 && !world.loops) world.loops = SLOW_SCRIPTS;
    for (size_t i = 0; i < 2 && world.loops >= SORTED_LOOPS; i++)
        world.clients[i] = (struct client){DECLARED, keys[0], keys[2], .start_us = after(2 * MS)};
    /* A limiter can find a later time only if another one overtakes it on the way to its undeclared key. */
    for (size_t i = 0; i < 3 && seed % 18 == 8; i++)
        world.clients[i] = (struct client){UNDECLARED, keys[1 + i], keys[4], .start_us = after(4 * MS)};
    /* The switch to the runner can meet any state of a loop's deferred writes. */
    if (world.loops == LONG_LOOPS || (world.loops && seed % 4 == 3))
        world.replayed_hops = MIN_REPLAYED_HOPS + seed / 18 % (world.loops == SORTED_LOOPS ? 40 : 6);
    world.retries_once = seed % 13 > 2;
    world.restarts = seed % 5 < 2;
    world.loses_last_steps = seed % LAST_STEP_PERIOD == LAST_STEP_PERIOD - 1;
    world.lacks_marks = seed % 23 < 4;
    world.fails_over = seed % 6 != 1;
    if (world.killer.exists) world.clients[0].workload %= READ;
    for (size_t i = 0; i < TRANSACTIONS && !world.fails_over; i++) world.clients[i].start_us = after(5 * MS);
    for (unsigned shard = 0; shard < SHARDS; shard++) world.nodes[shard].process = ++world.processes;
    for (size_t i = 0; i < TRANSACTIONS && world.loses_last_steps; i++) {
        if (!world.clients[i].may_merge) world.clients[i].workload = random_below(2) ? BATCH : DECLARED;
    }
    world.has_evictable_locks = seed % 19 % 3 == 0;
    call_model("reset", "u", (unsigned)world.has_evictable_locks);
    world.has_volatile_keys = seed % 17 % 2 == 1;
    for (size_t i = 0; i < KEYS && world.has_volatile_keys; i++) add_volatile_key(keys[i]);
    if (world.has_volatile_keys && world.copies_keys) add_volatile_key(stream);
    for (struct client *client = world.clients; client < world.clients + TRANSACTIONS && world.copies_keys; client++)
        client->writes_stream = client->workload == DECLARED && random_below(2);
    for (struct client *client = world.clients; client < world.clients + TRANSACTIONS; client++)
        client->watches = world.has_volatile_keys && seed % 2 == 0 && client->workload == BATCH && !client->may_merge;
    world.evicts = world.has_evictable_locks && !world.has_volatile_keys && !world.loops;
    for (unsigned shard = 0; shard < SHARDS; shard++) restart_guard(shard);
}

static void destroy_world(void) {
    for (unsigned shard = 0; shard < SHARDS; shard++) kw_eviction_guard_deinit(&world.guards[shard]);
    for (size_t i = 0; i < TRANSACTIONS; i++) kw_str_deinit(&world.clients[i].reply);
}

static const char *check_world(void) {
    if (world.violation) return world.violation;
    for (struct client *client = world.clients; client < world.clients + TRANSACTIONS; client++) {
        bool is_torn = client->run_number == world.clients[0].run_number && world.killer.was_aborted;
        call_model("add_result", "sssuuuu", client->first, client->second,
                   client->reply.len && !is_torn ? client->reply.data : "",
                   (unsigned)(client->workload < READ && !is_torn), (unsigned)client->is_replicated,
                   (unsigned)client->sent_us, (unsigned)client->replied_us);
        if (client->writes_stream) call_model("add_stream_writer", "");
    }
    call_model("check", "");
    return lua_tostring(lua, RESULT);
}

/* Returns the violation, which is valid until the next call of the model, or NULL. */
static const char *simulate(unsigned seed) {
    create_world(seed);
    for (bool busy = true; busy;) {
        bool is_over = world.now_us > END_US || world.hops_forever, may_have_locks = !is_over;
        for (size_t i = 0; i < MAX_RUNS && is_over; i++) world.runs[i].crashed = true;
        if (world.now_us >= world.sweep_us) {
            world.sweep_us = world.now_us + SWEEP_US;
            may_have_locks = !is_over && sweep();
        }
        unsigned steps = totals.steps;
        uint64_t next_us = run_due_events();
        busy = next_us != UINT64_MAX || may_have_locks || steps != totals.steps;
        world.now_us = earlier(next_us, world.sweep_us);
    }
    const char *violation =
        world.now_us > END_US || world.hops_forever ? "the transactions did not finish" : check_world();
    destroy_world();
    return violation;
}

static unsigned first_seed = 1, seed_count = SEEDS;

static void test_transactions_are_atomic_and_isolated(void **state) {
    (void)state;
    open_model("");
    for (unsigned seed = first_seed; seed < first_seed + seed_count; seed++) {
        const char *violation = simulate(seed);
        if (prints_digests) print_digest(seed);
        if (violation) fail_msg("Seed %u: %s", seed, violation);
    }
    lua_close(lua);
    print_message("%u steps, %u recoveries, %u retries, %u aborts\n", totals.steps, totals.recoveries, totals.retries,
                  totals.aborts);
    print_message("%u steps were undone. Afterward, %u scripts finished on copies, and %u needed the token\n",
                  totals.undone_steps, totals.finished_after_undo, totals.needed_token);
    print_message("Members: %u early replies, %u canceled, %u orphaned. Scripts with copies: %u finished, %u hopped\n",
                  totals.early_replies, totals.cancellations, totals.orphaned_members, totals.finished_on_copies,
                  totals.left_copies);
    print_message("Merged scripts: %u ran after another, %u were skipped\n", totals.merged_scripts,
                  totals.skipped_scripts);
    print_message("%u evicted locks, records and tombstones were restored\n", totals.restored_keys);
    print_message("Kept replies: %u batches, %u scripts\n", totals.verified_batches, totals.verified_scripts);
    print_message("Marks: %u steps were lost, %u survived\n", totals.lost_by_mark, totals.survived_by_mark);
    print_message("%u hops have stopped an overdue script, and %u have used the runner\n", totals.overdue_scripts,
                  totals.runner_hops);
    print_message("%u steps have only released unwritten slots\n", totals.early_releases);
    if (seed_count < SEEDS) return;
    assert_true(totals.early_releases > 0);
    assert_true(totals.overdue_scripts > 0 && totals.runner_hops > 0);
    assert_true(totals.verified_batches > 0 && totals.verified_scripts > 0);
    assert_true(totals.lost_by_mark > 0 && totals.survived_by_mark > 0);
    assert_true(totals.restored_keys > 0);
    assert_true(totals.merged_scripts > 0 && totals.skipped_scripts > 0);
    assert_true(totals.recoveries > 0 && totals.retries > 0 && totals.aborts > 0);
    assert_true(totals.undone_steps > 0 && totals.finished_after_undo > 0 && totals.needed_token > 0);
    assert_true(totals.early_replies > 0 && totals.cancellations > 0 && totals.orphaned_members > 0);
    assert_true(totals.awaited > 0 && totals.owed > 0);
    assert_true(totals.automatic_retries > 0);
    assert_true(totals.finished_on_copies > 0 && totals.left_copies > 0);
}

static void test_every_rule_is_needed(void **state) {
    static const struct {
        const char *rule, *code;
        enum sabotage sabotage;
    } mutations[] = {
        {"a lock step respects locks", "if step == 'lock' and is_lock then return false end", NONE},
        {"a batch respects locks", "if step == 'begin' and is_lock then return false end", NONE},
        {"a first hop respects locks", "if step == 'first' and is_lock then return false end", NONE},
        {"locks on undeclared keys are respected",
         "if request[3]:find('has_undeclared') and is_foreign and argument ~= request[9] and argument ~= request[10] "
         "then "
         "return false end",
         NONE},
        {"a hop returns its stored result", "if step == 'hop' and name == 'HGET' and not is_lock then return false end",
         NONE},
        {"a hop needs its lock", "if step == 'hop' and is_lock and not value then return id end", NONE},
        {"a hop locks only a free key",
         "if step == 'hop' and is_foreign and argument == request[9] then return false end", NONE},
        {"a tombstone stops a hop that locks its own key", "if step == 'acquire' and name == 'SET' then return 0 end",
         NONE},
        {"an attempt without locks stops before it writes", "request[3] = request[3]:gsub('tries_home ', '')", NONE},
        {"only the token's holder continues after its first hop", "request[3] = request[3]:gsub('undoes ', '')", NONE},
        {"the token excludes other scripts", "if step == 'lock' and name == 'HGETALL' then return {} end", NONE},
        {"an undo restores a value", "if request[3]:find('undoes') and name == 'SET' then return 0 end", NONE},
        {"an undo deletes a new key",
         "if request[3]:find('undoes') and name == 'UNLINK' and not key:find('^keyway') then return 0 end", NONE},
        {"an undo restores the expiry time",
         "if request[3]:find('undoes') and name == 'PEXPIREAT' and not key:find('^keyway') then return 1 end", NONE},
        {"a hop replays the journal",
         "if name == 'START' and request[#request - 1] == '1' and step == 'hop' then request[#request] = '' end", NONE},
        {"a batch is applied only under its locks",
         "if step == 'apply' and name == 'HGETALL' then local locks = {'another key', 'another owner'} "
         "for i = 1, request[8] do locks[2 * i + 1], locks[2 * i + 2] = request[8 + i], id end return locks end",
         NONE},
        {"an aborted transaction never commits",
         "if step == 'first' and (name == 'PEXPIRETIME' or name == 'NOW') then return -2 end", NONE},
        {"a tombstone stops a batch", "if step == 'begin' and name == 'PEXPIRETIME' then return -2 end", NONE},
        {"a tombstone stops a commit before the deadline",
         "if step == 'first' and name == 'PEXPIRETIME' then return -2 end", NONE},
        {"a takeover leaves a tombstone",
         "if step == 'resolve' and name == 'SET' and argument == 'GONE' then return 0 end", NONE},
        {"a tentative lock is confirmed", "if step == 'renew' and argument == 'protocol' then return 'hops2' end",
         NONE},
        {"a script sees its deferred writes", "if step == 'first' and name == 'DUMP' then return 'dump:' end", NONE},
        {"the record has the deferred writes",
         "if name == 'HSET' and argument == 'program' and request[3]:find('copies') and not value:find('EVAL') then "
         "return 1 end",
         NONE},
        {"a stream's copy has its last ID", "if name == 'XINFO' then return {'last-generated-id', '1'} end", NONE},
        {"a deferred XADD keeps its ID",
         "if step == 'apply' and name == 'START' then for i = 9, #request do "
         "request[i] = request[i]:gsub('(99%s+)$7%s+%d+', '%1$1\\r\\n*') end end",
         NONE},
        {"a later hop keeps that ID too",
         "if step == 'hop' and name == 'START' then for i = 9, #request do "
         "request[i] = request[i]:gsub('\\1%z%z\\128', 'lost') end end",
         NONE},
        {"a copied key does not expire", "if step == 'lock' and name == 'PERSIST' then return 1 end", NONE},
        {"a key does not expire between hops", "if step ~= 'lock' and name == 'PERSIST' then return 1 end", NONE},
        {"a watched key does not expire", "request[3] = request[3]:gsub('watches ', '')", NONE},
        {"a hop puts back an expired field", "if name == 'HGET' and argument:find('^fields:') then return false end",
         NONE},
        {"a field that was put back expires",
         "if name == 'HPEXPIREAT' and argument + 0 == now_ms() + 1 then return {1} end", NONE},
        {"a hop refreshes the time", "if step == 'hop' and name == 'TIME' then return {'1', '0'} end", NONE},
        {"a release restores the expiry time", "if step == 'release' and name == 'PEXPIREAT' then return 1 end", NONE},
        {"a recovery restores the expiry time", "if step == 'purge' and name == 'PEXPIREAT' then return 1 end", NONE},
        {"the reply waits until the last step is replicated",
         "if step == 'apply' and name == 'END' and value:find('OK') then local part = id .. request[8] .. request[9] "
         "memory[part] = memory[part] or value return memory[part] end",
         NONE},
        {"a loop prefetches the current values", "if name == 'HGET' and key:find(':counts$') then return false end",
         NONE},
        {"a sorted loop prefetches the current values",
         "if name == 'HGET' and key:find(':sorted$') then return false end", NONE},
        {"a long script runs its deferred writes",
         "if name == 'RPUSH' and request[3]:find('resumable') then return 1 end", NONE},
        {"a script that hops passes on the writes of those before it",
         "if step == 'hop' and name == 'START' then for i, field in ipairs(request) do "
         "request[i] = field:gsub('\\255\\255\\255\\255', 'none') end end",
         NONE},
        {"an owed write runs only once",
         "if step == 'hop' and name == 'START' then for i, field in ipairs(request) do "
         "request[i] = field:gsub('\\254\\255\\255\\255', 'none') end end",
         NONE},
        {"the keys of an evicted lock are deleted", "if step == 'event' and name == 'EVICT' then return 0 end", NONE},
        {"an evicted lock is restored",
         "if step == 'event' and name == 'HSET' and key:find('locks$') and not argument:find('evicted') then return 1 "
         "end",
         NONE},
        {"an evicted record is restored",
         "if step == 'event' and name == 'HSET' and key:find('}txn:') then return 1 end", NONE},
        {"a release evicts an evicted key again", "if step ~= 'event' and name == 'EVICT' then return 0 end", NONE},
        {"a new primary guards the locks that it inherits", "", UNGUARDED_PROMOTION},
        {"a batch is canceled only if it cannot have run", "", CANCELED_LATE},
        {"the members of a canceled batch keep their deadlines", "", TIMEOUT_RESTARTED},
        {"the home slot is released first", "", HOME_RELEASED_LAST},
        {"each step is replicated before the next one", "", NO_WAIT},
        {"a repeated step waits for the first one's writes", "", ONLY_WRITES_WAIT},
        {"a step without a reply is suspect", "", SILENCE_IGNORED},
        {"an unconfirmed reply needs a proof", "", UNCONFIRMED_TRUSTED},
        {"a kept reply is verified", "", UNVERIFIED},
        {"a kept reply counts only without a takeover", "if step == 'verify' and name == 'GET' then return false end",
         NONE},
        {"a kept reply counts only without another run", "", RUN_UNCOUNTED},
        {"a step runs again only if its mark is missing", "", ASSUMED_LOST},
        {"a kept reply on one shard needs its mark", "", ASSUMED_SURVIVED},
        {"a report stops a delayed step", "", LATE_STEP_KEPT},
        {"a member keeps the losses of its batch", "", HISTORY_DROPPED},
        {"a node saves which attempt it starts", "", START_UNSAVED},
        {"a node logs which step hangs it", "", HANG_UNLOGGED},
    };
    (void)state;
    for (size_t i = 0; i < KW_ARRAY_LEN(mutations); i++) {
        const char *violation = NULL;
        unsigned seed = 0;
        sabotage = mutations[i].sabotage;
        open_model(mutations[i].code);
        /* Other worlds hardly ever have a wrong reply to keep. */
        bool needs_last_steps = strstr(mutations[i].rule, "kept reply") != NULL;
        for (unsigned tries = 1; !violation && tries <= MAX_MUTATION_SEEDS; tries++) {
            seed = needs_last_steps ? tries * LAST_STEP_PERIOD - 1 : tries;
            violation = simulate(seed);
        }
        if (violation) {
            print_message("%s: without it, seed %u: %.60s\n", mutations[i].rule, seed, violation);
        } else {
            fail_msg("Nothing fails without this rule: %s", mutations[i].rule);
        }
        lua_close(lua);
    }
}

int main(int argc, char **argv) {
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_transactions_are_atomic_and_isolated),
                                       cmocka_unit_test(test_every_rule_is_needed)};
    if (argc > 1) {
        first_seed = (unsigned)strtoul(argv[1], NULL, 10);
        seed_count = argc > 2 ? (unsigned)strtoul(argv[2], NULL, 10) : 1;
        tracing = seed_count == 1;
        prints_digests = true;
        cmocka_set_test_filter("test_transactions_*");
    }
    for (unsigned i = 0; i <= KEYS; i++) used_slots[i] = slot_of(i < KEYS ? keys[i] : "{@@@@}");
    scripts = kw_script_registry_new();
    cache = kw_script_cache_new(scripts);
    int failures = cmocka_run_group_tests(tests, NULL, NULL);
    kw_script_cache_free(cache);
    kw_script_registry_free(scripts);
    return failures;
}
