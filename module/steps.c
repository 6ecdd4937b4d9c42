/*
 * A step parses its request, checks everything that could make it refuse, and only then writes. A slot is represented
 * by the prefix of its internal keys, "keyway:{TAG}". lua/scripts/txn/locks.lua lists those keys.
 */
#include "module/steps.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#define TEXT(literal) ((kw_text){literal, sizeof(literal) - 1})
#define CALL(step, ...)                                                                                                \
    call(step, (const kw_text[]){__VA_ARGS__}, sizeof((const kw_text[]){__VA_ARGS__}) / sizeof(kw_text))

#define TOKEN_SLOT "keyway:{@@@@}"

enum { SLOT_LENGTH = sizeof TOKEN_SLOT - 1, MAX_ID_LENGTH = 80, SHA1_LENGTH = 40, HEADER_ARGS = 7 };
enum { TOMBSTONE_MS = 30000, MAX_SAMPLES = 1024 };

typedef struct {
    const kw_text *items;
    size_t count;
} list;

/* Storage for the name of an internal key, a lock's value, or a number. */
typedef struct {
    char bytes[2 * MAX_ID_LENGTH + 8];
} buffer;

typedef struct {
    const kw_step_server *server;
    kw_text id, flags, home_slot;
    uint64_t since_ms, reserve_ms, resp;
    list keys, key_slots, slots;
    list rest;      /* the arguments that depend on the step */
    kw_text error;  /* the first error reply to one of the step's own calls */
    kw_text probed; /* the last slot that was found to be local */
} step;

/* ---- Requests and replies */

static kw_text join(buffer *storage, kw_text first, const char *middle, kw_text last) {
    size_t length = strlen(middle);
    memcpy(storage->bytes, first.bytes, first.length);
    memcpy(storage->bytes + first.length, middle, length);
    memcpy(storage->bytes + first.length + length, last.bytes, last.length);
    return (kw_text){storage->bytes, first.length + length + last.length};
}

static kw_text format_number(buffer *storage, uint64_t number) {
    return (kw_text){storage->bytes, (size_t)snprintf(storage->bytes, sizeof storage->bytes, "%" PRIu64, number)};
}

static bool parse_number(kw_text text, uint64_t *number) {
    return kw_text_read_number(&text, INT64_MAX, number) && text.length == 0;
}

static bool is_slot(kw_text text) {
    return text.length == SLOT_LENGTH && text.bytes[SLOT_LENGTH - 1] == '}' && kw_text_skip(&text, "keyway:{");
}

static bool are_slots(list slots, size_t stride) {
    for (size_t i = 0; i < slots.count; i += stride)
        if (!is_slot(slots.items[i])) return false;
    return slots.count % stride == 0;
}

/* Removes a count and that many items from the start of `from`. */
static bool take_list(list *from, list *taken) {
    uint64_t count;
    if (from->count == 0 || !parse_number(from->items[0], &count) || count >= from->count) return false;
    *taken = (list){from->items + 1, count};
    *from = (list){from->items + 1 + count, from->count - 1 - count};
    return true;
}

static bool parse_request(step *s, const kw_text *argv, size_t argc) {
    if (argc < HEADER_ARGS) return false;
    s->id = argv[1];
    s->flags = argv[2];
    s->home_slot = argv[6];
    s->rest = (list){argv + HEADER_ARGS, argc - HEADER_ARGS};
    return s->id.length > 0 && s->id.length <= MAX_ID_LENGTH && !memchr(s->id.bytes, ' ', s->id.length) &&
           parse_number(argv[3], &s->since_ms) && parse_number(argv[4], &s->reserve_ms) &&
           parse_number(argv[5], &s->resp) && (s->resp == 2 || s->resp == 3) && is_slot(s->home_slot) &&
           take_list(&s->rest, &s->keys) && take_list(&s->rest, &s->key_slots) && take_list(&s->rest, &s->slots) &&
           s->keys.count == s->key_slots.count && are_slots(s->key_slots, 1) && are_slots(s->slots, 1);
}

