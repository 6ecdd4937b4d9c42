/* The state of a local cluster: the file `local.state` in its directory, and the lock that guards it. Main thread. */
#pragma once

#include <limits.h>

#include "cli/lib/process.h"

enum {
    KW_CLI_LOCAL_SHARDS_MAX = 512,
    KW_CLI_LOCAL_REPLICAS_MAX = 5,
    KW_CLI_LOCAL_NODES_MAX = 1024,
    KW_CLI_LOCAL_META_MAX = 5
};

/* The file in the cluster's directory that holds the metadata secret. */
#define KW_CLI_LOCAL_SECRET "meta.secret"

/* A Redis node or a metadata node. The ID of a metadata node is its index + 1. */
struct kw_cli_local_node {
    uint16_t port;             /* for clients; cli/local/local.h has the offsets of the bus and Raft ports */
    struct kw_process process; /* the most recently started process */
};

struct kw_cli_local_state {
    char dir[PATH_MAX];    /* absolute; not saved, so that the directory can be moved */
    char server[PATH_MAX]; /* absolute path of the Redis server */
    char module[PATH_MAX]; /* absolute path of keyway.so, or "" for none; not saved */
    unsigned shards;       /* at creation */
    unsigned replicas;     /* per shard, at creation */
    uint16_t proxy_port;
    uint16_t cluster_port;   /* the proxy's port for cluster clients; 0 until chosen */
    bool formed;             /* the cluster was bootstrapped, and must not be again */
    struct kw_process proxy; /* the most recently started process */
    bool meta_formed;        /* a leader was elected, so an empty node must not start */
    unsigned meta_count;     /* may be 0 */
    struct kw_cli_local_node metas[KW_CLI_LOCAL_META_MAX];
    unsigned node_count;                                    /* shards * (1 + replicas), and the added spares */
    struct kw_cli_local_node nodes[KW_CLI_LOCAL_NODES_MAX]; /* the first `shards` nodes started as primaries */
};

/*
 * Loads the state from state->dir. Returns 0, KW_EUNKNOWN if there is no file, KW_EIO with errno set, or KW_EPROTOCOL
 * if the file is invalid. Processes recorded before the last reboot get PID 0.
 */
int kw_cli_local_state_load(struct kw_cli_local_state *state);

/* Replaces the file atomically. Returns 0, or KW_EIO after reporting it. */
int kw_cli_local_state_save(const struct kw_cli_local_state *state);

/* Clears all recorded PIDs. */
void kw_cli_local_state_clear_pids(struct kw_cli_local_state *state);

/* Removes the state file and the lock file. The caller must hold the lock. Returns 0, or KW_EIO with errno set. */
int kw_cli_local_state_remove(const struct kw_cli_local_state *state);

/* These return the path of `name` in the directory of the cluster or of a node. It is valid until the next call. */
const char *kw_cli_local_state_path(const struct kw_cli_local_state *state, const char *name);
const char *kw_cli_local_state_node_path(const struct kw_cli_local_state *state, unsigned index, const char *name);
const char *kw_cli_local_state_meta_path(const struct kw_cli_local_state *state, unsigned index, const char *name);

/*
 * Locks the directory without blocking. Returns a descriptor that releases the lock when closed, KW_ELIMIT if another
 * process holds it (*holder is its PID, or 0 if unknown), or KW_EIO with errno set.
 */
int kw_cli_local_state_lock(const char *dir, pid_t *holder);
