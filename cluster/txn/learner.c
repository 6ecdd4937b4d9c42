/*
 * Samples cross-slot operations, and learns key families from the samples. The learner's only state is a ring of recent
 * samples and the refused moves. Each update sorts the samples by prefix, walks the prefix tree from the top, and
 * judges the shortest prefixes that operations span.
 */
#include "cluster/txn/learner.h"

#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/hash.h"
#include "cluster/txn/samples.h"

enum {
    RING_SIZE = 4096,
    ROWS_MAX = 32,
    HISTORY_MS = 60 * 1000,
    RATE_MS = 5 * 1000,
    WINDOWS = 3, /* must qualify in a row */
    WINDOW_MS = 1500,
    WINDOW_SAMPLES = 24,
    CROWDED_WINDOW_SAMPLES = 8, /* for one of many queues, which share a reservoir */
    COUNTERS = 4096,
    HOT_PERCENT = 5,      /* a hot key is in this share of the operations */
    SIMILAR_IDS = 12,     /* this many keys with one shape are a population, in which none counts as hot */
    SIMILAR_WORDS = 32,   /* replaces SIMILAR_IDS if no ID follows the prefix; a BullMQ queue has 20 */
    ONE_HOT_PERCENT = 80, /* of each window's operations must use a hot key */
    TWO_HOT_PERCENT = 15, /* of all operations must use two */
    QUEUE_KEYS = 6,       /* this many fixed keys in one operation are the structure of a queue; BullMQ's have more */
    PAIRS_PERCENT = 50,   /* of the operations relate two keys of a population, like transfers: a data set */
    ALIKE_PERCENT = 95,   /* use two hot keys and one of a population, like deposits; a job has other steps too */
    SPANNING_PERCENT = 5, /* fewer operations across longer prefixes do not unite them */
    GROUPS_MAX = 32,      /* longer prefixes that get their own rows */
    RARE_IDS_MAX = 4,     /* more rarely used IDs among them suggest many that were not sampled */
    OTHER_ACCESSES_MAX = 20 * 1000 /* per second; about a fifth of what a shard serves without pipelining */
};

struct entry {
    struct kw_sample sample;
    struct kw_arg prefix; /* points into the sample */
    uint64_t at_ms;
};

struct kw_learner {
    struct entry ring[RING_SIZE];
    size_t added;
    struct kw_prefix_row rows[ROWS_MAX];
    size_t row_count;
    struct refusal {
        char pattern[KW_LEARNER_TEXT_SIZE], reason[KW_LEARNER_REASON_SIZE];
        enum kw_verdict verdict;
        uint64_t until_ms;
    } refusals[ROWS_MAX];

    /* During an update. */
    const struct kw_learner_policy *policy;
    uint64_t now_ms;
    const struct entry *operations[RING_SIZE], *accesses[RING_SIZE];
    size_t access_count;
    struct counter {
        uint32_t id, count;
    } uses[COUNTERS], shapes[COUNTERS]; /* operations by key, and keys by shape */
};

/* A range of learner->operations. */
struct group {
    const struct entry **entries;
    size_t count;
};

static const struct {
    const char *state, *reason; /* a reason of NULL depends on the row */
    bool has_fix;
} verdicts[] = {
    [KW_VERDICT_NO_PREFIX] = {"distributed",
                              "The keys have no common prefix. The metadata service migrates slots that "
                              "keep being used together. A numbered database avoids the overhead.",
                              false},
    [KW_VERDICT_OBSERVING] = {"observing", "Keyway needs more samples.", true},
    [KW_VERDICT_PARALLEL] = {"distributed", "The operations use many different keys, so they run in parallel.", false},
    [KW_VERDICT_DATA_SET] = {"distributed",
                             "The operations share some keys, but many others have the same prefix. Create the family "
                             "only if all of them will fit on one shard.",
                             true},
    [KW_VERDICT_BUSY] = {"distributed", "Other commands use these keys too often for one shard.", false},
    [KW_VERDICT_MANY_GROUPS] = {"advised", "The keys form many small groups. Each can have its own slot.", true},
    [KW_VERDICT_DENIED] = {"denied", "The prefix is listed in 'family-learning-deny'.", true},
    [KW_VERDICT_DELETED] = {"denied", "An operator has deleted a family for these keys.", true},
    [KW_VERDICT_OVERLAPS] = {"distributed", "A family for this prefix would overlap with existing families.", false},
    [KW_VERDICT_ADVISED] = {"advised", NULL, true},
    [KW_VERDICT_TOO_LARGE] = {"advised", NULL, true},
    [KW_VERDICT_POSTPONED] = {"advised", NULL, true},
    [KW_VERDICT_MOVE] = {"moving", NULL, false},
    [KW_VERDICT_COLOCATED] = {"colocated", NULL, false},
};

