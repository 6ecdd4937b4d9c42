/*
 * Each scope has a queue of locks, in the order of their IDs. The granted ones come first: one writer, or any number of
 * readers. A part counts its other locks. New parts are nearly always the youngest, so taking or releasing a lock takes
 * constant time, however many parts are waiting.
 */
#include "module/batch/protocol/part_queue.h"

#include "module/batch/protocol/part_reply.h"
#include "module/lib/assert.h"

enum { MIN_SCOPES = 4096, MIN_LOCKS = 16, MAX_POSITION = (1 << 29) - 1 };

/* ---- The table of scopes */

static size_t home_of(const struct kw_part_node *node, uint32_t scope) {
    return (size_t)(scope * 0x9e3779b97f4a7c15ULL >> 32) & (node->scope_capacity - 1);
}

/* Returns the scope's cell, or else the empty one where it belongs. The table must exist. */
static struct kw_part_scope *find_cell(const struct kw_part_node *node, uint32_t scope) {
    size_t at = home_of(node, scope);
    while (node->scopes[at].scope && node->scopes[at].scope != scope) at = (at + 1) & (node->scope_capacity - 1);
    return &node->scopes[at];
}

static struct kw_part_lock *find_oldest(const struct kw_part_node *node, uint32_t scope) {
    return node->slot_locks[kw_part_node_slot_of(scope)] ? find_cell(node, scope)->oldest : NULL;
}

/* Makes room for this many more scopes, or shrinks a table that is mostly empty. */
static void fit_table(struct kw_part_node *node, size_t added) {
    size_t needed = (node->scope_count + added) / 3 * 4, old_capacity = node->scope_capacity, capacity = MIN_SCOPES;
    if (needed < old_capacity && (old_capacity == MIN_SCOPES || needed > old_capacity / 16)) return;
    while (capacity <= needed) capacity *= 2;

    struct kw_part_scope *old = node->scopes;
    node->scopes = rm.Calloc(capacity, sizeof(*old));
    node->scope_capacity = capacity;
    for (size_t i = 0; i < old_capacity; i++)
        if (old[i].scope) *find_cell(node, old[i].scope) = old[i];
    if (old) rm.Free(old);
}

static struct kw_part_scope *find_or_add_cell(struct kw_part_node *node, uint32_t scope) {
    struct kw_part_scope *cell = find_cell(node, scope);
    if (!cell->scope) node->scope_count++;
    cell->scope = scope;
    return cell;
}

/* A search stops at an empty cell, so each later cell that was displaced past this one moves up. */
static void vacate_if_unused(struct kw_part_node *node, struct kw_part_scope *cell) {
    if (cell->oldest) return;
    size_t mask = node->scope_capacity - 1, hole = (size_t)(cell - node->scopes);
    for (size_t at = (hole + 1) & mask; node->scopes[at].scope; at = (at + 1) & mask) {
        size_t displacement = (at - home_of(node, node->scopes[at].scope)) & mask;
        if (displacement < ((at - hole) & mask)) continue;
        node->scopes[hole] = node->scopes[at];
        hole = at;
    }
    node->scopes[hole] = (struct kw_part_scope){0};
    node->scope_count--;
}

/* ---- The queue of one scope */

/* Returns the next younger lock, or NULL. */
static struct kw_part_lock *next_of(const struct kw_part_lock *oldest, const struct kw_part_lock *lock) {
    return lock->younger == oldest ? NULL : lock->younger;
}

static bool can_be_granted(const struct kw_part_lock *oldest, const struct kw_part_lock *lock) {
    if (lock == oldest) return true;
    return lock->mode == KW_PART_READS && lock->older->mode == KW_PART_READS && lock->older->is_granted;
}

/* Call it with the lock after one that was added or removed. */
static void review_grants(struct kw_part_node *node, const struct kw_part_lock *oldest, struct kw_part_lock *lock) {
    for (; lock && lock->is_granted != can_be_granted(oldest, lock); lock = next_of(oldest, lock)) {
        struct kw_queued_part *part = lock->part;
        lock->is_granted = !lock->is_granted;
        if (!lock->is_granted) {
            part->blocked++;
        } else if (--part->blocked == 0) {
            part->turn_ms = node->server->now_ms();
            if (!part->is_staged) kw_part_reply_wake_with_status(node, part, KW_BATCH_TURN);
        }
    }
}

