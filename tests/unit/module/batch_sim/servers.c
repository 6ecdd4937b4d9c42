/*
 * Each shard has a primary and a replica, which both run the module's code. The replica applies the effects of each
 * command or timer atomically, after a delay. A reply that needs the replica is held until then, as a seal would hold
 * it, and is lost if the primary is replaced first.
 */
#include <stdlib.h>
#include <sys/param.h>

#include "module/batch/node/key_ages.h"
#include "module/batch/protocol/part_execution.h"
#include "module/batch/protocol/part_prepare.h"
#include "module/batch/protocol/part_queue.h"
#include "module/batch/protocol/part_steps.h"
#include "module/batch/protocol/part_store.h"
#include "module/server/clock.h"
#include "module/server/info.h"
#include "sim.h"

enum { SERVERS = 2 * SHARDS, MAX_STORED = 256, MAX_EFFECTS = 2048, MAX_SKEW_MS = 2000 };

struct rm_string {
    size_t len;
    char bytes[];
};

struct stored_key {
    char name[KW_PART_NAME_SIZE];
    rm_string *value; /* owned */
};

/* An append to a client's key, or else the new value of a part's key. */
struct effect {
    int key, operation; /* the key is -1 for that of a part */
    struct stored_key stored;
    bool ends_command;
};

static struct server {
    struct kw_part_node node;
    struct list lists[KEYS];
    struct stored_key stored[MAX_STORED];
    size_t stored_count;
    unsigned connection; /* changes when it crashes */
    bool is_primary, has_script;
    uint64_t fenced_until_us;
    int64_t skew_us;
} servers[SERVERS];

static struct shard {
    int primary;
    struct effect effects[MAX_EFFECTS]; /* since the replica has copied the primary */
    size_t effect_count, replicated;
    size_t dirty_until[KEYS]; /* reads of the key need this many effects */
    bool is_touched[KEYS];    /* by the running command */
    struct message *held;     /* replies that wait for the replica */
} shards[SHARDS];

rm_api rm;
rm_context *kw_context;

static long allocations;
static struct server *current;
static struct message *running; /* the call that has not got its reply yet, or NULL */
static struct message *replied; /* the replies of the running command */

/* ---- The module API */

static void *allocate(size_t size) {
    allocations++;
    return malloc(size);
}

static void *allocate_zeroed(size_t count, size_t size) {
    allocations++;
    return calloc(count, size);
}

static void *reallocate(void *memory, size_t size) {
    allocations += memory == NULL;
    return realloc(memory, size);
}

static void release(void *memory) {
    allocations--;
    free(memory);
}

static rm_string *create_string(rm_context *context KW_UNUSED, const char *bytes, size_t len) {
    rm_string *string = allocate(sizeof(*string) + len);
    string->len = len;
    memcpy(string->bytes, bytes, len);
    return string;
}

static const char *read_string(const rm_string *string, size_t *len) {
    *len = string->len;
    return string->bytes;
}

static void free_string(rm_context *context KW_UNUSED, rm_string *string) {
    release(string);
}

static uint64_t monotonic_us(void) {
    return sim.now_us;
}

static void fail_on_log(rm_context *context KW_UNUSED, const char *level KW_UNUSED, const char *format KW_UNUSED, ...) {
    check(false, "an assertion of the module has failed");
}

static rm_key_event_fn *on_write;

static int subscribe(rm_context *context KW_UNUSED, int types KW_UNUSED, rm_key_event_fn *listener) {
    on_write = listener;
    return RM_OK;
}

int kw_server_info_change_events(void) {
    return RM_ON_GENERIC;
}

/* ---- Data */

struct kw_text key_name(int key) {
    static const char names[KEYS][3] = {"k0", "k1", "k2", "k3", "k4", "k5"};
    return (struct kw_text){names[key], 2};
}

static uint32_t scope_of(int key) {
    struct kw_text name = key_name(key);
    return kw_seal_wire_key_scope((unsigned)kw_key_slot(name), name.data, name.len);
}

int shard_of_slot(int slot) {
    int key = 0;
    while (key < KEYS && kw_key_slot(key_name(key)) != slot) key++;
    check(key < KEYS, "a step names a slot without keys");
    return shard_of(key);
}