struct kw_learner *kw_learner_new(void) {
    return kw_calloc(1, sizeof(struct kw_learner));
}

void kw_learner_free(struct kw_learner *learner) {
    kw_free(learner);
}

static bool begins_with(struct kw_arg text, struct kw_arg start) {
    return text.len >= start.len && memcmp(text.data, start.data, start.len) == 0;
}

/* ---- Do the operations keep using the same keys? */

/* Returns the count for an ID. IDs that find no free place nearby share a count. */
static uint32_t *counter_of(struct counter *table, uint32_t id) {
    enum { PROBES = 16 };
    size_t at = id % (COUNTERS - PROBES), last = at + PROBES;
    while (at < last && table[at].count && table[at].id != id) at++;
    if (!table[at].count) table[at].id = id;
    return &table[at].count;
}

static void count_keys(struct kw_learner *learner, struct group group) {
    memset(learner->uses, 0, sizeof(learner->uses));
    memset(learner->shapes, 0, sizeof(learner->shapes));
    for (size_t i = 0; i < group.count; i++) {
        const struct kw_sample *sample = &group.entries[i]->sample;
        for (unsigned k = 0; k < sample->key_count && k < KW_SAMPLE_KEYS; k++) {
            bool is_new = ++*counter_of(learner->uses, sample->keys[k].hash) == 1;
            *counter_of(learner->shapes, sample->keys[k].shape) += is_new;
        }
    }
}

/* Returns how many keys with this one's shape make a population. */
static unsigned population_min(const struct kw_sample_key *key, size_t prefix_len) {
    return key->id_offset > prefix_len ? SIMILAR_IDS : SIMILAR_WORDS;
}

/* The keys of one operation. */
struct usage {
    unsigned hot;
    bool has_member, has_pair; /* of a population; a pair is two different members of the same one */
};

/* Classifies an operation's keys, after count_keys() has seen `total` operations. */
static struct usage usage_of(struct kw_learner *learner, const struct entry *entry, size_t total) {
    const struct kw_sample *sample = &entry->sample;
    struct usage usage = {0};
    for (unsigned k = 0; k < sample->key_count && k < KW_SAMPLE_KEYS; k++) {
        const struct kw_sample_key *key = &sample->keys[k];
        if (*counter_of(learner->shapes, key->shape) < population_min(key, entry->prefix.len)) {
            usage.hot += (size_t)*counter_of(learner->uses, key->hash) * 100 >= total * HOT_PERCENT;
            continue;
        }
        bool has_id = key->id_offset > entry->prefix.len;
        usage.has_member = true;
        for (const struct kw_sample_key *other = sample->keys; other < key; other++)
            usage.has_pair |= other->shape == key->shape && (!has_id || other->id_hash != key->id_hash);
    }
    if (usage.hot >= QUEUE_KEYS) usage.has_member = usage.has_pair = false; /* it finishes one job and takes the next */
    return usage;
}

/* Finds the latest windows of a group that is sorted by age. Returns false if there are too few. */
static bool find_windows(struct group group, size_t window_samples, size_t starts[WINDOWS + 1]) {
    size_t windows = 0;
    starts[0] = 0;
    for (size_t i = 0; i < group.count && windows < WINDOWS; i++) {
        size_t first = starts[windows];
        if (i - first >= window_samples && group.entries[first]->at_ms - group.entries[i]->at_ms >= WINDOW_MS)
            starts[++windows] = i;
    }
    return windows == WINDOWS;
}

