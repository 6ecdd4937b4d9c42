/*
 * Merges the replies of parts in linear time. Values are not decoded: the scanner finds where each element ends, and
 * large ones are moved by reference.
 */
#include "proxy/core/reply_element.h"
#include "proxy/request/fan_out.h"

#include "proxy/core/worker.h"
#include "proxy/request/reply/reply_names.h"

static void set_header(struct kw_worker *worker, struct kw_request *parent, char type, uint64_t number) {
    char line[KW_RESP_HEADER_MAX];
    kw_request_reply_text(worker, parent, line, kw_str_format_resp_header(line, type, number));
}

static bool fail(struct kw_worker *worker, struct kw_request *parent, const char *why) {
    kw_request_reply_error(worker, parent, "ERR %s", why);
    return true;
}

static const char unexpected[] = "Unexpected reply from a node";

/* MGET: interleaves the parts' elements in key order. */
static bool merge_values(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_request_group *group = parent->group;
    for (uint32_t i = 0; i < group->part_count; i++) {
        if (kw_reply_element_take_header(worker, &group->parts[i]->reply, '*') < 0)
            return fail(worker, parent, unexpected);
    }
    set_header(worker, parent, '*', group->key_count);
    for (uint32_t i = 0; i < group->key_count; i++) {
        struct kw_outq *from = &group->parts[group->key_part[i]]->reply;
        size_t len = kw_reply_element_bytes(from);
        if (len == 0) return fail(worker, parent, unexpected);
        if (kw_outq_move_try(&parent->reply, from, worker->pool, len)) return fail(worker, parent, "out of memory");
    }
    return true;
}

/* Uses the first reply, when all parts return the same one. */
static bool merge_first(struct kw_worker *worker KW_UNUSED, struct kw_request *parent) {
    struct kw_request *first = parent->group->parts[0];
    kw_outq_splice(&parent->reply, &first->reply);
    parent->reply_type = first->reply_type;
    return true;
}

/* KEYS: concatenates the lists of names. The optional context filters them. */
static bool merge_concat(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_request_group *group = parent->group;
    long long total = 0;
    for (uint32_t i = 0; i < group->part_count; i++) {
        long long count = kw_reply_element_take_header(worker, &group->parts[i]->reply, '*');
        if (count < 0) return fail(worker, parent, unexpected);
        if (worker->server)
            count =
                (long long)kw_reply_names_filter_list(worker, &group->parts[i]->reply, (size_t)count, group->context);
        total += count;
    }
    set_header(worker, parent, '*', (size_t)total);
    for (uint32_t i = 0; i < group->part_count; i++) kw_outq_splice(&parent->reply, &group->parts[i]->reply);
    return true;
}

static bool merge_numbers(struct kw_worker *worker, struct kw_request *parent, enum kw_merge how) {
    long long result = 0;
    for (uint32_t i = 0; i < parent->group->part_count; i++) {
        long long value = kw_reply_element_take_header(worker, &parent->group->parts[i]->reply, ':');
        if (value < 0) return fail(worker, parent, unexpected);
        if (how == KW_MERGE_SUM) {
            result += value;
        } else if (i == 0 || (how == KW_MERGE_MAX ? value > result : value < result)) {
            result = value;
        }
    }
    set_header(worker, parent, ':', (uint64_t)result);
    return true;
}

static bool merge_sum(struct kw_worker *worker, struct kw_request *parent) {
    return merge_numbers(worker, parent, KW_MERGE_SUM);
}

/* LASTSAVE: the oldest save bounds what is on disk. */
static bool merge_min(struct kw_worker *worker, struct kw_request *parent) {
    return merge_numbers(worker, parent, KW_MERGE_MIN);
}

static bool merge_max(struct kw_worker *worker, struct kw_request *parent) {
    return merge_numbers(worker, parent, KW_MERGE_MAX);
}

/* A module's query: adds up numbers, and concatenates arrays, sets or maps, whose elements can have any type. */
static bool merge_by_type(struct kw_worker *worker, struct kw_request *parent) {
    static const char mismatch[] =
        "Cannot merge the shards' replies, because they are neither all lists nor all counts. "
        "Correct this command's entry in 'command-routing'.";
    struct kw_request_group *group = parent->group;
    char type = group->parts[0]->reply_type;
    if (type != ':' && type != '*' && type != '~' && type != '%') return fail(worker, parent, mismatch);
    uint64_t total = 0;
    for (uint32_t i = 0; i < group->part_count; i++) {
        long long count = kw_reply_element_take_header(worker, &group->parts[i]->reply, type);
        if (count < 0) return fail(worker, parent, mismatch);
        total += (uint64_t)count;
    }
    set_header(worker, parent, type, total);
    for (uint32_t i = 0; i < group->part_count; i++) kw_outq_splice(&parent->reply, &group->parts[i]->reply);
    return true;
}

kw_merge_fn kw_fan_out_merge_for(const struct kw_command *cmd, enum kw_serve serve) {
    static const kw_merge_fn functions[] = {
        [KW_MERGE_FIRST] = merge_first, [KW_MERGE_SUM] = merge_sum,       [KW_MERGE_MIN] = merge_min,
        [KW_MERGE_MAX] = merge_max,     [KW_MERGE_CONCAT] = merge_concat,
    };
    if (serve == KW_SERVE_SPLIT_GET) return merge_values;
    if (serve == KW_SERVE_SPLIT_SUM) return merge_sum;
    if (serve == KW_SERVE_SPLIT_SET) return merge_first;
    if (cmd->traits & KW_TRAIT_UNROUTED) return merge_by_type;
    return functions[cmd->serving->merge];
}
