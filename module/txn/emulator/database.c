/* Handlers for a script's commands on the entire database. */
#include <ctype.h>
#include <string.h>

#include "base/family_patterns.h"
#include "base/glob.h"
#include "module/txn/emulator/emulator.h"
#include "module/txn/locks/parking.h"
#include "module/txn/locks/step_lock.h"

enum {
    MAX_COUNTED_KEYS = 10000,
    RANDOM_ATTEMPTS = 100,
    PAGE_KEYS = 10000,
    MIN_FLUSHED_KEYS = 1000, /* fewer are deleted one by one, which disturbs other clients less */
};

struct shard_range {
    struct kw_text id; /* of the primary */
    int middle;
    uint64_t size;
};

static struct kw_text ask_node(struct kw_emulator *e, struct kw_text_list argv) {
    return e->hop->step->server->call(e->arena, argv, KW_CALL_LOCAL);
}

/* Returns the length of a prefix such as "{db3x}" or "<db3x>" at the start of the text, or 0. */
static size_t prefix_length(struct kw_text text) {
    size_t end = 3;
    struct kw_text rest = text;
    if (!kw_text_skip(&rest, "{db") && !kw_text_skip(&rest, "<db")) return 0;
    while (end < text.len && isalnum((unsigned char)text.data[end])) end++;
    return end < text.len && (text.data[end] == '}' || text.data[end] == '>') ? end + 1 : 0;
}

struct kw_text kw_emulator_database_of(const struct kw_emulator *e, struct kw_text name) {
    struct kw_text all = e->hop->database_prefixes;
    for (size_t length; prefix_length(name) && (length = prefix_length(all)); all = kw_text_from(all, length)) {
        if (kw_text_equals((struct kw_text){all.data, length}, (struct kw_text){name.data, prefix_length(name)}))
            return (struct kw_text){all.data, length};
    }
    return TEXT("");
}

/*
 * Sets one internal key for each shard. A call on such a key runs on that shard. Returns an error or an empty text.
 *
 * The call would wait while the key's slot migrates, so that is the middle of the shard's largest range.
 */
static struct kw_text find_shards(struct kw_emulator *e, struct kw_text_list *shards) {
    struct kw_text reply;
    if (kw_journal_call_start(e->hop, &(struct kw_journal_call){.name = TEXT("CLUSTER")}, &reply)) {
        struct kw_text_list ranges = kw_reply_elements(e->arena, ask_node(e, LIST(TEXT("CLUSTER"), TEXT("SLOTS"))));
        struct kw_builder ids = {.arena = e->arena}, keys = {.arena = e->arena};
        struct kw_arena_map seen = {0};
        for (size_t i = 0; i < ranges.count; i++) {
            struct kw_text_list range = kw_reply_elements(e->arena, ranges.items[i]);
            struct kw_text_list owner =
                range.count > 2 ? kw_reply_elements(e->arena, range.items[2]) : (struct kw_text_list){0};
            if (owner.count < 3) continue;
            uint64_t first = (uint64_t)kw_reply_head(range.items[0]).integer % KW_SLOT_COUNT;
            uint64_t last = (uint64_t)kw_reply_head(range.items[1]).integer % KW_SLOT_COUNT;
            struct shard_range *largest = kw_arena_map_put(&seen, e->arena, owner.items[2], sizeof(*largest));
            if (largest->size == 0) kw_builder_push(&ids, owner.items[2]);
            if (last - first < largest->size) continue;
            largest->size = last - first + 1;
            largest->middle = (int)((first + last) / 2);
        }
        for (size_t i = 0; i < kw_builder_list(&ids).count; i++) {
            const struct shard_range *largest = kw_arena_map_get(&seen, kw_builder_list(&ids).items[i]);
            kw_builder_push(&keys, kw_key_internal_name(e->arena, largest->middle, "shard", TEXT("")));
        }
        reply = kw_journal_record(e->hop, kw_emulator_array_reply(e, kw_builder_list(&keys)));
    }
    *shards = kw_reply_strings(e->arena, reply);
    return shards->count ? TEXT("") : TEXT("-ERR Cannot list the shards, because CLUSTER SLOTS has failed\r\n");
}

