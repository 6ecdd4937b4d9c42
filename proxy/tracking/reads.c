/*
 * Records which clients have read which keys, so that a node's invalidation reaches only them.
 *
 * A read is recorded when its reply is written to the client. An invalidation may have arrived before that, on another
 * link or while the reply waited for an earlier one. So each request carries the worker's count of invalidations, and a
 * small table has that count for recently changed keys. If the key may have changed since the request ran, or if no
 * node has tracked the read, the invalidation follows the reply at once.
 */
#include <string.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/hash.h"
#include "cluster/keyspace/name_rule.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/order/queue.h"
#include "proxy/session/session.h"
#include "proxy/tracking/internal.h"
#include "proxy/upstream/link.h"

/* The workers share this equally. Above its share, a worker invalidates the least recently read keys. */
enum { BYTES_MAX = 256 * 1024 * 1024 };

struct kw_tracking_key {
    struct kw_table_node node;
    TAILQ_ENTRY(kw_tracking_key) entry;
    LIST_HEAD(, kw_tracking_read) reads; /* never empty */
    char name[];
};

struct kw_tracking_read {
    struct kw_table_node node;
    struct read_id {
        struct kw_tracking_key *key;
        struct kw_tracker *tracker;
    } id;
    LIST_ENTRY(kw_tracking_read) key_entry, tracker_entry;
    bool has_succeeded; /* the node is certain to track the key, which an error such as BUSY does not prove */
};

/* ---- The table */

static struct kw_tracking_key *find_key(const struct kw_tracking_state *state, struct kw_arg name) {
    struct kw_table_node *node = kw_table_find(&state->keys, name.data, name.len);
    return node ? KW_CONTAINER_OF(node, struct kw_tracking_key, node) : NULL;
}

static struct kw_tracking_read *find_read(const struct kw_tracking_state *state, struct read_id id) {
    struct kw_table_node *node = kw_table_find(&state->reads, &id, sizeof(id));
    return node ? KW_CONTAINER_OF(node, struct kw_tracking_read, node) : NULL;
}

/* Also frees the key if that was its last read. */
static void remove_read(struct kw_tracking_state *state, struct kw_tracking_read *read) {
    struct kw_tracking_key *key = read->id.key;
    kw_table_remove(&state->reads, &read->node);
    LIST_REMOVE(read, key_entry);
    LIST_REMOVE(read, tracker_entry);
    state->bytes -= sizeof(*read);
    kw_free(read);
    if (!LIST_EMPTY(&key->reads)) return;
    state->bytes -= sizeof(*key) + key->node.len;
    kw_table_remove(&state->keys, &key->node);
    TAILQ_REMOVE(&state->by_age, key, entry);
    kw_free(key);
}

static void invalidate_readers(struct kw_tracking_state *state, struct kw_tracking_key *key) {
    struct kw_tracking_read *next;
    for (struct kw_tracking_read *read = LIST_FIRST(&key->reads); read; read = next) {
        next = LIST_NEXT(read, key_entry);
        kw_tracking_invalidate(read->id.tracker, &(struct kw_arg){key->name, key->node.len}, 1);
        remove_read(state, read);
    }
}

static void add_read(struct kw_tracker *tracker, struct kw_arg name, bool has_succeeded) {
    struct kw_worker *worker = tracker->session->worker;
    struct kw_tracking_state *state = worker->tracking;
    struct kw_tracking_key *key = find_key(state, name);
    if (key) {
        TAILQ_REMOVE(&state->by_age, key, entry);
    } else {
        key = kw_calloc(1, sizeof(*key) + name.len);
        kw_table_add(&state->keys, &key->node, memcpy(key->name, name.data, name.len), name.len);
        state->bytes += sizeof(*key) + name.len;
    }
    TAILQ_INSERT_TAIL(&state->by_age, key, entry);
    struct kw_tracking_read *read = find_read(state, (struct read_id){key, tracker});
    if (read) {
        read->has_succeeded |= has_succeeded;
        return;
    }
    read = kw_malloc(sizeof(*read));
    read->has_succeeded = has_succeeded;
    read->id = (struct read_id){key, tracker};
    kw_table_add(&state->reads, &read->node, &read->id, sizeof(read->id));
    LIST_INSERT_HEAD(&key->reads, read, key_entry);
    LIST_INSERT_HEAD(&tracker->reads, read, tracker_entry);
    state->bytes += sizeof(*read);
    size_t limit = BYTES_MAX / worker->server->worker_count;
    while (state->bytes > limit) invalidate_readers(state, TAILQ_FIRST(&state->by_age));
}

