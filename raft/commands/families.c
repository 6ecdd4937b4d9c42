/*
 * KEYWAY FAMILY: reads and changes the key families (cluster/keyspace/family.h). The leader carries out one change at a
 * time (raft/migration/family_move.h), and replies when its keys have moved.
 */
#include "raft/commands/families.h"

#include "base/alloc.h"
#include "base/base.h"
#include "raft/commands/features.h"
#include "raft/commands/proxies.h"

enum { MAX_PAUSE_MS = 2000 }; /* without FORCE; well below the default request-timeout */
enum { SET, DEL, RELEASE };

/* The counters of one worker. */
struct counts {
    struct counts *next;
    uint64_t at_ms;
    uint64_t families; /* version of the families that they refer to */
    size_t value_count;
    struct kw_str text; /* owned; the counters in RESP */
    char *id, *worker;  /* owned; `id` is the proxy's */
};

struct families {
    struct kw_family_mover *mover; /* owned; NULL unless this node leads */
    struct kw_families *parsed;    /* owned; the families with `version` */
    uint64_t version;
    struct counts *counts; /* owned; a list */
};

static struct families *state_of(const struct kw_api *api) {
    return kw_api_feature_state(api, &kw_families_feature);
}

/* Returns the version of the active families, or 0 if they were never set. */
static uint64_t families_version(const struct kw_api *api) {
    struct kw_ptable_item item;
    return kw_api_lookup(api, KW_META_FAMILIES, KW_FAMILIES_ROW, &item) ? item.version : 0;
}

const struct kw_families *kw_api_families(const struct kw_api *api) {
    struct families *state = state_of(api);
    struct kw_ptable_item item;
    kw_api_lookup(api, KW_META_FAMILIES, KW_FAMILIES_ROW, &item);
    if (item.version != state->version) {
        char why[160], *lines = kw_strndup(item.value, item.value_len);
        kw_families_free(state->parsed);
        state->parsed = kw_families_new(lines, why, sizeof(why));
        state->version = item.version;
        kw_free(lines);
    }
    return state->parsed ? state->parsed : &kw_families_none;
}

const char *kw_api_families_alarm(const struct kw_api *api) {
    return kw_family_mover_alarm(state_of(api)->mover);
}

static void request_change(struct kw_api *api, const struct kw_family_request *request) {
    struct kw_family_mover *mover = state_of(api)->mover;
    const char *error = !mover                         ? "this metadata node is not the leader"
                        : kw_family_mover_alarm(mover) ? "an earlier move is stalled. Run `keyway-cli status`"
                                                       : NULL;
    if (error)
        request->done(request->ctx, &(struct kw_family_outcome){KW_FAMILY_BUSY, .error = error});
    else
        kw_family_mover_request(mover, request);
}

void kw_api_families_change(struct kw_api *api, const struct kw_arg *args, size_t count, uint64_t max_pause_ms,
                            kw_family_done_fn *done, void *ctx) {
    request_change(api, &(struct kw_family_request){KW_FAMILY_EDIT, args, count, max_pause_ms, done, ctx});
}

/* ---- commands */

static void on_changed(void *ctx, const struct kw_family_outcome *outcome) {
    struct kw_api_pending *pending = ctx;
    if (outcome->in_doubt)
        kw_str_resp_error(&pending->reply, "INDOUBT %s, so the change may or may not be applied. It is safe to retry",
                          outcome->error);
    else if (outcome->error)
        kw_str_resp_error(&pending->reply, "ERR Cannot update the families: %s. No changes were made.%s",
                          outcome->error,
                          outcome->status == KW_FAMILY_BUSY ? " Try again."
                          : outcome->needs_force            ? " Add FORCE to accept that."
                                                            : "");
    else
        kw_str_resp_simple(&pending->reply, "OK");
    kw_api_pending_done(pending);
}

static void handle_family_change(struct kw_api_call *call) {
    int variant = call->command->variant;
    bool force = call->arg_count > 1 && kw_arg_is(&call->args[call->arg_count - 1], "force");
    size_t count = call->arg_count - force;
    if (variant == SET ? count < 2 : count != 1) {
        kw_str_resp_error(call->out, "ERR wrong number of arguments for '%s' command", call->command->name);
    } else if (kw_api_require_leader(call)) {
        request_change(call->api,
                       &(struct kw_family_request){variant == RELEASE ? KW_FAMILY_RELEASE : KW_FAMILY_EDIT, call->args,
                                                   count, force ? 0 : MAX_PAUSE_MS, on_changed, kw_api_defer(call)});
    }
}

static void handle_family_cancel(struct kw_api_call *call) {
    struct kw_family_mover *mover = state_of(call->api)->mover;
    if (!kw_api_require_leader(call)) return;
    if (mover && kw_family_mover_cancel(mover))
        kw_str_resp_simple(call->out, "OK");
    else
        kw_str_resp_error(call->out, "ERR no change of the key families is in progress");
}

/* STATE id: returns the active families' version and lines, 1 if the nodes have them, and the number of other proxies.
 */
static void handle_family_state(struct kw_api_call *call) {
    KW_ASSERT(call->linear);
    const struct kw_ptable *proxies = kw_api_table(call->api, KW_META_PROXIES);
    struct kw_ptable_item active, item;
    kw_api_lookup(call->api, KW_META_FAMILIES, KW_FAMILIES_ROW, &active);
    kw_str_resp_array(call->out, 4);
    kw_str_resp_int(call->out, (long long)active.version);
    kw_str_resp_bulk(call->out, active.value, active.value_len);
    kw_str_resp_int(call->out, kw_api_slot_map(call->api)->node_count > 0 &&
                                   kw_api_lookup(call->api, KW_META_FAMILIES, KW_FAMILIES_EVENT, &item));
    kw_str_resp_int(call->out, (long long)kw_ptable_count(proxies) -
                                   kw_ptable_get(proxies, call->args[0].data, call->args[0].len, &item));
}

