/*
 * KEYWAY PROXIES and PROXY: the proxy registry. A proxy registers every five seconds, but a record is written only on a
 * change: "address version workers map_version settings" (see config.c for settings, which may start with
 * "draining;", "sentinel PORT;", "replicas N;", "writes KIND;", "user NAME;", "virtual-ip IP;", "clients FIRST-ID;" and
 * "certificates SERVER,CLIENT,CA;" with their expiry times). The leader tracks when it last saw each proxy, in memory,
 * and deletes the record after 30 seconds. A new leader counts from its election.
 *
 * A proxy also reports every second that it is alive, so that a failover does not wait for one that is gone.
 */
#include "meta/proxies/registry.h"

#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/safety_times.h"
#include "base/table.h"
#include "base/tls/expiry.h"
#include "cluster/failover/op.h"
#include "cluster/failover/witness.h"
#include "cluster/proxies/lease.h"
#include "meta/api/address.h"
#include "meta/api/args.h"
#include "meta/api/call.h"
#include "meta/api/reply.h"
#include "meta/failover/failover.h"
#include "meta/failover/policy.h"
#include "meta/proxies/relay.h"
#include "meta/state/proxy_record.h"
#include "raft/pages/bytes.h"

enum { REGISTRATION_TTL_MS = KW_PROXY_EXPIRY_S * 1000, RECENT_MS = 7 * 1000, DELETES_PER_TICK = 256, TEXT_MAX = 256 };
enum { LATE_MS = 1500, UNRESPONSIVE_MS = 3000 };

struct proxy_state {
    struct kw_table_node node;
    uint64_t at_ms;
    uint64_t acks[KW_PROXY_ACK_COUNT]; /* versions */
    uint64_t enforced_ms;              /* when it last sent ENFORCED, or when this leader learned of it */
    uint64_t restore_version;          /* of the restore for which it replies LOADING, or 0 */
    uint64_t expired_version;          /* of the record whose deletion was submitted, or 0 */
    bool registered;                   /* registered with this leader; otherwise at_ms is its election */
    char id[];
};

static struct kw_table *state_table(const struct kw_api *api) {
    return kw_api_feature_state(api, &kw_proxy_registry_feature);
}

static struct proxy_state *state_find(const struct kw_api *api, const void *id, size_t len) {
    struct kw_table_node *node = kw_table_find(state_table(api), id, len);
    return node ? KW_CONTAINER_OF(node, struct proxy_state, node) : NULL;
}

static struct proxy_state *state_get(struct kw_api *api, const void *id, size_t len) {
    struct proxy_state *state = state_find(api, id, len);
    if (state) return state;
    state = kw_calloc(1, sizeof(*state) + len);
    memcpy(state->id, id, len);
    state->at_ms = state->enforced_ms = kw_clock_loop_ms(api->loop);
    kw_table_add(state_table(api), &state->node, state->id, len);
    return state;
}

/* ---- expiry */

/*
 * Frees the entries of proxies that have no record in `registry`, or all entries if it is NULL. A recent entry stays,
 * because its record may not be committed yet.
 */
static void prune_states(struct kw_api *api, const struct kw_pages_table *registry) {
    struct kw_table_node *next;
    for (struct kw_table_node *node = kw_table_next(state_table(api), NULL); node; node = next) {
        struct proxy_state *state = KW_CONTAINER_OF(node, struct proxy_state, node);
        struct kw_pages_table_item item;
        next = kw_table_next(state_table(api), node);
        if (registry && kw_clock_loop_ms(api->loop) - state->at_ms < RECENT_MS) continue;
        if (registry && kw_pages_table_get(registry, node->key, node->len, &item)) continue;
        kw_table_remove(state_table(api), node);
        kw_free(state);
    }
}

