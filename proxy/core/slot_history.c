/* Each change recomputes the positions from the latest topology. A slot remembers the last two eras of its moves. */
#include "proxy/core/slot_history.h"

#include <uv.h>

#include "base/alloc.h"
#include "base/hash.h"
#include "cluster/topology/shard_ids.h"

enum { NO_SHARD = UINT16_MAX, UNKNOWN_PRIMARY = INT16_MAX };

struct layout {
    uint16_t position_of[KW_SLOT_COUNT];           /* of each slot's shard, or NO_SHARD */
    int16_t primary_at[KW_SLOT_HISTORY_POSITIONS]; /* an index in the topology, UNKNOWN_PRIMARY or -1 */
    uint32_t newcomers;                            /* a hash of the shards that have no slots yet */
};

struct kw_slot_history {
    uv_mutex_t lock;
    struct kw_topology *topology; /* owned reference; NULL until the first */
    struct kw_str registry;
    uint32_t migration_id, families;
    struct kw_slot_set plan; /* of that migration */
    struct layout layout;
    uint32_t era;                         /* counts from 1; 0 until the first topology */
    uint32_t names[KW_SLOT_HISTORY_ERAS]; /* a ring, by era */
    struct {
        uint32_t last, previous; /* eras, or 0 */
    } moves[KW_SLOT_COUNT];
};

struct kw_slot_history *kw_slot_history_new(void) {
    struct kw_slot_history *history = kw_calloc(1, sizeof(*history));
    int err = uv_mutex_init(&history->lock);
    KW_ASSERT(err == 0);
    return history;
}

void kw_slot_history_free(struct kw_slot_history *history) {
    if (!history) return;
    uv_mutex_destroy(&history->lock);
    kw_topology_unref(history->topology);
    kw_str_deinit(&history->registry);
    kw_free(history);
}

/* ---- Positions */

/* Returns true if a source reports that it migrates a slot, and no node that responds reports the import. */
static bool has_silent_target(const struct kw_topology *topology) {
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        if (kw_topology_slot_open(topology, slot) && !topology->importer[slot]) return true;
    }
    return false;
}

/* During a migration, keys may be on a shard that owns no slots yet, even while it does not respond. */
static bool may_be_new_shard(const struct kw_slot_history *history, const struct kw_topo_node *node) {
    if (!node->primary || node->slot_count > 0 || node->replaced) return false;
    if (node->has_open_slots) return true;
    return history->migration_id && (!node->failed || has_silent_target(history->topology));
}

/* When such a shard fails over, the topology can void its old primary while it still lists the new one as a replica. */
static bool has_shard_without_primary(const struct kw_topology *topology) {
    for (const struct kw_topo_node *node = topology->nodes; node < topology->nodes + topology->node_count; node++) {
        if (node->primary || !node->reachable || !node->has_peers) continue;
        if (node->primary_index < 0 || topology->nodes[node->primary_index].replaced) return true;
    }
    return false;
}

/* IDs are never reused, so the highest one can be too large for a cursor. The shards are then just counted. */
static void place_shards(const struct kw_slot_history *history, struct layout *layout) {
    const struct kw_topology *topology = history->topology;
    unsigned *ids = kw_shard_ids_of_topology(topology, (struct kw_arg){history->registry.data, history->registry.len});
    uint16_t *positions = kw_calloc(topology->node_count + 1, sizeof(*positions));
    bool uses_ids = kw_shard_ids_next_primary(topology, ids, KW_SLOT_HISTORY_POSITIONS / 2) < 0;
    memset(layout->primary_at, 0xff, sizeof(layout->primary_at));

    unsigned next = 0;
    for (int i = kw_shard_ids_next_primary(topology, ids, 0); i >= 0 && next < KW_SLOT_HISTORY_POSITIONS;
         i = kw_shard_ids_next_primary(topology, ids, ids[i])) {
        if (uses_ids) next = ids[i] - 1;
        positions[i] = (uint16_t)next;
        layout->primary_at[next++] = (int16_t)i;
    }
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++)
        layout->position_of[slot] = topology->owner[slot] < 0 ? NO_SHARD : positions[topology->owner[slot]];

    layout->newcomers = 0;
    for (unsigned i = 0; i < topology->node_count && next < KW_SLOT_HISTORY_POSITIONS; i++) {
        if (!may_be_new_shard(history, &topology->nodes[i])) continue;
        layout->newcomers = kw_fnv1a_text(layout->newcomers + next, topology->nodes[i].id);
        layout->primary_at[next++] = (int16_t)i;
    }
    if (history->migration_id && next < KW_SLOT_HISTORY_POSITIONS && has_shard_without_primary(topology)) {
        layout->newcomers = kw_fnv1a_step(layout->newcomers, next);
        layout->primary_at[next] = UNKNOWN_PRIMARY;
    }
    kw_free(positions);
    kw_free(ids);
}

