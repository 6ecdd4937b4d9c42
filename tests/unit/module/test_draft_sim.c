/*
 * Runs a real coordinator and the module's steps for the RENAME of a large string, on two model nodes. A writer changes
 * the string whenever it is not locked. The steps of drafts and copies are lost or arrive late, nodes forget the keys
 * that they follow, and drafts are evicted or lose their last parts. The destination must get every write.
 *
 * The model replaces module/mover/draft_sources.c, and its parts have one byte.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/draft_wire.h"
#include "cluster/catalog/command.h"
#include "cluster/txn/state/state.h"
#include "cluster/txn/txn.h"
#include "lua/scripts/embedded.h"
#include "module/server/api.h"
#include "module/txn/protocol/step_dispatch.h"
#include "module/txn/step/step.h"

enum { SEEDS = 3000, LENGTH = 8, MAX_ENTRIES = 32, MAX_FOLLOWERS = 256, MAX_ROUNDS = 5000 };
enum sabotage { NONE, ANY_CURSOR, ANY_VERSION };

static void log_and_abort(rm_context *context KW_UNUSED, const char *level KW_UNUSED, const char *format, ...) {
    fail_msg("%s", format);
}

rm_api rm = {.Alloc = malloc, .Free = free, .Log = log_and_abort};

/* A string, or one field of a hash. Its texts are in the world's arena. */
struct entry {
    struct kw_text key, field, value;
    long long expiry_ms;
};

struct follower {
    long long ticket;
    size_t position;
    unsigned changed; /* a bit for each byte */
};

static struct {
    struct kw_arena arena;
    uint64_t random, now_us;
    enum sabotage sabotage;
    bool is_local;  /* one node has both keys */
    unsigned shard; /* whose step runs */
    struct entry entries[MAX_ENTRIES], old_draft;
    struct follower followers[MAX_FOLLOWERS];
    size_t follower_count;
    char expected[LENGTH];
    struct kw_str reply;
    struct {
        struct kw_text request;
        unsigned shard;
    } late;
} world;

static unsigned adoptions, fallbacks;
static struct kw_step_node node;

static unsigned random_below(unsigned limit) {
    world.random = world.random * 6364136223846793005ULL + 1442695040888963407ULL;
    return (unsigned)(world.random >> 33) % limit;
}

static unsigned shard_of(void *ctx KW_UNUSED, unsigned slot) {
    return !world.is_local && slot == kw_slot_of_key("b", 1);
}

/* ---- The nodes' data */

static bool is_local(int slot) {
    return shard_of(NULL, (unsigned)slot) == world.shard;
}

static long long now_ms(void) {
    return 1000000 + (long long)(world.now_us / 1000);
}

/* A field without data finds any entry of the key. */
static struct entry *find(struct kw_text key, struct kw_text field) {
    for (struct entry *entry = world.entries; entry < world.entries + MAX_ENTRIES; entry++) {
        if (entry->key.data && entry->expiry_ms != KW_NO_EXPIRY && entry->expiry_ms < now_ms())
            *entry = (struct entry){0};
        if (entry->key.data && kw_text_equals(entry->key, key) && (!field.data || kw_text_equals(entry->field, field)))
            return entry;
    }
    return NULL;
}

static struct entry *put(struct kw_text key, struct kw_text field, struct kw_text value) {
    struct entry *entry = find(key, field);
    if (!entry) {
        for (entry = world.entries; entry->key.data;) assert_true(++entry < world.entries + MAX_ENTRIES);
        *entry = (struct entry){kw_arena_copy(&world.arena, key), kw_arena_copy(&world.arena, field),
                                .expiry_ms = KW_NO_EXPIRY};
    }
    entry->value = kw_arena_copy(&world.arena, value);
    return entry;
}

static bool remove_key(struct kw_text key) {
    for (struct entry *entry; (entry = find(key, (struct kw_text){0}));) *entry = (struct entry){0};
    return true;
}

static struct kw_text get_field(struct kw_arena *arena KW_UNUSED, struct kw_text hash, struct kw_text field) {
    const struct entry *entry = find(hash, field);
    return entry ? entry->value : (struct kw_text){0};
}

static struct kw_text_list get_fields(struct kw_arena *arena, struct kw_text hash) {
    struct kw_builder pairs = {.arena = arena};
    for (const struct entry *entry = world.entries; entry < world.entries + MAX_ENTRIES; entry++) {
        if (!entry->key.data || !kw_text_equals(entry->key, hash)) continue;
        kw_builder_push(&pairs, entry->field);
        kw_builder_push(&pairs, entry->value);
    }
    return kw_builder_list(&pairs);
}

