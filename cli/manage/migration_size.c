/*
 * Samples the keys of each slot with short, pipelined commands, so the node is never blocked. A migration with more
 * keys than the budget is extrapolated, and a large key outside the sample is missed. The result affects only the
 * display and the choice of slots. The leader measures each key again before it moves.
 */
#include "cli/manage/migration_size.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "cli/command/command.h"
#include "cli/connect/link.h"
#include "cli/connect/locked_key.h"
#include "cli/connect/naming.h"
#include "cli/lib/format.h"
#include "cli/lib/report.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/migration/op.h"
#include "cluster/redis_reply.h"

enum {
    SAMPLED_KEYS = 200000,
    SAMPLED_KEYS_FOR_DELAYS = 2000000,
    BATCH_KEYS = 1000, /* sampled per round trip */
    BATCH_SLOTS_MAX = 128,
    LARGE_BYTES = 8 * 1024 * 1024,
    NAME_BYTES = 60,
    TIMEOUT_MS = 1000,
    THOROUGH_TIMEOUT_MS = 5000,
    KEYS_PER_MS = 15,       /* the speed of MIGRATE in one slot; see `./dev bench reshard --only scripts` */
    RENAMES_PER_MS = 50,    /* the same for keys that were copied before their slot opened */
    CROWDED_KEYS = 5000,    /* from which a slot gets such copies; see kw_migration_window_crowded_keys() */
    ENTRIES_PER_MS = 30,    /* the speed of a copy of a stream, which adds each entry with a command */
    NOTICED_MS = 1000,      /* for an open slot */
    QUEUE_MS = 200,         /* above this, a change of its family pauses a queue for less time */
    BULK_BYTES = 256 << 20, /* half of the default 'proto-max-bulk-len', because sizes are estimates */
    SHOWN_SLOTS = 10,
};

struct sample {
    unsigned slot;
    redisReply *count, *keys; /* owned; NULL after a connection error */
    uint64_t *bytes;          /* owned; of each key, or LOCKED_KEY */
};

static constexpr uint64_t LOCKED_KEY = UINT64_MAX;

static void add_large_key(struct kw_cli_migration_size *size, const redisReply *key, unsigned slot, uint64_t bytes) {
    struct kw_cli_large_key *list = size->large_keys;
    struct kw_str name = {0};
    size_t at = 0;
    while (at < KW_CLI_LARGE_KEYS_MAX && list[at].bytes >= bytes) at++;
    if (at == KW_CLI_LARGE_KEYS_MAX || kw_namespace_is_internal(key->str, key->len)) return;
    memmove(list + at + 1, list + at, (KW_CLI_LARGE_KEYS_MAX - at - 1) * sizeof(*list));
    list[at] = (struct kw_cli_large_key){.slot = slot, .bytes = bytes};
    kw_cli_naming_format(&name, key->str, key->len, NAME_BYTES);
    (void)snprintf(list[at].name, sizeof(list[at].name), "%s", name.len > 0 ? name.data : "");
    kw_str_deinit(&name);
}

/* A key that has just migrated no longer counts here. After any other error, its size is unknown. */
static bool is_rejection(const redisReply *reply) {
    if (kw_redis_reply_is_error(reply, "MOVED ") || kw_redis_reply_is_error(reply, "ASK ")) return false;
    return kw_redis_reply_is(reply, REDIS_REPLY_ERROR);
}

static redisReply *query_key(struct kw_cli_migration_size *size, redisContext *link, const char *query,
                             const redisReply *key) {
    return kw_cli_locked_key_query(link, &size->stays_locked, query, (struct kw_arg){key->str, key->len});
}

/*
 * Follows kw_part_value_type_of() in module/parts/value.c. A key that was just deleted delays no client. For a type
 * that the target rebuilds with commands, sets `commands_ms` to the time that this takes, and otherwise to 0.
 */
static bool is_divisible(struct kw_cli_migration_size *size, redisContext *link, const redisReply *key, uint64_t bytes,
                         uint64_t *commands_ms) {
    static const char *const types[] = {"none", "string", "list", "set", "zset", "hash"};
    redisReply *type = query_key(size, link, "TYPE %.*s", key);
    bool divisible = false;
    for (size_t i = 0; i < KW_ARRAY_LEN(types); i++) divisible |= kw_redis_reply_text_is(type, types[i]);
    *commands_ms = kw_redis_reply_text_is(type, "set") ? bytes / KW_MIGRATION_BYTES_PER_MS : 0;
    if (kw_redis_reply_text_is(type, "stream")) {
        redisReply *info = query_key(size, link, "XINFO STREAM %.*s", key);
        divisible = kw_redis_reply_map_int(info, "iids-tracked", 0) == 0;
        *commands_ms =
            bytes / KW_MIGRATION_BYTES_PER_MS + (uint64_t)kw_redis_reply_map_int(info, "length", 0) / ENTRIES_PER_MS;
        freeReplyObject(info);
    }
    freeReplyObject(type);
    return divisible;
}