/* Makes a call on each shard. Sets the list of replies, and returns the first error or an empty text. */
static struct kw_text on_each_shard(struct kw_emulator *e, kw_emulator_key_fn *action, struct kw_text_list *replies) {
    struct kw_text *all = NULL, error = find_shards(e, replies);
    if (!error.len) error = kw_emulator_each(e, *replies, e->writes, action, NULL, &all);
    replies->items = all;
    return error;
}

/* An action that replies with a status other than OK has more to do. It is called again, with that reply as its data.
 */
struct visit {
    kw_emulator_key_fn *action;
    struct kw_text previous; /* empty in a shard's first call */
    bool *has_run;           /* in this hop */
};

/* Returns an array of the action's reply and this node's slots, as CLUSTER NODES lists them. */
static struct kw_text act_and_list_slots(struct kw_emulator *e, struct kw_text shard, size_t index, const void *data) {
    const struct visit *v = data;
    struct kw_text reply = v->action(e, shard, index, &v->previous);
    *v->has_run = true;
    if (kw_reply_is_error(reply)) return reply;
    struct kw_text nodes = kw_arena_copy(e->arena, ask_node(e, LIST(TEXT("CLUSTER"), TEXT("NODES"))));
    const char *at = strstr(nodes.data, "myself");
    if (at) at = strstr(at, "connected");
    if (!at) return TEXT("-ERR Cannot list the slots of a shard, because CLUSTER NODES has failed\r\n");
    at += strlen("connected");
    struct kw_builder both = {.arena = e->arena};
    kw_builder_header(&both, '*', 2);
    kw_builder_text(&both, reply);
    kw_builder_bulk(&both, (struct kw_text){at, strcspn(at, "\n")});
    return kw_builder_contents(&both);
}

/* Marks the slots that are migrating, or are not in a list such as " 0-99 120 [7->-ID]". */
static void mark_missed_slots(bool missed[KW_SLOT_COUNT], struct kw_text list) {
    bool is_stable[KW_SLOT_COUNT] = {0};
    uint64_t first, last;
    while (kw_text_skip(&list, " ")) {
        bool is_open = kw_text_skip(&list, "[");
        if (!kw_text_read_number(&list, KW_SLOT_COUNT - 1, &first)) break;
        if (!kw_text_skip(&list, "-") || !kw_text_read_number(&list, KW_SLOT_COUNT - 1, &last)) last = first;
        while (first <= last) is_stable[first++] = !is_open;
        while (list.len && list.data[0] != ' ') list = kw_text_from(list, 1);
    }
    for (int slot = 0; slot < KW_SLOT_COUNT; slot++) missed[slot] |= !is_stable[slot];
}

/*
 * Finishes the action on a shard, given the reply to its first call, and returns its last reply or an error. Each
 * further call gets a hop of its own if possible, so that the node serves other clients in between.
 */
static struct kw_text finish_visit(struct kw_emulator *e, struct visit v, const struct kw_text *shard,
                                   struct kw_text reply, bool covered[KW_SLOT_COUNT]) {
    struct kw_hop *h = e->hop;
    bool missed[KW_SLOT_COUNT] = {0};
    for (struct kw_text_list both; (both = kw_reply_elements(e->arena, reply)).count == 2;) {
        mark_missed_slots(missed, kw_reply_string(both.items[1]));
        v.previous = both.items[0];
        if (v.previous.data[0] != '+' || kw_text_equals(v.previous, KW_OK_REPLY)) {
            for (int slot = 0; slot < KW_SLOT_COUNT; slot++) covered[slot] |= !missed[slot];
            return v.previous;
        }
        if (*v.has_run && kw_hop_can_continue_later(h)) kw_journal_suspend(h, kw_hop_key_get(h, *shard));
        if (kw_journal_call_start(h, &(struct kw_journal_call){e->name, {shard, 1}, e->writes, {0}}, &reply))
            reply = kw_journal_record(h, act_and_list_slots(e, *shard, 0, &v));
    }
    return reply;
}

/*
 * Like on_each_shard(), but misses no key that migrates between the calls. While some slot was not entirely on a shard
 * at the time of its call, it makes another call in that slot, which waits until the slot has migrated.
 */
