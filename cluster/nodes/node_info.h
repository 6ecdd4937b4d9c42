/* The INFO fields that failover and the metrics need, and the health states of a Redis node. No I/O. */
#pragma once

#include "base/arg.h"
#include "base/safety_steps.h"

enum kw_health {
    KW_HEALTH_UNKNOWN,      /* no reply yet */
    KW_HEALTH_UP,           /* it replies, even if with an error such as BUSY or LOADING */
    KW_HEALTH_UNRESPONSIVE, /* no reply for down-after, but connections are not refused */
    KW_HEALTH_GONE,         /* the process exited: connections are refused, or a new process replies */
};

/* The lease that keyway.so enforces on a primary (module/lease/rule.h). */
enum kw_lease_status {
    KW_LEASE_OFF,     /* the node serves without one, or lacks the module */
    KW_LEASE_HELD,    /* also the status of a replica whose lease is enabled */
    KW_LEASE_EXPIRED, /* an in-sync replica has stopped renewing it */
    KW_LEASE_WAITING, /* the process has restarted as a primary, and may have lost data */
};

/* The arguments of INFO that return everything in struct kw_node_info. */
#define KW_NODE_INFO_COMMAND "INFO", "default", "keyway"

enum { KW_RUN_ID_LEN = 40 };

/* See module/lease/rule.h. */
struct kw_node_order {
    long long term;                   /* 0 if the node has no order */
    long long synced_term;            /* the latest one whose primary this process has copied, or 0 */
    char primary[KW_RUN_ID_LEN + 1];  /* a node ID, or "" */
    char followed[KW_RUN_ID_LEN + 1]; /* the same, from a replica's node table */
};

/* A primary's last stall, or zeros. See module/lease/stall.c. */
struct kw_node_stall {
    long long offset, ago_ms;
};

/* The progress of a node that is loading its data. */
struct kw_node_load {
    long long total_bytes; /* 0 if unknown, as in a diskless sync */
    long long percent, left_s;
};

struct kw_node_removals {
    long long evicted, expired; /* keys, since the node started */
    long long expiring_keys;    /* those that have a TTL now */
    char policy[24];            /* maxmemory-policy */
};

struct kw_node_lookups {
    long long hits, misses;
};

/* The size of the append-only file. */
struct kw_node_aof_bytes {
    long long total;
    long long base;     /* of the snapshot that it starts with */
    long long buffered; /* not written yet, and not part of the total */
};

/* The file system of the node's data directory. */
struct kw_node_disk {
    long long free_bytes;
    long long total_bytes; /* 0 if both are unknown, because the module is missing */
    bool save_failed;      /* the last snapshot, or write or rewrite of the append-only file; needs no module */
};

struct kw_node_info {
    char run_id[KW_RUN_ID_LEN + 1];
    char replid[KW_RUN_ID_LEN + 1];  /* replication ID that `offset` refers to */
    char replid2[KW_RUN_ID_LEN + 1]; /* previous replication ID of a promoted node */
    char valkey[16];                 /* valkey_version; "" for Redis */
    char redis[16];                  /* redis_version, which Valkey fixes at 7.2.4 */
    char role[8];                    /* "master" or "slave" */
    char link[8];                    /* a replica's link to its primary: "up" or "down" */
    char primary_host[46];           /* the IP address that a replica connects to */
    long long offset;                /* bytes sent by a primary, or applied by a replica */
    long long second_offset;         /* first offset after the promotion */
    long long stream_offset;         /* master_repl_offset, which a demoted primary keeps until it resyncs */
    long long link_down_s;           /* how long a replica's link has been down; -1 if up or never connected */
    long long priority;              /* replica-priority; 0 means never promote */
    long long replicas;              /* connected replicas, even if still syncing, but not followers */
    long long followers;             /* see kw_node_info_is_follower() */
    long long log_followers;         /* those of them that write a backup log, and survive a failover */
    long long syncing, loading;      /* 1 during a full sync, or while loading data */
    long long aof_rewriting;         /* 1 while a rewrite of the append-only file runs or awaits a retry */
    long long aof_stale;             /* 1 if the append-only file, or the one that a restarted primary loaded, is old */
    long long aof_offset;            /* negative if that file lacked confirmed writes; see module/lease/aof.c */
    long long diverged;        /* not 0 if a replica has rejected its primary's writes; see module/lease/divergence.c */
    long long rejected_writes; /* unexpected_error_replies */
    long long maxmemory, used_memory;
    long long aof_enabled; /* 1 if the append-only file is enabled */
    struct kw_node_aof_bytes aof_bytes;
    struct kw_node_disk disk;
    long long time_us;                /* the node's Unix time */
    long long keys;                   /* in database 0, the only one in a cluster */
    long long cpu_us;                 /* for which the main thread has been busy in total; 0 if unknown */
    struct kw_node_removals removals; /* of keys, by eviction and expiry */
    struct kw_node_lookups lookups;   /* of keys, since the node started */
    bool has_module;                  /* keyway.so is loaded, in this release's version */
    bool used_sync;                   /* a linked replica has fallen back from PSYNC to SYNC, so its offset is wrong */
    enum kw_lease_status lease;
    long long failed_safety_steps;            /* a mask; see base/safety_steps.h */
    long long parked_slots;                   /* slots in which a parked cross-slot transaction holds locks */
    long long lease_serial, lease_tag;        /* identify the last grant; see module/lease/lease.c */
    long long lease_stamp;                    /* the time on the lease's clock */
    long long awaits_replicas;                /* 1 if a write has just waited for the replicas */
    long long lease_confirmed, lease_overdue; /* masks with a bit for each member of that grant */
    long long promises;                       /* see meta/failover/promises.c */
    struct kw_node_stall stall;
    long long mark_bytes; /* of its replication stream that this process has sent as marks (module/marks/marks.h) */
    struct kw_node_load load;
    long long families_serial; /* identifies the key families that it stores; see module/families/families.c */
    struct kw_node_order order;
};

