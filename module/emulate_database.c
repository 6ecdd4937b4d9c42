/* Handlers for a script's commands on the entire database. */
#include <ctype.h>
#include <string.h>

#include "module/emulate.h"

#define EVENTS_CHANNEL TEXT("__keyway__:events")

enum { MAX_COUNTED_KEYS = 10000, RANDOM_ATTEMPTS = 100 };

typedef struct {
    kw_text id; /* of the primary */
    size_t index;
    uint64_t span;
} shard_range;

static kw_text ask_node(kw_emulation *e, kw_list argv) {
    return e->hop->step->server->call(e->arena, argv, KW_CALL_LOCAL);
}

/* The cluster bus carries no markers unless a client has subscribed. */
bool kw_publish_marker(kw_emulation *e, kw_text marker) {
    kw_list subscribers =
        kw_reply_elements(e->arena, ask_node(e, LIST(TEXT("PUBSUB"), TEXT("NUMSUB"), EVENTS_CHANNEL)));
    if (subscribers.count != 2 || kw_reply_head(subscribers.items[1]).integer == 0) return false;
    kw_text id = kw_reply_string(ask_node(e, LIST(TEXT("CLUSTER"), TEXT("MYID"))));
    kw_text message = kw_arena_join(e->arena, LIST(id.length ? id : TEXT("-"), TEXT(" "), marker));
    return !kw_reply_is_error(ask_node(e, LIST(TEXT("PUBLISH"), EVENTS_CHANNEL, message)));
}

/* Returns the length of a prefix such as "{db3x}" or "<db3x>" at the start of the text, or 0. */
static size_t prefix_length(kw_text text) {
    size_t end = 3;
    kw_text rest = text;
    if (!kw_text_skip(&rest, "{db") && !kw_text_skip(&rest, "<db")) return 0;
    while (end < text.length && isalnum((unsigned char)text.bytes[end])) end++;
    return end < text.length && (text.bytes[end] == '}' || text.bytes[end] == '>') ? end + 1 : 0;
}

kw_text kw_database_of(const kw_emulation *e, kw_text name) {
    kw_text all = e->hop->database_prefixes;
    for (size_t length; prefix_length(name) && (length = prefix_length(all)); all = kw_text_from(all, length)) {
        if (kw_text_equals((kw_text){all.bytes, length}, (kw_text){name.bytes, prefix_length(name)}))
            return (kw_text){all.bytes, length};
    }
    return TEXT("");
}

/*
 * Sets one internal key for each shard. A call on such a key runs on that shard. Returns an error or an empty text.
 *
 * The call would wait while the key's slot migrates, so that is the middle of the shard's largest range.
 */
static kw_text find_shards(kw_emulation *e, kw_list *shards) {
    kw_text reply;
    if (kw_call_start(e->hop, &(kw_call){.name = TEXT("CLUSTER")}, &reply)) {
        kw_list ranges = kw_reply_elements(e->arena, ask_node(e, LIST(TEXT("CLUSTER"), TEXT("SLOTS"))));
        kw_buffer keys = {.arena = e->arena}, array = {.arena = e->arena};
        kw_table seen = {0};
        for (size_t i = 0; i < ranges.count; i++) {
            kw_list range = kw_reply_elements(e->arena, ranges.items[i]);
            kw_list owner = range.count > 2 ? kw_reply_elements(e->arena, range.items[2]) : (kw_list){0};
            if (owner.count < 3) continue;
            uint64_t first = (uint64_t)kw_reply_head(range.items[0]).integer % KW_SLOTS;
            uint64_t last = (uint64_t)kw_reply_head(range.items[1]).integer % KW_SLOTS;
            shard_range *largest = kw_table_get(&seen, owner.items[2]);
            if (!largest) {
                largest = kw_table_put(&seen, e->arena, owner.items[2], sizeof *largest);
                largest->index = kw_buffer_list(&keys).count;
                kw_buffer_push(&keys, TEXT(""));
            } else if (last - first <= largest->span) {
                continue;
            }
            largest->span = last - first;
            kw_text key = kw_slot_key(e->arena, (int)((first + last) / 2), "shard", TEXT(""));
            memcpy(keys.bytes + largest->index * sizeof key, &key, sizeof key);
        }
        kw_buffer_strings(&array, kw_buffer_list(&keys));
        reply = kw_call_finish(e->hop, kw_buffer_contents(&array));
    }
    *shards = kw_reply_strings(e->arena, reply);
    return shards->count ? TEXT("") : TEXT("-ERR Cannot list the shards, because CLUSTER SLOTS has failed\r\n");
}

