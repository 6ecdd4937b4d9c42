/*
 * Wait queues. The node cannot serve a client that waits in its proxy, so the proxies queue such clients here to agree
 * on which ones have waited longest. A client that blocks on keys in several slots peeks at its position before it
 * pops. Any other client waits for its turn on a blocked connection, whose next command is the client's own.
 *
 * A proxy pops from a key without locking the client's other keys. Versions let it make that pop conditional, so that
 * it does not take an element that may have been pushed after one on those keys.
 *
 * A server would give a new element to a blocked client before it runs the next command. A client in a proxy needs a
 * round trip to pop it, so commands that could remove the element are rejected until then.
 */
#include "module/proxies/wait_queue.h"

#include <string.h>
#include <sys/queue.h>

#include "module/batch/node/part_index.h"
#include "module/lib/assert.h"
#include "module/lib/key.h"
#include "module/server/argument.h"
#include "module/server/call.h"
#include "module/server/catalog.h"
#include "module/server/clock.h"
#include "module/server/context.h"
#include "module/txn/node/lock_index.h"
#include "module/txn/server/step_server.h"

enum { BUCKETS = 1024, TICKET_BUCKETS = 16384, HISTORY_US = 5 * 1000 * 1000 };
enum { SILENT_US = 2 * 1000 * 1000, CLOCK_STEP_MAX_US = 500 * 1000 };
enum { HOLD_US = SILENT_US }; /* the longest that trims wait for one ticket */

struct queue {
    LIST_ENTRY(queue) link, filled_link;
    TAILQ_HEAD(, entry) entries; /* oldest first */
    long long wanted;            /* by all entries */
    size_t blocked;              /* entries with a connection that waits for its turn */
    size_t passing;              /* connections that have got their turn, but have not run their next command yet */
    struct entry *awaited;       /* the oldest entry for which trims may still wait, or NULL */
    uint64_t last_serial;        /* of the newest entry */
    uint64_t empty_serial;       /* last_serial when the key was last seen to be missing */
    uint64_t held_until_us;      /* by clock_us: when trims stop waiting for `awaited`; 0 if none has waited */
    bool is_filled;              /* it is in `filled` */
    rm_string *key;
};

/* A connection that holds tickets. */
struct owner {
    LIST_ENTRY(owner) link;
    LIST_HEAD(, entry) entries;
    uint64_t client_id;
    uint64_t joined_us; /* clock_us at its last JOIN */
};

struct entry {
    TAILQ_ENTRY(entry) in_queue;
    LIST_ENTRY(entry) of_owner, by_ticket;
    struct queue *queue;
    struct owner *owner;
    rm_blocked *blocked; /* the connection that waits for this ticket's turn, or NULL */
    uint64_t ticket;
    uint64_t serial; /* increases along the queue */
    uint32_t wanted; /* elements */
};

/* The valid versions of a key that has been peeked at. Each element that is pushed to a list adds one. */
struct history {
    LIST_ENTRY(history) link;
    uint64_t oldest, newest;
    uint64_t peeked_us;
    size_t length; /* kept up to date only for a list */
    rm_string *key;
};

size_t kw_module_wait_queue_filled;

/* The first two are indexed by a hash of the key. */
static LIST_HEAD(, queue) queues[BUCKETS];
static LIST_HEAD(, history) histories[BUCKETS];
static LIST_HEAD(, owner) owners[BUCKETS];
static LIST_HEAD(, entry) tickets[TICKET_BUCKETS];
static LIST_HEAD(, queue) filled; /* those whose key may have elements for a ticket: see owes_element() */
static uint64_t clock_us;         /* stands still while the node is stalled, so that its own silence does not count */
static size_t queue_count, history_count;
static uint32_t slot_queues[KW_SLOT_COUNT];
static uint64_t last_version;
static bool is_popping; /* the step's current command is LMPOP or ZMPOP */

static size_t hash_of(struct kw_text key) {
    return kw_text_hash(key) % BUCKETS;
}

