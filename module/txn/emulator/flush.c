/* A script's FLUSHDB and FLUSHALL. They hold back other transactions like a client's flush (node/flush_hold.h). */
#include "base/database_selector.h"
#include "cluster/node_list.h"
#include "module/txn/emulator/emulator.h"
#include "module/txn/emulator/shards.h"
#include "module/txn/locks/admission.h"
#include "module/txn/locks/parking.h"
#include "module/txn/locks/step_lock.h"

enum { MIN_FLUSHED_KEYS = 1000 }; /* fewer are deleted one by one, which disturbs other clients less */

/* In a distributed database, lua/scripts/keyspace/database.lua passes its prefix as the option. Returns that, or "". */
static struct kw_text flushed_prefix(const struct kw_emulator *e) {
    if (e->argv.count != 2 || !kw_text_is(e->name, "flushdb")) return TEXT("");
    return kw_key_is_in_spread_database(e->argv.items[1]) ? kw_emulator_database_of(e, e->argv.items[1]) : TEXT("");
}

static bool is_flushed(const struct kw_emulator *e, struct kw_text name) {
    if (kw_emulator_database_is_hidden(e, name)) return false;
    return kw_text_is(e->name, "flushall") || kw_text_equals(kw_emulator_database_of(e, name), flushed_prefix(e));
}

#define ALL_DATABASES TEXT(KW_DATABASE_SELECTOR "!")

static struct kw_text flushed_selector(struct kw_emulator *e) {
    return kw_text_is(e->name, "flushall") ? ALL_DATABASES : kw_emulator_database_selector(e, flushed_prefix(e));
}

/* Returns true if the flush must keep keys of other databases. The records of fencing tokens count for database 0. */
static bool may_have_other_databases(struct kw_emulator *e) {
    if (kw_text_is(e->name, "flushall")) return false;
    if (flushed_prefix(e).len) return true;
    struct kw_text info = kw_emulator_query_node(e, LIST(TEXT("INFO"), TEXT("keyway_databases")));
    if (!kw_text_contains(info, "keyway_database_keys:")) return true; /* the counts may be too low */
    struct kw_text all = kw_emulator_query_node(e, LIST(TEXT("KW.DBSIZE"), ALL_DATABASES));
    struct kw_text flushed = kw_emulator_query_node(e, LIST(TEXT("KW.DBSIZE"), flushed_selector(e)));
    return kw_reply_is_error(all) || !kw_text_equals(all, flushed);
}

/* Returns true if the transaction may delete the key. Keys that another transaction has locked are left to that. */
static bool may_delete(struct kw_emulator *e, struct kw_text name) {
    struct kw_step *s = e->hop->step;
    struct kw_step_lock held = kw_step_lock_find(s, name);
    if (kw_step_lock_is_free(held)) return true;
    if (!kw_step_lock_is_own(s, held)) return false;
    return kw_key_is_internal(name) || kw_hop_key_use(e->hop, name, false);
}

/* Adds the names of the transaction's locks and records. Returns false if the node has any other lock. */
static bool find_own_hashes(struct kw_emulator *e, struct kw_builder *names) {
    struct kw_step *s = e->hop->step;
    for (int slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (!s->server->has_locks(slot)) continue;
        if (!kw_step_is_local(s, slot)) return false;
        struct kw_text hash = kw_key_internal_name(e->arena, slot, "locks", TEXT(""));
        struct kw_text_list locks = s->server->get_fields(e->arena, hash);
        for (size_t i = 0; i < locks.count; i += 2)
            if (!may_delete(e, locks.items[i])) return false;
        kw_builder_push(names, hash);
        kw_builder_push(names, kw_key_internal_name(e->arena, slot, "txn:", s->id));
    }
    return true;
}

static bool may_be_migrating(struct kw_emulator *e) {
    struct kw_text nodes = kw_reply_string(kw_emulator_query_node(e, LIST(TEXT("CLUSTER"), TEXT("NODES"))));
    struct kw_slot_set owned;
    return !kw_node_list_read_stable((struct kw_arg){nodes.data, nodes.len}, &owned);
}

/*
 * Runs the node's own flush, which takes constant time, and puts the transaction's state back. Like a client's flush,
 * it also deletes tombstones and the records of fencing tokens. Returns false if the node has anything else to keep.
 */
