/*
 * The journal's entries, and its limits. journal_call.c decides which calls run.
 *
 * A segment has the entries of one hop. Each is an ID, a tag and a reply. Numbers and the lengths in front of the
 * strings have four bytes, in little-endian order.
 */
#include "module/txn/hop/journal.h"

#include <endian.h>
#include <string.h>

#include "module/txn/hop/hop.h"

enum {
    /*
     * These bound the replies that a script's hop records, apart from the largest one. Most are never needed. The first
     * also bounds the locks that the hop takes.
     */
    MAX_BYTES = 128 << 20,
    MAX_TOTAL_BYTES = 512 << 20, /* of all its hops, because any of them may need the entire journal */
};

/* ---- Entries */

static bool read_word(struct kw_text *segment, uint32_t *word) {
    if (segment->len < sizeof(*word)) return false;
    memcpy(word, segment->data, sizeof(*word));
    *word = le32toh(*word);
    *segment = kw_text_from(*segment, sizeof(*word));
    return true;
}

static bool read_string(struct kw_text *segment, struct kw_text *string) {
    uint32_t length;
    if (!read_word(segment, &length) || length > segment->len) return false;
    *string = (struct kw_text){segment->data, length};
    *segment = kw_text_from(*segment, length);
    return true;
}

static bool read_entry(struct kw_text *segment, struct kw_journal_entry *entry) {
    if (!read_string(segment, &entry->id)) return false;
    if (!read_word(segment, &entry->tag)) return false;
    if (!read_string(segment, &entry->trailer)) return false;
    return kw_reply_read(&entry->trailer, &entry->reply);
}

static void note_id(struct kw_journal *journal, struct kw_text id) {
    uint32_t position;
    if (id.len != sizeof(position) || !read_word(&id, &position)) {
        journal->has_prefetched = true;
        return;
    }
    bool is_call = !(position & KW_PROMISE_BIT);
    if (is_call && position > journal->last_recorded) journal->last_recorded = position;
}

bool kw_journal_load(struct kw_hop *h, struct kw_text segment) {
    h->journal.past_bytes += segment.len;
    while (segment.len) {
        struct kw_journal_entry read;
        if (!read_entry(&segment, &read)) return false;
        struct kw_journal_entry *entry = kw_arena_map_put(&h->journal.past, &h->step->arena, read.id, sizeof(*entry));
        entry->tag = read.tag;
        entry->reply = read.reply;
        entry->trailer = read.trailer;
        note_id(&h->journal, read.id);
    }
    return true;
}

void kw_journal_add(struct kw_journal *journal, struct kw_text id, uint32_t tag, struct kw_text reply) {
    const uint32_t id_length = htole32((uint32_t)id.len), rest[] = {htole32(tag), htole32((uint32_t)reply.len)};
    struct kw_builder old = journal->log;
    kw_builder_append(&journal->log, &id_length, sizeof(id_length));
    kw_builder_text(&journal->log, id);
    kw_builder_append(&journal->log, rest, sizeof(rest));
    kw_builder_text(&journal->log, reply);
    if (journal->log.data != old.data) kw_arena_release(old.arena, old.data, old.capacity);
}

void kw_journal_add_at(struct kw_journal *journal, size_t position, uint32_t tag, struct kw_text reply) {
    const uint32_t id = htole32((uint32_t)position);
    kw_journal_add(journal, (struct kw_text){(const char *)&id, sizeof(id)}, tag, reply);
}

const struct kw_journal_entry *kw_journal_at(const struct kw_journal *journal, size_t position) {
    const uint32_t id = htole32((uint32_t)position);
    return kw_arena_map_get(&journal->past, (struct kw_text){(const char *)&id, sizeof(id)});
}

/* ---- Recording calls */

/* The writes that earlier hops have deferred are exempt. They must all run, because later writes may have. */
static bool exceeds_total(const struct kw_journal *journal, size_t reply_bytes) {
    if (journal->position <= journal->last_recorded) return false;
    return journal->past_bytes + journal->log.len + reply_bytes > MAX_TOTAL_BYTES;
}

/* A script that exceeds a limit keeps running without a journal. It fails only if it then needs another hop. */
static void limit_script(struct kw_hop *h, size_t reply_bytes) {
    struct kw_journal *journal = &h->journal;
    bool has_many_locks = journal->lock_bytes > MAX_BYTES;
    size_t max_bytes = journal->largest_reply + MAX_BYTES;
    if (has_many_locks || journal->log.len + reply_bytes > max_bytes || exceeds_total(journal, reply_bytes)) {
        /* A deferred write needs another hop, which needs the journal. That hop must therefore come now. */
        if (!journal->deferred)
            journal->is_full = true;
        else if (!h->is_suspended)
            kw_journal_suspend(h, journal->deferred);
    }
    if (!journal->is_full) return;

    if (has_many_locks && h->can_lock && !kw_hop_is_at_last_command(h))
        kw_journal_fail(h, KW_JOURNAL_FULL_ERROR); /* the commands that follow would need all of those locks */
}

struct kw_text kw_journal_record(struct kw_hop *h, struct kw_text reply) {
    struct kw_journal *journal = &h->journal;
    if (h->undo.is_active) return reply;
    if (reply.len > journal->largest_reply) journal->largest_reply = reply.len;
    if (kw_hop_is_at_script(h)) limit_script(h, reply.len);
    bool may_be_replayed = h->can_lock || h->kind == KW_HOP_WATCHED;
    if (may_be_replayed && !journal->is_full)
        kw_journal_add_at(journal, journal->position, journal->fingerprint, reply);
    return reply;
}

bool kw_journal_is_push(const struct kw_journal_call *call) {
    if (call->argv.count < 3) return false;
    return kw_text_is(call->name, "lpush") || kw_text_is(call->name, "rpush");
}

void kw_journal_note_use(struct kw_hop *h, const struct kw_journal_call *call, struct kw_hop_key *key,
                         struct kw_text reply) {
    key->last_use = h->journal.position;
    if (reply.data[0] != ':' || !kw_journal_is_push(call)) return;
    key->last_push = key->last_use;
    key->length = kw_reply_head(reply).integer;
}

/* ---- Suspending the command */

/* A resumable hop defers only what an earlier hop has, which it must do to get through the replay. */
bool kw_journal_may_defer(const struct kw_hop *h) {
    if (h->step->flags.no_deferring || kw_coroutine_is_resumed(&h->coroutine)) return false;
    return !h->step->flags.resumable || h->journal.position <= h->journal.last_recorded;
}

bool kw_journal_owes_writes(const struct kw_journal *journal) {
    return journal->deferred || journal->position < journal->last_recorded;
}

void kw_journal_want(struct kw_hop *h, const struct kw_hop_key *key) {
    if (h->wanted.len == 0) h->holds_wanted = h->journal.past.count && key->last_use;
    kw_builder_push(&h->wanted, key->name);
}

void kw_journal_suspend(struct kw_hop *h, const struct kw_hop_key *key) {
    kw_journal_want(h, key);
    h->is_suspended = true;
}

void kw_journal_fail(struct kw_hop *h, struct kw_text error) {
    h->failure = kw_arena_copy(&h->step->arena, error);
    h->is_suspended = true;
}

void kw_journal_begin_scatter(struct kw_hop *h) {
    h->journal.is_scattering = true;
}

bool kw_journal_end_scatter(struct kw_hop *h) {
    h->journal.is_scattering = false;
    h->is_suspended |= h->wanted.len > 0;
    return !h->is_suspended;
}