/* ---- Eras */

static uint32_t name_era(const struct kw_slot_history *history) {
    uint32_t hash = kw_fnv1a_step(kw_fnv1a_step(KW_FNV1A_INIT, history->families), history->migration_id);
    const uint16_t *position_of = history->layout.position_of;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT && !history->migration_id; slot++) {
        if (slot == 0 || position_of[slot] != position_of[slot - 1])
            hash = kw_fnv1a_step(kw_fnv1a_step(hash, slot), position_of[slot]);
    }
    return hash ^ hash >> 16;
}

static uint32_t name_of(const struct kw_slot_history *history, uint32_t era) {
    return history->names[era % KW_SLOT_HISTORY_ERAS];
}

static void note_move(struct kw_slot_history *history, unsigned slot) {
    if (history->moves[slot].last == history->era) return;
    history->moves[slot].previous = history->moves[slot].last;
    history->moves[slot].last = history->era;
}

static void note_moves_of_all(struct kw_slot_history *history) {
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) note_move(history, slot);
}

/* A change of a slot's shard belongs to the era that it ends, so a scan that starts in the next one repeats nothing. */
static void update(struct kw_slot_history *history) {
    if (!history->topology) return;
    struct layout *fresh = kw_malloc(sizeof(*fresh));
    place_shards(history, fresh);
    for (unsigned slot = 0; history->era && slot < KW_SLOT_COUNT; slot++) {
        if (fresh->position_of[slot] != history->layout.position_of[slot]) note_move(history, slot);
    }
    history->layout = *fresh;
    kw_free(fresh);

    uint32_t name = name_era(history);
    if (!history->era || name != name_of(history, history->era))
        history->names[++history->era % KW_SLOT_HISTORY_ERAS] = name;
    const struct kw_slot_set *plan = &history->plan;
    for (unsigned slot = kw_slot_set_next(plan, 0); slot < KW_SLOT_COUNT; slot = kw_slot_set_next(plan, slot + 1))
        note_move(history, slot);
}

void kw_slot_history_set_topology(struct kw_slot_history *history, struct kw_topology *topology) {
    uv_mutex_lock(&history->lock);
    kw_topology_ref(topology);
    kw_topology_unref(history->topology);
    history->topology = topology;
    update(history);
    uv_mutex_unlock(&history->lock);
}

void kw_slot_history_set_registry(struct kw_slot_history *history, struct kw_arg registry) {
    uv_mutex_lock(&history->lock);
    if (!kw_arg_same(registry, (struct kw_arg){history->registry.data, history->registry.len})) {
        kw_str_clear(&history->registry);
        kw_str_append(&history->registry, registry.data, registry.len);
        update(history);
    }
    uv_mutex_unlock(&history->lock);
}

void kw_slot_history_set_migration(struct kw_slot_history *history, uint32_t id, const struct kw_slot_set *plan) {
    uv_mutex_lock(&history->lock);
    history->migration_id = id;
    history->plan = id ? *plan : (struct kw_slot_set){0};
    update(history);
    uv_mutex_unlock(&history->lock);
}

void kw_slot_history_set_families(struct kw_slot_history *history, uint32_t hash) {
    uv_mutex_lock(&history->lock);
    if (hash != history->families) {
        history->families = hash;
        note_moves_of_all(history);
        update(history);
    }
    uv_mutex_unlock(&history->lock);
}