static bool flush_at_once(struct kw_emulator *e) {
    struct kw_step *s = e->hop->step;
    struct kw_builder own = {.arena = e->arena};
    if (kw_reply_head(kw_emulator_query_node(e, LIST(TEXT("DBSIZE")))).integer < MIN_FLUSHED_KEYS) return false;
    if (!find_own_hashes(e, &own)) return false;
    if (may_have_other_databases(e) || may_be_migrating(e)) return false;

    struct kw_text_list names = kw_builder_list(&own),
                        *fields = kw_arena_alloc(e->arena, names.count * sizeof(*fields));
    for (size_t i = 0; i < names.count; i++) fields[i] = s->server->get_fields(e->arena, names.items[i]);
    if (kw_reply_is_error(kw_emulator_send(e, LIST(TEXT("FLUSHDB"), TEXT("ASYNC")), 0))) return false;
    for (size_t i = 0; i < names.count; i++)
        if (fields[i].count) kw_step_set_fields(s, names.items[i], fields[i]);
    return true;
}

static void delete_keys(struct kw_emulator *e, struct kw_text_list names) {
    for (size_t i = 0; i < names.count; i++) {
        struct kw_text name = names.items[i];
        if (is_flushed(e, name) && may_delete(e, name)) (void)kw_emulator_send(e, LIST(TEXT("UNLINK"), name), 0);
    }
}

/*
 * Deletes a page of the scan, and the keys that were created since the previous page. Returns the next cursor, or an
 * error. A flush without a hold runs all pages in one hop, so no key is created between them.
 */
static struct kw_text delete_page(struct kw_emulator *e, struct kw_text cursor) {
    struct kw_step *s = e->hop->step;
    struct kw_flush_holds *holds = &s->server->node->flush_holds;
    struct kw_flush_hold *hold = kw_flush_hold_find(holds, s->id);
    struct kw_text_list names, created = {0};
    if (hold && !kw_flush_hold_take_log(hold, s->server->now_ms(), e->arena, &created)) {
        kw_flush_hold_start_log(holds, hold, s->server->now_ms());
        cursor = TEXT("0");
    }
    struct kw_text error = kw_emulator_database_scan_page(e, flushed_selector(e), &cursor, &names);
    bool is_muted = kw_emulator_mark(e, TEXT("mute"));
    delete_keys(e, names);
    delete_keys(e, created);
    if (is_muted) (void)kw_emulator_mark(e, TEXT("end"));
    return error.len ? error : cursor;
}

/*
 * Returns a key whose lock keeps the script's hold from being drained, or a missing text. With `is_parked`, only the
 * locks of parked transactions count, and otherwise only the others.
 */
static struct kw_text find_awaited_lock(struct kw_step *s, bool is_parked) {
    const struct kw_flush_hold *hold = kw_flush_hold_find(&s->server->node->flush_holds, s->id);
    for (int slot = 0; hold && slot < KW_SLOT_COUNT; slot++) {
        if (!s->server->has_locks(slot) || !kw_step_is_local(s, slot)) continue;
        struct kw_text_list locks = kw_step_lock_list(s, slot);
        for (size_t i = 0; i < locks.count; i += 2) {
            struct kw_text key = locks.items[i], owner = kw_step_lock_parse(locks.items[i + 1]).owner;
            if (kw_text_equals(owner, s->id) || !kw_flush_hold_covers(hold, key)) continue;
            if (kw_parking_is_parked(s, slot, owner) == is_parked) return kw_arena_copy(&s->arena, key);
        }
    }
    if (!hold || is_parked || !s->server->find_part_key) return (struct kw_text){0};
    struct kw_text key = s->server->find_part_key(kw_flush_hold_covers_part_key, hold);
    return key.data ? kw_arena_copy(&s->arena, key) : key;
}

/*
 * Sets or renews the script's hold on this node, which lasts until the shard's key is released. Returns the call's
 * reply if no key may be deleted now. A shard's first call deletes none, so that all shards have their holds before any
 * does.
 *
 * A parked transaction would keep its writes on this shard and lose those on others. The script cannot wait for it
 * either, because it would keep its own locks until an operator has resolved that.
 */
static struct kw_text hold_transactions(struct kw_emulator *e, struct kw_text shard, bool is_first_call) {
    struct kw_hop *h = e->hop;
    struct kw_step *s = h->step;
    if (!kw_hop_can_continue_later(h)) return TEXT(""); /* the flush cannot take another hop */
    int database = kw_text_is(e->name, "flushall") ? KW_ALL_DATABASES : kw_key_database(flushed_prefix(e));
    struct kw_text mark =
        kw_key_internal_name(e->arena, kw_key_slot(shard), KW_FLUSH_KIND, kw_arena_integer(e->arena, database));
    if (!kw_lock_admission_hold_for_script(s, s->id, database) || !kw_hop_key_use(h, mark, false))
        return TEXT("+HELD\r\n");