/* Judges a group that is sorted by age. Returns OBSERVING, PARALLEL, DATA_SET or MOVE. */
static enum kw_verdict judge_operations(struct kw_learner *learner, struct group group, size_t window_samples) {
    size_t starts[WINDOWS + 1], with_two = 0, pairs = 0, alike = 0;
    if (!find_windows(group, window_samples, starts)) return KW_VERDICT_OBSERVING;
    group.count = starts[WINDOWS];
    count_keys(learner, group);
    for (size_t window = 0; window < WINDOWS; window++) {
        size_t with_one = 0;
        for (size_t i = starts[window]; i < starts[window + 1]; i++) {
            struct usage usage = usage_of(learner, group.entries[i], group.count);
            with_one += usage.hot >= 1;
            with_two += usage.hot >= 2;
            pairs += usage.has_pair;
            alike += usage.hot >= 2 && usage.has_member;
        }
        if (with_one * 100 < (starts[window + 1] - starts[window]) * ONE_HOT_PERCENT) return KW_VERDICT_PARALLEL;
    }
    if (with_two * 100 < group.count * TWO_HOT_PERCENT) return KW_VERDICT_PARALLEL;
    bool is_data_set = pairs * 100 >= group.count * PAIRS_PERCENT || alike * 100 >= group.count * ALIKE_PERCENT;
    return is_data_set ? KW_VERDICT_DATA_SET : KW_VERDICT_MOVE;
}

static int by_age(const void *a, const void *b) {
    const struct entry *one = *(const struct entry *const *)a, *other = *(const struct entry *const *)b;
    return (one->at_ms < other->at_ms) - (one->at_ms > other->at_ms);
}

/* Returns true if most operations in each window use many keys without an ID of their own. Sorts the group by age. */
static bool are_queues(struct group group) {
    size_t starts[WINDOWS + 1];
    qsort((void *)group.entries, group.count, sizeof(struct entry *), by_age);
    if (!find_windows(group, WINDOW_SAMPLES, starts)) return false;
    for (size_t window = 0; window < WINDOWS; window++) {
        size_t wide = 0;
        for (size_t i = starts[window]; i < starts[window + 1]; i++) {
            const struct entry *entry = group.entries[i];
            unsigned fixed = 0;
            for (unsigned k = 0; k < entry->sample.key_count && k < KW_SAMPLE_KEYS; k++)
                fixed += entry->sample.keys[k].id_offset <= entry->prefix.len;
            wide += fixed >= QUEUE_KEYS;
        }
        if (2 * wide < starts[window + 1] - starts[window]) return false;
    }
    return true;
}

/* ---- May the keys move? `start` is the text with which all of their names begin. */

static bool is_recent(const struct kw_learner *learner, const struct entry *entry) {
    return learner->now_ms - entry->at_ms < RATE_MS;
}

static bool is_within(const struct entry *access, struct kw_arg start) {
    return begins_with((struct kw_arg){access->sample.names[0], access->sample.name_lens[0]}, start);
}

/* Returns true if other commands use a population that the group's operations do not, as under an application's name.
 */
static bool has_other_data(struct kw_learner *learner, struct group group, struct kw_arg start) {
    count_keys(learner, group);
    memset(learner->uses, 0, sizeof(learner->uses)); /* now counts the other keys, and those of each shape */
    for (size_t i = 0; i < learner->access_count; i++) {
        const struct kw_sample_key *key = learner->accesses[i]->sample.keys;
        if (!is_within(learner->accesses[i], start) || *counter_of(learner->shapes, key->shape) > 0) continue;
        if (++*counter_of(learner->uses, key->hash) > 1) continue;
        if (++*counter_of(learner->uses, key->shape) >= population_min(key, start.len - 1)) return true;
    }
    return false;
}

/* The sampled accesses include those of the group's own operations. */
static bool is_busy(const struct kw_learner *learner, struct group group, struct kw_arg start) {
    long long accesses = 0;
    for (size_t i = 0; i < learner->access_count; i++) {
        const struct entry *access = learner->accesses[i];
        if (is_recent(learner, access) && is_within(access, start)) accesses += access->sample.weight;
    }
    for (size_t i = 0; i < group.count; i++) {
        const struct kw_sample *sample = &group.entries[i]->sample;
        if (is_recent(learner, group.entries[i])) accesses -= (long long)sample->weight * sample->key_count;
    }
    return accesses * 1000 / RATE_MS > OTHER_ACCESSES_MAX;
}

