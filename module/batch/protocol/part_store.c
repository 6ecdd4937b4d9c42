/*
 * Tombstones and old markers have no TTL, which would expose them to the volatile-* policies and to jumps of the clock.
 * Each primary deletes them once it has known them for their entire lifetime.
 */
#include "module/batch/protocol/part_store.h"

#include "module/batch/protocol/part_queue.h"
#include "module/batch/protocol/part_reply.h"
#include "module/lib/assert.h"

enum { MAX_CHECKS_PER_TICK = 2000 };
enum { MAX_HIDDEN_MS = 3600 * 1000 }; /* an atomic import that fails deletes its keys without an event */

/* ---- Memory */

static struct kw_queued_part **find_link(struct kw_part_node *node, struct kw_part_name name) {
    uint64_t hash = (name.id.timestamp_us ^ name.id.origin) * 0x9e3779b97f4a7c15ULL >> 32;
    struct kw_queued_part **link = &node->buckets[hash % KW_PART_BUCKETS];
    for (; *link; link = &(*link)->next_in_bucket) {
        const struct kw_part_name *found = &(*link)->header.name;
        if (found->id.timestamp_us != name.id.timestamp_us) continue;
        if (found->id.origin == name.id.origin && found->slot == name.slot) break;
    }
    return link;
}

static struct kw_part_list *list_of(struct kw_part_node *node, struct kw_part_state state) {
    switch (state.kind) {
    case KW_PART_RECORD: return &node->records;
    case KW_PART_MARKER: return state.flags & KW_PART_EXPIRES ? &node->expiring : &node->markers;
    case KW_PART_TOMBSTONE: return &node->expiring;
    default: return &node->unread;
    }
}

static void join_list(struct kw_part_node *node, struct kw_queued_part *part, struct kw_part_state state) {
    part->state = state;
    part->changed_ms = node->server->now_ms();
    TAILQ_INSERT_TAIL(list_of(node, state), part, of_kind);
}

static void change_list(struct kw_part_node *node, struct kw_queued_part *part, struct kw_part_state state) {
    TAILQ_REMOVE(list_of(node, part->state), part, of_kind);
    join_list(node, part, state);
}

static struct kw_queued_part *add_part(struct kw_part_node *node, struct kw_part_name name, enum kw_part_kind kind) {
    struct kw_queued_part **link = find_link(node, name);
    KW_MODULE_ASSERT(!*link);
    struct kw_queued_part *part = rm.Calloc(1, sizeof(*part));
    part->header.name = name;
    part->next_in_bucket = *link;
    *link = part;
    join_list(node, part, (struct kw_part_state){.kind = kind});
    return part;
}

static void cancel_restore(struct kw_queued_part *part) {
    if (part->is_evicted) LIST_REMOVE(part, evicted_entry);
    part->is_evicted = false;
}

/* Leaves only the name and the state. */
static void clear_part(struct kw_part_node *node, struct kw_queued_part *part, enum kw_batch_status status) {
    KW_MODULE_ASSERT(part != node->running);
    kw_part_reply_wake_with_status(node, part, status);
    kw_part_queue_unlock(node, part);
    cancel_restore(part);
    if (part->is_staged) TAILQ_REMOVE(&node->staged, part, staged_entry);
    if (part->user) rm.FreeString(NULL, part->user);
    if (part->value) rm.FreeString(NULL, part->value);
    kw_part_reply_free(&part->outcome);
    part->user = part->value = NULL;
    part->is_staged = false;
}

static void free_part(struct kw_part_node *node, struct kw_queued_part *part, enum kw_batch_status status) {
    clear_part(node, part, status);
    *find_link(node, part->header.name) = part->next_in_bucket;
    TAILQ_REMOVE(list_of(node, part->state), part, of_kind);
    rm.Free(part);
}

typedef void visit_fn(struct kw_part_node *node, struct kw_queued_part *part);

/* The function may remove its own part from the list. */
static void visit_list(struct kw_part_node *node, struct kw_part_list *list, visit_fn *visit) {
    for (struct kw_queued_part *part = TAILQ_FIRST(list), *next; part; part = next) {
        next = TAILQ_NEXT(part, of_kind);
        visit(node, part);
    }
}

