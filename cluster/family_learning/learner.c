/*
 * The learner keeps a ring of recent samples, and a table of queues. Each update adds the samples of a queue to its
 * row. It groups the other samples by their prefix up to its first ID, so each operation counts in exactly one row.
 * Samples without a common prefix are grouped by the stems of their keys.
 */
#include "cluster/family_learning/learner.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "cluster/slot.h"

enum {
    RING_SIZE = 4096,
    ROWS_MAX = 32,
    HISTORY_MS = 60 * 1000,
    RATE_MS = 5 * 1000,
    QUEUE_AGE_MS = 3000, /* a queue that is used only briefly is not worth a scan */
    QUEUE_MEMORY_MS = 600 * 1000,
    LATEST_MS = 2000, /* these samples show where the slots are now */
    SAMPLES_MIN = 24,
    SAMPLES_MAX = 256,      /* the latest ones decide about a prefix */
    FEW_KEYS_MAX = 32,      /* a Laravel queue has 4 */
    SHARED_PERCENT = 25,    /* of the operations use a shared key */
    GROUP_MEMBERS_MIN = 33, /* fewer queues get a family each */
    LONG_PAUSE_S = 10,      /* half of the default request-timeout */
};

#define SPLIT_RECIPE "docs/develop/leaderboards.md"

struct entry {
    struct kw_sample sample;
    struct kw_arg prefix;         /* points into the sample */
    char stems[3 * KW_STEM_SIZE]; /* during an update: those of its keys if it has no prefix, or "" if they are rare */
    bool has_row;                 /* during an update: it counts in the row of a shorter prefix */
    struct kw_queue_state *queue; /* or NULL */
    uint64_t at_ms;
};

struct kw_learner {
    struct entry ring[RING_SIZE];
    size_t added;
    struct kw_queue_state queues[KW_LEARNER_QUEUES];
    struct kw_prefix_row rows[ROWS_MAX];
    size_t row_count;

    /* During an update. */
    const struct kw_learner_policy *policy;
    uint64_t now_ms;
    struct entry *others[RING_SIZE];
    uint32_t hashes[SAMPLES_MAX * KW_SAMPLE_KEYS];
};

/* clang-format off */
static const struct {
    const char *state, *reason; /* a reason of NULL depends on the row */
} verdicts[] = {
    [KW_VERDICT_OBSERVING] = {"observing", "Keyway needs more samples."},
    [KW_VERDICT_MOVE] = {"moving", "Keyway is creating a key family for this queue."},
    [KW_VERDICT_COLOCATED] = {"colocated", "A key family keeps these keys together. Only operations that also use other keys are still cross-slot."},
    [KW_VERDICT_NO_PREFIX] = {"distributed", "The keys have no common prefix, so no family helps. If you can rename them, give related keys a hash tag. A numbered database also avoids the overhead if they all fit on one shard, as does a pipeline without MULTI (in redis-py, pass transaction=False). Such a pipeline is not atomic, and its commands on different keys can take effect out of order."},
    [KW_VERDICT_FEW_KEYS] = {"few-keys", "The slots that these operations mostly use are on one shard. They need no family, unless a migration separates them."},
    [KW_VERDICT_NEEDS_DATABASE] = {"advised", NULL},
    [KW_VERDICT_SHARED_KEYS] = {"advised", "The operations share some keys, so one slot would be faster. Create the family only if all keys with this prefix will always fit on one shard."},
    [KW_VERDICT_PARALLEL] = {"distributed", "The operations use many different keys, so they run in parallel, and a family would not help. If they are pipelines that need not be atomic, send them without MULTI (in redis-py, pass transaction=False). Their commands on different keys can then take effect out of order."},
    [KW_VERDICT_FAN_IN] = {"distributed", NULL},
    [KW_VERDICT_MANY_GROUPS] = {"advised", "The keys form many small groups. Each can have its own slot."},
    [KW_VERDICT_LONG_SCRIPT] = {"advised", "One slot would make the script much faster. Create the family only if all keys with this prefix will always fit on one shard."},
    [KW_VERDICT_DENIED] = {"denied", "The prefix is listed in 'family-learning-deny'."},
    [KW_VERDICT_DELETED] = {"denied", "An operator has deleted a family for these keys."},
    [KW_VERDICT_OVERLAPS] = {"denied", "An operator's family has these keys or this name."},
    [KW_VERDICT_ADVISED] = {"advised", NULL},
    [KW_VERDICT_LONG_PAUSE] = {"advised", NULL},
    [KW_VERDICT_TOO_LARGE] = {"advised", NULL},
    [KW_VERDICT_FAILED] = {"advised", NULL},
};
/* clang-format on */

struct kw_learner *kw_learner_new(void) {
    return kw_calloc(1, sizeof(struct kw_learner));
}

void kw_learner_free(struct kw_learner *learner) {
    kw_free(learner);
}

/* ---- Rows */

