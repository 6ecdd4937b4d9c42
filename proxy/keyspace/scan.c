/*
 * SCAN and RANDOMKEY over all shards. SCAN visits one shard after the other, RANDOMKEY chooses one by its size. Shards
 * are numbered by the lowest slot that they own, so that a failover does not change their order. When another process
 * answers for a shard than the one that gave the cursor, the shard is begun anew. When slots have moved to other shards
 * during a scan, all shards are visited again (scan_cursor.h). So keys may come twice, and none is missed.
 */
#include <ctype.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/dialect.h"
#include "base/resp/command.h"
#include "cluster/keyspace/family.h"
#include "cluster/keyspace/namespace.h"
#include "lua/rewrite/database_scripts.h"
#include "lua/scripts/embedded.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/keyspace/database.h"
#include "proxy/keyspace/handlers.h"
#include "proxy/keyspace/scan_cursor.h"
#include "proxy/request/complete.h"
#include "proxy/request/group.h"
#include "proxy/request/names.h"
#include "proxy/request/steps.h"
#include "proxy/settings.h"
#include "proxy/upstream/upstream.h"

enum {
    COUNT_DEFAULT = 10,
    STEPS_MAX = 16,            /* shards that one call may ask */
    STEP_WAIT_US = 100 * 1000, /* timeout from the second shard on, so that keys already found do not wait longer */
};

/*
 * A call of SCAN. Redis returns as many keys as COUNT says, unless it has reached the end. So when a shard has no more
 * keys and some are missing, the next shard is asked.
 */
struct scan {
    struct kw_steps steps;
    struct kw_str options; /* own; MATCH and other options in RESP, without COUNT */
    size_t option_words;
    struct kw_names_wanted wanted_names; /* own; the pattern behind MATCH */
    long long wanted;                    /* the number of keys that COUNT asks for */
    struct kw_scan_cursor at;            /* for the present step */
    size_t found;                        /* number of keys in the parent's reply */
    unsigned step_count;
};

/* The topology numbers the shards: in the worker's own table, one MOVED during a failover would make two of one. */
struct kw_node *kw_nth_shard(struct kw_worker *worker, unsigned wanted, bool *more) {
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
        if (count > wanted + 1) break;
    }
    /* Slots that are half moved may have keys at a shard that owns none yet. */
    bool moving = atomic_load_explicit(&worker->server->move, memory_order_relaxed) != 0;
    for (unsigned i = 0; moving && topology && i < topology->node_count && count < KW_SCAN_SHARDS_MAX; i++) {
        const struct kw_topo_node *node = &topology->nodes[i];
        if (node->primary && node->slot_count == 0 && node->reachable && !node->failed) seen[count++] = (int)i;
    }
    *more = count > wanted + 1;
    if (wanted >= count) return NULL;
    const char *addr = topology->nodes[seen[wanted]].addr;
    return kw_node_find(worker, addr, strlen(addr));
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
    kw_free((char *)(uintptr_t)scan->wanted_names.pattern.data);
    kw_free(scan);
}

/* Removes "*2 $n cursor *m" from the front of a node's reply, and leaves the keys. */
static bool take_head(struct kw_worker *worker, struct kw_outq *reply, unsigned long long *cursor, size_t *count) {
    char head[96];
    size_t len = kw_outq_peek(reply, head, sizeof(head) - 1);
    head[len] = '\0';
    int header = 0;
    if (sscanf(head, "*2\r\n$%*u\r\n%llu\r\n*%zu\r\n%n", cursor, count, &header) != 2 || header == 0) return false;
    if (*cursor >> KW_SCAN_NODE_BITS) return false;
    kw_outq_consume(reply, worker->pool, (size_t)header);
    return true;
}

static struct kw_scan_slots slots_now(const struct kw_worker *worker) {
    const struct kw_topology *topology = worker->topology;
    uint32_t move = atomic_load_explicit(&worker->server->move, memory_order_relaxed);
    struct kw_scan_slots slots = {.moving = move != 0};
    if (topology) slots.name = move ? move ^ topology->order : topology->sharing;
    return slots;
}

/* Replies with the keys that were found and a cursor; NULL: the end of the scan. */
static bool answer_scan(struct kw_worker *worker, struct kw_request *parent, const struct kw_scan_cursor *next) {
    const struct scan *scan = parent->group->context;
    struct kw_outq keys = {0};
    struct kw_str head = {0};
    kw_str_resp_array(&head, 2);
    kw_str_resp_count(&head, next ? kw_scan_cursor_write(next) : 0);
    kw_str_resp_array(&head, scan->found);
    kw_outq_splice(&keys, &parent->reply);
    kw_request_reply_text(worker, parent, head.data, head.len);
    kw_outq_splice(&parent->reply, &keys);
    kw_str_deinit(&head);
    return true;
}

