/*
 * Applies log entries. An entry is fully decoded before its first record is applied, so an invalid entry changes
 * nothing. A record with a known request ID gets its cached result (dedup.h). Any other record goes
 * through the check function and then the write function of its type. A group is checked in full before its first
 * write.
 *
 * Versions count writes and are never below the entry's index, so two writes in one entry have different versions. They
 * start at the wall clock when a service is created or restored, so no version is reused after data loss.
 */
#include "base/error.h"
#include "cluster/acl/user_change.h"
#include "meta/history/state/history_internal.h"
#include "meta/locks/state/lock.h"
#include "meta/machine/internal.h"
#include "meta/machine/lock_prefix.h"
#include "meta/state/entry.h"

/*
 * Returns true for a PUT or DELETE that happens without an operator: the leader's record of itself, and the proxies'
 * registrations, cached scripts, key families, and initial settings and users, which they write only if absent.
 */
static bool is_automatic(const struct kw_meta_record *record) {
    switch (record->table) {
    case KW_META_CLUSTER:
    case KW_META_PROXIES:
    case KW_META_SCRIPTS:
    case KW_META_FAMILIES: return true;
    case KW_META_CONFIG:
    case KW_META_USERS: return record->expect == KW_EXPECT_ABSENT;
    default: return false;
    }
}

/* A write that counts as use of the service rules out a restore. */
static void note_write(struct kw_meta_state *state, bool counts) {
    if (!counts || state->touched) return;
    state->touched = true;
    kw_meta_machine_restore_drop_parts(state);
}

/* ---- tables ---- */

/*
 * The handlers of a record type; either may be NULL. `check` tests the preconditions without changing anything, and
 * `write` applies the record. `group` is the number of records applied together, all of which must fit in the table.
 */
typedef void check_fn(const struct kw_meta_state *state, const struct kw_meta_record *record, unsigned group,
                      struct kw_meta_record_result *result);
typedef void write_fn(struct kw_meta_state *state, const struct kw_meta_record *record,
                      struct kw_meta_record_result *result);

/*
 * Checks a PUT or DELETE. Compares `expect` with the current version (0 if absent), which it stores in `result`.
 * Rejects direct writes to the tables of locks and events.
 */
static void check_table(const struct kw_meta_state *state, const struct kw_meta_record *record, unsigned group,
                        struct kw_meta_record_result *result) {
    const struct kw_pages_table *table = state->tables[record->table];
    struct kw_pages_table_item item;
    result->version = kw_pages_table_get(table, record->key, record->key_len, &item) ? item.version : 0;
    if (kw_lock_owns_table(record->table) || kw_lock_prefix_owns_table(record->table) ||
        record->table == KW_META_EVENTS) {
        *result = (struct kw_meta_record_result){.code = KW_EINVALID};
    } else if (record->expect != KW_EXPECT_ANY && record->expect != result->version) {
        result->code = KW_ECONFLICT;
    } else if (result->version == 0 && record->type == KW_META_RECORD_DELETE) {
        result->code = KW_EUNKNOWN;
    } else if (result->version == 0 && kw_pages_table_count(table) + group > kw_meta_tables[record->table].count_max) {
        result->code = KW_ELIMIT;
    }
}

static void write_put(struct kw_meta_state *state, const struct kw_meta_record *record,
                      struct kw_meta_record_result *result) {
    result->version = kw_meta_state_next_version(state);
    kw_history_table_on_write(state, record);
    kw_pages_table_put(state->tables[record->table], record->key, record->key_len, record->value, record->value_len,
                       result->version);
    note_write(state, !is_automatic(record));
}

static void write_delete(struct kw_meta_state *state, const struct kw_meta_record *record,
                         struct kw_meta_record_result *result) {
    kw_history_table_on_write(state, record);
    kw_pages_table_delete(state->tables[record->table], record->key, record->key_len);
    result->version = kw_meta_state_next_version(state);
    note_write(state, !is_automatic(record));
}

/* ---- ACL users ---- */

static void check_users(const struct kw_meta_state *state, const struct kw_meta_record *record, unsigned group,
                        struct kw_meta_record_result *result) {
    struct kw_meta_record put = kw_meta_record_set(KW_META_USERS, KW_USERS_KEY, "", 0, record->expect);
    if (state->level < KW_FORMAT_LEVEL_USERS) {
        result->code = KW_EINVALID;
    } else {
        check_table(state, &put, group, result);
    }
}