static enum kw_verdict explain(struct kw_prefix_row *row, enum kw_verdict verdict, const char *reason) {
    snprintf(row->reason, sizeof(row->reason), "%s", reason ? reason : verdicts[verdict].reason);
    return row->verdict = verdict;
}

static void add_totals(const struct kw_learner *learner, struct kw_prefix_row *row, const struct entry *entry) {
    const struct kw_sample *sample = &entry->sample;
    if (row->operations == 0) row->example = *sample;
    kw_sampler_get_script(sample, row->script);
    row->operations += sample->weight;
    row->rejected += sample->attempts ? 0 : sample->weight;
    row->attempts += (uint64_t)sample->weight * sample->attempts;
    row->us += (uint64_t)sample->weight * sample->us;
    row->recent += learner->now_ms - entry->at_ms < RATE_MS ? sample->weight : 0;
}

static bool costs_more(const struct kw_prefix_row *row, const struct kw_prefix_row *other) {
    return row->us == other->us ? row->operations > other->operations : row->us > other->us;
}

/* Keeps the costliest rows, in order. */
static void insert_row(struct kw_learner *learner, const struct kw_prefix_row *row) {
    if (learner->row_count == ROWS_MAX && !costs_more(row, &learner->rows[ROWS_MAX - 1])) return;
    size_t at = learner->row_count < ROWS_MAX ? learner->row_count++ : ROWS_MAX - 1;
    for (; at > 0 && costs_more(row, &learner->rows[at - 1]); at--) learner->rows[at] = learner->rows[at - 1];
    learner->rows[at] = *row;
}

/* ---- Queues */

struct kw_queue_state *kw_learner_queues(struct kw_learner *learner) {
    return learner->queues;
}

static uint64_t last_seen_ms(const struct kw_queue_state *state) {
    return state->used_ms > state->last_ms ? state->used_ms : state->last_ms;
}

struct kw_queue_state *kw_learner_queue(struct kw_learner *learner, const char *prefix) {
    struct kw_queue_state *oldest = learner->queues;
    for (struct kw_queue_state *state = oldest; state < learner->queues + KW_LEARNER_QUEUES; state++) {
        if (strcmp(state->queue.prefix, prefix) == 0) return state;
        if (last_seen_ms(state) < last_seen_ms(oldest)) oldest = state;
    }
    *oldest = (struct kw_queue_state){.partner = -1, .used_ms = learner->now_ms};
    snprintf(oldest->queue.prefix, sizeof(oldest->queue.prefix), "%s", prefix);
    return oldest;
}

/*
 * A family that was used in the last minute stays. Otherwise, more busy queues than there is room for would evict each
 * other in turn, and each change scans all keys. So does one whose eviction has failed, until the next attempt is due.
 */
static bool is_evictable(const struct kw_learner *learner, const struct kw_families *families,
                         const struct kw_queue_state *state) {
    if (last_seen_ms(state) + HISTORY_MS > learner->now_ms || state->refusal.until_ms > learner->now_ms) return false;
    int index = kw_families_index(families, kw_arg_of(state->queue.prefix));
    return index >= 0 && kw_families_learned(families, (size_t)index);
}

static int by_last_use(const void *a, const void *b) {
    uint64_t one_ms = last_seen_ms(*(const struct kw_queue_state *const *)a);
    uint64_t other_ms = last_seen_ms(*(const struct kw_queue_state *const *)b);
    return (one_ms > other_ms) - (one_ms < other_ms);
}

size_t kw_learner_find_evictable(const struct kw_learner *learner, const struct kw_families *families,
                                 struct kw_queue *out, size_t max) {
    const struct kw_queue_state *found[KW_LEARNER_QUEUES];
    size_t count = 0;
    for (const struct kw_queue_state *state = learner->queues; state < learner->queues + KW_LEARNER_QUEUES; state++) {
        if (is_evictable(learner, families, state)) found[count++] = state;
    }
    qsort((void *)found, count, sizeof(struct kw_queue_state *), by_last_use);
    if (count > max) count = max;
    for (size_t i = 0; i < count; i++) out[i] = found[i]->queue;
    return count;
}

static struct kw_queue_state *note_sample(struct kw_learner *learner, const struct kw_queue *queue) {
    struct kw_queue_state *state = kw_learner_queue(learner, queue->prefix);
    if (!state->last_ms || learner->now_ms - state->last_ms > QUEUE_MEMORY_MS) state->first_ms = learner->now_ms;
    state->last_ms = learner->now_ms;
    state->queue.library = queue->library;
    return state;
}

/* Most operations of a queue have too few keys to be recognized on their own. */
static struct kw_queue_state *find_by_prefix(struct kw_learner *learner, const struct kw_sample *sample) {
    struct kw_arg shared = kw_sampler_common_prefix(sample); /* it can be one of the keys */
    for (struct kw_queue_state *state = learner->queues; state < learner->queues + KW_LEARNER_QUEUES; state++) {
        size_t len = state->queue.library ? strlen(state->queue.prefix) : SIZE_MAX;
        if (len == shared.len && kw_arg_equals(shared, state->queue.prefix)) return state;
        if (len < sample->common && sample->names[0][len] == ':' && !memcmp(sample->names[0], state->queue.prefix, len))
            return state;
    }
    return NULL;
}

