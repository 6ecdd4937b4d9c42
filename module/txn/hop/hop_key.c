/*
 * A hop is one atomic command, so it can use any local key that no other transaction has locked. Most hops finish their
 * program and never take a lock. The others must lock all that they have used, or another client could change a key
 * whose old value is in the journal.
 */
#include "module/txn/hop/hop_key.h"

#include <string.h>

#include "module/txn/hop/hop.h"
#include "module/txn/locks/admission.h"
#include "module/txn/step/command.h"

enum {
    LOCK_BYTES = 256, /* what it takes to lock a key and to replicate that, apart from its name */
    LARGE_JOURNAL_BYTES = 65536,
    MAX_UNDO_KEYS =
        32, /* that get an entry in a hop with an undo log. It locks none, and reports only the first few. */
};

struct kw_hop_key *kw_hop_key_get(struct kw_hop *h, struct kw_text name) {
    return kw_arena_map_put(&h->keys, &h->step->arena, name, sizeof(struct kw_hop_key));
}

/* ---- Declared keys */

void kw_hop_key_declare(struct kw_hop *h, struct kw_text_list names) {
    for (size_t i = 0; i < names.count; i++) kw_hop_key_get(h, names.items[i])->is_declared = true;
}

static struct kw_text_list keys_of_command(struct kw_hop *h, size_t index) {
    struct kw_step *s = h->step;
    struct kw_text_list argv = kw_reply_strings(&s->scratch, h->frames.items[index]);
    if (argv.count == 0) return argv;
    if (h->kinds.data[index] == KW_HOP_SCRIPT) return kw_hop_script_keys(h, argv);
    return kw_step_command_keys(s, s->server->describe(argv), argv).names;
}

struct kw_text_list kw_hop_key_declare_upcoming(struct kw_hop *h) {
    enum { MAX_KEYS = 64 };
    if (h->kind == KW_HOP_FORWARDED) return (struct kw_text_list){0}; /* only hop.lua has its arguments */
    struct kw_builder all = {.arena = &h->step->scratch};
    for (size_t i = h->finished; i < h->frames.count && i < h->finished + MAX_KEYS; i++) {
        struct kw_text_list keys = keys_of_command(h, i);
        for (size_t at = 0; at < keys.count && kw_builder_list(&all).count < MAX_KEYS; at++)
            kw_builder_push(&all, keys.items[at]);
    }
    kw_hop_key_declare(h, kw_builder_list(&all));
    return kw_builder_list(&all);
}

/* ---- Using keys */

/* Takes up a key that an earlier step of the transaction has locked. */
static void resume_key(struct kw_step *s, struct kw_hop_key *key, struct kw_text detail) {
    key->detail = detail;
    (void)kw_step_lock_skip_mark(&key->detail);
    kw_expiry_fields_restore(&s->expiry, key->name);
    if (kw_expiry_resume(&s->expiry, key->name, key->detail)) key->detail = TEXT("");
    if (key->detail.len != detail.len) kw_step_lock_set(s, key->name, key->detail);
}

/* Returns false if the key is on another shard, or is frozen by a change of the families. */
static bool is_served(struct kw_step *s, struct kw_text name) {
    return kw_step_is_local(s, kw_key_slot(name)) && !s->server->features.is_blocked(name, true);
}

bool kw_hop_key_is_owed(struct kw_hop *h, const struct kw_hop_key *key) {
    /* The declared keys were checked before the first hop. A script that cannot be suspended would fail instead. */
    return !key->is_declared && kw_hop_can_continue_later(h) && kw_lock_admission_is_owed(h->step, key->name);
}