static bool may_delay(const struct kw_cli_migration_size_source *source) {
    return source->large_key_bytes > 0;
}

/* A key that is copied in parts is no reason to keep its slot in place, because scaling out has to distribute them. */
static void predict_delays(struct kw_cli_migration_size *size, const struct kw_cli_migration_size_source *source,
                           redisContext *link, const struct sample *sample) {
    struct kw_cli_slot_size *slot = &size->slots[sample->slot];
    uint64_t divisible_bytes = 0, open_copy_ms = 0, learned = 0;
    for (size_t i = 0; i < kw_redis_reply_len(sample->keys); i++) {
        uint64_t bytes = sample->bytes[i];
        const redisReply *key = kw_redis_reply_at(sample->keys, i);
        uint64_t commands_ms;
        learned += kw_family_patterns_has_learned_prefix((struct kw_arg){key->str, key->len});
        if (bytes <= source->large_key_bytes) continue;
        if (is_divisible(size, link, key, bytes, &commands_ms)) {
            divisible_bytes += bytes;
            if (strcmp(source->method, "parts") != 0) open_copy_ms += commands_ms;
        } else if (bytes > slot->whole_bytes) {
            slot->whole_bytes = bytes;
        }
    }
    slot->has_parts = divisible_bytes > 0;
    slot->is_uncertain = link->err != 0 || slot->keys > kw_redis_reply_len(sample->keys);
    slot->open_ms = slot->keys / KEYS_PER_MS + (slot->bytes - divisible_bytes) / KW_MIGRATION_BYTES_PER_MS;
    if (strcmp(source->method, "parts") == 0 && slot->keys >= CROWDED_KEYS)
        slot->open_ms = slot->keys / RENAMES_PER_MS + slot->whole_bytes / KW_MIGRATION_BYTES_PER_MS;
    slot->is_crowded_on_valkey = strcmp(source->method, "some-parts-in-open-slot") == 0 && slot->keys >= CROWDED_KEYS;
    if (slot->whole_bytes || slot->open_ms >= NOTICED_MS) kw_slot_set_add(&size->disruptive, sample->slot);
    slot->open_ms += open_copy_ms;
    slot->has_slow_copy = open_copy_ms > 0;
    slot->has_queue = slot->open_ms >= QUEUE_MS && learned > kw_redis_reply_len(sample->keys) / 2;
}

/* Frees the reply. */
static uint64_t take_size(struct kw_cli_migration_size *size, redisReply *reply) {
    uint64_t bytes = (uint64_t)kw_redis_reply_int(reply, 0);
    size->rejections += is_rejection(reply);
    freeReplyObject(reply);
    return bytes;
}

static void read_sizes(struct kw_cli_migration_size *size, redisContext *link, struct sample *sample) {
    size_t count = kw_redis_reply_len(sample->keys);
    sample->bytes = kw_calloc(count + 1, sizeof(*sample->bytes));
    for (size_t i = 0; i < count; i++) {
        redisReply *reply = kw_cli_link_reply(link);
        if (kw_cli_locked_key_is_rejection(reply)) {
            sample->bytes[i] = LOCKED_KEY;
            freeReplyObject(reply);
        } else {
            sample->bytes[i] = take_size(size, reply);
        }
    }
}

/* The link must have no pending replies. */
static void measure_locked_keys(struct kw_cli_migration_size *size, redisContext *link, struct sample *sample) {
    for (size_t i = 0; i < kw_redis_reply_len(sample->keys); i++) {
        if (sample->bytes[i] != LOCKED_KEY) continue;
        sample->bytes[i] =
            take_size(size, query_key(size, link, "MEMORY USAGE %.*s SAMPLES 32", kw_redis_reply_at(sample->keys, i)));
    }
}

/* Sums up a slot's sample. Its large keys say nothing about the keys that were not sampled. */
static void add_sizes(struct kw_cli_migration_size *size, const struct sample *sample) {
    KW_ASSERT(sample->slot < KW_SLOT_COUNT);
    struct kw_cli_slot_size *slot = &size->slots[sample->slot];
    uint64_t small_bytes = 0, small = 0;
    size_t count = kw_redis_reply_len(sample->keys);
    for (size_t i = 0; i < count; i++) {
        uint64_t bytes = sample->bytes[i];
        slot->bytes += bytes;
        if (bytes >= LARGE_BYTES) {
            add_large_key(size, kw_redis_reply_at(sample->keys, i), sample->slot, bytes);
        } else {
            small_bytes += bytes;
            small++;
        }
    }
    size->rejections += is_rejection(sample->count) || is_rejection(sample->keys);
    slot->keys = (uint64_t)kw_redis_reply_int(sample->count, 0);
    if (small > 0 && slot->keys > count) slot->bytes += small_bytes / small * (slot->keys - count);
}

