/*
 * An actor runs one operation of a client, or one recovery. Each client has its own proxy and clock. It starts its next
 * operation as soon as the last one is decided, although the parts of a committed batch may not be applied yet.
 */
#include <stdlib.h>
#include <sys/param.h>

#include "sim.h"

enum { MAX_ACTORS = 2048, PATIENCE_MS = 250, FIELD_SIZE = 8, APPLIED_SIZE = 1 + FIELD_SIZE, LENGTH_SIZE = 4 };

static struct actor {
    bool is_alive;
    int client, operation; /* -1 for a recovery. The client is also -1 once it has moved on. */
    struct kw_batch_id id;
    struct kw_batch_coordinator coordinator;
    struct kw_batch_participant parts[SHARDS];
    uint64_t wake_us; /* of its earliest pending timer, or 0 */
    bool stalls;      /* after its first steps */
    unsigned pending; /* plain commands */
    uint32_t ages_us;
} actors[MAX_ACTORS];
static int actor_count, living_count;

static struct client {
    int64_t skew_us;
    uint64_t min_timestamp_us;
} clients[CLIENTS];

/* ---- Actors */

static struct actor *add_actor(int client, int operation) {
    check(actor_count < MAX_ACTORS, "the recoveries never end");
    actors[actor_count] = (struct actor){.is_alive = true, .client = client, .operation = operation};
    actors[actor_count].stalls = sim.has_faults && one_in(operation < 0 && sim.stall_odds ? 2 : sim.stall_odds);
    living_count++;
    return &actors[actor_count++];
}

static void release_client(struct actor *actor) {
    if (actor->client < 0) return;
    /* Otherwise, one stalled part would use up most operations of a seed. */
    bool backs_off = sim.stall_odds && sim.operations[actor->operation].outcome == ABORTED;
    post(CLIENT_STARTS, 1 + below(backs_off || one_in(8) ? 600 * MS : 2 * MS), actor->client, NULL);
    actor->client = -1;
}

static void end_actor(struct actor *actor) {
    release_client(actor);
    actor->is_alive = false;
    living_count--;
}

static void decide(struct actor *actor, enum outcome outcome) {
    struct operation *operation = &sim.operations[actor->operation];
    if (operation->outcome == outcome) return;
    check(operation->outcome == UNKNOWN, "a coordinator has changed its decision");
    operation->outcome = outcome;
    operation->end_us = sim.now_us;
    sim.total.commits += outcome == COMMITTED;
    sim.total.aborts += outcome == ABORTED;
    sim.total.read_only_commits += outcome == COMMITTED && actor->coordinator.flags & KW_BATCH_READ_ONLY;
    release_client(actor);
}

static struct message *new_message(const struct actor *actor) {
    struct message *message = malloc(sizeof(*message));
    memset(message, 0, offsetof(struct message, bytes));
    message->actor = (int)(actor - actors);
    message->operation = -1;
    return message;
}

static unsigned keys_on(const struct operation *operation, int shard) {
    unsigned keys = 0;
    for (int i = 0; i < operation->entry_count; i++)
        if (shard_of(operation->entries[i].key) == shard) keys |= 1U << operation->entries[i].key;
    return keys;
}

static void note_reply(struct operation *operation, int entry, const char *items, size_t len) {
    operation->entries[entry].is_seen = true;
    operation->entries[entry].seen.len = len;
    memcpy(operation->entries[entry].seen.items, items, len);
}

/* ---- Batches */

static void add_text(struct message *message, struct kw_text text) {
    memcpy(message->bytes + message->len, text.data, text.len);
    message->len += text.len;
}

static void add_entry(struct message *message, unsigned flags, struct kw_text_list argv) {
    add_text(message, (struct kw_text){(const char[]){(char)flags, '*', (char)('0' + argv.count), '\r', '\n'}, 5});
    for (size_t i = 0; i < argv.count; i++) {
        add_text(message, (struct kw_text){(const char[]){'$', (char)('0' + argv.items[i].len), '\r', '\n'}, 4});
        add_text(message, argv.items[i]);
        add_text(message, KW_TEXT("\r\n"));
    }
}

