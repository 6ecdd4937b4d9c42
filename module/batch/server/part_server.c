/*
 * Runs the parts of queued batches (module/batch/protocol/) on this server: the functions through which they reach it,
 * their commands, and their two timers. The server replicates all writes of one command or timer in one MULTI.
 */
#include "module/batch/server/part_server.h"

#include "module/batch/node/key_ages.h"
#include "module/batch/node/part_index.h"
#include "module/batch/protocol/part_execution.h"
#include "module/batch/protocol/part_prepare.h"
#include "module/batch/protocol/part_steps.h"
#include "module/batch/protocol/part_store.h"
#include "module/batch/server/entry_call.h"
#include "module/families/families.h"
#include "module/lease/fence.h"
#include "module/lease/idle.h"
#include "module/lease/stall.h"
#include "module/lib/assert.h"
#include "module/lib/reply.h"
#include "module/marks/batches.h"
#include "module/marks/marks.h"
#include "module/proxies/rejoin_grace.h"
#include "module/proxies/subscribers.h"
#include "module/proxies/wait_queue.h"
#include "module/server/atomic_migration.h"
#include "module/server/call.h"
#include "module/server/client.h"
#include "module/server/clock.h"
#include "module/server/context.h"
#include "module/server/key_index.h"
#include "module/server/pause.h"
#include "module/server/stable_slots.h"
#include "module/txn/node/lock_index.h"
#include "module/txn/node/pending_commands.h"
#include "module/txn/node/reservation.h"
#include "module/txn/server/step_server.h"

#define READ_PROBE  "kw.probe_ro"
#define WRITE_PROBE "kw.probe"

enum { INLINE_AGES_SIZE = 1024 };

static struct kw_part_node *const node = &kw_part_index_node;
static bool has_stage_timer, has_await_timer, are_stages_due;

bool kw_part_server_may_have_woken;

/* The running command, timer or event. */
static struct {
    rm_context *context;
    bool is_timer;
    rm_user *user;       /* owned; only in a timer */
    bool is_serving[2];  /* a probe has shown that the cluster is up, for reads and for writes */
    int last_local_slot; /* of the last probe that has succeeded */
    long pieces;         /* of the reply so far */
} current;

/* Returns false if the module cannot use keys now. Otherwise, call end(). */
static bool begin(rm_context *context) {
    if (current.context || kw_server_call_is_running || kw_context_is_busy()) return false;
    current.context = context;
    return true;
}

static void forget_user(void) {
    if (!current.user) return;
    rm.SetContextUser(current.context, NULL);
    rm.FreeModuleUser(current.user);
    current.user = NULL;
}

static void end(void) {
    kw_entry_call_forget_reply();
    forget_user();
    memset(&current, 0, sizeof(current));
}

/* ---- The node's state */

static uint64_t read_clock_ms(void) {
    return kw_server_clock_us() / 1000;
}

static uint64_t read_wall_us(void) {
    return (uint64_t)rm.Milliseconds() * 1000;
}

static bool is_available(bool writes) {
    if (kw_fence_is_rejecting || kw_context_is_replica()) return false;
    return !writes || !rm.AvoidReplicaTraffic();
}

/* The server checks where a command's keys are before it runs it, so these commands have nothing left to do. */
static int probe_command(rm_context *context, rm_string **argv KW_UNUSED, int argc KW_UNUSED) {
    return rm.ReplyWithLongLong(context, 1);
}

/* The server refuses a command on a missing key unless it has the entire slot, and the cluster is up. */
static bool has_slot(int slot, bool writes) {
    if (current.is_serving[writes] && (slot == current.last_local_slot || kw_stable_slots_contain(slot))) return true;
    char missing[KW_PART_NAME_SIZE];
    struct kw_text key = kw_part_record_key((struct kw_part_name){.slot = slot}, missing);
    kw_server_call_is_running = true;
    rm_reply *reply = rm.Call(current.context, writes ? WRITE_PROBE : READ_PROBE, "b", key.data, key.len - 1);
    kw_server_call_is_running = false;
    if (kw_server_call_integer(reply, 0) != 1) return false;
    current.is_serving[writes] = true;
    current.last_local_slot = slot;
    return true;
}