static void measure_batch(struct kw_cli_migration_size *size, const struct kw_cli_migration_size_source *source,
                          redisContext *link, struct sample *batch, unsigned count, unsigned keys_per_slot) {
    KW_ASSERT(count <= BATCH_SLOTS_MAX);
    for (unsigned i = 0; i < count; i++) {
        (void)redisAppendCommand(link, "CLUSTER COUNTKEYSINSLOT %u", batch[i].slot);
        (void)redisAppendCommand(link, "CLUSTER GETKEYSINSLOT %u %u", batch[i].slot, keys_per_slot);
    }
    for (unsigned i = 0; i < count; i++) {
        batch[i].count = kw_cli_link_reply(link);
        batch[i].keys = kw_cli_link_reply(link);
    }
    for (unsigned i = 0; i < count; i++) {
        KW_REDIS_REPLY_FOREACH (key, batch[i].keys)
            (void)redisAppendCommand(link, "MEMORY USAGE %b SAMPLES 32", key->str, (size_t)key->len);
    }
    for (unsigned i = 0; i < count; i++) read_sizes(size, link, &batch[i]);
    for (unsigned i = 0; i < count; i++) {
        measure_locked_keys(size, link, &batch[i]);
        add_sizes(size, &batch[i]);
        if (may_delay(source)) predict_delays(size, source, link, &batch[i]);
        kw_free(batch[i].bytes);
        freeReplyObject(batch[i].count);
        freeReplyObject(batch[i].keys);
    }
}

bool kw_cli_migration_size_measure(struct kw_cli_migration_size *size,
                                   const struct kw_cli_migration_size_source *source, struct kw_slot_set slots) {
    char error[128];
    struct sample batch[BATCH_SLOTS_MAX];
    struct kw_cli_login login = kw_cli_credentials()->cluster;
    if (kw_cli.login.user != NULL) login.user = kw_cli.login.user;
    kw_slot_set_subtract(&slots, &size->measured);
    if (kw_slot_set_count(&slots) == 0) return true;
    unsigned budget = source->is_thorough || may_delay(source) ? SAMPLED_KEYS_FOR_DELAYS : SAMPLED_KEYS;
    unsigned keys_per_slot = source->total_slots > budget / BATCH_KEYS ? budget / source->total_slots : BATCH_KEYS;
    unsigned rejections_before = size->rejections;
    size->stays_locked = false;
    unsigned timeout_ms = source->is_thorough ? THOROUGH_TIMEOUT_MS : TIMEOUT_MS;
    redisContext *link = kw_cli_link_open_at(&login, source->address, timeout_ms, error, sizeof(error));
    long long keys = kw_cli_link_number(link, "DBSIZE", -1), expected = keys / kw_slot_set_count(&slots);
    if (expected > keys_per_slot) expected = keys_per_slot;
    for (unsigned slot = 0; (slot = kw_slot_set_next(&slots, slot)) < KW_SLOT_COUNT; slot++) {
        kw_slot_set_add(&size->measured, slot);
        size->slots[slot].is_uncertain = keys != 0 && may_delay(source);
    }
    for (unsigned slot = kw_slot_set_next(&slots, 0); keys > 0 && slot < KW_SLOT_COUNT && link->err == 0;) {
        unsigned count = 0;
        for (; slot < KW_SLOT_COUNT && count < BATCH_SLOTS_MAX && count * expected < BATCH_KEYS;
             slot = kw_slot_set_next(&slots, slot + 1))
            batch[count++].slot = slot;
        measure_batch(size, source, link, batch, count, keys_per_slot);
    }
    bool good = keys >= 0 && link->err == 0 && size->rejections == rejections_before;
    if (!good) kw_slot_set_add_all(&size->unknown, &slots);
    redisFree(link);
    return good;
}

void kw_cli_migration_size_keep(struct kw_cli_migration_size *size, const struct kw_slot_set *slots) {
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (kw_slot_set_has(slots, slot)) continue;
        size->slots[slot] = (struct kw_cli_slot_size){0};
        kw_slot_set_remove(&size->measured, slot);
        kw_slot_set_remove(&size->unknown, slot);
    }
    for (size_t i = 0, kept = 0; i < KW_CLI_LARGE_KEYS_MAX; i++) {
        struct kw_cli_large_key key = size->large_keys[i];
        size->large_keys[i].bytes = 0;
        if (kw_slot_set_has(slots, key.slot)) size->large_keys[kept++] = key;
    }
}

