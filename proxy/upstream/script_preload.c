/* Tracks which scripts each link has loaded, and estimates when the node may have evicted them. */
#include "proxy/upstream/script_load.h"

#include "base/digest.h"
#include "base/resp/command_writer.h"
#include "base/resp/request_parser.h"
#include "cluster/catalog/command.h"
#include "lua/registry/calls.h"
#include "lua/registry/scripts.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/upstream.h"

enum { MAX_IDLE = 250 }; /* in eviction_clock() units; then the script is reloaded */

bool kw_script_send(struct kw_link *link, const char *sha1, size_t len, uint32_t logical_time) {
    struct kw_str text = {0};
    bool known = kw_scripts_find(link->worker->server->scripts, sha1, len, logical_time, &text) &&
                 kw_link_send_command(link, NULL, "SCRIPT LOAD %.*s", KW_ARG(text)) == 0;
    kw_str_deinit(&text);
    return known;
}

/*
 * Servers after Redis 7.0 keep only the 500 most recently used scripts that EVAL has brought. This counter estimates
 * how many others have run. It counts this worker's EVAL calls, the process's new scripts, and one per millisecond for
 * everyone else.
 */
static uint64_t eviction_clock(struct kw_worker *worker) {
    if (!kw_command_accepts_newer()) return 0;
    return worker->links.eval_calls + kw_scripts_sequence(worker->server->scripts) + kw_worker_now_us(worker) / 1000;
}

static void ensure(struct kw_link *link, const char *sha1, size_t len, uint32_t logical_time, bool is_evictable) {
    if (len != KW_SHA1_HEX) return;
    struct kw_script_set *set = &link->scripts;
    uint64_t generation = kw_scripts_generation(link->worker->server->scripts);
    if (KW_UNLIKELY(set->generation != generation)) {
        kw_script_set_deinit(set);
        set->generation = generation;
    }
    struct kw_script_entry *entry = kw_script_set_find(set, sha1);
    uint64_t now = eviction_clock(link->worker);
    if (KW_UNLIKELY(!entry || (is_evictable && now - entry->used > MAX_IDLE))) {
        if (!kw_script_send(link, sha1, len, logical_time)) return;
        if (!entry) entry = kw_script_set_add(set, sha1);
    }
    entry->used = now;
}

struct calls {
    struct kw_link *link;
    uint32_t logical_time;
};

static void ensure_call(void *context, const struct kw_arg *sha1) {
    const struct calls *calls = context;
    ensure(calls->link, sha1->data, sha1->len, calls->logical_time, true);
}

void kw_script_ensure(struct kw_link *link, const struct kw_request *req, const char *bytes, size_t len) {
    struct kw_arg head = bytes ? (struct kw_arg){bytes, len} : kw_frame_head(&req->frame);
    if (!head.data) return;
    struct kw_arg sha1;
    if (req->skip_total > 0) {
        /* A transaction: the scripts that its own commands define are registered by now. */
        struct calls calls = {link, kw_scripts_sequence(link->worker->server->scripts)};
        kw_script_each_digest(head.data, head.len, ensure_call, &calls);
    } else if (kw_request_peek_arg(head.data, head.len, 1, &sha1)) {
        ensure(link, sha1.data, sha1.len, req->logical_time, !req->wrapped_script); /* no EVAL brings a hop script */
    }
}

void kw_script_prepare(struct kw_link *link, const struct kw_request *req, const char *bytes, size_t len) {
    kw_script_seed_prepare(link, req->sets_seed);
    if (req->flags & KW_REQF_EVALSHA) kw_script_ensure(link, req, bytes, len);
    link->worker->links.eval_calls += req->flags & KW_REQF_EVALSHA ? req->skip_total : 1;
}