static bool is_out_of_memory(int slot) {
    struct kw_arena arena = {0};
    bool is_rejected = kw_lock_index_check_memory(current.context, &arena, slot).len > 0;
    kw_arena_deinit(&arena);
    return is_rejected;
}

static bool is_locked_by_transaction(const struct kw_part_use *use) {
    if (!kw_lock_index_has_slot(use->slot)) return false;
    rm_string *key = kw_string_new(use->key);
    bool is_locked = kw_lock_index_has_key(use->slot, key);
    rm.FreeString(NULL, key);
    return is_locked;
}

/*
 * The filter holds a removal back only while the key has an element for a client in a proxy. If an earlier entry or
 * part can still push one, it is enough that such a client waits.
 */
static bool may_remove_awaited_element(const struct kw_part_use *use, bool may_change) {
    const struct kw_part_entry *entry = use->entry;
    if (kw_rejoin_grace_is_active && kw_rejoin_grace_holds_entry(entry->name, use->key)) return true;
    if (!(may_change ? kw_module_wait_queue_exists(use->key) : kw_module_wait_queue_owes_element(use->key)))
        return false;
    return !kw_module_wait_queue_is_harmless(entry->name, kw_part_record_argument(entry, 1));
}

/* The other checks need a key's name. For the keys that a script computes, anything in their slot is an obstacle. */
static enum kw_batch_refusal check_whole_tag(int slot) {
    if (kw_lock_index_has_slot(slot)) return KW_REFUSAL_LOCKED;
    bool is_awaited = kw_pending_commands_has_blocked(slot) || kw_module_wait_queue_has_slot(slot) ||
                      (kw_rejoin_grace_is_active && kw_rejoin_grace_holds_trim(slot));
    return is_awaited ? KW_REFUSAL_UNSUPPORTED : 0;
}

static enum kw_batch_refusal check_key(const struct kw_part_use *use, bool may_change) {
    if (kw_stable_slots_is_exporting(use->slot)) return KW_REFUSAL_MOVING;
    bool may_publish = use->entry->is_script && use->writes && !kw_key_is_in_slot_database(use->key);
    if (may_publish && kw_subscribers_may_hold() && kw_subscribers_hold(use->slot, false)) return KW_REFUSAL_MOVING;
    if (kw_module_families_block(use->key, false)) return KW_REFUSAL_FAMILIES;
    if (use->writes && may_remove_awaited_element(use, may_change)) return KW_REFUSAL_AWAITED;
    if (kw_server_pause_has_postponed() || kw_reservation_blocks(use->slot, use->since_ms)) return KW_REFUSAL_LOCKED;
    if (is_locked_by_transaction(use)) return KW_REFUSAL_LOCKED;
    enum kw_batch_refusal cause = use->entry->flags & KW_ENTRY_WHOLE_TAG ? check_whole_tag(use->slot) : 0;
    if (cause) return cause;
    return kw_step_server_flush_admits(current.context, use->key, use->since_ms) ? 0 : KW_REFUSAL_LOCKED;
}

/* ---- Keys */

struct open_key {
    rm_string *name;
    rm_key *key;
};

/* Only a lookup for writing is not counted as a hit or a miss. */
static struct open_key open_named(struct kw_text name) {
    KW_MODULE_ASSERT(current.context);
    struct open_key opened = {.name = kw_string_new(name)};
    opened.key = rm.OpenKey(current.context, opened.name, RM_OPEN_READ | RM_OPEN_WRITE | RM_OPEN_NO_TOUCH);
    return opened;
}

static void close_named(struct open_key opened) {
    rm.CloseKey(opened.key);
    rm.FreeString(NULL, opened.name);
}