static void add_entries(struct message *message, int number, int shard) {
    const struct operation *operation = &sim.operations[number];
    struct kw_text item = {&(char){(char)number}, 1};
    for (int i = 0; i < operation->entry_count; i++) {
        if (shard_of(operation->entries[i].key) != shard) continue;
        struct kw_text key = key_name(operation->entries[i].key);
        unsigned flags = one_in(4) ? KW_ENTRY_JOINED : 0;
        if (operation->entries[i].access == READ) {
            add_entry(message, flags, KW_LIST(KW_TEXT("GET"), key));
        } else if (operation->entries[i].access == APPEND) {
            add_entry(message, flags, KW_LIST(KW_TEXT("APPEND"), key, item));
        } else {
            add_entry(message, KW_ENTRY_SOURCE, KW_LIST(KW_TEXT("SCRIPT"), KW_TEXT("LOAD"), KW_TEXT("text")));
            add_entry(message, flags, KW_LIST(KW_TEXT("EVALSHA"), KW_TEXT("sha"), KW_TEXT("1"), key, item));
        }
    }
}

static void write_record(struct message *message, const struct actor *actor, unsigned slot) {
    const uint64_t fields[KW_RECORD_FIELDS] = {
        [KW_RECORD_FORMAT] = KW_BATCH_FORMAT,
        [KW_RECORD_TIMESTAMP] = actor->id.timestamp_us,
        [KW_RECORD_ORIGIN] = actor->id.origin,
        [KW_RECORD_FLAGS] = actor->coordinator.flags,
        [KW_RECORD_PATIENCE_MS] = PATIENCE_MS,
        [KW_RECORD_PARTICIPANTS] = actor->coordinator.part_count,
        [KW_RECORD_SLOT] = slot,
    };
    for (size_t i = 0; i < KW_RECORD_FIELDS; i++) kw_seal_wire_put(message->bytes, i, fields[i]);
    message->len = sizeof(fields);
    for (uint32_t i = 0; i < actor->coordinator.part_count; i++, message->len += KW_SCOPE_SIZE)
        kw_batch_wire_put32(message->bytes + message->len, actor->parts[i].slot);
    add_entries(message, actor->operation, shard_of_slot((int)slot));
}

static void send_call(const struct actor *actor, struct kw_batch_call call) {
    struct message *message = new_message(actor);
    unsigned slot = actor->parts[call.part].slot;
    int shard = shard_of_slot((int)slot);
    bool is_read_only = actor->coordinator.flags & KW_BATCH_READ_ONLY;
    message->call = call;
    message->may_write = !is_read_only && call.verb != KW_BATCH_AWAIT;
    message->is_abandoned = call.phase == KW_PHASE_CLEANING;
    bool is_first_step = call.verb == KW_BATCH_PREPARE || call.verb == KW_BATCH_RESOLVE;
    if (actor->stalls && sim.has_faults && !is_first_step) message->send_delay_us = below(1500 * MS);
    if (actor->stalls && call.verb == KW_BATCH_PREPARE && one_in(2)) message->read_delay_us = below(SECOND);
    if (is_read_only) message->keys = keys_on(&sim.operations[actor->operation], shard);

    if (call.verb == KW_BATCH_PREPARE) {
        write_record(message, actor, slot);
    } else {
        const uint64_t fields[KW_STEP_FIELDS] = {call.verb, slot, actor->id.timestamp_us, actor->id.origin,
                                                 call.attempt};
        for (size_t i = 0; i < KW_STEP_FIELDS; i++) kw_seal_wire_put(message->bytes, i, fields[i]);
        message->len = sizeof(fields);
    }
    servers_send(shard, message);
}

static void advance(struct actor *actor) {
    struct kw_batch_coordinator *coordinator = &actor->coordinator;
    for (struct kw_batch_call call; kw_batch_coordinator_next(coordinator, sim.now_us, &call);) send_call(actor, call);
    if (actor->operation >= 0 && coordinator->decision == KW_DECISION_COMMITTED) decide(actor, COMMITTED);
    if (actor->operation >= 0 && coordinator->decision == KW_DECISION_ABORTED) decide(actor, ABORTED);
    if (kw_batch_coordinator_has_ended(coordinator)) {
        sim.total.recovered_commits += actor->operation < 0 && coordinator->decision == KW_DECISION_COMMITTED;
        end_actor(actor);
        return;
    }
    uint64_t wake_us = kw_batch_coordinator_wake_us(coordinator);
    if (wake_us == UINT64_MAX || (actor->wake_us && actor->wake_us <= wake_us)) return;
    actor->wake_us = wake_us;
    post(ACTOR_WAKES, wake_us - sim.now_us, (int)(actor - actors), NULL);
}

