/* Estimates how much data a slot migration moves, and finds its large keys. Main thread. */
#ifndef KW_CLI_MANAGE_MIGRATION_SIZE_H
#define KW_CLI_MANAGE_MIGRATION_SIZE_H

#include "base/str.h"
#include "cluster/migration/slot_set.h"

enum { KW_CLI_LARGE_KEYS_MAX = 16 };

struct kw_cli_large_key {
    char name[256]; /* the stored name, shortened and escaped for display */
    unsigned slot;
    uint64_t bytes; /* 0 in an unused entry */
};

/* Start with zeros. Sizes are those of MEMORY USAGE. */
struct kw_cli_migration_size {
    uint64_t slot_bytes[KW_SLOT_COUNT];
    struct kw_cli_large_key large_keys[KW_CLI_LARGE_KEYS_MAX]; /* largest first */
};

/*
 * Measures `slots` on the primary at `address`. `total_slots` is the size of the entire migration, which shares a
 * budget of sampled keys. Reports no errors: the slots of a node that is unreachable or denies access stay at 0 bytes.
 */
void kw_cli_migration_measure(struct kw_cli_migration_size *size, const char *address, const struct kw_slot_set *slots,
                              unsigned total_slots);

/* Returns the total of these slots, or of all slots if `slots` is NULL. */
uint64_t kw_cli_migration_bytes(const struct kw_cli_migration_size *size, const struct kw_slot_set *slots);

#endif