/* No flag's name is part of another's. */
static bool has_flag(const step *s, const char *name) {
    return memmem(s->flags.bytes, s->flags.length, name, strlen(name)) != NULL;
}

static bool is_error(kw_text reply) {
    return reply.length > 0 && reply.bytes[0] == '-';
}

/* Does nothing after a call has failed, so that the step stops at its first error. */
static kw_text call(step *s, const kw_text *argv, size_t argc) {
    if (s->error.length) return s->error;
    kw_text reply = s->server->call(argv, argc);
    if (is_error(reply)) s->error = reply;
    return reply;
}

/* Returns the first string of a reply, or an empty text if there is none. */
static kw_text string_of(kw_text reply) {
    kw_text string = TEXT("");
    (void)kw_text_read_bulk(&reply, &string);
    return string;
}

static kw_text elements_of(kw_text reply) {
    uint64_t count;
    return kw_text_read_header(&reply, "*", UINT64_MAX, &count) ? reply : TEXT("");
}

static bool is_one(kw_text reply) {
    return kw_text_skip(&reply, ":1\r");
}

static void reply_with_error(const step *s, kw_text error, const char *prefix) {
    char line[320];
    snprintf(line, sizeof line, "%s%.*s", prefix, error.length > 256 ? 256 : (int)error.length - 1, error.bytes + 1);
    line[strcspn(line, "\r\n")] = '\0';
    s->server->reply_error(line);
}

/* Starts the reply, which the caller completes with `fields` more elements. Returns false if it is an error instead. */
static bool reply(const step *s, const char *status, size_t fields) {
    if (s->error.length) {
        reply_with_error(s, s->error, "ERR A step of the transaction failed: ");
        return false;
    }
    s->server->reply_array(1 + fields);
    s->server->reply_text((kw_text){status, strlen(status)});
    return true;
}

/* The functions whose names start with check_ return true if the step can continue. Otherwise, they have replied. */
static bool check(const step *s, bool condition, const char *status) {
    if (!condition) reply(s, status, 0);
    return condition;
}

static bool check_request(const step *s, bool is_valid) {
    if (!is_valid) s->server->reply_error("ERR invalid step");
    return is_valid;
}

/* ---- Slots */

/*
 * Returns true if this node has the entire slot. The node rejects access to a missing key in a slot that it does not
 * own or is migrating. Unlike EXISTS, MEMORY USAGE is not a miss.
 */
static bool is_local(step *s, kw_text slot) {
    buffer storage;
    if (kw_text_equals(slot, s->probed)) return true;
    const kw_text argv[] = {TEXT("MEMORY"), TEXT("USAGE"), join(&storage, slot, "tmp:0", TEXT(""))};
    if (is_error(s->server->call(argv, 3))) return false;
    s->probed = slot;
    return true;
}

static bool check_local(step *s, list slots) {
    for (size_t i = 0; i < slots.count; i++)
        if (!check(s, is_local(s, slots.items[i]), "MOVED")) return false;
    return true;
}

static bool check_home(step *s) {
    return check_local(s, (list){&s->home_slot, 1});
}

static bool check_memory(const step *s, kw_text slot) {
    buffer storage;
    if (!has_flag(s, "needs_memory")) return true;
    kw_text result = s->server->check_memory(join(&storage, slot, "tmp:0", TEXT("")));
    if (is_error(result)) reply_with_error(s, result, "");
    return !is_error(result);
}

/* Reserves the request's slots, or drops its reservations. Returns why it cannot take locks, or NULL. */
static const char *enter(const step *s) {
    bool reserved = false;
    for (size_t i = 0; i < s->slots.count; i++) {
        int slot = kw_text_slot(s->slots.items[i]);
        /* All tokens share a slot, so each has its own reservation instead. */
        if (!kw_text_equals(s->slots.items[i], TEXT(TOKEN_SLOT)) || !has_flag(s, "has_token"))
            s->server->reserve(slot, s->since_ms, s->reserve_ms);
        reserved = reserved || s->server->is_reserved(slot, s->since_ms);
    }
    return s->server->obstacle(reserved);
}

