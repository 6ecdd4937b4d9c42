/* Commands about hashes, whose values are integers here, and sorted sets. Errors are in the words of Redis 7.0. */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "raft/state/emulation/internal.h"

enum { ELEMENT_REPLY_WORK = 100, SCORE_REPLY_WORK = 2000 }; /* work units (meter.c) */

/* Writes what is in `run->edit` as the key's content; a key without elements is deleted. */
static void put_edited(struct kw_recipe_run *run, const struct kw_arg *name, struct kw_recipe_value *value) {
    value->content = (struct kw_arg){run->edit.data, run->edit.len};
    if (run->edit.len > 0)
        kw_recipe_put(run, name, value);
    else
        kw_recipe_delete(run, name);
}

/* Copies all elements but `without` (NULL: all) to `run->edit`. */
static void copy_without(struct kw_recipe_run *run, const struct kw_arg *content,
                         const struct kw_recipe_element *without) {
    size_t at = without ? without->at : content->len, behind = without ? at + without->size : at;
    kw_str_clear(&run->edit);
    if (content->len == 0) return;
    kw_str_append(&run->edit, content->data, at);
    kw_str_append(&run->edit, content->data + behind, content->len - behind);
}

/* ---- hashes ---- */

void kw_recipe_hexists(struct kw_recipe_run *run, const struct kw_recipe_call *call) {
    struct kw_recipe_element element;
    struct kw_recipe_value value;
    if (!kw_recipe_expect(run, &call->words[1], KW_RECIPE_HASH, &value, call->out)) return;
    kw_str_resp_int(call->out, value.type && kw_recipe_element_find(&value.content, &call->words[2], &element));
}

void kw_recipe_hincrby(struct kw_recipe_run *run, const struct kw_recipe_call *call) {
    struct kw_recipe_element element;
    struct kw_recipe_value value;
    long long by, sum;
    if (!kw_recipe_int(call, 3, &by)) return;
    if (!kw_recipe_expect(run, &call->words[1], KW_RECIPE_HASH, &value, call->out)) return;
    bool there = value.type && kw_recipe_element_find(&value.content, &call->words[2], &element);
    if (__builtin_add_overflow(there ? (long long)element.number : 0, by, &sum)) {
        kw_str_resp_error(call->out, "%s", kw_recipe_overflow);
        return;
    }
    copy_without(run, &value.content, there ? &element : NULL);
    kw_recipe_element_append(&run->edit, (uint64_t)sum, &call->words[2]);
    value.type = KW_RECIPE_HASH;
    put_edited(run, &call->words[1], &value);
    run->gives = run->gives || by > 0;
    run->takes = run->takes || by < 0;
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
    bool above, below; /* without the ends */
};

static bool read_range(struct range *range, const struct kw_arg *words, struct kw_str *out) {
    range->above = words[0].len > 0 && words[0].data[0] == '(';
    range->below = words[1].len > 0 && words[1].data[0] == '(';
    if (read_double(&words[0], range->above, &range->min) && read_double(&words[1], range->below, &range->max))
        return true;
    kw_str_resp_error(out, "ERR min or max is not a float");
    return false;
}

static bool is_within(const struct range *range, const struct kw_recipe_element *element) {
    double score = kw_recipe_score(element->number);
    return (range->above ? score > range->min : score >= range->min) &&
           (range->below ? score < range->max : score <= range->max);
}

/* ---- sorted sets ---- */

/* Puts the element where it belongs. False: it was there already. */
static bool add_one(struct kw_recipe_run *run, const struct kw_arg *name, double score, const struct kw_arg *member) {
    struct kw_recipe_element old, next, fresh = {.number = kw_recipe_score_bits(score), .name = *member};
    struct kw_recipe_value value;
    kw_recipe_get(run, name, &value);
    bool there = value.type && kw_recipe_element_find(&value.content, member, &old), placed = false;
    if (there && kw_recipe_score(old.number) == score) return false;
    kw_str_clear(&run->edit);
    for (size_t at = 0; value.type && kw_recipe_element_next(&value.content, &at, &next);) {
        if (there && next.at == old.at) continue;
        if (!placed && kw_recipe_comes_first(&fresh, &next)) {
            kw_recipe_element_append(&run->edit, fresh.number, member);
            placed = true;
        }
        kw_recipe_element_append(&run->edit, next.number, &next.name);
    }
    if (!placed) kw_recipe_element_append(&run->edit, fresh.number, member);
    value.type = KW_RECIPE_ZSET;
    put_edited(run, name, &value);
    return !there;
}

void kw_recipe_zadd(struct kw_recipe_run *run, const struct kw_recipe_call *call) {
    static const char *const options[] = {"nx", "xx", "gt", "lt", "ch", "incr"};
    struct kw_recipe_value value;
    double score;
    long long added = 0;
    for (size_t i = 0; i < KW_ARRAY_LEN(options); i++) {
        if (!kw_arg_is(&call->words[2], options[i])) continue;
        kw_recipe_refuse(run, "ERR 'zadd' with '%s' is not supported on the lock prefix", options[i]);
        return;
    }
    if (call->count % 2 != 0) {
        kw_str_resp_error(call->out, "ERR syntax error");
        return;
    }
    for (unsigned i = 2; i < call->count; i += 2) {
        if (read_double(&call->words[i], 0, &score)) continue;
        kw_str_resp_error(call->out, "ERR value is not a valid float");
        return;
    }
    if (!kw_recipe_expect(run, &call->words[1], KW_RECIPE_ZSET, &value, call->out)) return;
    for (unsigned i = 2; i < call->count && run->refusal.len == 0; i += 2) {
        read_double(&call->words[i], 0, &score);
        added += add_one(run, &call->words[1], score, &call->words[i + 1]);
    }
    run->gives = run->gives || added > 0;
    kw_str_resp_int(call->out, added);
}