/* Returns true if the client had read the key. */
static bool forget_read(struct kw_tracker *tracker, struct kw_arg name) {
    struct kw_tracking_state *state = tracker->session->worker->tracking;
    struct kw_tracking_read *read = find_read(state, (struct read_id){find_key(state, name), tracker});
    if (read) remove_read(state, read);
    return read != NULL;
}

void kw_tracking_reads_forget(struct kw_tracker *tracker) {
    struct kw_tracking_read *next;
    for (struct kw_tracking_read *read = LIST_FIRST(&tracker->reads); read; read = next) {
        next = LIST_NEXT(read, tracker_entry);
        remove_read(tracker->session->worker->tracking, read);
    }
}

/* ---- Recent changes */

void kw_tracking_reads_on_change(struct kw_worker *worker, struct kw_arg name, bool notifies) {
    uint64_t hash = kw_hash(name.data, name.len);
    struct kw_recent_change *recent = &worker->tracking->recent[hash % KW_RECENT_BUCKETS];
    if (recent->hash != hash >> 32) recent->others_at = recent->at;
    recent->hash = (uint32_t)(hash >> 32);
    recent->at = ++worker->tracking_clock;
    struct kw_tracking_key *key = notifies ? find_key(worker->tracking, name) : NULL;
    if (key) invalidate_readers(worker->tracking, key);
}

/* Returns true if the clock showed `at` after the request ran. The clock wraps. */
static bool is_after(const struct kw_worker *worker, uint32_t at, const struct kw_request *req) {
    uint32_t ran_at = req->tracking.at;
    return ((at - ran_at - 1) & KW_TRACKING_CLOCK_MASK) < ((worker->tracking_clock - ran_at) & KW_TRACKING_CLOCK_MASK);
}

static bool may_have_changed(const struct kw_worker *worker, struct kw_arg name, const struct kw_request *req) {
    uint64_t hash = kw_hash(name.data, name.len);
    const struct kw_recent_change *recent = &worker->tracking->recent[hash % KW_RECENT_BUCKETS];
    return is_after(worker, recent->hash == hash >> 32 ? recent->at : recent->others_at, req);
}

/* ---- The commands of a request */

/* Iterates over the commands in `rest`. Zero-initialize the other fields, and iterate to the end. */
struct commands {
    struct kw_arg rest;
    const struct kw_command *cmd;
    struct kw_arg *keys; /* of `cmd`; they borrow from the frame */
    size_t key_count;
};

static bool next_command(struct commands *commands) {
    size_t argc = kw_request_parser_next_argv(&commands->rest, &commands->keys);
    commands->cmd = argc ? kw_command_resolve(commands->keys, argc) : NULL;
    if (!commands->cmd) {
        kw_free(commands->keys);
        return false;
    }
    struct kw_key_positions keys;
    kw_command_keys_init(&keys);
    (void)kw_command_keys(commands->cmd, commands->keys, argc, &keys);
    for (unsigned i = 0; i < keys.count; i++) commands->keys[i] = commands->keys[keys.pos[i]];
    commands->key_count = keys.count;
    kw_command_keys_deinit(&keys);
    return true;
}

/* The limits bound the time that each invalidated key takes. */
static bool has_key(const struct kw_request *req, struct kw_arg key) {
    enum { PARTS_MAX = 32, FRAME_MAX = 4096 };
    const struct kw_request_group *group = req->group;
    bool found = false;
    for (uint32_t i = 0; group && group->is_split && group->part_count <= PARTS_MAX && i < group->part_count; i++)
        found = found || (group->parts[i] && has_key(group->parts[i], key));
    if (group || req->has_call || req->frame.rest.bytes || req->frame.len > FRAME_MAX) return found;
    for (struct commands at = {.rest = kw_frame_chunk(&req->frame)}; next_command(&at);) {
        for (size_t i = 0; i < at.key_count; i++) found |= kw_arg_same(at.keys[i], key);
    }
    return found;
}

