/*
 * KEYWAY FAMILY COUNTS: what the workers of all proxies count about families, so that any proxy can tell the sum. Only
 * the leader has it, in its memory: a worker says it again every few seconds, also to a new leader.
 */

#include "base/alloc.h"
#include "base/base.h"
#include "raft/commands/features.h"
#include "raft/commands/proxies.h"

enum { SILENCE_MAX_MS = 30 * 1000, ROWS_MAX = 10000 };

/* Of one worker. */
struct counts {
    struct counts *next;
    uint64_t at_ms;
    uint64_t families; /* version of those that it is about */
    size_t words;
    struct kw_str text; /* own; the words in RESP */
    char *id, *worker;  /* own; `id` is the proxy's */
};

/* Returns the head of the list. */
static struct counts **all_counts(const struct kw_api *api) {
    return kw_api_feature_state(api, &kw_family_stats_feature);
}

static void drop(struct counts **at) {
    struct counts *one = *at;
    *at = one->next;
    kw_str_deinit(&one->text);
    kw_free(one->id);
    kw_free(one->worker);
    kw_free(one);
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
    struct counts *one = kw_calloc(1, sizeof(*one));
    one->at_ms = uv_now(api->loop);
    one->families = kw_api_families_version(api);
    one->id = kw_strndup(args[0].data, args[0].len);
    one->worker = kw_strndup(args[1].data, args[1].len);
    for (size_t i = 2; i < count; i++) kw_str_resp_bulk(&one->text, args[i].data, args[i].len);
    one->words = count - 2;
    one->next = *all_counts(api);
    *all_counts(api) = one;
}

/* Another proxy's, and not from before the families last changed. */
static bool is_wanted(const struct kw_api *api, const struct counts *one, const struct kw_arg *asker) {
    return one->families == kw_api_families_version(api) && !kw_arg_equals(*asker, one->id);
}

/* COUNTS id [worker [word ...]]: the words of a worker, in place of those before; without one, those of other proxies.
 */
static void handle_family_counts(struct kw_api_call *call) {
    const struct kw_api *api = call->api;
    struct kw_api_list words = {0};
    if (!kw_api_require_leader(call)) return;
    if (call->arg_count > 1) {
        store(call->api, call->args, call->arg_count);
        kw_str_resp_simple(call->out, "OK");
        return;
    }
    for (const struct counts *one = *all_counts(api); one; one = one->next) {
        if (!is_wanted(api, one, &call->args[0])) continue;
        kw_str_append(&words.items, one->text.data, one->text.len);
        words.count += one->words;
    }
    kw_api_list_write(&words, call->out);
}

static void on_tick(struct kw_api *api) {
    uint64_t now = uv_now(api->loop);
    for (struct counts **at = all_counts(api); *at;) {
        if (!api->leading || now - (*at)->at_ms > SILENCE_MAX_MS) {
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
static const struct kw_api_row rows[] = {
    {"keyway|family|counts", -4, KW_API_WRITE, KW_API_NO_ID, handle_family_counts, 0, "<id> [<worker> [<word> ...]]", "Store a proxy worker's key family counters, or return the counters of the other proxies."},
};
/* clang-format on */
const struct kw_api_feature kw_family_stats_feature = {
    rows, KW_ARRAY_LEN(rows), sizeof(struct counts *), {[KW_API_ON_TICK] = on_tick, [KW_API_ON_FREE] = on_free}};
