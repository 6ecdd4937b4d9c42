/*
 * SCAN and KEYS across all shards, for database 0 and distributed databases. SCAN in a numbered database
 * that is stored in one slot is rewritten by dispatch/key_mapping.c instead.
 *
 * SCAN visits the shards in order of their lowest slot, which a failover does not change. It restarts a shard if its
 * process has changed, and all shards if slots have migrated (scan_cursor.h). Keys may repeat, but none is missed.
 */
#include <ctype.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/dialect.h"
#include "base/hash.h"
#include "base/resp/command.h"
#include "cluster/keyspace/families.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/keyspace/keyspace.h"
#include "proxy/keyspace/scan_cursor.h"
#include "proxy/request/async.h"
#include "proxy/request/fan_out.h"
#include "proxy/request/reply_names.h"
#include "proxy/request/reply_queue.h"
#include "proxy/session/handler.h"
#include "proxy/upstream/link.h"
#include "proxy/upstream/link_internal.h"

enum {
    COUNT_DEFAULT = 10,
    STEPS_MAX = 16,            /* maximum shards to query in one call */
    STEP_WAIT_US = 100 * 1000, /* timeout after the first shard, so that keys already found are not delayed */
};

/* One SCAN call. Redis returns about COUNT keys before the end, so a short final page continues on the next shard. */
struct scan {
    struct kw_async_steps steps;
    struct kw_str options; /* owned; MATCH and other options in RESP, without COUNT */
    size_t option_argc;
    struct kw_reply_names_filter filter; /* owned; the MATCH pattern */
    long long count;                     /* the COUNT argument */
    struct kw_scan_cursor cursor;        /* position of the current step */
    size_t found;                        /* number of keys in the parent's reply */
    unsigned step_count;
};

/* During a migration, keys may be on a shard that owns no slots yet, even while it does not respond. */
static bool may_be_new_shard(const struct kw_topo_node *node) {
    return node->primary && node->slot_count == 0 && !node->replaced && !node->failed;
}

/* Uses the topology, because in the worker's routing table a MOVED during a failover would split one shard in two. */
static const struct kw_topo_node *nth_primary(const struct kw_worker *worker, unsigned index, bool *more) {
    const struct kw_topology *topology = worker->topology;
    int seen[KW_SCAN_SHARDS_MAX];
    unsigned count = 0;
    *more = false;
    for (unsigned slot = 0; topology && slot < KW_SLOT_COUNT; slot++) {
        int node = topology->owner[slot];
        if (node < 0 || (count > 0 && seen[count - 1] == node)) continue;
        unsigned i = 0;
        while (i < count && seen[i] != node) i++;
        if (i < count || count == KW_SCAN_SHARDS_MAX) continue;
        seen[count++] = node;
        if (count > index + 1) break;
    }
    bool moving = atomic_load_explicit(&worker->server->migration_id, memory_order_relaxed) != 0;
    for (unsigned i = 0; moving && topology && i < topology->node_count && count < KW_SCAN_SHARDS_MAX; i++) {
        if (may_be_new_shard(&topology->nodes[i])) seen[count++] = (int)i;
    }
    *more = count > index + 1;
    return index < count ? &topology->nodes[seen[index]] : NULL;
}

struct kw_node *kw_keyspace_scan_nth_shard(struct kw_worker *worker, unsigned index, bool *more) {
    const struct kw_topo_node *primary = nth_primary(worker, index, more);
    return primary ? kw_node_find(worker, primary->addr, strlen(primary->addr)) : NULL;
}

/*
 * Parses a cursor as the servers do. Redis 7.0 accepts an empty or negative cursor, but no leading white space. Newer
 * servers do the opposite.
 */