static struct queue *find_queue(struct kw_text key) {
    struct queue *q = queue_count ? LIST_FIRST(&queues[hash_of(key)]) : NULL;
    while (q && !kw_text_equals(kw_text_of(q->key), key)) q = LIST_NEXT(q, link);
    return q;
}

static struct owner *find_owner(uint64_t client_id) {
    struct owner *o = LIST_FIRST(&owners[client_id % BUCKETS]);
    while (o && o->client_id != client_id) o = LIST_NEXT(o, link);
    return o;
}

static struct entry *find_entry(const struct queue *q, uint64_t ticket) {
    struct entry *e = LIST_FIRST(&tickets[ticket % TICKET_BUCKETS]);
    while (e && (e->queue != q || e->ticket != ticket)) e = LIST_NEXT(e, by_ticket);
    return e;
}

static void set_filled(struct queue *q, bool is_filled) {
    if (q->is_filled == is_filled) return;
    q->is_filled = is_filled;
    if (is_filled) {
        LIST_INSERT_HEAD(&filled, q, filled_link);
        kw_module_wait_queue_filled++;
    } else {
        LIST_REMOVE(q, filled_link);
        kw_module_wait_queue_filled--;
    }
}

static void note_empty(struct queue *q) {
    q->empty_serial = q->last_serial;
    q->held_until_us = 0;
    set_filled(q, false);
}

static void disown(struct entry *e) {
    LIST_REMOVE(e, of_owner);
    if (LIST_FIRST(&e->owner->entries)) return;
    LIST_REMOVE(e->owner, link);
    rm.Free(e->owner);
}

/* The server resumes connections in the order in which they are unblocked. */
static void unblock(struct entry *e) {
    if (!e->blocked) return;
    e->queue->blocked--;
    e->queue->passing++;
    rm.UnblockClient(e->blocked, e->queue);
    e->blocked = NULL;
}

/* Call settle() afterward. */
static void remove_entry(struct entry *e) {
    unblock(e);
    disown(e);
    LIST_REMOVE(e, by_ticket);
    if (e->queue->awaited == e) {
        e->queue->awaited = TAILQ_NEXT(e, in_queue);
        e->queue->held_until_us = 0;
    }
    TAILQ_REMOVE(&e->queue->entries, e, in_queue);
    e->queue->wanted -= e->wanted;
    rm.Free(e);
}

/* Gives the first tickets their turn, up to one that still waits in a responsive proxy. Frees an unused queue. */
static void settle(struct queue *q) {
    for (struct entry *e = TAILQ_FIRST(&q->entries), *next; e && q->blocked > 0; e = next) {
        next = TAILQ_NEXT(e, in_queue);
        if (e->blocked)
            remove_entry(e);
        else if (clock_us - e->owner->joined_us < SILENT_US)
            break;
    }
    if (TAILQ_FIRST(&q->entries) || q->passing > 0) return;
    KW_MODULE_ASSERT(q->wanted == 0 && q->blocked == 0 && queue_count > 0);
    set_filled(q, false);
    LIST_REMOVE(q, link);
    queue_count--;
    slot_queues[kw_key_slot(kw_text_of(q->key))]--;
    rm.FreeString(NULL, q->key);
    rm.Free(q);
}

static void settle_all(void) {
    for (size_t i = 0; i < BUCKETS && queue_count > 0; i++) {
        for (struct queue *q = LIST_FIRST(&queues[i]), *next; q; q = next) {
            next = LIST_NEXT(q, link);
            settle(q);
        }
    }
}

/*
 * Appends the ticket to the key's queue unless it is already there, and makes this connection its owner. Its client is
 * going to pop `wanted` elements.
 */