void kw_recipe_zrem(struct kw_recipe_run *run, const struct kw_recipe_call *call) {
    struct kw_recipe_element element;
    struct kw_recipe_value value;
    long long removed = 0;
    if (!kw_recipe_expect(run, &call->words[1], KW_RECIPE_ZSET, &value, call->out)) return;
    for (unsigned i = 2; i < call->count; i++) {
        kw_recipe_get(run, &call->words[1], &value);
        if (!value.type || !kw_recipe_element_find(&value.content, &call->words[i], &element)) continue;
        copy_without(run, &value.content, &element);
        put_edited(run, &call->words[1], &value);
        removed++;
    }
    run->takes = run->takes || removed > 0;
    kw_str_resp_int(call->out, removed);
}

void kw_recipe_zcard(struct kw_recipe_run *run, const struct kw_recipe_call *call) {
    struct kw_recipe_value value;
    if (!kw_recipe_expect(run, &call->words[1], KW_RECIPE_ZSET, &value, call->out)) return;
    kw_str_resp_int(call->out, value.type ? (long long)kw_recipe_element_count(&value.content) : 0);
}

void kw_recipe_zscore(struct kw_recipe_run *run, const struct kw_recipe_call *call) {
    struct kw_recipe_element element;
    struct kw_recipe_value value;
    if (!kw_recipe_expect(run, &call->words[1], KW_RECIPE_ZSET, &value, call->out)) return;
    if (value.type && kw_recipe_element_find(&value.content, &call->words[2], &element))
        kw_str_resp_double(call->out, 2, kw_recipe_score(element.number));
    else
        kw_str_resp_nil(call->out);
}

/* ZCOUNT and ZREMRANGEBYSCORE. Elements that are removed by score have normally expired, so this releases no lock. */
void kw_recipe_zrange_by_score(struct kw_recipe_run *run, const struct kw_recipe_call *call) {
    struct kw_recipe_element element;
    struct kw_recipe_value value;
    struct range range;
    bool removes = !kw_arg_is(&call->words[0], "zcount");
    long long matched = 0;
    if (!read_range(&range, &call->words[2], call->out) ||
        !kw_recipe_expect(run, &call->words[1], KW_RECIPE_ZSET, &value, call->out))
        return;
    kw_str_clear(&run->edit);
    for (size_t at = 0; value.type && kw_recipe_element_next(&value.content, &at, &element);) {
        bool within = is_within(&range, &element);
        if (removes && !within) kw_recipe_element_append(&run->edit, element.number, &element.name);
        matched += within;
    }
    if (removes && matched > 0) put_edited(run, &call->words[1], &value);
    kw_str_resp_int(call->out, matched);
}

/* Elements from the `first` to the `last` one, counted from the end. */
static void write_backwards(const struct kw_arg *content, size_t count, size_t first, size_t last, bool scores,
                            struct kw_str *out) {
    struct kw_recipe_element element;
    size_t *starts = kw_malloc(count * sizeof(*starts)), at = 0;
    for (size_t i = 0; i < count; i++) {
        starts[count - 1 - i] = at;
        kw_recipe_element_next(content, &at, &element);
    }
    for (size_t i = first; i <= last; i++) {
        kw_recipe_element_next(content, &starts[i], &element);
        kw_str_resp_bulk(out, element.name.data, element.name.len);
        if (scores) kw_str_resp_double(out, 2, kw_recipe_score(element.number));
    }
    kw_free(starts);
}

void kw_recipe_zrevrange(struct kw_recipe_run *run, const struct kw_recipe_call *call) {
    struct kw_recipe_value value;
    long long first, last;
    bool scores = call->count == 5 && kw_arg_is(&call->words[4], "withscores");
    if (!kw_recipe_int(call, 2, &first) || !kw_recipe_int(call, 3, &last)) return;
    if (call->count > 4 && !scores) {
        kw_str_resp_error(call->out, "ERR syntax error");
        return;
    }
    if (!kw_recipe_expect(run, &call->words[1], KW_RECIPE_ZSET, &value, call->out)) return;
    long long there = value.type ? (long long)kw_recipe_element_count(&value.content) : 0;
    if (first < 0) first = first + there > 0 ? first + there : 0;
    if (last < 0) last += there;
    if (last >= there) last = there - 1;
    long long shown = first <= last ? last - first + 1 : 0;
    if (!kw_recipe_charge(run, (uint64_t)shown * (scores ? SCORE_REPLY_WORK : ELEMENT_REPLY_WORK))) shown = 0;
    kw_str_resp_array(call->out, (size_t)shown * (scores ? 2 : 1));
    if (shown > 0) write_backwards(&value.content, (size_t)there, (size_t)first, (size_t)last, scores, call->out);
}