bool kw_hop_key_acquire(struct kw_hop *h, struct kw_hop_key *key) {
    struct kw_step *s = h->step;
    if (key->state != KW_KEY_UNTRIED) return key->state == KW_KEY_AVAILABLE;

    key->state = KW_KEY_UNAVAILABLE;
    /* The coordinator validates only the keys that it watches, so it would miss a change of any other. */
    if (h->kind == KW_HOP_WATCHED && !key->is_watched) return false;
    if (!is_served(s, key->name) || kw_hop_key_is_owed(h, key)) return false;
    struct kw_step_lock held = kw_step_lock_find(s, key->name);
    if (!kw_step_lock_is_free(held)) {
        if (!kw_step_lock_is_own(s, held)) return false;
        resume_key(s, key, held.detail);
    }

    key->state = KW_KEY_AVAILABLE;
    *h->last_used = key;
    h->last_used = &key->next_used;
    h->journal.lock_bytes += key->name.len + LOCK_BYTES;
    return true;
}

static bool needs_entry(const struct kw_hop *h, struct kw_text name) {
    size_t max_keys = h->undo.is_active ? MAX_UNDO_KEYS : KW_MAX_INDEXED_KEYS;
    bool has_room = h->keys.count < max_keys && !h->journal.is_full;
    return has_room || h->kind == KW_HOP_WATCHED || kw_arena_map_get(&h->keys, name);
}

static struct kw_text name_of(const struct kw_hop_brief_key *brief) {
    return (struct kw_text){brief->name, brief->length};
}

static void add_brief_key(struct kw_hop *h, struct kw_text name, bool writes) {
    if (!h->brief || !kw_text_equals(name_of(h->brief), name)) {
        struct kw_hop_brief_key *key = kw_arena_alloc(&h->step->arena, sizeof(*key) + name.len);
        *key = (struct kw_hop_brief_key){.next = h->brief, .length = (uint32_t)name.len};
        memcpy(key->name, name.data, name.len);
        h->brief = key;
        h->journal.lock_bytes += name.len + LOCK_BYTES;
    }
    h->brief->is_written |= writes;
}

bool kw_hop_key_use(struct kw_hop *h, struct kw_text name, bool writes) {
    if (needs_entry(h, name)) return kw_hop_key_acquire(h, kw_hop_key_get(h, name));
    if (!is_served(h->step, name) || kw_hop_key_is_owed(h, &(struct kw_hop_key){.name = name})) return false;
    if (!kw_step_lock_is_free(kw_step_lock_find(h->step, name))) return kw_hop_key_acquire(h, kw_hop_key_get(h, name));

    /* A program that cannot continue in another hop needs no more locks. */
    if (!h->can_lock || h->undo.is_active) return true;
    if (h->journal.is_full && kw_hop_is_at_last_command(h)) return true;
    add_brief_key(h, name, writes);
    return true;
}

/* ---- Writes */

/* Storing a large journal could make the node evict keys and locks. Until it writes, a first hop can still give up. */
void kw_hop_key_check_room(struct kw_hop *h) {
    const struct kw_step_server *server = h->step->server;
    bool can_give_up = h->kind != KW_HOP_LATER && !h->has_written;
    if (!can_give_up || !h->can_lock || h->journal.log.len < LARGE_JOURNAL_BYTES) return;

    h->obstacle = server->obstacle(false);
    if (!h->obstacle && server->is_evicting()) h->obstacle = "EVICTING";
    if (!h->obstacle) return;
    h->can_lock = false;
    if (h->step->flags.distributed) kw_hop_refuse(h, h->obstacle);
}

/* Returns the key's bits in `written_keys`. A flush is a write to the key that stands for its shard. */
static uint64_t written_bits(struct kw_text name) {
    if (kw_key_is_shard(name)) return (1ULL << KW_WRITTEN_KEY_BITS) - 1;
    return 1ULL << kw_text_hash(name) % KW_WRITTEN_KEY_BITS;
}

/* Returns the status with which the hop must refuse this write, or NULL. */
static const char *write_refusal(struct kw_hop *h, struct kw_text_list names) {
    struct kw_step *s = h->step;
    /* These attempts have no locks on the other shards. After a write, they could neither continue nor start over. */
    if (h->kind == KW_HOP_WATCHED || s->flags.tries_home) return "WRITE";
    if (!kw_step_check_memory(s, h->entry_slot)) return "WRITE"; /* the step's error replaces this status */
    /* A forwarded script has not been admitted yet, because it commits only if it writes. */
    bool needs_admission = h->kind == KW_HOP_FORWARDED && !h->has_written;
    if (needs_admission && kw_lock_admission_flush_blocks_commit(s, names)) return "RESERVED";
    return NULL;
}