static bool parse_cursor(const struct kw_arg *arg, unsigned long long *out) {
    char text[64];
    if (arg->len >= sizeof(text)) return false;
    memcpy(text, arg->data, arg->len);
    text[arg->len] = '\0';
    char *end;
    errno = 0;
    *out = strtoull(text, &end, 10);
    if (*end != '\0' || errno == ERANGE) return false;
    if (!kw_dialect_has(KW_DIALECT_UNSIGNED_CURSOR)) return !isspace((unsigned char)text[0]);
    return text[0] != '\0' && (text[0] != '-' || *out == 0);
}

static void scan_free(void *context) {
    struct scan *scan = context;
    kw_str_deinit(&scan->options);
    kw_free((char *)(uintptr_t)scan->filter.pattern.data);
    kw_free(scan);
}

/* Removes "*2 $n cursor *m" from the front of a node's reply, and leaves the keys. */
static bool consume_header(struct kw_worker *worker, struct kw_outq *reply, unsigned long long *cursor, size_t *count) {
    char head[96];
    size_t len = kw_outq_peek(reply, head, sizeof(head) - 1);
    head[len] = '\0';
    int header = 0;
    if (sscanf(head, "*2\r\n$%*u\r\n%llu\r\n*%zu\r\n%n", cursor, count, &header) != 2 || header == 0) return false;
    if (*cursor >> KW_SCAN_NODE_BITS) return false;
    kw_outq_consume(reply, worker->pool, (size_t)header);
    return true;
}

static struct kw_scan_slots current_slots(const struct kw_worker *worker) {
    const struct kw_topology *topology = worker->topology;
    uint32_t move = atomic_load_explicit(&worker->server->migration_id, memory_order_relaxed);
    struct kw_scan_slots slots = {.migrating = move != 0};
    if (topology) slots.layout = move ? move ^ topology->order_hash : topology->layout_hash;
    slots.layout ^= (uint32_t)kw_families_hash(kw_namespace_families()); /* their keys move between shards too */
    for (unsigned i = 0; move && topology && i < topology->node_count; i++) {
        const struct kw_topo_node *node = &topology->nodes[i];
        if (may_be_new_shard(node)) slots.layout ^= kw_fnv1a_text(KW_FNV1A_INIT, node->id);
    }
    return slots;
}

/* Replies with the keys found and the cursor `next`, or 0 if `next` is NULL. */
static bool reply_scan(struct kw_worker *worker, struct kw_request *parent, const struct kw_scan_cursor *next) {
    const struct scan *scan = parent->group->context;
    struct kw_outq keys = {0};
    struct kw_str head = {0};
    kw_str_resp_array(&head, 2);
    kw_str_resp_count(&head, next ? kw_scan_cursor_encode(next) : 0);
    kw_str_resp_array(&head, scan->found);
    kw_outq_splice(&keys, &parent->reply);
    kw_request_reply_text(worker, parent, head.data, head.len);
    kw_outq_splice(&parent->reply, &keys);
    kw_str_deinit(&head);
    return true;
}

/* Continues with the next shard, or replies if there are enough keys. */
static bool continue_scan(struct kw_worker *worker, struct kw_request *parent) {
    const struct scan *scan = parent->group->context;
    if ((long long)scan->found >= scan->count || scan->step_count == STEPS_MAX)
        return reply_scan(worker, parent, &scan->cursor);
    return kw_async_steps_continue(worker, parent);
}

/* Finishes the scan after the last shard, or starts another round if slots have migrated. */
static bool end_round(struct kw_worker *worker, struct kw_request *parent) {
    struct scan *scan = parent->group->context;
    struct kw_scan_slots slots = current_slots(worker);
    return kw_scan_cursor_finish_round(&scan->cursor, &slots) ? reply_scan(worker, parent, NULL)
                                                              : continue_scan(worker, parent);
}

