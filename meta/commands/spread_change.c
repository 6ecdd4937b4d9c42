/* Searches one node at a time, on a connection of its own. No reply is a reason to reject the change. */
#include "meta/commands/spread_change.h"

#include "base/alloc.h"
#include "base/error.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/keyspace/spread_check.h"
#include "cluster/redis_reply.h"
#include "cluster/slot_set.h"
#include "meta/api/call.h"
#include "meta/api/reply.h"
#include "meta/failover/failover.h"
#include "meta/leader/authority.h"

#define SETTING "databases-spread"

enum { TIMEOUT_MS = 2000 };

struct change {
    struct kw_api_pending *pending; /* owns this struct */
    struct kw_meta_record record;
    char *value;                  /* owned; of the record */
    unsigned added;               /* bit mask of the databases that have yet to be checked */
    unsigned removed;             /* bit mask of databases */
    struct kw_slot_set unscanned; /* for the keys of those */
    struct kw_spread_check check;
    struct kw_control_link *link; /* owned; NULL once it is closing */
};

static unsigned parse_databases(const char *value, size_t len) {
    unsigned databases;
    char *text = kw_strndup(len ? value : "", len);
    if (!kw_namespace_parse_spread(text, &databases)) databases = 0; /* no proxy can start with that value */
    kw_free(text);
    return databases;
}

static unsigned stored_databases(struct kw_api *api) {
    struct kw_pages_table_item item;
    return kw_api_lookup(api, KW_META_CONFIG, SETTING, &item) ? parse_databases(item.value, item.value_len) : 0;
}

bool kw_spread_change_needs_check(struct kw_api *api, const struct kw_meta_record *record) {
    if (record->table != KW_META_CONFIG || !kw_arg_equals((struct kw_arg){record->key, record->key_len}, SETTING))
        return false;
    if (!api->failover || kw_api_slot_map(api)->node_count == 0) return false;
    return parse_databases(record->value, record->value_len) != stored_databases(api);
}

static void reply_unknown(struct change *change) {
    kw_str_resp_error(&change->pending->reply,
                      "ERR cannot check that database %d is empty, so '" SETTING "' was not changed. Run `keyway-cli "
                      "status`, and try again when the cluster is healthy",
                      __builtin_ctz(change->check.databases));
}

static void check_next(void *ctx);
static void send_query(void *ctx);

static void on_sampled(void *ctx, const redisReply *reply) {
    struct change *change = ctx;
    struct kw_control_link *link = change->link;
    if (!link) return;
    unsigned database = kw_spread_check_find_database(&change->check, reply);
    if (!kw_redis_reply_is(reply, REDIS_REPLY_ARRAY) || !change->pending->session) {
        reply_unknown(change);
    } else if (database) {
        kw_str_resp_error(&change->pending->reply,
                          "ERR database %u has keys, which would become inaccessible, so '" SETTING
                          "' was not changed. Empty the database first",
                          database);
    } else if (kw_spread_check_advance(&change->check, reply)) {
        send_query(change);
        return;
    }
    change->link = NULL;
    kw_control_link_close(link, check_next, change);
}

static void send_query(void *ctx) {
    struct change *change = ctx;
    struct kw_node_route route = {.link = change->link};
    if (kw_authority_query(route, on_sampled, change, change->check.argc, change->check.argv) != 0)
        on_sampled(change, NULL);
}

static void on_down(void *ctx, int err KW_UNUSED, const char *why KW_UNUSED, bool was_up KW_UNUSED) {
    on_sampled(ctx, NULL);
}

static void connect_to_owner(struct change *change, unsigned slot) {
    struct kw_api *api = change->pending->api;
    const struct kw_map *map = kw_api_slot_map(api);
    int owner = map->owner[slot];
    if (owner < 0) {
        reply_unknown(change);
        kw_api_pending_done(change->pending);
        return;
    }
    struct kw_control_link_options options = {
        .host = map->nodes[owner].host,
        .port = map->nodes[owner].port,
        .auth = kw_failover_node_auth(api->failover),
        .connect_timeout_ms = TIMEOUT_MS,
        .command_timeout_ms = TIMEOUT_MS,
        .on_up = send_query,
        .on_down = on_down,
        .ctx = change,
    };
    change->link = kw_control_link_new(api->loop, &options);
}

static void scan_next_shard(struct change *change) {
    const struct kw_map *map = kw_api_slot_map(change->pending->api);
    unsigned first = kw_slot_set_next(&change->unscanned, 0);
    for (unsigned slot = first; slot < KW_SLOT_COUNT; slot++)
        if (map->owner[slot] == map->owner[first]) kw_slot_set_remove(&change->unscanned, slot);
    kw_spread_check_init_removed(&change->check, change->removed);
    connect_to_owner(change, first);
}

static void check_next(void *ctx) {
    struct change *change = ctx;
    struct kw_api_pending *pending = change->pending;
    KW_ASSERT(!change->link);
    if (pending->reply.len > 0 || !pending->session) { /* after a shutdown, the API is gone too */
        kw_api_pending_done(pending);
    } else if (!pending->api->raft_node) {
        kw_api_call_on_submitted(pending, KW_ENOTLEADER, NULL);
    } else if (change->added) {
        kw_spread_check_init_added(&change->check, &change->added);
        connect_to_owner(change, (unsigned)change->check.slot);
    } else if (!kw_slot_set_is_empty(&change->unscanned)) {
        scan_next_shard(change);
    } else {
        kw_api_call_submit_for(pending, &change->record, kw_api_call_on_submitted);
    }
}

static void change_free(void *data) {
    struct change *change = data;
    kw_free(change->value);
    kw_free(change);
}

void kw_spread_change_submit(struct kw_api_call *call, const struct kw_meta_record *record) {
    if (!kw_api_call_require_leader(call)) return;
    struct change *change = kw_calloc(1, sizeof(*change));
    unsigned stored = stored_databases(call->api), wanted = parse_databases(record->value, record->value_len);
    change->added = wanted & ~stored;
    change->removed = stored & ~wanted;
    for (unsigned slot = 0; change->removed && slot < KW_SLOT_COUNT; slot++) kw_slot_set_add(&change->unscanned, slot);
    bool is_put = call->command->variant == KW_META_RECORD_PUT;
    change->value = kw_strndup(record->value_len ? record->value : "", record->value_len);
    struct kw_arg value = kw_arg_of(change->value);
    change->record = kw_meta_record_write(KW_META_CONFIG, kw_arg_of(SETTING), is_put ? &value : NULL, record->expect);
    kw_api_call_request_id(change->record.request_id, call, 0);
    change->pending = kw_api_call_defer_with(call, change, change_free);
    change->pending->on_result = is_put ? kw_api_reply_version : kw_api_reply_deleted;
    check_next(change);
}
