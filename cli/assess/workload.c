/*
 * Each operation is classified, counted, and sampled if it is cross-slot. A sample has the traits that a proxy would
 * give it (proxy/txn/placement/advice.c), as far as they show without the script's source.
 */
#include "cli/assess/workload.h"

#include <stdio.h>

#include "cluster/slot.h"

void kw_workload_deinit(struct kw_workload *workload) {
    kw_tally_deinit(&workload->keys);
    kw_tally_deinit(&workload->stems);
    kw_tally_deinit(&workload->queues);
    kw_tally_deinit(&workload->units);
    kw_str_deinit(&workload->unit);
}

/* ---- Placement */

/* Every numbered database has one slot. It gets a number of its own here. */
static unsigned slot_of(const struct kw_operation_key *key) {
    return key->database ? KW_SLOT_COUNT + key->database : kw_slot_of_key(key->name.data, key->name.len);
}

/* Returns the prefix of the known job queue that the key belongs to, or an empty text. */
static struct kw_arg queue_of(const struct kw_workload *workload, const struct kw_operation_key *key) {
    struct kw_arg name = key->name;
    if (key->database || workload->queues.table.count == 0 || kw_slot_has_tag(name.data, name.len))
        return kw_arg_of("");
    for (size_t len = 1; len <= name.len && len < KW_QUEUE_PREFIX_SIZE; len++) {
        bool ends_segment = len == name.len || name.data[len] == ':';
        struct kw_arg prefix = {name.data, len};
        if (ends_segment && kw_tally_find(&workload->queues, prefix)) return prefix;
    }
    return kw_arg_of("");
}

/* Returns the name of the key's unit, which is valid until the next call. */
static struct kw_arg unit_of(struct kw_workload *workload, const struct kw_operation_key *key) {
    struct kw_arg text = queue_of(workload, key);
    char kind = KW_UNIT_QUEUE;
    if (key->database) {
        struct kw_arg id = key->id;
        text = kw_arg_cut(&id, ' ');
        kind = KW_UNIT_DATABASE;
    } else if (text.len == 0) {
        kw_slot_hash_tag(key->name.data, key->name.len, &text.data, &text.len);
        kind = text.len < key->name.len ? KW_UNIT_TAG : KW_UNIT_KEY;
    }
    kw_str_set(&workload->unit, &kind, 1);
    kw_str_append(&workload->unit, text.data, text.len);
    return (struct kw_arg){workload->unit.data, workload->unit.len};
}

/* ---- Classification */

/*
 * Some libraries pass timestamps and job IDs in KEYS. A name that a script has not used in this call is a key if it has
 * a prefix, is the prefix of other keys, or has been used before.
 */
static bool is_key(const struct kw_workload *workload, const struct kw_operation_key *key) {
    if (key->uses & KW_USE_ACCESSED || kw_tally_find(&workload->keys, key->id)) return true;
    char stem[KW_STEM_SIZE + 2];
    if (strchr(kw_sampler_stem(key->name, stem), ':')) return true;
    memcpy(stem + strlen(stem), ":*", sizeof(":*"));
    return key->name.len > 0 && kw_tally_find(&workload->stems, kw_arg_of(stem));
}

/*
 * An unused name in KEYS can be a value that only looks like a key, such as a URL with a token. The advice quotes
 * names, so it gets this one only if a command has used a key with the same prefix.
 */
static bool may_be_value(const struct kw_workload *workload, const struct kw_operation_key *key) {
    char stem[KW_STEM_SIZE];
    if (key->uses & KW_USE_ACCESSED || !strchr(kw_sampler_stem(key->name, stem), ':')) return false;
    return !kw_tally_find(&workload->stems, kw_arg_of(stem));
}

enum { MASK_SIZE = sizeof(" 4294967295") };

/* Returns a name that identifies only the slot. The advice shows it as *, because it starts with a space. */
static struct kw_arg mask_name(const struct kw_operation_key *key, char out[MASK_SIZE]) {
    snprintf(out, MASK_SIZE, " %u", slot_of(key));
    return kw_arg_of(out);
}

/* Returns false if the operation runs in one slot. Otherwise, fills in a zeroed sample. */
static bool sample_if_cross_slot(const struct kw_workload *workload, const struct kw_operation *operation,
                                 struct kw_sample *sample) {
    const struct kw_operation_key *keys[KW_SAMPLE_KEYS], *other = NULL; /* the first key in another slot comes last */
    size_t count = 0;
    unsigned slot = 0;
    bool declares = false, computes = false, has_values = false, has_empty_value = false;
    for (const struct kw_operation_key *key = operation->first; key; key = key->next) {
        declares |= (key->uses & KW_USE_DECLARED) != 0;
        computes |= (key->uses & KW_USE_DECLARED) == 0;
        if (!is_key(workload, key)) {
            has_values |= key->database == 0;
            has_empty_value |= key->database == 0 && key->name.len == 0;
            continue;
        }
        if (count == 0) slot = slot_of(key);
        if (!other && slot_of(key) != slot)
            other = key;
        else if (count < KW_SAMPLE_KEYS - 1)
            keys[count++] = key;
    }
    /* The proxy removes values from KEYS, unless the script computes keys. An empty one is an optional key. */
    bool keeps_values = has_empty_value || (has_values && computes);
    if (count == 0 || (!other && !keeps_values)) return false;
    if (other) keys[count++] = other;
    if (computes) sample->traits |= KW_SAMPLE_COMPUTES_KEYS;
    if (!declares) sample->traits |= KW_SAMPLE_DECLARES_NO_KEY;
    if (keeps_values) sample->traits |= KW_SAMPLE_HAS_ARGUMENTS;

    struct kw_arg names[KW_SAMPLE_KEYS];
    char masks[KW_SAMPLE_KEYS][MASK_SIZE];
    for (size_t i = 0; i < count; i++)
        names[i] = may_be_value(workload, keys[i]) ? mask_name(keys[i], masks[i]) : keys[i]->name;
    kw_sampler_set_keys(sample, names, count);
    return true;
}