/* A position in a primary's replication stream. */
struct kw_replication_position {
    char replid[KW_RUN_ID_LEN + 1]; /* "" if the position is unknown */
    long long offset;
};

/*
 * Returns true if the node takes leases and orders, and guards its locks. Every version of the module does, so that
 * failover keeps working during a rolling upgrade (base/module_version.h).
 */
static inline bool kw_node_info_runs_lease(const struct kw_node_info *info) {
    return info->has_module || info->lease_stamp != 0; /* every version reports the lease's clock */
}

/* Returns true if every member of the lease in this INFO, if there is any, has reported `offset` under its node ID. */
bool kw_node_info_members_have(struct kw_arg text, long long offset);

/* Returns true if the node is a primary that rejects commands with keys, because it has no lease. */
static inline bool kw_node_info_is_fenced(const struct kw_node_info *info) {
    return info->lease == KW_LEASE_EXPIRED || info->lease == KW_LEASE_WAITING;
}

/*
 * Returns true if this line of INFO lists a replica without a port. That is a tool that follows the replication stream,
 * such as `keyway-cli export`. It never confirms a write.
 */
bool kw_node_info_is_follower(const char *line, size_t len);

/* A replica that receives a primary's writes, as INFO lists it. */
struct kw_online_replica {
    struct kw_arg host; /* borrowed from the text; as the primary sees it, unless the replica announces another */
    unsigned port;
    uint64_t offset; /* acknowledged */
};

/* Finds the next such replica in a primary's INFO output, and advances `*rest` past it. Returns false at the end. */
bool kw_node_info_next_replica(struct kw_arg *rest, struct kw_online_replica *out);
/* Returns how many of those replicas have acknowledged `offset`. */
unsigned kw_node_info_replicas_at(struct kw_arg text, uint64_t offset);

/* Parses INFO output. Returns false if it has no role. Missing fields are 0, except link_down_s, which is -1. */
bool kw_node_info_parse(struct kw_node_info *out, const char *text, size_t len);

static inline bool kw_node_info_knows_disk(const struct kw_node_info *info) {
    return info->disk.total_bytes > 0;
}

static inline bool kw_node_info_is_disk_full(const struct kw_node_info *info) {
    return kw_node_info_knows_disk(info) && info->disk.free_bytes == 0;
}

static inline bool kw_node_info_has_failed(const struct kw_node_info *info, enum kw_safety_step step) {
    return info->failed_safety_steps & (1LL << step);
}

/* Describes the node's nth failed safety step, as static text that follows its name. Returns NULL after the last. */
const char *kw_node_info_failed_step(const struct kw_node_info *info, unsigned nth);

/* Returns "Redis" or "Valkey", or NULL if the node has not reported its version. */
const char *kw_node_info_product(const struct kw_node_info *info);
/* Does the same for the NUL-terminated reply to INFO. */
const char *kw_node_info_product_in(const char *text);
/* Returns true if one node is known to run Redis, and the other Valkey. No cluster may mix them. */
bool kw_node_info_products_differ(const struct kw_node_info *one, const struct kw_node_info *other);

/* The format that describes two such nodes, from the address and the product of each. */
#define KW_PRODUCT_CONFLICT "%s runs %s, but %s runs %s"
/* The rule and the alternative, as two sentences without the final period. */
#define KW_PRODUCT_ADVICE                                                                                              \
    "A cluster cannot mix Redis and Valkey. To switch, create a new cluster and run `keyway-cli import`"

/* Returns the server's version as major * 100 + minor, or 0. A replica can reject the writes of a newer release. */
long kw_node_info_release(const struct kw_node_info *info);

/*
 * Returns true if `reader` can load the DUMP payloads and snapshots of `writer`, or if either version is unknown.
 * Every release after the known ones is assumed to have a new format.
 */
bool kw_node_info_reads_dumps(const struct kw_node_info *reader, const struct kw_node_info *writer);

static inline bool kw_node_info_is_replica(const struct kw_node_info *info) {
    return info->role[0] == 's';
}