/* Makes a call on each shard. Sets the list of replies, and returns the first error or an empty text. */
static kw_text on_each_shard(kw_emulation *e, kw_key_action *action, kw_list *replies) {
    kw_text *all = NULL, error = find_shards(e, replies);
    if (!error.length) error = kw_emulate_each(e, *replies, e->writes, action, NULL, &all);
    replies->items = all;
    return error;
}

/* Returns an array of the action's reply and this node's slots, as CLUSTER NODES lists them. */
static kw_text act_and_list_slots(kw_emulation *e, kw_text shard, size_t index, const void *action) {
    kw_text reply = (*(kw_key_action *const *)action)(e, shard, index, NULL);
    if (kw_reply_is_error(reply)) return reply;
    kw_text nodes = kw_arena_copy(e->arena, ask_node(e, LIST(TEXT("CLUSTER"), TEXT("NODES"))));
    const char *at = strstr(nodes.bytes, "myself");
    if (at) at = strstr(at, "connected");
    if (!at) return TEXT("-ERR Cannot list the slots of a shard, because CLUSTER NODES has failed\r\n");
    at += strlen("connected");
    kw_buffer both = {.arena = e->arena};
    kw_buffer_header(&both, '*', 2);
    kw_buffer_text(&both, reply);
    kw_buffer_bulk(&both, (kw_text){at, strcspn(at, "\n")});
    return kw_buffer_contents(&both);
}

/* Marks the slots of a list such as " 0-99 120 [7->-ID]", except for those that are migrating. */
static void cover_slots(bool covered[KW_SLOTS], kw_text list) {
    bool is_stable[KW_SLOTS] = {0};
    uint64_t first, last;
    while (kw_text_skip(&list, " ")) {
        bool is_open = kw_text_skip(&list, "[");
        if (!kw_text_read_number(&list, KW_SLOTS - 1, &first)) break;
        if (!kw_text_skip(&list, "-") || !kw_text_read_number(&list, KW_SLOTS - 1, &last)) last = first;
        while (first <= last) is_stable[first++] = !is_open;
        while (list.length && list.bytes[0] != ' ') list = kw_text_from(list, 1);
    }
    for (int slot = 0; slot < KW_SLOTS; slot++) covered[slot] |= is_stable[slot];
}

/*
 * Like on_each_shard(), but misses no key that migrates between the calls. While some slot was not entirely on a shard
 * at the time of its call, it makes another call in that slot, which waits until the slot has migrated.
 */
static kw_text on_each_slot(kw_emulation *e, kw_key_action *action, kw_list *replies) {
    bool *covered = memset(kw_arena_alloc(e->arena, KW_SLOTS), 0, KW_SLOTS);
    kw_buffer all = {.arena = e->arena};
    kw_list shards;
    kw_text *parts, next, error = find_shards(e, &shards);
    while (!error.length) {
        error = kw_emulate_each(e, shards, e->writes, act_and_list_slots, &action, &parts);
        for (size_t i = 0; !error.length && i < shards.count; i++) {
            kw_list both = kw_reply_elements(e->arena, parts[i]);
            covered[kw_text_slot(shards.items[i])] = true;
            if (both.count != 2) continue;
            kw_buffer_push(&all, both.items[0]);
            cover_slots(covered, kw_reply_string(both.items[1]));
        }
        const bool *missed = memchr(covered, false, KW_SLOTS);
        if (!missed) break;
        next = kw_slot_key(e->arena, (int)(missed - covered), "shard", TEXT(""));
        shards = (kw_list){&next, 1};
    }
    *replies = kw_buffer_list(&all);
    return error;
}