static bool is_denied(const char *deny, struct kw_arg start) {
    for (struct kw_arg rest = kw_arg_of(deny); rest.len > 0;) {
        struct kw_arg item = kw_arg_cut(&rest, ' '), prefix = kw_arg_cut(&(struct kw_arg){item.data, item.len}, '*');
        if (item.len > 0 && (begins_with(start, prefix) || begins_with(prefix, start))) return true;
    }
    return false;
}

bool kw_learner_uses_one_slot(const char *pattern) {
    return pattern[0] == '{' && pattern[1] != '*';
}

/* Writes the text with which all names that match a pattern begin, and returns it. */
static struct kw_arg start_of_pattern(const char *pattern, char out[KW_LEARNER_TEXT_SIZE]) {
    size_t len = 0;
    for (; *pattern && *pattern != '*' && len < KW_LEARNER_TEXT_SIZE - 2; pattern++) {
        if (*pattern != '{' && *pattern != '}') out[len++] = *pattern;
    }
    return (struct kw_arg){out, len};
}

/*
 * Families never nest. A single learned family within the prefix is widened instead, by reusing its name: idle RQ
 * workers show only rq:queue:*, but their jobs use all of rq:*. A pattern with {*} comes after the families within it,
 * which therefore keep their keys. Returns false if other families are in the way.
 */
static bool choose_name(const struct kw_families *families, struct kw_prefix_row *row, struct kw_arg start) {
    const char *name = NULL;
    char buf[KW_LEARNER_TEXT_SIZE];
    for (size_t i = 0; i < kw_families_count(families); i++) {
        const char *pattern = kw_families_pattern(families, i);
        struct kw_arg other = start_of_pattern(pattern, buf);
        bool is_inside = other.len > start.len && begins_with(other, start) && kw_learner_uses_one_slot(row->pattern);
        if (is_inside && !name && kw_families_reason(families, i) && kw_learner_uses_one_slot(pattern)) {
            name = kw_families_name(families, i);
        } else if (is_inside || begins_with(start, other) || strcmp(kw_families_name(families, i), row->name) == 0) {
            return false;
        }
    }
    return !name || snprintf(row->name, sizeof(row->name), "%s", name) < (int)sizeof(row->name);
}

static enum kw_verdict explain(struct kw_prefix_row *row, enum kw_verdict verdict, const char *reason) {
    snprintf(row->reason, sizeof(row->reason), "%s", reason);
    return verdict;
}

/* Applies the guards and the policy to a row whose operations qualify. */
static enum kw_verdict judge_move(struct kw_learner *learner, struct kw_prefix_row *row, struct group group) {
    const struct kw_learner_policy *policy = learner->policy;
    struct kw_arg start = {row->keys, strlen(row->keys) - 1};
    if (is_busy(learner, group, start)) return KW_VERDICT_BUSY;
    if (has_other_data(learner, group, start)) return KW_VERDICT_DATA_SET;
    if (!choose_name(policy->families, row, start)) return KW_VERDICT_OVERLAPS;
    if (is_denied(policy->deny, start)) return KW_VERDICT_DENIED;
    if (kw_families_was_deleted(policy->families, row->pattern)) return KW_VERDICT_DELETED;
    if (policy->obstacle) return explain(row, KW_VERDICT_ADVISED, policy->obstacle);
    for (const struct refusal *refusal = learner->refusals; refusal < learner->refusals + ROWS_MAX; refusal++) {
        if (refusal->until_ms > learner->now_ms && strcmp(refusal->pattern, row->pattern) == 0)
            return explain(row, refusal->verdict, refusal->reason);
    }
    snprintf(row->reason, sizeof(row->reason), "Learned from %llu cross-slot operations per second that share keys.",
             (unsigned long long)row->per_second);
    return KW_VERDICT_MOVE;
}

void kw_learner_postpone(struct kw_learner *learner, const char *pattern, enum kw_verdict verdict, const char *reason,
                         uint64_t until_ms) {
    struct refusal *oldest = learner->refusals;
    for (struct refusal *refusal = oldest; refusal < learner->refusals + ROWS_MAX; refusal++) {
        if (refusal->until_ms < oldest->until_ms) oldest = refusal;
    }
    snprintf(oldest->pattern, sizeof(oldest->pattern), "%s", pattern);
    snprintf(oldest->reason, sizeof(oldest->reason), "%s", reason);
    oldest->verdict = verdict;
    oldest->until_ms = until_ms;
}

