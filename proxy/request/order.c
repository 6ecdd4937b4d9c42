/*
 * Enforces order per client and slot. A PUBLISH also waits for the client's earlier writes to any slot. A generation
 * stamp per slot keeps a pass linear, with no allocation.
 */
#include "proxy/request/order.h"

#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/resp/request_parser.h"
#include "base/str.h"
#include "lua/client_scripts/script.h"
#include "lua/rewrite/db_script.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"
#include "proxy/request/routing_table.h"

static bool stamped(const struct kw_worker *worker, int slot) {
    return worker->pass.stamp[slot] == worker->pass.generation;
}

void kw_order_begin(struct kw_worker *worker) {
    if (++worker->pass.generation == 0) {
        memset(worker->pass.stamp, 0, sizeof(worker->pass.stamp));
        worker->pass.generation = 1;
    }
    worker->pass.barrier = false;
    worker->pass.seen = NULL;
    worker->pass.group = NULL;
    worker->pass.write = worker->pass.txn = worker->pass.any_key = false;
    worker->pass.reading_txns = 0;
}

/* The parts of a broadcast are adjacent, so anything before the first precedes them all. */
static void note_group(struct kw_worker *worker, const struct kw_request *req) {
    if (!(req->flags & KW_REQF_ANY_SLOT) || (req->parent && worker->pass.group == req->parent)) return;
    worker->pass.group = req->parent;
    worker->pass.group_free = worker->pass.seen == NULL;
}

void kw_order_mark_later(struct kw_pipeline *pipeline) {
    struct kw_worker *worker = pipeline->worker;
    kw_order_begin(worker);
    for (struct kw_request *req = pipeline->active_tail; req; req = req->active_prev) {
        if (req->slot < 0) continue;
        if (req->state == KW_REQ_INFLIGHT) {
            worker->pass.stamp[req->slot] = worker->pass.generation;
        } else {
            req->later_inflight = stamped(worker, req->slot);
        }
    }
}

static void note_seen(struct kw_worker *worker, const struct kw_request *req) {
    note_group(worker, req);
    if (req->flags & (KW_REQF_ANY_SLOT | KW_REQF_EXCLUSIVE)) worker->pass.barrier = true;
    worker->pass.seen = req;
    worker->pass.write |= kw_request_is_write(req);
    worker->pass.any_key |= req->wrapped_script;
}

void kw_order_note_inflight(struct kw_worker *worker, const struct kw_request *req) {
    KW_ASSERT(req->state == KW_REQ_INFLIGHT);
    note_seen(worker, req);
    if (req->slot < 0) return;
    int slot = req->slot;
    if (!stamped(worker, slot)) {
        worker->pass.stamp[slot] = worker->pass.generation;
        worker->pass.link[slot] = req->link;
        worker->pass.blocked[slot] = KW_PASS_FREE;
    } else if (worker->pass.link[slot] != req->link) {
        worker->pass.blocked[slot] = KW_PASS_BLOCKED;
    }
    /* See held_by_multikey in request/send.c. */
    if (req->flags & KW_REQF_MULTIKEY && worker->pass.blocked[slot] <= KW_PASS_READS) {
        worker->pass.blocked[slot] = req->flags & KW_REQF_READONLY ? KW_PASS_READS : KW_PASS_BLOCKED;
    }
    /* A migrating slot's keys are on two nodes, so allow one request at a time. */
    if (kw_routing_table_is_open(worker, (unsigned)slot)) worker->pass.blocked[slot] = KW_PASS_BLOCKED;
}

void kw_order_note_waiting(struct kw_worker *worker, const struct kw_request *req) {
    note_seen(worker, req);
    if (req->slot < 0) return;
    worker->pass.stamp[req->slot] = worker->pass.generation;
    worker->pass.blocked[req->slot] = KW_PASS_BLOCKED;
}

bool kw_order_may_send(struct kw_worker *worker, const struct kw_request *req, struct kw_link **prefer) {
    KW_ASSERT(req->state == KW_REQ_PARKED);
    *prefer = NULL;
    if (req->flags & KW_REQF_ANY_SLOT) {
        note_group(worker, req);
        return worker->pass.group_free;
    }
    if (worker->pass.barrier) return false;
    if (req->flags & KW_REQF_EXCLUSIVE) return !worker->pass.seen;
    /* Subscribers may immediately read what was written before the message. */
    if (kw_request_is_message(req) && worker->pass.write) return false;
    /* A script can publish too, or use a key in any slot. */
    if (worker->pass.txn && (req->slot < 0 || req->flags & (KW_REQF_PUBLISH | KW_REQF_RUNS_SCRIPTS))) return false;
    if (req->slot < 0) return true;
    if (req->later_inflight) return false;
    if (!stamped(worker, req->slot)) return true;
    if (worker->pass.blocked[req->slot] >= KW_PASS_MERGED) return false;
    if (worker->pass.blocked[req->slot] == KW_PASS_READS && !(req->flags & KW_REQF_READONLY)) return false;
    *prefer = worker->pass.link[req->slot];
    return true;
}

bool kw_order_may_start(const struct kw_worker *worker, const uint16_t *slots, size_t count, bool is_merged) {
    if (worker->pass.barrier || worker->pass.any_key) return false;
    for (size_t i = 0; i < count; i++) {
        if (stamped(worker, slots[i]) && !(is_merged && worker->pass.blocked[slots[i]] == KW_PASS_MERGED)) return false;
    }
    return true;
}

