/*
 * Lists the exceptions to the guarantee that no automatic failover loses an acknowledged write. Most of them can be
 * deliberate, as in a cache or a development cluster. So they are no warnings, which would raise an alert.
 */
#include "meta/status/durability.h"

#include "base/alloc.h"
#include "base/safety_times.h"
#include "cluster/failover/in_sync.h"
#include "meta/api/address.h"
#include "meta/api/list.h"
#include "meta/failover/failover.h"
#include "meta/failover/policy.h"
#include "meta/state/proxy_record.h"

enum { LISTED_MAX = 4 }; /* addresses per message; the rest are counted */

/* The processes that one message is about. */
struct subjects {
    struct kw_str addresses;
    unsigned count;
};

struct gaps {
    struct kw_api_list list;
    int resp;
};

static void add_subject(struct subjects *subjects, struct kw_arg address) {
    if (subjects->count++ >= LISTED_MAX) return;
    kw_str_printf(&subjects->addresses, "%s%.*s", subjects->count > 1 ? ", " : "", (int)address.len, address.data);
}

static void add_gap(struct gaps *gaps, const char *kind, const char *text) {
    kw_str_resp_map(&gaps->list.items, gaps->resp, 2);
    kw_str_resp_named_text(&gaps->list.items, "kind", kind);
    kw_str_resp_named_text(&gaps->list.items, "text", text);
    gaps->list.count++;
}

/* Adds "`before` ADDRESSES`after`" if there are any, and frees them. */
static void add_gap_about(struct gaps *gaps, const char *kind, const char *before, struct subjects *subjects,
                          const char *after) {
    if (subjects->count == 0) return;
    struct kw_str text = {0};
    kw_str_printf(&text, "%s %s", before, subjects->addresses.data);
    if (subjects->count > LISTED_MAX) kw_str_printf(&text, " and %u more", subjects->count - LISTED_MAX);
    kw_str_append_text(&text, after);
    add_gap(gaps, kind, text.data);
    kw_str_deinit(&text);
    kw_str_deinit(&subjects->addresses);
}

static void check_shards(const struct kw_api *api, struct gaps *gaps) {
    const struct kw_map *map = kw_api_slot_map(api);
    struct subjects alone = {0}, unleased = {0};
    unsigned *slots = kw_map_slot_counts(map);
    bool *has_member = kw_calloc(map->node_count, sizeof(*has_member));
    for (const struct kw_map_node *node = map->nodes; node < map->nodes + map->node_count; node++) {
        if (node->sync == KW_SYNC_IN && node->primary_index >= 0) has_member[node->primary_index] = true;
    }

    for (unsigned i = 0; i < map->node_count; i++) {
        if (slots[i] == 0) continue;
        const struct kw_probe *probe = kw_failover_node_probe(api->failover, map->nodes[i].id);
        bool has_lease = probe != NULL && probe->info.lease != KW_LEASE_OFF;
        if (has_member[i] && has_lease) continue;
        struct kw_api_address address = kw_api_address_of_node(&map->nodes[i]);
        add_subject(has_member[i] ? &unleased : &alone, kw_arg_of(address.text));
    }
    kw_free(has_member);
    kw_free(slots);

    add_gap_about(gaps, "one-copy", "No replica is in sync with", &alone,
                  ". Writes there have only one copy, and are lost with that node's disk. Add or restart a replica.");
    add_gap_about(gaps, "no-lease", "No lease is known for", &unleased,
                  ". Writes there do not wait for a replica, so a failover can lose them. Load the Keyway module on "
                  "every node of the shard, and allow the metadata service the commands that a failover needs.");
}

static void check_max_loss(const struct kw_api *api, struct gaps *gaps) {
    long long setting = api->options.settings->failover_max_loss_s;
    if (kw_in_sync_is_lossless(kw_failover_policy_max_loss_s(kw_api_state(api), setting))) return;

    struct kw_str text = {0};
    kw_str_printf(&text,
                  "'failover-max-loss' is %lld, so an automatic failover may promote a replica that lacks acknowledged "
                  "writes. Unless this is a cache, set it to %d on every metadata node.",
                  setting, KW_SYNC_LOSS_S);
    add_gap(gaps, "max-loss", text.data);
    kw_str_deinit(&text);
}

static void check_proxies(const struct kw_api *api, struct gaps *gaps) {
    struct subjects opted_out = {0}, old = {0};
    struct kw_pages_table_item proxy;
    for (uint64_t cursor = 0; kw_pages_table_next(kw_api_table(api, KW_META_PROXIES), &cursor, &proxy);) {
        enum kw_proxy_writes writes = kw_proxy_record_writes(&proxy);
        if (writes == KW_PROXY_WRITES_DURABLE) continue;
        add_subject(writes == KW_PROXY_WRITES_ASYNC ? &opted_out : &old, kw_api_address_of_proxy(&proxy));
    }
    add_gap_about(gaps, "opted-out", "'durable off' applies to some or all writes through", &opted_out,
                  ". A failover can lose the last 2 seconds of those. Unless they are for a cache, remove 'off' from "
                  "the proxy's setting, its users and the key families.");
    add_gap_about(gaps, "old-proxy", "Release 0.2 of the proxy still runs on", &old,
                  ". Unless 'durable' is set there, a failover can lose the last 2 seconds of its writes. Finish the "
                  "upgrade.");
}

void kw_status_durability_write_gaps(const struct kw_api *api, struct kw_str *out, int resp) {
    struct gaps gaps = {.resp = resp};
    if (kw_api_slot_map(api)->node_count == 0) {
        add_gap(&gaps, "unattached",
                "No cluster is attached, so writes do not wait for a replica, and a failover can lose them. By "
                "default, order and atomicity hold only within a slot. Run "
                "`keyway-cli attach HOST:PORT`.");
    } else {
        check_shards(api, &gaps);
        check_max_loss(api, &gaps);
        check_proxies(api, &gaps);
    }
    kw_api_list_write(&gaps.list, out);
}
