/*
 * KEYWAY FAMILY: switches all proxies to new key families (cluster/keyspace/family.h) atomically. The `families` table
 * has a record for the active families, which the proxies write and compare, and a second one during a change:
 *
 *   change    the phase, followed by the new families, one per line
 *
 * The coordinating proxy writes each phase, then polls until all proxies have acknowledged it (proxy/meta/families.h).
 * It commits with one group of writes that activates the new families and deletes the change. If the coordinator stops
 * polling, the leader rolls the change back.
 *
 * A partitioned proxy cannot acknowledge, but may still serve clients. Whenever a registration expires, the leader
 * therefore writes the record `expired`, which blocks changes. The coordinator deletes it after it has revoked the
 * leases of all unregistered proxies (proxy/meta/family_lease.c).
 */
#include "base/base.h"
#include "cluster/keyspace/family.h"
#include "raft/commands/features.h"
#include "raft/commands/proxies.h"

enum { ABANDONED_MS = 5000 };

static const char active_key[] = KW_FAMILIES_ROW, change_key[] = KW_FAMILIES_CHANGE,
                  expired_key[] = KW_FAMILIES_EXPIRED;

/* The change that the leader is supervising. */
struct supervision {
    uint64_t version;   /* 0: none */
    uint64_t polled_ms; /* when its proxy last polled it */
};

uint64_t kw_api_families_version(const struct kw_api *api) {
    struct kw_ptable_item item;
    return kw_api_lookup(api, KW_META_FAMILIES, active_key, &item) ? item.version : 0;
}

bool kw_api_families_record_expiry(struct kw_api *api, const struct kw_ptable_item *proxy) {
    struct kw_arg address = kw_api_proxy_address(proxy);
    struct kw_record record = kw_api_record(KW_META_FAMILIES, kw_arg_of(expired_key), &address, KW_EXPECT_ANY);
    return kw_raft_node_submit(api->raft_node, &record, NULL, NULL) == 0;
}

/* ---- changes */

/* STATE id: returns the active families, the pending change, their versions, and the number of other proxies. */
static void handle_family_state(struct kw_api_call *call) {
    struct kw_ptable_item active, next;
    kw_api_lookup(call->api, KW_META_FAMILIES, active_key, &active);
    kw_api_lookup(call->api, KW_META_FAMILIES, change_key, &next);
    kw_str_resp_array(call->out, 5);
    kw_str_resp_int(call->out, (long long)active.version);
    kw_str_resp_bulk(call->out, active.value, active.value_len);
    kw_str_resp_int(call->out, (long long)next.version);
    kw_str_resp_bulk(call->out, next.value, next.value_len);
    kw_str_resp_int(call->out, (long long)kw_api_proxy_starting(call->api, &call->args[0]));
}

/*
 * AGREED version: returns the proxies that have not acknowledged that phase yet, or else any expiry as an error. That
 * has the version of the record, or 0 if a proxy has crashed and restarted, and its old registration is about to
 * expire.
 */
static void handle_family_agreed(struct kw_api_call *call) {
    struct kw_api *api = call->api;
    struct kw_ptable_item item;
    struct kw_api_list list = {0};
    struct supervision *supervision = kw_api_feature_state(api, &kw_families_feature);
    uint64_t version;
    if (!kw_api_parse_u64(call, &call->args[0], &version)) return;
    if (!kw_api_lookup(api, KW_META_FAMILIES, change_key, &item) || item.version != version) {
        kw_str_resp_error(call->out, "CHANGED %.*s", item.value_len > 512 ? 512 : (int)item.value_len,
                          (const char *)item.value);
        return;
    }
    supervision->polled_ms = uv_now(api->loop);
    bool expiring = kw_api_proxies_list_unacked(api, version, &list);
    if (list.count == 0 && expiring)
        kw_str_resp_error(call->out, "EXPIRED 0");
    else if (list.count == 0 && kw_api_lookup(api, KW_META_FAMILIES, expired_key, &item))
        kw_str_resp_error(call->out, "EXPIRED %llu", (unsigned long long)item.version);
    else
        kw_api_list_write(&list, call->out);
}

/* Rolls back a change whose coordinator has stopped polling. */
static void on_tick(struct kw_api *api) {
    struct supervision *supervision = kw_api_feature_state(api, &kw_families_feature);
    struct kw_ptable_item item;
    uint64_t now = uv_now(api->loop);
    if (!api->leading || !kw_api_lookup(api, KW_META_FAMILIES, change_key, &item)) {
        supervision->version = 0;
        return;
    }
    if (supervision->version != item.version) {
        supervision->version = item.version;
        supervision->polled_ms = now;
    }
    if (now - supervision->polled_ms < ABANDONED_MS) return;
    kw_api_discard(api, KW_META_FAMILIES, (struct kw_arg){change_key, sizeof(change_key) - 1}, item.version);
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|family", -3, KW_API_GROUP, 0, NULL, 0, NULL, NULL},
    {"keyway|family|agreed", 4, KW_API_READ, KW_API_LEADER_ONLY, handle_family_agreed, 0, "<version>", "Return the proxies that have not yet acknowledged a key family change."},
    {"keyway|family|state", 4, KW_API_READ, KW_API_LEADER_ONLY, handle_family_state, 0, "<id>", "Return the active key families and any change in progress. Used by proxies."},
};
/* clang-format on */
const struct kw_api_feature kw_families_feature = {
    commands, KW_ARRAY_LEN(commands), sizeof(struct supervision), {[KW_API_ON_TICK] = on_tick}};