/* Its key may be on another node now, so a blocked connection must not conclude that the part is aborted. */
static void forget(struct kw_part_node *node, struct kw_queued_part *part) {
    if (part != node->running) free_part(node, part, KW_BATCH_UNAVAILABLE);
}

static void turn_waiters_away(struct kw_part_node *node, struct kw_queued_part *part) {
    kw_part_reply_wake_with_status(node, part, KW_BATCH_UNAVAILABLE);
}

/* Releasing one part in memory must not report a turn to the next, because the first one's record still exists. */
static void visit_known_parts(struct kw_part_node *node, visit_fn *visit) {
    visit_list(node, &node->records, turn_waiters_away);
    visit_list(node, &node->records, visit);
    visit_list(node, &node->markers, visit);
    visit_list(node, &node->expiring, visit);
}

void kw_part_store_init(struct kw_part_node *node, const struct kw_part_server *server) {
    node->server = server;
    TAILQ_INIT(&node->records);
    TAILQ_INIT(&node->markers);
    TAILQ_INIT(&node->expiring);
    TAILQ_INIT(&node->unread);
    TAILQ_INIT(&node->staged);
    TAILQ_INIT(&node->awaiting);
}

void kw_part_store_deinit(struct kw_part_node *node) {
    visit_known_parts(node, forget);
    visit_list(node, &node->unread, forget);
    KW_MODULE_ASSERT(node->scope_count == 0 && TAILQ_EMPTY(&node->awaiting));
    if (node->scopes) rm.Free(node->scopes);
    node->scopes = NULL;
    node->scope_capacity = 0;
    node->is_rebuilding = false;
}

struct kw_queued_part *kw_part_store_find(struct kw_part_node *node, struct kw_part_name name) {
    return *find_link(node, name);
}

struct kw_queued_part *kw_part_store_add(struct kw_part_node *node, const struct kw_part_header *header,
                                         rm_string *value) {
    struct kw_queued_part *part = add_part(node, header->name, KW_PART_RECORD);
    part->header = *header;
    part->value = value;
    return part;
}

/* ---- Writes */

void kw_part_store_save(struct kw_part_node *node, struct kw_queued_part *part) {
    if (!kw_part_node_writes(part)) return;
    char buffer[KW_PART_NAME_SIZE], state[KW_PART_STATE_SIZE];
    struct kw_text key = kw_part_record_key(part->header.name, buffer);
    kw_part_record_print_state(part->state, state);
    bool value_has_state = memcmp(kw_text_of(part->value).data, state, sizeof(state)) == 0;

    if (!part->is_stored) node->server->store(key, part->value);
    if (!value_has_state) node->server->store_state(key, state);
    part->is_stored = true;
    cancel_restore(part);
}

void kw_part_store_remove(struct kw_part_node *node, struct kw_queued_part *part) {
    char buffer[KW_PART_NAME_SIZE];
    struct kw_text key = kw_part_record_key(part->header.name, buffer);
    /* The flush that a marker has outlasted may have been that of another database. */
    bool may_be_stored = part->is_stored || part->state.kind != KW_PART_RECORD;
    free_part(node, part, KW_BATCH_ABORTED);
    if (may_be_stored) node->server->remove(key);
}

void kw_part_store_leave_marker(struct kw_part_node *node, struct kw_queued_part *part, char *marker, size_t size) {
    KW_MODULE_ASSERT(part->state.kind == KW_PART_RECORD && kw_part_node_writes(part) && LIST_EMPTY(&part->waiters));
    const struct kw_part_state state = {.kind = KW_PART_MARKER};
    kw_part_record_print_state(state, marker);
    rm_string *value = kw_string_new((struct kw_text){marker, size});
    clear_part(node, part, KW_BATCH_UNAVAILABLE);
    change_list(node, part, state);
    part->value = value;
    part->is_stored = false;
    kw_part_store_save(node, part);
}

