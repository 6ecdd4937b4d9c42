/*
 * The server has no event for a client that blocks or is served, and asking about one client costs a system call. A
 * waiter is therefore checked once after its command. If it is blocked then, it joins a line for each key and class.
 * The server serves a line from its head, so all of its waiters are blocked if the first one is.
 */
#include "module/marks/pop_waiters.h"

#include <sys/queue.h>

#include "module/lease/idle.h"
#include "module/lib/key.h"
#include "module/marks/batches.h"
#include "module/marks/marks.h"
#include "module/server/argument.h"
#include "module/server/clock.h"
#include "module/server/pause.h"

enum {
    BUCKETS = 4096,
    SETTLED_PER_SEAL = 64,      /* the next review settles any further keys */
    REVIEW_US = 100 * 1000,     /* between reviews of all waiters, at least */
    REVIEW_US_PER_WAITER = 200, /* keeps the reviews below 1% of the time */
};

struct key {
    LIST_ENTRY(key) entry;
    LIST_HEAD(, line) lines;
    uint64_t hash;
    uint32_t scope;
    size_t places, unlined; /* of all waiters, and of those that pop from it and are in no line yet */
};

struct line {
    LIST_ENTRY(line) entry;
    TAILQ_HEAD(, place) places; /* oldest first; never empty */
    uint64_t class;
};

struct place {
    TAILQ_ENTRY(place) entry;
    struct waiter *waiter;
    struct key *key;
    struct line *line; /* NULL for a destination, and until the waiter is seen to block */
};

TAILQ_HEAD(waiter_list, waiter);

struct waiter {
    LIST_ENTRY(waiter) by_client;
    TAILQ_ENTRY(waiter) entry; /* in one of the lists below */
    uint64_t client_id, link, mark, epoch, class;
    bool is_lined;
    bool is_announced, was_announced; /* to all replicas, and to any */
    bool is_unserved;                 /* only once its connection has closed */
    size_t source_count, place_count;
    struct place places[];
};

static LIST_HEAD(, key) keys[BUCKETS];
static LIST_HEAD(, waiter) by_client[BUCKETS];
static struct waiter_list unlined = TAILQ_HEAD_INITIALIZER(unlined), lined = TAILQ_HEAD_INITIALIZER(lined);
static struct waiter_list closed = TAILQ_HEAD_INITIALIZER(closed); /* the replicas have yet to learn that */
static size_t waiter_count;                                        /* in the first two lists */
static bool needs_review;

/* ---- Keys and lines */

static struct key *find_key(uint64_t hash) {
    struct key *key;
    LIST_FOREACH(key, &keys[hash % BUCKETS], entry) {
        if (key->hash == hash) break;
    }
    return key;
}

static struct key *hold_key(struct kw_text name) {
    uint64_t hash = kw_seal_stream_hash_key(name);
    struct key *key = find_key(hash);
    if (!key) {
        key = rm.Calloc(1, sizeof(*key));
        key->hash = hash;
        key->scope = kw_seal_wire_key_scope((unsigned)kw_key_slot(name), name.data, name.len);
        LIST_INSERT_HEAD(&keys[hash % BUCKETS], key, entry);
    }
    key->places++;
    return key;
}

static void release_key(struct key *key) {
    if (--key->places > 0) return;
    LIST_REMOVE(key, entry);
    rm.Free(key);
}

static void join_line(struct place *place, uint64_t class) {
    struct line *line;
    LIST_FOREACH(line, &place->key->lines, entry) {
        if (class != 0 && line->class == class) break;
    }
    if (!line) {
        line = rm.Calloc(1, sizeof(*line));
        line->class = class;
        TAILQ_INIT(&line->places);
        LIST_INSERT_HEAD(&place->key->lines, line, entry);
    }
    TAILQ_INSERT_TAIL(&line->places, place, entry);
    place->line = line;
    place->key->unlined--;
}

static void leave_line(struct place *place) {
    struct line *line = place->line;
    if (!line) {
        place->key->unlined--;
        return;
    }
    TAILQ_REMOVE(&line->places, place, entry);
    if (!TAILQ_EMPTY(&line->places)) return;
    LIST_REMOVE(line, entry);
    rm.Free(line);
}

static int on_key_event(rm_context *context KW_UNUSED, int type KW_UNUSED, const char *event KW_UNUSED,
                        rm_string *name) {
    const struct key *key = waiter_count > 0 ? find_key(kw_seal_stream_hash_key(kw_text_of(name))) : NULL;
    if (key) kw_batches_touch(key->scope);
    return RM_OK;
}

