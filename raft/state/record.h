/*
 * Records: versioned commands to the state machine. A log entry is a batch of
 * them. Here they are encoded and decoded; the bytes are untrusted (another
 * version may have written them). Pure; any thread. record.c has the
 * layout, and tests/unit/raft/records/ a sample of each type and version that ever was:
 * those stay readable for ever.
 */
#ifndef KW_RAFT_STATE_RECORD_H
#define KW_RAFT_STATE_RECORD_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include "base/str.h"
#include "raft/state/level.h"

enum {
    KW_RECORD_BATCH_MAX = 512,              /* records of one entry that can be read; the replica writes fewer */
    KW_RECORD_ENTRY_MAX = 1024 * 1024,      /* bytes of one entry; a single record may be larger */
    KW_RECORD_BYTES_MAX = 16 * 1024 * 1024, /* bytes of one record */
    KW_GROUP_MAX = 32                       /* records of one GROUP */
};

/* The tables of the state, and what may stand in them. X(NAME, "name", key bytes, value bytes, records, format level).
 * A new table stands at the end and has a new level. */
#define KW_META_TABLES(X)                                                                                              \
    X(CONFIG, "config", 256, 64 * 1024, 10000, 1)          /* cluster-wide settings */                                 \
    X(SCRIPTS, "scripts", 64, 4 * 1024 * 1024, 1000000, 1) /* sha1 -> text, and function libraries */                  \
    X(FAMILIES, "families", 256, 64 * 1024, 1000000, 1)    /* co-location rules */                                     \
    X(PROXIES, "proxies", 64, 4096, 10000, 1)              /* proxy id -> address, version */                          \
    X(OPERATIONS, "operations", 64, 64 * 1024, 1000, 1)    /* running failovers and slot moves, with their step */     \
    X(SESSIONS, "sessions", 128, 4096, 10000000, 1)        /* leases */                                                \
    X(LOCKS, "locks", 1024, 4096, 10000000, 1)             /* name -> its holders and queue (lock.h) */                \
    X(CLAIMS, "claims", 8, 1024, 20000000, 3)              /* what one owner has at one lock */                        \
    X(RECIPE_KEYS, "recipe-keys", 1025, 65801, 2000000,                                                                \
      4) /* what lock libraries write (state/emulation/emulation.h) */                                                 \
    X(RECIPE_SCRIPTS, "recipe-scripts", 40, 65536, 512, 4)   /* sha1 -> text of their scripts */                       \
    X(RECIPE_ANSWERS, "recipe-answers", 8, 524288, 65537, 4) /* the replies that they got last */                      \
    X(USERS, "users", 64, 1024 * 1024, 1, 5)                 /* the rules of all, with digests of passwords */         \
    X(NODE_CONFIG, "node-config", 256, 64 * 1024, 20000,                                                               \
      6) /* Redis setting -> value, and progress (failover/maintenance.c) */

enum kw_meta_table {
#define X(name, text, key, value, count, level) KW_META_##name,
    KW_META_TABLES(X)
#undef X
        KW_META_TABLE_COUNT
};

enum kw_record_type {
    KW_RECORD_PUT = 1, /* table, key, value; `expect`: KW_EXPECT_ANY, KW_EXPECT_ABSENT, or the version it must have */
    KW_RECORD_DELETE = 2,  /* table, key; `expect` as above */
    KW_RECORD_MAP = 3,     /* the cluster map (map.h) in `value`; `expect`: version of the map that it replaces */
    KW_RECORD_DETACH = 4,  /* forget the cluster: the map becomes empty; `expect` as MAP */
    KW_RECORD_RESTORE = 5, /* a part of a backup: only on a state that nothing else was written to (state_restore) */
    KW_RECORD_NOP = 6,     /* nothing; for measuring and for a leader's first entry */
    KW_RECORD_GROUP = 7,   /* all or nothing: `value` is 1 to KW_GROUP_MAX records of the first four types, encoded */
    KW_RECORD_LEVEL = 8,   /* what needs this format level may follow (kw_record_level); of the replica alone */
    KW_RECORD_LOCK = 9,    /* a request about locks (lock.h) in `value` */
    KW_RECORD_RECIPE = 10, /* a command of a lock library (state/emulation/emulation.h) in `value` */
};

#define KW_EXPECT_ANY    UINT64_MAX
#define KW_EXPECT_ABSENT ((uint64_t)0)