static enum kw_part_presence load(struct kw_text key, rm_string **value) {
    if (!kw_atomic_migration_slot_is_served(kw_key_slot(key))) return KW_PART_HIDDEN;
    struct open_key opened = open_named(key);
    struct kw_text text = {0};
    if (rm.KeyType(opened.key) == RM_TYPE_STRING) text.data = rm.StringDMA(opened.key, &text.len, RM_OPEN_READ);
    if (text.data) *value = kw_string_new(text);
    close_named(opened);
    return text.data ? KW_PART_FOUND : KW_PART_MISSING;
}

/* A new key is the last choice of LRU, but nearly the first of LFU. The server ignores the call under other policies.
 */
static void store(struct kw_text key, rm_string *value) {
    enum { MAX_FREQUENCY = 255 };
    struct open_key opened = open_named(key);
    rm.StringSet(opened.key, value);
    if (rm.SetLFU) rm.SetLFU(opened.key, MAX_FREQUENCY);
    rm.Replicate(current.context, "SET", "ss", opened.name, value);
    close_named(opened);
}

/* The server first copies a value that it shares with the module. */
static void store_state(struct kw_text key, const char state[KW_PART_STATE_SIZE]) {
    struct open_key opened = open_named(key);
    size_t len = 0;
    char *value = rm.KeyType(opened.key) == RM_TYPE_STRING ? rm.StringDMA(opened.key, &len, RM_OPEN_WRITE) : NULL;
    if (value && len >= KW_PART_STATE_SIZE) {
        memcpy(value, state, KW_PART_STATE_SIZE);
        rm.Replicate(current.context, "SETRANGE", "scb", opened.name, "0", state, (size_t)KW_PART_STATE_SIZE);
    }
    close_named(opened);
}

static bool unlink_key(struct open_key opened) {
    if (rm.KeyType(opened.key) == RM_TYPE_EMPTY) return false;
    rm.UnlinkKey(opened.key);
    kw_key_index_remove(kw_text_of(opened.name));
    rm.Replicate(current.context, "UNLINK", "s", opened.name);
    return true;
}

static void remove_key(struct kw_text key) {
    struct open_key opened = open_named(key);
    (void)unlink_key(opened);
    close_named(opened);
}

static void evict(struct kw_text key) {
    struct open_key opened = open_named(key);
    if (unlink_key(opened)) {
        rm.SignalModifiedKey(current.context, opened.name);
        rm.NotifyKeyspaceEvent(current.context, RM_ON_EVICTED, "evicted", opened.name);
    }
    close_named(opened);
}

/* ---- Blocked clients */

static bool serves_waiter(struct kw_text key) {
    if (!kw_pending_commands_has_waiter(key)) return false;
    struct open_key opened = open_named(key);
    int type = rm.KeyType(opened.key);
    close_named(opened);
    return type == RM_TYPE_LIST || type == RM_TYPE_ZSET || type == RM_TYPE_STREAM;
}

static bool unblock_pushers(struct kw_text key) {
    kw_server_call_is_running = true;
    bool has_succeeded = kw_pending_commands_unblock(current.context, key, true) >= 0;
    kw_server_call_is_running = false;
    return has_succeeded;
}

/* ---- Entries */

static struct kw_text run_entry(const struct kw_part_entry *entry, bool may_write) {
    KW_MODULE_ASSERT(current.user || (!current.is_timer && !entry->is_script));
    return kw_entry_call_run(current.context, current.user, entry, may_write);
}

static bool has_script(struct kw_text sha) {
    kw_server_call_is_running = true;
    rm_reply *reply = rm.Call(current.context, "SCRIPT", "cb", "EXISTS", sha.data, sha.len);
    kw_server_call_is_running = false;
    bool is_missing = kw_text_equals(kw_server_call_peek(reply), KW_TEXT("*1\r\n:0\r\n"));
    if (reply) rm.FreeCallReply(reply);
    return !is_missing;
}