static bool set_fields(struct kw_text hash, struct kw_text_list pairs) {
    for (size_t i = 0; i < pairs.count; i += 2) {
        struct entry *entry = put(hash, pairs.items[i], pairs.items[i + 1].data ? pairs.items[i + 1] : TEXT(""));
        if (!pairs.items[i + 1].data) *entry = (struct entry){0};
    }
    return true;
}

static bool is_draft(struct kw_text key) {
    return kw_text_contains(key, "}" KW_DRAFT_KIND);
}

static long long get_expiry(struct kw_text key) {
    const struct entry *entry = find(key, (struct kw_text){0});
    if (entry && is_draft(key) && world.sabotage == ANY_VERSION) return 1;
    return entry ? entry->expiry_ms : KW_NO_KEY;
}

static bool set_expiry(struct kw_text key, long long at_ms) {
    struct entry *entry = find(key, (struct kw_text){0});
    if (entry) entry->expiry_ms = at_ms;
    return true;
}

static size_t number_in(struct kw_text text) {
    uint64_t number;
    assert_true(kw_text_to_number(text, UINT32_MAX, &number));
    return number;
}

static void set_range(struct kw_text key, struct kw_text old, size_t offset, struct kw_text bytes) {
    char value[LENGTH] = {0};
    assert_true(offset + bytes.len <= LENGTH);
    memcpy(value, old.data, old.len);
    memcpy(value + offset, bytes.data, bytes.len);
    (void)put(key, TEXT(""), (struct kw_text){value, MAX(old.len, offset + bytes.len)});
}

static struct kw_text call(struct kw_arena *arena, struct kw_text_list argv, unsigned flags KW_UNUSED) {
    struct kw_text name = argv.items[0], key = argv.items[1 + kw_text_is(name, "memory")];
    if (!is_local(kw_key_slot(key))) return TEXT("-MOVED\r\n");
    struct entry *entry = find(key, (struct kw_text){0});
    struct kw_text value = entry ? entry->value : TEXT("");
    struct kw_builder reply = {.arena = arena};
    if (kw_text_is(name, "type")) return entry ? TEXT("+string\r\n") : TEXT("+none\r\n");
    if (kw_text_is(name, "memory") || kw_text_is(name, "strlen")) {
        kw_builder_header(&reply, ':', (long long)value.len);
    } else if (kw_text_is(name, "pexpiretime")) {
        kw_builder_header(&reply, ':', get_expiry(key));
    } else if (kw_text_is(name, "getrange")) {
        kw_builder_bulk(&reply, kw_text_from(value, number_in(argv.items[2])));
    } else if (kw_text_is(name, "setrange")) {
        set_range(key, value, number_in(argv.items[2]), argv.items[3]);
    } else if (kw_text_is(name, "unlink")) {
        (void)remove_key(key);
    } else if (kw_text_is(name, "rename") && entry) {
        adoptions += is_draft(key);
        (void)remove_key(argv.items[2]);
        entry->key = kw_arena_copy(&world.arena, argv.items[2]);
    } else {
        fail_msg("The model lacks %.*s.", (int)name.len, name.data);
    }
    return reply.len ? kw_builder_contents(&reply) : TEXT("+OK\r\n");
}

/* ---- Following the source */

static struct follower *find_follower(struct kw_text cursor) {
    if (cursor.len == 0) {
        assert_true(world.follower_count < MAX_FOLLOWERS);
        world.followers[world.follower_count] = (struct follower){0};
        return &world.followers[world.follower_count++];
    }
    assert_true(kw_text_skip(&cursor, KW_DRAFT_CURSOR));
    for (size_t i = world.follower_count; i-- > 0;)
        if (world.followers[i].ticket == (long long)number_in(cursor) || world.sabotage == ANY_CURSOR)
            return &world.followers[i];
    return NULL;
}

static enum kw_part_progress read_draft(struct kw_part *part, struct kw_text key, struct kw_text *cursor,
                                        bool is_locked) {
    struct follower *follower = find_follower(*cursor);
    const struct entry *source = find(key, TEXT(""));
    fallbacks += !follower && is_locked;
    if (!follower || !source) return KW_PART_LOST;
    if (follower->position < LENGTH) follower->changed |= 1U << follower->position++;
    for (size_t at = 0; at < follower->position; at++) {
        if (!(follower->changed & 1U << at)) continue;
        struct kw_text offset = kw_arena_integer(part->arena, (long long)at);
        kw_builder_strings(&part->steps, LIST(TEXT("SETRANGE"), offset, {source->value.data + at, 1}));
    }
    follower->changed = 0;
    follower->ticket = 1 + random_below(1U << 30);
    *cursor = kw_arena_join(part->arena, LIST(TEXT(KW_DRAFT_CURSOR), kw_arena_integer(part->arena, follower->ticket)));
    return follower->position == LENGTH ? KW_PART_CAUGHT_UP : KW_PART_UNFINISHED;
}