/*
 * ---- counters
 * KEYWAY FAMILY COUNTS: collects the key family counters of all proxy workers, so that any proxy can report totals. The
 * leader keeps them in memory only. Workers resend them every few seconds, which also informs a new leader.
 */

enum { COUNTS_TTL_MS = 30 * 1000, ROWS_MAX = 10000 };

/* Returns the head of the list. */
static struct counts **all_counts(const struct kw_api *api) {
    return &state_of(api)->counts;
}

static void drop_counts(struct counts **at) {
    struct counts *entry = *at;
    *at = entry->next;
    kw_str_deinit(&entry->text);
    kw_free(entry->id);
    kw_free(entry->worker);
    kw_free(entry);
}

static void store_counts(struct kw_api *api, const struct kw_arg *args, size_t count) {
    struct counts **at = all_counts(api);
    size_t rows = 0;
    for (; *at; at = &(*at)->next, rows++) {
        if (!kw_arg_equals(args[0], (*at)->id) || !kw_arg_equals(args[1], (*at)->worker)) continue;
        drop_counts(at);
        break;
    }
    if (count == 2 || rows >= ROWS_MAX) return;
    struct counts *entry = kw_calloc(1, sizeof(*entry));
    entry->at_ms = uv_now(api->loop);
    entry->families = families_version(api);
    entry->id = kw_strndup(args[0].data, args[0].len);
    entry->worker = kw_strndup(args[1].data, args[1].len);
    for (size_t i = 2; i < count; i++) kw_str_resp_bulk(&entry->text, args[i].data, args[i].len);
    entry->value_count = count - 2;
    entry->next = *all_counts(api);
    *all_counts(api) = entry;
}

/* Returns true for the counters of another proxy that refer to the current families. */
static bool is_wanted(const struct kw_api *api, const struct counts *entry, const struct kw_arg *requester) {
    return entry->families == families_version(api) && !kw_arg_equals(*requester, entry->id);
}

/* COUNTS id [worker [value ...]]: replaces a worker's counters or, without a worker, returns those of other proxies. */
static void handle_family_counts(struct kw_api_call *call) {
    const struct kw_api *api = call->api;
    struct kw_api_list values = {0};
    if (!kw_api_require_leader(call)) return;
    if (call->arg_count > 1) {
        store_counts(call->api, call->args, call->arg_count);
        kw_str_resp_simple(call->out, "OK");
        return;
    }
    for (const struct counts *entry = *all_counts(api); entry; entry = entry->next) {
        if (!is_wanted(api, entry, &call->args[0])) continue;
        kw_str_append(&values.items, entry->text.data, entry->text.len);
        values.count += entry->value_count;
    }
    kw_api_list_write(&values, call->out);
}

static void expire_counts(struct kw_api *api) {
    uint64_t now = uv_now(api->loop);
    for (struct counts **at = all_counts(api); *at;) {
        if (!api->leading || now - (*at)->at_ms > COUNTS_TTL_MS) {
            drop_counts(at);
        } else {
            at = &(*at)->next;
        }
    }
}

/* ---- lifecycle */

static bool is_loaded(void *api, uint64_t version) {
    return kw_api_proxies_acknowledged(api, KW_PROXY_LOADED, version);
}

static void on_stop(struct kw_api *api) {
    struct kw_family_mover *mover = state_of(api)->mover;
    state_of(api)->mover = NULL;
    if (mover) kw_family_mover_close(mover);
}

static void on_leadership(struct kw_api *api) {
    const struct kw_family_mover_options options = {api->raft_node, api->failover, is_loaded, api};
    on_stop(api);
    if (api->leading && api->failover) state_of(api)->mover = kw_family_mover_new(api->loop, &options);
}

static void on_free(struct kw_api *api) {
    while (*all_counts(api)) drop_counts(all_counts(api));
    kw_families_free(state_of(api)->parsed);
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|family", -3, KW_API_GROUP, 0, NULL, 0, NULL, NULL},
    {"keyway|family|cancel", 3, KW_API_WRITE, KW_API_NO_ID, handle_family_cancel, 0, "", "Stop the running change of the key families, and move its keys back."},
    {"keyway|family|counts", -4, KW_API_WRITE, KW_API_NO_ID, handle_family_counts, 0, "<id> [<worker> [<word> ...]]", "Store a proxy worker's key family counters, or return the counters of the other proxies."},
    {"keyway|family|del", -4, KW_API_WRITE, KW_API_NO_ID, handle_family_change, DEL, "<name> [FORCE]", "Delete a key family, and move its keys back."},
    {"keyway|family|release", 4, KW_API_WRITE, KW_API_NO_ID, handle_family_change, RELEASE, "<name>", "Let clients use the stored names of a deleted key family."},
    {"keyway|family|set", -5, KW_API_WRITE, KW_API_NO_ID, handle_family_change, SET, "<name> <pattern> [<option> <value> ...] [FORCE]", "Add or replace a key family, and move its keys."},
    {"keyway|family|state", 4, KW_API_READ, KW_API_LEADER_ONLY, handle_family_state, 0, "<id>", "Return the active key families. Used by proxies."},
};
/* clang-format on */
const struct kw_api_feature kw_families_feature = {commands,
                                                   KW_ARRAY_LEN(commands),
                                                   sizeof(struct families),
                                                   {[KW_API_ON_LEADERSHIP] = on_leadership,
                                                    [KW_API_ON_TICK] = expire_counts,
                                                    [KW_API_ON_STOP] = on_stop,
                                                    [KW_API_ON_FREE] = on_free}};