/* Returns true if another proxy has since registered at the same address. */
static bool has_successor(const struct kw_api *api, const struct proxy_state *self, struct kw_arg address) {
    struct kw_pages_table_item other;
    for (uint64_t cursor = 0; kw_pages_table_next(kw_api_table(api, KW_META_PROXIES), &cursor, &other);) {
        const struct proxy_state *state = state_find(api, other.key, other.key_len);
        if (!state || !state->registered || state->at_ms <= self->at_ms) continue;
        if (kw_arg_same(address, kw_api_address_of_proxy(&other))) return true;
    }
    return false;
}

static void on_tick(struct kw_api *api) {
    if (!api->leading) return;
    const struct kw_pages_table *table = kw_api_table(api, KW_META_PROXIES);
    struct kw_pages_table_item item;
    uint64_t cursor = 0, now = kw_clock_loop_ms(api->loop);
    unsigned deletes = 0;
    while (deletes < DELETES_PER_TICK && kw_pages_table_next(table, &cursor, &item)) {
        struct proxy_state *state = state_get(api, item.key, item.key_len);
        uint64_t idle_ms = now - state->at_ms;
        /* Expire a replaced proxy early, so that a crash and restart does not delay failovers for 30 seconds. */
        if (idle_ms < RECENT_MS) continue;
        if (idle_ms < REGISTRATION_TTL_MS && !has_successor(api, state, kw_api_address_of_proxy(&item))) continue;
        state->expired_version = item.version;
        /* If the proxy updates its record concurrently, the version check keeps it. */
        kw_api_discard(api, KW_META_PROXIES, (struct kw_arg){item.key, item.key_len}, item.version);
        deletes++;
    }
    if (state_table(api)->count > kw_pages_table_count(table)) prune_states(api, table);
}

static void on_leadership(struct kw_api *api) {
    prune_states(api, NULL);
    on_tick(api);
}

static void on_free(struct kw_api *api) {
    prune_states(api, NULL);
    kw_table_deinit(state_table(api));
}

/* ---- acknowledgments: id version */

static bool is_failover_planned(const struct kw_api *api) {
    struct kw_failover_op op;
    struct kw_pages_table_item item;
    return kw_api_lookup(api, KW_META_OPERATIONS, KW_FAILOVER_KEY, &item) &&
           kw_failover_op_parse(&op, item.value, item.value_len) && op.reason == KW_FAILOVER_PLANNED;
}

/* Returns how long after its last report a proxy is still awaited. A planned failover can afford to be patient. */
static uint64_t patience_ms(const struct kw_api *api, enum kw_proxy_ack ack) {
    if (ack == KW_PROXY_FLUSHED) return RECENT_MS;
    return ack == KW_PROXY_FENCED && is_failover_planned(api) ? KW_FAILOVER_LATE_PROXY_MS : LATE_MS;
}

bool kw_proxy_registry_all_acknowledged(const struct kw_api *api, enum kw_proxy_ack ack, uint64_t version) {
    const uint64_t recent_ms = patience_ms(api, ack);
    const struct kw_pages_table *table = kw_api_table(api, KW_META_PROXIES);
    struct kw_pages_table_item item;
    uint64_t cursor = 0;
    while (kw_pages_table_next(table, &cursor, &item)) {
        const struct proxy_state *state = state_find(api, item.key, item.key_len);
        if (!state || (state->acks[ack] < version && kw_clock_loop_ms(api->loop) - state->at_ms < recent_ms))
            return false;
    }
    return true;
}

bool kw_proxy_registry_acknowledge(struct kw_api_call *call, enum kw_proxy_ack ack) {
    uint64_t version;
    if (!kw_api_args_parse_u64(call, &call->args[1], &version) || !kw_api_call_require_leader(call)) return false;
    state_get(call->api, call->args[0].data, call->args[0].len)->acks[ack] = version;
    kw_str_resp_simple(call->out, "OK");
    return true;
}

static void handle_proxy_fenced(struct kw_api_call *call) {
    if (kw_proxy_registry_acknowledge(call, KW_PROXY_FENCED)) kw_failover_update(call->api->failover);
}

