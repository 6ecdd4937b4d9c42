/*
 * The replicated state: the tables, the slot map and the deduplication cache. meta/machine/ applies the log to it. Not
 * thread-safe.
 */
#pragma once

#include "base/str.h"
#include "meta/state/map.h"
#include "meta/state/record.h"
#include "raft/pages/table.h"

#define KW_SCRIPTS_FLUSH_KEY "flushed" /* the record in the scripts table that marks the last flush */

struct kw_meta_state;
struct kw_user_log;

/* The result of a record. */
struct kw_meta_record_result {
    /*
     * 0, KW_ECONFLICT (`expect` did not match), KW_ELIMIT (table full), KW_EINVALID (invalid key, value or map) or
     * KW_EUNKNOWN (no such key)
     */
    int code;
    /*
     * The version written, the current version on a conflict, the recovery epoch for the last part of a backup, or 0.
     * Record versions are unique and never below the entry's index. For a GROUP: the version of its last record, or on
     * failure the index of the first record that failed
     */
    uint64_t version;
    bool duplicate; /* the cached result of an earlier request with this ID */
};

/* Returns a record that replaces the map of version `expect`. Its value is in `bytes`, which must start out empty. */
static inline struct kw_meta_record kw_meta_record_map(struct kw_str *bytes, const struct kw_map *map,
                                                       uint64_t expect) {
    kw_map_codec_encode(bytes, map);
    return (struct kw_meta_record){
        .type = KW_META_RECORD_MAP, .expect = expect, .value = bytes->data, .value_len = bytes->len};
}

struct kw_meta_state *kw_meta_state_new(void);
void kw_meta_state_free(struct kw_meta_state *state);

/* Accessors. Pointers are borrowed until the next apply or load. */
uint64_t kw_meta_state_index(const struct kw_meta_state *state);          /* last applied index */
uint64_t kw_meta_state_recovery_epoch(const struct kw_meta_state *state); /* incremented by each restore */
unsigned kw_meta_state_level(const struct kw_meta_state *state);          /* active format level; never decreases */
struct kw_map *kw_meta_state_map(const struct kw_meta_state *state);      /* kw_map_ref to keep it */
const struct kw_pages_table *kw_meta_state_table(const struct kw_meta_state *state, enum kw_meta_table table);
/* Looks up the C string `key`. If it is absent, returns false and sets `item` to an empty value of version 0. */
bool kw_meta_state_get(const struct kw_meta_state *state, enum kw_meta_table table, const char *key,
                       struct kw_pages_table_item *item);
/* These return only the value, which is empty if the key is absent, or only the version, which is then 0. */
struct kw_arg kw_meta_state_value(const struct kw_meta_state *state, enum kw_meta_table table, const char *key);
uint64_t kw_meta_state_version(const struct kw_meta_state *state, enum kw_meta_table table, const char *key);
const struct kw_user_log *kw_meta_state_user_log(const struct kw_meta_state *state);
size_t kw_meta_state_bytes(const struct kw_meta_state *state);
/* Returns true if no cluster was ever attached and no backup was restored. */
bool kw_meta_state_is_new(const struct kw_meta_state *state);
/* Returns true if the state holds nothing but what proxies write automatically, which a restore may replace. */
bool kw_meta_state_accepts_restore(const struct kw_meta_state *state);
/* Returns true if the deduplication cache has a result for this request ID. */
bool kw_meta_state_has_request(const struct kw_meta_state *state, const unsigned char *request_id);
/* Returns true if the cached result of the request is KW_ECONFLICT. */
bool kw_meta_state_has_conflict(const struct kw_meta_state *state, const unsigned char *request_id);