/* ---- Rows */

static void add_totals(const struct kw_learner *learner, struct kw_prefix_row *row, struct group group) {
    uint64_t recent = 0;
    for (size_t i = 0; i < group.count; i++) {
        const struct kw_sample *sample = &group.entries[i]->sample;
        row->operations += sample->weight;
        row->rejected += sample->attempts ? 0 : sample->weight;
        row->attempts += (uint64_t)sample->weight * sample->attempts;
        row->us += (uint64_t)sample->weight * sample->us;
        recent += is_recent(learner, group.entries[i]) ? sample->weight : 0;
    }
    row->per_second = (recent * 1000 + RATE_MS - 1) / RATE_MS;
    row->example = group.entries[0]->sample;
}

/* Keeps the busiest rows, in order. */
static void insert_row(struct kw_learner *learner, const struct kw_prefix_row *row) {
    if (learner->row_count == ROWS_MAX && row->operations <= learner->rows[ROWS_MAX - 1].operations) return;
    size_t at = learner->row_count < ROWS_MAX ? learner->row_count++ : ROWS_MAX - 1;
    for (; at > 0 && learner->rows[at - 1].operations < row->operations; at--)
        learner->rows[at] = learner->rows[at - 1];
    learner->rows[at] = *row;
}

/* Adds a row for one family, or with `is_wildcard` for a slot per next segment. Returns its final verdict. */
static enum kw_verdict add_row(struct kw_learner *learner, struct group group, struct kw_arg prefix,
                               enum kw_verdict verdict, bool is_wildcard) {
    struct kw_prefix_row row = {0};
    bool has_bare_key = false;
    for (size_t i = 0; i < group.count; i++) has_bare_key |= group.entries[i]->sample.shortest == prefix.len;
    const char *rest = prefix.len == 0 || has_bare_key ? "*" : ":*";
    snprintf(row.name, sizeof(row.name), "%.*s", (int)prefix.len, prefix.data);
    snprintf(row.keys, sizeof(row.keys), "%.*s%s", (int)prefix.len, prefix.data, rest);
    snprintf(row.pattern, sizeof(row.pattern), is_wildcard ? "%.*s:{*}%s" : "{%.*s}%s", (int)prefix.len, prefix.data,
             rest);
    add_totals(learner, &row, group);
    row.verdict = verdict == KW_VERDICT_MOVE ? judge_move(learner, &row, group) : verdict;
    insert_row(learner, &row);
    return row.verdict;
}

/* Marks the rows whose family exists, and lists the other learned families as far as there is room. */
static void add_families(struct kw_learner *learner) {
    const struct kw_families *families = learner->policy->families;
    for (size_t i = 0; i < kw_families_count(families); i++) {
        const char *pattern = kw_families_pattern(families, i), *reason = kw_families_reason(families, i);
        struct kw_prefix_row *row = learner->rows, *end = row + learner->row_count;
        while (row < end && strcmp(row->pattern, pattern) != 0) row++;
        if (row == end && (!reason || learner->row_count == ROWS_MAX)) continue;
        if (row == end) {
            *row = (struct kw_prefix_row){0};
            row->keys[start_of_pattern(pattern, row->keys).len] = '*';
            learner->row_count++;
        }
        row->verdict = explain(row, KW_VERDICT_COLOCATED, reason ? reason : "An operator has created this family.");
    }
}

/* ---- The prefix tree */

/* Sorts a prefix directly before those that extend it by segments, and equal prefixes by age. */
static int by_prefix(const void *a, const void *b) {
    const struct entry *one = *(const struct entry *const *)a, *other = *(const struct entry *const *)b;
    for (size_t i = 0; i < one->prefix.len && i < other->prefix.len; i++) {
        char left = one->prefix.data[i], right = other->prefix.data[i];
        if (left != right) return left == ':' || (right != ':' && left < right) ? -1 : 1;
    }
    if (one->prefix.len != other->prefix.len) return one->prefix.len < other->prefix.len ? -1 : 1;
    return by_age(a, b);
}

