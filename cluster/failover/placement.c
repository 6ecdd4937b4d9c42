/* A greedy search: counts the primaries around each node, then compares every eligible replica with its primary. */
#include "cluster/failover/placement.h"

#include <string.h>

#include "base/alloc.h"
#include "base/glob.h"

/* A node's zone, and the numbers of primaries on its host and in its zone. */
struct load {
    struct kw_arg zone;
    unsigned on_host, in_zone;
};

bool kw_placement_zones_valid(const char *zones) {
    for (struct kw_arg rest = kw_arg_of(zones); rest.len > 0;) {
        struct kw_arg pattern = kw_arg_cut(&rest, ' ');
        if (pattern.len == 0) continue;

        struct kw_arg zone = kw_arg_cut(&pattern, '=');
        if (zone.len == 0 || pattern.len == 0) return false;
    }
    return true;
}

static struct kw_arg zone_of(const char *host, const char *zones) {
    for (struct kw_arg rest = kw_arg_of(zones); rest.len > 0;) {
        struct kw_arg pattern = kw_arg_cut(&rest, ' ');
        struct kw_arg zone = kw_arg_cut(&pattern, '=');
        if (kw_glob_match(pattern.data, pattern.len, host, strlen(host), true)) return zone;
    }
    return kw_arg_of("");
}

/* The caller frees the result. */
static struct load *count_primaries(const struct kw_placement_node *nodes, unsigned count, const char *zones) {
    struct load *loads = kw_calloc(count + 1, sizeof(*loads));
    for (unsigned i = 0; i < count; i++) loads[i].zone = zone_of(nodes[i].host, zones);
    for (unsigned primary = 0; primary < count; primary++) {
        if (nodes[primary].primary != (int)primary) continue;
        for (unsigned i = 0; i < count; i++) {
            loads[i].on_host += strcmp(nodes[i].host, nodes[primary].host) == 0;
            loads[i].in_zone += kw_arg_same(loads[i].zone, loads[primary].zone);
        }
    }
    return loads;
}

/* Returns half of the amount by which the sum of squares falls if a primary moves between two hosts or zones. */
static int gain(unsigned from_count, unsigned to_count) {
    return (int)from_count - (int)to_count - 1;
}

bool kw_placement_choose(struct kw_placement_move *move, const struct kw_placement_node *nodes, unsigned count,
                         const char *zones) {
    struct load *loads = count_primaries(nodes, count, zones);
    int best_hosts = 0, best_zones = 0;
    bool found = false;
    for (unsigned i = 0; i < count; i++) {
        if (!nodes[i].eligible || nodes[i].primary < 0) continue;
        unsigned primary = (unsigned)nodes[i].primary;
        if (strcmp(nodes[i].host, nodes[primary].host) == 0) continue;

        const struct load *from = &loads[primary], *to = &loads[i];
        int host_gain = gain(from->on_host, to->on_host);
        int zone_gain = kw_arg_same(from->zone, to->zone) ? 0 : gain(from->in_zone, to->in_zone);
        if (host_gain < best_hosts) continue;
        if (host_gain == best_hosts && zone_gain <= best_zones) continue;

        best_hosts = host_gain;
        best_zones = zone_gain;
        found = true;
        *move = (struct kw_placement_move){.from = primary, .to = i, .for_zones = host_gain == 0};
        if (move->for_zones) {
            move->from_count = from->in_zone;
            move->to_count = to->in_zone;
        } else {
            move->from_count = from->on_host;
            move->to_count = to->on_host;
        }
    }
    kw_free(loads);
    return found;
}