/* Scripts in other databases pass a pattern that starts with their database's prefix. */
static kw_list visible_names(kw_emulation *e, kw_list names, kw_text pattern) {
    kw_buffer visible = {.arena = e->arena};
    for (size_t i = 0; i < names.count; i++) {
        kw_text name = names.items[i];
        if (!kw_key_is_internal(name) && kw_text_equals(kw_database_of(e, name), kw_database_of(e, pattern)))
            kw_buffer_push(&visible, name);
    }
    return kw_buffer_list(&visible);
}

static kw_list local_keys(kw_emulation *e, kw_text pattern) {
    return visible_names(e, kw_reply_strings(e->arena, ask_node(e, LIST(TEXT("KEYS"), pattern))), pattern);
}

static kw_text array_of(kw_emulation *e, kw_list strings) {
    kw_buffer array = {.arena = e->arena};
    kw_buffer_strings(&array, strings);
    return kw_buffer_contents(&array);
}

/* Returns the distinct strings in the shards' arrays. */
static kw_list join_names(kw_emulation *e, kw_list parts) {
    kw_buffer all = {.arena = e->arena};
    kw_table seen = {0};
    for (size_t i = 0; i < parts.count; i++) {
        kw_list part = kw_reply_strings(e->arena, parts.items[i]);
        for (const kw_text *name = part.items; part.count && name < part.items + part.count; name++) {
            if (kw_table_get(&seen, *name)) continue;
            (void)kw_table_put(&seen, e->arena, *name, sizeof(kw_text));
            kw_buffer_push(&all, *name);
        }
    }
    return kw_buffer_list(&all);
}

static kw_text list_keys(kw_emulation *e, kw_text shard, size_t index, const void *data) {
    (void)shard, (void)index, (void)data;
    return array_of(e, local_keys(e, e->argv.items[e->argv.count - 1]));
}

kw_text kw_emulate_keys(kw_emulation *e) {
    kw_list parts;
    kw_text error = on_each_slot(e, list_keys, &parts);
    return error.length ? error : array_of(e, join_names(e, parts));
}

/* The cursor is the node's, times the number of shards, plus the shard's index. */
kw_text kw_emulate_scan(kw_emulation *e) {
    uint64_t cursor, next = 0;
    kw_list shards;
    kw_text pattern = TEXT("*"), reply;
    if (e->argv.count < 2 || !kw_text_to_number(e->argv.items[1], INT64_MAX, &cursor))
        return TEXT("-ERR invalid cursor\r\n");
    if ((reply = find_shards(e, &shards)).length) return reply;
    size_t shard = cursor % shards.count;
    if (!kw_call_start(e->hop, &(kw_call){.name = e->name, .keys = {shards.items + shard, 1}}, &reply)) return reply;
    kw_text *argv =
        memcpy(kw_arena_alloc(e->arena, e->argv.count * sizeof *argv), e->argv.items, e->argv.count * sizeof *argv);
    argv[1] = kw_arena_integer(e->arena, (long long)(cursor / shards.count));
    for (size_t i = 2; i + 1 < e->argv.count; i += 2)
        if (kw_text_is(argv[i], "match")) pattern = argv[i + 1];
    reply = kw_emulate_send(e, (kw_list){argv, e->argv.count}, 0);
    kw_list page = kw_reply_elements(e->arena, reply);
    if (page.count != 2 || !kw_text_to_number(kw_reply_string(page.items[0]), UINT64_MAX, &next))
        return kw_call_finish(e->hop, reply);
    kw_buffer result = {.arena = e->arena};
    kw_buffer_header(&result, '*', 2);
    kw_buffer_bulk(&result, kw_arena_integer(e->arena, (long long)(next ? next * shards.count + shard
                                                                        : (shard + 1) % shards.count)));
    kw_buffer_strings(&result, visible_names(e, kw_reply_strings(e->arena, page.items[1]), pattern));
    return kw_call_finish(e->hop, kw_buffer_contents(&result));
}