/* Removes the first operations of `rest` that share the segment after `len` bytes. Sets `prefix` to end with it. */
static struct group take_child(struct group *rest, size_t len, struct kw_arg *prefix) {
    struct group child = {rest->entries, 0};
    *prefix = rest->entries[0]->prefix;
    const char *colon = memchr(prefix->data + len + 1, ':', prefix->len - len - 1);
    if (colon) prefix->len = (size_t)(colon - prefix->data);
    for (; child.count < rest->count; child.count++) {
        struct kw_arg next = rest->entries[child.count]->prefix;
        if (!begins_with(next, *prefix) || (next.len > prefix->len && next.data[prefix->len] != ':')) break;
    }
    *rest = (struct group){rest->entries + child.count, rest->count - child.count};
    return child;
}

/* The prefixes that are one segment longer than a given one. */
struct children {
    size_t count, ids, rare, rare_ids;
    bool has_bare_key; /* one of them is also a key; no pattern matches both user:7 and user:7:cart */
};

static struct children count_children(struct group rest, size_t len) {
    struct children children = {0};
    for (struct kw_arg prefix; rest.count > 0; children.count++) {
        struct group child = take_child(&rest, len, &prefix);
        bool is_rare = child.count <= 2, is_id = kw_segment_is_id((struct kw_arg){prefix.data + len, prefix.len - len});
        children.ids += is_id;
        children.rare += is_rare;
        children.rare_ids += is_rare && is_id;
        for (size_t i = 0; i < child.count; i++)
            children.has_bare_key |= child.entries[i]->sample.shortest == prefix.len;
    }
    return children;
}

/* Adds the rows for the operations within a prefix. Each call is one segment deeper, which bounds the recursion. */
static void visit(struct kw_learner *learner, struct group group, struct kw_arg prefix, size_t window_samples) {
    struct group own = {group.entries, 0};
    while (own.count < group.count && group.entries[own.count]->prefix.len == prefix.len) own.count++;
    struct group longer = {group.entries + own.count, group.count - own.count};
    if (own.count > 0 && (prefix.len == 0 || own.count * 100 >= group.count * SPANNING_PERCENT)) {
        enum kw_verdict verdict = prefix.len ? judge_operations(learner, own, window_samples) : KW_VERDICT_NO_PREFIX;
        bool unites = verdict == KW_VERDICT_MOVE || verdict == KW_VERDICT_OBSERVING;
        verdict = add_row(learner, unites ? group : own, prefix, verdict, false);
        /* These guards may object to keys that the longer prefixes do not have. */
        if (unites && verdict != KW_VERDICT_DATA_SET && verdict != KW_VERDICT_BUSY && verdict != KW_VERDICT_DENIED)
            return;
    }
    struct children children = count_children(longer, prefix.len);
    bool is_crowded = prefix.len > 0 && (children.count > GROUPS_MAX || children.rare_ids > RARE_IDS_MAX);
    /* Laravel's queues need a family each. Unlike users, they have names, and keep recurring. */
    bool are_named = children.ids <= GROUPS_MAX && children.rare <= RARE_IDS_MAX;
    if (is_crowded && !(children.has_bare_key && are_named)) {
        enum kw_verdict verdict = children.has_bare_key ? KW_VERDICT_PARALLEL
                                  : are_queues(longer)  ? KW_VERDICT_MOVE
                                                        : KW_VERDICT_MANY_GROUPS;
        add_row(learner, longer, prefix, verdict, true);
        return;
    }
    while (longer.count > 0) {
        struct kw_arg child_prefix;
        struct group child = take_child(&longer, prefix.len, &child_prefix);
        visit(learner, child, child_prefix, is_crowded ? CROWDED_WINDOW_SAMPLES : WINDOW_SAMPLES);
    }
}

void kw_learner_update(struct kw_learner *learner, struct kw_sampler *sampler, const struct kw_learner_policy *policy,
                       uint64_t now_ms) {
    struct kw_str fresh = {0};
    kw_sampler_drain(sampler, &fresh);
    for (size_t at = 0; at < fresh.len; at += sizeof(struct kw_sample)) {
        struct entry *entry = &learner->ring[learner->added++ % RING_SIZE];
        memcpy(&entry->sample, fresh.data + at, sizeof(entry->sample));
        entry->prefix = kw_sample_prefix(&entry->sample);
        entry->at_ms = now_ms;
    }
    kw_str_deinit(&fresh);

    struct group all = {learner->operations, 0};
    learner->policy = policy;
    learner->now_ms = now_ms;
    learner->row_count = learner->access_count = 0;
    for (size_t i = 0; i < learner->added && i < RING_SIZE; i++) {
        const struct entry *entry = &learner->ring[i];
        if (now_ms - entry->at_ms >= HISTORY_MS) continue;
        if (entry->sample.key_count > 1) all.entries[all.count++] = entry;
        if (entry->sample.key_count == 1) learner->accesses[learner->access_count++] = entry;
    }
    qsort((void *)all.entries, all.count, sizeof(struct entry *), by_prefix);
    visit(learner, all, kw_arg_of(""), WINDOW_SAMPLES);
    add_families(learner);
    learner->policy = NULL;
}

