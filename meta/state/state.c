/* Creates the replicated state, and reads it. Only meta/machine/ and the features' state directories change it. */
#include "meta/state/state.h"

#include "base/alloc.h"
#include "base/error.h"
#include "meta/state/state_internal.h"

struct kw_meta_state *kw_meta_state_new(void) {
    struct kw_meta_state *state = kw_malloc(sizeof(*state));
    *state = (struct kw_meta_state){.map = kw_map_empty(), .parts = kw_pages_table_new(), .level = 1};
    for (unsigned i = 0; i < KW_META_TABLE_COUNT; i++) state->tables[i] = kw_pages_table_new();
    return state;
}

void kw_meta_state_free(struct kw_meta_state *state) {
    if (!state) return;
    for (unsigned i = 0; i < KW_META_TABLE_COUNT; i++) kw_pages_table_free(state->tables[i]);
    kw_pages_table_free(state->parts);
    kw_dedup_deinit(&state->requests);
    kw_map_unref(state->map);
    kw_user_log_deinit(&state->user_log);
    kw_str_deinit(&state->scratch);
    kw_str_deinit(&state->dirty_locks);
    kw_free(state);
}

bool kw_meta_state_has_request(const struct kw_meta_state *state, const unsigned char *request_id) {
    struct kw_meta_record_result result;
    return kw_dedup_find(&state->requests, request_id, &result);
}

bool kw_meta_state_has_conflict(const struct kw_meta_state *state, const unsigned char *request_id) {
    struct kw_meta_record_result result;
    return kw_dedup_find(&state->requests, request_id, &result) && result.code == KW_ECONFLICT;
}

uint64_t kw_meta_state_index(const struct kw_meta_state *state) {
    return state->index;
}

uint64_t kw_meta_state_recovery_epoch(const struct kw_meta_state *state) {
    return state->recovery_epoch;
}

bool kw_meta_state_is_new(const struct kw_meta_state *state) {
    return state->map->version == 0 && state->recovery_epoch == 0;
}

bool kw_meta_state_accepts_restore(const struct kw_meta_state *state) {
    return !state->touched;
}

unsigned kw_meta_state_level(const struct kw_meta_state *state) {
    return state->level;
}

struct kw_map *kw_meta_state_map(const struct kw_meta_state *state) {
    return state->map;
}

const struct kw_pages_table *kw_meta_state_table(const struct kw_meta_state *state, enum kw_meta_table table) {
    KW_ASSERT((unsigned)table < KW_META_TABLE_COUNT);
    return state->tables[table];
}

bool kw_meta_state_get(const struct kw_meta_state *state, enum kw_meta_table table, const char *key,
                       struct kw_pages_table_item *item) {
    *item = (struct kw_pages_table_item){.value = ""};
    return kw_pages_table_get(kw_meta_state_table(state, table), key, strlen(key), item);
}

struct kw_arg kw_meta_state_value(const struct kw_meta_state *state, enum kw_meta_table table, const char *key) {
    struct kw_pages_table_item item;
    kw_meta_state_get(state, table, key, &item);
    return (struct kw_arg){item.value, item.value_len};
}

uint64_t kw_meta_state_version(const struct kw_meta_state *state, enum kw_meta_table table, const char *key) {
    struct kw_pages_table_item item;
    kw_meta_state_get(state, table, key, &item);
    return item.version;
}

const struct kw_user_log *kw_meta_state_user_log(const struct kw_meta_state *state) {
    return &state->user_log;
}

size_t kw_meta_state_bytes(const struct kw_meta_state *state) {
    size_t bytes = sizeof(*state) + kw_pages_table_bytes(state->parts) + kw_dedup_bytes(&state->requests);
    for (unsigned i = 0; i < KW_META_TABLE_COUNT; i++) bytes += kw_pages_table_bytes(state->tables[i]);
    return bytes + sizeof(*state->map) + state->map->node_count * sizeof(*state->map->nodes);
}

uint64_t kw_meta_state_version_floor(const struct kw_meta_state *state) {
    /* The year 2223. Even with an absurd clock, 10^15 versions remain below 2^53, the limit of JavaScript and Lua. */
    const uint64_t latest_ms = UINT64_C(8000000000000);
    return (state->entry_ms < latest_ms ? state->entry_ms : latest_ms) * 1000;
}