/* ALIVE id version [restore]: the versions are those of the proxy's key families, and of the restore that it awaits. */
static void handle_proxy_alive(struct kw_api_call *call) {
    uint64_t restore_version = 0;
    if (call->arg_count > 2 && !kw_api_args_parse_u64(call, &call->args[2], &restore_version)) return;
    if (!kw_proxy_registry_acknowledge(call, KW_PROXY_LOADED)) return;
    struct proxy_state *state = state_get(call->api, call->args[0].data, call->args[0].len);
    state->at_ms = kw_clock_loop_ms(call->api->loop);
    state->restore_version = restore_version;
}

/* ENFORCED id version: replies with the lowest version of the ACL users among the proxies that still report theirs. */
static void handle_proxy_enforced(struct kw_api_call *call) {
    struct kw_api *api = call->api;
    struct kw_pages_table_item item;
    uint64_t lowest, now = kw_clock_loop_ms(api->loop);
    if (!kw_api_args_parse_u64(call, &call->args[1], &lowest) || !kw_api_call_require_leader(call)) return;
    struct proxy_state *sender = state_get(api, call->args[0].data, call->args[0].len);
    sender->acks[KW_PROXY_ENFORCED] = lowest;
    sender->enforced_ms = now;
    for (uint64_t cursor = 0; kw_pages_table_next(kw_api_table(api, KW_META_PROXIES), &cursor, &item);) {
        const struct proxy_state *state = state_get(api, item.key, item.key_len);
        bool is_awaited = now - state->enforced_ms < KW_USERS_SILENT_MS;
        if (is_awaited && state->acks[KW_PROXY_ENFORCED] < lowest) lowest = state->acks[KW_PROXY_ENFORCED];
    }
    kw_str_resp_int(call->out, (long long)lowest);
}

/* ---- PROXIES */

static long long number_of(struct kw_arg token) {
    long long value;
    return kw_arg_int(&token, &value) ? value : 0;
}

enum kw_health kw_proxy_registry_health(const struct kw_api *api, const struct kw_pages_table_item *proxy) {
    const struct proxy_state *state = api->leading ? state_find(api, proxy->key, proxy->key_len) : NULL;
    if (!state) return KW_HEALTH_UNKNOWN;
    if (kw_clock_loop_ms(api->loop) - state->at_ms >= UNRESPONSIVE_MS) return KW_HEALTH_UNRESPONSIVE;
    return state->registered ? KW_HEALTH_UP : KW_HEALTH_UNKNOWN;
}

unsigned kw_proxy_registry_durable(const struct kw_api *api) {
    struct kw_pages_table_item item;
    unsigned highest = 0;
    for (uint64_t cursor = 0; kw_pages_table_next(kw_api_table(api, KW_META_PROXIES), &cursor, &item);) {
        unsigned level = (unsigned)number_of(kw_proxy_record_item(&item, "replicas"));
        if (level > highest) highest = level;
    }
    return highest;
}

bool kw_proxy_registry_is_serving(const struct kw_api *api, const struct kw_pages_table_item *proxy) {
    const struct proxy_state *state = state_find(api, proxy->key, proxy->key_len);
    if (!state || !state->registered || kw_clock_loop_ms(api->loop) - state->at_ms >= LATE_MS) return false;
    struct kw_arg items = kw_proxy_record_items(proxy);
    return !kw_starts_with(items.data, items.len, "draining;");
}

static struct kw_tls_expiry certificate_expiry(const struct kw_pages_table_item *proxy) {
    struct kw_arg times = kw_proxy_record_item(proxy, "certificates");
    struct kw_tls_expiry expiry;
    expiry.server_s = number_of(kw_arg_cut(&times, ','));
    expiry.client_s = number_of(kw_arg_cut(&times, ','));
    expiry.ca_s = number_of(kw_arg_cut(&times, ','));
    return expiry;
}

