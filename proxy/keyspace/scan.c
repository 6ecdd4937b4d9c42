/*
 * SCAN across all shards, for database 0 and distributed databases. SCAN in a numbered database that is stored in one
 * slot is rewritten by dispatch/key_mapping.c instead.
 *
 * scan_cursor.h decides which shard is next. A shard starts over if its process has changed, and the keys of a slot
 * that has moved are listed again. Keys may therefore repeat, though not within one page, and none is missed.
 */
#include <ctype.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/dialect.h"
#include "base/resp/command.h"
#include "cluster/keyspace/families.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/keyspace/keyspace.h"
#include "proxy/keyspace/name_list.h"
#include "proxy/keyspace/scan_cursor.h"
#include "proxy/keyspace/survey.h"
#include "proxy/request/fan_out.h"
#include "proxy/request/reply/async.h"
#include "proxy/request/reply/reply_names.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/request/route/routing_table.h"
#include "proxy/session/handler.h"
#include "proxy/upstream/link.h"
#include "proxy/upstream/link_internal.h"

enum {
    COUNT_DEFAULT = 10,
    CATCH_UP_COUNT = 1000,     /* few of a node's keys are in the slots that have moved */
    STEPS_MAX = 16,            /* maximum pages to request in one call */
    STEP_WAIT_US = 100 * 1000, /* timeout after the first shard, so that keys already found are not delayed */
};

/* One SCAN call. Redis returns about COUNT keys before the end, so a short final page continues on the next shard. */
struct scan {
    struct kw_async_steps steps;
    struct kw_str options; /* owned; MATCH and other options in RESP, without COUNT */
    size_t option_argc;
    struct kw_str selector;              /* owned; the last argument in RESP, or empty */
    struct kw_reply_names_filter filter; /* owned; the MATCH pattern */
    long long count;                     /* the COUNT argument */
    struct kw_scan_position position;    /* of the current step */
    struct kw_name_list listed;          /* the keys of this call's pages that may repeat */
    size_t found;                        /* number of keys in the parent's reply */
    unsigned step_count;
};

static const struct kw_broadcast_options page_options = {.tolerant = true, .needs_run_id = true};

