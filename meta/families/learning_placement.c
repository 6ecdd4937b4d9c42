/* Chooses the shard of a learned family, and finds the shards that such a family is filling up. */

#include "cluster/slot.h"
#include "meta/api/address.h"
#include "meta/api/list.h"
#include "meta/failover/failover.h"
#include "meta/families/learning_internal.h"

enum {
    OUTGROWN_PERCENT = 70,         /* of maxmemory */
    OUTGROWN_UNLIMITED_MIB = 4096, /* without maxmemory */
};

const struct kw_node_info *kw_learning_placement_primary_info(const struct kw_api *api, unsigned node) {
    const struct kw_map *map = kw_api_slot_map(api);
    const struct kw_probe *probe =
        map->nodes[node].primary ? kw_failover_node_probe(api->failover, map->nodes[node].id) : 0;
    bool is_up = probe && probe->health == KW_HEALTH_UP && probe->info_ms;
    return is_up && kw_map_owns_slots(map, (int)node) ? &probe->info : NULL;
}

bool kw_learning_placement_is_on_node(const struct kw_map *map, const struct kw_families *families, size_t family,
                                      unsigned node, bool alone) {
    const struct kw_learned *learned = kw_families_learned(families, family);
    if (!learned || kw_queue_is_group(kw_families_name(families, family))) return learned && !alone;
    return map->owner[kw_slot_of_key(learned->hash_tag, KW_LEARNED_TAG_LEN)] == (int)node;
}

static bool is_filling_up(const struct kw_node_info *info) {
    return info->used_memory >
           (info->maxmemory ? info->maxmemory / 100 * OUTGROWN_PERCENT : (long long)OUTGROWN_UNLIMITED_MIB << 20);
}

const char *kw_learning_placement_tag_on_node(const struct kw_map *map, int node, unsigned slot) {
    KW_ASSERT(kw_map_owns_slots(map, node));
    while (map->owner[slot] != node) slot = (slot + 6311) % KW_SLOT_COUNT; /* an odd step visits all slots */
    return kw_slot_tag(slot);
}

const char *kw_learning_placement_choose_tag(const struct kw_api *api, const struct kw_families *families,
                                             const char *prefix) {
    const struct kw_map *map = kw_api_slot_map(api);
    unsigned slot = kw_slot_of_key(prefix, strlen(prefix));
    int best = map->node_count ? map->owner[slot] : -1;
    size_t lowest = SIZE_MAX;
    for (unsigned node = 0; node < map->node_count; node++) {
        const struct kw_node_info *info = kw_learning_placement_primary_info(api, node);
        if (!info) continue;
        size_t percent = info->maxmemory ? (size_t)(info->used_memory * 100 / info->maxmemory) : 0;
        size_t load = percent > 50 ? percent * KW_LEARNED_MAX : 0;
        for (size_t i = 0; i < kw_families_count(families); i++)
            load += kw_learning_placement_is_on_node(map, families, i, node, true);
        if (load < lowest || (load == lowest && (int)node == map->owner[slot])) {
            best = (int)node;
            lowest = load;
        }
    }
    return best < 0 ? kw_slot_tag(slot) : kw_learning_placement_tag_on_node(map, best, slot);
}

/* If the other shards are about as full, the cluster is too small, which is not a family's fault. */
bool kw_learning_placement_is_outgrown(const struct kw_api *api, unsigned node) {
    const struct kw_node_info *info = kw_learning_placement_primary_info(api, node);
    long long total = 0, shards = 0;
    if (!info || !is_filling_up(info)) return false;
    for (unsigned i = 0; i < kw_api_slot_map(api)->node_count; i++) {
        const struct kw_node_info *other = i == node ? NULL : kw_learning_placement_primary_info(api, i);
        total += other ? other->used_memory : 0;
        shards += other != NULL;
    }
    return shards > 0 && info->used_memory >= total / shards * 3 / 2;
}

unsigned kw_learning_placement_memory_limit_percent(const struct kw_api *api) {
    long long limit = 90;
    for (unsigned node = 0; node < kw_api_slot_map(api)->node_count; node++) {
        const struct kw_node_info *info = kw_learning_placement_primary_info(api, node);
        if (info && info->maxmemory && info->used_memory * 140 / info->maxmemory < limit)
            limit = info->used_memory * 140 / info->maxmemory;
    }
    return limit < OUTGROWN_PERCENT - 5 ? OUTGROWN_PERCENT - 5 : (unsigned)limit;
}

unsigned kw_learning_placement_outgrown_shards(const struct kw_api *api, struct kw_api_list *list) {
    const struct kw_map *map = kw_api_slot_map(api);
    const struct kw_families *families = kw_family_commands_active(api);
    unsigned outgrown = 0;
    for (unsigned node = 0; node < map->node_count; node++) {
        size_t family = 0;
        while (family < kw_families_count(families) &&
               !kw_learning_placement_is_on_node(map, families, family, node, false))
            family++;
        if (family == kw_families_count(families) || !kw_learning_placement_is_outgrown(api, node)) continue;
        outgrown++;
        if (!list) continue;
        kw_api_list_printf(
            list,
            "%s uses %lld MB, far more than the other shards, and stores the learned family '%s'. It may "
            "run out of memory. If 'maxmemory' is set, Keyway distributes a family that is the cause. Check "
            "the largest slots with `keyway-cli slots`.",
            kw_api_address_of_node(&map->nodes[node]).text,
            kw_learning_placement_primary_info(api, node)->used_memory >> 20, kw_families_name(families, family));
    }
    return outgrown;
}