static struct kw_queue_state *find_queue(struct kw_learner *learner, const struct kw_sample *sample) {
    struct kw_queue group;
    if (kw_queue_find_group(&sample->queue, &group)) (void)note_sample(learner, &group);
    return sample->queue.library ? note_sample(learner, &sample->queue) : find_by_prefix(learner, sample);
}

static bool is_denied(const char *deny, struct kw_arg start) {
    for (struct kw_arg rest = kw_arg_of(deny); rest.len > 0;) {
        struct kw_arg item = kw_arg_cut(&rest, ' '), prefix = kw_arg_cut(&(struct kw_arg){item.data, item.len}, '*');
        if (item.len > 0 && kw_arg_overlaps(start, prefix)) return true;
    }
    return false;
}

enum kw_verdict kw_learner_check(const struct kw_learner_policy *policy, const struct kw_queue *queue,
                                 struct kw_prefix_row *row) {
    char pattern[KW_QUEUE_PATTERN_SIZE], name[KW_QUEUE_PATTERN_SIZE];
    int owner, namesake = kw_families_index(policy->families, kw_arg_of(queue->prefix));
    size_t len = (size_t)snprintf(name, sizeof(name), "%s:id", queue->prefix);
    enum kw_family_match match = kw_families_find(policy->families, name, len, &owner);
    if (owner >= 0 && !kw_families_learned(policy->families, (size_t)owner))
        return explain(row, match == KW_FAMILY_TAGGED ? KW_VERDICT_COLOCATED : KW_VERDICT_OVERLAPS, NULL);
    if (namesake >= 0 && !kw_families_learned(policy->families, (size_t)namesake))
        return explain(row, KW_VERDICT_OVERLAPS, NULL);
    kw_queue_pattern(queue, pattern);
    len = kw_queue_is_group(queue->prefix) ? strcspn(name, "*") : strlen(queue->prefix) + 1;
    if (is_denied(policy->deny, (struct kw_arg){name, len})) return explain(row, KW_VERDICT_DENIED, NULL);
    if (kw_families_was_deleted(policy->families, pattern)) return explain(row, KW_VERDICT_DELETED, NULL);
    return explain(row, policy->obstacle ? KW_VERDICT_ADVISED : KW_VERDICT_MOVE, policy->obstacle);
}

/* Returns the index of the learned family with one slot that has a key of the sample, or -1. */
static int family_of(const struct kw_families *families, const struct kw_sample *sample, int key) {
    int index;
    (void)kw_families_find(families, sample->names[key], sample->name_lens[key], &index);
    if (index < 0 || !kw_families_learned(families, (size_t)index)) return -1;
    return kw_queue_is_group(kw_families_name(families, (size_t)index)) ? -1 : index;
}

/* BullMQ's flows span queues. Their families all take the lowest of their hash tags, so they cannot take turns. */
static struct kw_queue_state *find_follower(struct kw_learner *learner, const struct entry *entry) {
    const struct kw_families *families = learner->policy->families;
    int one = family_of(families, &entry->sample, 0), other = family_of(families, &entry->sample, 2);
    if (one < 0 || other < 0 || !entry->sample.queue.library) return NULL;
    const struct kw_learned *a = kw_families_learned(families, (size_t)one),
                            *b = kw_families_learned(families, (size_t)other);
    int order = memcmp(a->hash_tag, b->hash_tag, KW_LEARNED_TAG_LEN);
    if (order == 0 || !kw_arg_same(a->shapes, b->shapes)) return NULL;
    struct kw_queue_state *state =
        kw_learner_queue(learner, kw_families_name(families, (size_t)(order > 0 ? one : other)));
    state->partner = order > 0 ? other : one;
    state->queue.library = entry->sample.queue.library;
    return state;
}

static void judge_queue(const struct kw_learner *learner, struct kw_queue_state *state, size_t flow_samples) {
    const struct kw_learner_policy *policy = learner->policy;
    const struct kw_refusal *refusal = &state->refusal;
    struct kw_prefix_row *row = &state->row;
    int index = kw_families_index(policy->families, kw_arg_of(state->queue.prefix));
    const struct kw_learned *learned = index < 0 ? NULL : kw_families_learned(policy->families, (size_t)index);
    if (learned && learned->share < KW_SHARE_ALL) learned = NULL; /* it can be learned again */
    state->is_due = false;
    if (learned && flow_samples < SAMPLES_MIN) {
        explain(row, KW_VERDICT_COLOCATED, NULL);
    } else if (!state->queue.library ||
               (!learned && !policy->obstacle && state->last_ms - state->first_ms < QUEUE_AGE_MS)) {
        explain(row, KW_VERDICT_OBSERVING, NULL);
    } else if (kw_learner_check(policy, &state->queue, row) == KW_VERDICT_MOVE) {
        state->is_due = learner->now_ms >= refusal->until_ms || policy->keys < refusal->keys - refusal->keys / 10;
        if (refusal->verdict) explain(row, learned ? KW_VERDICT_COLOCATED : refusal->verdict, refusal->reason);
    }
}

