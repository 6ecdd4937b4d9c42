/* The shards of the Keyway cluster that an import writes to. Main thread. */
#pragma once

#include "cli/import/state/job.h"
#include "cluster/slot_set.h"

struct kw_import_shard {
    unsigned id;
    char address[KW_CLI_ADDRESS_SIZE]; /* of its primary */
    struct kw_slot_set slots;
    long long used_bytes;
    long long max_bytes;    /* 0 without a limit */
    long long needed_bytes; /* starts at 0; what the import is expected to add */
};

struct kw_import_shards {
    struct kw_import_shard *list; /* the caller frees it; in order of their IDs */
    unsigned count;
};

/* Asks the proxy for the shards that have slots. There are none if it rejects INFO. */
struct kw_import_shards kw_import_shards_read(struct kw_import_job *job);

/* Adds to the `needed_bytes` of the shard that will store a key with this stored name. */
void kw_import_shards_add_key(struct kw_import_shards *shards, const struct kw_str *stored, long long bytes);