bool kw_tracking_reads_is_writing(const struct kw_tracker *tracker, struct kw_arg key) {
    const struct kw_pipeline *pipeline = &tracker->session->pipeline;
    const struct kw_request *req = pipeline->queue_head;
    if (!req || !req->plan.cmd || pipeline->blocked || tracker->after_reply) return false;
    if (req->state == KW_REQ_REPLICATING) return req->plan.flags & KW_REQF_DURABLE;
    return (req->group || req->is_async) && !(req->plan.cmd->flags & KW_CMD_READONLY) && has_key(req, key);
}

static bool may_read(const struct kw_request *req) {
    return req->plan.cmd->flags & KW_CMD_READONLY || req->plan.flags & KW_REQF_RUNS_SCRIPTS ||
           req->plan.skipped_replies;
}

/*
 * NOLOOP in the default mode. A node cannot tell the clients of a link apart, but Redis only forgets that the client
 * has read a key when the client changes it. The proxy does the same if the reply proves a change. Any other write
 * invalidates the key as usual, because an invalidation that follows it may be for another client's write.
 */
enum proof { NO_PROOF, ANY_REPLY, OK_OR_COUNT };

static enum proof proof_of_change(const struct kw_tracker *tracker, const struct kw_request *req) {
    static const char *const always[] = {"append", "decr",        "decrby", "getset", "hincrby",      "hmset",
                                         "hset",   "incr",        "incrby", "lpush",  "hincrbyfloat", "mset",
                                         "psetex", "incrbyfloat", "rpush",  "setex"};
    static const char *const conditional[] = {"set",  "del",   "expire", "hdel",   "hsetnx", "persist", "pexpire",
                                              "sadd", "setnx", "srem",   "unlink", "zadd",   "zrem"};
    if (!tracker->options.noloop || tracker->options.bcast || may_read(req) || req->frame.rest.bytes) return NO_PROOF;
    for (size_t i = 0; i < KW_ARRAY_LEN(always); i++) {
        if (strcmp(req->plan.cmd->name, always[i]) == 0) return ANY_REPLY;
    }
    for (size_t i = 0; i < KW_ARRAY_LEN(conditional); i++) {
        if (strcmp(req->plan.cmd->name, conditional[i]) == 0) return OK_OR_COUNT;
    }
    return NO_PROOF;
}

static void finish_own_write(struct kw_tracker *tracker, const struct kw_request *req, enum proof proof) {
    char reply[24];
    size_t len = kw_outq_peek(&req->reply, reply, sizeof(reply));
    size_t count = len && reply[0] == ':' ? kw_arg_digits(reply + 1, reply + len) : 0;
    for (struct commands at = {.rest = kw_frame_chunk(&req->frame)}; next_command(&at);) {
        bool changed = proof == ANY_REPLY ? req->reply_type != '-' : req->reply_type == '+' || count >= at.key_count;
        for (size_t i = 0; i < at.key_count; i++) {
            if (changed) (void)forget_read(tracker, at.keys[i]);
            if (!changed && req->tracking.muted) kw_tracking_invalidate(tracker, &at.keys[i], 1);
        }
    }
}

/* ---- A request's way to a node and back */

/* Returns NULL for a request that uses an ordinary link. */
static struct kw_tracking_feed *feed_for(const struct kw_tracker *tracker, const struct kw_request *req) {
    struct kw_tracking_feed(*feeds)[2] = tracker->session->worker->tracking->feeds;
    bool resp3 = req->plan.flags & KW_REQF_RESP3;
    if (req->pipeline->borrows && kw_request_may_suspend(req)) return NULL; /* clients share a feed's links */
    if (!tracker->options.bcast) return &feeds[KW_FEED_READS][resp3];
    /* The node would hide the request's writes from all listeners, so the proxy must know its keys. */
    bool has_known_keys = req->plan.slot >= 0 && !(req->plan.flags & KW_REQF_RUNS_SCRIPTS) && !req->frame.rest.bytes &&
                          (!req->parent || req->parent->group->is_split);
    return tracker->options.noloop && has_known_keys ? tracker->feed : NULL;
}