void kw_part_store_leave_tombstone(struct kw_part_node *node, struct kw_part_name name) {
    struct kw_queued_part *part = add_part(node, name, KW_PART_TOMBSTONE);
    char state[KW_PART_STATE_SIZE];
    kw_part_record_print_state(part->state, state);
    part->value = kw_string_new((struct kw_text){state, sizeof(state)});
    kw_part_store_save(node, part);
}

void kw_part_store_expire_marker(struct kw_part_node *node, struct kw_queued_part *marker) {
    KW_MODULE_ASSERT(marker->state.kind == KW_PART_MARKER);
    if (marker->state.flags & KW_PART_EXPIRES) return;
    change_list(node, marker, (struct kw_part_state){.kind = KW_PART_MARKER, .flags = KW_PART_EXPIRES});
    kw_part_store_save(node, marker);
}

/* ---- Events */

static struct kw_queued_part *find_by_key(struct kw_part_node *node, struct kw_text key) {
    struct kw_part_name name;
    return kw_part_record_parse_key(key, &name) ? kw_part_store_find(node, name) : NULL;
}

void kw_part_store_on_new_key(struct kw_part_node *node, struct kw_text key) {
    struct kw_part_name name;
    if (!kw_part_record_parse_key(key, &name) || kw_part_store_find(node, name)) return;
    add_part(node, name, KW_PART_UNREAD)->is_stored = true;
}

void kw_part_store_on_removal(struct kw_part_node *node, struct kw_text key) {
    struct kw_queued_part *part = find_by_key(node, key);
    if (part) forget(node, part);
}

/* A flush waits for the records, but not for the markers. Without one, a proxy that has lost a reply would retry. */
static void note_flush(struct kw_part_node *node, struct kw_queued_part *part) {
    cancel_restore(part);
    part->is_stored = false;
    if (part->state.kind == KW_PART_RECORD) forget(node, part);
}

/* A replica can flush its old data after it has loaded the new, so the unread names stay. */
void kw_part_store_on_flush(struct kw_part_node *node) {
    visit_known_parts(node, note_flush);
}

static void make_unread(struct kw_part_node *node, struct kw_queued_part *part) {
    clear_part(node, part, KW_BATCH_UNAVAILABLE);
    change_list(node, part, (struct kw_part_state){.kind = KW_PART_UNREAD});
    if (!kw_part_node_writes(part)) forget(node, part);
}

static void inherit(struct kw_part_node *node, struct kw_queued_part *part) {
    part->is_inherited = true;
    part->changed_ms = node->server->now_ms();
    node->is_rebuilding = node->is_primary;
}

void kw_part_store_defer_new_term(struct kw_part_node *node, bool is_primary) {
    node->is_primary = is_primary;
    node->is_outdated = true;
}

void kw_part_store_on_new_term(struct kw_part_node *node, bool is_primary) {
    node->is_primary = is_primary;
    node->is_outdated = node->running != NULL;
    if (node->is_outdated) return;
    visit_known_parts(node, make_unread);
    node->is_rebuilding = false;
    visit_list(node, &node->unread, inherit);
}

static bool evict_if_written(struct kw_text key, bool is_written, const void *server) {
    if (is_written) ((const struct kw_part_server *)server)->evict(key);
    return false;
}

/*
 * A replica can be promoted after it has deleted a record, and before it has restored it. The other shards then apply
 * their parts, and this one would keep the old values. So the keys go first: a cache may miss, but must not be stale.
 */
void kw_part_store_on_eviction(struct kw_part_node *node, struct kw_text key) {
    struct kw_queued_part *part = find_by_key(node, key);
    if (!part || part->is_evicted || !kw_part_node_writes(part)) return;
    if (part->state.kind == KW_PART_UNREAD) {
        forget(node, part);
        return;
    }
    part->is_stored = false;
    part->is_evicted = true;
    LIST_INSERT_HEAD(&node->evicted, part, evicted_entry);
    if (part->state.kind == KW_PART_RECORD) (void)kw_part_queue_find_key(node, part, evict_if_written, node->server);
}

/* ---- Reading */