/* ---- Locks */

typedef struct {
    kw_text owner; /* empty if the key is free */
    kw_text detail;
} lock;

static lock parse_lock(kw_text value) {
    const char *space = memchr(value.bytes, ' ', value.length);
    size_t length = space ? (size_t)(space - value.bytes) : value.length, skipped = length + (space != NULL);
    return (lock){{value.bytes, length}, {value.bytes + skipped, value.length - skipped}};
}

static bool has_locks(const step *s, kw_text slot) {
    return s->server->lock_hash(kw_text_slot(slot)).length > 0;
}

static lock find_lock(step *s, kw_text slot, kw_text key) {
    buffer hash;
    if (!has_locks(s, slot)) return parse_lock(TEXT(""));
    return parse_lock(string_of(CALL(s, TEXT("HGET"), join(&hash, slot, "locks", TEXT("")), key)));
}

/* Returns the slot's keys and their locks, for next_lock(). */
static kw_text list_locks(step *s, kw_text slot) {
    buffer hash;
    if (!has_locks(s, slot)) return TEXT("");
    return elements_of(CALL(s, TEXT("HGETALL"), join(&hash, slot, "locks", TEXT(""))));
}

static bool next_lock(kw_text *locks, kw_text *key, lock *found) {
    kw_text value;
    if (!kw_text_read_bulk(locks, key) || !kw_text_read_bulk(locks, &value)) return false;
    *found = parse_lock(value);
    return true;
}

/* With a nonce, the lock is tentative. A client that is blocked in BLMOVE would push to the key without a check. */
static void take_lock(step *s, kw_text slot, kw_text key, kw_text nonce) {
    buffer hash, value;
    CALL(s, TEXT("HSET"), join(&hash, slot, "locks", TEXT("")), key,
         join(&value, s->id, nonce.length ? " ?" : " ", nonce));
    s->server->unblock(key);
}

static bool check_owner(const step *s, lock held) {
    if (held.owner.length == 0 || kw_text_equals(held.owner, s->id)) return true;
    if (reply(s, "CONFLICT", 1)) s->server->reply_text(held.owner);
    return false;
}

/* Turns the name of a token into its key prefix. Returns false for any other key. */
static bool is_token(kw_text *key) {
    return kw_text_skip(key, TOKEN_SLOT "token:");
}

/* Returns true if the keys with the prefix `wide` include those with the prefix `narrow`. */
static bool covers(kw_text wide, kw_text narrow) {
    if (wide.length == 0) return true;
    if (narrow.length > wide.length && narrow.bytes[wide.length] == ':') narrow.length = wide.length;
    return kw_text_equals(wide, narrow);
}

static int token_reservation(kw_text prefix) {
    return KW_SLOTS + kw_text_slot(prefix);
}

/* A token excludes the tokens of all wider and narrower prefixes. */
static bool check_token(step *s, kw_text prefix) {
    s->server->reserve(token_reservation(prefix), s->since_ms, s->reserve_ms);
    for (size_t length = 0; length <= prefix.length; length++) {
        bool is_boundary = length == 0 || length == prefix.length || prefix.bytes[length] == ':';
        if (is_boundary && s->server->is_reserved(token_reservation((kw_text){prefix.bytes, length}), s->since_ms))
            return check(s, false, "RESERVED");
    }
    lock held;
    for (kw_text locks = list_locks(s, TEXT(TOKEN_SLOT)), other; next_lock(&locks, &other, &held);) {
        if (is_token(&other) && (covers(prefix, other) || covers(other, prefix)) && !check_owner(s, held)) return false;
    }
    return true;
}

