/*
 * MEMORY STATS sums the shards' bytes, keys and clients, and recomputes percentages and ratios from the sums. The
 * subcommands that reply with text print each shard's output under its name.
 */
#include <stdlib.h>

#include "cluster/redis_reply.h"
#include "proxy/session/gather.h"
#include "proxy/session/handler.h"

static double sum_of(const struct kw_gathered *all, const char *name) {
    double sum = 0;
    for (uint32_t i = 0; name && i < all->count; i++) sum += (double)kw_redis_reply_map_int(all->replies[i], name, 0);
    return sum;
}

/* The sum of the `plus` fields less the `minus` field, across all shards. Unused names are NULL. */
struct term {
    const char *plus[2], *minus;
};

static double term_value(const struct kw_gathered *all, const struct term *term) {
    return sum_of(all, term->plus[0]) + sum_of(all, term->plus[1]) - sum_of(all, term->minus);
}

/* No field reports the resident set size, so it is derived from two others. */
#define RSS "allocator.resident", "rss-overhead.bytes"

/* Fields that are a quotient of two terms, multiplied by `scale`. */
static const struct quotient {
    const char *name;
    struct term numerator, denominator;
    double scale;
    bool is_integer; /* the result is an integer */
} quotients[] = {
    {"keys.bytes-per-key", {{"total.allocated"}, "startup.allocated"}, {{"keys.count"}, NULL}, 1, true},
    {"dataset.percentage", {{"dataset.bytes"}, NULL}, {{"total.allocated"}, "startup.allocated"}, 100, false},
    {"peak.percentage", {{"total.allocated"}, NULL}, {{"peak.allocated"}, NULL}, 100, false},
    {"allocator-fragmentation.ratio", {{"allocator.active"}, NULL}, {{"allocator.allocated"}, NULL}, 1, false},
    {"allocator-rss.ratio", {{"allocator.resident"}, NULL}, {{"allocator.active"}, NULL}, 1, false},
    {"rss-overhead.ratio", {{RSS}, NULL}, {{"allocator.resident"}, NULL}, 1, false},
    {"fragmentation", {{RSS}, NULL}, {{RSS}, "fragmentation.bytes"}, 1, false},
};

static const struct quotient *find_quotient(const redisReply *name) {
    for (size_t i = 0; i < KW_ARRAY_LEN(quotients); i++) {
        if (kw_redis_reply_text_is(name, quotients[i].name)) return &quotients[i];
    }
    return NULL;
}

static void print_quotient(const struct kw_gathered *all, const struct quotient *field) {
    double divisor = term_value(all, &field->denominator);
    double value = divisor > 0 ? term_value(all, &field->numerator) * field->scale / divisor : 0;
    if (field->is_integer) {
        kw_str_resp_int(all->out, (long long)value);
    } else {
        kw_str_resp_double(all->out, all->resp, (double)(float)value); /* the servers use a float */
    }
}

/* Writes a nested map such as db.0, summing its values. */
static void print_nested(const struct kw_gathered *all, const redisReply *name, const redisReply *first) {
    kw_str_resp_map(all->out, all->resp, kw_redis_reply_len(first) / 2);
    for (size_t i = 0; i + 1 < kw_redis_reply_len(first); i += 2) {
        const redisReply *inner = first->element[i];
        long long sum = 0;
        for (uint32_t n = 0; inner->type == REDIS_REPLY_STRING && n < all->count; n++) {
            sum += kw_redis_reply_map_int(kw_redis_reply_map_get(all->replies[n], name->str), inner->str, 0);
        }
        kw_str_resp_bulk(all->out, inner->str ? inner->str : "", inner->len);
        kw_str_resp_int(all->out, sum);
    }
}

static void print_field(const struct kw_gathered *all, const redisReply *name, const redisReply *value) {
    kw_str_resp_bulk(all->out, name->str, name->len);
    const struct quotient *quotient = find_quotient(name);
    if (quotient) {
        print_quotient(all, quotient);
    } else if (value->type == REDIS_REPLY_ARRAY) {
        print_nested(all, name, value);
    } else if (value->type == REDIS_REPLY_INTEGER) {
        kw_str_resp_int(all->out, (long long)sum_of(all, name->str));
    } else {
        /* For an unknown ratio, use a single shard's value. */
        kw_str_resp_double(all->out, all->resp, value->str ? strtod(value->str, NULL) : 0);
    }
}

/* Returns the reply with the most fields. An empty shard has no db.0, for example. */
static const redisReply *longest_reply(const struct kw_gathered *all) {
    KW_ASSERT(all->count > 0);
    const redisReply *found = all->replies[0];
    for (uint32_t i = 1; i < all->count; i++) {
        if (kw_redis_reply_len(all->replies[i]) > kw_redis_reply_len(found)) found = all->replies[i];
    }
    return found;
}

static void finish_stats(struct kw_gathered *all) {
    const redisReply *fields = longest_reply(all);
    for (size_t i = 0; i + 1 < kw_redis_reply_len(fields); i += 2) {
        if (fields->element[i]->type != REDIS_REPLY_STRING) return;
    }
    kw_str_resp_map(all->out, all->resp, kw_redis_reply_len(fields) / 2);
    for (size_t i = 0; i + 1 < kw_redis_reply_len(fields); i += 2) {
        print_field(all, fields->element[i], fields->element[i + 1]);
    }
}

void kw_memory_cmd_stats(struct kw_command_call *call) {
    kw_gather(call, finish_stats, NULL);
}

void kw_memory_cmd_doctor(struct kw_command_call *call) {
    kw_gather(call, kw_gather_texts, NULL);
}