static void write_unless_locked(void) {
    struct entry *source = find(TEXT("a"), TEXT(""));
    struct kw_text locks = kw_key_internal_name(&world.arena, kw_key_slot(TEXT("a")), "locks", TEXT(""));
    if (!source || find(locks, TEXT("a"))) return;
    unsigned at = random_below(LENGTH);
    world.expected[at] = (char)('a' + random_below(26));
    (void)put(TEXT("a"), TEXT(""), (struct kw_text){world.expected, LENGTH});
    for (size_t i = 0; i < world.follower_count; i++) world.followers[i].changed |= 1U << at;
}

/* ---- Steps */

static const struct kw_server_command *describe(struct kw_text_list argv) {
    static const struct kw_server_command rename = {
        .name = {"rename", 6}, .arity = 3, .first_key = 1, .last_key = 2, .key_step = 1, .writes = true};
    return kw_text_is(argv.items[0], "rename") ? &rename : NULL;
}

/* clang-format off */
static bool is_false(void) { return false; }
static bool is_false_for_key(struct kw_text key KW_UNUSED) { return false; }
static bool is_blocked(struct kw_text key KW_UNUSED, bool has_started KW_UNUSED) { return false; }
static bool is_awaited(struct kw_text key KW_UNUSED, uint64_t length KW_UNUSED) { return false; }
static bool unblock(struct kw_text key KW_UNUSED, bool as_destination KW_UNUSED) { return true; }
static bool has_room(long long bytes KW_UNUSED) { return true; }
static bool is_reserved(int slot KW_UNUSED, uint64_t since_ms KW_UNUSED) { return false; }
static const char *obstacle(bool reserved KW_UNUSED) { return NULL; }
static void reserve(int slot KW_UNUSED, uint64_t since_ms KW_UNUSED, uint64_t ttl_ms KW_UNUSED) {}
static struct kw_text check_memory(struct kw_arena *arena KW_UNUSED, int slot KW_UNUSED) { return TEXT(""); }
static struct kw_text same_name(struct kw_arena *arena KW_UNUSED, struct kw_text key) { return key; }
static void reply_with(struct kw_text text) { kw_str_append(&world.reply, text.data, text.len); }
static void reply_string(struct kw_text text) { kw_str_resp_bulk(&world.reply, text.data, text.len); }
static enum kw_txn_locking locking(void *ctx KW_UNUSED, const char **reason KW_UNUSED) { return KW_TXN_LOCKING_AVAILABLE; }

static const struct kw_step_server server = {
    .node = &node, .call = call, .describe = describe, .get_field = get_field, .get_fields = get_fields,
    .set_fields = set_fields, .remove = remove_key, .has_locks = is_local, .is_stable = is_local,
    .get_expiry = get_expiry, .set_expiry = set_expiry, .may_have_field_ttls = is_false, .read_draft = read_draft,
    .is_awaited = is_awaited, .unblock = unblock, .check_memory = check_memory, .has_evictable_locks = is_false,
    .is_evicting = is_false, .has_room = has_room, .obstacle = obstacle, .reserve = reserve, .is_reserved = is_reserved,
    .now_ms = now_ms, .reply = reply_with, .reply_string = reply_string,
    .features = {.is_blocked = is_blocked, .owes_element = is_false_for_key, .update_name = same_name, .client_name = same_name}};
/* clang-format on */

static void run_step(unsigned shard, struct kw_text request) {
    world.shard = shard;
    kw_str_clear(&world.reply);
    assert_null(kw_step_dispatch_start(&server, request, TEXT("")));
}

static void damage_draft(void) {
    for (struct entry *entry = world.entries; entry < world.entries + MAX_ENTRIES; entry++) {
        if (!entry->key.data || !is_draft(entry->key)) continue;
        unsigned choice = random_below(3);
        if (choice == 0) world.old_draft = *entry;
        if (choice == 1 && world.old_draft.key.data) *entry = world.old_draft; /* a failover to a replica that lags */
        if (choice == 2 && random_below(4) == 0) *entry = (struct entry){0};
    }
}

