/* Estimates how much data a slot migration moves, and what clients will notice. Main thread. */
#pragma once

#include "cluster/slot_set.h"

enum { KW_CLI_LARGE_KEYS_MAX = 16 };

struct kw_cli_large_key {
    char name[256]; /* the stored name, shortened and escaped for display */
    unsigned slot;
    uint64_t bytes; /* 0 in an unused entry */
};

/* Start with zeros. Sizes are those of MEMORY USAGE. */
struct kw_cli_migration_size {
    struct kw_cli_slot_size {
        uint64_t bytes;
        uint64_t whole_bytes; /* of the largest key that blocks both primaries, or 0 */
        uint64_t open_ms;     /* how long its scripts wait */
        uint64_t keys;
        bool has_parts, is_uncertain; /* uncertain: an unmeasured key could delay clients */
        bool has_slow_copy;           /* scripts also wait for the copy of a large stream or set */
        bool is_crowded_on_valkey;    /* they also wait for the copy of its many small keys */
        bool has_queue;               /* most of its many keys belong to learned families */
    } slots[KW_SLOT_COUNT];
    struct kw_cli_large_key large_keys[KW_CLI_LARGE_KEYS_MAX]; /* largest first */
    unsigned rejections;                                       /* queries that a node has not run */
    bool stays_locked;                                         /* for the current node; see cli/connect/locked_key.h */
    struct kw_slot_set measured;
    struct kw_slot_set unknown;    /* the measured slots whose node did not answer every query */
    struct kw_slot_set disruptive; /* the slots to keep in place if others can move instead */
};

/* The strings are borrowed. */
struct kw_cli_migration_size_source {
    const char *address;
    const char *method; /* this and the next are from the leader's plan; 0 bytes if only the size matters */
    uint64_t large_key_bytes;
    unsigned total_slots; /* of the entire migration, which shares a budget of sampled keys */
    bool is_thorough;     /* use the larger budget, even though only the size matters */
};

/*
 * Measures the slots that are not measured yet. Returns false if the node is unreachable, denies access or keeps a
 * key locked. The slots are then in `unknown`, and their sizes must not decide anything.
 */
bool kw_cli_migration_size_measure(struct kw_cli_migration_size *size,
                                   const struct kw_cli_migration_size_source *source, struct kw_slot_set slots);
/* Forgets all other slots. */
void kw_cli_migration_size_keep(struct kw_cli_migration_size *size, const struct kw_slot_set *slots);
/* Returns the total of these slots, or of all slots if `slots` is NULL. */
uint64_t kw_cli_migration_size_bytes(const struct kw_cli_migration_size *size, const struct kw_slot_set *slots);
/* Returns true if clients will notice the migration of one of these slots, even after its job queues have moved. */
bool kw_cli_migration_size_has_delays(const struct kw_cli_migration_size *size, const struct kw_slot_set *slots);
/* Prints the amount of data, and which clients will wait for how long. */
void kw_cli_migration_size_report(const struct kw_cli_migration_size *size);