static rm_string *current_user(void) {
    rm_string *name = rm.GetCurrentUserName(current.context), *copy = kw_string_new(kw_text_of(name));
    rm.FreeString(current.context, name);
    return copy;
}

/* A timer has no user. Its scripts would bypass the ACL rules, and crash the server in the module's commands. */
static bool set_user(rm_string *name) {
    forget_user();
    current.user = rm.GetModuleUserFromUserName(name);
    if (current.user) rm.SetContextUser(current.context, current.user);
    return current.user != NULL;
}

/* ---- Timers */

static void arm_stage_timer(void *data);

static void run_stages(rm_context *context) {
    kw_stable_slots_require();
    if (!begin(context)) {
        rm.EventLoopAddOneShot(arm_stage_timer, NULL);
        return;
    }
    has_stage_timer = false;
    current.is_timer = true;
    kw_idle_interrupt();
    kw_stall_may_have_written = true;
    kw_part_execution_run_stages(node);
    end();
}

/*
 * Redis 7.0 crashes if a pause begins after a push has woken a client, and before it has served that client. Its own
 * timer can begin one at a shutdown, and so can the fence. Stages therefore run after both, just before it sleeps.
 */
static void on_stage_timer(rm_context *context, void *data KW_UNUSED) {
    bool is_redis_7_0 = !rm.CommandFilterGetClientId;
    if (is_redis_7_0)
        are_stages_due = true;
    else
        run_stages(context);
}

void kw_part_server_before_sleep(rm_context *context) {
    if (!are_stages_due) return;
    are_stages_due = false;
    run_stages(context);
    kw_part_server_may_have_woken = !TAILQ_EMPTY(&node->staged);
}

static bool is_written_by_part(struct kw_text key) {
    return kw_part_index_has_key(kw_key_slot(key), key, false, false);
}

/* A connection that was blocked can still begin a pause after that. The proxies then block the woken clients again. */
void kw_part_server_before_command(rm_command *command) {
    if (!kw_argument_is(command, 0, "client") || !kw_argument_is(command, 1, "pause")) return;
    bool was_calling = kw_server_call_is_running;
    kw_server_call_is_running = true;
    (void)kw_pending_commands_unblock_all(kw_context, is_written_by_part);
    kw_server_call_is_running = was_calling;
}

static void arm_stage_timer(void *data KW_UNUSED) {
    rm.CreateTimer(kw_context, 0, on_stage_timer, NULL);
}

/* A timer that another timer creates waits for at least a millisecond. */
static void schedule_stages(void) {
    if (has_stage_timer) return;
    has_stage_timer = true;
    if (current.is_timer)
        rm.EventLoopAddOneShot(arm_stage_timer, NULL);
    else
        arm_stage_timer(NULL);
}

static void on_await_timer(rm_context *context, void *data KW_UNUSED) {
    uint64_t next_ms = kw_part_steps_expire_waits(node);
    has_await_timer = next_ms > 0;
    if (has_await_timer) rm.CreateTimer(context, (long long)next_ms, on_await_timer, NULL);
}

/* ---- Replies */

static void reply(struct kw_text text) {
    rm.ReplyWithStringBuffer(current.context, text.data, text.len);
    if (current.pieces > 0) rm.ReplySetArrayLength(current.context, current.pieces + 1);
}

static void reply_piece(struct kw_text piece) {
    if (current.pieces++ == 0) rm.ReplyWithArray(current.context, RM_POSTPONED_LENGTH);
    rm.ReplyWithStringBuffer(current.context, piece.data, piece.len);
}

static int reply_when_woken(rm_context *context, rm_string **argv KW_UNUSED, int argc KW_UNUSED) {
    struct kw_text text = kw_text_of(rm.GetBlockedClientPrivateData(context));
    return rm.ReplyWithStringBuffer(context, text.data, text.len);
}