/* Returns the outcome for the coordinator. One call in `rarity` meets each fault. */
static enum kw_txn_outcome deliver(const struct kw_txn_call *step, unsigned rarity) {
    struct kw_text request = {step->request.data, step->request.len};
    unsigned shard = shard_of(NULL, step->slot), fault = rarity > 0 ? random_below(rarity) : UINT32_MAX;
    if (world.late.request.data && random_below(4) == 0) {
        run_step(world.late.shard, world.late.request);
        world.late.request = (struct kw_text){0};
    }
    if (fault == 0) return KW_TXN_NOT_SENT;
    if (fault == 1) {
        world.late.request = kw_arena_copy(&world.arena, request);
        world.late.shard = shard;
        return KW_TXN_UNANSWERED;
    }
    if (fault == 2) world.follower_count = 0;
    if (fault == 3) world.now_us += (KW_DRAFT_LIFETIME_MS + 1) * 1000ULL;
    if (fault >= 5 && fault <= 9) damage_draft();
    run_step(shard, request);
    return fault == 4 ? KW_TXN_UNANSWERED : KW_TXN_REPLIED;
}

static struct kw_txn_time current_time(void) {
    return (struct kw_txn_time){.now_us = world.now_us, .wall_ms = now_ms()};
}

static struct kw_txn *start_rename(void) {
    const struct kw_arg argv[] = {kw_arg_of("RENAME"), kw_arg_of("a"), kw_arg_of("b")};
    struct kw_txn_program program = {.resp = 2};
    kw_txn_program_add_command(&program, kw_command_resolve(argv, 3), argv, 3);
    const struct kw_txn_options options = {"rename",
                                           {shard_of, .locking = locking},
                                           kw_lua_embedded_hop_script(),
                                           kw_lua_embedded_read_script(),
                                           kw_lua_embedded_runner(),
                                           .timeout_us = 3600ULL * 1000 * 1000,
                                           .max_bytes = 1};
    struct kw_txn_time time = current_time();
    return kw_txn_new(&program, &options, &time);
}

/* Returns true if the destination has the source's last value, and nothing else remains but drafts that expire. */
static bool simulate(unsigned seed, enum sabotage sabotage) {
    world = (typeof(world)){
        .random = seed, .now_us = 1, .sabotage = sabotage, .is_local = seed % 3 == 0, .expected = {'-'}};
    (void)put(TEXT("a"), TEXT(""), (struct kw_text){world.expected, LENGTH});
    struct kw_txn *txn = start_rename();
    bool is_right = false;
    for (unsigned round = 0; !kw_txn_is_finished(txn); round++) {
        assert_true(round < MAX_ROUNDS);
        world.now_us += random_below(2) * 5000ULL;
        write_unless_locked();
        struct kw_txn_time time = current_time();
        struct kw_txn_call *step = kw_txn_next_call(txn, &time);
        if (step) {
            bool is_copying = txn->phase == KW_PHASE_DRAFTING || txn->phase == KW_PHASE_COPYING;
            enum kw_txn_outcome outcome = deliver(step, is_copying ? 20 + seed % 100 : 0);
            struct kw_arg reply = {world.reply.data, world.reply.len};
            kw_txn_on_outcome(txn, step, outcome, outcome == KW_TXN_REPLIED ? &reply : NULL, &time);
        }
        const struct kw_str *reply = kw_txn_reply_take(txn, &time);
        if (reply) is_right = kw_text_is((struct kw_text){reply->data, reply->len}, "+ok\r\n");
    }
    if (world.late.request.data) run_step(world.late.shard, world.late.request);

    const struct entry *destination = find(TEXT("b"), TEXT(""));
    is_right &= destination && destination->expiry_ms == KW_NO_EXPIRY &&
                kw_text_equals(destination->value, (struct kw_text){world.expected, LENGTH});
    for (const struct entry *entry = world.entries; entry < world.entries + MAX_ENTRIES; entry++)
        is_right &= !entry->key.data || entry == destination || (is_draft(entry->key) && entry->expiry_ms > 0);
    kw_txn_free(txn);
    kw_str_deinit(&world.reply);
    kw_arena_deinit(&world.arena);
    return is_right;
}

static void test_the_destination_gets_every_write(void **state KW_UNUSED) {
    for (unsigned seed = 1; seed <= SEEDS; seed++)
        if (!simulate(seed, NONE)) fail_msg("Seed %u has a violation.", seed);
    assert_true(adoptions > SEEDS / 3);
    assert_true(fallbacks > 0);
}

static void test_both_checks_are_needed(void **state KW_UNUSED) {
    for (enum sabotage sabotage = ANY_CURSOR; sabotage <= ANY_VERSION; sabotage++) {
        unsigned seed = 1;
        while (seed <= SEEDS && simulate(seed, sabotage)) seed++;
        assert_true(seed <= SEEDS);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_the_destination_gets_every_write),
                                       cmocka_unit_test(test_both_checks_are_needed)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