/* Returns the youngest lock that is not younger than the part, or NULL. */
static struct kw_part_lock *find_predecessor(struct kw_part_lock *oldest, const struct kw_queued_part *part) {
    for (struct kw_part_lock *lock = oldest->older;; lock = lock->older) {
        if (!kw_batch_wire_is_older(part->header.name.id, lock->part->header.name.id)) return lock;
        if (lock == oldest) return NULL;
    }
}

static void enqueue(struct kw_part_node *node, struct kw_queued_part *part, struct kw_part_lock *lock) {
    struct kw_part_scope *cell = find_or_add_cell(node, lock->scope);
    struct kw_part_lock *predecessor = cell->oldest ? find_predecessor(cell->oldest, part) : NULL;
    if (predecessor && predecessor->part == part) return;

    lock->part = part;
    lock->older = lock->younger = lock;
    if (cell->oldest) {
        lock->older = predecessor ? predecessor : cell->oldest->older;
        lock->younger = lock->older->younger;
        lock->older->younger = lock->younger->older = lock;
    }
    if (!predecessor) cell->oldest = lock;

    lock->is_granted = can_be_granted(cell->oldest, lock);
    part->blocked += !lock->is_granted;
    review_grants(node, cell->oldest, next_of(cell->oldest, lock));
    node->slot_locks[kw_part_node_slot_of(lock->scope)]++;
    node->server->on_lock(kw_part_node_slot_of(lock->scope));
}

static void dequeue(struct kw_part_node *node, struct kw_part_lock *lock) {
    struct kw_part_scope *cell = find_cell(node, lock->scope);
    KW_MODULE_ASSERT(cell->oldest && node->slot_locks[kw_part_node_slot_of(lock->scope)] > 0);
    struct kw_part_lock *next = next_of(cell->oldest, lock);
    lock->older->younger = lock->younger;
    lock->younger->older = lock->older;
    if (cell->oldest == lock) cell->oldest = next;

    review_grants(node, cell->oldest, next);
    node->slot_locks[kw_part_node_slot_of(lock->scope)]--;
    vacate_if_unused(node, cell);
}

/* ---- The locks of one part */

struct collection {
    struct kw_queued_part *part;
    size_t capacity;
    uint32_t last_tag;
};

static struct kw_part_lock *add_lock(struct collection *c, uint32_t scope, enum kw_part_mode mode, uint32_t position) {
    struct kw_queued_part *part = c->part;
    if (part->lock_count == c->capacity) {
        c->capacity += MIN_LOCKS + c->capacity / 2;
        part->locks = rm.Realloc(part->locks, c->capacity * sizeof(*part->locks));
    }
    struct kw_part_lock *lock = &part->locks[part->lock_count++];
    *lock = (struct kw_part_lock){.scope = scope, .position = position & MAX_POSITION, .mode = mode & 1};
    return lock;
}

static struct kw_part_lock *add_key(struct collection *c, struct kw_part_use *use, uint32_t position) {
    struct kw_text tag;
    kw_slot_hash_tag(use->key.data, use->key.len, &tag.data, &tag.len);
    use->slot = kw_key_slot(use->key);
    use->tag_lock =
        (struct kw_part_lock){.scope = tag.len == use->key.len ? 0 : kw_part_node_tag_scope(use->slot, tag)};
    if (use->entry->flags & KW_ENTRY_WHOLE_TAG) use->tag_lock.mode = KW_PART_WRITES;
    if (use->tag_lock.scope && (use->tag_lock.scope != c->last_tag || use->tag_lock.mode == KW_PART_WRITES)) {
        add_lock(c, use->tag_lock.scope, use->tag_lock.mode, position)->is_tag = true;
        c->last_tag = use->tag_lock.scope;
    }
    uint32_t scope = kw_seal_wire_key_scope((unsigned)use->slot, use->key.data, use->key.len);
    return add_lock(c, scope, use->writes ? KW_PART_WRITES : KW_PART_READS, position);
}

