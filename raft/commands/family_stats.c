/*
 * KEYWAY FAMILY COUNTS: collects the key family counters of all proxy workers, so that any proxy can report totals. The
 * leader keeps them in memory only. Workers resend them every few seconds, which also informs a new leader.
 */

#include "base/alloc.h"
#include "base/base.h"
#include "raft/commands/families.h"
#include "raft/commands/features.h"
#include "raft/commands/proxies.h"

enum { COUNTS_TTL_MS = 30 * 1000, ROWS_MAX = 10000 };

/* The counters of one worker. */
struct counts {
    struct counts *next;
    uint64_t at_ms;
    uint64_t families; /* version of the families that they refer to */
    size_t value_count;
    struct kw_str text; /* owned; the counters in RESP */
    char *id, *worker;  /* owned; `id` is the proxy's */
};

/* Returns the head of the list. */
static struct counts **all_counts(const struct kw_api *api) {
    return kw_api_feature_state(api, &kw_family_stats_feature);
}

static void drop(struct counts **at) {
    struct counts *entry = *at;
    *at = entry->next;
    kw_str_deinit(&entry->text);
    kw_free(entry->id);
    kw_free(entry->worker);
    kw_free(entry);
}

static void store(struct kw_api *api, const struct kw_arg *args, size_t count) {
    struct counts **at = all_counts(api);
    size_t rows = 0;
    for (; *at; at = &(*at)->next, rows++) {
        if (!kw_arg_equals(args[0], (*at)->id) || !kw_arg_equals(args[1], (*at)->worker)) continue;
        drop(at);
        break;
    }
    if (count == 2 || rows >= ROWS_MAX) return;
    struct counts *entry = kw_calloc(1, sizeof(*entry));
    entry->at_ms = uv_now(api->loop);
    entry->families = kw_api_families_version(api);
    entry->id = kw_strndup(args[0].data, args[0].len);
    entry->worker = kw_strndup(args[1].data, args[1].len);
    for (size_t i = 2; i < count; i++) kw_str_resp_bulk(&entry->text, args[i].data, args[i].len);
    entry->value_count = count - 2;
    entry->next = *all_counts(api);
    *all_counts(api) = entry;
}

/* Returns true for the counters of another proxy that refer to the current families. */
static bool is_wanted(const struct kw_api *api, const struct counts *entry, const struct kw_arg *requester) {
    return entry->families == kw_api_families_version(api) && !kw_arg_equals(*requester, entry->id);
}

/* COUNTS id [worker [value ...]]: replaces a worker's counters or, without a worker, returns those of other proxies. */
static void handle_family_counts(struct kw_api_call *call) {
    const struct kw_api *api = call->api;
    struct kw_api_list values = {0};
    if (!kw_api_require_leader(call)) return;
    if (call->arg_count > 1) {
        store(call->api, call->args, call->arg_count);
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

static void on_tick(struct kw_api *api) {
    uint64_t now = uv_now(api->loop);
    for (struct counts **at = all_counts(api); *at;) {
        if (!api->leading || now - (*at)->at_ms > COUNTS_TTL_MS) {
            drop(at);
        } else {
            at = &(*at)->next;
        }
    }
}

static void on_free(struct kw_api *api) {
    while (*all_counts(api)) drop(all_counts(api));
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|family|counts", -4, KW_API_WRITE, KW_API_NO_ID, handle_family_counts, 0, "<id> [<worker> [<word> ...]]", "Store a proxy worker's key family counters, or return the counters of the other proxies."},
};
/* clang-format on */
const struct kw_api_feature kw_family_stats_feature = {commands,
                                                       KW_ARRAY_LEN(commands),
                                                       sizeof(struct counts *),
                                                       {[KW_API_ON_TICK] = on_tick, [KW_API_ON_FREE] = on_free}};