/* For CLIENT UNBLOCK. The part may still be applied, so this cannot be an error. */
static int reply_when_unblocked(rm_context *context, rm_string **argv KW_UNUSED, int argc KW_UNUSED) {
    return rm.ReplyWithStringBuffer(context, &(char){KW_BATCH_QUEUED}, 1);
}

static void free_reply(rm_context *context KW_UNUSED, void *text) {
    rm.FreeString(NULL, text);
}

static void *block(bool awaits_turn) {
    /* On Redis 7.0, a step would otherwise take this wait for the connection's last blocking command, and end it. */
    kw_pending_commands_forget(rm.GetClientId(current.context));
    if (awaits_turn) {
        kw_batches_suspend(rm.GetClientId(current.context));
        if (!has_await_timer) rm.CreateTimer(current.context, KW_BATCH_AWAIT_MS, on_await_timer, NULL);
        has_await_timer = true;
    }
    return rm.BlockClient(current.context, reply_when_woken, reply_when_unblocked, free_reply, 0);
}

static void wake(void *client, struct kw_text text) {
    rm.UnblockClient(client, kw_string_new(text));
}

/* ---- Commands */

static const struct kw_part_server server = {
    .now_ms = read_clock_ms,
    .wall_us = read_wall_us,
    .describe = kw_server_catalog_find,
    .is_available = is_available,
    .has_slot = has_slot,
    .is_out_of_memory = is_out_of_memory,
    .check_key = check_key,
    .reserve = kw_reservation_set,
    .on_lock = kw_part_index_on_lock,
    .touch = kw_batches_touch,
    .may_have_waiters = kw_pending_commands_has_slot,
    .serves_waiter = serves_waiter,
    .unblock_pushers = unblock_pushers,
    .load = load,
    .store = store,
    .store_state = store_state,
    .remove = remove_key,
    .evict = evict,
    .run = run_entry,
    .has_script = has_script,
    .current_user = current_user,
    .set_user = set_user,
    .schedule_stages = schedule_stages,
    .reply = reply,
    .reply_piece = reply_piece,
    .block = block,
    .wake = wake,
};

bool kw_part_server_init(rm_context *context) {
    kw_part_store_init(node, &server);
    return rm.CreateCommand(context, READ_PROBE, probe_command, "readonly fast deny-script no-monitor", 1, 1, 1) ==
               RM_OK &&
           rm.CreateCommand(context, WRITE_PROBE, probe_command, "write fast deny-script no-monitor", 1, 1, 1) == RM_OK;
}

/* Returns an error, or NULL after begin(). Inside MULTI, the server would look for every key in one slot. */
static const char *begin_command(rm_context *context) {
    if (!rm.SetContextUser)
        return "ERR Cannot run a batch, because the server is too old. Upgrade to Redis 7.0.6 or later.";
    if (rm.GetContextFlags(context) & (RM_DENIES_BLOCKING | RM_IN_MULTI) || kw_server_call_is_running)
        return "ERR this command is not allowed in a transaction or a script";
    if (!kw_server_catalog_load())
        return "ERR Cannot run a batch, because COMMAND has failed. Do not rename that command.";
    kw_stable_slots_require();
    return begin(context) ? NULL : "ERR steps cannot be nested";
}

static rm_string *join_pieces(rm_string **pieces, int count) {
    if (count == 1) return rm.HoldString(NULL, pieces[0]);
    rm_string *record = kw_string_new(kw_text_of(pieces[0]));
    for (int i = 1; i < count; i++)
        rm.StringAppendBuffer(NULL, record, kw_text_of(pieces[i]).data, kw_text_of(pieces[i]).len);
    return record;
}

int kw_part_server_prepare_command(rm_context *context, rm_string **argv, int argc) {
    if (argc < 2) return rm.WrongArity(context);
    const char *error = begin_command(context);
    if (error) return rm.ReplyWithError(context, error);
    bool may_write = kw_text_of(argv[0]).len == strlen("kw.prepare");
    bool is_valid = kw_part_prepare_run(node, join_pieces(argv + 1, argc - 1), may_write);
    end();
    return is_valid ? RM_OK : rm.ReplyWithError(context, "ERR invalid record");
}