bool kw_part_queue_collect(struct kw_part_node *node, struct kw_queued_part *part, kw_part_queue_visit_fn *visit,
                           void *data) {
    KW_MODULE_ASSERT(!part->locks);
    struct collection collection = {.part = part};
    struct kw_part_commands commands = {.describe = node->server->describe};
    struct kw_text entries = kw_part_node_body(part);
    struct kw_part_entry entry;
    uint32_t position = 0;
    bool is_first = true;
    while (position < MAX_POSITION && kw_part_record_read_entry(&entries, &entry)) {
        if (entry.flags & KW_ENTRY_SOURCE) continue;
        struct kw_part_keys keys;
        bool is_supported = kw_part_record_find_keys(&commands, &entry, &keys);
        is_first &= position == 0 || entry.flags & KW_ENTRY_JOINED;
        struct kw_part_use use = {.entry = &entry,
                                  .writes = keys.are_written,
                                  .is_in_first_command = is_first,
                                  .since_ms = part->header.since_ms};
        if (!is_supported && visit)
            visit(&use, &keys, &(struct kw_part_lock){.position = position & MAX_POSITION}, data);
        while (kw_part_record_next_key(&keys, &use.key)) {
            const struct kw_part_lock *lock = add_key(&collection, &use, position);
            if (visit) visit(&use, &keys, lock, data);
        }
        part->has_scripts |= entry.is_script;
        position++;
    }
    return entries.len == 0 && position > 0;
}

/* The writes go first, so that a key that the part also reads gets the stronger lock. */
void kw_part_queue_lock(struct kw_part_node *node, struct kw_queued_part *part) {
    KW_MODULE_ASSERT(!part->is_locked && part->blocked == 0);
    fit_table(node, part->lock_count);
    for (size_t i = 0; i < part->lock_count; i++)
        if (part->locks[i].mode == KW_PART_WRITES) enqueue(node, part, &part->locks[i]);
    for (size_t i = 0; i < part->lock_count; i++)
        if (part->locks[i].mode == KW_PART_READS) enqueue(node, part, &part->locks[i]);
    node->slot_locks[part->header.name.slot]++; /* the record must not migrate either */
    part->is_locked = true;
    part->turn_ms = node->server->now_ms();
}

void kw_part_queue_unlock(struct kw_part_node *node, struct kw_queued_part *part) {
    for (size_t i = 0; part->is_locked && i < part->lock_count; i++)
        if (part->locks[i].part) dequeue(node, &part->locks[i]);
    if (part->is_locked) {
        node->slot_locks[part->header.name.slot]--;
        fit_table(node, 0);
    }
    if (part->locks) rm.Free(part->locks);
    part->locks = NULL;
    part->lock_count = part->blocked = 0;
    part->is_locked = false;
}

/* ---- Queries */

struct kw_part_holders kw_part_queue_find_holders(const struct kw_part_node *node, const struct kw_part_lock *lock) {
    struct kw_part_holders holders = {.earliest_turn_ms = UINT64_MAX};
    const struct kw_part_lock *oldest = find_oldest(node, lock->scope);
    if (!oldest || (oldest->mode == KW_PART_READS && lock->mode == KW_PART_READS)) return holders;

    for (const struct kw_part_lock *held = oldest; held && held->is_granted; held = next_of(oldest, held)) {
        if (!kw_part_queue_has_turn(held->part)) continue;
        if (held->part->turn_ms < holders.earliest_turn_ms) holders.earliest_turn_ms = held->part->turn_ms;
        holders.youngest = held->part->header.name.id;
    }
    return holders;
}

/* If any lock but the oldest is a writer's, the youngest is not granted. */
const struct kw_part_lock *kw_part_queue_find_conflict(const struct kw_part_node *node, uint32_t scope, bool writes) {
    const struct kw_part_lock *oldest = find_oldest(node, scope);
    if (!oldest) return NULL;
    bool has_writer = oldest->mode == KW_PART_WRITES || !oldest->older->is_granted;
    return writes || has_writer ? oldest : NULL;
}

bool kw_part_queue_holds(const struct kw_part_node *node, const struct kw_queued_part *part, uint32_t scope,
                         bool writes) {
    const struct kw_part_lock *oldest = find_oldest(node, scope);
    for (const struct kw_part_lock *held = oldest; held && held->is_granted; held = next_of(oldest, held))
        if (held->part == part) return !writes || held->mode == KW_PART_WRITES;
    return false;
}

struct kw_text kw_part_queue_find_key(const struct kw_part_node *node, const struct kw_queued_part *part,
                                      kw_part_queue_test_fn *test, const void *data) {
    KW_MODULE_ASSERT(part->state.kind == KW_PART_RECORD);
    struct kw_part_commands commands = {.describe = node->server->describe};
    struct kw_text entries = kw_part_node_body(part), key;
    for (struct kw_part_entry entry; kw_part_record_read_entry(&entries, &entry);) {
        struct kw_part_keys keys;
        (void)kw_part_record_find_keys(&commands, &entry, &keys);
        while (kw_part_record_next_key(&keys, &key))
            if (test(key, keys.are_written, data)) return key;
    }
    return (struct kw_text){0};
}
