/*
 * The key names of the numbered databases, and a script's KEYS, SCAN, DBSIZE and RANDOMKEY. Each shard answers those
 * for its part of the database (module/keyspace/listing.h).
 */
#include <ctype.h>
#include <string.h>

#include "base/database_selector.h"
#include "base/family_patterns.h"
#include "base/glob.h"
#include "module/txn/emulator/emulator.h"
#include "module/txn/emulator/shards.h"

size_t kw_emulator_database_prefix_length(struct kw_text text) {
    size_t end = 3;
    struct kw_text rest = text;
    if (!kw_text_skip(&rest, "{db") && !kw_text_skip(&rest, "<db")) return 0;
    while (end < text.len && isalnum((unsigned char)text.data[end])) end++;
    return end < text.len && (text.data[end] == '}' || text.data[end] == '>') ? end + 1 : 0;
}

struct kw_text kw_emulator_database_prefix(const struct kw_hop *h, struct kw_text name) {
    struct kw_text all = h->database_prefixes;
    for (size_t length; kw_emulator_database_prefix_length(name) && (length = kw_emulator_database_prefix_length(all));
         all = kw_text_from(all, length)) {
        if (kw_text_equals((struct kw_text){all.data, length},
                           (struct kw_text){name.data, kw_emulator_database_prefix_length(name)}))
            return (struct kw_text){all.data, length};
    }
    return TEXT("");
}

struct kw_text kw_emulator_database_of(const struct kw_emulator *e, struct kw_text name) {
    return kw_emulator_database_prefix(e->hop, name);
}

bool kw_emulator_database_is_hidden(const struct kw_emulator *e, struct kw_text name) {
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
        if (matches && !kw_emulator_database_is_hidden(e, key) &&
            kw_text_equals(kw_emulator_database_of(e, key), kw_emulator_database_of(e, pattern)))
            kw_builder_push(&visible, name);
    }
    return kw_builder_list(&visible);
}

struct kw_text kw_emulator_database_selector(struct kw_emulator *e, struct kw_text prefix) {
    if (prefix.len) return kw_arena_join(e->arena, LIST(TEXT(KW_DATABASE_SELECTOR), prefix));
    return kw_arena_join(e->arena, LIST(TEXT(KW_DATABASE_SELECTOR "!"), e->hop->database_prefixes));
}

/* Returns the prefix in the command's own selector, or an empty text if it has none. */
static struct kw_text selected_prefix(const struct kw_emulator *e) {
    struct kw_text last = e->argv.items[e->argv.count - 1];
    bool has_selector = kw_key_is_selected_listing(e->name, (int)e->argv.count, last);
    return has_selector ? kw_text_from(last, strlen(KW_DATABASE_SELECTOR)) : TEXT("");
}

static struct kw_text run_listing(struct kw_emulator *e, struct kw_text shard, size_t index, const void *data) {
    (void)shard, (void)index, (void)data;
    struct kw_text *argv = kw_arena_copy_list(e->arena, e->argv);
    argv[0] = kw_arena_join(e->arena, LIST(TEXT("KW."), e->name));
    struct kw_text reply = kw_emulator_query_node(e, (struct kw_text_list){argv, e->argv.count});
    return kw_reply_head(reply).type == '_' ? kw_emulator_null_reply(e, false) : reply;
}

/* If the command selects a database in one slot, runs it on that slot's shard, sets the reply and returns true. */
static bool run_in_slot(struct kw_emulator *e, struct kw_text *reply) {
    struct kw_text prefix = selected_prefix(e), *replies;
    if (!kw_key_is_in_slot_database(prefix)) return false;
    struct kw_text shard = kw_key_internal_name(e->arena, kw_key_slot(prefix), "shard", TEXT(""));
    *reply = kw_emulator_each(e, LIST(shard), false, run_listing, NULL, &replies);
    if (!reply->len) *reply = replies[0];
    return true;
}