int kw_part_server_step_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 2) return rm.WrongArity(context);
    const char *error = begin_command(context);
    if (error) return rm.ReplyWithError(context, error);
    bool may_write = kw_text_of(argv[0]).len == strlen("kw.part");
    bool is_valid = kw_part_steps_run(node, kw_text_of(argv[1]), may_write);
    end();
    return is_valid ? RM_OK : rm.ReplyWithError(context, "ERR invalid step");
}

/* It is exempt from ACL rules, so it checks the login itself. A connection with an ID has logged in. */
int kw_part_server_age_command(rm_context *context, rm_string **argv, int argc) {
    if (argc != 2) return rm.WrongArity(context);
    if (!kw_module_marks_link_of(rm.GetClientId(context)).id && !kw_server_client_is_authenticated(context))
        return rm.ReplyWithError(context, KW_NOT_AUTHENTICATED);
    struct kw_text scopes = kw_text_of(argv[1]);
    if (scopes.len % KW_SCOPE_SIZE != 0) return rm.ReplyWithError(context, "ERR invalid scopes");

    bool is_current = !kw_fence_is_rejecting && !(rm.GetContextFlags(context) & (RM_IS_REPLICA | RM_IS_LOADING));
    bool has_ages = is_current && kw_key_ages_start();
    char buffer[INLINE_AGES_SIZE], *ages = scopes.len > sizeof(buffer) ? rm.Alloc(scopes.len) : buffer;
    uint64_t now_us = kw_server_clock_us();
    for (size_t i = 0; i < scopes.len / KW_SCOPE_SIZE; i++) {
        uint32_t age_us = has_ages ? kw_key_ages_get(kw_seal_wire_scope_at(scopes.data, i), now_us) : 0;
        kw_batch_wire_put32(ages + i * KW_SCOPE_SIZE, age_us);
    }
    int result = rm.ReplyWithStringBuffer(context, ages, scopes.len);
    if (ages != buffer) rm.Free(ages);
    return result;
}

/* ---- Events */

void kw_part_server_on_loop(rm_context *context) {
    kw_part_server_may_have_woken = false;
    if (node->is_outdated && !kw_context_is_in_script()) kw_part_store_on_new_term(node, node->is_primary);
    if (!kw_part_store_needs_refresh(node) || kw_context_is_replica() || !begin(context)) return;
    if (kw_server_catalog_load()) kw_part_store_refresh(node);
    end();
}

void kw_part_server_on_cron(rm_context *context) {
    if (!begin(context)) return;
    kw_part_store_tick(node);
    end();
}

void kw_part_server_on_key_event(rm_context *context, int type, const char *event, struct kw_text key) {
    if (key.len != KW_PART_NAME_SIZE || !kw_key_is_internal(key) || rm.GetSelectedDb(context) != 0) return;
    if (type == RM_ON_LOADED) {
        kw_part_store_on_new_key(node, key);
    } else if (type == RM_ON_EVICTED && !kw_context_is_replica() && begin(context)) {
        kw_part_store_on_eviction(node, key);
        end();
    } else if (kw_lock_index_is_removal_event(type, event)) {
        kw_part_store_on_removal(node, key);
    }
}

void kw_part_server_on_new_key(rm_context *context, struct kw_text key) {
    if (key.len == KW_PART_NAME_SIZE && rm.GetSelectedDb(context) == 0) kw_part_store_on_new_key(node, key);
}

void kw_part_server_on_flush(void) {
    kw_part_store_on_flush(node);
    kw_key_ages_reset_all();
}

void kw_part_server_on_new_term(void) {
    if (kw_context_is_in_script())
        kw_part_store_defer_new_term(node, !kw_context_is_replica());
    else
        kw_part_store_on_new_term(node, !kw_context_is_replica());
    kw_key_ages_reset_all();
}
