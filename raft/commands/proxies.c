/*
 * KEYWAY PROXIES and PROXY: the registered proxies. A proxy registers every five seconds; the log gets a record only
 * when something changed: "address version workers map_version settings" (settings: see cluster_config.c). Only the
 * leader knows, by its own clock, when each proxy was last heard; after 30 s of silence it deletes the record. A new
 * leader counts from the start of its leadership.
 */
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/error.h"
#include "base/table.h"
#include "raft/api/api_internal.h"

enum { SILENCE_MAX_MS = 30 * 1000, LATELY_MS = 7 * 1000, DELETES_A_TICK = 256, TEXT_MAX = 256 };

struct heard {
    struct kw_table_node node;
    uint64_t at_ms;
    uint64_t fenced;  /* version of the failover whose old primary it does not use any more */
    uint64_t flushed; /* version of the last flush of scripts that it has carried out */
    uint64_t agreed;  /* version of the phase of a change of families that it has gone along with */
    bool begins;      /* it has read the families, and may not be registered yet */
    bool spoke;       /* has registered with this leader; else at_ms is the start of the leadership */
    size_t id_len;
    char id[];
};

static struct heard *heard_find(struct kw_api *api, const void *id, size_t len) {
    struct kw_table_node *node = kw_table_find(&api->heard, id, len);
    return node ? KW_CONTAINER_OF(node, struct heard, node) : NULL;
}

static struct heard *heard_get(struct kw_api *api, const void *id, size_t len) {
    struct heard *one = heard_find(api, id, len);
    if (one) return one;
    one = kw_calloc(1, sizeof(*one) + len);
    memcpy(one->id, id, len);
    one->id_len = len;
    one->at_ms = uv_now(api->loop);
    kw_table_add(&api->heard, &one->node, one->id, len);
    return one;
}

static void heard_drop(struct kw_api *api, struct heard *one) {
    kw_table_remove(&api->heard, &one->node);
    kw_free(one);
}

/* ---- silence */

/* Forgets when proxies without a record were heard; without `unless_in`, all of them. */
static void forget(struct kw_api *api, const struct kw_ptable *unless_in) {
    struct kw_table_node *next;
    for (struct kw_table_node *node = kw_table_next(&api->heard, NULL); node; node = next) {
        struct heard *one = KW_CONTAINER_OF(node, struct heard, node);
        struct kw_ptable_item item;
        next = kw_table_next(&api->heard, node);
        if (!unless_in || !kw_ptable_get(unless_in, one->id, one->id_len, &item)) heard_drop(api, one);
    }
}

static struct kw_arg address_of(const struct kw_ptable_item *proxy) {
    const char *at = proxy->value;
    return kw_api_word(&at, at + proxy->value_len);
}

/* The proxy that has taken the place of this one, at its address; NULL: none. */
static const struct heard *successor(const struct kw_api *api, const struct kw_ptable_item *proxy) {
    const struct kw_ptable *table = kw_meta_state_table(kw_api_state(api), KW_META_PROXIES);
    const struct heard *own = heard_find((struct kw_api *)api, proxy->key, proxy->key_len);
    struct kw_arg address = address_of(proxy);
    struct kw_ptable_item other;
    uint64_t cursor = 0;
    while (kw_ptable_next(table, &cursor, &other)) {
        struct kw_arg its = address_of(&other);
        const struct heard *one = heard_find((struct kw_api *)api, other.key, other.key_len);
        if (one && one != own && one->spoke && (!own || one->at_ms > own->at_ms) && its.len == address.len &&
            memcmp(its.data, address.data, its.len) == 0) {
            return one;
        }
    }
    return NULL;
}

static void delete_silent(struct kw_api *api, const struct kw_ptable_item *item) {
    struct kw_record record = {
        .type = KW_RECORD_DELETE,
        .table = KW_META_PROXIES,
        .expect = item->version,
        .key = item->key,
        .key_len = item->key_len,
    };
    if (!successor(api, item)) kw_api_families_lost(api, item);
    /* Should the proxy register meanwhile, the version differs from `expect` and the record stays. */
    kw_raft_node_submit(api->raft_node, &record, NULL, NULL);
}

void kw_api_proxies_tick(struct kw_api *api) {
    if (!api->leading) return;
    const struct kw_ptable *table = kw_meta_state_table(kw_api_state(api), KW_META_PROXIES);
    struct kw_ptable_item item;
    uint64_t cursor = 0, now = uv_now(api->loop);
    unsigned deletes = 0;
    while (deletes < DELETES_A_TICK && kw_ptable_next(table, &cursor, &item)) {
        struct heard *one = heard_get(api, item.key, item.key_len);
        uint64_t silent_ms = now - one->at_ms;
        /* One that has crashed and was started again must not hold up failovers for half a minute. */
        if (silent_ms < LATELY_MS || (silent_ms < SILENCE_MAX_MS && !successor(api, &item))) continue;
        delete_silent(api, &item);
        deletes++;
    }
    if (api->heard.count > kw_ptable_count(table)) forget(api, table);
}