/* On a large shard, the count is an estimate that takes constant time. */
static kw_text count_local_keys(kw_emulation *e, kw_text shard, size_t index, const void *data) {
    (void)shard, (void)index, (void)data;
    uint64_t size = (uint64_t)kw_reply_head(ask_node(e, LIST(TEXT("DBSIZE")))).integer;
    if (size <= MAX_COUNTED_KEYS) return kw_integer_reply(e, (long long)local_keys(e, TEXT("*")).count);
    kw_text rest = e->hop->database_prefixes;
    for (size_t length; (length = prefix_length(rest)); rest = kw_text_from(rest, length)) {
        if (rest.bytes[0] != '{') continue;
        kw_text slot = kw_arena_integer(e->arena, kw_text_slot((kw_text){rest.bytes, length}));
        size -= (uint64_t)kw_reply_head(ask_node(e, LIST(TEXT("CLUSTER"), TEXT("COUNTKEYSINSLOT"), slot))).integer;
    }
    return kw_integer_reply(e, (long long)size);
}

kw_text kw_emulate_dbsize(kw_emulation *e) {
    kw_list sizes;
    kw_text error = on_each_shard(e, count_local_keys, &sizes);
    return error.length ? error : kw_integer_reply(e, kw_sum(sizes.items, sizes.count));
}

static kw_text pick_local_key(kw_emulation *e, kw_text shard, size_t index, const void *data) {
    (void)shard, (void)index, (void)data;
    kw_list names = {0};
    for (int i = 0; i < RANDOM_ATTEMPTS && !names.count; i++) {
        kw_token name = kw_reply_head(ask_node(e, LIST(TEXT("RANDOMKEY"))));
        if (name.type != '$') break;
        names = visible_names(e, LIST(name.text), TEXT("*"));
    }
    if (!names.count) names = local_keys(e, TEXT("*"));
    return array_of(e, (kw_list){names.items, names.count > 0});
}

kw_text kw_emulate_randomkey(kw_emulation *e) {
    kw_list names;
    kw_text reply = on_each_shard(e, pick_local_key, &names);
    if (reply.length) return reply;
    names = join_names(e, names);
    if (!names.count) return kw_null_reply(e, false);
    if (!kw_call_start(e->hop, &(kw_call){.name = e->name}, &reply)) return reply;
    kw_text entropy = kw_arena_join(
        e->arena, LIST(e->hop->step->id, kw_arena_integer(e->arena, (long long)e->hop->journal.position)));
    kw_buffer chosen = {.arena = e->arena};
    kw_buffer_bulk(&chosen, names.items[(kw_text_hash(entropy) >> 8) % names.count]);
    return kw_call_finish(e->hop, kw_buffer_contents(&chosen));
}

/* The node's own FLUSHDB would also delete the locks. Keys that another transaction has locked are left to it. */
static kw_text delete_local_keys(kw_emulation *e, kw_text shard, size_t index, const void *data) {
    (void)shard, (void)index, (void)data;
    kw_step *s = e->hop->step;
    bool is_muted = kw_publish_marker(e, TEXT("mute"));
    kw_list names = kw_reply_strings(e->arena, ask_node(e, LIST(TEXT("KEYS"), TEXT("*"))));
    for (size_t i = 0; i < names.count; i++) {
        kw_text name = names.items[i];
        if (kw_key_is_internal(name) || (!kw_text_is(e->name, "flushall") && kw_database_of(e, name).length)) continue;
        kw_text owner = kw_lock_find(s, name).owner;
        if (!owner.length || (kw_text_equals(owner, s->id) && kw_hop_acquire(e->hop, kw_hop_key(e->hop, name))))
            (void)kw_emulate_send(e, LIST(TEXT("UNLINK"), name), 0);
    }
    if (is_muted) (void)kw_publish_marker(e, TEXT("end"));
    return KW_OK_REPLY;
}

kw_text kw_emulate_flush(kw_emulation *e) {
    kw_text option = e->argv.count > 1 ? e->argv.items[1] : TEXT("sync");
    kw_list replies;
    if (e->argv.count > 2 || (!kw_text_is(option, "sync") && !kw_text_is(option, "async"))) return KW_SYNTAX_ERROR;
    kw_text error = on_each_slot(e, delete_local_keys, &replies);
    e->hop->journal.last_flush = e->hop->journal.position;
    return error.length ? error : KW_OK_REPLY;
}