static struct kw_text on_each_slot(struct kw_emulator *e, kw_emulator_key_fn *action, struct kw_text_list *replies) {
    bool *covered = memset(kw_arena_alloc(e->arena, KW_SLOT_COUNT), 0, KW_SLOT_COUNT);
    struct kw_builder all = {.arena = e->arena};
    struct kw_text_list shards;
    bool has_run = false;
    const struct visit first = {action, TEXT(""), &has_run};
    struct kw_text *parts, next, error = find_shards(e, &shards);
    while (!error.len) {
        error = kw_emulator_each(e, shards, e->writes, act_and_list_slots, &first, &parts);
        for (size_t i = 0; !error.len && i < shards.count; i++) {
            struct kw_text reply = finish_visit(e, first, &shards.items[i], parts[i], covered);
            covered[kw_key_slot(shards.items[i])] = true;
            if (kw_reply_is_error(reply)) error = reply;
            kw_builder_push(&all, reply);
        }
        const bool *missed = memchr(covered, false, KW_SLOT_COUNT);
        if (!missed) break;
        next = kw_key_internal_name(e->arena, (int)(missed - covered), "shard", TEXT(""));
        shards = (struct kw_text_list){&next, 1};
    }
    *replies = kw_builder_list(&all);
    return error;
}

static bool is_hidden(const struct kw_emulator *e, struct kw_text name) {
    return kw_key_is_internal(name) || e->hop->step->server->features.is_hidden(name);
}

static struct kw_text widen(struct kw_emulator *e, struct kw_text pattern) {
    struct kw_arg glob = {pattern.data, pattern.len};
    char *buffer = kw_arena_alloc(e->arena, kw_family_patterns_buffer_size(glob));
    glob = kw_family_patterns_widen_glob(e->hop->step->server->features.patterns(), glob, buffer);
    return kw_emulator_database_of(e, pattern).len ? pattern : (struct kw_text){glob.data, glob.len};
}

/*
 * Takes the names that match the widened pattern. Returns the client's names, because the script's proxy may have
 * missed a change of the families. Scripts in other databases pass a pattern that starts with their database's prefix.
 */
static struct kw_text_list visible_names(struct kw_emulator *e, struct kw_text_list keys, struct kw_text pattern) {
    struct kw_builder visible = {.arena = e->arena};
    bool is_exact = kw_text_equals(widen(e, pattern), pattern);
    for (size_t i = 0; i < keys.count; i++) {
        struct kw_text key = keys.items[i], name = e->hop->step->server->features.client_name(e->arena, key);
        bool matches =
            (is_exact && name.len == key.len) || kw_glob_match(pattern.data, pattern.len, name.data, name.len, false);
        if (matches && !is_hidden(e, key) &&
            kw_text_equals(kw_emulator_database_of(e, key), kw_emulator_database_of(e, pattern)))
            kw_builder_push(&visible, name);
    }
    return kw_builder_list(&visible);
}

static struct kw_text_list local_keys(struct kw_emulator *e, struct kw_text pattern) {
    return visible_names(e, kw_reply_strings(e->arena, ask_node(e, LIST(TEXT("KEYS"), widen(e, pattern)))), pattern);
}

/* Sets the node's next names, and advances the cursor. Returns an error or an empty text. */
static struct kw_text scan_page(struct kw_emulator *e, struct kw_text *cursor, struct kw_text_list *names) {
    struct kw_text reply =
        ask_node(e, LIST(TEXT("SCAN"), *cursor, TEXT("COUNT"), kw_arena_integer(e->arena, PAGE_KEYS)));
    struct kw_text_list page = kw_reply_elements(e->arena, reply);
    *names = page.count == 2 ? kw_reply_strings(e->arena, page.items[1]) : (struct kw_text_list){0};
    *cursor = page.count == 2 ? kw_reply_string(page.items[0]) : TEXT("");
    return cursor->len ? TEXT("") : TEXT("-ERR Cannot list the keys, because SCAN has failed\r\n");
}

/* Returns the distinct strings in the shards' arrays. */
static struct kw_text_list join_names(struct kw_emulator *e, struct kw_text_list parts) {
    struct kw_builder all = {.arena = e->arena};
    struct kw_arena_map seen = {0};
    for (size_t i = 0; i < parts.count; i++) {
        struct kw_text_list part = kw_reply_strings(e->arena, parts.items[i]);
        for (const struct kw_text *name = part.items; part.count && name < part.items + part.count; name++) {
            if (kw_arena_map_get(&seen, *name)) continue;
            (void)kw_arena_map_put(&seen, e->arena, *name, sizeof(struct kw_text));
            kw_builder_push(&all, *name);
        }
    }
    return kw_builder_list(&all);
}