static struct shard *shard_with(const struct server *server) {
    return &shards[(server - servers) / 2];
}

static struct server *replica_of(const struct shard *shard) {
    return &servers[shard->primary ^ 1];
}

static struct kw_text name_of(const struct stored_key *stored) {
    return (struct kw_text){stored->name, KW_PART_NAME_SIZE};
}

static struct stored_key *find_stored(struct server *server, struct kw_text name) {
    for (size_t i = 0; i < server->stored_count; i++)
        if (kw_text_equals(name_of(&server->stored[i]), name)) return &server->stored[i];
    return NULL;
}

/* Copies the value, or deletes the key if that is NULL. */
static void set_stored(struct server *server, struct kw_text name, const rm_string *value) {
    struct stored_key *stored = find_stored(server, name);
    if (stored) {
        release(stored->value);
        *stored = server->stored[--server->stored_count];
    }
    if (!value) return;
    check(server->stored_count < MAX_STORED, "a server has too many keys");
    bool is_new = !stored;
    stored = &server->stored[server->stored_count++];
    memcpy(stored->name, name.data, name.len);
    stored->value = kw_string_new(kw_text_of(value));
    if (is_new) kw_part_store_on_new_key(&server->node, name);
}

static struct effect *add_effect(int key) {
    struct shard *shard = shard_with(current);
    check(current->is_primary && sim.now_us >= current->fenced_until_us, "a replica or a fenced node has written");
    check(shard->effect_count < MAX_EFFECTS, "a primary has written too much");
    shard->effects[shard->effect_count] = (struct effect){.key = key};
    return &shard->effects[shard->effect_count++];
}

static void write_stored(struct kw_text name, rm_string *value) {
    struct effect *effect = add_effect(-1);
    memcpy(effect->stored.name, name.data, name.len);
    effect->stored.value = value ? kw_string_new(kw_text_of(value)) : NULL;
    set_stored(current, name, effect->stored.value);
}

static void append(struct server *server, int key, int operation) {
    struct list *list = &server->lists[key];
    check(list->len < MAX_LIST, "a command has run twice");
    list->items[list->len++] = (uint8_t)operation;
}

static void write_list(int key, int operation) {
    add_effect(key)->operation = operation;
    append(current, key, operation);
    rm_string *name = kw_string_new(key_name(key));
    on_write(NULL, RM_ON_GENERIC, "append", name);
    release(name);
}

/* ---- The table of the module's code */

static uint64_t now_ms(void) {
    return sim.now_us / MS;
}

static uint64_t wall_us(void) {
    return (uint64_t)((int64_t)sim.now_us + current->skew_us);
}

static const struct kw_server_command *describe(struct kw_text_list argv) {
    static const struct kw_server_command get = {.arity = 2,
                                                 .first_key = 1,
                                                 .last_key = 1,
                                                 .key_step = 1,
                                                 .has_fixed_keys = true},
                                          push = {.arity = 3,
                                                  .first_key = 1,
                                                  .last_key = 1,
                                                  .key_step = 1,
                                                  .has_fixed_keys = true,
                                                  .may_replicate = true},
                                          script = {.arity = -3};
    if (kw_text_is(argv.items[0], "get")) return &get;
    if (kw_text_is(argv.items[0], "append")) return &push;
    return kw_text_is(argv.items[0], "evalsha") ? &script : NULL;
}

static bool is_available(bool writes KW_UNUSED) {
    return current->is_primary && sim.now_us >= current->fenced_until_us;
}

static bool has_slot(int slot, bool writes KW_UNUSED) {
    return &shards[shard_of_slot(slot)] == shard_with(current);
}

static bool is_out_of_memory(int slot KW_UNUSED) {
    return sim.has_faults && one_in(100);
}

static enum kw_batch_refusal check_key(const struct kw_part_use *use KW_UNUSED, bool may_change KW_UNUSED) {
    return sim.has_faults && one_in(60) ? KW_REFUSAL_LOCKED : 0;
}

static void on_lock(int slot) {
    check(has_slot(slot, false), "a node has locked another's key");
}

