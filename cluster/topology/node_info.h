/*
 * What a Redis node says of itself in INFO, as far as failover needs it; and how a node's health is called. Pure.
 */
#ifndef KW_CLUSTER_TOPOLOGY_NODE_INFO_H
#define KW_CLUSTER_TOPOLOGY_NODE_INFO_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum kw_health {
    KW_HEALTH_UNKNOWN, /* it was not heard yet */
    KW_HEALTH_UP,      /* it answers; an error such as BUSY or LOADING is an answer */
    KW_HEALTH_SILENT,  /* it has not answered for down-after, but its machine does not refuse connections */
    KW_HEALTH_GONE,    /* the process has ended: connections are refused, or another process answers in its place */
};

enum { KW_RUN_ID_LEN = 40 };

struct kw_node_info {
    char run_id[KW_RUN_ID_LEN + 1];
    char replid[KW_RUN_ID_LEN + 1];  /* names the history that `offset` counts in */
    char replid2[KW_RUN_ID_LEN + 1]; /* of a promoted node: the history that it went on from, ... */
    char valkey[16];                 /* its version, where it is a Valkey; "": it is a Redis */
    char redis[16];                  /* redis_version, which Valkey fixes at 7.2.4 */
    char role[8];                    /* "master" or "slave", as INFO says */
    char link[8];                    /* of a replica, to its primary: "up" or "down" */
    long long offset;                /* bytes of that history: sent by a primary, applied by a replica */
    long long second_offset;         /* ... and the first offset of its own */
    long long stream_offset;    /* of a replica that was a primary: what it had then, until it has copied another */
    long long link_down_s;      /* of a replica: since when, seconds; -1: it never had a link, or has one */
    long long priority;         /* of a replica; 0: it must never be promoted */
    long long replicas;         /* that have a link to it, also those that still copy */
    long long syncing, loading; /* 1: a full synchronisation, or the reading of its files, is under way */
    long long aof_rewriting;    /* 1: after a full synchronisation the append-only file is not complete yet */
    long long maxmemory, used_memory;
    long long appending;                           /* 1: it keeps an append-only file */
    long long aof_size, aof_base_size, aof_buffer; /* of that: bytes in all, of its snapshot, and not written yet */
    long long time_us;                             /* its clock: since the Unix epoch */
    bool has_module;                               /* it has loaded keyway.so */
};

/* Reads the text of INFO. False when it has no role. What is missing is 0, link_down_s is -1. */
bool kw_node_info_parse(struct kw_node_info *out, const char *text, size_t len);

/*
 * Returns true if `reader` can load the DUMP payloads and snapshots of `writer`, or if either version is unknown.
 * Every release after the known ones is assumed to have a new format.
 */
bool kw_node_info_reads_dumps(const struct kw_node_info *reader, const struct kw_node_info *writer);

static inline bool kw_node_info_is_replica(const struct kw_node_info *info) {
    return info->role[0] == 's';
}

#endif
