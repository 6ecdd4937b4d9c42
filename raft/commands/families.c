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
#include "raft/api/api_internal.h"

enum { ABANDONED_MS = 5000 };

static const char in_force[] = "of-all-proxies", change[] = "change", silent[] = "silent ";

static const struct kw_ptable *table_of(const struct kw_api *api) {
    return kw_meta_state_table(kw_api_state(api), KW_META_FAMILIES);
}

static bool find(const struct kw_api *api, const char *key, struct kw_ptable_item *item) {
    *item = (struct kw_ptable_item){.value = ""};
    return kw_ptable_get(table_of(api), key, strlen(key), item);
}

static struct kw_record record_of(enum kw_record_type type, const void *key, size_t key_len, uint64_t expect) {
    return (struct kw_record){
        .type = type, .table = KW_META_FAMILIES, .expect = expect, .key = key, .key_len = key_len};
}

uint64_t kw_api_families_version(const struct kw_api *api) {
    struct kw_ptable_item item;
    return find(api, in_force, &item) ? item.version : 0;
}

/* ---- proxies that fell silent */

void kw_api_families_lost(struct kw_api *api, const struct kw_ptable_item *proxy) {
    struct kw_str key = {0};
    const char *at = proxy->value;
    struct kw_arg address = kw_api_word(&at, at + proxy->value_len);
    kw_str_append_text(&key, silent);
    kw_str_append(&key, proxy->key, proxy->key_len);
    struct kw_record record = record_of(KW_RECORD_PUT, key.data, key.len, KW_EXPECT_ANY);
    record.value = address.data;
    record.value_len = address.len;
    kw_raft_node_submit(api->raft_node, &record, NULL, NULL);
    kw_str_deinit(&key);
}

/* The next record of a silent proxy. */
static bool next_silent(const struct kw_api *api, uint64_t *cursor, struct kw_ptable_item *item, struct kw_arg *id) {
    size_t prefix = sizeof(silent) - 1;
    while (kw_ptable_next(table_of(api), cursor, item)) {
        if (item->key_len <= prefix || memcmp(item->key, silent, prefix) != 0) continue;
        *id = (struct kw_arg){(const char *)item->key + prefix, item->key_len - prefix};
        return true;
    }
    return false;
}

static bool is_same(const struct kw_arg *a, const void *bytes, size_t len) {
    return a->len == len && memcmp(a->data, bytes, len) == 0;
}

void kw_api_families_found(struct kw_api *api, const struct kw_arg *id, const struct kw_arg *address) {
    struct kw_ptable_item item;
    struct kw_arg other;
    uint64_t cursor = 0;
    while (next_silent(api, &cursor, &item, &other)) {
        if (!is_same(id, other.data, other.len) && !(address && is_same(address, item.value, item.value_len))) continue;
        struct kw_record record = record_of(KW_RECORD_DELETE, item.key, item.key_len, item.version);
        kw_raft_node_submit(api->raft_node, &record, NULL, NULL);
    }
}

/* ---- changes */

/* STATE id: the families in force and their version, the change and its version, and how many other proxies there are.
 */
void kw_api_family_state(struct kw_api_call *call) {
    struct kw_ptable_item now, next;
    find(call->api, in_force, &now);
    find(call->api, change, &next);
    kw_str_resp_array(call->out, 5);
    kw_str_resp_int(call->out, (long long)now.version);
    kw_str_resp_bulk(call->out, now.value, now.value_len);
    kw_str_resp_int(call->out, (long long)next.version);
    kw_str_resp_bulk(call->out, next.value, next.value_len);
    kw_str_resp_int(call->out, (long long)kw_api_proxy_begins(call->api, &call->args[0]));
}

/* AGREED version: the proxies that do not agree to that phase of a change yet. */
void kw_api_family_agreed(struct kw_api_call *call) {
    struct kw_api *api = call->api;
    struct kw_ptable_item item;
    struct kw_arg id;
    struct kw_str list = {0};
    uint64_t version, cursor = 0;
    if (!kw_api_u64(&call->args[0], &version)) {
        kw_str_resp_error(call->out, "ERR value is not an integer or out of range");
        return;
    }
    if (!find(api, change, &item) || item.version != version) {
        kw_str_resp_error(call->out, "CHANGED %.*s", item.value_len > 512 ? 512 : (int)item.value_len,
                          (const char *)item.value);
        return;
    }
    api->family_asked_ms = uv_now(api->loop);
    size_t count = kw_api_proxies_disagree(api, version, &list);
    while (next_silent(api, &cursor, &item, &id)) {
        struct kw_str text = {0};
        kw_str_printf(&text,
                      "%.*s, which is unreachable but may still be serving clients (if it is permanently gone, run "
                      "KEYWAY PROXY REMOVE %.*s on a metadata node)",
                      (int)item.value_len, (const char *)item.value, (int)id.len, id.data);
        kw_str_resp_bulk(&list, text.data, text.len);
        kw_str_deinit(&text);
        count++;
    }
    kw_str_resp_array(call->out, count);
    if (list.len) kw_str_append(call->out, list.data, list.len);
    kw_str_deinit(&list);
}

/* Takes back a change whose proxy does not ask any more. */
void kw_api_families_tick(struct kw_api *api) {
    struct kw_ptable_item item;
    uint64_t now = uv_now(api->loop);
    if (!api->leading || !find(api, change, &item)) {
        api->family_change = 0;
        return;
    }
    if (api->family_change != item.version) {
        api->family_change = item.version;
        api->family_asked_ms = now;
    }
    if (now - api->family_asked_ms < ABANDONED_MS) return;
    struct kw_record record = record_of(KW_RECORD_DELETE, change, sizeof(change) - 1, item.version);
    kw_raft_node_submit(api->raft_node, &record, NULL, NULL);
}
