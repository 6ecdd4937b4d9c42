/*
 * Records are versioned commands for the state machine, and a log entry is a batch of records. The decoder treats its
 * input as untrusted, because another version may have written it. No I/O; thread-safe. record.c describes the layout.
 * tests/unit/meta/records/ has a sample of every type and version, and all must remain readable.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"
#include "meta/state/format_level.h"

enum {
    KW_META_RECORD_BATCH_MAX = 512,              /* records per entry that readers accept */
    KW_META_RECORD_BYTES_MAX = 16 * 1024 * 1024, /* bytes per record */
    KW_GROUP_MAX = 32                            /* records per GROUP */
};

/* The tables and their limits: X(NAME, "name", key bytes, value bytes, records). Add new tables at the end. */
#define KW_META_TABLES(X)                                                                                              \
    X(CONFIG, "config", 256, 64 * 1024, 10000)            /* cluster-wide settings */                                  \
    X(SCRIPTS, "scripts", 64, 4 * 1024 * 1024, 1000000)   /* sha1 -> text, and function libraries */                   \
    X(FAMILIES, "families", 256, 1024 * 1024, 1000000)    /* co-location rules */                                      \
    X(PROXIES, "proxies", 64, 4096, 10000)                /* proxy id -> address, version */                           \
    X(OPERATIONS, "operations", 64, 1024 * 1024, 1000)    /* running failovers and migrations */                       \
    X(SESSIONS, "sessions", 128, 4096, 10000000)          /* leases */                                                 \
    X(LOCKS, "locks", 1024, 4096, 10000000)               /* name -> holders and queue (lock.h) */                     \
    X(CLAIMS, "claims", 8, 1024, 20000000)                /* one per owner and lock */                                 \
    X(PREFIX_KEYS, "recipe-keys", 1025, 65801, 2000000)   /* only in 0.1 (machine/lock_prefix.h) */                    \
    X(PREFIX_SCRIPTS, "recipe-scripts", 40, 65536, 512)   /* only in 0.1 */                                            \
    X(PREFIX_REPLIES, "recipe-answers", 8, 524288, 65537) /* only in 0.1 */                                            \
    X(USERS, "users", 64, 1024 * 1024, 1)                 /* ACL rules and password hashes */                          \
    X(NODE_CONFIG, "node-config", 256, 64 * 1024, 20000)  /* Redis settings (maintenance/) */                          \
    X(CLUSTER, "cluster", 64, 256 * 1024, 100)            /* shard IDs, failover pause (history/) */                   \
    X(EVENTS, "events", 48, 2048, 10000)                  /* the event history (history/) */

enum kw_meta_table {
#define X(name, text, key, value, count) KW_META_##name,
    KW_META_TABLES(X)
#undef X
        KW_META_TABLE_COUNT
};

enum kw_meta_record_type {
    KW_META_RECORD_PUT = 1, /* table, key, value; `expect`: KW_EXPECT_ANY, KW_EXPECT_ABSENT or the required version */
    KW_META_RECORD_DELETE = 2,  /* table, key; `expect` as above */
    KW_META_RECORD_MAP = 3,     /* `value` is the slot map (map.h); `expect`: KW_EXPECT_ANY or the current version */
    KW_META_RECORD_DETACH = 4,  /* clears the slot map; `expect` as for MAP */
    KW_META_RECORD_RESTORE = 5, /* one part of a backup; requires an unused state (machine/restore.c) */
    KW_META_RECORD_NOP = 6,     /* for benchmarks and a leader's first entry */
    KW_META_RECORD_GROUP = 7,   /* atomic: `value` is 1 to KW_GROUP_MAX encoded records of the first four types */
    KW_META_RECORD_LEVEL = 8,   /* raises the format level; submitted only by raft/node_level.c */
    KW_META_RECORD_LOCK = 9,    /* `value` is a lock request (lock.h) */
    KW_META_RECORD_LOCK_PREFIX = 10, /* written only by 0.1 (machine/lock_prefix.h) */
    KW_META_RECORD_MERGE = 11,       /* like RESTORE, but merges the backup into a state that is in use */
    KW_META_RECORD_USERS = 12, /* level 2: `value` changes ACL users (cluster/acl/user_change.h); `expect` as for PUT */
};

