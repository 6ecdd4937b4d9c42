/* Connections to the primaries of all shards, for commands that need the cluster to hold still. Main thread. */
#pragma once

#include "cli/command/command.h"
#include "cli/connect/redis_node.h"
#include "cluster/slot_set.h"

enum { KW_BACKUP_TIMEOUT_S = 60, KW_BACKUP_REPLY_MS = 30000 };

#define KW_BACKUP_TIMEOUT_OPTION(variable)                                                                             \
    KW_CLI_OPTION("timeout", "SECONDS",                                                                                \
                  "Wait this long for a slot migration, failover or other conflicting operation to finish "            \
                  "(default: 60)",                                                                                     \
                  .number = &(variable), .min = 0, .max = 86400)

struct kw_backup_shard {
    struct kw_cli_redis_node node; /* owned */
    const redisReply *description; /* from KEYWAY SHARDS; borrowed from the context */
    struct kw_slot_set slots;      /* according to the node itself */
    redisReply *reply;             /* owned; to the last broadcast, or NULL */
};

/* Set `cli`, `timeout_s` and `is_live`, and leave the rest zero. */
struct kw_backup_shards {
    struct kw_cli_context *cli; /* borrowed */
    unsigned timeout_s;         /* for kw_backup_shards_retry */
    bool is_live;               /* a redirection also postpones an attempt */
    struct kw_backup_shard *at; /* owned */
    size_t count;
    uint16_t owners[KW_SLOT_COUNT]; /* shard index by slot */
    const char *obstacle; /* borrowed; why the last attempt must be repeated. NULL if it failed and reported that. */
};

#define KW_BACKUP_UNFINISHED "a cross-slot transaction has not finished (that takes a running proxy)"

/* Records why the current attempt must be repeated, as a clause: "a slot migration is in progress". Returns false. */
bool kw_backup_shards_postpone(struct kw_backup_shards *shards, const char *obstacle);

/* Returns false, and postpones the attempt, if a node's error is a rejection for a lock or a missing lease. */
bool kw_backup_shards_accept(struct kw_backup_shards *shards, const char *error);

/* Calls `attempt` until it succeeds, fails or times out. Returns false after an error was reported. */
bool kw_backup_shards_retry(struct kw_backup_shards *shards,
                            bool (*attempt)(struct kw_backup_shards *shards, void *ctx), void *ctx);

/* ---- These return false after reporting an error or calling kw_backup_shards_postpone. */

/* Connects to the current primaries, and reads their slots. Requires a cluster without operations in progress. */
bool kw_backup_shards_open(struct kw_backup_shards *shards);
void kw_backup_shards_close(struct kw_backup_shards *shards);

/* Requires that every node is still a primary with the slots that it had when it was opened, and migrates none. */
bool kw_backup_shards_are_unchanged(struct kw_backup_shards *shards);

/* Sends a command to every primary in parallel, and stores the replies. An error reply is a failure. */
bool kw_backup_shards_broadcast(struct kw_backup_shards *shards, const char *command);
/* Like kw_backup_shards_broadcast, but an error reply counts only if kw_backup_shards_accept says so. */
bool kw_backup_shards_ask(struct kw_backup_shards *shards, const char *command);
