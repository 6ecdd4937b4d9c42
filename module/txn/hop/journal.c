/*
 * The journal makes each call of a script run exactly once, although the script itself runs once per hop. A call that
 * an earlier hop has run returns its recorded reply. A call whose keys are available on this node runs and is recorded.
 * Any other call suspends the script. An emulated command is a sequence of such calls too.
 *
 * A segment has the entries of one hop. Each is an ID, a tag and a reply. Numbers and the lengths in front of the
 * strings have four bytes, in little-endian order.
 */
#include "module/txn/hop/journal.h"

#include <endian.h>
#include <string.h>

#include "module/txn/hop/hop.h"
#include "module/txn/hop/key_copy.h"
#include "module/txn/hop/loop_prefetch.h"
#include "module/txn/step/step.h"

enum {
    /*
     * These bound the replies that a script's hop records, apart from the largest one. Most are never needed. The first
     * also bounds the locks that the hop takes.
     */
    MAX_BYTES = 128 << 20,
    MAX_LOCAL_BYTES = 32 << 20, /* if it is expected to stay on this node */
};

#define TOO_LARGE                                                                                                      \
    TEXT("-ERR The script has read too much data or used too many keys to continue on another shard. Its earlier "     \
         "writes remain. Do less per call, or give the keys a common hash tag.\r\n")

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

static bool load_segment(struct kw_hop *h, struct kw_text segment) {
    while (segment.len) {
        struct kw_text id, rest, reply;
        uint32_t tag, position = 0;
        if (!read_string(&segment, &id) || !read_word(&segment, &tag) || !read_string(&segment, &rest) ||
            !kw_reply_read(&rest, &reply))
            return false;
        struct kw_journal_entry *entry = kw_arena_map_put(&h->journal.past, &h->step->arena, id, sizeof(*entry));
        h->journal.has_prefetched |= id.len != sizeof(uint32_t);
        if (id.len == sizeof(position)) (void)read_word(&id, &position);
        if (!(position & KW_PROMISE_BIT) && position > h->journal.last_recorded) h->journal.last_recorded = position;
        entry->tag = tag;
        entry->reply = reply;
        entry->trailer = rest;
    }
    return true;
}