/* Checks that the request's keys are on this node, and that no other transaction has locked them. */
static bool check_keys(step *s) {
    for (size_t i = 0; i < s->keys.count; i++) {
        kw_text key = s->keys.items[i], slot = s->key_slots.items[i];
        if (!check_local(s, (list){&slot, 1})) return false;
        if (is_token(&key) ? !check_token(s, key) : !check_owner(s, find_lock(s, slot, key))) return false;
    }
    return true;
}

/*
 * Releases this transaction's locks in the slot and deletes its record there. Both must happen together, because a hop
 * runs again if its key is still locked but its result is gone.
 */
static void release_slot(step *s, kw_text slot, bool may_have_record) {
    buffer name;
    lock held;
    if (may_have_record) CALL(s, TEXT("UNLINK"), join(&name, slot, "txn:", s->id));
    for (kw_text locks = list_locks(s, slot), key; next_lock(&locks, &key, &held);) {
        if (!kw_text_equals(held.owner, s->id)) continue;
        CALL(s, TEXT("HDEL"), join(&name, slot, "locks", TEXT("")), key);
        if (kw_text_skip(&held.detail, "@")) CALL(s, TEXT("KW.EXPIREAT"), key, held.detail);
        if (is_token(&key)) s->server->reserve(token_reservation(key), s->since_ms, s->reserve_ms);
    }
}

/* Before the commit point: locks all of the request's keys or none. */
static void step_lock(step *s) {
    const char *obstacle = enter(s);
    if (!check_request(s, s->keys.count > 0) || !check(s, !obstacle, obstacle) || !check_keys(s) ||
        !check_memory(s, s->key_slots.items[0]))
        return;
    for (size_t i = 0; i < s->keys.count; i++) take_lock(s, s->key_slots.items[i], s->keys.items[i], TEXT(""));
    reply(s, "OK", 0);
}

/* With the flag `home_first`, releases nothing unless that also deletes the transaction record. */
static void step_release(step *s) {
    const char *status = "OK";
    (void)enter(s);
    if (has_flag(s, "home_first") && !check_home(s)) return;
    for (size_t i = 0; i < s->slots.count; i++) {
        if (is_local(s, s->slots.items[i]))
            release_slot(s, s->slots.items[i], true);
        else
            status = "MOVED";
    }
    reply(s, status, 0);
}

/* Releases every slot of this node, for a transaction that has no record. */
static void step_purge(step *s) {
    for (int number = 0; number < KW_SLOTS; number++) {
        buffer storage;
        kw_text hash = s->server->lock_hash(number);
        if (hash.length != SLOT_LENGTH + strlen("locks")) continue;
        kw_text slot = join(&storage, (kw_text){hash.bytes, SLOT_LENGTH}, "", TEXT(""));
        if (is_local(s, slot)) release_slot(s, slot, true);
        s->probed = TEXT("");
    }
    reply(s, "OK", 0);
}

/* ---- Records and recovery */

static uint64_t deadline_ms(const step *s) {
    uint64_t deadline;
    return kw_text_read_number(&(kw_text){s->id.bytes, s->id.length}, INT64_MAX / 2, &deadline) ? deadline : 0;
}

static bool contains(kw_text text, const char *part) {
    return memmem(text.bytes, text.length, part, strlen(part)) != NULL;
}

