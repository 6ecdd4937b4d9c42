/*
 * MEASURE: selects the slots of the next window. Slots are measured in chunks, because measuring blocks the node. A
 * larger window needs fewer records, but transactions and scripts wait until it completes.
 */
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/clock.h"
#include "meta/migration/internal.h"

enum {
    OPEN_GOAL_MS = 2000, /* a tenth of the default 'request-timeout' */
    SLOTS_MIN = 24,      /* a smaller window would hardly close sooner */
    SLOTS_FIRST = 32,
    SLOTS_MAX = 256,
    SLOTS_VALKEY = 128, /* Valkey waits for its replicas on each SETSLOT */
    KEYS_MAX = 5000,
    CHUNK_SLOTS = 128,
    CHUNK_KEYS = 800,
};

/* What measure.lua returns for each slot. */
enum { ROW_SLOT, ROW_KEYS, ROW_LARGEST_BYTES, ROW_DIVISIBLE_BYTES, ROW_FIELDS };

/* ---- the size of a window */

static unsigned clamp(uint64_t value, unsigned min, unsigned max) {
    KW_ASSERT(min <= max);
    if (value < min) return min;
    if (value > max) return max;
    return (unsigned)value;
}

/* Windows grow gradually, because the speed of a busy host varies. */
void kw_migration_window_adapt(struct kw_migration *mig) {
    uint64_t slots = kw_slot_set_count(&mig->op.window);
    uint64_t took_ms = kw_clock_ms() - mig->phase_started_ms + 1;
    unsigned growth_limit = clamp(slots * 5 / 4, SLOTS_FIRST, SLOTS_MAX);
    mig->timely_slots = clamp(slots * OPEN_GOAL_MS / took_ms, SLOTS_MIN, growth_limit);
}

