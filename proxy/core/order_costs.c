/*
 * A sample counts in two sketches: once for its group, which is the cause, the user and the command, and once for the
 * group and the key. So a group is found even if none of its keys repeats.
 */
#include "proxy/core/order_costs.h"

#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/metrics/sketch.h"
#include "cluster/catalog/command.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/worker.h"

enum {
    PERIOD_US = 30 * 1000 * 1000,
    PERIODS = 2,
    NAME_MAX_BYTES = 128, /* longer names with the same prefix count as one */
    GROUPS_SHOWN = 16,
    KEYS_SHOWN = 3,
};

/* A sketch item. It has no padding. An item of `groups` ends before `key`, and one of `keys` after the key's name. */
struct item {
    uint8_t cost;
    char user[63], command[48]; /* padded with NULs */
    char key[NAME_MAX_BYTES];
};

enum { GROUP_BYTES = offsetof(struct item, key) };

struct period {
    uint64_t number;   /* the time divided by PERIOD_US */
    uint64_t first_us; /* of its first sample; 0: none */
    struct kw_sketch groups, keys;
};

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct period periods[PERIODS];

/* ---- Sampling */

/* The gaps are random, because a fixed one would always hit the same command of a repeated pipeline. */
bool kw_order_costs_is_due(void) {
    static thread_local uint64_t random;
    random = random * 6364136223846793005ULL + 1442695040888963407ULL; /* Knuth's MMIX generator */
    return (random >> 32) % KW_ORDER_COSTS_INTERVAL == 0;
}

static void add(struct kw_sketch *sketch, const struct item *item, size_t len) {
    uint8_t hash = 0;
    for (size_t i = 0; i < len; i++) hash = (uint8_t)(hash * 31 + ((const uint8_t *)item)[i]);
    (void)kw_sketch_add(sketch, item, len, hash);
}

/* Returns the start of the application's name for a key, which may be in `buffer`. */
static struct kw_arg restore_name(struct kw_arg stored, char buffer[NAME_MAX_BYTES]) {
    if (stored.len == 0) return kw_arg_of("");
    if (stored.len > NAME_MAX_BYTES) stored.len = NAME_MAX_BYTES;
    const struct kw_namespace *ns = kw_namespace_of_stored(stored.data, stored.len);
    struct kw_arg name = ns ? kw_namespace_restore(ns, stored.data, stored.len, buffer) : stored;
    return name.data ? name : stored;
}

static void record(const struct kw_pipeline *pipeline, enum kw_order_cost cost, const char *command,
                   struct kw_arg key) {
    KW_ASSERT(cost < KW_ORDER_COSTS);
    char buffer[NAME_MAX_BYTES];
    struct kw_arg name = restore_name(key, buffer);
    KW_ASSERT(name.len <= NAME_MAX_BYTES);
    struct item item = {.cost = (uint8_t)cost};
    (void)snprintf(item.user, sizeof(item.user), "%s", kw_pipeline_client.user(pipeline));
    (void)snprintf(item.command, sizeof(item.command), "%s", command);
    memcpy(item.key, name.data, name.len);

    uint64_t now_us = kw_worker_now_us(pipeline->worker), number = now_us / PERIOD_US;
    pthread_mutex_lock(&lock);
    struct period *period = &periods[number % PERIODS];
    if (period->first_us == 0 || period->number < number) {
        kw_sketch_deinit(&period->groups);
        kw_sketch_deinit(&period->keys);
        period->number = number;
        period->first_us = now_us;
    }
    add(&period->groups, &item, GROUP_BYTES);
    if (name.len > 0) add(&period->keys, &item, GROUP_BYTES + name.len);
    pthread_mutex_unlock(&lock);
}

void kw_order_costs_record(const struct kw_pipeline *pipeline, enum kw_order_cost cost, const struct kw_command *cmd,
                           struct kw_arg key) {
    record(pipeline, cost, cmd ? cmd->name : "", key);
}

void kw_order_costs_record_token(const struct kw_pipeline *pipeline, const char *script, struct kw_arg key) {
    record(pipeline, KW_ORDER_COST_TOKEN, script, key);
}

/* ---- Ranking. The caller holds the lock. */