static void touch(uint32_t scope) {
    for (int key = 0; key < KEYS; key++) shard_with(current)->is_touched[key] |= scope_of(key) == scope;
}

static bool may_have_waiters(int slot KW_UNUSED) {
    return sim.waiter_odds > 0;
}

static bool serves_waiter(struct kw_text key KW_UNUSED) {
    return one_in(sim.waiter_odds);
}

static bool unblock_pushers(struct kw_text key KW_UNUSED) {
    return !sim.has_faults || !one_in(200);
}

static enum kw_part_presence load(struct kw_text key, rm_string **value) {
    const struct stored_key *stored = find_stored(current, key);
    if (stored) *value = kw_string_new(kw_text_of(stored->value));
    return stored ? KW_PART_FOUND : KW_PART_MISSING;
}

static void store_state(struct kw_text key, const char state[KW_PART_STATE_SIZE]) {
    rm_string *value = NULL;
    check(load(key, &value) == KW_PART_FOUND, "a node has changed a missing key");
    memcpy(value->bytes, state, KW_PART_STATE_SIZE);
    write_stored(key, value);
    release(value);
}

static void remove_key(struct kw_text key) {
    write_stored(key, NULL);
}

/* A reply is a plus sign, followed by the key's list. */
static struct kw_text run(const struct kw_part_entry *entry, bool may_write) {
    static char reply[1 + MAX_LIST] = "+";
    current->has_script |= entry->flags & KW_ENTRY_SOURCE;
    if (entry->flags & KW_ENTRY_SOURCE) return KW_TEXT("+");
    if (entry->is_script && !current->has_script) return KW_TEXT("-NOSCRIPT");

    size_t first = entry->is_script ? 2 : 0;
    int key = kw_part_record_argument(entry, first).data[1] - '0';
    if (entry->argument_count > 1) {
        check(may_write, "a read-only part has written");
        write_list(key, (uint8_t)kw_part_record_argument(entry, first + 1).data[0]);
    }
    memcpy(reply + 1, current->lists[key].items, current->lists[key].len);
    return (struct kw_text){reply, 1 + current->lists[key].len};
}

static bool has_script(struct kw_text sha KW_UNUSED) {
    return current->has_script;
}

static rm_string *current_user(void) {
    return kw_string_new(KW_TEXT("proxy"));
}

static bool set_user(rm_string *user KW_UNUSED) {
    return !sim.has_faults || !one_in(30);
}

static void schedule_stages(void) {
    sim.total.stages++;
    post(STAGE_TIMER, below(one_in(10) ? 20 * MS : 500), (int)(current - servers), NULL);
}

static void wake(void *client, struct kw_text reply) {
    struct message *message = client;
    check(reply.len > 0 && reply.len <= sizeof(message->bytes), "a reply has the wrong size");
    memcpy(message->bytes, reply.data, reply.len);
    message->len = reply.len;
    message->next = replied;
    replied = message;
}

static void *block(bool awaits_turn) {
    struct message *message = running;
    check(message != NULL, "a step has replied twice");
    running = NULL;
    if (awaits_turn) post(AWAIT_TIMER, (uint64_t)(KW_BATCH_AWAIT_MS + 1) * MS, (int)(current - servers), NULL);
    return message;
}

static void reply(struct kw_text text) {
    wake(block(false), text);
}

/* The proxies reserve nothing, and no record is evicted. */
static const struct kw_part_server table = {
    .now_ms = now_ms,
    .wall_us = wall_us,
    .describe = describe,
    .is_available = is_available,
    .has_slot = has_slot,
    .is_out_of_memory = is_out_of_memory,
    .check_key = check_key,
    .on_lock = on_lock,
    .touch = touch,
    .may_have_waiters = may_have_waiters,
    .serves_waiter = serves_waiter,
    .unblock_pushers = unblock_pushers,
    .load = load,
    .store = write_stored,
    .store_state = store_state,
    .remove = remove_key,
    .run = run,
    .has_script = has_script,
    .current_user = current_user,
    .set_user = set_user,
    .schedule_stages = schedule_stages,
    .reply = reply,
    .block = block,
    .wake = wake,
};

/* ---- Replies and replication */