static struct queue *join_queue(uint64_t client_id, uint64_t ticket, struct kw_text key, uint32_t wanted) {
    struct queue *q = find_queue(key);
    if (!q) {
        q = rm.Calloc(1, sizeof(*q));
        TAILQ_INIT(&q->entries);
        q->key = kw_string_new(key);
        LIST_INSERT_HEAD(&queues[hash_of(key)], q, link);
        queue_count++;
        slot_queues[kw_key_slot(key)]++;
    }
    struct entry *e = find_entry(q, ticket);
    if (e) {
        disown(e);
    } else {
        e = rm.Alloc(sizeof(*e));
        *e = (struct entry){.queue = q, .ticket = ticket, .serial = ++q->last_serial, .wanted = wanted};
        if (!q->awaited) q->awaited = e;
        TAILQ_INSERT_TAIL(&q->entries, e, in_queue);
        LIST_INSERT_HEAD(&tickets[ticket % TICKET_BUCKETS], e, by_ticket);
        q->wanted += wanted;
    }
    e->owner = find_owner(client_id);
    if (!e->owner) {
        e->owner = rm.Calloc(1, sizeof(*e->owner));
        e->owner->client_id = client_id;
        LIST_INSERT_HEAD(&owners[client_id % BUCKETS], e->owner, link);
    }
    e->owner->joined_us = clock_us;
    LIST_INSERT_HEAD(&e->owner->entries, e, of_owner);
    return q;
}

bool kw_module_wait_queue_exists(struct kw_text key) {
    return find_queue(key) != NULL;
}

/* Returns the number of elements that the tickets ahead of this one want. All are ahead of one that has not joined. */
static long long count_ahead(uint64_t ticket, struct kw_text key) {
    const struct queue *q = find_queue(key);
    const struct entry *own = find_entry(q, ticket);
    long long ahead = 0;
    if (!own) return q ? q->wanted : 0;
    for (const struct entry *e = TAILQ_FIRST(&q->entries); e != own; e = TAILQ_NEXT(e, in_queue)) ahead += e->wanted;
    return ahead;
}

static void leave_queue(uint64_t ticket, struct kw_text key) {
    struct queue *q = find_queue(key);
    struct entry *e = find_entry(q, ticket);
    if (!e) return;
    remove_entry(e);
    settle(q);
}

void kw_module_wait_queue_forget_client(uint64_t client_id) {
    const struct owner *o = find_owner(client_id);
    if (!o) return;
    for (struct entry *e = LIST_FIRST(&o->entries), *next; e; e = next) {
        next = LIST_NEXT(e, of_owner);
        remove_entry(e);
    }
    settle_all();
}

void kw_module_wait_queue_tick(void) {
    static uint64_t last_us;
    uint64_t now_us = kw_server_clock_us();
    clock_us += now_us - last_us < CLOCK_STEP_MAX_US ? now_us - last_us : CLOCK_STEP_MAX_US;
    last_us = now_us;
    settle_all();
}

/* ---- Turns */

static int reply_with_turn(rm_context *context, rm_string **argv KW_UNUSED, int argc KW_UNUSED) {
    return rm.ReplyWithSimpleString(context, "OK");
}

/* CLIENT UNBLOCK needs this callback. The ticket keeps its handle, which the server frees only in UnblockClient(). */
static int reply_canceled(rm_context *context, rm_string **argv KW_UNUSED, int argc KW_UNUSED) {
    return rm.ReplyWithNull(context);
}

/* The server runs the connection's next command before it reads from any other. */
static void on_passed(rm_context *context KW_UNUSED, void *data) {
    struct queue *q = data;
    KW_MODULE_ASSERT(q->passing > 0);
    q->passing--;
    settle(q);
}

/*
 * Blocks the calling connection until the ticket is first, and then removes the ticket and replies. Joins the queue if
 * necessary. Does not wait for the tickets of an owner that has not joined any queue for two seconds.
 */
static int await_turn(rm_context *context, uint64_t ticket, struct kw_text key) {
    struct queue *q = find_queue(key);
    if (!q || !rm.BlockClient) return reply_with_turn(context, NULL, 0);
    if (!find_entry(q, ticket)) join_queue(rm.GetClientId(context), ticket, key, 1);
    struct entry *e = find_entry(q, ticket);
    if (e == TAILQ_FIRST(&q->entries) && q->passing == 0) {
        reply_with_turn(context, NULL, 0);
        remove_entry(e);
    } else {
        unblock(e);
        e->blocked = rm.BlockClient(context, reply_with_turn, reply_canceled, on_passed, 0);
        q->blocked++;
    }
    settle(q);
    return RM_OK;
}

