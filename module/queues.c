/*
 * Wait queues. A client that blocks on keys in several slots waits in its proxy, so the node cannot serve it. The
 * proxies queue such clients here instead, to agree on which one has waited longest for a key.
 */
#include "module/module.h"

#include <sys/queue.h>

enum { BUCKETS = 1024 };

typedef struct entry {
    LIST_ENTRY(entry) link;
    uint64_t client_id, ticket;
    rm_string *key;
} entry;

static LIST_HEAD(bucket, entry) buckets[BUCKETS]; /* by a hash of the key; newest first */
static uint32_t client_entries[BUCKETS];          /* by a hash of the client ID */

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

long long kw_queue_join(uint64_t client_id, uint64_t ticket, kw_text key) {
    entry *e = find(client_id, ticket, key);
    if (!e) {
        e = rm.Calloc(1, sizeof *e);
        e->client_id = client_id;
        e->ticket = ticket;
        e->key = rm.CreateString(NULL, key.bytes, key.length);
        LIST_INSERT_HEAD(bucket_of(key), e, link);
        client_entries[client_id % BUCKETS]++;
    }
    long long ahead = 0;
    while ((e = LIST_NEXT(e, link))) ahead += kw_text_equals(kw_text_of(e->key), key);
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
