/*
 * The file keyway-<node ID>.lease. It tells a new process that it needs a lease, its order, which slots it has dropped,
 * and what its append-only file should contain. It is stored next to the node table, so that a node that keeps its
 * identity but loses its data directory still needs a lease.
 */
#pragma once

#include "cluster/slot_set.h"
#include "module/lease/rule.h"
#include "module/lib/key.h"

struct kw_aof_record {
    int64_t is_final;    /* the primary has shut down cleanly, and has not served since */
    int64_t is_outdated; /* the file has not been rewritten since a full sync, or is not in use */
    int64_t size;        /* in bytes, including writes that the server has postponed */
    int64_t omits_base;  /* a new server does not count its first base file in that size until it restarts */
    int64_t offset;      /* the replication offset at that size; negative once the file was found to be short */
    int64_t boot_id;     /* of the host when this was recorded, or 0 */
};

/* The file, in the host's byte order. Increase FILE_VERSION when the layout changes. */
struct kw_lease_record {
    uint64_t version;
    uint64_t checksum; /* of the remaining fields */
    uint64_t epoch;    /* the one that the leader knows, or 0 */
    struct kw_lease_order order;
    struct kw_slot_set dropped; /* by the fence */
    struct kw_aof_record aof;
    int64_t is_diverged;
};

extern const struct kw_lease_record *const kw_lease_file; /* what this process, or else the previous one, has stored */

/* Reads the node's lease file. Returns true if there is one, which means that the lease is enabled. */
bool kw_lease_file_load(void);
/*
 * Enables the lease across restarts. `epoch` is the node's configuration epoch, as the metadata service knows it. This
 * function and the next return false if the file cannot be updated.
 */
bool kw_lease_file_enable(uint64_t epoch);
bool kw_lease_file_disable(void);
/* Stores the order. A power failure can bring back an earlier one, but not from before this node's promotion. */
void kw_lease_file_save_order(const struct kw_lease_order *order);
/* Stores the record for the next process. */
void kw_lease_file_save_aof(struct kw_aof_record record);
/* Repeats the last write if it has failed, and makes the next one open the file again. Call it periodically. */
void kw_lease_file_retry(void);
/* Returns true if the file is out of date, because its last update has failed. */
bool kw_lease_file_is_unsaved(void);
/* Stores whether the replica has diverged. Without a lease file, a restart forgets that. */
void kw_lease_file_save_diverged(bool is_diverged);
/* Disables the lease without restoring any slots, because the node has left its cluster. */
void kw_lease_file_forget(void);
/* Call it when the role changes, because the leader does not know the epoch of a promoted node yet. */
void kw_lease_file_forget_epoch(void);
/* Adding dropped slots writes the file durably. */
void kw_lease_file_add_dropped(const struct kw_slot_set *slots);
void kw_lease_file_clear_dropped(void);