static void add_queue_row(struct kw_learner *learner, struct kw_queue_state *state) {
    struct kw_prefix_row *row = &state->row;
    const char *prefix = state->queue.prefix;
    char pattern[KW_QUEUE_PATTERN_SIZE];
    snprintf(row->keys, sizeof(row->keys), "%s%s", prefix, kw_queue_is_group(prefix) ? "" : ":*");
    kw_queue_pattern(&state->queue, pattern);
    if (kw_queue_prefix_is_key(&state->queue)) /* an operator's pattern has no shapes that could cover it */
        snprintf(pattern, sizeof(pattern), "{%.*s}*", (int)strcspn(prefix, "*"), prefix);
    if (row->verdict == KW_VERDICT_ADVISED && !learner->policy->has_service) {
        snprintf(row->fix, sizeof(row->fix), "keyway-cli families set '%s' '%s'", prefix, pattern);
    } else if (row->verdict == KW_VERDICT_ADVISED || row->verdict == KW_VERDICT_DELETED ||
               row->verdict == KW_VERDICT_LONG_PAUSE) {
        snprintf(row->fix, sizeof(row->fix), "keyway-cli families learn %s '%s' --max-pause %d",
                 kw_queue_library(&state->queue), prefix, LONG_PAUSE_S);
    }
    if (row->operations || kw_families_index(learner->policy->families, kw_arg_of(prefix)) >= 0)
        insert_row(learner, row);
}

/* Returns the entry whose row stands for the queue: that of its group, if one family should cover them all. */
static struct kw_queue_state *representative(struct kw_learner *learner, struct kw_queue_state *state, size_t members) {
    const struct kw_families *families = learner->policy->families;
    struct kw_queue queue;
    if (!kw_queue_find_group(&state->queue, &queue) || kw_families_index(families, kw_arg_of(state->queue.prefix)) >= 0)
        return state;
    struct kw_queue_state *group = kw_learner_queue(learner, queue.prefix);
    enum kw_verdict verdict = group->row.verdict;
    bool is_possible = verdict <= KW_VERDICT_MOVE || verdict == KW_VERDICT_ADVISED || group->is_due;
    return verdict == KW_VERDICT_COLOCATED || (is_possible && members >= GROUP_MEMBERS_MIN) ? group : state;
}

static void add_queues(struct kw_learner *learner) {
    const struct kw_families *families = learner->policy->families;
    struct kw_queue_state *queues = learner->queues, *shown_as[KW_LEARNER_QUEUES];
    size_t members[UINT8_MAX + 1] = {0}; /* of each library's group */
    size_t flow_samples[KW_LEARNER_QUEUES] = {0};
    for (size_t i = 0; i < kw_families_count(families); i++) {
        if (kw_families_learned(families, i)) (void)kw_learner_queue(learner, kw_families_name(families, i));
    }
    for (struct kw_queue_state *state = queues; state < queues + KW_LEARNER_QUEUES; state++) {
        state->row = (struct kw_prefix_row){0};
        state->partner = -1;
        if (kw_queue_is_group(state->queue.prefix))
            judge_queue(learner, state, 0);
        else if (learner->now_ms - last_seen_ms(state) < QUEUE_MEMORY_MS)
            members[state->queue.library] += kw_queue_find_group(&state->queue, &(struct kw_queue){0});
    }
    for (size_t i = 0; i < KW_LEARNER_QUEUES; i++)
        shown_as[i] = representative(learner, &queues[i], members[queues[i].queue.library]);
    for (const struct entry *entry = learner->ring; entry < learner->ring + RING_SIZE; entry++) {
        if (!entry->queue || learner->now_ms - entry->at_ms >= HISTORY_MS) continue;
        struct kw_queue_state *follower = find_follower(learner, entry);
        if (follower) flow_samples[follower - queues]++;
        add_totals(learner, follower ? &follower->row : &shown_as[entry->queue - queues]->row, entry);
    }
    for (struct kw_queue_state *state = queues; state < queues + KW_LEARNER_QUEUES; state++) {
        if (!state->queue.prefix[0]) continue;
        judge_queue(learner, state, flow_samples[state - queues]);
        state->is_due &= state->row.operations > 0;
        add_queue_row(learner, state);
    }
}

/* ---- Other prefixes */

static int compare_prefixes(struct kw_arg one, struct kw_arg other) {
    if (one.len != other.len) return one.len < other.len ? -1 : 1;
    return memcmp(one.data, other.data, one.len);
}

static int compare_groups(const struct entry *one, const struct entry *other) {
    int order = compare_prefixes(one->prefix, other->prefix);
    return order ? order : strcmp(one->stems, other->stems);
}