    if (find_awaited_lock(s, true).data) {
        return is_first_call ? TEXT("-PARKED A parked transaction holds keys of this database. The flush has deleted "
                                    "nothing. Run `keyway-cli transactions list`, and retry or abort it.\r\n")
                             : TEXT("-PARKED A transaction was parked during the flush, which has not finished. Run "
                                    "`keyway-cli transactions list`, retry or abort it, and flush again.\r\n");
    }
    return is_first_call || find_awaited_lock(s, false).data ? TEXT("+HELD\r\n") : TEXT("");
}

/* Makes a suspended flush drain this node first. It waits for a lock like any script that holds the token. */
static void wait_for_transactions(struct kw_hop *h) {
    if (h->deadlocked) {
        kw_journal_fail(h, TEXT("-DEADLOCK The script's flush and another script each waited for a key that the other "
                                "had locked. The flush has not finished. Run it again.\r\n"));
        return;
    }
    struct kw_text locked = find_awaited_lock(h->step, false);
    if (!locked.data) return;
    h->wanted.len = 0;
    kw_journal_suspend(h, kw_hop_key_get(h, locked));
}

/*
 * Deletes some or all of the node's keys. Replies with OK if it has finished, and otherwise with a cursor. That is
 * meaningless to another process, such as a promoted replica, so it has a prefix that identifies this one.
 */
static struct kw_text continue_flush(struct kw_emulator *e, struct kw_text shard, size_t index, const void *previous) {
    (void)index;
    struct kw_text process = kw_arena_integer(e->arena, kw_text_hash(e->hop->step->secret));
    struct kw_text prefix = kw_arena_join(e->arena, LIST(TEXT("+"), process, TEXT(" "))),
                   cursor = *(const struct kw_text *)previous;
    struct kw_text refusal = hold_transactions(e, shard, cursor.len == 0);
    if (refusal.len) return refusal;
    cursor = kw_text_skip(&cursor, prefix.data) ? (struct kw_text){cursor.data, cursor.len - 2} : TEXT("0");
    struct kw_arena arena = {0};
    struct kw_emulator page = *e;
    page.arena = &arena;
    cursor = flush_at_once(&page) ? TEXT("0") : delete_page(&page, cursor);
    struct kw_flush_hold *hold = kw_flush_hold_find(&e->hop->step->server->node->flush_holds, e->hop->step->id);
    if (hold && kw_text_is(cursor, "0")) kw_flush_hold_stop_log(hold);
    struct kw_text reply = KW_OK_REPLY;
    if (kw_reply_is_error(cursor))
        reply = kw_arena_copy(e->arena, cursor);
    else if (!kw_text_is(cursor, "0"))
        reply = kw_arena_join(e->arena, LIST(prefix, cursor, TEXT("\r\n")));
    kw_arena_deinit(&arena);
    return reply;
}

/* Without locks, the flush could empty this shard, and would not reach the others. */
static bool would_stop_halfway(struct kw_emulator *e) {
    struct kw_hop *h = e->hop;
    struct kw_text_list shards;
    if (!h->undo.is_active || h->can_lock) return false;
    if (kw_emulator_shards_find(e, &shards).len || shards.count == 1) return false;
    kw_hop_reject_script(h, TEXT("CROSSSLOT The script flushes several shards, and cross-slot writes are unavailable."),
                         TEXT("Run `keyway-cli doctor`, or flush outside of the script."));
    return true;
}

struct kw_text kw_emulator_flush(struct kw_emulator *e) {
    struct kw_text option = e->argv.count > 1 ? e->argv.items[1] : TEXT("sync");
    struct kw_text_list replies;
    bool is_known_option = kw_text_is(option, "sync") || kw_text_is(option, "async") || flushed_prefix(e).len;
    if (e->argv.count > 2 || !is_known_option) return KW_SYNTAX_ERROR;
    if (would_stop_halfway(e)) return KW_SUSPENDED;
    struct kw_text error = kw_emulator_shards_cover_slots(e, continue_flush, &replies);
    if (e->hop->is_suspended && e->hop->wanted.len) wait_for_transactions(e->hop);
    e->hop->journal.last_flush = e->hop->journal.position;
    return error.len ? error : KW_OK_REPLY;
}