/* ---- Conditional pops */

static struct history *find_history(struct kw_text key) {
    struct history *h = history_count ? LIST_FIRST(&histories[hash_of(key)]) : NULL;
    while (h && !kw_text_equals(kw_text_of(h->key), key)) h = LIST_NEXT(h, link);
    return h;
}

static void remove_history(struct history *h) {
    LIST_REMOVE(h, link);
    history_count--;
    rm.FreeString(NULL, h->key);
    rm.Free(h);
}

/* Returns 0 if the key is missing. Any other key has at least one element, so that a pop reports WRONGTYPE. */
static size_t length_of(rm_context *context, rm_string *name) {
    rm_key *key = rm.OpenKey(context, name, RM_OPEN_READ | RM_OPEN_NO_TOUCH | RM_OPEN_NO_EVENT | RM_OPEN_NO_STATS);
    if (!key) return 0;
    size_t length = rm.ValueLength(key);
    rm.CloseKey(key);
    return length ? length : 1;
}

static void update_history(rm_context *context, int type, rm_string *key) {
    struct history *h = find_history(kw_text_of(key));
    if (!h) return;
    bool may_be_transaction = kw_server_call_is_running ? !is_popping : kw_step_server_is_in_hop;
    if (kw_part_index_node.running) may_be_transaction = true; /* an entry does not show whether it belongs to one */
    if (may_be_transaction || !(type & (RM_ON_LIST | RM_ON_ZSET))) {
        remove_history(h);
    } else if (type & RM_ON_LIST) {
        /* Unlike a lookup of another key, this one is safe: the running command has just found the same key. */
        size_t length = length_of(context, key);
        if (length > h->length) h->newest += length - h->length;
        if (h->newest > last_version) last_version = h->newest;
        h->length = length;
    }
}

static bool holds_elements(rm_context *context, rm_string *name) {
    rm_key *key = rm.OpenKey(context, name, RM_OPEN_READ | RM_OPEN_NO_TOUCH | RM_OPEN_NO_EVENT | RM_OPEN_NO_STATS);
    if (!key) return false;
    int type = rm.KeyType(key);
    rm.CloseKey(key);
    return type == RM_TYPE_LIST || type == RM_TYPE_ZSET;
}

static int on_key_event(rm_context *context, int type, const char *event, rm_string *key) {
    if (!(queue_count || history_count) || rm.GetSelectedDb(context) != 0 || strcmp(event, "expire") == 0) return RM_OK;
    update_history(context, type, key);
    struct queue *q = find_queue(kw_text_of(key));
    if (q && kw_lock_index_is_removal_event(type, event))
        note_empty(q);
    else if (q && (type & (RM_ON_LIST | RM_ON_ZSET) || holds_elements(context, key)))
        set_filled(q, true);
    return RM_OK;
}

/* The events slow down every write to a list or a sorted set, so a node subscribes only at its first ticket. */
static bool subscribe(void) {
    static bool is_subscribed;
    int types = RM_ON_GENERIC | RM_ON_LIST | RM_ON_ZSET | RM_ON_EXPIRED | RM_ON_EVICTED;
    if (!is_subscribed) is_subscribed = rm.SubscribeToKeyspaceEvents(kw_context, types, on_key_event) == RM_OK;
    return is_subscribed;
}

/*
 * Returns a version of a key that has this length now, or 0 if it is missing. The version becomes invalid when the key
 * is deleted or replaced, when a part writes to it, or a step except with LMPOP or ZMPOP, or after a few seconds
 * without a peek.
 */
static uint64_t version_of(struct kw_text key, size_t length) {
    if (!subscribe() || length == 0) return 0;
    /* The clock keeps a version from matching on the next owner of the slot. */
    if (!last_version) last_version = (uint64_t)rm.Milliseconds() << 20;
    struct history *h = find_history(key);
    if (!h) {
        h = rm.Calloc(1, sizeof(*h));
        h->oldest = h->newest = ++last_version;
        h->length = length;
        h->key = kw_string_new(key);
        LIST_INSERT_HEAD(&histories[hash_of(key)], h, link);
        history_count++;
    }
    h->peeked_us = kw_server_clock_us();
    return h->newest;
}