/* Sorts by prefix, with the shortest first, then by stems, and then by age. */
static int by_prefix(const void *a, const void *b) {
    const struct entry *one = *(const struct entry *const *)a, *other = *(const struct entry *const *)b;
    int order = compare_groups(one, other);
    return order ? order : (one->at_ms < other->at_ms) - (one->at_ms > other->at_ms);
}

/* Returns the entry's prefix without its last segment. */
static struct kw_arg parent_of(const struct entry *entry) {
    const char *colon = memrchr(entry->prefix.data, ':', entry->prefix.len);
    return (struct kw_arg){entry->prefix.data, colon ? (size_t)(colon - entry->prefix.data) : 0};
}

static int by_parent(const void *a, const void *b) {
    int order =
        compare_prefixes(parent_of(*(const struct entry *const *)a), parent_of(*(const struct entry *const *)b));
    return order ? order : by_prefix(a, b);
}

/* A later segment that has a digit is an ID. */
static struct kw_arg cut_at_id(struct kw_arg prefix) {
    for (size_t at = 0, colon = 0; at < prefix.len; at++) {
        if (prefix.data[at] == ':') colon = at;
        if (colon > 0 && prefix.data[at] >= '0' && prefix.data[at] <= '9') prefix.len = colon;
    }
    return prefix;
}

/* So is a last segment that has many values, such as a user's name. */
static void cut_at_names(struct entry **entries, size_t count) {
    qsort((void *)entries, count, sizeof(struct entry *), by_parent);
    for (size_t first = 0, end; first < count; first = end) {
        struct kw_arg parent = parent_of(entries[first]);
        size_t values = 1;
        for (end = first + 1; end < count && kw_arg_same(parent_of(entries[end]), parent); end++)
            values += !kw_arg_same(entries[end]->prefix, entries[end - 1]->prefix);
        if (parent.len == 0 || values < GROUP_MEMBERS_MIN) continue;
        for (size_t i = first; i < end; i++) entries[i]->prefix.len = parent.len;
    }
}

static int by_text(const void *a, const void *b) {
    return strcmp(a, b);
}

/* Lists the distinct stems of the sample's names in alphabetical order, as in "board history:* user:*". */
static void set_stems(struct entry *entry) {
    const struct kw_sample *sample = &entry->sample;
    char stems[KW_ARRAY_LEN(sample->names)][KW_STEM_SIZE];
    for (size_t i = 0; i < KW_ARRAY_LEN(stems); i++)
        kw_sampler_stem((struct kw_arg){sample->names[i], sample->name_lens[i]}, stems[i]);
    qsort(stems, KW_ARRAY_LEN(stems), sizeof(stems[0]), by_text);
    for (size_t i = 0, len = 0; i < KW_ARRAY_LEN(stems); i++) {
        if (i > 0 && strcmp(stems[i], stems[i - 1]) == 0) continue;
        len += (size_t)snprintf(entry->stems + len, sizeof(entry->stems) - len, "%s%s", len ? " " : "", stems[i]);
    }
    if (strcmp(entry->stems, "*") == 0) entry->stems[0] = '\0';
}

/* Random names have many stems, which would each get a row. They share the row * instead. */
static void drop_rare_stems(struct entry **entries, size_t count) {
    enum { RARE_PERCENT = 5 };
    size_t unprefixed = 0;
    qsort((void *)entries, count, sizeof(struct entry *), by_prefix);
    while (unprefixed < count && entries[unprefixed]->prefix.len == 0) unprefixed++;
    for (size_t first = 0, end = 0; first < unprefixed; first = end) {
        while (end < unprefixed && compare_groups(entries[end], entries[first]) == 0) end++;
        if ((end - first) * 100 >= unprefixed * RARE_PERCENT) continue;
        for (size_t i = first; i < end; i++) entries[i]->stems[0] = '\0';
    }
}

/* Returns true if PREFIX:{*}:* gives all keys the same tag. No pattern matches both user:7 and user:7:cart. */
static bool stays_within_id(const struct entry *entry) {
    const struct kw_sample *sample = &entry->sample;
    size_t id = entry->prefix.len + 1, end = id;
    while (end < sample->common && end < sample->name_lens[0] && sample->names[0][end] != ':') end++;
    return entry->prefix.len > 0 && end > id && end < sample->common;
}

static unsigned current_slot(const struct kw_families *families, const struct kw_sample *sample, int key) {
    char stored[KW_SAMPLE_NAME_MAX + KW_PATTERN_GROWTH];
    return kw_slot_of_key(stored, kw_families_store(families, sample->names[key], sample->name_lens[key], stored));
}

static bool has_operators_family(const struct kw_families *families, const struct kw_sample *sample, int key) {
    int index;
    (void)kw_families_find(families, sample->names[key], sample->name_lens[key], &index);
    return index >= 0 && !kw_families_learned(families, (size_t)index);
}