/* A volatile-* policy could evict a tombstone that expires. It then gets no expiry, and a later one deletes it. */
static void leave_tombstone(step *s, kw_text slot, kw_text outcome) {
    buffer names[2], number;
    kw_text index = join(&names[0], slot, "ended:", TEXT("")), tombstone = join(&names[1], slot, "ended:", s->id);
    uint64_t now = (uint64_t)s->server->now_ms(), end = (deadline_ms(s) > now ? deadline_ms(s) : now) + TOMBSTONE_MS;
    kw_text memory = s->server->call((const kw_text[]){TEXT("INFO"), TEXT("memory")}, 2);
    if (!is_error(memory) &&
        (contains(memory, "\nmaxmemory:0\r") || !contains(memory, "\nmaxmemory_policy:volatile"))) {
        CALL(s, TEXT("SET"), tombstone, outcome, TEXT("PX"), format_number(&number, end - now));
        return;
    }
    kw_text limit = format_number(&number, now);
    kw_text all =
        elements_of(CALL(s, TEXT("ZRANGEBYSCORE"), index, TEXT("0"), limit, TEXT("LIMIT"), TEXT("0"), TEXT("100")));
    for (kw_text expired; kw_text_read_bulk(&all, &expired);) {
        CALL(s, TEXT("DEL"), expired);
        CALL(s, TEXT("ZREM"), index, expired);
    }
    CALL(s, TEXT("SET"), tombstone, outcome);
    CALL(s, TEXT("ZADD"), index, format_number(&number, end), tombstone);
}

/*
 * After the commit point: locks an undeclared key and returns the lock's nonce. The lock is tentative, because the
 * transaction may have finished by now. The coordinator checks that with a renew step before it runs a hop. The flag
 * `leaves_tombstone` stops a delayed hop that would lock the key itself.
 */
static void step_acquire(step *s) {
    if (!check_request(s, s->keys.count == 1 && s->rest.count == 1 && s->rest.items[0].length <= MAX_ID_LENGTH)) return;
    kw_text slot = s->key_slots.items[0], key = s->keys.items[0], nonce = s->rest.items[0];
    const char *obstacle = enter(s);
    if (!check(s, !obstacle || strcmp(obstacle, "PAUSED") != 0, obstacle) || !check_local(s, s->key_slots)) return;
    if (has_flag(s, "leaves_tombstone")) leave_tombstone(s, slot, TEXT("GONE"));
    lock held = find_lock(s, slot, key);
    if (!check_owner(s, held)) return;
    if (held.owner.length == 0)
        take_lock(s, slot, key, nonce);
    else
        nonce = kw_text_skip(&held.detail, "?") ? held.detail : TEXT("");
    if (reply(s, "OK", 1)) s->server->reply_text(nonce);
}

/*
 * Shows that the coordinator is alive, and records which transaction it is waiting for, if any. Also reports whether
 * the given hop has already run in the home slot, which happens when another coordinator has broken a deadlock.
 */
static void step_renew(step *s) {
    buffer storage;
    kw_text record = join(&storage, s->home_slot, "txn:", s->id);
    if (!check_request(s, s->rest.count == 2) || !check_home(s) ||
        !check(s, is_one(CALL(s, TEXT("HEXISTS"), record, TEXT("program"))), "GONE"))
        return;
    CALL(s, TEXT("HINCRBY"), record, TEXT("heartbeat"), TEXT("1"));
    if (s->rest.items[1].length)
        CALL(s, TEXT("HSET"), record, TEXT("waits_for"), s->rest.items[1]);
    else
        CALL(s, TEXT("HDEL"), record, TEXT("waits_for"));
    bool has_run = is_one(CALL(s, TEXT("HEXISTS"), record, s->rest.items[0]));
    if (reply(s, "OK", 1)) s->server->reply_integer(has_run);
}

/* Returns the transaction that this one is waiting for, or an empty string. */
static void step_inspect(step *s) {
    buffer record;
    if (!check_home(s)) return;
    kw_text holder = string_of(CALL(s, TEXT("HGET"), join(&record, s->home_slot, "txn:", s->id), TEXT("waits_for")));
    if (reply(s, "OK", 1)) s->server->reply_text(holder);
}