void kw_proxy_registry_reply(struct kw_api_call *call) {
    struct kw_api *api = call->api;
    const struct kw_pages_table *table = kw_api_table(api, KW_META_PROXIES);
    struct kw_pages_table_item item;
    uint64_t cursor = 0, now = kw_clock_loop_ms(api->loop);
    kw_str_resp_array(call->out, kw_pages_table_count(table));
    while (kw_pages_table_next(table, &cursor, &item)) {
        struct kw_arg rest = {item.value, item.value_len};
        struct kw_arg address = kw_arg_cut(&rest, ' '), version = kw_arg_cut(&rest, ' ');
        struct kw_arg workers = kw_arg_cut(&rest, ' '), map_version = kw_arg_cut(&rest, ' ');
        struct proxy_state *state = api->leading ? state_find(api, item.key, item.key_len) : NULL;
        kw_str_resp_map(call->out, call->resp, 11 + KW_TLS_EXPIRY_FIELDS);
        kw_api_reply_pair_bulk(call->out, "id", item.key, item.key_len);
        kw_api_reply_pair_bulk(call->out, "address", address.data, address.len);
        kw_api_reply_pair_bulk(call->out, "version", version.data, version.len);
        kw_str_resp_named_int(call->out, "workers", number_of(workers));
        kw_str_resp_named_int(call->out, "map_version", number_of(map_version));
        kw_str_resp_named_int(call->out, "idle_ms", state && state->registered ? (long long)(now - state->at_ms) : -1);
        kw_str_resp_named_int(call->out, "draining", kw_starts_with(rest.data, rest.len, "draining;"));
        kw_str_resp_named_int(call->out, "sentinel_port", number_of(kw_proxy_record_item(&item, "sentinel")));
        struct kw_arg user = kw_proxy_record_item(&item, "user");
        kw_api_reply_pair_bulk(call->out, "user", user.data, user.len);
        struct kw_arg virtual_ip = kw_proxy_record_item(&item, "virtual-ip");
        kw_api_reply_pair_bulk(call->out, "virtual_ip", virtual_ip.data, virtual_ip.len);
        kw_str_resp_named_int(call->out, "restore_version", state ? (long long)state->restore_version : 0);
        kw_tls_expiry_print(certificate_expiry(&item), call->out);
    }
}

/* ---- PROXY REGISTER, REMOVE */

static bool is_token(const struct kw_arg *arg) {
    return arg->len > 0 && arg->len <= TEXT_MAX && kw_arg_is_visible(arg);
}

static bool check_id(struct kw_api_call *call, const struct kw_arg *id) {
    if (!is_token(id)) return KW_API_REJECT(call->out, "ERR the proxy ID must be printable text without spaces");
    return kw_api_args_fit_table(call->out, KW_META_PROXIES, id, NULL);
}

/* REGISTER id address version workers map_version */
static void handle_proxy_register(struct kw_api_call *call) {
    struct kw_api *api = call->api;
    const struct kw_arg *id = &call->args[0];
    uint64_t workers, map_version;
    if (!check_id(call, id)) return;
    if (call->arg_count > 6) {
        kw_api_reply_syntax_error(call);
        return;
    }
    if (!is_token(&call->args[1]) || !is_token(&call->args[2])) {
        kw_str_resp_error(call->out, "ERR the address and version must be printable text without spaces");
        return;
    }
    if (!kw_api_args_parse_u64(call, &call->args[3], &workers) ||
        !kw_api_args_parse_u64(call, &call->args[4], &map_version))
        return;
    if (!kw_api_call_require_leader(call)) return;
    struct kw_str value = {0};
    struct kw_pages_table_item item;
    kw_str_printf(&value, "%.*s %.*s %llu %llu", (int)call->args[1].len, call->args[1].data, (int)call->args[2].len,
                  call->args[2].data, (unsigned long long)workers, (unsigned long long)map_version);
    if (call->arg_count == 6 && call->args[5].len) {
        kw_str_append(&value, " ", 1);
        kw_str_append(&value, call->args[5].data, call->args[5].len);
    }
    struct kw_arg encoded = {value.data, value.len};
    if (!kw_api_args_fit_table(call->out, KW_META_PROXIES, id, &encoded)) {
        kw_str_deinit(&value);
        return;
    }
    struct proxy_state *state = state_get(api, id->data, id->len);
    state->at_ms = kw_clock_loop_ms(api->loop);
    state->registered = true;
    bool known = kw_pages_table_get(kw_api_table(api, KW_META_PROXIES), id->data, id->len, &item);
    if (known && item.version != state->expired_version && kw_bytes_equal(&encoded, item.value, item.value_len)) {
        kw_str_resp_simple(call->out, "OK");
    } else {
        struct kw_meta_record record = kw_meta_record_write(KW_META_PROXIES, *id, &encoded, KW_EXPECT_ANY);
        kw_api_call_submit(call, &record, kw_api_reply_ok);
    }
    kw_str_deinit(&value);
    kw_proxy_relay_attach(call->session, *id);
}