/* The events slow down every write of these types, so a node subscribes only at its first waiter. */
static bool subscribe(void) {
    static bool is_subscribed;
    int types = RM_ON_GENERIC | RM_ON_LIST | RM_ON_ZSET | RM_ON_STREAM;
    if (!is_subscribed) is_subscribed = rm.SubscribeToKeyspaceEvents(kw_context, types, on_key_event) == RM_OK;
    return is_subscribed;
}

/* ---- Waiters */

static struct waiter *find_waiter(uint64_t client_id) {
    struct waiter *waiter;
    LIST_FOREACH(waiter, &by_client[client_id % BUCKETS], by_client) {
        if (waiter->client_id == client_id) break;
    }
    return waiter;
}

/* A command that a pause has postponed counts as blocked too, and it may be the seal of a waiter that was served. */
static bool can_tell_blocked(void) {
    return !kw_server_pause_has_postponed();
}

static bool is_blocked(const struct waiter *waiter) {
    rm_client_info info = {.version = 1};
    return rm.GetClientInfoById(&info, waiter->client_id) == RM_OK && info.flags & RM_CLIENT_BLOCKED;
}

static void line_up_blocked(void) {
    for (struct waiter *waiter = TAILQ_FIRST(&unlined), *next; waiter; waiter = next) {
        next = TAILQ_NEXT(waiter, entry);
        if (!is_blocked(waiter)) continue;
        for (size_t i = 0; i < waiter->source_count; i++) join_line(&waiter->places[i], waiter->class);
        TAILQ_REMOVE(&unlined, waiter, entry);
        TAILQ_INSERT_TAIL(&lined, waiter, entry);
        waiter->is_lined = true;
        if (waiter->class != 0 && subscribe()) kw_batches_suspend(waiter->client_id);
    }
}

/* It keeps its keys. */
static void unlist(struct waiter *waiter) {
    for (size_t i = 0; i < waiter->source_count; i++) leave_line(&waiter->places[i]);
    TAILQ_REMOVE(waiter->is_lined ? &lined : &unlined, waiter, entry);
    LIST_REMOVE(waiter, by_client);
    waiter_count--;
}

static void free_waiter(struct waiter *waiter) {
    for (size_t i = 0; i < waiter->place_count; i++) release_key(waiter->places[i].key);
    rm.Free(waiter);
}

/* ---- Telling the replicas */

static void announce(rm_context *context, struct waiter *waiter) {
    char *hashes = rm.Alloc(waiter->source_count * sizeof(uint64_t));
    for (size_t i = 0; i < waiter->source_count; i++) kw_seal_wire_put(hashes, i, waiter->places[i].key->hash);
    const struct kw_streamed message = {KW_STREAMED_WAITER, waiter->epoch,  waiter->link,
                                        waiter->mark,       .keys = hashes, .key_count = waiter->source_count};
    waiter->is_announced = kw_module_marks_stream(context, &message);
    waiter->was_announced |= waiter->is_announced;
    needs_review |= !waiter->is_announced;
    rm.Free(hashes);
}

/* A waiter of an earlier epoch is not mentioned again, because the replicas have already concluded on it. */
static bool is_current(const struct waiter *waiter) {
    return waiter->epoch == kw_batches_rule.epoch;
}

static void announce_closed(void) {
    for (struct waiter *waiter; (waiter = TAILQ_FIRST(&closed));) {
        const struct kw_streamed message = {.kind = waiter->is_unserved ? KW_STREAMED_UNSERVED : KW_STREAMED_LOST,
                                            .epoch = waiter->epoch,
                                            .link = waiter->link,
                                            .mark = waiter->mark};
        if (is_current(waiter) && !kw_module_marks_stream(kw_context, &message)) return;
        TAILQ_REMOVE(&closed, waiter, entry);
        free_waiter(waiter);
    }
}

/* Returns false if a replica may still list a waiter that has ended, and would take it for one that is blocked. */
static bool may_settle(void) {
    return TAILQ_EMPTY(&closed) && can_tell_blocked();
}

static bool is_settled(const struct key *key) {
    const struct line *line;
    if (key->unlined > 0) return false;
    LIST_FOREACH(line, &key->lines, entry) {
        if (!is_blocked(TAILQ_FIRST(&line->places)->waiter)) return false;
    }
    return true;
}

/* Settles the pops that no seal follows, such as those of other clients. Returns false if it must be repeated. */
static bool review(void) {
    bool are_all_blocked = TAILQ_EMPTY(&unlined);
    struct waiter *waiter;
    TAILQ_FOREACH(waiter, &lined, entry) {
        if (!is_blocked(waiter))
            are_all_blocked = false;
        else if (!waiter->is_announced && is_current(waiter))
            announce(kw_context, waiter);
    }
    const struct kw_streamed message = {.kind = KW_STREAMED_SETTLED, .epoch = kw_batches_rule.epoch};
    return are_all_blocked && kw_module_marks_stream(kw_context, &message);
}