void kw_api_proxies_role(struct kw_api *api) {
    bool leads = kw_raft_node_role(api->raft_node) == KW_ROLE_LEADER;
    if (leads == api->leading) return;
    api->leading = leads;
    forget(api, NULL);
    kw_api_proxies_tick(api);
}

void kw_api_proxies_deinit(struct kw_api *api) {
    forget(api, NULL);
    kw_table_deinit(&api->heard);
}

/* ---- fences */

bool kw_api_proxies_are_fenced(const struct kw_api *api, uint64_t version) {
    const struct kw_ptable *table = kw_meta_state_table(kw_api_state(api), KW_META_PROXIES);
    struct kw_ptable_item item;
    uint64_t cursor = 0;
    while (kw_ptable_next(table, &cursor, &item)) {
        struct kw_table_node *node = kw_table_find(&api->heard, item.key, item.key_len);
        if (!node || KW_CONTAINER_OF(node, struct heard, node)->fenced != version) return false;
    }
    return true;
}

/* ---- flushes of scripts */

bool kw_api_proxies_have_flushed(const struct kw_api *api, uint64_t version) {
    const struct kw_ptable *table = kw_meta_state_table(kw_api_state(api), KW_META_PROXIES);
    struct kw_ptable_item item;
    uint64_t cursor = 0;
    while (kw_ptable_next(table, &cursor, &item)) {
        const struct heard *one = heard_find((struct kw_api *)api, item.key, item.key_len);
        if (!one || (one->flushed < version && uv_now(api->loop) - one->at_ms < LATELY_MS)) return false;
    }
    return true;
}

/* ---- changes of families */

size_t kw_api_proxy_begins(struct kw_api *api, const struct kw_arg *id) {
    const struct kw_ptable *table = kw_meta_state_table(kw_api_state(api), KW_META_PROXIES);
    struct kw_ptable_item item;
    heard_get(api, id->data, id->len)->begins = true;
    return kw_ptable_count(table) - kw_ptable_get(table, id->data, id->len, &item);
}

static void put_text(struct kw_str *list, const struct kw_arg *who, const char *what) {
    struct kw_str text = {0};
    kw_str_printf(&text, "%.*s%s", (int)who->len, who->data, what);
    kw_str_resp_bulk(list, text.data, text.len);
    kw_str_deinit(&text);
}

size_t kw_api_proxies_disagree(struct kw_api *api, uint64_t version, struct kw_str *list) {
    const struct kw_ptable *table = kw_meta_state_table(kw_api_state(api), KW_META_PROXIES);
    struct kw_ptable_item item;
    uint64_t cursor = 0;
    size_t count = 0;
    while (kw_ptable_next(table, &cursor, &item)) {
        const struct heard *one = heard_find(api, item.key, item.key_len), *next = successor(api, &item);
        if ((one && one->agreed == version) || (next && next->agreed == version)) continue;
        struct kw_arg address = address_of(&item);
        put_text(list, &address, "");
        count++;
    }
    for (struct kw_table_node *node = kw_table_next(&api->heard, NULL); node; node = kw_table_next(&api->heard, node)) {
        const struct heard *one = KW_CONTAINER_OF(node, struct heard, node);
        if (!one->begins || one->agreed == version || kw_ptable_get(table, one->id, one->id_len, &item)) continue;
        struct kw_arg id = {one->id, one->id_len};
        put_text(list, &id, ", which is starting");
        count++;
    }
    return count;
}

/* ---- what proxies acknowledge: id version */

/* The leader notes the version in the proxy's `member`, a uint64_t of struct heard. True: it was noted. */
static bool acknowledge(struct kw_api_call *call, size_t member) {
    uint64_t version;
    if (!kw_api_u64(&call->args[1], &version)) {
        kw_str_resp_error(call->out, "ERR value is not an integer or out of range");
    } else if (kw_raft_node_role(call->api->raft_node) != KW_ROLE_LEADER) {
        kw_api_outcome(call->api, call->out, KW_ENOTLEADER);
    } else {
        struct heard *one = heard_get(call->api, call->args[0].data, call->args[0].len);
        memcpy((char *)one + member, &version, sizeof(version));
        kw_str_resp_simple(call->out, "OK");
        return true;
    }
    return false;
}

void kw_api_proxy_fenced(struct kw_api_call *call) {
    if (acknowledge(call, offsetof(struct heard, fenced))) kw_failover_update(call->api->failover);
}

void kw_api_proxy_flushed(struct kw_api_call *call) {
    if (acknowledge(call, offsetof(struct heard, flushed))) kw_api_scripts_acknowledged(call->api);
}

void kw_api_proxy_agrees(struct kw_api_call *call) {
    acknowledge(call, offsetof(struct heard, agreed));
}

/* ---- PROXIES */

static long long number_of(struct kw_arg word) {
    long long value;
    return kw_api_int(&word, &value) ? value : 0;
}

