/*
 * KEYWAY SCRIPTS: a shared script cache, so that a proxy can run a script that was loaded through another. Proxies PUT
 * the sources into the `scripts` table, keyed by SHA-1.
 *
 * A flush is a single record that invalidates all older scripts, which are then deleted incrementally. The reply is
 * sent when every proxy has acknowledged the flush, or after FLUSH_MS.
 *
 * Proxies periodically report the scripts in use, and the leader evicts the least recently used ones. A new leader has
 * no usage data yet, so it evicts the oldest.
 */
#include "meta/proxies/script_cache.h"

#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/digest.h"
#include "base/error.h"
#include "meta/api/call.h"
#include "meta/api/list.h"
#include "meta/api/reply.h"
#include "meta/proxies/registry.h"

enum {
    FLUSH_MS = 1000,
    SCRIPTS_MAX = 2000,
    BYTES_MAX = 16 * 1024 * 1024, /* total size of the scripts */
    DELETES_PER_TICK = 256,
};

/* A flush that is waiting for acknowledgments. */
struct flush {
    struct flush *next;
    struct kw_api_pending *pending;
    uint64_t version, due_ms;
};

struct scripts {
    struct kw_pages_table *uses; /* owned; the version of a digest is when it was last reported in use */
    struct flush *flushes;       /* owned */
    uint64_t checked_version;    /* newest version in the table when it was last within its limits */
};

static struct scripts *state_of(const struct kw_api *api) {
    return kw_api_feature_state(api, &kw_meta_script_cache_feature);
}

static bool is_digest(const char *key, size_t len) {
    for (size_t i = 0; i < len; i++) {
        if (!(key[i] >= '0' && key[i] <= '9') && !(key[i] >= 'a' && key[i] <= 'f')) return false;
    }
    return len == KW_SHA1_HEX;
}

static bool find_script(const struct kw_api *api, const struct kw_arg *sha1, struct kw_pages_table_item *item) {
    return is_digest(sha1->data, sha1->len) &&
           kw_pages_table_get(kw_api_table(api, KW_META_SCRIPTS), sha1->data, sha1->len, item) &&
           item->version > kw_api_scripts_flushed(api);
}

/* ---- GET */

static void reply_script(struct kw_api_pending *pending, const struct kw_meta_record_result *result KW_UNUSED) {
    struct kw_pages_table_item item;
    if (!pending->api->raft_node) {
        kw_api_reply_raft_error(pending->api, &pending->reply, KW_ENOTLEADER);
    } else if (find_script(pending->api, &pending->argv[0], &item)) {
        kw_str_resp_bulk(&pending->reply, item.value, item.value_len);
    } else {
        kw_str_resp_null(&pending->reply, pending->resp);
    }
}

/* GET sha1. Another proxy may have just submitted the script, so order the read after it with a no-op record. */
static void handle_scripts_get(struct kw_api_call *call) {
    struct kw_meta_record nop = {.type = KW_META_RECORD_NOP};
    call->pending = kw_api_pending_new(call->session, call->args, 1);
    call->pending->on_result = reply_script;
    kw_api_call_submit_for(call->pending, &nop, kw_api_call_on_submitted);
}

/* ---- FLUSH */

/* Completes the flushes that all proxies have acknowledged or that have timed out, or all of them if `all` is set. */
static void complete_flushes(struct kw_api *api, bool all) {
    struct flush **at = &state_of(api)->flushes;
    while (*at) {
        struct flush *one = *at;
        if (!all && kw_clock_loop_ms(api->loop) < one->due_ms &&
            !kw_proxy_registry_all_acknowledged(api, KW_PROXY_FLUSHED, one->version)) {
            at = &one->next;
            continue;
        }
        *at = one->next;
        kw_str_resp_simple(&one->pending->reply, "OK");
        kw_api_pending_done(one->pending);
        kw_free(one);
    }
}

static void on_flushed(void *ctx, int code, const struct kw_meta_record_result *result) {
    struct kw_api_pending *pending = ctx;
    struct kw_api *api = pending->api;
    if (code || !pending->session) {
        kw_api_call_on_submitted(pending, code, result);
        return;
    }
    struct flush *one = kw_malloc(sizeof(*one));
    *one = (struct flush){state_of(api)->flushes, pending, result->version, kw_clock_loop_ms(api->loop) + FLUSH_MS};
    state_of(api)->flushes = one;
    if (api->raft_node) complete_flushes(api, false);
}

static void handle_scripts_flush(struct kw_api_call *call) {
    struct kw_meta_record record = kw_meta_record_set(KW_META_SCRIPTS, KW_SCRIPTS_FLUSH_KEY, "", 0, KW_EXPECT_ANY);
    kw_api_call_submit_for(kw_api_call_defer(call), &record, on_flushed);
}

static void handle_proxy_flushed(struct kw_api_call *call) {
    if (kw_proxy_registry_acknowledge(call, KW_PROXY_FLUSHED)) complete_flushes(call->api, false);
}

/* ---- USED */

