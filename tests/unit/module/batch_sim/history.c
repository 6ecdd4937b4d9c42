/*
 * The final lists give the order of all appends to each key, and each reply shows where its command was in that order.
 * The history is strictly serializable if those dependencies and the order in time have no cycle.
 */
#include "sim.h"

static uint64_t successors[MAX_OPERATIONS]; /* a bit for each operation that must come later */
static_assert(MAX_OPERATIONS <= 64, "each operation needs a bit");

static void add_edge(int earlier, int later) {
    if (earlier != later) successors[earlier] |= 1ULL << later;
}

static int count_appends(int number, int key) {
    const struct list *list = servers_value(key);
    int count = 0;
    for (size_t i = 0; i < list->len; i++) count += list->items[i] == number;
    return count;
}

static bool has_effect(int number) {
    for (int key = 0; key < KEYS; key++)
        if (count_appends(number, key) > 0) return true;
    return false;
}

/* A node fails the scripts of a part that two of its predecessors have had. */
static void check_atomicity(int number) {
    const struct operation *operation = &sim.operations[number];
    check(operation->outcome != ABORTED || !has_effect(number), "an aborted batch has had an effect");
    if (operation->outcome != COMMITTED && !has_effect(number)) return;

    for (int key = 0; key < KEYS; key++) {
        int most = 0, scripts = 0, found = count_appends(number, key);
        for (int i = 0; i < operation->entry_count; i++) {
            most += operation->entries[i].key == key && operation->entries[i].access != READ;
            scripts += operation->entries[i].key == key && operation->entries[i].access == SCRIPTED_APPEND;
        }
        check(found <= most, "a command has run twice");
        check(found >= most - (sim.terms[shard_of(key)] >= 2 ? scripts : 0), "a committed batch lacks a write");
    }
}

static void add_observations(int number) {
    const struct operation *operation = &sim.operations[number];
    for (int i = 0; i < operation->entry_count; i++) {
        if (!operation->entries[i].is_seen) continue;
        const struct list *seen = &operation->entries[i].seen, *list = servers_value(operation->entries[i].key);
        check(seen->len <= list->len && memcmp(seen->items, list->items, seen->len) == 0,
              "a client has seen a write that is lost");
        if (operation->entries[i].access != READ)
            check(seen->len > 0 && seen->items[seen->len - 1] == number, "a write has another's reply");
        if (seen->len > 0) add_edge(seen->items[seen->len - 1], number);
        if (seen->len < list->len) add_edge(number, list->items[seen->len]);
    }
}

static bool has_cycle(void) {
    for (int via = 0; via < sim.operation_count; via++) {
        for (int from = 0; from < sim.operation_count; from++)
            if (successors[from] >> via & 1) successors[from] |= successors[via];
    }
    for (int number = 0; number < sim.operation_count; number++)
        if (successors[number] >> number & 1) return true;
    return false;
}

void history_check(void) {
    memset(successors, 0, sizeof(successors));
    for (int key = 0; key < KEYS; key++) {
        const struct list *list = servers_value(key);
        for (size_t i = 1; i < list->len; i++) add_edge(list->items[i - 1], list->items[i]);
    }
    for (int number = 0; number < sim.operation_count; number++) {
        check_atomicity(number);
        if (sim.operations[number].outcome != COMMITTED) continue;
        add_observations(number);
        for (int later = 0; later < sim.operation_count; later++)
            if (sim.operations[number].end_us < sim.operations[later].start_us) add_edge(number, later);
    }
    check(!has_cycle(), "the history is not strictly serializable");
}