bool kw_journal_open(struct kw_hop *h) {
    struct kw_text_list segments = h->segments;
    h->journal = (struct kw_journal){.log.arena = &h->step->arena};
    h->segments.count = 0; /* only the first command has run before */
    h->is_read_only = false;
    h->journal.loop = kw_loop_prefetch_new(h, segments.count);
    for (size_t i = 0; i < segments.count; i++)
        if (!load_segment(h, segments.items[i])) return false;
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

struct kw_text kw_journal_finish_call(struct kw_hop *h, struct kw_text reply) {
    struct kw_journal *journal = &h->journal;
    bool is_local = !journal->past.count && !h->step->flags.distributed && !h->is_watched;
    if (reply.len > journal->largest_reply) journal->largest_reply = reply.len;
    bool is_script = h->kinds.data[h->finished] == 's', has_many_locks = is_script && journal->lock_bytes > MAX_BYTES;
    size_t max_bytes = journal->largest_reply + (is_local ? MAX_LOCAL_BYTES : MAX_BYTES);
    bool is_over = has_many_locks || (is_script && journal->log.len + reply.len > max_bytes);
    /* A deferred write needs another hop, which needs the journal. */
    if (is_over && journal->deferred && !h->is_suspended) kw_journal_suspend(h, journal->deferred);
    journal->is_full |= is_over && !journal->deferred;
    if (journal->is_full && is_local) h->can_lock = false;
    if (has_many_locks && journal->is_full && h->can_lock && !kw_hop_is_at_last_command(h))
        kw_journal_fail(h, TOO_LARGE); /* the commands that follow would need all of those locks */
    if (!journal->is_full && (h->can_lock || h->is_watched))
        kw_journal_add_at(journal, journal->position, journal->fingerprint, reply);
    return reply;
}

/* ---- TIME */

/* This entry has the digest of the calls since TIME, or an empty string once the time is fixed. No call has position 0.
 */
static const uint32_t DIGEST_POSITION = KW_PROMISE_BIT;

/* The shards' clocks differ, but a script's time never goes back. */
static struct kw_text advance_time(struct kw_hop *h, struct kw_text reply, long long min_us) {
    struct kw_arena *arena = &h->step->scratch;
    reply = kw_script_time_at_least(arena, reply, min_us > h->time_us ? min_us : h->time_us);
    h->time_us = kw_script_time_parse(arena, reply);
    return reply;
}

static struct kw_text digest_reply(struct kw_hop *h) {
    const uint64_t digest = htole64(h->journal.time.digest);
    struct kw_builder reply = {.arena = &h->step->scratch};
    kw_builder_bulk(&reply, (struct kw_text){(const char *)&digest, sizeof(digest)});
    return kw_builder_contents(&reply);
}

void kw_journal_open_time(struct kw_hop *h) {
    struct kw_journal *journal = &h->journal;
    const struct kw_journal_entry *saved = kw_journal_at(journal, DIGEST_POSITION);
    if (saved) {
        journal->time.state = kw_reply_string(saved->reply).len ? KW_TIME_DRY_RUN : KW_TIME_FIXED;
        journal->dry_run_start = journal->log.len;
    } else if (h->step->flags.has_undeclared || h->is_watched) {
        journal->time.state = KW_TIME_TENTATIVE;
    }
}

void kw_journal_save_time(struct kw_hop *h) {
    if (h->journal.time.digest) kw_journal_add_at(&h->journal, DIGEST_POSITION, 0, digest_reply(h));
}

/* A dry run ends at the first call that the journal lacks. */
static struct kw_text replay_with_new_time(struct kw_hop *h, const struct kw_journal_call *call) {
    struct kw_step *s = h->step;
    struct kw_journal *journal = &h->journal;
    const struct kw_journal_entry *entry = kw_journal_at(journal, journal->position);
    if (!entry || entry->tag != journal->fingerprint) {
        h->is_suspended = true;
        return KW_SUSPENDED;
    }
    if (!kw_text_is(call->name, "time")) return entry->reply;
    struct kw_text reply = kw_step_call_for_client(s, call->argv, KW_CALL_READ);
    reply = advance_time(h, reply, kw_script_time_parse(&s->scratch, entry->reply));
    kw_journal_add_at(journal, journal->position, entry->tag, reply);
    return reply;
}

void kw_journal_end_dry_run(struct kw_hop *h) {
    struct kw_journal *journal = &h->journal;
    bool has_replayed_all = h->is_suspended && journal->position > journal->last_recorded;
    bool is_same = has_replayed_all && kw_text_equals(digest_reply(h), kw_journal_at(journal, DIGEST_POSITION)->reply);
    if (is_same) {
        /* The new entries replace the old ones, here and in later hops. */
        struct kw_text times = kw_text_from(kw_builder_contents(&journal->log), journal->dry_run_start);
        kw_step_require(h->step, load_segment(h, kw_arena_copy(&h->step->arena, times)));
    } else {
        journal->log.len = journal->dry_run_start;
        kw_journal_add_at(journal, DIGEST_POSITION, 0, TEXT("$0\r\n\r\n"));
    }
    journal->time = (struct kw_script_time){.state = is_same ? KW_TIME_TENTATIVE : KW_TIME_FIXED};
    journal->position = journal->last_flush = 0;
    h->time_us = 0;
    h->is_suspended = false;
}

/* ---- Calls */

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

static bool is_push(const struct kw_journal_call *call) {
    return call->argv.count >= 3 && (kw_text_is(call->name, "lpush") || kw_text_is(call->name, "rpush"));
}

void kw_journal_note_use(struct kw_hop *h, const struct kw_journal_call *call, struct kw_hop_key *key,
                         struct kw_text reply) {
    key->last_use = h->journal.position;
    if (reply.data[0] != ':' || !is_push(call)) return;
    key->last_push = key->last_use;
    key->length = kw_reply_head(reply).integer;
}

/*
 * A call differs from the recorded one if a family change has renamed its key. The nodes switch to the new names one
 * after another. A script can write on a node that has switched, and then hop to one that is still frozen and gives
 * that call the old name. It must wait for the key instead of failing halfway. A script without locks starts over.
 */
static void handle_mismatch(struct kw_hop *h, const struct kw_journal_call *call) {
    bool is_renamed = call->keys.count && h->step->server->features.is_blocked(call->keys.items[0], true);
    if (is_renamed && !h->is_watched) {
        kw_journal_suspend(h, kw_hop_get_key(h, call->keys.items[0]));
        return;
    }
    if (is_renamed) kw_hop_refuse(h, "PAUSED");
    kw_journal_fail(h, TEXT("-ERR The script made different calls when it was resumed on another shard. A "
                            "cross-slot script must be deterministic.\r\n"));
}

static struct kw_text replay(struct kw_hop *h, const struct kw_journal_call *call,
                             const struct kw_journal_entry *entry) {
    if (entry->tag != h->journal.fingerprint) {
        handle_mismatch(h, call);
        return KW_SUSPENDED;
    }
    for (size_t i = 0; i < call->keys.count; i++)
        kw_journal_note_use(h, call, kw_hop_get_key(h, call->keys.items[i]), entry->reply);
    if (kw_text_is(call->name, "time")) h->time_us = kw_script_time_parse(&h->step->scratch, entry->reply);
    return entry->reply;
}

/*
 * A push that follows a successful push to the same locked list cannot fail, and its reply is known. Deferring it to a
 * later hop saves two hops for each iteration of a loop that moves elements to a list on another shard.
 */
static bool defer_push(struct kw_hop *h, const struct kw_journal_call *call, struct kw_hop_key *key,
                       struct kw_text *reply) {
    struct kw_journal *journal = &h->journal;
    struct kw_builder length = {.arena = &h->step->scratch};
    bool is_known = journal->past.count && key->last_push == key->last_use && key->last_use > journal->last_flush;
    if (h->step->flags.no_deferring) return false;
    if (!is_known || !is_push(call) || key->length > INT64_MAX / 2) return false;
    key->last_use = key->last_push = journal->position;
    key->length += (long long)call->argv.count - 2;
    if (!journal->deferred) journal->deferred = key;
    kw_builder_header(&length, ':', key->length);
    *reply = kw_builder_contents(&length);
    return true;
}

/* Returns the reply to a call whose key this hop cannot use. */
static struct kw_text handle_unavailable(struct kw_hop *h, const struct kw_journal_call *call, struct kw_hop_key *key) {
    struct kw_text reply;
    if (h->journal.is_full && (h->can_lock || h->is_watched || h->has_written)) {
        kw_journal_fail(h, TOO_LARGE);
        return KW_SUSPENDED;
    }
    if (!h->entry && !h->has_written && h->step->server->features.is_blocked(key->name, true)) {
        kw_hop_refuse(h, "PAUSED"); /* the coordinator would keep this name, which is about to change */
        return KW_SUSPENDED;
    }
    if (defer_push(h, call, key, &reply)) return reply;
    if (key == h->deadlocked) {
        struct kw_text reason =
            TEXT("-DEADLOCK The script and another one each waited for a key that the other had locked. Declare '");
        return kw_journal_finish_call(
            h, kw_reply_error_about(&h->step->scratch, reason, key->name, TEXT("' in KEYS.\r\n")));
    }
    if (h->has_written && !h->can_lock) {
        return kw_reply_error_about(
            &h->step->scratch, TEXT("-CROSSSLOT The script accessed '"), key->name,
            TEXT("' on another shard after it had written, and cross-slot writes are unavailable. Run "
                 "`keyway-cli doctor`, or give the keys a common hash tag.\r\n"));
    }
    bool is_first = h->wanted.len == 0;
    kw_journal_want(h, key);
    if (h->journal.loop && is_first && !h->step->flags.no_prefetching) kw_loop_prefetch_run(h, key->name);
    h->is_suspended = !h->journal.is_scattering;
    return KW_SUSPENDED;
}

/* Returns true if it has suspended a script that is being stopped, because the call would take it further. */
static bool holds_back(struct kw_hop *h, const struct kw_journal_call *call) {
    const struct kw_journal *journal = &h->journal;
    bool is_stopping = h->step->flags.stops && h->finished == 0 && !journal->is_full;
    if (!is_stopping || journal->position <= journal->last_recorded || call->keys.count == 0) return false;
    kw_journal_suspend(h, journal->deferred ? journal->deferred : kw_hop_get_key(h, call->keys.items[0]));
    return true;
}

bool kw_journal_start_call(struct kw_hop *h, const struct kw_journal_call *call, struct kw_text *reply) {
    struct kw_journal *journal = &h->journal;
    *reply = KW_SUSPENDED;
    if (h->is_suspended) return false;
    journal->position++;
    journal->fingerprint = kw_text_hash(call->name) * 31 + (call->keys.count ? kw_text_hash(call->keys.items[0]) : 0);
    if (journal->time.state == KW_TIME_DRY_RUN) {
        *reply = replay_with_new_time(h, call);
        return false;
    }
    if (holds_back(h, call)) return false;
    if (journal->loop && !journal->is_full && kw_loop_prefetch_intercept(h, call, reply)) return false;
    const struct kw_journal_entry *entry = kw_journal_at(journal, journal->position);
    if (entry) {
        *reply = replay(h, call, entry);
        return false;
    }
    if (h->copies.count && kw_key_copy_intercept(h, call, reply)) {
        if (!h->first_copy.data) h->first_copy = kw_arena_copy(&h->step->arena, call->keys.items[0]);
        return false;
    }
    for (size_t i = 0; i < call->keys.count; i++) {
        struct kw_text name = call->keys.items[i];
        if (kw_hop_use(h, name, call->writes)) continue;
        bool only_fails = h->has_written && !h->can_lock; /* the script can catch any number of such errors */
        *reply = handle_unavailable(h, call, only_fails ? &(struct kw_hop_key){.name = name} : kw_hop_get_key(h, name));
        return false;
    }
    if (call->writes && journal->denies_oom && !h->has_written && h->step->flags.limits_memory) {
        struct kw_text error = h->step->server->check_memory(&h->step->scratch, h->entry_slot);
        if (error.len) *reply = kw_journal_finish_call(h, error);
        if (error.len) return false;
    }
    return !call->writes || kw_hop_prepare_write(h, call->keys);
}

struct kw_text kw_journal_run_call(struct kw_hop *h, const struct kw_journal_call *call, unsigned flags) {
    struct kw_text reply;
    if (!kw_journal_start_call(h, call, &reply)) return reply;
    if (h->step->flags.read_only) flags |= KW_CALL_READ;
    struct kw_text_list argv = call->writes ? kw_key_copy_keep_stream_id(h, call->argv) : call->argv;
    reply = kw_step_call_for_client(h->step, argv, flags);
    if (kw_text_is(call->name, "time")) reply = advance_time(h, reply, h->merged.min_time_us);
    return kw_journal_finish_call(h, reply);
}

void kw_journal_begin_scatter(struct kw_hop *h) {
    h->journal.is_scattering = true;
}

bool kw_journal_end_scatter(struct kw_hop *h) {
    h->journal.is_scattering = false;
    h->is_suspended |= h->wanted.len > 0;
    return !h->is_suspended;
}