static void deliver(struct message *message, enum kw_batch_delivery delivery) {
    if (message->is_abandoned) {
        free(message);
        return;
    }
    message->delivery = sim.has_faults && one_in(sim.loss_odds) ? KW_DELIVERY_LOST : delivery;
    post(REPLY_ARRIVES, message->read_delay_us + network_delay_us(), message->actor, message);
}

static void release_replies(struct shard *shard) {
    for (struct message **link = &shard->held; *link;) {
        struct message *message = *link;
        if (message->needed_effects > shard->replicated) {
            link = &message->next;
            continue;
        }
        *link = message->next;
        deliver(message, KW_DELIVERY_REPLIED);
    }
}

/* A reply that has only read waits for the dirty writes of its own keys. */
static void hold_reply(struct shard *shard, struct message *message) {
    bool needs_all = message->is_plain ? message->operation >= 0 : proxies_need_replicas(message);
    message->needed_effects = needs_all ? shard->effect_count : 0;
    for (int key = 0; key < KEYS; key++)
        if (message->keys >> key & 1) message->needed_effects = MAX(message->needed_effects, shard->dirty_until[key]);
    message->next = shard->held;
    shard->held = message;

    bool is_takeover = message->bytes[0] == KW_BATCH_TAKEN && message->call.verb == KW_BATCH_RESOLVE;
    if (sim.has_faults && (needs_all || is_takeover) && one_in(is_takeover ? 2 : sim.ambush_odds))
        post(SHARD_FAILS, below(is_takeover || one_in(2) ? 100 : 2 * MS), (int)(shard - shards), NULL);
}

static void end_command(void) {
    struct shard *shard = shard_with(current);
    check(!running, "a step has not replied");
    if (shard->effect_count > 0 && !shard->effects[shard->effect_count - 1].ends_command) {
        shard->effects[shard->effect_count - 1].ends_command = true;
        uint64_t lag_us = below(sim.has_faults && one_in(20) ? 100 * MS : MS);
        post(REPLICA_APPLIES, lag_us, (int)(shard - shards), NULL);
    }
    for (int key = 0; key < KEYS; key++) {
        if (shard->is_touched[key]) shard->dirty_until[key] = shard->effect_count;
        shard->is_touched[key] = false;
    }
    while (replied) {
        struct message *message = replied;
        replied = message->next;
        if (message->connection == current->connection)
            hold_reply(shard, message);
        else
            deliver(message, KW_DELIVERY_LOST);
    }
    release_replies(shard);
}

static void replicate_command(struct shard *shard) {
    current = replica_of(shard);
    while (shard->replicated < shard->effect_count) {
        const struct effect *effect = &shard->effects[shard->replicated++];
        if (effect->key >= 0) append(current, effect->key, effect->operation);
        if (effect->key < 0) set_stored(current, name_of(&effect->stored), effect->stored.value);
        if (effect->key < 0 && !effect->stored.value)
            kw_part_store_on_removal(&current->node, name_of(&effect->stored));
        if (effect->ends_command) break;
    }
    release_replies(shard);
}

/* ---- Commands */

static bool is_rejected(const struct message *message) {
    if (!is_available(false) || current->node.is_rebuilding) return true;
    for (int key = 0; key < KEYS; key++) {
        bool is_used = message->keys >> key & 1;
        if (is_used && kw_part_queue_find_conflict(&current->node, scope_of(key), message->operation >= 0)) return true;
    }
    return false;
}

/* The reply is DONE, followed by the length and the list of each key. */
static void run_plain_command(struct message *message) {
    if (is_rejected(message)) {
        reply((struct kw_text){&(char){KW_BATCH_REFUSED}, 1});
        return;
    }
    char bytes[MESSAGE_SIZE] = {KW_BATCH_DONE}, *at = bytes + 1;
    message->ages_us = UINT32_MAX;
    for (int key = 0; key < KEYS; key++) {
        if (!(message->keys >> key & 1)) continue;
        if (message->operation >= 0) {
            write_list(key, message->operation);
            touch(scope_of(key));
        }
        *at++ = (char)current->lists[key].len;
        at = mempcpy(at, current->lists[key].items, current->lists[key].len);
        message->ages_us = MIN(message->ages_us, kw_key_ages_get(scope_of(key), kw_server_clock_us()));
    }
    reply((struct kw_text){bytes, (size_t)(at - bytes)});
}