static bool parse_value(struct kw_queued_part *part, struct kw_part_state *state) {
    struct kw_text value = kw_text_of(part->value);
    if (!kw_part_record_parse_state(value, state)) return false;
    if (state->kind == KW_PART_TOMBSTONE) return true;

    struct kw_part_header header;
    if (!kw_part_record_parse_header(value, &header) || header.flags & KW_BATCH_READ_ONLY) return false;
    header.name = part->header.name;
    part->header = header;
    return value.len > header.size;
}

/* The order in which the records are read does not matter, because their IDs decide the turns. */
static void read_part(struct kw_part_node *node, struct kw_queued_part *part) {
    char buffer[KW_PART_NAME_SIZE];
    enum kw_part_presence presence = node->server->load(kw_part_record_key(part->header.name, buffer), &part->value);
    if (presence == KW_PART_HIDDEN) {
        node->is_rebuilding |= part->is_inherited;
        if (node->server->now_ms() - part->changed_ms > MAX_HIDDEN_MS) forget(node, part);
        return;
    }
    struct kw_part_state state;
    if (presence == KW_PART_MISSING || !parse_value(part, &state)) {
        forget(node, part);
        return;
    }
    change_list(node, part, state);
    part->is_stored = true;
    if (state.kind != KW_PART_RECORD) return;

    part->skips_scripts = state.flags & KW_PART_ATTEMPTED;
    if (kw_part_queue_collect(node, part, NULL, NULL))
        kw_part_queue_lock(node, part);
    else
        forget(node, part);
}

void kw_part_store_refresh(struct kw_part_node *node) {
    KW_MODULE_ASSERT(!node->running);
    if (node->is_outdated) kw_part_store_on_new_term(node, node->is_primary);
    node->is_rebuilding = false;
    visit_list(node, &node->unread, read_part);
    while (!LIST_EMPTY(&node->evicted) && node->server->is_available(true))
        kw_part_store_save(node, LIST_FIRST(&node->evicted));
}

/* ---- Expiry */

/* An atomic migration or a lost slot can take a key away without an event. */
static void check_key_has_stayed(struct kw_part_node *node, struct kw_queued_part *part) {
    if (node->server->now_ms() - part->changed_ms < KW_BATCH_OLD_MARKER_MS) return;
    if (node->server->has_slot(part->header.name.slot, false)) return;
    char buffer[KW_PART_NAME_SIZE];
    rm_string *value = NULL;
    if (node->server->load(kw_part_record_key(part->header.name, buffer), &value) == KW_PART_FOUND)
        rm.FreeString(NULL, value);
    else if (!part->is_evicted)
        forget(node, part);
}

static void check_record(struct kw_part_node *node, struct kw_queued_part *part) {
    if (kw_part_node_writes(part)) {
        check_key_has_stayed(node, part);
    } else if (!part->is_staged) {
        uint64_t age_ms = node->server->now_ms() - part->changed_ms;
        if (age_ms > part->header.patience_ms + KW_BATCH_GRACE_MS) kw_part_store_remove(node, part);
    }
}

/* A proxy's clock can be ahead. Its tombstone then stays until a successor, too, would find the prepare late. */
static void expire_oldest(struct kw_part_node *node) {
    uint64_t now_ms = node->server->now_ms();
    struct kw_queued_part *part = TAILQ_FIRST(&node->expiring);
    for (int i = 0; part && i < MAX_CHECKS_PER_TICK && now_ms - part->changed_ms >= KW_BATCH_TOMBSTONE_MS; i++) {
        struct kw_queued_part *next = TAILQ_NEXT(part, of_kind);
        if (kw_part_node_age_ms(node, part->header.name.id) >= KW_BATCH_TOMBSTONE_MS)
            kw_part_store_remove(node, part);
        else
            change_list(node, part, part->state);
        part = next;
    }
}

void kw_part_store_tick(struct kw_part_node *node) {
    if (!node->server->is_available(false)) return;
    visit_list(node, &node->records, check_record);
    struct kw_queued_part *marker = TAILQ_FIRST(&node->markers);
    for (int i = 0; marker && i < MAX_CHECKS_PER_TICK; i++) {
        struct kw_queued_part *next = TAILQ_NEXT(marker, of_kind);
        check_key_has_stayed(node, marker);
        marker = next;
    }
    if (node->server->is_available(true)) expire_oldest(node);
}
