/*
 * KEYWAY FAMILY: how all proxies get other families (cluster/keyspace/family.h) at one moment. The table `families` has
 * a record for those in force, whose lines the proxies write and compare, and during a change one more:
 *
 *   change    a phase, and in the next lines the families to come
 *
 * The proxy that makes the change writes the phases, and asks after each whether all proxies agree. A proxy does when
 * it has done what the phase asks for (proxy/meta/families.h). The end is one group of writes: the new families are in
 * force, and the change is over. When the proxy that makes it falls silent, the leader takes the change back.
 *
 * A proxy that is cut off cannot agree, and may serve clients still. So the record of a proxy that fell silent without
 * a farewell leaves one here, `silent ID`, until that proxy is back, another one has its address, or PROXY REMOVE says
 * that it has ended.
 */
#include <string.h>

#include "base/base.h"
#include "raft/commands/features.h"
#include "raft/commands/proxies.h"
#include "raft/state/bytes.h"

enum { ABANDONED_MS = 5000 };

static const char in_force[] = "of-all-proxies", change[] = "change", silent[] = "silent ";

/* The change that the leader is supervising. */
struct supervision {
    uint64_t version;  /* 0: none */
    uint64_t asked_ms; /* when its proxy last polled it */
};

uint64_t kw_api_families_version(const struct kw_api *api) {
    struct kw_ptable_item item;
    return kw_api_lookup(api, KW_META_FAMILIES, in_force, &item) ? item.version : 0;
}

/* ---- proxies that fell silent */

void kw_api_families_lost(struct kw_api *api, const struct kw_ptable_item *proxy) {
    struct kw_str key = {0};
    struct kw_arg address = kw_api_proxy_address(proxy);
    kw_str_append_text(&key, silent);
    kw_str_append(&key, proxy->key, proxy->key_len);
    struct kw_record record =
        kw_api_record(KW_META_FAMILIES, (struct kw_arg){key.data, key.len}, &address, KW_EXPECT_ANY);
    kw_raft_node_submit(api->raft_node, &record, NULL, NULL);
    kw_str_deinit(&key);
}

/* The next record of a silent proxy. */
static bool next_silent(const struct kw_api *api, uint64_t *cursor, struct kw_ptable_item *item, struct kw_arg *id) {
    size_t prefix = sizeof(silent) - 1;
    while (kw_ptable_next(kw_api_table(api, KW_META_FAMILIES), cursor, item)) {
        if (item->key_len <= prefix || memcmp(item->key, silent, prefix) != 0) continue;
        *id = (struct kw_arg){(const char *)item->key + prefix, item->key_len - prefix};
        return true;
    }
    return false;
}

void kw_api_families_found(struct kw_api *api, const struct kw_arg *id, const struct kw_arg *address) {
    struct kw_ptable_item item;
    struct kw_arg other;
    uint64_t cursor = 0;
    while (next_silent(api, &cursor, &item, &other)) {
        bool same_address = address && kw_bytes_equal(address, item.value, item.value_len);
        if (!kw_bytes_equal(id, other.data, other.len) && !same_address) continue;
        kw_api_discard(api, KW_META_FAMILIES, (struct kw_arg){item.key, item.key_len}, item.version);
    }
}

/* ---- changes */

/* STATE id: the families in force and their version, the change and its version, and how many other proxies there are.
 */
static void handle_family_state(struct kw_api_call *call) {
    struct kw_ptable_item now, next;
    kw_api_lookup(call->api, KW_META_FAMILIES, in_force, &now);
    kw_api_lookup(call->api, KW_META_FAMILIES, change, &next);
    kw_str_resp_array(call->out, 5);
    kw_str_resp_int(call->out, (long long)now.version);
    kw_str_resp_bulk(call->out, now.value, now.value_len);
    kw_str_resp_int(call->out, (long long)next.version);
    kw_str_resp_bulk(call->out, next.value, next.value_len);
    kw_str_resp_int(call->out, (long long)kw_api_proxy_begins(call->api, &call->args[0]));
}

/* AGREED version: the proxies that do not agree to that phase of a change yet. */
static void handle_family_agreed(struct kw_api_call *call) {
    struct kw_api *api = call->api;
    struct kw_ptable_item item;
    struct kw_arg id;
    struct kw_api_list list = {0};
    struct supervision *supervision = kw_api_feature_state(api, &kw_families_feature);
    uint64_t version, cursor = 0;
    if (!kw_api_parse_u64(call, &call->args[0], &version)) return;
    if (!kw_api_lookup(api, KW_META_FAMILIES, change, &item) || item.version != version) {
        kw_str_resp_error(call->out, "CHANGED %.*s", item.value_len > 512 ? 512 : (int)item.value_len,
                          (const char *)item.value);
        return;
    }
    supervision->asked_ms = uv_now(api->loop);
    kw_api_proxies_disagree(api, version, &list);
    while (next_silent(api, &cursor, &item, &id)) {
        kw_api_list_printf(
            &list,
            "%.*s, which is unreachable but may still be serving clients (if it is permanently gone, run "
            "KEYWAY PROXY REMOVE %.*s on a metadata node)",
            (int)item.value_len, (const char *)item.value, (int)id.len, id.data);
    }
    kw_api_list_write(&list, call->out);
}

/* Takes back a change whose proxy does not ask any more. */
static void on_tick(struct kw_api *api) {
    struct supervision *supervision = kw_api_feature_state(api, &kw_families_feature);
    struct kw_ptable_item item;
    uint64_t now = uv_now(api->loop);
    if (!api->leading || !kw_api_lookup(api, KW_META_FAMILIES, change, &item)) {
        supervision->version = 0;
        return;
    }
    if (supervision->version != item.version) {
        supervision->version = item.version;
        supervision->asked_ms = now;
    }
    if (now - supervision->asked_ms < ABANDONED_MS) return;
    kw_api_discard(api, KW_META_FAMILIES, (struct kw_arg){change, sizeof(change) - 1}, item.version);
}

/* clang-format off */
static const struct kw_api_row rows[] = {
    {"keyway|family", -3, KW_API_GROUP, 0, NULL, 0, NULL, NULL},
    {"keyway|family|agreed", 4, KW_API_READ, KW_API_INSIST, handle_family_agreed, 0, "<version>", "Return the proxies that have not yet acknowledged a key family change."},
    {"keyway|family|state", 4, KW_API_READ, KW_API_INSIST, handle_family_state, 0, "<id>", "Return the active key families and any change in progress. Used by proxies."},
};
/* clang-format on */
const struct kw_api_feature kw_families_feature = {
    rows, KW_ARRAY_LEN(rows), sizeof(struct supervision), {[KW_API_ON_TICK] = on_tick}};