/* Adds the record's protocol, resp and program, followed by the digest and the text of each script. */
static void reply_with_program(step *s, kw_text record, kw_text fields) {
    const kw_text fixed[] = {TEXT("protocol"), TEXT("resp"), TEXT("program")};
    size_t count = 3;
    for (kw_text rest = fields, field; kw_text_read_bulk(&rest, &field);) count += field.length == SHA1_LENGTH ? 2 : 0;
    s->server->reply_array(count);
    for (size_t i = 0; i < 3; i++) s->server->reply_text(string_of(CALL(s, TEXT("HGET"), record, fixed[i])));
    for (kw_text field; kw_text_read_bulk(&fields, &field);) {
        if (field.length != SHA1_LENGTH) continue;
        s->server->reply_text(field);
        s->server->reply_text(string_of(CALL(s, TEXT("HGET"), record, field)));
    }
}

/*
 * Reports whether the transaction has committed. If it has not, it never will. With the flag `take_over`, the caller is
 * going to finish the transaction, and also gets its program.
 */
static void step_resolve(step *s) {
    buffer names[2];
    uint64_t heartbeat;
    kw_text record = join(&names[0], s->home_slot, "txn:", s->id);
    if (!check_home(s)) return;
    if (!is_one(CALL(s, TEXT("HEXISTS"), record, TEXT("program")))) {
        kw_text outcome = string_of(CALL(s, TEXT("GET"), join(&names[1], s->home_slot, "ended:", s->id)));
        if (outcome.length == 0) leave_tombstone(s, s->home_slot, TEXT("ABORTED"));
        reply(s, kw_text_is(outcome, "GONE") ? "GONE" : "ABORTED", 0);
        return;
    }
    bool takes_over = has_flag(s, "take_over");
    if (takes_over) leave_tombstone(s, s->home_slot, TEXT("GONE"));
    kw_text fields = takes_over ? elements_of(CALL(s, TEXT("HKEYS"), record)) : TEXT("");
    if (!parse_number(string_of(CALL(s, TEXT("HGET"), record, TEXT("heartbeat"))), &heartbeat)) heartbeat = 0;
    if (!reply(s, "COMMITTED", 1 + takes_over)) return;
    s->server->reply_integer((long long)heartbeat);
    if (takes_over) reply_with_program(s, record, fields);
}

/* Samples the locks of the request's slots, and returns the ID of each holder, followed by one of its slots. */
static void step_sample(step *s) {
    kw_text found[MAX_SAMPLES];
    size_t count = 0;
    for (size_t i = 0; i < s->slots.count; i++) {
        buffer hash;
        lock held;
        kw_text slot = s->slots.items[i];
        const kw_text argv[] = {TEXT("HRANDFIELD"), join(&hash, slot, "locks", TEXT("")), TEXT("16"),
                                TEXT("WITHVALUES")};
        kw_text locks = is_local(s, slot) ? elements_of(s->server->call(argv, 4)) : TEXT("");
        for (kw_text key; count < MAX_SAMPLES && next_lock(&locks, &key, &held);) {
            size_t at = 0;
            while (at < count && !kw_text_equals(found[at], held.owner)) at += 2;
            if (at < count) continue;
            found[count++] = held.owner;
            found[count++] = slot;
        }
    }
    reply(s, "OK", count);
    for (size_t i = 0; i < count; i++) s->server->reply_text(found[i]);
}

/* ---- Batches. A request has the slot and the frame of each command. */

static bool check_commands(step *s, list *commands, size_t more_args) {
    return check_request(s, take_list(&s->rest, commands) && are_slots(*commands, 2) && s->rest.count == more_args);
}

/* Skips the commands whose slots have no bit in `pending`, unless that is NULL. A zero stands for such a reply. */
static void run_commands(const step *s, list commands, bool writes, const uint64_t *pending) {
    if (!reply(s, "OK", 1)) return;
    s->server->reply_array(commands.count / 2);
    for (size_t i = 0; i < commands.count; i += 2) {
        int slot = kw_text_slot(commands.items[i]);
        kw_text frame = commands.items[i + 1];
        if (pending && !(pending[slot / 64] >> (slot % 64) & 1))
            s->server->reply_integer(0);
        else if (frame.length > 0 && frame.bytes[0] == '*')
            s->server->run(frame, (int)s->resp, writes);
        else
            s->server->reply_text(frame); /* the proxy has determined this reply in advance */
    }
}