/* ---- Output */

const struct kw_prefix_row *kw_learner_row(const struct kw_learner *learner, size_t index) {
    return index < learner->row_count ? &learner->rows[index] : NULL;
}

static void print_row(const struct kw_prefix_row *row, int resp, struct kw_str *out) {
    char fix[3 * KW_LEARNER_TEXT_SIZE] = "";
    if (verdicts[row->verdict].has_fix) {
        snprintf(fix, sizeof(fix), "keyway-cli families set %s '%s'%s", row->name, row->pattern,
                 row->verdict == KW_VERDICT_TOO_LARGE ? " --force" : "");
    }
    kw_str_resp_map(out, resp, 10);
    kw_str_resp_named_text(out, "keys", row->keys);
    kw_str_resp_text(out, "example");
    size_t examples = row->operations ? 2 : 0;
    kw_str_resp_array(out, examples);
    for (size_t i = 0; i < examples; i++) kw_str_resp_bulk(out, row->example.names[i], row->example.name_lens[i]);
    kw_str_resp_named_int(out, "per_second", (long long)row->per_second);
    kw_str_resp_named_int(out, "commands", (long long)row->operations);
    kw_str_resp_named_int(out, "refused", (long long)row->rejected);
    kw_str_resp_named_int(out, "runs", (long long)row->attempts);
    kw_str_resp_named_int(out, "total_us", (long long)row->us);
    kw_str_resp_named_text(out, "state", verdicts[row->verdict].state);
    kw_str_resp_named_text(out, "reason", verdicts[row->verdict].reason ? verdicts[row->verdict].reason : row->reason);
    kw_str_resp_named_text(out, "fix", fix);
}

void kw_learner_print(const struct kw_learner *learner, int resp, struct kw_str *out) {
    kw_str_resp_array(out, learner->row_count);
    for (size_t i = 0; i < learner->row_count; i++) print_row(&learner->rows[i], resp, out);
}

/* ---- Samples ---- */

/* Summarizes the keys of an operation, and keeps a fair selection of such samples (Chao's weighted reservoir). */

static uint32_t hash_bytes(uint32_t hash, struct kw_arg text) {
    for (size_t i = 0; i < text.len; i++) hash = kw_fnv1a_step(hash, (unsigned char)text.data[i]);
    return hash;
}

bool kw_segment_is_id(struct kw_arg segment) {
    for (size_t i = 0; i < segment.len; i++) {
        if (isdigit((unsigned char)segment.data[i])) return true;
    }
    return false;
}

static struct kw_sample_key summarize(struct kw_arg name) {
    struct kw_sample_key key = {.hash = hash_bytes(KW_FNV1A_INIT, name)};
    uint32_t shape = KW_FNV1A_INIT, id_hash = KW_FNV1A_INIT;
    for (struct kw_arg rest = name; rest.len > 0;) {
        struct kw_arg segment = kw_arg_cut(&rest, ':');
        bool is_id = kw_segment_is_id(segment);
        shape = kw_fnv1a_step(is_id || rest.len == 0 ? shape : hash_bytes(shape, segment), is_id);
        if (!is_id) continue;
        size_t offset = (size_t)(segment.data - name.data);
        key.id_offset = offset < UINT8_MAX ? (uint8_t)offset : UINT8_MAX;
        id_hash = hash_bytes(id_hash, segment);
    }
    key.shape = (uint16_t)(shape ^ shape >> 16);
    key.id_hash = (uint8_t)(id_hash ^ id_hash >> 16);
    return key;
}