/* What the latest operations of a prefix have in common. */
struct workload {
    size_t samples; /* the next fields count some of them */
    size_t within_id, computed, keyless, with_arguments;
    size_t in_family, cured; /* an operator's family has a key, and has since put the keys in one slot */
    bool has_few_keys, has_shared_keys, spans_shards;
    bool is_mixed;       /* the keys have neither a prefix nor frequent stems, so they can belong to any application */
    bool has_fan_in;     /* see find_fan_in() */
    size_t hub_position; /* with a fan-in: where the samples have the key that varies least */
};

static bool is_common(size_t count, size_t samples) {
    return count * 100 >= samples * SHARED_PERCENT;
}

static void count_keys(struct kw_learner *learner, struct entry *const *entries, struct workload *workload) {
    size_t count = 0, keys = 0, shared = 0;
    for (size_t i = 0; i < workload->samples; i++) {
        const struct kw_sample *sample = &entries[i]->sample;
        memcpy(learner->hashes + count, sample->hashes, sample->key_count * sizeof(*sample->hashes));
        count += sample->key_count;
    }
    qsort(learner->hashes, count, sizeof(*learner->hashes), kw_compare_unsigned);
    for (size_t first = 0, end = 0; first < count; first = end, keys++) {
        while (end < count && learner->hashes[end] == learner->hashes[first]) end++;
        shared += is_common(end - first, workload->samples);
    }
    workload->has_few_keys = keys <= FEW_KEYS_MAX && keys * 4 <= count;
    workload->has_shared_keys = workload->has_few_keys || shared >= 2;
}

/*
 * An application lists the keys of an operation in a fixed order. There is a fan-in if one position has far fewer
 * distinct keys than another. That holds for users and their boards, but not for transfers between popular accounts.
 */
static void find_fan_in(struct kw_learner *learner, struct entry *const *entries, struct workload *workload) {
    double least = 1, most = 0; /* distinct keys per operation */
    for (size_t position = 0; position < KW_SAMPLE_KEYS; position++) {
        size_t count = 0, keys = 1;
        for (size_t i = 0; i < workload->samples; i++) {
            const struct kw_sample *sample = &entries[i]->sample;
            if (position < sample->key_count) learner->hashes[count++] = sample->hashes[position];
        }
        if (count <= workload->samples / 2) break;
        qsort(learner->hashes, count, sizeof(*learner->hashes), kw_compare_unsigned);
        for (size_t i = 1; i < count; i++) keys += learner->hashes[i] != learner->hashes[i - 1];
        double variety = (double)keys / (double)count;
        if (variety > most) most = variety;
        if (variety >= least) continue;
        least = variety;
        workload->hub_position = position;
    }
    workload->has_fan_in = !workload->has_few_keys && 2 * least < most;
}

static struct workload describe(struct kw_learner *learner, struct entry *const *entries, size_t samples) {
    const struct kw_families *families = learner->policy->families;
    struct workload workload = {.samples = samples < SAMPLES_MAX ? samples : SAMPLES_MAX};
    size_t latest = 0, spanning = 0;
    for (size_t i = 0; i < workload.samples; i++) {
        const struct kw_sample *sample = &entries[i]->sample;
        workload.within_id += stays_within_id(entries[i]);
        workload.computed += (sample->traits & KW_SAMPLE_COMPUTES_KEYS) != 0;
        workload.keyless += (sample->traits & KW_SAMPLE_DECLARES_NO_KEY) != 0;
        workload.with_arguments += (sample->traits & KW_SAMPLE_HAS_ARGUMENTS) != 0;
        if (has_operators_family(families, sample, 0) || has_operators_family(families, sample, 2)) {
            workload.in_family++;
            workload.cured += current_slot(families, sample, 0) == current_slot(families, sample, 2);
        }
        if (entries[0]->at_ms - entries[i]->at_ms >= LATEST_MS) continue;
        latest++;
        spanning += (sample->traits & KW_SAMPLE_SPANS_SHARDS) != 0;
    }
    workload.spans_shards = is_common(spanning, latest);
    workload.is_mixed = entries[0]->prefix.len == 0 && entries[0]->stems[0] == '\0';
    count_keys(learner, entries, &workload);
    find_fan_in(learner, entries, &workload);
    return workload;
}

/* Returns why the scripts would still need a transaction if all of their keys were in one slot, or NULL. */
static const char *script_obstacle(const struct workload *workload) {
    if (is_common(workload->keyless, workload->samples)) return "The scripts declare no key";
    return is_common(workload->with_arguments, workload->samples) ? "The scripts pass other values in KEYS" : NULL;
}

/* Returns why a new family would not work, or NULL. The first family that matches a key applies. */
static const char *family_obstacle(const struct kw_families *families, const struct workload *workload,
                                   struct kw_arg prefix) {
    if (script_obstacle(workload)) return script_obstacle(workload);
    if (prefix.len == 0) return "The keys have no common prefix";
    bool is_taken = is_common(workload->in_family, workload->samples) || kw_families_index(families, prefix) >= 0;
    return is_taken ? "Another family has these keys or this name" : NULL;
}