/* Runs one shard's part of a read without locks. The coordinator is watching the keys. */
static void step_read(step *s) {
    list commands;
    if (check_commands(s, &commands, 0) && check_keys(s)) run_commands(s, commands, false, NULL);
}

/* Checks that it is not too late to commit, because a recovery may have aborted the transaction. */
static bool check_deadline(step *s) {
    buffer tombstone;
    long long now = s->server->now_ms();
    kw_text size = CALL(s, TEXT("MEMORY"), TEXT("USAGE"), join(&tombstone, s->home_slot, "ended:", s->id));
    if ((uint64_t)now <= deadline_ms(s) && !kw_text_skip(&size, ":")) return true;
    if (reply(s, "LATE", 1)) s->server->reply_integer(now);
    return false;
}

/*
 * Runs the home shard's commands if none of their keys is locked. With the flag `distributed`, other shards hold locks,
 * and this is the commit point. The record then keeps the other shards' commands. The lock on the record lets the
 * sweeper find it, and keeps a key-by-key migration away from the slot.
 */
static void step_begin(step *s) {
    list commands;
    bool distributed = has_flag(s, "distributed");
    if (!check_commands(s, &commands, 1)) return;
    const char *obstacle = enter(s);
    if (!check(s, !obstacle || (!distributed && strcmp(obstacle, "RESERVED") != 0), obstacle) || !check_home(s) ||
        !check_keys(s) || (distributed && !check_deadline(s)) || !check_memory(s, s->home_slot))
        return;
    if (distributed) {
        buffer storage;
        kw_text record = join(&storage, s->home_slot, "txn:", s->id);
        CALL(s, TEXT("HSET"), record, TEXT("program"), s->rest.items[0], TEXT("protocol"), TEXT("batch"), TEXT("resp"),
             s->resp == 3 ? TEXT("3") : TEXT("2"));
        take_lock(s, s->home_slot, record, TEXT(""));
    }
    run_commands(s, commands, has_flag(s, "writes"), NULL);
}

/*
 * Releases a participant's locks and runs its commands. The request has one key of each slot. The commands of a slot
 * whose locks are gone have already run.
 */
static void step_apply(step *s) {
    uint64_t pending[KW_SLOTS / 64] = {0};
    list commands;
    if (!check_commands(s, &commands, 0) || !check_local(s, s->key_slots)) return;
    for (size_t i = 0; i < s->keys.count; i++) {
        int slot = kw_text_slot(s->key_slots.items[i]);
        if (kw_text_equals(find_lock(s, s->key_slots.items[i], s->keys.items[i]).owner, s->id))
            pending[slot / 64] |= 1ULL << (slot % 64);
    }
    for (size_t i = 0; i < s->keys.count; i++) release_slot(s, s->key_slots.items[i], false);
    run_commands(s, commands, true, pending);
}

void kw_step_run(const kw_step_server *server, const kw_text *argv, size_t argc) {
    static const struct {
        const char *name;
        void (*run)(step *s);
    } steps[] = {{"lock", step_lock},       {"begin", step_begin},     {"apply", step_apply},
                 {"release", step_release}, {"read", step_read},       {"acquire", step_acquire},
                 {"renew", step_renew},     {"inspect", step_inspect}, {"resolve", step_resolve},
                 {"purge", step_purge},     {"sample", step_sample}};
    step s = {.server = server, .probed = TEXT("")};
    bool is_valid = parse_request(&s, argv, argc);
    for (size_t i = 0; is_valid && i < sizeof steps / sizeof *steps; i++) {
        if (!kw_text_is(argv[0], steps[i].name)) continue;
        steps[i].run(&s);
        return;
    }
    (void)check_request(&s, false);
}