uint64_t kw_cli_migration_size_bytes(const struct kw_cli_migration_size *size, const struct kw_slot_set *slots) {
    uint64_t bytes = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++)
        bytes += slots == NULL || kw_slot_set_has(slots, slot) ? size->slots[slot].bytes : 0;
    return bytes;
}

bool kw_cli_migration_size_has_delays(const struct kw_cli_migration_size *size, const struct kw_slot_set *slots) {
    for (unsigned slot = 0; (slot = kw_slot_set_next(slots, slot)) < KW_SLOT_COUNT; slot++) {
        const struct kw_cli_slot_size *measured = &size->slots[slot];
        uint64_t wait_ms = measured->has_queue ? 0 : measured->open_ms;
        if (measured->whole_bytes > 0 || wait_ms >= NOTICED_MS) return true;
    }
    return false;
}

/* Prints the longest delays, and counts the rest. */
static void report_delays(const struct kw_cli_migration_size *size) {
    struct kw_slot_set left = {0};
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (size->slots[slot].whole_bytes || size->slots[slot].open_ms >= NOTICED_MS) kw_slot_set_add(&left, slot);
    }
    for (unsigned shown = 0; shown < SHOWN_SLOTS && kw_slot_set_count(&left) > 0; shown++) {
        unsigned worst = kw_slot_set_next(&left, 0);
        for (unsigned slot = worst; slot < KW_SLOT_COUNT; slot = kw_slot_set_next(&left, slot + 1)) {
            if (size->slots[slot].open_ms > size->slots[worst].open_ms) worst = slot;
        }
        kw_slot_set_remove(&left, worst);
        const struct kw_cli_slot_size *slot = &size->slots[worst];
        if (slot->whole_bytes)
            kw_report_progress("Slot %u has a key of %s that cannot be copied in parts. All clients of both shards "
                               "will wait for about %s.",
                               worst, KW_CLI_BYTES(slot->whole_bytes),
                               KW_CLI_TIME((double)slot->whole_bytes * 1000 / KW_MIGRATION_BYTES_PER_MS));
        if (slot->whole_bytes >= BULK_BYTES)
            kw_report_progress("First raise 'proto-max-bulk-len' and 'client-query-buffer-limit' above that size, and "
                               "'cluster-node-timeout' above that time.");
        if (slot->open_ms >= slot->whole_bytes / KW_MIGRATION_BYTES_PER_MS + NOTICED_MS)
            kw_report_progress(
                "Slot %u has %llu key%s (%s)%s%s. %s scripts and multi-key commands may wait for about %s, "
                "and fail after 'request-timeout'.",
                worst, (unsigned long long)slot->keys, KW_CLI_PLURAL(slot->keys), KW_CLI_BYTES(slot->bytes),
                slot->has_slow_copy ? ", including a large stream or set" : "",
                slot->is_crowded_on_valkey ? ", which Valkey cannot copy in advance" : "",
                slot->has_queue ? "Its job queues will move first. If they cannot, its" : "Its",
                KW_CLI_TIME((double)slot->open_ms * 1000));
    }
    unsigned others = kw_slot_set_count(&left);
    if (others) kw_report_progress("%u more slot%s will cause shorter delays.", others, KW_CLI_PLURAL(others));
}

void kw_cli_migration_size_report(const struct kw_cli_migration_size *size) {
    uint64_t bytes = kw_cli_migration_size_bytes(size, NULL);
    unsigned uncertain = 0, in_parts = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        uncertain += size->slots[slot].is_uncertain;
        in_parts += size->slots[slot].has_parts;
    }
    if (size->large_keys[0].bytes > 0)
        kw_report_progress("These slots hold about %s, including the large key '%s' (%s).", KW_CLI_BYTES(bytes),
                           size->large_keys[0].name, KW_CLI_BYTES(size->large_keys[0].bytes));
    else if (bytes > 0)
        kw_report_progress("These slots hold about %s.", KW_CLI_BYTES(bytes));
    unsigned unknown = kw_slot_set_count(&size->unknown);
    if (unknown)
        kw_report_progress(
            "Warning: A node did not report the sizes of all keys, so %u slot%s may hold much more data.", unknown,
            KW_CLI_PLURAL(unknown));
    if (in_parts)
        kw_report_progress(
            "Large keys are copied in parts. Commands such as SPOP make their writers wait for the copy.");
    report_delays(size);
    if (uncertain)
        kw_report_progress("Not every key of %u slot%s was measured, so there may be other large keys.", uncertain,
                           KW_CLI_PLURAL(uncertain));
}