void kw_module_wait_queue_expire_versions(bool all) {
    uint64_t now_us = kw_server_clock_us();
    for (size_t i = 0; i < BUCKETS && history_count > 0; i++) {
        for (struct history *h = LIST_FIRST(&histories[i]), *next; h; h = next) {
            next = LIST_NEXT(h, link);
            if (all || now_us - h->peeked_us > HISTORY_US) remove_history(h);
        }
    }
}

/* The conditional form is LMPOP|ZMPOP 1 key end [COUNT count] KW.VERSION:<version>. */
bool kw_module_wait_queue_admit_call(struct kw_text_list *argv) {
    is_popping = argv->count >= 4 && (kw_text_is(argv->items[0], "lmpop") || kw_text_is(argv->items[0], "zmpop"));
    if (!is_popping) return true;
    struct kw_text condition = argv->items[argv->count - 1];
    uint64_t version, count = 1;
    if (!kw_text_skip(&condition, "KW.VERSION:") || !kw_text_to_number(condition, INT64_MAX, &version)) return true;
    argv->count--;
    if (argv->count == 6 && !kw_text_to_number(argv->items[5], INT64_MAX, &count)) return true; /* an error */
    const struct history *h = find_history(argv->items[2]);
    if (!h || version < h->oldest || version > h->newest) return false;
    return version == h->newest || h->newest - version + count <= h->length;
}

/* ---- Trims */

static bool is_one_of(struct kw_text name, const char *const *names, size_t count) {
    for (size_t i = 0; i < count; i++)
        if (kw_text_is(name, names[i])) return true;
    return false;
}

static bool is_script(struct kw_text name) {
    return kw_text_is(name, "evalsha") || kw_text_is(name, "eval") || kw_text_is(name, "fcall");
}

/* Blocking pops take their turn in the queue instead. */
bool kw_module_wait_queue_is_harmless(struct kw_text name, struct kw_text after_key) {
    static const char *const harmless[] = {"lpush",   "rpush",    "lpushx",   "rpushx", "linsert",   "zadd",
                                           "zincrby", "geoadd",   "persist",  "blpop",  "brpop",     "blmove",
                                           "blmpop",  "bzpopmin", "bzpopmax", "bzmpop", "brpoplpush"};
    uint64_t ttl;
    if (is_one_of(name, harmless, KW_ARRAY_LEN(harmless))) return true;
    if (!kw_text_is(name, "expire") && !kw_text_is(name, "pexpire")) return false;
    return kw_text_to_number(after_key, INT64_MAX, &ttl) && ttl > 0;
}

/* Any write may remove an element, unless it is known not to. */
static bool may_remove(rm_command *command, struct kw_text name) {
    struct kw_text after_key = rm.CommandFilterArgsCount(command) > 2 ? kw_argument(command, 2) : KW_TEXT("");
    if (kw_module_wait_queue_is_harmless(name, after_key)) return false;
    const struct kw_server_command *info = kw_server_catalog_find_at(command, 0);
    return info && info->writes && !info->is_own;
}

/*
 * Returns true if the key has elements for a client that has waited since it was empty. Later clients do not count.
 * With a backlog, there are always some on their way to the node, and a trim would wait until the backlog is gone.
 */
static bool owes_element(struct queue *q) {
    if (!q || !q->is_filled) return false;
    if (!q->awaited || q->awaited->serial > q->empty_serial) {
        set_filled(q, false);
        return false;
    }
    if (!kw_server_call_key_exists(kw_text_of(q->key))) { /* a flush has no keyspace events */
        note_empty(q);
        return false;
    }
    if (!q->held_until_us) q->held_until_us = clock_us + HOLD_US;
    if (clock_us < q->held_until_us) return true;
    /* A proxy is frozen, or its client cannot pop this type. Giving up on all tickets limits that to one delay. */
    q->awaited = NULL;
    q->held_until_us = 0;
    return false;
}

