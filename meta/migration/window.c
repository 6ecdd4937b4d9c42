/*
 * MEASURE: selects the slots of the next window. Slots are measured in chunks, because measuring blocks the node. A
 * larger window needs fewer records, but transactions and scripts wait until it completes.
 */
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "cluster/keyspace/namespace.h"
#include "meta/migration/internal.h"

enum {
    OPEN_GOAL_MS = 2000, /* a tenth of the default 'request-timeout' */
    SLOTS_MIN = 24,      /* a smaller window would hardly close sooner */
    SLOTS_FIRST = 32,
    SLOTS_MAX = 256,
    SLOTS_VALKEY = 128, /* Valkey waits for its replicas on each SETSLOT */
    KEYS_MAX = 5000,
    AUTOMATIC_KEYS_MAX = 10000, /* beyond this, migrating costs more than co-location saves */
    CHUNK_SLOTS = 128,
    CHUNK_KEYS = 800,
};

/* Each atomic window costs a fork, so it is large. Its size only bounds the work that a failure wastes. */
enum {
    ATOMIC_KEYS_MAX = 1000000,
    ATOMIC_KEYS_SMALL = 20000, /* Valkey blocks while it deletes them, and proxies must filter their notifications */
    ATOMIC_BYTES_MAX = 1 << 30,
    ATOMIC_CHUNK_SLOTS = 2048,
};

/*
 * If an empty primary claims all slots of another at once, Redis takes that for a failover. The source and its replicas
 * would then replicate the target, even with 'cluster-allow-replica-migration no'.
 */
static unsigned max_slots_at_once(const struct kw_migration *mig) {
    const struct kw_map *map = kw_migration_map(mig);
    int source = kw_map_find(map, mig->from.id);
    unsigned owned = 0;
    if (kw_map_owns_slots(map, kw_map_find(map, mig->to.id))) return KW_SLOT_COUNT;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) owned += map->owner[slot] == source;
    return owned > 1 ? owned - 1 : 1;
}

static unsigned clamp(uint64_t value, unsigned min, unsigned max) {
    return value < min ? min : value > max ? max : (unsigned)value;
}

/* Windows grow gradually, because the speed of a busy host varies. */
void kw_migration_window_adapt(struct kw_migration *mig) {
    uint64_t slots = kw_slot_set_count(&mig->op.window), took_ms = kw_clock_ms() - mig->phase_started_ms + 1;
    mig->timely_slots = clamp(slots * OPEN_GOAL_MS / took_ms, SLOTS_MIN, clamp(slots * 5 / 4, SLOTS_FIRST, SLOTS_MAX));
}

/* Valkey cannot run RESTORE before the slot opens (see kw_migration_parts_stage()). */
long long kw_migration_window_crowded_keys(const struct kw_migration *mig) {
    bool has_probes = kw_migration_probe(mig, &mig->from) && kw_migration_probe(mig, &mig->to);
    if (!has_probes || !kw_migration_parts_are_supported(mig) || kw_migration_is_valkey(mig, &mig->to)) return 0;
    return clamp((uint64_t)kw_migration_max_measured(mig), 1, KEYS_MAX);
}

/*
 * A window of one slot cannot get smaller. Its waiting scripts raise the latency that the proxies report, so throttling
 * would make them wait up to eight times as long, until they fail.
 */
bool kw_migration_window_must_hurry(const struct kw_migration *mig) {
    if (mig->op.step != KW_MIGRATION_OPEN || kw_slot_set_count(&mig->op.window) != 1) return false;
    return mig->sending.has_renamed || kw_clock_ms() - mig->phase_started_ms >= OPEN_GOAL_MS / 2;
}

/* A job cannot be throttled, so a lower 'move-share' means smaller windows, with pauses between them. */
static unsigned max_slots(const struct kw_migration *mig) {
    unsigned share = (unsigned)mig->options.settings->migration.share_percent;
    if (kw_migration_atomic_is_chosen(mig)) {
        unsigned limit = max_slots_at_once(mig);
        return share * share < limit ? share * share : limit;
    }
    if (!mig->timely_slots) return SLOTS_FIRST;
    /* Redis runs a step's SETSLOT commands without a break. On 7.0, the module reads INFO twice for each of them. */
    long long slots = mig->slot_us ? mig->options.settings->migration.max_block_ms * 1000 / mig->slot_us : 0;
    if (kw_migration_is_valkey(mig, &mig->to)) slots = SLOTS_VALKEY;
    return clamp(mig->timely_slots, SLOTS_MIN, clamp((uint64_t)slots, SLOTS_FIRST, SLOTS_MAX));
}