void kw_sample_add_key(struct kw_sample *sample, struct kw_arg name) {
    if (!name.data || name.len == 0) return; /* libraries pass "" for unused keys */
    uint8_t len = name.len < KW_SAMPLE_NAME_MAX ? (uint8_t)name.len : KW_SAMPLE_NAME_MAX, same = 0;
    unsigned index = sample->key_count;
    if (index < UINT16_MAX) sample->key_count++;
    if (index < KW_SAMPLE_KEYS) sample->keys[index] = summarize(name);
    while (same < sample->common && same < len && name.data[same] == sample->names[0][same]) same++;
    if (index < 2 || same < sample->common) {
        memcpy(sample->names[index > 0], name.data, len);
        sample->name_lens[index > 0] = len;
    }
    sample->common = index == 0 ? len : same;
    if (index == 0 || len < sample->shortest) sample->shortest = len;
}

struct kw_arg kw_sample_prefix(const struct kw_sample *sample) {
    const char *name = sample->names[0];
    size_t len = 0, at = 0;
    for (; at < sample->common && at < KW_SAMPLE_PREFIX_MAX; at++) {
        bool is_plain = isalnum((unsigned char)name[at]) || (at > 0 && name[at] && strchr("-_.:/@", name[at]));
        if (!is_plain) break;
        if (name[at] == ':') len = at;
    }
    /* One key may be the prefix itself, like Laravel's queues:default next to queues:default:delayed. */
    const char *longer = sample->names[sample->name_lens[0] <= at];
    bool is_key = at == sample->shortest && longer[at] == ':';
    return (struct kw_arg){name, is_key ? at : len};
}

/* ---- Reservoirs */

/* Returns a number below `bound`, from Knuth's MMIX linear congruential generator. */
static uint64_t random_below(struct kw_sampler *sampler, uint64_t bound) {
    sampler->random = sampler->random * 6364136223846793005ULL + 1442695040888963407ULL;
    return (sampler->random >> 24) % bound;
}

void kw_sampler_add(struct kw_sampler *sampler, const struct kw_sample *sample) {
    struct kw_arg prefix = kw_sample_prefix(sample);
    uint32_t hash = hash_bytes(kw_fnv1a_step(KW_FNV1A_INIT, sampler->round), kw_arg_cut(&prefix, ':'));
    struct kw_reservoir *reservoir =
        &sampler->reservoirs[sample->key_count == 1 ? 0 : 1 + hash % (KW_SAMPLER_RESERVOIRS - 1)];
    reservoir->weight += sample->weight;
    uint64_t index = reservoir->seen++;
    if (index >= KW_SAMPLER_RESERVOIR_SIZE) {
        if (random_below(sampler, reservoir->weight) / sample->weight >= KW_SAMPLER_RESERVOIR_SIZE) return;
        index = random_below(sampler, KW_SAMPLER_RESERVOIR_SIZE);
    }
    reservoir->samples[index] = *sample;
}

bool kw_sampler_merge(struct kw_sampler *sampler, struct kw_arg bytes) {
    struct kw_sample sample;
    for (; bytes.len >= sizeof(sample); bytes.data += sizeof(sample), bytes.len -= sizeof(sample)) {
        memcpy(&sample, bytes.data, sizeof(sample));
        if (sample.weight == 0 || sample.name_lens[0] > KW_SAMPLE_NAME_MAX || sample.name_lens[1] > KW_SAMPLE_NAME_MAX)
            return false;
        kw_sampler_add(sampler, &sample);
    }
    return bytes.len == 0;
}

void kw_sampler_drain(struct kw_sampler *sampler, struct kw_str *out) {
    enum { SIZE = KW_SAMPLER_RESERVOIR_SIZE };
    for (unsigned i = 0; i < KW_SAMPLER_RESERVOIRS; i++) {
        struct kw_reservoir *reservoir = &sampler->reservoirs[i];
        for (unsigned n = 0; n < reservoir->seen && n < SIZE; n++) {
            /* The survivors share the total weight equally. Adding `n` distributes the remainder. */
            if (reservoir->seen > SIZE) reservoir->samples[n].weight = (uint32_t)((reservoir->weight + n) / SIZE);
            kw_str_append(out, &reservoir->samples[n], sizeof(struct kw_sample));
        }
        reservoir->seen = reservoir->weight = 0;
    }
    sampler->round++;
}