void kw_order_note_txn(struct kw_worker *worker, const struct kw_request *req, const uint16_t *slots, size_t count,
                       bool is_merged) {
    note_seen(worker, req);
    worker->pass.txn = true;
    for (size_t i = 0; i < count; i++) {
        worker->pass.stamp[slots[i]] = worker->pass.generation;
        worker->pass.blocked[slots[i]] = is_merged ? KW_PASS_MERGED : KW_PASS_BLOCKED;
    }
}

/* ---- Overtaken requests */

/* The keys of a command, or of all commands of a transaction. */
struct key_set {
    struct kw_str frame; /* a copy of the request's frame, unless that is contiguous */
    struct kw_str keys;  /* a sorted array of struct kw_arg, which point into the frame */
    bool is_unknown;     /* the request may use any key of its slot */
};

static int compare_keys(const void *first, const void *second) {
    const struct kw_arg *a = first, *b = second;
    if (a->len != b->len) return a->len < b->len ? -1 : 1;
    return memcmp(a->data, b->data, a->len);
}

static size_t count_keys(const struct key_set *set) {
    return set->keys.len / sizeof(struct kw_arg);
}

/* Returns true for a database script, such as that of KEYS or SORT BY. A mere wrapper declares all of its keys. */
static bool spans_database(const struct kw_arg *argv, size_t argc) {
    size_t start = kw_db_script_args_start(argv, argc);
    if (start == 0) return false;
    const struct kw_command *original = kw_command_resolve(argv + start, argc - start);
    return !original || !(original->traits & KW_TRAIT_SCRIPT_WRAP);
}

/* Returns false if the command can reach keys without naming them. A script counts with the keys that it declares. */
static bool add_keys(struct key_set *set, const struct kw_arg *argv, size_t argc) {
    const struct kw_command *cmd = kw_command_resolve(argv, argc);
    if (!cmd || spans_database(argv, argc)) return false;
    struct kw_key_positions keys;
    kw_command_keys_init(&keys);
    int count = kw_command_keys(cmd, argv, argc, &keys);
    for (unsigned i = 0; i < keys.count; i++) kw_str_append(&set->keys, &argv[keys.pos[i]], sizeof(*argv));
    kw_command_keys_deinit(&keys);
    bool uses_keys = cmd->key_spec_count > 0 || cmd->acl_categories & KW_ACL_KEYSPACE || cmd->flags & KW_CMD_WRITE;
    return count > 0 || (count == 0 && !uses_keys);
}

static void key_set_init(struct key_set *set, const struct kw_request *req) {
    struct kw_arg rest = kw_frame_chunk(&req->frame), *argv = NULL;
    *set = (struct key_set){0};
    if (req->frame.rest.bytes) {
        kw_str_append(&set->frame, rest.data, rest.len);
        kw_outq_append_to(&req->frame.rest, 0, &set->frame);
        rest = (struct kw_arg){set->frame.data, set->frame.len};
    }
    set->is_unknown = rest.len == 0;
    while (rest.len > 0 && !set->is_unknown) {
        size_t argc = kw_request_parser_next_argv(&rest, &argv);
        size_t first = req->wrapped_script ? KW_WRAPPED_CALL_ARG : 0;
        set->is_unknown = argc <= first || !add_keys(set, argv + first, argc - first);
    }
    kw_free(argv);
    if (set->keys.len) qsort(set->keys.data, count_keys(set), sizeof(struct kw_arg), compare_keys);
}

static void key_set_deinit(struct key_set *set) {
    kw_str_deinit(&set->frame);
    kw_str_deinit(&set->keys);
}

/* Returns true if the request has one of these keys, or if that cannot be determined. */
static bool shares_key(const struct kw_request *req, const struct key_set *others) {
    struct key_set own;
    key_set_init(&own, req);
    const struct kw_arg *keys = (const struct kw_arg *)own.keys.data;
    bool is_shared = own.is_unknown || others->is_unknown;
    for (size_t i = 0; i < count_keys(&own) && count_keys(others) > 0 && !is_shared; i++)
        is_shared = bsearch(&keys[i], others->keys.data, count_keys(others), sizeof(*keys), compare_keys) != NULL;
    key_set_deinit(&own);
    return is_shared;
}

static bool may_be_overtaken(const struct kw_request *req, const struct kw_request *done) {
    if (req->state != KW_REQ_PARKED || req->slot != done->slot || req->reply.bytes == 0 || req->overtaken) return false;
    if (req->parent && req->parent == done->parent) return false; /* the same command on another shard */
    return !(req->flags & done->flags & KW_REQF_READONLY);
}

/*
 * A node has evicted a script that writes a job, and has run the next command, which queues that job. Reloading the
 * script would reverse the two. The client gets NOSCRIPT instead, as it would from a single server after an eviction.
 */
static bool awaits_evicted_script(const struct kw_request *req) {
    bool is_clients_script = req->script && !req->script->is_function && !req->wrapped_script;
    return is_clients_script && kw_request_has_error(req, "NOSCRIPT");
}

void kw_order_note_ran(struct kw_request *done) {
    struct kw_request *req = done->active_prev;
    while (req && !may_be_overtaken(req, done)) req = req->active_prev;
    if (!req) return;
    struct key_set keys;
    key_set_init(&keys, done);
    for (; req; req = req->active_prev) {
        if (!may_be_overtaken(req, done)) continue;
        if (!awaits_evicted_script(req) && !shares_key(req, &keys)) continue;
        req->overtaken = true;
        if (!kw_request_has_error(req, "TRYAGAIN")) continue; /* any other error does not blame a timeout */
        kw_request_reply_error(req->pipeline->worker, req,
                               "TRYAGAIN Slot %d was migrating or locked, and a later command of this pipeline has "
                               "already run on the same key. The command did not run.",
                               req->slot);
    }
    key_set_deinit(&keys);
}