static void handle_proxy_remove(struct kw_api_call *call) {
    const struct kw_arg *id = &call->args[0];
    if (!check_id(call, id)) return;
    struct kw_meta_record record = kw_meta_record_write(KW_META_PROXIES, *id, NULL, KW_EXPECT_ANY);
    kw_api_call_submit(call, &record, kw_api_reply_deleted);
}

/* ---- PROXY PROMISE */

/* PROMISE in-sync: see kw_failover_policy_promises_in_sync(). */
static void handle_proxy_promise(struct kw_api_call *call) {
    if (!kw_arg_is(&call->args[0], "in-sync")) {
        kw_api_reply_syntax_error(call);
        return;
    }
    if (!kw_api_call_require_leader(call)) return;
    const struct kw_arg value = kw_arg_of("promised");
    if (kw_failover_policy_promises_in_sync(kw_api_state(call->api))) {
        kw_str_resp_simple(call->out, "OK");
        return;
    }
    struct kw_meta_record record =
        kw_meta_record_write(KW_META_FAMILIES, kw_arg_of(KW_DURABLE_IN_SYNC_KEY), &value, KW_EXPECT_ANY);
    kw_api_call_submit(call, &record, kw_api_reply_ok);
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|proxies", 2, KW_API_READ, 0, kw_proxy_registry_reply, 0, "", "List the registered proxies."},
    {"keyway|proxy", -3, KW_API_GROUP, 0, NULL, 0, NULL, NULL},
    {"keyway|proxy|alive", -5, KW_API_WRITE, KW_API_NO_ID, handle_proxy_alive, 0, "<id> <version> [<version>]", "Report that a proxy is running, and the versions of its key families and of the restore that it awaits."},
    {"keyway|proxy|enforced", 5, KW_API_WRITE, KW_API_NO_ID, handle_proxy_enforced, 0, "<id> <version>", "Report the version of the ACL users that a proxy enforces, and return the lowest version of all proxies."},
    {"keyway|proxy|fenced", 5, KW_API_WRITE, KW_API_NO_ID, handle_proxy_fenced, 0, "<id> <version>", "Report that a proxy has stopped sending commands to the primary that a failover is replacing."},
    {"keyway|proxy|promise", 4, KW_API_WRITE, 0, handle_proxy_promise, 0, "in-sync", "Record that a proxy uses 'durable in-sync', so that failovers protect such writes."},
    {"keyway|proxy|register", -8, KW_API_WRITE, 0, handle_proxy_register, 0, "<id> <address> <version> <workers> <map_version> [<settings>]", "Register a proxy or renew its registration."},
    {"keyway|proxy|remove", 4, KW_API_WRITE, 0, handle_proxy_remove, 0, "<id>", "Remove a proxy's registration."},
};
/* clang-format on */
const struct kw_api_feature kw_proxy_registry_feature = {
    commands,
    KW_ARRAY_LEN(commands),
    sizeof(struct kw_table),
    {[KW_API_ON_LEADERSHIP] = on_leadership, [KW_API_ON_TICK] = on_tick, [KW_API_ON_FREE] = on_free}};