long long kw_migration_window_crowded_keys(const struct kw_migration *mig) {
    if (!kw_migration_probe(mig, &mig->from) || !kw_migration_probe(mig, &mig->to)) return 0;

    /* Valkey cannot run RESTORE before the slot opens (see kw_migration_parts_stage()). */
    if (kw_migration_is_valkey(mig, &mig->to)) return 0;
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

/* Returns how many SETSLOT commands one step may send without blocking a node for too long. */
static unsigned max_setslot_commands(const struct kw_migration *mig) {
    if (kw_migration_is_valkey(mig, &mig->to)) return SLOTS_VALKEY;
    if (!mig->slot_us) return SLOTS_FIRST;

    /* Redis runs a step's SETSLOT commands without a break. On 7.0, the module reads INFO twice for each of them. */
    long long slots = mig->options.settings->migration.max_block_ms * 1000 / mig->slot_us;
    return clamp((uint64_t)slots, SLOTS_FIRST, SLOTS_MAX);
}

static unsigned max_slots(const struct kw_migration *mig) {
    if (!mig->timely_slots) return SLOTS_FIRST;
    return clamp(mig->timely_slots, SLOTS_MIN, max_setslot_commands(mig));
}

/* Returns true if the window is full or has all remaining slots. */
static bool is_window_complete(const struct kw_migration *mig) {
    if (mig->window_keys >= KEYS_MAX) return true;
    if (kw_slot_set_count(&mig->next_window) >= max_slots(mig)) return true;
    return kw_slot_set_next(&mig->op.transfers[0].slots, mig->measure_cursor) == KW_SLOT_COUNT;
}

/* ---- choosing the slots */

/* Checks the target's memory in advance, because an open slot cannot be abandoned if its keys do not fit. */
static bool has_room(const struct kw_migration *mig, long long bytes) {
    const struct kw_probe *target = kw_migration_probe(mig, &mig->to);
    if (!target) return true;
    struct kw_node_info after = {.maxmemory = target->info.maxmemory, .used_memory = target->info.used_memory + bytes};
    return !kw_migration_is_full(&after);
}

/* Returns the bytes of the keys to copy in parts, plus those of the largest other key if that is large too. */
static long long large_key_bytes(const struct kw_migration *mig, redisReply *const *row) {
    long long bytes = row[ROW_DIVISIBLE_BYTES]->integer;
    if (row[ROW_LARGEST_BYTES]->integer > kw_migration_max_bytes(mig)) bytes += row[ROW_LARGEST_BYTES]->integer;
    return bytes;
}

/* Returns true if LOCK need not measure the slot's keys again. */
static bool has_only_small_keys(const struct kw_migration *mig, redisReply *const *row) {
    if (row[ROW_KEYS]->integer > kw_migration_max_measured(mig)) return false; /* some sizes are unknown */
    if (large_key_bytes(mig, row)) return false;
    return row[ROW_LARGEST_BYTES]->integer <= KW_MIGRATION_KEY_BYTES;
}

/* Returns true if the slot's keys are copied before it opens, because they are large or many. */
static bool needs_staging(const struct kw_migration *mig, redisReply *const *row) {
    if (row[ROW_DIVISIBLE_BYTES]->integer) return true;
    long long crowded_keys = kw_migration_window_crowded_keys(mig);
    return crowded_keys && row[ROW_KEYS]->integer >= crowded_keys;
}

/* Adds a slot to the window, skips it, or leaves it for a later window. */
static void classify_slot(struct kw_migration *mig, unsigned slot, redisReply *const *row) {
    if (has_only_small_keys(mig, row)) kw_slot_set_add(&mig->sending.small, slot);

    long long large_bytes = large_key_bytes(mig, row);
    if (large_bytes && !has_room(mig, large_bytes)) {
        kw_slot_set_add(&mig->skipped, slot);
        snprintf(mig->why, sizeof(mig->why), "%s", KW_MIGRATION_NO_ROOM);
        return;
    }

    /* A slow slot gets its own window, so that the scripts of other slots do not wait for it. */
    bool is_staged = needs_staging(mig, row);
    if (is_staged || row[ROW_KEYS]->integer >= KEYS_MAX) {
        mig->window_keys = KEYS_MAX; /* completes the window, with or without this slot */
        if (kw_slot_set_count(&mig->next_window) > 0) return;
    }
    if (is_staged) mig->parts.slot = (int)slot;
    kw_slot_set_add(&mig->next_window, slot);
}

static bool on_measured(struct kw_migration *mig, const redisReply *reply) {
    mig->progress.measured = false;
    if (!kw_migration_step_check_type(mig, reply, REDIS_REPLY_ARRAY)) return false;
    if (mig->task.closing) return false;

    for (size_t i = 0; i + ROW_FIELDS <= reply->elements; i += ROW_FIELDS) {
        if (mig->parts.slot >= 0) break; /* a staged slot is alone in its window */
        redisReply *const *row = reply->element + i;
        unsigned slot = (unsigned)row[ROW_SLOT]->integer % KW_SLOT_COUNT;
        mig->measure_cursor = slot + 1;
        mig->window_keys += (unsigned)row[ROW_KEYS]->integer;
        classify_slot(mig, slot, row);
    }

    kw_migration_step_record_work(mig, 0);
    if (mig->op.transfer_count > 0) mig->progress.measured = is_window_complete(mig);
    return true;
}

/* A node that has just joined rejects commands for a few seconds, including migrated keys. */
static bool on_state(struct kw_migration *mig, const redisReply *reply) {
    bool ok = kw_migration_step_check_type(mig, reply, REDIS_REPLY_STRING);
    mig->progress.ready = ok && strstr(reply->str, "cluster_state:ok");
    return ok;
}

static void begin(struct kw_migration *mig) {
    mig->next_window = mig->skipped = mig->sending.small = (struct kw_slot_set){0};
    mig->measure_cursor = mig->window_keys = 0;
    mig->parts.slot = -1;
    kw_migration_step_command(mig, &mig->to, on_state, "CLUSTER INFO");
}

/* Sends the script with up to `chunk` further slots. Skips those that another tool has migrated since planning. */
static void send_chunk(struct kw_migration *mig, struct kw_node_command *call, unsigned chunk) {
    const struct kw_map *map = kw_migration_map(mig);
    const struct kw_slot_set *slots = &mig->op.transfers[0].slots;
    int from = kw_map_find(map, mig->from.id);
    unsigned requested = 0;

    unsigned slot = kw_slot_set_next(slots, mig->measure_cursor);
    while (slot < KW_SLOT_COUNT && requested < chunk) {
        if (map->owner[slot] == from) {
            kw_node_command_number(call, slot);
            requested++;
        } else {
            kw_slot_set_add(&mig->skipped, slot);
            snprintf(mig->why, sizeof(mig->why), "slot %u now belongs to a different shard", slot);
        }
        slot = kw_slot_set_next(slots, slot + 1);
    }

    if (requested) {
        kw_migration_step_send(mig, &mig->from, call, on_measured);
    } else {
        kw_node_command_deinit(call);
        mig->measure_cursor = KW_SLOT_COUNT;
        mig->progress.measured = true;
    }
}

static void measure_chunk(struct kw_migration *mig) {
    struct kw_node_command call = kw_migration_step_script(mig, &mig->from, kw_lua_migration_measure, 0);
    kw_node_command_number(&call, CHUNK_KEYS);
    kw_node_command_number(&call, kw_migration_max_measured(mig));
    kw_node_command_number(&call, kw_migration_max_bytes(mig));

    unsigned limit = max_slots(mig), chosen = kw_slot_set_count(&mig->next_window);
    unsigned room = chosen < limit ? limit - chosen : 0;
    send_chunk(mig, &call, MIN(room, CHUNK_SLOTS));
}

void kw_migration_window_measure(struct kw_migration *mig) {
    KW_ASSERT(mig->op.step == KW_MIGRATION_READY);
    if (!mig->progress.ready) {
        begin(mig);
    } else {
        measure_chunk(mig);
    }
}