/* Decides whether the keys belong in one slot. */
static enum kw_verdict judge_keys(const struct workload *workload, bool has_prefix, bool has_service) {
    size_t samples = workload->samples;
    if (!script_obstacle(workload) && workload->cured > samples / 2) return KW_VERDICT_COLOCATED;
    if (samples < SAMPLES_MIN) return has_prefix ? KW_VERDICT_OBSERVING : KW_VERDICT_NO_PREFIX;
    if (script_obstacle(workload)) return KW_VERDICT_NEEDS_DATABASE;
    /* In a row that mixes applications, their fixed keys appear among others. */
    bool has_fixed_keys = workload->is_mixed ? workload->has_shared_keys : workload->has_few_keys;
    bool is_on_one_shard = has_fixed_keys && !workload->spans_shards && !is_common(workload->computed, samples);
    if (has_service && is_on_one_shard) return KW_VERDICT_FEW_KEYS;
    if (workload->within_id > samples / 2) return KW_VERDICT_MANY_GROUPS;
    if (workload->has_shared_keys) return KW_VERDICT_SHARED_KEYS;
    if (workload->has_fan_in) return KW_VERDICT_FAN_IN;
    return has_prefix ? KW_VERDICT_PARALLEL : KW_VERDICT_NO_PREFIX;
}

static void advise_split(struct kw_prefix_row *row, struct kw_arg hub) {
    char example[KW_SAMPLE_PREFIX_MAX + sizeof(", such as ")] = "";
    if (hub.len > 0 && hub.len <= KW_SAMPLE_PREFIX_MAX && kw_arg_is_visible(&hub))
        snprintf(example, sizeof(example), ", such as %.*s", (int)hub.len, hub.data);
    row->verdict = KW_VERDICT_FAN_IN;
    snprintf(row->reason, sizeof(row->reason),
             "The operations combine many different keys with a shared one%s, so they gain little from more shards. "
             "Split the shared key into parts, and give each part the same hash tag as the keys that are used with "
             "it. For a leaderboard, follow " SPLIT_RECIPE ".",
             example);
}

/* It has no `fix`: an application that only selected another database would find it empty. */
static void advise_database(struct kw_prefix_row *row, const char *obstacle) {
    row->verdict = KW_VERDICT_NEEDS_DATABASE;
    snprintf(row->reason, sizeof(row->reason),
             "%s, so a family is not enough. The operations work, and only a data migration makes them faster. If the "
             "data will always fit on one shard, drain it or copy it to an unused numbered database (see `keyway-cli "
             "databases`), and only then have the application select that database. Existing keys do not move by "
             "themselves.",
             obstacle);
}

/*
 * Adds the operations under longer prefixes to the row. If jobs:mail:* got a family of its own next to that of jobs:*,
 * the operations on both would still span two slots.
 */
static void absorb_nested(const struct kw_learner *learner, struct kw_prefix_row *row, struct kw_arg prefix,
                          struct entry *const *entries, size_t count) {
    for (size_t i = 0; i < count && prefix.len > 0; i++) {
        struct kw_arg longer = entries[i]->prefix;
        if (longer.len <= prefix.len || longer.data[prefix.len] != ':' || !kw_arg_overlaps(longer, prefix)) continue;
        add_totals(learner, row, entries[i]);
        entries[i]->has_row = true;
    }
}

/* The first `samples` of the `count` entries have the row's prefix. */
static void add_row(struct kw_learner *learner, struct entry *const *entries, size_t samples, size_t count) {
    const struct kw_learner_policy *policy = learner->policy;
    struct workload workload = describe(learner, entries, samples);
    struct kw_arg prefix = entries[0]->prefix;
    struct kw_prefix_row row = {0};
    const char *rest = prefix.len ? ":*" : "*";
    int len = (int)prefix.len;
    for (size_t i = 0; i < samples; i++) {
        add_totals(learner, &row, entries[i]);
        if (entries[i]->sample.shortest == prefix.len) rest = "*"; /* the prefix is a key too */
    }
    snprintf(row.keys, sizeof(row.keys), "%.*s%s", len, prefix.data, entries[0]->stems[0] ? entries[0]->stems : rest);

    enum kw_verdict verdict = judge_keys(&workload, prefix.len > 0, policy->has_service);
    if (row.script[0] && verdict != KW_VERDICT_COLOCATED) verdict = KW_VERDICT_LONG_SCRIPT;
    bool needs_help = verdict == KW_VERDICT_OBSERVING && !policy->has_service; /* and may be getting errors */
    bool is_advised = needs_help || strcmp(verdicts[verdict].state, "advised") == 0;
    const char *obstacle = family_obstacle(policy->families, &workload, prefix);
    /* With several shared keys, such as two boards, one slot or one database would still get all of the players. */
    bool must_split = is_advised && obstacle && workload.has_fan_in && !script_obstacle(&workload);
    if (verdict == KW_VERDICT_FAN_IN || must_split) {
        advise_split(&row, kw_sampler_name_at(&entries[0]->sample, workload.hub_position));
    } else if (!is_advised) {
        explain(&row, verdict, NULL);
    } else if (obstacle) {
        advise_database(&row, obstacle);
    } else if (workload.within_id > workload.samples / 2) {
        explain(&row, verdict, NULL);
        snprintf(row.fix, sizeof(row.fix), "keyway-cli families set %.*s '%.*s:{*}:*'", len, prefix.data, len,
                 prefix.data);
    } else {
        explain(&row, verdict, NULL);
        snprintf(row.fix, sizeof(row.fix), "keyway-cli families set %.*s '{%.*s}%s'", len, prefix.data, len,
                 prefix.data, rest);
    }
    /* A queue and its jobs look just like two boards and their players, if all of them have one prefix. */
    if (row.verdict == KW_VERDICT_SHARED_KEYS && workload.has_fan_in) {
        size_t used = strlen(row.reason);
        snprintf(row.reason + used, sizeof(row.reason) - used,
                 " That suits a job queue. For leaderboards and their players, split the shared keys instead, as "
                 "in " SPLIT_RECIPE ".");
    }
    if (is_advised) absorb_nested(learner, &row, prefix, entries + samples, count - samples);
    insert_row(learner, &row);
}