/* To the next shard, if it has room for more keys. */
static bool go_on(struct kw_worker *worker, struct kw_request *parent) {
    const struct scan *scan = parent->group->context;
    if ((long long)scan->found >= scan->wanted || scan->step_count == STEPS_MAX)
        return answer_scan(worker, parent, &scan->at);
    return kw_steps_go_on(worker, parent);
}

/* All shards were visited. */
static bool end_round(struct kw_worker *worker, struct kw_request *parent) {
    struct scan *scan = parent->group->context;
    struct kw_scan_slots slots = slots_now(worker);
    return kw_scan_cursor_ends(&scan->at, &slots) ? answer_scan(worker, parent, NULL) : go_on(worker, parent);
}

static bool merge_scan(struct kw_worker *worker, struct kw_request *parent) {
    struct scan *scan = parent->group->context;
    struct kw_request *part = parent->group->parts[0];
    unsigned long long cursor;
    size_t count;
    bool more;
    if (part->reply_type == '-') {
        if (scan->step_count > 1) return answer_scan(worker, parent, &scan->at); /* the next call will get the error */
        kw_outq_splice(&parent->reply, &part->reply);
        parent->reply_type = '-';
        return true;
    }
    if (!take_head(worker, &part->reply, &cursor, &count)) {
        kw_request_reply_error(worker, parent, "ERR Unexpected reply from a node to SCAN");
        return true;
    }
    /*
     * The cursor is from a time when there were more shards. This was the last of them; a node was asked only to
     * validate the options.
     */
    if (!kw_nth_shard(worker, scan->at.shard, &more)) {
        kw_outq_clear(&part->reply, worker->pool);
        return end_round(worker, parent);
    }
    uint32_t run = part->link->run;
    if (!kw_scan_cursor_fits(&scan->at, run)) {
        kw_outq_clear(&part->reply, worker->pool);
        scan->at.node = 0;
        return kw_steps_go_on(worker, parent);
    }
    scan->found += kw_names_show(worker, &part->reply, count, &scan->wanted_names);
    kw_outq_splice(&parent->reply, &part->reply);
    scan->at.node = cursor;
    scan->at.run = run;
    if (cursor) return answer_scan(worker, parent, &scan->at);
    if (!more) return end_round(worker, parent);
    scan->at.shard++;
    return go_on(worker, parent);
}

/* The shard that scan->at names, or the first one when there is no such shard any more. */
static struct kw_node *next_node(struct kw_worker *worker, const struct scan *scan) {
    bool more;
    struct kw_node *node = kw_nth_shard(worker, scan->at.shard, &more);
    return node ? node : kw_nth_shard(worker, 0, &more);
}

