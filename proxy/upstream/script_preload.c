/*
 * Tracks which scripts each link has loaded, and estimates when the node may have evicted them.
 *
 * Since 7.4, Redis keeps only the 500 most recently used scripts that EVAL has brought. A worker can count the texts
 * that it sends, but not those of other proxies. It assumes that they send one per millisecond, unless the node has
 * recently reported that its cache is far from full, as it is unless an application generates scripts.
 */
#include "proxy/upstream/script_preload.h"

#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/dialect.h"
#include "base/digest.h"
#include "base/resp/command.h"
#include "base/resp/request_parser.h"
#include "cluster/discovery/size_limits.h"
#include "lua/registry/script_calls.h"
#include "lua/registry/script_registry.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/function_preload.h"
#include "proxy/upstream/link.h"
#include "proxy/upstream/script_seed.h"

enum {
    SAFE_SCRIPTS = 250, /* half of the node's cache */
    SAFE_IDLE_US = SAFE_SCRIPTS * 1000,
    CHECK_INTERVAL_US = 5 * 1000 * 1000,
    CHECK_LIFETIME_US = 60 * 1000 * 1000,
};

/* The nodes' limit may have been lowered since the script was registered. A node would then close the link. */
static bool fits_node(const struct kw_str *text) {
    size_t limit = kw_size_limits_current().argument;
    return !limit || text->len <= limit;
}

bool kw_script_preload_send(struct kw_link *link, const char *sha1, size_t len, uint32_t logical_time) {
    struct kw_str text = {0};
    bool known = kw_script_registry_find(link->worker->server->scripts, sha1, len, logical_time, &text) &&
                 fits_node(&text) && kw_internal_request_send(link, NULL, "SCRIPT LOAD %.*s", KW_ARG(text)) == 0;
    kw_str_deinit(&text);
    return known;
}

void kw_script_preload_note_missing(struct kw_link *link) {
    link->node->scripts = (struct kw_node_scripts){0};
}

static void on_cache_size(struct kw_link *link, struct kw_request *req, const char *head KW_UNUSED,
                          size_t len KW_UNUSED) {
    static const char field[] = "\nnumber_of_cached_scripts:";
    char *text = kw_request_copy_reply(req);
    const char *line = strstr(text, field);
    bool has_room = line && strtoull(line + strlen(field), NULL, 10) < SAFE_SCRIPTS;
    link->node->scripts.has_room_until_us = has_room ? kw_worker_now_us(link->worker) + CHECK_LIFETIME_US : 0;
    kw_free(text);
}

static void check_cache_size(struct kw_link *link, uint64_t now_us) {
    static const struct kw_reply_handler handler = {.reply = on_cache_size, .keeps_reply = true};
    if (now_us < link->node->scripts.next_check_us) return;
    if (kw_internal_request_send(link, &handler, "INFO memory") == 0)
        link->node->scripts.next_check_us = now_us + CHECK_INTERVAL_US;
}

/* Counts this worker's EVAL calls, and the process's new scripts. */
static uint64_t texts_sent(const struct kw_worker *worker) {
    return worker->links.eval_calls + kw_script_registry_sequence(worker->server->scripts);
}

static bool may_be_evicted(const struct kw_link *link, const struct kw_script_entry *entry, uint64_t now_us) {
    if (texts_sent(link->worker) - entry->used > SAFE_SCRIPTS) return true;
    return now_us - entry->used_us > SAFE_IDLE_US && now_us >= link->node->scripts.has_room_until_us;
}

static void ensure(struct kw_link *link, const char *sha1, size_t len, uint32_t logical_time, bool is_evictable) {
    if (len != KW_SHA1_HEX) return;
    struct kw_script_set *set = &link->scripts.loaded;
    uint64_t generation = kw_script_registry_generation(link->worker->server->scripts);
    if (KW_UNLIKELY(set->generation != generation)) {
        kw_script_set_deinit(set);
        set->generation = generation;
    }
    struct kw_script_entry *entry = kw_script_set_find(set, sha1);
    bool evicts = is_evictable && kw_dialect_has(KW_DIALECT_EVICTS_LOADED);
    uint64_t now_us = evicts ? kw_worker_now_us(link->worker) : 0;
    if (KW_UNLIKELY(!entry || (evicts && may_be_evicted(link, entry, now_us)))) {
        if (!kw_script_preload_send(link, sha1, len, logical_time)) return;
        if (!entry) entry = kw_script_set_add(set, sha1);
    }
    if (!evicts) return;
    entry->used = texts_sent(link->worker);
    entry->used_us = now_us;
    check_cache_size(link, now_us);
}

struct calls {
    struct kw_link *link;
    uint32_t logical_time;
};

static void ensure_call(void *context, const struct kw_arg *sha1) {
    const struct calls *calls = context;
    ensure(calls->link, sha1->data, sha1->len, calls->logical_time, true);
}

/* An EVALSHA with few arguments has a fixed layout. Parsing it again would take 6% of the request's instructions. */
static bool find_digest(struct kw_arg frame, struct kw_arg *sha1) {
    static const char name_header[] = "\r\n$7\r\n";
    static const char digest_header[] = "\r\n$40\r\n";
    size_t count_end = strlen("*9");
    size_t name_end = count_end + strlen(name_header) + strlen("EVALSHA");
    size_t digest_start = name_end + strlen(digest_header);

    bool has_fixed_layout = frame.len >= digest_start + KW_SHA1_HEX &&
                            memcmp(frame.data + count_end, name_header, strlen(name_header)) == 0 &&
                            memcmp(frame.data + name_end, digest_header, strlen(digest_header)) == 0;
    if (!has_fixed_layout) return kw_request_parser_peek_arg(frame.data, frame.len, 1, sha1);

    *sha1 = (struct kw_arg){frame.data + digest_start, KW_SHA1_HEX};
    return true;
}

void kw_script_preload_ensure(struct kw_link *link, const struct kw_request *req, const char *bytes, size_t len) {
    struct kw_arg head = bytes ? (struct kw_arg){bytes, len} : kw_frame_head(&req->frame);
    if (!head.data) return;
    struct kw_arg sha1;
    if (req->plan.skipped_replies > 0) {
        /* A transaction: the scripts that its own commands define are registered by now. */
        struct calls calls = {link, kw_script_registry_sequence(link->worker->server->scripts)};
        kw_script_calls_each_digest(head.data, head.len, ensure_call, &calls);
    } else if (find_digest(head, &sha1)) {
        ensure(link, sha1.data, sha1.len, req->plan.script_sequence,
               !(req->plan.flags & KW_REQF_WRAPPED_SCRIPT)); /* no EVAL brings a hop script */
    }
}

void kw_script_preload_prepare(struct kw_link *link, const struct kw_request *req, const char *bytes, size_t len) {
    kw_script_seed_prepare(link, req->plan.flags & KW_REQF_SETS_SEED);
    if (req->plan.flags & KW_REQF_EVALSHA) kw_script_preload_ensure(link, req, bytes, len);
    if (req->plan.flags & KW_REQF_FCALL) kw_function_preload_ensure(link, req, bytes, len);
    link->worker->links.eval_calls += req->plan.flags & KW_REQF_EVALSHA ? req->plan.skipped_replies : 1;
}