/* A reply is missing if it was lost in a failover, and is an error if a script was skipped. */
static void read_replies(const struct actor *actor, const struct message *message) {
    struct operation *operation = &sim.operations[actor->operation];
    int shard = shard_of_slot(actor->parts[message->call.part].slot);
    size_t at = APPLIED_SIZE;
    for (int i = 0; i < operation->entry_count; i++) {
        if (shard_of(operation->entries[i].key) != shard) continue;
        check(at + LENGTH_SIZE <= message->len, "a part lacks a reply");
        size_t len = kw_batch_wire_get32(message->bytes + at);
        at += LENGTH_SIZE;
        if (len > 0 && message->bytes[at] == '+') note_reply(operation, i, message->bytes + at + 1, len - 1);
        at += len;
    }
    check(at == message->len, "a part has too many replies");
}

static void on_step_reply(struct actor *actor, const struct message *message) {
    bool has_reply = message->delivery == KW_DELIVERY_REPLIED;
    enum kw_batch_status status = has_reply ? (enum kw_batch_status)message->bytes[0] : KW_BATCH_UNAVAILABLE;
    if (status == KW_BATCH_OVERTAKEN && actor->client >= 0) {
        clients[actor->client].min_timestamp_us = kw_seal_wire_get(message->bytes + 1, 0) + 1;
        sim.total.overtaken++;
    }
    sim.total.inherited_scripts += status == KW_BATCH_AGAIN;
    bool has_ended_part =
        kw_batch_coordinator_report(&actor->coordinator, &message->call, message->delivery, status, sim.now_us);
    if (has_ended_part && status == KW_BATCH_APPLIED && actor->operation >= 0) read_replies(actor, message);
    advance(actor);
}

bool proxies_need_replicas(const struct message *reply) {
    return kw_batch_coordinator_needs_replicas(&actors[reply->actor].coordinator,
                                               (enum kw_batch_status)reply->bytes[0]);
}

static void start_batch(struct actor *actor, const struct operation *operation) {
    bool writes = false, has_scripts = false;
    for (int i = 0; i < operation->entry_count; i++) {
        writes |= operation->entries[i].access != READ;
        has_scripts |= operation->entries[i].access == SCRIPTED_APPEND;
    }
    uint32_t count = 0;
    for (int shard = 0; shard < SHARDS; shard++) {
        unsigned keys = keys_on(operation, shard);
        if (keys) actor->parts[count++].slot = (uint16_t)kw_key_slot(key_name(__builtin_ctz(keys)));
    }
    struct client *client = &clients[actor->client];
    uint64_t timestamp_us = MAX((uint64_t)((int64_t)sim.now_us + client->skew_us), client->min_timestamp_us);
    client->min_timestamp_us = timestamp_us + 1;
    actor->id = (struct kw_batch_id){timestamp_us, (uint64_t)actor->client};

    unsigned flags = (writes ? 0 : KW_BATCH_READ_ONLY) | (count == 1 && !has_scripts ? KW_BATCH_AT_ONCE : 0);
    kw_batch_coordinator_init(&actor->coordinator, actor->parts, count, flags, (uint64_t)PATIENCE_MS * MS, sim.now_us);
    advance(actor);
}

/* ---- Plain commands */

static void start_plain(struct actor *actor, const struct operation *operation) {
    actor->ages_us = UINT32_MAX;
    for (int shard = 0; shard < SHARDS; shard++) {
        if (!keys_on(operation, shard)) continue;
        struct message *message = new_message(actor);
        message->is_plain = true;
        message->keys = keys_on(operation, shard);
        if (operation->entries[0].access == APPEND) message->operation = actor->operation;
        actor->pending++;
        servers_send(shard, message);
    }
}

/* Reads on several shards count only if no key has changed since they were sent. */
static void on_plain_reply(struct actor *actor, const struct message *message) {
    struct operation *operation = &sim.operations[actor->operation];
    if (message->delivery != KW_DELIVERY_REPLIED || message->bytes[0] != KW_BATCH_DONE) {
        if (message->delivery == KW_DELIVERY_REPLIED) decide(actor, ABORTED);
        end_actor(actor);
        return;
    }
    const char *at = message->bytes + 1;
    for (int key = 0; key < KEYS; key++) {
        if (!(message->keys >> key & 1)) continue;
        size_t len = (uint8_t)*at++;
        for (int i = 0; i < operation->entry_count; i++)
            if (operation->entries[i].key == key) note_reply(operation, i, at, len);
        at += len;
    }
    actor->ages_us = MIN(actor->ages_us, message->ages_us);
    if (--actor->pending > 0) return;

    bool is_current = actor->ages_us > sim.now_us - operation->start_us;
    sim.total.aged_reads += is_current && operation->entry_count > 1;
    decide(actor, is_current || operation->entry_count == 1 ? COMMITTED : ABORTED);
    end_actor(actor);
}