static struct kw_text list_keys(struct kw_emulator *e, struct kw_text shard, size_t index, const void *data) {
    (void)shard, (void)index, (void)data;
    return kw_emulator_array_reply(e, local_keys(e, e->argv.items[e->argv.count - 1]));
}

struct kw_text kw_emulator_database_keys(struct kw_emulator *e) {
    struct kw_text_list parts;
    struct kw_text error = on_each_slot(e, list_keys, &parts);
    return error.len ? error : kw_emulator_array_reply(e, join_names(e, parts));
}

/* The cursor is the node's, times the number of shards, plus the shard's index. */
struct kw_text kw_emulator_database_scan(struct kw_emulator *e) {
    uint64_t cursor, next = 0;
    struct kw_text_list shards;
    struct kw_text pattern = TEXT("*"), reply;
    if (e->argv.count < 2 || !kw_text_to_number(e->argv.items[1], INT64_MAX, &cursor))
        return TEXT("-ERR invalid cursor\r\n");
    if ((reply = find_shards(e, &shards)).len) return reply;
    size_t shard = cursor % shards.count;
    if (!kw_journal_call_start(e->hop, &(struct kw_journal_call){.name = e->name, .keys = {shards.items + shard, 1}},
                               &reply))
        return reply;
    struct kw_text *argv = kw_arena_copy_list(e->arena, e->argv);
    argv[1] = kw_arena_integer(e->arena, (long long)(cursor / shards.count));
    for (size_t i = 2; i + 1 < e->argv.count; i += 2)
        if (kw_text_is(argv[i], "match")) argv[i + 1] = widen(e, pattern = e->argv.items[i + 1]);
    reply = kw_emulator_send(e, (struct kw_text_list){argv, e->argv.count}, 0);
    struct kw_text_list page = kw_reply_elements(e->arena, reply);
    if (page.count != 2 || !kw_text_to_number(kw_reply_string(page.items[0]), UINT64_MAX, &next))
        return kw_journal_record(e->hop, reply);
    struct kw_builder result = {.arena = e->arena};
    kw_builder_header(&result, '*', 2);
    kw_builder_bulk(&result, kw_arena_integer(e->arena, (long long)(next ? next * shards.count + shard
                                                                         : (shard + 1) % shards.count)));
    kw_builder_strings(&result, visible_names(e, kw_reply_strings(e->arena, page.items[1]), pattern));
    return kw_journal_record(e->hop, kw_builder_contents(&result));
}

/* On a large shard, the count is an estimate that takes constant time. */
static struct kw_text count_local_keys(struct kw_emulator *e, struct kw_text shard, size_t index, const void *data) {
    (void)shard, (void)index, (void)data;
    uint64_t size = (uint64_t)kw_reply_head(ask_node(e, LIST(TEXT("DBSIZE")))).integer;
    if (size <= MAX_COUNTED_KEYS) return kw_emulator_integer_reply(e, (long long)local_keys(e, TEXT("*")).count);
    struct kw_text rest = e->hop->database_prefixes;
    for (size_t length; (length = prefix_length(rest)); rest = kw_text_from(rest, length)) {
        if (rest.data[0] != '{') continue;
        struct kw_text slot = kw_arena_integer(e->arena, kw_key_slot((struct kw_text){rest.data, length}));
        size -= (uint64_t)kw_reply_head(ask_node(e, LIST(TEXT("CLUSTER"), TEXT("COUNTKEYSINSLOT"), slot))).integer;
    }
    return kw_emulator_integer_reply(e, (long long)(size - (uint64_t)e->hop->step->server->features.count_hidden()));
}

struct kw_text kw_emulator_database_dbsize(struct kw_emulator *e) {
    struct kw_text_list sizes;
    struct kw_text error = on_each_shard(e, count_local_keys, &sizes);
    return error.len ? error : kw_emulator_integer_reply(e, kw_emulator_sum(sizes.items, sizes.count));
}