/* USED sha1 [sha1 ...]: records the use, and returns the digests whose source is not stored. */
static void handle_scripts_used(struct kw_api_call *call) {
    struct kw_pages_table_item item;
    struct kw_api_list missing = {0};
    if (!kw_api_call_require_leader(call)) return;
    for (size_t i = 0; i < call->arg_count; i++) {
        if (find_script(call->api, &call->args[i], &item)) {
            kw_pages_table_put(state_of(call->api)->uses, item.key, item.key_len, "", 0,
                               kw_clock_loop_ms(call->api->loop));
        } else {
            kw_api_list_add(&missing, call->args[i].data, call->args[i].len);
        }
    }
    kw_api_list_write(&missing, call->out);
}

/* ---- eviction */

struct script {
    uint64_t used_ms; /* 0: not used under this leader */
    uint64_t version;
    size_t bytes;
    char sha1[KW_SHA1_HEX];
};

static int by_use(const void *a, const void *b) {
    const struct script *one = a, *two = b;
    if (one->used_ms != two->used_ms) return one->used_ms < two->used_ms ? -1 : 1;
    return (one->version > two->version) - (one->version < two->version);
}

/* Returns all scripts in eviction order. The caller frees the array. */
static struct script *list_scripts(struct kw_api *api, size_t *count) {
    const struct kw_pages_table *table = kw_api_table(api, KW_META_SCRIPTS);
    struct script *entries = kw_calloc(kw_pages_table_count(table) + 1, sizeof(*entries));
    struct kw_pages_table_item item;
    uint64_t cursor = 0, flushed = kw_api_scripts_flushed(api);
    while (kw_pages_table_next(table, &cursor, &item)) {
        if (!is_digest(item.key, item.key_len)) continue;
        struct kw_pages_table_item use;
        bool valid = item.version > flushed && kw_pages_table_get(state_of(api)->uses, item.key, item.key_len, &use);
        struct script *script = &entries[(*count)++];
        script->used_ms = valid ? use.version : 0;
        script->version = item.version;
        script->bytes = item.value_len;
        memcpy(script->sha1, item.key, KW_SHA1_HEX);
    }
    qsort(entries, *count, sizeof(*entries), by_use);
    return entries;
}

static void on_tick(struct kw_api *api) {
    complete_flushes(api, false);
    uint64_t newest = kw_pages_table_newest(kw_api_table(api, KW_META_SCRIPTS));
    if (!api->leading || newest == state_of(api)->checked_version) return;
    size_t count = 0, bytes = 0, at = 0;
    struct script *entries = list_scripts(api, &count);
    uint64_t flushed = kw_api_scripts_flushed(api);
    for (size_t i = 0; i < count; i++) bytes += entries[i].bytes;
    while (at < count && at < DELETES_PER_TICK &&
           (entries[at].version < flushed || count - at > SCRIPTS_MAX || bytes > BYTES_MAX)) {
        bytes -= entries[at].bytes;
        kw_pages_table_delete(state_of(api)->uses, entries[at].sha1, KW_SHA1_HEX);
        kw_api_discard(api, KW_META_SCRIPTS, (struct kw_arg){entries[at].sha1, KW_SHA1_HEX}, entries[at].version);
        at++;
    }
    if (at < DELETES_PER_TICK) state_of(api)->checked_version = newest;
    kw_free(entries);
}

static void on_open(struct kw_api *api) {
    state_of(api)->uses = kw_pages_table_new();
}

static void on_free(struct kw_api *api) {
    complete_flushes(api, true);
    kw_pages_table_free(state_of(api)->uses);
}

bool kw_meta_script_cache_admit(const struct kw_api *api, const struct kw_meta_record *record, struct kw_str *out) {
    bool is_script = record->table == KW_META_SCRIPTS && record->key_len == KW_SHA1_HEX;
    if (!is_script || kw_pages_table_bytes(kw_api_table(api, KW_META_SCRIPTS)) < KW_SCRIPT_CACHE_BYTES_MAX) return true;
    return KW_API_REJECT(out,
                         "OOM the shared script cache is full, so the script was not stored. Retry in a few seconds");
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|proxy|flushed", 5, KW_API_WRITE, KW_API_NO_ID, handle_proxy_flushed, 0, "<id> <version>", "Report that a proxy has flushed its script cache."},
    {"keyway|scripts", -3, KW_API_GROUP, 0, NULL, 0, NULL, NULL},
    {"keyway|scripts|flush", 3, KW_API_WRITE, KW_API_NO_ID, handle_scripts_flush, 0, "", "Delete all cached scripts from the metadata service and every proxy."},
    {"keyway|scripts|get", 4, KW_API_WRITE, KW_API_NO_ID, handle_scripts_get, 0, "<sha1>", "Return the source of a script."},
    {"keyway|scripts|used", -4, KW_API_WRITE, KW_API_NO_ID, handle_scripts_used, 0, "<sha1> [<sha1> ...]", "Mark scripts as in use, and return those whose source is not stored."},
};
/* clang-format on */
const struct kw_api_feature kw_meta_script_cache_feature = {
    commands,
    KW_ARRAY_LEN(commands),
    sizeof(struct scripts),
    {[KW_API_ON_OPEN] = on_open, [KW_API_ON_TICK] = on_tick, [KW_API_ON_FREE] = on_free}};