void kw_api_proxies(struct kw_api_call *call) {
    struct kw_api *api = call->api;
    const struct kw_ptable *table = kw_meta_state_table(kw_api_state(api), KW_META_PROXIES);
    struct kw_ptable_item item;
    uint64_t cursor = 0, now = uv_now(api->loop);
    kw_str_resp_array(call->out, kw_ptable_count(table));
    while (kw_ptable_next(table, &cursor, &item)) {
        const char *at = item.value, *end = at + item.value_len;
        struct kw_arg address = kw_api_word(&at, end), version = kw_api_word(&at, end);
        struct kw_arg workers = kw_api_word(&at, end), map_version = kw_api_word(&at, end);
        struct heard *one = api->leading ? heard_find(api, item.key, item.key_len) : NULL;
        kw_str_resp_map(call->out, call->resp, 6);
        kw_api_pair_bulk(call->out, "id", item.key, item.key_len);
        kw_api_pair_bulk(call->out, "address", address.data, address.len);
        kw_api_pair_bulk(call->out, "version", version.data, version.len);
        kw_api_pair_int(call->out, "workers", number_of(workers));
        kw_api_pair_int(call->out, "map_version", number_of(map_version));
        kw_api_pair_int(call->out, "idle_ms", one && one->spoke ? (long long)(now - one->at_ms) : -1);
    }
}

/* ---- PROXY REGISTER, REMOVE */

static bool is_word(const struct kw_arg *arg) {
    for (size_t i = 0; i < arg->len; i++) {
        if (arg->data[i] <= ' ' || arg->data[i] > '~') return false;
    }
    return arg->len > 0 && arg->len <= TEXT_MAX;
}

static bool proxy_table(struct kw_api_call *call, struct kw_api_table *table, const struct kw_arg *id) {
    static const struct kw_arg name = {"proxies", 7};
    if (!is_word(id)) {
        kw_str_resp_error(call->out, "ERR the proxy ID must be printable text without spaces");
        return false;
    }
    return kw_api_table_find(call->out, &name, table) && kw_api_table_fits(call->out, table, id, NULL);
}

/* REGISTER id address version workers map_version */
void kw_api_proxy_register(struct kw_api_call *call) {
    struct kw_api *api = call->api;
    struct kw_api_table table;
    const struct kw_arg *id = &call->args[0];
    uint64_t workers, map_version;
    if (!proxy_table(call, &table, id)) return;
    if (call->arg_count > 6) {
        kw_api_syntax(call);
        return;
    }
    if (!is_word(&call->args[1]) || !is_word(&call->args[2])) {
        kw_str_resp_error(call->out, "ERR the address and version must be printable text without spaces");
        return;
    }
    if (!kw_api_u64(&call->args[3], &workers) || !kw_api_u64(&call->args[4], &map_version)) {
        kw_str_resp_error(call->out, "ERR value is not an integer or out of range");
        return;
    }
    if (kw_raft_node_role(api->raft_node) != KW_ROLE_LEADER) {
        kw_api_outcome(api, call->out, KW_ENOTLEADER);
        return;
    }
    struct kw_str value = {0};
    struct kw_ptable_item item;
    kw_str_printf(&value, "%.*s %.*s %llu %llu", (int)call->args[1].len, call->args[1].data, (int)call->args[2].len,
                  call->args[2].data, (unsigned long long)workers, (unsigned long long)map_version);
    if (call->arg_count == 6 && call->args[5].len) {
        kw_str_append(&value, " ", 1);
        kw_str_append(&value, call->args[5].data, call->args[5].len);
    }
    struct kw_arg whole = {value.data, value.len};
    if (!kw_api_table_fits(call->out, &table, id, &whole)) {
        kw_str_deinit(&value);
        return;
    }
    struct heard *one = heard_get(api, id->data, id->len);
    one->at_ms = uv_now(api->loop);
    one->spoke = true;
    bool known = kw_ptable_get(kw_meta_state_table(kw_api_state(api), KW_META_PROXIES), id->data, id->len, &item);
    if (!known) kw_api_families_found(api, id, &call->args[1]);
    if (known && item.value_len == value.len && memcmp(item.value, value.data, value.len) == 0) {
        kw_str_resp_simple(call->out, "OK");
    } else {
        struct kw_record record = {
            .type = KW_RECORD_PUT,
            .table = KW_META_PROXIES,
            .expect = KW_EXPECT_ANY,
            .key = id->data,
            .key_len = id->len,
            .value = value.data,
            .value_len = value.len,
        };
        kw_api_submit(call, &record, kw_api_answer_ok);
    }
    kw_str_deinit(&value);
}

void kw_api_proxy_remove(struct kw_api_call *call) {
    struct kw_api_table table;
    const struct kw_arg *id = &call->args[0];
    if (!proxy_table(call, &table, id)) return;
    kw_api_families_found(call->api, id, NULL);
    struct kw_record record = {
        .type = KW_RECORD_DELETE,
        .table = KW_META_PROXIES,
        .expect = KW_EXPECT_ANY,
        .key = id->data,
        .key_len = id->len,
    };
    kw_api_submit(call, &record, kw_api_answer_deleted);
}