struct kw_node *kw_keyspace_scan_nth_shard(struct kw_worker *worker, unsigned index, bool *more) {
    struct kw_slot_history *history = worker->server->moves.history;
    struct kw_slot_history_shard shard, next;
    *more = false;
    for (unsigned nth = 0, position = 0; nth <= index; nth++, position = shard.position + 1) {
        if (!kw_slot_history_find_shard(history, position, NULL, &shard)) return NULL;
    }
    *more = kw_slot_history_find_shard(history, shard.position + 1, NULL, &next);
    return kw_node_find(worker, shard.addr, strlen(shard.addr));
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
    kw_str_deinit(&scan->selector);
    kw_name_list_deinit(&scan->listed);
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
    if (*cursor > KW_SCAN_NODE_MAX) return false;
    kw_outq_consume(reply, worker->pool, (size_t)header);
    return true;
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

/* Requests another page, or replies if there are enough keys. */
static bool continue_scan(struct kw_worker *worker, struct kw_request *parent) {
    const struct scan *scan = parent->group->context;
    if ((long long)scan->found >= scan->count || scan->step_count >= STEPS_MAX)
        return reply_scan(worker, parent, &scan->position.cursor);
    return kw_async_steps_continue(worker, parent);
}

/* Adds the `count` keys of a node's page to the reply, unless they are hidden or this round does not need them. */
static void add_page(struct kw_worker *worker, struct kw_request *parent, size_t count, const struct kw_slot_set *slots,
                     bool may_repeat) {
    struct scan *scan = parent->group->context;
    struct kw_outq *names = &parent->group->parts[0]->reply;
    if (may_repeat) count = kw_name_list_filter(&scan->listed, worker, names, count, slots);
    scan->found += kw_reply_names_filter_list(worker, names, count, &scan->filter);
    kw_outq_splice(&parent->reply, names);
}

static bool advance(struct kw_worker *worker, struct kw_request *parent, uint64_t node_cursor, size_t count) {
    struct scan *scan = parent->group->context;
    struct kw_request *part = parent->group->parts[0];
    bool has_page = scan->position.has_shard; /* otherwise, a node was queried only to validate the options */
    bool is_catching_up = kw_scan_cursor_slots(&scan->position) != NULL;
    struct kw_slot_set slots = scan->position.moves.slots;

    /* The module has cursors of its own, so it counts as another process. */
    uint32_t run = scan->selector.len ? ~part->attempt.link->run : part->attempt.link->run;
    enum kw_scan_step step = kw_scan_cursor_advance(&scan->position, run, node_cursor);
    /* A key can be on two shards, and a call can span two shards or rounds. Its first page is checked only then. */
    bool may_repeat = is_catching_up || scan->step_count > 1 || step == KW_SCAN_NEXT_SHARD;
    if (has_page && count > 0 && step != KW_SCAN_DISCARD)
        add_page(worker, parent, count, is_catching_up ? &slots : NULL, may_repeat);
    kw_outq_clear(&part->reply, worker->pool);

    if (step == KW_SCAN_END) return reply_scan(worker, parent, NULL);
    if (step == KW_SCAN_SAME_SHARD && !is_catching_up) return reply_scan(worker, parent, &scan->position.cursor);
    return continue_scan(worker, parent);
}

static bool merge_scan(struct kw_worker *worker, struct kw_request *parent) {
    KW_ASSERT(parent->group->part_count == 1);
    struct scan *scan = parent->group->context;
    struct kw_request *part = parent->group->parts[0];
    unsigned long long cursor = 0;
    size_t count = 0;
    if (part->reply_type == '-') {
        if (scan->step_count > 1)
            return reply_scan(worker, parent, &scan->position.cursor); /* the next call will get the error */
        kw_outq_splice(&parent->reply, &part->reply);
        parent->reply_type = '-';
        return true;
    }
    if (!scan->position.cursor.awaits_batch && !consume_header(worker, &part->reply, &cursor, &count)) {
        kw_request_reply_error(worker, parent, "ERR Unexpected reply from a node to SCAN");
        return true;
    }
    if (worker->topology && worker->topology->omits_shard) {
        kw_request_reply_error(worker, parent, "CLUSTERDOWN " KW_MISSED_SHARD);
        return true;
    }
    /* Another node has replied, for example from the primary's old address. The next call tries again. */
    if (scan->position.has_shard && !kw_link_request_reaches(part->attempt.link, scan->position.shard.id)) {
        kw_outq_clear(&part->reply, worker->pool);
        return reply_scan(worker, parent, &scan->position.cursor);
    }
    return advance(worker, parent, cursor, count);
}

/* Returns the primary of the cursor's shard, or NULL if there is none or this worker has yet to learn of it. */
static struct kw_node *next_node(struct kw_worker *worker, const struct scan *scan) {
    const char *addr = scan->position.shard.addr;
    return scan->position.has_shard ? kw_node_find(worker, addr, strlen(addr)) : NULL;
}

static void put_next_page(struct kw_str *frame, const struct scan *scan) {
    long long count = scan->count - (long long)scan->found;
    if (kw_scan_cursor_slots(&scan->position) && count < CATCH_UP_COUNT) count = CATCH_UP_COUNT;
    kw_resp_command_start(frame, scan->option_argc + 2 + (scan->selector.len > 0), "SCAN %llu",
                          (unsigned long long)scan->position.cursor.node);
    kw_str_append(frame, scan->options.data, scan->options.len);
    kw_str_resp_text(frame, "COUNT");
    kw_str_resp_count(frame, (unsigned long long)count);
    if (scan->selector.len) kw_str_append(frame, scan->selector.data, scan->selector.len);
}

/* Sends a call's next step to the cursor's shard. */
static void send_step(struct kw_worker *worker, struct kw_request *parent) {
    struct scan *scan = parent->group->context;
    struct kw_node *node = next_node(worker, scan);
    if (!node) {
        parent->pipeline->held_bytes += parent->reply.bytes;
        reply_scan(worker, parent, &scan->position.cursor);
        kw_reply_queue_complete(worker, parent);
        return;
    }
    struct kw_str frame = {0};
    struct kw_broadcast_options options = page_options;
    if (scan->position.cursor.awaits_batch)
        options = kw_survey_build_batch_wait(&frame);
    else
        put_next_page(&frame, scan);
    options.only = node;
    options.wait_us = STEP_WAIT_US;
    parent->group->is_survey = options.is_survey;
    scan->step_count++;
    kw_fan_out_broadcast_more(parent, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

void kw_keyspace_scan_put_pattern(struct kw_str *out, unsigned number, const struct kw_arg *pattern) {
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
        kw_keyspace_scan_put_pattern(out, ns, value);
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

static void put_first_page(struct kw_str *frame, const struct scan *scan, const struct kw_command_call *call) {
    kw_resp_command_start(frame, call->argc - 2 + (scan->selector.len > 0), "SCAN %llu",
                          (unsigned long long)scan->position.cursor.node);
    for (size_t i = 2; i + 1 < call->argc; i += 2)
        put_option(frame, scan->filter.ns, &call->argv[i], &call->argv[i + 1]);
    if (call->argc % 2) kw_str_resp_text(frame, ""); /* a syntax error; the client's own text could be a selector */
    if (scan->selector.len) kw_str_append(frame, scan->selector.data, scan->selector.len);
}

void kw_keyspace_scan_cmd(struct kw_command_call *call) {
    unsigned long long cursor;
    if (!parse_cursor(&call->argv[1], &cursor)) {
        kw_str_resp_error(call->out, "ERR invalid cursor");
        return;
    }
    /* A worker that has yet to look for the module would not recognize its cursors, and would repeat a shard. */
    struct kw_pipeline *pipeline = &call->session->pipeline;
    const struct kw_worker *worker = pipeline->worker;
    if (worker->links.module == KW_MODULE_UNKNOWN && !worker->server->may_lock && !pipeline->awaited_shards) {
        pipeline->lacks_shards = true;
        return;
    }
    struct scan *scan = kw_calloc(1, sizeof(*scan));
    kw_scan_cursor_open(&scan->position, call->session->worker->server->moves.history, cursor);
    scan->position.lacks_module = kw_key_locks_lack_module(worker);
    scan->filter.ns = call->session->pipeline.ns;
    parse_options(scan, call);
    if (call->argc % 2 == 0)
        kw_keyspace_database_put_selector(&scan->selector, call->session->worker, call->session->pipeline.database);
    scan->step_count = 1;
    scan->steps.next = send_step;
    struct kw_str frame = {0};
    struct kw_broadcast_options options = page_options;
    if (scan->position.cursor.awaits_batch)
        options = kw_survey_build_batch_wait(&frame);
    else
        put_first_page(&frame, scan, call);
    options.merge = merge_scan;
    options.only = next_node(call->session->worker, scan);
    options.context = scan;
    options.free_context = scan_free;
    if (!options.only) options.to = KW_TO_ANY_SHARD;
    kw_fan_out_broadcast(&call->session->pipeline, call->cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}