bool kw_module_wait_queue_has_slot(int slot) {
    return slot_queues[slot] > 0;
}

bool kw_module_wait_queue_owes_element(struct kw_text key) {
    return kw_module_wait_queue_filled && owes_element(find_queue(key));
}

bool kw_module_wait_queue_slot_owes_element(int slot) {
    for (struct queue *q = LIST_FIRST(&filled), *next; q; q = next) {
        next = LIST_NEXT(q, filled_link);
        if (kw_key_slot(kw_text_of(q->key)) == slot && owes_element(q)) return true;
    }
    return false;
}

/* A script cannot be rejected halfway, and it can compute the name of any key in its slot. */
static int hold_script(rm_command *command) {
    uint64_t key_count;
    if (rm.CommandFilterArgsCount(command) < 4 || !kw_text_to_number(kw_argument(command, 2), INT32_MAX, &key_count) ||
        key_count == 0)
        return KW_NO_SLOT;
    int slot = kw_key_slot(kw_argument(command, 3));
    return kw_module_wait_queue_slot_owes_element(slot) ? slot : KW_NO_SLOT;
}

int kw_module_wait_queue_filter(rm_command *command, struct kw_text name) {
    if (kw_context_is_busy() || kw_context_is_replica() || kw_step_server_is_in_hop) return KW_NO_SLOT;
    if (is_script(name)) return hold_script(command);
    int argc = rm.CommandFilterArgsCount(command), last_key = kw_server_catalog_last_written_key(name);
    for (int i = 1; i < argc && i <= last_key; i++) {
        struct kw_text key = kw_argument(command, i);
        struct queue *q = find_queue(key);
        if (q && q->is_filled && may_remove(command, name) && owes_element(q)) return kw_key_slot(key);
    }
    return KW_NO_SLOT;
}

/* ---- The command */

static int reply_with_position(rm_context *context, uint64_t ticket, rm_string *name) {
    size_t length = length_of(context, name);
    rm.ReplyWithArray(context, 4);
    rm.ReplyWithLongLong(context, (long long)length);
    rm.ReplyWithLongLong(context, count_ahead(ticket, kw_text_of(name)));
    rm.ReplyWithLongLong(context, (long long)version_of(kw_text_of(name), length));
    int slot = kw_key_slot(kw_text_of(name));
    bool is_in_part = kw_part_index_has_key(slot, kw_text_of(name), false, false);
    return rm.ReplyWithLongLong(context, is_in_part || kw_lock_index_has_slot(slot));
}

/* KW.QUEUE JOIN ticket wanted key [key ...] | LEAVE ticket key [key ...] | PEEK ticket key | TURN ticket key */
int kw_module_wait_queue_command(rm_context *context, rm_string **argv, int argc) {
    if (argc < 4) return rm.WrongArity(context);
    struct kw_text action = kw_text_of(argv[1]);
    bool joins = kw_text_is(action, "join");
    uint64_t ticket, wanted = 0, client_id = rm.GetClientId(context);
    if (!kw_string_to_number(argv[2], INT64_MAX, &ticket) ||
        (joins && !kw_string_to_number(argv[3], UINT32_MAX, &wanted)))
        return rm.ReplyWithError(context, KW_BAD_NUMBER);
    if (kw_text_is(action, "peek") && argc == 4) return reply_with_position(context, ticket, argv[3]);
    if (kw_text_is(action, "turn") && argc == 4) return await_turn(context, ticket, kw_text_of(argv[3]));
    if (!joins && !kw_text_is(action, "leave")) return rm.ReplyWithError(context, "ERR syntax error");
    for (int i = 3 + joins; i < argc; i++) {
        if (joins) {
            struct queue *q = join_queue(client_id, ticket, kw_text_of(argv[i]), (uint32_t)wanted);
            if (subscribe() && length_of(context, argv[i]) == 0) note_empty(q);
        } else {
            leave_queue(ticket, kw_text_of(argv[i]));
        }
    }
    return rm.ReplyWithSimpleString(context, "OK");
}
