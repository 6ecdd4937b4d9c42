/*
 * Hashes and sorted sets: their elements and their commands. Hash values are always integers here. Error messages match
 * Redis 7.0.
 */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "meta/locks/prefix/state/emulation_internal.h"
#include "raft/pages/bytes.h"

enum { ELEMENT_REPLY_WORK = 100, SCORE_REPLY_WORK = 2000 }; /* work units (emulation_meter.c) */

/*
 * ---- elements
 * An element is u64 number, u16 length, name. The number is the integer value of a hash field, or the bits of a score.
 * Sorted set elements are stored in order.
 */

struct element {
    uint64_t number;
    struct kw_arg name;
    size_t at, size; /* position in the content */
};

enum { HEADER = 10 };

/* Iterates over the elements. `*at` starts at 0. Returns false at the end. */
static bool element_next(const struct kw_arg *content, size_t *at, struct element *element) {
    if (content->len - *at < HEADER) return false;
    const char *bytes = content->data + *at;
    size_t len = kw_get16(bytes + 8);
    if (content->len - *at - HEADER < len) return false;
    *element = (struct element){kw_get64(bytes), {bytes + HEADER, len}, *at, HEADER + len};
    *at += element->size;
    return true;
}

static bool element_find(const struct kw_arg *content, const struct kw_arg *name, struct element *element) {
    for (size_t at = 0; element_next(content, &at, element);) {
        if (kw_bytes_equal(&element->name, name->data, name->len)) return true;
    }
    return false;
}

static void element_append(struct kw_str *out, uint64_t number, const struct kw_arg *name) {
    kw_str_append_number(out, 8, number);
    kw_str_append_sized(out, 2, *name);
}

static size_t element_count(const struct kw_arg *content) {
    struct element element;
    size_t count = 0;
    for (size_t at = 0; element_next(content, &at, &element);) count++;
    return count;
}

static double score_of(uint64_t number) {
    double score;
    memcpy(&score, &number, sizeof(score));
    return score;
}

static uint64_t score_bits(double score) {
    uint64_t number;
    memcpy(&number, &score, sizeof(number));
    return number;
}

/* Orders by score, then by name. */
static bool element_less(const struct element *one, const struct element *other) {
    double a = score_of(one->number), b = score_of(other->number);
    if (a < b || a > b) return a < b;
    return kw_bytes_compare(one->name.data, one->name.len, other->name.data, other->name.len) < 0;
}

bool kw_emulation_sets_elements_valid(unsigned type, const struct kw_arg *content) {
    struct element element, prev;
    size_t at = 0, count = 0;
    for (; element_next(content, &at, &element); prev = element, count++) {
        if (type != KW_EMULATION_ZSET) continue;
        if (isnan(score_of(element.number))) return false;
        if (count > 0 && !element_less(&prev, &element)) return false;
    }
    return count > 0 && at == content->len;
}

/* ---- editing */

/* Stores `run->edit` as the key's content, or deletes the key if no elements remain. */
static void put_edited(struct kw_emulation_run *run, const struct kw_arg *name, struct kw_emulation_value *value) {
    value->content = (struct kw_arg){run->edit.data, run->edit.len};
    if (run->edit.len > 0)
        kw_emulation_store_put(run, name, value);
    else
        kw_emulation_store_delete(run, name);
}

/* Copies all elements except `without` (may be NULL) to `run->edit`. */
static void copy_without(struct kw_emulation_run *run, const struct kw_arg *content, const struct element *without) {
    size_t at = without ? without->at : content->len, rest = without ? at + without->size : at;
    kw_str_clear(&run->edit);
    if (content->len == 0) return;
    kw_str_append(&run->edit, content->data, at);
    kw_str_append(&run->edit, content->data + rest, content->len - rest);
}

/* ---- hashes ---- */

void kw_emulation_sets_hexists(struct kw_emulation_run *run, const struct kw_emulation_call *call) {
    struct element element;
    struct kw_emulation_value value;
    if (!kw_emulation_command_get_typed(run, &call->argv[1], KW_EMULATION_HASH, &value, call->out)) return;
    kw_str_resp_int(call->out, value.type && element_find(&value.content, &call->argv[2], &element));
}