/* Asks the shard that scan->at names now. */
static void scan_on(struct kw_worker *worker, struct kw_request *parent) {
    struct scan *scan = parent->group->context;
    struct kw_broadcast_options options = {
        .only = next_node(worker, scan), .tolerant = true, .asks_run = true, .wait_us = STEP_WAIT_US};
    if (!options.only) {
        parent->pipeline->held_bytes += parent->reply.bytes;
        answer_scan(worker, parent, &scan->at);
        kw_request_complete(worker, parent);
        return;
    }
    struct kw_str frame = {0};
    kw_resp_command_start(&frame, scan->option_words + 2, "SCAN %llu", (unsigned long long)scan->at.node);
    kw_str_append(&frame, scan->options.data ? scan->options.data : "", scan->options.len);
    kw_str_resp_text(&frame, "COUNT");
    kw_str_resp_count(&frame, (unsigned long long)(scan->wanted - (long long)scan->found));
    scan->step_count++;
    kw_broadcast_more(parent, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

/* A pattern for the nodes, where keys may have other names. The reply is matched again. */
static void put_pattern(struct kw_str *out, unsigned number, const struct kw_arg *pattern) {
    const struct kw_space *space = kw_space_of(number);
    struct kw_str wide = {0};
    if (space && space->spread)
        kw_space_put_stored(space, pattern, out);
    else if (space && kw_families_widen(space->families, pattern, &wide))
        kw_str_resp_bulk(out, wide.data, wide.len);
    else
        kw_str_resp_bulk(out, pattern->data, pattern->len);
    kw_str_deinit(&wide);
}

static void put_option(struct kw_str *out, unsigned space, const struct kw_arg *name, const struct kw_arg *value) {
    kw_str_resp_bulk(out, name->data, name->len);
    if (kw_arg_is(name, "match"))
        put_pattern(out, space, value);
    else
        kw_str_resp_bulk(out, value->data, value->len);
}

/* Options are pairs of name and value. The first node reports what is invalid. */
static void take_options(struct scan *scan, const struct kw_command_call *call) {
    scan->wanted = COUNT_DEFAULT;
    for (size_t i = 2; i + 1 < call->argc; i += 2) {
        const struct kw_arg *name = &call->argv[i], *value = name + 1;
        if (kw_arg_is(name, "count")) {
            (void)kw_arg_int(value, &scan->wanted);
            continue;
        }
        put_option(&scan->options, scan->wanted_names.space, name, value);
        scan->option_words += 2;
        if (!kw_arg_is(name, "match")) continue;
        kw_free((char *)(uintptr_t)scan->wanted_names.pattern.data);
        scan->wanted_names.pattern = (struct kw_arg){kw_strndup(value->data, value->len), value->len};
    }
}

void kw_cmd_scan(struct kw_command_call *call) {
    unsigned long long cursor;
    if (!parse_cursor(&call->argv[1], &cursor)) {
        kw_str_resp_error(call->out, "ERR invalid cursor");
        return;
    }
    struct scan *scan = kw_calloc(1, sizeof(*scan));
    struct kw_scan_slots slots = slots_now(call->session->worker);
    scan->at =
        cursor ? kw_scan_cursor_read(cursor) : (struct kw_scan_cursor){.sharing = slots.name, .known = UINT32_MAX};
    kw_scan_cursor_complete(&scan->at, &slots);
    scan->wanted_names.space = call->session->pipeline.space;
    take_options(scan, call);
    scan->step_count = 1;
    scan->steps.next = scan_on;
    struct kw_str frame = {0};
    kw_resp_command_start(&frame, call->argc - 2, "SCAN %llu", (unsigned long long)scan->at.node);
    for (size_t i = 2; i + 1 < call->argc; i += 2)
        put_option(&frame, scan->wanted_names.space, &call->argv[i], &call->argv[i + 1]);
    if (call->argc % 2) kw_str_resp_bulk(&frame, call->argv[call->argc - 1].data, call->argv[call->argc - 1].len);
    struct kw_broadcast_options options = {
        .merge = merge_scan,
        .only = next_node(call->session->worker, scan),
        .tolerant = true,
        .asks_run = true,
        .context = scan,
        .free_context = scan_free,
    };
    kw_broadcast(&call->session->pipeline, call->cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

bool kw_keys_serves(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv, size_t argc) {
    unsigned space = session->pipeline.space;
    if (!space || argc != 2 || strcmp(cmd->name, "keys") != 0) return false;
    struct kw_names_wanted *wanted = kw_malloc(sizeof(*wanted) + argv[1].len);
    char *copy = (char *)(wanted + 1);
    if (argv[1].len) memcpy(copy, argv[1].data, argv[1].len);
    *wanted = (struct kw_names_wanted){space, {copy, argv[1].len}};
    struct kw_str frame = {0};
    kw_resp_command_start(&frame, 1, "KEYS");
    put_pattern(&frame, space, &wanted->pattern);
    struct kw_broadcast_options options = {
        .merge = kw_merge_for(cmd, KW_SERVE_SHARDS), .context = wanted, .free_context = kw_free};
    kw_broadcast(&session->pipeline, cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
    return true;
}

/* Each shard has replied "*2 :size $key". Chooses one key; a shard's chance is proportional to its size. */
static bool merge_random(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_group *group = parent->group;
    unsigned long long total = 0;
    uint32_t chosen = 0;
    for (uint32_t i = 0; i < group->part_count; i++) {
        struct kw_outq *reply = &group->parts[i]->reply;
        char head[48];
        size_t len = kw_outq_peek(reply, head, sizeof(head) - 1);
        head[len] = '\0';
        unsigned long long size;
        int header = 0;
        if (sscanf(head, "*2\r\n:%llu\r\n%n", &size, &header) != 1 || header == 0) {
            kw_request_reply_error(worker, parent, "ERR Unexpected reply from a node to RANDOMKEY");
            return true;
        }
        kw_outq_consume(reply, worker->pool, (size_t)header);
        /* All keys there may have expired. */
        if (head[header] != '$' || head[header + 1] == '-') continue;
        total += size;
        /* Reservoir sampling: this shard is chosen with probability size / total so far. */
        unsigned long long dice = ((unsigned long long)random() << 31 | (unsigned long long)random());
        if (size > 0 && dice % total < size) chosen = i;
    }
    if (total > 0 && kw_names_show(worker, &group->parts[chosen]->reply, 1, group->context) == 0) {
        /* It cannot be named. Another one is as good, but to ask again is not worth it. */
        kw_request_reply_text(worker, parent, "$-1\r\n", 5);
        return true;
    }
    kw_outq_splice(&parent->reply, &group->parts[chosen]->reply);
    parent->reply_type = '$';
    return true;
}

void kw_cmd_randomkey(struct kw_command_call *call) {
    struct kw_names_wanted *wanted = kw_calloc(1, sizeof(*wanted));
    struct kw_str frame = {0};
    wanted->space = call->session->pipeline.space;
    if (kw_server_limits(call->session->worker->server)->databases > 1) {
        kw_served_put_0(&frame, kw_lua_shard_randomkey, kw_space_of(wanted->space), NULL, 0);
    } else {
        kw_resp_command(&frame, "EVAL %s 0", kw_lua_shard_randomkey_single);
    }
    struct kw_broadcast_options options = {.merge = merge_random, .context = wanted, .free_context = kw_free};
    kw_broadcast(&call->session->pipeline, call->cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}