enum { KW_REQUEST_ID_SIZE = 16 };

struct kw_record {
    enum kw_record_type type;
    unsigned char request_id[KW_REQUEST_ID_SIZE]; /* all zero: none. The same id again gets the first answer again */
    unsigned table;                               /* enum kw_meta_table; PUT, DELETE */
    uint64_t expect;
    const void *key; /* borrowed */
    size_t key_len;
    const void *value; /* borrowed */
    size_t value_len;
};

/* Returns a PUT of `value` under the C string `key`, or a DELETE if `value` is NULL. Both are borrowed. */
static inline struct kw_record kw_record_set(enum kw_meta_table table, const char *key, const void *value, size_t len,
                                             uint64_t expect) {
    return (struct kw_record){.type = value ? KW_RECORD_PUT : KW_RECORD_DELETE,
                              .table = table,
                              .expect = expect,
                              .key = key,
                              .key_len = strlen(key),
                              .value = value,
                              .value_len = len};
}

/*
 * Whether the record may be written: 0; KW_EINVALID for a type or table that there is not, an empty or too long key, a
 * value that is too long. For callers that make records from a client's arguments.
 */
int kw_record_check(const struct kw_record *record);
/* Whether a service may write the record where that format level is in force. */
bool kw_record_allowed(const struct kw_record *record, unsigned level);
bool kw_record_has_id(const struct kw_record *record);

/* Name, and limits, of a table. */
struct kw_meta_table_limits {
    const char *name;
    size_t key_max, value_max, count_max;
    unsigned level;
};
extern const struct kw_meta_table_limits kw_meta_tables[KW_META_TABLE_COUNT];
/* The table of that name (letters in any case), or KW_META_TABLE_COUNT. */
enum kw_meta_table kw_meta_table_find(const char *name, size_t len);
/* How many tables there are at a format level: the first ones. */
unsigned kw_meta_table_count(unsigned level);

/* Appends the record in the newest version that the format level has. It must be one that kw_record_check and
 * kw_record_allowed allow. */
void kw_record_encode(struct kw_str *out, const struct kw_record *record, unsigned level);

/*
 * Reads one record; its fields point into `bytes`. 0 with `*used`; KW_EPROTOCOL for bytes that are no record;
 * KW_EUNKNOWN for a type or version from the future, for a GROUP with such a record, and for a LEVEL above what this
 * process reads.
 */
int kw_record_decode(struct kw_record *out, const void *bytes, size_t len, size_t *used);

/*
 * The records of a GROUP; what they point to is in its value. Next: 1, 0 at the end, or the error of kw_record_decode;
 * `*at` starts at 0. Read: all at once, and whether they can be a group: 0, or KW_EINVALID where there is none or one
 * too many, one is no write or not valid or has a request id, or two write the same.
 */
int kw_group_next(const struct kw_record *group, size_t *at, struct kw_record *out);
int kw_group_read(struct kw_record parts[KW_GROUP_MAX], unsigned *count, const struct kw_record *group);

/* The LEVEL record for a format level; `value` is what it points to. And back: false where it is none. */
enum { KW_LEVEL_VALUE = 8 };
struct kw_record kw_record_level(unsigned char value[KW_LEVEL_VALUE], unsigned level);
bool kw_record_level_read(const struct kw_record *record, unsigned *level, uint32_t *since);

/*
 * An entry: begin (empties `entry`), add encoded records, end (pads with zeros to a multiple of 8 as libraft wants,
 * fills in count and checksum). `time_ms` is data for the state machine: the leader's wall clock, which is
 * the floor for versions when the format level rises or a backup is restored.
 */
void kw_entry_begin(struct kw_str *entry, uint64_t time_ms);
void kw_entry_end(struct kw_str *entry, unsigned record_count);

struct kw_entry_reader {
    const unsigned char *at, *end;
    unsigned left; /* records */
    uint64_t time_ms;
};
/* 0, KW_EPROTOCOL (cut, checksum, padding), KW_EUNKNOWN (version). */
int kw_entry_open(struct kw_entry_reader *reader, const void *bytes, size_t len);
/* The next record: 1, 0 at the end, or the error of kw_record_decode. */
int kw_entry_next(struct kw_entry_reader *reader, struct kw_record *out);
/* Of an entry that cannot be read (KW_EUNKNOWN): the first version that can (kw_format_since); 0: it does not say. */
uint32_t kw_entry_since(const void *bytes, size_t len);

#endif