static void run_call(struct message *message) {
    current = &servers[message->server];
    if (message->connection != current->connection) {
        deliver(message, KW_DELIVERY_LOST);
        return;
    }
    running = message;
    struct kw_text request = {message->bytes, message->len};
    if (message->is_plain)
        run_plain_command(message);
    else if (message->call.verb == KW_BATCH_PREPARE)
        check(kw_part_prepare_run(&current->node, kw_string_new(request), message->may_write), "a record is invalid");
    else
        check(kw_part_steps_run(&current->node, request, message->may_write), "a step is invalid");
    end_command();
}

/* A call that its proxy takes for lost may still arrive. A proxy with an outdated map sends it to the replica. */
void servers_send(int shard, struct message *message) {
    message->server = shards[shard].primary ^ (sim.has_faults && one_in(100));
    message->connection = servers[message->server].connection;
    if (!sim.has_faults || !one_in(sim.loss_odds)) {
        post(CALL_ARRIVES, message->send_delay_us + network_delay_us(), 0, message);
        return;
    }
    if (!one_in(3)) {
        struct message *late = memcpy(malloc(sizeof(*late)), message, sizeof(*late));
        late->is_abandoned = true;
        post(CALL_ARRIVES, one_in(3) ? (uint64_t)below(50 * SECOND) : network_delay_us(), 0, late);
    }
    deliver(message, KW_DELIVERY_LOST);
}

void servers_on_event(enum event_kind kind, int target, struct message *message) {
    if (kind == CALL_ARRIVES) {
        run_call(message);
    } else if (kind == SHARD_FAILS) {
        servers_inject_fault(target);
    } else if (kind == REPLICA_APPLIES) {
        replicate_command(&shards[target]);
    } else {
        current = &servers[target];
        if (kind == STAGE_TIMER) kw_part_execution_run_stages(&current->node);
        if (kind == AWAIT_TIMER) (void)kw_part_steps_expire_waits(&current->node);
        end_command();
    }
}

struct kw_text servers_list_parts(int shard) {
    static struct message listed;
    char step[KW_STEP_FIELDS * sizeof(uint64_t)] = {KW_BATCH_LIST};
    current = &servers[shards[shard].primary];
    running = &listed;
    check(kw_part_steps_run(&current->node, (struct kw_text){step, sizeof(step)}, false), "LIST is invalid");
    check(replied == &listed, "LIST has not replied");
    replied = listed.next;
    end_command();
    return (struct kw_text){listed.bytes, listed.len};
}

/* The module restores the key before the server sleeps, so the replica gets both changes together. */
static void evict_marker_or_tombstone(void) {
    if (current->stored_count == 0 || !is_available(true)) return;
    struct stored_key victim = current->stored[below((unsigned)current->stored_count)];
    struct kw_part_state state;
    if (!kw_part_record_parse_state(kw_text_of(victim.value), &state) || state.kind == KW_PART_RECORD) return;
    kw_part_store_on_eviction(&current->node, name_of(&victim));
    remove_key(name_of(&victim));
    kw_part_store_refresh(&current->node);
}

void servers_tick(void) {
    for (int shard = 0; shard < SHARDS; shard++) {
        current = &servers[shards[shard].primary];
        if (kw_part_store_needs_refresh(&current->node)) kw_part_store_refresh(&current->node);
        kw_part_store_tick(&current->node);
        if (sim.has_faults && one_in(10)) evict_marker_or_tombstone();
        end_command();
    }
}

/* ---- Faults */

static void clear_data(struct server *server) {
    while (server->stored_count > 0) release(server->stored[--server->stored_count].value);
    for (int key = 0; key < KEYS; key++) server->lists[key].len = 0;
}

static void clear_effects(struct shard *shard) {
    for (size_t i = 0; i < shard->effect_count; i++)
        if (shard->effects[i].stored.value) release(shard->effects[i].stored.value);
    shard->effect_count = shard->replicated = 0;
    memset(shard->dirty_until, 0, sizeof(shard->dirty_until));
    while (shard->held) {
        struct message *message = shard->held;
        shard->held = message->next;
        deliver(message, KW_DELIVERY_LOST);
    }
}