/* ---- Queries */

static bool is_still(const struct kw_slot_history *history) {
    static const uint64_t none[KW_SLOT_COUNT / 64];
    if (history->migration_id) return false;
    return !history->topology || memcmp(history->topology->open_slots, none, sizeof(none)) == 0;
}

uint32_t kw_slot_history_now(struct kw_slot_history *history, bool *out_is_still) {
    uv_mutex_lock(&history->lock);
    uint32_t name = name_of(history, history->era);
    *out_is_still = is_still(history);
    uv_mutex_unlock(&history->lock);
    return name;
}

/* Returns 0 if no era has the name. */
static uint32_t find_era(const struct kw_slot_history *history, uint32_t name, uint32_t mask, bool prefers_current) {
    uint32_t found = 0;
    for (uint32_t era = history->era; era > 0 && history->era - era < KW_SLOT_HISTORY_ERAS; era--) {
        if (((name_of(history, era) ^ name) & mask) != 0) continue;
        if (prefers_current && era == history->era) return era;
        found = era;
    }
    return found;
}

static void list_moves(const struct kw_slot_history *history, uint32_t since, struct kw_slot_moves *out) {
    uint32_t latest_repeat = 0, repeat_count = 0;
    for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
        uint32_t last = history->moves[slot].last, previous = history->moves[slot].previous;
        if (last != history->era && kw_topology_slot_open(history->topology, slot)) {
            previous = last;
            last = history->era;
        }
        if (last >= since) kw_slot_set_add(&out->slots, slot);
        if (previous < since) continue;
        repeat_count++;
        if (last > latest_repeat) latest_repeat = last;
    }
    out->is_repeating = latest_repeat == history->era;
    uint32_t hash = kw_fnv1a_step(history->layout.newcomers, latest_repeat ? name_of(history, latest_repeat) : 0);
    hash = kw_fnv1a_step(kw_fnv1a_step(hash, repeat_count), out->is_repeating);
    out->repeats = hash ^ hash >> 16;
}

bool kw_slot_history_since(struct kw_slot_history *history, uint32_t name, uint32_t mask, bool prefers_current,
                           struct kw_slot_moves *out) {
    uv_mutex_lock(&history->lock);
    uint32_t since = find_era(history, name, mask, prefers_current);
    *out =
        (struct kw_slot_moves){.era = name_of(history, since), .is_still = since == history->era && is_still(history)};
    if (since && !out->is_still) list_moves(history, since, out);
    uv_mutex_unlock(&history->lock);
    return since != 0;
}

static bool may_have_keys(const struct kw_slot_history *history, unsigned position, const struct kw_slot_set *slots) {
    if (history->layout.primary_at[position] < 0) return false;
    if (!slots || !is_still(history)) return true;
    for (unsigned slot = kw_slot_set_next(slots, 0); slot < KW_SLOT_COUNT; slot = kw_slot_set_next(slots, slot + 1)) {
        if (history->layout.position_of[slot] == position) return true;
    }
    return false;
}

bool kw_slot_history_find_shard(struct kw_slot_history *history, unsigned position, const struct kw_slot_set *slots,
                                struct kw_slot_history_shard *out) {
    uv_mutex_lock(&history->lock);
    if (!history->topology) position = KW_SLOT_HISTORY_POSITIONS;
    while (position < KW_SLOT_HISTORY_POSITIONS && !may_have_keys(history, position, slots)) position++;
    if (position < KW_SLOT_HISTORY_POSITIONS) {
        static const struct kw_topo_node unknown;
        int index = history->layout.primary_at[position];
        const struct kw_topo_node *primary = index == UNKNOWN_PRIMARY ? &unknown : &history->topology->nodes[index];
        out->position = position;
        memcpy(out->id, primary->id, sizeof(out->id));
        memcpy(out->addr, primary->addr, sizeof(out->addr));
    }
    uv_mutex_unlock(&history->lock);
    return position < KW_SLOT_HISTORY_POSITIONS;
}