/* Only the log has the change alone. The table has all users in one record, as at level 1. */
static void write_users(struct kw_meta_state *state, const struct kw_meta_record *record,
                        struct kw_meta_record_result *result) {
    const struct kw_arg change = {record->value, record->value_len};
    uint64_t before = kw_meta_state_version(state, KW_META_USERS, KW_USERS_KEY);
    struct kw_str users = {0};
    kw_user_change_apply(kw_meta_state_value(state, KW_META_USERS, KW_USERS_KEY), change, &users);
    struct kw_meta_record put =
        kw_meta_record_set(KW_META_USERS, KW_USERS_KEY, users.len ? users.data : "", users.len, record->expect);
    if (kw_meta_record_check(&put) != 0) {
        result->code = KW_ELIMIT;
    } else {
        write_put(state, &put, result);
        kw_user_log_add(&state->user_log, before, result->version, change);
    }
    kw_str_deinit(&users);
}

/* ---- slot map ---- */

/* Returns NULL if the record's map is invalid or empty. */
static struct kw_map *map_of(const struct kw_meta_record *record) {
    struct kw_map *map = NULL;
    int rc = kw_map_codec_decode(&map, record->value, record->value_len);
    KW_ASSERT(rc != KW_ENOMEM); /* members must not diverge */
    if (rc == 0 && map->node_count > 0) return map;
    kw_map_unref(map);
    return NULL;
}

/* Checks a MAP or DETACH. */
static void check_map(const struct kw_meta_state *state, const struct kw_meta_record *record, unsigned group KW_UNUSED,
                      struct kw_meta_record_result *result) {
    result->version = state->map->version;
    if (record->expect != KW_EXPECT_ANY && record->expect != state->map->version) result->code = KW_ECONFLICT;
    if (result->code || record->type == KW_META_RECORD_DETACH) return;
    struct kw_map *map = map_of(record);
    if (!map) *result = (struct kw_meta_record_result){.code = KW_EINVALID};
    kw_map_unref(map);
}

static void write_map(struct kw_meta_state *state, const struct kw_meta_record *record,
                      struct kw_meta_record_result *result) {
    struct kw_map *map = record->type == KW_META_RECORD_DETACH ? kw_map_empty() : map_of(record);
    if (map->highest_epoch < state->map->highest_epoch) map->highest_epoch = state->map->highest_epoch;
    for (unsigned i = 0; i < map->node_count; i++) {
        if (map->highest_epoch < map->nodes[i].config_epoch) map->highest_epoch = map->nodes[i].config_epoch;
    }
    map->version = state->map->version + 1;
    kw_history_map_on_change(state, map);
    kw_map_unref(state->map);
    state->map = map;
    result->version = map->version;
    note_write(state, true);
}

/* ---- levels, groups and locks ---- */

/* Does not count as a write, so a backup can still be restored. */
static void write_level(struct kw_meta_state *state, const struct kw_meta_record *record,
                        struct kw_meta_record_result *result) {
    unsigned level = 0;
    uint32_t since;
    kw_meta_record_level_read(record, &level, &since);
    if (state->level < level) {
        state->level = level;
        kw_history_table_on_level(state);
    }
    result->version = state->level;
}

static void write_lock(struct kw_meta_state *state, const struct kw_meta_record *record,
                       struct kw_meta_record_result *result) {
    uint64_t before = state->clock;
    kw_lock_apply(state, record, result);
    if (state->clock != before) note_write(state, true);
}

static check_fn check_group;
static write_fn write_group;

static const struct action {
    check_fn *check;
    write_fn *write;
} actions[] = {
    [KW_META_RECORD_PUT] = {check_table, write_put},
    [KW_META_RECORD_DELETE] = {check_table, write_delete},
    [KW_META_RECORD_MAP] = {check_map, write_map},
    [KW_META_RECORD_DETACH] = {check_map, write_map},
    [KW_META_RECORD_RESTORE] = {NULL, kw_meta_machine_restore_apply},
    [KW_META_RECORD_NOP] = {NULL, NULL},
    [KW_META_RECORD_GROUP] = {check_group, write_group},
    [KW_META_RECORD_LEVEL] = {NULL, write_level},
    [KW_META_RECORD_LOCK] = {NULL, write_lock},
    [KW_META_RECORD_LOCK_PREFIX] = {NULL, NULL},
    [KW_META_RECORD_MERGE] = {NULL, kw_meta_machine_restore_apply},
    [KW_META_RECORD_USERS] = {check_users, write_users},
};