struct kw_text kw_emulator_database_scan_page(struct kw_emulator *e, struct kw_text selector, struct kw_text *cursor,
                                              struct kw_text_list *names) {
    struct kw_text reply = kw_emulator_query_node(
        e, LIST(TEXT("KW.SCAN"), *cursor, TEXT("COUNT"), kw_arena_integer(e->arena, KW_EMULATOR_PAGE_KEYS), selector));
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
    struct kw_text pattern = e->argv.items[1];
    struct kw_text selector = kw_emulator_database_selector(e, kw_emulator_database_of(e, pattern));
    struct kw_text reply = kw_emulator_query_node(e, LIST(TEXT("KW.KEYS"), widen(e, pattern), selector));
    if (kw_reply_is_error(reply)) return reply;
    return kw_emulator_array_reply(e, visible_names(e, kw_reply_strings(e->arena, reply), pattern));
}

struct kw_text kw_emulator_database_keys(struct kw_emulator *e) {
    struct kw_text_list parts;
    struct kw_text reply;
    if (run_in_slot(e, &reply)) return reply;
    struct kw_text error = kw_emulator_shards_cover_slots(e, list_keys, &parts);
    return error.len ? error : kw_emulator_array_reply(e, join_names(e, parts));
}

/* The cursor is the node's, times the number of shards, plus the shard's index. */
struct kw_text kw_emulator_database_scan(struct kw_emulator *e) {
    uint64_t cursor, next = 0;
    struct kw_text_list shards;
    struct kw_text pattern = TEXT("*"), reply;
    if (run_in_slot(e, &reply)) return reply;
    if (e->argv.count < 2 || !kw_text_to_number(e->argv.items[1], INT64_MAX, &cursor))
        return TEXT("-ERR invalid cursor\r\n");
    if ((reply = kw_emulator_shards_find(e, &shards)).len) return reply;
    size_t shard = cursor % shards.count;
    if (!kw_journal_call_start(e->hop, &(struct kw_journal_call){.name = e->name, .keys = {shards.items + shard, 1}},
                               &reply))
        return reply;
    struct kw_text *argv = kw_arena_copy_list(e->arena, e->argv);
    argv[1] = kw_arena_integer(e->arena, (long long)(cursor / shards.count));
    for (size_t i = 2; i + 1 < e->argv.count; i += 2)
        if (kw_text_is(argv[i], "match")) argv[i + 1] = widen(e, pattern = e->argv.items[i + 1]);
    argv[0] = TEXT("KW.SCAN");
    struct kw_text selector = kw_emulator_database_selector(e, kw_emulator_database_of(e, pattern));
    reply =
        kw_emulator_query_node(e, kw_emulator_concat(e, (struct kw_text_list){argv, e->argv.count}, LIST(selector)));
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

static struct kw_text count_local_keys(struct kw_emulator *e, struct kw_text shard, size_t index, const void *data) {
    (void)shard, (void)index, (void)data;
    return kw_emulator_query_node(e, LIST(TEXT("KW.DBSIZE"), kw_emulator_database_selector(e, selected_prefix(e))));
}

struct kw_text kw_emulator_database_dbsize(struct kw_emulator *e) {
    struct kw_text_list sizes;
    struct kw_text reply;
    if (run_in_slot(e, &reply)) return reply;
    struct kw_text error = kw_emulator_shards_call_each(e, count_local_keys, &sizes);
    return error.len ? error : kw_emulator_integer_reply(e, kw_emulator_sum(sizes.items, sizes.count));
}

static struct kw_text pick_local_key(struct kw_emulator *e, struct kw_text shard, size_t index, const void *data) {
    (void)shard, (void)index, (void)data;
    struct kw_text reply =
        kw_emulator_query_node(e, LIST(TEXT("KW.RANDOMKEY"), kw_emulator_database_selector(e, selected_prefix(e))));
    struct kw_reply_token key = kw_reply_head(reply);
    if (key.type != '$') return kw_reply_is_error(reply) ? reply : TEXT("*0\r\n");
    return kw_emulator_array_reply(e, LIST(e->hop->step->server->features.client_name(e->arena, key.text)));
}

struct kw_text kw_emulator_database_randomkey(struct kw_emulator *e) {
    struct kw_text_list names;
    struct kw_text reply;
    if (run_in_slot(e, &reply)) return reply;
    reply = kw_emulator_shards_call_each(e, pick_local_key, &names);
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