/* Queues that are used together, as by BullMQ's flows, get the same slot. */
static bool stays_within_queues(const struct kw_workload *workload, const struct kw_operation *operation) {
    for (const struct kw_operation_key *key = operation->first; key; key = key->next) {
        if (queue_of(workload, key).len == 0 && is_key(workload, key)) return false;
    }
    return true;
}

static void add_cross_slot(struct kw_workload *workload, const struct kw_operation *operation,
                           struct kw_sample *sample) {
    if (sample->queue.library) (void)kw_tally_get(&workload->queues, kw_arg_of(sample->queue.prefix));
    sample->weight = sample->attempts = 1;
    if (stays_within_queues(workload, operation)) {
        workload->in_queues++;
    } else {
        workload->coordinated += operation->commands;
        sample->queue = (struct kw_queue){0};
        sample->us = 1; /* The learner keeps the costliest rows, so these come before those of queues. */
    }
    kw_sampler_add(&workload->samplers[workload->cross_slot++ % KW_WORKLOAD_SAMPLERS], sample);
}

/* ---- Counting */

/* Counts the name unless the current operation has done so. */
static void count_once(const struct kw_workload *workload, struct kw_tally *tally, struct kw_arg name, double amount,
                       bool is_marked) {
    struct kw_tally_entry *entry = kw_tally_get(tally, name);
    if (entry->operation == workload->operations) return;
    entry->operation = workload->operations;
    entry->count += amount;
    if (is_marked) entry->marked += amount;
}

static bool accesses_key(const struct kw_operation *operation) {
    for (const struct kw_operation_key *key = operation->first; key; key = key->next) {
        if (key->uses & KW_USE_ACCESSED) return true;
    }
    return false;
}

static void add_used_stems(struct kw_workload *workload, const struct kw_operation *operation) {
    for (const struct kw_operation_key *key = operation->first; key; key = key->next) {
        if (!(key->uses & KW_USE_ACCESSED)) continue;
        char stem[KW_STEM_SIZE];
        (void)kw_tally_get(&workload->stems, kw_arg_of(kw_sampler_stem(key->name, stem)));
    }
}

void kw_workload_add(struct kw_workload *workload, const struct kw_operation *operation) {
    if (!accesses_key(operation)) return;
    workload->operations++;
    workload->load += operation->commands;
    add_used_stems(workload, operation);

    struct kw_sample sample = {0};
    bool is_cross_slot = !operation->is_split && sample_if_cross_slot(workload, operation, &sample);
    if (is_cross_slot) add_cross_slot(workload, operation, &sample);
    workload->split += operation->is_split;

    /* An atomic operation occupies each of its units for its entire duration. */
    double load = operation->is_split ? 1 / (double)operation->keys.count : (double)operation->commands;
    for (const struct kw_operation_key *key = operation->first; key; key = key->next) {
        if (!(key->uses & KW_USE_ACCESSED)) continue;
        char stem[KW_STEM_SIZE];
        bool is_written = key->uses & KW_USE_WRITTEN;
        struct kw_arg queue = queue_of(workload, key);
        count_once(workload, &workload->keys, key->id, 1, is_written);
        count_once(workload, &workload->stems, kw_arg_of(kw_sampler_stem(key->name, stem)), 1, is_cross_slot);
        count_once(workload, &workload->units, unit_of(workload, key), load, is_written);
        if (queue.len > 0) count_once(workload, &workload->queues, queue, 1, false);
    }
}

/* ---- Results */

struct kw_learner *kw_workload_advise(struct kw_workload *workload) {
    enum { START_MS = 3600 * 1000, UPDATE_MS = 1000 };
    struct kw_learner *learner = kw_learner_new();
    const struct kw_learner_policy policy = {
        .families = &kw_families_none, .deny = "", .obstacle = "The keys are not in Keyway yet.", .has_service = true};
    for (uint64_t i = 0; i < KW_WORKLOAD_SAMPLERS; i++)
        kw_learner_update(learner, &workload->samplers[i], &policy, START_MS + i * UPDATE_MS);
    return learner;
}

/* The constants round the results of `./dev bench capacity`. tests/integration/cli/test_assess.py compares the two. */
struct kw_scaling kw_workload_estimate_scaling(const struct kw_workload *workload) {
    enum { OPERATIONS_MIN = 100 };
    const double single_slot_capacity = 8, cross_slot_capacity = 2.5;
    const struct kw_tally_entry *busiest;
    if (workload->operations < OPERATIONS_MIN || kw_tally_top(&workload->units, &busiest, 1) == 0)
        return (struct kw_scaling){.verdict = KW_SCALING_UNKNOWN};

    double coordinated = (double)workload->coordinated / (double)workload->load;
    double if_even = 1 / (coordinated / cross_slot_capacity + (1 - coordinated) / single_slot_capacity);
    double of_busiest = (double)workload->load / busiest->count;
    struct kw_scaling scaling = {.verdict = KW_SCALING_YES, .capacity = if_even};
    if (of_busiest < if_even) {
        scaling.capacity = of_busiest;
        scaling.bottleneck = busiest;
    }
    if (scaling.capacity < 4) scaling.verdict = KW_SCALING_LIMITED;
    if (scaling.capacity < 1.5) scaling.verdict = KW_SCALING_NO;
    return scaling;
}
