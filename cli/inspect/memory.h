/* Measures the memory of a cluster's keys, and ranks it by key, key prefix and slot. Main thread. */
#pragma once

#include <jansson.h>

#include "cli/connect/node_pool.h"

enum { KW_CLI_MEMORY_LIMIT_MS = 45000 };   /* the time limit for commands that have more to show */
enum { KW_CLI_LARGE_KEY_BYTES = 8 << 20 }; /* reports call a key of this size large */

enum kw_cli_memory_group { KW_CLI_MEMORY_KEYS, KW_CLI_MEMORY_PREFIXES, KW_CLI_MEMORY_SLOTS, KW_CLI_MEMORY_GROUPS };

struct kw_cli_memory_row {
    char *name;           /* owned and printable; for a slot, its largest key */
    unsigned slot, shard; /* not for a prefix */
    unsigned long long keys, bytes;
};

struct kw_cli_memory_list {
    struct kw_cli_memory_row *rows; /* owned; largest first */
    size_t count;
};

struct kw_cli_memory {
    struct kw_cli_memory_list lists[KW_CLI_MEMORY_GROUPS];
    unsigned long long keys, bytes;
    bool is_partial; /* the scan was cut short, or a node rejected a command */
};

/* Scans the primaries for at most `limit_ms` (0 for no limit), or until Ctrl-C. Overwrites `memory`. */
void kw_cli_memory_scan(struct kw_cli_memory *memory, struct kw_cli_node_pool *pool, unsigned limit_ms);
void kw_cli_memory_deinit(struct kw_cli_memory *memory);

/* These format the first `limit` rows of a ranking, as a table with its heading or as a new array. */
void kw_cli_memory_print(const struct kw_cli_memory *memory, enum kw_cli_memory_group group, size_t limit,
                         struct kw_str *out);
json_t *kw_cli_memory_json(const struct kw_cli_memory *memory, enum kw_cli_memory_group group, size_t limit);