#define KW_EXPECT_ANY    UINT64_MAX
#define KW_EXPECT_ABSENT ((uint64_t)0)

enum { KW_REQUEST_ID_SIZE = 16 };

struct kw_meta_record {
    enum kw_meta_record_type type;
    /* The idempotency key, or all zeros for none */
    [[gnu::nonstring]] unsigned char request_id[KW_REQUEST_ID_SIZE];
    unsigned table; /* enum kw_meta_table; PUT, DELETE */
    uint64_t expect;
    const void *key; /* borrowed */
    size_t key_len;
    const void *value; /* borrowed */
    size_t value_len;
};

/* Returns a PUT record, or a DELETE record if `value` is NULL. It borrows the bytes. */
static inline struct kw_meta_record kw_meta_record_write(enum kw_meta_table table, struct kw_arg key,
                                                         const struct kw_arg *value, uint64_t expect) {
    return (struct kw_meta_record){.type = value ? KW_META_RECORD_PUT : KW_META_RECORD_DELETE,
                                   .table = table,
                                   .expect = expect,
                                   .key = key.data,
                                   .key_len = key.len,
                                   .value = value ? value->data : NULL,
                                   .value_len = value ? value->len : 0};
}

/* Like kw_meta_record_write(), but takes the key as a NUL-terminated string. */
static inline struct kw_meta_record kw_meta_record_set(enum kw_meta_table table, const char *key, const void *value,
                                                       size_t len, uint64_t expect) {
    return kw_meta_record_write(table, kw_arg_of(key), value ? &(struct kw_arg){value, len} : NULL, expect);
}

/*
 * Validates a record, such as one built from client arguments. Returns 0, or KW_EINVALID for an unknown type or table,
 * an empty or oversized key, or an oversized or malformed value. Lock requests are validated when they are applied.
 */
int kw_meta_record_check(const struct kw_meta_record *record);
bool kw_meta_record_has_id(const struct kw_meta_record *record);

/* The name and limits of a table. */
struct kw_meta_table_limits {
    const char *name;
    size_t key_max, value_max, count_max;
};
extern const struct kw_meta_table_limits kw_meta_tables[KW_META_TABLE_COUNT];
/* Returns the table with this name (case-insensitive), or KW_META_TABLE_COUNT. */
enum kw_meta_table kw_meta_record_find_table(const char *name, size_t len);

/* Appends the record, which must pass kw_meta_record_check. */
void kw_meta_record_encode(struct kw_str *out, const struct kw_meta_record *record);

/*
 * Decodes one record, whose fields then point into `bytes`, and sets `*used`. Returns 0, KW_EPROTOCOL if it is
 * malformed, or KW_EUNKNOWN for an unsupported type, version or LEVEL, also inside a GROUP.
 */
int kw_meta_record_decode(struct kw_meta_record *out, const void *bytes, size_t len, size_t *used);

/*
 * Decodes the records of a GROUP, which point into its value. Returns 0, or KW_EINVALID if there are none or too many,
 * if one is invalid, not a write or has a request ID, or if two have the same target.
 */
int kw_meta_record_group_read(struct kw_meta_record parts[KW_GROUP_MAX], unsigned *count,
                              const struct kw_meta_record *group);

/* Build and parse a LEVEL record, which borrows `value`. Parsing returns false for any other record. */
enum { KW_LEVEL_VALUE = 8 };
struct kw_meta_record kw_meta_record_level(unsigned char value[KW_LEVEL_VALUE], unsigned level);
bool kw_meta_record_level_read(const struct kw_meta_record *record, unsigned *level, uint32_t *since);