/* Estimates from the source's average key how many keys fit in an atomic window, and in the target's free memory. */
static long long max_atomic_keys(const struct kw_migration *mig) {
    const struct kw_probe *source = kw_migration_probe(mig, &mig->from), *target = kw_migration_probe(mig, &mig->to);
    bool is_small = kw_migration_is_valkey(mig, &mig->from) || mig->atomic_state.subscribed;
    long long keys = is_small ? ATOMIC_KEYS_SMALL : ATOMIC_KEYS_MAX;
    long long bytes = ATOMIC_BYTES_MAX;
    if (!source || !target || source->info.keys <= 0) return keys;
    long long spare_bytes = target->info.maxmemory / 10 * 9 - target->info.used_memory;
    if (target->info.maxmemory && spare_bytes / 2 < bytes) bytes = spare_bytes / 2;
    long long fitting = bytes / (source->info.used_memory / source->info.keys + 1);
    return fitting < keys ? fitting : keys;
}

/* Returns true if the window is full or has all remaining slots. */
static bool is_window_complete(const struct kw_migration *mig) {
    if (!kw_migration_atomic_is_chosen(mig) && mig->window_keys >= KEYS_MAX) return true;
    return kw_slot_set_count(&mig->next_window) >= max_slots(mig) ||
           kw_slot_set_next(&mig->op.transfers[0].slots, mig->measure_cursor) == KW_SLOT_COUNT;
}

/* The sizes of the keys do not matter to an atomic migration. */
static bool on_counted(struct kw_migration *mig, const redisReply *reply) {
    bool ok = kw_migration_step_check_reply(mig, reply) && reply->type == REDIS_REPLY_ARRAY && !mig->task.closing;
    bool full = false;
    long long max_keys = ok ? max_atomic_keys(mig) : 0;
    unsigned slots = kw_slot_set_count(&mig->next_window), slot_limit = ok ? max_slots(mig) : 0;
    for (size_t i = 0; ok && i + 1 < reply->elements; i += 2) {
        long long keys = reply->element[i + 1]->integer;
        full = slots >= slot_limit || (mig->window_keys > 0 && mig->window_keys + keys > max_keys);
        if (full) break;
        mig->measure_cursor = (unsigned)reply->element[i]->integer % KW_SLOT_COUNT + 1;
        mig->window_keys += (unsigned)keys;
        kw_slot_set_add(&mig->next_window, mig->measure_cursor - 1);
        slots++;
    }
    mig->progress.measured = ok && mig->op.transfer_count > 0 && (full || is_window_complete(mig));
    return ok;
}

/* A copy cannot be abandoned once its slot is open. */
static bool has_room(const struct kw_migration *mig, long long bytes) {
    const struct kw_probe *target = kw_migration_probe(mig, &mig->to);
    return !target || !kw_migration_is_full(&(struct kw_node_info){.maxmemory = target->info.maxmemory,
                                                                   .used_memory = target->info.used_memory + bytes});
}

/* Adds a slot to the window, skips it, or leaves it for the next window. `row` is from measure.lua. */
static void classify_slot(struct kw_migration *mig, unsigned slot, redisReply *const *row) {
    long long keys = row[1]->integer, bytes = row[2]->integer, divisible_bytes = row[4]->integer;
    long long large_bytes = divisible_bytes + (bytes > kw_migration_max_bytes(mig) ? bytes : 0);
    unsigned database = kw_namespace_database_of(row[3]->str, row[3]->len);
    bool all_sized = keys <= kw_migration_max_measured(mig);
    if (all_sized && !large_bytes && bytes <= KW_MIGRATION_KEY_BYTES) kw_slot_set_add(&mig->sending.small, slot);
    if (mig->op.reason != KW_MIGRATION_REQUESTED && (database || large_bytes || keys > AUTOMATIC_KEYS_MAX)) {
        kw_slot_set_add(&mig->skipped, slot);
        snprintf(mig->why, sizeof(mig->why), "slot %u holds too much data to be migrated automatically", slot);
        kw_affinity_note_large(&mig->migrator->affinity, kw_migration_map(mig), slot);
        return;
    }
    if (large_bytes && !has_room(mig, large_bytes)) {
        kw_slot_set_add(&mig->skipped, slot);
        snprintf(mig->why, sizeof(mig->why), "%s", KW_MIGRATION_NO_ROOM);
        return;
    }
    long long crowded_keys = kw_migration_window_crowded_keys(mig);
    bool is_staged = divisible_bytes || (crowded_keys && keys >= crowded_keys);
    /* A slow slot gets its own window, so that the scripts of other slots do not wait for it. */
    if (is_staged || keys >= KEYS_MAX) {
        mig->window_keys = KEYS_MAX;
        if (kw_slot_set_count(&mig->next_window) > 0) return;
    }
    if (is_staged) mig->parts.slot = (int)slot;
    kw_slot_set_add(&mig->next_window, slot);
}

