/*
 * Keeps the target's function libraries current. A new shard gets those of the source.
 *
 * In an atomic migration, the snapshot of a Redis source includes its libraries, which replace those with the same
 * names on the target. A job therefore starts only if they are equal. A client can still replace or delete one between
 * the fork and the arrival of the snapshot, so they are compared again afterward. Keyway's own libraries may differ,
 * because any shard's copy will do (see kw_module_families_reload() in the module).
 *
 * A list of libraries is kept as NAME, CODE, NAME, CODE ...
 */
#include <string.h>

#include "base/log.h"
#include "base/module_version.h"
#include "cluster/redis_reply.h"
#include "lua/library/library.h"
#include "meta/migration/internal.h"

/* Returns the code of a library, or NULL. */
static const char *find_code(const struct kw_args *list, const char *name) {
    for (size_t i = 0; i < list->argc; i += 2) {
        if (kw_arg_equals(list->argv[i], name)) return list->argv[i + 1].data;
    }
    return NULL;
}

static void read_list(struct kw_args *list, const redisReply *reply) {
    kw_args_deinit(list);
    KW_REDIS_REPLY_FOREACH (library, reply) {
        kw_args_add_text(list, kw_redis_reply_map_string(library, "library_name"));
        kw_args_add_text(list, kw_redis_reply_map_string(library, "library_code"));
    }
}

/* ---- a new shard */

static bool on_restored(struct kw_migration *mig, const redisReply *reply) {
    if (kw_redis_reply_is_error(reply, KW_TOO_LATE)) return kw_migration_step_check_reply(mig, reply);
    return reply != NULL;
}

/* Errors do not count: the nodes may deny FUNCTION, and a proxy also copies the libraries that a call misses. */
static bool on_dump(struct kw_migration *mig, const redisReply *reply) {
    if (!reply) return false;
    if (reply->type != REDIS_REPLY_STRING) return true;
    if (!kw_migration_step_require_peer(mig, &mig->to)) return true;

    struct kw_node_command call = {0};
    kw_node_command_words(&call, "FUNCTION RESTORE");
    kw_node_command_arg(&call, reply->str, reply->len);
    kw_node_command_text(&call, "FLUSH");
    kw_migration_step_send_native(mig, &mig->to, &call, on_restored);
    return true;
}

void kw_migration_libraries_copy(struct kw_migration *mig) {
    const struct kw_map *map = kw_migration_map(mig);
    if (kw_map_owns_slots(map, kw_map_find(map, mig->to.id))) return;
    if (!kw_migration_step_require_peer(mig, &mig->from)) return;
    kw_migration_step_command(mig, &mig->from, on_dump, "FUNCTION DUMP");
}

/* ---- before an atomic job */

static bool on_target_before(struct kw_migration *mig, const redisReply *reply) {
    static struct kw_log_limit limit;
    if (!kw_redis_reply_is(reply, REDIS_REPLY_ARRAY)) kw_migration_atomic_fall_back(mig, KW_FALLBACK_UNABLE);
    if (!reply) return false;
    if (mig->fallback) return true;

    for (size_t i = 0; i < reply->elements; i++) {
        const char *name = kw_redis_reply_map_string(reply->element[i], "library_name");
        const char *code = find_code(&mig->atomic_state.libraries, name);
        if (!code || kw_library_is_internal(name)) continue;
        if (strcmp(code, kw_redis_reply_map_string(reply->element[i], "library_code")) == 0) continue;

        kw_migration_atomic_fall_back(mig, KW_FALLBACK_LIBRARY);
        kw_log_limited(&limit, KW_LOG_NOTICE,
                       "migration: The shards have different versions of function library '%.60s', so keys are "
                       "migrated individually. Load it again with FUNCTION LOAD REPLACE.",
                       name);
        break;
    }
    return true;
}

static bool on_source_before(struct kw_migration *mig, const redisReply *reply) {
    if (!kw_redis_reply_is(reply, REDIS_REPLY_ARRAY)) kw_migration_atomic_fall_back(mig, KW_FALLBACK_UNABLE);
    read_list(&mig->atomic_state.libraries, reply);
    if (!reply || !kw_migration_step_can_continue(mig, &mig->to)) return false;

    if (mig->atomic_state.libraries.argc)
        kw_migration_step_command(mig, &mig->to, on_target_before, "FUNCTION LIST WITHCODE");
    return true;
}

void kw_migration_libraries_compare(struct kw_migration *mig) {
    kw_args_deinit(&mig->atomic_state.libraries);
    if (!kw_migration_is_valkey(mig, &mig->from))
        kw_migration_step_command(mig, &mig->from, on_source_before, "FUNCTION LIST WITHCODE");
}

/* ---- after an atomic job */

/* Loads the code on the target, or deletes the library if `code` is NULL. */
static void repair_library(struct kw_migration *mig, const char *name, const char *code) {
    struct kw_node_command call = {0};
    if (code) {
        kw_node_command_words(&call, "FUNCTION LOAD REPLACE");
        kw_node_command_text(&call, code);
    } else {
        kw_node_command_words(&call, "FUNCTION DELETE");
        kw_node_command_text(&call, name);
    }
    kw_migration_step_send_native(mig, &mig->to, &call, kw_migration_step_check_reply);
}

static bool on_target_after(struct kw_migration *mig, const redisReply *reply) {
    if (!kw_migration_step_check_reply(mig, reply)) return false;
    if (!kw_migration_step_can_continue(mig, &mig->to)) return false;

    for (size_t i = 0; i < reply->elements; i++) {
        const char *name = kw_redis_reply_map_string(reply->element[i], "library_name");
        const char *before = find_code(&mig->atomic_state.libraries, name);
        if (!before) continue;

        const char *latest = find_code(&mig->atomic_state.latest, name);
        bool is_unchanged_on_source = latest && strcmp(latest, before) == 0;
        if (is_unchanged_on_source) continue;

        bool target_has_old_code = strcmp(before, kw_redis_reply_map_string(reply->element[i], "library_code")) == 0;
        if (target_has_old_code) repair_library(mig, name, latest);
    }
    return true;
}

static bool on_source_after(struct kw_migration *mig, const redisReply *reply) {
    read_list(&mig->atomic_state.latest, reply);
    if (!kw_migration_step_check_reply(mig, reply)) return false;
    if (!kw_migration_step_can_continue(mig, &mig->to)) return false;
    kw_migration_step_command(mig, &mig->to, on_target_after, "FUNCTION LIST WITHCODE");
    return true;
}

void kw_migration_libraries_repair(struct kw_migration *mig) {
    if (mig->atomic_state.libraries.argc)
        kw_migration_step_command(mig, &mig->from, on_source_after, "FUNCTION LIST WITHCODE");
}
