/*
 * The data directory of a metadata node. Verifies its identity and log before libraft opens it, and monitors write
 * latency and free space at run time. Unless noted otherwise, these functions block and are meant for startup.
 */
#pragma once

#include "base/base.h"

struct kw_disk;

enum { KW_DISK_WHY_SIZE = 896, KW_DISK_RESERVE_BYTES = 32 * 1024 * 1024 };

enum kw_disk_found {
    KW_DISK_EMPTY,    /* a new node, or one that was killed before its first log entry */
    KW_DISK_EXISTING, /* previously used with this ID and cluster name; the log is readable */
};

/*
 * Creates the directory if needed (0700), locks it, and verifies the identity file, or writes one for a new node. Then
 * validates the segments, metadata files and snapshots. A torn write at the end of an open segment is normal; bad data
 * followed by more data is corruption. Crash leftovers that libraft cannot load are repaired (disk_scan.c).
 *
 * Returns 0, KW_ELIMIT (locked by another process), KW_EINVALID (wrong identity), KW_EPROTOCOL (corrupt) or KW_EIO.
 * `why` then gives the problem, the file and offset, and the fix. A rejected directory is left unchanged.
 */
int kw_disk_open(struct kw_disk **out, const char *dir, uint64_t id, const char *cluster, enum kw_disk_found *found,
                 char *why, size_t why_size);
void kw_disk_close(struct kw_disk *disk); /* NULL is allowed */

/* Runs the same checks read-only, and logs the repairs that a start would make. */
int kw_disk_check(const char *dir, uint64_t id, const char *cluster, enum kw_disk_found *found, char *why,
                  size_t why_size);

/* Records in the identity file that this node must never rejoin under its ID. Returns 0 or KW_EIO. */
int kw_disk_retire(struct kw_disk *disk);

/*
 * The incarnation is a random ID of the data directory. A node whose directory was wiped has lost its votes and log,
 * and must not rejoin under its old ID. Each node therefore permanently records the incarnation of every peer in the
 * "peers" file. Call these on the loop thread.
 */
uint64_t kw_disk_incarnation(const struct kw_disk *disk); /* never 0 */
/* Returns 0 if the incarnation matches the record for `id`, KW_EINVALID if it differs, or KW_EUNKNOWN if none. */
int kw_disk_peer_check(const struct kw_disk *disk, uint64_t id, uint64_t incarnation);
/* Like kw_disk_peer_check, but durably records an unknown peer. Can also return KW_ELIMIT (1024 IDs) or KW_EIO. */
int kw_disk_peer_record(struct kw_disk *disk, uint64_t id, uint64_t incarnation);

/*
 * The reserve is a file of KW_DISK_RESERVE_BYTES. Deleting it on a full disk frees space for the last entries and a
 * snapshot.
 */
int kw_disk_reserve_create(struct kw_disk *disk); /* returns 0 or KW_EIO */
bool kw_disk_reserve_drop(struct kw_disk *disk);  /* returns true if it existed */
/* Returns the free bytes on the directory's file system. Fast enough for the loop thread. */
uint64_t kw_disk_free_bytes(const struct kw_disk *disk);

/*
 * Starts the watchdog, which logs a message and calls _exit(70) if an append takes longer than `limit_ms`. It has its
 * own thread, because a stalled disk can also stall the loop. The guard reports the start and end of each append on the
 * loop thread. A node's first append is also recorded in the identity file, with one fsync. From then on, a directory
 * without a log is rejected as wiped.
 */
int kw_disk_watchdog_start(struct kw_disk *disk, unsigned limit_ms);
void kw_disk_append(struct kw_disk *disk, bool started);