static bool merge_scan(struct kw_worker *worker, struct kw_request *parent) {
    KW_ASSERT(parent->group->part_count == 1);
    struct scan *scan = parent->group->context;
    struct kw_request *part = parent->group->parts[0];
    unsigned long long cursor;
    size_t count;
    bool more;
    if (part->reply_type == '-') {
        if (scan->step_count > 1)
            return reply_scan(worker, parent, &scan->cursor); /* the next call will get the error */
        kw_outq_splice(&parent->reply, &part->reply);
        parent->reply_type = '-';
        return true;
    }
    if (!consume_header(worker, &part->reply, &cursor, &count)) {
        kw_request_reply_error(worker, parent, "ERR Unexpected reply from a node to SCAN");
        return true;
    }
    if (worker->topology && worker->topology->omits_shard) {
        kw_request_reply_error(worker, parent, "CLUSTERDOWN " KW_MISSED_SHARD);
        return true;
    }
    const struct kw_topo_node *primary = nth_primary(worker, scan->cursor.shard, &more);
    /* The cursor's shard no longer exists, so the round is over. A node was queried only to validate the options. */
    if (!primary) {
        kw_outq_clear(&part->reply, worker->pool);
        return end_round(worker, parent);
    }
    /* Another node has replied, for example from the primary's old address. The next call tries again. */
    if (!kw_link_request_reaches(part->attempt.link, primary->id)) {
        kw_outq_clear(&part->reply, worker->pool);
        return reply_scan(worker, parent, &scan->cursor);
    }
    uint32_t run = part->attempt.link->run;
    if (!kw_scan_cursor_is_valid(&scan->cursor, run)) {
        kw_outq_clear(&part->reply, worker->pool);
        scan->cursor.node = 0;
        return kw_async_steps_continue(worker, parent);
    }
    scan->found += kw_reply_names_filter_list(worker, &part->reply, count, &scan->filter);
    kw_outq_splice(&parent->reply, &part->reply);
    scan->cursor.node = cursor;
    scan->cursor.run = run;
    if (cursor) return reply_scan(worker, parent, &scan->cursor);
    if (!more) return end_round(worker, parent);
    scan->cursor.shard++;
    return continue_scan(worker, parent);
}

/* Returns the cursor's shard, or the first shard if that one no longer exists. */
static struct kw_node *next_node(struct kw_worker *worker, const struct scan *scan) {
    bool more;
    struct kw_node *node = kw_keyspace_scan_nth_shard(worker, scan->cursor.shard, &more);
    return node ? node : kw_keyspace_scan_nth_shard(worker, 0, &more);
}