static struct kw_text pick_local_key(struct kw_emulator *e, struct kw_text shard, size_t index, const void *data) {
    (void)shard, (void)index, (void)data;
    struct kw_text_list names = {0};
    for (int i = 0; i < RANDOM_ATTEMPTS && !names.count; i++) {
        struct kw_reply_token name = kw_reply_head(ask_node(e, LIST(TEXT("RANDOMKEY"))));
        if (name.type != '$') break;
        names = visible_names(e, LIST(name.text), TEXT("*"));
    }
    struct kw_text reply = kw_emulator_array_reply(e, names), cursor = TEXT("0");
    /* Nearly all keys belong to other databases. */
    for (bool searches = !names.count; searches;) {
        struct kw_arena arena = {0};
        struct kw_emulator page = *e;
        page.arena = &arena;
        struct kw_text error = scan_page(&page, &cursor, &names);
        names = visible_names(&page, names, TEXT("*"));
        reply = error.len ? error : kw_emulator_array_reply(e, (struct kw_text_list){names.items, names.count > 0});
        cursor = kw_arena_copy(e->arena, cursor);
        searches = !error.len && !names.count && !kw_text_is(cursor, "0");
        kw_arena_deinit(&arena);
    }
    return reply;
}

struct kw_text kw_emulator_database_randomkey(struct kw_emulator *e) {
    struct kw_text_list names;
    struct kw_text reply = on_each_shard(e, pick_local_key, &names);
    if (reply.len) return reply;
    names = join_names(e, names);
    if (!names.count) return kw_emulator_null_reply(e, false);
    if (!kw_journal_call_start(e->hop, &(struct kw_journal_call){.name = e->name}, &reply)) return reply;
    struct kw_text entropy = kw_arena_join(
        e->arena, LIST(e->hop->step->id, kw_arena_integer(e->arena, (long long)e->hop->journal.position)));
    struct kw_builder chosen = {.arena = e->arena};
    kw_builder_bulk(&chosen, names.items[(kw_text_hash(entropy) >> 8) % names.count]);
    return kw_journal_record(e->hop, kw_builder_contents(&chosen));
}

/* ---- FLUSHDB and FLUSHALL */

/* In a distributed database, lua/scripts/keyspace/database.lua passes its prefix as the option. Returns that, or "". */
static struct kw_text flushed_prefix(const struct kw_emulator *e) {
    if (e->argv.count != 2 || !kw_text_is(e->name, "flushdb")) return TEXT("");
    return kw_key_is_in_spread_database(e->argv.items[1]) ? kw_emulator_database_of(e, e->argv.items[1]) : TEXT("");
}

static bool is_flushed(const struct kw_emulator *e, struct kw_text name) {
    if (is_hidden(e, name)) return false;
    return kw_text_is(e->name, "flushall") || kw_text_equals(kw_emulator_database_of(e, name), flushed_prefix(e));
}

/* Returns true if the flush must keep keys of other databases, or if finding out would take long. */
static bool may_have_other_databases(struct kw_emulator *e) {
    struct kw_text rest = kw_text_is(e->name, "flushall") ? TEXT("") : e->hop->database_prefixes;
    for (size_t length; (length = prefix_length(rest)); rest = kw_text_from(rest, length)) {
        if (rest.data[0] != '{') return true;
        struct kw_text slot = kw_arena_integer(e->arena, kw_key_slot((struct kw_text){rest.data, length}));
        struct kw_text reply =
            ask_node(e, LIST(TEXT("CLUSTER"), TEXT("GETKEYSINSLOT"), slot, kw_arena_integer(e->arena, PAGE_KEYS)));
        struct kw_text_list names = kw_reply_strings(e->arena, reply);
        if (kw_reply_is_error(reply) || names.count >= PAGE_KEYS) return true;
        for (size_t i = 0; i < names.count; i++)
            if (kw_emulator_database_of(e, names.items[i]).len) return true;
    }
    return false;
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
    struct kw_text nodes = ask_node(e, LIST(TEXT("CLUSTER"), TEXT("NODES")));
    return kw_reply_is_error(nodes) || kw_text_contains(nodes, "->-") || kw_text_contains(nodes, "-<-");
}

/*
 * Runs the node's own flush, which takes constant time, and puts the transaction's state back. Like a client's flush,
 * it also deletes tombstones and the records of fencing tokens. Returns false if the node has anything else to keep.
 */
