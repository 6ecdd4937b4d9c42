/*
 * KEYWAY PROXIES and PROXY: the registered proxies. A proxy registers every five seconds; the log gets a record only
 * when something changed: "address version workers map_version settings" (settings: see cluster_config.c). Only the
 * leader knows, by its own clock, when each proxy was last heard; after 30 s of silence it deletes the record. A new
 * leader counts from the start of its leadership.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/table.h"
#include "raft/commands/features.h"
#include "raft/commands/proxies.h"
#include "raft/state/bytes.h"

enum { SILENCE_MAX_MS = 30 * 1000, LATELY_MS = 7 * 1000, DELETES_A_TICK = 256, TEXT_MAX = 256 };

struct heard {
    struct kw_table_node node;
    uint64_t at_ms;
    uint64_t acks[KW_PROXY_ACK_COUNT]; /* versions */
    bool begins;                       /* it has read the families, and may not be registered yet */
    bool spoke;                        /* has registered with this leader; else at_ms is the start of the leadership */
    size_t id_len;
    char id[];
};

static struct kw_table *heard_table(const struct kw_api *api) {
    return kw_api_feature_state(api, &kw_proxies_feature);
}

static struct heard *heard_find(const struct kw_api *api, const void *id, size_t len) {
    struct kw_table_node *node = kw_table_find(heard_table(api), id, len);
    return node ? KW_CONTAINER_OF(node, struct heard, node) : NULL;
}

static struct heard *heard_get(struct kw_api *api, const void *id, size_t len) {
    struct heard *one = heard_find(api, id, len);
    if (one) return one;
    one = kw_calloc(1, sizeof(*one) + len);
    memcpy(one->id, id, len);
    one->id_len = len;
    one->at_ms = uv_now(api->loop);
    kw_table_add(heard_table(api), &one->node, one->id, len);
    return one;
}

static void heard_drop(struct kw_api *api, struct heard *one) {
    kw_table_remove(heard_table(api), &one->node);
    kw_free(one);
}

/* ---- silence */

/* Forgets when proxies without a record were heard; without `unless_in`, all of them. */
static void forget(struct kw_api *api, const struct kw_ptable *unless_in) {
    struct kw_table_node *next;
    for (struct kw_table_node *node = kw_table_next(heard_table(api), NULL); node; node = next) {
        struct heard *one = KW_CONTAINER_OF(node, struct heard, node);
        struct kw_ptable_item item;
        next = kw_table_next(heard_table(api), node);
        if (!unless_in || !kw_ptable_get(unless_in, one->id, one->id_len, &item)) heard_drop(api, one);
    }
}

/* The proxy that has taken the place of this one, at its address; NULL: none. */
static const struct heard *successor(const struct kw_api *api, const struct kw_ptable_item *proxy) {
    const struct kw_ptable *table = kw_api_table(api, KW_META_PROXIES);
    const struct heard *own = heard_find(api, proxy->key, proxy->key_len);
    struct kw_arg address = kw_api_proxy_address(proxy);
    struct kw_ptable_item other;
    uint64_t cursor = 0;
    while (kw_ptable_next(table, &cursor, &other)) {
        struct kw_arg its = kw_api_proxy_address(&other);
        const struct heard *one = heard_find(api, other.key, other.key_len);
        if (!one || one == own || !one->spoke || (own && one->at_ms <= own->at_ms)) continue;
        if (kw_bytes_equal(&address, its.data, its.len)) return one;
    }
    return NULL;
}

static void delete_silent(struct kw_api *api, const struct kw_ptable_item *item) {
    if (!successor(api, item)) kw_api_families_lost(api, item);
    /* Should the proxy register meanwhile, the version differs and the record stays. */
    kw_api_discard(api, KW_META_PROXIES, (struct kw_arg){item->key, item->key_len}, item->version);
}

static void on_tick(struct kw_api *api) {
    if (!api->leading) return;
    const struct kw_ptable *table = kw_api_table(api, KW_META_PROXIES);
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
    if (heard_table(api)->count > kw_ptable_count(table)) forget(api, table);
}

static void on_leadership(struct kw_api *api) {
    forget(api, NULL);
    on_tick(api);
}

static void on_free(struct kw_api *api) {
    forget(api, NULL);
    kw_table_deinit(heard_table(api));
}

/* ---- fences */