/* ---- Clients and recoveries */

static void start_operation(int client) {
    enum { SINGLE_COMMAND, AGED_READS, READ_ONLY_BATCH, KINDS = 7 };
    if (sim.operation_count == MAX_OPERATIONS) return;
    struct operation *operation = &sim.operations[sim.operation_count];
    struct actor *actor = add_actor(client, sim.operation_count++);
    unsigned kind = below(KINDS);
    operation->start_us = sim.now_us;
    operation->entry_count = kind == SINGLE_COMMAND ? 1 : 2 + (int)below(MAX_ENTRIES - 1);

    bool is_on_one_shard = kind > READ_ONLY_BATCH && one_in(3);
    for (int i = 0; i < operation->entry_count; i++) {
        int key = (int)below(KEYS);
        operation->entries[i].key = is_on_one_shard ? key - shard_of(key) + shard_of(client) : key;
        if (kind == AGED_READS || kind == READ_ONLY_BATCH || one_in(3)) continue;
        operation->entries[i].access = kind != SINGLE_COMMAND && one_in(8) ? SCRIPTED_APPEND : APPEND;
    }
    if (kind == SINGLE_COMMAND || kind == AGED_READS)
        start_plain(actor, operation);
    else
        start_batch(actor, operation);
}

static bool is_being_recovered(struct kw_batch_id id) {
    for (const struct actor *actor = actors; actor < actors + actor_count; actor++)
        if (actor->is_alive && actor->operation < 0 && memcmp(&actor->id, &id, sizeof(id)) == 0) return true;
    return false;
}

/* Several proxies can recover the same batch at once. */
static void recover(struct kw_text listed, const struct kw_part_header *header) {
    if (is_being_recovered(header->name.id) && !(sim.has_faults && one_in(3))) return;
    struct actor *actor = add_actor(-1, -1);
    actor->id = header->name.id;
    uint32_t count = (uint32_t)kw_seal_wire_get(listed.data, KW_RECORD_PARTICIPANTS);
    for (uint32_t i = 0; i < count; i++)
        actor->parts[i].slot = (uint16_t)kw_seal_wire_scope_at(listed.data + (size_t)KW_RECORD_FIELDS * FIELD_SIZE, i);
    kw_batch_coordinator_init_recovery(&actor->coordinator, actor->parts, count, sim.now_us);
    advance(actor);
}

void proxies_sweep(void) {
    for (int shard = 0; shard < SHARDS; shard++) {
        struct kw_text listed = kw_text_from(servers_list_parts(shard), 1);
        for (struct kw_part_header header; kw_part_record_parse_header(listed, &header);) {
            recover(listed, &header);
            listed = kw_text_from(listed, header.size);
        }
        check(listed.len == 0, "LIST has an invalid header");
    }
}

void proxies_kill_some(void) {
    unsigned odds = one_in(3) ? 1 : 2;
    for (struct actor *actor = actors; actor < actors + actor_count; actor++)
        if (actor->is_alive && one_in(odds)) end_actor(actor);
}

void proxies_on_event(enum event_kind kind, int target, struct message *message) {
    if (kind == CLIENT_STARTS) {
        start_operation(target);
        return;
    }
    struct actor *actor = &actors[target];
    if (actor->is_alive && kind == ACTOR_WAKES) {
        actor->wake_us = 0;
        advance(actor);
    } else if (actor->is_alive) {
        (message->is_plain ? on_plain_reply : on_step_reply)(actor, message);
    }
    free(message);
}

void proxies_start(void) {
    static const unsigned skews_ms[] = {1, 1, 10, 2000, 40000};
    unsigned skew_us = skews_ms[below(KW_ARRAY_LEN(skews_ms))] * MS;
    actor_count = living_count = 0;
    for (int i = 0; i < CLIENTS; i++) {
        clients[i] = (struct client){.skew_us = (int64_t)below(2 * skew_us) - skew_us};
        post(CLIENT_STARTS, below(MS), i, NULL);
    }
}

bool proxies_are_idle(void) {
    return living_count == 0;
}