/* ---- Events */

/* The replicas must learn that a wait has ended before anything settles its keys. */
static void end_unsealed(struct waiter *waiter, bool is_unserved) {
    waiter->is_unserved = is_unserved;
    if (waiter->was_announced)
        TAILQ_INSERT_TAIL(&closed, waiter, entry);
    else
        free_waiter(waiter);
}

void kw_pop_waiters_on_opening(uint64_t client_id) {
    struct waiter *waiter = waiter_count > 0 ? find_waiter(client_id) : NULL;
    if (!waiter) return;
    unlist(waiter);
    end_unsealed(waiter, false);
}

void kw_pop_waiters_on_seal(uint64_t client_id, struct kw_streamed *seal) {
    static char hashes[SETTLED_PER_SEAL * sizeof(uint64_t)];
    struct waiter *waiter = waiter_count > 0 ? find_waiter(client_id) : NULL;
    if (!waiter) return;
    unlist(waiter);
    if (!kw_module_marks_can_replicate()) {
        end_unsealed(waiter, false);
        return;
    }

    seal->keys = hashes;
    for (size_t i = 0; i < waiter->source_count && seal->key_count < SETTLED_PER_SEAL && may_settle(); i++) {
        const struct key *key = waiter->places[i].key;
        if (key->places == 1) continue; /* it has no other waiter */
        if (key->unlined > 0) line_up_blocked();
        if (is_settled(key)) kw_seal_wire_put(hashes, seal->key_count++, key->hash);
    }
    free_waiter(waiter);
}

void kw_pop_waiters_on_disconnect(const rm_client_info *client) {
    struct waiter *waiter = find_waiter(client->id);
    if (!waiter) return;
    bool is_unserved = client->flags & RM_CLIENT_BLOCKED && can_tell_blocked();
    if (is_unserved) kw_module_marks_retract(client->id, waiter->mark);
    unlist(waiter);
    end_unsealed(waiter, is_unserved);
}

/* After its sleep, the server has run the seal of every waiter that it has served, unless that has yet to arrive. */
void kw_pop_waiters_on_loop(bool after_sleep) {
    static uint64_t reviewed_us;
    announce_closed();
    if (!after_sleep || waiter_count == 0 || !can_tell_blocked()) return;
    line_up_blocked();

    needs_review |= !kw_idle_is_reached();
    if (!needs_review || !may_settle() || !kw_module_marks_can_replicate()) return;
    uint64_t now_us = kw_server_clock_us();
    if (now_us - reviewed_us < REVIEW_US + waiter_count * REVIEW_US_PER_WAITER) return;
    reviewed_us = now_us;
    needs_review = !review();
}

/* The replica may have loaded a snapshot, which has no waiters. */
void kw_pop_waiters_on_replica_online(void) {
    struct waiter *waiter;
    TAILQ_FOREACH(waiter, &unlined, entry) waiter->is_announced = false;
    TAILQ_FOREACH(waiter, &lined, entry) waiter->is_announced = false;
    needs_review = true;
}

/* ---- The command */

int kw_pop_waiters_await_command(rm_context *context, rm_string **argv, int argc) {
    enum { FIRST_KEY = 3 };
    if (argc <= FIRST_KEY) return rm.WrongArity(context);
    uint64_t class, sources, client_id = rm.GetClientId(context);
    size_t count = (size_t)argc - FIRST_KEY;
    struct kw_marked_link link = kw_module_marks_link_of(client_id);
    if (!link.id || !kw_batches_is_open(client_id) || find_waiter(client_id))
        return rm.ReplyWithError(context, "ERR KW.AWAIT must follow the opening of a batch");
    if (!kw_string_to_number(argv[1], UINT64_MAX, &class) || !kw_string_to_number(argv[2], count, &sources) || !sources)
        return rm.ReplyWithError(context, KW_BAD_NUMBER);

    struct waiter *waiter = rm.Calloc(1, sizeof(*waiter) + count * sizeof(struct place));
    waiter->client_id = client_id;
    waiter->link = link.id;
    waiter->mark = link.mark;
    waiter->epoch = kw_batches_rule.epoch;
    waiter->class = class;
    waiter->source_count = sources;
    waiter->place_count = count;
    for (size_t i = 0; i < count; i++) {
        waiter->places[i] = (struct place){.waiter = waiter, .key = hold_key(kw_text_of(argv[FIRST_KEY + i]))};
        if (i < sources) waiter->places[i].key->unlined++;
    }
    LIST_INSERT_HEAD(&by_client[client_id % BUCKETS], waiter, by_client);
    TAILQ_INSERT_TAIL(&unlined, waiter, entry);
    waiter_count++;

    announce(context, waiter);
    return rm.ReplyWithSimpleString(context, "OK");
}