bool kw_tracking_reads_route(const struct kw_request *req, struct kw_node *node, struct kw_link **link) {
    struct kw_pipeline *pipeline = req->pipeline;
    const struct kw_tracker *tracker = kw_tracking_tracker_of(kw_session_of(pipeline));
    struct kw_tracking_feed *feed = feed_for(tracker, req);
    /* Only a pass keeps requests on different links in order. */
    if (req->state != KW_REQ_NEW) kw_order_queue_close_fast_path(pipeline);
    bool needs_pass = req->state == KW_REQ_NEW && req->order.prev && feed_for(tracker, req->order.prev) != feed;
    /* With BCAST, a read waits for a link that reports changes. The cache is flushed if that link is late or fails. */
    bool waits = needs_pass || (tracker->options.bcast && req->plan.slot >= 0 && may_read(req) &&
                                !kw_tracking_feed_link(tracker->feed, node));
    *link = feed && !waits ? kw_tracking_feed_link(feed, node) : NULL;
    return feed || waits;
}

bool kw_tracking_reads_covers_steps(const struct kw_request *client) {
    const struct kw_tracker *tracker =
        client && client->pipeline ? kw_tracking_tracker_of(kw_session_of(client->pipeline)) : NULL;
    return tracker && !tracker->options.bcast && client->plan.flags & KW_REQF_CACHED && may_read(client);
}

struct kw_link *kw_tracking_reads_step_link(const struct kw_request *client, struct kw_node *node) {
    struct kw_tracking_feed *feeds = node->worker->tracking->feeds[KW_FEED_READS];
    return kw_tracking_feed_link(&feeds[kw_request_resp(client) == 3], node);
}

int kw_tracking_reads_on_send(struct kw_link *link, struct kw_request *req, const char *bytes, size_t len) {
    struct kw_tracker *tracker = req->pipeline ? kw_tracking_tracker_of(kw_session_of(req->pipeline)) : NULL;
    if (!tracker) return 0;
    enum proof proof = proof_of_change(tracker, req);
    if (proof) {
        /* The invalidation may arrive before the reply. */
        struct commands at = {.rest = bytes ? (struct kw_arg){bytes, len} : kw_frame_chunk(&req->frame)};
        while (next_command(&at)) {
            for (size_t i = 0; i < at.key_count; i++) req->tracking.muted |= forget_read(tracker, at.keys[i]);
        }
        if (proof == OK_OR_COUNT && !req->parent) req->delivery.is_buffered = true;
    }
    /* This only saves the node's memory. ASKING would use it up. */
    bool opts_out = req->plan.flags & KW_REQF_UNCACHED && kw_request_is_read(req) && !req->attempt.asking &&
                    link->owner && link->owner->answered;
    return opts_out ? kw_internal_request_send(link, &kw_ignore_reply, "CLIENT CACHING NO") : 0;
}

/* Reports the writes that the node hides from a NOLOOP feed to its other listeners. */
static void report_writes(struct kw_tracking_feed *feed, const struct kw_request *req) {
    const struct kw_tracker *writer = req->pipeline ? kw_tracking_tracker_of(kw_session_of(req->pipeline)) : NULL;
    bool has_unknown_keys = !req->plan.cmd; /* it has timed out */
    for (struct commands at = {.rest = kw_frame_chunk(&req->frame)}; next_command(&at);) {
        if (at.cmd->flags & KW_CMD_WRITE || kw_command_runs_script(at.cmd))
            kw_tracking_on_change(feed, at.keys, at.key_count, writer);
    }
    if (has_unknown_keys) kw_tracking_flush_feed(feed);
}

void kw_tracking_reads_on_answer(struct kw_tracking_feed *feed, struct kw_request *req, bool in_order) {
    if (feed->kind == KW_FEED_NOLOOP && !kw_request_is_read(req)) report_writes(feed, req);
    const struct kw_tracker *tracker = req->pipeline ? kw_tracking_tracker_of(kw_session_of(req->pipeline)) : NULL;
    req->tracking.tracked = true;
    req->tracking.has_read = req->reply_type != '-' && req->order.is_timed;
    /* After a flush, the reply may come from a node that has lost the slot. */
    if (tracker && in_order && !is_after(feed->worker, tracker->flushed_at, req))
        req->tracking.at = feed->worker->tracking_clock & KW_TRACKING_CLOCK_MASK;
}

/*
 * Returns true if the client read the key before this cross-slot request, and has had no invalidation since. Its node
 * then either still tracks the key, or has sent an invalidation that will follow the reply. See probe.c.
 */