static void copy_primary(struct shard *shard) {
    const struct server *primary = &servers[shard->primary];
    current = replica_of(shard);
    kw_part_store_on_flush(&current->node);
    clear_data(current);
    memcpy(current->lists, primary->lists, sizeof(current->lists));
    for (size_t i = 0; i < primary->stored_count; i++)
        set_stored(current, name_of(&primary->stored[i]), primary->stored[i].value);
    kw_part_store_on_new_term(&current->node, false);
}

static void crash(struct server *server) {
    current = server;
    server->connection++;
    server->has_script = false;
    kw_part_store_deinit(&server->node);
    end_command();
    for (size_t i = 0; i < server->stored_count; i++)
        kw_part_store_on_new_key(&server->node, name_of(&server->stored[i]));
}

/* The new primary reads its records only at its next step or tick. */
static void replace_primary(int number, bool crashes, bool restarts) {
    struct shard *shard = &shards[number];
    struct server *old = &servers[shard->primary];
    if (crashes) crash(old);
    current = old;
    old->is_primary = false;
    kw_part_store_on_new_term(&old->node, false);
    end_command();
    clear_effects(shard);

    if (!restarts) shard->primary ^= 1;
    current = &servers[shard->primary];
    current->is_primary = true;
    current->fenced_until_us = sim.now_us + below(one_in(4) ? 300 * MS : MS);
    kw_part_store_on_new_term(&current->node, true);
    for (int key = number; key < KEYS; key += SHARDS) kw_key_ages_reset_slot(kw_key_slot(key_name(key)));
    copy_primary(shard);
    sim.terms[number]++;
}

void servers_inject_fault(int shard) {
    unsigned kind = below(6);
    if (kind == 0)
        servers[shards[shard].primary].fenced_until_us = sim.now_us + below(one_in(2) ? 300 * MS : 3 * MS);
    else
        replace_primary(shard, kind > 2, kind == 5);
}

/* ---- The cluster */

void servers_start(void) {
    rm = (rm_api){.Alloc = allocate,
                  .Calloc = allocate_zeroed,
                  .Realloc = reallocate,
                  .Free = release,
                  .CreateString = create_string,
                  .StringPtrLen = read_string,
                  .FreeString = free_string,
                  .MonotonicMicroseconds = monotonic_us,
                  .SubscribeToKeyspaceEvents = subscribe,
                  .Log = fail_on_log};
    check(kw_key_ages_start(), "the ages have not started");
    for (int key = 0; key < KEYS; key++) {
        kw_key_ages_reset_key(key_name(key));
        kw_key_ages_reset_slot(kw_key_slot(key_name(key)));
    }
    kw_key_ages_reset_all();

    for (int i = 0; i < SERVERS; i++) {
        struct server *server = &servers[i];
        kw_part_store_init(&server->node, &table);
        server->is_primary = i % 2 == 0;
        server->has_script = one_in(2);
        server->fenced_until_us = 0;
        server->skew_us = ((int64_t)below(2 * MAX_SKEW_MS) - MAX_SKEW_MS) * MS;
        if (server->is_primary) shards[i / 2].primary = i;
    }
}

bool servers_are_clean(void) {
    for (int shard = 0; shard < SHARDS; shard++) {
        const struct server *primary = &servers[shards[shard].primary];
        if (primary->stored_count > 0 || replica_of(&shards[shard])->stored_count > 0) return false;
        if (primary->node.scope_count > 0 || primary->node.is_rebuilding) return false;
        for (int key = shard; key < KEYS; key += SHARDS)
            if (primary->node.slot_locks[kw_key_slot(key_name(key))] > 0) return false;
    }
    return true;
}

const struct list *servers_value(int key) {
    return &servers[shards[shard_of(key)].primary].lists[key];
}

void servers_stop(void) {
    for (int shard = 0; shard < SHARDS; shard++) clear_effects(&shards[shard]);
    for (int i = 0; i < SERVERS; i++) {
        current = &servers[i];
        kw_part_store_deinit(&current->node);
        clear_data(current);
    }
    check(allocations == 0, "a node has leaked memory");
}