static void add_other_prefixes(struct kw_learner *learner) {
    struct entry **others = learner->others;
    size_t count = 0;
    for (struct entry *entry = learner->ring; entry < learner->ring + RING_SIZE; entry++) {
        if (!entry->sample.weight || entry->queue || learner->now_ms - entry->at_ms >= HISTORY_MS) continue;
        entry->prefix = cut_at_id(kw_sampler_common_prefix(&entry->sample));
        entry->stems[0] = '\0';
        if (entry->prefix.len == 0) set_stems(entry);
        entry->has_row = false;
        others[count++] = entry;
    }
    cut_at_names(others, count);
    drop_rare_stems(others, count);
    qsort((void *)others, count, sizeof(struct entry *), by_prefix);
    for (size_t first = 0, end = 0; first < count; first = end) {
        while (end < count && compare_groups(others[end], others[first]) == 0) end++;
        if (others[first]->has_row || find_by_prefix(learner, &others[first]->sample)) continue;
        add_row(learner, others + first, end - first, count - first);
    }
}

void kw_learner_update(struct kw_learner *learner, struct kw_sampler *sampler, const struct kw_learner_policy *policy,
                       uint64_t now_ms) {
    struct kw_str fresh = {0};
    learner->policy = policy;
    learner->now_ms = now_ms;
    learner->row_count = 0;
    kw_sampler_drain(sampler, &fresh);
    for (size_t at = 0; at < fresh.len; at += sizeof(struct kw_sample)) {
        struct entry *entry = &learner->ring[learner->added++ % RING_SIZE];
        memcpy(&entry->sample, fresh.data + at, sizeof(entry->sample));
        entry->queue = find_queue(learner, &entry->sample);
        entry->at_ms = now_ms;
    }
    kw_str_deinit(&fresh);
    add_queues(learner);
    add_other_prefixes(learner);
    learner->policy = NULL;
}

/* ---- Output */

const struct kw_prefix_row *kw_learner_row(const struct kw_learner *learner, size_t index) {
    return index < learner->row_count ? &learner->rows[index] : NULL;
}

static void print_row(const struct kw_prefix_row *row, int resp, struct kw_str *out) {
    kw_str_resp_map(out, resp, 11);
    kw_str_resp_named_text(out, "keys", row->keys);
    kw_str_resp_text(out, "example");
    size_t examples = row->example.key_count < 2 ? row->example.key_count : 2;
    kw_str_resp_array(out, examples);
    for (size_t i = 0; i < examples; i++) kw_str_resp_bulk(out, row->example.names[i], row->example.name_lens[i]);
    kw_str_resp_named_int(out, "per_second", (long long)((row->recent * 1000 + RATE_MS - 1) / RATE_MS));
    kw_str_resp_named_int(out, "commands", (long long)row->operations);
    kw_str_resp_named_int(out, "refused", (long long)row->rejected);
    kw_str_resp_named_int(out, "runs", (long long)row->attempts);
    kw_str_resp_named_int(out, "total_us", (long long)row->us);
    kw_str_resp_named_text(out, "state", verdicts[row->verdict].state);
    kw_str_resp_named_text(out, "reason", row->reason);
    kw_str_resp_named_text(out, "fix", row->fix);
    kw_str_resp_named_text(out, "script", row->script);
}

void kw_learner_print(const struct kw_learner *learner, int resp, struct kw_str *out) {
    kw_str_resp_array(out, learner->row_count);
    for (size_t i = 0; i < learner->row_count; i++) print_row(&learner->rows[i], resp, out);
}