static bool is_still_tracked(struct kw_tracker *tracker, const struct kw_request *req, struct kw_arg key) {
    const struct kw_tracking_state *state = tracker->session->worker->tracking;
    if (!(req->plan.flags & KW_REQF_LOCAL) || kw_command_runs_script(req->plan.cmd)) return false;
    const struct kw_tracking_read *read = find_read(state, (struct read_id){find_key(state, key), tracker});
    return read && read->has_succeeded;
}

/* A transaction can fail inside its reply or abort with a nil, and a script need not read its declared keys. */
static bool has_read_keys(const struct kw_request *req) {
    return req->reply_type != '-' && req->plan.cmd->flags & KW_CMD_READONLY && !kw_command_runs_script(req->plan.cmd);
}

static void finish_read(struct kw_tracker *tracker, const struct kw_request *req, bool is_covered, struct kw_arg key) {
    if (!is_covered) is_covered = is_still_tracked(tracker, req, key);
    if (!is_covered || may_have_changed(tracker->session->worker, key, req)) {
        (void)forget_read(tracker, key);
        kw_tracking_invalidate(tracker, &key, 1);
    } else if (!tracker->feed) {
        add_read(tracker, key, has_read_keys(req));
    }
}

static void finish_reads(struct kw_tracker *tracker, const struct kw_request *req) {
    const struct kw_worker *worker = tracker->session->worker;
    bool was_flushed = is_after(worker, tracker->flushed_at, req), ran_script = false;
    bool is_covered = !was_flushed && (tracker->options.bcast || (req->tracking.tracked && !worker->tracking->denied));
    struct commands at = {.rest = kw_frame_chunk(&req->frame)};
    struct kw_str whole = {0};
    tracker->flushed = false;
    if (req->attempt.is_streamed) {
        finish_read(tracker, req, is_covered, at.rest); /* the frame has only the key */
        return;
    }
    if (req->frame.rest.bytes) {
        kw_str_append(&whole, at.rest.data, at.rest.len);
        kw_outq_append_to(&req->frame.rest, 0, &whole);
        at.rest = (struct kw_arg){whole.data, whole.len};
    }
    while (next_command(&at)) {
        ran_script |= kw_command_runs_script(at.cmd);
        for (size_t i = 0; i < at.key_count && (at.cmd->flags & KW_CMD_READONLY || kw_command_runs_script(at.cmd)); i++)
            finish_read(tracker, req, is_covered, at.keys[i]);
    }
    kw_str_deinit(&whole);
    if (!ran_script || !tracker->reads_any_key) return;
    if (!is_covered) kw_tracking_flush(tracker);
    for (size_t i = 0; i < tracker->repeated.argc && is_covered; i++) {
        if (may_have_changed(worker, tracker->repeated.argv[i], req))
            kw_tracking_invalidate(tracker, &tracker->repeated.argv[i], 1);
    }
}

/* An error such as WRONGTYPE depends on the key. Only a link with tracking reports that a node has replied. */
static bool may_have_run(const struct kw_request *req) {
    return req->reply_type != '-' || req->tracking.tracked || req->plan.flags & (KW_REQF_LOCAL | KW_REQF_EXCLUSIVE);
}

static void finish_request(struct kw_tracker *tracker, const struct kw_request *req) {
    for (uint32_t i = 0; req->group && req->group->is_split && i < req->group->part_count; i++)
        finish_request(tracker, req->group->parts[i]);
    if (req->group || !req->plan.cmd || req->has_call) return;
    enum proof proof = req->attempt.is_streamed ? NO_PROOF : proof_of_change(tracker, req);
    if (proof) {
        finish_own_write(tracker, req, proof);
    } else if (req->plan.flags & KW_REQF_CACHED && may_read(req) && may_have_run(req)) {
        finish_reads(tracker, req);
    }
}

void kw_tracking_reads_on_reply(struct kw_pipeline *pipeline, const struct kw_request *req) {
    struct kw_tracker *tracker = kw_tracking_tracker_of(kw_session_of(pipeline));
    tracker->after_reply = true;
    kw_tracking_release(tracker);
    finish_request(tracker, req);
    tracker->after_reply = false;
    if (!pipeline->queue_head) kw_args_deinit(&tracker->repeated);
}
