/*
 * Makes one reply of many. Values are moved, not parsed: the scanner finds
 * where each element ends, and large pieces are moved by reference. So a merge
 * takes time in proportion to the reply.
 */
#include <stdint.h>

#include "base/base.h"
#include "proxy/core/worker.h"
#include "proxy/request/elements.h"
#include "proxy/request/group.h"
#include "proxy/request/names.h"

static void set_header(struct kw_worker *worker, struct kw_request *parent, char type, uint64_t number) {
    char line[KW_RESP_HEADER_MAX];
    kw_request_reply_text(worker, parent, line, kw_resp_header(line, type, number));
}

static bool fail(struct kw_worker *worker, struct kw_request *parent, const char *why) {
    kw_request_reply_error(worker, parent, "ERR %s", why);
    return true;
}

static const char unexpected[] = "Unexpected reply from a node";

/* MGET: the elements of the parts, in the order of the keys. */
static bool merge_values(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_group *group = parent->group;
    for (uint32_t i = 0; i < group->part_count; i++) {
        if (kw_take_header(worker, &group->parts[i]->reply, '*') < 0) return fail(worker, parent, unexpected);
    }
    set_header(worker, parent, '*', group->key_count);
    for (uint32_t i = 0; i < group->key_count; i++) {
        struct kw_outq *from = &group->parts[group->key_part[i]]->reply;
        size_t len = kw_element_bytes(from);
        if (len == 0) return fail(worker, parent, unexpected);
        if (kw_outq_move_try(&parent->reply, from, worker->pool, len)) return fail(worker, parent, "out of memory");
    }
    return true;
}

/* All parts have succeeded with the same reply. */
static bool merge_first(struct kw_worker *worker KW_UNUSED, struct kw_request *parent) {
    struct kw_request *first = parent->group->parts[0];
    kw_outq_splice(&parent->reply, &first->reply);
    parent->reply_type = first->reply_type;
    return true;
}

/* Lists of names, one behind the other (KEYS). The context, if there is one, says which are wanted. */
static bool merge_concat(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_group *group = parent->group;
    long long total = 0;
    for (uint32_t i = 0; i < group->part_count; i++) {
        long long count = kw_take_header(worker, &group->parts[i]->reply, '*');
        if (count < 0) return fail(worker, parent, unexpected);
        if (worker->server)
            count = (long long)kw_names_show(worker, &group->parts[i]->reply, (size_t)count, group->context);
        total += count;
    }
    set_header(worker, parent, '*', (size_t)total);
    for (uint32_t i = 0; i < group->part_count; i++) kw_outq_splice(&parent->reply, &group->parts[i]->reply);
    return true;
}

static bool merge_numbers(struct kw_worker *worker, struct kw_request *parent, enum kw_merge how) {
    long long result = 0;
    for (uint32_t i = 0; i < parent->group->part_count; i++) {
        long long value = kw_take_header(worker, &parent->group->parts[i]->reply, ':');
        if (value < 0) return fail(worker, parent, unexpected);
        if (how == KW_MERGE_SUM) {
            result += value;
        } else if (i == 0 || (how == KW_MERGE_MOST ? value > result : value < result)) {
            result = value;
        }
    }
    set_header(worker, parent, ':', (uint64_t)result);
    return true;
}

static bool merge_sum(struct kw_worker *worker, struct kw_request *parent) {
    return merge_numbers(worker, parent, KW_MERGE_SUM);
}

/* LASTSAVE: everything is as safe as where the last save is longest ago. */
static bool merge_least(struct kw_worker *worker, struct kw_request *parent) {
    return merge_numbers(worker, parent, KW_MERGE_LEAST);
}

static bool merge_most(struct kw_worker *worker, struct kw_request *parent) {
    return merge_numbers(worker, parent, KW_MERGE_MOST);
}

kw_merge_fn kw_merge_for(const struct kw_command *cmd, enum kw_serve serve) {
    static const kw_merge_fn functions[] = {
        [KW_MERGE_FIRST] = merge_first, [KW_MERGE_SUM] = merge_sum,       [KW_MERGE_LEAST] = merge_least,
        [KW_MERGE_MOST] = merge_most,   [KW_MERGE_CONCAT] = merge_concat,
    };
    if (serve == KW_SERVE_SPLIT_GET) return merge_values;
    if (serve == KW_SERVE_SPLIT_SUM) return merge_sum;
    if (serve == KW_SERVE_SPLIT_SET) return merge_first;
    return functions[cmd->serving->merge];
}
