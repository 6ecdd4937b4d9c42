/*
 * The stream does not say who has popped an element. A waiter is therefore a suspect from any pop of one of its keys,
 * until the primary settles that key. Positions count the events that this file has seen.
 */
#include "module/marks/pop_proof.h"

#include <sys/queue.h>

#include "module/marks/mark_table.h"
#include "module/server/api.h"

enum { BUCKETS = 4096 };

struct key {
    LIST_ENTRY(key) entry;
    uint64_t hash;
    size_t waiters;
    uint64_t unsettled_at; /* the position of its last pop, or 0 if the key was settled since */
};

struct waiter {
    LIST_ENTRY(waiter) entry;
    uint64_t link, mark;
    uint64_t announced_at;
    size_t key_count;
    struct key *keys[];
};

static LIST_HEAD(, key) keys[BUCKETS];
static LIST_HEAD(, waiter) waiters[BUCKETS];
static size_t waiter_count;
static uint64_t epoch; /* of all waiters */
static uint64_t position, settled_at;

static struct key *find_key(uint64_t hash) {
    struct key *key;
    LIST_FOREACH(key, &keys[hash % BUCKETS], entry) {
        if (key->hash == hash) break;
    }
    return key;
}

static struct key *hold_key(uint64_t hash) {
    struct key *key = find_key(hash);
    if (!key) {
        key = rm.Calloc(1, sizeof(*key));
        key->hash = hash;
        LIST_INSERT_HEAD(&keys[hash % BUCKETS], key, entry);
    }
    key->waiters++;
    return key;
}

static struct waiter *find_waiter(uint64_t link) {
    struct waiter *waiter;
    LIST_FOREACH(waiter, &waiters[link % BUCKETS], entry) {
        if (waiter->link == link) break;
    }
    return waiter;
}

static void add_waiter(const struct kw_streamed *message) {
    struct waiter *waiter = rm.Alloc(sizeof(*waiter) + message->key_count * sizeof(struct key *));
    waiter->link = message->link;
    waiter->mark = message->mark;
    waiter->announced_at = ++position;
    waiter->key_count = message->key_count;
    for (size_t i = 0; i < message->key_count; i++) waiter->keys[i] = hold_key(kw_seal_wire_get(message->keys, i));
    LIST_INSERT_HEAD(&waiters[waiter->link % BUCKETS], waiter, entry);
    waiter_count++;
}

static void remove_waiter(struct waiter *waiter) {
    for (size_t i = 0; i < waiter->key_count; i++) {
        struct key *key = waiter->keys[i];
        if (--key->waiters > 0) continue;
        LIST_REMOVE(key, entry);
        rm.Free(key);
    }
    LIST_REMOVE(waiter, entry);
    rm.Free(waiter);
    waiter_count--;
}

static bool is_suspect(const struct waiter *waiter) {
    for (size_t i = 0; i < waiter->key_count; i++) {
        uint64_t popped_at = waiter->keys[i]->unsettled_at;
        if (popped_at > waiter->announced_at && popped_at > settled_at) return true;
    }
    return false;
}

static void remove_all(bool retracts) {
    for (size_t bucket = 0; bucket < BUCKETS && waiter_count > 0; bucket++) {
        for (struct waiter *waiter = LIST_FIRST(&waiters[bucket]), *next; waiter; waiter = next) {
            next = LIST_NEXT(waiter, entry);
            if (retracts && !is_suspect(waiter)) kw_mark_table_retract(waiter->link, waiter->mark);
            remove_waiter(waiter);
        }
    }
}

void kw_pop_proof_conclude(void) {
    remove_all(true);
}

void kw_pop_proof_clear(void) {
    remove_all(false);
}

void kw_pop_proof_on_pop(struct kw_text key) {
    struct key *found = waiter_count > 0 ? find_key(kw_seal_stream_hash_key(key)) : NULL;
    if (found) found->unsettled_at = ++position;
}

static void settle_keys(const struct kw_streamed *seal) {
    for (size_t i = 0; i < seal->key_count; i++) {
        struct key *key = find_key(kw_seal_wire_get(seal->keys, i));
        if (key) key->unsettled_at = 0;
    }
}

void kw_pop_proof_on_message(const struct kw_streamed *message) {
    /* A new primary knows nothing of its predecessor's waiters, so it must not settle their keys. */
    if (message->epoch != epoch) kw_pop_proof_conclude();
    epoch = message->epoch;

    /* Any message about a link ends its wait, except a late one about an earlier wait. */
    struct waiter *waiter = waiter_count > 0 ? find_waiter(message->link) : NULL;
    if (waiter && waiter->mark > message->mark) return;
    if (waiter) remove_waiter(waiter);

    switch (message->kind) {
    case KW_STREAMED_SEAL: settle_keys(message); break;
    case KW_STREAMED_WAITER: add_waiter(message); break;
    case KW_STREAMED_UNSERVED: kw_mark_table_retract(message->link, message->mark); break;
    case KW_STREAMED_SETTLED: settled_at = ++position; break;
    default: break;
    }
}