struct rank {
    struct kw_arg item; /* borrowed from a sketch */
    uint64_t requests;
};

struct ranking {
    struct rank ranks[PERIODS * KW_SKETCH_SIZE];
    size_t count;
};

/* Adds the lower bounds, so that an item does not inherit the count of the one that it has evicted. */
static void rank_sketch(struct ranking *ranking, const struct kw_sketch *sketch) {
    for (size_t i = 0; i < KW_SKETCH_SIZE; i++) {
        const struct kw_sketch_counter *counter = &sketch->counters[i];
        if (counter->count == 0) continue;
        size_t at = 0;
        while (at < ranking->count && !kw_arg_same(ranking->ranks[at].item, counter->item)) at++;
        if (at == ranking->count) ranking->ranks[ranking->count++].item = counter->item;
        bool is_sampled = counter->item.data[offsetof(struct item, cost)] != KW_ORDER_COST_TOKEN;
        ranking->ranks[at].requests += (counter->count - counter->error) * (is_sampled ? KW_ORDER_COSTS_INTERVAL : 1);
    }
}

static int most_frequent_first(const void *a, const void *b) {
    const struct rank *one = a, *other = b;
    if (one->requests != other->requests) return one->requests > other->requests ? -1 : 1;
    if (one->item.len != other->item.len) return one->item.len < other->item.len ? -1 : 1;
    return memcmp(one->item.data, other->item.data, one->item.len);
}

static void print_keys(const struct ranking *keys, struct kw_arg group, struct kw_str *out) {
    struct kw_arg shown[KEYS_SHOWN];
    size_t count = 0;
    for (size_t i = 0; i < keys->count && count < KEYS_SHOWN; i++) {
        struct kw_arg item = keys->ranks[i].item;
        if (memcmp(item.data, group.data, GROUP_BYTES) != 0) continue;
        shown[count++] = (struct kw_arg){item.data + GROUP_BYTES, item.len - GROUP_BYTES};
    }
    kw_str_resp_array(out, count);
    for (size_t i = 0; i < count; i++) kw_str_resp_bulk(out, shown[i].data, shown[i].len);
}

static void print_group(const struct rank *group, const struct ranking *keys, uint64_t span_ms, int resp,
                        struct kw_str *out) {
    static const char *const causes[KW_ORDER_COSTS] = {"queued", "repeated", "alone", "token"};
    struct item item = {0};
    memcpy(&item, group->item.data, GROUP_BYTES);
    kw_str_resp_map(out, resp, 6);
    kw_str_resp_named_text(out, "cause", causes[item.cost]);
    kw_str_resp_named_text(out, "user", item.user);
    kw_str_resp_named_text(out, "command", item.command);
    kw_str_resp_named_int(out, "requests", (long long)group->requests);
    kw_str_resp_named_int(out, "per_second", (long long)(group->requests * 1000 / span_ms));
    kw_str_resp_text(out, "keys");
    print_keys(keys, group->item, out);
}

void kw_order_costs_print(uint64_t now_us, int resp, struct kw_str *out) {
    struct ranking *groups = kw_calloc(1, sizeof(*groups)), *keys = kw_calloc(1, sizeof(*keys));
    uint64_t since_us = now_us;
    pthread_mutex_lock(&lock);
    for (const struct period *period = periods; period < periods + PERIODS; period++) {
        if (period->first_us == 0 || period->number + PERIODS <= now_us / PERIOD_US) continue;
        if (period->first_us < since_us) since_us = period->first_us;
        rank_sketch(groups, &period->groups);
        rank_sketch(keys, &period->keys);
    }
    qsort(groups->ranks, groups->count, sizeof(struct rank), most_frequent_first);
    qsort(keys->ranks, keys->count, sizeof(struct rank), most_frequent_first);
    uint64_t span_ms = now_us - since_us > 1000000 ? (now_us - since_us) / 1000 : 1000;
    size_t shown = groups->count < GROUPS_SHOWN ? groups->count : GROUPS_SHOWN;
    kw_str_resp_array(out, shown);
    for (size_t i = 0; i < shown; i++) print_group(&groups->ranks[i], keys, span_ms, resp, out);
    pthread_mutex_unlock(&lock);
    kw_free(groups);
    kw_free(keys);
}