bool kw_api_proxies_are_fenced(const struct kw_api *api, uint64_t version) {
    const struct kw_ptable *table = kw_api_table(api, KW_META_PROXIES);
    struct kw_ptable_item item;
    uint64_t cursor = 0;
    while (kw_ptable_next(table, &cursor, &item)) {
        const struct heard *one = heard_find(api, item.key, item.key_len);
        if (!one || one->acks[KW_PROXY_FENCED] != version) return false;
    }
    return true;
}

/* ---- flushes of scripts */

bool kw_api_proxies_have_flushed(const struct kw_api *api, uint64_t version) {
    const struct kw_ptable *table = kw_api_table(api, KW_META_PROXIES);
    struct kw_ptable_item item;
    uint64_t cursor = 0;
    while (kw_ptable_next(table, &cursor, &item)) {
        const struct heard *one = heard_find(api, item.key, item.key_len);
        if (!one || (one->acks[KW_PROXY_FLUSHED] < version && uv_now(api->loop) - one->at_ms < LATELY_MS)) return false;
    }
    return true;
}

/* ---- changes of families */

size_t kw_api_proxy_begins(struct kw_api *api, const struct kw_arg *id) {
    const struct kw_ptable *table = kw_api_table(api, KW_META_PROXIES);
    struct kw_ptable_item item;
    heard_get(api, id->data, id->len)->begins = true;
    return kw_ptable_count(table) - kw_ptable_get(table, id->data, id->len, &item);
}

void kw_api_proxies_disagree(struct kw_api *api, uint64_t version, struct kw_api_list *list) {
    const struct kw_ptable *table = kw_api_table(api, KW_META_PROXIES);
    struct kw_ptable_item item;
    uint64_t cursor = 0;
    while (kw_ptable_next(table, &cursor, &item)) {
        const struct heard *one = heard_find(api, item.key, item.key_len), *next = successor(api, &item);
        if ((one && one->acks[KW_PROXY_AGREED] == version) || (next && next->acks[KW_PROXY_AGREED] == version))
            continue;
        struct kw_arg address = kw_api_proxy_address(&item);
        kw_api_list_printf(list, "%.*s", (int)address.len, address.data);
    }
    for (struct kw_table_node *node = kw_table_next(heard_table(api), NULL); node;
         node = kw_table_next(heard_table(api), node)) {
        const struct heard *one = KW_CONTAINER_OF(node, struct heard, node);
        if (!one->begins || one->acks[KW_PROXY_AGREED] == version || kw_ptable_get(table, one->id, one->id_len, &item))
            continue;
        kw_api_list_printf(list, "%.*s, which is starting", (int)one->id_len, one->id);
    }
}

/* ---- what proxies acknowledge: id version */

bool kw_api_proxy_acknowledge(struct kw_api_call *call, enum kw_proxy_ack ack) {
    uint64_t version;
    if (!kw_api_parse_u64(call, &call->args[1], &version) || !kw_api_require_leader(call)) return false;
    heard_get(call->api, call->args[0].data, call->args[0].len)->acks[ack] = version;
    kw_str_resp_simple(call->out, "OK");
    return true;
}

static void handle_proxy_fenced(struct kw_api_call *call) {
    if (kw_api_proxy_acknowledge(call, KW_PROXY_FENCED)) kw_failover_update(call->api->failover);
}

static void handle_proxy_agrees(struct kw_api_call *call) {
    kw_api_proxy_acknowledge(call, KW_PROXY_AGREED);
}

/* ---- PROXIES */

static long long number_of(struct kw_arg word) {
    long long value;
    return kw_api_int(&word, &value) ? value : 0;
}

void kw_api_proxies(struct kw_api_call *call) {
    struct kw_api *api = call->api;
    const struct kw_ptable *table = kw_api_table(api, KW_META_PROXIES);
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
        kw_str_resp_named_int(call->out, "workers", number_of(workers));
        kw_str_resp_named_int(call->out, "map_version", number_of(map_version));
        kw_str_resp_named_int(call->out, "idle_ms", one && one->spoke ? (long long)(now - one->at_ms) : -1);
    }
}

/* ---- PROXY REGISTER, REMOVE */

static bool is_word(const struct kw_arg *arg) {
    for (size_t i = 0; i < arg->len; i++) {
        if (arg->data[i] <= ' ' || arg->data[i] > '~') return false;
    }
    return arg->len > 0 && arg->len <= TEXT_MAX;
}