/* Sends SCAN to the cursor's shard. */
static void send_scan(struct kw_worker *worker, struct kw_request *parent) {
    struct scan *scan = parent->group->context;
    struct kw_broadcast_options options = {
        .only = next_node(worker, scan), .tolerant = true, .needs_run_id = true, .wait_us = STEP_WAIT_US};
    if (!options.only) {
        parent->pipeline->held_bytes += parent->reply.bytes;
        reply_scan(worker, parent, &scan->cursor);
        kw_reply_queue_complete(worker, parent);
        return;
    }
    struct kw_str frame = {0};
    kw_resp_command_start(&frame, scan->option_argc + 2, "SCAN %llu", (unsigned long long)scan->cursor.node);
    kw_str_append(&frame, scan->options.data, scan->options.len);
    kw_str_resp_text(&frame, "COUNT");
    kw_str_resp_count(&frame, (unsigned long long)(scan->count - (long long)scan->found));
    scan->step_count++;
    kw_fan_out_broadcast_more(parent, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

/* Appends a pattern for stored names. It may match too much, so the reply is filtered again. */
static void put_pattern(struct kw_str *out, unsigned number, const struct kw_arg *pattern) {
    const struct kw_namespace *ns = kw_namespace_get(number);
    struct kw_str wide = {0};
    if (ns && ns->spread)
        kw_namespace_append_bulk(ns, pattern, out);
    else if (ns && kw_families_widen_pattern(ns->families, pattern, &wide))
        kw_str_resp_bulk(out, wide.data, wide.len);
    else
        kw_str_resp_bulk(out, pattern->data, pattern->len);
    kw_str_deinit(&wide);
}

static void put_option(struct kw_str *out, unsigned ns, const struct kw_arg *name, const struct kw_arg *value) {
    kw_str_resp_bulk(out, name->data, name->len);
    if (kw_arg_is(name, "match"))
        put_pattern(out, ns, value);
    else
        kw_str_resp_bulk(out, value->data, value->len);
}

/* Options are pairs of name and value. The first node reports what is invalid. */
static void parse_options(struct scan *scan, const struct kw_command_call *call) {
    scan->count = COUNT_DEFAULT;
    for (size_t i = 2; i + 1 < call->argc; i += 2) {
        const struct kw_arg *name = &call->argv[i], *value = name + 1;
        if (kw_arg_is(name, "count")) {
            (void)kw_arg_int(value, &scan->count);
            continue;
        }
        put_option(&scan->options, scan->filter.ns, name, value);
        scan->option_argc += 2;
        if (!kw_arg_is(name, "match")) continue;
        kw_free((char *)(uintptr_t)scan->filter.pattern.data);
        scan->filter.pattern = (struct kw_arg){kw_strndup(value->data, value->len), value->len};
    }
}

void kw_keyspace_scan_cmd(struct kw_command_call *call) {
    unsigned long long cursor;
    if (!parse_cursor(&call->argv[1], &cursor)) {
        kw_str_resp_error(call->out, "ERR invalid cursor");
        return;
    }
    struct scan *scan = kw_calloc(1, sizeof(*scan));
    struct kw_scan_slots slots = current_slots(call->session->worker);
    scan->cursor = cursor ? kw_scan_cursor_decode(cursor)
                          : (struct kw_scan_cursor){.layout = slots.layout, .hash_mask = UINT32_MAX};
    kw_scan_cursor_restore_layout(&scan->cursor, &slots);
    scan->filter.ns = call->session->pipeline.ns;
    parse_options(scan, call);
    scan->step_count = 1;
    scan->steps.next = send_scan;
    struct kw_str frame = {0};
    kw_resp_command_start(&frame, call->argc - 2, "SCAN %llu", (unsigned long long)scan->cursor.node);
    for (size_t i = 2; i + 1 < call->argc; i += 2)
        put_option(&frame, scan->filter.ns, &call->argv[i], &call->argv[i + 1]);
    if (call->argc % 2) kw_str_resp_bulk(&frame, call->argv[call->argc - 1].data, call->argv[call->argc - 1].len);
    struct kw_broadcast_options options = {
        .merge = merge_scan,
        .only = next_node(call->session->worker, scan),
        .tolerant = true,
        .needs_run_id = true,
        .context = scan,
        .free_context = scan_free,
    };
    kw_fan_out_broadcast(&call->session->pipeline, call->cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

bool kw_keyspace_scan_try_keys(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                               size_t argc) {
    unsigned ns = session->pipeline.ns;
    if (!ns || argc != 2 || strcmp(cmd->name, "keys") != 0) return false;
    struct kw_reply_names_filter *wanted = kw_malloc(sizeof(*wanted) + argv[1].len);
    char *copy = (char *)(wanted + 1);
    if (argv[1].len) memcpy(copy, argv[1].data, argv[1].len);
    *wanted = (struct kw_reply_names_filter){ns, {copy, argv[1].len}};
    struct kw_str frame = {0};
    kw_resp_command_start(&frame, 1, "KEYS");
    put_pattern(&frame, ns, &wanted->pattern);
    struct kw_broadcast_options options = {.merge = kw_fan_out_merge_for(cmd, KW_SERVE_SHARDS),
                                           .needs_run_id = true,
                                           .context = wanted,
                                           .free_context = kw_free};
    kw_fan_out_broadcast(&session->pipeline, cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
    return true;
}
