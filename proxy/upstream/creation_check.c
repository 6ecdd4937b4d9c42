/*
 * Sends KW.CREATED to each primary that may have served the keys. A node replies with a duration, so the hosts' clocks
 * need not agree. A freed check lives on until all replies have arrived.
 */
#include "proxy/upstream/creation_check.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link.h"

enum {
    ROUND_TRIP_US = 100 * 1000, /* a node searches this much further back, to cover the time until its reply is read */
    DRIFT_DIVISOR = 1000,       /* a node's clock may run faster than the proxy's by one part in this many */
};

struct kw_creation_check {
    struct kw_internal_call call;
    uint64_t since_us;
    uint64_t searched_us; /* how far back the nodes search */
    unsigned pending;     /* replies */
    bool may_be_created;
    bool is_incomplete;
    bool freed;
};

/* This reads the clock, because the loop's cached time can be from before the node ran the query. */
static uint64_t elapsed_us(const struct kw_creation_check *check) {
    uint64_t us = kw_clock_us() - check->since_us;
    return us + us / DRIFT_DIVISOR;
}

static void judge_duration(struct kw_creation_check *check, uint64_t uncreated_us) {
    if (uncreated_us > elapsed_us(check)) return;
    bool is_reply_late = uncreated_us == check->searched_us;
    if (is_reply_late)
        check->is_incomplete = true;
    else
        check->may_be_created = true;
}

static void on_reply(struct kw_internal_call *call, char *text, size_t len) {
    struct kw_creation_check *check = KW_CONTAINER_OF(call, struct kw_creation_check, call);
    KW_ASSERT(check->pending > 0);
    bool lacks_log = text && (kw_resp_is_error(text, len, "ERR") || kw_resp_is_error(text, len, "NOPERM"));
    if (text && text[0] == ':')
        judge_duration(check, strtoull(text + 1, NULL, 10));
    else if (lacks_log)
        check->may_be_created = true;
    else
        check->is_incomplete = true;
    kw_free(text);
    if (--check->pending == 0 && check->freed) kw_free(check);
}

/*
 * Returns an array that marks the rows of the node table to query. Row 0 stands for an unknown node. A log does not
 * move with its slots, so after a migration or a family change, any shard may be the one that created a key.
 */
static bool *choose_nodes(struct kw_worker *worker, const struct kw_str *names, uint64_t since_us) {
    bool *chosen = kw_calloc(worker->routes.node_table_size, sizeof(*chosen));
    for (struct kw_resp_reader rest = kw_resp_reader_over(names->data, names->len); kw_resp_peek(&rest);) {
        struct kw_arg name = kw_resp_take_string(&rest);
        chosen[worker->routes.owner[kw_slot_of_key(name.data, name.len)]] = true;
    }
    if (worker->routes.keys_moved_us < since_us) return chosen;

    for (unsigned i = 0; i < worker->topology->node_count; i++) {
        const struct kw_topo_node *node = &worker->topology->nodes[i];
        bool is_empty_shard = node->primary && !node->replaced && kw_topo_node_is_up(node);
        if (node->slot_count == 0 && !is_empty_shard) continue;
        const struct kw_node *known = kw_node_find(worker, node->addr, strlen(node->addr));
        chosen[known ? known->index : 0] = true;
    }
    return chosen;
}

static void query(struct kw_creation_check *check, struct kw_node *node, const struct kw_str *frame) {
    struct kw_link *link = node && !node->failed ? kw_link_pool_pick(node, KW_LINK_SHARED, 0) : NULL;
    if (link && kw_internal_request_call_frame(link, frame->data, frame->len, &check->call) == 0)
        check->pending++;
    else
        check->is_incomplete = true;
}

/* A shard that has given up its last slot can leave the cluster at any time, and take its log along. */
bool kw_creation_check_covers(const struct kw_worker *worker, uint64_t since_us) {
    return since_us > worker->routes.shard_drained_us;
}

struct kw_creation_check *kw_creation_check_new(struct kw_worker *worker, const struct kw_str *names, size_t count,
                                                uint64_t since_us) {
    KW_ASSERT(count > 0 && worker->topology);
    struct kw_creation_check *check = kw_malloc(sizeof(*check));
    *check = (struct kw_creation_check){.call.on_reply = on_reply, .since_us = since_us};
    if (!kw_creation_check_covers(worker, since_us)) {
        check->may_be_created = true;
        return check;
    }
    check->searched_us = 2 * elapsed_us(check) + ROUND_TRIP_US; /* a retry after a slow reply allows a slower one */

    struct kw_str frame = {0};
    kw_resp_command_start(&frame, count, "KW.CREATED %" PRIu64, check->searched_us);
    kw_str_append(&frame, names->data, names->len);
    bool *chosen = choose_nodes(worker, names, since_us);
    for (unsigned row = 0; row < worker->routes.node_table_size; row++) {
        if (chosen[row]) query(check, worker->routes.node_table[row], &frame);
    }
    kw_free(chosen);
    kw_str_deinit(&frame);
    return check;
}

enum kw_creation_verdict kw_creation_check_verdict(const struct kw_creation_check *check) {
    if (check->may_be_created) return KW_CREATION_POSSIBLE;
    if (check->pending > 0) return KW_CREATION_PENDING;
    return check->is_incomplete ? KW_CREATION_UNAVAILABLE : KW_CREATION_NONE;
}

void kw_creation_check_free(struct kw_creation_check *check) {
    if (!check) return;
    check->freed = true;
    if (check->pending == 0) kw_free(check);
}