void kw_emulation_sets_hincrby(struct kw_emulation_run *run, const struct kw_emulation_call *call) {
    struct element element;
    struct kw_emulation_value value;
    long long by, sum;
    if (!kw_emulation_command_parse_int(call, 3, &by)) return;
    if (!kw_emulation_command_get_typed(run, &call->argv[1], KW_EMULATION_HASH, &value, call->out)) return;
    bool found = value.type && element_find(&value.content, &call->argv[2], &element);
    if (__builtin_add_overflow(found ? (long long)element.number : 0, by, &sum)) {
        kw_str_resp_error(call->out, "%s", kw_emulation_overflow);
        return;
    }
    copy_without(run, &value.content, found ? &element : NULL);
    element_append(&run->edit, (uint64_t)sum, &call->argv[2]);
    value.type = KW_EMULATION_HASH;
    put_edited(run, &call->argv[1], &value);
    run->acquires = run->acquires || by > 0;
    run->releases = run->releases || by < 0;
    kw_str_resp_int(call->out, sum);
}

/* ---- scores ---- */

static bool read_double(const struct kw_arg *arg, size_t skip, double *out) {
    char text[128], *end;
    size_t len = arg->len - skip;
    if (len == 0 || len >= sizeof(text)) return false;
    memcpy(text, arg->data + skip, len);
    text[len] = '\0';
    *out = strtod(text, &end);
    return end == text + len && !isnan(*out) && !strchr(" \t\n\r\v\f", text[0]);
}

struct range {
    double min, max;
    bool min_exclusive, max_exclusive; /* the bound is exclusive */
};

static bool read_range(struct range *range, const struct kw_arg *bounds, struct kw_str *out) {
    range->min_exclusive = bounds[0].len > 0 && bounds[0].data[0] == '(';
    range->max_exclusive = bounds[1].len > 0 && bounds[1].data[0] == '(';
    if (read_double(&bounds[0], range->min_exclusive, &range->min) &&
        read_double(&bounds[1], range->max_exclusive, &range->max))
        return true;
    kw_str_resp_error(out, "ERR min or max is not a float");
    return false;
}

static bool is_within(const struct range *range, const struct element *element) {
    double score = score_of(element->number);
    return (range->min_exclusive ? score > range->min : score >= range->min) &&
           (range->max_exclusive ? score < range->max : score <= range->max);
}

/* ---- sorted sets ---- */

/* Inserts or repositions a member. Returns false if it already existed. */
static bool add_one(struct kw_emulation_run *run, const struct kw_arg *name, double score,
                    const struct kw_arg *member) {
    struct element old, next, fresh = {.number = score_bits(score), .name = *member};
    struct kw_emulation_value value;
    kw_emulation_store_get(run, name, &value);
    bool found = value.type && element_find(&value.content, member, &old), placed = false;
    if (found && score_of(old.number) == score) return false;
    kw_str_clear(&run->edit);
    for (size_t at = 0; value.type && element_next(&value.content, &at, &next);) {
        if (found && next.at == old.at) continue;
        if (!placed && element_less(&fresh, &next)) {
            element_append(&run->edit, fresh.number, member);
            placed = true;
        }
        element_append(&run->edit, next.number, &next.name);
    }
    if (!placed) element_append(&run->edit, fresh.number, member);
    value.type = KW_EMULATION_ZSET;
    put_edited(run, name, &value);
    return !found;
}

void kw_emulation_sets_zadd(struct kw_emulation_run *run, const struct kw_emulation_call *call) {
    static const char *const options[] = {"nx", "xx", "gt", "lt", "ch", "incr"};
    struct kw_emulation_value value;
    double score = 0;
    long long added = 0;
    for (size_t i = 0; i < KW_ARRAY_LEN(options); i++) {
        if (!kw_arg_is(&call->argv[2], options[i])) continue;
        kw_emulation_reject(run, "ERR 'zadd' with '%s' is not supported on the lock prefix", options[i]);
        return;
    }
    if (call->argc % 2 != 0) {
        kw_str_resp_error(call->out, "ERR syntax error");
        return;
    }
    for (unsigned i = 2; i < call->argc; i += 2) {
        if (read_double(&call->argv[i], 0, &score)) continue;
        kw_str_resp_error(call->out, "ERR value is not a valid float");
        return;
    }
    if (!kw_emulation_command_get_typed(run, &call->argv[1], KW_EMULATION_ZSET, &value, call->out)) return;
    for (unsigned i = 2; i < call->argc && run->rejection.len == 0; i += 2) {
        read_double(&call->argv[i], 0, &score);
        added += add_one(run, &call->argv[1], score, &call->argv[i + 1]);
    }
    run->acquires = run->acquires || added > 0;
    kw_str_resp_int(call->out, added);
}

