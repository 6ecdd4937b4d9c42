/* Sends TYPE for each tracked key, which also makes the node report the key's next change. Retries with backoff. */
#include "proxy/txn/blocking/tracked_keys.h"

#include <string.h>

#include "base/alloc.h"
#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "cluster/slot.h"
#include "proxy/core/worker.h"
#include "proxy/order/locks.h"
#include "proxy/txn/runs/run.h"
#include "proxy/upstream/key_locks.h"
#include "proxy/upstream/link_internal.h"

enum { IDLE_US = 10 * 1000 * 1000 }; /* until unused tracking connections are closed */

struct query {
    struct kw_internal_call call;
    struct kw_tracked_key *key;
    uint64_t number, sent_us, tracker_id;
};

/* ---- Connections */

static struct kw_tracked_key *find_key(const struct kw_tracked_keys *keys, const struct kw_arg *name) {
    struct kw_table_node *node = kw_table_find(&keys->index, name->data, name->len);
    return node ? KW_CONTAINER_OF(node, struct kw_tracked_key, node) : NULL;
}

static void schedule_query(struct kw_tracked_key *key) {
    key->due_us = key->quiet_tracker_id = 0;
    key->keys->scheduler->waits_due = true;
}

static void schedule_all(const struct kw_tracked_keys_link *tracker) {
    for (struct kw_tracked_key *key = LIST_FIRST(&tracker->keys->all); key; key = LIST_NEXT(key, entry)) {
        if (key->tracker_id == tracker->id) schedule_query(key);
    }
}

/* Handles an invalidation message, which has an array of keys, or null after FLUSHALL. */
static void on_pushed(struct kw_link *link, struct kw_outq *frame) {
    static const char head[] = ">2\r\n$10\r\ninvalidate\r\n";
    struct kw_tracked_keys_link *tracker = link->owner_ref;
    size_t len = frame->bytes;
    char *text = kw_malloc(len + 1);
    len = kw_outq_peek(frame, text, len);
    if (len > sizeof(head) && memcmp(text, head, sizeof(head) - 1) == 0) {
        struct kw_resp_reader names = kw_resp_reader_over(text + sizeof(head) - 1, len - (sizeof(head) - 1));
        for (size_t left = kw_resp_take_array(&names); left > 0; left--) {
            struct kw_arg name = kw_resp_take_string(&names);
            struct kw_tracked_key *key = find_key(tracker->keys, &name);
            if (key) schedule_query(key);
        }
        if (names.failed) schedule_all(tracker);
    }
    kw_free(text);
}

static void on_lost(struct kw_link *link) {
    struct kw_tracked_keys_link *tracker = link->owner_ref;
    LIST_REMOVE(tracker, entry);
    schedule_all(tracker);
    kw_free(tracker);
}

struct kw_tracked_keys_link *kw_tracked_keys_connect(struct kw_tracked_keys *keys, unsigned slot) {
    static const struct kw_link_owner owner = {.pushed = on_pushed, .lost = on_lost, .is_shared = true};
    struct kw_node *node = kw_worker_owner(keys->scheduler->worker, slot);
    if (!node || node->failed) return NULL;
    keys->used_us = kw_worker_now_us(keys->scheduler->worker);
    struct kw_tracked_keys_link *tracker = LIST_FIRST(&keys->trackers);
    while (tracker && tracker->link->node != node) tracker = LIST_NEXT(tracker, entry);
    if (tracker) return tracker;
    struct kw_link *link = kw_link_pool_new_owned(node, &owner, NULL);
    if (!link) return NULL;
    tracker = kw_malloc(sizeof(*tracker));
    *tracker = (struct kw_tracked_keys_link){.id = ++keys->last_tracker_id, .keys = keys, .link = link};
    LIST_INSERT_HEAD(&keys->trackers, tracker, entry);
    link->owner_ref = tracker;
    if (!kw_link_set_protocol(link, 3) && !kw_internal_request_send(link, &kw_setup_reply, "CLIENT TRACKING on"))
        return tracker;
    kw_link_close(link, "out of memory");
    return NULL;
}

struct kw_tracked_keys_link *kw_tracked_keys_find_link(const struct kw_tracked_keys *keys, uint64_t tracker_id) {
    struct kw_tracked_keys_link *tracker = LIST_FIRST(&keys->trackers);
    while (tracker && tracker->id != tracker_id) tracker = LIST_NEXT(tracker, entry);
    return tracker;
}

struct kw_link *kw_tracked_keys_link(const struct kw_tracked_keys *keys, uint64_t tracker_id) {
    const struct kw_tracked_keys_link *tracker = kw_tracked_keys_find_link(keys, tracker_id);
    return tracker ? tracker->link : NULL;
}

/* ---- Queries */

static void record_failure(struct kw_tracked_key *key) {
    uint64_t now_us = kw_worker_now_us(key->keys->scheduler->worker);
    if (!key->failed_us) key->failed_us = now_us;
    key->answered = key->quiet_tracker_id = 0;
    key->due_us = now_us + kw_order_locks_backoff_us(key->failures++);
    key->keys->scheduler->waits_due = true;
}

static enum kw_tracked_type parse_type(const char *text, size_t len) {
    if (kw_starts_with(text, len, "+none\r")) return KW_TRACKED_NONE;
    if (kw_starts_with(text, len, "+list\r")) return KW_TRACKED_LIST;
    return kw_starts_with(text, len, "+zset\r") ? KW_TRACKED_ZSET : KW_TRACKED_OTHER;
}