static bool on_measured(struct kw_migration *mig, const redisReply *reply) {
    bool ok = kw_migration_step_check_reply(mig, reply) && reply->type == REDIS_REPLY_ARRAY && !mig->task.closing;
    for (size_t i = 0; ok && mig->parts.slot < 0 && i + 4 < reply->elements; i += 5) {
        redisReply *const *row = reply->element + i;
        mig->measure_cursor = (unsigned)row[0]->integer % KW_SLOT_COUNT + 1;
        mig->window_keys += (unsigned)row[1]->integer;
        classify_slot(mig, mig->measure_cursor - 1, row);
    }
    if (ok) kw_migration_step_record_work(mig, 0);
    mig->progress.measured = ok && mig->op.transfer_count > 0 && is_window_complete(mig);
    return ok;
}

/* A node that has just joined rejects commands for a few seconds, including migrated keys. */
static bool on_state(struct kw_migration *mig, const redisReply *reply) {
    bool ok = kw_migration_step_check_reply(mig, reply) && reply->type == REDIS_REPLY_STRING;
    mig->progress.ready = ok && strstr(reply->str, "cluster_state:ok");
    return ok;
}

static void begin(struct kw_migration *mig) {
    mig->next_window = mig->skipped = mig->sending.small = (struct kw_slot_set){0};
    mig->measure_cursor = mig->window_keys = 0;
    mig->parts.slot = -1;
    kw_migration_atomic_check(mig);
    kw_migration_step_command(mig, &mig->to, on_state, "CLUSTER INFO");
}

/* Measures the next chunk of slots. Skips those that another tool has migrated since planning. */
void kw_migration_window_measure(struct kw_migration *mig) {
    if (!mig->progress.ready) {
        begin(mig);
        return;
    }
    const struct kw_map *map = kw_migration_map(mig);
    const struct kw_slot_set *slots = &mig->op.transfers[0].slots;
    int from = kw_map_find(map, mig->from.id);
    bool atomic = kw_migration_atomic_is_chosen(mig);
    unsigned requested = 0, chunk = atomic ? ATOMIC_CHUNK_SLOTS : CHUNK_SLOTS;
    struct kw_node_command call =
        kw_migration_step_script(mig, &mig->from, atomic ? kw_lua_migration_count : kw_lua_migration_measure, 0);
    if (!atomic) {
        unsigned limit = max_slots(mig), chosen = kw_slot_set_count(&mig->next_window);
        if (chosen + chunk > limit) chunk = chosen < limit ? limit - chosen : 0;
        kw_node_command_number(&call, CHUNK_KEYS);
        kw_node_command_number(&call, kw_migration_max_measured(mig));
        kw_node_command_number(&call, kw_migration_max_bytes(mig));
        kw_node_command_number(&call, kw_migration_parts_are_supported(mig));
    }
    for (unsigned slot = mig->measure_cursor;
         requested < chunk && (slot = kw_slot_set_next(slots, slot)) < KW_SLOT_COUNT; slot++) {
        if (map->owner[slot] == from) {
            kw_node_command_number(&call, slot);
            requested++;
        } else {
            kw_slot_set_add(&mig->skipped, slot);
            snprintf(mig->why, sizeof(mig->why), "slot %u now belongs to a different shard", slot);
        }
    }
    if (requested) {
        kw_migration_step_send(mig, &mig->from, &call, atomic ? on_counted : on_measured);
    } else {
        kw_node_command_deinit(&call);
        mig->measure_cursor = KW_SLOT_COUNT;
        mig->progress.measured = true;
    }
}
