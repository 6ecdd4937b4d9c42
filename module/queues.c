/*
 * Wait queues. A client that blocks on keys in several slots waits in its proxy, so the node cannot serve it. The
 * proxies queue such clients here instead, to agree on which ones have waited longest for a key.
 *
 * A proxy pops from a key without locking the client's other keys. Versions let it make that pop conditional, so that
 * it does not take an element that may have been pushed after one on those keys.
 */
#include "module/module.h"

#include <string.h>
#include <sys/queue.h>

enum { BUCKETS = 1024, HISTORY_US = 5 * 1000 * 1000 };

typedef struct entry {
    LIST_ENTRY(entry) link;
    uint64_t client_id, ticket;
    uint32_t wanted; /* elements */
    rm_string *key;
} entry;

/* The valid versions of a key that has been peeked at. Each element that is pushed to a list adds one. */
typedef struct history {
    LIST_ENTRY(history) link;
    uint64_t oldest, newest;
    uint64_t peeked_us;
    size_t length; /* kept up to date only for a list */
    rm_string *key;
} history;

/* Both are indexed by a hash of the key. */
static LIST_HEAD(bucket, entry) buckets[BUCKETS]; /* newest first */
static LIST_HEAD(, history) histories[BUCKETS];
static uint32_t client_entries[BUCKETS]; /* by a hash of the client ID */
static size_t history_count;
static uint64_t last_version;
static bool is_popping; /* the step's current command is LMPOP or ZMPOP */

static size_t hash_of(kw_text key) {
    size_t hash = 0;
    for (size_t i = 0; i < key.length; i++) hash = (hash * 31 + (unsigned char)key.bytes[i]) % BUCKETS;
    return hash;
}

static struct bucket *bucket_of(kw_text key) {
    return &buckets[hash_of(key)];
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

static history *find_history(kw_text key) {
    history *h = history_count ? LIST_FIRST(&histories[hash_of(key)]) : NULL;
    while (h && !kw_text_equals(kw_text_of(h->key), key)) h = LIST_NEXT(h, link);
    return h;
}

static void remove_history(history *h) {
    LIST_REMOVE(h, link);
    history_count--;
    rm.FreeString(NULL, h->key);
    rm.Free(h);
}

size_t kw_queue_length(rm_context *context, rm_string *name) {
    rm_key *key = rm.OpenKey(context, name, RM_OPEN_READ | RM_OPEN_NO_TOUCH | RM_OPEN_NO_EVENT | RM_OPEN_NO_STATS);
    if (!key) return 0;
    size_t length = rm.ValueLength(key);
    rm.CloseKey(key);
    return length ? length : 1;
}

static int on_key_event(rm_context *context, int type, const char *event, rm_string *key) {
    history *h = find_history(kw_text_of(key));
    if (!h || rm.GetSelectedDb(context) != 0 || strcmp(event, "expire") == 0) return RM_OK;
    bool may_be_transaction = kw_is_calling ? !is_popping : kw_script_is_hop;
    if (may_be_transaction || !(type & (RM_ON_LIST | RM_ON_ZSET))) {
        remove_history(h);
    } else if (type & RM_ON_LIST) {
        /* Unlike a lookup of another key, this one is safe: the running command has just found the same key. */
        size_t length = kw_queue_length(context, key);
        if (length > h->length) h->newest += length - h->length;
        if (h->newest > last_version) last_version = h->newest;
        h->length = length;
    }
    return RM_OK;
}

uint64_t kw_queue_version(kw_text key, size_t length) {
    /* The events slow down every write to a list or a sorted set, so a node subscribes only at its first peek. */
    static bool is_subscribed;
    int types = RM_ON_GENERIC | RM_ON_LIST | RM_ON_ZSET | RM_ON_EXPIRED | RM_ON_EVICTED;
    if (!is_subscribed) is_subscribed = rm.SubscribeToKeyspaceEvents(kw_context, types, on_key_event) == RM_OK;
    if (!is_subscribed || length == 0) return 0;
    /* The clock keeps a version from matching on the next owner of the slot. */
    if (!last_version) last_version = (uint64_t)rm.Milliseconds() << 20;
    history *h = find_history(key);
    if (!h) {
        h = rm.Calloc(1, sizeof *h);
        h->oldest = h->newest = ++last_version;
        h->length = length;
        h->key = kw_string_new(key);
        LIST_INSERT_HEAD(&histories[hash_of(key)], h, link);
        history_count++;
    }
    h->peeked_us = rm.MonotonicMicroseconds();
    return h->newest;
}

void kw_queues_expire_versions(bool all) {
    uint64_t now_us = rm.MonotonicMicroseconds();
    for (size_t i = 0; i < BUCKETS && history_count > 0; i++) {
        for (history *h = LIST_FIRST(&histories[i]), *next; h; h = next) {
            next = LIST_NEXT(h, link);
            if (all || now_us - h->peeked_us > HISTORY_US) remove_history(h);
        }
    }
}

/* The conditional form is LMPOP|ZMPOP 1 key end [COUNT count] KW.VERSION:<version>. */
bool kw_queues_admit_call(kw_list *argv) {
    is_popping = argv->count >= 4 && (kw_text_is(argv->items[0], "lmpop") || kw_text_is(argv->items[0], "zmpop"));
    if (!is_popping) return true;
    kw_text condition = argv->items[argv->count - 1];
    uint64_t version, count = 1;
    if (!kw_text_skip(&condition, "KW.VERSION:") || !kw_text_to_number(condition, INT64_MAX, &version)) return true;
    argv->count--;
    if (argv->count == 6 && !kw_text_to_number(argv->items[5], INT64_MAX, &count)) return true; /* an error */
    const history *h = find_history(argv->items[2]);
    if (!h || version < h->oldest || version > h->newest) return false;
    return version == h->newest || h->newest - version + count <= h->length;
}