/* The records of a group have distinct targets, so one write cannot invalidate the check of another. */
static void check_group(const struct kw_meta_state *state, const struct kw_meta_record *record, unsigned group,
                        struct kw_meta_record_result *result) {
    struct kw_meta_record parts[KW_GROUP_MAX];
    kw_meta_record_group_read(parts, &group, record);
    for (unsigned i = 0; i < group && result->code == 0; i++) {
        *result = (struct kw_meta_record_result){0};
        actions[parts[i].type].check(state, &parts[i], group, result);
        if (result->code) result->version = i;
    }
}

/* Writes the slot map first, so that the history sees the operation that caused it. A map uses no record version. */
static void write_group(struct kw_meta_state *state, const struct kw_meta_record *record,
                        struct kw_meta_record_result *result) {
    struct kw_meta_record parts[KW_GROUP_MAX];
    struct kw_meta_record_result earlier;
    unsigned count;
    kw_meta_record_group_read(parts, &count, record);
    for (int maps = 1; maps >= 0; maps--) {
        for (unsigned i = 0; i < count; i++) {
            if ((parts[i].type == KW_META_RECORD_MAP) != maps) continue;
            actions[parts[i].type].write(state, &parts[i], i + 1 == count ? result : &earlier);
        }
    }
}

/* ---- entries ---- */

static void repeat_lock(struct kw_meta_state *state, const struct kw_meta_record *record,
                        struct kw_meta_record_result *result) {
    if (kw_lock_apply_retry(state, record, result)) return;
    *result = (struct kw_meta_record_result){0};
    write_lock(state, record, result);
    kw_dedup_replace(&state->requests, record->request_id, result);
}

static void apply_record(struct kw_meta_state *state, const struct kw_meta_record *record,
                         struct kw_meta_record_result *result) {
    const struct action *action = &actions[record->type];
    bool id = kw_meta_record_has_id(record);
    struct kw_meta_record_result known;
    *result = (struct kw_meta_record_result){0};
    if (id && kw_dedup_find(&state->requests, record->request_id, result)) {
        result->duplicate = true;
        if (record->type == KW_META_RECORD_LOCK) repeat_lock(state, record, result);
        return;
    }
    result->code = kw_meta_record_check(record);
    if (result->code == 0 && action->check) action->check(state, record, 1, result);
    if (result->code == 0 && action->write) action->write(state, record, result);
    /* A restored backup can contain the ID of the record that restored it. */
    if (id && !kw_dedup_find(&state->requests, record->request_id, &known)) {
        kw_dedup_add(&state->requests, record->request_id, result);
    }
}

static int check_entry(const void *entry, size_t len) {
    struct kw_entry_reader reader;
    struct kw_meta_record record;
    int rc = kw_entry_open(&reader, entry, len);
    if (rc != 0) return rc;
    while ((rc = kw_entry_next(&reader, &record)) > 0) {
        if (kw_lock_prefix_is_command(&record)) return KW_EINVALID;
    }
    return rc;
}

int kw_meta_machine_apply(struct kw_meta_state *state, uint64_t index, const void *entry, size_t len,
                          kw_meta_record_result_fn *fn, void *ctx) {
    if (index <= state->index || index > KW_META_NUMBER_MAX) return KW_ERANGE;
    int rc = check_entry(entry, len);
    if (rc != 0) return rc;

    struct kw_entry_reader reader;
    struct kw_meta_record record;
    struct kw_meta_record_result result;
    kw_entry_open(&reader, entry, len);
    state->entry_ms = reader.time_ms;
    if (state->index == 0) state->clock = kw_meta_state_version_floor(state); /* a new service */
    state->index = index;
    for (unsigned nth = 0; kw_entry_next(&reader, &record) > 0; nth++) {
        apply_record(state, &record, &result);
        if (fn) fn(ctx, nth, &result);
    }
    return 0;
}
