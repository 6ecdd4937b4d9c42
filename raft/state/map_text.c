/* Formats the slot map as a CLUSTER NODES reply, so that the topology parser can read maps too. */
#include "base/alloc.h"
#include "base/error.h"
#include "base/log.h"
#include "raft/state/map.h"

/* Consecutive slots with the same owner. */
struct run {
    unsigned first, last;
    int next; /* the owner's next run, or -1 */
};

/* Returns all owned runs, and sets `*head` to each node's first run. The caller frees both arrays. */
static struct run *find_runs(const struct kw_map *map, int **head) {
    struct run *runs = kw_malloc(KW_SLOT_COUNT * sizeof(*runs));
    int count = 0;
    *head = kw_malloc(map->node_count * sizeof(**head));
    for (unsigned i = 0; i < map->node_count; i++) (*head)[i] = -1;
    for (unsigned end = KW_SLOT_COUNT, slot; end > 0; end = slot) { /* backward, so the lists are ascending */
        int owner = map->owner[end - 1];
        for (slot = end - 1; slot > 0 && map->owner[slot - 1] == owner;) slot--;
        if (owner < 0) continue;
        runs[count] = (struct run){slot, end - 1, (*head)[owner]};
        (*head)[owner] = count++;
    }
    return runs;
}

static void write_slots(struct kw_str *out, const struct run *runs, int nth) {
    for (; nth >= 0; nth = runs[nth].next) {
        kw_str_printf(out, " %u", runs[nth].first);
        if (runs[nth].last > runs[nth].first) kw_str_printf(out, "-%u", runs[nth].last);
    }
}

void kw_map_nodes_text(struct kw_str *out, const struct kw_map *map, unsigned self) {
    int *head;
    struct run *runs = find_runs(map, &head);
    for (unsigned i = 0; i < map->node_count; i++) {
        const struct kw_map_node *node = &map->nodes[i];
        bool follows = !node->primary && node->primary_index >= 0;
        unsigned bus = node->port + 10000 <= UINT16_MAX ? node->port + 10000 : 0;
        kw_str_printf(out, "%s %s:%u@%u %s%s%s", node->id, node->host, node->port, bus, i == self ? "myself," : "",
                      node->primary ? "master" : "slave", node->failed ? ",fail" : "");
        if (follows && node->sync) kw_str_printf(out, ",%s", kw_sync_name(node->sync));
        kw_str_printf(out, " %s 0 0 %llu connected", follows ? map->nodes[node->primary_index].id : "-",
                      (unsigned long long)node->config_epoch);
        write_slots(out, runs, head[i]);
        kw_str_append_text(out, "\n");
    }
    kw_free(runs);
    kw_free(head);
}

struct kw_topo_view *kw_map_view(const struct kw_map *map) {
    struct kw_topo_view *view = NULL;
    struct kw_str text = {0};
    if (map->version == 0 || map->node_count == 0) return NULL;
    kw_map_nodes_text(&text, map, 0);
    /* Pass the node's own address, so that the parser substitutes nothing. */
    int err = kw_topo_view_parse(&view, text.data, text.len, map->nodes[0].host);
    if (err) {
        kw_log(KW_LOG_WARNING,
               "metadata: Cannot use slot map version %llu: %s. Reading the topology from the Redis nodes instead. "
               "Check that the proxy and the metadata service run compatible versions.",
               (unsigned long long)map->version, kw_error_text(err));
    }
    kw_str_deinit(&text);
    return view;
}
