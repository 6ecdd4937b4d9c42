/*
 * The Redis settings that Keyway changes or stores.
 *
 * Managed settings are those that failover by the metadata service needs. Their previous values are saved on the node
 * itself, so that they can be restored without the service. Stored settings are those that clients change with CONFIG
 * SET through a proxy. See docs/internals/failover.md.
 *
 * No I/O; thread-safe.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"

struct redisReply;

#define KW_MANAGED_BUSY_THRESHOLD "300" /* milliseconds */

enum {
    KW_MANAGED_SETTINGS = 4,
    KW_NODE_CONFIG_QUERY_ARGS = 2 + KW_MANAGED_SETTINGS + 1,
    KW_NODE_CONFIG_VALUE_SIZE = 24, /* bytes for the value of a managed setting, with the terminator */
};

/* ---- managed settings */

/* A CONFIG SET command. `argv` points into the struct, so do not copy it. Free it with kw_node_config_plan_deinit. */
struct kw_node_config_plan {
    int argc; /* 0 if nothing needs to change */
    const char *argv[2 + 2 * (KW_MANAGED_SETTINGS + 1)];
    bool file_affected; /* the node's configuration file may contain the managed values */
    char saved[KW_MANAGED_SETTINGS][KW_NODE_CONFIG_VALUE_SIZE];
    struct kw_str marker; /* owned */
};

/* Fills `argv` with the CONFIG GET command whose reply the planners need. The strings are static. */
void kw_node_config_query(const char *argv[KW_NODE_CONFIG_QUERY_ARGS]);

/*
 * Plan the command that applies the managed values, or that restores the previous ones. `info` is the text of
 * `INFO server commandstats`, and `config` is the reply to the query. Both are borrowed for the call.
 */
void kw_node_config_plan_manage(struct kw_node_config_plan *plan, const char *info, const struct redisReply *config);
void kw_node_config_plan_restore(struct kw_node_config_plan *plan, const char *info, const struct redisReply *config);
void kw_node_config_plan_deinit(struct kw_node_config_plan *plan);

/* ---- stored settings */

/* The table of stored settings also holds a progress record for each node. Its key is this prefix and the node ID. */
#define KW_NODE_PROGRESS_PREFIX "node:"
bool kw_node_config_is_progress_key(const void *key, size_t len);

/* Replaces the contents of `out` with the setting's name in lowercase, with legacy aliases resolved. */
void kw_node_config_canonical_name(struct kw_str *out, const struct kw_arg *name);

/* Returns false for secrets, managed settings, and settings that differ from node to node. */
bool kw_node_config_is_storable(const struct kw_arg *name);

/* Returns true if `reported`, from CONFIG GET, is how a node prints the value `stored` of the setting `name`. */
bool kw_node_config_matches(const char *name, const char *stored, const char *reported);