static bool flush_at_once(struct kw_emulator *e) {
    struct kw_step *s = e->hop->step;
    struct kw_builder own = {.arena = e->arena};
    if (kw_reply_head(ask_node(e, LIST(TEXT("DBSIZE")))).integer < MIN_FLUSHED_KEYS) return false;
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
    struct kw_text error = scan_page(e, &cursor, &names);
    bool is_muted = kw_emulator_mark(e, TEXT("mute"));
    delete_keys(e, names);
    delete_keys(e, created);
    if (is_muted) (void)kw_emulator_mark(e, TEXT("end"));
    return error.len ? error : cursor;
}

/*
 * Returns a key whose lock keeps the script's hold from being drained, or a missing text. A parked transaction is
 * skipped, because the script would keep its own locks until an operator has resolved that.
 */
static struct kw_text find_awaited_lock(struct kw_step *s) {
    const struct kw_flush_hold *hold = kw_flush_hold_find(&s->server->node->flush_holds, s->id);
    for (int slot = 0; hold && slot < KW_SLOT_COUNT; slot++) {
        if (!s->server->has_locks(slot) || !kw_step_is_local(s, slot)) continue;
        struct kw_text_list locks = kw_step_lock_list(s, slot);
        for (size_t i = 0; i < locks.count; i += 2) {
            struct kw_text key = locks.items[i], owner = kw_step_lock_parse(locks.items[i + 1]).owner;
            if (kw_text_equals(owner, s->id) || !kw_flush_hold_covers(hold, key)) continue;
            if (!kw_parking_is_parked(s, slot, owner)) return kw_arena_copy(&s->arena, key);
        }
    }
    return (struct kw_text){0};
}

/*
 * Sets or renews the script's hold on this node, which lasts until the shard's key is released. Returns true if keys
 * may be deleted now. A shard's first call deletes none, so that all shards have their holds before any does.
 */
static bool hold_transactions(struct kw_emulator *e, bool is_first_call) {
    struct kw_hop *h = e->hop;
    struct kw_step *s = h->step;
    if (!kw_hop_can_continue_later(h)) return true; /* the flush cannot take another hop */
    int database = kw_text_is(e->name, "flushall") ? KW_ALL_DATABASES : kw_key_database(flushed_prefix(e));
    kw_hop_complete_id(h);
    if (!kw_flush_hold_set(&s->server->node->flush_holds, s->id, database, s->server->now_ms(), KW_MAX_FLUSH_HOLD_MS))
        return false;
    return !is_first_call && !find_awaited_lock(s).data;
}

/* Makes a suspended flush drain this node first. It waits for a lock like any script, so deadlocks are detected. */
static void wait_for_transactions(struct kw_hop *h) {
    if (h->deadlocked) {
        kw_journal_fail(h, TEXT("-DEADLOCK The script's flush and another script each waited for a key that the other "
                                "had locked. The flush has not finished. Run it again.\r\n"));
        return;
    }
    struct kw_text locked = find_awaited_lock(h->step);
    if (!locked.data) return;
    h->wanted.len = 0;
    kw_journal_suspend(h, kw_hop_key_get(h, locked));
}

/*
 * Deletes some or all of the node's keys. Replies with OK if it has finished, and otherwise with a cursor. That is
 * meaningless to another process, such as a promoted replica, so it has a prefix that identifies this one.
 */
static struct kw_text continue_flush(struct kw_emulator *e, struct kw_text shard, size_t index, const void *previous) {
    (void)shard, (void)index;
    struct kw_text process = kw_arena_integer(e->arena, kw_text_hash(e->hop->step->secret));
    struct kw_text prefix = kw_arena_join(e->arena, LIST(TEXT("+"), process, TEXT(" "))),
                   cursor = *(const struct kw_text *)previous;
    if (!hold_transactions(e, cursor.len == 0)) return TEXT("+HELD\r\n");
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

struct kw_text kw_emulator_database_flush(struct kw_emulator *e) {
    struct kw_text option = e->argv.count > 1 ? e->argv.items[1] : TEXT("sync");
    struct kw_text_list replies;
    bool is_known_option = kw_text_is(option, "sync") || kw_text_is(option, "async") || flushed_prefix(e).len;
    if (e->argv.count > 2 || !is_known_option) return KW_SYNTAX_ERROR;
    struct kw_text error = on_each_slot(e, continue_flush, &replies);
    if (e->hop->is_suspended && e->hop->wanted.len) wait_for_transactions(e->hop);
    e->hop->journal.last_flush = e->hop->journal.position;
    return error.len ? error : KW_OK_REPLY;
}