void kw_emulation_sets_zrem(struct kw_emulation_run *run, const struct kw_emulation_call *call) {
    struct element element;
    struct kw_emulation_value value;
    long long removed = 0;
    if (!kw_emulation_command_get_typed(run, &call->argv[1], KW_EMULATION_ZSET, &value, call->out)) return;
    for (unsigned i = 2; i < call->argc; i++) {
        kw_emulation_store_get(run, &call->argv[1], &value);
        if (!value.type || !element_find(&value.content, &call->argv[i], &element)) continue;
        copy_without(run, &value.content, &element);
        put_edited(run, &call->argv[1], &value);
        removed++;
    }
    run->releases = run->releases || removed > 0;
    kw_str_resp_int(call->out, removed);
}

void kw_emulation_sets_zcard(struct kw_emulation_run *run, const struct kw_emulation_call *call) {
    struct kw_emulation_value value;
    if (!kw_emulation_command_get_typed(run, &call->argv[1], KW_EMULATION_ZSET, &value, call->out)) return;
    kw_str_resp_int(call->out, value.type ? (long long)element_count(&value.content) : 0);
}

void kw_emulation_sets_zscore(struct kw_emulation_run *run, const struct kw_emulation_call *call) {
    struct element element;
    struct kw_emulation_value value;
    if (!kw_emulation_command_get_typed(run, &call->argv[1], KW_EMULATION_ZSET, &value, call->out)) return;
    if (value.type && element_find(&value.content, &call->argv[2], &element))
        kw_str_resp_double(call->out, 2, score_of(element.number));
    else
        kw_str_resp_nil(call->out);
}

/* ZCOUNT and ZREMRANGEBYSCORE. Elements that are removed by score have normally expired, so this releases no lock. */
void kw_emulation_sets_zrange_by_score(struct kw_emulation_run *run, const struct kw_emulation_call *call) {
    struct element element;
    struct kw_emulation_value value;
    struct range range;
    bool removes = !kw_arg_is(&call->argv[0], "zcount");
    long long matched = 0;
    if (!read_range(&range, &call->argv[2], call->out) ||
        !kw_emulation_command_get_typed(run, &call->argv[1], KW_EMULATION_ZSET, &value, call->out))
        return;
    kw_str_clear(&run->edit);
    for (size_t at = 0; value.type && element_next(&value.content, &at, &element);) {
        bool within = is_within(&range, &element);
        if (removes && !within) element_append(&run->edit, element.number, &element.name);
        matched += within;
    }
    if (removes && matched > 0) put_edited(run, &call->argv[1], &value);
    kw_str_resp_int(call->out, matched);
}

/* Writes the elements `first` through `last`, counted from the end. */
static void write_reversed(const struct kw_arg *content, size_t count, size_t first, size_t last, bool scores,
                           struct kw_str *out) {
    struct element element = {0};
    size_t *starts = kw_malloc(count * sizeof(*starts)), at = 0;
    for (size_t i = 0; i < count; i++) {
        starts[count - 1 - i] = at;
        element_next(content, &at, &element);
    }
    for (size_t i = first; i <= last; i++) {
        element_next(content, &starts[i], &element);
        kw_str_resp_bulk(out, element.name.data, element.name.len);
        if (scores) kw_str_resp_double(out, 2, score_of(element.number));
    }
    kw_free(starts);
}

void kw_emulation_sets_zrevrange(struct kw_emulation_run *run, const struct kw_emulation_call *call) {
    struct kw_emulation_value value;
    long long first, last;
    bool scores = call->argc == 5 && kw_arg_is(&call->argv[4], "withscores");
    if (!kw_emulation_command_parse_int(call, 2, &first) || !kw_emulation_command_parse_int(call, 3, &last)) return;
    if (call->argc > 4 && !scores) {
        kw_str_resp_error(call->out, "ERR syntax error");
        return;
    }
    if (!kw_emulation_command_get_typed(run, &call->argv[1], KW_EMULATION_ZSET, &value, call->out)) return;
    long long length = value.type ? (long long)element_count(&value.content) : 0;
    if (first < 0) first = first + length > 0 ? first + length : 0;
    if (last < 0) last += length;
    if (last >= length) last = length - 1;
    long long selected = first <= last ? last - first + 1 : 0;
    if (!kw_emulation_meter_charge(run, (uint64_t)selected * (scores ? SCORE_REPLY_WORK : ELEMENT_REPLY_WORK)))
        selected = 0;
    kw_str_resp_array(call->out, (size_t)selected * (scores ? 2 : 1));
    if (selected > 0) write_reversed(&value.content, (size_t)length, (size_t)first, (size_t)last, scores, call->out);
}
