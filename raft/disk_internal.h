/*
 * Declarations shared by the files that implement disk.h, their tests and the fuzzer.
 *
 * A function that can reject the directory takes `why`, where it writes the problem, its location and the fix.
 */
#pragma once

#include <pthread.h>

#include "base/log.h"
#include "raft/disk.h"

#define KW_DISK_FILE_LOCK         "lock"
#define KW_DISK_FILE_IDENTITY     "identity"
#define KW_DISK_FILE_IDENTITY_NEW "identity.new"
#define KW_DISK_FILE_PEERS        "peers"
#define KW_DISK_FILE_RESERVE      "reserve"

enum { KW_DISK_CLUSTER_MAX = 64, KW_DISK_KNOWN_PEERS_MAX = 1024 };

/* Context for error messages. The caller owns `text`. */
struct kw_disk_why {
    char *text;
    size_t size;
    const char *dir;
    uint64_t id;    /* this node's ID */
    bool read_only; /* do not modify the directory */
};

struct kw_disk_identity {
    uint64_t id;
    uint64_t incarnation; /* random ID of the directory; never 0 */
    char cluster[KW_DISK_CLUSTER_MAX + 1];
    bool begun;   /* the log has held an entry, so a missing log means a wipe */
    bool retired; /* must never run again */
};

/* Replaces the file atomically and durably. Returns 0, or KW_EIO with errno set. */
int kw_disk_identity_write(int dir_fd, const struct kw_disk_identity *identity);

struct kw_disk_peers {
    struct kw_disk_peer {
        uint64_t id, incarnation;
    } peer[KW_DISK_KNOWN_PEERS_MAX]; /* in order of first contact */
    size_t count;
    struct kw_log_limit failures;
};

/* ---- segment validation: disk_segment.c ---- */

enum kw_disk_segment_status {
    KW_SEGMENT_VALID,   /* only valid batches, followed by zeros if open */
    KW_SEGMENT_UNUSED,  /* open, and empty or all zeros */
    KW_SEGMENT_TORN,    /* open, and ends with a torn write */
    KW_SEGMENT_CORRUPT, /* `error` at byte `at` */
};

struct kw_disk_segment {
    enum kw_disk_segment_status status;
    uint64_t at;   /* end of the valid batches, or offset of the corruption */
    uint64_t keep; /* length to truncate to so that libraft can read it; the file size if not needed */
    const char *error;
    uint64_t entries;
    uint64_t first_term, last_term; /* 0 without entries */
};

/* Validates a segment in memory. A torn tail is allowed only if `open` is set. */
void kw_disk_segment_check(struct kw_disk_segment *out, const uint8_t *bytes, size_t len, bool open);
/*
 * Returns a checksum of the first `entries` entries, independent of batching, and sets the term of the last one. The
 * segment must be valid and contain that many.
 */
uint32_t kw_disk_segment_digest(const uint8_t *bytes, size_t len, uint64_t entries, uint64_t *last_term);

/* ---- the log: disk_scan.c ---- */

/* Calls `fn` for each name in the directory, until it returns an error. Returns 0, that error, or KW_EIO. */
typedef int kw_disk_name_fn(void *ctx, const char *name, const struct kw_disk_why *why);
int kw_disk_scan_each_name(int dir_fd, kw_disk_name_fn *fn, void *ctx, const struct kw_disk_why *why);

/* A reusable buffer for file contents. */
struct kw_disk_bytes {
    uint8_t *data; /* owned */
    size_t len, cap;
};

/*
 * Reads a file of up to `max` bytes. Returns 0, KW_EUNKNOWN (missing), KW_EPROTOCOL (too large or not a regular file)
 * or KW_EIO.
 */
int kw_disk_scan_read_file(int dir_fd, const char *name, size_t max, struct kw_disk_bytes *out,
                           const struct kw_disk_why *why);

struct kw_disk_log {
    bool has_log;                           /* an entry or a snapshot */
    bool has_metadata;                      /* a term was stored */
    bool is_first_term;                     /* only term 1, with no vote */
    uint64_t first, last;                   /* entry indexes; last = first - 1 if empty */
    uint64_t term;                          /* of the newest metadata */
    uint64_t last_term;                     /* of the newest entry, or of the snapshot */
    uint64_t snapshot_index, snapshot_term; /* 0: none */
};

/*
 * Validates everything that libraft will read. If all checks pass, makes and logs the lossless repairs that libraft
 * needs after a crash. Returns 0, KW_EPROTOCOL or KW_EIO.
 */
int kw_disk_scan(int dir_fd, struct kw_disk_log *out, const struct kw_disk_why *why);

/* ---- watchdog: disk_watchdog.c ---- */

struct kw_disk_watchdog {
    pthread_mutex_t lock;
    pthread_cond_t wake;
    pthread_t thread;
    bool running, stop;
    unsigned limit_ms;
    uint64_t checked_ms;  /* time of the last check */
    uint64_t *started_ms; /* owned; the start times of in-flight appends, oldest first */
    size_t cap, count;
};

void kw_disk_watchdog_init(struct kw_disk_watchdog *watch);
void kw_disk_watchdog_deinit(struct kw_disk_watchdog *watch);
void kw_disk_watchdog_append(struct kw_disk_watchdog *watch, bool started);

/* ---- data directory: disk.c ---- */

struct kw_disk {
    int dir_fd, lock_fd;
    struct kw_disk_identity identity;
    struct kw_disk_peers peers;
    struct kw_disk_watchdog watch;
};

/* Fills `why` and returns `code`. */
int kw_disk_error(const struct kw_disk_why *why, int code, const char *fmt, ...) KW_PRINTF(3, 4);
/* Reports errno for a failed system call on `file`, or on the directory if it is NULL. Returns KW_EIO. */
int kw_disk_error_io(const struct kw_disk_why *why, const char *verb, const char *file);
/* Reports corruption at byte `at` of `file`, with advice to rejoin under a new ID. Returns KW_EPROTOCOL. */
int kw_disk_error_corrupt(const struct kw_disk_why *why, const char *file, uint64_t at, const char *fmt, ...)
    KW_PRINTF(4, 5);
