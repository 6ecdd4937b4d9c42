/*
 * Wait queues. A client that blocks on keys in several slots waits in its proxy, so the node cannot serve it. The
 * proxies queue such clients here instead, to agree on which ones have waited longest for a key.
 *
 * A proxy pops from a key without locking the client's other keys. Slot versions let it make that pop conditional, so
 * that it never takes an element from a transaction that it has not seen on those keys.
 */
#include "module/module.h"

#include <sys/queue.h>

enum { BUCKETS = 1024 };

typedef struct entry {
    LIST_ENTRY(entry) link;
    uint64_t client_id, ticket;
    uint32_t wanted; /* elements */
    rm_string *key;
} entry;

static LIST_HEAD(bucket, entry) buckets[BUCKETS]; /* by a hash of the key; newest first */
static uint32_t client_entries[BUCKETS];          /* by a hash of the client ID */
static uint64_t versions[KW_SLOTS];               /* 0 if a step has written since the last kw_queue_version() */
static uint64_t last_version;

static struct bucket *bucket_of(kw_text key) {
    uint32_t hash = 0;
    for (size_t i = 0; i < key.length; i++) hash = (hash * 31 + (unsigned char)key.bytes[i]) % BUCKETS;
    return &buckets[hash];
}

static entry *find(uint64_t client_id, uint64_t ticket, kw_text key) {
    entry *e;
    LIST_FOREACH(e, bucket_of(key), link) {
        if (e->client_id == client_id && e->ticket == ticket && kw_text_equals(kw_text_of(e->key), key)) return e;
    }
    return NULL;
}

static void remove_entry(entry *e) {
    LIST_REMOVE(e, link);
    client_entries[e->client_id % BUCKETS]--;
    rm.FreeString(NULL, e->key);
    rm.Free(e);
}

void kw_queue_join(uint64_t client_id, uint64_t ticket, kw_text key, uint32_t wanted) {
    if (find(client_id, ticket, key)) return;
    entry *e = rm.Calloc(1, sizeof *e);
    e->client_id = client_id;
    e->ticket = ticket;
    e->wanted = wanted;
    e->key = rm.CreateString(NULL, key.bytes, key.length);
    LIST_INSERT_HEAD(bucket_of(key), e, link);
    client_entries[client_id % BUCKETS]++;
}

long long kw_queue_ahead(uint64_t client_id, uint64_t ticket, kw_text key) {
    entry *own = find(client_id, ticket, key);
    long long ahead = 0;
    for (entry *e = own ? LIST_NEXT(own, link) : LIST_FIRST(bucket_of(key)); e; e = LIST_NEXT(e, link))
        if (kw_text_equals(kw_text_of(e->key), key)) ahead += e->wanted;
    return ahead;
}

void kw_queue_leave(uint64_t client_id, uint64_t ticket, kw_text key) {
    entry *e = find(client_id, ticket, key);
    if (e) remove_entry(e);
}

void kw_queues_forget_client(uint64_t client_id) {
    for (size_t i = 0; i < BUCKETS && client_entries[client_id % BUCKETS] > 0; i++) {
        for (entry *e = LIST_FIRST(&buckets[i]), *next; e; e = next) {
            next = LIST_NEXT(e, link);
            if (e->client_id == client_id) remove_entry(e);
        }
    }
}

/* ---- Conditional pops */

uint64_t kw_queue_version(kw_text key) {
    uint64_t *version = &versions[kw_text_slot(key)];
    /* The clock keeps a version from matching on the next owner of the slot. */
    if (!last_version) last_version = (uint64_t)rm.Milliseconds() << 16;
    if (!*version) *version = ++last_version;
    return *version;
}

bool kw_queues_admit_call(kw_list *argv) {
    if (argv->count < 2) return true;
    if (!kw_text_is(argv->items[0], "lmpop") && !kw_text_is(argv->items[0], "zmpop")) {
        /* A call has one slot, and each command that can add to a list or a sorted set starts with a key. */
        uint64_t *version = last_version ? &versions[kw_text_slot(argv->items[1])] : NULL;
        const kw_command_info *command = version && *version ? kw_catalog_find(*argv) : NULL;
        if (command && command->writes) *version = 0;
        return true;
    }
    kw_text condition = argv->items[argv->count - 1];
    uint64_t expected;
    if (argv->count < 4 || !kw_text_skip(&condition, "KW.VERSION:") ||
        !kw_text_to_number(condition, INT64_MAX, &expected))
        return true;
    argv->count--;
    return versions[kw_text_slot(argv->items[2])] == expected;
}