bool kw_hop_key_prepare_write(struct kw_hop *h, struct kw_text_list names) {
    kw_hop_key_check_room(h);
    if (h->is_refused) return false;
    const char *refusal = write_refusal(h, names);
    if (refusal) {
        kw_hop_refuse(h, refusal);
        return false;
    }
    for (size_t i = 0; i < names.count; i++) {
        struct kw_hop_key *key = kw_arena_map_get(&h->keys, names.items[i]);
        if (key) key->is_written = true;
        h->step->written_keys |= written_bits(names.items[i]);
    }
    h->has_written = true;
    return true;
}

/* ---- Locking the used keys */

/* Suspends the key's expiration until the next hop, and returns the detail that its lock must get. */
static struct kw_text suspend_key(struct kw_hop *h, struct kw_text name) {
    struct kw_step *s = h->step;
    struct kw_text expiry = kw_expiry_suspend(&s->expiry, name);
    if (!h->large.is_needed) return expiry;
    bool may_be_written = s->written_keys & written_bits(name);
    return kw_arena_join(&s->scratch, LIST(may_be_written ? TEXT(KW_MARK_WRITTEN) : TEXT(KW_MARK_READABLE), expiry));
}

static void lock_key(struct kw_hop *h, const struct kw_hop_key *key, struct kw_builder *slots, bool continues) {
    struct kw_text detail = continues ? suspend_key(h, key->name) : TEXT("");
    kw_builder_header(slots, ':', kw_key_slot(key->name));
    if (!key->detail.data)
        kw_step_lock_take(h->step, key->name, detail);
    else if (!kw_text_equals(key->detail, detail))
        kw_step_lock_set(h->step, key->name, detail);
}

static void save_used_fields(struct kw_hop *h) {
    struct kw_step *s = h->step;
    if (!kw_expiry_fields_collect(&s->expiry)) return;
    for (const struct kw_hop_key *key = h->used; key; key = key->next_used) {
        kw_expiry_fields_save(&s->expiry, key->name);
        kw_arena_reset(&s->scratch);
    }
    for (const struct kw_hop_brief_key *brief = h->brief; brief; brief = brief->next) {
        kw_expiry_fields_save(&s->expiry, name_of(brief));
        kw_arena_reset(&s->scratch);
    }
}

/*
 * Suppose that a script pushes to a list and is suspended, while a client is blocked in BLPOP. The server would serve
 * that client right after this step, regardless of the lock, and the script's next hop would miss its own element.
 */
static void unblock_waiters(struct kw_step *s, struct kw_text name) {
    kw_step_require(s, s->server->unblock(name, false));
}

void kw_hop_key_lock_used(struct kw_hop *h, struct kw_builder *slots, bool continues) {
    struct kw_step *s = h->step;
    if (continues) save_used_fields(h);

    /* A program that has ended can do without the locks that were too many to record. */
    bool locks_all = continues || s->flags.has_more || !h->journal.is_full;
    for (const struct kw_hop_key *key = h->used; key; key = key->next_used) {
        if (locks_all || key->detail.data || key == h->entry) lock_key(h, key, slots, continues);
        if (key->is_written && continues) unblock_waiters(s, key->name);
        kw_arena_reset(&s->scratch);
    }
    if (!locks_all) return;
    for (const struct kw_hop_brief_key *brief = h->brief; brief; brief = brief->next) {
        struct kw_hop_key key = {.name = name_of(brief)};
        /* Locking a key again would lose its suspended expiry time. */
        if (kw_step_lock_is_free(kw_step_lock_find(s, key.name))) lock_key(h, &key, slots, continues);
        if (brief->is_written && continues) unblock_waiters(s, key.name);
        kw_arena_reset(&s->scratch);
    }
}