static void on_reply(struct kw_internal_call *own, char *text, size_t len) {
    struct query *query = KW_CONTAINER_OF(own, struct query, call);
    struct kw_tracked_key *key = query->key;
    struct kw_txn_scheduler *scheduler = key->keys->scheduler;
    struct kw_node *node = kw_worker_owner(scheduler->worker, key->slot);
    KW_ASSERT(key->queries > 0);
    key->queries--;
    if (!text || text[0] != '+') {
        if (text && node && kw_key_locks_is_rejection(text, len))
            node->rejection_rtt_us = kw_worker_now_us(scheduler->worker) - query->sent_us;
        if (text && node) (void)kw_node_outage_record(node, text, len);
        record_failure(key);
    } else if (query->number > key->answered) { /* the slot's previous owner may reply last */
        key->answered = query->number;
        key->failed_us = key->failures = 0;
        key->awaited_us = query->number == key->sent ? 0 : query->sent_us;
        if (key->quiet_tracker_id != query->tracker_id) key->quiet_since = key->keys->last_query;
        key->quiet_tracker_id = query->tracker_id;
        enum kw_tracked_type type = parse_type(text, len);
        if (type != key->type) key->length = type != KW_TRACKED_NONE;
        key->type = type;
        scheduler->waits_due = true;
    }
    kw_free(text);
    kw_free(query);
}

/* Returns false if the query could not be sent. */
static bool send_query(struct kw_tracked_key *key, uint64_t now_us) {
    struct kw_tracked_keys_link *tracker = kw_tracked_keys_connect(key->keys, key->slot);
    key->sent = ++key->keys->last_query;
    key->due_us = now_us + KW_TRACKED_RECHECK_US;
    if (!key->awaited_us) key->awaited_us = now_us;
    key->tracker_id = tracker ? tracker->id : 0;
    if (!tracker || kw_key_locks_reserve(tracker->link, (int)key->slot, key->failed_us, key->failures)) return false;
    struct query *query = kw_malloc(sizeof(*query));
    *query = (struct query){{.on_reply = on_reply}, key, key->sent, now_us, tracker->id};
    int err = kw_internal_request_call(tracker->link, &query->call, "TYPE %.*s", KW_ARG(key->name));
    if (err) kw_free(query);
    key->queries += !err;
    return !err;
}

/* Stream readers recheck all of their keys with one peek per shard. */
static bool needs_queries(const struct kw_tracked_key *key) {
    bool is_current = key->due_us != 0 && !key->failed_us;
    return key->users > (is_current ? key->readers : 0);
}

uint64_t kw_tracked_keys_query(struct kw_tracked_keys *keys) {
    uint64_t now_us = kw_worker_now_us(keys->scheduler->worker), due_us = UINT64_MAX;
    for (struct kw_tracked_key *key = LIST_FIRST(&keys->all); key; key = LIST_NEXT(key, entry)) {
        key->claimed = 0;
        if (!needs_queries(key)) continue;
        if (now_us >= key->due_us && !send_query(key, now_us)) record_failure(key);
        if (key->due_us < due_us) due_us = key->due_us;
    }
    return due_us;
}

bool kw_tracked_keys_refresh(struct kw_tracked_key *key, uint64_t since) {
    if (key->sent <= since && !key->failed_us) key->due_us = 0;
    return key->answered > since;
}

void kw_tracked_keys_forget(struct kw_tracked_key *key) {
    key->type = KW_TRACKED_NONE;
    key->answered = key->length = 0;
    schedule_query(key);
}

/* ---- Lifetime */

struct kw_tracked_key *kw_tracked_keys_get(struct kw_tracked_keys *keys, const struct kw_arg *name) {
    struct kw_tracked_key *key = find_key(keys, name);
    if (!key) {
        key = kw_calloc(1, sizeof(*key) + name->len);
        key->keys = keys;
        TAILQ_INIT(&key->sources);
        key->name = (struct kw_arg){memcpy(key + 1, name->data, name->len), name->len};
        key->slot = kw_slot_of_key(name->data, name->len);
        kw_table_add(&keys->index, &key->node, key->name.data, key->name.len);
        LIST_INSERT_HEAD(&keys->all, key, entry);
    }
    key->users++;
    return key;
}

static void free_key(struct kw_tracked_key *key) {
    kw_table_remove(&key->keys->index, &key->node);
    LIST_REMOVE(key, entry);
    kw_free(key);
}

/* A node reports nothing when it loses the slot of a key that does not exist. */
static bool has_moved(const struct kw_tracked_key *key) {
    const struct kw_link *link = kw_tracked_keys_link(key->keys, key->tracker_id);
    return link && link->node != kw_worker_owner(key->keys->scheduler->worker, key->slot);
}

void kw_tracked_keys_tick(struct kw_tracked_keys *keys) {
    uint64_t now_us = kw_worker_now_us(keys->scheduler->worker);
    struct kw_tracked_key *next;
    for (struct kw_tracked_key *key = LIST_FIRST(&keys->all); key; key = next) {
        next = LIST_NEXT(key, entry);
        keys->used_us = now_us;
        if (key->users == 0 && key->queries == 0 && now_us >= key->kept_until_us) {
            free_key(key);
        } else if (has_moved(key)) {
            schedule_query(key);
        }
    }
    while (now_us - keys->used_us > IDLE_US && LIST_FIRST(&keys->trackers))
        kw_link_close(LIST_FIRST(&keys->trackers)->link, "no longer needed");
}

void kw_tracked_keys_deinit(struct kw_tracked_keys *keys) {
    struct kw_tracked_key *next;
    KW_ASSERT(!LIST_FIRST(&keys->trackers));
    for (struct kw_tracked_key *key = LIST_FIRST(&keys->all); key; key = next) {
        next = LIST_NEXT(key, entry);
        free_key(key);
    }
    kw_table_deinit(&keys->index);
}