static bool check_id(struct kw_api_call *call, const struct kw_arg *id) {
    if (!is_word(id)) return KW_API_REJECT(call->out, "ERR the proxy ID must be printable text without spaces");
    return kw_api_table_fits(call->out, KW_META_PROXIES, id, NULL);
}

/* REGISTER id address version workers map_version */
static void handle_proxy_register(struct kw_api_call *call) {
    struct kw_api *api = call->api;
    const struct kw_arg *id = &call->args[0];
    uint64_t workers, map_version;
    if (!check_id(call, id)) return;
    if (call->arg_count > 6) {
        kw_api_syntax(call);
        return;
    }
    if (!is_word(&call->args[1]) || !is_word(&call->args[2])) {
        kw_str_resp_error(call->out, "ERR the address and version must be printable text without spaces");
        return;
    }
    if (!kw_api_parse_u64(call, &call->args[3], &workers) || !kw_api_parse_u64(call, &call->args[4], &map_version))
        return;
    if (!kw_api_require_leader(call)) return;
    struct kw_str value = {0};
    struct kw_ptable_item item;
    kw_str_printf(&value, "%.*s %.*s %llu %llu", (int)call->args[1].len, call->args[1].data, (int)call->args[2].len,
                  call->args[2].data, (unsigned long long)workers, (unsigned long long)map_version);
    if (call->arg_count == 6 && call->args[5].len) {
        kw_str_append(&value, " ", 1);
        kw_str_append(&value, call->args[5].data, call->args[5].len);
    }
    struct kw_arg whole = {value.data, value.len};
    if (!kw_api_table_fits(call->out, KW_META_PROXIES, id, &whole)) {
        kw_str_deinit(&value);
        return;
    }
    struct heard *one = heard_get(api, id->data, id->len);
    one->at_ms = uv_now(api->loop);
    one->spoke = true;
    bool known = kw_ptable_get(kw_api_table(api, KW_META_PROXIES), id->data, id->len, &item);
    if (!known) kw_api_families_found(api, id, &call->args[1]);
    if (known && kw_bytes_equal(&whole, item.value, item.value_len)) {
        kw_str_resp_simple(call->out, "OK");
    } else {
        struct kw_record record = kw_api_record(KW_META_PROXIES, *id, &whole, KW_EXPECT_ANY);
        kw_api_submit(call, &record, kw_api_answer_ok);
    }
    kw_str_deinit(&value);
}

static void handle_proxy_remove(struct kw_api_call *call) {
    const struct kw_arg *id = &call->args[0];
    if (!check_id(call, id)) return;
    kw_api_families_found(call->api, id, NULL);
    struct kw_record record = kw_api_record(KW_META_PROXIES, *id, NULL, KW_EXPECT_ANY);
    kw_api_submit(call, &record, kw_api_answer_deleted);
}

/* clang-format off */
static const struct kw_api_row rows[] = {
    {"keyway|proxies", 2, KW_API_READ, 0, kw_api_proxies, 0, "", "List the registered proxies."},
    {"keyway|proxy", -3, KW_API_GROUP, 0, NULL, 0, NULL, NULL},
    {"keyway|proxy|agrees", 5, KW_API_WRITE, KW_API_NO_ID, handle_proxy_agrees, 0, "<id> <version>", "Report that a proxy has acknowledged a key family change."},
    {"keyway|proxy|fenced", 5, KW_API_WRITE, KW_API_NO_ID, handle_proxy_fenced, 0, "<id> <version>", "Report that a proxy has stopped sending commands to the primary that a failover is replacing."},
    {"keyway|proxy|register", -8, KW_API_WRITE, 0, handle_proxy_register, 0, "<id> <address> <version> <workers> <map_version> [<settings>]", "Register a proxy or renew its registration."},
    {"keyway|proxy|remove", 4, KW_API_WRITE, 0, handle_proxy_remove, 0, "<id>", "Remove a proxy's registration."},
};
/* clang-format on */
const struct kw_api_feature kw_proxies_feature = {
    rows,
    KW_ARRAY_LEN(rows),
    sizeof(struct kw_table),
    {[KW_API_ON_LEADERSHIP] = on_leadership, [KW_API_ON_TICK] = on_tick, [KW_API_ON_FREE] = on_free}};
